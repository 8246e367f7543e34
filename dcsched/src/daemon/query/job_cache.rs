//! The daemon's cache of job data outside the core: decoded records for launches, and names for listings. All of it can
//! be rebuilt.

use dc_job::job::{DurableSubtaskState, SubtaskPhase};
use dc_model::job::RunInputs;
use dc_model::job::{Array, JobRecord};
use dc_model::{JobUuid, Record, SubtaskId};
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId, is_large_job};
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

#[derive(Debug, Default)]
pub struct JobCache {
    names: BTreeMap<JobUuid, String>,
    /// UUIDs of ended jobs.
    uuids: BTreeMap<JobId, JobUuid>,
    decoded: BTreeMap<JobId, Arc<DecodedJob>>,
    job_sizes: BTreeMap<JobId, JobSize>,
    completions: BTreeMap<JobId, JobCompletion>,
    pub arrays: BTreeMap<JobId, Array>,
    /// Reasons of failed jobs, looked up on the first request.
    pub failure_reasons: BTreeMap<JobId, String>,
    /// The nodes that have had a starter, for jobs whose starters since submission are all known.
    past_starter_nodes: BTreeMap<JobId, BTreeSet<NodeId>>,
    /// For each job, the journal record that must be durable before its launches are sent. Launches of reruns and
    /// `--no-requeue` jobs wait, because a launch that a crash erased would be repeated. So do those of tasks with
    /// an allocation, which are killed if a crash erases its record.
    pub launch_marks: BTreeMap<JobUuid, u64>,
    /// Subtasks of all jobs that have not ended.
    pub live_subtask_count: u64,
}

impl JobCache {
    pub fn on_job_accepted(&mut self, job: JobId, decoded: DecodedJob) {
        let job_size = JobSize::from_record(&decoded.record);
        self.names.insert(decoded.record.uuid, decoded.record.name.clone());
        self.past_starter_nodes.insert(job, BTreeSet::new());
        self.job_sizes.insert(job, job_size);
        self.arrays.extend(decoded.record.options.array.clone().map(|array| (job, array)));
        self.live_subtask_count += u64::from(job_size.subtasks);
        if is_large_job(job_size.subtasks as usize) {
            // Kept decoded: decoding takes long, and the job starts at once.
            self.decoded.insert(job, Arc::new(decoded));
        }
    }

    /// Fills the job cache from the scheduler core after the journal has been replayed.
    pub fn rebuild(&mut self, core: &Cluster) {
        for id in core.jobs().all() {
            let Some(view) = core.jobs().get(id) else { continue };
            let Ok(record) = dc_spool::job::decode_resource_needs(&view.record()) else { continue };
            let job_size = JobSize::from_record(&record);
            self.job_sizes.insert(id, job_size);
            self.arrays.extend(record.options.array.clone().map(|array| (id, array)));
            self.names.insert(record.uuid, record.name);
            if view.status().is_some() {
                self.uuids.insert(id, view.uuid());
                continue;
            }
            self.live_subtask_count += u64::from(job_size.subtasks);
            let entries = view.job().map(|job| &job.durable().subtasks);
            if entries.is_none_or(|entries| entries.iter().all(|entry| entry.attempt.0 == 0)) {
                self.past_starter_nodes.insert(id, BTreeSet::new());
            }
        }
    }

    pub fn on_renamed(&mut self, job: JobId, uuid: JobUuid, name: String) {
        self.names.insert(uuid, name);
        self.decoded.remove(&job);
    }

    /// Records that a job gets a starter on a node. Returns true if that is certainly the first time.
    pub fn record_starter_node(&mut self, job: JobId, node: NodeId) -> bool {
        self.past_starter_nodes.get_mut(&job).is_some_and(|nodes| nodes.insert(node))
    }

    pub fn decoded_job(&mut self, core: &Cluster, job: JobId) -> Option<Arc<DecodedJob>> {
        if let Some(decoded) = self.decoded.get_mut(&job) {
            let running = decoded.record.options.is_dynamic().then(|| core.jobs().get(job)?.job()).flatten();
            running.iter().for_each(|it| it.durable().apply_splits_to(&mut Arc::make_mut(decoded).record));
            return Some(Arc::clone(decoded));
        }
        let view = core.jobs().get(job)?;
        let mut record = dc_spool::job::decode(&view.record()).ok()?;
        view.job().iter().for_each(|it| it.durable().apply_splits_to(&mut record));
        let inputs = RunInputs::decode(&view.resource_request().inputs).ok()?;
        let decoded = Arc::new(DecodedJob { record, inputs });
        // Ended jobs are not cached: a whole queue may be cancelled at once.
        if view.ended_at().is_none() {
            self.decoded.insert(job, Arc::clone(&decoded));
        }
        Some(decoded)
    }

    #[must_use]
    pub fn job_size(&self, id: JobId) -> JobSize {
        self.job_sizes.get(&id).copied().unwrap_or_default()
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
    pub fn name(&self, uuid: JobUuid) -> &str {
        self.names.get(&uuid).map_or("", String::as_str)
    }

    /// Returns how many of a job's subtasks and cells are done. They are counted once, then updated by
    /// [`JobCache::on_record`].
    pub fn completion(&mut self, view: &JobView<'_>) -> JobCompletion {
        let (id, job_size) = (view.id, self.job_size(view.id));
        if let Some(job) = view.job() {
            let cells = || job.spec().needs.iter().map(|need| need.cells);
            return *self
                .completions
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
            Some(past) => *self.completions.entry(id).or_insert_with(|| {
                let (record, durable) = (dc_spool::job::decode_resource_needs(&view.record()), past.decode());
                let (Ok(mut record), Ok(durable)) = (record, durable) else {
                    return JobCompletion::default();
                };
                durable.apply_splits_to(&mut record);
                JobCompletion::from_entries(
                    record.subtasks.iter().map(|subtask| subtask.cells),
                    &durable.subtasks,
                )
            }),
        }
    }

    /// Updates a job's cached completion after a decision.
    pub fn on_record(&mut self, id: JobId, record: &Record, cells: impl FnOnce(SubtaskId) -> u64) {
        match record {
            Record::Done { subtask, .. } => {
                if let Some(completion) = self.completions.get_mut(&id) {
                    completion.done += 1;
                    completion.cells_done += cells(*subtask);
                }
            }
            // Finished subtasks may not count any more: count again when asked.
            Record::Epoch { .. } | Record::GivenUp { .. } | Record::ResultLost { .. } => {
                self.completions.remove(&id);
            }
            _ => {}
        }
    }

    pub fn on_ended(&mut self, id: JobId, uuid: JobUuid, subtasks: u64) {
        self.uuids.insert(id, uuid);
        self.decoded.remove(&id);
        self.past_starter_nodes.remove(&id);
        self.live_subtask_count = self.live_subtask_count.saturating_sub(subtasks);
    }

    pub fn on_forgotten(&mut self, id: JobId) {
        self.decoded.remove(&id);
        self.completions.remove(&id);
        self.failure_reasons.remove(&id);
        self.job_sizes.remove(&id);
        self.arrays.remove(&id);
        if let Some(uuid) = self.uuids.remove(&id) {
            self.names.remove(&uuid);
        }
    }
}
