//! The node dispatcher's handles of one rank: the supervisor's connection, and the pipes of its worker.

use super::idle::{self, WorkerActivity};
use super::{
    ADD_SUPERVISOR_COMMAND, KILL_WORKER_COMMAND, RANK_STOPPED_REPORT, RELEASE_RANK_COMMAND,
    START_WORKER_COMMAND, WORKER_SIGNALLED_FLAG,
};
use dc_host::process::syscalls::bytes_readable;
use dc_items::frame::ItemByteQueue;
use dc_items::node_dispatcher::{DrainPollSchedule, ItemWorkerExit, ItemWorkerOrder, WorkerRankOutcome};
use dc_model::exit;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags};
use nix::sys::signal::Signal;
use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, UnixAddr, sendmsg, socketpair,
};
use nix::unistd::{Pid, pipe2, read, write};
use std::ffi::OsString;
use std::io::{IoSlice, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

/// How long a worker may sleep without answering before it is offered another item, in nanoseconds.
const WORKER_SLEEP_NS_MAX: u64 = 10_000_000_000;

#[derive(Debug)]
pub(super) struct WorkerSlot {
    supervisor: UnixStream,
    pid: Pid,
    pipes: Option<WorkerPipes>,
    /// The count of the kills at the rank's memory limit, if it has one.
    oom_kills_file: Option<PathBuf>,
    pub last_checked_ns: u64,
}

#[derive(Debug)]
struct WorkerPipes {
    /// The write end of the worker's stdin; `None` once closed.
    input: Option<OwnedFd>,
    /// The worker's end of its stdin, kept to count unread bytes.
    peer_end: OwnedFd,
    unwritten: ItemByteQueue,
    should_close_input: bool,
    /// The read end of the worker's stdout; `None` after end of file.
    output: Option<OwnedFd>,
    /// When the worker was last offered an item while it slept.
    offered_ns: Option<u64>,
    /// Whether the worker once took an item at once while it slept, so that sleeping does not mean that it is busy.
    always_sleeps: bool,
    oom_kills_at_start: Option<u64>,
}

impl WorkerSlot {
    pub fn new(supervisor: UnixStream, pid: Pid) -> Self {
        Self { supervisor, pid, pipes: None, oom_kills_file: None, last_checked_ns: 0 }
    }

    /// The poll requests for the supervisor's connection, the worker's output and its input, where needed.
    pub fn interest(&self) -> [Option<PollFd<'_>>; 3] {
        let output = self.pipes.as_ref().and_then(|pipes| pipes.output.as_ref());
        let input = self.pipes.as_ref().filter(|pipes| !pipes.unwritten.front().is_empty());
        [
            Some(PollFd::new(self.supervisor.as_fd(), PollFlags::POLLIN)),
            output.map(|fd| PollFd::new(fd.as_fd(), PollFlags::POLLIN)),
            input
                .and_then(|pipes| pipes.input.as_ref())
                .map(|fd| PollFd::new(fd.as_fd(), PollFlags::POLLOUT)),
        ]
    }

    /// Reads the next u32 that the supervisor has sent (a worker's exit), once its connection is
    /// readable; `None` if the supervisor is gone.
    pub fn read_report(&mut self) -> Option<u32> {
        let mut number = [0; 4];
        self.supervisor.read_exact(&mut number).ok().map(|()| u32::from_le_bytes(number))
    }

    /// Reads what a supervisor sends first, and returns its subtask.
    pub fn read_greeting(&mut self) -> Option<u32> {
        let subtask = self.read_report()?;
        let mut path = vec![0; self.read_report()?.min(nix::libc::PATH_MAX as u32) as usize];
        self.supervisor.read_exact(&mut path).ok()?;
        self.oom_kills_file = (!path.is_empty()).then(|| OsString::from_vec(path).into());
        Some(subtask)
    }

    fn oom_kills(&self) -> Option<u64> {
        dc_sys::oom::read_oom_kill_count(self.oom_kills_file.as_ref()?)
    }

    fn has_lost_process(&self) -> bool {
        self.pipes.as_ref().is_some_and(|pipes| self.oom_kills() > pipes.oom_kills_at_start)
    }

    pub fn apply_command(&mut self, order: ItemWorkerOrder) -> nix::Result<()> {
        match (order, &mut self.pipes) {
            (ItemWorkerOrder::Start, _) => self.start_worker()?,
            (ItemWorkerOrder::Release, _) => self.send_command(RELEASE_RANK_COMMAND, &[])?,
            (ItemWorkerOrder::Kill, Some(_)) => self.send_command(KILL_WORKER_COMMAND, &[])?,
            (ItemWorkerOrder::Items(run), Some(pipes)) => pipes.unwritten.push(run.bytes()),
            (ItemWorkerOrder::Note(bytes), Some(pipes)) => pipes.unwritten.push(&bytes),
            (ItemWorkerOrder::Close, Some(pipes)) => pipes.should_close_input = true,
            (ItemWorkerOrder::AddExtra(_), _) | (_, None) => {}
        }
        Ok(())
    }

    /// Returns the slot of a new supervisor in the same rank.
    pub fn add_supervisor(&self) -> nix::Result<Self> {
        let (own, theirs) = socketpair(AddressFamily::Unix, SockType::Stream, None, SockFlag::SOCK_CLOEXEC)?;
        self.send_command(ADD_SUPERVISOR_COMMAND, &[theirs.as_raw_fd()])?;
        Ok(Self { oom_kills_file: self.oom_kills_file.clone(), ..Self::new(own.into(), self.pid) })
    }

    fn start_worker(&mut self) -> nix::Result<()> {
        let ((peer_end, input), (output, their_output)) =
            (pipe2(OFlag::O_CLOEXEC)?, pipe2(OFlag::O_CLOEXEC)?);
        fcntl(&input, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        fcntl(&output, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let oom_kills_at_start = self.oom_kills();
        self.send_command(START_WORKER_COMMAND, &[peer_end.as_raw_fd(), their_output.as_raw_fd()])?;
        self.pipes = Some(WorkerPipes {
            input: Some(input),
            peer_end,
            unwritten: ItemByteQueue::default(),
            should_close_input: false,
            output: Some(output),
            offered_ns: None,
            always_sleeps: false,
            oom_kills_at_start,
        });
        Ok(())
    }

    fn send_command(&self, word: u8, fds: &[RawFd]) -> nix::Result<()> {
        let rights = [ControlMessage::ScmRights(fds)];
        let flags = MsgFlags::MSG_NOSIGNAL;
        let rights = if fds.is_empty() { &[][..] } else { &rights };
        match sendmsg::<UnixAddr>(self.supervisor.as_raw_fd(), &[IoSlice::new(&[word])], rights, flags, None)
        {
            // A closed connection is noticed by the next read.
            Ok(_) | Err(Errno::EPIPE | Errno::ECONNRESET) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// Writes as much as the worker's stdin accepts.
    pub fn write(&mut self) {
        let Some(WorkerPipes { input, unwritten, should_close_input, .. }) = &mut self.pipes else { return };
        if let Some(fd) = input.as_ref().filter(|_| !unwritten.front().is_empty()) {
            // The pipe always has a reader, so it can only be full.
            unwritten.take(write(fd, unwritten.front()).unwrap_or(0));
        }
        input.take_if(|_| *should_close_input && unwritten.front().is_empty());
    }

    /// Reads the worker's output once. A worker whose rank has lost a process at its memory limit may go on with what that
    /// has left undone, so it is killed instead.
    pub fn read<'a>(&mut self, scratch: &'a mut [u8]) -> Option<&'a [u8]> {
        match read(self.pipes.as_ref()?.output.as_ref()?, scratch) {
            Ok(1..) if self.has_lost_process() => drop(self.send_command(KILL_WORKER_COMMAND, &[])),
            Ok(count @ 1..) => return Some(&scratch[..count]),
            Err(Errno::EAGAIN | Errno::EINTR) => {}
            _ => self.pipes.as_mut()?.output = None,
        }
        None
    }

    /// The number of unread bytes in the worker's output pipe.
    pub fn readable_bytes(&self) -> usize {
        let output = self.pipes.as_ref().and_then(|pipes| pipes.output.as_ref());
        output.and_then(|fd| bytes_readable(fd).ok()).unwrap_or(0)
    }

    fn unread_bytes(&self) -> usize {
        let unread = |pipes: &WorkerPipes| {
            pipes.unwritten.front().len() + bytes_readable(&pipes.peer_end).unwrap_or(0)
        };
        match self.pipes.as_ref() {
            Some(pipes) => unread(pipes),
            None => 0,
        }
    }

    /// Closes the pipes of a worker that has ended, and returns how it ended. `report` is the exit report of its
    /// supervisor, `None` if that is gone too.
    pub fn close_ended_worker(&mut self, report: Option<u32>) -> Option<ItemWorkerExit> {
        let unread_bytes = self.unread_bytes() as u64;
        let is_out_of_memory = self.has_lost_process();
        self.pipes.take()?;
        let (rank, is_signal, code) = match report {
            None => (WorkerRankOutcome::Killed, true, Signal::SIGKILL as u8),
            Some(RANK_STOPPED_REPORT) => (WorkerRankOutcome::Stopped, true, Signal::SIGTERM as u8),
            Some(_) if is_out_of_memory => (WorkerRankOutcome::Alive, true, Signal::SIGKILL as u8),
            Some(report) => (WorkerRankOutcome::Alive, report >= WORKER_SIGNALLED_FLAG, report as u8),
        };
        let text = match Signal::try_from(i32::from(code)) {
            _ if rank == WorkerRankOutcome::Killed => "killed with its rank".to_owned(),
            _ if rank == WorkerRankOutcome::Stopped => "stopped with its rank".to_owned(),
            _ if is_out_of_memory => "killed by SIGKILL: out of memory".to_owned(),
            _ if !is_signal => format!("exit status {code}"),
            Ok(signal) => format!("killed by {signal}"),
            Err(_) => format!("killed by signal {code}"),
        };
        let status = if is_signal { exit::SIGNAL_BASE.saturating_add(code) } else { code };
        Some(ItemWorkerExit { status, is_signal, rank, text, unread_bytes })
    }

    /// Whether the worker has read all its input and waits for more items.
    pub fn is_drained(&mut self, watch: DrainPollSchedule, now_ns: u64) -> bool {
        self.last_checked_ns = now_ns;
        if self.unread_bytes() > 0 {
            self.pipes.iter_mut().for_each(|pipes| pipes.offered_ns = None);
            return false;
        }
        let Some(pipes) = self.pipes.as_mut().filter(|_| !watch.is_eager) else { return true };
        let is_idle = match idle::descendant_activity(self.pid) {
            WorkerActivity::Busy => false,
            WorkerActivity::Idle => true,
            WorkerActivity::Sleeping => {
                pipes.always_sleeps |= pipes.offered_ns == Some(watch.since_ns);
                pipes.offered_ns =
                    if now_ns - watch.since_ns > WORKER_SLEEP_NS_MAX { Some(now_ns) } else { None };
                pipes.always_sleeps || pipes.offered_ns.is_some()
            }
        };
        // The worker may have answered since its output was read.
        is_idle && self.readable_bytes() == 0
    }
}
