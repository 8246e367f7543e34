//! Ranks of an MPI job that the starter launches itself. Each speaks PMI-1 with it over a socket.

use super::pmi::{Act, Phase, Server};
use super::pmix::Pmix;
use super::{Deadline, Refused, Starter, command};
use crate::starter::compat;
use crate::starter::lookups::PickedSet;
use crate::starter::table::AttemptKey;
use crate::starter::timers::Timer;
use dc_host::launch::{PMI, Plan};
use dc_host::process::calls::signal_group;
use dc_model::codec::{DecodeError, Reader, Writer};
use dc_model::wire::{self, Fence};
use dc_model::{Attempt, JobUuid, LaunchStage, MpiFamily, Outcome, Restart};
use nix::errno::Errno;
use nix::libc::SIGKILL;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, recv, send, socketpair};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

/// How long ranks wait for others in MPI_Finalize over several nodes, before they continue alone.
const LAST_BARRIER: Duration = Duration::from_millis(250);
/// How long a rank that has called MPI_Abort waits, so that the failure behind it is reported first.
const ABORTS_WAIT: Duration = Duration::from_millis(150);
/// All ranks wait for the slowest checkpoint, and write to the disks at the same time.
const CHECKPOINT_BUDGET: (&str, &str) = ("DC_CHECKPOINT_PERCENT", "1");
/// Inherited from Slurm. By the first Intel MPI guesses the ranks' nodes, by the second it looks for srun.
const MISLEADING: [&CStr; 2] = [c"SLURM_TASKS_PER_NODE", c"I_MPI_PMI_LIBRARY"];
const READ_BYTES: usize = 4096;

#[derive(Debug)]
pub struct Native {
    pub(super) server: Server,
    pub(super) attempt: Attempt,
    sockets: Vec<Option<OwnedFd>>,
    /// This node's index in the gang, and the number of nodes.
    pub(super) node: u32,
    pub(super) nodes: u32,
    pub(super) pmix: Option<Pmix>,
    /// The sets of checkpoints on this node, until the other nodes have sent theirs.
    sets: Option<Vec<PickedSet>>,
    /// Whether the pending exchange is for the PMIx server.
    pub(super) is_pmix_waiting: bool,
    /// The seats of ranks that were killed after MPI_Abort, or because they were stranded.
    aborts_ended: BTreeSet<usize>,
    /// Why there is no PMIx server, until that is reported.
    pub(super) pmix_error: Option<String>,
}

impl Native {
    #[must_use]
    pub fn new(job: JobUuid, gang: &wire::Gang, ranks: &[Vec<wire::Launch>], programs: &[u32]) -> Self {
        let first = ranks.iter().flatten().next();
        let of_seat = |launches: &Vec<wire::Launch>| launches.first().map_or(0, |launch| launch.rank.0);
        let here: Vec<u32> = ranks.iter().map(of_seat).collect();
        let node = here.first().and_then(|rank| gang.nodes.get(*rank as usize)).copied();
        let attempt = first.map_or(Attempt(0), |launch| launch.attempt);
        Self {
            server: Server::new(format!("dc-{job}-{attempt}"), here, programs.to_vec(), &gang.nodes),
            attempt,
            sockets: ranks.iter().map(|_| None).collect(),
            node: node.unwrap_or(0),
            nodes: gang.nodes.iter().max().map_or(1, |last| last + 1),
            pmix: None,
            sets: None,
            is_pmix_waiting: false,
            aborts_ended: BTreeSet::new(),
            pmix_error: None,
        }
    }

    /// `family` and `nodes`, the node of each rank, are the gang's.
    fn variables(&self, seat: usize, family: MpiFamily, nodes: &[u32]) -> Vec<Vec<u8>> {
        let pmix = self.pmix.as_ref().and_then(|pmix| pmix.variables.get(seat)).cloned().unwrap_or_default();
        let (mut variables, here) = (self.server.variables(seat), self.sockets.len());
        variables.extend([
            format!("PMI_FD={PMI}"),
            format!("DC_NODEID={}", self.node),
            format!("DC_NNODES={}", self.nodes),
            format!("DC_LOCALID={seat}"),
            format!("DC_LOCAL_NTASKS={here}"),
            format!("MPI_LOCALRANKID={seat}"),
            format!("MPI_LOCALNRANKS={here}"),
        ]);
        if family == MpiFamily::Pmix {
            variables.extend([
                format!("OMPI_COMM_WORLD_RANK={}", self.server.rank_at(seat)),
                format!("OMPI_COMM_WORLD_SIZE={}", nodes.len()),
                format!("OMPI_UNIVERSE_SIZE={}", nodes.len()),
                format!("OMPI_COMM_WORLD_LOCAL_RANK={seat}"),
                format!("OMPI_COMM_WORLD_NODE_RANK={seat}"),
                format!("OMPI_COMM_WORLD_LOCAL_SIZE={here}"),
            ]);
        }
        variables.into_iter().map(String::into_bytes).chain(pmix).collect()
    }
}

impl Starter {
    /// Launches the rank at a seat; `list` is an additional variable, or empty.
    pub(super) fn launch_rank(
        &mut self,
        seat: usize,
        lead: AttemptKey,
        list: Vec<u8>,
    ) -> Result<(), Refused> {
        let refused = |errno: Errno| Refused { stage: LaunchStage::Launcher, errno: errno as i32 };
        let (ours, theirs) = socketpair(AddressFamily::Unix, SockType::Stream, None, SockFlag::SOCK_CLOEXEC)
            .map_err(refused)?;
        let Some(gang) = &mut self.gang else { return Err(refused(Errno::ECHILD)) };
        let Some(native) = &mut gang.native else { return Err(refused(Errno::ECHILD)) };
        gang.listener.add_rank(seat, &ours).map_err(refused)?;
        let compat = match &self.job {
            Some(job) if job.env.is_compat() => compat::of_gang(native.node, seat as u32, &gang.what.nodes),
            _ => Vec::new(),
        };
        // On one host MPICH's transport needs no port.
        let transports = (native.nodes == 1).then_some(("UCX_TLS", "^tcp"));
        let shared = self.job.as_ref().map_or(&[][..], |job| job.env.shared());
        let defaults = transports
            .into_iter()
            .chain(command::NO_OWN_BINDING)
            .chain([CHECKPOINT_BUDGET])
            .filter(|(name, _)| !command::is_set(shared, name));
        let defaults = defaults.map(|(name, value)| format!("{name}={value}").into_bytes());
        let own = native
            .variables(seat, gang.what.family, &gang.what.nodes)
            .into_iter()
            .chain(defaults)
            .chain(Some(list));
        let own: Vec<CString> =
            own.filter(|var| !var.is_empty()).filter_map(|var| CString::new(var).ok()).collect();
        let compat: Vec<CString> = compat.into_iter().filter_map(|var| CString::new(var).ok()).collect();
        let own = [command::without(&own, &compat), compat].concat();
        native.sockets[seat] = Some(ours);
        let made = self.make(lead, |launcher, plan| {
            let own = [command::without(plan.env[1], &own), own].concat();
            let others =
                command::without(&command::without(plan.env[0], &own), &MISLEADING.map(CString::from));
            launcher.launch(&Plan { env: [&others, &own], pmi: Some(theirs.as_fd()), ..*plan })
        })?;
        if let Some(entry) = self.table.get_mut(lead) {
            entry.own_files = made.ends.own;
        }
        if let Some(gang) = &mut self.gang {
            gang.seats[seat].streams = made.ends.streams;
        }
        self.want_first_input(lead);
        self.on_kernel_started(seat, &made.it);
        Ok(())
    }

    /// Handles a rank's PMI messages, or the end of its socket.
    pub(super) fn on_rank_said(&mut self, seat: usize) {
        let mut acts = Vec::new();
        while let Some(native) = self.gang.as_mut().and_then(|gang| gang.native.as_mut())
            && let Some(socket) = native.sockets.get(seat).and_then(Option::as_ref)
        {
            let mut bytes = [0; READ_BYTES];
            let said = match recv(socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
                Ok(count) if count > 0 => native.server.on_bytes(seat, &bytes[..count]),
                Err(Errno::EINTR) => continue,
                Err(Errno::EAGAIN) => break,
                _ => None,
            };
            match said {
                Some(more) => acts.extend(more),
                None => native.sockets[seat] = None,
            }
        }
        self.act_on_pmi(acts);
    }

    fn act_on_pmi(&mut self, acts: Vec<Act>) {
        let mut acts = VecDeque::from(acts);
        while let Some(act) = acts.pop_front() {
            let Some(gang) = &mut self.gang else { return };
            let Some(native) = &mut gang.native else { return };
            match act {
                Act::Answer(seat, text) => {
                    let Some(socket) = native.sockets.get(seat).and_then(Option::as_ref) else { continue };
                    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
                    // The rank waits for this answer alone, so that its socket has room.
                    if send(socket.as_raw_fd(), text.as_bytes(), flags) != Ok(text.len()) {
                        native.sockets[seat] = None;
                    }
                }
                Act::Fence { group, nodes: 1, .. } => {
                    let mut more = Vec::new();
                    native.server.release(group, &mut more);
                    acts.extend(more);
                }
                Act::Fence { group, nodes, bytes } => self.fence_of(group, Some(nodes), bytes),
                Act::Abort(..) => self.on_abort(),
                Act::Init => self.end_stranded(),
                Act::Spawn => self.on_spawn(),
            }
        }
        let Some(gang) = &self.gang else { return };
        if gang.native.as_ref().is_some_and(|native| native.nodes > 1 && native.server.is_at_its_end()) {
            self.timers.set(Instant::now() + LAST_BARRIER, Timer::Gang(gang.serial, Deadline::LastBarrier));
        }
    }

    /// A rank has called MPI_Abort, and waits to be ended. It may only have noticed that another rank failed:
    /// that failure must be reported first.
    pub(super) fn on_abort(&mut self) {
        if let Some(gang) = &self.gang {
            self.timers.set(Instant::now() + ABORTS_WAIT, Timer::Gang(gang.serial, Deadline::Aborted));
        }
    }

    pub(super) fn on_spawn(&mut self) {
        self.control.notice(
            "MPI_Comm_spawn is refused: start all ranks with -n, or use the MPI's own launcher with --mpi=exec".to_owned(),
        );
    }

    /// Ends the ranks that are in MPI after another has exited without it: they would wait for it for ever.
    pub(super) fn end_stranded(&mut self) {
        let Some(gang) = self.gang.as_mut().filter(|gang| gang.succeeded > 0) else { return };
        let Some(native) = &mut gang.native else { return };
        let is_gone = |at: &usize| gang.seats[*at].is_over && native.server.phase(*at) == Phase::Outside;
        let Some(gone) = (0..gang.seats.len()).find(is_gone) else { return };
        for (at, seat) in gang.seats.iter().enumerate().filter(|(_, seat)| !seat.is_over) {
            let Some(entry) = seat.keys.first().and_then(|lead| self.table.get(*lead)) else { continue };
            let (Some(process), None, Phase::Inside) =
                (entry.process, &entry.report, native.server.phase(at))
            else {
                continue;
            };
            if native.aborts_ended.is_empty() {
                let rank = native.server.rank_at(gone);
                self.control
                    .notice(format!("rank {rank} has ended without MPI_Init, which all ranks must call"));
            }
            native.aborts_ended.insert(at);
            native.server.set_aborted(at, 1);
            let _ = signal_group(process.pid, SIGKILL as u8);
        }
    }

    /// Whether a running rank can finish without the others: it has left MPI_Finalize, or a rank beside it has, and has
    /// ended.
    pub(in crate::starter) fn is_past_finalize(&mut self, key: AttemptKey) -> bool {
        let seat =
            self.gang.as_ref().and_then(|gang| gang.seats.iter().position(|seat| seat.keys.contains(&key)));
        let Some(seat) = seat else { return false };
        self.on_rank_said(seat);
        self.on_pmix_said();
        let Some((gang, native)) = self.gang.as_ref().and_then(|gang| Some((gang, gang.native.as_ref()?)))
        else {
            return false;
        };
        let has_left = |at: usize| native.server.phase(at) == Phase::Finalized;
        let mut ended = (0..gang.seats.len()).filter(|at| gang.seats[*at].is_over).peekable();
        has_left(seat) || (ended.peek().is_some() && ended.all(has_left))
    }

    /// Ends the ranks that have called MPI_Abort.
    fn end_aborted(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        let Some(native) = &mut gang.native else { return };
        for (at, seat) in gang.seats.iter().enumerate().filter(|(_, seat)| !seat.is_over) {
            let Some(code) = native.server.aborted(at) else { continue };
            let Some(entry) = seat.keys.first().and_then(|lead| self.table.get(*lead)) else { continue };
            if let (Some(process), None) = (entry.process, &entry.report)
                && native.aborts_ended.insert(at)
            {
                self.control.notice(format!("rank {} has called MPI_Abort({code})", entry.launch.rank));
                let _ = signal_group(process.pid, SIGKILL as u8);
            }
        }
    }

    /// Chooses the set of checkpoints: with several nodes, the newest that all of them have.
    pub(in crate::starter) fn on_sets_picked(&mut self, sets: Vec<PickedSet>) {
        let native = self.gang.as_mut().and_then(|gang| gang.native.as_mut());
        match native.filter(|native| native.nodes > 1) {
            Some(native) => {
                let mut w = Writer::new();
                w.u32(sets.len() as u32);
                for (restart, _) in &sets {
                    w.u32(restart.attempt.0);
                    w.u64(restart.step);
                }
                native.sets = Some(sets);
                self.fence(w.bytes);
            }
            None => {
                self.on_set_picked(sets.into_iter().next().map(|(_, origins)| origins).unwrap_or_default())
            }
        }
    }

    /// All nodes of the gang have reached a barrier.
    pub(in crate::starter) fn on_fenced(&mut self, fence: &Fence) {
        let Some(native) = self.gang.as_mut().and_then(|gang| gang.native.as_mut()) else { return };
        if !self.fence_parts.on_answer(fence.id) {
            return;
        }
        if let Some(sets) = native.sets.take() {
            let common = common_sets(&fence.bytes).unwrap_or_default();
            let set = sets.into_iter().find(|(restart, _)| common.get(restart) == Some(&native.nodes));
            return self.on_set_picked(set.map(|(_, origins)| origins).unwrap_or_default());
        }
        if std::mem::take(&mut native.is_pmix_waiting) {
            return self.end_pmix_fence(fence.bytes.clone());
        }
        let mut acts = Vec::new();
        match native.server.on_fenced(fence.id.group, &fence.bytes, &mut acts) {
            Ok(()) => self.act_on_pmi(acts),
            Err(error) => self.control.notice(format!("another node's message about its MPI ranks {error}")),
        }
    }

    pub(super) fn on_native_deadline(&mut self, deadline: Deadline) {
        match deadline {
            Deadline::OtherNodes(id) => self.send_pending_part(id),
            Deadline::Aborted => self.end_aborted(),
            _ => {
                let mut acts = Vec::new();
                if let Some(native) = self.gang.as_mut().and_then(|gang| gang.native.as_mut()) {
                    native.server.give_up_last_barrier(&mut acts);
                }
                self.act_on_pmi(acts);
            }
        }
    }

    /// The outcome of a rank's process: after MPI_Abort, the code given there; without MPI_Finalize, a
    /// failure, since the other ranks would wait for it forever.
    pub(in crate::starter) fn outcome_in_gang(&mut self, key: AttemptKey, outcome: Outcome) -> Outcome {
        let has_native = |gang: &&super::Gang| gang.native.is_some();
        let Some(gang) = self.gang.as_ref().filter(has_native) else { return outcome };
        let Some(seat) = gang.seats.iter().position(|seat| seat.keys.first() == Some(&key)) else {
            return outcome;
        };
        // The rank's last messages may still be in the socket.
        self.on_rank_said(seat);
        self.on_pmix_said();
        let Some(native) = self.gang.as_mut().and_then(|gang| gang.native.as_mut()) else { return outcome };
        let has_failed_early = !outcome.success() && native.server.phase(seat) == Phase::Outside;
        if let Some(why) = native.pmix_error.take_if(|_| has_failed_early) {
            self.control.notice(format!(
                "programs of Open MPI cannot start: {why}; --mpi=exec uses its own launcher"
            ));
        }
        let Some(entry) = self.table.get(key) else { return outcome };
        match native.server.aborted(seat) {
            Some(code) => {
                Outcome::Exited(u8::try_from(code & 0xff).ok().filter(|code| *code > 0).unwrap_or(1))
            }
            None if outcome.success() && native.server.phase(seat) == Phase::Inside => {
                self.control.notice(format!("rank {} has ended without MPI_Finalize", entry.launch.rank));
                Outcome::Exited(1)
            }
            None => outcome,
        }
    }
}

/// How many nodes have each set of checkpoints, from the combined answers of all nodes.
fn common_sets(bytes: &[u8]) -> Result<BTreeMap<Restart, u32>, DecodeError> {
    let (r, mut nodes) = (&mut Reader::new(bytes), BTreeMap::new());
    while !r.rest().is_empty() {
        for _ in 0..r.count(12)? {
            *nodes.entry(Restart { attempt: Attempt(r.u32()?), step: r.u64()? }).or_default() += 1;
        }
    }
    Ok(nodes)
}
