//! A starter inside a job of Slurm: Slurm's control groups, and its variables of this node. `attempt::reaper` handles
//! Slurm's signals.

use dc_model::slurm::DC_JOB_ID_VARIABLE;
use dc_model::wire::{StarterHello, StarterPlacement};
use std::os::unix::ffi::OsStrExt;
use std::sync::LazyLock;

const SLURM_NODE_VARS: [&str; 3] = ["SLURMD_NODENAME", "SLURM_CPUS_ON_NODE", "SLURM_TOPOLOGY_ADDR"];
const SLURM_GPU_VARS: [&str; 5] = [
    "SLURM_GPUS_ON_NODE",
    "CUDA_VISIBLE_DEVICES",
    "ROCR_VISIBLE_DEVICES",
    "ZE_AFFINITY_MASK",
    "GPU_DEVICE_ORDINAL",
];

static IS_INSIDE_SLURM: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("SLURMD_NODENAME").is_some() && !dc_cli::slurm::is_in_dc_job());

pub fn is_inside_slurm() -> bool {
    *IS_INSIDE_SLURM
}

/// A job's environment, with this node's values of the variables by which Slurm describes a node.
pub fn with_local_slurm_vars(
    env: &[Vec<u8>],
    hello: &StarterHello,
    place: &StarterPlacement,
) -> Vec<Vec<u8>> {
    let mut env = env.to_vec();
    let value = |name: &str| env.iter().find_map(|var| var.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    let is_in_script =
        value(DC_JOB_ID_VARIABLE).is_some() && value(DC_JOB_ID_VARIABLE) == value("SLURM_JOB_ID");
    // In a script the variables describe dc's job, also if this node is part of a job of Slurm.
    let is_own = |name: &&&str| (is_in_script || hello.host.is_script) && name.starts_with("SLURM");
    if is_in_script {
        let names = env.iter_mut().filter(|var| var.starts_with(b"SLURMD_NODENAME="));
        names.for_each(|var| *var = [b"SLURMD_NODENAME=", &place.host[..]].concat());
    }
    let has_gpus = std::env::var_os("SLURM_STEP_GPUS").is_some();
    for name in
        SLURM_NODE_VARS.iter().chain(SLURM_GPU_VARS.iter().filter(|_| has_gpus)).filter(|name| !is_own(name))
    {
        let Some(value) = std::env::var_os(name) else { continue };
        let prefix = format!("{name}=").into_bytes();
        env.retain(|var| !var.starts_with(&prefix));
        env.push([&prefix, value.as_bytes()].concat());
    }
    env
}

/// Whether Slurm tracks this process by a cgroup. Slurm cannot remove its cgroup while that contains another one.
pub fn is_in_slurm_cgroup() -> bool {
    is_inside_slurm() && std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default().contains("/step_")
}
