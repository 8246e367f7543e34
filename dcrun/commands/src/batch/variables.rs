//! The Slurm variables that follow from a script's request. The scheduler adds those that depend on the allocated
//! nodes.

use super::options::BatchOptions;
use dc_client::environment::{is_script_job_variable, strip_outer_rank_variables};
use nix::unistd::{getgid, gethostname, getuid};
use std::ffi::OsString;

/// Variables that srun sets in a step, but that a user may also set as defaults for srun.
const SRUN_DEFAULT_VARIABLES: [&str; 3] = ["SLURM_CPU_BIND", "SLURM_DISTRIBUTION", "SLURM_MPI_TYPE"];

/// Returns `vars` without those that describe the submitting job, step or rank.
pub(crate) fn inherited_variables(vars: &[(OsString, OsString)]) -> Vec<(OsString, OsString)> {
    let mut inherited = strip_outer_rank_variables(vars.iter().cloned()).vars;
    inherited.retain(|(name, _)| !is_script_job_variable(name));
    if vars.iter().all(|(name, _)| name != "SLURM_STEP_ID") {
        inherited.extend(
            vars.iter().filter(|(name, _)| SRUN_DEFAULT_VARIABLES.iter().any(|it| name == it)).cloned(),
        );
    }
    inherited
}

pub(crate) fn slurm_request_variables(options: &BatchOptions, name: &str) -> Vec<(&'static str, String)> {
    let host = gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let mut variables = vec![
        ("SLURM_JOB_NAME", name.to_owned()),
        ("SLURM_JOB_USER", dc_client::user_name(getuid())),
        ("SLURM_JOB_UID", getuid().to_string()),
        ("SLURM_JOB_GID", getgid().to_string()),
        ("SLURM_SUBMIT_HOST", host),
        ("SLURM_NODE_ALIASES", "(null)".to_owned()),
        ("SLURM_TOPOLOGY_ADDR_PATTERN", "node".to_owned()),
    ];
    variables.extend(
        ["SLURM_PROCID", "SLURM_LOCALID", "SLURM_NODEID", "SLURM_GTIDS", "SLURM_PRIO_PROCESS"]
            .map(|it| (it, "0".to_owned())),
    );
    let megabytes = |given: &Option<String>| {
        Some((dc_model::syntax::size::parse(given.as_ref()?).ok()? >> 20).to_string())
    };
    let given = [
        ("SLURM_NTASKS_PER_NODE", options.ntasks_per_node.clone()),
        ("SLURM_CPUS_PER_TASK", options.cpus_per_task.clone()),
        ("SLURM_MEM_PER_NODE", megabytes(&options.mem).filter(|it| it != "0")),
        ("SLURM_MEM_PER_CPU", megabytes(&options.mem_per_cpu)),
        ("SLURM_GPUS", options.gpus.clone()),
        ("SLURM_GPUS_PER_NODE", options.gpus_per_node.clone()),
        ("SLURM_GPUS_PER_TASK", options.gpus_per_task.clone()),
        ("SLURM_JOB_DEPENDENCY", options.dependency.clone()),
        ("SLURM_JOB_LICENSES", options.policy.licenses.clone()),
        (dc_model::slurm::JOB_GRES_VARIABLE, options.gres.clone()),
        ("SLURM_OOM_KILL_STEP", options.slurm_only.oom_kill_step.map(|kills| u8::from(kills).to_string())),
        ("SLURM_TRES_PER_TASK", options.slurm_only.tres_per_task.clone()),
    ];
    variables.extend(given.into_iter().filter_map(|(name, value)| Some((name, value?))));
    variables
}
