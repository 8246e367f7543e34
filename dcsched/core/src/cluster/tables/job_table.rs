//! The live half of all jobs, and the sets that index them. The durable half is in the journalled state.

use super::ended_jobs::EndedJobs;
use super::job_map::JobMap;
use super::lookups::{FailedLookups, Missing};
use crate::cluster::moves::history::{MoveHistory, MovedJobs};
use crate::cluster::preemption::unsaved_work::CheckpointProgressMap;
use crate::cluster::state::live_job::LiveJob;
use crate::cluster::{ClusterAction, DecodeSpecFn, JobId, NodeId, ShortenRecordFn};
use dc_model::cluster::RankProgress;
use dc_model::{Record, SubtaskId, Tick};
use std::collections::BTreeSet;

#[derive(Default, Debug)]
pub(crate) struct JobTable {
    live: JobMap<LiveJob>,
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
    failed_lookups: FailedLookups,
}

// The jobs' own entries.
impl JobTable {
    #[inline]
    pub fn contains(&self, id: JobId) -> bool {
        self.live.contains_key(&id)
    }

    #[inline]
    pub fn live(&self, id: JobId) -> Option<&LiveJob> {
        self.live.get(&id)
    }

    #[inline]
    pub fn live_mut(&mut self, id: JobId) -> Option<&mut LiveJob> {
        self.live.get_mut(&id)
    }

    #[track_caller]
    pub fn require_live(&self, id: JobId) -> Option<&LiveJob> {
        self.failed_lookups.check(self.live(id), Missing::Job(id))
    }

    #[track_caller]
    pub fn require_live_mut(&mut self, id: JobId) -> Option<&mut LiveJob> {
        self.failed_lookups.check(self.live.get_mut(&id), Missing::Job(id))
    }

    /// Notes a failed lookup if nothing was found for a job that must exist.
    #[track_caller]
    pub(super) fn check_found<T>(&self, found: Option<T>, id: JobId) -> Option<T> {
        self.failed_lookups.check(found, Missing::Job(id))
    }

    #[inline]
    pub(super) fn report_failed_lookups(&mut self, out: &mut Vec<ClusterAction>) {
        self.failed_lookups.report(out);
    }

    #[inline]
    pub fn ids(&self) -> impl Iterator<Item = JobId> {
        self.live.ids()
    }

    pub fn ids_from(&self, first: JobId) -> impl Iterator<Item = JobId> {
        self.live.iter_from(first).map(|(id, _)| id)
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (JobId, &LiveJob)> {
        self.live.iter()
    }

    #[inline]
    pub fn unfinished_count(&self) -> usize {
        self.live.len() - self.ended.count()
    }

    #[inline]
    pub fn insert(&mut self, id: JobId, live: Box<LiveJob>) {
        self.live.insert(id, live);
    }

    #[inline]
    pub fn remove(&mut self, id: JobId) {
        self.live.remove(&id);
    }

    /// Lets all jobs try a node again that has refused them or failed to start them.
    pub fn clear_faults_of_node(&mut self, node: NodeId) {
        for live in self.live.values_mut() {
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
    pub fn index_moves(&mut self, id: JobId, history: &MoveHistory) {
        self.moved.index(id, history);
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
        let Some(live) = self.live.get(&id) else { return false };
        let Some(job) = &live.job else { return false };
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
        for live in self.live.values_mut() {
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
