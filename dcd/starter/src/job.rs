//! The starter's per-job state, and its budget of file descriptors.

use super::env::Environment;
use super::files::{Files, shows_all};
use super::lookups::Answers;
use super::pruner::{GangSets, Pruner};
use super::python;
use super::safe_sets::SetAgreement;
use dc_host::launch::Refused;
use dc_host::limits;
use dc_host::process::calls::affinity;
use dc_host::process::tag;
use dc_model::wire::{Hello, Sink, StreamPlan};
use dc_model::{JobUuid, LaunchStage, SubtaskId};
use dc_spool::progress::Slots;
use dc_spool::result::Results;
use dc_sys::files::Dir;
use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::Pid;
use std::ffi::{CString, NulError, OsString};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A job's description, prepared for launching ranks.
#[derive(Debug)]
pub struct Job {
    pub uuid: JobUuid,
    pub spool: PathBuf,
    pub program: CString,
    pub argv: Vec<CString>,
    /// The directory each rank must still enter; `None` when the starter is in it, and ranks with it.
    pub cwd: Option<CString>,
    pub env: Environment,
    broadcast_dir: Option<Vec<u8>>,
    /// The time between a signal and SIGKILL.
    pub grace: Duration,
    /// How long processes that a rank leaves behind may work.
    pub linger: Duration,
    /// The limits on open files for ranks, if the starter's own were raised for its pipes.
    pub files_max: Option<(u64, u64)>,
    /// How many ranks the limit on open files allows at once. Gangs ignore this limit.
    pub ranks_at_once_max: usize,
    /// How many results may be syncing to disk after their cores went to other subtasks.
    pub results_waiting_max: usize,
    /// Whether the system lets ranks prefer memory from a NUMA node, as far as is known.
    pub prefers_memory: bool,
    /// The progress that ranks report.
    pub slots: Option<Slots>,
    pub results: Option<Results>,
    /// The files of the job's standard streams.
    pub files: Files,
    /// The subtasks of a gang.
    pub gang: Vec<SubtaskId>,
    /// See [`GangSets::awaits_copies`].
    awaits_copies: bool,
    /// Other nodes, or the copies on them, decide which of the gang's sets may be pruned.
    needs_agreement: bool,
    /// The initial state of the checkpoint agreement, while a gang that needs one runs.
    agreement: Option<SetAgreement>,
    pub pruner: Pruner,
}

impl Job {
    /// Builds the job from dcrun's `Hello`. Adds one line to `missing` for each feature that is not available.
    ///
    /// # Errors
    /// When a string holds a zero byte.
    pub fn new(hello: &Hello, progress: OwnedFd, missing: &mut Vec<String>) -> Result<Self, NulError> {
        if let Some(limits) = &hello.limits {
            missing.extend(limits::take_over(limits, hello.place.is_some()));
        }
        let host = nix::unistd::gethostname().map(|h| h.to_string_lossy().into_owned()).unwrap_or_default();
        let host = host.as_str();
        let allowed = affinity(Pid::from_raw(0)).unwrap_or_default();
        let cwd = CString::new(&hello.cwd[..])?;
        // The working directory is entered once here. If that fails, each rank tries, and reports the error.
        let entered = nix::unistd::chdir(cwd.as_c_str()).is_ok();
        let spool = PathBuf::from(OsString::from_vec(hello.spool.clone()));
        let slots = Slots::from_fd(progress, hello.ranks).map_err(|e| {
            missing.push(format!("the ranks' progress cannot be tracked: the progress file {e}"))
        });
        let mut env = Environment::new(hello, host, std::process::id(), allowed)?;
        // The processes of a dead starter are searched for by that starter's own directory.
        let own = hello.place.as_ref().and_then(|_| std::env::var_os(tag::SPOOL)).map(PathBuf::from);
        env.set_shared(tag::NODE_SPOOL, own.filter(|own| *own != spool).as_deref());
        let modules = std::env::current_exe().ok().and_then(|program| python::directory(&program));
        modules.iter().for_each(|modules| env.add_modules(modules));
        if hello.host.is_script || hello.options.mpi.is_step() {
            match super::commands::directory(&spool) {
                Ok(directory) => env.add_commands(&directory),
                Err(error) => {
                    missing.push(format!("srun and Slurm's other commands are not on PATH: {error}"))
                }
            }
        }
        if hello.options.mpi_time {
            missing.extend(env.add_mpi_time().err());
        }
        let files_max = raise_files_max(hello.ranks, &hello.streams, false);
        let (program, argv) = super::items::command(hello)?;
        Ok(Self {
            uuid: hello.job,
            program,
            argv,
            cwd: (!entered).then_some(cwd),
            env,
            broadcast_dir: hello.broadcast_dir.clone(),
            grace: Duration::from_millis(hello.grace_ms),
            linger: Duration::from_millis(hello.grace_ms.max(hello.host.linger_ms)),
            files_max,
            ranks_at_once_max: ranks_at_once_max(&hello.streams),
            results_waiting_max: results_waiting_max(hello.ranks, &hello.streams),
            files: Files::new(hello, host),
            prefers_memory: true,
            slots: slots.ok(),
            results: try_results(&spool, hello.job, missing),
            gang: Vec::new(),
            awaits_copies: false,
            needs_agreement: false,
            agreement: None,
            pruner: Pruner::Asleep,
            spool,
        })
    }

    /// The job's spool path and UUID.
    #[must_use]
    pub fn place(&self) -> (&Path, JobUuid) {
        (&self.spool, self.uuid)
    }

    /// Resolves a subtask's own program. A name without a directory refers to a file broadcast to this node.
    ///
    /// # Errors
    /// When the path holds a zero byte.
    pub fn program_at(&self, path: &[u8]) -> Result<CString, NulError> {
        match self.broadcast_dir.as_deref().filter(|_| !path.contains(&b'/')) {
            Some(copies) => CString::new([copies, b"/", path].concat()),
            None => CString::new(path),
        }
    }

    /// Raises the limit on open files for ranks with a connection: those of a gang, and callers of `dc_next`.
    pub fn make_room_for_sockets(&mut self, ranks: u32) {
        let raised = raise_files_max(ranks, self.files.plan(), true);
        self.files_max = self.files_max.or(raised);
    }

    /// Starts the pruner thread, because checkpoints exist or soon may.
    pub fn wake_keeper(&mut self, answers: Answers) {
        if matches!(self.pruner, Pruner::Asleep) && self.needs_agreement == self.agreement.is_some() {
            let (subtasks, agreement) = (self.gang.clone(), self.agreement.clone());
            let sets = GangSets { subtasks, awaits_copies: self.awaits_copies, agreement };
            self.pruner.wake(&self.spool, self.uuid, sets, answers);
        }
    }

    /// Sets the local subtasks of a starting gang, which may change after the loss of a node. `nodes` is the gang's
    /// node count, if dc launches it in a cluster.
    pub fn set_gang(&mut self, subtasks: &[SubtaskId], nodes: Option<u32>) {
        // Only a job's directory on a node has the starter's socket.
        let is_on_node = nodes.is_some() && self.spool.join(super::client::SOCKET).exists();
        let has_other_nodes = nodes > Some(1);
        (self.needs_agreement, self.awaits_copies) =
            (is_on_node || has_other_nodes, is_on_node && has_other_nodes);
        if self.needs_agreement || subtasks != self.gang {
            self.gang = subtasks.to_vec();
            self.pruner.stop();
        }
    }

    pub fn begin_agreement(&mut self, agreement: SetAgreement) {
        self.agreement = self.needs_agreement.then_some(agreement);
    }

    /// Stops pruning until the next gang has chosen its checkpoint set: any set may be the only one that all nodes
    /// have.
    pub fn end_agreement(&mut self) {
        if self.agreement.take().is_some() {
            self.pruner.stop();
        }
    }
}

/// Maximum descriptors for a rank's streams: a pipe for input; a pipe, an eventfd and a file for each output.
const STREAMS_FILES_MAX: u64 = 7;
/// Additional descriptors of a gang's rank: its shim's connection, and the list of its subtasks.
const GANG_FILES_MAX: u64 = 2;

/// Results that may be synced while other subtasks have their cores. The syncs run in parallel, so that the
/// file system can combine them.
const RESULTS_WAITING_MAX: u64 = 128;
/// Descriptors for each result that is being synced.
const RESULT_FILES_MAX: u64 = 3;

/// Descriptors reserved for the starter itself.
const OWN_FILES_MAX: u64 = 64;

/// Descriptors per rank. Plain pipes take both ends of two pipes during the launch, and two ends after that.
fn files_of_rank(streams: &StreamPlan) -> u64 {
    if shows_all(streams) { 2 } else { STREAMS_FILES_MAX }
}

fn files_wanted(ranks: u32, streams: &StreamPlan, is_gang: bool) -> u64 {
    let each = files_of_rank(streams) + if is_gang { GANG_FILES_MAX } else { 0 };
    u64::from(ranks) * each + OWN_FILES_MAX
}

fn ranks_at_once_max(streams: &StreamPlan) -> usize {
    let soft = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
    usize::try_from(soft.saturating_sub(OWN_FILES_MAX) / files_of_rank(streams)).unwrap_or(usize::MAX).max(1)
}

/// How many results may be syncing at once, given the limit on open files.
fn results_waiting_max(ranks: u32, streams: &StreamPlan) -> usize {
    let soft = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
    let room = soft.saturating_sub(files_wanted(ranks, streams, false)) / RESULT_FILES_MAX;
    usize::try_from(room.min(RESULTS_WAITING_MAX)).unwrap_or(0)
}

/// Raises the limit on open files, if necessary, for two pipes per rank. Ranks keep the old limits, since
/// some programs rely on a small number. If it cannot be raised so far, not all ranks run at once.
fn raise_files_max(ranks: u32, streams: &StreamPlan, is_gang: bool) -> Option<(u64, u64)> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    let results = if streams.stdout == Sink::Result { RESULTS_WAITING_MAX * RESULT_FILES_MAX } else { 0 };
    let wanted = files_wanted(ranks, streams, is_gang) + results;
    if wanted <= soft {
        return None;
    }
    setrlimit(Resource::RLIMIT_NOFILE, wanted.min(hard), hard).ok()?;
    Some((soft, hard))
}

fn try_results(spool: &Path, job: JobUuid, missing: &mut Vec<String>) -> Option<Results> {
    let opened = Dir::open(spool).and_then(|dir| Results::open(&dir, job));
    opened.map_err(|e| missing.push(format!("results cannot be collected: {e}"))).ok()
}

/// Converts a NUL byte in a string into the EINVAL error of execve(2).
#[must_use]
pub fn not_a_string(_: NulError) -> Refused {
    Refused { stage: LaunchStage::Exec, errno: Errno::EINVAL as i32 }
}
