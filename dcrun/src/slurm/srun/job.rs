//! The job that a step runs in, as its environment variables describe it. A script may have changed them.

use crate::run::prepare::ProcessEnv;
use dc_model::cluster::NodeRow;
use dc_model::slurm;
use dc_model::syntax::hostlist;

const NODES_MAX: usize = 1 << 16;
/// The environment variables that list the enclosing job's nodes and the cores on each.
pub const JOB_NODE_VARIABLES: [&str; 2] = ["DC_JOB_NODELIST", "SLURM_JOB_CPUS_PER_NODE"];

#[derive(Clone, Default, Debug)]
pub struct EnclosingJob {
    /// The job's nodes, each with the number of cores that the job holds there.
    pub nodes: Vec<(String, u32)>,
    /// The total number of cores that the job requested.
    pub cores: u64,
    pub node_count: Option<u32>,
    pub tasks: Option<u32>,
    pub tasks_per_node: Option<u32>,
    pub cpus_per_task: Option<u32>,
    pub gpus_per_task: Option<String>,
    pub gpus_on_node: Option<u32>,
    pub mem_bytes: Option<u64>,
}

impl EnclosingJob {
    /// Reads the enclosing job's nodes, cores and task counts from the environment. The error is a one-line message.
    pub fn from_env(process_env: &ProcessEnv, rows: &[NodeRow]) -> Result<Self, String> {
        let text = |name: &str| process_env.var(name).and_then(|it| it.to_str());
        let number = |name: &str| text(name)?.parse::<u32>().ok().filter(|number| *number > 0);
        let [names, cpus] = JOB_NODE_VARIABLES.map(text);
        let names = names.and_then(|list| hostlist::parse(list, NODES_MAX).ok());
        let cpus = cpus.and_then(|list| slurm::parse_per_node_counts(list, NODES_MAX));
        let (mut names, mut cpus) =
            names.zip(cpus).ok_or("DC_JOB_NODELIST or SLURM_JOB_CPUS_PER_NODE is unset or invalid")?;
        // A job holds whole nodes, or equally many cores on each.
        let most = cpus.iter().copied().max().unwrap_or(1);
        let sizes: std::collections::BTreeMap<_, _> = rows.iter().map(|row| (&row.name, row.cores)).collect();
        if text(slurm::NO_KILL_VARIABLE).is_some() && names.iter().any(|name| sizes.contains_key(name)) {
            // As in Slurm, a job with `--no-kill` shrinks by the nodes that it loses.
            (names, cpus) = names.into_iter().zip(cpus).filter(|(name, _)| sizes.contains_key(name)).unzip();
        }
        // A node that has not registered since the scheduler's restart is listed without cores.
        let held = |name: &String| {
            sizes.get(name).filter(|cores| **cores > 0).map_or(most, |cores| most.min(*cores))
        };
        Ok(Self {
            nodes: names.iter().map(|name| (name.clone(), held(name))).collect(),
            cores: cpus.iter().copied().map(u64::from).sum(),
            node_count: number("SLURM_JOB_NUM_NODES"),
            tasks: number("SLURM_NTASKS").or(number("SLURM_NPROCS")),
            tasks_per_node: number("SLURM_NTASKS_PER_NODE"),
            cpus_per_task: number("SLURM_CPUS_PER_TASK"),
            gpus_per_task: text("SLURM_GPUS_PER_TASK").map(str::to_owned),
            gpus_on_node: number("SLURM_GPUS_ON_NODE"),
            mem_bytes: number("SLURM_MEM_PER_NODE").map(|megabytes| u64::from(megabytes) << 20),
        })
    }
}
