//! Turns a validated request into a job that can run: its subtasks, directory and starter.

pub mod cluster;
mod draft;
mod error;
mod files;
pub(crate) mod learned;
pub(crate) mod map;
mod mpi;
mod new;
mod picture;
pub(crate) mod plan;
mod rebalance;
mod resources;
mod restart_files;
mod resume;
mod slips;
pub mod step;
pub(crate) mod work;

pub(crate) use error::JobSetupError;
pub(crate) use files::directories::{cache_directory, default_job_directory};
pub use files::overwrites::{CommandFiles, check_overwrites};
pub(crate) use mpi::gather::GatherProgram;
pub(crate) use mpi::{find_mpmd_programs, parse_mpi_timeout};
pub(crate) use new::{PlannedJob, new, plan_without_running};
pub(crate) use resources::claim::HostClaim;
pub(crate) use resources::machine::{LocalMachine, PrelaunchedStarter};
pub(crate) use resources::offer::ClusterOffer;
pub(crate) use resources::small_pool::share_idle_cores;
pub(crate) use resume::same_job::check_same_job;
pub(crate) use resume::{ResumeOutcome, ResumeOverrides, resume};

use super::request::{RunOptions, Verbosity};
use crate::kernel;
use crate::process_env::ProcessEnv;
use dc_client::report::JobReportBuilder;
use dc_domain::file::DomainFile;
use dc_job::cost::CostModel;
use dc_job::job::Job;
use dc_model::job::{GangLauncher, JobRecord, RunInputs, StdinSource};
use dc_model::wire::StarterHello;
use dc_spool::journal::JournalWriter;
use dc_spool::spool::Spool;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// A job prepared to run on either back end.
#[derive(Debug)]
pub(crate) struct PreparedJob {
    pub record: JobRecord,
    pub inputs: RunInputs,
    /// The job's domain, if results are merged onto its grid.
    pub domain: Option<DomainFile>,
    pub prediction: RunPrediction,
    /// Report figures from the job's earlier runs.
    pub account: JobReportBuilder,
    /// Whether the subtasks have individual costs.
    pub has_costs: bool,
    /// Bytes of standard input that are kept for another attempt.
    pub stdin_buffer_bytes: u64,
    /// Warnings to print before any rank starts.
    pub warnings: Vec<String>,
    /// The command of a new job, which is saved for `--rerun` once the job has started.
    pub recording: Option<crate::rerun::Recording>,
}

/// Predictions for a run.
#[derive(Debug, Default)]
pub(crate) struct RunPrediction {
    /// The job's plan, if it is to be shown.
    pub plan: Option<plan::JobPlan>,
    /// The kernel's timing history, and where new timings are stored.
    pub learning: Option<learned::KernelTimingStore>,
    /// Predicted remaining time, in ns.
    pub predicted_ns: Option<u64>,
}

impl RunPrediction {
    /// The cost model that the run starts with.
    #[must_use]
    pub(crate) fn initial_cost_model(&self) -> CostModel {
        self.learning.as_ref().map(learned::KernelTimingStore::initial_cost_model).unwrap_or_default()
    }
}

/// A job's directory that this dcrun owns, with the writer of its journal.
#[derive(Debug)]
pub(crate) struct OwnedJobDirectory {
    pub spool: Spool,
    pub writer: JournalWriter,
}

/// A job that can run on this machine.
#[derive(Debug)]
pub(crate) struct ReadyLocalJob {
    pub prepared: PreparedJob,
    pub job: Job,
    pub home: OwnedJobDirectory,
    /// The job's starter, and the first message to it.
    pub starter: PrelaunchedStarter,
    pub hello: StarterHello,
    /// Whether the user named the directory.
    pub named_spool: bool,
    /// The CPUs that the job claims, and the other dcruns on this host.
    pub claimed: HostClaim,
}

/// Lists the MPIs on this machine, and which one the kernel uses.
pub(crate) fn list_mpi_installations(
    kernel: Option<&OsStr>,
    at: &ProcessEnv,
) -> Result<Vec<String>, JobSetupError> {
    let program = kernel.map(|name| kernel::find_executable(name, at.var("PATH"), &at.cwd)).transpose()?;
    Ok(mpi::describe_installed_mpis(program.as_deref(), at))
}

/// Builds the inputs of this run that are not part of the job record, such as the MPI launcher and the stdin source.
fn build_run_inputs(
    record: &JobRecord,
    run_options: &RunOptions,
    launcher: Option<&mpi::MpiLauncher>,
    stdin: StdinSource,
) -> RunInputs {
    RunInputs {
        launcher: launcher.map(|launcher| GangLauncher {
            family: launcher.family,
            path: launcher.path.as_os_str().as_bytes().to_vec(),
            timeout_ms: u64::try_from(launcher.timeout.as_millis()).unwrap_or(u64::MAX),
            verbose: run_options.verbosity == Verbosity::Verbose,
        }),
        ..dc_client::run_inputs(record, stdin)
    }
}
