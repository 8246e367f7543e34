//! Persistent workers: a process that has finished its subtask calls `dc_next` and takes over the successor attempt. It
//! waits as part of the finished attempt, which keeps its rank slot and cores; if it is dismissed, that attempt ends
//! with the process, as usual. The messages are in `spool/src/kernel/next.rs`.

mod fit;

pub(super) use fit::OutputFileIds;

use super::Starter;
use super::timers::StarterTimer;
use crate::attempt::state_machine::{AttemptEvent, AttemptState};
use crate::attempt::table::{AttemptEndReport, AttemptKey, RankProcess};
use dc_host::launch::ProcessLaunchError;
use dc_host::process::syscalls::own_received_fd;
use dc_model::wire::{AttemptLaunch, AttemptUsage, FromStarter};
use dc_model::{JobUuid, Outcome};
use dc_spool::kernel::next::{
    NEXT_ANSWER_BYTES_MAX, SubtaskDoneMessage, encode_env_changes, next_subtask_socket_name,
};
use fit::WorkerReuseObstacle;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::socket::{
    AddressFamily, Backlog, ControlMessage, MsgFlags, SockFlag, SockType, UnixAddr, accept4, bind,
    getsockopt, listen, recv, sendmsg, socket, sockopt::PeerCredentials,
};
use nix::unistd::{Pid, geteuid};
use std::collections::HashMap;
use std::ffi::CString;
use std::io::IoSlice;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a process waits in `dc_next` for the scheduler's answer, which a restart of a daemon may lose.
const NEXT_SUBTASK_TIMEOUT: Duration = Duration::from_secs(5);
const EPOLL_EVENTS_MAX: usize = 64;
/// The listener's token in the epoll set; a connection's is its pid.
const LISTENER_TOKEN: u64 = 0;
const SOCKET_FLAGS: SockFlag = SockFlag::SOCK_CLOEXEC.union(SockFlag::SOCK_NONBLOCK);

/// A process that calls `dc_next`.
#[derive(Debug)]
struct PersistentWorker {
    socket: OwnedFd,
    /// The worker's subtask-specific variables.
    variables: Vec<CString>,
    /// Set while the worker waits in `dc_next`: since when, and its resource usage.
    done: Option<(Instant, SubtaskDoneMessage)>,
}

#[derive(Debug, Default)]
pub(super) struct PersistentWorkers {
    sockets: Option<(Epoll, OwnedFd)>,
    by_pid: HashMap<Pid, PersistentWorker>,
    /// The reasons against reuse that were already reported to the user.
    reported_obstacles: Vec<WorkerReuseObstacle>,
}

impl PersistentWorkers {
    /// Opens the socket for `dc_next`. If that fails, `dc_next` returns 0, and each subtask gets a new process.
    pub(super) fn listen(&mut self, job: JobUuid, progress: &Path) {
        let open = || {
            let listener = socket(AddressFamily::Unix, SockType::SeqPacket, SOCKET_FLAGS, None)?;
            bind(listener.as_raw_fd(), &UnixAddr::new_abstract(&next_subtask_socket_name(job, progress))?)?;
            listen(&listener, Backlog::MAXCONN)?;
            let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
            epoll.add(&listener, EpollEvent::new(EpollFlags::EPOLLIN, LISTENER_TOKEN))?;
            nix::Result::Ok((epoll, listener))
        };
        self.sockets = open().ok();
    }

    /// A descriptor that is readable when a worker connects, asks for a subtask or exits.
    pub(super) fn wakeup(&self) -> Option<BorrowedFd<'_>> {
        self.sockets.as_ref().map(|(epoll, _)| epoll.0.as_fd())
    }

    pub(super) fn contains(&self, pid: Pid) -> bool {
        self.by_pid.contains_key(&pid)
    }

    /// Shuts a connection down, so that `dc_next` returns 0. Closing is not enough: a prelaunched child may have a copy
    /// of the socket.
    pub(super) fn close(&mut self, pid: Pid) {
        if let (Some(worker), Some((epoll, _))) = (self.by_pid.remove(&pid), &self.sockets) {
            let _ = epoll.delete(&worker.socket);
            let _ = nix::sys::socket::shutdown(worker.socket.as_raw_fd(), nix::sys::socket::Shutdown::Both);
        }
    }
}

impl Starter {
    pub(super) fn on_workers_ready(&mut self) {
        let Some((epoll, _)) = &self.persistent_workers.sockets else { return };
        let mut events = [EpollEvent::empty(); EPOLL_EVENTS_MAX];
        let ready = epoll.wait(&mut events, EpollTimeout::ZERO).unwrap_or(0);
        for event in &events[..ready] {
            match event.data() {
                LISTENER_TOKEN => self.accept_worker(),
                pid => self.read_worker_request(Pid::from_raw(pid as i32)),
            }
        }
    }

    fn accept_worker(&mut self) {
        let Some((_, listener)) = &self.persistent_workers.sockets else { return };
        let socket = match accept4(listener.as_raw_fd(), SOCKET_FLAGS) {
            Ok(fd) => own_received_fd(fd),
            Err(Errno::EMFILE | Errno::ENFILE) => {
                // The listener would stay readable, and the loop would spin.
                self.persistent_workers
                    .by_pid
                    .keys()
                    .copied()
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|pid| self.persistent_workers.close(pid));
                self.persistent_workers.sockets = None;
                return self.report_reuse_obstacle(WorkerReuseObstacle::Descriptors);
            }
            Err(_) => return,
        };
        let peer = getsockopt(&socket, PeerCredentials).ok().filter(|peer| peer.uid() == geteuid().as_raw());
        // The ranks of a gang have all their subtasks from the start.
        let Some(peer) = peer.filter(|_| self.gang.is_none()) else { return };
        let pid = Pid::from_raw(peer.pid());
        let Some(key) = self.table.find_by_pid(pid) else {
            return self.report_reuse_obstacle(WorkerReuseObstacle::Wrapper);
        };
        if let Some((job, hello)) = self.job.as_mut().zip(self.hello.as_ref()) {
            job.raise_nofile_for_sockets(hello.ranks);
        }
        // The exec of a prelaunched process may not have been noticed yet.
        self.on_attempt_event(key, AttemptEvent::Freed);
        self.poll_pending_execs();
        let (Ok(strings), Some((epoll, _))) =
            (self.launch_args_and_env(key, key), &self.persistent_workers.sockets)
        else {
            return;
        };
        if epoll
            .add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, pid.as_raw().unsigned_abs().into()))
            .is_ok()
        {
            self.persistent_workers.close(pid);
            self.persistent_workers
                .by_pid
                .insert(pid, PersistentWorker { socket, variables: strings.variables, done: None });
        }
    }

    fn read_worker_request(&mut self, pid: Pid) {
        let now = self.rank_clock();
        let Some(worker) = self.persistent_workers.by_pid.get_mut(&pid) else { return };
        let mut bytes = [0; SubtaskDoneMessage::BYTES];
        let key = self
            .table
            .find_by_pid(pid)
            .filter(|key| self.table.get(*key).is_some_and(|it| it.state == AttemptState::Running));
        match (recv(worker.socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT), key) {
            (Err(Errno::EAGAIN | Errno::EINTR), _) => {}
            (Ok(SubtaskDoneMessage::BYTES), Some(key)) if worker.done.is_none() => {
                worker.done = Some((now, SubtaskDoneMessage::decode(bytes)));
                self.on_next_requested(key);
            }
            _ => self.persistent_workers.close(pid),
        }
    }

    /// Handles a worker that has finished its subtask and waits for the next.
    fn on_next_requested(&mut self, key: AttemptKey) {
        if let Some(obstacle) = self.process_reuse_obstacle(key) {
            self.report_reuse_obstacle(obstacle);
            return self.dismiss_worker(key);
        }
        let (Some(entry), Some(job)) = (self.table.get(key), &mut self.job) else { return };
        let AttemptLaunch { subtask, attempt, rank, .. } = *entry.launch;
        // The next subtask overwrites the progress slot.
        if job.progress_slots.as_ref().and_then(|slots| slots.read(rank)).is_some_and(|it| it.checkpoints > 0)
        {
            job.start_pruner(self.lookups.helper_events.clone());
        }
        if !self.offer_successor(key) {
            self.control.send(&FromStarter::Vacated { subtask, attempt, is_persistent: true });
            self.timers.set(Instant::now() + NEXT_SUBTASK_TIMEOUT, StarterTimer::WorkerWaitTimeout(key));
        }
    }

    /// The pid of an attempt's process, if that waits in `dc_next`.
    fn waiting_pid(&self, key: AttemptKey) -> Option<Pid> {
        let pid = self.table.get(key).filter(|entry| entry.state == AttemptState::Running)?.process?.pid;
        self.persistent_workers.by_pid.get(&pid)?.done.map(|_| pid)
    }

    /// Starts an attempt's successor, if it has one and the attempt's process waits in `dc_next`. Returns whether that
    /// is so.
    pub(super) fn offer_successor(&mut self, key: AttemptKey) -> bool {
        let successor = self.waiting_pid(key).and_then(|_| self.table.get(key)?.successor);
        let Some((successor, entry)) = successor.and_then(|key| Some((key, self.table.get(key)?))) else {
            return false;
        };
        if let (AttemptState::Held, Some(held)) = (entry.state, entry.process) {
            // The prelaunched process can have resumed only if the waiting process has died.
            if !self.launcher.try_revoke(held.pid) {
                return true;
            }
            self.kill_prelaunched(successor);
            self.on_attempt_event(successor, AttemptEvent::Unmade);
        }
        self.on_attempt_event(successor, AttemptEvent::Freed);
        true
    }

    /// Makes `dc_next` return 0 in an attempt's process, now or at its next call.
    pub(super) fn dismiss_worker(&mut self, key: AttemptKey) {
        let pid = self.table.get(key).and_then(|entry| Some(entry.process?.pid));
        pid.filter(|pid| self.table.find_by_pid(*pid) == Some(key))
            .into_iter()
            .for_each(|pid| self.persistent_workers.close(pid));
    }

    /// Hands an attempt to its predecessor's process, which waits in `dc_next`. Returns `None` if that process is gone.
    pub(super) fn launch_in_predecessor(&mut self, key: AttemptKey) -> Option<AttemptEvent> {
        let ahead = self.table.get(key)?.predecessor?;
        self.table.get(ahead).filter(|entry| entry.successor == Some(key) && entry.state.holds_cores())?;
        let Some(pid) = self.waiting_pid(ahead) else { return Some(AttemptEvent::Early) };
        let event = match self.successor_reuse_obstacle(ahead, key) {
            // The one subtask that gets dcrun's own input is not worth a message.
            Some(WorkerReuseObstacle::Input) if !self.has_input(ahead) => AttemptEvent::Early,
            Some(obstacle) => {
                self.report_reuse_obstacle(obstacle);
                AttemptEvent::Early
            }
            None => self
                .hand_attempt_to_worker(pid, ahead, key)
                .unwrap_or_else(|refused| self.record_launch_failure(key, refused)),
        };
        self.dismiss_worker(ahead);
        Some(event)
    }

    /// Sends a waiting process the variables and streams of the attempt `key`, and ends the attempt `ahead`.
    fn hand_attempt_to_worker(
        &mut self,
        pid: Pid,
        ahead: AttemptKey,
        key: AttemptKey,
    ) -> Result<AttemptEvent, ProcessLaunchError> {
        let variables = self.launch_args_and_env(key, ahead)?.variables;
        let Some(PersistentWorker { variables: old, done: Some((requested_at, done)), .. }) =
            self.persistent_workers.by_pid.get(&pid)
        else {
            return Ok(AttemptEvent::Early);
        };
        let (answer, requested_at, done) = (encode_env_changes(old, &variables), *requested_at, *done);
        if answer.len() > NEXT_ANSWER_BYTES_MAX {
            return Ok(AttemptEvent::Early);
        }
        let ends = self.set_up_stdio(key)?;
        let Some(worker) = self.persistent_workers.by_pid.get_mut(&pid) else {
            return Ok(AttemptEvent::Early);
        };
        let streams = [ends.stdout().as_raw_fd(), ends.stderr().as_raw_fd()];
        let (rights, flags) =
            ([ControlMessage::ScmRights(&streams)], MsgFlags::MSG_NOSIGNAL | MsgFlags::MSG_DONTWAIT);
        let sent = sendmsg::<()>(worker.socket.as_raw_fd(), &[IoSlice::new(&answer)], &rights, flags, None);
        (worker.variables, worker.done) = (variables, None);
        if sent.is_err() {
            // The streams are already open, so the attempt must start too. It fails by the signal, and is retried.
            self.kill_process_group(ahead);
        }
        // Processes that the kernel has left running stay with it.
        self.transfer_orphans(ahead, key);
        let inherited = self.table.get_mut(ahead).and_then(|entry| {
            let ran = requested_at.saturating_duration_since(entry.process?.started_at);
            let usage =
                AttemptUsage { cpu_us: done.cpu_us, peak_bytes: done.peak_bytes, ..AttemptUsage::default() };
            let ran_ns = u64::try_from(ran.as_nanos()).unwrap_or(u64::MAX);
            entry.report = Some(AttemptEndReport {
                ran_ns,
                usage,
                ..AttemptEndReport::from_outcome(Outcome::Exited(0))
            });
            Some((entry.cgroup.take(), entry.meter.for_next_subtask(done.cpu_us)))
        });
        self.table.set_process(key, RankProcess { pid, started_at: Instant::now(), streams: ends.streams });
        if let Some(entry) = self.table.get_mut(key) {
            (entry.outputs, entry.direct_files) =
                (OutputFileIds::from_stdio(&ends), ends.direct_files.clone());
            (entry.cgroup, entry.meter) = inherited.unwrap_or_default();
        }
        drop(ends);
        self.on_attempt_event(ahead, AttemptEvent::Passed);
        Ok(AttemptEvent::Started)
    }

    /// Reports, once for each reason, why a process cannot be reused.
    fn report_reuse_obstacle(&mut self, obstacle: WorkerReuseObstacle) {
        if !self.persistent_workers.reported_obstacles.contains(&obstacle) {
            self.persistent_workers.reported_obstacles.push(obstacle);
            self.control.send_notice(format!(
                "dc_next() returns 0, and the next subtask gets a new process: {obstacle}"
            ));
        }
    }
}
