//! The loop of an ephemeral node: what signals mean to it, and when it ends.

use super::slurm;
use crate::daemon::event_loop::NodeDaemonExit;
use crate::daemon::{NodeDaemon, WorkerMessage, clock};
use dc_model::cluster::FromNode;
use dc_model::wire::ToStarter;
use dc_net::private::{NodeLaunchOrigin, SIGTERM_DRAIN_REASON, StdioTunnel, spawn_detached};
use dc_sys::mailbox::Mailbox;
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
const DISCONNECT_TIMEOUT_S: u32 = 300;
/// Seconds without a scheduler after which a node that may have to requeue the Slurm job exits. Longer than for other
/// nodes: Slurm takes minutes to notice a lost host.
const WATCHER_DISCONNECT_TIMEOUT_S: u32 = 1200;
const SLURM_QUERY_INTERVAL_S: u32 = 20;
/// Delay before a signal is forwarded. Where Slurm signals all processes of the step, starters have received it by
/// then, and do not repeat it.
const SIGNAL_FORWARD_DELAY: Duration = Duration::from_millis(100);
/// Signals that are not forwarded to ranks: they concern this process, or Slurm sends them around a suspension.
const SIGNALS_NOT_FORWARDED: [Signal; 6] =
    [Signal::SIGCONT, Signal::SIGTSTP, Signal::SIGTTIN, Signal::SIGTTOU, Signal::SIGPIPE, Signal::SIGXFSZ];

#[derive(Clone, Copy, Debug)]
enum EphemeralEvent {
    InputEnded,
    /// A second without a signal has passed.
    Tick,
    ChildEnded,
    Terminated,
    /// Forward this signal to the ranks.
    ForwardSignal(u8),
}

/// Sends events from other threads to an ephemeral node's loop, and queues those that come before the loop exists.
#[derive(Clone, Default)]
pub struct EphemeralEventSender(Arc<Mutex<EphemeralEventQueue>>);

#[derive(Default)]
struct EphemeralEventQueue {
    events: Vec<EphemeralEvent>,
    waker: Option<Mailbox<WorkerMessage>>,
}

impl EphemeralEventSender {
    fn queue(&self) -> MutexGuard<'_, EphemeralEventQueue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, event: EphemeralEvent) {
        let mut queue = self.queue();
        queue.events.push(event);
        queue.waker.iter().for_each(|waker| waker.push(WorkerMessage::EphemeralEvent));
    }

    /// Reads standard input to its end, for the tunnel if there is one.
    pub fn watch_stdin(&self, tunnel: Option<StdioTunnel>) -> io::Result<()> {
        let this = self.clone();
        spawn_detached("input", move || {
            match tunnel {
                Some(tunnel) => tunnel.serve(io::stdin().lock()),
                None => drop(io::copy(&mut io::stdin(), &mut io::sink())),
            }
            this.send(EphemeralEvent::InputEnded);
        })
    }

    fn watch_signals(&self) -> io::Result<()> {
        let signals = SignalFd::with_flags(&SigSet::all(), SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let this = self.clone();
        spawn_detached("signals", move || {
            loop {
                let _ = poll(&mut [PollFd::new(signals.as_fd(), PollFlags::POLLIN)], 1000u16);
                match signals.read_signal() {
                    Ok(Some(info)) => this.on_signal(info.ssi_signo as u8),
                    _ => this.send(EphemeralEvent::Tick),
                }
            }
        })
    }

    fn on_signal(&self, number: u8) {
        match Signal::try_from(i32::from(number)) {
            Ok(Signal::SIGCHLD) => return self.send(EphemeralEvent::ChildEnded),
            Ok(Signal::SIGTERM) => self.send(EphemeralEvent::Terminated),
            Ok(signal) if SIGNALS_NOT_FORWARDED.contains(&signal) => return,
            _ => {}
        }
        let this = self.clone();
        let _ = spawn_detached("signal", move || {
            std::thread::sleep(SIGNAL_FORWARD_DELAY);
            this.send(EphemeralEvent::ForwardSignal(number));
        });
    }
}

/// The state that decides when an ephemeral node exits.
pub struct EphemeralLifetime {
    /// The boot message's file, which replaces standard input: its removal ends the node.
    file: Option<PathBuf>,
    is_in_step: bool,
    /// Whether the scheduler ends this node after SIGTERM, which may only be a warning.
    is_stopped_by_scheduler: bool,
    /// The host of the batch script, if this node watches for its loss.
    watched_batch_host: Option<String>,
    /// Seconds without a scheduler, counted in ticks so that a suspension is excluded.
    disconnected_s: u32,
    is_terminated: bool,
}

impl EphemeralLifetime {
    pub fn new(origin: &NodeLaunchOrigin, file: Option<&Path>) -> Self {
        let (is_in_step, watched_batch_host) = match origin {
            NodeLaunchOrigin::Slurm { batch_host, .. } => {
                (true, batch_host.clone().filter(|_| slurm::is_watcher_node()))
            }
            NodeLaunchOrigin::Host { .. } => (false, None),
        };
        let is_stopped_by_scheduler = matches!(origin, NodeLaunchOrigin::Slurm { is_lent: false, .. });
        Self {
            file: file.map(Path::to_owned),
            is_in_step,
            is_stopped_by_scheduler,
            watched_batch_host,
            disconnected_s: 0,
            is_terminated: false,
        }
    }

    fn on_tick(&mut self, is_connected: bool) {
        self.disconnected_s = if is_connected { 0 } else { self.disconnected_s + 1 };
        if let Some(host) = self
            .watched_batch_host
            .clone()
            .filter(|_| self.disconnected_s % SLURM_QUERY_INTERVAL_S == SLURM_QUERY_INTERVAL_S - 1)
        {
            let _ = spawn_detached("squeue", move || slurm::requeue_if_batch_host_lost(&host));
        }
    }

    fn should_exit(&self, is_connected: bool, has_jobs: bool) -> bool {
        let timeout_s = if self.watched_batch_host.is_some() {
            WATCHER_DISCONNECT_TIMEOUT_S
        } else {
            DISCONNECT_TIMEOUT_S
        };
        // After SIGTERM standard input may stay open. Ranks have time to save.
        self.is_terminated && !(is_connected && (has_jobs || self.is_stopped_by_scheduler))
            || !is_connected && self.file.as_ref().is_some_and(|file| !file.exists())
            || self.disconnected_s > timeout_s
    }
}

impl NodeDaemon {
    /// Runs the loop of an ephemeral node. Must run in the main thread, which inherits orphans.
    pub(super) fn serve_ephemeral(
        &mut self,
        events: &EphemeralEventSender,
        mut lifetime: EphemeralLifetime,
    ) -> io::Result<()> {
        self.signals.set_mask(&SigSet::empty())?;
        events.queue().waker = Some(self.system.workers.results.clone());
        events.watch_signals()?;
        loop {
            let (all, now) = (std::mem::take(&mut events.queue().events), clock::boottime_ns());
            for event in all {
                match event {
                    EphemeralEvent::InputEnded => return Ok(()),
                    EphemeralEvent::Tick => lifetime.on_tick(self.system.uplink.is_up()),
                    EphemeralEvent::ChildEnded => reap_orphans(),
                    EphemeralEvent::Terminated => {
                        lifetime.is_terminated = true;
                        let drain = FromNode::Unhealthy { reason: SIGTERM_DRAIN_REASON.to_owned() };
                        self.agent.send_if_accepted(&mut self.system, &drain, now);
                    }
                    EphemeralEvent::ForwardSignal(signal)
                        if lifetime.is_in_step || signal == Signal::SIGTERM as u8 =>
                    {
                        self.signal_ranks(signal, now);
                    }
                    EphemeralEvent::ForwardSignal(_) => {}
                }
            }
            if lifetime.should_exit(self.system.uplink.is_up(), !self.agent.jobs.is_empty()) {
                return Ok(());
            }
            if let Some(NodeDaemonExit::PollFailed(errno)) = self.run_once() {
                return Err(errno.into());
            }
        }
    }

    /// Forwards a signal to all ranks on this node. SIGTERM stops their attempts, so that their ends count neither as
    /// failures nor as successes. Other signals go to the ranks' first processes, as srun's tasks get them.
    fn signal_ranks(&mut self, signal: u8, now: u64) {
        for uuid in self.agent.jobs.keys().copied().collect::<Vec<_>>() {
            let attempts: Vec<_> =
                self.agent.jobs.get(&uuid).into_iter().flat_map(|job| job.running_attempts()).collect();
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
                    number: 0,
                }],
            };
            self.agent.forward_orders(&mut self.system, uuid, orders, now);
        }
    }
}

/// Reaps the exited children of this thread only; other threads wait for their own.
fn reap_orphans() {
    let flags = WaitPidFlag::WNOHANG | WaitPidFlag::__WNOTHREAD;
    while waitpid(None, Some(flags)).is_ok_and(|status| status != WaitStatus::StillAlive) {}
}
