//! The ranks' output pipes: read as they fill, split into lines, and framed for dcrun. A stream outlives its rank until
//! end of file, or until the timeout for other processes that hold it open.

use super::lines::Lines;
use super::output::OutputSocket;
use super::timers::{Timer, Timers};
use dc_host::process::calls::bytes_readable;
use dc_model::wire::{LINE_BYTES_MAX, Launch, Output};
use dc_model::{Attempt, Rank, SubtaskId};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::pty::{grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::stat::Mode;
use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};
use nix::unistd::{pipe2, read};
use slotmap::{Key, KeyData, SlotMap, new_key_type};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

/// How long a stream may be held open by others after its rank has ended.
pub const DRAIN_MAX: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 64 << 10;
/// More than the kernel buffers for a terminal, which cannot be asked how much it holds.
const TERMINAL_BYTES_MAX: usize = 256 << 10;
const EVENTS_MAX: usize = 64;

new_key_type! {
    /// Identifies a stream; never reused.
    pub struct StreamKey;
}

/// The stage in a stream's life, which decides how long it is still read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The process is prelaunched and may never exec: end of file is not reported yet.
    Held,
    /// Like `Held`, and end of file was reached.
    HeldOver,
    /// The rank is running.
    Open,
    /// The rank has ended: read until end of file, or until the timer fires.
    Draining,
    /// The timer has fired: only what was in the pipe when the rank ended is read.
    Owed,
}

#[derive(Debug)]
struct Stream {
    pipe: OwnedFd,
    subtask: SubtaskId,
    attempt: Attempt,
    rank: Rank,
    stderr: bool,
    lines: Lines,
    phase: Phase,
    /// Bytes in the pipe when the rank ended, less what was read since.
    owed_bytes: usize,
    is_terminal: bool,
}

impl Stream {
    /// Whether everything that the rank wrote before it ended is delivered.
    fn is_settled(&self) -> bool {
        let is_empty =
            || poll(&mut [PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(0);
        self.phase == Phase::Owed && (self.owed_bytes == 0 || self.is_terminal && is_empty())
    }
}

/// The master and the slave of a pseudo-terminal that changes no byte.
fn raw_terminal() -> nix::Result<(OwnedFd, OwnedFd)> {
    let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
    let master = posix_openpt(flags)?;
    grantpt(&master).and_then(|()| unlockpt(&master))?;
    let slave = nix::fcntl::open(ptsname_r(&master)?.as_str(), flags, Mode::empty())?;
    let mut settings = tcgetattr(&slave)?;
    cfmakeraw(&mut settings);
    tcsetattr(&slave, SetArg::TCSANOW, &settings)?;
    Ok((master.into(), slave))
}

#[derive(Debug)]
pub struct Streams {
    epoll: Epoll,
    streams: SlotMap<StreamKey, Stream>,
    scratch: Box<[u8]>,
    /// Output is forwarded as it is read, not line by line.
    unbuffered: bool,
}

impl Streams {
    pub fn new() -> nix::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let scratch = vec![0; READ_BYTES].into_boxed_slice();
        Ok(Self { epoll, streams: SlotMap::with_key(), scratch, unbuffered: false })
    }

    /// Forwards further output as it is read, not line by line.
    pub fn pass_on_at_once(&mut self) {
        self.unbuffered = true;
    }

    /// Creates the pipe for a stream of an attempt; returns the rank's end and the stream's key.
    pub fn open(&mut self, launch: &Launch, stderr: bool) -> nix::Result<(OwnedFd, StreamKey)> {
        let (ours, theirs) = pipe2(OFlag::O_CLOEXEC)?;
        Ok((theirs, self.add(ours, launch, stderr)?))
    }

    /// Creates a pseudo-terminal for standard output, so that C and Fortran flush each line. Falls back to a pipe if no
    /// terminal is free.
    pub fn open_terminal(&mut self, launch: &Launch) -> nix::Result<(OwnedFd, StreamKey)> {
        let Ok((ours, theirs)) = raw_terminal() else { return self.open(launch, false) };
        let key = self.add(ours, launch, false)?;
        self.streams[key].is_terminal = true;
        Ok((theirs, key))
    }

    fn add(&mut self, pipe: OwnedFd, launch: &Launch, stderr: bool) -> nix::Result<StreamKey> {
        // Only our end: the rank's end is a separate file description, and blocks as programs expect.
        fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let key = self.streams.insert(Stream {
            pipe,
            subtask: launch.subtask,
            attempt: launch.attempt,
            rank: launch.rank,
            stderr,
            lines: Lines::default(),
            phase: Phase::Open,
            owed_bytes: 0,
            is_terminal: false,
        });
        let event = EpollEvent::new(EpollFlags::EPOLLIN, key.data().as_ffi());
        if let Err(errno) = self.epoll.add(&self.streams[key].pipe, event) {
            self.streams.remove(key);
            return Err(errno);
        }
        Ok(key)
    }

    /// Forgets streams of a rank that never ran.
    pub fn discard(&mut self, keys: [Option<StreamKey>; 2]) {
        keys.into_iter().flatten().for_each(|key| drop(self.take(key)));
    }

    /// Marks the streams of a prelaunched process. End of file is not reported before its exec, since another process
    /// may be created in its place.
    pub fn hold(&mut self, keys: [Option<StreamKey>; 2]) {
        for key in keys.into_iter().flatten() {
            if let Some(stream) = self.streams.get_mut(key) {
                stream.phase = Phase::Held;
            }
        }
    }

    /// Turns the streams of a prelaunched process that has called exec into ordinary ones.
    pub fn let_go(&mut self, keys: [Option<StreamKey>; 2], out: &mut OutputSocket) {
        for key in keys.into_iter().flatten() {
            let Some(stream) = self.streams.get_mut(key) else { continue };
            match stream.phase {
                Phase::Held => stream.phase = Phase::Open,
                Phase::HeldOver => self.close(key, out),
                Phase::Open | Phase::Draining | Phase::Owed => {}
            }
        }
    }

    /// Handles end of file. For a prelaunched process it is not reported yet, and the pipe is no longer polled.
    fn on_end(&mut self, key: StreamKey, out: &mut OutputSocket) {
        match self.streams.get_mut(key) {
            Some(stream) if matches!(stream.phase, Phase::Held | Phase::HeldOver) => {
                stream.phase = Phase::HeldOver;
                let _ = self.epoll.delete(&stream.pipe);
            }
            _ => self.close(key, out),
        }
    }

    /// Removes a stream, explicitly also from epoll: a prelaunched child still has a copy of the pipe, and epoll would
    /// keep reporting end of file.
    fn take(&mut self, key: StreamKey) -> Option<Stream> {
        let stream = self.streams.remove(key)?;
        let _ = self.epoll.delete(&stream.pipe);
        Some(stream)
    }

    /// The descriptor that is readable when a pipe is.
    #[must_use]
    pub fn epoll(&self) -> &Epoll {
        &self.epoll
    }

    /// Whether all streams have ended.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Reads each readable pipe once, until the output queue is full.
    pub fn on_readable(&mut self, out: &mut OutputSocket) {
        let mut events = [EpollEvent::empty(); EVENTS_MAX];
        let ready = self.epoll.wait(&mut events, EpollTimeout::ZERO).unwrap_or(0);
        for event in &events[..ready] {
            if out.is_full() {
                break;
            }
            self.read(StreamKey::from(KeyData::from_ffi(event.data())), out);
        }
    }

    /// Handles the rank's end: delivers what is in the pipe, and what follows within [`DRAIN_TIMEOUT`].
    pub fn on_rank_ended(
        &mut self,
        key: StreamKey,
        now: Instant,
        out: &mut OutputSocket,
        timers: &mut Timers,
    ) {
        self.let_go([Some(key), None], out);
        // End of file usually follows directly after the last output.
        for _ in 0..2 {
            if !out.is_full() {
                self.read(key, out);
            }
        }
        if let Some(stream) = self.streams.get_mut(key) {
            stream.phase = Phase::Draining;
            stream.owed_bytes = if stream.is_terminal {
                TERMINAL_BYTES_MAX
            } else {
                bytes_readable(&stream.pipe).unwrap_or(0)
            };
            timers.set(now + DRAIN_MAX, Timer::Drain(key));
        }
    }

    /// Stops waiting for other processes that hold the pipe open: closes it once the remaining bytes are delivered.
    pub fn on_drain_over(&mut self, key: StreamKey, out: &mut OutputSocket) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        stream.phase = Phase::Owed;
        if stream.is_settled() {
            self.close(key, out);
        }
    }

    /// Reads only once, so that one rank cannot starve the others.
    fn read(&mut self, key: StreamKey, out: &mut OutputSocket) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        let room = match stream.phase {
            Phase::Owed => stream.owed_bytes.min(READ_BYTES),
            Phase::Held | Phase::HeldOver | Phase::Open | Phase::Draining => READ_BYTES,
        };
        let bytes = match read(&stream.pipe, &mut self.scratch[..room]) {
            Ok(0) => return self.on_end(key, out),
            Ok(bytes) => bytes,
            Err(Errno::EAGAIN | Errno::EINTR) => return,
            Err(_) => return self.on_end(key, out),
        };
        let Stream { subtask, attempt, rank, stderr, .. } = *stream;
        let mut pass_on = |piece: &[u8]| {
            out.push(&Output { subtask, attempt, rank, stderr, last: false, bytes: piece.to_vec() });
        };
        match self.unbuffered {
            true => self.scratch[..bytes].chunks(LINE_BYTES_MAX).for_each(pass_on),
            false => stream.lines.push(&self.scratch[..bytes], &mut pass_on),
        }
        stream.owed_bytes = stream.owed_bytes.saturating_sub(bytes);
        if stream.is_settled() {
            self.close(key, out);
        }
    }

    /// Closes a stream with exactly one final frame, which is empty if the last line was complete.
    fn close(&mut self, key: StreamKey, out: &mut OutputSocket) {
        let Some(mut stream) = self.take(key) else { return };
        let bytes = stream.lines.finish();
        let Stream { subtask, attempt, rank, stderr, .. } = stream;
        out.push(&Output { subtask, attempt, rank, stderr, last: true, bytes });
    }
}

#[cfg(test)]
#[path = "streams_tests.rs"]
mod tests;
