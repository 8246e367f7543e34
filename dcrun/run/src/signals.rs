//! Reads signals sent to dcrun, maps each to an action, and counts Ctrl-C presses.

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Signals that are forwarded to the ranks and end the job with status 128 + their number.
const TERMINATING_SIGNALS: [Signal; 4] = [Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGXCPU];

/// Signals that are only forwarded to the ranks.
const FORWARDED_SIGNALS: [Signal; 4] = [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM, Signal::SIGCONT];

/// Whether srun and dcrun pass this signal on to their ranks, and go on.
#[must_use]
pub fn is_forwarded(signal: u8) -> bool {
    FORWARDED_SIGNALS.iter().any(|forwarded| *forwarded as u8 == signal)
}

/// Whether dcrun stops its job at this signal.
#[must_use]
pub fn is_terminating(signal: u8) -> bool {
    TERMINATING_SIGNALS.iter().any(|terminating| *terminating as u8 == signal)
}

/// Two presses of Ctrl-C within this time stop the job.
const DOUBLE_CTRL_C_WINDOW: Duration = Duration::from_secs(1);

/// A bit for each signal that this process has received.
static RECEIVED_SIGNALS: AtomicU64 = AtomicU64::new(0);

/// Receives the signals sent to this process through a signalfd.
#[derive(Debug)]
pub struct SignalReceiver(SignalFd, SigSet);

impl SignalReceiver {
    /// Blocks the signals that dcrun handles and opens a signalfd for them. Must run before any thread is started, or
    /// that thread would still receive them. Ignored signals are not blocked, so they stay ignored, as under nohup(1).
    pub fn install() -> nix::Result<Self> {
        let ignored = dc_host::process::ignored_signals();
        let wanted =
            TERMINATING_SIGNALS.into_iter().chain(FORWARDED_SIGNALS).chain([Signal::SIGINT, Signal::SIGTSTP]);
        let set: SigSet = wanted.filter(|signal| !ignored.contains(*signal)).collect();
        set.thread_block()?;
        // With SIGXFSZ blocked, a write beyond `ulimit -f` fails with an error that can be reported.
        SigSet::from(Signal::SIGXFSZ).thread_block()?;
        Ok(Self(SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?, set))
    }

    /// Unblocks the signals: they have their usual effect again, pending ones too.
    pub(crate) fn unblock(self) -> nix::Result<()> {
        self.1.thread_unblock()
    }

    #[must_use]
    pub fn next(&self) -> Option<u8> {
        let number = self.0.read_signal().ok()??.ssi_signo;
        RECEIVED_SIGNALS.fetch_or(1_u64.checked_shl(number).unwrap_or(0), Ordering::Relaxed);
        u8::try_from(number).ok()
    }
}

/// Whether a [`SignalReceiver`] of this process has returned this signal.
#[must_use]
pub fn has_received(signal: Signal) -> bool {
    RECEIVED_SIGNALS.load(Ordering::Relaxed) & (1 << signal as u32) != 0
}

/// Runs `wait` with the terminating and stop signals unblocked. For waits that may never end and leave nothing to clean
/// up, such as opening a pipe or writing to an unread stderr.
pub fn with_signals_unblocked<T>(wait: impl FnOnce() -> T) -> T {
    let fatal: SigSet = TERMINATING_SIGNALS.into_iter().chain([Signal::SIGINT, Signal::SIGTSTP]).collect();
    let before = fatal.thread_swap_mask(nix::sys::signal::SigmaskHow::SIG_UNBLOCK);
    let done = wait();
    // Restoring a mask that was read cannot fail.
    let _ = before.and_then(|before| before.thread_set_mask());
    done
}

/// Blocks SIGTERM inside a job, for a command that may cancel its own job. The signal can arrive before the scheduler's
/// reply, and callers such as submitit treat the command's death as a failure.
pub fn block_sigterm_inside_job() {
    if std::env::var_os("DC_JOB_ID").is_some() {
        // Blocking a valid signal cannot fail.
        let _ = SigSet::from(Signal::SIGTERM).thread_block();
    }
}

/// Whether there is a terminal whose keys send signals.
#[must_use]
pub fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// Stops this process as Ctrl-Z does, and returns when it is continued. Where no shell could continue it, the
/// kernel does not stop it and this returns at once.
pub(crate) fn suspend_self() {
    let set = SigSet::from(Signal::SIGTSTP);
    let _ = nix::sys::signal::raise(Signal::SIGTSTP);
    let _ = set.thread_unblock();
    let _ = set.thread_block();
}

impl AsFd for SignalReceiver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl dc_client::InterruptSource for SignalReceiver {
    /// Returns a received signal that ends a wait. SIGTSTP and SIGCONT do not end it: a node pauses its scripts while
    /// the scheduler is down.
    fn interrupted(&self) -> Option<u8> {
        loop {
            let signal = self.next()?;
            if signal == Signal::SIGTSTP as u8 {
                suspend_self();
            } else if signal != Signal::SIGCONT as u8 {
                return Some(signal);
            }
        }
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.as_fd())
    }
}

/// The action that dcrun takes for a signal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SignalAction {
    PrintStatus,
    /// Stop the job because of Ctrl-C.
    Interrupt,
    /// Stop the job because of this signal.
    Terminate(u8),
    /// Request a checkpoint of all ranks, then stop the job as SIGTERM does.
    CheckpointAndTerminate,
    KillNow,
    /// Forward this signal to the ranks.
    Forward(u8),
    /// Suspend the ranks and dcrun until SIGCONT.
    Suspend,
    /// Suspend only dcrun.
    SuspendSelf,
    /// Exit because of this signal and leave the job running.
    Detach(u8),
    Ignore,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct CtrlCCounter {
    last_press_ns: Option<u64>,
    interrupted: bool,
}

impl CtrlCCounter {
    /// Returns the action for this signal. Without a terminal, the first SIGINT already stops the job.
    pub(crate) fn on_signal(&mut self, signal: u8, now_ns: u64, has_terminal: bool) -> SignalAction {
        match Signal::try_from(i32::from(signal)) {
            Ok(Signal::SIGINT) => {}
            Ok(Signal::SIGTSTP) => return SignalAction::Suspend,
            Ok(known) if FORWARDED_SIGNALS.contains(&known) => return SignalAction::Forward(signal),
            _ => return SignalAction::Terminate(signal),
        }
        if self.interrupted {
            return SignalAction::KillNow;
        }
        if !has_terminal {
            self.interrupted = true;
            return SignalAction::Interrupt;
        }
        let last_ns = self.last_press_ns.replace(now_ns);
        match last_ns {
            Some(last_ns) if now_ns.saturating_sub(last_ns) <= DOUBLE_CTRL_C_WINDOW.as_nanos() as u64 => {
                self.interrupted = true;
                SignalAction::Interrupt
            }
            _ => SignalAction::PrintStatus,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn ctrl_c_prints_status_then_stops_then_kills() {
        let mut presses = CtrlCCounter::default();
        let mut press = |ms: u64| presses.on_signal(2, ms * MS, true);
        assert_eq!(press(5000), SignalAction::PrintStatus);
        assert_eq!(press(6500), SignalAction::PrintStatus, "too late for a second");
        assert_eq!(press(7400), SignalAction::Interrupt);
        assert_eq!(press(99_000), SignalAction::KillNow);
    }

    #[test]
    fn single_sigint_stops_job_without_terminal() {
        let mut presses = CtrlCCounter::default();
        assert_eq!(presses.on_signal(2, 0, false), SignalAction::Interrupt);
        assert_eq!(presses.on_signal(2, 99_000 * MS, false), SignalAction::KillNow);
    }

    #[test]
    fn other_signals_terminate_or_are_forwarded() {
        let mut presses = CtrlCCounter::default();
        let mut action = |signal| presses.on_signal(signal, 0, true);
        assert_eq!(action(15), SignalAction::Terminate(15));
        assert_eq!(action(1), SignalAction::Terminate(1));
        assert_eq!(action(10), SignalAction::Forward(10));
        assert_eq!(action(18), SignalAction::Forward(18));
        assert_eq!(action(20), SignalAction::Suspend);
    }
}
