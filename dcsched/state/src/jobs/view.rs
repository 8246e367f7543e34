//! Read-only views of jobs, for the daemon.

use super::entry::JobEntry;
use super::incidents::PreemptionHistory;
use super::interruptions::ScriptInterruption;
use super::live::JobStateRef;
use super::request::time_limit_ns;
use super::script_steps::ScriptStepHistory;
use crate::nodes::control::ControlState;
use crate::tables::Tables;
use dc_job::job::{ArchivedJobState, Job, JobPhase};
use dc_model::cluster::{JobKind, ResourceRequest};
use dc_model::codec::ByteWriter;
use dc_model::{Attempt, CpuSet, JobEndState, JobId, JobUuid, NodeId, SubtaskId, Tick};
use std::borrow::Cow;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
pub struct JobView<'a> {
    pub id: JobId,
    entry: &'a JobEntry,
    control: &'a ControlState,
}

impl<'a> JobView<'a> {
    /// Identifies the job in all its files.
    #[must_use]
    pub fn uuid(&self) -> JobUuid {
        self.entry.uuid
    }

    #[must_use]
    pub fn uid(&self) -> u32 {
        self.entry.uid
    }

    #[must_use]
    pub fn resource_request(&self) -> &'a ResourceRequest {
        &self.entry.resource_request
    }

    /// The encoded job record, as stored in the spool.
    #[must_use]
    pub fn record(&self) -> Cow<'a, [u8]> {
        self.entry.record.bytes()
    }

    /// After a restart, an array without a shape is known as one only once it has been decoded.
    #[must_use]
    pub fn kind(&self) -> JobKind {
        self.entry.kind
    }

    /// As [`JobKind::runs_script`], but false for an array that is undecoded or has ended.
    #[must_use]
    pub fn is_script(&self) -> bool {
        match self.kind() {
            JobKind::Script | JobKind::Interactive => true,
            JobKind::Array => self.job().is_some(),
            JobKind::Step | JobKind::Nested | JobKind::Gather | JobKind::Direct => false,
        }
    }

    #[must_use]
    pub fn time_limit_ns(&self) -> Option<u64> {
        time_limit_ns(self.resource_request())
    }

    #[must_use]
    pub fn interruption(&self, subtask: SubtaskId) -> Option<ScriptInterruption> {
        self.entry.incidents().interruptions.get(subtask)
    }

    /// Whether a restarted scheduler must know that this launch was sent, so that the launch waits for the journal.
    #[must_use]
    pub fn launch_waits_for_journal(&self, subtask: SubtaskId) -> bool {
        let request = self.resource_request();
        // A late launch is credited as it is made. Without that record the script would reach its time limit early.
        let may_be_late = self.kind() == JobKind::Script && self.entry.incidents().paused_until > 0;
        request.no_requeue
            || request.has_task_allocations()
            || self.interruption(subtask).is_some()
            || may_be_late
    }

    /// The node whose loss interrupted this attempt of a script, by taking tasks of one of its srun steps with it.
    #[must_use]
    pub fn node_of_lost_step(&self, subtask: SubtaskId, attempt: Attempt) -> Option<NodeId> {
        let (lost, node) = *self.entry.incidents().lost_steps.get(&subtask)?;
        if lost == attempt { Some(node) } else { None }
    }

    /// Whether the run of a script or task before this attempt was out of memory, and is repeated for that.
    #[must_use]
    pub fn follows_lack_of_memory(&self, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(last) = self.entry.live.faults().memory_retries.get(&subtask) else { return false };
        last.0 + 1 == attempt.0
    }

    /// Whether a task was cancelled while it ran.
    #[must_use]
    pub fn is_cancelled(&self, subtask: SubtaskId) -> bool {
        self.entry.incidents().stops.is_cancelled(subtask)
    }

    #[must_use]
    pub fn preemptions(&self) -> &'a PreemptionHistory {
        &self.entry.incidents().preemptions
    }

    /// How often the job or its subtasks were stopped to leave a drained node, or at the end of a gap.
    #[must_use]
    pub fn move_count(&self) -> u64 {
        self.entry.incidents().moves.count
    }

    /// What the steps of a script have left for its later runs.
    #[must_use]
    pub fn step_history(&self) -> &'a ScriptStepHistory {
        &self.entry.incidents().steps
    }

    /// How many runs of a script or task came before the one that runs or waits.
    #[must_use]
    pub fn run_count_before(&self, subtask: SubtaskId) -> u32 {
        match self.interruption(subtask) {
            Some(interruption) => interruption.reruns.saturating_add(interruption.attempt.is_some().into()),
            None => 0,
        }
    }

    /// How often a script, or any task of an array, was launched again after an interruption.
    #[must_use]
    pub fn rerun_count(&self) -> u64 {
        self.entry.incidents().interruptions.rerun_count()
    }

    /// The job's end state, given its exit status.
    #[must_use]
    pub fn end_state(&self, status: u8) -> JobEndState {
        self.entry.end.as_ref().and_then(|over| over.state).unwrap_or(JobEndState::from_exit_status(status))
    }

    /// The job's state machine, from decoding until the job's end.
    #[must_use]
    pub fn job(&self) -> Option<&'a Job> {
        self.entry.live.job.as_deref()
    }

    /// Sequence number of the job's last decision; 0 before its first.
    #[must_use]
    pub fn seq(&self) -> u64 {
        match self.entry.live.state() {
            Some(state) => state.seq(),
            None => 0,
        }
    }

    #[must_use]
    pub fn phase(&self) -> JobPhase {
        match self.entry.live.state() {
            Some(state) => state.phase(),
            None => JobPhase::New,
        }
    }

    /// The job's archived state, once it has ended.
    #[must_use]
    pub fn archived(&self) -> Option<&'a ArchivedJobState> {
        self.entry.live.archived.as_ref()
    }

    /// The job's durable state as bytes; `None` while the job is undecoded.
    #[must_use]
    pub fn encoded_state(&self) -> Option<Vec<u8>> {
        let mut w = ByteWriter::new();
        match self.entry.live.state()? {
            JobStateRef::Unfinished(durable) => durable.encode(&mut w),
            JobStateRef::Archived(past) => w.raw(past.bytes()),
        }
        Some(w.bytes)
    }

    /// The job's exit status, once it has ended.
    #[must_use]
    pub fn status(&self) -> Option<u8> {
        self.entry.live.status
    }

    /// When the job's first subtask was launched.
    #[must_use]
    pub fn first_launch(&self) -> Option<Tick> {
        self.entry.started_at
    }

    /// Since when an operator has suspended the job, or the script that it runs in.
    #[must_use]
    pub fn suspended_since(&self) -> Option<Tick> {
        if self.entry.end.is_some() {
            return None;
        }
        self.control.suspended_since(self.id, self.entry.resource_request.allocation)
    }

    /// The time up to which the job's run time counts: its end, its suspension, or `now`.
    #[must_use]
    pub fn run_time_end(&self, now: Tick) -> Tick {
        if let Some(ended_at) = self.ended_at() {
            return ended_at;
        }
        match self.suspended_since() {
            // The part of a suspension that is credited has moved the job's start.
            Some(since) => since.max(self.entry.incidents().paused_until),
            None => now,
        }
    }

    /// The failure of an ended job as a node reported it; empty where its subtasks' outcomes say enough.
    #[must_use]
    pub fn end_reason(&self) -> &'a str {
        match &self.entry.end {
            Some(end) => &end.reason,
            None => "",
        }
    }

    #[must_use]
    pub fn ended_at(&self) -> Option<Tick> {
        self.entry.live.ended_at.or(self.entry.end.as_ref().map(|over| over.at))
    }

    /// The job's number of cores, and the number of nodes that they are on.
    #[must_use]
    pub fn cores_and_nodes(&self) -> (u32, u32) {
        (self.entry.live.node_shares.cores(), self.entry.live.node_shares.node_count())
    }

    #[must_use]
    pub fn node_of_share(&self, node_share: u32) -> Option<NodeId> {
        self.entry.live.node_shares.node_of(node_share)
    }

    #[must_use]
    pub fn subscriber_count(&self) -> u32 {
        self.entry.live.subscriber_count
    }

    /// The queue and the time limit of the run that a requeue has just ended, if the job names several queues.
    #[must_use]
    pub fn queue_of_requeued_run(&self) -> Option<(String, Option<u64>)> {
        if self.resource_request().policy().queues.is_empty() {
            return None;
        }
        self.entry.live.faults().requeued_from.clone()
    }

    /// Whether the job waits for a subscriber to merge its results.
    #[must_use]
    pub fn waits_for_merge(&self) -> bool {
        self.entry.live.is_merge_requested && self.entry.live.ended_at.is_none()
    }

    /// The key of the job that merges this one. A job that has computed lost results again has more records, and so gets
    /// another merge.
    #[must_use]
    pub fn merge_key(&self) -> [u8; 16] {
        let mut key = [0; 16];
        key[..8].copy_from_slice(dc_model::notify::MERGE_KEY_PREFIX);
        key[8..12].copy_from_slice(&(self.id.0 as u32).to_le_bytes());
        key[12..].copy_from_slice(&(self.seq() as u32).to_le_bytes());
        key
    }
}

impl Tables {
    /// All jobs that are known, by number.
    pub fn job_ids(&self) -> impl Iterator<Item = JobId> {
        self.jobs.ids()
    }

    #[must_use]
    pub fn job(&self, id: JobId) -> Option<JobView<'_>> {
        Some(JobView { id, entry: self.jobs.get(id)?, control: &self.durable.control })
    }

    /// Like [`Self::job`], for one that must exist.
    #[track_caller]
    pub fn view_of(&self, id: JobId) -> JobView<'_> {
        JobView { id, entry: &self.jobs[id], control: &self.durable.control }
    }

    pub fn job_kind(&self, id: JobId) -> Option<JobKind> {
        Some(self.jobs.get(id)?.kind)
    }

    /// The kind of a job that has its state machine; `None` while it is undecoded, and once it has ended.
    pub fn decoded_kind(&self, id: JobId) -> Option<JobKind> {
        self.decoded_job(id)?;
        self.job_kind(id)
    }

    /// A job's request and encoded record. Unlike [`Self::get`], this also works during a replay.
    #[must_use]
    pub fn submitted_job(&self, id: JobId) -> Option<(&ResourceRequest, Cow<'_, [u8]>)> {
        self.jobs.get(id).map(|entry| (&*entry.resource_request, entry.record.bytes()))
    }

    /// The CPUs that an allocation holds, by node; `None` once it has ended.
    #[must_use]
    pub fn allocation_cpus(&self, allocation: JobId) -> Option<&BTreeMap<NodeId, CpuSet>> {
        self.durable.allocations.get(&allocation).map(|allocation| &allocation.cpus_by_node)
    }

    /// The job that a user has submitted with this idempotency key.
    #[must_use]
    pub fn job_by_key(&self, uid: u32, key: [u8; 16]) -> Option<JobId> {
        self.durable.job_by_key.get(&(uid, key)).copied()
    }

    #[must_use]
    pub fn job_by_uuid(&self, uuid: JobUuid) -> Option<JobId> {
        self.durable.job_by_uuid.get(&uuid).copied()
    }

    /// The unfinished jobs that have been launched, and when. Works before `ClusterEvent::Start`.
    pub fn launched_jobs(&self) -> impl Iterator<Item = (JobId, Tick)> {
        let unfinished = self.jobs.iter().filter(|(_, entry)| entry.end.is_none());
        unfinished.filter_map(|(id, entry)| Some((id, entry.started_at?)))
    }

    /// The highest job number given so far.
    #[must_use]
    pub fn last_job_id(&self) -> JobId {
        self.durable.last_job
    }

    /// The time of the newest submission among the jobs that are kept.
    #[must_use]
    pub fn last_submission_time(&self) -> Option<Tick> {
        self.jobs.iter().map(|(_, entry)| entry.resource_request.scheduling.submitted).max()
    }

    /// The highest job number just after the latest restore from backup, as [`Self::last_job_id`] was then; 0 if there
    /// was no restore.
    #[must_use]
    pub fn last_job_at_restore(&self) -> JobId {
        self.durable.last_job_at_restore
    }

    /// Number of jobs that have not ended.
    #[must_use]
    pub fn unfinished_job_count(&self) -> usize {
        self.jobs.unfinished_count()
    }

    /// The journal's time axis: a boot ID and an offset in ns. The journal's times are CLOCK_BOOTTIME of that boot plus
    /// the offset.
    #[must_use]
    pub fn time_axis(&self) -> Option<([u8; 16], u64)> {
        self.durable.axis
    }
}
