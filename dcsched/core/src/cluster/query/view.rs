//! Read-only views of jobs and nodes, for the daemon.

use crate::cluster::Jobs;
use crate::cluster::Nodes;
use crate::cluster::state::durable::{JobEntry, NodeRecord};
use crate::cluster::state::live_job::{JobStateRef, LiveJob};
use crate::cluster::state::live_node::LiveNode;
use crate::cluster::{Cluster, JobId, JobKind, NodeId};
use dc_job::job::{ArchivedJobState, Job, JobPhase};
use dc_model::cluster::node::NodeIncarnation;
use dc_model::cluster::{NodeState, ResourceRequest};
use dc_model::codec::ByteWriter;
use dc_model::{CpuSet, GresCounts, JobEndState, JobUuid, SubtaskId, Tick};
use std::borrow::Cow;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
pub struct JobView<'a> {
    pub id: JobId,
    entry: &'a JobEntry,
    live: &'a LiveJob,
    control: &'a crate::cluster::control::state::ControlState,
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

    /// After a restart, an array with neither a shape nor lanes is known as one only once it has been decoded.
    #[must_use]
    pub fn kind(&self) -> JobKind {
        self.entry.kind
    }

    /// As [`JobKind::runs_script`], but false for an array without an allocation of its own that is undecoded or has
    /// ended.
    #[must_use]
    pub fn is_script(&self) -> bool {
        match self.kind() {
            JobKind::Script | JobKind::Interactive => true,
            JobKind::Array => self.job().is_some() || self.resource_request().own_allocation.is_some(),
            JobKind::Step | JobKind::Nested | JobKind::Gather | JobKind::Direct => false,
        }
    }

    #[must_use]
    pub fn time_limit_ns(&self) -> Option<u64> {
        crate::cluster::priority::predict::time_limit_ns(self.resource_request())
    }

    #[must_use]
    pub fn interruption(&self, subtask: SubtaskId) -> Option<crate::cluster::ScriptInterruption> {
        self.entry.incidents().interruptions.get(&subtask).copied()
    }

    /// The node whose loss interrupted this attempt of a script, by taking tasks of one of its srun steps with it.
    #[must_use]
    pub fn node_of_lost_step(&self, subtask: SubtaskId, attempt: dc_model::Attempt) -> Option<NodeId> {
        let (lost, node) = *self.entry.incidents().lost_steps.get(&subtask)?;
        (lost == attempt).then_some(node)
    }

    /// Whether the run of a script or task before this attempt was out of memory, and is repeated for that.
    #[must_use]
    pub fn follows_lack_of_memory(&self, subtask: SubtaskId, attempt: dc_model::Attempt) -> bool {
        self.live.faults().memory_retries.attempts.get(&subtask).is_some_and(|last| last.0 + 1 == attempt.0)
    }

    /// Whether a task was cancelled while it ran.
    #[must_use]
    pub fn is_cancelled(&self, subtask: SubtaskId) -> bool {
        self.entry.incidents().stops.is_cancelled(subtask)
    }

    #[must_use]
    pub fn preemptions(&self) -> &'a crate::cluster::PreemptionHistory {
        &self.entry.incidents().preemptions
    }

    /// How often the job or its subtasks were stopped to leave a drained node, or at the end of a gap.
    #[must_use]
    pub fn move_count(&self) -> u64 {
        self.entry.incidents().moves.count
    }

    /// What the steps of a script have left for its later runs.
    #[must_use]
    pub fn step_history(&self) -> &'a crate::cluster::ScriptStepHistory {
        &self.entry.incidents().steps
    }

    /// How often a script, or any task of an array, was launched again after an interruption.
    #[must_use]
    pub fn rerun_count(&self) -> u64 {
        self.entry.incidents().interruptions.values().map(|it| u64::from(it.reruns)).sum()
    }

    /// The job's end state, given its exit status.
    #[must_use]
    pub fn end_state(&self, status: u8) -> JobEndState {
        self.entry.end.as_ref().and_then(|over| over.state).unwrap_or(JobEndState::from_exit_status(status))
    }

    /// The job's state machine, from decoding until the job's end.
    #[must_use]
    pub fn job(&self) -> Option<&'a Job> {
        self.live.job.as_deref()
    }

    /// Sequence number of the job's last decision; 0 before its first.
    #[must_use]
    pub fn seq(&self) -> u64 {
        self.live.state().map_or(0, |state| state.seq())
    }

    #[must_use]
    pub fn phase(&self) -> JobPhase {
        self.live.state().map_or(JobPhase::New, |state| state.phase())
    }

    /// The job's archived state, once it has ended.
    #[must_use]
    pub fn archived(&self) -> Option<&'a ArchivedJobState> {
        self.live.archived.as_ref()
    }

    /// The job's durable state as bytes; `None` while the job is undecoded.
    #[must_use]
    pub fn encoded_state(&self) -> Option<Vec<u8>> {
        let mut w = ByteWriter::new();
        match self.live.state()? {
            JobStateRef::Unfinished(durable) => durable.encode(&mut w),
            JobStateRef::Archived(past) => w.raw(past.bytes()),
        }
        Some(w.bytes)
    }

    /// The job's exit status, once it has ended.
    #[must_use]
    pub fn status(&self) -> Option<u8> {
        self.live.status
    }

    /// When the job's first subtask was launched.
    #[must_use]
    pub fn first_launch(&self) -> Option<Tick> {
        self.entry.started_at
    }

    /// Since when an operator has suspended the job, or the script that it runs in.
    #[must_use]
    pub fn suspended_since(&self) -> Option<Tick> {
        self.control
            .suspended_since(self.id, self.entry.resource_request.allocation)
            .filter(|_| self.entry.end.is_none())
    }

    /// The time up to which the job's run time counts: its end, its suspension, or `now`.
    #[must_use]
    pub fn run_time_end(&self, now: Tick) -> Tick {
        // The part of a suspension that is credited has moved the job's start.
        let suspended = || self.suspended_since().map(|since| since.max(self.entry.incidents().paused_until));
        self.ended_at().or_else(suspended).unwrap_or(now)
    }

    /// The failure of an ended job as a node reported it; empty where its subtasks' outcomes say enough.
    #[must_use]
    pub fn end_reason(&self) -> &'a str {
        self.entry.end.as_ref().map_or("", |over| &over.reason)
    }

    #[must_use]
    pub fn ended_at(&self) -> Option<Tick> {
        self.live.ended_at.or(self.entry.end.as_ref().map(|over| over.at))
    }

    /// The job's number of cores, and the number of nodes that they are on.
    #[must_use]
    pub fn cores_and_nodes(&self) -> (u32, u32) {
        (self.live.node_shares.cores(), self.live.node_shares.node_count())
    }

    #[must_use]
    pub fn node_of_share(&self, node_share: u32) -> Option<NodeId> {
        self.live.node_shares.node_of(node_share)
    }

    #[must_use]
    pub fn subscriber_count(&self) -> u32 {
        self.live.subscriber_count
    }

    /// Whether the job waits for a subscriber to merge its results.
    #[must_use]
    pub fn waits_for_merge(&self) -> bool {
        self.live.is_merge_requested && self.live.ended_at.is_none()
    }
}

#[derive(Clone, Copy, Debug)]
pub struct NodeView<'a> {
    pub id: NodeId,
    pub state: NodeState,
    node_record: &'a NodeRecord,
    live: Option<&'a LiveNode>,
}

impl<'a> NodeView<'a> {
    #[must_use]
    pub fn name(&self) -> &'a str {
        &self.node_record.name
    }

    /// Why the node is drained, if it is.
    #[must_use]
    pub fn drain_reason(&self) -> Option<&'a str> {
        self.node_record.drain_reason.as_deref()
    }

    /// Why nothing new starts on the node: its drain reason, or a change of its CPUs.
    #[must_use]
    pub fn closed_reason(&self) -> Option<&'a str> {
        let has_changed = self.live.is_some_and(|node| node.next_topology.is_some());
        self.drain_reason()
            .or(has_changed.then_some("its CPUs have changed: it resumes when its jobs have ended"))
    }

    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.live.is_some_and(|node| node.connection.is_some())
    }

    /// Identifies the run of the node's dcd that registered last.
    #[must_use]
    pub fn incarnation(&self) -> Option<NodeIncarnation> {
        self.live.map(|node| node.incarnation).filter(|incarnation| incarnation.start_count > 0)
    }

    /// The node's total number of cores, and how many are allocated.
    #[must_use]
    pub fn total_and_used_cores(&self) -> (u32, u32) {
        let used = self.live.map_or(0, |node| node.cores.core_count() - node.cores.free_count());
        (self.size().map_or(0, |size| size.cores), used)
    }

    /// The node's hardware when it last registered.
    #[must_use]
    pub fn size(&self) -> Option<&'a dc_model::cluster::NodeSize> {
        self.node_record.size.as_ref()
    }

    /// The memory that is given to jobs, in bytes.
    #[must_use]
    pub fn memory_used_bytes(&self) -> u64 {
        self.live.map_or(0, |node| node.cores.memory_bytes() - node.cores.memory_free_bytes())
    }

    #[must_use]
    pub fn topology(&self) -> Option<&'a dc_model::Topology> {
        self.live?.cores.topology()
    }

    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.size().map_or(0, |size| size.mem_bytes)
    }

    /// The node's counted resources: all of them, and those assigned to jobs.
    #[must_use]
    pub fn resources(&self) -> (GresCounts, GresCounts) {
        let used = self.live.into_iter().flat_map(|node| node.cores.device_pool.used_devices());
        (
            GresCounts::from_devices(self.size().into_iter().flat_map(|size| &size.devices)),
            GresCounts::from_devices(used),
        )
    }

    /// Subtasks finished on the node since this scheduler started.
    #[must_use]
    pub fn subtasks_done(&self) -> u64 {
        self.live.map_or(0, |node| node.subtasks_done)
    }

    /// Number of heartbeats on the node's connection, and when the last one came.
    #[must_use]
    pub fn heartbeats(&self) -> (u64, Option<Tick>) {
        let linked = self.live.and_then(|node| Some((node.connection.as_ref()?.heartbeats, node.last_heard)));
        linked.map_or((0, None), |(heartbeats, heard)| (heartbeats, Some(heard)))
    }

    /// The node's speed, in thousandths of a typical node's.
    #[must_use]
    pub fn speed_permille(&self) -> u32 {
        self.live.map_or(0, LiveNode::effective_speed_permille)
    }

    /// Jobs that have cores on the node.
    #[must_use]
    pub fn jobs(&self) -> Vec<JobId> {
        self.live.map_or_else(Vec::new, |node| node.jobs.iter().copied().collect())
    }
}

impl<'a> Jobs<'a> {
    /// All jobs that are known, by number.
    pub fn all(self) -> impl Iterator<Item = JobId> + 'a {
        self.jobs.live.keys().copied()
    }

    #[must_use]
    pub fn get(self, id: JobId) -> Option<JobView<'a>> {
        Some(JobView {
            id,
            entry: self.durable.jobs.get(&id)?,
            live: self.jobs.live.get(&id)?,
            control: &self.durable.control,
        })
    }

    pub(crate) fn kind(self, id: JobId) -> Option<JobKind> {
        Some(self.durable.jobs.get(&id)?.kind)
    }

    /// The kind of a job that has its state machine; `None` while it is undecoded, and once it has ended.
    pub(crate) fn decoded_kind(self, id: JobId) -> Option<JobKind> {
        self.decoded_job(id)?;
        self.kind(id)
    }

    /// A job's request and encoded record. Unlike [`Self::job`], this also works during a replay.
    #[must_use]
    pub fn submitted_job(self, id: JobId) -> Option<(&'a ResourceRequest, Cow<'a, [u8]>)> {
        self.durable.jobs.get(&id).map(|entry| (&*entry.resource_request, entry.record.bytes()))
    }

    /// The CPUs that an allocation holds, by node; `None` once it has ended.
    #[must_use]
    pub fn allocation_cpus(self, allocation: JobId) -> Option<&'a BTreeMap<NodeId, CpuSet>> {
        self.durable.allocations.get(&allocation).map(|allocation| &allocation.cpus_by_node)
    }

    /// The job that a user has submitted with this idempotency key.
    #[must_use]
    pub fn job_by_key(self, uid: u32, key: [u8; 16]) -> Option<JobId> {
        self.durable.job_by_key.get(&(uid, key)).copied()
    }

    #[must_use]
    pub fn job_by_uuid(self, uuid: JobUuid) -> Option<JobId> {
        self.durable.job_by_uuid.get(&uuid).copied()
    }

    /// The unfinished jobs that have been launched, and when. Works before `ClusterEvent::Start`.
    pub fn launched_jobs(self) -> impl Iterator<Item = (JobId, Tick)> {
        self.durable
            .jobs
            .iter()
            .filter(|(_, entry)| entry.end.is_none())
            .filter_map(|(id, entry)| Some((*id, entry.started_at?)))
    }

    /// The highest job number given so far.
    #[must_use]
    pub fn last_job_id(self) -> JobId {
        self.durable.last_job
    }

    /// The time of the newest submission among the jobs that are kept.
    #[must_use]
    pub fn last_submission_time(self) -> Option<Tick> {
        self.durable.jobs.values().map(|entry| entry.resource_request.scheduling.submitted).max()
    }

    /// The highest job number just after the latest restore from backup, as [`Cluster::last_job`] was then; 0 if there
    /// was no restore.
    #[must_use]
    pub fn last_job_at_restore(self) -> JobId {
        self.durable.last_job_at_restore
    }

    /// Number of jobs that have not ended.
    #[must_use]
    pub fn unfinished_job_count(self) -> usize {
        self.jobs.live.len() - self.jobs.ended.len()
    }

    /// The journal's time axis: a boot ID and an offset in ns. The journal's times are CLOCK_BOOTTIME of that boot plus
    /// the offset.
    #[must_use]
    pub fn time_axis(self) -> Option<([u8; 16], u64)> {
        self.durable.axis
    }
}

impl<'a> Nodes<'a> {
    /// All nodes that were ever seen, by number.
    pub fn all(self) -> impl Iterator<Item = NodeView<'a>> + 'a {
        self.tables.durable.nodes.keys().filter_map(move |id| self.get(*id))
    }

    /// The nodes that were up before the scheduler's restart, and have neither reported nor been lost since.
    #[must_use]
    pub fn unreported_nodes(self) -> &'a std::collections::BTreeSet<NodeId> {
        &self.tables.nodes.unreported
    }

    #[must_use]
    pub fn get(self, id: NodeId) -> Option<NodeView<'a>> {
        let node_record = self.tables.durable.nodes.get(&id)?;
        Some(NodeView { id, state: self.node_state(id), node_record, live: self.tables.nodes.live.get(&id) })
    }

    #[must_use]
    pub fn node_by_name(self, name: &str) -> Option<NodeId> {
        self.tables.durable.node_by_name.get(name).copied()
    }

    /// When a node's work is reassigned, unless a heartbeat comes first.
    #[must_use]
    pub fn lease_expiry(self, id: NodeId) -> Option<Tick> {
        self.tables.nodes.leases.expiry_of(id)
    }

    /// A node's name, for messages.
    pub(crate) fn node_name(self, node: NodeId) -> &'a str {
        self.tables.durable.nodes.get(&node).map_or("a node", |node_record| &node_record.name)
    }
}

impl Cluster {
    /// Sequence number of the last journal record.
    #[must_use]
    pub fn last_seq(&self) -> u64 {
        self.tables.journal.seq()
    }
}
