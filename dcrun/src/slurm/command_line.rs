//! Command-line handling that srun and salloc share, built on sbatch's options.

use super::sbatch::{error, others, with_others, wrong_option};
use super::{VERSION, outage};
use crate::commands::batch::options::{Options, one_line};
use clap::{ArgMatches, Command};
use dc_cli::Failed;
use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

/// Parses the command line. Returns `None` after printing help, usage or the version.
pub fn parse(
    command: Command,
    words: impl IntoIterator<Item = OsString>,
) -> Result<Option<ArgMatches>, Failed> {
    let mut command =
        with_others(command).no_binary_name(true).infer_long_args(true).args_override_self(true);
    let text = match command.try_get_matches_from_mut(words) {
        Err(help) if !help.use_stderr() => help.render().to_string(),
        Err(wrong) => return Err(wrong_option(one_line(&wrong))),
        Ok(matches) if matches.contains_id("version") => VERSION.to_owned(),
        Ok(matches) if matches.contains_id("usage") => command.render_usage().to_string(),
        Ok(matches) => return Ok(Some(matches)),
    };
    writeln!(std::io::stdout(), "{}", text.trim_end())?;
    Ok(None)
}

/// Rejects options that only a script can have or that dc does not support. Returns warnings for options without
/// effect.
pub fn check(matches: &ArgMatches, options: &mut Options) -> Result<Vec<String>, Failed> {
    if options.array.is_some() {
        return Err(unsupported("--array"));
    }
    others::check(matches, options)
}

pub fn unsupported(what: &str) -> Failed {
    error(format!("{what} is not supported by dc: see dc-srun(1)"))
}

/// Returns the command's exit code. dc's own errors are reworded as Slurm's, prefixed with `failed_action`.
pub fn end(name: &str, doing: &str, ended: Result<u8, Failed>) -> ExitCode {
    let ended = ended.map_err(|failed| match failed {
        Failed::Own(_) => error(format!("{doing}: {}", outage::reason(&failed))),
        other => other,
    });
    dc_cli::end(name, &mut std::io::stdout(), ended)
}
