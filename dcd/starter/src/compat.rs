//! The rank variables of other launchers (Slurm, Open MPI, PMI, Flux), for kernels that know nothing of dc. Variables
//! with which an MPI library connects to a launcher are left out, so that it does not look for one.

use super::env::Var;
use dc_model::wire::Place;

const OF_ALL: [&str; 6] = [
    "FLUX_JOB_SIZE",
    "OMPI_COMM_WORLD_SIZE",
    "PMI_SIZE",
    "SLURM_NPROCS",
    "SLURM_NTASKS",
    "SLURM_STEP_NUM_TASKS",
];
/// Variables with the number of ranks on this node.
const OF_NODE: [&str; 2] = ["MPI_LOCALNRANKS", "OMPI_COMM_WORLD_LOCAL_SIZE"];
/// Variables with the number of ranks on each node.
const OF_NODES: [&str; 2] = ["SLURM_STEP_TASKS_PER_NODE", "SLURM_TASKS_PER_NODE"];
const NODE: &str = "SLURM_NODEID";
const NODES: [&str; 3] = ["FLUX_JOB_NNODES", "SLURM_NNODES", "SLURM_STEP_NUM_NODES"];
const RANK: [&str; 4] = ["FLUX_TASK_RANK", "OMPI_COMM_WORLD_RANK", "PMI_RANK", "SLURM_PROCID"];
/// Variables with the node-local rank number.
const LOCAL: [&str; 5] = [
    "FLUX_TASK_LOCAL_ID",
    "MPI_LOCALRANKID",
    "OMPI_COMM_WORLD_LOCAL_RANK",
    "OMPI_COMM_WORLD_NODE_RANK",
    "SLURM_LOCALID",
];
const CORES: &str = "SLURM_CPUS_PER_TASK";

/// The variables that are the same for all ranks of a job on one node.
pub(super) fn shared(ranks: u32, place: &Place) -> Vec<Var> {
    let of_all = OF_ALL.into_iter().map(|name| (name, ranks));
    let of_node = OF_NODE.into_iter().map(|name| (name, place.ranks_max));
    of_all.chain(of_node).chain([(NODE, place.node)]).collect()
}

/// The variables of one rank.
pub(super) fn own(rank: u32, local: u32, cores: u32, nodes: u32) -> Vec<Var> {
    let ranks = RANK.into_iter().map(|name| (name, rank));
    let local_ranks = LOCAL.into_iter().map(|name| (name, local));
    // Nodes may join while the job runs.
    let nodes = NODES.into_iter().map(|name| (name, nodes));
    ranks.chain(local_ranks).chain(nodes).chain([(CORES, cores.max(1))]).collect()
}

/// Variables with the rank count of each node in Slurm's notation, such as `2(x3),1`.
pub(super) fn of_nodes(counts: impl IntoIterator<Item = u32>) -> Vec<String> {
    let list = dc_model::slurm::counts(counts);
    OF_NODES.iter().map(|name| format!("{name}={list}")).collect()
}

/// Overrides for a rank of an MPI job, whose nodes are all known. `nodes` holds the node of each rank.
pub(super) fn of_gang(node: u32, local: u32, nodes: &[u32]) -> Vec<String> {
    let mut counts = vec![0; nodes.iter().max().map_or(1, |last| *last as usize + 1)];
    nodes.iter().for_each(|node| counts[*node as usize] += 1);
    let here = counts.get(node as usize).copied().unwrap_or(0);
    let of_node = OF_NODE.into_iter().map(|name| (name, here)).chain([(NODE, node)]);
    let numbers = NODES.into_iter().map(|name| (name, counts.len() as u32));
    let numbers = numbers.chain(of_node).chain(LOCAL.into_iter().map(|name| (name, local)));
    numbers.map(|(name, value)| format!("{name}={value}")).chain(of_nodes(counts.iter().copied())).collect()
}

/// Whether the variable holds the total or the node-local rank count.
pub(super) fn is_count(name: &str) -> bool {
    OF_ALL.contains(&name) || OF_NODE.contains(&name)
}

/// Whether the variable is one of the compatibility variables, which override the user's values.
pub(super) fn is_any(name: &[u8]) -> bool {
    let lists: [&[&str]; 7] = [&OF_ALL, &OF_NODE, &OF_NODES, &NODES, &RANK, &LOCAL, &[NODE, CORES]];
    lists.into_iter().flatten().any(|own| own.as_bytes() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_has_its_number_of_ranks() {
        let list = |counts: &[u32]| of_nodes(counts.iter().copied()).pop().unwrap();
        assert_eq!(list(&[4]), "SLURM_TASKS_PER_NODE=4");
        assert_eq!(list(&[2, 2, 2, 1]), "SLURM_TASKS_PER_NODE=2(x3),1");
        assert_eq!(list(&[1, 2, 1]), "SLURM_TASKS_PER_NODE=1,2,1");
        let of_gang = of_gang(1, 0, &[0, 0, 1, 2, 2]);
        for wanted in ["SLURM_TASKS_PER_NODE=2,1,2", "SLURM_NODEID=1", "SLURM_NNODES=3", "MPI_LOCALNRANKS=1"]
        {
            assert!(of_gang.iter().any(|var| var == wanted), "{wanted}: {of_gang:?}");
        }
    }
}
