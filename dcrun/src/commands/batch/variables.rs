//! The Slurm variables that follow from a script's request. The scheduler adds those that depend on the allocated
//! nodes.

use super::layout::BatchLayout;
use super::options::BatchOptions;
use dc_client::environment::{is_script_job_variable, strip_outer_rank_variables};
use dc_model::slurm::{format_per_node_counts, spread_tasks};
use nix::unistd::{getgid, gethostname, getuid};
use std::ffi::OsString;

/// Variables that srun sets in a step, but that a user may also set as defaults for srun.
const SRUN_DEFAULT_VARIABLES: [&str; 3] = ["SLURM_CPU_BIND", "SLURM_DISTRIBUTION", "SLURM_MPI_TYPE"];

/// Returns `vars` without those that describe the submitting job, step or rank.
pub fn inherited_variables(vars: &[(OsString, OsString)]) -> Vec<(OsString, OsString)> {
    let mut inherited = strip_outer_rank_variables(vars.iter().cloned()).vars;
    inherited.retain(|(name, _)| !is_script_job_variable(name));
    if vars.iter().all(|(name, _)| name != "SLURM_STEP_ID") {
        inherited.extend(
            vars.iter().filter(|(name, _)| SRUN_DEFAULT_VARIABLES.iter().any(|it| name == it)).cloned(),
        );
    }
    inherited
}

pub fn slurm_request_variables(
    options: &BatchOptions,
    layout: &BatchLayout,
    name: &str,
) -> Vec<(&'static str, String)> {
    let nodes = layout.allocation.nodes.nodes_min;
    let tasks = || spread_tasks(layout.tasks, nodes).into_iter().map(|tasks| tasks.max(1));
    let host = gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let mut variables = vec![
        ("SLURM_JOB_NAME", name.to_owned()),
        ("SLURM_JOB_USER", dc_client::user_name(getuid())),
        ("SLURM_JOB_UID", getuid().to_string()),
        ("SLURM_JOB_GID", getgid().to_string()),
        ("SLURM_SUBMIT_HOST", host),
        ("SLURM_JOB_NUM_NODES", nodes.to_string()),
        ("SLURM_NNODES", nodes.to_string()),
    ];
    variables.extend(
        ["SLURM_PROCID", "SLURM_LOCALID", "SLURM_NODEID", "SLURM_GTIDS"].map(|it| (it, "0".to_owned())),
    );
    let has_tasks = options.ntasks.is_some() || options.ntasks_per_node.is_some();
    // A dcbatch script may rely on SLURM_NTASKS without having asked for tasks.
    if has_tasks || !options.is_slurm {
        variables.extend(["SLURM_NTASKS", "SLURM_NPROCS"].map(|it| (it, layout.tasks.to_string())));
    }
    let is_whole = layout.allocation.cores == 0;
    if has_tasks || !is_whole {
        variables.push(("SLURM_TASKS_PER_NODE", format_per_node_counts(tasks())));
    }
    if !is_whole {
        let each: u32 = options.cpus_per_task.as_ref().and_then(|it| it.parse().ok()).unwrap_or(1);
        let cpus = || tasks().map(|tasks| tasks.saturating_mul(each));
        variables.push(("SLURM_CPUS_ON_NODE", format_per_node_counts(cpus().take(1))));
        variables.push(("SLURM_JOB_CPUS_PER_NODE", format_per_node_counts(cpus())));
    }
    let megabytes = |given: &Option<String>| {
        Some((dc_model::syntax::size::parse(given.as_ref()?).ok()? >> 20).to_string())
    };
    let given = [
        ("SLURM_NTASKS_PER_NODE", options.ntasks_per_node.clone()),
        ("SLURM_CPUS_PER_TASK", options.cpus_per_task.clone()),
        ("SLURM_MEM_PER_NODE", megabytes(&options.mem)),
        ("SLURM_MEM_PER_CPU", megabytes(&options.mem_per_cpu)),
        ("SLURM_GPUS", options.gpus.clone()),
        ("SLURM_GPUS_PER_NODE", options.gpus_per_node.clone()),
        ("SLURM_GPUS_PER_TASK", options.gpus_per_task.clone()),
    ];
    variables.extend(given.into_iter().filter_map(|(name, value)| Some((name, value?))));
    variables
}
