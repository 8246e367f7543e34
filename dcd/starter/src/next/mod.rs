//! Persistent workers: a process that has finished its subtask calls `dc_next` and takes over the successor attempt. It
//! waits as part of the finished attempt, which keeps its rank slot and cores; if it is dismissed, that attempt ends
//! with the process, as usual. The messages are in `spool/src/kernel/next.rs`.

mod fit;

pub(super) use fit::Outputs;

use super::Starter;
use super::attempt::{Event, State};
use super::table::{AttemptKey, Process, Report};
use super::timers::Timer;
use dc_host::launch::Refused;
use dc_host::process::calls::own;
use dc_model::wire::{FromStarter, Launch, Usage};
use dc_model::{JobUuid, Outcome};
use dc_spool::kernel::next::{ANSWER_BYTES_MAX, Done, changes, socket_name};
use fit::Unfit;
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
use std::time::{Duration, Instant};

/// How long a process waits for the scheduler's answer, which a restart of a daemon may lose.
const WAIT_MAX: Duration = Duration::from_secs(5);
const EVENTS_MAX: usize = 64;
/// The listener's token in the epoll set; a connection's is its pid.
const LISTENER: u64 = 0;
const FLAGS: SockFlag = SockFlag::SOCK_CLOEXEC.union(SockFlag::SOCK_NONBLOCK);

/// A process that calls `dc_next`.
#[derive(Debug)]
struct Stayer {
    socket: OwnedFd,
    /// The worker's subtask-specific variables.
    variables: Vec<CString>,
    /// Set while the worker waits in `dc_next`: since when, and its resource usage.
    done: Option<(Instant, Done)>,
}

#[derive(Debug, Default)]
pub(super) struct Stayers {
    sockets: Option<(Epoll, OwnedFd)>,
    by_pid: HashMap<Pid, Stayer>,
    /// The reasons against reuse that were already reported to the user.
    told: Vec<Unfit>,
}

impl Stayers {
    /// Opens the socket for `dc_next`. If that fails, `dc_next` returns 0, and each subtask gets a new process.
    pub(super) fn listen(&mut self, job: JobUuid) {
        let open = || {
            let progress = format!("/proc/{}/fd/{}", std::process::id(), super::PROGRESS);
            let listener = socket(AddressFamily::Unix, SockType::SeqPacket, FLAGS, None)?;
            bind(listener.as_raw_fd(), &UnixAddr::new_abstract(&socket_name(job, progress.as_ref()))?)?;
            listen(&listener, Backlog::MAXCONN)?;
            let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
            epoll.add(&listener, EpollEvent::new(EpollFlags::EPOLLIN, LISTENER))?;
            nix::Result::Ok((epoll, listener))
        };
        self.sockets = open().ok();
    }

    /// A descriptor that is readable when a worker connects, asks for a subtask or exits.
    pub(super) fn bell(&self) -> Option<BorrowedFd<'_>> {
        self.sockets.as_ref().map(|(epoll, _)| epoll.0.as_fd())
    }

    pub(super) fn has(&self, pid: Pid) -> bool {
        self.by_pid.contains_key(&pid)
    }

    /// Shuts a connection down, so that `dc_next` returns 0. Closing is not enough: a prelaunched child may have a copy
    /// of the socket.
    pub(super) fn close(&mut self, pid: Pid) {
        if let (Some(stayer), Some((epoll, _))) = (self.by_pid.remove(&pid), &self.sockets) {
            let _ = epoll.delete(&stayer.socket);
            let _ = nix::sys::socket::shutdown(stayer.socket.as_raw_fd(), nix::sys::socket::Shutdown::Both);
        }
    }
}

impl Starter {
    pub(super) fn on_stayers_ready(&mut self) {
        let Some((epoll, _)) = &self.stayers.sockets else { return };
        let mut events = [EpollEvent::empty(); EVENTS_MAX];
        let ready = epoll.wait(&mut events, EpollTimeout::ZERO).unwrap_or(0);
        for event in &events[..ready] {
            match event.data() {
                LISTENER => self.accept_stayer(),
                pid => self.read_stayer(Pid::from_raw(pid as i32)),
            }
        }
    }

    fn accept_stayer(&mut self) {
        let Some((_, listener)) = &self.stayers.sockets else { return };
        let socket = match accept4(listener.as_raw_fd(), FLAGS) {
            Ok(fd) => own(fd),
            Err(Errno::EMFILE | Errno::ENFILE) => {
                // The listener would stay readable, and the loop would spin.
                self.stayers
                    .by_pid
                    .keys()
                    .copied()
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|pid| self.stayers.close(pid));
                self.stayers.sockets = None;
                return self.tell_unfit(Unfit::Descriptors);
            }
            Err(_) => return,
        };
        let peer = getsockopt(&socket, PeerCredentials).ok().filter(|peer| peer.uid() == geteuid().as_raw());
        // The ranks of a gang have all their subtasks from the start.
        let Some(peer) = peer.filter(|_| self.gang.is_none()) else { return };
        let pid = Pid::from_raw(peer.pid());
        let Some(key) = self.table.of_pid(pid) else { return self.tell_unfit(Unfit::Wrapper) };
        if let Some((job, hello)) = self.job.as_mut().zip(self.hello.as_ref()) {
            job.make_room_for_sockets(hello.ranks);
        }
        // The exec of a prelaunched process may not have been noticed yet.
        self.on_event(key, Event::Freed);
        self.look_at_executing();
        let (Ok(strings), Some((epoll, _))) = (self.strings_of(key), &self.stayers.sockets) else { return };
        if epoll
            .add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, pid.as_raw().unsigned_abs().into()))
            .is_ok()
        {
            self.stayers.close(pid);
            self.stayers.by_pid.insert(pid, Stayer { socket, variables: strings.variables, done: None });
        }
    }

    fn read_stayer(&mut self, pid: Pid) {
        let now = self.rank_clock();
        let Some(stayer) = self.stayers.by_pid.get_mut(&pid) else { return };
        let mut bytes = [0; Done::BYTES];
        let key = self
            .table
            .of_pid(pid)
            .filter(|key| self.table.get(*key).is_some_and(|it| it.state == State::Running));
        match (recv(stayer.socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT), key) {
            (Err(Errno::EAGAIN | Errno::EINTR), _) => {}
            (Ok(Done::BYTES), Some(key)) if stayer.done.is_none() => {
                stayer.done = Some((now, Done::decode(bytes)));
                self.on_asked(key);
            }
            _ => self.stayers.close(pid),
        }
    }

    /// Handles a worker that has finished its subtask and waits for the next.
    fn on_asked(&mut self, key: AttemptKey) {
        if let Some(unfit) = self.unfit_process(key) {
            self.tell_unfit(unfit);
            return self.dismiss(key);
        }
        let (Some(entry), Some(job)) = (self.table.get(key), &mut self.job) else { return };
        let Launch { subtask, attempt, rank, .. } = *entry.launch;
        // The next subtask overwrites the progress slot.
        if job.slots.as_ref().and_then(|slots| slots.read(rank)).is_some_and(|it| it.checkpoints > 0) {
            job.wake_keeper(self.lookups.way_back());
        }
        if !self.offer_follower(key) {
            self.control.tell(&FromStarter::Vacated { subtask, attempt, stays: true });
            self.timers.set(Instant::now() + WAIT_MAX, Timer::Unanswered(key));
        }
    }

    /// The pid of an attempt's process, if that waits in `dc_next`.
    fn waiting_pid(&self, key: AttemptKey) -> Option<Pid> {
        let pid = self.table.get(key).filter(|entry| entry.state == State::Running)?.process?.pid;
        self.stayers.by_pid.get(&pid)?.done.map(|_| pid)
    }

    /// Starts the successor if the attempt's process waits in `dc_next` and has one. Returns whether that is so.
    pub(super) fn offer_follower(&mut self, key: AttemptKey) -> bool {
        let follower = self.waiting_pid(key).and_then(|_| self.table.get(key)?.follower);
        let Some((follower, entry)) = follower.and_then(|key| Some((key, self.table.get(key)?))) else {
            return false;
        };
        if let (State::Held, Some(held)) = (entry.state, entry.process) {
            // The prelaunched process can have resumed only if the waiting process has died.
            if !self.launcher.try_revoke(held.pid) {
                return true;
            }
            self.revoke(follower);
            self.on_event(follower, Event::Unmade);
        }
        self.on_event(follower, Event::Freed);
        true
    }

    /// Makes `dc_next` return 0 in an attempt's process, now or at its next call.
    pub(super) fn dismiss(&mut self, key: AttemptKey) {
        let pid = self.table.get(key).and_then(|entry| Some(entry.process?.pid));
        pid.filter(|pid| self.table.of_pid(*pid) == Some(key))
            .into_iter()
            .for_each(|pid| self.stayers.close(pid));
    }

    /// Launches an attempt in its predecessor's process. Returns `None` if that process is gone.
    pub(super) fn launch_in_forerunner(&mut self, key: AttemptKey) -> Option<Event> {
        let ahead = self.table.get(key)?.forerunner?;
        self.table.get(ahead).filter(|entry| entry.follower == Some(key) && entry.state.holds_cores())?;
        let Some(pid) = self.waiting_pid(ahead) else { return Some(Event::Early) };
        let event = match self.unfit_follower(ahead, key) {
            // The one subtask that gets dcrun's own input is not worth a message.
            Some(Unfit::Input) if !self.has_input(ahead) => Event::Early,
            Some(unfit) => {
                self.tell_unfit(unfit);
                Event::Early
            }
            None => self.hand_over(pid, ahead, key).unwrap_or_else(|refused| self.note_refused(key, refused)),
        };
        self.dismiss(ahead);
        Some(event)
    }

    /// Sends a waiting process the variables and streams of the attempt `key`, and ends the attempt `ahead`.
    fn hand_over(&mut self, pid: Pid, ahead: AttemptKey, key: AttemptKey) -> Result<Event, Refused> {
        let variables = self.strings_of(key)?.variables;
        let Some(Stayer { variables: old, done: Some((asked, done)), .. }) = self.stayers.by_pid.get(&pid)
        else {
            return Ok(Event::Early);
        };
        let (answer, asked, done) = (changes(old, &variables), *asked, *done);
        if answer.len() > ANSWER_BYTES_MAX {
            return Ok(Event::Early);
        }
        let ends = self.connect(key)?;
        let Some(stayer) = self.stayers.by_pid.get_mut(&pid) else { return Ok(Event::Early) };
        let streams = [ends.stdout().as_raw_fd(), ends.stderr().as_raw_fd()];
        let (rights, flags) =
            ([ControlMessage::ScmRights(&streams)], MsgFlags::MSG_NOSIGNAL | MsgFlags::MSG_DONTWAIT);
        let sent = sendmsg::<()>(stayer.socket.as_raw_fd(), &[IoSlice::new(&answer)], &rights, flags, None);
        (stayer.variables, stayer.done) = (variables, None);
        if sent.is_err() {
            // The streams are already open, so the attempt must start too. It fails by the signal, and is retried.
            self.kill_group(ahead);
        }
        // Processes that the kernel has left running stay with it.
        self.pass_orphans(ahead, key);
        let group = self.table.get_mut(ahead).and_then(|entry| {
            let ran = asked.saturating_duration_since(entry.process?.since);
            let usage = Usage { cpu_us: done.cpu_us, peak_bytes: done.peak_bytes, ..Usage::default() };
            let ran_ns = u64::try_from(ran.as_nanos()).unwrap_or(u64::MAX);
            entry.report = Some(Report { ran_ns, usage, ..Report::bare(Outcome::Exited(0)) });
            entry.group.take()
        });
        self.table.set_process(key, Process { pid, since: Instant::now(), streams: ends.streams });
        if let Some(entry) = self.table.get_mut(key) {
            (entry.outputs, entry.own_files) = (Outputs::of(&ends), ends.own.clone());
            (entry.group, entry.cpu_before_us) = (group, done.cpu_us);
        }
        drop(ends);
        self.on_event(ahead, Event::Passed);
        Ok(Event::Started)
    }

    /// Reports, once for each reason, why a process cannot be reused.
    fn tell_unfit(&mut self, unfit: Unfit) {
        if !self.stayers.told.contains(&unfit) {
            self.stayers.told.push(unfit);
            self.control
                .notice(format!("dc_next() returns 0, and the next subtask gets a new process: {unfit}"));
        }
    }
}
