//! Repeats a command's output, until a signal ends it.

use super::{Failed, ListArgs, Said};
use dc_cli::times::Now;
use dc_client::ClusterError;
use std::error::Error;
use std::io::IsTerminal;
use std::time::Duration;

/// The escape sequence that clears a terminal and moves the cursor to the top.
const CLEAR: &str = "\u{1b}[H\u{1b}[2J";

pub(super) fn seconds(text: &str) -> Result<Duration, String> {
    let wanted = || "wanted seconds, at least 0.1".to_owned();
    let seconds: f64 = text.parse().map_err(|_| wanted())?;
    if (0.1..=1e6).contains(&seconds) { Ok(Duration::from_secs_f64(seconds)) } else { Err(wanted()) }
}

/// Prints the output of `round` once, or repeatedly with `--iterate`. When repeating, an unreachable scheduler fails
/// only the current round.
pub(super) fn show(
    args: &ListArgs,
    said: &mut Said<'_>,
    mut round: impl FnMut(&mut Said<'_>) -> Result<(String, u8), Failed>,
) -> Result<u8, Failed> {
    let Some(pause) = args.iterate else {
        let (text, status) = round(said)?;
        said.text(&text)?;
        return Ok(status);
    };
    let is_terminal = std::io::stdout().is_terminal();
    loop {
        let head = match (args.json, is_terminal) {
            (true, _) => String::new(),
            (false, true) => format!("{CLEAR}{}\n", Now::here().long()),
            (false, false) => format!("{}\n", Now::here().long()),
        };
        match round(said) {
            Ok((text, _)) => said.text(&format!("{head}{text}"))?,
            Err(Failed::Own(error)) if may_pass(&*error) => {
                said.text(&head)?;
                said.complain(&error.to_string())?;
            }
            Err(error) => return Err(error),
        }
        std::thread::sleep(pause);
    }
}

fn may_pass(error: &(dyn Error + Send + Sync + 'static)) -> bool {
    error.downcast_ref::<ClusterError>().is_some_and(ClusterError::is_transient)
}
