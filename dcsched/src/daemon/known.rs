//! The daemon's cache of job data outside the core: decoded records for launches, and names for listings. All of it can
//! be rebuilt.

use dc_model::job::RunInputs;
use dc_model::job::{Array, JobRecord};
use dc_model::{JobUuid, Record, SubtaskId};
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId, is_large};
use dcsched_core::job::{Entry, Phase};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A job's record and inputs.
#[derive(Debug)]
pub struct Described {
    pub record: JobRecord,
    /// Inputs of the run, which say how its ranks are treated.
    pub inputs: RunInputs,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Outline {
    pub ranks: u32,
    pub subtasks: u32,
    pub cells: u64,
}

impl Outline {
    #[must_use]
    pub fn of(record: &JobRecord) -> Self {
        let cells = record.subtasks.iter().fold(0, |sum: u64, subtask| sum.saturating_add(subtask.cells));
        Self { ranks: record.options.ranks, subtasks: record.subtasks.len(), cells }
    }
}

/// How many of a job's subtasks and cells are done.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Tally {
    pub done: u32,
    pub cells_done: u64,
    pub cells: u64,
}

impl Tally {
    /// Counts from each subtask's cells and entry.
    fn of(cells: impl Iterator<Item = u64>, entries: &[Entry]) -> Self {
        let mut tally = Self::default();
        for (cells, entry) in cells.zip(entries) {
            tally.cells = tally.cells.saturating_add(cells);
            if matches!(entry.phase, Phase::Computed | Phase::Merging | Phase::Completed) {
                tally.done += 1;
                tally.cells_done = tally.cells_done.saturating_add(cells);
            }
        }
        tally
    }
}

#[derive(Debug, Default)]
pub struct Known {
    names: BTreeMap<JobUuid, String>,
    /// UUIDs of ended jobs.
    uuids: BTreeMap<JobId, JobUuid>,
    described: BTreeMap<JobId, Arc<Described>>,
    outlines: BTreeMap<JobId, Outline>,
    tallies: BTreeMap<JobId, Tally>,
    pub arrays: BTreeMap<JobId, Array>,
    /// Reasons of failed jobs, looked up on the first request.
    pub reasons: BTreeMap<JobId, String>,
    /// The nodes that have had a starter, for jobs whose starters since submission are all known.
    had: BTreeMap<JobId, BTreeSet<NodeId>>,
    /// Launches of reruns and `--no-requeue` jobs wait until the journal is durable up to this mark: a launch that a
    /// crash erased would be repeated.
    pub launch_marks: BTreeMap<JobUuid, u64>,
    /// Subtasks of all jobs that have not ended.
    pub subtasks: u64,
}

impl Known {
    pub fn on_taken(&mut self, job: JobId, described: Described) {
        let outline = Outline::of(&described.record);
        self.names.insert(described.record.uuid, described.record.name.clone());
        self.had.insert(job, BTreeSet::new());
        self.outlines.insert(job, outline);
        self.arrays.extend(described.record.options.array.clone().map(|array| (job, array)));
        self.subtasks += u64::from(outline.subtasks);
        if is_large(outline.subtasks as usize) {
            // Kept decoded: decoding takes long, and the job starts at once.
            self.described.insert(job, Arc::new(described));
        }
    }

    /// Fills the tables from the replayed core.
    pub fn count(&mut self, core: &Cluster) {
        for id in core.jobs() {
            let Some(view) = core.job(id) else { continue };
            let Ok(record) = dc_spool::job::decode_needs(&view.record()) else { continue };
            let outline = Outline::of(&record);
            self.outlines.insert(id, outline);
            self.arrays.extend(record.options.array.clone().map(|array| (id, array)));
            self.names.insert(record.uuid, record.name);
            if view.status().is_some() {
                self.uuids.insert(id, view.uuid());
                continue;
            }
            self.subtasks += u64::from(outline.subtasks);
            let entries = view.job().map(|job| &job.durable().entries);
            if entries.is_none_or(|entries| entries.iter().all(|entry| entry.attempt.0 == 0)) {
                self.had.insert(id, BTreeSet::new());
            }
        }
    }

    pub fn on_renamed(&mut self, job: JobId, uuid: JobUuid, name: String) {
        self.names.insert(uuid, name);
        self.described.remove(&job);
    }

    /// Records that a job gets a starter on a node. Returns true if that is certainly the first time.
    pub fn on_opened(&mut self, job: JobId, node: NodeId) -> bool {
        self.had.get_mut(&job).is_some_and(|nodes| nodes.insert(node))
    }

    pub fn described(&mut self, core: &Cluster, job: JobId) -> Option<Arc<Described>> {
        if let Some(described) = self.described.get(&job) {
            return Some(Arc::clone(described));
        }
        let view = core.job(job)?;
        let record = dc_spool::job::decode(&view.record()).ok()?;
        let inputs = RunInputs::decode(&view.wants().inputs).ok()?;
        let described = Arc::new(Described { record, inputs });
        // Ended jobs are not cached: a whole queue may be cancelled at once.
        if view.ended().is_none() {
            self.described.insert(job, Arc::clone(&described));
        }
        Some(described)
    }

    #[must_use]
    pub fn outline(&self, id: JobId) -> Outline {
        self.outlines.get(&id).copied().unwrap_or_default()
    }

    #[must_use]
    pub fn name(&self, uuid: JobUuid) -> &str {
        self.names.get(&uuid).map_or("", String::as_str)
    }

    /// Returns a job's completion. It is counted once, then updated by [`JobCache::on_record`].
    pub fn tally(&mut self, view: &JobView<'_>) -> Tally {
        let (id, outline) = (view.id, self.outline(view.id));
        if let Some(job) = view.job() {
            let cells = || job.spec().needs.iter().map(|need| need.cells);
            return *self.tallies.entry(id).or_insert_with(|| Tally::of(cells(), &job.durable().entries));
        }
        match view.past() {
            None => Tally { cells: outline.cells, ..Tally::default() },
            // Success means that all subtasks are done.
            Some(past) if past.status == dc_model::exit::OK => {
                Tally { done: outline.subtasks, cells_done: outline.cells, cells: outline.cells }
            }
            Some(past) => *self.tallies.entry(id).or_insert_with(|| {
                let (record, durable) = (dc_spool::job::decode_needs(&view.record()), past.durable());
                let (Ok(record), Ok(durable)) = (record, durable) else { return Tally::default() };
                Tally::of(record.subtasks.iter().map(|subtask| subtask.cells), &durable.entries)
            }),
        }
    }

    /// Updates a job's cached completion after a decision.
    pub fn on_record(&mut self, id: JobId, record: &Record, cells: impl FnOnce(SubtaskId) -> u64) {
        match record {
            Record::Done { subtask, .. } => {
                if let Some(tally) = self.tallies.get_mut(&id) {
                    tally.done += 1;
                    tally.cells_done += cells(*subtask);
                }
            }
            // Finished subtasks may not count any more: count again when asked.
            Record::Epoch { .. } | Record::GivenUp { .. } | Record::ResultLost { .. } => {
                self.tallies.remove(&id);
            }
            _ => {}
        }
    }

    pub fn on_ended(&mut self, id: JobId, uuid: JobUuid, subtasks: u64) {
        self.uuids.insert(id, uuid);
        self.described.remove(&id);
        self.had.remove(&id);
        self.subtasks = self.subtasks.saturating_sub(subtasks);
    }

    pub fn on_forgotten(&mut self, id: JobId) {
        self.described.remove(&id);
        self.tallies.remove(&id);
        self.reasons.remove(&id);
        self.outlines.remove(&id);
        self.arrays.remove(&id);
        if let Some(uuid) = self.uuids.remove(&id) {
            self.names.remove(&uuid);
        }
    }
}
