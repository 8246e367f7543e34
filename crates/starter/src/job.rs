//! The starter's per-job state, and its budget of file descriptors.

use crate::checkpoint::safe_sets::SafeSetAgreement;
use crate::checkpoint_files::pruner::{CheckpointPruner, GangCheckpointSets};
use crate::container::JobContainer;
use crate::helper_events::HelperMailbox;
use crate::launch::env::RankEnvironment;
use crate::launch::memory_binding::MemoryBinding;
use crate::launch::python_path;
use crate::stdio::files::{StreamFiles, uses_only_dcrun_pipes};
use dc_host::launch::{ProcessLaunchError, ProcessLaunchPlan};
use dc_host::limits;
use dc_host::process::syscalls::cpu_affinity;
use dc_host::process::tag;
use dc_model::job::RestartFileOptions;
use dc_model::job::script;
use dc_model::wire::{AttemptLaunch, OutputSink, StarterHello, StreamPlan};
use dc_model::{CpuSet, JobUuid, LaunchStage, Rank, SubtaskId};
use dc_spool::checkpoint::SavedSet;
use dc_spool::progress::{ProgressSlots, SlotProgress};
use dc_spool::result::ResultStore;
use dc_sys::files::OpenDir;
use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::SigSet;
use nix::unistd::Pid;
use std::ffi::{CStr, CString, NulError, OsString};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Has the shell code of a batch script, until the shell reads it.
const SCRIPT_VARIABLE: &str = "DC_SCRIPT_CODE";

/// A job's description, prepared for launching ranks.
#[derive(Debug)]
pub struct StarterJob {
    /// The description as it was received.
    pub hello: StarterHello,
    pub uuid: JobUuid,
    pub spool: PathBuf,
    pub program: CString,
    pub argv: Vec<CString>,
    /// The directory each rank must still enter; `None` when the starter is in it, and ranks with it.
    pub cwd: Option<CString>,
    pub env: RankEnvironment,
    pub container: Option<JobContainer>,
    /// The signal mask with which ranks start.
    rank_mask: SigSet,
    /// Whether ranks are bound to their CPUs. If not, the CPUs only appear in their environment.
    pub binds_cpus: bool,
    /// The empty set, which leaves a process unbound.
    no_cpus: CpuSet,
    /// Where the job's helper threads report to the event loop.
    pub helper_events: HelperMailbox,
    /// The time between an attempt's stop signal and SIGKILL.
    pub grace: Duration,
    /// How long processes that a rank leaves behind may work.
    pub leftover_grace: Duration,
    /// The limits on open files for ranks, if the starter's own were raised for its pipes.
    pub rank_nofile_limits: Option<(u64, u64)>,
    /// How many ranks the limit on open files allows at once. Gangs ignore this limit.
    pub ranks_at_once_max: usize,
    /// How many results may be syncing to disk after their cores went to other subtasks.
    pub syncing_results_max: usize,
    /// Whether the system lets ranks prefer memory from a NUMA node, as far as is known.
    pub prefers_memory: bool,
    pub memory_binding: Option<MemoryBinding>,
    /// The progress that ranks report.
    pub progress_slots: Option<ProgressSlots>,
    pub results: Option<ResultStore>,
    /// The files of the job's standard streams.
    pub files: StreamFiles,
    /// The subtasks of a gang.
    pub gang_subtasks: Vec<SubtaskId>,
    gang_count: u64,
    /// Whether the ranks' work is reported for `--rebalance`.
    pub rebalances: bool,
    /// The checkpoints by cell from before the job's resume on other ranks.
    pub saved_sets: Vec<SavedSet>,
    /// See [`GangCheckpointSets::awaits_copies`].
    awaits_copies: bool,
    /// Whether other nodes, or the copies on them, decide which of the gang's checkpoint sets may be pruned.
    needs_agreement: bool,
    /// The initial state of the checkpoint agreement, while a gang that needs one runs.
    agreement: Option<SafeSetAgreement>,
    pub pruner: CheckpointPruner,
}

impl StarterJob {
    /// Builds the job from dcrun's `Hello`. Adds one line to `missing` for each feature that is not available.
    ///
    /// # Errors
    /// When a string holds a zero byte.
    pub fn new(
        hello: &StarterHello,
        progress: OwnedFd,
        rank_mask: SigSet,
        binds_cpus: bool,
        helper_events: HelperMailbox,
        missing: &mut Vec<String>,
    ) -> Result<Self, NulError> {
        if let Some(limits) = &hello.limits {
            missing.extend(limits::apply_limits(limits, hello.placement.is_some()));
        }
        let host = nix::unistd::gethostname().map(|h| h.to_string_lossy().into_owned()).unwrap_or_default();
        let host = host.as_str();
        let allowed = cpu_affinity(Pid::from_raw(0)).unwrap_or_default();
        let cwd = CString::new(&hello.cwd[..])?;
        // The working directory is entered once here. If that fails, each rank tries, and reports the error.
        let entered = nix::unistd::chdir(cwd.as_c_str()).is_ok();
        let spool = PathBuf::from(OsString::from_vec(hello.spool.clone()));
        let slots = ProgressSlots::from_fd(progress, hello.rank_slots()).map_err(|e| {
            missing.push(format!("the ranks' progress cannot be tracked: the progress file {e}"))
        });
        let mut env = RankEnvironment::new(hello, host, std::process::id(), allowed)?;
        // The processes of a dead starter are searched for by that starter's own directory.
        let own =
            hello.placement.as_ref().and_then(|_| std::env::var_os(tag::SPOOL_VARIABLE)).map(PathBuf::from);
        env.set_shared_path_var(tag::NODE_SPOOL_VARIABLE, own.filter(|own| *own != spool).as_deref());
        if hello.options.has_items {
            env.set_shared_path_var(
                crate::items::SOCKET_VARIABLE,
                crate::items::new_socket_name().ok().as_deref(),
            );
        }
        let modules =
            std::env::current_exe().ok().and_then(|program| python_path::dcspool_module_dir(&program));
        modules.iter().for_each(|modules| env.add_python_path(modules));
        if hello.host.is_script || hello.options.mpi.is_step() {
            match crate::launch::slurm_commands::slurm_commands_dir(&spool) {
                Ok(directory) => env.add_slurm_commands(&directory),
                Err(error) => {
                    missing.push(format!("srun and Slurm's other commands are not on PATH: {error}"))
                }
            }
        }
        if hello.options.mpi_time {
            missing.extend(env.preload_mpi_time_library().err());
        }
        let rank_nofile_limits = raise_nofile_limit(hello.rank_slots(), &hello.streams, false);
        let (program, mut argv) = crate::items::rank_command(hello)?;
        // All users can read a process's arguments, but not its environment.
        if let Some(code) = script::shell_code(&hello.argv).filter(|_| !hello.options.has_items) {
            let code = [format!("unset {SCRIPT_VARIABLE};").as_bytes(), code].concat();
            env.set_shared_path_var(SCRIPT_VARIABLE, Some(&PathBuf::from(OsString::from_vec(code))));
            argv[script::SHELL_CODE_INDEX] = CString::new(format!("eval \"${SCRIPT_VARIABLE}\""))?;
        }
        Ok(Self {
            hello: hello.clone(),
            uuid: hello.job,
            program,
            argv,
            cwd: if entered { None } else { Some(cwd) },
            env,
            container: None,
            rank_mask,
            binds_cpus,
            no_cpus: CpuSet::new(),
            helper_events,
            grace: Duration::from_millis(hello.grace_ms),
            leftover_grace: Duration::from_millis(hello.grace_ms.max(hello.host.linger_ms)),
            rank_nofile_limits,
            ranks_at_once_max: ranks_at_once_max(&hello.streams),
            syncing_results_max: syncing_results_max(hello.ranks, &hello.streams),
            files: StreamFiles::new(hello, host),
            prefers_memory: true,
            memory_binding: MemoryBinding::of_step(hello),
            progress_slots: slots.ok(),
            results: try_open_results(&spool, hello.job, missing),
            gang_subtasks: Vec::new(),
            gang_count: 0,
            rebalances: hello.options.rebalance,
            saved_sets: SavedSet::in_environment(&hello.env),
            awaits_copies: false,
            needs_agreement: false,
            agreement: None,
            pruner: CheckpointPruner::NotStarted,
            spool,
        })
    }

    /// Whether the job is a batch script, or an array of them.
    pub fn is_script(&self) -> bool {
        self.hello.host.is_script
    }

    pub fn restart_file_options(&self) -> Option<&RestartFileOptions> {
        self.hello.options.restart_files.as_deref()
    }

    pub fn container_keeper(&self) -> Option<Pid> {
        self.container.as_ref()?.keeper()
    }

    /// What a rank has last written to its progress slot.
    pub fn progress(&self, rank: Rank) -> Option<SlotProgress> {
        self.progress_slots.as_ref()?.read(rank)
    }

    /// Makes the rank's dcspool library report that a checkpoint is due.
    pub fn request_checkpoint(&self, launch: &AttemptLaunch) {
        if let Some(slots) = &self.progress_slots {
            slots.request_checkpoint(launch.rank, launch.subtask, launch.attempt);
        }
    }

    /// The plan for a process with the job's environment, directory and limits, but without CPUs or a control group of
    /// its own. Its standard output and error go to `output`.
    pub fn unbound_plan<'a>(
        &'a self,
        program: &'a CStr,
        argv: &'a [CString],
        output: BorrowedFd<'a>,
    ) -> ProcessLaunchPlan<'a> {
        ProcessLaunchPlan {
            program,
            argv: [argv, &[]],
            env: [self.env.shared_vars(), &[]],
            pid_variable: None,
            cwd: self.cwd.as_deref(),
            cgroup_join_files: &[],
            cpus: &self.no_cpus,
            numa: None,
            stdin: None,
            stdout: output,
            stderr: output,
            signal_mask: &self.rank_mask,
            files_max: self.rank_nofile_limits,
            pmi: None,
        }
    }

    /// The job's spool path and UUID.
    #[must_use]
    pub fn spool_and_uuid(&self) -> (&Path, JobUuid) {
        (&self.spool, self.uuid)
    }

    /// Resolves a subtask's own program. A name without a directory refers to a file broadcast to this node.
    ///
    /// # Errors
    /// When the path holds a zero byte.
    pub fn resolve_program(&self, path: &[u8]) -> Result<CString, NulError> {
        match self.hello.broadcast_dir.as_deref().filter(|_| !path.contains(&b'/')) {
            Some(copies) => CString::new([copies, b"/", path].concat()),
            None => CString::new(path),
        }
    }

    /// Raises the limit on open files to allow for ranks that have a socket to the starter: those of a gang, and
    /// callers of `dc_next`.
    pub fn raise_nofile_for_sockets(&mut self, ranks: u32) {
        let raised = raise_nofile_limit(ranks, self.files.plan(), true);
        self.rank_nofile_limits = self.rank_nofile_limits.or(raised);
    }

    /// Starts the pruner thread, because checkpoints exist or soon may.
    pub fn start_pruner(&mut self) {
        if matches!(self.pruner, CheckpointPruner::NotStarted)
            && self.needs_agreement == self.agreement.is_some()
        {
            let subtasks = self.gang_subtasks.clone();
            let agreement = self.agreement.clone();
            let sets = GangCheckpointSets { subtasks, awaits_copies: self.awaits_copies, agreement };
            self.pruner.start(&self.spool, self.uuid, sets, self.helper_events.clone());
        }
    }

    /// A number that no earlier gang of the job has on this node.
    pub fn next_gang_serial(&mut self) -> u64 {
        self.gang_count += 1;
        self.gang_count
    }

    /// Sets the local subtasks of a starting gang, which may change after the loss of a node. `nodes` is the gang's
    /// node count, if dc launches it in a cluster.
    pub fn set_gang(&mut self, subtasks: &[SubtaskId], nodes: Option<u32>) {
        // Only a job's directory on a node has the starter's socket.
        let is_on_node = nodes.is_some() && self.spool.join(crate::client::SOCKET_FILE).exists();
        let has_other_nodes = nodes > Some(1);
        self.needs_agreement = is_on_node || has_other_nodes;
        self.awaits_copies = is_on_node && has_other_nodes;
        if self.needs_agreement || subtasks != self.gang_subtasks {
            self.gang_subtasks = subtasks.to_vec();
            self.pruner.stop();
        }
    }

    pub fn start_checkpoint_agreement(&mut self, agreement: SafeSetAgreement) {
        self.agreement = if self.needs_agreement { Some(agreement) } else { None };
    }

    /// Stops pruning until the next gang has chosen its checkpoint set: any set may be the only one that all nodes
    /// have.
    pub fn end_checkpoint_agreement(&mut self) {
        if self.agreement.take().is_some() {
            self.pruner.stop();
        }
    }
}

/// Maximum descriptors for a rank's streams: a pipe for input; a pipe, an eventfd and a file for each output.
const STREAM_FDS_MAX: u64 = 7;
/// Additional descriptors of a gang's rank: its shim's connection, and the list of its subtasks.
const GANG_RANK_FDS_MAX: u64 = 2;

/// Maximum number of results that may be syncing to disk while other subtasks already use their cores. The syncs run in
/// parallel, so that the file system can combine them.
const SYNCING_RESULTS_MAX: u64 = 128;
/// Descriptors for each result that is being synced.
const RESULT_FDS_MAX: u64 = 3;

/// Descriptors reserved for the starter itself.
const STARTER_FDS_MAX: u64 = 64;

/// The number of descriptors that the starter needs for each rank's standard streams. Plain pipes take both ends of two
/// pipes during the launch, and two ends after that.
fn fds_per_rank(streams: &StreamPlan) -> u64 {
    if uses_only_dcrun_pipes(streams) { 2 } else { STREAM_FDS_MAX }
}

fn fds_needed(ranks: u32, streams: &StreamPlan, is_gang: bool) -> u64 {
    let each = fds_per_rank(streams) + if is_gang { GANG_RANK_FDS_MAX } else { 0 };
    u64::from(ranks) * each + STARTER_FDS_MAX
}

fn ranks_at_once_max(streams: &StreamPlan) -> usize {
    let (soft, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((u64::MAX, u64::MAX));
    usize::try_from(soft.saturating_sub(STARTER_FDS_MAX) / fds_per_rank(streams)).unwrap_or(usize::MAX).max(1)
}

/// How many results may be syncing at once, given the limit on open files.
fn syncing_results_max(ranks: u32, streams: &StreamPlan) -> usize {
    let (soft, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or_default();
    let room = soft.saturating_sub(fds_needed(ranks, streams, false)) / RESULT_FDS_MAX;
    usize::try_from(room.min(SYNCING_RESULTS_MAX)).unwrap_or(0)
}

/// Raises the limit on open files, if necessary, for two pipes per rank. Ranks keep the old limits, since
/// some programs rely on a small number. If it cannot be raised so far, not all ranks run at once.
fn raise_nofile_limit(ranks: u32, streams: &StreamPlan, is_gang: bool) -> Option<(u64, u64)> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    let results = if streams.stdout == OutputSink::Result { SYNCING_RESULTS_MAX * RESULT_FDS_MAX } else { 0 };
    let requested = fds_needed(ranks, streams, is_gang) + results;
    if requested <= soft {
        return None;
    }
    setrlimit(Resource::RLIMIT_NOFILE, requested.min(hard), hard).ok()?;
    Some((soft, hard))
}

fn try_open_results(spool: &Path, job: JobUuid, missing: &mut Vec<String>) -> Option<ResultStore> {
    let opened = OpenDir::open(spool).and_then(|dir| ResultStore::open(&dir, job));
    opened.map_err(|e| missing.push(format!("results cannot be collected: {e}"))).ok()
}

/// Converts a NUL byte in a string into the EINVAL error of execve(2).
#[must_use]
pub fn nul_byte_error(_: NulError) -> ProcessLaunchError {
    ProcessLaunchError { stage: LaunchStage::Exec, errno: Errno::EINVAL as i32 }
}
