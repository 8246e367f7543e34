//! A client's copy of a job's state: the durable state, changed only by records, and which attempts run where. The
//! records come from this process or from a scheduler.

use dc_job::cost::CostModel;
use dc_job::job::{DurableJobState, DurableSubtaskState, JobPhase, JobSpec, SubtaskPhase};
use dc_model::cluster::{NodeRow, NodeState};
use dc_model::codec::ByteReader;
use dc_model::{Attempt, CpuSet, Rank, Record, SubtaskId};
use dc_model::{JobEndState, StopReason};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An attempt, with the rank and node on which it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlacedAttempt {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    /// The node's number; 0 for a job on one machine.
    pub node: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct ReplicaRunningAttempt {
    placed: PlacedAttempt,
    cpus: CpuSet,
}

#[derive(Clone, Debug)]
pub struct JobReplica {
    spec: Arc<JobSpec>,
    durable: DurableJobState,
    running: BTreeMap<SubtaskId, ReplicaRunningAttempt>,
    /// The run times of attempts that were measured but whose end is not recorded yet.
    measured: BTreeMap<SubtaskId, (Attempt, u64)>,
    /// The node that holds each committed result, where known.
    result_nodes: BTreeMap<SubtaskId, u32>,
    nodes: BTreeMap<u32, NodeRow>,
    /// The cells that ranks report as done, by subtask.
    reported_cells: BTreeMap<SubtaskId, (Attempt, u64)>,
    cost: CostModel,
    /// The part of `cost` that was measured in this run.
    measured_cost: CostModel,
    /// Whether the job runs on this machine alone.
    is_local: bool,
    stop_reason: Option<StopReason>,
}

/// An attempt that has ended according to a journal record, with its run time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaEndedAttempt {
    pub placed: PlacedAttempt,
    /// How long the attempt ran, in ns, if that was measured.
    pub ran_ns: Option<u64>,
}

/// The error for a journal record that contradicts the job's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InconsistentRecordError;

impl JobReplica {
    /// Creates the replica of a job that runs on this machine, from its current durable state. `cost` models its
    /// kernel's run time per cell, as far as that is known.
    #[must_use]
    pub fn for_local_job(spec: Arc<JobSpec>, durable: DurableJobState, cost: CostModel) -> Self {
        Self { durable, is_local: true, ..Self::new(spec, cost) }
    }

    /// Creates the replica of a cluster job before its first journal record. `cost` models its kernel's run time per
    /// cell, as far as that is known.
    #[must_use]
    pub fn new(spec: Arc<JobSpec>, cost: CostModel) -> Self {
        let mut replica = Self {
            durable: DurableJobState::from_spec(&spec),
            is_local: false,
            stop_reason: None,
            spec,
            running: BTreeMap::new(),
            measured: BTreeMap::new(),
            result_nodes: BTreeMap::new(),
            nodes: BTreeMap::new(),
            reported_cells: BTreeMap::new(),
            cost,
            measured_cost: CostModel::default(),
        };
        replica.apply_block_splits();
        replica
    }

    fn apply_block_splits(&mut self) {
        let splits = self.durable.splits_missing_from(self.spec.needs.len());
        if !splits.is_empty() {
            Arc::make_mut(&mut self.spec).apply_block_splits(splits);
        }
    }

    /// The sequence number of the last applied record.
    #[must_use]
    pub fn seq(&self) -> u64 {
        self.durable.seq
    }

    pub fn on_nodes(&mut self, nodes: Vec<NodeRow>) {
        self.nodes.extend(
            nodes.into_iter().filter(|node| !node.state.is_placeholder()).map(|node| (node.number, node)),
        );
    }

    /// Returns a node's row, if the scheduler has listed it.
    #[must_use]
    pub fn node(&self, number: u32) -> Option<&NodeRow> {
        self.nodes.get(&number)
    }

    /// Whether a node's state, address and key are the same in this row as in its last one.
    #[must_use]
    pub fn knows_how_to_reach(&self, row: &NodeRow) -> bool {
        let Some(known) = self.node(row.number) else { return false };
        known.state == row.state && known.address == row.address && known.fingerprint == row.fingerprint
    }

    /// Whether the job is a gang that has run on a lost node, and node `number` is not itself lost. All ranks of an MPI
    /// job are abandoned when one node is lost.
    #[must_use]
    pub fn is_surviving_node(&self, number: u32) -> bool {
        let is_lost = |node: u32| self.node(node).is_some_and(|row| row.state == NodeState::Lost);
        self.spec.is_gang() && !is_lost(number) && self.durable.subtasks.iter().any(|it| is_lost(it.node))
    }

    /// Returns a node's row, or a placeholder without an address if the scheduler has not listed the node.
    #[must_use]
    pub fn node_or_placeholder(&self, number: u32) -> NodeRow {
        let placeholder = || NodeRow { number, name: format!("node {number}"), ..NodeRow::default() };
        self.node(number).cloned().unwrap_or_else(placeholder)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeRow> {
        self.nodes.values()
    }

    /// The node that holds a committed result, where known.
    #[must_use]
    pub fn result_node(&self, subtask: SubtaskId) -> Option<u32> {
        let recorded =
            || self.durable.subtasks.get(subtask.index()).map(|entry| entry.node).filter(|node| *node != 0);
        self.result_nodes.get(&subtask).copied().or_else(recorded)
    }

    /// Records the cells that a rank reports as done. Ignored if the attempt no longer runs.
    pub fn on_progress(&mut self, subtask: SubtaskId, attempt: Attempt, cells: u64) {
        if self.running.get(&subtask).is_some_and(|runs| runs.placed.attempt == attempt) {
            self.reported_cells.insert(subtask, (attempt, cells));
        }
    }

    /// Replaces the state with the scheduler's encoded snapshot taken after record `seq`. Returns the old state.
    pub fn restore_snapshot(
        &mut self,
        state: &[u8],
        seq: u64,
    ) -> Result<DurableJobState, InconsistentRecordError> {
        let mut reader = ByteReader::new(state);
        let durable = DurableJobState::decode(&mut reader).map_err(|_| InconsistentRecordError)?;
        let is_consistent = durable.seq == seq
            && durable.first_subtask_count() == self.durable.first_subtask_count()
            && durable.splits.starts_with(&self.durable.splits)
            && durable.gang.is_some() == self.spec.is_gang();
        if reader.expect_end().is_err() || !is_consistent {
            return Err(InconsistentRecordError);
        }
        let runs =
            (0..).map(SubtaskId).zip(&durable.subtasks).filter(|(_, it)| it.phase == SubtaskPhase::Computing);
        // The encoded state does not hold the CPUs.
        let placed = |(subtask, entry): (SubtaskId, &DurableSubtaskState)| {
            let DurableSubtaskState { attempt, rank, node, .. } = *entry;
            (
                subtask,
                ReplicaRunningAttempt {
                    placed: PlacedAttempt { subtask, attempt, rank, node },
                    cpus: CpuSet::new(),
                },
            )
        };
        self.running = runs.map(placed).collect();
        let before = std::mem::replace(&mut self.durable, durable);
        self.apply_block_splits();
        Ok(before)
    }

    /// Applies the job's next journal record. Returns the attempt that it ends, if that was seen running.
    ///
    /// # Errors
    /// Fails, without changing anything, if the record contradicts the state.
    pub fn apply(&mut self, record: &Record) -> Result<Option<ReplicaEndedAttempt>, InconsistentRecordError> {
        if let JobPhase::Stopping(reason) = self.durable.phase {
            self.stop_reason = match record {
                Record::Epoch { .. } => None,
                _ => Some(reason),
            };
        }
        self.durable.update(record).map_err(|_| InconsistentRecordError)?;
        self.apply_block_splits();
        Ok(match record {
            Record::Launched { subtask, attempt, rank, cpus, node } => {
                let placed = PlacedAttempt { subtask: *subtask, attempt: *attempt, rank: *rank, node: *node };
                self.running.insert(*subtask, ReplicaRunningAttempt { placed, cpus: cpus.clone() });
                None
            }
            Record::Measured { subtask, attempt, ran_ns, .. } => {
                self.measured.insert(*subtask, (*attempt, *ran_ns));
                None
            }
            Record::Done { subtask, attempt, .. } => {
                let ended = self.end_attempt(*subtask, *attempt);
                if let Some(ended) = ended {
                    if !self.is_local {
                        self.result_nodes.insert(*subtask, ended.placed.node);
                    }
                    self.update_cost_model(*subtask, ended.ran_ns);
                }
                ended
            }
            Record::AttemptFailed { subtask, attempt, .. } | Record::GivenUp { subtask, attempt, .. } => {
                self.end_attempt(*subtask, *attempt)
            }
            _ => None,
        })
    }

    fn end_attempt(&mut self, subtask: SubtaskId, attempt: Attempt) -> Option<ReplicaEndedAttempt> {
        self.reported_cells.remove(&subtask);
        let measured = self.measured.remove(&subtask).filter(|(of, _)| *of == attempt);
        let runs = self.running.remove(&subtask).filter(|runs| runs.placed.attempt == attempt)?;
        Some(ReplicaEndedAttempt { placed: runs.placed, ran_ns: measured.map(|(_, ns)| ns) })
    }

    /// Adds a finished subtask's run time to the cost models. As in the scheduler's core, gangs and attempts resumed
    /// from a checkpoint are left out.
    fn update_cost_model(&mut self, subtask: SubtaskId, ran_ns: Option<u64>) {
        let need = self.spec.needs.get(subtask.index());
        let is_whole =
            self.durable.subtasks.get(subtask.index()).is_some_and(|entry| entry.restarted_from().is_none());
        if let (Some(need), Some(ran_ns), true, false) = (need, ran_ns, is_whole, self.spec.is_gang()) {
            let cells = need.cells / u64::from(need.cores.max(1));
            [&mut self.cost, &mut self.measured_cost]
                .into_iter()
                .for_each(|model| model.observe(cells, ran_ns));
        }
    }

    #[must_use]
    pub fn spec(&self) -> &JobSpec {
        &self.spec
    }

    #[must_use]
    pub fn durable(&self) -> &DurableJobState {
        &self.durable
    }

    /// The running attempt of a subtask, and its CPUs.
    #[must_use]
    pub fn running_attempt(&self, subtask: SubtaskId) -> Option<(PlacedAttempt, &CpuSet)> {
        self.running.get(&subtask).map(|runs| (runs.placed, &runs.cpus))
    }

    #[must_use]
    pub fn is_any_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// All running attempts, ordered by subtask.
    #[must_use]
    pub fn all_running_attempts(&self) -> Vec<PlacedAttempt> {
        self.running.values().map(|runs| runs.placed).collect()
    }

    /// The model of the kernel's cost, including earlier runs.
    #[must_use]
    pub fn cost(&self) -> &CostModel {
        &self.cost
    }

    /// The model of the kernel's cost from this run alone.
    #[must_use]
    pub fn measured_cost(&self) -> &CostModel {
        &self.measured_cost
    }

    /// The cells that a running attempt reports as done.
    #[must_use]
    pub fn cells_reported(&self, placed: &PlacedAttempt) -> Option<u64> {
        let (attempt, cells) = self.reported_cells.get(&placed.subtask)?;
        (*attempt == placed.attempt).then_some(*cells)
    }

    /// The name of a node, for messages.
    #[must_use]
    pub fn node_name(&self, node: u32) -> &str {
        match self.nodes.get(&node) {
            _ if self.is_local => &self.spec.topology.host,
            Some(node) => &node.name,
            None => "a node",
        }
    }

    /// Whether messages should name nodes, because the job may use several.
    #[must_use]
    pub fn should_name_nodes(&self) -> bool {
        !self.is_local
    }

    /// The job's status and state, once it has ended.
    #[must_use]
    pub fn end_state(&self) -> Option<(u8, JobEndState)> {
        let JobPhase::Ended(status) = self.durable.phase else { return None };
        Some((status, self.durable.end_state(&self.spec, self.stop_reason, status)))
    }

    #[must_use]
    pub fn is_stopping(&self) -> bool {
        matches!(self.durable.phase, JobPhase::Stopping(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_job::job::SubtaskNeed;

    #[test]
    fn the_use_of_a_node_does_not_change_how_it_is_reached() {
        let spec = JobSpec::with_defaults(vec![SubtaskNeed { cells: 1, cores: 1, mem_bytes: 0 }], 1);
        let mut job = JobReplica::new(Arc::new(spec), CostModel::default());
        let known = NodeRow { number: 1, state: NodeState::Suspect, ..NodeRow::default() };
        job.on_nodes(vec![known.clone()]);
        assert!(job.knows_how_to_reach(&NodeRow { cores_used: 1, heartbeats: 1, ..known.clone() }));
        for changed in [
            NodeRow { number: 2, ..known.clone() },
            NodeRow { state: NodeState::Lost, ..known.clone() },
            NodeRow { address: "n1:7200".to_owned(), ..known.clone() },
            NodeRow { fingerprint: "other".to_owned(), ..known },
        ] {
            assert!(!job.knows_how_to_reach(&changed), "{changed:?}");
        }
    }

    #[test]
    fn only_the_lost_node_of_an_mpi_job_is_blamed() {
        let spec = JobSpec::with_defaults(vec![SubtaskNeed { cells: 1, cores: 1, mem_bytes: 0 }; 2], 2)
            .with_options(|options| options.mpi = Some(dc_model::MpiFamily::Pmi));
        let mut job = JobReplica::new(Arc::new(spec), CostModel::default());
        job.durable.subtasks.iter_mut().zip(1..).for_each(|(entry, node)| entry.node = node);
        let lost = |number| vec![NodeRow { number, state: NodeState::Lost, ..NodeRow::default() }];
        // A node that has rebooted is not listed as lost, and the job does not use node 3.
        job.on_nodes(lost(3));
        assert_eq!([1, 2].map(|node| job.is_surviving_node(node)), [false, false]);
        job.on_nodes(lost(2));
        assert_eq!([1, 2].map(|node| job.is_surviving_node(node)), [true, false]);
    }
}
