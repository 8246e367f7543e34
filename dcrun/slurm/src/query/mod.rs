//! Slurm's commands that list and control jobs and nodes: dc-squeue(1).

mod format;
pub(crate) mod ids;
mod job;
mod job_fields;
mod job_resources;
mod json;
mod node_fields;
#[cfg(test)]
mod option_tests;
mod sacct;
mod sacct_fields;
mod sacct_runs;
mod sacctmgr;
mod sacctmgr_lists;
mod sattach;
mod scancel;
mod scontrol;
mod scontrol_config;
mod scontrol_details;
mod scontrol_jobs;
mod scontrol_orders;
mod scontrol_steps;
mod scontrol_write;
mod sdiag;
mod seff;
mod show;
mod sinfo;
mod sprio;
mod squeue;
mod sreport;
mod sshare;
mod sstat;
mod state;
mod step_usage;
mod submission;
mod table;
mod values;

use super::outage::{self, SchedulerOutage};
use clap::Parser;
use dc_cli::CliError;
use dc_client::SchedulerConnection;
use dc_model::cluster::query::detail::ClusterInfo;
use dc_model::slurm::DEFAULT_PARTITION;
use dc_model::syntax::escape::{escape_controls, escaped};
use dcrun_commands::{CommandPrinter, SchedulerArgs};
use std::io::{self, BufWriter, Write};
use std::process::ExitCode;
use std::time::Duration;

/// Slurm's exit status for any error.
const SLURM_EXIT_ERROR: u8 = 1;

pub(crate) fn sacct() -> ExitCode {
    run_query_command("sacct", sacct::run)
}

pub(crate) fn sacctmgr() -> ExitCode {
    run_query_command("sacctmgr", sacctmgr::run)
}

pub(crate) fn sattach() -> ExitCode {
    run_query_command("sattach", sattach::run)
}

pub(crate) fn scancel() -> ExitCode {
    run_query_command("scancel", scancel::run)
}

pub(crate) fn scontrol() -> ExitCode {
    run_query_command("scontrol", scontrol::run)
}

pub(crate) fn sdiag() -> ExitCode {
    run_query_command("sdiag", sdiag::run)
}

pub(crate) fn seff() -> ExitCode {
    run_query_command("seff", seff::run)
}

pub(crate) fn sinfo() -> ExitCode {
    run_query_command("sinfo", sinfo::run)
}

pub(crate) fn sprio() -> ExitCode {
    run_query_command("sprio", sprio::run)
}

pub(crate) fn squeue() -> ExitCode {
    run_query_command("squeue", squeue::run)
}

pub(crate) fn sreport() -> ExitCode {
    run_query_command("sreport", sreport::run)
}

pub(crate) fn sshare() -> ExitCode {
    run_query_command("sshare", sshare::run)
}

pub(crate) fn sstat() -> ExitCode {
    run_query_command("sstat", sstat::run)
}

fn run_query_command<C: Parser>(
    name: &'static str,
    work: fn(C, &mut CommandPrinter<'_>) -> Result<u8, CliError>,
) -> ExitCode {
    let cli = match dc_cli::parse_args(name, std::env::args_os()) {
        Ok(cli) => cli,
        Err(status) if status == ExitCode::SUCCESS => return status,
        Err(_) => return ExitCode::from(SLURM_EXIT_ERROR),
    };
    let mut out = BufWriter::with_capacity(64 << 10, io::stdout());
    let ended = work(cli, &mut CommandPrinter { name, out: &mut out }).map_err(|failed| match failed {
        CliError::Other(error) => CliError::WithStatus(SLURM_EXIT_ERROR, format!("error: {error}")),
        failed => failed,
    });
    dc_cli::finish_command(name, &mut out, ended)
}

/// Prints an error without the command's name in front, as Slurm does for some messages, and returns Slurm's error
/// status.
pub(super) fn print_unprefixed_error(printer: &mut CommandPrinter<'_>, text: &str) -> Result<u8, CliError> {
    printer.out.flush()?;
    let _ = writeln!(io::stderr(), "{}", escape_controls(text));
    Ok(SLURM_EXIT_ERROR)
}

/// If `ended` is a scheduler outage, prints the message that `words` builds for it, and returns the exit status that
/// `words` gives. Other results pass through.
fn report_outage(
    ended: Result<u8, CliError>,
    printer: &mut CommandPrinter<'_>,
    words: impl FnOnce(SchedulerOutage) -> (String, u8),
) -> Result<u8, CliError> {
    let Some(outage) = ended.as_ref().err().and_then(SchedulerOutage::from_error) else { return ended };
    let (lines, status) = words(outage);
    lines.lines().try_for_each(|line| print_unprefixed_error(printer, line).map(drop))?;
    outage.unknown_outcome_warning().iter().try_for_each(|caution| printer.print_error(caution))?;
    Ok(status)
}

/// Returns a closure that builds Slurm's usual outage message (the library call that failed, and why) and its exit
/// status.
fn failed_call_message(call: &str) -> impl FnOnce(SchedulerOutage) -> (String, u8) {
    move |outage| (format!("{call}: {outage}"), SLURM_EXIT_ERROR)
}

// The options that all these commands have; a doc comment would replace their descriptions.
#[derive(clap::Args, Debug)]
#[command(
    display_name = "slurm",
    version = super::SLURM_VERSION.trim_start_matches("slurm "),
    after_help = "See dc-squeue(1).",
    infer_long_args = true,
    args_override_self = true,
    disable_help_flag = true,
    disable_version_flag = true
)]
struct SlurmQueryArgs {
    /// This cluster's name, or all
    #[arg(short = 'M', long, alias = "cluster", value_name = "NAMES")]
    clusters: Option<String>,
    #[arg(long, hide = true, alias = "federation")]
    local: bool,
    /// Print the version
    #[arg(short = 'V', long, action = clap::ArgAction::Version)]
    version: Option<bool>,
    /// Print the usage
    #[arg(long, alias = "usage", action = clap::ArgAction::Help)]
    help: Option<bool>,
    #[command(flatten)]
    sched: SchedulerArgs,
}

impl SlurmQueryArgs {
    fn connect(&self) -> Result<(SchedulerConnection, ClusterInfo), CliError> {
        self.connect_within(Some(outage::OUTAGE_TIMEOUT))
    }

    /// Returns Slurm's message for an unreachable accounting daemon. In dc, the scheduler does the accounting.
    fn accounting_outage_message(&self, name: &str) -> String {
        let place = match self.sched.scheduler_target() {
            Ok(target) => target.display_address(),
            Err(_) => "localhost".to_owned(),
        };
        format!(
            "{name}: error: slurm_persist_conn_open_without_init: failed to open persistent connection to \
             host:{place}: Connection refused\n{name}: error: Sending PersistInit msg: Connection refused"
        )
    }

    fn connect_within(
        &self,
        outage_wait: Option<Duration>,
    ) -> Result<(SchedulerConnection, ClusterInfo), CliError> {
        let mut connection = SchedulerArgs { outage_wait, ..self.sched.clone() }.connect()?;
        let setup = connection.cluster_setup(nix::unistd::getuid().as_raw())?;
        match comma_list_items(self.clusters.as_deref())
            .find(|name| !["all", "-1", &setup.name].contains(name))
        {
            Some(name) => Err(CliError::message(format!(
                "No cluster '{}' known: this is {}",
                escaped(name),
                setup.name
            ))),
            None => Ok((connection, setup)),
        }
    }
}

/// Splits a comma-separated list into trimmed, non-empty items.
fn comma_list_items(list: Option<&str>) -> impl Iterator<Item = &str> {
    list.unwrap_or_default().split(',').map(str::trim).filter(|word| !word.is_empty())
}

/// Whether a comma-separated filter contains a value. An absent filter accepts everything.
fn filter_accepts(filter: Option<&str>, value: &str) -> bool {
    filter.is_none() || comma_list_items(filter).any(|word| word == value)
}

/// Whether a comma-separated filter contains an account. Slurm ignores the case of accounts' names.
fn account_filter_accepts(filter: Option<&str>, account: &str) -> bool {
    filter.is_none() || comma_list_items(filter).any(|word| word.eq_ignore_ascii_case(account))
}

/// Fills an unset option from its environment variable.
fn default_from_env(option: &mut Option<String>, variable: &str) {
    if option.is_none() {
        *option = std::env::var(variable).ok().filter(|value| !value.is_empty());
    }
}

fn partition_name(queue: &str) -> &str {
    if queue.is_empty() { DEFAULT_PARTITION } else { queue }
}

/// Runs `show` once, or every `seconds` seconds. A scheduler outage is reported as a failure of the Slurm library call
/// `call`, and does not end the repetition.
fn show_once_or_repeat(
    seconds: Option<u32>,
    call: &str,
    printer: &mut CommandPrinter<'_>,
    mut show: impl FnMut(&mut CommandPrinter<'_>) -> Result<u8, CliError>,
) -> Result<u8, CliError> {
    loop {
        let shown = show(printer);
        let is_outage = shown.is_err();
        let status = report_outage(shown, printer, failed_call_message(call))?;
        let Some(seconds) = seconds.filter(|_| status == 0 || is_outage) else { return Ok(status) };
        printer.print_raw("\n")?;
        std::thread::sleep(Duration::from_secs(seconds.max(1).into()));
    }
}
