//! The cluster's client commands (dcqueue, dcbatch, dcctl and others), and their shared options, output and exit
//! handling.

pub mod accounts;
pub mod acct;
mod alarms;
pub mod batch;
pub mod begin_time;
pub mod cancel;
pub mod candidates;
pub mod change;
mod cron;
pub mod ctl;
pub mod exec_session;
pub mod filter;
mod forget;
mod info;
mod labels;
mod list;
mod log;
mod members;
pub mod orders;
mod personal;
mod queue;
mod queues_and_shares;
mod site;
mod states;
mod usage;
mod wait;
mod watch;

use clap::Parser;
use dc_cli::{CliError, print_error_line};
use dc_client::{ClusterError, SchedulerAddressSource, SchedulerConnection, SchedulerTarget};
use dc_config::UserDirs;
use dc_model::syntax::escape::escape_controls;
use dcrun_run::naming::{JobResolver, NamingError, Purpose, ScheduledJob};
use list::ListOutputArgs;
use std::io::{self, BufWriter, Write};
use std::process::ExitCode;

/// Exit status for partial success: some named items were missing or not processed.
pub(crate) const EXIT_PARTIAL_FAILURE: u8 = 1;

#[derive(clap::Args, Clone, Debug, Default)]
pub struct SchedulerArgs {
    /// The scheduler's address, instead of DC_SCHED or dc.toml
    #[arg(long, global = true, value_name = "ADDRESS")]
    pub sched: Option<String>,
    /// [`SchedulerTarget::outage_wait`].
    #[arg(skip)]
    pub outage_wait: Option<std::time::Duration>,
}

impl SchedulerArgs {
    /// Returns the scheduler address chosen by the option, the environment or dc.toml.
    pub fn scheduler_target(&self) -> Result<SchedulerTarget, CliError> {
        self.scheduler_target_for_dirs(&UserDirs::from_environment())
    }

    fn find_scheduler_target(&self, user_dirs: &UserDirs) -> Result<Option<SchedulerTarget>, ClusterError> {
        let named = match &self.sched {
            Some(address) => SchedulerAddressSource::FromOption(address),
            None => SchedulerAddressSource::FromEnvOrConfig,
        };
        let cwd = std::env::current_dir().unwrap_or_else(|_| "/".into());
        let found = SchedulerTarget::find(named, user_dirs, |name| std::env::var_os(name), &cwd)?;
        Ok(found.map(|target| SchedulerTarget { outage_wait: self.outage_wait, ..target }))
    }

    fn scheduler_target_for_dirs(&self, user_dirs: &UserDirs) -> Result<SchedulerTarget, CliError> {
        Ok(self.find_scheduler_target(user_dirs)?.ok_or(NamingError::NoScheduler)?)
    }

    /// Finds the configured scheduler or, if none is configured, the private scheduler of the surrounding Slurm
    /// allocation.
    fn find_any_scheduler(&self) -> Result<Option<SchedulerTarget>, ClusterError> {
        let user_dirs = UserDirs::from_environment();
        if let Some(target) = self.find_scheduler_target(&user_dirs)? {
            return Ok(Some(target));
        }
        let socket = dcrun_run::scheduler::socket_of_allocation();
        let sched = socket.map_err(|error| ClusterError::Hosts(error.to_string()))?;
        Self { sched, ..*self }.find_scheduler_target(&user_dirs)
    }

    /// Connects to the configured scheduler, or else to that of the surrounding Slurm allocation.
    pub fn connect(&self) -> Result<SchedulerConnection, CliError> {
        let target = self.find_any_scheduler()?.ok_or(NamingError::NoScheduler)?;
        Ok(SchedulerConnection::connect(&target)?)
    }

    /// A resolver that asks the scheduler of [`Self::connect`].
    fn resolver(&self) -> JobResolver<'_> {
        JobResolver::new(|| self.find_any_scheduler())
    }

    /// A resolver for the commands that must start no private scheduler.
    fn resolver_of_configured(&self) -> JobResolver<'_> {
        JobResolver::new(|| self.find_scheduler_target(&UserDirs::from_environment()))
    }

    /// Resolves lists of jobs with commas between, which must all be the scheduler's.
    fn resolve_jobs(&self, lists: &[String], purpose: Purpose) -> Result<Vec<ScheduledJob>, NamingError> {
        if lists.is_empty() {
            return Ok(Vec::new());
        }
        let mut resolver = self.resolver();
        let words = lists.iter().flat_map(|list| filter::split_comma_list(list));
        words.map(|word| resolver.resolve_scheduled(word.as_ref(), purpose)).collect()
    }
}

/// For the commands whose status is 1 if there is no such job.
fn missing_job_is_failure(error: NamingError) -> CliError {
    if error.is_missing_job() {
        CliError::WithStatus(EXIT_PARTIAL_FAILURE, error.to_string())
    } else {
        error.into()
    }
}

/// Parses a command's arguments, runs `work`, and turns the result into an exit code.
fn run_command<C: Parser>(
    name: &'static str,
    work: impl FnOnce(C, &mut CommandPrinter<'_>) -> Result<u8, CliError>,
) -> ExitCode {
    let args: Vec<_> = std::env::args_os().collect();
    if let Some(status) = dc_cli::completion::answer(&args, C::command, |it| candidates::look_up(name, it)) {
        return status.into();
    }
    let cli = match dc_cli::parse_args(name, args) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    let mut out = BufWriter::new(io::stdout());
    let ended = work(cli, &mut CommandPrinter { name, out: &mut out });
    dc_cli::finish_command(name, &mut out, ended)
}

/// Runs the command named by `argv[0]`. Returns `None` if no command has that name.
#[must_use]
pub fn run_command_by_name(name: &str) -> Option<ExitCode> {
    Some(match name {
        "dcacct" => run_command("dcacct", acct::run),
        "dcbatch" => run_command("dcbatch", batch::run),
        "dccancel" => run_command("dccancel", cancel::run),
        "dccron" => run_command("dccron", cron::run),
        "dcctl" => run_command("dcctl", ctl::run),
        "dcinfo" => run_command("dcinfo", info::run),
        "dclog" => run_command("dclog", log::run),
        "dcqueue" => run_command("dcqueue", queue::run),
        _ => return None,
    })
}

/// A command's standard output, and the name that prefixes its error messages.
pub struct CommandPrinter<'a> {
    pub name: &'static str,
    pub out: &'a mut dyn Write,
}

impl CommandPrinter<'_> {
    /// Prints a line to standard output, with control characters escaped.
    pub fn print_line(&mut self, text: &str) -> Result<(), CliError> {
        Ok(writeln!(self.out, "{}", escape_controls(text))?)
    }

    /// Prints text to standard output unescaped, and flushes.
    pub fn print_raw(&mut self, text: &str) -> Result<(), CliError> {
        self.out.write_all(text.as_bytes())?;
        Ok(self.out.flush()?)
    }

    /// Flushes standard output, then prints a line to standard error.
    pub fn print_error(&mut self, text: &str) -> Result<(), CliError> {
        self.out.flush()?;
        print_error_line(self.name, text);
        Ok(())
    }
}

/// Serializes a value as one line of JSON.
fn to_json_line(value: &impl serde::Serialize) -> Result<String, CliError> {
    let text = serde_json::to_string(value).map_err(io::Error::from)?;
    Ok(text + "\n")
}

/// Formats a summary such as `3 nodes: 2 up, 1 lost`. States with a count of 0 are omitted.
fn format_state_summary(what: &str, count: usize, states: &[(usize, &str)]) -> String {
    let s = if count == 1 { "" } else { "s" };
    let states = states.iter().filter(|(count, _)| *count > 0);
    let states: Vec<_> = states.map(|(count, word)| format!("{count} {word}")).collect();
    let colon = if states.is_empty() { "" } else { ": " };
    format!("{count} {what}{s}{colon}{}", states.join(", "))
}
