//! Turns a validated request into a job that can run: its subtasks, directory and starter.

mod auto_cores;
mod broadcast;
mod claim;
pub mod cluster;
mod descriptors;
mod draft;
mod edited;
mod error;
mod fit;
mod interpreter;
mod items;
pub mod kernel;
pub mod learned;
mod machine;
mod merge_target;
mod mpi;
mod new;
mod offer;
mod outputs;
mod past;
mod place_of_files;
pub mod plan;
mod program;
mod resume;
mod same_job;
mod stdin;
pub mod step;
mod work;

pub use claim::Claimed;
pub use error::SetupError;
pub use machine::{Crew, Machine};
pub use mpi::gather::Gatherer;
pub use mpi::{find_parts, timeout_of};
pub use new::{Planned, new, plan_only};
pub use offer::Offer;
pub use outputs::begin_outputs;
pub use past::read_account;
pub use place_of_files::{cache_directory, default_directory, state_directory};
pub use resume::{Changes, Resumption, resume};
pub use same_job::check_same_job;
pub use stdin::is_missed as is_stdin_missed;

use super::request::{Verbosity, View};
use dc_client::report::Account;
use dc_domain::file::DomainFile;
use dc_model::Limits;
use dc_model::job::{GangLauncher, JobRecord, RunInputs, Source};
use dc_model::wire::Hello;
use dc_spool::journal::Writer;
use dc_spool::spool::Spool;
use dcsched_core::cost::CostModel;
use dcsched_core::job::Job;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// dcrun's own working directory, environment and limits.
#[derive(Clone, Debug)]
pub struct Surroundings {
    pub cwd: PathBuf,
    /// The environment, before dcrun added anything.
    pub vars: Vec<(OsString, OsString)>,
    /// Resource limits and umask.
    pub limits: Limits,
}

impl Surroundings {
    pub fn now() -> Result<Self, SetupError> {
        let cwd = std::env::current_dir().map_err(SetupError::NoDirectory)?;
        Ok(Self { cwd, vars: std::env::vars_os().collect(), limits: dc_host::limits::own() })
    }

    #[must_use]
    pub fn var(&self, name: &str) -> Option<&OsStr> {
        self.vars.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_os_str())
    }
}

/// A job prepared to run on either back end.
#[derive(Debug)]
pub struct Prepared {
    pub record: JobRecord,
    pub inputs: RunInputs,
    /// The domain, where results are merged onto its grid.
    pub domain: Option<DomainFile>,
    pub outlook: Outlook,
    /// Report figures from the job's earlier runs.
    pub account: Account,
    /// Whether the subtasks have individual costs.
    pub has_costs: bool,
    /// Bytes of standard input that are kept for another attempt.
    pub stdin_kept_bytes: u64,
    /// Lines for the user before anything runs.
    pub warnings: Vec<String>,
}

/// Predictions for a run.
#[derive(Debug, Default)]
pub struct Outlook {
    /// The job's plan, if it is to be shown.
    pub plan: Option<plan::Plan>,
    /// The kernel's timing history, and where new timings are stored.
    pub learning: Option<learned::Learning>,
    /// Predicted remaining time, in ns.
    pub predicted_ns: Option<u64>,
}

impl Outlook {
    /// The cost model that the run starts with.
    #[must_use]
    pub fn seed(&self) -> CostModel {
        self.learning.as_ref().map(learned::Learning::seed).unwrap_or_default()
    }
}

/// A job's own directory, with its journal.
#[derive(Debug)]
pub struct Home {
    pub spool: Spool,
    pub writer: Writer,
}

/// A job that can run on this machine.
#[derive(Debug)]
pub struct Ready {
    pub prepared: Prepared,
    pub job: Job,
    pub home: Home,
    /// The job's starter, and the first message to it.
    pub crew: Crew,
    pub hello: Hello,
    /// Whether the user named the directory.
    pub named_spool: bool,
    /// The CPUs that the job claims, and the other dcruns on this host.
    pub claimed: Claimed,
}

/// Lists the MPIs on this machine, and which one the kernel uses.
pub fn mpi_list(kernel: Option<&OsStr>, at: &Surroundings) -> Result<Vec<String>, SetupError> {
    let program = kernel.map(|name| kernel::find(name, at.var("PATH"), &at.cwd)).transpose()?;
    Ok(mpi::list(program.as_deref(), at))
}

/// Builds the inputs of this run that are not part of the job record.
fn inputs(record: &JobRecord, view: &View, launcher: Option<&mpi::Launcher>, stdin: Source) -> RunInputs {
    RunInputs {
        launcher: launcher.map(|launcher| GangLauncher {
            family: launcher.family,
            path: launcher.path.as_os_str().as_bytes().to_vec(),
            timeout_ms: u64::try_from(launcher.timeout.as_millis()).unwrap_or(u64::MAX),
            verbose: view.verbosity == Verbosity::Verbose,
        }),
        ..dc_client::run_inputs(record, stdin)
    }
}
