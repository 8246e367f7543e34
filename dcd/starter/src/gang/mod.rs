//! A gang: the ranks of an MPI job on this node, from the choice of their checkpoints to their common end. The starter
//! launches them itself (`native`, with `pmi` and `pmix`), or their MPI's launcher does (`launcher`, `shims`). For
//! natively launched ranks, name and spawn requests go through `requests` to `services`; `spawned` manages the new
//! processes.

mod command;
mod ends;
mod fences;
mod interfaces;
mod launcher;
mod list;
mod listener;
mod native;
mod open_mpi;
mod pmi;
mod pmi_requests;
mod pmix;
mod requests;
mod services;
mod sets;
mod shared_memory;
mod shims;
mod spawned;

use super::Starter;
use super::attempt::{Event, State};
use super::env::Origin;
use super::streams::StreamKey;
use super::table::{AttemptKey, Process, Report};
use super::timers::Timer;
use dc_host::launch::{Launched, Refused};
use dc_host::process::calls::reap_blocking;
use dc_model::wire::{self, FromStarter};
use dc_model::{Attempt, LaunchStage, MpiFamily, Outcome, args};
pub use ends::STEP_FAILS;
pub use fences::Parts;
use listener::{Incoming, Listener};
use native::Native;
use nix::errno::Errno;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::{Pid, write};
pub use requests::SPAWN_FAILS;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// How long the launcher may take to exit after its ranks.
const LINGER: Duration = Duration::from_secs(5);
/// Extra descriptors reserved for spawned processes, counted in ranks.
const SPAWNED_ROOM: usize = 1024;

/// The purpose of a gang's timer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Deadline {
    Assembled,
    /// Ranks must end after their launcher has.
    Orphaned,
    /// The launcher must exit after its ranks.
    Lingering,
    /// The other nodes of this exchange must answer.
    OtherNodes(wire::FenceId),
    /// Ranks that wait in the barrier of MPI_Finalize are released.
    LastBarrier,
    /// Delay before a rank that called MPI_Abort is ended, so that the failure behind it is reported first.
    Aborted,
    /// The spawn request with this number retries finding free cores.
    Spawn(u32),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The gang's checkpoint set is being picked.
    Picking,
    Assembling,
    /// The kernels were started.
    Running,
    /// No rank is running, and none will be started.
    Over,
}

#[derive(Debug)]
struct Seat {
    /// The attempts of the rank's subtasks; the first one owns the process.
    keys: Vec<AttemptKey>,
    shim: Option<usize>,
    streams: [Option<StreamKey>; 2],
    /// The file that lists the rank's subtasks, kept open while it runs.
    list: Option<OwnedFd>,
    /// The rank's standard output and error, while it may get spawned processes.
    output: Option<[OwnedFd; 2]>,
    /// The rank's outcome, if it is killed because a spawn failed.
    verdict: Option<Outcome>,
    /// The rank's kernel has ended, or will never start.
    is_over: bool,
}

/// The live gang on this node.
#[derive(Debug)]
pub struct Gang {
    what: wire::Gang,
    /// Number of this gang: timers of earlier gangs are ignored.
    serial: u64,
    stage: Stage,
    seats: Vec<Seat>,
    /// The number of each rank's program.
    programs: Vec<u32>,
    listener: Listener,
    /// Set if dc launches the ranks itself, without a launcher.
    native: Option<Native>,
    launcher: Option<Pid>,
    chatter_pipe: Option<OwnedFd>,
    chatter: Vec<u8>,
    /// The launcher failed, so that its output is shown.
    failed: bool,
    directory: Option<PathBuf>,
    begun: SystemTime,
    /// Ranks that have ended with status 0, and so have removed their shared memory.
    succeeded: usize,
}

impl Gang {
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
    pub fn wants_terminals(&self) -> bool {
        matches!(self.what.family, MpiFamily::Pmix | MpiFamily::OpenMpi)
    }

    /// Forgets the launcher after it was killed and reaped: its pid may be reused.
    pub fn on_all_killed(&mut self) {
        self.launcher = None;
    }

    fn seat_of(&self, connection: usize) -> Option<usize> {
        self.seats.iter().position(|seat| seat.shim == Some(connection))
    }
}

fn refused(stage: LaunchStage, errno: Errno) -> Outcome {
    Outcome::NotLaunched { stage, errno: errno as i32 }
}

impl Starter {
    /// Handles a new gang: its checkpoints are picked first, all from one set.
    pub(super) fn on_gang(&mut self, mut what: wire::Gang) {
        self.drop_gang();
        let lists = std::mem::take(&mut what.ranks);
        let is_native = what.family.is_native();
        let programs: Vec<u32> = lists.iter().map(|list| program(list)).collect();
        let hello = self.hello.as_ref().filter(|_| is_native);
        let native = hello.map(|hello| Native::new(hello, &what, &lists, &programs));
        if let Some(job) = &mut self.job {
            let spawned =
                if native.as_ref().is_some_and(Native::may_spawn) { lists.len() + SPAWNED_ROOM } else { 0 };
            job.make_room_for_sockets(u32::try_from(lists.len() + spawned).unwrap_or(u32::MAX));
            job.env.set_ranks(what.nodes.len() as u32);
        }
        let listener = match if is_native { Listener::of_ranks() } else { Listener::open(lists.len()) } {
            Ok(listener) => listener,
            Err(errno) => return self.refuse_gang(&lists, errno),
        };
        let is_in_cluster = self.is_serving();
        let subtasks: Vec<_> = lists.iter().flatten().map(|launch| launch.subtask).collect();
        let first = lists.iter().flatten().next().map(|launch| (launch.attempt, launch.before));
        let (Some(job), Some((attempt, before))) = (&mut self.job, first) else { return };
        job.set_gang(&subtasks, native.as_ref().filter(|_| is_in_cluster).map(|native| native.nodes));
        let mut seats = Vec::with_capacity(lists.len());
        for list in lists {
            let keys: Vec<_> =
                list.into_iter().filter_map(|launch| self.table.add(Box::new(launch))).collect();
            seats.push(Seat {
                keys,
                shim: None,
                streams: [None; 2],
                list: None,
                output: None,
                verdict: None,
                is_over: false,
            });
        }
        self.gangs += 1;
        self.fence_parts = Parts::default();
        self.gang = Some(Gang {
            what,
            serial: self.gangs,
            stage: Stage::Picking,
            seats,
            programs,
            listener,
            native,
            launcher: None,
            chatter_pipe: None,
            chatter: Vec::new(),
            failed: false,
            directory: None,
            begun: SystemTime::now(),
            succeeded: 0,
        });
        let keys = self.gang_keys();
        for key in &keys {
            self.on_event(*key, Event::Freed);
        }
        if attempt <= Attempt(1) {
            return self.on_set_picked(Vec::new());
        }
        if let Some(job) = &mut self.job {
            job.wake_keeper(self.lookups.way_back());
            self.lookups.pick_set(job.place(), keys.into_iter().zip(subtasks).collect(), attempt, before);
        }
    }

    fn refuse_gang(&mut self, lists: &[Vec<wire::Launch>], errno: Errno) {
        for launch in lists.iter().flatten() {
            if let Some(key) = self.table.add(Box::new(launch.clone())) {
                self.end_unstarted(key, refused(LaunchStage::Launcher, errno), false);
            }
        }
    }

    fn gang_keys(&self) -> Vec<AttemptKey> {
        self.gang.iter().flat_map(|gang| &gang.seats).flat_map(|seat| seat.keys.clone()).collect()
    }

    /// Whether this attempt belongs to a gang, which picks checkpoints and starts processes in its own way.
    pub(super) fn is_of_gang(&self, key: AttemptKey) -> bool {
        self.sharing_rank(key).is_some()
    }

    /// All attempts that share a gang rank with this one; the first owns the process.
    pub(super) fn sharing_rank(&self, key: AttemptKey) -> Option<&[AttemptKey]> {
        self.gang
            .iter()
            .flat_map(|gang| &gang.seats)
            .map(|seat| &seat.keys[..])
            .find(|keys| keys.contains(&key))
    }

    /// Starts the launcher or the ranks, once the checkpoint set is chosen.
    pub(super) fn on_set_picked(&mut self, origins: Vec<(AttemptKey, Origin)>) {
        if !self.gang.as_ref().is_some_and(|gang| gang.stage == Stage::Picking) {
            return;
        }
        self.begin_pruning(origins.first().map(|(_, origin)| origin.from));
        for (key, origin) in origins {
            if let Some(entry) = self.table.get_mut(key) {
                entry.origin = Some(origin);
            }
        }
        for key in self.gang_keys() {
            self.on_event(key, Event::Picked);
        }
        let Some(gang) = &mut self.gang else { return };
        let started = match gang.what.family {
            MpiFamily::OpenMpi | MpiFamily::Mpich => self.start_launcher(),
            MpiFamily::Pmix => self.start_pmix(),
            MpiFamily::Pmi => {
                gang.stage = Stage::Running;
                return self.start_kernels();
            }
        };
        if let Err(outcome) = started {
            self.fail_gang(outcome, false);
        }
    }

    /// Handles messages from shims, ranks, launcher and PMIx server.
    pub(super) fn on_gang_ready(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        for came in gang.listener.take() {
            match came {
                Incoming::Chatter => self.on_chatter(),
                Incoming::Rank { world, seat } => self.on_rank_said(world, seat),
                Incoming::Server => self.on_pmix_said(),
                Incoming::Word(connection, Some(word)) => self.on_shim(connection, word),
                Incoming::Word(connection, None) => self.on_shim_gone(connection),
            }
        }
        self.maybe_gang_over();
    }

    /// Starts each rank's kernel, once all shims are connected or none is needed.
    fn start_kernels(&mut self) {
        for seat in 0..self.gang.as_ref().map_or(0, |gang| gang.seats.len()) {
            if let Err(Refused { stage, errno }) = self.try_start_kernel(seat) {
                self.end_seat(seat, Outcome::NotLaunched { stage, errno }, false);
            }
        }
    }

    fn try_start_kernel(&mut self, seat: usize) -> Result<(), Refused> {
        let gone = |errno: Errno| Refused { stage: LaunchStage::Launcher, errno: errno as i32 };
        let Some(gang) = &mut self.gang else { return Err(gone(Errno::ECHILD)) };
        let keys = gang.seats[seat].keys.clone();
        let Some(lead) = keys.first().copied() else { return Err(gone(Errno::EINVAL)) };
        let mut extra = Vec::new();
        if keys.len() > 1 {
            let entries = keys.iter().filter_map(|key| self.table.get(*key));
            let text: Vec<u8> =
                entries.flat_map(|entry| list::line(&entry.launch, entry.origin.as_ref())).collect();
            let file = memory_file(&text).map_err(gone)?;
            extra =
                format!("DC_SUBTASK_FILE=/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into_bytes();
            gang.seats[seat].list = Some(file);
            // The arguments are in the list: on the command line they would seem to be for all subtasks.
            if let Some(entry) = self.table.get_mut(lead) {
                entry.launch.args.clear();
            }
        }
        match self.gang.as_ref().filter(|gang| gang.native.is_none()).map(|gang| gang.seats[seat].shim) {
            Some(connection) => self.order_shim(connection.ok_or(gone(Errno::ENOTCONN))?, seat, lead, extra),
            None => self.launch_rank(seat, lead, extra),
        }
    }

    fn on_kernel_started(&mut self, seat: usize, launched: &Launched) {
        let Some(gang) = &self.gang else { return };
        let (keys, streams) = (gang.seats[seat].keys.clone(), gang.seats[seat].streams);
        let Some((lead, riders)) = keys.split_first() else { return };
        let Some(state) =
            self.table.get(*lead).filter(|entry| entry.process.is_none()).map(|entry| entry.state)
        else {
            return;
        };
        self.table.set_process(*lead, Process { pid: launched.pid, since: Instant::now(), streams });
        self.on_launched(*lead, launched);
        self.maybe_freeze(*lead);
        self.on_event(*lead, Event::Started);
        for rider in riders {
            self.on_event(*rider, Event::Started);
            if let Some(entry) = self.table.get_mut(*rider) {
                entry.told_started = true;
                self.control.tell(&FromStarter::Started {
                    subtask: entry.launch.subtask,
                    attempt: entry.launch.attempt,
                    pid: launched.pid.as_raw().unsigned_abs(),
                    from: entry.origin.as_ref().map(|origin| origin.from),
                });
            }
        }
        // A stop that arrived before the process existed is delivered here.
        match state {
            State::Stopping => self.signal(*lead),
            State::Killing => self.kill_group(*lead),
            _ => {}
        }
    }

    /// Ends all subtasks of a gang rank whose process has exited.
    pub(super) fn on_gang_rank_exited(&mut self, lead: AttemptKey, report: Report) {
        let Some(gang) = &mut self.gang else { return };
        let Some(seat) = gang.seats.iter_mut().find(|seat| seat.keys.first() == Some(&lead)) else { return };
        seat.is_over = true;
        seat.list = None;
        gang.succeeded += usize::from(report.outcome.success());
        for rider in seat.keys.clone().into_iter().skip(1) {
            if let Some(entry) = self.table.get_mut(rider) {
                entry.report = Some(Report { ran_ns: report.ran_ns, ..Report::bare(report.outcome) });
            }
            self.on_event(rider, Event::Exited);
        }
        if report.outcome.success() || self.native().is_some_and(|native| native.hint.is_step()) {
            self.end_stranded();
        }
    }

    /// Handles the end of a stopped rank's last process. Until then the rank needed its shim, PMI and shared memory.
    pub(super) fn on_gang_rank_left(&mut self, lead: AttemptKey, report: Report) {
        let mut seats = self.gang.iter().flat_map(|gang| &gang.seats);
        if let Some(seat) = seats.position(|seat| !seat.is_over && seat.keys.first() == Some(&lead)) {
            self.on_gang_rank_exited(lead, report);
            self.release_shim(seat);
            self.maybe_gang_over();
        }
    }

    /// Ends all subtasks of a rank that will not start.
    fn end_seat(&mut self, seat: usize, outcome: Outcome, stopped: bool) {
        let Some(gang) = &mut self.gang else { return };
        gang.seats[seat].is_over = true;
        for key in gang.seats[seat].keys.clone() {
            self.end_unstarted(key, outcome, stopped);
        }
    }

    fn end_unstarted(&mut self, key: AttemptKey, outcome: Outcome, stopped: bool) {
        let Some(entry) = self.table.get_mut(key).filter(|entry| entry.process.is_none()) else { return };
        if matches!(entry.state, State::Following | State::Picking) {
            entry.state = State::Launching;
        }
        entry.report = Some(Report { stopped, ..Report::bare(outcome) });
        self.on_event(key, Event::Refused);
    }

    /// Ends a gang that cannot be started completely.
    fn fail_gang(&mut self, outcome: Outcome, stopped: bool) {
        let Some(gang) = &mut self.gang else { return };
        gang.stage = Stage::Over;
        gang.failed |= !stopped;
        for seat in 0..gang.seats.len() {
            self.end_seat(seat, outcome, stopped);
        }
        self.kill_launcher();
    }

    /// Ends the whole gang if one rank is stopped before the gang runs.
    pub(super) fn on_gang_stopped(&mut self, key: AttemptKey, signal: u8) {
        let Some(gang) = &self.gang else { return };
        if matches!(gang.stage, Stage::Picking | Stage::Assembling) && self.is_of_gang(key) {
            self.fail_gang(Outcome::Signalled(signal), true);
        }
    }

    pub(super) fn on_gang_deadline(&mut self, serial: u64, deadline: Deadline) {
        let Some(gang) = self.gang.as_mut().filter(|gang| gang.serial == serial) else { return };
        match deadline {
            Deadline::Assembled if gang.stage == Stage::Assembling => {
                let came = gang.seats.iter().filter(|seat| seat.shim.is_some()).count();
                let (count, seconds) = (gang.seats.len(), gang.what.timeout_ms.div_ceil(1000));
                self.control.notice(format!(
                    "the MPI launcher has started {came} of {count} ranks in {seconds} s, and is killed (DC_MPI_TIMEOUT)"
                ));
                self.fail_gang(refused(LaunchStage::Launcher, Errno::ETIMEDOUT), false);
            }
            Deadline::Orphaned => self.kill_ranks(),
            Deadline::Lingering => self.kill_launcher(),
            Deadline::OtherNodes(id) => self.send_pending_part(id),
            Deadline::LastBarrier => self.give_up_last_barrier(),
            Deadline::Aborted => self.end_aborted(),
            Deadline::Spawn(number) => self.post_request(number),
            Deadline::Assembled => {}
        }
        self.maybe_gang_over();
    }

    fn kill_ranks(&mut self) {
        let seats = self.gang.iter().flat_map(|gang| &gang.seats).filter(|seat| !seat.is_over);
        for key in seats.flat_map(|seat| seat.keys.clone()).collect::<Vec<_>>() {
            self.on_event(key, Event::Kill);
        }
    }

    /// Drops a gang whose ranks are all over, once its launcher has exited too.
    pub(super) fn maybe_gang_over(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        if gang.stage == Stage::Picking || gang.seats.iter().any(|seat| !seat.is_over) || gang.has_spawned() {
            return;
        }
        if gang.stage == Stage::Running {
            gang.stage = Stage::Over;
            self.timers.set(Instant::now() + LINGER, Timer::Gang(gang.serial, Deadline::Lingering));
            if gang.native.is_some() && gang.launcher.is_some() {
                self.kill_launcher();
                return self.on_children();
            }
        }
        if gang.launcher.is_none() {
            self.forget_gang();
        }
    }

    fn forget_gang(&mut self) {
        self.on_chatter();
        let Some(gang) = self.gang.take() else { return };
        self.job.iter_mut().for_each(|job| job.end_agreement());
        if gang.failed || gang.what.verbose {
            for line in String::from_utf8_lossy(&gang.chatter).lines().filter(|line| !line.trim().is_empty())
            {
                self.control.notice(format!("MPI launcher: {}", line.escape_debug()));
            }
        }
        if gang.succeeded < gang.seats.len() {
            shared_memory::remove_unused(Path::new("/dev/shm"), gang.begun);
        }
        if let Some(directory) = gang.directory {
            let _ = std::fs::remove_dir_all(directory); // A later gang of the job tries again.
        }
        self.orphans.want_look();
    }

    /// Kills the current gang's launcher and drops the gang, before another gang or the starter's end.
    pub(super) fn drop_gang(&mut self) {
        self.kill_launcher();
        if let Some(pid) = self.gang.as_ref().and_then(|gang| gang.launcher) {
            let _ = reap_blocking(pid);
            self.launcher.forget(pid);
        }
        self.forget_gang();
    }
}

/// The number of the program of a rank with these subtasks.
fn program(list: &[wire::Launch]) -> u32 {
    list.first().map_or(0, |launch| args::program(launch.args.iter().map(Vec::as_slice)).0)
}

/// Creates a memfd with this content.
fn memory_file(content: &[u8]) -> nix::Result<OwnedFd> {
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
fn own_program() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let open = || Path::new("/proc").join(std::process::id().to_string()).join("exe");
    Ok(if path.exists() { path } else { open() })
}

/// The outcome of ranks whose launcher or PMIx server cannot be started.
fn no_launcher(error: impl Into<std::io::Error>) -> Outcome {
    refused(LaunchStage::Launcher, error.into().raw_os_error().map_or(Errno::EINVAL, Errno::from_raw))
}
