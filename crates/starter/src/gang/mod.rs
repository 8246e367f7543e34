//! A gang: the ranks of an MPI job on this node, from the choice of their checkpoints to their common end. The starter
//! launches them itself (`native`, with `pmi` and `pmix`), or their MPI's launcher does (`launcher`, `shims`). For
//! natively launched ranks, name and spawn requests go through `requests` to `services`; `spawned` manages the new
//! processes.

mod fences;
mod interfaces;
mod launcher;
mod launcher_command;
mod listener;
mod native;
mod open_mpi;
mod pmi;
mod pmix;
mod rank_exit;
mod requests;
mod safe_set_exchange;
mod services;
mod shared_memory;
mod shims;
mod spawned;
mod subtask_list;
mod torch;
mod work_reports;

use super::Starter;
use super::timers::StarterTimer;
use crate::attempt::state_machine::{AttemptEvent, AttemptState};
use crate::attempt::table::{AttemptEndReport, AttemptKey, RankProcess};
use crate::launch::env::RestartCheckpoint;
use crate::stdio::pipes::StreamKey;
use dc_host::launch::{LaunchedProcess, ProcessLaunchError};
use dc_host::process::syscalls::reap_blocking;
use dc_model::wire::{self, FromStarter};
use dc_model::{Attempt, LaunchStage, MpiFamily, Outcome, args};
pub use fences::FenceContributions;
use listener::{GangListener, GangSocketEvent};
pub(crate) use native::ExchangeWaiter;
use native::NativeGang;
use nix::errno::Errno;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::{Pid, write};
pub use open_mpi::read_parameters as read_open_mpi_parameters;
pub use rank_exit::STEP_FAILED_NOTICE;
pub use requests::SPAWN_FAILED_NOTICE;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// How long the MPI launcher may take to exit after its ranks.
const LAUNCHER_EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Extra descriptors reserved for the processes of MPI_Comm_spawn, counted in ranks.
const SPAWNED_FD_RESERVE: usize = 1024;

/// The purpose of a gang's timer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum GangDeadline {
    Assembled,
    /// Ranks must end after their launcher has.
    RanksExit,
    /// The launcher must exit after its ranks.
    LauncherExit,
    /// The other nodes of this exchange must answer.
    FenceRetry(wire::MpiFenceId),
    /// Ranks that wait in the barrier of MPI_Finalize are released.
    FinalizeBarrier,
    /// Delay before a rank that called MPI_Abort is ended, so that the failure behind it is reported first.
    Aborted,
    /// The spawn request with this number retries finding free cores.
    Spawn(u32),
    /// The ranks' work is reported.
    WorkReport,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum GangStage {
    /// The gang's checkpoint set is being picked.
    Picking,
    Assembling,
    /// The kernels were started.
    Running,
    /// No rank is running, and none will be started.
    Over,
}

#[derive(Debug)]
struct GangRankSlot {
    /// The attempts of the rank's subtasks; the first one owns the process.
    keys: Vec<AttemptKey>,
    shim: Option<usize>,
    streams: [Option<StreamKey>; 2],
    /// The file that lists the rank's subtasks, kept open while it runs.
    subtask_list: Option<OwnedFd>,
    /// The rank's standard output and error, while it may get spawned processes.
    output: Option<[OwnedFd; 2]>,
    /// The rank's outcome, if it is killed because a spawn failed.
    forced_outcome: Option<Outcome>,
    /// The rank's kernel has ended, or will never start.
    is_over: bool,
}

/// The live gang on this node.
#[derive(Debug)]
pub struct LocalGang {
    spec: wire::GangLaunch,
    /// Number of this gang: timers of earlier gangs are ignored.
    serial: u64,
    stage: GangStage,
    slots: Vec<GangRankSlot>,
    /// For each rank, the index of the program it runs.
    programs: Vec<u32>,
    listener: GangListener,
    /// Set if dc launches the ranks itself, without a launcher.
    native: Option<NativeGang>,
    launcher: Option<Pid>,
    launcher_output_pipe: Option<OwnedFd>,
    launcher_output: Vec<u8>,
    /// The launcher failed, so that its output is shown.
    has_launcher_failed: bool,
    directory: Option<PathBuf>,
    started_at: SystemTime,
    /// Ranks that have ended with status 0, and so have removed their shared memory.
    succeeded: usize,
}

impl LocalGang {
    /// An epoll descriptor that is readable when the gang has messages.
    #[must_use]
    pub fn listener(&self) -> &nix::sys::epoll::Epoll {
        self.listener.epoll()
    }

    #[must_use]
    pub fn launcher(&self) -> Option<Pid> {
        self.launcher
    }

    /// Whether the ranks may be Open MPI's, which rely on mpirun's terminals for line buffering. MPICH turns buffering
    /// off by itself.
    #[must_use]
    pub fn needs_terminals(&self) -> bool {
        matches!(self.spec.family, MpiFamily::Pmix | MpiFamily::OpenMpi)
    }

    /// The numbers of ranks and of nodes in the whole gang.
    #[must_use]
    pub fn rank_and_node_counts(&self) -> (u32, u32) {
        (
            self.spec.nodes.len().max(self.slots.len()) as u32,
            self.native.as_ref().map_or(1, |it| it.node_count),
        )
    }

    /// Forgets the launcher after it was killed and reaped: its pid may be reused.
    pub fn on_all_killed(&mut self) {
        self.launcher = None;
    }

    fn slot_of_connection(&self, connection: usize) -> Option<usize> {
        self.slots.iter().position(|slot| slot.shim == Some(connection))
    }
}

fn launch_failure(stage: LaunchStage, errno: Errno) -> Outcome {
    Outcome::NotLaunched { stage, errno: errno as i32 }
}

impl Starter {
    /// Handles a new gang: its checkpoints are picked first, all from one set.
    pub(super) fn on_gang_launch(&mut self, mut spec: wire::GangLaunch) {
        self.drop_gang();
        let lists = std::mem::take(&mut spec.ranks);
        let is_native = spec.family.is_native();
        let programs: Vec<u32> = lists.iter().map(|list| program_index(list)).collect();
        let hello = self.hello.as_ref().filter(|_| is_native);
        let native = hello.map(|hello| NativeGang::new(hello, &spec, &lists, &programs));
        if let Some(job) = &mut self.job {
            let spawned = if native.as_ref().is_some_and(NativeGang::may_spawn) {
                lists.len() + SPAWNED_FD_RESERVE
            } else {
                0
            };
            job.raise_nofile_for_sockets(u32::try_from(lists.len() + spawned).unwrap_or(u32::MAX));
            job.env.set_rank_count(spec.nodes.len() as u32);
        }
        let listener = match if is_native {
            GangListener::for_native_ranks()
        } else {
            GangListener::open(lists.len())
        } {
            Ok(listener) => listener,
            Err(errno) => return self.report_gang_launch_failure(&lists, errno),
        };
        let is_in_cluster = self.is_serving();
        let subtasks: Vec<_> = lists.iter().flatten().map(|launch| launch.subtask).collect();
        let first = lists.iter().flatten().next().map(|launch| (launch.attempt, launch.resume_before));
        let (Some(job), Some((attempt, before))) = (&mut self.job, first) else { return };
        job.set_gang(&subtasks, native.as_ref().filter(|_| is_in_cluster).map(|native| native.node_count));
        let mut slots = Vec::with_capacity(lists.len());
        let is_torch = native.as_ref().is_some_and(|native| native.torch.is_some());
        for list in lists {
            let keys: Vec<_> =
                list.into_iter().filter_map(|launch| self.table.add(Box::new(launch))).collect();
            slots.push(GangRankSlot {
                keys,
                shim: None,
                streams: [None; 2],
                subtask_list: None,
                output: None,
                forced_outcome: None,
                is_over: false,
            });
        }
        self.gang_count += 1;
        self.fence_parts = FenceContributions::default();
        self.gang = Some(LocalGang {
            spec,
            serial: self.gang_count,
            stage: GangStage::Picking,
            slots,
            programs,
            listener,
            native,
            launcher: None,
            launcher_output_pipe: None,
            launcher_output: Vec::new(),
            has_launcher_failed: false,
            directory: None,
            started_at: SystemTime::now(),
            succeeded: 0,
        });
        let keys = self.gang_keys();
        if is_torch {
            torch::share_gpus(&mut self.table, &keys);
        }
        for key in &keys {
            self.on_attempt_event(*key, AttemptEvent::Freed);
        }
        if attempt <= Attempt(1) {
            return self.on_checkpoint_set_chosen(Vec::new());
        }
        if let Some(job) = &mut self.job {
            job.start_pruner(self.lookups.helper_events.clone());
            self.lookups.request_restart_sets(
                job.spool_and_uuid(),
                keys.into_iter().zip(subtasks).collect(),
                attempt,
                before,
            );
        }
    }

    fn report_gang_launch_failure(&mut self, lists: &[Vec<wire::AttemptLaunch>], errno: Errno) {
        for launch in lists.iter().flatten() {
            if let Some(key) = self.table.add(Box::new(launch.clone())) {
                self.end_unstarted_attempt(key, launch_failure(LaunchStage::Launcher, errno), false);
            }
        }
    }

    fn gang_keys(&self) -> Vec<AttemptKey> {
        self.gang.iter().flat_map(|gang| &gang.slots).flat_map(|slot| slot.keys.clone()).collect()
    }

    /// Whether this attempt belongs to a gang, whose checkpoints are picked and whose processes are started for all
    /// ranks together.
    pub(super) fn is_gang_member(&self, key: AttemptKey) -> bool {
        self.attempts_sharing_rank(key).is_some()
    }

    /// All attempts that share a gang rank with this one; the first owns the process.
    pub(super) fn attempts_sharing_rank(&self, key: AttemptKey) -> Option<&[AttemptKey]> {
        self.gang
            .iter()
            .flat_map(|gang| &gang.slots)
            .map(|slot| &slot.keys[..])
            .find(|keys| keys.contains(&key))
    }

    /// Starts the launcher or the ranks, once the checkpoint set is chosen.
    pub(super) fn on_checkpoint_set_chosen(&mut self, origins: Vec<(AttemptKey, RestartCheckpoint)>) {
        if !self.gang.as_ref().is_some_and(|gang| gang.stage == GangStage::Picking) {
            return;
        }
        self.start_pruning(origins.first().map(|(_, origin)| origin.from));
        for (key, origin) in origins {
            if let Some(entry) = self.table.get_mut(key) {
                entry.restart_checkpoint = Some(origin);
            }
        }
        if !self.watch_restart_files(&self.gang_keys()) {
            self.launch_gang();
        }
    }

    pub(super) fn launch_gang(&mut self) {
        if !self.gang.as_ref().is_some_and(|gang| gang.stage == GangStage::Picking) {
            return;
        }
        for key in self.gang_keys() {
            self.on_attempt_event(key, AttemptEvent::Picked);
        }
        let Some(gang) = &mut self.gang else { return };
        let started = match gang.spec.family {
            MpiFamily::OpenMpi | MpiFamily::Mpich => self.start_launcher(),
            MpiFamily::Pmix => self.start_pmix_server(),
            MpiFamily::Pmi if gang.native.as_ref().is_some_and(|native| native.torch.is_some()) => {
                gang.stage = GangStage::Assembling;
                torch::start_rendezvous(self)
            }
            MpiFamily::Pmi => {
                gang.stage = GangStage::Running;
                return self.start_kernels();
            }
        };
        if let Err(outcome) = started {
            self.fail_gang(outcome, false);
        }
    }

    /// Handles messages from shims, ranks, launcher and PMIx server.
    pub(super) fn on_gang_sockets_readable(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        for received in gang.listener.take_events() {
            match received {
                GangSocketEvent::LauncherOutput => self.read_launcher_output(),
                GangSocketEvent::Rank { world, slot } => self.read_pmi_messages(world, slot),
                GangSocketEvent::PmixServer => self.read_pmix_messages(),
                GangSocketEvent::ShimMessage(connection, Some(word)) => {
                    self.on_shim_message(connection, word)
                }
                GangSocketEvent::ShimMessage(connection, None) => self.on_shim_gone(connection),
            }
        }
        self.finish_gang_if_done();
    }

    /// Starts each rank's kernel, once all shims are connected or none is needed.
    fn start_kernels(&mut self) {
        self.schedule_work_report(work_reports::WORK_REPORT_INTERVAL_MIN);
        for slot in 0..self.gang.as_ref().map_or(0, |gang| gang.slots.len()) {
            if let Err(ProcessLaunchError { stage, errno }) = self.try_start_kernel(slot) {
                self.end_unstarted_rank(slot, Outcome::NotLaunched { stage, errno }, false);
            }
        }
    }

    fn schedule_work_report(&mut self, delay: Duration) {
        if let Some(gang) = self.gang.as_ref().filter(|_| self.job.as_ref().is_some_and(|job| job.rebalances))
        {
            self.timers
                .set(Instant::now() + delay, StarterTimer::Gang(gang.serial, GangDeadline::WorkReport));
        }
    }

    fn report_work(&mut self) {
        if let Some(interval) = self.send_work_report() {
            self.schedule_work_report(interval);
        }
    }

    fn try_start_kernel(&mut self, slot: usize) -> Result<(), ProcessLaunchError> {
        let gone = |errno: Errno| ProcessLaunchError { stage: LaunchStage::Launcher, errno: errno as i32 };
        let Some(gang) = &mut self.gang else { return Err(gone(Errno::ECHILD)) };
        let keys = gang.slots[slot].keys.clone();
        let Some(lead_key) = keys.first().copied() else { return Err(gone(Errno::EINVAL)) };
        let mut extra = Vec::new();
        if keys.len() > 1 {
            let entries = keys.iter().filter_map(|key| self.table.get(*key));
            let text: Vec<u8> = entries
                .flat_map(|entry| {
                    subtask_list::subtask_line(&entry.launch, entry.restart_checkpoint.as_ref())
                })
                .collect();
            let file = memfd_with_content(&text).map_err(gone)?;
            extra =
                format!("DC_SUBTASK_FILE=/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into_bytes();
            if self.job.as_ref().is_some_and(|job| job.rebalances) {
                subtask_list::watch_reads(&file);
            }
            gang.slots[slot].subtask_list = Some(file);
            // The arguments are in the list: on the command line they would seem to be for all subtasks.
            if let Some(entry) = self.table.get_mut(lead_key) {
                entry.launch.args.clear();
            }
        }
        match self.gang.as_ref().filter(|gang| gang.native.is_none()).map(|gang| gang.slots[slot].shim) {
            Some(connection) => {
                self.launch_via_shim(connection.ok_or(gone(Errno::ENOTCONN))?, slot, lead_key, extra)
            }
            None => self.launch_rank(slot, lead_key, extra),
        }
    }

    fn on_kernel_started(&mut self, slot: usize, launched: &LaunchedProcess) {
        let Some(gang) = &self.gang else { return };
        let (keys, streams) = (gang.slots[slot].keys.clone(), gang.slots[slot].streams);
        let Some((lead_key, secondary_keys)) = keys.split_first() else { return };
        let Some(state) =
            self.table.get(*lead_key).filter(|entry| entry.process.is_none()).map(|entry| entry.state)
        else {
            return;
        };
        self.table
            .set_process(*lead_key, RankProcess { pid: launched.pid, started_at: Instant::now(), streams });
        self.on_launched(*lead_key, launched);
        self.freeze_if_job_frozen(*lead_key);
        self.on_attempt_event(*lead_key, AttemptEvent::Started);
        for secondary_key in secondary_keys {
            self.on_attempt_event(*secondary_key, AttemptEvent::Started);
            if let Some(entry) = self.table.get_mut(*secondary_key) {
                entry.is_start_reported = true;
                self.control.send(&FromStarter::Started {
                    subtask: entry.launch.subtask,
                    attempt: entry.launch.attempt,
                    pid: launched.pid.as_raw().unsigned_abs(),
                    from: entry.restart_checkpoint.as_ref().map(|origin| origin.from),
                });
            }
        }
        // A stop that arrived before the process existed is delivered here.
        match state {
            AttemptState::Stopping => self.send_stop_signal(*lead_key),
            AttemptState::Killing => self.kill_process_group(*lead_key),
            _ => {}
        }
    }

    /// Ends all subtasks of a gang rank whose process has exited.
    pub(super) fn on_gang_rank_exited(&mut self, lead_key: AttemptKey, report: AttemptEndReport) {
        let Some(gang) = &mut self.gang else { return };
        let Some(slot) = gang.slots.iter_mut().find(|slot| slot.keys.first() == Some(&lead_key)) else {
            return;
        };
        slot.is_over = true;
        slot.subtask_list = None;
        gang.succeeded += usize::from(report.outcome.is_success());
        for secondary_key in slot.keys.clone().into_iter().skip(1) {
            if let Some(entry) = self.table.get_mut(secondary_key) {
                entry.report = Some(AttemptEndReport {
                    ran_ns: report.ran_ns,
                    ..AttemptEndReport::from_outcome(report.outcome)
                });
            }
            self.on_attempt_event(secondary_key, AttemptEvent::Exited);
        }
        if report.outcome.is_success() || self.native_gang().is_some_and(|native| native.mpi_mode.is_step()) {
            self.kill_stranded_ranks();
        }
    }

    /// Handles the end of a rank's last process. Until then the rank needed its shim, PMI and shared memory.
    pub(super) fn on_gang_rank_leftovers_ended(&mut self, lead_key: AttemptKey, report: AttemptEndReport) {
        let mut slots = self.gang.iter().flat_map(|gang| &gang.slots);
        if let Some(slot) = slots.position(|slot| !slot.is_over && slot.keys.first() == Some(&lead_key)) {
            self.on_gang_rank_exited(lead_key, report);
            self.release_shim(slot);
            self.finish_gang_if_done();
        }
    }

    /// Ends all subtasks of a rank that will not start.
    fn end_unstarted_rank(&mut self, slot: usize, outcome: Outcome, stopped: bool) {
        let Some(gang) = &mut self.gang else { return };
        gang.slots[slot].is_over = true;
        for key in gang.slots[slot].keys.clone() {
            self.end_unstarted_attempt(key, outcome, stopped);
        }
    }

    fn end_unstarted_attempt(&mut self, key: AttemptKey, outcome: Outcome, stopped: bool) {
        let Some(entry) = self.table.get_mut(key).filter(|entry| entry.process.is_none()) else { return };
        if matches!(entry.state, AttemptState::Following | AttemptState::Picking) {
            entry.state = AttemptState::Launching;
        }
        entry.report = Some(AttemptEndReport { stopped, ..AttemptEndReport::from_outcome(outcome) });
        self.on_attempt_event(key, AttemptEvent::Refused);
    }

    /// Ends a gang that cannot be started completely.
    fn fail_gang(&mut self, outcome: Outcome, stopped: bool) {
        let Some(gang) = &mut self.gang else { return };
        gang.stage = GangStage::Over;
        gang.has_launcher_failed |= !stopped;
        for slot in 0..gang.slots.len() {
            self.end_unstarted_rank(slot, outcome, stopped);
        }
        self.kill_launcher();
    }

    /// Ends the whole gang if one rank is stopped before the gang runs.
    pub(super) fn on_gang_stopped(&mut self, key: AttemptKey, signal: u8) {
        let Some(gang) = &self.gang else { return };
        if matches!(gang.stage, GangStage::Picking | GangStage::Assembling) && self.is_gang_member(key) {
            self.fail_gang(Outcome::Signalled(signal), true);
        }
    }

    pub(super) fn on_gang_deadline(&mut self, serial: u64, deadline: GangDeadline) {
        let Some(gang) = self.gang.as_mut().filter(|gang| gang.serial == serial) else { return };
        match deadline {
            GangDeadline::Assembled if gang.stage == GangStage::Assembling => {
                let received = gang.slots.iter().filter(|slot| slot.shim.is_some()).count();
                let (count, seconds) = (gang.slots.len(), gang.spec.timeout_ms.div_ceil(1000));
                self.control.send_notice(format!(
                    "the MPI launcher has started {received} of {count} ranks in {seconds} s, and is killed (DC_MPI_TIMEOUT)"
                ));
                self.fail_gang(launch_failure(LaunchStage::Launcher, Errno::ETIMEDOUT), false);
            }
            GangDeadline::RanksExit => self.kill_ranks(),
            GangDeadline::LauncherExit => self.kill_launcher(),
            GangDeadline::FenceRetry(id) => self.send_fence_contribution(id),
            GangDeadline::FinalizeBarrier => self.abandon_finalize_barrier(),
            GangDeadline::Aborted => self.kill_aborted_ranks(),
            GangDeadline::WorkReport => self.report_work(),
            GangDeadline::Spawn(number) => self.post_request(number),
            GangDeadline::Assembled => {}
        }
        self.finish_gang_if_done();
    }

    fn kill_ranks(&mut self) {
        let slots = self.gang.iter().flat_map(|gang| &gang.slots).filter(|slot| !slot.is_over);
        for key in slots.flat_map(|slot| slot.keys.clone()).collect::<Vec<_>>() {
            self.on_attempt_event(key, AttemptEvent::Kill);
        }
    }

    /// Drops the gang once all its ranks have ended and its MPI launcher has exited too.
    pub(super) fn finish_gang_if_done(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        if gang.stage == GangStage::Picking
            || gang.slots.iter().any(|slot| !slot.is_over)
            || gang.has_spawned()
            // The nodes may still have to agree on the last restart files.
            || gang.stage == GangStage::Running && self.file_watches.is_any_running()
        {
            return;
        }
        if gang.stage == GangStage::Running {
            gang.stage = GangStage::Over;
            self.timers.set(
                Instant::now() + LAUNCHER_EXIT_TIMEOUT,
                StarterTimer::Gang(gang.serial, GangDeadline::LauncherExit),
            );
            if gang.native.is_some() && gang.launcher.is_some() {
                self.kill_launcher();
                return self.reap_exited_children();
            }
        }
        if gang.launcher.is_none() {
            self.forget_gang();
        }
    }

    fn forget_gang(&mut self) {
        self.read_launcher_output();
        let Some(gang) = self.gang.take() else { return };
        self.job.iter_mut().for_each(|job| job.end_checkpoint_agreement());
        if gang.has_launcher_failed || gang.spec.verbose {
            for line in
                String::from_utf8_lossy(&gang.launcher_output).lines().filter(|line| !line.trim().is_empty())
            {
                self.control.send_notice(format!("MPI launcher: {}", line.escape_debug()));
            }
        }
        if gang.succeeded < gang.slots.len() {
            shared_memory::remove_unused_shm_files(Path::new("/dev/shm"), gang.started_at);
        }
        if let Some(directory) = gang.directory {
            let _ = std::fs::remove_dir_all(directory); // A later gang of the job tries again.
        }
        self.orphans.request_scan();
    }

    /// Kills the current gang's launcher and drops the gang, before another gang or the starter's end.
    pub(super) fn drop_gang(&mut self) {
        self.kill_launcher();
        if let Some(pid) = self.gang.as_ref().and_then(|gang| gang.launcher) {
            let _ = reap_blocking(pid);
            self.launcher.release_context(pid);
        }
        self.forget_gang();
    }
}

/// The index of the program that a rank with these subtasks runs.
fn program_index(list: &[wire::AttemptLaunch]) -> u32 {
    list.first().map_or(0, |launch| args::program(launch.args.iter().map(Vec::as_slice)).0)
}

/// Creates a memfd with this content.
pub(crate) fn memfd_with_content(content: &[u8]) -> nix::Result<OwnedFd> {
    let file = memfd_create(c"dc-rank", MFdFlags::MFD_CLOEXEC)?;
    let mut rest = content;
    while !rest.is_empty() {
        match write(&file, rest) {
            Ok(len) => rest = &rest[len..],
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(file)
}

/// A path by which other processes can start this program, even if an upgrade has replaced its file.
fn own_executable_path() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let open = || Path::new("/proc").join(std::process::id().to_string()).join("exe");
    Ok(if path.exists() { path } else { open() })
}

/// The outcome of ranks whose launcher or PMIx server cannot be started.
fn launcher_failure(error: impl Into<std::io::Error>) -> Outcome {
    launch_failure(LaunchStage::Launcher, error.into().raw_os_error().map_or(Errno::EINVAL, Errno::from_raw))
}
