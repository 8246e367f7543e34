//! Checks of a node that runs the jobs of several users. Its jobs get their limits from dc-exec and the service, whoever
//! runs the doctor.

use super::{DoctorFinding, DoctorHostFacts, PortAvailability};
use crate::daemon::memory::MemoryGroups;
use dc_config::NodeConfigSettings;
use dc_exec::DcExecConfig;
use dc_host::abilities::{
    CPUSET_CONTROLLER, CgroupProbe, CgroupV1Probe, CgroupV2Probe, MEMORY_CONTROLLER, PIDS_CONTROLLER,
};
use dc_model::format::format_memory;
use nix::sys::resource::Resource;
use std::collections::BTreeSet;
use std::process::Command;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceFacts {
    pub has_reserve: bool,
    /// The limit on the memory of all jobs together.
    pub bound_bytes: Option<u64>,
    /// Whether systemd-logind runs, and has RemoveIPC.
    pub removes_ipc: bool,
}

/// What a command prints; nothing if it cannot be run.
fn output_of(program: &str, arguments: &str) -> String {
    match Command::new(program).args(arguments.split(' ')).output() {
        Ok(output) => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        Err(_) => String::new(),
    }
}

/// The control groups that dc-exec gives to jobs.
fn probe_job_groups(config: &DcExecConfig) -> CgroupProbe {
    let limits =
        |controller: &str| controller != PIDS_CONTROLLER || dc_exec::job_processes_max(config).is_some();
    let mut groups = CgroupProbe::default();
    if let Some(dir) = config.cgroup.clone()
        && let Ok(enabled) = std::fs::read_to_string(dir.join("cgroup.subtree_control"))
    {
        let controllers: BTreeSet<_> =
            enabled.split_whitespace().filter(|name| limits(name)).map(str::to_owned).collect();
        groups.v2 = Some(CgroupV2Probe {
            can_create: true,
            has_kill: dir.join("cgroup.kill").exists(),
            subtree_controllers: controllers.clone(),
            controllers,
            can_enable_controllers: false,
            dir,
        });
    }
    for (controller, file) in [
        (MEMORY_CONTROLLER, "memory.stat"),
        (CPUSET_CONTROLLER, "cpuset.cpus"),
        (PIDS_CONTROLLER, "pids.max"),
    ] {
        if let Some(dir) = config.cgroups_v1.iter().find(|dir| dir.join(file).exists()) {
            groups.v1.push(CgroupV1Probe { controller, dir: dir.clone(), can_create: limits(controller) });
        }
    }
    groups
}

/// The hard limit of jobs: that of exec.conf, or else the service's.
fn limit_of_jobs(config: &DcExecConfig, resource: Resource, property: &str) -> Option<u64> {
    if let Some(limit) = config.limits.iter().find(|limit| limit.resource == resource) {
        return Some(limit.max);
    }
    match output_of("systemctl", &format!("show --value --property {property} dcd.service")).as_str() {
        "infinity" => Some(u64::MAX),
        number => number.parse().ok(),
    }
}

/// Replaces the facts of this process by those of the node's jobs.
pub(super) fn probe_service(node: &NodeConfigSettings, facts: &mut DoctorHostFacts) {
    let Some(config) = DcExecConfig::installed() else { return };
    facts.groups = probe_job_groups(&config);
    facts.files_max =
        limit_of_jobs(&config, Resource::RLIMIT_NOFILE, "LimitNOFILE").unwrap_or(facts.files_max);
    if let Some(most) = limit_of_jobs(&config, Resource::RLIMIT_NPROC, "LimitNPROC") {
        facts.processes_max = if most == u64::MAX { None } else { Some(most) };
    }
    if let PortAvailability::InUse(location) = &facts.port
        && output_of("systemctl", "is-active dcd.service") == "active"
    {
        facts.port = PortAvailability::OfService(location.clone());
    }
    let property = "get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager RemoveIPC";
    facts.service = Some(ServiceFacts {
        has_reserve: node.memory_reserve.is_some(),
        bound_bytes: MemoryGroups::find().and_then(|groups| groups.limit_bytes()),
        removes_ipc: output_of("busctl", property) == "b true",
    });
}

pub(super) fn check_reserve(service: &ServiceFacts) -> DoctorFinding {
    const CHECK: &str = "reserve";
    let danger = "jobs without --mem may take the memory of other jobs and of the system";
    match service.bound_bytes {
        _ if !service.has_reserve => DoctorFinding::weak(
            CHECK,
            danger,
            "set memory_reserve = \"auto\" in [node] of dc.toml, and restart dcd",
        ),
        None => DoctorFinding::weak(
            CHECK,
            danger,
            "restart dcd, which sets the limit once the running jobs fit into it",
        ),
        Some(bytes) => {
            DoctorFinding::good(CHECK, format!("all jobs together are limited to {}", format_memory(bytes)))
        }
    }
}

pub(super) fn check_logout(service: &ServiceFacts) -> DoctorFinding {
    const CHECK: &str = "logout";
    if service.removes_ipc {
        return DoctorFinding::weak(
            CHECK,
            "a logout deletes the shared memory and semaphores of that user's running jobs",
            "set RemoveIPC=no in logind.conf, and restart systemd-logind",
        );
    }
    DoctorFinding::good(CHECK, "no systemd-logind with RemoveIPC was found")
}
