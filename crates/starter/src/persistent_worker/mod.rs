//! Persistent workers: a process that has finished its subtask calls `dc_next` and takes over the successor attempt. It
//! waits as part of the finished attempt, which keeps its rank slot and cores; if it is dismissed, that attempt ends
//! with the process, as usual. The messages are in `spool/src/kernel/next.rs`.

mod fit;

pub(super) use fit::{WorkerReuseObstacle, process_reuse_obstacle};

use crate::control::socket::ControlSocket;
use crate::job::StarterJob;
use crate::rank_io::setup::RankStdio;
use crate::table::meter::AttemptMeter;
use crate::table::output_ids::OutputFileIds;
use crate::table::signals::kill_process_group;
use crate::table::state_machine::AttemptState;
use crate::table::{AttemptEndReport, AttemptKey, AttemptTable, RankProcess};
use crate::timers::{StarterTimer, StarterTimers};
use dc_model::wire::{AttemptLaunch, AttemptUsage, FromStarter};
use dc_model::{JobUuid, Outcome};
use dc_spool::kernel::next::{
    NEXT_ANSWER_BYTES_MAX, SubtaskDoneMessage, encode_env_changes, next_subtask_socket_name,
};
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
    /// The environment variables that differ from one subtask of the worker to the next.
    variables: Vec<CString>,
    /// Set while the worker waits in `dc_next`: since when, and its resource usage.
    done: Option<(Instant, SubtaskDoneMessage)>,
}

/// A socket of the persistent workers that is readable.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadyWorkerSocket {
    Listener,
    Worker(Pid),
}

/// Whether an attempt can run in the process of its predecessor.
#[derive(Clone, Copy, Debug)]
pub(super) enum WorkerReuse {
    /// The predecessor's process is gone, or there is no predecessor.
    NoProcess,
    /// The predecessor's process does not wait in `dc_next`.
    Busy,
    /// The process of this predecessor waits, but cannot take the attempt.
    Unfit(AttemptKey),
    /// The process of this predecessor can take the attempt.
    Fit(AttemptKey),
}

/// The answer to a worker's call of `dc_next`, before it is sent.
#[derive(Debug)]
pub(super) struct WorkerHandover {
    pid: Pid,
    /// The attempt that the worker has finished, and the one that it takes over.
    from: AttemptKey,
    to: AttemptKey,
    variables: Vec<CString>,
    /// The changes to the worker's environment, encoded.
    answer: Vec<u8>,
    requested_at: Instant,
    done: SubtaskDoneMessage,
}

impl WorkerHandover {
    /// Ends the finished attempt, and gives its process and control group to the next one.
    pub(super) fn move_process(self, stdio: RankStdio, table: &mut AttemptTable) {
        let mut cgroup = None;
        let mut meter = AttemptMeter::default();
        if let Some(entry) = table.get_mut(self.from)
            && let Some(process) = entry.process
        {
            let ran = self.requested_at.saturating_duration_since(process.started_at);
            let SubtaskDoneMessage { cpu_us, peak_bytes, .. } = self.done;
            entry.report = Some(AttemptEndReport {
                ran_ns: u64::try_from(ran.as_nanos()).unwrap_or(u64::MAX),
                usage: AttemptUsage { cpu_us, peak_bytes, ..AttemptUsage::default() },
                ..AttemptEndReport::from_outcome(Outcome::Exited(0))
            });
            cgroup = entry.cgroup.take();
            meter = entry.meter.for_next_subtask(cpu_us);
        }
        table.set_process(
            self.to,
            RankProcess { pid: self.pid, started_at: Instant::now(), streams: stdio.streams },
        );
        if let Some(entry) = table.get_mut(self.to) {
            entry.outputs = OutputFileIds::from_fds(stdio.stdout(), stdio.stderr());
            entry.direct_files = stdio.direct_files;
            entry.cgroup = cgroup;
            entry.meter = meter;
        }
    }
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
    fn close(&mut self, pid: Pid) {
        if let (Some(worker), Some((epoll, _))) = (self.by_pid.remove(&pid), &self.sockets) {
            let _ = epoll.delete(&worker.socket);
            let _ = nix::sys::socket::shutdown(worker.socket.as_raw_fd(), nix::sys::socket::Shutdown::Both);
        }
    }

    /// Makes `dc_next` return 0 in an attempt's process, now or at its next call.
    pub(super) fn dismiss(&mut self, table: &AttemptTable, key: AttemptKey) {
        if let Some(pid) = table.unreaped_pid(key) {
            self.close(pid);
        }
    }

    pub(super) fn ready_sockets(&self) -> impl Iterator<Item = ReadyWorkerSocket> + use<> {
        let mut events = [EpollEvent::empty(); EPOLL_EVENTS_MAX];
        let ready = match &self.sockets {
            Some((epoll, _)) => epoll.wait(&mut events, EpollTimeout::ZERO).unwrap_or(0),
            None => 0,
        };
        events.into_iter().take(ready).map(|event| match event.data() {
            LISTENER_TOKEN => ReadyWorkerSocket::Listener,
            pid => ReadyWorkerSocket::Worker(Pid::from_raw(pid as i32)),
        })
    }

    /// Accepts the connection of a process of the job's user.
    pub(super) fn accept(&mut self, control: &mut ControlSocket) -> Option<(Pid, OwnedFd)> {
        let (_, listener) = self.sockets.as_ref()?;
        let socket = match accept4(listener, SOCKET_FLAGS) {
            Ok(socket) => socket,
            Err(Errno::EMFILE | Errno::ENFILE) => {
                // The listener would stay readable, and the loop would spin.
                let pids: Vec<Pid> = self.by_pid.keys().copied().collect();
                for pid in pids {
                    self.close(pid);
                }
                self.sockets = None;
                self.report_obstacle(WorkerReuseObstacle::Descriptors, control);
                return None;
            }
            Err(_) => return None,
        };
        let peer = getsockopt(&socket, PeerCredentials).ok()?;
        if peer.uid() != geteuid().as_raw() {
            return None;
        }
        Some((Pid::from_raw(peer.pid()), socket))
    }

    /// Adds a rank that has connected; `variables` are those of its subtask.
    pub(super) fn add(&mut self, pid: Pid, socket: OwnedFd, variables: Vec<CString>) {
        let Some((epoll, _)) = &self.sockets else { return };
        let token = pid.as_raw().unsigned_abs().into();
        if epoll.add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, token)).is_ok() {
            self.close(pid);
            self.by_pid.insert(pid, PersistentWorker { socket, variables, done: None });
        }
    }

    /// Reads from a worker. Returns its attempt if it has finished that, and waits for the next.
    pub(super) fn read_request(&mut self, pid: Pid, table: &AttemptTable) -> Option<AttemptKey> {
        let now = table.rank_clock();
        let worker = self.by_pid.get_mut(&pid)?;
        let mut bytes = [0; SubtaskDoneMessage::BYTES];
        let running = table.find_by_pid(pid).filter(|key| table.state(*key) == AttemptState::Running);
        match recv(worker.socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
            Err(Errno::EAGAIN | Errno::EINTR) => None,
            Ok(SubtaskDoneMessage::BYTES) if running.is_some() && worker.done.is_none() => {
                worker.done = Some((now, SubtaskDoneMessage::decode(bytes)));
                running
            }
            _ => {
                self.close(pid);
                None
            }
        }
    }

    /// The pid of an attempt's process, if that waits in `dc_next`.
    pub(super) fn waiting_pid(&self, table: &AttemptTable, key: AttemptKey) -> Option<Pid> {
        let pid = table.get(key).filter(|entry| entry.state == AttemptState::Running)?.process?.pid;
        self.by_pid.get(&pid)?.done.map(|_| pid)
    }

    /// Decides whether an attempt runs in its predecessor's process, and tells the user why not.
    pub(super) fn check_reuse(
        &mut self,
        key: AttemptKey,
        job: &StarterJob,
        table: &AttemptTable,
        control: &mut ControlSocket,
    ) -> WorkerReuse {
        let Some(entry) = table.get(key) else { return WorkerReuse::NoProcess };
        let Some(ahead) = entry.predecessor.filter(|ahead| table.waits_for(key, *ahead)) else {
            return WorkerReuse::NoProcess;
        };
        let Some(predecessor) = table.get(ahead) else { return WorkerReuse::NoProcess };
        if self.waiting_pid(table, ahead).is_none() {
            return WorkerReuse::Busy;
        }
        match fit::successor_reuse_obstacle(&predecessor.launch, &entry.launch, job) {
            None => return WorkerReuse::Fit(ahead),
            // The one subtask that gets dcrun's own input is not worth a message.
            Some(WorkerReuseObstacle::Input) if !fit::has_input(&predecessor.launch, job) => {}
            Some(obstacle) => self.report_obstacle(obstacle, control),
        }
        WorkerReuse::Unfit(ahead)
    }

    /// Prepares to hand the attempt `to`, which has these variables, to the waiting process of `from`. Returns `None`
    /// if they do not fit into the answer.
    pub(super) fn prepare_handover(
        &self,
        from: AttemptKey,
        to: AttemptKey,
        variables: Vec<CString>,
        table: &AttemptTable,
    ) -> Option<WorkerHandover> {
        let pid = table.process(from)?.pid;
        let worker = self.by_pid.get(&pid)?;
        let (requested_at, done) = worker.done?;
        let answer = encode_env_changes(&worker.variables, &variables);
        if answer.len() > NEXT_ANSWER_BYTES_MAX {
            return None;
        }
        Some(WorkerHandover { pid, from, to, variables, answer, requested_at, done })
    }

    /// Sends a waiting process the variables and streams of its next attempt.
    pub(super) fn send_handover(
        &mut self,
        handover: &mut WorkerHandover,
        stdio: &RankStdio,
        table: &AttemptTable,
    ) {
        let Some(worker) = self.by_pid.get_mut(&handover.pid) else { return };
        let streams = [stdio.stdout().as_raw_fd(), stdio.stderr().as_raw_fd()];
        let rights = [ControlMessage::ScmRights(&streams)];
        let flags = MsgFlags::MSG_NOSIGNAL | MsgFlags::MSG_DONTWAIT;
        let sent =
            sendmsg::<()>(worker.socket.as_raw_fd(), &[IoSlice::new(&handover.answer)], &rights, flags, None);
        worker.variables = std::mem::take(&mut handover.variables);
        worker.done = None;
        if sent.is_err() {
            // The streams are already open, so the attempt must start too. It fails by the signal, and is retried.
            kill_process_group(table, handover.from);
        }
    }

    /// Reports, once for each reason, why a process cannot be reused.
    pub(super) fn report_obstacle(&mut self, obstacle: WorkerReuseObstacle, control: &mut ControlSocket) {
        if !self.reported_obstacles.contains(&obstacle) {
            self.reported_obstacles.push(obstacle);
            control.send_notice(format!(
                "dc_next() returns 0, and the next subtask gets a new process: {obstacle}"
            ));
        }
    }
}

/// Asks the scheduler for a successor of an attempt whose process waits in `dc_next`.
pub(super) fn request_successor(
    table: &AttemptTable,
    key: AttemptKey,
    control: &mut ControlSocket,
    timers: &mut StarterTimers,
) {
    let Some(entry) = table.get(key) else { return };
    let AttemptLaunch { subtask, attempt, .. } = *entry.launch;
    control.send(&FromStarter::Vacated { subtask, attempt, is_persistent: true });
    timers.set(Instant::now() + NEXT_SUBTASK_TIMEOUT, StarterTimer::WorkerWaitTimeout(key));
}
