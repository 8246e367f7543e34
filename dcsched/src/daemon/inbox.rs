//! A queue from helper threads to the loop, with a descriptor that wakes the loop.

use nix::errno::Errno;
use nix::sys::eventfd::{EfdFlags, EventFd};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

#[derive(Debug)]
pub struct ThreadInbox<T> {
    received: Receiver<T>,
    ready: Arc<EventFd>,
}

#[derive(Debug)]
pub struct InboxSender<T> {
    sender: Sender<T>,
    ready: Arc<EventFd>,
}

impl<T> InboxSender<T> {
    /// Sends an item and wakes the event loop. If the loop has ended, the item is dropped.
    pub fn send(&self, item: T) {
        let _ = self.sender.send(item);
        let _ = self.ready.write(1);
    }
}

impl<T: Send + 'static> ThreadInbox<T> {
    /// Starts a thread that sends to the new inbox.
    pub fn spawn(name: &str, run: impl FnOnce(InboxSender<T>) + Send + 'static) -> Result<Self, Errno> {
        let ready = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let (sender, received) = channel();
        let inbox_sender = InboxSender { sender, ready: Arc::clone(&ready) };
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || run(inbox_sender));
        thread.map_err(|error| error.raw_os_error().map_or(Errno::EAGAIN, Errno::from_raw))?;
        Ok(Self { received, ready })
    }

    /// Readable when there are items.
    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.ready.as_fd()
    }

    pub fn take(&self) -> Vec<T> {
        let _ = self.ready.read();
        self.received.try_iter().collect()
    }
}
