//! Gives each attempt a control group with its limits, where the host enforces them.

use super::JobCgroups;
use crate::control::socket::ControlSocket;
use crate::table::AttemptEntry;
use dc_host::abilities::PIDS_CONTROLLER;
use dc_host::cgroup::parents;
use dc_host::cgroup::parents::DEVICES_CONTROLLER;
use dc_host::cgroup::ranks::{RankCgroup, RankCgroupLimits, RankCgroupPool};
use dc_host::cgroup::script::ScriptCgroup;
use dc_model::JobUuid;
use dc_model::job::Array;
use dc_model::node::gres::gpu_indices;
use dc_model::wire::{AttemptLaunch, EnforcedLimits, ScriptMemory, StarterHello, StarterHost};
use std::path::{Path, PathBuf};

/// Minimum memory limit of an exec session's cgroup: what a debugger needs, however little the ranks have.
const DEBUGGER_MEM_BYTES_MIN: u64 = 512 << 20;

#[derive(Debug)]
pub struct RankConfinement {
    groups: RankCgroupPool,
    host: StarterHost,
    /// The job and its directory, if it is a script or an array.
    script: Option<(JobUuid, PathBuf)>,
    /// The limit on the processes of each task of an array; 0 means none.
    task_processes: u64,
    has_failed: bool,
}

impl RankConfinement {
    /// The memory limit of a rank; 0 means no limit.
    fn mem_bytes(&self, launch: &AttemptLaunch) -> u64 {
        let own = launch.resources.mem_bytes;
        if self.host.enforced.memory && own > 0 { own } else { self.host.step_bytes }
    }

    pub fn is_v2(&self) -> bool {
        self.groups.is_v2()
    }

    fn limits(&self, launch: &AttemptLaunch) -> RankCgroupLimits {
        let own = gpu_indices(&launch.resources.devices);
        let bytes = self.mem_bytes(launch);
        let denied = self.host.gpu_file_access(&own).into_iter().filter(|(_, is_allowed)| !is_allowed);
        let script = self.script.as_ref().filter(|_| bytes > 0 || !own.is_empty()).map(|(script, dir)| {
            let task = launch.args.last().and_then(|entry| Array::index_from_entry(entry));
            let task_key = task.map(|index| ScriptMemory::task_key(index, &launch.cpus));
            ScriptCgroup::new(ScriptMemory { script: *script, task_key, bytes }, dir)
        });
        RankCgroupLimits {
            cpus: launch.usable_cpus(),
            mem_bytes: bytes,
            processes: self.task_processes,
            denied_devices: denied.map(|(file, _)| file).collect(),
            has_gpus: !own.is_empty(),
            script,
        }
    }
}

/// A task of an array gets half of the job's processes, so that the other tasks can go on if it forks without end.
fn task_processes_max(hello: &StarterHello) -> u64 {
    if !hello.host.is_script || hello.ranks <= 1 {
        return 0;
    }
    parents::dc_exec_processes_max(hello.job).unwrap_or(0) / 2
}

impl JobCgroups {
    /// Determines where the ranks' cgroups can be created. `job_dir` is that of a serving starter.
    pub fn init_confinement(
        &mut self,
        hello: &StarterHello,
        job_dir: Option<&Path>,
        control: &mut ControlSocket,
    ) {
        let host = &hello.host;
        let requested = host.enforced;
        let task_processes = task_processes_max(hello);
        if requested == EnforcedLimits::default() && task_processes == 0 {
            return;
        }
        let mut controllers = parents::controllers_for_limits(requested);
        if task_processes > 0 {
            controllers.push(PIDS_CONTROLLER);
        }
        // Only root may deny devices.
        if !host.gpus.is_empty() && nix::unistd::geteuid().is_root() {
            controllers.push(DEVICES_CONTROLLER);
        }
        let dcrun = if job_dir.is_none() { Some(nix::unistd::getppid()) } else { None };
        let mut homes = parents::prepare_parent_cgroups(&controllers, dcrun);
        let enforceable = parents::enforceable_limits(&homes, requested);
        let mut report_unlimited = |what| {
            control.send_notice(format!(
                "ranks are not limited to their {what}: no control group can be made for that; see ENFORCEMENT in \
                 dc-placement(7)"
            ))
        };
        if enforceable.cores != requested.cores {
            report_unlimited("cores");
        }
        if enforceable.memory != requested.memory {
            report_unlimited("memory");
        }
        if host.is_script && !host.gpus.is_empty() {
            homes.extend(parents::dc_exec_device_parents(hello.job, &homes));
        }
        let mut groups = RankCgroupPool::new(homes, hello.job, job_dir);
        let shared = host.script_memory.zip(job_dir).map(|(memory, dir)| ScriptCgroup::new(memory, dir));
        if enforceable.memory
            && host.step_bytes > 0
            && let Err(error) = groups.set_joint_memory_limit(host.step_bytes, shared.as_ref())
        {
            control
                .send_notice(format!("the script's --mem limits each rank, and not all together: {error}"));
        }
        let script = match job_dir {
            Some(dir) if host.is_script => Some((hello.job, dir.to_owned())),
            _ => None,
        };
        self.confinement =
            Some(RankConfinement { groups, host: host.clone(), script, task_processes, has_failed: false });
    }

    pub fn set_gpus(&mut self, host: &StarterHost) {
        if let Some(confinement) = &mut self.confinement {
            confinement.host.copy_gpus_from(host);
        }
    }

    /// Acquires the cgroup for the attempt's process. On failure the process runs without one.
    pub fn assign(&mut self, entry: &mut AttemptEntry, control: &mut ControlSocket) {
        let Some(confinement) = &mut self.confinement else { return };
        let group = confinement.groups.acquire(confinement.limits(&entry.launch));
        let failure = match &group {
            _ if confinement.has_failed => None,
            Err(error) => Some(format!("rank {} runs without a control group: {error}", entry.launch.rank)),
            Ok(group) => group
                .devices_error
                .map(|errno| format!("ranks can open other GPUs than their own: bpf: {}", errno.desc())),
        };
        if let Some(notice) = failure {
            confinement.has_failed = true;
            control.send_notice(notice);
        }
        entry.cgroup = group.ok();
    }

    /// Releases the cgroup of an attempt whose processes have ended.
    pub fn release(&mut self, entry: &mut AttemptEntry) {
        if let Some(confinement) = &mut self.confinement
            && let Some(group) = entry.cgroup.take()
            && entry.has_succeeded()
        {
            confinement.groups.release(group);
        }
    }

    /// Creates a cgroup for an extra process next to `count` ranks, whose combined resources are `all`. Like a rank,
    /// that process runs without a cgroup if none can be created.
    pub fn for_exec_session(&mut self, all: &AttemptLaunch, count: u64) -> Option<RankCgroup> {
        let confinement = self.confinement.as_mut()?;
        let limits = confinement.limits(all);
        let shared = limits.mem_bytes.saturating_mul(count);
        let mem_bytes = if shared == 0 { 0 } else { shared.max(DEBUGGER_MEM_BYTES_MIN) };
        confinement.groups.acquire(RankCgroupLimits { mem_bytes, script: None, ..limits }).ok()
    }

    /// Whether the launch has a memory limit, which rules out prelaunching: until exec the process shares the
    /// starter's memory, so an OOM kill in its cgroup would kill the starter too.
    pub fn has_memory_limit(&self, launch: &AttemptLaunch) -> bool {
        match &self.confinement {
            Some(confinement) => confinement.mem_bytes(launch) > 0,
            None => false,
        }
    }

    pub fn remove_rank_cgroups(&mut self) {
        if let Some(confinement) = self.confinement.take() {
            confinement.groups.remove();
        }
    }
}
