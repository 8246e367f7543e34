//! The job that a step runs in, as its environment variables describe it. A script may have changed them.

use dc_model::cluster::NodeRow;
use dc_model::slurm;
use dc_model::syntax::hostlist;
use dcrun_run::process_env::ProcessEnv;
use std::collections::BTreeMap;

const NODES_MAX: usize = 1 << 16;
/// The environment variables that list the enclosing job's nodes and the cores on each.
pub(crate) const JOB_NODE_VARIABLES: [&str; 2] = ["DC_JOB_NODELIST", "SLURM_JOB_CPUS_PER_NODE"];

/// What a job has of one of its nodes.
#[derive(Clone, Default, Debug)]
pub(crate) struct JobNode {
    pub name: String,
    pub cpus: u32,
    /// The job's own tasks there; 0 if unknown.
    pub tasks: u32,
    pub gpus: Option<u32>,
    /// The most memory that the job has there, if it depends on the node.
    pub mem_bytes: Option<u64>,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct EnclosingJob {
    pub nodes: Vec<JobNode>,
    /// The CPUs of the job that make a core; 0 is 1.
    pub cpus_per_core: u32,
    pub node_count: Option<u32>,
    pub tasks: Option<u32>,
    pub tasks_per_node: Option<u32>,
    pub cpus_per_task: Option<u32>,
    pub cpus_per_gpu: Option<u32>,
    pub gpus_per_task: Option<String>,
    pub gres: Option<String>,
    pub gpus: Option<String>,
    pub gpus_per_node: Option<String>,
    pub gpus_on_node: Option<u32>,
    pub mem_bytes: Option<u64>,
}

impl EnclosingJob {
    /// The job's nodes and their CPUs, as `srun --verbose` prints them.
    pub(crate) fn describe_nodes(&self) -> String {
        let names = hostlist::compress(self.nodes.iter().map(|node| &node.name));
        let cpus = slurm::format_per_node_counts(self.nodes.iter().map(|node| node.cpus));
        format!("nodes({}):`{names}', cpu counts: {cpus}", self.nodes.len())
    }

    /// Reads the enclosing job's nodes, cores and task counts from the environment. The error is a one-line message.
    pub(crate) fn from_env(process_env: &ProcessEnv, rows: &[NodeRow]) -> Result<Self, String> {
        let text = |name: &str| process_env.var(name).and_then(|it| it.to_str());
        let number = |name: &str| text(name)?.parse::<u32>().ok().filter(|number| *number > 0);
        let [names, cpus] = JOB_NODE_VARIABLES.map(text);
        let names = names.and_then(|list| hostlist::parse(list, NODES_MAX).ok());
        let counts = |list: Option<&str>| slurm::parse_per_node_counts(list?, NODES_MAX);
        let (names, cpus) = names
            .zip(counts(cpus))
            .ok_or("DC_JOB_NODELIST or SLURM_JOB_CPUS_PER_NODE is unset or invalid")?;
        let [tasks, gpus] = ["SLURM_TASKS_PER_NODE", slurm::GPUS_BY_NODE_VARIABLE]
            .map(|name| counts(text(name)).filter(|all| all.len() == names.len()).unwrap_or_default());
        let bytes_per_cpu = number("SLURM_MEM_PER_CPU").map(|megabytes| u64::from(megabytes) << 20);
        let node = |(at, (name, cpus)): (usize, (String, u32))| JobNode {
            name,
            cpus,
            tasks: tasks.get(at).copied().unwrap_or(0),
            gpus: gpus.get(at).copied(),
            mem_bytes: bytes_per_cpu.map(|each| each.saturating_mul(cpus.into())),
        };
        let mut nodes: Vec<_> = names.into_iter().zip(cpus).enumerate().map(node).collect();
        let held: std::collections::BTreeSet<_> = rows.iter().map(|row| &row.name).collect();
        if text(slurm::NO_KILL_VARIABLE).is_some() && nodes.iter().any(|it| held.contains(&it.name)) {
            // As in Slurm, a job with `--no-kill` shrinks by the nodes that it loses.
            nodes.retain(|it| held.contains(&it.name));
        }
        let mem_bytes = number("SLURM_MEM_PER_NODE").map(|megabytes| u64::from(megabytes) << 20);
        if mem_bytes.is_none() && bytes_per_cpu.is_none() {
            add_memory_of_nodes(&mut nodes, rows);
        }
        let counts_cores = number("SLURM_THREADS_PER_CORE") == Some(1)
            || number("SLURM_NTASKS_PER_CORE") == Some(1) && number("SLURM_CPUS_PER_TASK") <= Some(1);
        let names: std::collections::BTreeSet<_> = nodes.iter().map(|it| &it.name).collect();
        let own = rows.iter().filter(|row| !counts_cores && names.contains(&row.name));
        Ok(Self {
            cpus_per_core: own.map(NodeRow::cpus_per_core).min().unwrap_or(1),
            nodes,
            node_count: number("SLURM_JOB_NUM_NODES"),
            tasks: number("SLURM_NTASKS").or(number("SLURM_NPROCS")),
            tasks_per_node: number("SLURM_NTASKS_PER_NODE"),
            cpus_per_task: number("SLURM_CPUS_PER_TASK"),
            cpus_per_gpu: number("SLURM_CPUS_PER_GPU"),
            gpus_per_task: text("SLURM_GPUS_PER_TASK").map(str::to_owned),
            gres: text(slurm::JOB_GRES_VARIABLE).map(str::to_owned),
            gpus: text("SLURM_GPUS").map(str::to_owned),
            gpus_per_node: text("SLURM_GPUS_PER_NODE").map(str::to_owned),
            gpus_on_node: number("SLURM_GPUS_ON_NODE"),
            mem_bytes,
        })
    }
}

/// Notes the memory of each node, which is the most that a job without a limit of its own can have.
fn add_memory_of_nodes(nodes: &mut [JobNode], rows: &[NodeRow]) {
    let mut bytes_by_name = BTreeMap::new();
    for row in rows {
        if row.memory_bytes > 0 {
            bytes_by_name.insert(&row.name, row.memory_bytes);
        }
    }
    for node in nodes {
        node.mem_bytes = bytes_by_name.get(&node.name).copied();
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::{cli, job};
    use super::super::plan::{MEMORY_UNAVAILABLE_MESSAGE, SrunStepPlan};
    use super::*;

    #[test]
    fn a_step_avoids_nodes_that_lack_its_memory() {
        let row = |name: &str, gib: u64| NodeRow {
            name: name.to_owned(),
            memory_bytes: gib << 30,
            ..NodeRow::default()
        };
        let mut job = job();
        add_memory_of_nodes(&mut job.nodes, &[row("a", 2), row("b", 16), row("c", 2)]);
        for option in ["--mem=3G", "--mem-per-cpu=3G"] {
            let plan = SrunStepPlan::new(&cli(&format!("-N1 -n1 {option}")), &job).unwrap();
            assert_eq!(plan.nodes.only, ["b"], "{option}");
        }
        let refusal = SrunStepPlan::new(&cli("-N1 -n1 --mem=17G"), &job).err();
        assert_eq!(refusal.as_deref(), Some(MEMORY_UNAVAILABLE_MESSAGE));
    }
}
