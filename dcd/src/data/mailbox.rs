//! A message queue to a thread that waits in poll: an eventfd wakes the reader. Neither side ever blocks.

use nix::sys::eventfd::{EfdFlags, EventFd};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex, PoisonError};

/// A queue that can be polled. Clones share the queue.
#[derive(Debug)]
pub struct ThreadMailbox<T>(Arc<ThreadMailboxInner<T>>);

#[derive(Debug)]
struct ThreadMailboxInner<T> {
    queue: Mutex<Vec<T>>,
    wake_fd: EventFd,
}

impl<T> Clone for ThreadMailbox<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> ThreadMailbox<T> {
    pub fn new() -> io::Result<Self> {
        let wake_fd = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        Ok(Self(Arc::new(ThreadMailboxInner { queue: Mutex::new(Vec::new()), wake_fd })))
    }

    pub fn send(&self, item: T) {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner).push(item);
        // Fails when the counter is full, and then the reader is awake anyway.
        let _ = self.0.wake_fd.write(1);
    }

    /// Number of messages in the queue.
    pub fn queued_count(&self) -> usize {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    #[must_use]
    pub fn take(&self) -> Vec<T> {
        let _ = self.0.wake_fd.read();
        std::mem::take(&mut self.0.queue.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The eventfd, to be polled for reading.
    #[must_use]
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.wake_fd.as_fd()
    }
}
