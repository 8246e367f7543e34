//! Command-line handling that srun and salloc share, built on sbatch's options.

use super::given_options::GivenOptions;
use super::sbatch::{
    bad_option_error, requested_cluster_name, slurm_error, slurm_only, with_slurm_only_options,
};
use super::{SLURM_VERSION, outage};
use clap::{ArgMatches, Command};
use dc_cli::CliError;
use dcrun_commands::SchedulerArgs;
use dcrun_commands::batch::options::{BatchOptions, clap_error_line};
use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::ExitCode;

/// sbatch's options that are about a script, which srun and salloc do not have.
const SCRIPT_OPTIONS: [&str; 4] = ["get-user-env", "ignore-pbs", "requeue", "retry-mem"];

/// Inside a job of a real Slurm, replaces this process with that Slurm's command.
pub(crate) fn hand_over_to_real_slurm(name: &str) -> Result<(), CliError> {
    if dc_cli::slurm::is_in_real_slurm_job()
        && let Some(real) = dc_cli::slurm::find_real_command(name)
    {
        let why = std::process::Command::new(&real).args(std::env::args_os().skip(1)).exec();
        return Err(slurm_error(format!("{}: {why}", real.display())));
    }
    Ok(())
}

/// Parses the command line. Returns `None` after printing help, usage or the version.
pub(crate) fn parse_command_line(
    command: Command,
    words: impl IntoIterator<Item = OsString>,
) -> Result<Option<ArgMatches>, CliError> {
    let x11_help = "Forward X11 from the job's nodes: all, batch, first or last";
    let mut command = with_slurm_only_options(command)
        .mut_arg("get-user-env", |arg| arg.hide(true))
        .mut_arg("x11", |arg| arg.hide(false).value_name("NODES").help(x11_help))
        .no_binary_name(true)
        .infer_long_args(true)
        .args_override_self(true);
    let mut words: Vec<_> = words.into_iter().collect();
    // clap takes an optional value only after `=`. The word may also be an argument of the user's program.
    let seconds = |word: &OsString| word.to_str()?.strip_prefix("-I")?.parse::<u32>().ok();
    if let Some((at, seconds)) = words.iter().enumerate().find_map(|(at, word)| Some((at, seconds(word)?)))
        && command.try_get_matches_from_mut(&words[..at]).is_ok_and(|before| !before.contains_id("command"))
    {
        words[at] = format!("-I={seconds}").into();
    }
    let text = match command.try_get_matches_from_mut(words) {
        Err(help) if !help.use_stderr() => help.render().to_string(),
        Err(wrong) => return Err(bad_option_error(clap_error_line(&wrong))),
        Ok(matches) if matches.contains_id("version") => SLURM_VERSION.to_owned(),
        Ok(matches) if matches.contains_id("usage") => command.render_usage().to_string(),
        Ok(matches) => return Ok(Some(matches)),
    };
    writeln!(std::io::stdout(), "{}", text.trim_end())?;
    Ok(None)
}

/// Rejects srun or salloc options that only a batch script can have or that dc does not support. Returns warnings for
/// options without effect.
pub(crate) fn check_options(
    matches: &ArgMatches,
    options: &mut BatchOptions,
) -> Result<Vec<String>, CliError> {
    if options.array.is_some() {
        return Err(unsupported_error("--array"));
    }
    let mut warnings = slurm_only::check_slurm_only_options(matches, options)?;
    warnings.extend(GivenOptions::from_matches(matches).warn_about(&SCRIPT_OPTIONS));
    Ok(warnings)
}

/// Refuses a `--clusters` that does not name this cluster.
pub(crate) fn check_cluster_name(given: &GivenOptions) -> Result<(), CliError> {
    let sched = SchedulerArgs { outage_wait: Some(outage::OUTAGE_TIMEOUT), ..SchedulerArgs::default() };
    requested_cluster_name(given.value("clusters"), &sched).map(drop)
}

pub(crate) fn unsupported_error(what: &str) -> CliError {
    slurm_error(format!("{what} is not supported by dc: see dc-srun(1)"))
}

/// Turns the result of srun or salloc into its exit code. dc's own errors are printed in Slurm's style, prefixed with
/// `failed_action`.
pub(crate) fn finish_command(name: &str, failed_action: &str, ended: Result<u8, CliError>) -> ExitCode {
    let ended = ended.map_err(|failed| match failed {
        CliError::Other(_) => slurm_error(format!("{failed_action}: {}", outage::failure_message(&failed))),
        other => other,
    });
    dc_cli::finish_command(name, &mut std::io::stdout(), ended)
}
