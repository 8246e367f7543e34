//! A level-triggered epoll wrapper. Each descriptor is identified by a token.

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use std::os::fd::AsFd;

/// Maximum number of events per wait.
const EPOLL_EVENTS_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PollInterest {
    /// Wait until the descriptor is readable.
    pub read: bool,
    /// Wait until the descriptor is writable.
    pub write: bool,
}

impl PollInterest {
    pub const READ: Self = Self { read: true, write: false };

    fn flags(self) -> EpollFlags {
        let mut flags = EpollFlags::empty();
        flags.set(EpollFlags::EPOLLIN, self.read);
        flags.set(EpollFlags::EPOLLOUT, self.write);
        flags
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PollEvent {
    pub token: u64,
    /// The descriptor is readable or closed.
    pub read: bool,
    /// The descriptor is writable or has failed.
    pub write: bool,
    /// The descriptor was closed both ways or has failed. Reported regardless of the interest.
    pub is_closed: bool,
}

#[derive(Debug)]
pub struct EventPoller {
    epoll: Epoll,
    events: Vec<EpollEvent>,
}

impl EventPoller {
    pub fn new() -> Result<Self, Errno> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        Ok(Self { epoll, events: vec![EpollEvent::empty(); EPOLL_EVENTS_MAX] })
    }

    /// Adds a descriptor; closing it removes it.
    pub fn add(&self, fd: impl AsFd, token: u64, interest: PollInterest) -> Result<(), Errno> {
        self.epoll.add(fd, EpollEvent::new(interest.flags(), token))
    }

    /// Changes which epoll events are awaited on a descriptor.
    pub fn set_interest(&self, fd: impl AsFd, token: u64, interest: PollInterest) -> Result<(), Errno> {
        self.epoll.modify(fd, &mut EpollEvent::new(interest.flags(), token))
    }

    /// Removes a descriptor: not even a hang-up is reported any more.
    pub fn remove(&self, fd: impl AsFd) -> Result<(), Errno> {
        self.epoll.delete(fd)
    }

    /// Waits for ready descriptors, at most `wait_ns` (`None`: for ever).
    ///
    /// # Errors
    /// Fails if epoll does. Interruption by a signal is not an error.
    pub fn wait(&mut self, wait_ns: Option<u64>, ready: &mut Vec<PollEvent>) -> Result<(), Errno> {
        // Rounded up, so that the deadline has passed on return.
        let ms = wait_ns.map(|ns| u32::try_from(ns.div_ceil(1_000_000)).unwrap_or(u32::MAX).min(3_600_000));
        let timeout = match ms {
            None => EpollTimeout::NONE,
            Some(ms) => EpollTimeout::try_from(ms).unwrap_or(EpollTimeout::MAX),
        };
        ready.clear();
        let count = match self.epoll.wait(&mut self.events, timeout) {
            Err(Errno::EINTR) => 0,
            other => other?,
        };
        let ended = EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR;
        ready.extend(self.events.iter().take(count).map(|event| PollEvent {
            token: event.data(),
            read: event.events().intersects(EpollFlags::EPOLLIN | ended),
            write: event.events().intersects(EpollFlags::EPOLLOUT | EpollFlags::EPOLLERR),
            is_closed: event.events().intersects(ended),
        }));
        Ok(())
    }
}
