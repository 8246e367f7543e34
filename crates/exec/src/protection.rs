//! Keeps jobs from using up a node's memory and processes (docs/design/node-memory.md).

use crate::account::JobUserAccount;
use crate::cgroup::{JobCgroupParent, cgroup_processes, write_cgroup_file};
use crate::config::DcExecConfig;
use crate::request::{DcExecRequest, DcExecVerb};
use crate::stage::{DcExecRefusal, Stage};
use crate::user::become_user;
use nix::errno::Errno;
use std::os::fd::OwnedFd;
use std::{fmt, fs};

/// Unless exec.conf says otherwise, this many jobs at their limit use up the host's processes.
const JOBS_AT_PROCESS_LIMIT: u64 = 4;

/// Written `BYTES[,first]` in a request.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MemoryOrder {
    pub bytes: u64,
    /// Whether the kernel is to kill this job's processes before those of others.
    pub dies_first: bool,
}

impl fmt::Display for MemoryOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.bytes, if self.dies_first { ",first" } else { "" })
    }
}

impl MemoryOrder {
    /// Parses exactly what `Display` writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let order = Self { bytes: text.split(',').next()?.parse().ok()?, dies_first: text.contains(',') };
        if order.to_string() == text { Some(order) } else { None }
    }
}

/// Sets a limit, if the group has its controller.
fn set_limit(group: &OwnedFd, file: &str, value: u64) -> Result<(), DcExecRefusal> {
    match write_cgroup_file(group, file, value.to_string()) {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(errno) => Err(DcExecRefusal::from_errno(Stage::Cgroup, format!("cannot set {file}"))(errno)),
    }
}

/// The most processes and threads of one job; `None` if there is no limit.
#[must_use]
pub fn job_processes_max(config: &DcExecConfig) -> Option<u64> {
    let read = |name| fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?.trim().parse::<u64>().ok();
    let of_host = read("pid_max")?.min(read("threads-max")?);
    Some(config.processes.unwrap_or(of_host / JOBS_AT_PROCESS_LIMIT)).filter(|most| *most < of_host)
}

pub fn limit_processes(group: &OwnedFd, most: Option<u64>) -> Result<(), DcExecRefusal> {
    match most {
        Some(most) => set_limit(group, "pids.max", most),
        None => Ok(()),
    }
}

pub fn bound_all_jobs(
    config: &DcExecConfig,
    request: &DcExecRequest,
    caller: u32,
) -> Result<(), DcExecRefusal> {
    let order = MemoryOrder::parse(&request.name).unwrap_or_default();
    for parent in JobCgroupParent::open(config, caller)? {
        set_limit(
            &parent.fd,
            if parent.is_v2 { "memory.max" } else { "memory.limit_in_bytes" },
            order.bytes,
        )?;
    }
    Ok(())
}

/// Root lists the job's processes and the user marks them, so a reused pid harms no other user.
pub fn protect_job(
    config: &DcExecConfig,
    request: &DcExecRequest,
    user: &JobUserAccount,
    caller: u32,
) -> Result<(), DcExecRefusal> {
    let order = MemoryOrder::parse(&request.name).unwrap_or_default();
    let mut pids = std::collections::BTreeSet::new();
    let mut groups = Vec::new();
    for parent in JobCgroupParent::open(config, caller)? {
        let found = match parent.find(request)? {
            Some(group) => Some(group),
            None => parent.find(&DcExecRequest::new(DcExecVerb::Login, request.uid, request.job))?,
        };
        let Some(group) = found else { continue };
        set_limit(&group, "memory.low", order.bytes)?;
        // The job may end meanwhile.
        pids.extend(cgroup_processes(&group, 0).unwrap_or_default());
        groups.push(group);
    }
    become_user(user, config.no_new_privs)?;
    // In version 2 a script or rank then dies whole, and does not go on without one of its processes.
    for group in groups {
        for name in crate::script_cgroup::subgroup_names(&group).iter().filter(|name| name.ends_with(".rank"))
        {
            let _ = write_cgroup_file(
                &group,
                &format!("{name}/memory.oom.group"),
                if order.dies_first { "1" } else { "0" },
            );
        }
    }
    for pid in pids {
        // The starter has to report the end.
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let dies_first = order.dies_first && !command.starts_with(b"dc-starter\0serve\0");
        let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), if dies_first { "1000" } else { "0" });
    }
    Ok(())
}
