//! Jobs that may not have cores yet, because they wait for other jobs, for a start time, or for their release. Such
//! jobs stay out of the queue until all their conditions are met; a job whose dependency can never be met ends, with
//! the reason. A job waits only for jobs with lower numbers, so two never wait for each other. docs/design/cluster-states.md
//! has the table.

use crate::cluster::Admission;
use crate::cluster::Effects;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::admission::aftercorr;
use crate::cluster::{Cluster, ClusterAction, JobId};
use dc_job::job::SubtaskPhase;
use dc_model::cluster::{After, ClusterRecord, Hold, When};
use dc_model::{StopReason, Tick, TimeSpec, exit};
use std::collections::{BTreeMap, BTreeSet};

/// Reads a job's name from its record. Must be deterministic.
pub type JobNameFn = fn(&[u8]) -> Option<String>;

/// Prefix of the end reason of a job whose dependency can never be met.
pub const UNMET_DEPENDENCY_PREFIX: &str = "dependency ";
const MINUTE_NS: u64 = 60_000_000_000;

type SingletonKey = (u32, String, JobId);

#[derive(Clone, Default, Debug)]
pub(crate) struct DependencyTracker {
    /// Held-back jobs to check again, because something has changed that they may wait for.
    to_check: BTreeSet<JobId>,
    /// For each job, the jobs that depend on it.
    dependents: BTreeMap<JobId, BTreeSet<JobId>>,
    /// Dependencies on single array tasks, each as the array job, the task's index, and the dependent job.
    task_dependents: BTreeSet<(JobId, u32, JobId)>,
    /// When a dependent job first saw that the array task it waits for had started. No record has that time, so a
    /// dependency's delay restarts with the scheduler.
    task_start_times: BTreeMap<(JobId, JobId, u32), Tick>,
    /// Jobs that have not ended, by user and name; without those in another job's allocation.
    jobs_by_name: BTreeSet<SingletonKey>,
    read_job_name: Option<JobNameFn>,
    /// The earliest start times of held-back jobs.
    start_times: BTreeSet<(Tick, JobId)>,
    /// When the dependencies were last checked.
    checked_at: Tick,
    pub(super) aftercorr: super::aftercorr::AftercorrTracker,
}

impl DependencyTracker {
    /// The next start time of a held-back job.
    pub fn next_start_time(&self) -> Option<Tick> {
        self.start_times.first().map(|(due, _)| *due)
    }
}

/// Whether a dependency on another job is met.
enum DependencyStatus {
    Met,
    NotYet,
    /// The dependency will be met at this time.
    MetAt(Tick),
    /// The dependency can never be met, for this reason.
    Never(String),
}

impl DependencyTracker {
    /// Indexes a job's name, and what it waits for if it is held back.
    fn track_job(&mut self, tables: &Tables, id: JobId) {
        let named = self.singleton_key(tables, id);
        self.jobs_by_name.extend(named);
        self.track_aftercorr(tables, id);
        let Some(view) = tables.jobs().get(id).filter(|_| tables.jobs().is_held_back(id)) else { return };
        let waits = &view.resource_request().waits;
        for after in &waits.after {
            self.dependents.entry(after.job).or_default().insert(id);
            if let Some(index) = after.task {
                self.task_dependents.insert((after.job, index, id));
            }
        }
        if let Some(due) = waits.begin_ns {
            self.start_times.insert((due, id));
        }
        self.to_check.insert(id);
    }

    /// Queues a check of a held-back job, because something has changed that it may wait for.
    pub(crate) fn recheck_held_job(&mut self, tables: &Tables, id: JobId) {
        if tables.jobs().is_held_back(id) {
            self.to_check.insert(id);
        }
    }

    /// Removes a job from the index of names, before it is renamed or when it ends.
    pub(crate) fn remove_from_name_index(&mut self, tables: &Tables, id: JobId) {
        if let Some(named) = self.singleton_key(tables, id).filter(|named| self.jobs_by_name.remove(named)) {
            // Only the first job of a name can have become free to start.
            self.to_check.extend(self.first_job_with_name(&named));
        }
    }

    /// The user and job name by which `singleton` dependencies compare a job; `None` for a job in another job's
    /// allocation.
    fn singleton_key(&self, tables: &Tables, id: JobId) -> Option<SingletonKey> {
        let entry =
            tables.durable.jobs.get(&id).filter(|entry| entry.resource_request.allocation.is_none())?;
        Some((entry.uid, (self.read_job_name?)(&entry.record.bytes())?, id))
    }

    /// Queues checks of the jobs that depend on a job that has started.
    pub(crate) fn notify_dependents_of_start(&mut self, id: JobId) {
        let waiting = self;
        waiting.to_check.extend(waiting.dependents.get(&id).into_iter().flatten());
    }

    /// Queues checks of the jobs that depend on an array task that has started or ended.
    pub(crate) fn notify_dependents_of_task(&mut self, id: JobId, index: u32) {
        let jobs = self.task_dependents.range((id, index, 0)..=(id, index, JobId::MAX));
        self.to_check.extend(jobs.map(|(.., job)| *job));
    }

    /// Queues checks of the jobs that depend on a job that has ended.
    pub(crate) fn notify_dependents_of_end(&mut self, tables: &Tables, id: JobId) {
        let DependencyTracker { task_dependents, task_start_times, .. } = self;
        while let Some(key) = task_dependents.range((id, 0, 0)..(id + 1, 0, 0)).next().copied() {
            task_dependents.remove(&key);
        }
        while let Some((&key, _)) = task_start_times.range((id, 0, 0)..(id + 1, 0, 0)).next() {
            task_start_times.remove(&key);
        }
        self.to_check.extend(self.dependents.remove(&id).into_iter().flatten());
        self.remove_from_name_index(tables, id);
        self.on_aftercorr_target_ended(id);
    }

    fn first_job_with_name(&self, (uid, name, _): &SingletonKey) -> Option<JobId> {
        let mut same = self.jobs_by_name.range((*uid, name.clone(), 0)..=(*uid, name.clone(), JobId::MAX));
        same.next().map(|(.., id)| *id)
    }

    /// Queues checks of the jobs whose start time has come.
    fn queue_due_jobs(&mut self, tables: &Tables, now: Tick) {
        let checked_at = tables.jobs().confirmed_time(now);
        self.checked_at = checked_at;
        while let Some(&(due, id)) = self.start_times.first()
            && due <= checked_at
        {
            self.start_times.pop_first();
            self.to_check.insert(id);
        }
    }

    fn next_job_to_check(&mut self, tables: &Tables) -> Option<JobId> {
        loop {
            let id = self.to_check.pop_first()?;
            if tables.jobs().is_held_back(id) && tables.jobs.live[&id].ended_at.is_none() {
                return Some(id);
            }
        }
    }

    /// Records the dependencies of a job that are met, and sets the timers of those with a delay.
    fn record_met_dependencies(&mut self, effects: &mut Effects<'_>, now: Tick, id: JobId) {
        let Some(waits) = effects.durable.jobs.get(&id).map(|entry| entry.resource_request.waits.clone())
        else {
            return;
        };
        let is_over =
            waits.is_any && waits.is_singleton && self.earlier_job_with_same_name(effects, id).is_none();
        for after in waits.after {
            match self.dependency_status(effects, id, after) {
                DependencyStatus::MetAt(due) if !is_over => {
                    self.start_times.insert((due, id));
                    if let Some(index) = after.task {
                        self.task_start_times.entry((id, after.job, index)).or_insert(now);
                    }
                }
                DependencyStatus::NotYet | DependencyStatus::Never(_) if !is_over => {}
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
        let waits = &tables.durable.jobs.get(&id)?.resource_request.waits;
        let mut reasons = waits.after.iter().map(|after| match self.dependency_status(tables, id, *after) {
            DependencyStatus::Never(why) => Some(why),
            _ => None,
        });
        match waits.is_any {
            true if waits.is_singleton => None,
            true => reasons.collect::<Option<Vec<_>>>()?.pop(),
            false => reasons.find_map(|why| why),
        }
    }

    fn dependency_status(&self, tables: &Tables, id: JobId, after: After) -> DependencyStatus {
        let (started_at, ended) = self.dependency_progress(tables, id, after);
        match (after.when, ended) {
            (When::After, _) => {
                match started_at.map(|at| at.saturating_add(u64::from(after.delay_min) * MINUTE_NS)) {
                    Some(due) if after.delay_min > 0 && due > self.checked_at => DependencyStatus::MetAt(due),
                    Some(_) => DependencyStatus::Met,
                    None => DependencyStatus::NotYet,
                }
            }
            (_, None) => DependencyStatus::NotYet,
            (When::AfterAny, _) | (When::AfterOk | When::AfterCorr, Some(Some(exit::OK))) => {
                DependencyStatus::Met
            }
            (When::AfterNotOk, Some(Some(status))) if status != exit::OK => DependencyStatus::Met,
            (_, Some(status)) => {
                let how =
                    status.map_or("a status that is no longer kept".to_owned(), |it| format!("status {it}"));
                DependencyStatus::Never(format!(
                    "{UNMET_DEPENDENCY_PREFIX}{after} cannot be met: job {} has ended with {how}",
                    after.target_label()
                ))
            }
        }
    }

    /// Returns how far the job or task that `id` waits for has got: when it started, or ended without starting; and,
    /// once it has ended, its exit status if that is still known.
    fn dependency_progress(
        &self,
        tables: &Tables,
        id: JobId,
        after: After,
    ) -> (Option<Tick>, Option<Option<u8>>) {
        let Some(view) = tables.jobs().get(after.job) else { return (Some(0), Some(None)) };
        let over = tables.jobs.live.get(&after.job).and_then(|live| live.ended_at);
        let ended = over.map(|_| view.status());
        let Some(index) = after.task else { return (view.first_launch().or(over), ended) };
        let checked_at = self.task_start_times.get(&(id, after.job, index)).copied();
        let started_at = checked_at.or(over).or(Some(self.checked_at));
        match aftercorr::aftercorr_target(tables, after.job)
            .task_state(index)
            .map(|task| (task.phase, task.last_outcome))
        {
            Some((SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed, _)) => {
                (started_at, Some(Some(exit::OK)))
            }
            Some((SubtaskPhase::Failed, Some(last))) => (started_at, Some(Some(last.exit_status()))),
            Some((SubtaskPhase::Computing, _)) => (started_at, ended),
            _ => (checked_at.or(over), ended),
        }
    }

    /// The earlier job of the same user and name that has not ended.
    fn earlier_job_with_same_name(&self, tables: &Tables, id: JobId) -> Option<JobId> {
        self.first_job_with_name(&self.singleton_key(tables, id)?).filter(|first| *first < id)
    }

    /// The pending reason of a held-back job: the first thing that it waits for.
    pub(crate) fn held_back_reason(&self, tables: &Tables, id: JobId) -> Option<String> {
        let waits = &tables.durable.jobs.get(&id)?.resource_request.waits;
        if waits.is_requeued {
            return Some("is being stopped and requeued".to_owned());
        }
        if let Some(node) = tables.nodes().node_of_earlier_epilog(id) {
            return Some(format!(
                "waits for the epilog of its last run on {}",
                tables.nodes().node_name(node)
            ));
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
        if let Some((why, keys)) = tables.admission().policy_hold_with_update_keys(id) {
            return Some(format!("held: {why}; dcctl update {id} {keys} moves it"));
        }
        if let Some(why) = waits.stays.then(|| self.unsatisfiable_dependency(tables, id)).flatten() {
            return Some(why);
        }
        if let Some(after) =
            waits.after.iter().find(|after| !aftercorr::is_per_task_dependency(tables, id, after))
        {
            let others = match waits.after.len() - 1 {
                0 => String::new(),
                count if waits.is_any => format!(", or for one of {count} more"),
                count => format!(", and for {count} more"),
            };
            return Some(format!("waits for job {} ({after}){others}", after.target_label()));
        }
        if let Some(first) = waits.is_singleton.then(|| self.earlier_job_with_same_name(tables, id)).flatten()
        {
            return Some(format!("waits for job {first}, which has the same name (singleton)"));
        }
        let left_ns = waits.begin_ns?.checked_sub(self.checked_at).filter(|left| *left > 0)?;
        let left = TimeSpec { ms: left_ns.div_ceil(1_000_000_000) * 1000 };
        Some(format!("waits for its start time (--begin), in {left}"))
    }
}

impl Jobs<'_> {
    pub(crate) fn is_held_back(self, id: JobId) -> bool {
        self.jobs.live.get(&id).is_some_and(|live| live.is_held_back)
    }
}

impl Admission<'_> {
    /// Refuses a dependency on a job that never existed, whose end is forgotten, or that was submitted later.
    pub(crate) fn check_dependencies(self, after: &[After], id: JobId) -> Result<(), String> {
        for after in after {
            let other = after.job;
            // A task that has its grant cannot be blocked.
            if after.when == When::AfterCorr && self.tables.jobs.live.contains_key(&id) {
                return Err(format!(
                    "{after}: this can only be set at submission; cancel job {id} and submit it again"
                ));
            }
            if other == 0 || other > self.tables.durable.last_job {
                return Err(format!(
                    "{after}: there is no job {other}; dcqueue -a lists those that can be waited for"
                ));
            }
            if other >= id {
                return Err(format!("{after}: job {id} can only wait for jobs with lower numbers"));
            }
            if after.task.is_some_and(|index| self.is_task_missing(other, index)) {
                return Err(format!("{after}: there is no task {}", after.target_label()));
            }
            let is_any = matches!(after.when, When::After | When::AfterAny);
            if !is_any && !self.tables.jobs.live.contains_key(&other) {
                return Err(format!(
                    "{after}: the exit status of job {other} is no longer kept (ended_jobs_keep in \
                     dc.toml); afterany:{other} works without it"
                ));
            }
        }
        Ok(())
    }

    /// Whether the job is known and has no array task with this index.
    fn is_task_missing(self, id: JobId, index: u32) -> bool {
        let Some(entry) = self.tables.durable.jobs.get(&id) else { return false };
        let has = |spec: &dc_job::job::JobSpec| {
            spec.options.array.as_ref().is_some_and(|it| it.subtask(index).is_some())
        };
        let decoded = self.tables.jobs().get(id).and_then(|view| view.job()).map(|job| has(job.spec()));
        decoded.or_else(|| {
            Some(has(&self.tables.jobs.decode_spec?(&entry.resource_request, &entry.record.bytes())?))
        }) == Some(false)
    }
}

/// Takes a job out of the queue if it waits for something. Only [`Cluster::resolve_dependencies`] puts it back.
fn hold_back_job(tables: &mut Tables, id: JobId) -> bool {
    let is_blocked = tables.admission().policy_hold_reason(id).is_some()
        || tables.nodes().node_of_earlier_epilog(id).is_some();
    let (Some(entry), Some(live)) = (tables.durable.jobs.get(&id), tables.jobs.live.get_mut(&id)) else {
        return false;
    };
    let waits = &entry.resource_request.waits;
    live.is_held_back |= waits.is_requeued
        || is_blocked
        || waits.held != Hold::No
        || !waits.is_empty() && entry.started_at.is_none();
    if !live.is_held_back {
        return false;
    }
    live.needs_cores = false;
    tables.jobs.undecoded.remove(&id);
    tables.jobs.pending.remove(&id);
    true
}

impl Cluster {
    /// Enables `singleton` dependencies, which need jobs' names. Call before replay.
    #[must_use]
    pub fn with_job_name_reader(mut self, read_job_name: JobNameFn) -> Self {
        self.dependencies =
            DependencyTracker { read_job_name: Some(read_job_name), ..DependencyTracker::default() };
        self
    }

    /// Tracks an unfinished job's dependencies, and keeps the job out of the queue if it waits for something. Returns
    /// whether it does.
    pub(crate) fn hold_back_if_waiting(&mut self, id: JobId) -> bool {
        let is_held_back = hold_back_job(&mut self.tables, id);
        self.dependencies.track_job(&self.tables, id);
        is_held_back
    }

    /// Releases the jobs whose wait is over, and ends those whose dependencies can never be met.
    pub(crate) fn resolve_dependencies(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.dependencies.queue_due_jobs(&self.tables, now);
        while let Some(id) = self.dependencies.next_job_to_check(&self.tables) {
            if self.tables.jobs().is_being_requeued(id) && !self.try_requeue(now, id, out) {
                continue;
            }
            self.dependencies.record_met_dependencies(&mut self.tables.effects(out), now, id);
            let stays = self.tables.durable.jobs[&id].resource_request.waits.stays;
            if let Some(why) = self.dependencies.unsatisfiable_dependency(&self.tables, id).filter(|_| !stays)
            {
                self.stop_job(now, id, StopReason::Error, why, out);
            } else if self.dependencies.held_back_reason(&self.tables, id).is_none() {
                self.release_held_job(now, id, out);
            }
        }
    }

    /// Puts a held-back job into the queue.
    fn release_held_job(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let Some(live) = self.tables.jobs.live.get_mut(&id) else { return };
        live.is_held_back = false;
        if live.job.is_none() {
            self.tables.enqueue_undecoded_job(id);
        } else {
            self.refresh_job_rules(now, id, out);
        }
        if self.tables.jobs().is_waiting_for_nodes(id) && self.tables.jobs().is_job_running(id) {
            self.tables.jobs.pending.insert(id);
        }
    }
}

#[cfg(test)]
#[path = "dependencies_tests.rs"]
mod tests;
