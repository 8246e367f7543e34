//! Forwards dcrun's stdin to ranks. It is read only on demand, and buffered up to a limit so that a restarted attempt
//! gets it from the start. Above the limit, input that all ranks have consumed is dropped, and an attempt that needs it
//! again fails.
//!
//! From a pipe, ranks are sent a copy. Bytes that they do not read stay in the pipe for the next reader after dcrun.

use dc_host::process::syscalls::tee_pipe;
use dc_model::job::StdinSource;
use dc_model::wire::{INPUT_BYTES_MAX, InputContinuation, ToStarter};
use dc_model::{Attempt, SubtaskId};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::stat::{SFlag, fstat};
use nix::unistd::{getpgrp, isatty, pipe2, read, tcgetpgrp};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// While dcrun is in the background, how often it checks whether it may read its terminal again, in milliseconds.
const BACKGROUND_POLL_MS: u16 = 200;
/// The most bytes that one read removes from the stdin pipe.
const DISCARD_BYTES_MAX: u64 = 64 << 10;

/// A callback that the stdin thread calls with the result of each read. No bytes means end of input.
pub(crate) type StdinReadCallback = Arc<dyn Fn(io::Result<Vec<u8>>) + Send + Sync>;

/// A rank that reads forwarded stdin.
#[derive(Debug)]
struct StdinConsumer {
    attempt: Attempt,
    /// Stream offset up to which the rank has consumed or been sent input.
    offset: u64,
    /// How many more bytes the rank accepts.
    room: u32,
    /// Whether the rank was sent the end of input.
    ended: bool,
}

/// How dcrun's stdin has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StdinEnd {
    Eof,
    Failed,
}

/// Buffers dcrun's stdin and forwards it to ranks.
pub(crate) struct StdinForwarder {
    source: StdinSource,
    buffer_bytes_max: u64,
    pieces: VecDeque<(u64, Vec<u8>)>,
    /// Stream offsets of the start and the end of the buffered input.
    start_offset: u64,
    end_offset: u64,
    ended: Option<StdinEnd>,
    consumers: BTreeMap<SubtaskId, StdinConsumer>,
    read_requests: Option<Sender<usize>>,
    is_read_pending: bool,
    read_callback: StdinReadCallback,
    /// Whether the input stays in its pipe until a rank has read it.
    leaves_unread: bool,
    /// Offsets up to which ranks have read, and up to which the pipe was drained.
    read_offset: u64,
    drained_offset: u64,
}

impl StdinForwarder {
    /// Creates the forwarder, or returns `None` if stdin is not forwarded to any rank.
    #[must_use]
    pub(crate) fn new(
        source: &StdinSource,
        buffer_bytes_max: u64,
        read_callback: StdinReadCallback,
    ) -> Option<Self> {
        if !matches!(source, StdinSource::Relay { .. }) {
            return None;
        }
        Some(Self {
            source: source.clone(),
            buffer_bytes_max,
            pieces: VecDeque::new(),
            start_offset: 0,
            end_offset: 0,
            ended: None,
            consumers: BTreeMap::new(),
            read_requests: None,
            is_read_pending: false,
            read_callback,
            leaves_unread: false,
            read_offset: 0,
            drained_offset: 0,
        })
    }

    /// Makes the forwarder leave in a stdin pipe the bytes that no rank reads. The starter must then report how much
    /// its ranks have read when they end.
    #[must_use]
    pub(crate) fn leave_unread_in_pipe(self) -> Self {
        let kind = fstat(io::stdin()).map(|stat| SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT);
        Self { leaves_unread: kind == Ok(SFlag::S_IFIFO), ..self }
    }

    /// Removes from the pipe the bytes that ranks have read.
    pub(crate) fn drain_consumed(&mut self) {
        if self.leaves_unread {
            discard_from_stdin(self.read_offset.saturating_sub(self.drained_offset));
            self.drained_offset = self.drained_offset.max(self.read_offset);
        }
    }

    /// Whether the beginning of this subtask's stdin was dropped from the buffer, so that another attempt would get
    /// different input.
    #[must_use]
    pub(crate) fn is_input_lost_for(&self, subtask: SubtaskId) -> bool {
        self.start_offset > 0 && self.source.is_relayed_to(subtask)
    }

    /// The most bytes of stdin that are buffered.
    #[must_use]
    pub(crate) fn buffer_bytes_max(&self) -> u64 {
        self.buffer_bytes_max
    }

    pub(crate) fn on_input_request(&mut self, subtask: SubtaskId, attempt: Attempt, offset: u64, room: u32) {
        self.read_offset = self.read_offset.max(offset);
        let room = room.min(INPUT_BYTES_MAX);
        self.consumers.insert(subtask, StdinConsumer { attempt, offset, room, ended: false });
    }

    /// Forgets a rank that has ended; `None` forgets all ranks.
    pub(crate) fn on_rank_ended(&mut self, subtask: Option<SubtaskId>) {
        super::pty::restore_terminal();
        match subtask {
            Some(subtask) => drop(self.consumers.remove(&subtask)),
            None => self.consumers.clear(),
        }
    }

    /// Buffers the result of a read, where empty means end of input. Returns a message on error.
    pub(crate) fn on_read(&mut self, read: io::Result<Vec<u8>>) -> Option<String> {
        self.is_read_pending = false;
        match read {
            Ok(bytes) if bytes.is_empty() => self.ended = Some(StdinEnd::Eof),
            Ok(bytes) => {
                let start = self.end_offset;
                self.end_offset += bytes.len() as u64;
                self.pieces.push_back((start, bytes));
            }
            Err(error) => {
                self.ended = Some(StdinEnd::Failed);
                return Some(format!("cannot read standard input: {error}; ranks that read it fail"));
            }
        }
        None
    }

    /// Sends input to waiting ranks until `send` reports a full queue, and reads more once a rank has consumed
    /// everything. Returns whether the queue was full.
    pub(crate) fn send_to_waiting_ranks(&mut self, mut send: impl FnMut(&ToStarter) -> bool) -> bool {
        let mut wanted_bytes = None;
        let mut has_queue_room = true;
        for (subtask, consumer) in &mut self.consumers {
            while has_queue_room && consumer.room > 0 && !consumer.ended {
                let (subtask, attempt) = (*subtask, consumer.attempt);
                let at = consumer.offset;
                let message = |bytes, then| ToStarter::Input { subtask, attempt, at, bytes, then };
                let then = match self.ended {
                    _ if consumer.offset < self.start_offset => InputContinuation::Lost,
                    Some(StdinEnd::Eof) if consumer.offset >= self.end_offset => InputContinuation::End,
                    Some(StdinEnd::Failed) if consumer.offset >= self.end_offset => InputContinuation::Lost,
                    _ => InputContinuation::More,
                };
                if then != InputContinuation::More {
                    consumer.ended = true;
                    has_queue_room = send(&message(Vec::new(), then));
                    continue;
                }
                let next = self.pieces.partition_point(|(start, _)| *start <= consumer.offset).checked_sub(1);
                let piece = next.and_then(|i| self.pieces.get(i));
                let rest = piece.and_then(|(start, bytes)| bytes.get((consumer.offset - start) as usize..));
                let rest = rest.unwrap_or_default();
                if rest.is_empty() {
                    wanted_bytes = wanted_bytes.max(Some(consumer.room));
                    break;
                }
                let bytes = rest[..rest.len().min(consumer.room as usize)].to_vec();
                consumer.offset += bytes.len() as u64;
                // The rank reports its capacity again once it has consumed this.
                consumer.room = 0;
                has_queue_room = send(&message(bytes, InputContinuation::More));
            }
        }
        self.trim_buffer();
        if let (Some(room), false, None) = (wanted_bytes, self.is_read_pending, self.ended) {
            self.request_read(room);
        }
        !has_queue_room
    }

    /// Drops buffered stdin above the limit, but none that a rank is waiting for. Other ranks that are behind lose the
    /// dropped input.
    fn trim_buffer(&mut self) {
        let waits = |consumer: &&StdinConsumer| consumer.room > 0 && !consumer.ended;
        let held = self
            .consumers
            .values()
            .filter(waits)
            .map(|consumer| consumer.offset)
            .min()
            .unwrap_or(self.end_offset);
        while self.end_offset - self.start_offset > self.buffer_bytes_max || self.start_offset > 0 {
            let Some((start, bytes)) = self.pieces.front() else { break };
            let end = start + bytes.len() as u64;
            // After a first drop nobody can start over: the rest is kept only for ranks that still need it.
            let behind = self.consumers.values().map(|consumer| consumer.offset).min().unwrap_or(end);
            let beyond = self.end_offset - self.start_offset > self.buffer_bytes_max;
            if end > held || (!beyond && end > behind) {
                break;
            }
            self.start_offset = end;
            self.pieces.pop_front();
        }
    }

    fn request_read(&mut self, room: u32) {
        // All copied bytes have been read. They must leave the pipe before the next ones can be copied.
        self.drain_consumed();
        if self.read_requests.is_none() {
            let (sender, read_requests) = channel();
            let (read_callback, leaves_unread) = (Arc::clone(&self.read_callback), self.leaves_unread);
            let thread = std::thread::Builder::new().name("stdin".to_owned());
            if let Err(error) =
                thread.spawn(move || run_stdin_thread(&read_requests, leaves_unread, read_callback.as_ref()))
            {
                (self.read_callback)(Err(error));
            }
            self.read_requests = Some(sender);
        }
        self.is_read_pending = true;
        if let Some(read_requests) = &self.read_requests {
            // The thread ends only at the end of the input, which it reports.
            let _ = read_requests.send(room as usize);
        }
    }
}

/// The stdin thread: reads once for each request.
fn run_stdin_thread(
    read_requests: &Receiver<usize>,
    leaves_unread: bool,
    read_callback: &dyn Fn(io::Result<Vec<u8>>),
) {
    // Otherwise reading a terminal in the background would stop all of dcrun.
    let _ = SigSet::from_iter([Signal::SIGTTIN]).thread_block();
    let is_pty = super::pty::is_pty_enabled();
    for room in read_requests {
        let read = if is_pty {
            super::pty::next_input_frames(|| read_stdin_once(room))
        } else if leaves_unread {
            peek_stdin_pipe(room)
        } else {
            read_stdin_once(room)
        };
        let is_end = match &read {
            Ok(bytes) => bytes.is_empty(),
            Err(_) => true,
        };
        read_callback(read);
        if is_end {
            return;
        }
    }
}

/// Reads and discards `count` bytes of stdin that were already copied from the pipe. Does not wait if another process
/// has taken them.
fn discard_from_stdin(mut count: u64) {
    let stdin = io::stdin();
    let mut bytes = vec![0; count.min(DISCARD_BYTES_MAX) as usize];
    while count > 0 {
        let mut fds = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
        if !matches!(poll(&mut fds, PollTimeout::ZERO), Ok(1)) {
            return;
        }
        let room = bytes.len().min(usize::try_from(count).unwrap_or(usize::MAX));
        match read(&stdin, &mut bytes[..room]) {
            Ok(taken) if taken > 0 => count -= taken as u64,
            Err(Errno::EINTR) => {}
            _ => return,
        }
    }
}

/// Copies the pipe's content without consuming it. Returns no bytes at end of input.
fn peek_stdin_pipe(room: usize) -> io::Result<Vec<u8>> {
    let stdin = io::stdin();
    let (from, to) = pipe2(OFlag::O_CLOEXEC)?;
    loop {
        let mut fds = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
        // The copy below shows whether any data is ready.
        let _ = poll(&mut fds, PollTimeout::NONE);
        match tee_pipe(stdin.as_fd(), to.as_fd(), room) {
            Ok(count) => {
                let mut bytes = vec![0; count];
                drop(to);
                std::fs::File::from(from).read_exact(&mut bytes)?;
                return Ok(bytes);
            }
            Err(Errno::EINTR | Errno::EAGAIN) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

fn read_stdin_once(room: usize) -> io::Result<Vec<u8>> {
    let stdin = io::stdin();
    let is_terminal = isatty(&stdin).unwrap_or(false);
    let mut bytes = vec![0; room];
    loop {
        if is_terminal && tcgetpgrp(&stdin).is_ok_and(|group| group != getpgrp()) {
            // Typed input belongs to the terminal's foreground process.
            let _ = poll(&mut [], BACKGROUND_POLL_MS);
            continue;
        }
        // Checked again before each read: dcrun may be in the background by then.
        let timeout = if is_terminal { PollTimeout::from(BACKGROUND_POLL_MS) } else { PollTimeout::NONE };
        let mut fds = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
        match poll(&mut fds, timeout) {
            Ok(0) | Err(Errno::EINTR | Errno::EAGAIN) => continue,
            Ok(_) | Err(_) => {}
        }
        match read(&stdin, &mut bytes) {
            Ok(count) => {
                bytes.truncate(count);
                return Ok(bytes);
            }
            Err(Errno::EINTR | Errno::EAGAIN) => {}
            Err(Errno::EIO) if is_terminal => {
                // dcrun is in the background after all, or the terminal is gone: the latter ends the input.
                let gone = fds[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP));
                if gone || tcgetpgrp(&stdin).is_err() {
                    return Ok(Vec::new());
                }
                let _ = poll(&mut [], BACKGROUND_POLL_MS);
            }
            Err(errno) => return Err(errno.into()),
        }
    }
}

#[cfg(test)]
#[path = "input_tests.rs"]
mod tests;
