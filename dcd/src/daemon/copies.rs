//! Launches of restarted attempts wait while checkpoints are fetched from other nodes.
//! Further orders for the job queue behind them in order; an order that ends something cuts the wait short.
//! If the connection to dcsched is lost the queue is dropped, like all orders that have not reached a
//! starter.

use super::uplink::Identities;
use super::workers::ResultSender;
use super::{Answer, Daemon, Settings, StateDir, System};
use crate::data::copies::{Copies, CopyEvent, CopyTarget, FinishedResult, Store};
use crate::data::nodes::Nodes;
use dc_config::{Keep, Partner};
use dc_model::wire::{FromStarter, Launch, ToStarter};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_starter::client::JobDirs;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub(super) struct Waiting {
    by_job: BTreeMap<JobUuid, Queue>,
    numbers: u64,
    /// Resumed and preempted jobs: their checkpoints are fetched from other nodes even if no copies are made.
    pub resumed: BTreeSet<JobUuid>,
    /// Attempts that have failed here: no other node has a newer checkpoint for the next one.
    failed_here: BTreeMap<JobUuid, BTreeSet<(SubtaskId, Attempt)>>,
}

#[derive(Debug)]
struct Queue {
    /// The number of the fetch that the queue waits for.
    number: u64,
    /// How many orders at the front of the queue this fetch is for.
    first: usize,
    orders: VecDeque<ToStarter>,
    hurry: Arc<AtomicBool>,
}

impl Waiting {
    /// Drops all waiting orders.
    pub fn clear(&mut self) {
        for (_, queue) in std::mem::take(&mut self.by_job) {
            queue.hurry.store(true, Ordering::Relaxed);
        }
    }

    /// Drops the waiting orders of one job.
    pub fn drop_job(&mut self, job: JobUuid) {
        self.resumed.remove(&job);
        self.failed_here.remove(&job);
        if let Some(queue) = self.by_job.remove(&job) {
            queue.hurry.store(true, Ordering::Relaxed);
        }
    }

    /// The launches in an order whose checkpoints may be on other nodes.
    fn restarts_from_elsewhere(&mut self, job: JobUuid, order: &ToStarter) -> Vec<(SubtaskId, Attempt)> {
        let of = |launch: &Launch| (launch.attempt > Attempt(1)).then_some((launch.subtask, launch.attempt));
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
pub(super) fn begin(
    settings: &Settings,
    state: &StateDir,
    job_dirs: JobDirs,
    own: Option<&Identities>,
    answers: ResultSender<Answer>,
) -> Copies {
    let target = match (settings.keep, &settings.partner) {
        (Keep::Shared, _) => None,
        (Keep::Local, _) => Some(CopyTarget::Nowhere("checkpoints.keep is \"local\" in dc.toml")),
        (Keep::Partner, Partner::None) => Some(CopyTarget::Nowhere("node.partner is \"none\" in dc.toml")),
        (Keep::Partner, Partner::Auto) => Some(CopyTarget::NextNode),
        (Keep::Partner, Partner::Named(name)) => Some(CopyTarget::Named(name.as_str().to_owned())),
    };
    let tls = own.map(|own| (own.endpoint.clone(), own.trust.clone()));
    let notify = Box::new(move |job, event| {
        answers.send(match event {
            CopyEvent::Notice(text) => Answer::Notice { job, text },
            CopyEvent::SetCopied(part) => Answer::SetCopied { job, part },
        });
    });
    Copies::begin(Nodes::new(&settings.name, tls), state.path(), job_dirs, target, notify)
}

impl Daemon {
    /// Handles a finished checkpoint fetch: forwards the orders that waited for it.
    pub(super) fn on_brought(&mut self, job: JobUuid, number: u64, now: u64) {
        if self.system.waiting.by_job.get(&job).is_none_or(|queue| queue.number != number) {
            return;
        }
        let Some(mut queue) = self.system.waiting.by_job.remove(&job) else { return };
        let later = queue.orders.split_off(queue.first.min(queue.orders.len()));
        self.agent.pass_on(&mut self.system, job, queue.orders.into(), now);
        if !later.is_empty() {
            self.agent.on_ordered(&mut self.system, job, later.into(), now);
        }
    }
}

impl System {
    /// The shared directory for checkpoints and results, if they are kept there.
    pub(super) fn shared_dir(&self) -> Option<PathBuf> {
        self.settings.shared_dir.clone().filter(|_| self.settings.keep == Keep::Shared)
    }

    /// The store of copies kept for other nodes.
    pub(super) fn copy_store(&self) -> Store {
        self.copies.store().clone()
    }

    /// Queues a successful attempt's result for copying, or records a failed attempt.
    pub(super) fn note_ended(&mut self, job: JobUuid, report: &FromStarter) {
        let FromStarter::Ended { subtask, attempt, outcome, ran_ns, stopped, .. } = *report else { return };
        if outcome.success() {
            self.copies.on_result(job, FinishedResult { subtask, attempt, ran_ns });
        } else if !stopped && !outcome.is_start_failure() {
            self.waiting.failed_here.entry(job).or_default().insert((subtask, attempt));
        }
    }

    /// Returns orders that need no checkpoints from other nodes, and queues the others.
    pub(super) fn await_checkpoints(
        &mut self,
        job: JobUuid,
        orders: Vec<ToStarter>,
    ) -> Option<Vec<ToStarter>> {
        for order in &orders {
            if let ToStarter::Gang(gang) = order {
                self.copies.on_gang(job, gang.ranks.iter().flatten().map(|launch| launch.subtask).collect());
            }
        }
        if let Some(queue) = self.waiting.by_job.get_mut(&job) {
            // Launches, and what belongs to them, can wait; orders that end something should not.
            let waits = |order: &ToStarter| {
                matches!(
                    order,
                    ToStarter::Launch(_)
                        | ToStarter::Gang(_)
                        | ToStarter::Remark { .. }
                        | ToStarter::Save { .. }
                        | ToStarter::Nodes { .. }
                        | ToStarter::FenceWanted(_)
                        | ToStarter::TimeLimit { .. }
                )
            };
            if !orders.iter().all(waits) {
                queue.hurry.store(true, Ordering::Relaxed);
            }
            queue.orders.extend(orders);
            return None;
        }
        let launches: Vec<_> =
            orders.iter().flat_map(|order| self.waiting.restarts_from_elsewhere(job, order)).collect();
        let bring =
            if launches.is_empty() { None } else { self.copies.bring(self.waiting.resumed.contains(&job)) };
        let Some(bring) = bring else { return Some(orders) };
        self.waiting.numbers += 1;
        let number = self.waiting.numbers;
        let hurry = Arc::new(AtomicBool::new(false));
        let all = orders.iter().any(|order| matches!(order, ToStarter::Gang(_)));
        let queue = Queue { number, first: orders.len(), orders: orders.into(), hurry: Arc::clone(&hurry) };
        self.waiting.by_job.insert(job, queue);
        self.workers.start(move || {
            bring.bring(job, &launches, all, &hurry);
            Answer::Brought { job, number }
        });
        None
    }
}
