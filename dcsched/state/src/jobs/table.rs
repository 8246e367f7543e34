//! The entries of all jobs, and the sets that index them.

use super::checkpoints::CheckpointProgressMap;
use super::ended::EndedJobs;
use super::entry::JobEntry;
use super::live::LiveJob;
use super::moves::MovedJobs;
use crate::tables::Tables;
use dc_job::job::JobSpec;
use dc_model::cluster::{RankProgress, ResourceRequest};
use dc_model::{JobId, NodeId, Record, SubtaskId, Tick};
use dcsched_policy::JobMap;
use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

#[derive(Default, Debug)]
pub struct JobTable {
    entries: JobMap<JobEntry>,
    /// Jobs and allocations that could use more cores.
    pending: BTreeSet<JobId>,
    /// Jobs that the queue index has to read again.
    changed: Vec<JobId>,
    /// Pending jobs that are still stored as their submitted bytes.
    undecoded: BTreeSet<JobId>,
    /// Jobs with attempts that are unaccounted for since the scheduler's restart.
    unreconciled: BTreeSet<JobId>,
    /// Scripts that may have to move to other nodes.
    scripts_to_check: BTreeSet<JobId>,
    /// Jobs with a deadline, ordered by [`LiveJob::next_deadline`].
    deadlines: BTreeSet<(Tick, JobId)>,
    ended: EndedJobs,
    checkpoints: CheckpointProgressMap,
    moved: MovedJobs,
    decode_spec: Option<DecodeSpecFn>,
    shorten_record: Option<ShortenRecordFn>,
}

/// Finds a job that must exist. A number that a command, a node or another job has named needs [`JobTable::get`].
impl Index<JobId> for JobTable {
    type Output = JobEntry;

    #[inline]
    #[track_caller]
    fn index(&self, id: JobId) -> &JobEntry {
        match self.get(id) {
            Some(entry) => entry,
            None => panic!("job {id} is missing"),
        }
    }
}

impl IndexMut<JobId> for JobTable {
    #[inline]
    #[track_caller]
    fn index_mut(&mut self, id: JobId) -> &mut JobEntry {
        match self.get_mut(id) {
            Some(entry) => entry,
            None => panic!("job {id} is missing"),
        }
    }
}

// The jobs' own entries.
impl JobTable {
    #[inline]
    pub fn contains(&self, id: JobId) -> bool {
        self.entries.contains_key(&id)
    }

    #[inline]
    pub fn get(&self, id: JobId) -> Option<&JobEntry> {
        self.entries.get(&id)
    }

    #[inline]
    pub fn get_mut(&mut self, id: JobId) -> Option<&mut JobEntry> {
        self.entries.get_mut(&id)
    }

    #[inline]
    pub fn live(&self, id: JobId) -> Option<&LiveJob> {
        Some(&self.get(id)?.live)
    }

    #[inline]
    pub fn live_mut(&mut self, id: JobId) -> Option<&mut LiveJob> {
        Some(&mut self.get_mut(id)?.live)
    }

    pub fn ids(&self) -> impl Iterator<Item = JobId> {
        self.entries.ids()
    }

    pub fn iter(&self) -> impl Iterator<Item = (JobId, &JobEntry)> {
        self.entries.iter()
    }

    pub fn iter_from(&self, first: JobId) -> impl Iterator<Item = (JobId, &JobEntry)> {
        self.entries.iter_from(first)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut JobEntry> {
        self.entries.values_mut()
    }

    pub fn last(&self) -> Option<&JobEntry> {
        self.entries.last()
    }

    pub fn count(&self) -> usize {
        self.entries.count()
    }

    pub fn unfinished_count(&self) -> usize {
        self.count() - self.ended.count()
    }

    pub fn insert(&mut self, id: JobId, entry: JobEntry) {
        self.entries.insert(id, Box::new(entry));
    }

    pub fn remove(&mut self, id: JobId) -> Option<Box<JobEntry>> {
        self.entries.remove(&id)
    }

    /// Lets all jobs try a node again that has refused them or failed to start them.
    pub fn clear_faults_of_node(&mut self, node: NodeId) {
        for JobEntry { live, .. } in self.values_mut() {
            if let Some(faults) = &mut live.faults {
                faults.refused_by.remove(&node);
                faults.suspect_nodes.remove(&node);
            }
        }
    }
}

// Jobs that wait for cores.
impl JobTable {
    #[inline]
    pub fn is_pending(&self, id: JobId) -> bool {
        self.pending.contains(&id)
    }

    #[inline]
    pub fn pending(&self) -> impl Iterator<Item = JobId> {
        self.pending.iter().copied()
    }

    #[inline]
    pub fn mark_pending(&mut self, id: JobId) {
        self.pending.insert(id);
        self.mark_changed(id);
    }

    #[inline]
    pub fn clear_pending(&mut self, id: JobId) {
        self.pending.remove(&id);
        self.mark_changed(id);
    }

    /// Marks a job whose cores or state may have changed.
    #[inline]
    pub fn mark_changed(&mut self, id: JobId) {
        if self.changed.last() != Some(&id) {
            self.changed.push(id);
        }
    }

    #[inline]
    pub fn mark_all_changed(&mut self, ids: impl Iterator<Item = JobId>) {
        self.changed.extend(ids);
    }

    #[inline]
    pub fn pop_changed(&mut self) -> Option<JobId> {
        self.changed.pop()
    }

    #[inline]
    pub fn is_undecoded(&self, id: JobId) -> bool {
        self.undecoded.contains(&id)
    }

    #[inline]
    pub fn first_undecoded(&self) -> Option<JobId> {
        self.undecoded.first().copied()
    }

    #[inline]
    pub fn decoded_pending_count(&self) -> usize {
        self.pending.len() - self.undecoded.len()
    }

    #[inline]
    pub fn mark_pending_undecoded(&mut self, id: JobId) {
        self.undecoded.insert(id);
        self.mark_pending(id);
    }

    /// Returns whether the job was pending and undecoded.
    #[inline]
    pub fn clear_undecoded(&mut self, id: JobId) -> bool {
        self.undecoded.remove(&id)
    }

    #[inline]
    pub fn spec_decoder(&self) -> Option<DecodeSpecFn> {
        self.decode_spec
    }

    #[inline]
    pub fn set_spec_decoder(&mut self, decode_spec: DecodeSpecFn) {
        self.decode_spec = Some(decode_spec);
    }
}

// Running jobs that need attention.
impl JobTable {
    #[inline]
    pub fn is_unreconciled(&self, id: JobId) -> bool {
        self.unreconciled.contains(&id)
    }

    #[inline]
    pub fn unreconciled(&self) -> &BTreeSet<JobId> {
        &self.unreconciled
    }

    #[inline]
    pub fn mark_unreconciled(&mut self, id: JobId) {
        self.unreconciled.insert(id);
    }

    #[inline]
    pub fn mark_reconciled(&mut self, id: JobId) {
        self.unreconciled.remove(&id);
    }

    #[inline]
    pub fn request_script_check(&mut self, id: JobId) {
        self.scripts_to_check.insert(id);
    }

    #[inline]
    pub fn pop_script_to_check(&mut self) -> Option<JobId> {
        self.scripts_to_check.pop_first()
    }

    #[inline]
    pub fn moved(&self) -> &MovedJobs {
        &self.moved
    }

    #[inline]
    pub fn index_moves(&mut self, id: JobId) {
        if let Some(entry) = self.entries.get(&id) {
            self.moved.index(id, &entry.incidents().moves);
        }
    }

    #[inline]
    pub fn mark_arrived(&mut self, id: JobId) {
        self.moved.mark_arrived(id);
    }

    #[inline]
    pub fn mark_gap_left(&mut self, id: JobId) {
        self.moved.mark_gap_left(id);
    }

    #[inline]
    pub fn checkpoints(&self) -> &CheckpointProgressMap {
        &self.checkpoints
    }

    #[inline]
    pub fn record_checkpoint(&mut self, now: Tick, id: JobId, subtask: SubtaskId) {
        self.checkpoints.on_checkpoint((id, subtask), now);
    }

    /// Begins or ends the checkpoint progress of an attempt, if this record launches or ends one.
    #[inline]
    pub fn track_attempt(&mut self, now: Tick, id: JobId, record: &Record) {
        self.checkpoints.on_record(now, id, record);
    }

    /// Notes the checkpoints of running attempts. Returns whether one shows for the first time that it saves.
    pub fn record_checkpoint_counts(
        &mut self,
        now: Tick,
        id: JobId,
        started_at: Tick,
        progress: &[RankProgress],
        polls_for_checkpoints: bool,
    ) -> bool {
        let Some(job) = self.entries.get(&id).and_then(|entry| entry.live.job.as_ref()) else { return false };
        let mut has_news = false;
        for rank in progress {
            if job.accepts_reports_of(rank.subtask, rank.attempt) {
                has_news |= self.checkpoints.on_count(now, id, started_at, rank, polls_for_checkpoints);
            }
        }
        has_news
    }
}

// Deadlines.
impl JobTable {
    #[inline]
    pub fn deadlines(&self) -> &BTreeSet<(Tick, JobId)> {
        &self.deadlines
    }

    #[inline]
    pub fn next_deadline(&self) -> Option<Tick> {
        self.deadlines.first().map(|(due, _)| *due)
    }

    #[inline]
    pub fn add_deadline(&mut self, due: Tick, id: JobId) {
        self.deadlines.insert((due, id));
    }

    #[inline]
    pub fn remove_deadline(&mut self, due: Tick, id: JobId) {
        self.deadlines.remove(&(due, id));
    }

    /// Removes the first deadline if it is due, and returns its job.
    #[inline]
    pub fn pop_due_job(&mut self, now: Tick) -> Option<JobId> {
        let &(due, id) = self.deadlines.first()?;
        if now < due {
            return None;
        }
        self.deadlines.pop_first();
        Some(id)
    }

    /// Changes one of a job's deadlines. Returns whether its next deadline has changed.
    pub fn update_deadline(&mut self, id: JobId, change: impl FnOnce(&mut LiveJob)) -> bool {
        let Some(live) = self.live_mut(id) else { return false };
        let before = live.next_deadline();
        change(live);
        let after = live.next_deadline();
        if before == after {
            return false;
        }
        if let Some(due) = before {
            self.remove_deadline(due, id);
        }
        if let Some(due) = after {
            self.add_deadline(due, id);
        }
        true
    }
}

// Jobs that have ended.
impl JobTable {
    #[inline]
    pub fn ended(&self) -> &EndedJobs {
        &self.ended
    }

    #[inline]
    pub fn ended_mut(&mut self) -> &mut EndedJobs {
        &mut self.ended
    }

    pub fn correct_end_times(&mut self, correct: impl Fn(Tick) -> Tick) {
        self.ended.correct_times(&correct);
        for JobEntry { live, .. } in self.values_mut() {
            live.ended_at = live.ended_at.map(&correct);
        }
    }

    #[inline]
    pub fn record_shortener(&self) -> Option<ShortenRecordFn> {
        self.shorten_record
    }

    #[inline]
    pub fn set_record_shortener(&mut self, shorten_record: ShortenRecordFn) {
        self.shorten_record = Some(shorten_record);
    }
}

/// Decodes a submitted job into its spec. Must be deterministic.
pub type DecodeSpecFn = fn(&ResourceRequest, &[u8]) -> Option<JobSpec>;

/// Strips a job record of its lists, once the job has ended. Must be deterministic.
pub type ShortenRecordFn = fn(&[u8]) -> Option<Vec<u8>>;

impl Tables {
    /// Changes one of a job's deadlines.
    pub fn update_job_deadline(&mut self, id: JobId, change: impl FnOnce(&mut LiveJob)) {
        if self.jobs.update_deadline(id, change) {
            // The time limit of the job's allocation may have shared the removed entry.
            self.set_allocation_deadline(id);
        }
    }

    /// Sets the time limit deadline of a started job. Time without a running scheduler counts, unless the job was
    /// paused.
    pub fn set_time_limit_deadline(&mut self, now: Tick, id: JobId) {
        let Some(entry) = self.jobs.get(id) else { return };
        let due = match (entry.started_at, entry.resource_request.time_limit_ns) {
            (Some(started_at), Some(limit_ns)) => Some(started_at.min(now).saturating_add(limit_ns)),
            _ => None,
        };
        self.update_job_deadline(id, |live| live.time_limit_deadline = due);
    }

    pub fn restart_orphan_deadline(&mut self, now: Tick, id: JobId) {
        let due = now.saturating_add(self.config.client_lost_ns);
        self.update_job_deadline(id, |live| {
            if let Some(deadline) = &mut live.orphan_deadline {
                *deadline = due;
            }
        });
    }
}
