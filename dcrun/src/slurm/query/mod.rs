//! Slurm's commands that list and control jobs and nodes: dc-squeue(1).

mod format;
mod ids;
mod job;
mod job_fields;
mod node_fields;
mod sacct;
mod sacct_fields;
mod sacctmgr;
mod scancel;
mod scontrol;
mod show;
mod sinfo;
mod squeue;
mod sshare;
mod state;
mod table;
mod values;

use super::outage::{self, SchedulerOutage};
use crate::commands::{Said, SchedArgs};
use clap::Parser;
use dc_cli::Failed;
use dc_client::Connection;
use dc_model::cluster::detail::Setup;
use dc_model::shown::{plain, shown};
use dc_model::slurm::ONLY_PARTITION;
use std::io::{self, BufWriter, Write};
use std::process::ExitCode;
use std::time::Duration;

/// Slurm's exit status for any error.
const ERROR: u8 = 1;

pub fn sacct() -> ExitCode {
    run("sacct", sacct::run)
}

pub fn sacctmgr() -> ExitCode {
    run("sacctmgr", sacctmgr::run)
}

pub fn scancel() -> ExitCode {
    run("scancel", scancel::run)
}

pub fn scontrol() -> ExitCode {
    run("scontrol", scontrol::run)
}

pub fn sinfo() -> ExitCode {
    run("sinfo", sinfo::run)
}

pub fn squeue() -> ExitCode {
    run("squeue", squeue::run)
}

pub fn sshare() -> ExitCode {
    run("sshare", sshare::run)
}

fn run<C: Parser>(name: &'static str, work: fn(C, &mut Said<'_>) -> Result<u8, Failed>) -> ExitCode {
    let cli = match dc_cli::parse(name, std::env::args_os()) {
        Ok(cli) => cli,
        Err(status) if status == ExitCode::SUCCESS => return status,
        Err(_) => return ExitCode::from(ERROR),
    };
    let mut out = BufWriter::with_capacity(64 << 10, io::stdout());
    let ended = work(cli, &mut Said { name, out: &mut out }).map_err(|failed| match failed {
        Failed::Own(error) => Failed::Status(ERROR, format!("error: {error}")),
        failed => failed,
    });
    dc_cli::end(name, &mut out, ended)
}

/// Prints one of Slurm's error messages that lack the command's name.
pub(super) fn bare_error(said: &mut Said<'_>, text: &str) -> Result<u8, Failed> {
    said.out.flush()?;
    let _ = writeln!(io::stderr(), "{}", plain(text));
    Ok(ERROR)
}

/// If `ended` is an outage, prints the lines that `words` returns, and returns its status. Other results pass through.
fn in_outage(
    ended: Result<u8, Failed>,
    said: &mut Said<'_>,
    words: impl FnOnce(SchedulerOutage) -> (String, u8),
) -> Result<u8, Failed> {
    let Some(outage) = ended.as_ref().err().and_then(SchedulerOutage::of) else { return ended };
    let (lines, status) = words(outage);
    lines.lines().try_for_each(|line| bare_error(said, line).map(drop))?;
    outage.caution().iter().try_for_each(|caution| said.complain(caution))?;
    Ok(status)
}

/// Makes Slurm's usual outage message: the library call that failed, and why.
fn failed_call(call: &str) -> impl FnOnce(SchedulerOutage) -> (String, u8) {
    move |outage| (format!("{call}: {outage}"), ERROR)
}

// The options that all these commands have; a doc comment would replace their descriptions.
#[derive(clap::Args, Debug)]
#[command(
    display_name = "slurm",
    version = super::VERSION.trim_start_matches("slurm "),
    after_help = "See dc-squeue(1).",
    infer_long_args = true,
    args_override_self = true,
    disable_help_flag = true,
    disable_version_flag = true
)]
struct Common {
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
    sched: SchedArgs,
}

impl Common {
    fn dial(&self) -> Result<(Connection, Setup), Failed> {
        self.dial_within(Some(outage::WAIT))
    }

    /// Returns Slurm's message for an unreachable accounting daemon. In dc, the scheduler does the accounting.
    fn books_outage(&self, name: &str) -> String {
        let place = self.sched.target().map_or_else(|_| "localhost".to_owned(), |target| target.shown());
        format!(
            "{name}: error: slurm_persist_conn_open_without_init: failed to open persistent connection to \
             host:{place}: Connection refused\n{name}: error: Sending PersistInit msg: Connection refused"
        )
    }

    fn dial_within(&self, outage_wait: Option<Duration>) -> Result<(Connection, Setup), Failed> {
        let mut connection = SchedArgs { outage_wait, ..self.sched.clone() }.dial()?;
        let setup = connection.setup(nix::unistd::getuid().as_raw())?;
        match items(self.clusters.as_deref()).find(|name| !["all", "-1", &setup.name].contains(name)) {
            Some(name) => {
                Err(Failed::own(format!("No cluster '{}' known: this is {}", shown(name), setup.name)))
            }
            None => Ok((connection, setup)),
        }
    }
}

/// Splits a comma-separated list into trimmed, non-empty items.
fn items(list: Option<&str>) -> impl Iterator<Item = &str> {
    list.unwrap_or_default().split(',').map(str::trim).filter(|word| !word.is_empty())
}

/// Whether a comma-separated filter contains a value. An absent filter accepts everything.
fn accepts(filter: Option<&str>, value: &str) -> bool {
    filter.is_none() || items(filter).any(|word| word == value)
}

/// Fills an unset option from its environment variable.
fn default_from(option: &mut Option<String>, variable: &str) {
    if option.is_none() {
        *option = std::env::var(variable).ok().filter(|value| !value.is_empty());
    }
}

fn partition(queue: &str) -> &str {
    if queue.is_empty() { ONLY_PARTITION } else { queue }
}

/// Runs `show` once, or every `seconds` seconds. An outage is reported as a failure of `call`, and does not end the
/// repetition.
fn repeat(
    seconds: Option<u32>,
    call: &str,
    said: &mut Said<'_>,
    mut show: impl FnMut(&mut Said<'_>) -> Result<u8, Failed>,
) -> Result<u8, Failed> {
    loop {
        let shown = show(said);
        let is_outage = shown.is_err();
        let status = in_outage(shown, said, failed_call(call))?;
        let Some(seconds) = seconds.filter(|_| status == 0 || is_outage) else { return Ok(status) };
        said.text("\n")?;
        std::thread::sleep(Duration::from_secs(seconds.max(1).into()));
    }
}
