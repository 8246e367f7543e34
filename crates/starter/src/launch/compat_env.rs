//! The rank variables of other launchers (Slurm, Open MPI, PMI, Flux), for kernels that know nothing of dc. Variables
//! with which an MPI library connects to a launcher are left out, so that it does not look for one.

use super::env::NumericVar;
use dc_model::CpuSet;
use dc_model::wire::StarterPlacement;

const WORLD_SIZE_VARS: [&str; 6] = [
    "FLUX_JOB_SIZE",
    "OMPI_COMM_WORLD_SIZE",
    "PMI_SIZE",
    "SLURM_NPROCS",
    "SLURM_NTASKS",
    "SLURM_STEP_NUM_TASKS",
];
/// Variables with the number of ranks on this node.
const LOCAL_SIZE_VARS: [&str; 2] = ["MPI_LOCALNRANKS", "OMPI_COMM_WORLD_LOCAL_SIZE"];
/// Variables with the number of ranks on each node.
const TASKS_PER_NODE_VARS: [&str; 2] = ["SLURM_STEP_TASKS_PER_NODE", "SLURM_TASKS_PER_NODE"];
const NODE_ID_VAR: &str = "SLURM_NODEID";
const NODE_COUNT_VARS: [&str; 3] = ["FLUX_JOB_NNODES", "SLURM_NNODES", "SLURM_STEP_NUM_NODES"];
const RANK_VARS: [&str; 4] = ["FLUX_TASK_RANK", "OMPI_COMM_WORLD_RANK", "PMI_RANK", "SLURM_PROCID"];
/// Variables with the node-local rank number.
const LOCAL_RANK_VARS: [&str; 5] = [
    "FLUX_TASK_LOCAL_ID",
    "MPI_LOCALRANKID",
    "OMPI_COMM_WORLD_LOCAL_RANK",
    "OMPI_COMM_WORLD_NODE_RANK",
    "SLURM_LOCALID",
];
const CPUS_PER_TASK_VAR: &str = "SLURM_CPUS_PER_TASK";
/// The longest list of CPU masks. Linux refuses a variable of twice this length.
const CPU_MASK_LIST_BYTES_MAX: usize = 64 << 10;

/// The variables of other launchers (Slurm, Open MPI, PMI, Flux) that are the same for all ranks of a job on one node.
pub(crate) fn shared_vars(ranks: u32, place: &StarterPlacement) -> Vec<NumericVar> {
    let of_all = WORLD_SIZE_VARS.into_iter().map(|name| (name, ranks));
    let of_node = LOCAL_SIZE_VARS.into_iter().map(|name| (name, place.ranks_max));
    of_all.chain(of_node).chain([(NODE_ID_VAR, place.node)]).collect()
}

/// The variables of other launchers (Slurm, Open MPI, PMI, Flux) that are specific to one rank.
pub(crate) fn per_rank_vars(rank: u32, local: u32, cores: u32, nodes: u32) -> Vec<NumericVar> {
    let ranks = RANK_VARS.into_iter().map(|name| (name, rank));
    let local_ranks = LOCAL_RANK_VARS.into_iter().map(|name| (name, local));
    // Nodes may join while the job runs.
    let nodes = NODE_COUNT_VARS.into_iter().map(|name| (name, nodes));
    ranks.chain(local_ranks).chain(nodes).chain([(CPUS_PER_TASK_VAR, cores.max(1))]).collect()
}

/// Variables with the rank count of each node in Slurm's notation, such as `2(x3),1`.
pub(crate) fn tasks_per_node_vars(counts: impl IntoIterator<Item = u32>) -> Vec<String> {
    let list = dc_model::slurm::format_per_node_counts(counts);
    TASKS_PER_NODE_VARS.iter().map(|name| format!("{name}={list}")).collect()
}

/// The node and rank count variables of other launchers, with exact values for a rank of an MPI job, whose nodes are
/// all known. `nodes` holds the node of each rank.
pub(crate) fn gang_vars(node: u32, local: u32, nodes: &[u32]) -> Vec<String> {
    let mut counts = vec![0; nodes.iter().copied().max().unwrap_or(0) as usize + 1];
    nodes.iter().for_each(|node| counts[*node as usize] += 1);
    let here = counts.get(node as usize).copied().unwrap_or(0);
    let of_node = LOCAL_SIZE_VARS.into_iter().map(|name| (name, here)).chain([(NODE_ID_VAR, node)]);
    let numbers = NODE_COUNT_VARS.into_iter().map(|name| (name, counts.len() as u32));
    let numbers = numbers.chain(of_node).chain(LOCAL_RANK_VARS.into_iter().map(|name| (name, local)));
    numbers
        .map(|(name, value)| format!("{name}={value}"))
        .chain(tasks_per_node_vars(counts.iter().copied()))
        .collect()
}

/// Slurm's variables about the binding of a step's tasks on one node. The CPUs of an unbound task are empty.
pub(crate) fn cpu_binding_vars<'a>(cpus_by_task: impl Iterator<Item = &'a CpuSet>) -> Vec<String> {
    let masks: Vec<_> = cpus_by_task.filter(|cpus| !cpus.is_empty()).map(CpuSet::to_mask).collect();
    let list = masks.join(",").to_uppercase().replace('X', "x");
    let kind = if masks.is_empty() { "none" } else { "mask_cpu:" };
    let list = if list.len() <= CPU_MASK_LIST_BYTES_MAX { Some(("LIST", &list[..])) } else { None };
    let vars = [("VERBOSE", "quiet"), ("TYPE", kind)].into_iter().chain(list);
    vars.map(|(name, value)| format!("SLURM_CPU_BIND_{name}={value}")).collect()
}

/// Whether the variable holds the total or the node-local rank count.
pub(crate) fn is_rank_count_var(name: &str) -> bool {
    WORLD_SIZE_VARS.contains(&name) || LOCAL_SIZE_VARS.contains(&name)
}

/// Whether the variable is one of the compatibility variables, which override the user's values.
pub(crate) fn is_compat_var(name: &[u8]) -> bool {
    let lists: [&[&str]; 7] = [
        &WORLD_SIZE_VARS,
        &LOCAL_SIZE_VARS,
        &TASKS_PER_NODE_VARS,
        &NODE_COUNT_VARS,
        &RANK_VARS,
        &LOCAL_RANK_VARS,
        &[NODE_ID_VAR, CPUS_PER_TASK_VAR],
    ];
    lists.into_iter().flatten().any(|own| own.as_bytes() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_per_node_uses_slurm_notation() {
        let list = |counts: &[u32]| tasks_per_node_vars(counts.iter().copied()).pop().unwrap();
        assert_eq!(list(&[4]), "SLURM_TASKS_PER_NODE=4");
        assert_eq!(list(&[2, 2, 2, 1]), "SLURM_TASKS_PER_NODE=2(x3),1");
        assert_eq!(list(&[1, 2, 1]), "SLURM_TASKS_PER_NODE=1,2,1");
        let of_gang = gang_vars(1, 0, &[0, 0, 1, 2, 2]);
        for requested in
            ["SLURM_TASKS_PER_NODE=2,1,2", "SLURM_NODEID=1", "SLURM_NNODES=3", "MPI_LOCALNRANKS=1"]
        {
            assert!(of_gang.iter().any(|var| var == requested), "{requested}: {of_gang:?}");
        }
    }
}
