//! Warnings before a time limit: `--signal`, and mails. The scheduler sends them, since its clock enforces the limit
//! whether or not a client is attached.

use crate::daemon::{Daemon, clock};
use dc_model::cluster::MailEvents;
use dc_model::job::TimeLimitWarning;
use dc_model::wire::ToStarter;
use dc_model::{SubtaskId, Tick};
use dcsched_core::cluster::JobId;
use std::collections::{BTreeMap, BTreeSet};
use tracing::info;

const SECOND_NS: u64 = 1_000_000_000;
/// The time that a job script gets to install its signal handlers if its `--signal` would be due before it starts. At
/// most half of its time limit is used.
const SCRIPT_STARTUP_NS: u64 = 30 * SECOND_NS;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum TimeLimitWarningKind {
    Signal,
    /// A mail at this percentage of the limit.
    Mail(u64),
}

/// Identifies a warning before a time limit. The subtask is set if the limit applies to each task of an array.
type TimeLimitWarningKey = (JobId, Option<SubtaskId>, TimeLimitWarningKind);

/// The schedule of the signals and mails that warn jobs before their time limits.
#[derive(Debug, Default)]
pub struct TimeLimitWarnings {
    due: BTreeSet<(Tick, TimeLimitWarningKey)>,
    /// Due times of the warnings planned since this scheduler started; `None` if already sent.
    planned: BTreeMap<TimeLimitWarningKey, Option<Tick>>,
    /// When the `--signal` of a script's present run was sent to its steps.
    steps_signalled: BTreeMap<(JobId, Option<SubtaskId>), Tick>,
}

impl TimeLimitWarnings {
    /// When the next warning is due.
    #[must_use]
    pub fn due(&self) -> Option<Tick> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Drops the warnings of a task that has ended, or of the whole job if `task` is `None`.
    pub fn on_ended(&mut self, job: JobId, task: Option<SubtaskId>) {
        let last = (job, task.or(Some(SubtaskId(u32::MAX))), TimeLimitWarningKind::Mail(u64::MAX));
        while let Some((&key, &due)) =
            self.planned.range((job, task, TimeLimitWarningKind::Signal)..=last).next()
        {
            self.planned.remove(&key);
            self.steps_signalled.remove(&(job, key.1));
            due.map(|due| self.due.remove(&(due, key)));
        }
    }

    /// Whether the steps of a script or task have been sent its `--signal` at this time or later.
    #[must_use]
    pub fn has_signalled_steps_since(&self, job: JobId, subtask: SubtaskId, since: Tick) -> bool {
        let mut sent =
            [None, Some(subtask)].into_iter().filter_map(|task| self.steps_signalled.get(&(job, task)));
        sent.any(|at| *at >= since)
    }

    /// Takes a signal that is sent ahead of its time off the schedule. Returns `false` if it has been sent already.
    fn take_signal(&mut self, job: JobId, task: Option<SubtaskId>) -> bool {
        let key = (job, task, TimeLimitWarningKind::Signal);
        match self.planned.insert(key, None) {
            Some(None) => return false,
            Some(Some(due)) => drop(self.due.remove(&(due, key))),
            None => {}
        }
        true
    }

    /// Schedules or reschedules a time-limit warning, unless it was already sent. `due` is `None` if there is no limit.
    fn plan(&mut self, key: TimeLimitWarningKey, due: Option<Tick>) {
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
    fn wants_time_limit_warnings(&self, job: JobId) -> bool {
        let machine = self.core.jobs().get(job).and_then(|view| view.job());
        machine.is_some_and(|it| {
            it.spec().options.failure.warning.is_some() || self.mail_events(job) != MailEvents::NONE
        })
    }

    /// When the time limit of a running attempt began to count, and its length in ns.
    pub(crate) fn start_and_time_limit(&self, job: JobId, subtask: SubtaskId) -> Option<(Tick, u64)> {
        let view = self.core.jobs().get(job)?;
        let options = &view.job()?.spec().options;
        if options.array.is_none() || view.time_limit_ns().is_some() {
            return view.first_launch().zip(view.time_limit_ns());
        }
        let started = self.aux_state.ledger.running_attempt(job, subtask)?.since;
        Some((started, u64::from(options.failure.subtask_time_s?) * SECOND_NS))
    }

    /// Schedules the signal and the mails that warn a running attempt before its time limit.
    pub(crate) fn plan_time_limit_warnings(&mut self, job: JobId, subtask: SubtaskId) {
        let Some((view, machine)) = self.core.jobs().get(job).and_then(|view| Some((view, view.job()?)))
        else {
            return;
        };
        let (options, mail_on) = (&machine.spec().options, self.mail_events(job));
        if !self.wants_time_limit_warnings(job) {
            return;
        }
        let task = Some(subtask).filter(|_| options.array.is_some() && view.time_limit_ns().is_none());
        let run = self.start_and_time_limit(job, subtask);
        if let Some(warning) = options.failure.warning {
            let due = run.map(|(started, limit_ns)| {
                let ns = limit_ns.saturating_sub(warning.before_ms.saturating_mul(1_000_000));
                started.saturating_add(if ns == 0 && view.is_script() {
                    SCRIPT_STARTUP_NS.min(limit_ns / 2)
                } else {
                    ns
                })
            });
            self.warnings.plan((job, task, TimeLimitWarningKind::Signal), due);
        }
        let sends_mails = task.is_none() || mail_on.contains(MailEvents::ARRAY_TASKS);
        for (percent, _) in MailEvents::TIME_LIMIT_PERCENT_EVENTS
            .into_iter()
            .filter(|(_, on)| sends_mails && mail_on.contains(*on))
        {
            let due = run.map(|(started, limit_ns)| started.saturating_add(limit_ns / 100 * percent));
            // An earlier scheduler may have sent those that are overdue.
            self.warnings.plan(
                (job, task, TimeLimitWarningKind::Mail(percent)),
                due.filter(|due| *due > clock::now()),
            );
        }
    }

    /// Schedules the time-limit warnings again for a job that ran before this scheduler started, or whose deadline has
    /// moved.
    pub(crate) fn replan_time_limit_warnings(&mut self, job: JobId) {
        let Some(machine) = self
            .core
            .jobs()
            .get(job)
            .and_then(|view| view.job())
            .filter(|_| self.wants_time_limit_warnings(job))
        else {
            return;
        };
        let running = match machine.spec().options.array {
            Some(_) => machine.all_running().iter().map(|running| running.subtask).collect(),
            None => vec![SubtaskId(0)],
        };
        running.into_iter().for_each(|subtask| self.plan_time_limit_warnings(job, subtask));
    }

    pub(crate) fn send_due_warnings(&mut self) {
        let now = clock::now();
        while self.warnings.due().is_some_and(|due| due <= now)
            && let Some((_, key @ (job, task, kind))) = self.warnings.due.pop_first()
        {
            if kind == TimeLimitWarningKind::Signal && self.core.status().may_be_stalled(now, job) {
                self.warnings.plan(key, Some(now + SECOND_NS / 4));
                continue;
            }
            self.warnings.planned.insert(key, None);
            if self.core.jobs().continues_after_gap(job) {
                continue;
            }
            match kind {
                TimeLimitWarningKind::Signal => self.send_user_signal(job, task),
                TimeLimitWarningKind::Mail(percent) => {
                    self.queue_mail(job, task, &format!("Reached {percent}% of time limit"))
                }
            }
        }
    }

    /// Sends a preempted job or subtask its `--signal`. As in Slurm, a run gets that signal only once.
    pub(crate) fn send_user_signal_once(&mut self, job: JobId, task: Option<SubtaskId>) {
        if self.warnings.take_signal(job, task) {
            self.send_user_signal(job, task);
        }
    }

    /// Sends a job its `--signal`. Without the prefix `B:`, a job script's signal goes to its
    /// steps. An array task without an allocation runs its dcruns itself: its starter finds their ranks.
    fn send_user_signal(&mut self, job: JobId, task: Option<SubtaskId>) {
        let Some((view, machine)) = self.core.jobs().get(job).and_then(|view| Some((view, view.job()?)))
        else {
            return;
        };
        let Some(TimeLimitWarning { signal, leaders_only, .. }) = machine.spec().options.failure.warning
        else {
            return;
        };
        let message = |only| ToStarter::Signal { signal, only, leaders_only, wants_checkpoint: true };
        let is_own = leaders_only
            || view.resource_request().own_allocation.is_none()
                && !view.resource_request().has_task_allocations();
        if view.is_script() && !leaders_only {
            self.warnings.steps_signalled.insert((job, task), clock::now());
            for step in
                self.core.allocations().steps_of(job, task.map(|task| self.user_subtask_number(job, task).0))
            {
                self.send_to_job_starters(step, &message(None));
            }
        }
        if is_own {
            self.send_to_job_starters(job, &message(task));
        }
        info!(job, signal, "the job is near its time limit, or preempted: signalling it");
    }
}
