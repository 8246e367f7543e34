//! Generates random jobs that fit random small machines, moves them to other machines, and generates random cost
//! models.

use dc_job::cost::CostModel;
use dc_job::job::{JobSpec, SubtaskNeed, fitting_gang_ranks};
use dc_job::slots::check_job_fits;
use dc_model::job::{FailurePolicy, JobOptions, MergeTarget};
use dc_model::{CpuBind, CpuSet, MpiFamily, RankDistribution, RestartCauseSet, Topology};
use dcsched::sim::SimRng;

/// Memory of each NUMA domain of a simulated machine, in bytes.
const NUMA_DOMAIN_BYTES: u64 = 1000;

pub(super) fn random_spec(random: &mut SimRng) -> JobSpec {
    let cores = random.between(1, 8) as u32;
    let topology = random_machine(random, cores);
    let subtasks = random.between(1, 24);
    let uniform = random.chance(300);
    let has_memory = random.chance(500);
    let node_bytes = NUMA_DOMAIN_BYTES * topology.numa.len() as u64;
    let mem_bytes = |random: &mut SimRng| match random.below(4) {
        _ if !has_memory => 0,
        0 => 0,
        1 => random.below(NUMA_DOMAIN_BYTES / 4),
        2 => random.between(1, NUMA_DOMAIN_BYTES),
        _ => random.between(1, node_bytes),
    };
    let needs: Vec<SubtaskNeed> = (0..subtasks)
        .map(|_| SubtaskNeed {
            cells: if uniform { 1 } else { random.below(50) },
            cores: if uniform { 1 } else { random.between(1, u64::from(cores.min(3))) as u32 },
            mem_bytes: mem_bytes(random),
        })
        .collect();
    let ranks = if random.chance(500) { needs.len() as u32 } else { random.between(1, 10) as u32 };
    let failure = FailurePolicy {
        restarts: random.below(4) as u32,
        restart_on: RestartCauseSet::from_bits(random.below(16) as u8).unwrap_or_default(),
        keep_going: random.chance(300),
        ..FailurePolicy::default()
    };
    let has_merge = random.chance(400);
    let options = JobOptions {
        ranks,
        failure,
        merges: if has_merge { vec![MergeTarget::concat("merged")] } else { Vec::new() },
        bind: Some(random_bind(random, cores)),
        distribution: [RankDistribution::Cost, RankDistribution::Block, RankDistribution::Cyclic]
            [random.below(3) as usize],
        ..JobOptions::default()
    };
    let mut spec = JobSpec {
        needs,
        options,
        ranks_per_core: if random.chance(150) { random.between(2, 3) as u32 } else { 1 },
        memory_max_bytes: random.chance(200).then(|| random.between(node_bytes / 2, node_bytes)),
        core_contention: (0..random.below(u64::from(cores) + 1)).map(|_| random.below(3) as u32).collect(),
        topology,
        releases_cores: false,
        resume_state: None,
        devices: Vec::new(),
        requested_bytes: Vec::new(),
    };
    if check_job_fits(&spec).is_err() {
        // The CPU map is too small for a subtask, or its memory is above the limit.
        spec.options.bind = None;
        spec.memory_max_bytes = None;
    }
    assert_eq!(check_job_fits(&spec), Ok(()));
    maybe_make_gang(&mut spec, random);
    spec
}

/// Makes some jobs gangs, where all ranks fit beside each other and each has something to do.
fn maybe_make_gang(spec: &mut JobSpec, random: &mut SimRng) {
    if !random.chance(400) {
        return;
    }
    let live = spec.needs.iter().filter(|need| need.cells > 0).count() as u64;
    let ranks_max = live.min(spec.topology.cores.len() as u64 * u64::from(spec.ranks_per_core));
    let ranks = random.between(1, ranks_max.max(1)) as u32;
    let gang = spec.clone().with_options(|options| {
        (options.mpi, options.ranks) = (Some(MpiFamily::OpenMpi), ranks);
        options.ranks_min = random.chance(400).then(|| random.between(1, u64::from(ranks)) as u32);
    });
    if fitting_gang_ranks(&gang).is_some() {
        *spec = gang;
    }
}

/// The job's spec for a resumed run: sometimes on another machine, if it fits there.
pub(super) fn maybe_move_to_other_machine(random: &mut SimRng, spec: &JobSpec) -> JobSpec {
    let mut moved = spec.clone();
    if random.chance(250) {
        let cores = random.between(1, 8) as u32;
        moved.topology = random_machine(random, cores);
        moved.core_contention =
            (0..random.below(u64::from(cores) + 1)).map(|_| random.below(3) as u32).collect();
        moved.memory_max_bytes = None;
    }
    if check_job_fits(&moved).is_ok() && (!moved.is_gang() || fitting_gang_ranks(&moved).is_some()) {
        moved
    } else {
        spec.clone()
    }
}

/// Picks a random cost model, as if learnt in earlier runs: none, the true one, or one that is wrong by any factor.
pub(super) fn random_cost_model(random: &mut SimRng) -> CostModel {
    let mut model = CostModel::default();
    let ns_per_cell = match random.below(4) {
        0 => return model,
        1 => 1_000,
        2 => 1,
        _ => random.next_u64() >> random.below(64),
    };
    for _ in 0..random.between(1, 20) {
        let cells = if random.chance(50) { random.next_u64() } else { random.below(50) };
        model.observe(cells, cells.saturating_mul(ns_per_cell));
    }
    model
}

fn random_machine(random: &mut SimRng, cores: u32) -> Topology {
    let per_domain = 1 + cores / 2;
    let mut topology = Topology::uniform(cores, per_domain, per_domain);
    topology.numa.iter_mut().for_each(|numa| numa.memory_bytes = NUMA_DOMAIN_BYTES);
    if random.chance(300) {
        for core in &mut topology.cores {
            core.cpus.insert(core.logical + cores);
        }
    }
    topology
}

fn random_bind(random: &mut SimRng, cores: u32) -> CpuBind {
    match random.below(10) {
        0..5 => CpuBind::Core,
        5 => CpuBind::Numa,
        6 => CpuBind::Thread,
        7 => CpuBind::None,
        8 => CpuBind::Socket,
        // All cores in a few entries, from the last to the first.
        _ => {
            let each = random.between(1, 3) as u32;
            let cpus: Vec<u32> = (0..cores).rev().collect();
            CpuBind::Fixed(
                cpus.chunks(each as usize).map(|few| few.iter().copied().collect::<CpuSet>()).collect(),
            )
        }
    }
}
