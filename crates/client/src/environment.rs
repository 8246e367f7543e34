//! The environment that all ranks share: dcrun's own, without the variables that describe the ranks of an outer job.
//! This file has the only list of those variables.

use dc_model::job::OPENMP_VARIABLES;
use dc_model::slurm::DC_JOB_ID_VARIABLE;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// Variables that describe a rank of an outer job or its bootstrap; `*` marks a prefix. An inner MPI that found them
/// would take itself for that rank.
const OUTER_RANK_VARIABLES: &[&str] = &[
    // Slurm: the task and the step, but not the job.
    "SLURM_PROCID",
    "SLURM_LOCALID",
    "SLURM_NODEID",
    "SLURM_GTIDS",
    "SLURM_TASK_PID",
    "SLURM_NTASKS",
    "SLURM_NPROCS",
    "SLURM_STEP_*",
    "SLURM_STEPID",
    "SLURM_STEPMGR",
    "SLURM_SRUN_COMM_HOST",
    "SLURM_SRUN_COMM_PORT",
    "SLURM_LAUNCH_NODE_IPADDR",
    "SLURM_CPU_BIND*",
    "SLURM_MEM_BIND*",
    "SLURM_DISTRIBUTION",
    "SLURM_LABELIO",
    "SLURM_MPI_TYPE",
    "SLURM_PMI*",
    // PMI-1, PMI-2, PMIx.
    "PMI_*",
    "PMI2_*",
    "PMIX_*",
    // Open MPI.
    "OMPI_COMM_*",
    "OMPI_UNIVERSE_SIZE",
    "OMPI_APP_CTX_NUM_PROCS",
    "OMPI_NUM_APP_CTX",
    "OMPI_FIRST_RANKS",
    "OMPI_ARGV",
    "OMPI_COMMAND",
    "OMPI_FILE_LOCATION",
    // MPICH, Intel MPI, MVAPICH.
    "MPI_LOCALRANKID",
    "MPI_LOCALNRANKS",
    "HYDI_CONTROL_FD",
    "HYDRA_CONTROL_FD",
    "I_MPI_HYDRA_*",
    "MV2_COMM_WORLD_*",
    "JSM_NAMESPACE_*",
    "PRTE_LAUNCHED",
    // Flux, PALS, ALPS.
    "FLUX_TASK_*",
    "FLUX_JOB_SIZE",
    "FLUX_PMI_*",
    "PALS_*",
    "ALPS_APP_*",
    // An outer dcrun.
    "DC_COMPAT_ENV",
    "DC_MPI_HINT",
    "DC_PROTECTS_FILES",
    "DC_RESTART_FILES",
    "DC_WDIR",
    "DC_CONTAINER_OPTIONS",
    "DC_CONTAINER_MOUNTS",
    "DC_CONTAINER_GPUS",
    "DC_CONTAINER_NAME",
    "DC_CONTAINER_ROOT",
    "DC_CONTAINER_WRITABLE",
    "DC_ITEMS_SOCKET",
    "DC_SCRIPT_CODE",
    "DC_TORCH_RESTARTS",
    "DC_OUTPUT_IS_DATA",
    "DC_OUTPUT_IS_TERMINAL",
    "DC_OUTPUT_IS_RESULT",
    "DC_ROW_NAME",
    "DC_RERUN",
    "DC_MERGE_DIRECTORIES",
    "DC_SAVE_SIGNAL",
    "DC_OPEN_MODE",
    "DC_ONE_THREAD",
    "DC_PIDS",
    "DC_MPI_TIME",
    "DC_REBALANCE",
    "DC_START_FROM",
    "DC_SAVE_STATE",
    "DC_STATE_AWAITS_MERGE",
    "DC_STATE_ID",
    "DC_ARRAYS_DIR",
    "DC_HAS_TILES",
    "DC_SAVED_SETS",
    "DC_ITEMS",
    "DC_X11_NODE",
    "DC_ALLOCATION",
    "DC_VOUCH",
    "DC_RESUMED_JOB",
    "DC_JOB_ID",
    "DC_JOB_NAME",
    "DC_JOB_UUID",
    "DC_RANK",
    "DC_NTASKS",
    "DC_PARAM_*",
    "DC_LOCALID",
    "DC_LOCAL_NTASKS",
    "DC_NODEID",
    "DC_NODELIST",
    "DC_NNODES",
    "DC_SUBTASK",
    "DC_SUBTASKS",
    "DC_SUBTASKS_TOTAL",
    "DC_SUBTASK_FILE",
    "DC_SUBTASK_TIME",
    "DC_CELLS",
    "DC_BLOCK",
    "DC_DOMAIN",
    "DC_DOMAIN_KIND",
    "DC_DOMAIN_SELECTION",
    "DC_GRID",
    "DC_HALO",
    "DC_HALO_BLOCK",
    "DC_ATTEMPT",
    "DC_RESTART_FROM",
    "DC_RESTART_FROM_OLDER",
    "DC_CPUS",
    "DC_MEM",
    "DC_GRES_*",
    "DC_SPOOL",
    "DC_NODE_SPOOL",
    "DC_BCAST_DIR",
    "DC_BCAST_FILES",
    "DC_GANG",
    "DC_PROGRESS",
    "DC_OOM_KILLS",
    "DC_NOTIFY_JOB",
    "DC_NOTIFY_NAME",
    "DC_NOTIFY_STATE",
    "DC_NOTIFY_STATUS",
    "DC_MAP_FILE",
    "DC_MAP_SCRIPT",
    "DC_MAP_READER",
    "DC_MAP_SORT",
    "DC_MAP_REDUCERS",
    "DC_MAP_REDUCER",
    "DC_MAP_PARTITIONER",
    "DC_MAP_OUTPUT",
    "DC_MAP_WORKERS",
    "DC_MAP_SENT",
    "DC_MERGE",
    "DC_MERGE_LIST",
    "DC_MERGE_DIR",
    "DC_MERGE_RESULTS",
    "DC_MERGE_BYTES",
];

/// Environment variables that an MPI launcher sets for its ranks but that a user may also set. Each list is removed
/// only if the variable paired with it shows that this process is a rank of that launcher. An Open MPI that finds them
/// looks for a foreign daemon and fails.
const LAUNCHER_RANK_SETTINGS: &[(&str, &[&str])] = &[
    (
        "OMPI_COMM_WORLD_RANK",
        &[
            "OMPI_MCA_ess",
            "OMPI_MCA_ess_base_*",
            "OMPI_MCA_initial_wdir",
            "OMPI_MCA_orte_app_num",
            "OMPI_MCA_orte_bound_at_launch",
            "OMPI_MCA_orte_ess_*",
            "OMPI_MCA_orte_hnp_uri",
            "OMPI_MCA_orte_jobfam_session_dir",
            "OMPI_MCA_orte_launch",
            "OMPI_MCA_orte_local_daemon_uri",
            "OMPI_MCA_orte_num_nodes",
            "OMPI_MCA_orte_precondition_transports",
            "OMPI_MCA_orte_top_session_dir",
            "OMPI_MCA_pmix",
            "OMPI_MCA_shmem_RUNTIME_QUERY_hint",
        ],
    ),
    ("HYDI_CONTROL_FD", &["MPIR_CVAR_CH3_INTERFACE_HOSTNAME"]),
    ("FLUX_TASK_RANK", &["OMPI_MCA_pmix", "OMPI_MCA_schizo"]),
];

/// Variables that describe a script's job. Its steps and the ranks of its dcruns inherit them; a script that it submits
/// does not. As in Slurm, that script does inherit `SLURM_ARRAY_*`.
const SCRIPT_JOB_VARIABLES: &[&str] = &[
    "DC_ARRAY_*",
    "DC_JOB_NODELIST",
    dc_model::node::tmpdir::JOB_TMPDIR_VARIABLE,
    dc_model::slurm::NO_KILL_VARIABLE,
    dc_model::slurm::GPUS_BY_NODE_VARIABLE,
    DC_JOB_ID_VARIABLE,
    "SLURMD_NODENAME",
    "SLURM_CLUSTER_NAME",
    "SLURM_CPUS_*",
    "SLURM_GPUS*",
    "SLURM_HET_*",
    "SLURM_JOBID",
    "SLURM_JOB_*",
    "SLURM_MEM_PER_*",
    "SLURM_NNODES",
    "SLURM_NODELIST",
    "SLURM_NODE_ALIASES",
    "SLURM_NTASKS_PER_*",
    "SLURM_PTY_*",
    "SLURM_RESTART_COUNT",
    "SLURM_SHARDS_ON_NODE",
    "SLURM_SUBMIT_*",
    "SLURM_TASKS_PER_NODE",
    "SLURM_TOPOLOGY_*",
    "SLURM_TRES_*",
];

/// Variables that are kept although they match [`OUTER_RANK_VARIABLES`], because they are a user's own settings.
const PRESERVED_USER_SETTINGS: &[&str] = &["PMIX_MCA_*"];

/// The environment for the ranks of a new job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InheritedEnvironment {
    /// The variables, in their original order.
    pub vars: Vec<(OsString, OsString)>,
    /// An OpenMP variable that the user has set. If there is one, dc sets none.
    pub user_openmp_variable: Option<&'static str>,
    /// The names of the removed variables.
    pub removed_names: Vec<String>,
}

/// Removes the variables that describe the rank of an outer job.
#[must_use]
pub fn strip_outer_rank_variables(
    vars: impl IntoIterator<Item = (OsString, OsString)>,
) -> InheritedEnvironment {
    let mut vars: Vec<_> = vars.into_iter().collect();
    let has = |name: &str, vars: &[(OsString, OsString)]| vars.iter().any(|(n, _)| n == name);
    let is_in_script =
        has(DC_JOB_ID_VARIABLE, &vars) && has("SLURM_PROCID", &vars) && !has("DC_COMPAT_ENV", &vars);
    let is_in_rank = has("DC_RANK", &vars) && has("DC_CPUS", &vars) && !is_in_script;
    // If all three OpenMP variables are set, they come from an outer dcrun.
    if is_in_rank && OPENMP_VARIABLES.iter().all(|name| has(name, &vars)) {
        vars.retain(|(name, _)| !OPENMP_VARIABLES.iter().any(|own| name == own));
    }
    let of_launchers: Vec<&[&str]> =
        LAUNCHER_RANK_SETTINGS.iter().filter(|(rank, _)| has(rank, &vars)).map(|(_, names)| *names).collect();
    let mut removed_names = Vec::new();
    vars.retain(|(name, _)| {
        let stays = (!matches_any(name, OUTER_RANK_VARIABLES) || matches_any(name, PRESERVED_USER_SETTINGS))
            && !of_launchers.iter().any(|names| matches_any(name, names));
        if !stays {
            removed_names.push(dc_sys::files::escaped(&name).to_string());
        }
        stays
    });
    let user_openmp_variable = OPENMP_VARIABLES.into_iter().find(|name| has(name, &vars));
    InheritedEnvironment { vars, user_openmp_variable, removed_names }
}

#[must_use]
pub fn is_script_job_variable(name: &OsStr) -> bool {
    matches_any(name, SCRIPT_JOB_VARIABLES)
}

fn matches_any(name: &OsStr, table: &[&str]) -> bool {
    let name = name.as_bytes();
    // Fast path: most names start with a letter that no table entry starts with.
    if !matches!(name.first(), Some(b'A' | b'D' | b'F' | b'H' | b'I' | b'J' | b'M' | b'O' | b'P' | b'S')) {
        return false;
    }
    table.iter().any(|entry| match entry.as_bytes() {
        [prefix @ .., b'*'] => name.starts_with(prefix),
        whole => name == whole,
    })
}

#[cfg(test)]
#[path = "environment_tests.rs"]
mod tests;
