//! A client's copy of a job's state: the durable state, changed only by records, and which attempts run where. The
//! records come from this process or from a scheduler.

use dc_model::cluster::{NodeRow, NodeState};
use dc_model::codec::Reader;
use dc_model::{Attempt, CpuSet, Rank, Record, SubtaskId};
use dc_model::{EndState, StopReason};
use dcsched_core::cost::CostModel;
use dcsched_core::job::{Durable, Entry, JobPhase, JobSpec, Phase};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An attempt, with the rank and node on which it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lane {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    /// The node's number; 0 for a job on one machine.
    pub node: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Runs {
    lane: Lane,
    cpus: CpuSet,
}

#[derive(Clone, Debug)]
pub struct Replica {
    spec: Arc<JobSpec>,
    durable: Durable,
    running: BTreeMap<SubtaskId, Runs>,
    /// The run times of attempts that were measured but whose end is not recorded yet.
    measured: BTreeMap<SubtaskId, (Attempt, u64)>,
    /// The node that holds each committed result, where known.
    results_on: BTreeMap<SubtaskId, u32>,
    nodes: BTreeMap<u32, NodeRow>,
    /// The cells that ranks report as done, by subtask.
    said: BTreeMap<SubtaskId, (Attempt, u64)>,
    cost: CostModel,
    /// The part of `cost` that was measured in this run.
    taught: CostModel,
    /// Whether the job runs on this machine alone.
    is_here: bool,
    stopped_for: Option<StopReason>,
}

/// An attempt whose end a record reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ended {
    pub lane: Lane,
    /// How long the attempt ran, in ns, if that was measured.
    pub ran_ns: Option<u64>,
}

/// The error for a record that contradicts the job's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Contradiction;

impl Replica {
    /// Creates the replica of a local job in its current state. `cost` is what is known of its kernel's cost.
    #[must_use]
    pub fn here(spec: Arc<JobSpec>, durable: Durable, cost: CostModel) -> Self {
        Self { durable, is_here: true, ..Self::new(spec, cost) }
    }

    /// Creates the replica of a cluster job before its first record. `cost` is what is known of its kernel's cost.
    #[must_use]
    pub fn new(spec: Arc<JobSpec>, cost: CostModel) -> Self {
        Self {
            durable: Durable::of(&spec),
            is_here: false,
            stopped_for: None,
            spec,
            running: BTreeMap::new(),
            measured: BTreeMap::new(),
            results_on: BTreeMap::new(),
            nodes: BTreeMap::new(),
            said: BTreeMap::new(),
            cost,
            taught: CostModel::default(),
        }
    }

    /// The sequence number of the last applied record.
    #[must_use]
    pub fn seq(&self) -> u64 {
        self.durable.seq
    }

    pub fn on_nodes(&mut self, nodes: Vec<NodeRow>) {
        self.nodes
            .extend(nodes.into_iter().filter(|node| !node.state.is_future()).map(|node| (node.number, node)));
    }

    /// Returns a node's row, if the scheduler has listed it.
    #[must_use]
    pub fn node(&self, number: u32) -> Option<&NodeRow> {
        self.nodes.get(&number)
    }

    /// Whether this node is alive while the gang has run on a lost node. All ranks of an MPI job are abandoned when one
    /// node is lost.
    #[must_use]
    pub fn is_surviving_node(&self, number: u32) -> bool {
        let is_lost = |node: u32| self.node(node).is_some_and(|row| row.state == NodeState::Lost);
        self.spec.is_gang() && !is_lost(number) && self.durable.entries.iter().any(|it| is_lost(it.node))
    }

    /// Returns a node's row, or a placeholder without an address if the scheduler has not listed the node.
    #[must_use]
    pub fn node_or_stand_in(&self, number: u32) -> NodeRow {
        let stand_in = || NodeRow { number, name: format!("node {number}"), ..NodeRow::default() };
        self.node(number).cloned().unwrap_or_else(stand_in)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeRow> {
        self.nodes.values()
    }

    /// The node that holds a committed result, where known.
    #[must_use]
    pub fn result_on(&self, subtask: SubtaskId) -> Option<u32> {
        let recorded =
            || self.durable.entries.get(subtask.index()).map(|entry| entry.node).filter(|node| *node != 0);
        self.results_on.get(&subtask).copied().or_else(recorded)
    }

    /// Records the cells that a rank reports as done. Ignored if the attempt no longer runs.
    pub fn on_progress(&mut self, subtask: SubtaskId, attempt: Attempt, cells: u64) {
        if self.running.get(&subtask).is_some_and(|runs| runs.lane.attempt == attempt) {
            self.said.insert(subtask, (attempt, cells));
        }
    }

    /// Replaces the state with the scheduler's encoded snapshot taken after record `seq`. Returns the old state.
    pub fn take_state(&mut self, state: &[u8], seq: u64) -> Result<Durable, Contradiction> {
        let mut reader = Reader::new(state);
        let durable = Durable::decode(&mut reader).map_err(|_| Contradiction)?;
        let is_its = durable.seq == seq
            && durable.entries.len() == self.spec.needs.len()
            && durable.gang.is_some() == self.spec.is_gang();
        if reader.end().is_err() || !is_its {
            return Err(Contradiction);
        }
        let runs = (0..).map(SubtaskId).zip(&durable.entries).filter(|(_, it)| it.phase == Phase::Computing);
        // The encoded state does not hold the CPUs.
        let lane = |(subtask, entry): (SubtaskId, &Entry)| {
            let Entry { attempt, rank, node, .. } = *entry;
            (subtask, Runs { lane: Lane { subtask, attempt, rank, node }, cpus: CpuSet::new() })
        };
        self.running = runs.map(lane).collect();
        Ok(std::mem::replace(&mut self.durable, durable))
    }

    /// Applies the next record. Returns the attempt that it ends, if that was seen running.
    ///
    /// # Errors
    /// Fails, without changing anything, if the record contradicts the state.
    pub fn apply(&mut self, record: &Record) -> Result<Option<Ended>, Contradiction> {
        if let JobPhase::Stopping(reason) = self.durable.phase {
            self.stopped_for = Some(reason).filter(|_| !matches!(record, Record::Epoch { .. }));
        }
        self.durable.update(record).map_err(|_| Contradiction)?;
        Ok(match record {
            Record::Launched { subtask, attempt, rank, cpus, node } => {
                let lane = Lane { subtask: *subtask, attempt: *attempt, rank: *rank, node: *node };
                self.running.insert(*subtask, Runs { lane, cpus: cpus.clone() });
                None
            }
            Record::Measured { subtask, attempt, ran_ns, .. } => {
                self.measured.insert(*subtask, (*attempt, *ran_ns));
                None
            }
            Record::Done { subtask, attempt, .. } => {
                let ended = self.end(*subtask, *attempt);
                if let Some(ended) = ended {
                    if !self.is_here {
                        self.results_on.insert(*subtask, ended.lane.node);
                    }
                    self.learn(*subtask, ended.ran_ns);
                }
                ended
            }
            Record::AttemptFailed { subtask, attempt, .. } | Record::GivenUp { subtask, attempt, .. } => {
                self.end(*subtask, *attempt)
            }
            _ => None,
        })
    }

    fn end(&mut self, subtask: SubtaskId, attempt: Attempt) -> Option<Ended> {
        self.said.remove(&subtask);
        let measured = self.measured.remove(&subtask).filter(|(of, _)| *of == attempt);
        let runs = self.running.remove(&subtask).filter(|runs| runs.lane.attempt == attempt)?;
        Some(Ended { lane: runs.lane, ran_ns: measured.map(|(_, ns)| ns) })
    }

    /// Updates the cost model. As in the scheduler's core, gangs and attempts resumed from a checkpoint are left out.
    fn learn(&mut self, subtask: SubtaskId, ran_ns: Option<u64>) {
        let need = self.spec.needs.get(subtask.index());
        let is_whole = self.durable.entries.get(subtask.index()).is_some_and(|entry| entry.from().is_none());
        if let (Some(need), Some(ran_ns), true, false) = (need, ran_ns, is_whole, self.spec.is_gang()) {
            let cells = need.cells / u64::from(need.cores.max(1));
            [&mut self.cost, &mut self.taught].into_iter().for_each(|model| model.observe(cells, ran_ns));
        }
    }

    #[must_use]
    pub fn spec(&self) -> &JobSpec {
        &self.spec
    }

    #[must_use]
    pub fn durable(&self) -> &Durable {
        &self.durable
    }

    /// The running attempt of a subtask, and its CPUs.
    #[must_use]
    pub fn running(&self, subtask: SubtaskId) -> Option<(Lane, &CpuSet)> {
        self.running.get(&subtask).map(|runs| (runs.lane, &runs.cpus))
    }

    #[must_use]
    pub fn is_any_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// All running attempts, ordered by subtask.
    #[must_use]
    pub fn all_running(&self) -> Vec<Lane> {
        self.running.values().map(|runs| runs.lane).collect()
    }

    /// The model of the kernel's cost, including earlier runs.
    #[must_use]
    pub fn cost(&self) -> &CostModel {
        &self.cost
    }

    /// The model of the kernel's cost from this run alone.
    #[must_use]
    pub fn taught(&self) -> &CostModel {
        &self.taught
    }

    /// The cells that a running attempt reports as done.
    #[must_use]
    pub fn cells_reported(&self, lane: &Lane) -> Option<u64> {
        let (attempt, cells) = self.said.get(&lane.subtask)?;
        (*attempt == lane.attempt).then_some(*cells)
    }

    /// The name of a node, for messages.
    #[must_use]
    pub fn host(&self, node: u32) -> &str {
        match self.nodes.get(&node) {
            _ if self.is_here => &self.spec.topology.host,
            Some(node) => &node.name,
            None => "a node",
        }
    }

    /// Whether messages should name nodes, because the job may use several.
    #[must_use]
    pub fn names_nodes(&self) -> bool {
        !self.is_here
    }

    /// The job's status and state, once it has ended.
    #[must_use]
    pub fn end_state(&self) -> Option<(u8, EndState)> {
        let JobPhase::Ended(status) = self.durable.phase else { return None };
        Some((status, self.durable.end_state(&self.spec, self.stopped_for, status)))
    }

    #[must_use]
    pub fn is_stopping(&self) -> bool {
        matches!(self.durable.phase, JobPhase::Stopping(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dcsched_core::job::Need;

    #[test]
    fn only_the_lost_node_of_an_mpi_job_is_blamed() {
        let spec = JobSpec::plain(vec![Need { cells: 1, cores: 1, mem_bytes: 0 }; 2], 2)
            .with(|options| options.mpi = Some(dc_model::MpiFamily::Pmi));
        let mut job = Replica::new(Arc::new(spec), CostModel::default());
        job.durable.entries.iter_mut().zip(1..).for_each(|(entry, node)| entry.node = node);
        let lost = |number| vec![NodeRow { number, state: NodeState::Lost, ..NodeRow::default() }];
        // A node that has rebooted is not listed as lost, and the job does not use node 3.
        job.on_nodes(lost(3));
        assert_eq!([1, 2].map(|node| job.is_surviving_node(node)), [false, false]);
        job.on_nodes(lost(2));
        assert_eq!([1, 2].map(|node| job.is_surviving_node(node)), [true, false]);
    }
}
