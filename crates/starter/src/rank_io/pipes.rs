//! The ranks' output pipes: read as they fill, split into lines, and framed for dcrun. A stream outlives its rank until
//! end of file, or until the timeout for other processes that hold it open.

use super::lines::LineSplitter;
use super::output_socket::OutputSocket;
use crate::table::StreamKey;
use crate::timers::{StarterTimer, StarterTimers};
use dc_host::process::syscalls::bytes_readable;
use dc_model::wire::{AttemptLaunch, LINE_BYTES_MAX, OutputFrame};
use dc_model::{Attempt, Rank, SubtaskId};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::pty::{grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::stat::Mode;
use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};
use nix::unistd::{pipe2, read};
use slotmap::{Key, KeyData, SlotMap};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

/// How long other processes may hold a rank's output stream open after the rank has ended.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const PIPE_READ_BYTES: usize = 64 << 10;
/// An upper bound on the bytes that Linux buffers in a pseudo-terminal, which cannot be asked how much it holds.
const TERMINAL_BYTES_MAX: usize = 256 << 10;
const EPOLL_EVENTS_MAX: usize = 64;

/// The stage in a stream's life, which decides how long it is still read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PipePhase {
    /// The process is prelaunched and may never exec: end of file is not reported yet.
    Held,
    /// Like `Held`, and end of file was reached.
    HeldAtEof,
    /// The rank is running.
    Open,
    /// The rank has ended: read until end of file, or until the timer fires.
    Draining,
    /// The timer has fired: only what was in the pipe when the rank ended is read.
    Flushing,
}

#[derive(Debug)]
struct OutputPipe {
    pipe: OwnedFd,
    subtask: SubtaskId,
    attempt: Attempt,
    rank: Rank,
    stderr: bool,
    lines: LineSplitter,
    phase: PipePhase,
    /// Bytes in the pipe when the rank ended, less what was read since.
    remaining_bytes: usize,
    is_terminal: bool,
    /// Whether a thread of this process writes the pipe. That closes it, so no timer has to.
    is_written_by_drain: bool,
    bytes_read: u64,
}

impl OutputPipe {
    /// Whether everything that the rank wrote before it ended is delivered.
    fn is_fully_delivered(&self) -> bool {
        let is_empty =
            || poll(&mut [PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(0);
        self.phase == PipePhase::Flushing && (self.remaining_bytes == 0 || self.is_terminal && is_empty())
    }
}

/// Opens a pseudo-terminal in raw mode, so that it changes no byte; returns its master and its slave.
fn open_raw_pty() -> nix::Result<(OwnedFd, OwnedFd)> {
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
pub struct OutputPipes {
    epoll: Epoll,
    streams: SlotMap<StreamKey, OutputPipe>,
    scratch: Box<[u8]>,
    /// Output is forwarded as it is read, not line by line.
    unbuffered: bool,
    has_output: bool,
}

impl OutputPipes {
    pub fn new() -> nix::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let scratch = vec![0; PIPE_READ_BYTES].into_boxed_slice();
        Ok(Self { epoll, streams: SlotMap::with_key(), scratch, unbuffered: false, has_output: false })
    }

    /// Forwards further output as it is read, not line by line.
    pub fn set_unbuffered(&mut self) {
        self.unbuffered = true;
    }

    /// Creates the pipe for a stream of an attempt; returns the rank's end and the stream's key.
    pub fn open(&mut self, launch: &AttemptLaunch, stderr: bool) -> nix::Result<(OwnedFd, StreamKey)> {
        let (ours, peer_end) = pipe2(OFlag::O_CLOEXEC)?;
        Ok((peer_end, self.add(ours, launch, stderr)?))
    }

    /// Creates a pseudo-terminal for standard output, so that C and Fortran flush each line. Falls back to a pipe if no
    /// terminal is free.
    pub fn open_terminal(&mut self, launch: &AttemptLaunch) -> nix::Result<(OwnedFd, StreamKey)> {
        let Ok((ours, peer_end)) = open_raw_pty() else { return self.open(launch, false) };
        let key = self.add(ours, launch, false)?;
        self.streams[key].is_terminal = true;
        Ok((peer_end, key))
    }

    /// Creates the pipe for standard output that a drain thread passes on.
    pub fn open_for_drain(&mut self, launch: &AttemptLaunch) -> nix::Result<(OwnedFd, StreamKey)> {
        let (peer_end, key) = self.open(launch, false)?;
        self.streams[key].is_written_by_drain = true;
        Ok((peer_end, key))
    }

    fn add(&mut self, pipe: OwnedFd, launch: &AttemptLaunch, stderr: bool) -> nix::Result<StreamKey> {
        // Only our end: the rank's end is a separate file description, and blocks as programs expect.
        fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let key = self.streams.insert(OutputPipe {
            pipe,
            subtask: launch.subtask,
            attempt: launch.attempt,
            rank: launch.rank,
            stderr,
            lines: LineSplitter::default(),
            phase: PipePhase::Open,
            remaining_bytes: 0,
            is_terminal: false,
            is_written_by_drain: false,
            bytes_read: 0,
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
        keys.into_iter().flatten().for_each(|key| drop(self.remove(key)));
    }

    /// Marks the streams of a prelaunched process. End of file is not reported before its exec, since another process
    /// may be created in its place.
    pub fn mark_prelaunched(&mut self, keys: [Option<StreamKey>; 2]) {
        for key in keys.into_iter().flatten() {
            if let Some(stream) = self.streams.get_mut(key) {
                stream.phase = PipePhase::Held;
            }
        }
    }

    /// Turns the streams of a prelaunched process that has called exec into ordinary ones.
    pub fn mark_executed(&mut self, keys: [Option<StreamKey>; 2], out: &mut OutputSocket) {
        for key in keys.into_iter().flatten() {
            let Some(stream) = self.streams.get_mut(key) else { continue };
            match stream.phase {
                PipePhase::Held => stream.phase = PipePhase::Open,
                PipePhase::HeldAtEof => self.close(key, out),
                PipePhase::Open | PipePhase::Draining | PipePhase::Flushing => {}
            }
        }
    }

    /// Handles end of file. For a prelaunched process it is not reported yet, and the pipe is no longer polled.
    fn on_eof(&mut self, key: StreamKey, out: &mut OutputSocket) {
        match self.streams.get_mut(key) {
            Some(stream) if matches!(stream.phase, PipePhase::Held | PipePhase::HeldAtEof) => {
                stream.phase = PipePhase::HeldAtEof;
                let _ = self.epoll.delete(&stream.pipe);
            }
            _ => self.close(key, out),
        }
    }

    /// Removes a stream, explicitly also from epoll: a prelaunched child still has a copy of the pipe, and epoll would
    /// keep reporting end of file.
    fn remove(&mut self, key: StreamKey) -> Option<OutputPipe> {
        let stream = self.streams.remove(key)?;
        let _ = self.epoll.delete(&stream.pipe);
        Some(stream)
    }

    /// An epoll descriptor that is readable when any rank's output pipe is.
    #[must_use]
    pub fn epoll(&self) -> &Epoll {
        &self.epoll
    }

    /// How much a stream has delivered; `None` once it has ended.
    #[must_use]
    pub fn bytes_read(&self, key: StreamKey) -> Option<u64> {
        Some(self.streams.get(key)?.bytes_read)
    }

    /// Whether any stream has ever delivered anything.
    #[must_use]
    pub fn has_output(&self) -> bool {
        self.has_output
    }

    /// Whether all streams have ended.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Reads each readable pipe once, until the output queue is full.
    pub fn on_readable(&mut self, out: &mut OutputSocket) {
        let mut events = [EpollEvent::empty(); EPOLL_EVENTS_MAX];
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
        timers: &mut StarterTimers,
    ) {
        self.mark_executed([Some(key), None], out);
        // End of file usually follows directly after the last output.
        for _ in 0..2 {
            if !out.is_full() {
                self.read(key, out);
            }
        }
        if let Some(stream) = self.streams.get_mut(key).filter(|stream| !stream.is_written_by_drain) {
            stream.phase = PipePhase::Draining;
            stream.remaining_bytes = if stream.is_terminal {
                TERMINAL_BYTES_MAX
            } else {
                bytes_readable(&stream.pipe).unwrap_or(0)
            };
            timers.set(now + DRAIN_TIMEOUT, StarterTimer::PipeDrainTimeout(key));
        }
    }

    /// Stops waiting for other processes that hold the pipe open: closes it once the remaining bytes are delivered.
    pub fn on_drain_timeout(&mut self, key: StreamKey, out: &mut OutputSocket) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        stream.phase = PipePhase::Flushing;
        if stream.is_fully_delivered() {
            self.close(key, out);
        }
    }

    /// Reads from a rank's output pipe and queues the bytes for sending. Reads only once, so that one rank cannot
    /// starve the others.
    fn read(&mut self, key: StreamKey, out: &mut OutputSocket) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        let room = match stream.phase {
            PipePhase::Flushing => stream.remaining_bytes.min(PIPE_READ_BYTES),
            PipePhase::Held | PipePhase::HeldAtEof | PipePhase::Open | PipePhase::Draining => PIPE_READ_BYTES,
        };
        let bytes = match read(&stream.pipe, &mut self.scratch[..room]) {
            Ok(0) => return self.on_eof(key, out),
            Ok(bytes) => bytes,
            Err(Errno::EAGAIN | Errno::EINTR) => return,
            Err(_) => return self.on_eof(key, out),
        };
        let OutputPipe { subtask, attempt, rank, stderr: is_stderr, .. } = *stream;
        let mut pass_on = |piece: &[u8]| {
            out.push(&OutputFrame {
                subtask,
                attempt,
                rank,
                is_stderr,
                is_last: false,
                bytes: piece.to_vec(),
            });
        };
        match self.unbuffered {
            true => self.scratch[..bytes].chunks(LINE_BYTES_MAX).for_each(pass_on),
            false => stream.lines.push(&self.scratch[..bytes], &mut pass_on),
        }
        stream.bytes_read += bytes as u64;
        self.has_output |= bytes > 0;
        stream.remaining_bytes = stream.remaining_bytes.saturating_sub(bytes);
        if stream.is_fully_delivered() {
            self.close(key, out);
        }
    }

    /// Closes a stream with exactly one final frame, which is empty if the last line was complete.
    fn close(&mut self, key: StreamKey, out: &mut OutputSocket) {
        let Some(mut stream) = self.remove(key) else { return };
        let bytes = stream.lines.finish();
        let OutputPipe { subtask, attempt, rank, stderr: is_stderr, .. } = stream;
        out.push(&OutputFrame { subtask, attempt, rank, is_stderr, is_last: true, bytes });
    }
}

#[cfg(test)]
#[path = "pipes_tests.rs"]
mod tests;
