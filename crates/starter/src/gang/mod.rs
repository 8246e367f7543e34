//! A gang: the ranks of an MPI job on this node, from the choice of their checkpoints to their common end. The starter
//! launches them itself (`native`), or their MPI's launcher does (`launcher`, `shims`). The gang changes no attempt's
//! state by itself: it returns [`GangAction`]s to the event loop.

mod effects;
mod fences;
mod interfaces;
mod kernels;
mod launcher;
mod launcher_command;
mod listener;
mod native;
mod open_mpi;
mod pmi;
mod ranks;
mod services;
mod shared_memory;
mod shims;
mod subtask_list;
mod torch;
mod work_reports;

use crate::checkpoint::RestartCheckpoint;
use crate::checkpoint::safe_sets::{SafeSetAgreement, SafeSetContribution};
use crate::control::socket::ControlSocket;
use crate::helper_events::PickedCheckpointSet;
use crate::job::StarterJob;
use crate::table::{AttemptKey, AttemptTable};
use crate::timers::{GangDeadline, StarterTimers};
use dc_host::launch::ProcessLaunchError;
use dc_host::process::syscalls::ProcessTermination;
use dc_model::wire::{self, AttemptLaunch, MpiFence, MpiFenceId};
use dc_model::{Attempt, LaunchStage, MpiFamily, Outcome, args};
pub use effects::{GangAction, GangEffects};
pub use fences::FenceContributions;
pub use kernels::KernelLaunch;
use launcher::GangLauncher;
use listener::{GangListener, GangSocketEvent};
use native::NativeGang;
pub use native::{SPAWN_FAILED_NOTICE, STEP_FAILED_NOTICE};
use nix::errno::Errno;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::{Pid, write};
pub use open_mpi::read_parameters as read_open_mpi_parameters;
use ranks::{GangRankSlot, GangRanks, GangStage};
pub use shims::ShimLaunch;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// How long the MPI launcher may take to exit after its ranks.
const LAUNCHER_EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Extra descriptors reserved for the processes of MPI_Comm_spawn, counted in ranks.
const SPAWNED_FD_RESERVE: usize = 1024;

/// What a gang still waits for before it can be dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GangEnd {
    /// Ranks, spawned processes or the launcher still run.
    Pending,
    /// The PMIx server was just killed, and has to be reaped.
    ServerKilled,
    Done,
}

/// The live gang on this node.
#[derive(Debug)]
pub struct LocalGang {
    ranks: GangRanks,
    /// Set if dc launches the ranks itself, without their MPI's launcher.
    native: Option<NativeGang>,
    launcher: GangLauncher,
    started_at: SystemTime,
}

impl LocalGang {
    /// Opens the sockets of a gang whose ranks have the subtasks in `lists`. [`Self::add_ranks`] follows.
    pub fn new(
        spec: wire::GangLaunch,
        lists: &[Vec<AttemptLaunch>],
        job: &mut StarterJob,
    ) -> nix::Result<Self> {
        let programs: Vec<u32> = lists.iter().map(|list| program_index(list)).collect();
        let mut native = None;
        let mut processes_max = lists.len();
        if spec.family.is_native() {
            let native = native.insert(NativeGang::new(&job.hello, &spec, lists, &programs));
            if native.may_spawn() {
                processes_max += lists.len() + SPAWNED_FD_RESERVE;
            }
        }
        job.raise_nofile_for_sockets(u32::try_from(processes_max).unwrap_or(u32::MAX));
        job.env.set_rank_count(spec.nodes.len() as u32);
        let listener = match native {
            Some(_) => GangListener::for_native_ranks()?,
            None => GangListener::open(lists.len())?,
        };
        let ranks = GangRanks {
            spec,
            serial: job.next_gang_serial(),
            stage: GangStage::Picking,
            slots: Vec::with_capacity(lists.len()),
            programs,
            listener,
            directory: None,
            succeeded: 0,
        };
        Ok(Self { ranks, native, launcher: GangLauncher::default(), started_at: SystemTime::now() })
    }

    /// Enters the attempts of the gang's ranks into the table.
    pub fn add_ranks(
        &mut self,
        lists: Vec<Vec<AttemptLaunch>>,
        is_in_cluster: bool,
        job: &mut StarterJob,
        table: &mut AttemptTable,
    ) {
        let subtasks: Vec<_> = lists.iter().flatten().map(|launch| launch.subtask).collect();
        let nodes = match &self.native {
            Some(native) if is_in_cluster => Some(native.node_count()),
            _ => None,
        };
        job.set_gang(&subtasks, nodes);
        for list in lists {
            let keys = list.into_iter().filter_map(|launch| table.add(Box::new(launch))).collect();
            self.ranks.slots.push(GangRankSlot { keys, ..GangRankSlot::default() });
        }
        if let Some(native) = &self.native
            && native.is_torch()
        {
            torch::share_gpus(table, &self.keys());
        }
    }

    /// An epoll descriptor that is readable when the gang has messages.
    pub fn wakeup(&self) -> BorrowedFd<'_> {
        self.ranks.listener.epoll().0.as_fd()
    }

    /// Whether the ranks may be Open MPI's, which rely on mpirun's terminals for line buffering. MPICH turns buffering
    /// off by itself.
    pub fn needs_terminals(&self) -> bool {
        matches!(self.ranks.spec.family, MpiFamily::Pmix | MpiFamily::OpenMpi)
    }

    /// The number of ranks on all nodes.
    pub fn rank_count(&self) -> u32 {
        self.ranks.spec.nodes.len().max(self.ranks.slots.len()) as u32
    }

    pub fn node_count(&self) -> u32 {
        match &self.native {
            Some(native) => native.node_count(),
            None => 1,
        }
    }

    /// The attempts of all ranks on this node.
    pub fn keys(&self) -> Vec<AttemptKey> {
        self.ranks.slots.iter().flat_map(|slot| &slot.keys).copied().collect()
    }

    /// The attempts of the rank in a slot; the first owns the process.
    pub fn keys_of_slot(&self, slot: usize) -> &[AttemptKey] {
        match self.ranks.slots.get(slot) {
            Some(slot) => &slot.keys,
            None => &[],
        }
    }

    /// All attempts that share a gang rank with this one; the first owns the process.
    pub fn attempts_sharing_rank(&self, key: AttemptKey) -> Option<&[AttemptKey]> {
        Some(self.keys_of_slot(self.ranks.slot_with(key)?))
    }

    pub fn has_attempt(&self, key: AttemptKey) -> bool {
        self.ranks.slot_with(key).is_some()
    }

    /// Whether the gang waits for its checkpoint set or its restart files.
    pub fn is_picking(&self) -> bool {
        self.ranks.stage == GangStage::Picking
    }

    /// Chooses the checkpoint set from which the gang restarts: with several nodes, the newest that all of them have.
    pub fn on_restart_sets_found(&mut self, sets: Vec<PickedCheckpointSet>, effects: &mut GangEffects<'_>) {
        match &mut self.native {
            Some(native) if native.node_count() > 1 => {
                native.offer_restart_sets(sets, &mut self.ranks, effects)
            }
            _ => effects.choose_checkpoint_set(sets.into_iter().next()),
        }
    }

    /// Gives the attempts their checkpoints, and enables the pruning of older ones. Without any, the gang starts from
    /// scratch.
    pub fn restart_from(
        &self,
        origins: Vec<(AttemptKey, RestartCheckpoint)>,
        job: &mut StarterJob,
        table: &mut AttemptTable,
    ) {
        if let Some(native) = &self.native {
            let from = origins.first().map(|(_, origin)| origin.from);
            job.start_checkpoint_agreement(SafeSetAgreement::new(native.attempt(), from));
            if native.attempt() > Attempt(1) {
                job.start_pruner();
            }
        }
        for (key, origin) in origins {
            if let Some(entry) = table.get_mut(key) {
                entry.restart_checkpoint = Some(origin);
            }
        }
    }

    /// Starts the launcher, the PMIx server or the ranks themselves.
    pub fn start(&mut self, effects: &mut GangEffects<'_>) {
        self.ranks.stage = GangStage::Assembling;
        let started = match (self.ranks.spec.family, &mut self.native) {
            (MpiFamily::OpenMpi | MpiFamily::Mpich, _) => {
                self.launcher.start_mpirun(&mut self.ranks, effects)
            }
            (MpiFamily::Pmix, Some(native)) => {
                native.start_pmix_server(&mut self.launcher, &mut self.ranks, effects)
            }
            (MpiFamily::Pmi, Some(native)) if native.is_torch() => {
                native.start_torch_rendezvous(&mut self.ranks, effects)
            }
            (MpiFamily::Pmi | MpiFamily::Pmix, _) => {
                self.ranks.on_assembled(effects);
                Ok(())
            }
        };
        if let Err(outcome) = started {
            self.fail(outcome, false, effects);
        }
    }

    /// The pending messages from shims, ranks, launcher and PMIx server.
    pub fn take_socket_events(&mut self) -> Vec<GangSocketEvent> {
        self.ranks.listener.take_events()
    }

    pub fn on_socket_event(&mut self, event: GangSocketEvent, effects: &mut GangEffects<'_>) {
        match (event, &mut self.native) {
            (GangSocketEvent::LauncherOutput, _) => self.launcher.read_output(&self.ranks.listener),
            (GangSocketEvent::ShimMessage(connection, Some(message)), _) => {
                self.on_shim_message(connection, message, effects)
            }
            (GangSocketEvent::ShimMessage(connection, None), _) => self.on_shim_gone(connection, effects),
            (GangSocketEvent::Rank { world, slot }, Some(native)) => {
                native.read_pmi_messages(world, slot, &mut self.ranks, effects)
            }
            (GangSocketEvent::PmixServer, Some(native)) => {
                native.read_pmix_messages(&mut self.ranks, effects)
            }
            (GangSocketEvent::Rank { .. } | GangSocketEvent::PmixServer, None) => {}
        }
    }

    /// Handles a timer; returns whether it is this gang's.
    pub fn on_deadline(
        &mut self,
        serial: u64,
        deadline: GangDeadline,
        effects: &mut GangEffects<'_>,
    ) -> bool {
        if serial != self.ranks.serial {
            return false;
        }
        let ranks = &mut self.ranks;
        match (deadline, &mut self.native) {
            (GangDeadline::Assembled, _) => self.on_assembly_timeout(effects),
            (GangDeadline::RanksExit, _) => ranks.kill_all(effects),
            (GangDeadline::LauncherExit, _) => self.launcher.kill(),
            (GangDeadline::FenceRetry(id), _) => ranks.send_fence_contribution(id, effects),
            (GangDeadline::WorkReport, _) => self.on_work_report_due(effects),
            (GangDeadline::FinalizeBarrier, Some(native)) => native.abandon_finalize_barrier(ranks, effects),
            (GangDeadline::Aborted, Some(native)) => native.kill_aborted_ranks(ranks, effects),
            (GangDeadline::Spawn(number), Some(native)) => native.post_request(number, ranks, effects),
            (GangDeadline::FinalizeBarrier | GangDeadline::Aborted | GangDeadline::Spawn(_), None) => {}
        }
        true
    }

    /// Handles the answer to an exchange that this node has waited for.
    pub fn on_fenced(&mut self, fence: &MpiFence, effects: &mut GangEffects<'_>) {
        if let Some(native) = &mut self.native {
            native.on_fenced(fence, &mut self.ranks, effects);
        }
    }

    /// Handles the scheduler's request for this node's contribution to an exchange that another node has started.
    pub fn on_fence_wanted(&mut self, id: MpiFenceId, effects: &mut GangEffects<'_>) {
        if let Some(native) = &mut self.native {
            native.on_service_round_wanted(id, &mut self.ranks, effects);
        }
    }

    /// Starts an exchange about restart files, which ends in [`GangAction::RestartFilesExchanged`].
    pub fn exchange_restart_files(&mut self, bytes: Vec<u8>, effects: &mut GangEffects<'_>) {
        if let Some(native) = &mut self.native {
            native.exchange_restart_files(bytes, &mut self.ranks, effects);
        }
    }

    /// Sends this node's contribution to the agreement on the safe checkpoint set, if it is that of this gang's attempt.
    pub fn send_safe_set_contribution(
        &mut self,
        attempt: Attempt,
        part: &SafeSetContribution,
        effects: &mut GangEffects<'_>,
    ) {
        if let Some(native) = &mut self.native
            && native.attempt() == attempt
        {
            native.exchange_safe_set(part, &mut self.ranks, effects);
        }
    }

    /// The running processes of MPI_Comm_spawn that an attempt hosts.
    pub fn spawned_pids(&self, key: AttemptKey) -> Vec<Pid> {
        match &self.native {
            Some(native) => native.spawned_pids(key, &self.ranks),
            None => Vec::new(),
        }
    }

    pub fn signal_spawned(&self, key: AttemptKey, signal: u8) {
        if let Some(native) = &self.native {
            native.signal_spawned(key, signal, &self.ranks);
        }
    }

    /// Kills the spawned processes of an attempt that has ended, and closes its output.
    pub fn kill_hosted_processes(&mut self, key: AttemptKey) {
        let Some(host) = self.ranks.slot_led_by(key) else { return };
        self.ranks.slots[host].output = None;
        if let Some(native) = &mut self.native {
            native.kill_spawned_of_host(host);
        }
    }

    /// Reaps a child that has ended if it is the launcher or a spawned process; returns whether it was.
    pub fn on_child_exited(
        &mut self,
        pid: Pid,
        end: ProcessTermination,
        effects: &mut GangEffects<'_>,
    ) -> bool {
        if self.launcher_pid() == Some(pid) {
            self.on_launcher_exited(pid, end, effects);
            return true;
        }
        match &mut self.native {
            Some(native) => native.on_spawned_exited(pid, end, &mut self.ranks, effects),
            None => false,
        }
    }

    /// Ends a gang that cannot be started completely.
    fn fail(&mut self, outcome: Outcome, stopped: bool, effects: &mut GangEffects<'_>) {
        self.ranks.stage = GangStage::Over;
        if !stopped {
            self.launcher.mark_failed();
        }
        for slot in 0..self.ranks.slots.len() {
            self.end_unstarted_rank(slot, outcome, stopped, effects);
        }
        self.launcher.kill();
    }

    /// Ends the whole gang if one rank is stopped before the gang runs.
    pub fn on_attempt_stopped(&mut self, key: AttemptKey, signal: u8, effects: &mut GangEffects<'_>) {
        let is_starting = matches!(self.ranks.stage, GangStage::Picking | GangStage::Assembling);
        if is_starting && self.has_attempt(key) {
            self.fail(Outcome::Signalled(signal), true, effects);
        }
    }

    /// Kills the ranks that have not ended.
    pub fn kill_ranks(&self, effects: &mut GangEffects<'_>) {
        self.ranks.kill_all(effects);
    }

    /// Checks whether all ranks have ended and their launcher has exited too. While restart files are watched, the
    /// nodes may still have to agree on the last ones.
    pub fn check_end(&mut self, watches_restart_files: bool, timers: &mut StarterTimers) -> GangEnd {
        let is_running = self.ranks.stage == GangStage::Running;
        if self.is_picking() || !self.ranks.are_all_over() || is_running && watches_restart_files {
            return GangEnd::Pending;
        }
        if let Some(native) = &self.native
            && native.has_spawned()
        {
            return GangEnd::Pending;
        }
        if is_running {
            self.ranks.stage = GangStage::Over;
            self.ranks.set_deadline(LAUNCHER_EXIT_TIMEOUT, GangDeadline::LauncherExit, timers);
        }
        if self.launcher_pid().is_none() {
            return GangEnd::Done;
        }
        if is_running && self.native.is_some() {
            self.launcher.kill();
            return GangEnd::ServerKilled;
        }
        GangEnd::Pending
    }

    /// Shows the launcher's output if that is wanted, and removes the gang's files.
    pub fn finish(mut self, control: &mut ControlSocket) {
        self.launcher.read_output(&self.ranks.listener);
        self.launcher.report_output(self.ranks.spec.verbose, control);
        if self.ranks.succeeded < self.ranks.slots.len() {
            shared_memory::remove_unused_shm_files(Path::new("/dev/shm"), self.started_at);
        }
        if let Some(directory) = &self.ranks.directory {
            let _ = std::fs::remove_dir_all(directory); // A later gang of the job tries again.
        }
    }
}

/// The index of the program that a rank with these subtasks runs.
fn program_index(list: &[AttemptLaunch]) -> u32 {
    match list.first() {
        Some(launch) => args::program(launch.args.iter().map(Vec::as_slice)).0,
        None => 0,
    }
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
    if path.exists() {
        return Ok(path);
    }
    Ok(PathBuf::from(format!("/proc/{}/exe", std::process::id())))
}

/// The error of a rank that its gang cannot launch.
pub fn launcher_error(errno: Errno) -> ProcessLaunchError {
    ProcessLaunchError { stage: LaunchStage::Launcher, errno: errno as i32 }
}

/// The outcome of ranks whose launcher or PMIx server cannot be started.
pub fn launcher_failure(error: impl Into<std::io::Error>) -> Outcome {
    let errno = match error.into().raw_os_error() {
        Some(errno) => Errno::from_raw(errno),
        None => Errno::EINVAL,
    };
    Outcome::NotLaunched { stage: LaunchStage::Launcher, errno: errno as i32 }
}
