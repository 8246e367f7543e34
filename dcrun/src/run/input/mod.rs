//! Forwards dcrun's stdin to ranks. It is read only on demand, and buffered up to a limit so that a restarted attempt
//! gets it from the start. Above the limit, input that all ranks have consumed is dropped, and an attempt that needs it
//! again fails.
//!
//! From a pipe, ranks are sent a copy. Bytes that they do not read stay in the pipe for the next reader after dcrun.

use dc_host::process::calls::copy_pipe;
use dc_model::job::Source;
use dc_model::wire::{INPUT_BYTES_MAX, InputThen, ToStarter};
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

/// How often a terminal is checked while dcrun is in the background.
const AWAY_MS: u16 = 200;
/// How much is removed from a pipe by one call.
const DISCARD_BYTES_MAX: u64 = 64 << 10;

/// Called from the stdin thread with each read; empty at end of input.
pub type Told = Arc<dyn Fn(io::Result<Vec<u8>>) + Send + Sync>;

/// A rank that reads forwarded stdin.
#[derive(Debug)]
struct Taker {
    attempt: Attempt,
    /// Stream offset up to which the rank has consumed or been sent input.
    at: u64,
    /// How many more bytes the rank accepts.
    room: u32,
    /// Whether the rank was sent the end of input.
    ended: bool,
}

/// How the input has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ended {
    End,
    Failed,
}

/// Buffers dcrun's stdin and forwards it to ranks.
pub struct Input {
    source: Source,
    kept_bytes_max: u64,
    pieces: VecDeque<(u64, Vec<u8>)>,
    /// Stream offsets of the start and the end of the buffered input.
    from: u64,
    to: u64,
    ended: Option<Ended>,
    takers: BTreeMap<SubtaskId, Taker>,
    asks: Option<Sender<usize>>,
    asked: bool,
    told: Told,
    /// Whether the input stays in its pipe until a rank has read it.
    is_left: bool,
    /// Offsets up to which ranks have read, and up to which the pipe was drained.
    read: u64,
    emptied: u64,
}

impl Input {
    /// Returns `None` if stdin is not forwarded to any rank.
    #[must_use]
    pub fn new(source: &Source, kept_bytes_max: u64, told: Told) -> Option<Self> {
        matches!(source, Source::Relay { .. }).then(|| Self {
            source: source.clone(),
            kept_bytes_max,
            pieces: VecDeque::new(),
            from: 0,
            to: 0,
            ended: None,
            takers: BTreeMap::new(),
            asks: None,
            asked: false,
            told,
            is_left: false,
            read: 0,
            emptied: 0,
        })
    }

    /// Leaves unread bytes in a stdin pipe. The starter must report how much its ranks have read when they end.
    #[must_use]
    pub fn leaving_rest(self) -> Self {
        let kind = fstat(io::stdin()).map(|stat| SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT);
        Self { is_left: kind == Ok(SFlag::S_IFIFO), ..self }
    }

    /// Removes from the pipe the bytes that ranks have read.
    pub fn empty(&mut self) {
        if self.is_left {
            discard(self.read.saturating_sub(self.emptied));
            self.emptied = self.emptied.max(self.read);
        }
    }

    /// Whether the beginning of this subtask's input is dropped: another attempt would get different input.
    #[must_use]
    pub fn is_lost_for(&self, subtask: SubtaskId) -> bool {
        self.from > 0 && self.source.relays(subtask)
    }

    /// Limit on buffered input.
    #[must_use]
    pub fn kept_bytes_max(&self) -> u64 {
        self.kept_bytes_max
    }

    pub fn on_want(&mut self, subtask: SubtaskId, attempt: Attempt, at: u64, room: u32) {
        self.read = self.read.max(at);
        let room = room.min(INPUT_BYTES_MAX);
        self.takers.insert(subtask, Taker { attempt, at, room, ended: false });
    }

    /// Forgets a rank that has ended; `None` forgets all ranks.
    pub fn on_ended(&mut self, subtask: Option<SubtaskId>) {
        super::pty::restore();
        match subtask {
            Some(subtask) => drop(self.takers.remove(&subtask)),
            None => self.takers.clear(),
        }
    }

    /// Buffers the result of a read, where empty means end of input. Returns a message on error.
    pub fn on_read(&mut self, read: io::Result<Vec<u8>>) -> Option<String> {
        self.asked = false;
        match read {
            Ok(bytes) if bytes.is_empty() => self.ended = Some(Ended::End),
            Ok(bytes) => {
                let start = self.to;
                self.to += bytes.len() as u64;
                self.pieces.push_back((start, bytes));
            }
            Err(error) => {
                self.ended = Some(Ended::Failed);
                return Some(format!("cannot read standard input: {error}; ranks that read it fail"));
            }
        }
        None
    }

    /// Sends input to waiting ranks until `send` reports a full queue, and reads more once a rank has consumed
    /// everything. Returns whether the queue was full.
    pub fn serve(&mut self, mut send: impl FnMut(&ToStarter) -> bool) -> bool {
        let mut hungry = None;
        let mut goes = true;
        for (subtask, taker) in &mut self.takers {
            while goes && taker.room > 0 && !taker.ended {
                let (subtask, attempt) = (*subtask, taker.attempt);
                let at = taker.at;
                let message = |bytes, then| ToStarter::Input { subtask, attempt, at, bytes, then };
                let then = match self.ended {
                    _ if taker.at < self.from => InputThen::Lost,
                    Some(Ended::End) if taker.at >= self.to => InputThen::End,
                    Some(Ended::Failed) if taker.at >= self.to => InputThen::Lost,
                    _ => InputThen::More,
                };
                if then != InputThen::More {
                    taker.ended = true;
                    goes = send(&message(Vec::new(), then));
                    continue;
                }
                let next = self.pieces.partition_point(|(start, _)| *start <= taker.at).checked_sub(1);
                let piece = next.and_then(|i| self.pieces.get(i));
                let rest = piece.and_then(|(start, bytes)| bytes.get((taker.at - start) as usize..));
                let rest = rest.unwrap_or_default();
                if rest.is_empty() {
                    hungry = hungry.max(Some(taker.room));
                    break;
                }
                let bytes = rest[..rest.len().min(taker.room as usize)].to_vec();
                taker.at += bytes.len() as u64;
                // The rank reports its capacity again once it has consumed this.
                taker.room = 0;
                goes = send(&message(bytes, InputThen::More));
            }
        }
        self.trim();
        if let (Some(room), false, None) = (hungry, self.asked, self.ended) {
            self.ask(room);
        }
        !goes
    }

    /// Drops input above the limit, but none that a rank waits for. Other ranks that are behind lose it.
    fn trim(&mut self) {
        let waits = |taker: &&Taker| taker.room > 0 && !taker.ended;
        let held = self.takers.values().filter(waits).map(|taker| taker.at).min().unwrap_or(self.to);
        while self.to - self.from > self.kept_bytes_max || self.from > 0 {
            let Some((start, bytes)) = self.pieces.front() else { break };
            let end = start + bytes.len() as u64;
            // After a first drop nobody can start over: the rest is kept only for ranks that still need it.
            let behind = self.takers.values().map(|taker| taker.at).min().unwrap_or(end);
            let beyond = self.to - self.from > self.kept_bytes_max;
            if end > held || (!beyond && end > behind) {
                break;
            }
            self.from = end;
            self.pieces.pop_front();
        }
    }

    fn ask(&mut self, room: u32) {
        // All copied bytes have been read. They must leave the pipe before the next ones can be copied.
        self.empty();
        if self.asks.is_none() {
            let (sender, asks) = channel();
            let (told, is_left) = (Arc::clone(&self.told), self.is_left);
            let thread = std::thread::Builder::new().name("stdin".to_owned());
            if let Err(error) = thread.spawn(move || read_all(&asks, is_left, told.as_ref())) {
                (self.told)(Err(error));
            }
            self.asks = Some(sender);
        }
        self.asked = true;
        if let Some(asks) = &self.asks {
            // The thread ends only at the end of the input, which it reports.
            let _ = asks.send(room as usize);
        }
    }
}

/// The stdin thread: reads once for each request.
fn read_all(asks: &Receiver<usize>, is_left: bool, told: &dyn Fn(io::Result<Vec<u8>>)) {
    // Otherwise reading a terminal in the background would stop all of dcrun.
    let _ = SigSet::from_iter([Signal::SIGTTIN]).thread_block();
    let is_pty = super::pty::is_on();
    for room in asks {
        let read = if is_pty {
            super::pty::frames(|| read_once(room))
        } else if is_left {
            copy_once(room)
        } else {
            read_once(room)
        };
        let is_end = read.as_ref().map_or(true, Vec::is_empty);
        told(read);
        if is_end {
            return;
        }
    }
}

/// Removes bytes that were copied before from standard input. Does not wait if another process took them.
fn discard(mut count: u64) {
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
fn copy_once(room: usize) -> io::Result<Vec<u8>> {
    let stdin = io::stdin();
    let (from, to) = pipe2(OFlag::O_CLOEXEC)?;
    loop {
        let mut fds = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
        // The copy below shows whether any data is ready.
        let _ = poll(&mut fds, PollTimeout::NONE);
        match copy_pipe(stdin.as_fd(), to.as_fd(), room) {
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

fn read_once(room: usize) -> io::Result<Vec<u8>> {
    let stdin = io::stdin();
    let is_terminal = isatty(&stdin).unwrap_or(false);
    let mut bytes = vec![0; room];
    loop {
        if is_terminal && tcgetpgrp(&stdin).is_ok_and(|group| group != getpgrp()) {
            // Typed input belongs to the terminal's foreground process.
            let _ = poll(&mut [], AWAY_MS);
            continue;
        }
        // Checked again before each read: dcrun may be in the background by then.
        let timeout = if is_terminal { PollTimeout::from(AWAY_MS) } else { PollTimeout::NONE };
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
                let _ = poll(&mut [], AWAY_MS);
            }
            Err(errno) => return Err(errno.into()),
        }
    }
}

#[cfg(test)]
#[path = "input_tests.rs"]
mod tests;
