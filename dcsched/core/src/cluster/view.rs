//! Read-only views of jobs and nodes, for the daemon.

use super::durable::{Kept, Seen};
use super::job::{LiveJob, State};
use super::node::LiveNode;
use super::{Cluster, JobId, NodeId};
use crate::job::{Job, JobPhase, Past};
use dc_model::cluster::node::Incarnation;
use dc_model::cluster::{NodeState, Wants};
use dc_model::codec::Writer;
use dc_model::{Counts, CpuSet, JobUuid, Tick};
use dc_model::{EndState, SubtaskId};
use std::borrow::Cow;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
pub struct JobView<'a> {
    pub id: JobId,
    kept: &'a Kept,
    live: &'a LiveJob,
}

impl<'a> JobView<'a> {
    /// Identifies the job in all its files.
    #[must_use]
    pub fn uuid(&self) -> JobUuid {
        self.kept.uuid
    }

    #[must_use]
    pub fn uid(&self) -> u32 {
        self.kept.uid
    }

    #[must_use]
    pub fn wants(&self) -> &'a Wants {
        &self.kept.wants
    }

    /// The encoded job record, as stored in the spool.
    #[must_use]
    pub fn record(&self) -> Cow<'a, [u8]> {
        self.kept.record.bytes()
    }

    /// Whether the job is a batch script, or a decoded array that has not ended.
    #[must_use]
    pub fn is_script(&self) -> bool {
        self.wants().holds.is_some() || self.job().is_some_and(|job| job.spec().options.array.is_some())
    }

    #[must_use]
    pub fn time_limit_ns(&self) -> Option<u64> {
        super::predict::time_limit_ns(self.wants())
    }

    #[must_use]
    pub fn interruption(&self, subtask: SubtaskId) -> Option<super::Interruption> {
        self.kept.incidents().interruptions.get(&subtask).copied()
    }

    /// The node whose loss under an srun step has ended this run of a script.
    #[must_use]
    pub fn node_of_lost_step(&self, subtask: SubtaskId, attempt: dc_model::Attempt) -> Option<NodeId> {
        let (lost, node) = *self.kept.incidents().lost_steps.get(&subtask)?;
        (lost == attempt).then_some(node)
    }

    /// Whether a task was cancelled while it ran.
    #[must_use]
    pub fn is_cancelled(&self, subtask: SubtaskId) -> bool {
        self.kept.incidents().stops.is_cancelled(subtask)
    }

    #[must_use]
    pub fn preemptions(&self) -> &'a super::Preemptions {
        &self.kept.incidents().preemptions
    }

    /// How often a script, or any task of an array, was launched again after an interruption.
    #[must_use]
    pub fn reruns(&self) -> u64 {
        self.kept.incidents().interruptions.values().map(|it| u64::from(it.reruns)).sum()
    }

    /// The job's end state, given its exit status.
    #[must_use]
    pub fn end_state(&self, status: u8) -> EndState {
        self.kept.over.as_ref().and_then(|over| over.state).unwrap_or(EndState::of_status(status))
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
    pub fn past(&self) -> Option<&'a Past> {
        self.live.past.as_ref()
    }

    /// The job's durable state as bytes; `None` while the job is undecoded.
    #[must_use]
    pub fn state(&self) -> Option<Vec<u8>> {
        let mut w = Writer::new();
        match self.live.state()? {
            State::Open(durable) => durable.encode(&mut w),
            State::Past(past) => w.raw(past.bytes()),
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
        self.kept.began
    }

    /// The failure of an ended job as a node reported it; empty where its subtasks' outcomes say enough.
    #[must_use]
    pub fn reason_of_end(&self) -> &'a str {
        self.kept.over.as_ref().map_or("", |over| &over.reason)
    }

    #[must_use]
    pub fn ended(&self) -> Option<Tick> {
        self.live.ended.or(self.kept.over.as_ref().map(|over| over.at))
    }

    /// The job's number of cores, and the number of nodes that they are on.
    #[must_use]
    pub fn cores_and_nodes(&self) -> (u32, u32) {
        (self.live.parts.cores(), self.live.parts.nodes())
    }

    #[must_use]
    pub fn node_of_part(&self, part: u32) -> Option<NodeId> {
        self.live.parts.node_of(part)
    }

    #[must_use]
    pub fn followers(&self) -> u32 {
        self.live.followers
    }

    /// Whether the job waits for a subscriber to merge its results.
    #[must_use]
    pub fn waits_for_merge(&self) -> bool {
        self.live.merge_asked && self.live.ended.is_none()
    }
}

#[derive(Clone, Copy, Debug)]
pub struct NodeView<'a> {
    pub id: NodeId,
    pub state: NodeState,
    seen: &'a Seen,
    live: Option<&'a LiveNode>,
}

impl<'a> NodeView<'a> {
    #[must_use]
    pub fn name(&self) -> &'a str {
        &self.seen.name
    }

    /// Why the node is drained, if it is.
    #[must_use]
    pub fn drained(&self) -> Option<&'a str> {
        self.seen.drained.as_deref()
    }

    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.live.is_some_and(|node| node.link.is_some())
    }

    /// The run of the node's dcd that registered last.
    #[must_use]
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.live.map(|node| node.incarnation).filter(|incarnation| incarnation.start > 0)
    }

    /// The node's total number of cores, and how many are allocated.
    #[must_use]
    pub fn cores(&self) -> (u32, u32) {
        self.live.map_or((0, 0), |node| (node.cores.all(), node.cores.all() - node.cores.free()))
    }

    #[must_use]
    pub fn topology(&self) -> Option<&'a dc_model::Topology> {
        self.live?.cores.topology()
    }

    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.live.map_or(0, |node| node.cores.memory_bytes())
    }

    /// The node's counted resources: all of them, and those assigned to jobs.
    #[must_use]
    pub fn resources(&self) -> (Counts, Counts) {
        let stock = self.live.map(|node| &node.cores.stock);
        stock.map(|stock| (Counts::of(&stock.all), Counts::of(stock.used()))).unwrap_or_default()
    }

    /// Subtasks finished on the node since this scheduler started.
    #[must_use]
    pub fn done(&self) -> u64 {
        self.live.map_or(0, |node| node.done)
    }

    /// Number of heartbeats on the node's connection, and when the last one came.
    #[must_use]
    pub fn heartbeats(&self) -> (u64, Option<Tick>) {
        let linked = self.live.and_then(|node| Some((node.link.as_ref()?.heartbeats, node.heard)));
        linked.map_or((0, None), |(heartbeats, heard)| (heartbeats, Some(heard)))
    }

    /// The node's speed, in thousandths of a typical node's.
    #[must_use]
    pub fn speed_permille(&self) -> u32 {
        self.live.map_or(0, LiveNode::speed)
    }

    /// Jobs that have cores on the node.
    #[must_use]
    pub fn jobs(&self) -> Vec<JobId> {
        self.live.map_or_else(Vec::new, |node| node.jobs.iter().copied().collect())
    }
}

impl Cluster {
    #[must_use]
    pub fn job(&self, id: JobId) -> Option<JobView<'_>> {
        Some(JobView { id, kept: self.durable.jobs.get(&id)?, live: self.jobs.get(&id)? })
    }

    /// The CPUs that an allocation holds, by node; `None` once it has ended.
    #[must_use]
    pub fn holds(&self, allocation: JobId) -> Option<&BTreeMap<NodeId, CpuSet>> {
        self.durable.allocations.get(&allocation).map(|allocation| &allocation.holds)
    }

    /// The nodes that an allocation has, and how many cores of each.
    pub fn held(&self, allocation: JobId) -> impl Iterator<Item = (NodeId, u32)> + '_ {
        let live = self.allocations.get(&allocation);
        live.into_iter().flat_map(|live| &live.cores).map(|(node, cores)| (*node, cores.all_carved()))
    }

    /// The job that a user has submitted with this key.
    #[must_use]
    pub fn job_by_key(&self, uid: u32, key: [u8; 16]) -> Option<JobId> {
        self.durable.by_key.get(&(uid, key)).copied()
    }

    #[must_use]
    pub fn job_by_uuid(&self, uuid: JobUuid) -> Option<JobId> {
        self.durable.by_uuid.get(&uuid).copied()
    }

    /// The nodes that were up before the scheduler's restart, and have neither reported nor been lost since.
    #[must_use]
    pub fn expected(&self) -> &std::collections::BTreeSet<NodeId> {
        &self.expected
    }

    /// The unfinished jobs that have been launched, and when. Works before `ClusterEvent::Start`.
    pub fn launched(&self) -> impl Iterator<Item = (JobId, Tick)> {
        self.durable
            .jobs
            .iter()
            .filter(|(_, kept)| kept.over.is_none())
            .filter_map(|(id, kept)| Some((*id, kept.began?)))
    }

    /// The highest job number given so far.
    #[must_use]
    pub fn last_job(&self) -> JobId {
        self.durable.last_job
    }

    /// The time of the newest submission among the jobs that are kept.
    #[must_use]
    pub fn last_submission(&self) -> Option<Tick> {
        self.durable.jobs.values().map(|kept| kept.wants.ticket.submitted).max()
    }

    /// [`Cluster::last_job`] after the latest restore from backup; 0 if there was none.
    #[must_use]
    pub fn restored(&self) -> JobId {
        self.durable.restored
    }

    /// All jobs that are known, by number.
    pub fn jobs(&self) -> impl Iterator<Item = JobId> + '_ {
        self.jobs.keys().copied()
    }

    /// Number of jobs that have not ended.
    #[must_use]
    pub fn jobs_unended(&self) -> usize {
        self.jobs.len() - self.ended.len()
    }

    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<NodeView<'_>> {
        let seen = self.durable.nodes.get(&id)?;
        Some(NodeView { id, state: self.node_state(id), seen, live: self.nodes.get(&id) })
    }

    /// All nodes that were ever seen, by number.
    pub fn nodes(&self) -> impl Iterator<Item = NodeView<'_>> + '_ {
        self.durable.nodes.keys().filter_map(|id| self.node(*id))
    }

    #[must_use]
    pub fn node_by_name(&self, name: &str) -> Option<NodeId> {
        self.durable.by_name.get(name).copied()
    }

    /// When a node's work is reassigned, unless a heartbeat comes first.
    #[must_use]
    pub fn lease_due(&self, id: NodeId) -> Option<Tick> {
        self.leases.of(id)
    }

    /// Sequence number of the last journal record.
    #[must_use]
    pub fn seq(&self) -> u64 {
        self.seq
    }

    /// The boot and the offset in ns by which the journal's times are CLOCK_BOOTTIME plus that offset.
    #[must_use]
    pub fn axis(&self) -> Option<([u8; 16], u64)> {
        self.durable.axis
    }

    /// A node's name, for messages.
    pub(super) fn name_of(&self, node: NodeId) -> &str {
        self.durable.nodes.get(&node).map_or("a node", |seen| &seen.name)
    }
}
