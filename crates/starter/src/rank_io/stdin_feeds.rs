//! Standard input that dcrun sends. One thread per fed rank writes the received bytes into the rank's pipe,
//! and asks for more when the rank has read them. A rank that does not read blocks no other; one that has
//! closed its input gets no more.
//!
//! The number of bytes that a rank has read is tracked exactly, so that dcrun can pass the rest to the next reader.
//! Only a rank that has read a lot gets read-ahead.

use crate::helper_events::{HelperEvent, HelperMailbox};
use crate::table::AttemptKey;
use dc_host::process::syscalls::bytes_readable;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{pipe2, write};
use std::collections::HashMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};

/// The initial size of a rank's stdin pipe. Linux rounds it up to one page, so the pipe becomes writable only when
/// everything in it was read.
const SMALL_PIPE_BYTES: usize = 4096;
/// The number of bytes after which a rank's stdin pipe is enlarged, so as not to wait for the rank at each page.
const SMALL_PIPE_UNTIL_BYTES: u64 = 1 << 20;
const LARGE_PIPE_BYTES: usize = 64 << 10;
const FEED_THREAD_STACK_BYTES: usize = 128 << 10;

/// The threads that write standard input from dcrun into ranks' pipes, by attempt. Closing a thread's channel ends that
/// rank's input.
#[derive(Debug, Default)]
pub struct StdinFeeds {
    feeds: HashMap<AttemptKey, (Sender<Vec<u8>>, Arc<StdinPipe>)>,
}

/// The write end of a rank's standard input.
#[derive(Debug)]
struct StdinPipe {
    write_end: OwnedFd,
    /// Bytes written so far; locked during a write, which never blocks.
    written: Mutex<u64>,
}

impl StdinPipe {
    /// Writes as much as the pipe takes.
    fn write(&self, bytes: &[u8]) -> nix::Result<usize> {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes_max = if *written < SMALL_PIPE_UNTIL_BYTES { SMALL_PIPE_BYTES } else { LARGE_PIPE_BYTES };
        let count = write(&self.write_end, &bytes[..bytes.len().min(bytes_max)])?;
        let was_exact = *written < SMALL_PIPE_UNTIL_BYTES;
        *written += count as u64;
        if was_exact && *written >= SMALL_PIPE_UNTIL_BYTES {
            // If resizing fails, the small pipe works too.
            let _ = fcntl(&self.write_end, FcntlArg::F_SETPIPE_SZ(LARGE_PIPE_BYTES as i32));
        }
        Ok(count)
    }

    /// Waits until the pipe is writable. `None`: its reader has closed it.
    fn wait_writable(&self) -> Option<()> {
        let mut fds = [PollFd::new(self.write_end.as_fd(), PollFlags::POLLOUT)];
        while let Err(Errno::EINTR) = poll(&mut fds, PollTimeout::NONE) {}
        let is_closed = fds[0].revents()?.contains(PollFlags::POLLERR);
        if is_closed { None } else { Some(()) }
    }

    /// How many bytes the rank has read.
    fn bytes_consumed(&self) -> u64 {
        let written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        written.saturating_sub(bytes_readable(&self.write_end).unwrap_or(0) as u64)
    }
}

impl StdinFeeds {
    /// Creates an attempt's stdin pipe; returns the read end. [`HelperEvent::InputConsumed`] follows when all is read.
    ///
    /// # Errors
    /// When no thread or descriptor is available.
    pub fn start(&mut self, key: AttemptKey, helper_events: HelperMailbox) -> nix::Result<OwnedFd> {
        let (read, write_end) = pipe2(OFlag::O_CLOEXEC)?;
        // A larger pipe would only make the count of bytes read less exact.
        let _ = fcntl(&write_end, FcntlArg::F_SETPIPE_SZ(SMALL_PIPE_BYTES as i32));
        fcntl(&write_end, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let pipe = Arc::new(StdinPipe { write_end, written: Mutex::new(0) });
        let (peer_end, (feed, pieces)) = (Arc::clone(&pipe), channel());
        let thread = std::thread::Builder::new().name("feed".to_owned()).stack_size(FEED_THREAD_STACK_BYTES);
        thread
            .spawn(move || run_feed_thread(key, &peer_end, &pieces, &helper_events))
            .map_err(|_| Errno::EAGAIN)?;
        self.feeds.insert(key, (feed, pipe));
        Ok(read)
    }

    /// Whether this attempt's stdin comes from dcrun.
    #[must_use]
    pub fn has_feed(&self, key: AttemptKey) -> bool {
        self.feeds.contains_key(&key)
    }

    pub fn push_input(&self, key: AttemptKey, bytes: Vec<u8>) {
        if let Some((feed, _)) = self.feeds.get(&key).filter(|_| !bytes.is_empty()) {
            // Fails if the rank has closed its input.
            let _ = feed.send(bytes);
        }
    }

    /// Ends an attempt's input; returns how much the rank has read.
    pub fn end(&mut self, key: AttemptKey) -> Option<u64> {
        self.feeds.remove(&key).map(|(_, pipe)| pipe.bytes_consumed())
    }
}

fn run_feed_thread(
    key: AttemptKey,
    pipe: &StdinPipe,
    pieces: &Receiver<Vec<u8>>,
    helper_events: &HelperMailbox,
) {
    let mut taken = 0;
    for piece in pieces {
        let mut rest = &piece[..];
        while !rest.is_empty() {
            match pipe.write(rest) {
                Ok(count) => rest = &rest[count..],
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => {
                    let _ = pipe.wait_writable(); // Writing tells whether it is read.
                }
                // The rank has closed its input, which is no error.
                Err(_) => return,
            }
        }
        if pipe.wait_writable().is_none() {
            return;
        }
        taken += piece.len() as u64;
        helper_events.push(HelperEvent::InputConsumed { key, at: taken });
    }
}
