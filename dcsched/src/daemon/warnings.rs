//! Warnings before a time limit: `--signal`, and mails. The scheduler sends them, since its clock enforces the limit
//! whether or not a client is attached.

use super::{Daemon, clock};
use dc_model::cluster::MailOn;
use dc_model::job::Warning;
use dc_model::wire::ToStarter;
use dc_model::{SubtaskId, Tick};
use dcsched_core::cluster::JobId;
use std::collections::{BTreeMap, BTreeSet};
use tracing::info;

const SECOND_NS: u64 = 1_000_000_000;
/// If a script's signal is due before its start, it has this long to set its handlers, or half of its time.
const START_NS: u64 = 30 * SECOND_NS;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Signal,
    /// A mail at this percentage of the limit.
    Mail(u64),
}

/// Identifies a warning. The subtask is set if the limit applies to each task of an array.
type Key = (JobId, Option<SubtaskId>, Kind);

/// Which jobs are to be warned, and when.
#[derive(Debug, Default)]
pub struct Warnings {
    due: BTreeSet<(Tick, Key)>,
    /// Due times of the warnings planned since this scheduler started; `None` if already sent.
    planned: BTreeMap<Key, Option<Tick>>,
}

impl Warnings {
    /// When the next warning is due.
    #[must_use]
    pub fn due(&self) -> Option<Tick> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Drops the warnings of a task that has ended, or of the whole job if `task` is `None`.
    pub fn on_ended(&mut self, job: JobId, task: Option<SubtaskId>) {
        let last = (job, task.or(Some(SubtaskId(u32::MAX))), Kind::Mail(u64::MAX));
        while let Some((&key, &due)) = self.planned.range((job, task, Kind::Signal)..=last).next() {
            self.planned.remove(&key);
            due.map(|due| self.due.remove(&(due, key)));
        }
    }

    /// Sets or moves a warning, unless it was sent. `due` is `None` if there is no limit.
    fn plan(&mut self, key: Key, due: Option<Tick>) {
        match self.planned.get(&key) {
            Some(None) => return,
            Some(Some(old)) => drop(self.due.remove(&(*old, key))),
            None => {}
        }
        self.planned.remove(&key);
        self.planned.extend(due.map(|due| (key, Some(due))));
        self.due.extend(due.map(|due| (due, key)));
    }
}

impl Daemon {
    fn has_warnings(&self, job: JobId) -> bool {
        let machine = self.core.job(job).and_then(|view| view.job());
        machine.is_some_and(|it| {
            it.spec().options.failure.warning.is_some() || self.mail_on(job) != MailOn::NONE
        })
    }

    /// Plans the warnings that belong to a running attempt.
    pub(super) fn plan_warnings(&mut self, job: JobId, subtask: SubtaskId) {
        let Some((view, machine)) = self.core.job(job).and_then(|view| Some((view, view.job()?))) else {
            return;
        };
        let (options, mail_on) = (&machine.spec().options, self.mail_on(job));
        if !self.has_warnings(job) {
            return;
        }
        let task = Some(subtask).filter(|_| options.array.is_some() && view.time_limit_ns().is_none());
        let run = match task {
            Some(task) => {
                let began = self.noted.ledger.attempt(job, task).map(|attempt| attempt.since);
                began.zip(options.failure.subtask_time_s.map(|seconds| u64::from(seconds) * SECOND_NS))
            }
            None => view.first_launch().zip(view.time_limit_ns()),
        };
        if let Some(warning) = options.failure.warning {
            let due = run.map(|(began, limit_ns)| {
                let ns = limit_ns.saturating_sub(warning.before_ms.saturating_mul(1_000_000));
                began.saturating_add(if ns == 0 && view.is_script() {
                    START_NS.min(limit_ns / 2)
                } else {
                    ns
                })
            });
            self.warnings.plan((job, task, Kind::Signal), due);
        }
        let wants_mails = task.is_none() || mail_on.has(MailOn::ARRAY_TASKS);
        for (percent, _) in MailOn::AT_PERCENT.into_iter().filter(|(_, on)| wants_mails && mail_on.has(*on)) {
            let due = run.map(|(began, limit_ns)| began.saturating_add(limit_ns / 100 * percent));
            // An earlier scheduler may have sent those that are overdue.
            self.warnings.plan((job, task, Kind::Mail(percent)), due.filter(|due| *due > clock::now()));
        }
    }

    /// Plans the warnings of a job that ran before this scheduler started, or whose deadline has moved.
    pub(super) fn plan_warnings_again(&mut self, job: JobId) {
        let Some(machine) = self.core.job(job).and_then(|view| view.job()).filter(|_| self.has_warnings(job))
        else {
            return;
        };
        let running = match machine.spec().options.array {
            Some(_) => machine.all_running().iter().map(|running| running.subtask).collect(),
            None => vec![SubtaskId(0)],
        };
        running.into_iter().for_each(|subtask| self.plan_warnings(job, subtask));
    }

    pub(super) fn warn_jobs(&mut self) {
        let now = clock::now();
        while self.warnings.due().is_some_and(|due| due <= now)
            && let Some((_, key @ (job, task, kind))) = self.warnings.due.pop_first()
        {
            if kind == Kind::Signal && self.core.may_stand_still(now, job) {
                self.warnings.plan(key, Some(now + SECOND_NS / 4));
                continue;
            }
            self.warnings.planned.insert(key, None);
            match kind {
                Kind::Signal => self.signal_before_limit(job, task),
                Kind::Mail(percent) => self.mail(job, task, &format!("Reached {percent}% of time limit")),
            }
        }
    }

    /// Without `B:` a script's signal is for its steps. A task without an allocation runs its dcruns itself: its starter
    /// finds their ranks.
    fn signal_before_limit(&mut self, job: JobId, task: Option<SubtaskId>) {
        let Some((view, machine)) = self.core.job(job).and_then(|view| Some((view, view.job()?))) else {
            return;
        };
        let Some(Warning { signal, leaders_only, .. }) = machine.spec().options.failure.warning else {
            return;
        };
        let message = |only| ToStarter::Signal { signal, only, leaders_only, wants_checkpoint: true };
        let is_own = leaders_only || view.wants().holds.is_none();
        if view.is_script() && !leaders_only {
            for step in self.core.steps_of(job, task.map(|task| self.shown_subtask(job, task).0)) {
                self.signal_job(step, &message(None));
            }
        }
        if is_own {
            self.signal_job(job, &message(task));
        }
        info!(job, signal, "the job is near its time limit: signalling it");
    }
}
