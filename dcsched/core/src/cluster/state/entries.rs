//! The journalled state of one job, allocation or node.

use super::incidents::{JobIncidents, PreemptionHistory};
use super::interruptions::ScriptInterruptions;
use super::job_records::StoredJobRecord;
use super::live_job::LiveJob;
use crate::cluster::moves::history::MoveHistory;
use crate::cluster::preemption::preemptor::PreemptorState;
use crate::cluster::preemption::stop_notes::AttemptStopNotes;
use crate::cluster::{JobKind, NodeId};
use dc_job::job::{self, JobSpec};
use dc_model::cluster::{AllocationRequest, Hold, HoldingShare, NodeSize, ResourceRequest};
use dc_model::{CpuSet, JobEndState, JobUuid, Tick};
use std::collections::BTreeMap;
use std::sync::Arc;

/// All that the scheduler knows of a job. Apart from `live` it is journalled.
#[derive(Clone, Debug)]
pub(crate) struct JobEntry {
    pub uuid: JobUuid,
    pub key: [u8; 16],
    pub uid: u32,
    pub kind: JobKind,
    pub resource_request: Box<ResourceRequest>,
    /// The encoded job record as submitted; without its submitted lists once the job has ended.
    pub record: StoredJobRecord,
    pub incidents: Option<Box<JobIncidents>>,
    /// When the job's first attempt ran, plus the time for which the job was paused.
    pub started_at: Option<Tick>,
    pub end: Option<Box<JobEndInfo>>,
    /// The job's state after replay, until the live job takes it over.
    pub replayed: Option<ReplayedJobState>,
    pub live: LiveJob,
}

impl JobEntry {
    pub fn incidents(&self) -> &JobIncidents {
        static NONE: JobIncidents = JobIncidents {
            paused_until: 0,
            attempt_min: 0,
            has_step_out_of_memory: false,
            tasks_out_of_memory: BTreeMap::new(),
            interruptions: ScriptInterruptions::NONE,
            preemptions: PreemptionHistory::NONE,
            lost_steps: BTreeMap::new(),
            stops: AttemptStopNotes::NONE,
            preemptor: PreemptorState::Unused,
            moves: MoveHistory::NONE,
            steps: super::script_steps::ScriptStepHistory::NONE,
        };
        self.incidents.as_deref().unwrap_or(&NONE)
    }

    /// Gives a job that continues with fewer cores its whole time limit again, as a requeued one gets it. The end of a
    /// gap stays where it is.
    pub fn restart_time_limit(&mut self, at: Tick) {
        if self.resource_request.time_limit_ns.is_some() && self.incidents().moves.gap.is_none() {
            self.started_at = self.started_at.map(|_| at);
        }
    }

    /// Holds an unfinished job after a restore from backup, and skips `attempts` attempt numbers, which may have been
    /// used since the backup.
    pub(super) fn on_restored(&mut self, attempts: u32) {
        let used = match &self.replayed {
            Some(ReplayedJobState::Unfinished(open)) => {
                open.1.subtasks.iter().map(|entry| entry.attempt.0).max().unwrap_or(0)
            }
            _ => 0,
        };
        let least = &mut self.incidents.get_or_insert_default().attempt_min;
        *least = used.max(*least).saturating_add(attempts).min(u32::MAX / 2) + 1;
        // Steps belong to their script, which runs on or is stopped with them.
        if self.resource_request.waits.held == Hold::No && self.resource_request.allocation.is_none() {
            self.resource_request.waits.held = Hold::ByUser;
        }
    }
}

/// The journalled state of an allocation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AllocationEntry {
    pub key: [u8; 16],
    pub uid: u32,
    pub request: Arc<AllocationRequest>,
    /// When the allocation got all its cores.
    pub started_at: Option<Tick>,
    /// The allocation was released: nothing new starts in it.
    pub is_freed: bool,
    /// The allocation has dropped a node since it started.
    pub has_lost_node: bool,
    /// The allocation's CPUs, by node.
    pub cpus_by_node: BTreeMap<NodeId, CpuSet>,
    /// The allocation's devices, on the nodes where it has any.
    pub devices: BTreeMap<NodeId, Vec<dc_model::GresDevice>>,
    /// Tasks and memory, by node; empty for an allocation from an earlier release.
    pub shares: BTreeMap<NodeId, HoldingShare>,
    /// The number of nodes of the shape that the allocation got.
    pub shape_nodes: Option<u32>,
}

impl AllocationEntry {
    pub fn new(key: [u8; 16], uid: u32, request: Arc<AllocationRequest>) -> Self {
        Self {
            key,
            uid,
            request,
            started_at: None,
            is_freed: false,
            has_lost_node: false,
            cpus_by_node: BTreeMap::new(),
            devices: BTreeMap::new(),
            shares: BTreeMap::new(),
            shape_nodes: None,
        }
    }

    pub(super) fn drop_node(&mut self, node: NodeId) {
        self.has_lost_node |= self.cpus_by_node.remove(&node).is_some() && self.started_at.is_some();
        self.devices.remove(&node);
        self.shares.remove(&node);
        self.shape_nodes.take_if(|_| self.started_at.is_none() && self.cpus_by_node.is_empty());
    }

    /// When the allocation's time limit ends.
    pub fn time_limit_deadline(&self) -> Option<Tick> {
        self.started_at.zip(self.request.time_limit_ns).map(|(started_at, ns)| started_at.saturating_add(ns))
    }

    /// How many nodes the allocation still needs.
    pub fn missing_node_count(&self) -> usize {
        if self.is_freed { 0 } else { self.node_count().saturating_sub(self.cpus_by_node.len()) }
    }

    /// The number of nodes of the complete allocation; before its start, the number that it is expected to get.
    pub fn node_count(&self) -> usize {
        self.shape_nodes.unwrap_or(self.request.nodes.nodes_min).max(1) as usize
    }
}

/// When and why a job ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct JobEndInfo {
    pub at: Tick,
    /// The failure as a node reported it; empty where the subtasks' outcomes say enough.
    pub reason: String,
    /// `None` if the state follows from the exit status.
    pub state: Option<JobEndState>,
}

/// A job's state between replay and recovery.
#[derive(Clone, Debug)]
pub(crate) enum ReplayedJobState {
    Unfinished(Box<(JobSpec, job::DurableJobState)>),
    /// The job has ended, according to a snapshot.
    Archived(job::ArchivedJobState),
}

/// The journalled state of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NodeRecord {
    pub name: String,
    pub is_up: bool,
    /// Why the node is drained, if it is. Nothing new starts there.
    pub drain_reason: Option<String>,
    /// ID of the state directory of the dcd that is registered under this name.
    pub state_dir_id: Option<[u8; 16]>,
    /// The node's hardware when it last registered; `None` if that was with an earlier release.
    pub size: Option<NodeSize>,
    /// The node is drained, and the jobs that can save leave it.
    pub moves_jobs: bool,
}
