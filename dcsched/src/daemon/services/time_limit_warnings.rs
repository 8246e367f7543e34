//! Warnings before a time limit: `--signal`, and mails. The scheduler sends them, since its clock enforces the limit
//! whether or not a client is attached.

use super::mail::mail_events;
use crate::daemon::clock;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::aux_state::pending_signals::UserSignal;
use crate::daemon::journal::aux_state::sent_signals::{SentSignal, SentSignals};
use dc_job::job::Job;
use dc_model::cluster::MailEvents;
use dc_model::job::TimeLimitWarning;
use dc_model::{SubtaskId, Tick};
use dcsched_accounting::ledger::UsageLedger;
use dcsched_core::cluster::{Cluster, JobId, JobView, Target};
use std::collections::{BTreeMap, BTreeSet};
use tracing::info;

const SECOND_NS: u64 = 1_000_000_000;
/// The time that a script or a rank gets to install its signal handlers if its `--signal` would be due before it starts.
/// At most half of its time is used.
const STARTUP_NS: u64 = 30 * SECOND_NS;
/// A launch that is sent so long after its decision has waited for a prolog or an epilog.
pub const LATE_LAUNCH_NS: u64 = SECOND_NS / 2;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TimeLimitWarningKind {
    Signal,
    /// A mail at this percentage of the limit.
    Mail(u64),
}

/// Identifies a warning before a time limit. The subtask is set if the limit applies to each task of an array.
type TimeLimitWarningKey = (JobId, Option<SubtaskId>, TimeLimitWarningKind);

/// The schedule of the signals and mails that warn jobs before their time limits.
#[derive(Default, Debug)]
pub struct TimeLimitWarnings {
    due: BTreeSet<(Tick, TimeLimitWarningKey)>,
    /// The due time of each warning; `None` if it has been sent.
    planned: BTreeMap<TimeLimitWarningKey, Option<Tick>>,
    /// The scripts and tasks whose steps were sent a signal in the present run.
    steps_signalled: BTreeSet<(JobId, Option<SubtaskId>)>,
    /// The launched jobs that await a signal, each with the time from which its ranks may get it.
    ready_at: BTreeMap<JobId, Tick>,
}

impl TimeLimitWarnings {
    /// Begins with the signals that earlier schedulers have sent.
    #[must_use]
    pub fn new(sent: &SentSignals) -> Self {
        let mut warnings = Self::default();
        for SentSignal { job, task, has_reached_steps } in sent.iter() {
            warnings.planned.insert((job, task, TimeLimitWarningKind::Signal), None);
            if has_reached_steps {
                warnings.steps_signalled.insert((job, task));
            }
        }
        warnings
    }

    /// The journal's entry for a signal that has just been sent.
    #[must_use]
    pub fn sent_signal(&self, job: JobId, task: Option<SubtaskId>) -> SentSignal {
        SentSignal { job, task, has_reached_steps: self.steps_signalled.contains(&(job, task)) }
    }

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
            if let Some(due) = due {
                self.due.remove(&(due, key));
            }
        }
        while let Some(&signalled) = self.steps_signalled.range((job, task)..=(job, last.1)).next() {
            self.steps_signalled.remove(&signalled);
        }
        if task.is_none() {
            self.ready_at.remove(&job);
        }
    }

    /// Notes that a user has sent a signal to a step of this script or task.
    pub fn on_step_signalled(&mut self, script: JobId, task: Option<SubtaskId>) {
        self.steps_signalled.insert((script, task));
    }

    /// Whether the steps of a script or task have been sent a signal in this run.
    #[must_use]
    pub fn has_signalled_steps(&self, job: JobId, subtask: SubtaskId) -> bool {
        self.steps_signalled.contains(&(job, None)) || self.steps_signalled.contains(&(job, Some(subtask)))
    }

    /// Takes a signal that is sent ahead of its time off the schedule. Returns `false` if it has been sent already.
    pub fn take_signal(&mut self, job: JobId, task: Option<SubtaskId>) -> bool {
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
        if let Some(due) = due {
            self.planned.insert(key, Some(due));
            self.due.insert((due, key));
        }
    }

    /// Schedules the signal and the mails that warn a running attempt before its time limit.
    pub fn plan_for_attempt(&mut self, core: &Cluster, ledger: &UsageLedger, job: JobId, subtask: SubtaskId) {
        let Some(view) = core.tables().job(job).filter(wants_warnings) else { return };
        let Some(machine) = view.job() else { return };
        let options = &machine.spec().options;
        let has_limit_per_task = options.array.is_some() && view.time_limit_ns().is_none();
        let task = if has_limit_per_task { Some(subtask) } else { None };
        let run = start_and_time_limit(core, &view, ledger, subtask);
        if let Some(warning) = options.failure.warning {
            let due = run.map(|(started, limit_ns)| {
                let mut delay_ns = limit_ns.saturating_sub(warning.before_ms.saturating_mul(1_000_000));
                if delay_ns == 0 && view.is_script() {
                    delay_ns = STARTUP_NS.min(limit_ns / 2);
                }
                started.saturating_add(delay_ns)
            });
            self.plan((job, task, TimeLimitWarningKind::Signal), due);
        }
        let wanted = mail_events(&view);
        if has_limit_per_task && !wanted.contains(MailEvents::ARRAY_TASKS) {
            return;
        }
        for (percent, event) in MailEvents::TIME_LIMIT_PERCENT_EVENTS {
            if wanted.contains(event) {
                let due = run.map(|(started, limit_ns)| started.saturating_add(limit_ns / 100 * percent));
                // An earlier scheduler may have sent those that are overdue.
                self.plan(
                    (job, task, TimeLimitWarningKind::Mail(percent)),
                    due.filter(|due| *due > clock::now()),
                );
            }
        }
    }

    /// Call after a launch and its planning. If a prolog has used up the time until the job's signal, the signal is
    /// delayed, since it would kill ranks that have no handlers yet.
    pub fn on_launch(&mut self, core: &Cluster, job: JobId) {
        let Some(&Some(due)) = self.planned.get(&(job, None, TimeLimitWarningKind::Signal)) else { return };
        let Some(view) = core.tables().job(job) else { return };
        let Some((started, limit_ns)) = view.first_launch().zip(view.time_limit_ns()) else { return };
        if self.has_ranks_to_warn(core, job) {
            return;
        }
        let now = clock::now();
        let left_ns = started.saturating_add(limit_ns).saturating_sub(now);
        let is_late = now.saturating_sub(started) > LATE_LAUNCH_NS;
        let startup_ns = if is_late && due < now + SECOND_NS { STARTUP_NS.min(left_ns / 2) } else { 0 };
        self.ready_at.insert(job, now + startup_ns);
    }

    /// Whether a job may have ranks that run while others are launched. Those must get their signal in time.
    fn has_ranks_to_warn(&self, core: &Cluster, job: JobId) -> bool {
        let Some(spec) = core.tables().job(job).and_then(|view| view.job()).map(Job::spec) else {
            return false;
        };
        self.ready_at.contains_key(&job) && !spec.is_gang() && spec.needs.len() > 1
    }

    /// Whether the signal of a job or task would come before its processes can handle it.
    fn is_starting(&self, core: &Cluster, now: Tick, job: JobId, task: Option<SubtaskId>) -> bool {
        if task.is_some() {
            return core.waits_for_prolog(job, task);
        }
        if matches!(self.ready_at.get(&job), Some(ready_at) if now < *ready_at) {
            return true;
        }
        // A restart of dcd during the prolog takes the launch back for a moment.
        let machine = core.tables().job(job).and_then(|view| view.job());
        let is_unlaunched = matches!(machine, Some(machine) if machine.launched_count() == 0);
        (is_unlaunched || core.waits_for_prolog(job, None)) && !self.has_ranks_to_warn(core, job)
    }

    /// Schedules the warnings again for a job that ran before this scheduler started, or whose deadline has moved.
    pub fn plan_for_job(&mut self, core: &Cluster, ledger: &UsageLedger, job: JobId) {
        let Some(view) = core.tables().job(job).filter(wants_warnings) else { return };
        let Some(machine) = view.job() else { return };
        if machine.spec().options.array.is_none() {
            self.plan_for_attempt(core, ledger, job, SubtaskId(0));
            return;
        }
        for running in machine.all_running() {
            self.plan_for_attempt(core, ledger, job, running.subtask);
        }
    }

    /// Takes the next warning that is to be sent now.
    pub fn take_due(&mut self, core: &Cluster, now: Tick) -> Option<TimeLimitWarningKey> {
        while self.due()? <= now {
            let (_, key @ (job, subtask, kind)) = self.due.pop_first()?;
            let is_suspended =
                matches!(subtask, Some(task) if core.tables().task_suspended_since(job, task).is_some());
            let must_wait = kind == TimeLimitWarningKind::Signal
                && (core.status().may_be_stalled(now, job) || self.is_starting(core, now, job, subtask));
            if is_suspended || must_wait {
                self.plan(key, Some(now + SECOND_NS / 4));
                continue;
            }
            self.planned.insert(key, None);
            if !core.tables().continues_after_gap(Target { job, subtask }) {
                return Some(key);
            }
        }
        None
    }

    /// Returns the messages that give a job its `--signal`, each with the job whose starters get it. Without the prefix
    /// `B:`, a job script's signal goes to its steps. An array task without an allocation runs its dcruns itself: its
    /// starter finds their ranks.
    pub fn user_signals(
        &mut self,
        core: &Cluster,
        job_cache: &JobCache,
        job: JobId,
        task: Option<SubtaskId>,
    ) -> Vec<(JobId, UserSignal)> {
        let Some(view) = core.tables().job(job) else { return Vec::new() };
        let warning = view.job().and_then(|machine| machine.spec().options.failure.warning);
        let Some(TimeLimitWarning { signal, leaders_only, .. }) = warning else { return Vec::new() };
        let message = |only| UserSignal { signal, only, leaders_only, wants_checkpoint: true };
        if view.is_script() && has_save_method(core, job_cache, job) {
            // The script's starter asks for a save, and sends the signal only with `B:`.
            return vec![(job, message(task))];
        }
        let mut signals = Vec::new();
        if view.is_script() && !leaders_only {
            self.steps_signalled.insert((job, task));
            let index = task.map(|task| job_cache.user_subtask_number(job, task).0);
            for step in core.tables().steps_of(job, index) {
                signals.push((step, message(None)));
            }
        }
        let request = view.resource_request();
        if leaders_only || !request.has_allocations() {
            signals.push((job, message(task)));
        }
        info!(%job, signal, "the job is near its time limit, or preempted: signalling it");
        signals
    }
}

/// Whether a job has `--save-by`.
fn has_save_method(core: &Cluster, job_cache: &JobCache, job: JobId) -> bool {
    let Some(decoded) = job_cache.decoded_job(core, job) else { return false };
    matches!(&decoded.record.options.node.restart_files, Some(files) if files.save_by.is_some())
}

fn wants_warnings(view: &JobView<'_>) -> bool {
    let has_signal = matches!(view.job(), Some(job) if job.spec().options.failure.warning.is_some());
    has_signal || mail_events(view) != MailEvents::NONE
}

/// When the time limit of a running attempt began to count, and its length in ns.
pub fn start_and_time_limit(
    core: &Cluster,
    view: &JobView<'_>,
    ledger: &UsageLedger,
    subtask: SubtaskId,
) -> Option<(Tick, u64)> {
    let options = &view.job()?.spec().options;
    if options.array.is_none() || view.time_limit_ns().is_some() {
        return view.first_launch().zip(view.time_limit_ns());
    }
    let started = ledger.running_attempt(view.id, subtask)?.since;
    match core.tables().task_limit_s(view.id, subtask) {
        0 => None,
        seconds => Some((started, u64::from(seconds) * SECOND_NS)),
    }
}
