//! The environment of hooks, which is the same whether or not they run as root.

use std::path::Path;

pub const JOB_UID_VARIABLE: &str = "DC_JOB_UID";
const STANDARD_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Whether dc-exec's caller may give a hook this variable.
#[must_use]
pub fn is_allowed_hook_variable(name: &str, value: &str) -> bool {
    let is_word_with = |others: &str| {
        value.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
            && value.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
    };
    match name {
        "DC_JOB_ID"
        | "SLURM_JOB_ID"
        | "SLURM_JOBID"
        | "SLURM_ARRAY_JOB_ID"
        | "SLURM_ARRAY_TASK_ID"
        | "SLURM_JOB_NUM_NODES"
        | "SLURM_JOB_RESTART_COUNT"
        | "SLURM_JOB_EXIT_CODE"
        | "SLURM_JOB_DERIVED_EC" => !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()),
        "DC_NODELIST"
        | "SLURMD_NODENAME"
        | "SLURM_CLUSTER_NAME"
        | "SLURM_JOB_PARTITION"
        | "SLURM_JOB_ACCOUNT"
        | "SLURM_JOB_QOS"
        | "SLURM_JOB_RESERVATION"
        | "SLURM_SCRIPT_CONTEXT" => is_word_with("._-@+"),
        "SLURM_JOB_NODELIST" | "SLURM_NODELIST" => is_word_with("._-,[]"),
        "SLURM_JOB_GPUS" | "CUDA_VISIBLE_DEVICES" | "ROCR_VISIBLE_DEVICES" | "GPU_DEVICE_ORDINAL" => {
            is_word_with(",-")
        }
        "SLURM_JOB_CPUS_PER_NODE" => is_word_with(",()"),
        "SLURM_JOB_EXIT_CODE2" => is_word_with(":"),
        // The job's user chooses these, as in Slurm.
        "SLURM_JOB_NAME" | "SLURM_JOB_COMMENT" | "SLURM_JOB_WORK_DIR" | "SLURM_JOB_CONSTRAINTS" => {
            !value.chars().any(char::is_control)
        }
        _ => false,
    }
}

/// The variables that name a job's user.
#[must_use]
pub fn user_variables(uid: u32, gid: u32, name: &str) -> Vec<(&'static str, String)> {
    let uids = [JOB_UID_VARIABLE, "SLURM_JOB_UID", "SLURM_UID"].map(|it| (it, uid.to_string()));
    let names = ["DC_JOB_USER", "SLURM_JOB_USER"].map(|it| (it, name.to_owned()));
    uids.into_iter().chain(names).chain([("SLURM_JOB_GID", gid.to_string())]).collect()
}

/// PATH with the directory of Slurm's commands, and the variables by which NHC, which resets PATH, finds them.
#[must_use]
pub fn slurm_command_variables(dir: Option<&Path>) -> Vec<(&'static str, String)> {
    let Some(dir) = dir.and_then(Path::to_str) else { return vec![("PATH", STANDARD_PATH.to_owned())] };
    vec![
        ("PATH", format!("{dir}:{STANDARD_PATH}")),
        ("SLURM_SINFO", format!("{dir}/sinfo")),
        ("SLURM_SCONTROL", format!("{dir}/scontrol")),
        ("SQUEUE_CMD", format!("{dir}/squeue")),
        // NHC takes a process for a rogue unless this is among its ancestors.
        ("RM_DAEMON_MATCH", "/dc-starter/".to_owned()),
    ]
}
