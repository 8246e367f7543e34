//! Checks, before anything starts, that every subtask could run on this node if it were idle.

use super::SlotAllocator;
use crate::core_pool::CpuBind;
use crate::job::{JobSpec, SubtaskNeed};
use dc_model::{CpuSet, Rank, SubtaskId};

/// Why a job can never run on this node. Amounts of memory are in bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UnplaceableReason {
    /// A subtask needs more cores than there are.
    Cores {
        /// The subtask that needs the most cores.
        subtask: SubtaskId,
        wanted: u32,
        /// Available cores (or hardware threads, if ranks are bound to those).
        allowed: u32,
    },
    /// A subtask needs more memory than the node has.
    Memory {
        /// The subtask that needs the most memory.
        subtask: SubtaskId,
        wanted: u64,
        node: u64,
    },
    /// A CPU in the CPU map does not exist or is not allowed.
    Cpu {
        /// The first map entry with such a CPU, counted from 0.
        entry: u32,
        cpu: u32,
        allowed: CpuSet,
    },
    /// Two entries of the CPU map share CPUs, and ranks may not share cores.
    Overlap {
        /// The rank of the first entry.
        first: Rank,
        /// The rank of the second entry.
        second: Rank,
        cpus: CpuSet,
    },
    /// An entry of the CPU map has fewer CPUs than a subtask needs cores.
    CpuMapEntry { rank: Rank, cpus: CpuSet, subtask: SubtaskId, wanted: u32 },
}

/// Checks that each subtask's cores and memory, and the job's CPU map, fit on the idle node.
pub fn check_job_fits(spec: &JobSpec) -> Result<(), UnplaceableReason> {
    let live = || (0..).map(SubtaskId).zip(&spec.needs).filter(|(_, need)| need.cells > 0);
    if let CpuBind::Fixed(entries) = spec.bind() {
        check_cpu_map(spec, entries)?;
        let used = entries.len().min(spec.options.ranks as usize).max(1);
        let own = spec.options.ranks as usize == spec.needs.len();
        for (rank, cpus) in (0u32..).zip(entries.iter().take(used)) {
            let comes = live().filter(|(subtask, _)| !own || subtask.index() % used == rank as usize);
            let too_much = with_most_cores(comes).filter(|(_, need)| need.cores as usize > cpus.len());
            if let Some((subtask, need)) = too_much {
                let (rank, cpus) = (Rank(rank), cpus.clone());
                return Err(UnplaceableReason::CpuMapEntry { rank, cpus, subtask, wanted: need.cores });
            }
        }
    }
    let allocator = SlotAllocator::new(spec);
    let allowed = allocator.node_shares.iter().map(|node_share| node_share.pool.cores()).max().unwrap_or(0);
    if let Some((subtask, need)) = with_most_cores(live()).filter(|(_, need)| need.cores > allowed) {
        return Err(UnplaceableReason::Cores { subtask, wanted: need.cores, allowed });
    }
    let node =
        allocator.node_shares.iter().map(|node_share| node_share.pool.memory_bytes()).max().unwrap_or(0);
    let with_most_memory = live().fold(None, |most: Option<(SubtaskId, u64)>, (subtask, need)| {
        if most.is_some_and(|(_, bytes)| bytes >= need.mem_bytes) {
            most
        } else {
            Some((subtask, need.mem_bytes))
        }
    });
    match with_most_memory.filter(|(_, wanted)| *wanted > node) {
        Some((subtask, wanted)) => Err(UnplaceableReason::Memory { subtask, wanted, node }),
        None => Ok(()),
    }
}

fn check_cpu_map(spec: &JobSpec, entries: &[CpuSet]) -> Result<(), UnplaceableReason> {
    let allowed = spec.topology.cpus();
    for (entry, cpus) in (0..).zip(entries) {
        if let Some(cpu) = cpus.iter().find(|cpu| !allowed.contains(*cpu)) {
            return Err(UnplaceableReason::Cpu { entry, cpu, allowed });
        }
    }
    if spec.ranks_per_core > 1 {
        return Ok(());
    }
    let mut taken: Vec<Option<u32>> = Vec::new();
    for (rank, cpus) in (0u32..).zip(entries.iter().take(spec.options.ranks as usize)) {
        for cpu in cpus.iter() {
            let slot = cpu as usize;
            if taken.len() <= slot {
                taken.resize(slot + 1, None);
            }
            if let Some(first) = taken[slot].replace(rank) {
                let cpus = entries[first as usize].intersection(cpus);
                return Err(UnplaceableReason::Overlap { first: Rank(first), second: Rank(rank), cpus });
            }
        }
    }
    Ok(())
}

/// The first of the subtasks that need the most cores.
fn with_most_cores<'a>(
    needs: impl Iterator<Item = (SubtaskId, &'a SubtaskNeed)>,
) -> Option<(SubtaskId, &'a SubtaskNeed)> {
    needs.fold(None, |most, one| match most {
        Some((_, need)) if need.cores >= one.1.cores => most,
        _ => Some(one),
    })
}
