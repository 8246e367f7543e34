//! The journalled state of a cluster apart from its jobs' own decisions, and the only place where a record changes that
//! state.

use super::incidents::{Incidents, Preemptions};
use super::lanes::{NodePositions, set_lanes};
use super::preemptor::PreemptorState;
use super::records::{Bases, Stored};
use super::stopped::StopNotes;
use super::{JobId, NodeId, Rename};
use crate::job::{self, JobSpec};
use dc_model::EndState;
use dc_model::cluster::Hold;
use dc_model::cluster::{AllocationWants, Change, ClusterRecord, StopNote, Wants};
use dc_model::{CpuSet, JobUuid, Tick};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A record that contradicts the state before it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplayError {
    /// What is wrong with the record.
    pub why: &'static str,
}

impl std::fmt::Display for ReplayError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the journal is inconsistent: {}", self.why)
    }
}

impl std::error::Error for ReplayError {}

const NO_JOB: ReplayError = ReplayError { why: "no job has that number" };

/// The journalled state of a job.
#[derive(Clone, Debug)]
pub(super) struct Kept {
    pub uuid: JobUuid,
    pub key: [u8; 16],
    pub uid: u32,
    pub wants: Box<Wants>,
    /// The job record as submitted; without its lists once the job has ended.
    pub record: Stored,
    pub incidents: Option<Box<Incidents>>,
    /// When the job's first attempt ran, plus the time for which the job was paused.
    pub began: Option<Tick>,
    pub over: Option<Over>,
    /// The job's state after replay, until the live job takes it over.
    pub replayed: Option<Replayed>,
}

impl Kept {
    pub fn incidents(&self) -> &Incidents {
        static NONE: Incidents = Incidents {
            paused_until: 0,
            attempt_min: 0,
            has_step_out_of_memory: false,
            interruptions: BTreeMap::new(),
            preemptions: Preemptions::NONE,
            lost_steps: BTreeMap::new(),
            stops: StopNotes::NONE,
            preemptor: PreemptorState::Unused,
        };
        self.incidents.as_deref().unwrap_or(&NONE)
    }

    /// Holds an unfinished job after a restore, and skips attempt numbers.
    fn on_restored(&mut self, attempts: u32) {
        let used = match &self.replayed {
            Some(Replayed::Open(open)) => {
                open.1.entries.iter().map(|entry| entry.attempt.0).max().unwrap_or(0)
            }
            _ => 0,
        };
        let least = &mut self.incidents.get_or_insert_default().attempt_min;
        *least = used.max(*least).saturating_add(attempts).min(u32::MAX / 2) + 1;
        // Steps belong to their script, which runs on or is stopped with them.
        if self.wants.waits.held == Hold::No && self.wants.allocation.is_none() {
            self.wants.waits.held = Hold::ByUser;
        }
    }
}

/// The journalled state of an allocation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Allocation {
    pub key: [u8; 16],
    pub uid: u32,
    pub wants: Arc<AllocationWants>,
    /// When the allocation got all its cores.
    pub began: Option<Tick>,
    /// The allocation was released: nothing new starts in it.
    pub is_freed: bool,
    /// The allocation has dropped a node since it started.
    pub has_lost_node: bool,
    /// The allocation's CPUs, by node.
    pub holds: BTreeMap<NodeId, CpuSet>,
    /// The allocation's devices, on the nodes where it has any.
    pub devices: BTreeMap<NodeId, Vec<dc_model::Device>>,
    /// Positions of an array's nodes in its array lanes; empty for other allocations, and before the start.
    pub positions: NodePositions,
}

impl Allocation {
    pub fn new(key: [u8; 16], uid: u32, wants: Arc<AllocationWants>) -> Self {
        Self {
            key,
            uid,
            wants,
            began: None,
            is_freed: false,
            has_lost_node: false,
            holds: BTreeMap::new(),
            devices: BTreeMap::new(),
            positions: NodePositions::default(),
        }
    }

    fn drop_node(&mut self, node: NodeId) {
        self.has_lost_node |= self.holds.remove(&node).is_some();
        self.devices.remove(&node);
        self.positions.remove(node);
    }

    /// When the allocation's time limit ends.
    pub fn due(&self) -> Option<Tick> {
        self.began.zip(self.wants.time_limit_ns).map(|(began, ns)| began.saturating_add(ns))
    }

    /// How many nodes the allocation still needs.
    pub fn missing(&self) -> usize {
        let wanted = if self.is_freed { 0 } else { self.wants.nodes.nodes_min.max(1) as usize };
        wanted.saturating_sub(self.holds.len())
    }
}

/// When and why a job ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Over {
    pub at: Tick,
    /// The failure as a node reported it; empty where the subtasks' outcomes say enough.
    pub reason: String,
    /// `None` if the state follows from the exit status.
    pub state: Option<EndState>,
}

/// A job's state between replay and recovery.
#[derive(Clone, Debug)]
pub(super) enum Replayed {
    Open(Box<(JobSpec, job::Durable)>),
    /// The job has ended, according to a snapshot.
    Past(job::Past),
}

/// The journalled state of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Seen {
    pub name: String,
    pub up: bool,
    /// Why the node is drained, if it is. Nothing new starts there.
    pub drained: Option<String>,
    /// ID of the state directory of the dcd that is registered under this name.
    pub home: Option<[u8; 16]>,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Durable {
    pub jobs: BTreeMap<JobId, Box<Kept>>,
    pub allocations: BTreeMap<JobId, Allocation>,
    pub by_uuid: BTreeMap<JobUuid, JobId>,
    pub by_key: BTreeMap<(u32, [u8; 16]), JobId>,
    pub nodes: BTreeMap<NodeId, Seen>,
    pub by_name: BTreeMap<String, NodeId>,
    pub history: super::history::History,
    /// The highest job number assigned so far.
    pub last_job: JobId,
    pub last_node: NodeId,
    /// `last_job` after the latest restore from backup; 0 if there was none.
    pub restored: JobId,
    pub bases: Bases,
    /// The longest lease that nodes may hold, in ns.
    pub lease_ns: u64,
    /// The boot of the scheduler's host, and the offset in ns from its CLOCK_BOOTTIME to the journal's times.
    pub axis: Option<([u8; 16], u64)>,
    pub axis_check: super::axis::AxisCheck,
    /// Jobs stay undecoded until their first decision.
    pub keeps_bytes: bool,
    pub rename: Option<Rename>,
}

fn before(spec: JobSpec) -> Replayed {
    let durable = job::Durable::of(&spec);
    Replayed::Open(Box::new((spec, durable)))
}

impl Durable {
    /// Applies one record. Decisions within a job are applied here only until the job is recovered.
    pub fn update(
        &mut self,
        record: &ClusterRecord,
        spec: impl FnOnce(&Wants, &[u8]) -> Option<JobSpec>,
    ) -> Result<(), ReplayError> {
        let refused = |why| Err(ReplayError { why });
        match record {
            ClusterRecord::Submitted { job, uuid, key, uid, wants, record } => {
                if *job <= self.last_job {
                    return refused("a job's number appears twice");
                }
                if self.by_uuid.contains_key(uuid) {
                    return refused("a job's uuid appears twice");
                }
                let replayed = if self.keeps_bytes { None } else { spec(wants, record).map(before) };
                let kept = Kept {
                    uuid: *uuid,
                    key: *key,
                    uid: *uid,
                    wants: wants.clone(),
                    record: self.bases.store(*uid, record.clone()),
                    incidents: None,
                    began: None,
                    over: None,
                    replayed,
                };
                self.insert_job(*job, kept);
                self.begin_allocation(*job);
            }
            ClusterRecord::Job { job, record } => {
                let kept = self.job(*job)?;
                if kept.replayed.is_none() {
                    kept.replayed = spec(&kept.wants, &kept.record.bytes()).map(before);
                }
                let durable = match &mut kept.replayed {
                    Some(Replayed::Open(open)) => &mut open.1,
                    Some(Replayed::Past(_)) => return refused("a job has records after its end"),
                    None => return refused("a job's record cannot be understood"),
                };
                durable
                    .update(record)
                    .map_err(|_| ReplayError { why: "a decision is invalid at that point" })?;
            }
            ClusterRecord::JobBegan { job, at } => self.job(*job)?.began = Some(*at),
            ClusterRecord::JobOver { job, at, reason, state } => {
                let kept = self.job(*job)?;
                kept.over = Some(Over { at: *at, reason: reason.clone(), state: *state });
                if let Some(script) = kept.wants.allocation.filter(|_| *state == Some(EndState::OutOfMemory))
                    && let Ok(incidents) = self.incidents(script)
                {
                    incidents.has_step_out_of_memory = true;
                }
            }
            ClusterRecord::Paused { job, until, ns } => {
                self.incidents(*job)?.paused_until = *until;
                let shift = |began: &mut Option<Tick>| *began = began.map(|at| at.saturating_add(*ns));
                shift(&mut self.job(*job)?.began);
                self.allocations.entry(*job).and_modify(|held| shift(&mut held.began));
            }
            ClusterRecord::Interrupted { job, subtask, attempt, node } => {
                let lost = self.incidents(*job)?.interruptions.entry(*subtask).or_default();
                (lost.attempt, lost.node) = (Some(*attempt), *node);
            }
            ClusterRecord::StepLost { job, subtask, attempt, node } => {
                self.incidents(*job)?.lost_steps.insert(*subtask, (*attempt, *node));
            }
            ClusterRecord::Rerun { job, subtask } => {
                let incidents = self.incidents(*job)?;
                incidents.lost_steps.remove(subtask);
                incidents.has_step_out_of_memory = false;
                incidents.preemptions.on_run_over();
                let lost = incidents.interruptions.entry(*subtask).or_default();
                (lost.attempt, lost.reruns) = (None, lost.reruns.saturating_add(1));
            }
            ClusterRecord::Restored { last_job, attempts } => {
                self.last_job = self.last_job.max(*last_job);
                self.restored = self.last_job;
                self.jobs
                    .values_mut()
                    .filter(|kept| kept.over.is_none())
                    .for_each(|kept| kept.on_restored(*attempts));
            }
            ClusterRecord::WaitOver { job, after } => self.job(*job)?.wants.waits.on_met(after),
            ClusterRecord::Changed { job, change } => self.change(*job, change)?,
            ClusterRecord::FilesKept { job } => self.job(*job)?.wants.waits.awaits_resume = true,
            ClusterRecord::Requeued { job } => {
                let kept = self.job(*job)?;
                (kept.began, kept.wants.waits.is_requeued) = (None, false);
                // The end of an interrupted script counts until its rerun.
                let is_interrupted =
                    |it: &Incidents| it.interruptions.values().any(|lost| lost.attempt.is_some());
                kept.incidents
                    .iter_mut()
                    .filter(|it| !is_interrupted(it))
                    .for_each(|it| it.preemptions.on_run_over());
                if let Some(held) = self.allocations.get_mut(job) {
                    *held = Allocation::new(held.key, held.uid, held.wants.clone());
                }
            }
            ClusterRecord::Preempted { job, subtask, by, at, lost_ms, attempt } => {
                self.incidents(*job)?.preemptions.add((*subtask, *attempt), *by, *at, *lost_ms);
                if let Ok(Incidents { preemptor: state @ PreemptorState::Unused, .. }) = self.incidents(*by) {
                    *state = PreemptorState::HasPreempted;
                }
                if subtask.is_some() {
                    // A job that continues with fewer cores gets its whole time limit again, as a requeued one does.
                    let kept = self.job(*job)?;
                    kept.began = kept.began.map(|began| kept.wants.time_limit_ns.map_or(began, |_| *at));
                }
            }
            ClusterRecord::StopNoted { job, note } => {
                let Incidents { stops, preemptions, .. } = self.incidents(*job)?;
                match *note {
                    StopNote::Known { subtask, attempt } => stops.on_known(subtask, attempt),
                    StopNote::Cancelled { subtask, attempt } => stops.on_cancelled(subtask, attempt),
                    StopNote::EndedFirst { subtask } => preemptions.take_back(subtask),
                }
            }
            ClusterRecord::PreemptionBar { job, subtask, is_barred } => {
                self.incidents(*job)?.preemptor = match is_barred {
                    true => PreemptorState::Barred { subtask: *subtask },
                    false => PreemptorState::HasPreempted,
                };
            }
            ClusterRecord::Axis { boot, offset_ns } => self.axis = Some((*boot, *offset_ns)),
            ClusterRecord::AxisGap { from, until, error_ns } => self.on_axis_gap(*from, *until, *error_ns),
            ClusterRecord::NodeBooted { node, boot, at } => {
                self.node(*node)?;
                self.axis_check.boots.insert(*node, (*boot, *at));
            }
            ClusterRecord::NodeDown { job, .. } => _ = self.job(*job)?,
            ClusterRecord::Charged { account, uid, consumed, gpu_ms } => {
                match gpu_ms {
                    0 => self.history.gpu_ms.remove(&(account.clone(), *uid)),
                    _ => self.history.gpu_ms.insert((account.clone(), *uid), *gpu_ms),
                };
                self.history.consumed.insert((account.clone(), *uid), *consumed);
            }
            ClusterRecord::Timed { kernel, cells, ns } => self.history.on_timed(*kernel, (*cells, *ns)),
            ClusterRecord::Forgotten { job } => {
                let kept = self.jobs.remove(job).ok_or(NO_JOB)?;
                drop(kept.record);
                self.bases.prune(kept.uid);
                self.by_uuid.remove(&kept.uuid);
                self.by_key.remove(&(kept.uid, kept.key));
            }
            ClusterRecord::Allocation { allocation, key, uid, wants } => {
                if *allocation <= self.last_job {
                    return refused("an allocation's number appears twice");
                }
                self.last_job = *allocation;
                self.allocations.insert(*allocation, Allocation::new(*key, *uid, wants.clone()));
            }
            ClusterRecord::AllocationHolds { allocation, node, cpus, devices } => {
                if !devices.is_empty() {
                    self.allocation(*allocation)?.devices.insert(*node, devices.clone());
                }
                self.allocation(*allocation)?.holds.insert(*node, cpus.clone());
                self.position_nodes(*allocation);
            }
            ClusterRecord::AllocationDrops { allocation, node } => {
                self.allocation(*allocation)?.drop_node(*node)
            }
            ClusterRecord::AllocationBegan { allocation, at } => {
                self.allocation(*allocation)?.began = Some(*at);
                self.position_nodes(*allocation);
            }
            ClusterRecord::AllocationFreed { allocation } => self.allocation(*allocation)?.is_freed = true,
            ClusterRecord::AllocationEnded { allocation } => {
                self.allocation(*allocation)?;
                self.allocations.remove(allocation);
            }
            ClusterRecord::NodeSeen { node, name } => {
                if *node <= self.last_node || self.by_name.contains_key(name) {
                    return refused("a node appears twice");
                }
                self.insert_node(*node, Seen { name: name.clone(), up: false, drained: None, home: None });
            }
            ClusterRecord::NodeUp { node } => self.node(*node)?.up = true,
            ClusterRecord::NodeLost { node } => {
                self.node(*node)?.up = false;
                self.axis_check.boots.remove(node);
            }
            ClusterRecord::NodeHome { node, home } => self.node(*node)?.home = Some(*home),
            ClusterRecord::NodeForgotten { node } => {
                if self.node(*node)?.up {
                    return refused("a node is forgotten that may run something");
                }
                let seen = self.nodes.remove(node);
                seen.map(|seen| self.by_name.remove(&seen.name));
                self.allocations.values_mut().for_each(|allocation| allocation.drop_node(*node));
            }
            ClusterRecord::LeaseTold { lease_ns } => self.lease_ns = *lease_ns,
            ClusterRecord::NodeDrain { node, drain, reason } => {
                self.node(*node)?.drained = drain.then(|| reason.clone());
            }
        }
        Ok(())
    }

    fn change(&mut self, id: JobId, change: &Change) -> Result<(), ReplayError> {
        let kept = self.jobs.get_mut(&id).ok_or(NO_JOB)?;
        if let Some(lanes) = change.ticket.as_ref().and(change.policy.as_ref()).and_then(|it| it.array_lanes)
        {
            set_lanes(&mut kept.wants, lanes);
        }
        change.apply(&mut kept.wants);
        if let Some(renamed) = change.name.as_ref().and_then(|name| self.rename?(&kept.record.bytes(), name))
        {
            kept.record = self.bases.store(kept.uid, renamed.into());
        }
        let holds = kept.wants.holds.clone();
        if let Some((held, wants)) = self.allocations.get_mut(&id).zip(holds) {
            held.wants = wants;
        }
        Ok(())
    }

    /// Assigns an array lane position to each node without one, if the allocation is a started array's.
    pub fn position_nodes(&mut self, id: JobId) {
        let Some(held) = self.allocations.get_mut(&id).filter(|held| held.began.is_some()) else { return };
        if self.jobs.get(&id).is_some_and(|kept| kept.wants.ticket.subtasks > 1) {
            let name = |node: NodeId| self.nodes.get(&node).map_or("", |seen| &seen.name);
            held.positions.add(held.holds.keys().map(|node| (*node, name(*node))));
        }
    }

    pub fn insert_job(&mut self, id: JobId, mut kept: Kept) {
        // Scripts that are submitted in a row mostly have equal requests, which can share memory.
        if let Some(last) = self.jobs.values().next_back().filter(|last| last.wants.holds == kept.wants.holds)
        {
            kept.wants.holds.clone_from(&last.wants.holds);
        }
        if let Some(last) =
            self.jobs.values().next_back().filter(|last| last.wants.policy == kept.wants.policy)
        {
            kept.wants.policy.clone_from(&last.wants.policy);
        }
        self.last_job = self.last_job.max(id);
        self.by_uuid.insert(kept.uuid, id);
        self.by_key.insert((kept.uid, kept.key), id);
        self.jobs.insert(id, Box::new(kept));
    }

    /// Creates the allocation that a submitted script requests for itself. Returns whether it requests one.
    pub fn begin_allocation(&mut self, job: JobId) -> bool {
        let Some(kept) = self.jobs.get(&job) else { return false };
        let Some(holds) = &kept.wants.holds else { return false };
        self.allocations.insert(job, Allocation::new(kept.key, kept.uid, holds.clone()));
        true
    }

    pub fn insert_node(&mut self, id: NodeId, seen: Seen) {
        self.last_node = self.last_node.max(id);
        self.by_name.insert(seen.name.clone(), id);
        self.nodes.insert(id, seen);
    }

    fn job(&mut self, job: JobId) -> Result<&mut Kept, ReplayError> {
        self.jobs.get_mut(&job).map(Box::as_mut).ok_or(NO_JOB)
    }

    fn incidents(&mut self, job: JobId) -> Result<&mut Incidents, ReplayError> {
        Ok(self.job(job)?.incidents.get_or_insert_default())
    }

    fn allocation(&mut self, allocation: JobId) -> Result<&mut Allocation, ReplayError> {
        self.allocations.get_mut(&allocation).ok_or(ReplayError { why: "no allocation has that number" })
    }

    fn node(&mut self, node: NodeId) -> Result<&mut Seen, ReplayError> {
        self.nodes.get_mut(&node).ok_or(ReplayError { why: "no node has that number" })
    }
}
