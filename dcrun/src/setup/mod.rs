//! From a checked command line to a job that can run: its subtasks, its directory, its starter.

mod auto_cores;
mod claim;
mod descriptors;
mod edited;
mod elsewhere;
mod error;
mod fit;
mod interpreter;
mod kernel;
pub mod learned;
mod machine;
mod merge_target;
mod mpi;
mod new;
mod onward;
mod outputs;
mod past;
mod place_of_files;
pub mod plan;
mod program;
mod resume;
mod stdin;
mod work;

pub use claim::Claimed;
use dc_client::environment;
use dc_model::job::GangLauncher;
pub use elsewhere::{Offer, Submission, elsewhere};
pub use error::SetupError;
pub use machine::{Crew, Machine};
pub use mpi::{find_parts, timeout_of};
pub use new::{Planned, new, plan_only};
pub use onward::{Home, from_record, go_on, settle};
pub use outputs::begin_outputs;
pub use past::read_account;
pub use place_of_files::{cache_directory, default_directory, state_directory};
pub use resume::{Resumption, domain_again, resume};

use crate::report::Account;
use crate::request::{Verbosity, View};
use dc_model::Limits;
use dc_model::job::JobRecord;
use dc_model::job::RunInputs;
use dc_model::job::Source;
use dc_model::wire::Hello;
use dc_spool::domain_file::DomainFile;
use dc_spool::journal::Writer;
use dc_spool::spool::Spool;
use dcsched_core::job::Job;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// dcrun's own working directory, environment and limits.
#[derive(Clone, Debug)]
pub struct Surroundings {
    pub cwd: PathBuf,
    /// Its environment, before anything was added.
    pub vars: Vec<(OsString, OsString)>,
    /// Its limits and its umask.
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

/// A job that can run.
#[derive(Debug)]
pub struct Ready {
    pub record: JobRecord,
    pub job: Job,
    pub spool: Spool,
    pub writer: Writer,
    /// Its starter, and the first message to it.
    pub crew: Crew,
    pub hello: Hello,
    /// The domain, where results are merged onto its grid.
    pub domain: Option<DomainFile>,
    /// Its plan, if that is to be shown.
    pub plan: Option<plan::Plan>,
    /// What is known of its kernel, and where its new times are stored.
    pub learning: learned::Learning,
    /// Predicted time to its end, in ns.
    pub predicted_ns: Option<u64>,
    /// Figures of its earlier runs for the report.
    pub account: Account,
    /// Whether its subtasks have costs of their own.
    pub has_costs: bool,
    /// Whether the user named the directory.
    pub named_spool: bool,
    /// Bytes of standard input that are kept for another attempt.
    pub stdin_kept_bytes: u64,
    /// The job's standard input was a pipe, and is not there any more.
    pub stdin_missed: bool,
    /// Which CPUs it uses, and who else does.
    pub claimed: Claimed,
    /// What launches its ranks, where they are a gang.
    pub launcher: Option<GangLauncher>,
    /// A line about its MPI.
    pub mpi_warning: Option<String>,
    /// An OpenMP variable of the user's that conflicts with the cores of a rank.
    pub openmp: Option<String>,
}

/// The MPIs on this machine, and what the kernel was recognised as.
pub fn mpi_list(kernel: Option<&OsStr>, at: &Surroundings) -> Result<Vec<String>, SetupError> {
    let program = kernel.map(|name| kernel::find(name, at.var("PATH"), &at.cwd)).transpose()?;
    Ok(mpi::list(program.as_deref(), at))
}

/// What this process adds to the job record.
fn inputs(record: &JobRecord, view: &View, launcher: Option<&mpi::Launcher>, stdin: Source) -> RunInputs {
    RunInputs {
        user: if record.names_user(&stdin) { user(nix::unistd::getuid()).into_bytes() } else { Vec::new() },
        stdin,
        launcher: launcher.map(|launcher| GangLauncher {
            family: launcher.family,
            path: launcher.path.as_os_str().as_bytes().to_vec(),
            timeout_ms: u64::try_from(launcher.timeout.as_millis()).unwrap_or(u64::MAX),
            verbose: view.verbosity == Verbosity::Verbose,
        }),
        ..RunInputs::default()
    }
}

/// A user's name, or number where it has none.
fn user(uid: nix::unistd::Uid) -> String {
    let found = nix::unistd::User::from_uid(uid).ok().flatten();
    found.map_or_else(|| uid.to_string(), |user| user.name)
}
