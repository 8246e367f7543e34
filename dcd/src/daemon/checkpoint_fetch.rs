//! Launches of restarted attempts wait while checkpoints are fetched from other nodes.
//! Further orders for the job queue behind them in order; an order that ends something cuts the wait short.
//! If the connection to dcsched is lost the queue is dropped, like all orders that have not reached a
//! starter.

use super::uplink::NodeCredentials;
use super::{NodeDaemon, NodeSettings, NodeStateDir, NodeSystem, WorkerMessage};
use crate::data::copies::{CopyEvent, CopyService, CopyStore, CopyTarget, FinishedResult};
use crate::data::nodes::KnownNodes;
use dc_config::{CheckpointStorage, PartnerSetting};
use dc_model::wire::{AttemptLaunch, EndReport, FromStarter, ToStarter};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_starter::client::NodeJobDirs;
use dc_sys::mailbox::Mailbox;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub(super) struct DeferredLaunches {
    by_job: BTreeMap<JobUuid, DeferredOrderQueue>,
    last_fetch_number: u64,
    /// Resumed and preempted jobs: their checkpoints are fetched from other nodes even if no copies are made.
    pub resumed: BTreeSet<JobUuid>,
    /// Attempts that failed on this node, by job. The attempt after such a one needs no fetch: no other node has a
    /// newer checkpoint.
    failed_here: BTreeMap<JobUuid, BTreeSet<(SubtaskId, Attempt)>>,
}

#[derive(Debug)]
struct DeferredOrderQueue {
    /// Sequence number of the checkpoint fetch that these orders wait for.
    fetch_number: u64,
    /// How many orders at the front of the queue the running checkpoint fetch covers.
    covered_orders: usize,
    orders: VecDeque<ToStarter>,
    /// The attempts whose checkpoints are being fetched, and that were not stopped meanwhile.
    restarts: BTreeSet<(SubtaskId, Attempt)>,
    is_gang: bool,
    cancel_fetch: Arc<AtomicBool>,
}

impl DeferredOrderQueue {
    /// Queues an order, or returns it if it stops an attempt that runs already. The fetch ends early only if none of its
    /// attempts will run, since those would begin without their checkpoints.
    fn push(&mut self, order: ToStarter) -> Option<ToStarter> {
        match order {
            ToStarter::Stop { subtask, attempt, .. } => {
                let is_restart = self.restarts.remove(&(subtask, attempt));
                if is_restart && self.is_gang {
                    self.restarts.clear();
                } else if !is_restart && !self.orders.iter().any(|queued| must_precede_stop(queued, subtask))
                {
                    return Some(order);
                }
            }
            ToStarter::KillAll | ToStarter::Close => self.restarts.clear(),
            _ => {}
        }
        if self.restarts.is_empty() {
            self.cancel_fetch.store(true, Ordering::Relaxed);
        }
        self.orders.push_back(order);
        None
    }
}

fn must_precede_stop(order: &ToStarter, stopped: SubtaskId) -> bool {
    match order {
        ToStarter::Launch(launch) => launch.subtask == stopped,
        ToStarter::Save { subtask, .. } | ToStarter::Stop { subtask, .. } => *subtask == stopped,
        ToStarter::StderrNotice { .. } | ToStarter::Nodes { .. } => false,
        _ => true,
    }
}

impl DeferredLaunches {
    /// Drops all orders that wait for checkpoints, and cancels their fetches.
    pub fn clear(&mut self) {
        for (_, queue) in std::mem::take(&mut self.by_job) {
            queue.cancel_fetch.store(true, Ordering::Relaxed);
        }
    }

    /// Drops one job's orders that wait for checkpoints, and cancels its fetch.
    pub fn drop_job(&mut self, job: JobUuid) {
        self.resumed.remove(&job);
        self.failed_here.remove(&job);
        if let Some(queue) = self.by_job.remove(&job) {
            queue.cancel_fetch.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the restarted attempts in a launch order whose checkpoints may be on other nodes.
    fn restarts_needing_checkpoint_fetch(
        &mut self,
        job: JobUuid,
        order: &ToStarter,
    ) -> Vec<(SubtaskId, Attempt)> {
        let of = |launch: &AttemptLaunch| {
            (launch.attempt > Attempt(1)).then_some((launch.subtask, launch.attempt))
        };
        let mut failed = self.failed_here.get_mut(&job);
        let follows_none = |(subtask, attempt): &(SubtaskId, Attempt)| {
            !failed.as_mut().is_some_and(|failed| failed.remove(&(*subtask, Attempt(attempt.0 - 1))))
        };
        match order {
            ToStarter::Launch(launch) => of(launch).filter(follows_none).into_iter().collect(),
            ToStarter::Gang(gang) => gang.ranks.iter().flatten().filter_map(of).collect(),
            _ => Vec::new(),
        }
    }
}

/// Starts the thread that copies checkpoints and results to other nodes.
pub(super) fn start_replicator(
    settings: &NodeSettings,
    state: &NodeStateDir,
    job_dirs: NodeJobDirs,
    own: Option<&NodeCredentials>,
    answers: Mailbox<WorkerMessage>,
) -> CopyService {
    let target = match (settings.checkpoint_storage, &settings.partner) {
        (CheckpointStorage::Shared, _) => None,
        (CheckpointStorage::Local, _) => {
            Some(CopyTarget::Nowhere("checkpoints.keep is \"local\" in dc.toml"))
        }
        (CheckpointStorage::PartnerSetting, PartnerSetting::None) => {
            Some(CopyTarget::Nowhere("node.partner is \"none\" in dc.toml"))
        }
        (CheckpointStorage::PartnerSetting, PartnerSetting::Auto) => Some(CopyTarget::NextNode),
        (CheckpointStorage::PartnerSetting, PartnerSetting::Named(name)) => {
            Some(CopyTarget::Named(name.as_str().to_owned()))
        }
    };
    let tls = own.map(|own| (own.endpoint.clone(), own.trust.clone()));
    let notify = Box::new(move |job, event| {
        answers.push(match event {
            CopyEvent::Notice(text) => WorkerMessage::Notice { job, text },
            CopyEvent::SetCopied(part) => WorkerMessage::SetCopied { job, part },
        });
    });
    CopyService::start(KnownNodes::new(&settings.name, tls), state.path(), job_dirs, target, notify)
}

impl NodeDaemon {
    /// Handles a finished checkpoint fetch: forwards the orders that waited for it.
    pub(super) fn on_checkpoints_fetched(&mut self, job: JobUuid, number: u64, now: u64) {
        if self.system.deferred_launches.by_job.get(&job).is_none_or(|queue| queue.fetch_number != number) {
            return;
        }
        let Some(mut queue) = self.system.deferred_launches.by_job.remove(&job) else { return };
        let later = queue.orders.split_off(queue.covered_orders.min(queue.orders.len()));
        self.agent.forward_orders(&mut self.system, job, queue.orders.into(), now);
        if !later.is_empty() {
            self.agent.on_orders(&mut self.system, job, later.into(), now);
        }
    }
}

impl NodeSystem {
    /// The shared directory for checkpoints and results, if they are kept there.
    pub(super) fn shared_dir(&self) -> Option<PathBuf> {
        self.settings
            .shared_dir
            .clone()
            .filter(|_| self.settings.checkpoint_storage == CheckpointStorage::Shared)
    }

    /// The store of checkpoint and result copies that this node keeps for other nodes.
    pub(super) fn copy_store(&self) -> CopyStore {
        self.copies.store().clone()
    }

    /// Queues a successful attempt's result for copying, or records a failed attempt.
    pub(super) fn record_attempt_end(&mut self, job: JobUuid, report: &FromStarter) {
        let FromStarter::Ended(EndReport { subtask, attempt, outcome, ran_ns, stopped, .. }) = *report else {
            return;
        };
        if outcome.is_success() {
            self.copies.on_result(job, FinishedResult { subtask, attempt, ran_ns });
        } else if !stopped && !outcome.is_start_failure() && !outcome.is_spool_failure() {
            self.deferred_launches.failed_here.entry(job).or_default().insert((subtask, attempt));
        }
    }

    /// Returns the orders that can go to the starter at once, and queues the others until checkpoints have been fetched
    /// from other nodes.
    pub(super) fn await_checkpoints(
        &mut self,
        job: JobUuid,
        orders: Vec<ToStarter>,
    ) -> Option<Vec<ToStarter>> {
        for order in &orders {
            if let ToStarter::Gang(gang) = order {
                self.copies
                    .on_gang_launch(job, gang.ranks.iter().flatten().map(|launch| launch.subtask).collect());
            }
        }
        if let Some(queue) = self.deferred_launches.by_job.get_mut(&job) {
            let urgent = Vec::from_iter(orders.into_iter().filter_map(|order| queue.push(order)));
            return if urgent.is_empty() { None } else { Some(urgent) };
        }
        let launches: Vec<_> = orders
            .iter()
            .flat_map(|order| self.deferred_launches.restarts_needing_checkpoint_fetch(job, order))
            .collect();
        let fetcher = if launches.is_empty() {
            None
        } else {
            self.copies.checkpoint_fetcher(self.deferred_launches.resumed.contains(&job))
        };
        let Some(fetcher) = fetcher else { return Some(orders) };
        self.deferred_launches.last_fetch_number += 1;
        let fetch_number = self.deferred_launches.last_fetch_number;
        let cancel_fetch = Arc::new(AtomicBool::new(false));
        let all = orders.iter().any(|order| matches!(order, ToStarter::Gang(_)));
        let queue = DeferredOrderQueue {
            fetch_number,
            covered_orders: orders.len(),
            orders: orders.into(),
            restarts: launches.iter().copied().collect(),
            is_gang: all,
            cancel_fetch: Arc::clone(&cancel_fetch),
        };
        self.deferred_launches.by_job.insert(job, queue);
        self.workers.start(move || {
            fetcher.fetch(job, &launches, all, &cancel_fetch);
            WorkerMessage::CheckpointsFetched { job, number: fetch_number }
        });
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetch_goes_on_while_any_of_its_attempts_will_run() {
        let stop = |subtask| ToStarter::Stop { subtask: SubtaskId(subtask), attempt: Attempt(2), signal: 15 };
        for is_gang in [false, true] {
            let mut queue = DeferredOrderQueue {
                fetch_number: 1,
                covered_orders: 0,
                orders: VecDeque::new(),
                restarts: [(SubtaskId(0), Attempt(2)), (SubtaskId(1), Attempt(2))].into(),
                is_gang,
                cancel_fetch: Arc::default(),
            };
            assert!(queue.push(stop(7)).is_some());
            let signal = ToStarter::Signal {
                signal: 10,
                only: None,
                leaders_only: false,
                wants_checkpoint: true,
                number: 0,
            };
            let suspension = ToStarter::Suspend { is_suspended: true };
            for (order, is_cancelled) in
                [(signal, false), (suspension, false), (stop(0), is_gang), (stop(1), true)]
            {
                assert!(queue.push(order).is_none());
                assert_eq!(queue.cancel_fetch.load(Ordering::Relaxed), is_cancelled);
            }
        }
    }
}
