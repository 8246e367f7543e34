//! The parts of running jobs that can be stopped on their own, and the cores that each would release.

use super::what_if::{ReleasableCores, TrialPlacement};
use dc_job::job::{Job, RunningAttempt};
use dc_model::cluster::Target;
use dc_model::{CpuBind, JobId, NodeId};
use dcsched_state::Tables;
use std::collections::{BTreeMap, BTreeSet};

/// Running work that can only be preempted as a whole, because it releases its cores together.
#[derive(Debug)]
pub(crate) struct PreemptibleUnit {
    /// Never empty.
    pub keys: Vec<Target>,
    pub pieces: Vec<ReleasableCores>,
    pub cost_ms: u64,
}

impl PreemptibleUnit {
    fn new(keys: Vec<Target>, pieces: Vec<ReleasableCores>) -> Self {
        Self { keys, pieces, cost_ms: 0 }
    }

    pub fn core_count(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.cores.len() as u64).sum()
    }

    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.pieces.iter().map(|piece| piece.node).collect()
    }

    pub fn is_on_nodes_of(&self, slots: &TrialPlacement) -> bool {
        self.pieces.iter().any(|piece| slots.contains_key(&piece.node))
    }
}

/// Splits a job into preemptible units. A script or an MPI job is one unit. Independent subtasks are one each, or
/// one per node share where they share cores.
pub(crate) fn preemptible_units_of_job(tables: &Tables, id: JobId) -> Vec<PreemptibleUnit> {
    let has_memory_per_core = tables.is_array_of_subtasks(id);
    let whole_share = |node, share_number, cores: Vec<u32>, share_mem_bytes| ReleasableCores {
        job: id,
        node,
        share_number,
        share_core_count: cores.len(),
        share_mem_bytes,
        has_memory_per_core,
        cores,
    };
    let mut units = Vec::new();
    if tables.uses_allocations(id) {
        for allocation in tables.allocation_for_job(id) {
            let Some(target) = allocation.target() else { continue };
            if let Some(subtask) = target.subtask
                && tables.decoded_job(id).and_then(|job| job.running(subtask)).is_none()
            {
                continue;
            }
            let mut pieces = Vec::new();
            for (&node, pool) in allocation.pools() {
                let cores = pool.carved_cores().to_vec();
                pieces.push(whole_share(node, allocation.number(), cores, pool.memory_bytes()));
            }
            units.push(PreemptibleUnit::new(vec![target], pieces));
        }
        return units;
    }
    let Some(live) = tables.jobs.live(id) else { return units };
    let Some(job) = &live.job else { return units };
    if job.spec().is_gang() {
        let mut pieces = Vec::new();
        for (number, share) in live.node_shares.iter() {
            pieces.push(whole_share(share.node, number, share.held_cores(), share.memory_bytes));
        }
        return vec![PreemptibleUnit::new(vec![Target::whole(id)], pieces)];
    }
    let mut by_share: BTreeMap<u32, Vec<RunningAttempt>> = BTreeMap::new();
    for running in job.attempts_launched_in(|_| true) {
        by_share.entry(running.placement.node_share).or_default().push(running);
    }
    let key_of = |running: &RunningAttempt| Target::subtask(id, running.subtask);
    for (number, share) in live.node_shares.iter() {
        let Some(attempts) = by_share.get(&number) else { continue };
        let whole = whole_share(share.node, number, share.held_cores(), share.memory_bytes);
        if tables.is_exclusive(id) || !have_own_cores(job, attempts, whole.cores.len()) {
            units.push(PreemptibleUnit::new(attempts.iter().map(key_of).collect(), vec![whole]));
            continue;
        }
        for running in attempts {
            let cores = running.placement.cores.iter().filter_map(|index| share.node_core_index(*index));
            let piece = ReleasableCores { cores: cores.collect(), ..whole };
            units.push(PreemptibleUnit::new(vec![key_of(running)], vec![piece]));
        }
    }
    units
}

/// Whether these attempts use all cores of their node share, and each would release its own.
fn have_own_cores(job: &Job, running: &[RunningAttempt], cores: usize) -> bool {
    let used = || running.iter().flat_map(|attempt| &attempt.placement.cores);
    *job.spec().bind() == CpuBind::Core
        && used().count() == cores
        && used().collect::<BTreeSet<_>>().len() == cores
}
