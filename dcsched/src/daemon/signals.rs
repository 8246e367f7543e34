//! The daemon's signals, read from a descriptor. SIGTERM and SIGINT shut it down; SIGHUP reloads the configuration.

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use std::os::fd::{AsFd, BorrowedFd};

/// The action that a signal requests of the daemon.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SignalAction {
    Shutdown,
    Reload,
}

#[derive(Debug)]
pub struct DaemonSignals(SignalFd);

impl DaemonSignals {
    /// Blocks SIGTERM, SIGINT and SIGHUP, and opens a signalfd for them. Call before any thread starts, so that no
    /// thread receives one.
    pub fn install() -> Result<Self, Errno> {
        let set: SigSet = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP].into_iter().collect();
        set.thread_block()?;
        SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK).map(Self)
    }

    /// Leaves SIGHUP blocked and unread.
    pub fn ignore_hangups(&self) {
        let _ = self.0.set_mask(&[Signal::SIGTERM, Signal::SIGINT].into_iter().collect());
    }

    /// Returns the action for the next pending signal.
    pub fn next_action(&mut self) -> Option<SignalAction> {
        let info = self.0.read_signal().ok().flatten()?;
        let number = i32::try_from(info.ssi_signo).ok()?;
        Some(if number == Signal::SIGHUP as i32 { SignalAction::Reload } else { SignalAction::Shutdown })
    }
}

impl AsFd for DaemonSignals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
