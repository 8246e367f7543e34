//! Messages from one thread to another that waits in poll: a queue and an eventfd. Neither side ever blocks.

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The longest time that a reader may stay in poll without checking the queue. If the wake-up call fails (a system call
/// filter, a fault), messages then arrive late instead of never.
pub const MAILBOX_RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A queue of messages between threads, whose reader can wait for them in poll. Clones share the queue.
#[derive(Debug)]
pub struct Mailbox<T>(Arc<MailboxShared<T>>);

#[derive(Debug)]
struct MailboxShared<T> {
    queue: Mutex<Vec<T>>,
    event: EventFd,
}

#[must_use]
pub fn mailbox_poll_timeout() -> PollTimeout {
    PollTimeout::try_from(MAILBOX_RECHECK_INTERVAL).unwrap_or(PollTimeout::ZERO)
}

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Mailbox<T> {
    pub fn new() -> std::io::Result<Self> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        Ok(Self(Arc::new(MailboxShared { queue: Mutex::new(Vec::new()), event })))
    }

    /// Appends an item, and wakes the reader if the queue was empty.
    pub fn push(&self, item: T) {
        let mut queue = self.queue();
        queue.push(item);
        if queue.len() == 1 {
            // The write fails when the counter is full, but then the reader is awake anyway. After other errors,
            // `MAILBOX_RECHECK_INTERVAL` limits the delay.
            let _ = self.0.event.write(1);
        }
    }

    /// Moves all items into `into`, in order, and clears the readiness.
    pub fn drain(&self, into: &mut Vec<T>) {
        let mut queue = self.queue();
        if !queue.is_empty() {
            let _ = self.0.event.read();
            into.append(&mut queue);
        }
    }

    /// Returns all items, in order, and clears the readiness.
    #[must_use]
    pub fn take(&self) -> Vec<T> {
        let mut items = Vec::new();
        self.drain(&mut items);
        items
    }

    /// Like [`Self::take`], but waits up to `timeout` for the first item.
    #[must_use]
    pub fn take_within(&self, timeout: Duration) -> Vec<T> {
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        while poll(&mut [PollFd::new(self.as_fd(), PollFlags::POLLIN)], timeout) == Err(Errno::EINTR) {}
        self.take()
    }

    #[must_use]
    pub fn queued_count(&self) -> usize {
        self.queue().len()
    }

    fn queue(&self) -> MutexGuard<'_, Vec<T>> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Send + 'static> Mailbox<T> {
    /// Starts a named thread that writes to a new mailbox.
    pub fn from_thread(name: &str, run: impl FnOnce(Self) + Send + 'static) -> std::io::Result<Self> {
        let mailbox = Self::new()?;
        let sender = mailbox.clone();
        std::thread::Builder::new().name(name.to_owned()).spawn(move || run(sender))?;
        Ok(mailbox)
    }
}

impl<T> AsFd for Mailbox<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.event.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_readable(mailbox: &Mailbox<u32>) -> bool {
        let mut fds = [PollFd::new(mailbox.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::ZERO).unwrap() == 1
    }

    #[test]
    fn mailbox_is_readable_while_not_empty() {
        let mailbox = Mailbox::new().unwrap();
        assert!(!is_readable(&mailbox));
        mailbox.clone().push(1);
        mailbox.push(2);
        assert!(is_readable(&mailbox));
        let mut got = vec![0];
        mailbox.drain(&mut got);
        assert_eq!(got, [0, 1, 2]);
        assert!(!is_readable(&mailbox));
        mailbox.push(3);
        assert!(is_readable(&mailbox));
    }
}
