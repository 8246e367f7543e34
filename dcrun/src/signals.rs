//! Signals to dcrun, as events: what each asks for, and the counting of Ctrl-C.

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

/// Signals that end the job with status 128 + their number; ranks get them.
const ENDING: [Signal; 4] = [Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGXCPU];

/// Signals that are only passed on to the ranks.
const PASSED: [Signal; 4] = [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM, Signal::SIGCONT];

/// Two presses of Ctrl-C within this time stop the job.
const TOGETHER: Duration = Duration::from_secs(1);

/// Signals, read from a signalfd.
#[derive(Debug)]
pub struct Signals(SignalFd, SigSet);

impl Signals {
    /// Blocks the signals, to be read here. Must run before any thread is started, or that thread would still
    /// receive them. Ignored signals stay ignored, as under nohup(1): if blocked, they would be read here.
    pub fn take_over() -> nix::Result<Self> {
        let ignored = dc_host::process::ignored_signals();
        let wanted = ENDING.into_iter().chain(PASSED).chain([Signal::SIGINT, Signal::SIGTSTP]);
        let set: SigSet = wanted.filter(|signal| !ignored.contains(*signal)).collect();
        set.thread_block()?;
        // With SIGXFSZ blocked, a write beyond `ulimit -f` fails with an error that can be reported.
        SigSet::from(Signal::SIGXFSZ).thread_block()?;
        Ok(Self(SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?, set))
    }

    /// Unblocks the signals: they have their usual effect again, pending ones too.
    pub fn give_back(self) -> nix::Result<()> {
        self.1.thread_unblock()
    }

    #[must_use]
    pub fn next(&self) -> Option<u8> {
        self.0.read_signal().ok().flatten().and_then(|info| u8::try_from(info.ssi_signo).ok())
    }
}

/// Lets signals end or stop the process while `wait` runs. For waits that may never end and leave nothing to
/// clean up: the other end of a pipe, standard error that nobody reads.
pub fn let_end<T>(wait: impl FnOnce() -> T) -> T {
    let fatal: SigSet = ENDING.into_iter().chain([Signal::SIGINT, Signal::SIGTSTP]).collect();
    let before = fatal.thread_swap_mask(nix::sys::signal::SigmaskHow::SIG_UNBLOCK);
    let done = wait();
    // Restoring a mask that was read cannot fail.
    let _ = before.and_then(|before| before.thread_set_mask());
    done
}

/// Blocks SIGTERM in a job, for a command that may stop its own job: that signal can come sooner than the
/// scheduler's answer, and callers such as submitit take the command's death for a failure.
pub fn outlive_own_stop() {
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
pub fn stop_self() {
    let set = SigSet::from(Signal::SIGTSTP);
    let _ = nix::sys::signal::raise(Signal::SIGTSTP);
    let _ = set.thread_unblock();
    let _ = set.thread_block();
}

impl AsFd for Signals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl dc_client::Interrupt for Signals {
    /// Stopping and continuing do not end a wait: a node pauses its scripts while the scheduler is down.
    fn interrupted(&self) -> Option<u8> {
        loop {
            let signal = self.next()?;
            if signal == Signal::SIGTSTP as u8 {
                stop_self();
            } else if signal != Signal::SIGCONT as u8 {
                return Some(signal);
            }
        }
    }

    fn bell(&self) -> Option<BorrowedFd<'_>> {
        Some(self.as_fd())
    }
}

/// What a signal asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wish {
    Tell,
    /// Stop the job because of Ctrl-C.
    Interrupt,
    /// Stop the job because of this signal.
    End(u8),
    /// Request a checkpoint of all ranks, then stop the job as SIGTERM does.
    SaveAndEnd,
    KillNow,
    /// Pass this signal on.
    Pass(u8),
    /// Stop the ranks and dcrun, until it is told to go on.
    Hold,
    /// Stop dcrun alone.
    HoldSelf,
    /// End dcrun alone, because of this signal.
    Leave(u8),
    Nothing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Presses {
    last_ns: Option<u64>,
    interrupted: bool,
}

impl Presses {
    /// What this signal asks for now. Without a terminal there is no second Ctrl-C to wait for.
    pub fn on_signal(&mut self, signal: u8, now_ns: u64, has_terminal: bool) -> Wish {
        match Signal::try_from(i32::from(signal)) {
            Ok(Signal::SIGINT) => {}
            Ok(Signal::SIGTSTP) => return Wish::Hold,
            Ok(known) if PASSED.contains(&known) => return Wish::Pass(signal),
            _ => return Wish::End(signal),
        }
        if self.interrupted {
            return Wish::KillNow;
        }
        if !has_terminal {
            self.interrupted = true;
            return Wish::Interrupt;
        }
        let last_ns = self.last_ns.replace(now_ns);
        match last_ns {
            Some(last_ns) if now_ns.saturating_sub(last_ns) <= TOGETHER.as_nanos() as u64 => {
                self.interrupted = true;
                Wish::Interrupt
            }
            _ => Wish::Tell,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn one_tells_two_stop_three_kill() {
        let mut presses = Presses::default();
        let mut press = |ms: u64| presses.on_signal(2, ms * MS, true);
        assert_eq!(press(5000), Wish::Tell);
        assert_eq!(press(6500), Wish::Tell, "too late for a second");
        assert_eq!(press(7400), Wish::Interrupt);
        assert_eq!(press(99_000), Wish::KillNow);
    }

    #[test]
    fn without_a_terminal_one_stops() {
        let mut presses = Presses::default();
        assert_eq!(presses.on_signal(2, 0, false), Wish::Interrupt);
        assert_eq!(presses.on_signal(2, 99_000 * MS, false), Wish::KillNow);
    }

    #[test]
    fn others_end_the_job_or_are_passed_on() {
        let mut presses = Presses::default();
        let mut wish = |signal| presses.on_signal(signal, 0, true);
        assert_eq!(wish(15), Wish::End(15));
        assert_eq!(wish(1), Wish::End(1));
        assert_eq!(wish(10), Wish::Pass(10));
        assert_eq!(wish(18), Wish::Pass(18));
        assert_eq!(wish(20), Wish::Hold);
    }
}
