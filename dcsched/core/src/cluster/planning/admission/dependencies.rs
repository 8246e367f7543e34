//! Jobs that may not have cores yet, because they wait for other jobs, for a start time, or for their release. Such
//! jobs stay out of the queue until all their conditions are met; a job whose dependency can never be met ends, with
//! the reason. Only a requeued singleton waits for a job with a higher number, and only if that does not wait for it.
//! docs/design/cluster-states.md
//! has the table.

use super::admit::{policy_hold_reason, policy_hold_with_update_keys};
use super::aftercorr::{self, AftercorrTracker};
use super::epilog_waits::{DueEpilog, EpilogWaits, due_epilog};
use crate::cluster::planning::effects::Effects;
use dc_job::job::SubtaskPhase;
use dc_model::cluster::control::ControlRecord;
use dc_model::cluster::{After, ClusterRecord, Hold, JobKind, RunId, When};
use dc_model::{JobId, Tick, TimeSpec, exit};
use dcsched_fit::SECOND_NS;
use dcsched_state::Tables;
use std::collections::{BTreeMap, BTreeSet};

/// Prefix of the end reason of a job whose dependency can never be met.
pub const UNMET_DEPENDENCY_PREFIX: &str = "dependency ";
const MINUTE_NS: u64 = 60 * SECOND_NS;

/// Reads a job's name from its record. Must be deterministic.
pub type JobNameFn = fn(&[u8]) -> Option<String>;

/// A job's user, name and number.
type SingletonKey = (u32, String, JobId);

#[derive(Clone, Default, Debug)]
pub(crate) struct DependencyTracker {
    /// Held-back jobs to check again, because something has changed that they may wait for.
    to_check: BTreeSet<JobId>,
    /// For each job, the jobs that depend on it.
    dependents: BTreeMap<JobId, BTreeSet<JobId>>,
    /// Dependencies on array tasks, each as the array job, the task's index, and the dependent job. One without an
    /// index waits for the start of all tasks.
    task_dependents: BTreeSet<(JobId, Option<u32>, JobId)>,
    /// Jobs that have not ended, by user and name; without those in another job's allocation.
    jobs_by_name: BTreeSet<SingletonKey>,
    read_job_name: Option<JobNameFn>,
    /// The earliest start times of held-back jobs.
    start_times: BTreeSet<(Tick, JobId)>,
    /// When the dependencies were last checked.
    checked_at: Tick,
    pub(crate) aftercorr: AftercorrTracker,
    pub(crate) epilog_waits: EpilogWaits,
}

/// Whether a dependency on another job is met.
enum DependencyStatus {
    Met,
    NotYet,
    /// The other job has ended as wanted, and only its epilogs are awaited.
    MetAfter(DueEpilog),
    /// The dependency will be met at this time.
    MetAt(Tick),
    /// The dependency can never be met, for this reason.
    Never(String),
}

/// How far a job or task has got that another job waits for.
#[derive(Clone, Copy)]
struct Progress {
    /// When it started, or ended without starting.
    started_at: Option<Tick>,
    has_ended: bool,
    /// The exit status after its end, if that is still known.
    status: Option<u8>,
}

impl DependencyTracker {
    pub fn new(read_job_name: JobNameFn) -> Self {
        Self { read_job_name: Some(read_job_name), ..Self::default() }
    }

    /// The next start time of a held-back job.
    pub fn next_start_time(&self) -> Option<Tick> {
        self.start_times.first().map(|(due, _)| *due)
    }

    /// Indexes a job's name, and what it waits for if it is held back.
    pub(crate) fn track_job(&mut self, tables: &Tables, id: JobId) {
        if let Some(key) = self.singleton_key(tables, id) {
            self.jobs_by_name.insert(key);
        }
        self.track_aftercorr(tables, id);
        if !tables.is_held_back(id) {
            return;
        }
        let entry = &tables.jobs[id];
        let waits = &entry.resource_request.waits;
        for after in &waits.after {
            self.dependents.entry(after.job).or_default().insert(id);
            if after.task.is_some() || after.when == When::After {
                self.task_dependents.insert((after.job, after.task, id));
            }
        }
        if let Some(due) = waits.begin_ns {
            self.start_times.insert((due, id));
        }
        self.to_check.insert(id);
    }

    /// Queues a check of a held-back job, because something has changed that it may wait for.
    pub(crate) fn recheck_held_job(&mut self, tables: &Tables, id: JobId) {
        if tables.is_held_back(id) {
            self.to_check.insert(id);
        }
    }

    /// Queues checks of a job whose occupancy of a node is over, and of the jobs and tasks that have waited for that.
    pub(crate) fn on_occupancy_over(&mut self, tables: &Tables, id: JobId) {
        self.recheck_held_job(tables, id);
        for waiter in self.epilog_waits.take_released(tables, id) {
            self.recheck_waiter(tables, waiter);
        }
    }

    /// Queues checks of all that wait for epilogs, since a restarted scheduler now knows which ones are due.
    pub(crate) fn on_all_nodes_reported(&mut self, tables: &Tables) {
        for waiter in self.epilog_waits.take_all() {
            self.recheck_waiter(tables, waiter);
        }
    }

    fn recheck_waiter(&mut self, tables: &Tables, waiter: RunId) {
        match waiter.task {
            Some(index) => self.aftercorr.recheck_task(waiter.job, index),
            None => {
                self.recheck_held_job(tables, waiter.job);
                self.track_aftercorr(tables, waiter.job);
            }
        }
    }

    /// Whether a job or task waits for this job's epilogs, and so still needs to know how it has ended.
    pub(crate) fn is_epilog_awaited(&self, ended: JobId) -> bool {
        self.epilog_waits.of_job(ended).next().is_some()
    }

    /// Records the dependencies on a job that only its epilogs hold up, because a resume is about to replace that job.
    pub(crate) fn end_waits_for_epilogs(&mut self, effects: &mut Effects<'_>, ended: JobId) {
        let waiters: Vec<JobId> = self.epilog_waits.of_job(ended).map(|(_, waiter)| waiter.job).collect();
        for id in waiters {
            let Some(entry) = effects.jobs.get(id).filter(|entry| entry.end.is_none()) else {
                continue;
            };
            for after in entry.resource_request.waits.after.clone() {
                if after.job == ended
                    && matches!(self.dependency_status(effects, id, after), DependencyStatus::MetAfter(_))
                {
                    effects.commit(ClusterRecord::WaitOver { job: id, after });
                    self.recheck_held_job(effects, id);
                }
            }
        }
    }

    /// Removes a job from the index of names, before it is renamed or when it ends.
    pub(crate) fn remove_from_name_index(&mut self, tables: &Tables, id: JobId) {
        let Some(key) = self.singleton_key(tables, id) else { return };
        if self.jobs_by_name.remove(&key) {
            self.recheck_first_job_with_name(&key);
        }
    }

    /// Only the first job of a name can become free to start when another one stops.
    fn recheck_first_job_with_name(&mut self, key: &SingletonKey) {
        let first = self.jobs_with_name(key).next();
        self.to_check.extend(first);
    }

    /// Lets a requeued singleton check whether it still has to wait for this later job.
    pub(crate) fn on_job_held_back(&mut self, tables: &Tables, id: JobId) {
        if let Some(key) = self.singleton_key(tables, id)
            && self.jobs_with_name(&key).next() != Some(id)
        {
            self.recheck_first_job_with_name(&key);
        }
    }

    /// The user and job name by which `singleton` dependencies compare a job; `None` for a job in another job's
    /// allocation.
    fn singleton_key(&self, tables: &Tables, id: JobId) -> Option<SingletonKey> {
        let entry = tables.jobs.get(id)?;
        if entry.resource_request.allocation.is_some() {
            return None;
        }
        let read_job_name = self.read_job_name?;
        let name = read_job_name(&entry.record.bytes())?;
        Some((entry.uid, name, id))
    }

    /// Queues checks of the jobs that depend on a job that has started.
    pub(crate) fn notify_dependents_of_start(&mut self, id: JobId) {
        if let Some(dependents) = self.dependents.get(&id) {
            self.to_check.extend(dependents);
        }
    }

    /// Queues checks of the jobs that depend on an array task that has started or ended. Without an index, these are
    /// the jobs that wait for the start of all tasks.
    pub(crate) fn notify_dependents_of_task(&mut self, id: JobId, index: Option<u32>) {
        let jobs = self.task_dependents.range((id, index, JobId::MIN)..=(id, index, JobId::MAX));
        self.to_check.extend(jobs.map(|(.., job)| *job));
    }

    /// Queues checks of the jobs that depend on a job that has ended.
    pub(crate) fn notify_dependents_of_end(&mut self, tables: &Tables, id: JobId) {
        let of_job = (id, None, JobId::MIN)..(id.next(), None, JobId::MIN);
        while let Some(&key) = self.task_dependents.range(of_job.clone()).next() {
            self.task_dependents.remove(&key);
        }
        if let Some(dependents) = self.dependents.remove(&id) {
            self.to_check.extend(dependents);
        }
        self.remove_from_name_index(tables, id);
        self.on_aftercorr_target_ended(id);
    }

    fn jobs_with_name(&self, (uid, name, _): &SingletonKey) -> impl Iterator<Item = JobId> {
        let same =
            self.jobs_by_name.range((*uid, name.clone(), JobId::MIN)..=(*uid, name.clone(), JobId::MAX));
        same.map(|(.., id)| *id)
    }

    /// Queues checks of the jobs whose start time has come.
    pub(crate) fn queue_due_jobs(&mut self, tables: &Tables, now: Tick) {
        let checked_at = tables.confirmed_time(now);
        self.checked_at = checked_at;
        while let Some(&(due, id)) = self.start_times.first()
            && due <= checked_at
        {
            self.start_times.pop_first();
            self.to_check.insert(id);
        }
    }

    pub(crate) fn next_job_to_check(&mut self, tables: &Tables) -> Option<JobId> {
        loop {
            let id = self.to_check.pop_first()?;
            if tables.is_held_back(id) && tables.is_unfinished(id) {
                return Some(id);
            }
        }
    }

    /// Records the dependencies of a job that are met, and sets the timers of those with a delay.
    pub(crate) fn record_met_dependencies(&mut self, effects: &mut Effects<'_>, id: JobId) {
        let entry = &effects.jobs[id];
        let waits = entry.resource_request.waits.clone();
        let is_over = waits.is_any && waits.is_singleton && self.job_before_singleton(effects, id).is_none();
        for after in waits.after {
            match self.dependency_status(effects, id, after) {
                DependencyStatus::MetAt(due) if !is_over => {
                    self.start_times.insert((due, id));
                    record_delay_start(effects, id, after, Some(due.saturating_sub(delay_ns(after))));
                }
                DependencyStatus::NotYet if !is_over && after.delay_min > 0 => {
                    record_delay_start(effects, id, after, None)
                }
                DependencyStatus::NotYet | DependencyStatus::Never(_) if !is_over => {}
                DependencyStatus::MetAfter(_) if !is_over => {
                    self.epilog_waits.add(RunId::new(after.job, after.task), RunId::of_job(id))
                }
                _ => {
                    effects.commit(ClusterRecord::WaitOver { job: id, after });
                    if waits.is_any {
                        return;
                    }
                }
            }
        }
    }

    /// Why the dependencies of a job can never be met.
    pub(crate) fn unsatisfiable_dependency(&self, tables: &Tables, id: JobId) -> Option<String> {
        let waits = &tables.jobs.get(id)?.resource_request.waits;
        if waits.is_any && waits.is_singleton {
            return None;
        }
        let mut last_reason = None;
        for after in &waits.after {
            match self.dependency_status(tables, id, *after) {
                DependencyStatus::Never(why) if waits.is_any => last_reason = Some(why),
                DependencyStatus::Never(why) => return Some(why),
                _ if waits.is_any => return None,
                _ => {}
            }
        }
        last_reason
    }

    fn dependency_status(&self, tables: &Tables, id: JobId, after: After) -> DependencyStatus {
        let Progress { started_at, has_ended, status } = self.dependency_progress(tables, id, after);
        let is_met = match after.when {
            When::After => return self.status_after_start(started_at, after),
            _ if !has_ended => return DependencyStatus::NotYet,
            // A failure cancels single tasks, and not their array.
            _ if status != Some(exit::OK) && aftercorr::is_per_task_dependency(tables, id, &after) => {
                return DependencyStatus::NotYet;
            }
            When::AfterAny => true,
            When::AfterOk | When::AfterCorr => status == Some(exit::OK),
            When::AfterNotOk => status.is_some() && status != Some(exit::OK),
        };
        if is_met {
            return match due_epilog(tables, RunId::new(after.job, after.task)) {
                Some(epilog) => DependencyStatus::MetAfter(epilog),
                None => DependencyStatus::Met,
            };
        }
        let how = match status {
            Some(status) => format!("status {status}"),
            None => "a status that is no longer kept".to_owned(),
        };
        DependencyStatus::Never(format!(
            "{UNMET_DEPENDENCY_PREFIX}{after} cannot be met: job {} has ended with {how}",
            after.target_label()
        ))
    }

    /// The status of a dependency on another job's start.
    fn status_after_start(&self, started_at: Option<Tick>, after: After) -> DependencyStatus {
        let Some(started_at) = started_at else { return DependencyStatus::NotYet };
        let due = started_at.saturating_add(delay_ns(after));
        if after.delay_min > 0 && due > self.checked_at {
            DependencyStatus::MetAt(due)
        } else {
            DependencyStatus::Met
        }
    }

    /// Returns how far the job or task that `id` waits for has got.
    fn dependency_progress(&self, tables: &Tables, id: JobId, after: After) -> Progress {
        let Some(view) = tables.job(after.job) else {
            // The job has ended and is forgotten.
            return Progress { started_at: Some(0), has_ended: true, status: None };
        };
        let ended_at = tables.jobs.live(after.job).and_then(|live| live.ended_at);
        let of_job = Progress { started_at: None, has_ended: ended_at.is_some(), status: view.status() };
        // No task has started later than this, so no delay ends too early.
        let latest_start = match last_task_start(tables, after.job) {
            Some(started_at) => started_at,
            None => ended_at.unwrap_or(self.checked_at),
        };
        let mut progress = match after.task {
            Some(index) => task_progress(tables, after.job, index, latest_start, of_job),
            None if !is_array(tables, after.job) => Progress { started_at: view.first_launch(), ..of_job },
            // As in Slurm, an array has started when none of its tasks is pending.
            None if ended_at.is_some() || has_no_pending_task(tables, after.job) => {
                Progress { started_at: Some(latest_start), ..of_job }
            }
            None => of_job,
        };
        if progress.started_at.is_none() {
            progress.started_at = ended_at;
        } else if let Some(recorded) = tables.durable.tasks.delay_starts.get(id, after) {
            progress.started_at = Some(recorded);
        }
        progress
    }

    /// The job of the same user and name that a singleton waits for: an earlier one, or a later one that had begun or
    /// was free to begin when this one was requeued.
    fn job_before_singleton(&self, tables: &Tables, id: JobId) -> Option<JobId> {
        let key = self.singleton_key(tables, id)?;
        let mut same = self.jobs_with_name(&key);
        let first = same.next()?;
        if first < id {
            return Some(first);
        }
        if tables.jobs[id].incidents().interruptions.is_empty() {
            return None;
        }
        same.find(|other| {
            let Some(entry) = tables.jobs.get(*other) else { return false };
            let waits = &entry.resource_request.waits;
            let is_released = waits.is_singleton && !tables.is_held_back(*other);
            // An array that has begun may still wait for this job's tasks.
            let waits_for_this_job = waits.after.iter().any(|after| after.job == id);
            (entry.started_at.is_some() || is_released) && !waits_for_this_job
        })
    }

    /// The pending reason of a held-back job: the first thing that it waits for.
    pub(crate) fn held_back_reason(&self, tables: &Tables, id: JobId) -> Option<String> {
        let waits = &tables.jobs[id].resource_request.waits;
        if waits.is_requeued {
            return Some("is being stopped and requeued".to_owned());
        }
        if let Some(node) = tables.node_of_earlier_epilog(id) {
            return Some(format!("waits for the epilog of its last run on {}", tables.node_name(node)));
        }
        match waits.held {
            Hold::No => {}
            Hold::ByUser => return Some(format!("held: dcctl release {id} lets it begin")),
            Hold::ByOperator => {
                return Some(format!(
                    "held by an operator: only an operator's dcctl release {id} lets it begin"
                ));
            }
        }
        if let Some((why, keys)) = policy_hold_with_update_keys(tables, id) {
            return Some(format!("held: {why}; dcctl update {id} {keys} moves it"));
        }
        if waits.stays
            && let Some(why) = self.unsatisfiable_dependency(tables, id)
        {
            return Some(why);
        }
        let holds_whole_job = |after: &&After| !aftercorr::is_per_task_dependency(tables, id, after);
        if let Some(after) = waits.after.iter().find(holds_whole_job) {
            let others = match waits.after.len() - 1 {
                0 => String::new(),
                count if waits.is_any => format!(", or for one of {count} more"),
                count => format!(", and for {count} more"),
            };
            let other = after.target_label();
            let awaited = match self.dependency_status(tables, id, *after) {
                DependencyStatus::MetAfter(DueEpilog::On(node)) => {
                    format!("the epilog of job {other} on {}", tables.node_name(node))
                }
                DependencyStatus::MetAfter(DueEpilog::PossibleOn(node)) => {
                    format!("{} to report whether it runs an epilog of job {other}", tables.node_name(node))
                }
                _ => format!("job {other} ({after})"),
            };
            return Some(format!("waits for {awaited}{others}"));
        }
        if waits.is_singleton
            && let Some(first) = self.job_before_singleton(tables, id)
        {
            return Some(format!("waits for job {first}, which has the same name (singleton)"));
        }
        let left_ns = waits.begin_ns?.checked_sub(self.checked_at).filter(|left| *left > 0)?;
        let left = TimeSpec { ms: left_ns.div_ceil(SECOND_NS) * 1000 };
        Some(format!("waits for its start time (--begin), in {left}"))
    }
}

/// How far a task has got. `of_job` is the progress of its array, without a start.
fn task_progress(
    tables: &Tables,
    array: JobId,
    index: u32,
    latest_start: Tick,
    of_job: Progress,
) -> Progress {
    let started_at = Some(latest_start);
    let ended_with = |status| Progress { started_at, has_ended: true, status: Some(status) };
    let target = aftercorr::aftercorr_target(tables, array);
    let Some(task) = target.task_state(index) else {
        // An array that has succeeded keeps no states of its tasks.
        return if of_job.has_ended { Progress { started_at, ..of_job } } else { of_job };
    };
    match (task.phase, task.last_outcome) {
        (SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed, _) => ended_with(exit::OK),
        (SubtaskPhase::Failed, Some(outcome)) => ended_with(outcome.exit_status()),
        (SubtaskPhase::Computing, _) => Progress { started_at, ..of_job },
        _ => of_job,
    }
}

fn delay_ns(after: After) -> u64 {
    u64::from(after.delay_min) * MINUTE_NS
}

/// Records the time from which a delay on an array or task counts, so that neither later tasks nor a restart move it.
/// Without a time, a task is pending again.
fn record_delay_start(effects: &mut Effects<'_>, id: JobId, after: After, at: Option<Tick>) {
    if is_array(effects, after.job)
        && effects.durable.tasks.delay_starts.get(id, after).is_some() != at.is_some()
    {
        effects.commit(ClusterRecord::Control { record: ControlRecord::DelayBegan { job: id, after, at } });
    }
}

fn is_array(tables: &Tables, id: JobId) -> bool {
    matches!(tables.jobs.get(id), Some(entry) if entry.kind == JobKind::Array)
}

/// Whether all unfinished tasks of an array are launched. An array that is not decoded has launched none.
pub(crate) fn has_no_pending_task(tables: &Tables, id: JobId) -> bool {
    matches!(tables.decoded_job(id), Some(job) if job.unfinished_count() <= job.launched_count())
}

/// The latest start of a task of an array, if this scheduler has seen one.
fn last_task_start(tables: &Tables, id: JobId) -> Option<Tick> {
    let live = &tables.jobs[id].live;
    if live.last_task_start == 0 { None } else { Some(live.last_task_start) }
}

/// Takes a job out of the queue if it waits for something. Only `Cluster::resolve_dependencies` puts it back.
pub(crate) fn hold_back_job(tables: &mut Tables, id: JobId) -> bool {
    let is_blocked = policy_hold_reason(tables, id).is_some() || tables.node_of_earlier_epilog(id).is_some();
    let Some(entry) = tables.jobs.get_mut(id) else { return false };
    let live = &mut entry.live;
    let waits = &entry.resource_request.waits;
    live.is_held_back |= waits.is_requeued
        || is_blocked
        || waits.held != Hold::No
        || (!waits.is_empty() && entry.started_at.is_none());
    if !live.is_held_back {
        return false;
    }
    live.needs_cores = false;
    tables.jobs.clear_undecoded(id);
    tables.jobs.clear_pending(id);
    true
}
