//! Reads Slurm's variables about this node, and requeues a job that has lost its batch host.

use std::process::Stdio;

/// How many nodes watch for the loss of the batch host; more would flood Slurm's controller.
const WATCHER_NODE_COUNT: u64 = 4;
const NODES_MAX: usize = 1 << 16;

fn env_text(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn env_number(name: &str) -> Option<u64> {
    env_text(name).parse().ok()
}

pub fn slurm_node_name() -> String {
    env_text("SLURMD_NODENAME")
}

pub fn slurm_job_id() -> String {
    env_number("SLURM_JOB_ID").unwrap_or(0).to_string()
}

pub fn slurm_cpus_on_node() -> u32 {
    env_text("SLURM_CPUS_ON_NODE").parse().unwrap_or(u32::MAX)
}

/// The Slurm job's memory on this node, in bytes; 0: all.
pub fn memory_bytes(node_mib: u64, cpu_mib: u64) -> u64 {
    let mib = if node_mib > 0 { node_mib } else { cpu_mib.saturating_mul(slurm_cpus_on_node().into()) };
    mib.saturating_mul(1 << 20)
}

pub fn is_watcher_node() -> bool {
    env_number("SLURM_NODEID").is_some_and(|index| index < WATCHER_NODE_COUNT)
}

/// Requeues the Slurm job if its batch host is lost: with --no-kill Slurm would let it run on without its script. The
/// first remaining node does this, once Slurm has noticed the loss.
pub fn requeue_if_batch_host_lost(batch_host: &str) {
    let run = |program: &str, args: &[&str]| {
        dc_cli::slurm::real_command(program).args(args).stdin(Stdio::null()).output()
    };
    let job = slurm_job_id();
    let Ok(listed) = run("squeue", &["-h", "-t", "R", "-j", &job, "-o", "%A %N"]) else { return };
    let listed = String::from_utf8_lossy(&listed.stdout);
    // The number of an array lists all its members.
    let list = listed.lines().find_map(|line| line.strip_prefix(&format!("{job} ")));
    let left =
        list.and_then(|list| dc_model::syntax::hostlist::parse(list, NODES_MAX).ok()).unwrap_or_default();
    if left.first() == Some(&slurm_node_name()) && left.iter().all(|name| name != batch_host) {
        let _ = run("scontrol", &["requeue", &dc_cli::slurm::own_slurm_job().unwrap_or(job)]);
    }
}
