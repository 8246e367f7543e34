//! The cluster's client commands (dcqueue, dcbatch, dcctl and others), and their shared options, output and exit
//! handling.

pub mod acct;
mod alarms;
pub mod batch;
pub(crate) mod begin;
pub mod cancel;
pub(crate) mod change;
pub mod cron;
pub mod ctl;
pub(crate) mod filter;
mod forget;
pub mod info;
mod members;
pub mod queue;
mod site;
mod standing;
pub mod visit;
mod watch;

use clap::Parser;
use dc_cli::{Failed, say};
use dc_client::{Connection, Named, Target};
use dc_config::Surroundings;
use dc_model::shown::plain;
use std::io::{self, BufWriter, Write};
use std::process::ExitCode;

/// Exit status for partial success: some named items were missing or not processed.
pub const NOT_ALL: u8 = 1;

#[derive(clap::Args, Clone, Debug, Default)]
pub struct SchedArgs {
    /// The scheduler's address, instead of DC_SCHED or dc.toml
    #[arg(long, global = true, value_name = "ADDRESS")]
    sched: Option<String>,
    /// [`Target::outage_wait`].
    #[arg(skip)]
    pub outage_wait: Option<std::time::Duration>,
}

impl SchedArgs {
    /// Returns the scheduler address chosen by the option, the environment or dc.toml.
    pub(crate) fn target(&self) -> Result<Target, Failed> {
        self.target_in(&Surroundings::of_environment())
    }

    fn find(&self, surroundings: &Surroundings) -> Result<Option<Target>, Failed> {
        let named = self.sched.as_deref().map_or(Named::Elsewhere, Named::Option);
        let cwd = std::env::current_dir().unwrap_or_else(|_| "/".into());
        let found = Target::find(named, surroundings, |name| std::env::var_os(name), &cwd)?;
        Ok(found.map(|target| Target { outage_wait: self.outage_wait, ..target }))
    }

    fn target_in(&self, surroundings: &Surroundings) -> Result<Target, Failed> {
        self.find(surroundings)?.ok_or_else(|| {
            Failed::own(
                "no scheduler is named: set DC_SCHED, give --sched ADDRESS, or have a dc.toml with \
                 [scheduler], see dc.toml(5)"
                    .to_owned(),
            )
        })
    }

    /// Connects to the chosen scheduler, else to that of the Slurm allocation.
    pub(crate) fn dial(&self) -> Result<Connection, Failed> {
        let surroundings = Surroundings::of_environment();
        let target = match self.find(&surroundings)? {
            Some(target) => target,
            None => Self {
                sched: crate::run::backend::cluster::socket_of_allocation().map_err(Failed::own)?,
                ..*self
            }
            .target()?,
        };
        Ok(Connection::dial(&target)?)
    }
}

/// How a list is shown.
#[derive(clap::Args, Clone, Debug)]
struct ListArgs {
    /// Columns, with commas between
    #[arg(short = 'o', long, value_name = "COLUMNS")]
    output: Option<String>,
    /// Only rows: no header, no summary
    #[arg(short = 'h', long)]
    noheader: bool,
    /// Show it again every so many seconds, until a signal ends it
    #[arg(short = 'i', long, value_name = "SECONDS", value_parser = watch::seconds)]
    iterate: Option<std::time::Duration>,
    /// One JSON document
    #[arg(long, conflicts_with_all = ["output", "noheader"])]
    json: bool,
}

/// Parses a command's arguments, runs `work`, and turns the result into an exit code.
fn run<C: Parser>(name: &'static str, work: impl FnOnce(C, &mut Said<'_>) -> Result<u8, Failed>) -> ExitCode {
    let cli = match dc_cli::parse(name, std::env::args_os()) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    let mut out = BufWriter::new(io::stdout());
    let ended = work(cli, &mut Said { name, out: &mut out });
    dc_cli::end(name, &mut out, ended)
}

/// Runs the command named by `argv[0]`. Returns `None` if no command has that name.
#[must_use]
pub fn run_by_name(name: &str) -> Option<ExitCode> {
    Some(match name {
        "dcacct" => run("dcacct", acct::run),
        "dcbatch" => run("dcbatch", batch::run),
        "dccancel" => run("dccancel", cancel::run),
        "dccron" => run("dccron", cron::run),
        "dcctl" => run("dcctl", ctl::run),
        "dcinfo" => run("dcinfo", info::run),
        "dcqueue" => run("dcqueue", queue::run),
        _ => return None,
    })
}

/// A command's standard output, and the name that prefixes its error messages.
pub struct Said<'a> {
    name: &'static str,
    pub out: &'a mut dyn Write,
}

impl Said<'_> {
    /// Prints a line to standard output, with control characters escaped.
    pub(crate) fn line(&mut self, text: &str) -> Result<(), Failed> {
        Ok(writeln!(self.out, "{}", plain(text))?)
    }

    /// Prints text to standard output unescaped, and flushes.
    pub(crate) fn text(&mut self, text: &str) -> Result<(), Failed> {
        self.out.write_all(text.as_bytes())?;
        Ok(self.out.flush()?)
    }

    /// Flushes standard output, then prints a line to standard error.
    pub(crate) fn complain(&mut self, text: &str) -> Result<(), Failed> {
        self.out.flush()?;
        say(self.name, text);
        Ok(())
    }
}

/// Serializes a value as one line of JSON.
fn document(value: &impl serde::Serialize) -> Result<String, Failed> {
    let text = serde_json::to_string(value).map_err(io::Error::from)?;
    Ok(text + "\n")
}

/// Formats a summary such as `3 nodes: 2 up, 1 lost`. States with a count of 0 are omitted.
fn sum(what: &str, count: usize, states: &[(usize, &str)]) -> String {
    let s = if count == 1 { "" } else { "s" };
    let states = states.iter().filter(|(count, _)| *count > 0);
    let states: Vec<_> = states.map(|(count, word)| format!("{count} {word}")).collect();
    let colon = if states.is_empty() { "" } else { ": " };
    format!("{count} {what}{s}{colon}{}", states.join(", "))
}
