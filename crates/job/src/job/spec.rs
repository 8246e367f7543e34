//! The fixed input of a job's state machine: costs, needs, ranks, policy and the node.

use super::DurableJobState;
use crate::core_pool::count_units;
use dc_model::codec::{ByteReader, DecodeError};
use dc_model::job::{BlockSplit, JobOptions, JobRecord};
use dc_model::{CpuBind, GresDevice, Subtask, Topology};
use std::borrow::Cow;
use std::sync::Arc;

/// The cost, cores and memory of one subtask.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubtaskNeed {
    /// Effective cells. A subtask with 0 cells is never launched.
    pub cells: u64,
    /// Cores; at least 1.
    pub cores: u32,
    /// Memory, in bytes; 0: none is asked for.
    pub mem_bytes: u64,
}

/// The most of each resource that any subtask needs; not necessarily the same subtask.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MaxSubtaskNeed {
    /// Cores; at least 1.
    pub cores: u32,
    /// Memory, in bytes.
    pub mem_bytes: u64,
}

impl MaxSubtaskNeed {
    #[must_use]
    pub fn from_needs(needs: &[SubtaskNeed]) -> Self {
        needs.iter().fold(Self { cores: 1, mem_bytes: 0 }, |most, need| Self {
            cores: most.cores.max(need.cores),
            mem_bytes: most.mem_bytes.max(need.mem_bytes),
        })
    }
}

/// The fixed input of a job's state machine: the options and subtask needs from the job record, and the machine.
#[derive(Clone, Debug)]
pub struct JobSpec {
    pub needs: Vec<SubtaskNeed>,
    /// The memory that the user asked for, by subtask, if `needs` may differ from that; else empty.
    pub requested_bytes: Vec<u64>,
    pub options: JobOptions,
    /// The local machine, as node share 0 on node 0. Has no cores if node shares join later.
    pub topology: Topology,
    /// How many ranks may share a core (a hardware thread, where ranks are bound to those); 1: none.
    pub ranks_per_core: u32,
    /// The most memory that all ranks together may have, in bytes, where that is less than the node's.
    pub memory_max_bytes: Option<u64>,
    /// The machine's counted resources.
    pub devices: Vec<GresDevice>,
    /// How much other jobs of the host use each core of the node: cores with a higher value are avoided. By
    /// index; 0 where none is given.
    pub core_contention: Vec<u32>,
    /// Whether the job runs on a cluster, where node shares come and go and unused cores are released.
    pub releases_cores: bool,
    /// The state to resume from, if the job started outside this cluster ([`super::Job::hand_over`]).
    pub resume_state: Option<Arc<DurableJobState>>,
}

impl JobSpec {
    /// Builds the spec of a job on these cores. Without cores, the job runs on a cluster. The caller adds memory limits
    /// and the load of other jobs.
    #[must_use]
    pub fn from_record(record: &JobRecord, topology: Topology) -> Self {
        let need = |subtask: &Subtask| SubtaskNeed {
            cells: subtask.cells,
            cores: subtask.cores,
            mem_bytes: subtask.mem_bytes,
        };
        let mut spec = Self {
            needs: record.subtasks.iter().map(need).collect(),
            options: record.options.clone(),
            requested_bytes: Vec::new(),
            ranks_per_core: 1,
            memory_max_bytes: None,
            devices: Vec::new(),
            core_contention: Vec::new(),
            releases_cores: topology.cores.is_empty(),
            topology,
            resume_state: None,
        };
        if spec.options.oversubscribe {
            spec.ranks_per_core = spec.required_ranks_per_core();
        }
        spec
    }

    /// A spec with default settings: one NUMA domain of two cores, core binding, and distribution by cost.
    #[must_use]
    pub fn with_defaults(needs: Vec<SubtaskNeed>, ranks: u32) -> Self {
        Self {
            needs,
            options: JobOptions { ranks, ..JobOptions::default() },
            topology: Topology::uniform(2, 2, 2),
            requested_bytes: Vec::new(),
            ranks_per_core: 1,
            memory_max_bytes: None,
            devices: Vec::new(),
            core_contention: Vec::new(),
            releases_cores: false,
            resume_state: None,
        }
    }

    /// Sets the state to resume from, as [`DurableJobState::encode`] writes it. Empty bytes set none.
    ///
    /// # Errors
    /// When the bytes are invalid, or the state is another job's.
    pub fn resuming_from(mut self, state: &[u8]) -> Result<Self, DecodeError> {
        if state.is_empty() {
            return Ok(self);
        }
        let mut reader = ByteReader::new(state);
        let before = DurableJobState::decode(&mut reader)?;
        reader.expect_end()?;
        let matches_job =
            before.first_subtask_count() == self.needs.len() && before.gang.is_some() == self.is_gang();
        if !matches_job || before.seq > 0 {
            return Err(DecodeError::Invalid("state"));
        }
        self.resume_state = Some(Arc::new(before));
        Ok(self)
    }

    /// Applies cuts of `--split dynamic`: each adds a subtask.
    pub fn apply_block_splits(&mut self, splits: &[BlockSplit]) {
        for split in splits {
            let Some(whole) = self.needs.get_mut(split.subtask.index()) else { return };
            whole.cells = split.kept.cells;
            let rest = SubtaskNeed { cells: split.rest.cells, ..*whole };
            self.needs.push(rest);
            self.requested_bytes.extend(self.requested_bytes.get(split.subtask.index()).copied());
        }
    }

    /// Returns the spec with changed options.
    #[must_use]
    pub fn with_options(mut self, change: impl FnOnce(&mut JobOptions)) -> Self {
        change(&mut self.options);
        self
    }

    /// The subtask's time as earlier runs predict it, if the job has such times.
    #[must_use]
    pub fn expected_ns(&self, subtask: usize) -> Option<u64> {
        let expected = &self.options.expected_ns;
        expected.get(subtask).copied().filter(|_| expected.len() == self.needs.len())
    }

    /// A subtask's need for ordering and placing it: an expected time replaces its cells.
    #[must_use]
    pub fn weighted_need(&self, subtask: usize) -> SubtaskNeed {
        let need = self.needs[subtask];
        match self.expected_ns(subtask).filter(|_| need.cells > 0) {
            // In microseconds and bounded, so that the sum over all subtasks fits.
            Some(ns) => {
                SubtaskNeed { cells: (ns / 1000).saturating_mul(need.cores.into()).clamp(1, 1 << 39), ..need }
            }
            None => need,
        }
    }

    /// The needs of all subtasks, with expected times in place of cells as in [`Self::weighted_need`].
    #[must_use]
    pub fn weighted_needs(&self) -> Cow<'_, [SubtaskNeed]> {
        match self.expected_ns(0) {
            Some(_) => (0..self.needs.len()).map(|subtask| self.weighted_need(subtask)).collect(),
            None => Cow::Borrowed(&self.needs),
        }
    }

    /// The ranks' binding mode; cores by default.
    #[must_use]
    pub fn bind(&self) -> &CpuBind {
        self.options.bind.as_ref().unwrap_or(&CpuBind::Core)
    }

    /// The entries of `map_cpu` or `mask_cpu` that ranks use. Rank r has entry r modulo their number.
    #[must_use]
    pub fn cpu_map(&self) -> Option<&[dc_model::CpuSet]> {
        let CpuBind::Fixed(entries) = self.bind() else { return None };
        Some(&entries[..entries.len().min(self.options.ranks.max(1) as usize)])
    }

    /// Whether a cluster may give the job cores with too little memory for its largest subtask. With a CPU map those
    /// could be that subtask's cores, and the cores of an array all have the same memory.
    #[must_use]
    pub fn takes_cores_with_less_memory(&self) -> bool {
        !self.is_gang() && self.cpu_map().is_none() && self.options.array.is_none()
    }

    /// Whether rank i runs subtask i. Otherwise a subtask takes any free rank.
    #[must_use]
    pub fn has_rank_per_subtask(&self) -> bool {
        self.options.ranks as usize == self.needs.len() && !self.options.is_dynamic()
    }

    /// Whether the job is a gang: an MPI job, whose ranks all run at once.
    #[must_use]
    pub fn is_gang(&self) -> bool {
        self.options.mpi.is_some()
    }

    /// Whether the job is a gang that may span several nodes.
    #[must_use]
    pub fn may_span_nodes(&self) -> bool {
        self.options.mpi.is_some_and(dc_model::MpiFamily::is_native)
    }

    /// The fewest ranks that the job may run on.
    #[must_use]
    pub fn ranks_min(&self) -> u32 {
        self.options.ranks_min.filter(|_| self.is_gang()).unwrap_or(self.options.ranks)
    }

    /// Whether results are merged at the end.
    #[must_use]
    pub fn has_merge(&self) -> bool {
        !self.options.merges.is_empty()
    }

    /// Whether a node merges the good results of this job before it ends with a failure: `--detach --partial`.
    /// The ranks of an MPI job fail together.
    #[must_use]
    pub fn merges_after_failure(&self) -> bool {
        !self.is_gang() && self.options.merges_partially
    }

    /// How many ranks must share a core so that all run at once.
    fn required_ranks_per_core(&self) -> u32 {
        let bind = self.bind();
        if let CpuBind::Fixed(_) = bind {
            // Entries may overlap freely.
            return self.options.ranks;
        }
        let cores_most = MaxSubtaskNeed::from_needs(&self.needs).cores;
        let wanted = u64::from(self.options.ranks) * u64::from(cores_most);
        let cores = u64::from(count_units(&self.topology, bind).max(1));
        u32::try_from(wanted.div_ceil(cores)).unwrap_or(u32::MAX).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_share_cores_only_if_cores_are_too_few() {
        let needs = vec![SubtaskNeed { cells: 1, cores: 1, mem_bytes: 0 }; 3];
        let shared = |cores| {
            let topology = Topology::uniform(cores, cores, cores);
            JobSpec { topology, ..JobSpec::with_defaults(needs.clone(), 5) }.required_ranks_per_core()
        };
        assert_eq!((shared(2), shared(64)), (3, 1));
    }
}
