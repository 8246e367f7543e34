//! The Slurm job that dcrun runs in: its nodes, remaining time and memory. A dc job script also has Slurm's variables,
//! but does not count as a Slurm job.

use dc_cli::slurm::{is_in_dc_job, real_command};
use std::env;
use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

fn slurm_var_u64(name: &str) -> Option<u64> {
    env::var(name).ok().filter(|_| !is_in_dc_job())?.parse().ok()
}

/// Number of nodes in the Slurm allocation. `None` inside a task of a step, which stays on its own cores; the shell of
/// `srun --pty` counts as the whole allocation.
pub(crate) fn node_count() -> Option<u64> {
    let is_in_shell = slurm_var_u64("SLURM_PTY_PORT").is_some()
        && slurm_var_u64("SLURM_PROCID") == Some(0)
        && !is_slurm_task();
    let is_in_step = slurm_var_u64("SLURM_STEP_NUM_TASKS").is_some() && !is_in_shell;
    // A heterogeneous job has the variables once for each component.
    let groups = 0..slurm_var_u64("SLURM_HET_SIZE").unwrap_or(0);
    let of_groups =
        groups.map_while(|group| slurm_var_u64(&format!("SLURM_JOB_NUM_NODES_HET_GROUP_{group}")));
    of_groups
        .reduce(u64::saturating_add)
        .or(slurm_var_u64("SLURM_JOB_NUM_NODES"))
        .filter(|node_count| *node_count > 0 && !is_in_step)
}

/// Whether this process itself is a Slurm task, rather than a descendant of one.
pub(crate) fn is_slurm_task() -> bool {
    slurm_var_u64("SLURM_TASK_PID") == Some(u64::from(std::process::id()))
}

/// The memory that the enclosing Slurm job has on this node, in bytes.
pub(crate) fn memory_bytes() -> Option<u64> {
    let cpus = slurm_var_u64("SLURM_CPUS_ON_NODE")?;
    let mib = slurm_var_u64("SLURM_MEM_PER_NODE")
        .or_else(|| slurm_var_u64("SLURM_MEM_PER_CPU")?.checked_mul(cpus))?;
    mib.checked_mul(1 << 20).filter(|bytes| *bytes > 0)
}

/// The Slurm job's remaining time according to `SLURM_JOB_END_TIME` (Slurm 23.02 and later). That variable misses a
/// later change of the time limit.
pub(crate) fn time_left_from_env() -> Option<Duration> {
    let end = Duration::from_secs(slurm_var_u64("SLURM_JOB_END_TIME")?);
    Some(end.saturating_sub(SystemTime::now().duration_since(UNIX_EPOCH).ok()?))
}

/// Asks Slurm's controller for the Slurm job's remaining time; `None` if it has no time limit.
pub(crate) fn query_time_left() -> Option<Duration> {
    let ask = || {
        let job = node_count().and(slurm_var_u64("SLURM_JOB_ID"))?.to_string();
        let mut squeue = real_command("squeue");
        squeue.args(["--noheader", "--states=all", "--format=%A %L", "--jobs", &job]);
        let mut child =
            squeue.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
        let text = child.stdout.take().map(std::io::read_to_string);
        // dcrun's event loop may already have reaped the child.
        let _ = child.wait();
        // For an array's job id, squeue lists all array tasks.
        text?.ok()?.lines().find_map(|line| Some(line.strip_prefix(&format!("{job} "))?.to_owned()))
    };
    match ask() {
        Some(left) => dc_model::syntax::timespec::parse_squeue_time_left(&left),
        None => time_left_from_env(),
    }
}
