//! Repeats a command's output, until a signal ends it.

use super::{CliError, CommandPrinter, ListOutputArgs};
use dc_cli::times::ListingTime;
use dc_client::ClusterError;
use std::error::Error;
use std::io::IsTerminal;
use std::time::Duration;

/// The escape sequence that clears a terminal and moves the cursor to the top.
const CLEAR_SCREEN: &str = "\u{1b}[H\u{1b}[2J";

pub(super) fn parse_interval_seconds(text: &str) -> Result<Duration, String> {
    let wanted = || "wanted seconds, at least 0.1".to_owned();
    let interval_seconds: f64 = text.parse().map_err(|_| wanted())?;
    if (0.1..=1e6).contains(&interval_seconds) {
        Ok(Duration::from_secs_f64(interval_seconds))
    } else {
        Err(wanted())
    }
}

/// Prints the output of `round` once, or repeatedly with `--iterate`. When repeating, an unreachable scheduler fails
/// only the current round.
pub(super) fn show(
    args: &ListOutputArgs,
    printer: &mut CommandPrinter<'_>,
    mut round: impl FnMut(&mut CommandPrinter<'_>) -> Result<(String, u8), CliError>,
) -> Result<u8, CliError> {
    let Some(pause) = args.iterate else {
        let (text, status) = round(printer)?;
        printer.print_raw(&text)?;
        return Ok(status);
    };
    let is_terminal = std::io::stdout().is_terminal();
    loop {
        let head = match (args.form.json, is_terminal) {
            (true, _) => String::new(),
            (false, true) => format!("{CLEAR_SCREEN}{}\n", ListingTime::now_local().format_date_time()),
            (false, false) => format!("{}\n", ListingTime::now_local().format_date_time()),
        };
        match round(printer) {
            Ok((text, _)) => printer.print_raw(&format!("{head}{text}"))?,
            Err(CliError::Other(error)) if is_transient_error(&*error) => {
                printer.print_raw(&head)?;
                printer.print_error(&error.to_string())?;
            }
            Err(error) => return Err(error),
        }
        std::thread::sleep(pause);
    }
}

fn is_transient_error(error: &(dyn Error + Send + Sync + 'static)) -> bool {
    error.downcast_ref::<ClusterError>().is_some_and(ClusterError::is_transient)
}
