//! The loop of an ephemeral node: what signals mean to it, and when it ends.

use super::slurm;
use crate::daemon::turn::Ending;
use crate::daemon::workers::ResultSender;
use crate::daemon::{Answer, Daemon, clock};
use dc_model::wire::ToStarter;
use dc_net::private::{ENDING, Origin, Tunnel, beside};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Seconds without a scheduler after which a node exits: a broken connection may never report its end.
const STAYS_S: u32 = 300;
/// The longer timeout of a node that may have to requeue the job: Slurm takes minutes to notice a lost host.
const WATCHER_STAYS_S: u32 = 1200;
const ASK_SLURM_S: u32 = 20;
/// Delay before a signal is forwarded. Where Slurm signals all processes of the step, starters have received it by
/// then, and do not repeat it.
const PASS_AFTER: Duration = Duration::from_millis(100);
/// Signals that are about this process, or that Slurm sends around a suspension.
const NOT_PASSED: [Signal; 6] =
    [Signal::SIGCONT, Signal::SIGTSTP, Signal::SIGTTIN, Signal::SIGTTOU, Signal::SIGPIPE, Signal::SIGXFSZ];

#[derive(Clone, Copy, Debug)]
enum Wake {
    InputEnded,
    /// A second without a signal has passed.
    Tick,
    ChildEnded,
    Terminated,
    /// Forward this signal to the ranks.
    Pass(u8),
}

/// Events from other threads, which may come before the loop exists.
#[derive(Clone, Default)]
pub struct Wakes(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    wakes: Vec<Wake>,
    bell: Option<ResultSender<Answer>>,
}

impl Wakes {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, wake: Wake) {
        let mut queue = self.queue();
        queue.wakes.push(wake);
        queue.bell.iter().for_each(|bell| bell.send(Answer::Woken));
    }

    /// Reads standard input to its end, for the tunnel if there is one.
    pub fn at_end_of_input(&self, tunnel: Option<Tunnel>) -> io::Result<()> {
        let this = self.clone();
        beside("input", move || {
            match tunnel {
                Some(tunnel) => tunnel.serve(io::stdin().lock()),
                None => drop(io::copy(&mut io::stdin(), &mut io::sink())),
            }
            this.send(Wake::InputEnded);
        })
    }

    fn watch_signals(&self) -> io::Result<()> {
        let signals = SignalFd::with_flags(&SigSet::all(), SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let this = self.clone();
        beside("signals", move || {
            loop {
                let _ = poll(&mut [PollFd::new(signals.as_fd(), PollFlags::POLLIN)], 1000u16);
                match signals.read_signal() {
                    Ok(Some(info)) => this.on_signal(info.ssi_signo as u8),
                    _ => this.send(Wake::Tick),
                }
            }
        })
    }

    fn on_signal(&self, number: u8) {
        match Signal::try_from(i32::from(number)) {
            Ok(Signal::SIGCHLD) => return self.send(Wake::ChildEnded),
            Ok(Signal::SIGTERM) => self.send(Wake::Terminated),
            Ok(signal) if NOT_PASSED.contains(&signal) => return,
            _ => {}
        }
        let this = self.clone();
        let _ = beside("signal", move || {
            std::thread::sleep(PASS_AFTER);
            this.send(Wake::Pass(number));
        });
    }
}

/// The state that decides when an ephemeral node exits.
pub struct Life {
    /// The file that stands for standard input.
    file: Option<PathBuf>,
    is_in_step: bool,
    /// Whether the scheduler ends this node after SIGTERM, which may only be a warning.
    is_kept: bool,
    /// The host of the batch script, if this node watches for its loss.
    watched: Option<String>,
    /// Seconds without a scheduler, counted in ticks so that a suspension is excluded.
    cut_off_s: u32,
    is_terminated: bool,
}

impl Life {
    pub fn new(origin: &Origin, file: Option<&Path>) -> Self {
        let (is_in_step, watched) = match origin {
            Origin::Slurm { batch_host, .. } => {
                (true, batch_host.clone().filter(|_| slurm::is_among_first()))
            }
            Origin::Host { .. } => (false, None),
        };
        let is_kept = matches!(origin, Origin::Slurm { is_lent: false, .. });
        Self {
            file: file.map(Path::to_owned),
            is_in_step,
            is_kept,
            watched,
            cut_off_s: 0,
            is_terminated: false,
        }
    }

    fn on_tick(&mut self, is_connected: bool) {
        self.cut_off_s = if is_connected { 0 } else { self.cut_off_s + 1 };
        if let Some(host) = self.watched.clone().filter(|_| self.cut_off_s % ASK_SLURM_S == ASK_SLURM_S - 1) {
            let _ = beside("squeue", move || slurm::requeue_if_lost(&host));
        }
    }

    fn is_over(&self, is_connected: bool, has_jobs: bool) -> bool {
        let stays_s = if self.watched.is_some() { WATCHER_STAYS_S } else { STAYS_S };
        // After SIGTERM standard input may stay open. Ranks have time to save.
        self.is_terminated && !(is_connected && (has_jobs || self.is_kept))
            || !is_connected && self.file.as_ref().is_some_and(|file| !file.exists())
            || self.cut_off_s > stays_s
    }
}

impl Daemon {
    /// Runs the loop of an ephemeral node. Must run in the main thread, which inherits orphans.
    pub(super) fn serve_ephemeral(&mut self, wakes: &Wakes, mut life: Life) -> io::Result<()> {
        self.signals.set_mask(&SigSet::empty())?;
        wakes.queue().bell = Some(self.system.workers.sender());
        wakes.watch_signals()?;
        loop {
            let (all, now) = (std::mem::take(&mut wakes.queue().wakes), clock::boottime_ns());
            for wake in all {
                match wake {
                    Wake::InputEnded => return Ok(()),
                    Wake::Tick => life.on_tick(self.system.uplink.is_up()),
                    Wake::ChildEnded => reap_orphans(),
                    Wake::Terminated => {
                        life.is_terminated = true;
                        self.agent.on_unfit(&mut self.system, ENDING.to_owned(), now);
                    }
                    Wake::Pass(signal) if life.is_in_step || signal == Signal::SIGTERM as u8 => {
                        self.signal_ranks(signal, now);
                    }
                    Wake::Pass(_) => {}
                }
            }
            if life.is_over(self.system.uplink.is_up(), !self.agent.jobs.is_empty()) {
                return Ok(());
            }
            if let Some(Ending::Broken(errno)) = self.turn() {
                return Err(errno.into());
            }
        }
    }

    /// SIGTERM stops attempts, so that their ends count neither as failures nor as successes. Other signals go to
    /// the ranks' first processes, as srun's tasks get them.
    fn signal_ranks(&mut self, signal: u8, now: u64) {
        for uuid in self.agent.jobs.keys().copied().collect::<Vec<_>>() {
            let attempts: Vec<_> =
                self.agent.jobs.get(&uuid).into_iter().flat_map(|job| job.attempts()).collect();
            let orders = match signal == Signal::SIGTERM as u8 {
                true => attempts
                    .into_iter()
                    .map(|(subtask, attempt)| ToStarter::Stop { subtask, attempt, signal })
                    .collect(),
                false => vec![ToStarter::Signal {
                    signal,
                    only: None,
                    leaders_only: true,
                    wants_checkpoint: false,
                }],
            };
            self.agent.pass_on(&mut self.system, uuid, orders, now);
        }
    }
}

/// Reaps this thread's children only; other threads wait for their own.
fn reap_orphans() {
    let flags = WaitPidFlag::WNOHANG | WaitPidFlag::__WNOTHREAD;
    while waitpid(None, Some(flags)).is_ok_and(|status| status != WaitStatus::StillAlive) {}
}
