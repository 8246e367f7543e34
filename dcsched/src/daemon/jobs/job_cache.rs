//! The daemon's cache of job data outside the core: decoded records for launches, and names for listings. All of it can
//! be rebuilt, so what is computed on the first request is kept even through a shared reference.

use super::failure_reason::cause_of_failure;
use dc_job::job::{DurableSubtaskState, SubtaskPhase};
use dc_model::cluster::query::privacy::{Audience, Reason};
use dc_model::job::RunInputs;
use dc_model::job::{Array, JobRecord};
use dc_model::{Record, SubtaskId};
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId, is_large_job};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A job's decoded record, and the inputs of its run.
#[derive(Clone, Debug)]
pub struct DecodedJob {
    pub record: JobRecord,
    /// Inputs of the run, which say how its ranks are treated.
    pub inputs: RunInputs,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct JobSize {
    pub ranks: u32,
    pub subtasks: u32,
    pub cells: u64,
}

impl JobSize {
    #[must_use]
    pub fn from_record(record: &JobRecord) -> Self {
        let cells = record.subtasks.iter().fold(0, |sum: u64, subtask| sum.saturating_add(subtask.cells));
        Self { ranks: record.options.ranks, subtasks: record.subtasks.len(), cells }
    }
}

/// How many of a job's subtasks and cells are done.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct JobCompletion {
    pub done: u32,
    pub cells_done: u64,
    pub cells: u64,
}

impl JobCompletion {
    /// Counts the finished subtasks and cells of a job, from each subtask's cell count and durable state.
    fn from_entries(cells: impl Iterator<Item = u64>, entries: &[DurableSubtaskState]) -> Self {
        let mut completion = Self::default();
        for (cells, entry) in cells.zip(entries) {
            completion.cells = completion.cells.saturating_add(cells);
            if matches!(entry.phase, SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed)
            {
                completion.done += 1;
                completion.cells_done = completion.cells_done.saturating_add(cells);
            }
        }
        completion
    }
}

/// What the cache has of every job. It is small, because a queue may be very long.
#[derive(Debug)]
struct CachedJob {
    name: Box<str>,
    size: JobSize,
    has_ended: bool,
    /// Whether all starters of the job since its submission are known.
    knows_starters: bool,
}

#[derive(Debug, Default)]
pub struct JobCache {
    jobs: BTreeMap<JobId, CachedJob>,
    decoded: RefCell<BTreeMap<JobId, Arc<DecodedJob>>>,
    completions: RefCell<BTreeMap<JobId, JobCompletion>>,
    arrays: BTreeMap<JobId, Array>,
    /// Reasons of failed jobs, looked up on the first request.
    failure_reasons: RefCell<BTreeMap<JobId, Reason>>,
    /// The nodes that have had a starter, for jobs whose starters since submission are all known.
    past_starter_nodes: BTreeMap<JobId, BTreeSet<NodeId>>,
    /// Subtasks of all jobs that have not ended.
    live_subtask_count: u64,
}

impl JobCache {
    pub fn on_job_accepted(&mut self, job: JobId, decoded: DecodedJob) {
        let job_size = JobSize::from_record(&decoded.record);
        let name = decoded.record.name.as_str().into();
        self.jobs.insert(job, CachedJob { name, size: job_size, has_ended: false, knows_starters: true });
        self.arrays.extend(decoded.record.options.array.clone().map(|array| (job, array)));
        self.live_subtask_count += u64::from(job_size.subtasks);
        if is_large_job(job_size.subtasks as usize) {
            // Kept decoded: decoding takes long, and the job starts at once.
            self.decoded.get_mut().insert(job, Arc::new(decoded));
        }
    }

    /// Fills the job cache from the scheduler core after the journal has been replayed.
    pub fn rebuild(&mut self, core: &Cluster) {
        for id in core.tables().job_ids() {
            let Some(view) = core.tables().job(id) else { continue };
            let Ok(record) = dc_spool::job::decode_resource_needs(&view.record()) else { continue };
            let size = JobSize::from_record(&record);
            self.arrays.extend(record.options.array.clone().map(|array| (id, array)));
            let has_ended = view.status().is_some();
            if !has_ended {
                self.live_subtask_count += u64::from(size.subtasks);
            }
            let has_attempts = matches!(view.job(), Some(job) if job.durable().subtasks.iter().any(|entry| entry.attempt.0 > 0));
            let knows_starters = !has_ended && !has_attempts;
            self.jobs.insert(id, CachedJob { name: record.name.into(), size, has_ended, knows_starters });
        }
    }

    pub fn on_renamed(&mut self, job: JobId, name: String) {
        if let Some(cached) = self.jobs.get_mut(&job) {
            cached.name = name.into();
        }
        self.decoded.get_mut().remove(&job);
    }

    /// Records that a job gets a starter on a node. Returns true if that is certainly the first time.
    pub fn record_starter_node(&mut self, job: JobId, node: NodeId) -> bool {
        match self.jobs.get(&job) {
            Some(cached) if cached.knows_starters => {
                self.past_starter_nodes.entry(job).or_default().insert(node)
            }
            _ => false,
        }
    }

    #[must_use]
    pub fn live_subtask_count(&self) -> u64 {
        self.live_subtask_count
    }

    /// The indices of a job's tasks, if it is an array.
    #[must_use]
    pub fn array(&self, job: JobId) -> Option<&Array> {
        self.arrays.get(&job)
    }

    #[must_use]
    pub fn is_array(&self, job: JobId) -> bool {
        self.arrays.contains_key(&job)
    }

    /// The number by which users know a subtask: its array index, or else its id.
    #[must_use]
    pub fn user_subtask_number(&self, job: JobId, subtask: SubtaskId) -> SubtaskId {
        match self.array(job).and_then(|array| array.index(subtask)) {
            Some(index) => SubtaskId(index),
            None => subtask,
        }
    }

    /// Converts the number by which users know a subtask to its id; the inverse of [`Self::user_subtask_number`].
    #[must_use]
    pub fn subtask_from_user_number(&self, job: JobId, shown: SubtaskId) -> Option<SubtaskId> {
        match self.array(job) {
            Some(array) => array.subtask(shown.0),
            None => Some(shown),
        }
    }

    /// Returns why a job failed. Empty if it has not ended, has succeeded, or was stopped without a failure.
    pub fn failure_reason(&self, core: &Cluster, id: JobId, audience: Audience) -> String {
        let Some(view) = core.tables().job(id) else { return String::new() };
        let Some(status) = view.status().filter(|status| *status != dc_model::exit::OK) else {
            return String::new();
        };
        self.failure_reasons
            .borrow_mut()
            .entry(id)
            .or_insert_with(|| cause_of_failure(core, &view, status))
            .shown_to(audience)
            .to_owned()
    }

    pub fn decoded_job(&self, core: &Cluster, job: JobId) -> Option<Arc<DecodedJob>> {
        let mut cached = self.decoded.borrow_mut();
        if let Some(decoded) = cached.get_mut(&job) {
            if decoded.record.options.is_dynamic()
                && let Some(running) = core.tables().job(job).and_then(|view| view.job())
            {
                running.durable().apply_splits_to(&mut Arc::make_mut(decoded).record);
            }
            return Some(Arc::clone(decoded));
        }
        let view = core.tables().job(job)?;
        let mut record = dc_spool::job::decode(&view.record()).ok()?;
        if let Some(running) = view.job() {
            running.durable().apply_splits_to(&mut record);
        }
        let inputs = RunInputs::decode(&view.resource_request().inputs).ok()?;
        let decoded = Arc::new(DecodedJob { record, inputs });
        // Ended jobs are not cached: a whole queue may be cancelled at once.
        if view.ended_at().is_none() {
            cached.insert(job, Arc::clone(&decoded));
        }
        Some(decoded)
    }

    #[must_use]
    pub fn job_size(&self, id: JobId) -> JobSize {
        match self.jobs.get(&id) {
            Some(cached) => cached.size,
            None => JobSize::default(),
        }
    }

    /// The number of a job's subtasks so far: `--split dynamic` adds some.
    #[must_use]
    pub fn subtask_count(&self, view: &JobView<'_>) -> u32 {
        let running = view.job().map(|job| job.durable().subtasks.len() as u32);
        running
            .or(view.archived().map(|past| past.subtasks))
            .unwrap_or(0)
            .max(self.job_size(view.id).subtasks)
    }

    #[must_use]
    pub fn name(&self, job: JobId) -> &str {
        match self.jobs.get(&job) {
            Some(cached) => &cached.name,
            None => "",
        }
    }

    /// Returns how many of a job's subtasks and cells are done. They are counted once, then updated by
    /// [`JobCache::on_record`].
    pub fn completion(&self, view: &JobView<'_>) -> JobCompletion {
        let id = view.id;
        let job_size = self.job_size(id);
        let mut completions = self.completions.borrow_mut();
        if let Some(job) = view.job() {
            let cells = || job.spec().needs.iter().map(|need| need.cells);
            return *completions
                .entry(id)
                .or_insert_with(|| JobCompletion::from_entries(cells(), &job.durable().subtasks));
        }
        match view.archived() {
            None => JobCompletion { cells: job_size.cells, ..JobCompletion::default() },
            // Success means that all subtasks are done.
            Some(past) if past.status == dc_model::exit::OK => JobCompletion {
                done: self.subtask_count(view),
                cells_done: job_size.cells,
                cells: job_size.cells,
            },
            Some(past) => *completions.entry(id).or_insert_with(|| {
                let Ok(mut record) = dc_spool::job::decode_resource_needs(&view.record()) else {
                    return JobCompletion::default();
                };
                let Ok(durable) = past.decode() else { return JobCompletion::default() };
                durable.apply_splits_to(&mut record);
                JobCompletion::from_entries(
                    record.subtasks.iter().map(|subtask| subtask.cells),
                    &durable.subtasks,
                )
            }),
        }
    }

    /// Updates a job's cached completion after a decision.
    pub fn on_record(&mut self, core: &Cluster, id: JobId, record: &Record) {
        match record {
            Record::Done { subtask, .. } => {
                if let Some(completion) = self.completions.get_mut().get_mut(&id) {
                    completion.done += 1;
                    if let Some(job) = core.tables().job(id).and_then(|view| view.job())
                        && let Some(need) = job.spec().needs.get(subtask.index())
                    {
                        completion.cells_done += need.cells;
                    }
                }
            }
            Record::Requeued { .. } => {
                self.completions.get_mut().remove(&id);
                self.failure_reasons.get_mut().remove(&id);
                if let Some(cached) = self.jobs.get_mut(&id)
                    && cached.has_ended
                {
                    cached.has_ended = false;
                    self.live_subtask_count += u64::from(cached.size.subtasks);
                }
            }
            // Finished subtasks may not count any more: count again when asked.
            Record::Epoch { .. } | Record::GivenUp { .. } | Record::ResultLost { .. } => {
                self.completions.get_mut().remove(&id);
            }
            _ => {}
        }
    }

    pub fn on_ended(&mut self, id: JobId, subtasks: u64) {
        if let Some(cached) = self.jobs.get_mut(&id) {
            cached.has_ended = true;
            cached.knows_starters = false;
        }
        self.decoded.get_mut().remove(&id);
        self.past_starter_nodes.remove(&id);
        self.live_subtask_count = self.live_subtask_count.saturating_sub(subtasks);
    }

    pub fn on_forgotten(&mut self, id: JobId) {
        self.decoded.get_mut().remove(&id);
        self.completions.get_mut().remove(&id);
        self.failure_reasons.get_mut().remove(&id);
        self.arrays.remove(&id);
        self.jobs.remove(&id);
    }
}
