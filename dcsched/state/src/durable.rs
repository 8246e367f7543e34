//! The journalled state of a cluster apart from its jobs' own decisions, and the only place where a record changes that
//! state.

use crate::action::ClusterAction;
use crate::allocations::entry::AllocationEntry;
use crate::jobs::entry::{JobEndInfo, JobEntry, ReplayedJobState};
use crate::jobs::incidents::JobIncidents;
use crate::jobs::live::LiveJob;
use crate::jobs::records::JobRecordBases;
use crate::jobs::stops::PreemptorState;
use crate::jobs::task_numbers::TaskNumbers;
use crate::jobs::task_state::TaskStates;
use crate::nodes::control::ControlState;
use crate::nodes::record::NodeRecord;
use crate::tables::Tables;
use crate::time_axis::TimeAxisCheck;
use dc_job::job::{self, JobSpec};
use dc_model::cluster::control::ControlRecord;
use dc_model::cluster::{
    Change, ClusterRecord, JobKind, MoveCause, MoveNote, NodeHolding, ResourceRequest, StopNote,
};
use dc_model::{JobEndState, JobId, JobUuid, NodeId, Record, SubtaskId, Tick};
use dcsched_policy::UsageHistory;
use std::collections::{BTreeMap, BTreeSet};

const UNKNOWN_JOB_ERROR: ClusterReplayError = ClusterReplayError { why: "no job has that number" };

/// The error for a journal record that contradicts the cluster's state before it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterReplayError {
    /// What is wrong with the record.
    pub why: &'static str,
}

impl std::fmt::Display for ClusterReplayError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the journal is inconsistent: {}", self.why)
    }
}

impl std::error::Error for ClusterReplayError {}

#[derive(Clone, Default, Debug)]
pub struct DurableClusterState {
    pub allocations: BTreeMap<JobId, Box<AllocationEntry>>,
    /// The allocations that have or had a node. All others wait, and a long queue has very many of them.
    placed_allocations: BTreeSet<JobId>,
    /// What the running tasks of arrays hold, if each has an allocation.
    pub task_holdings: BTreeMap<(JobId, SubtaskId), Vec<NodeHolding>>,
    pub job_by_uuid: BTreeMap<JobUuid, JobId>,
    pub job_by_key: BTreeMap<(u32, [u8; 16]), JobId>,
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    pub node_by_name: BTreeMap<String, NodeId>,
    pub history: UsageHistory,
    pub control: ControlState,
    pub task_numbers: TaskNumbers,
    pub tasks: TaskStates,
    /// The highest job number assigned so far.
    pub last_job: JobId,
    pub last_node: NodeId,
    /// `last_job` after the latest restore from backup; 0 if there was none.
    pub last_job_at_restore: JobId,
    pub record_bases: JobRecordBases,
    /// The longest lease that nodes may hold, in ns.
    pub lease_ns: u64,
    /// The boot of the scheduler's host, and the offset in ns from its CLOCK_BOOTTIME to the journal's times.
    pub axis: Option<([u8; 16], u64)>,
    pub axis_check: TimeAxisCheck,
    /// Whether replay leaves jobs undecoded until their first decision.
    pub defers_decoding: bool,
    pub rename: Option<RenameJobFn>,
}

fn share_if_equal<T: Clone + PartialEq>(own: &mut T, shared: &T) {
    if own == shared {
        own.clone_from(shared);
    }
}

fn initial_replay_state(spec: JobSpec) -> ReplayedJobState {
    let durable = job::DurableJobState::from_spec(&spec);
    ReplayedJobState::Unfinished(Box::new((spec, durable)))
}

impl DurableClusterState {
    /// Adds an allocation from a snapshot, after the jobs and the nodes.
    pub fn insert_allocation(&mut self, id: JobId, entry: Box<AllocationEntry>) {
        if !entry.cpus_by_node.is_empty() {
            self.placed_allocations.insert(id);
        }
        self.allocations.insert(id, entry);
    }

    /// The allocations that hold CPUs of a node, in the order of their numbers.
    pub fn allocations_on(&self, node: NodeId) -> impl Iterator<Item = JobId> {
        self.placed_allocations.iter().copied().filter(move |id| match self.allocations.get(id) {
            Some(entry) => entry.cpus_by_node.contains_key(&node),
            None => false,
        })
    }

    pub fn insert_node(&mut self, id: NodeId, node_record: NodeRecord) {
        self.last_node = self.last_node.max(id);
        self.node_by_name.insert(node_record.name.clone(), id);
        self.nodes.insert(id, node_record);
    }

    fn node_mut(&mut self, node: NodeId) -> Result<&mut NodeRecord, ClusterReplayError> {
        self.nodes.get_mut(&node).ok_or(ClusterReplayError { why: "no node has that number" })
    }
}

/// A function that returns a copy of an encoded job record with another job name. Must be deterministic.
pub type RenameJobFn = fn(&[u8], &str) -> Option<Vec<u8>>;

impl Tables {
    /// Applies one journal record to the cluster's durable state. Decisions within a job are applied here only until
    /// the job is recovered.
    pub fn apply_record(
        &mut self,
        record: &ClusterRecord,
        spec: impl FnOnce(&ResourceRequest, &[u8]) -> Option<JobSpec>,
    ) -> Result<(), ClusterReplayError> {
        let refused = |why| Err(ClusterReplayError { why });
        match record {
            ClusterRecord::Submitted { job, uuid, key, uid, resource_request, record } => {
                if *job <= self.durable.last_job {
                    return refused("a job's number appears twice");
                }
                if self.durable.job_by_uuid.contains_key(uuid) {
                    return refused("a job's uuid appears twice");
                }
                let mut resource_request = resource_request.clone();
                let needs_spec = !self.durable.defers_decoding || resource_request.may_have_lanes();
                let spec = if needs_spec { spec(&resource_request, record) } else { None };
                if let Some(spec) = &spec {
                    resource_request.convert_stored_array(&spec.options);
                }
                let replayed = spec.filter(|_| !self.durable.defers_decoding).map(initial_replay_state);
                let entry = JobEntry {
                    uuid: *uuid,
                    key: *key,
                    uid: *uid,
                    kind: self.kind_of(&resource_request),
                    resource_request,
                    record: self.durable.record_bases.store(*uid, record.clone()),
                    incidents: None,
                    started_at: None,
                    end: None,
                    replayed,
                    live: LiveJob::undecoded(),
                };
                self.insert_job(*job, entry);
                self.create_script_allocation(*job);
            }
            ClusterRecord::Job { job, record } => {
                let entry = self.job_mut(*job)?;
                let is_requeue = matches!(record, Record::Requeued { .. });
                match &entry.replayed {
                    None => {
                        entry.replayed =
                            spec(&entry.resource_request, &entry.record.bytes()).map(initial_replay_state);
                    }
                    Some(ReplayedJobState::Archived(past)) if is_requeue => {
                        let restored =
                            spec(&entry.resource_request, &entry.record.bytes()).zip(past.decode().ok());
                        entry.replayed =
                            restored.map(|restored| ReplayedJobState::Unfinished(Box::new(restored)));
                    }
                    Some(_) => {}
                }
                let durable = match &mut entry.replayed {
                    Some(ReplayedJobState::Unfinished(open)) => &mut open.1,
                    Some(ReplayedJobState::Archived(_)) => return refused("a job has records after its end"),
                    None => return refused("a job's record cannot be understood"),
                };
                durable
                    .update(record)
                    .map_err(|_| ClusterReplayError { why: "a decision is invalid at that point" })?;
                if let Record::Requeued { subtask } = record {
                    self.on_ended_run_requeued(*job, *subtask)?;
                    self.replay_task_rerun(*job, *subtask);
                }
            }
            ClusterRecord::JobBegan { job, at } => self.job_mut(*job)?.started_at = Some(*at),
            ClusterRecord::JobOver { job, at, reason, state } => {
                self.durable.control.on_job_ended(*job);
                let entry = self.job_mut(*job)?;
                entry.end = Some(Box::new(JobEndInfo { at: *at, reason: reason.clone(), state: *state }));
                let task = entry.resource_request.parent_task();
                if let Some(script) =
                    entry.resource_request.allocation.filter(|_| *state == Some(JobEndState::OutOfMemory))
                    && let Ok(incidents) = self.incidents_mut(script)
                {
                    incidents.has_step_out_of_memory = true;
                    incidents.tasks_out_of_memory.extend(task.map(|task| (task, Tick::MAX)));
                }
            }
            ClusterRecord::Paused { job, until, ns } => {
                self.incidents_mut(*job)?.paused_until = *until;
                let shift =
                    |started_at: &mut Option<Tick>| *started_at = started_at.map(|at| at.saturating_add(*ns));
                shift(&mut self.job_mut(*job)?.started_at);
                self.durable.allocations.entry(*job).and_modify(|held| shift(&mut held.started_at));
            }
            ClusterRecord::Interrupted { job, subtask, attempt, node } => {
                self.incidents_mut(*job)?.interruptions.on_interrupted(*subtask, *attempt, *node);
            }
            ClusterRecord::StepLost { job, subtask, attempt, node } => {
                self.incidents_mut(*job)?.lost_steps.insert(*subtask, (*attempt, *node));
            }
            ClusterRecord::StepKilled { job, subtask, attempt, node } => {
                let incidents = self.incidents_mut(*job)?;
                incidents.lost_steps.insert(*subtask, (*attempt, *node));
                incidents.steps.add_restart(*subtask, *attempt);
            }
            ClusterRecord::StepDone { job, subtask, step } => {
                self.incidents_mut(*job)?.steps.add_done_step(*subtask, step.clone());
            }
            ClusterRecord::Rerun { job, subtask } => {
                let incidents = self.incidents_mut(*job)?;
                incidents.lost_steps.remove(subtask);
                incidents.has_step_out_of_memory = false;
                incidents.preemptions.on_run_ended();
                incidents.interruptions.on_rerun(*subtask);
                self.replay_task_rerun(*job, *subtask);
            }
            ClusterRecord::Restored { last_job, attempts } => {
                self.durable.last_job = self.durable.last_job.max(*last_job);
                self.durable.last_job_at_restore = self.durable.last_job;
                self.jobs
                    .values_mut()
                    .filter(|entry| entry.end.is_none())
                    .for_each(|entry| entry.on_restored(*attempts));
            }
            ClusterRecord::WaitOver { job, after } => {
                self.job_mut(*job)?.resource_request.waits.mark_satisfied(after)
            }
            ClusterRecord::Changed { job, change } => {
                // A new time limit takes the place of a gap.
                if change.time_limit_ns.is_some() {
                    self.job_mut(*job)?.leave_gap();
                }
                self.apply_change(*job, change)?;
            }
            ClusterRecord::MoveNoted { job, note } => {
                if let MoveNote::Stopped { subtask: Some(subtask), cause: MoveCause::GapEnd, at, .. } = *note
                {
                    self.durable.tasks.on_gap_end(*job, subtask, at);
                }
                if let Some(change) = self.job_mut(*job)?.apply_move_note(*note) {
                    self.apply_change(*job, &change)?;
                }
            }
            ClusterRecord::FilesKept { job } => {
                self.job_mut(*job)?.resource_request.waits.awaits_resume = true
            }
            ClusterRecord::Requeued { job } => {
                if let Some(change) = self.job_mut(*job)?.leave_gap() {
                    self.apply_change(*job, &change)?;
                }
                let entry = self.job_mut(*job)?;
                (entry.started_at, entry.resource_request.waits.is_requeued) = (None, false);
                // The end of an interrupted script counts until its rerun.
                if let Some(incidents) = &mut entry.incidents
                    && incidents.interruptions.awaiting_rerun().is_empty()
                {
                    incidents.preemptions.on_run_ended();
                }
                if let Some(held) = self.durable.allocations.get_mut(job) {
                    **held = AllocationEntry::new(held.key, held.uid, held.request.clone());
                }
            }
            ClusterRecord::Preempted { job, subtask, by, at, lost_ms, attempt } => {
                self.incidents_mut(*job)?.preemptions.add((*subtask, *attempt), *by, *at, *lost_ms);
                if let Ok(JobIncidents { preemptor: state @ PreemptorState::Unused, .. }) =
                    self.incidents_mut(*by)
                {
                    *state = PreemptorState::HasPreempted;
                }
                if subtask.is_some() {
                    self.job_mut(*job)?.restart_time_limit(*at);
                }
            }
            ClusterRecord::StopNoted { job, note } => {
                let JobIncidents { stops, preemptions, .. } = self.incidents_mut(*job)?;
                match *note {
                    StopNote::Known { subtask, attempt } => stops.mark_stop_known(subtask, attempt),
                    StopNote::Cancelled { subtask, attempt } => stops.mark_cancelled(subtask, attempt),
                    StopNote::EndedFirst { subtask } => preemptions.undo_latest_preemption(subtask),
                }
            }
            ClusterRecord::PreemptionBar { job, subtask, is_barred: is_blocked } => {
                self.incidents_mut(*job)?.preemptor = match is_blocked {
                    true => PreemptorState::Barred { subtask: *subtask },
                    false => PreemptorState::HasPreempted,
                };
            }
            ClusterRecord::Axis { boot, offset_ns } => self.durable.axis = Some((*boot, *offset_ns)),
            ClusterRecord::AxisGap { from, until, error_ns } => self.on_axis_gap(*from, *until, *error_ns),
            ClusterRecord::NodeBooted { node, boot, at } => {
                self.durable.node_mut(*node)?;
                self.durable.axis_check.boots.insert(*node, (*boot, *at));
            }
            ClusterRecord::NodeDown { job, .. } => _ = self.job_mut(*job)?,
            ClusterRecord::Charged { account, uid, consumed, gpu_ms } => {
                match gpu_ms {
                    0 => self.durable.history.gpu_ms.remove(&(account.clone(), *uid)),
                    _ => self.durable.history.gpu_ms.insert((account.clone(), *uid), *gpu_ms),
                };
                self.durable.history.consumed.insert((account.clone(), *uid), *consumed);
            }
            ClusterRecord::PeriodBegan { period, first_day } => {
                self.durable.history.begin_period(*period, *first_day)
            }
            ClusterRecord::Timed { kernel, cells, ns } => {
                self.durable.history.record_timing(*kernel, (*cells, *ns))
            }
            ClusterRecord::Forgotten { job } => {
                let entry = self.jobs.remove(*job).ok_or(UNKNOWN_JOB_ERROR)?;
                self.durable.task_numbers.on_job_forgotten(&entry.resource_request);
                self.durable.tasks.on_job_forgotten(*job);
                self.durable.control.on_job_forgotten(*job);
                drop(entry.record);
                self.durable.record_bases.drop_unused_bases(entry.uid);
                self.durable.job_by_uuid.remove(&entry.uuid);
                self.durable.job_by_key.remove(&(entry.uid, entry.key));
            }
            ClusterRecord::Allocation { allocation, key, uid, resource_request } => {
                if *allocation <= self.durable.last_job {
                    return refused("an allocation's number appears twice");
                }
                self.durable.last_job = *allocation;
                self.durable.allocations.insert(
                    *allocation,
                    Box::new(AllocationEntry::new(*key, *uid, resource_request.clone())),
                );
            }
            ClusterRecord::AllocationHolds { allocation, node, cpus, devices, share } => {
                if let Some(share) = share {
                    let held = self.allocation_mut(*allocation)?;
                    held.shares.insert(*node, *share);
                    held.shape_nodes = Some(share.node_count);
                }
                if !devices.is_empty() {
                    self.allocation_mut(*allocation)?.devices.insert(*node, devices.clone());
                }
                self.allocation_mut(*allocation)?.cpus_by_node.insert(*node, cpus.clone());
                self.durable.placed_allocations.insert(*allocation);
            }
            ClusterRecord::TaskHolds { job, subtask, holdings } if holdings.is_empty() => {
                self.durable.task_holdings.remove(&(*job, *subtask));
            }
            ClusterRecord::TaskHolds { job, subtask, holdings } => {
                self.job_mut(*job)?;
                self.durable.task_holdings.insert((*job, *subtask), holdings.clone());
            }
            ClusterRecord::AllocationDrops { allocation, node } => {
                self.allocation_mut(*allocation)?.drop_node(*node)
            }
            ClusterRecord::AllocationBegan { allocation, at } => {
                self.allocation_mut(*allocation)?.started_at = Some(*at);
            }
            ClusterRecord::AllocationFreed { allocation } => {
                self.allocation_mut(*allocation)?.is_freed = true
            }
            ClusterRecord::AllocationEnded { allocation } => {
                self.allocation_mut(*allocation)?;
                self.durable.allocations.remove(allocation);
                self.durable.placed_allocations.remove(allocation);
            }
            ClusterRecord::NodeSeen { node, name } => {
                if *node <= self.durable.last_node || self.durable.node_by_name.contains_key(name) {
                    return refused("a node appears twice");
                }
                self.durable.insert_node(
                    *node,
                    NodeRecord {
                        name: name.clone(),
                        is_up: false,
                        drain_reason: None,
                        state_dir_id: None,
                        size: None,
                        moves_jobs: false,
                    },
                );
            }
            ClusterRecord::NodeSized { node, size } => {
                self.durable.node_mut(*node)?.size = Some(size.clone())
            }
            ClusterRecord::NodeUp { node } => self.durable.node_mut(*node)?.is_up = true,
            ClusterRecord::NodeLost { node } => {
                self.durable.node_mut(*node)?.is_up = false;
                // A node that comes back late can still measure an outage.
                if self.durable.axis_check.gap.is_none() {
                    self.durable.axis_check.boots.remove(node);
                }
            }
            ClusterRecord::NodeHome { node, home } => {
                self.durable.node_mut(*node)?.state_dir_id = Some(*home)
            }
            ClusterRecord::NodeForgotten { node } => {
                if self.durable.node_mut(*node)?.is_up {
                    return refused("a node is forgotten that may run something");
                }
                self.durable.control.on_node_forgotten(*node);
                let node_record = self.durable.nodes.remove(node);
                node_record.map(|node_record| self.durable.node_by_name.remove(&node_record.name));
                self.durable.allocations.values_mut().for_each(|allocation| allocation.drop_node(*node));
            }
            ClusterRecord::LeaseTold { lease_ns } => self.durable.lease_ns = *lease_ns,
            ClusterRecord::NodeDrain { node, drain, reason } => {
                let node_record = self.durable.node_mut(*node)?;
                node_record.drain_reason = drain.then(|| reason.clone());
                node_record.moves_jobs &= *drain;
                if !drain {
                    self.durable.control.on_node_resumed(*node);
                }
            }
            ClusterRecord::Control { record } => {
                if let ControlRecord::NodeDown { node }
                | ControlRecord::Reboot { node, .. }
                | ControlRecord::Power { node, .. } = record
                {
                    self.durable.node_mut(*node)?;
                }
                if let ControlRecord::TasksChanged { job, subtasks, change } = record {
                    self.job_mut(*job)?;
                    for subtask in subtasks {
                        self.durable.tasks.apply(*job, *subtask, *change);
                    }
                }
                if let ControlRecord::DelayBegan { job, after, at } = record {
                    self.job_mut(*job)?;
                    self.durable.tasks.delay_starts.set(*job, *after, *at);
                }
                if let ControlRecord::TaskNumbersSkipped { count } = record {
                    self.durable.task_numbers.skip(*count);
                }
                self.durable.control.apply(record);
            }
            ClusterRecord::MoveOrdered { node } => self.durable.node_mut(*node)?.moves_jobs = true,
        }
        Ok(())
    }

    /// Applies what a job's [`Record::Requeued`] means for the cluster. It is one record, so that no crash leaves half
    /// of a requeue.
    pub fn on_ended_run_requeued(&mut self, id: JobId, subtask: SubtaskId) -> Result<(), ClusterReplayError> {
        self.incidents_mut(id)?.on_ended_run_requeued(subtask);
        let entry = self.job_mut(id)?;
        if entry.end.take().is_some() {
            entry.started_at = None;
            entry.resource_request.waits.is_requeued = false;
            if let Some(change) = entry.leave_gap() {
                self.apply_change(id, &change)?;
            }
            self.create_script_allocation(id);
        }
        Ok(())
    }

    /// Forgets that a step of the last run of the task with this index was out of memory.
    pub fn on_task_rerun(&mut self, id: JobId, index: u32) {
        if let Some(entry) = self.jobs.get_mut(id)
            && let Some(incidents) = &mut entry.incidents
        {
            incidents.tasks_out_of_memory.remove(&index);
        }
    }

    /// Only an array's state machine knows the index of a task, and it is here only during the replay.
    fn replay_task_rerun(&mut self, id: JobId, subtask: SubtaskId) {
        let Some(entry) = self.jobs.get(id) else { return };
        let Some(ReplayedJobState::Unfinished(job)) = &entry.replayed else { return };
        let (spec, _) = job.as_ref();
        if let Some(array) = &spec.options.array
            && let Some(index) = array.index(subtask)
        {
            self.on_task_rerun(id, index);
        }
    }

    fn apply_change(&mut self, id: JobId, change: &Change) -> Result<(), ClusterReplayError> {
        let entry = self.jobs.get_mut(id).ok_or(UNKNOWN_JOB_ERROR)?;
        change.apply(&mut entry.resource_request);
        entry.resource_request.convert_stored_size();
        if let Some(seconds) = change.task_time_s {
            self.durable.tasks.on_array_time_limit(id, seconds);
        }
        self.durable.control.resized.extend(change.size.as_ref().map(|_| id));
        if let Some(renamed) =
            change.name.as_ref().and_then(|name| self.durable.rename?(&entry.record.bytes(), name))
        {
            entry.record = self.durable.record_bases.store(entry.uid, renamed.into());
        }
        let holds = entry.resource_request.own_allocation.clone();
        if let Some((held, request)) = self.durable.allocations.get_mut(&id).zip(holds) {
            held.request = request;
        }
        Ok(())
    }

    /// The kind of a job that is about to be inserted, as far as its request shows it.
    pub fn kind_of(&self, request: &ResourceRequest) -> JobKind {
        let outer = request.allocation.and_then(|outer| self.jobs.get(outer));
        JobKind::of_request(request, outer.map(|outer| outer.resource_request.as_ref()))
    }

    /// Notes that a job is an array, if its spec says so.
    pub fn complete_kind(&mut self, id: JobId, spec: &JobSpec) {
        if spec.options.array.is_some()
            && let Some(entry) = self.jobs.get_mut(id)
        {
            entry.kind = JobKind::Array;
        }
    }

    pub fn insert_job(&mut self, id: JobId, mut entry: JobEntry) {
        // Scripts that are submitted in a row mostly have equal requests, which can share memory.
        if let Some(last) = self.jobs.last() {
            let request = &mut entry.resource_request;
            share_if_equal(&mut request.own_allocation, &last.resource_request.own_allocation);
            share_if_equal(&mut request.policy, &last.resource_request.policy);
            share_if_equal(&mut request.shape, &last.resource_request.shape);
        }
        self.durable.last_job = self.durable.last_job.max(id);
        self.durable.task_numbers.on_job_added(id, &entry.resource_request);
        self.durable.job_by_uuid.insert(entry.uuid, id);
        self.durable.job_by_key.insert((entry.uid, entry.key), id);
        self.jobs.insert(id, entry);
    }

    /// Creates the allocation that a submitted script requests for itself. Returns whether it requests one.
    pub fn create_script_allocation(&mut self, job: JobId) -> bool {
        let Some(entry) = self.jobs.get(job) else { return false };
        let Some(holds) = &entry.resource_request.own_allocation else { return false };
        self.durable
            .allocations
            .insert(job, Box::new(AllocationEntry::new(entry.key, entry.uid, holds.clone())));
        true
    }

    fn job_mut(&mut self, job: JobId) -> Result<&mut JobEntry, ClusterReplayError> {
        self.jobs.get_mut(job).ok_or(UNKNOWN_JOB_ERROR)
    }

    fn incidents_mut(&mut self, job: JobId) -> Result<&mut JobIncidents, ClusterReplayError> {
        Ok(self.job_mut(job)?.incidents.get_or_insert_default())
    }

    fn allocation_mut(&mut self, allocation: JobId) -> Result<&mut AllocationEntry, ClusterReplayError> {
        // The journal of a converted array goes on to describe its one allocation, which the scheduler's start ends.
        if let Some(array) = self.jobs.get(allocation)
            && array.resource_request.has_task_allocations()
        {
            let unused = || Box::new(AllocationEntry::new(array.key, array.uid, Default::default()));
            self.durable.allocations.entry(allocation).or_insert_with(unused);
        }
        self.durable
            .allocations
            .get_mut(&allocation)
            .map(Box::as_mut)
            .ok_or(ClusterReplayError { why: "no allocation has that number" })
    }

    pub fn record_control(&mut self, record: ControlRecord, out: &mut Vec<ClusterAction>) {
        self.commit_record(ClusterRecord::Control { record }, out);
    }
}
