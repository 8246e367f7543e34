//! Turns a write beyond the file size limit (`ulimit -f`) into an ordinary error; by default SIGXFSZ would kill the
//! program.

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

/// Runs `write` with SIGXFSZ blocked in this thread, and discards the signal if it was raised.
pub(super) fn with_sigxfsz_blocked<T, E>(write: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    let signal = SigSet::from(Signal::SIGXFSZ);
    let Ok(before) = signal.thread_swap_mask(SigmaskHow::SIG_BLOCK) else { return write() };
    let written = write();
    if !before.contains(Signal::SIGXFSZ) {
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        let taken =
            written.is_ok() || SignalFd::with_flags(&signal, flags).and_then(|fd| fd.read_signal()).is_ok();
        // If the signal could not be discarded it stays blocked, so that the program survives.
        let _ = taken.then(|| before.thread_set_mask());
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::raise;

    #[test]
    fn sigxfsz_is_discarded_and_the_mask_restored() {
        let before = SigSet::thread_get_mask().unwrap();
        assert!(!before.contains(Signal::SIGXFSZ), "it would end this test");
        assert_eq!(
            with_sigxfsz_blocked(|| raise(Signal::SIGXFSZ).and(Err::<(), _>(nix::errno::Errno::EFBIG))),
            Err(nix::errno::Errno::EFBIG)
        );
        assert_eq!(with_sigxfsz_blocked(|| Ok::<_, ()>(7)), Ok(7));
        assert_eq!(SigSet::thread_get_mask(), Ok(before));
    }
}
