//! Receives the starter's signals, finds the children that have ended, and tells why a rank has ended. It may wait a
//! moment first: Slurm or a shutdown may be signalling all processes, and their ends are then no failures.

use super::outcome::exit_outcome;
use super::time_limit::timeout_outcome;
use crate::inside_slurm::is_inside_slurm;
use crate::resources::oom::{OomDetector, OomEvidence};
use crate::table::state_machine::AttemptState;
use crate::table::{AttemptEndReport, AttemptEntry, AttemptTable, RankProcess};
use dc_host::process::syscalls::{ProcessTermination, WaitTarget, peek_exited_child};
use dc_model::Outcome;
use dc_model::exit::SIGNAL_BASE;
use nix::libc::{SIGCHLD, SIGCONT, SIGIO, SIGKILL, SIGTERM};
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// Longest time between the SIGCONT and the SIGTERM that Slurm sends to all processes of a job to end it.
const SIGTERM_AFTER_SIGCONT_MAX: Duration = Duration::from_millis(200);
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Longest time that dcd takes to forward to the starter a signal that Slurm sent to the step.
const FORWARDED_SIGNAL_WINDOW: Duration = Duration::from_secs(2);
/// How long the starter waits for its own SIGTERM after a rank has died of one: Slurm may signal a rank before its
/// starter.
const SIGTERM_WAIT_AFTER_KILL: Duration = Duration::from_secs(1);
/// Bounds on how long the starter waits for its own SIGTERM after a rank exits, since a rank that catches SIGTERM may
/// exit with any status. The wait is a hundredth of the rank's run time; ranks for which that is below the lower bound
/// do not wait.
const SIGTERM_WAIT_AFTER_EXIT: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(50)];

/// A SIGTERM that the starter has received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sigterm {
    /// Only the starter has got the signal.
    ForStarter,
    /// Slurm has sent the signal to the ranks too.
    FromSlurm,
}

/// Which ends of ranks may be due to a SIGTERM that has yet to reach the starter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SuspectEnds {
    None,
    /// A script has died of SIGTERM, or has run for long enough that a short wait does not count.
    OfScript,
    InsideSlurm,
    /// dcd is gone, as at a shutdown. Nobody waits for the report.
    All,
}

#[derive(Debug)]
pub struct Reaper {
    signals: SignalFd,
    /// The signal mask from before all signals were blocked.
    original_mask: SigSet,
    /// Ended children are not reaped before this time, because Slurm may be signalling all processes.
    reap_at: Option<Instant>,
    /// When the starter itself last received each signal from Slurm.
    received: BTreeMap<i32, Instant>,
    /// Set once the first rank is launched.
    oom_detector: Option<OomDetector>,
}

impl Reaper {
    /// Blocks all signals, and makes this process the parent of its descendants' orphans.
    pub fn new() -> nix::Result<Self> {
        // Signals from a terminal, or for the whole job, are handled by dcrun; `read_signals` has the exceptions.
        let original_mask = SigSet::thread_get_mask()?;
        let all = SigSet::all();
        all.thread_block()?;
        let signals = SignalFd::with_flags(&all, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        // setsid fails if dcrun has already created the session.
        let _ = nix::unistd::setsid();
        nix::sys::prctl::set_child_subreaper(true)?;
        Ok(Self { signals, original_mask, reap_at: None, received: BTreeMap::new(), oom_detector: None })
    }

    pub fn original_mask(&self) -> SigSet {
        self.original_mask
    }

    /// A descriptor that is readable when a signal is pending.
    pub fn wakeup(&self) -> BorrowedFd<'_> {
        self.signals.as_fd()
    }

    /// The time before which children are not reaped, if reaping is delayed.
    pub fn reap_at(&self) -> Option<Instant> {
        self.reap_at
    }

    /// Makes [`Self::wakeup`] readable, for children that are left for the loop's next turn.
    pub fn wake_again(&self) {
        let _ = nix::sys::signal::kill(Pid::this(), nix::sys::signal::Signal::SIGCHLD);
    }

    pub fn end_delay(&mut self) {
        self.reap_at = None;
    }

    /// Delays reaping until dcd or dcrun can have passed on Slurm's SIGTERM.
    pub fn await_forwarded_sigterm(&mut self) {
        self.reap_at = Some(Instant::now() + FORWARDED_SIGNAL_WINDOW);
    }

    pub fn watch_for_oom_kills(&mut self) {
        self.oom_detector.get_or_insert_with(OomDetector::watch);
    }

    fn next_signal(&self) -> Option<i32> {
        Some(self.signals.read_signal().ok()??.ssi_signo as i32)
    }

    /// Reads pending signals, up to a SIGTERM.
    pub fn read_signals(&mut self, mut on_sigio: impl FnMut()) -> Option<Sigterm> {
        if !is_inside_slurm() {
            // One read is enough: all children are reaped, however many signals are pending.
            match self.next_signal() {
                Some(SIGTERM) => return Some(Sigterm::ForStarter),
                Some(SIGIO) => on_sigio(),
                _ => {}
            }
            return None;
        }
        let mut sigterm_deadline = None;
        loop {
            match self.next_signal() {
                Some(SIGTERM) => return Some(Sigterm::FromSlurm),
                Some(SIGCONT) => {
                    sigterm_deadline.get_or_insert(Instant::now() + SIGTERM_AFTER_SIGCONT_MAX);
                }
                Some(SIGCHLD) => {}
                Some(SIGIO) => on_sigio(),
                Some(signal) => {
                    self.received.insert(signal, Instant::now());
                }
                None if Instant::now() < sigterm_deadline? => std::thread::sleep(SIGNAL_POLL_INTERVAL),
                None => return None,
            }
        }
    }

    /// Whether Slurm has just sent this signal to all processes of the step, including the ranks. Where Slurm tracks
    /// processes by cgroups it signals only dcd, and dcd cannot tell the difference.
    pub fn take_signal_from_slurm(&mut self, signal: u8) -> bool {
        match self.received.remove(&signal.into()) {
            Some(at) => at.elapsed() < FORWARDED_SIGNAL_WINDOW,
            None => false,
        }
    }

    /// The next child that has ended, which is not reaped yet. If its end is suspect, its turn comes later.
    pub fn next_exited_child(
        &mut self,
        suspects: SuspectEnds,
        table: &AttemptTable,
    ) -> Option<(Pid, ProcessTermination)> {
        let (pid, end) = peek_exited_child(WaitTarget::Any).ok()??;
        if suspects != SuspectEnds::None
            && let Some(delay) = reap_delay(pid, end, suspects, table)
        {
            self.reap_at = Some(Instant::now() + delay);
            return None;
        }
        Some((pid, end))
    }

    /// The first report of a rank whose process has ended, at `now` by the ranks' clock. `outcome_in_gang` is what the
    /// rank's MPI makes of that end.
    pub fn judge_end(
        &mut self,
        entry: &AttemptEntry,
        end: ProcessTermination,
        outcome_in_gang: Outcome,
        now: Instant,
    ) -> AttemptEndReport {
        let mut report = AttemptEndReport::from_outcome(exit_outcome(end));
        if let Some(process) = entry.process {
            let ran = now.saturating_duration_since(process.started_at);
            report.ran_ns = u64::try_from(ran.as_nanos()).unwrap_or(u64::MAX);
        }
        if !entry.state.is_stopped_by_dc() {
            match self.find_oom_evidence(end, entry.process) {
                OomEvidence::Nothing => {}
                OomEvidence::OtherProcess => report.memory_short = true,
                OomEvidence::ThisProcess => report.outcome = Outcome::OutOfMemory,
            }
            if outcome_in_gang != exit_outcome(end) {
                report.outcome = outcome_in_gang;
            }
        }
        if entry.is_over_time_limit {
            report.outcome = timeout_outcome(entry);
        }
        report
    }

    /// A shell whose command was killed exits with 128 + 9, and so do programs that imitate shells.
    fn find_oom_evidence(&mut self, end: ProcessTermination, process: Option<RankProcess>) -> OomEvidence {
        const KILLED: u8 = SIGKILL as u8;
        const COMMAND_KILLED: u8 = SIGNAL_BASE + KILLED;
        let Some(detector) = &mut self.oom_detector else { return OomEvidence::Nothing };
        let Some(process) = process else { return OomEvidence::Nothing };
        match end {
            ProcessTermination::Signalled(KILLED) => {
                detector.find_evidence(Some(process.pid), process.started_at)
            }
            ProcessTermination::Exited(COMMAND_KILLED) => detector.find_evidence(None, process.started_at),
            _ => OomEvidence::Nothing,
        }
    }
}

/// How long to delay handling a child's exit, in case all processes of the job are getting SIGTERM.
fn reap_delay(
    pid: Pid,
    end: ProcessTermination,
    suspects: SuspectEnds,
    table: &AttemptTable,
) -> Option<Duration> {
    const TERM: u8 = SIGTERM as u8;
    let entry = table.get(table.find_by_pid(pid)?)?;
    if entry.state != AttemptState::Running {
        return None;
    }
    let ran = entry.process?.started_at.elapsed();
    if suspects == SuspectEnds::All
        || end == ProcessTermination::Signalled(TERM)
        || end == ProcessTermination::Exited(SIGNAL_BASE + TERM)
    {
        return Some(SIGTERM_WAIT_AFTER_KILL);
    }
    if suspects == SuspectEnds::OfScript {
        return Some((ran / 1000).min(SIGTERM_WAIT_AFTER_KILL))
            .filter(|delay| *delay >= SIGTERM_WAIT_AFTER_EXIT[0]);
    }
    let [least, most] = SIGTERM_WAIT_AFTER_EXIT;
    let delay = (ran / 100).min(most);
    if delay >= least { Some(delay) } else { None }
}
