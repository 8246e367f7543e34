//! Gives each attempt a control group with its limits, where the host enforces them.

use crate::Starter;
use crate::attempt::table::AttemptKey;
use dc_host::cgroup::parents;
use dc_host::cgroup::parents::DEVICES_CONTROLLER;
use dc_host::cgroup::ranks::{RankCgroup, RankCgroupLimits, RankCgroupPool};
use dc_host::cgroup::script::ScriptCgroup;
use dc_model::JobUuid;
use dc_model::job::Array;
use dc_model::node::gres::gpu_indices;
use dc_model::wire::{AttemptLaunch, EnforcedLimits, ScriptMemory, StarterHello, StarterHost};
use std::path::PathBuf;

/// Minimum memory limit of an exec session's cgroup: what a debugger needs, however little the ranks have.
const DEBUGGER_MEM_BYTES_MIN: u64 = 512 << 20;

#[derive(Debug)]
pub struct RankConfinement {
    pub groups: RankCgroupPool,
    pub host: StarterHost,
    /// The job and its directory, if it is a script or an array.
    script: Option<(JobUuid, PathBuf)>,
    has_failed: bool,
}

impl RankConfinement {
    /// The memory limit of a rank; 0 means no limit.
    fn mem_bytes(&self, launch: &AttemptLaunch) -> u64 {
        let own = launch.resources.mem_bytes;
        if self.host.enforced.memory && own > 0 { own } else { self.host.step_bytes }
    }

    /// Creates a cgroup for an extra process next to `count` ranks, whose combined resources are `all`.
    pub(crate) fn cgroup_for_exec_session(
        &mut self,
        all: &AttemptLaunch,
        count: u64,
    ) -> std::io::Result<RankCgroup> {
        let limits = self.limits(all);
        let shared = limits.mem_bytes.saturating_mul(count);
        let mem_bytes = if shared == 0 { 0 } else { shared.max(DEBUGGER_MEM_BYTES_MIN) };
        self.groups.acquire(RankCgroupLimits { mem_bytes, script: None, ..limits })
    }

    fn limits(&self, launch: &AttemptLaunch) -> RankCgroupLimits {
        let (own, bytes) = (gpu_indices(&launch.resources.devices), self.mem_bytes(launch));
        let denied = self.host.gpu_file_access(&own).into_iter().filter(|(_, is_allowed)| !is_allowed);
        let script = self.script.as_ref().filter(|_| bytes > 0 || !own.is_empty()).map(|(script, dir)| {
            let task = launch.args.last().and_then(|entry| Array::index_from_entry(entry));
            let task_key = task.map(|index| ScriptMemory::task_key(index, &launch.cpus));
            ScriptCgroup::new(ScriptMemory { script: *script, task_key, bytes }, dir)
        });
        RankCgroupLimits {
            cpus: launch.cpus.union(&launch.resources.allowed_cpus),
            mem_bytes: bytes,
            denied_devices: denied.map(|(file, _)| file).collect(),
            has_gpus: !own.is_empty(),
            script,
        }
    }
}

impl Starter {
    /// Determines where the ranks' cgroups can be created. Called once the job is known.
    pub(crate) fn init_confinement(&mut self, hello: &StarterHello) {
        let requested = EnforcedLimits { scripts: hello.host.step_bytes > 0, ..hello.host.enforced };
        if requested == EnforcedLimits::default()
            && (hello.host.gpus.is_empty() || !hello.host.enforced.scripts)
        {
            return;
        }
        let mut controllers = parents::controllers_for_limits(requested);
        // Only root may deny devices.
        controllers.extend(
            hello.host.gpus.first().filter(|_| nix::unistd::geteuid().is_root()).map(|_| DEVICES_CONTROLLER),
        );
        let mut homes =
            parents::prepare_parent_cgroups(&controllers, self.serve.is_none().then(nix::unistd::getppid));
        let had = parents::enforceable_limits(&homes, requested);
        let lacks_memory = (had.memory, had.scripts) != (requested.memory, requested.scripts);
        for (what, _) in
            [("cores", had.cores != requested.cores), ("memory", lacks_memory)].iter().filter(|it| it.1)
        {
            self.control.send_notice(format!(
                "ranks are not limited to their {what}: no control group can be \
                 made for that; see ENFORCEMENT in dc-placement(7)"
            ));
        }
        if hello.host.is_script && !hello.host.gpus.is_empty() {
            homes.extend(parents::dc_exec_device_parents(hello.job, &homes));
        }
        let dir = self.serve.as_ref().map(|serve| serve.dir.as_path());
        let mut groups = RankCgroupPool::new(homes, hello.job, dir);
        let shared = hello.host.script_memory.zip(dir).map(|(memory, dir)| ScriptCgroup::new(memory, dir));
        if had.scripts
            && let Err(error) = groups.set_joint_memory_limit(hello.host.step_bytes, shared.as_ref())
        {
            self.control
                .send_notice(format!("the script's --mem limits each rank, and not all together: {error}"));
        }
        self.confinement = Some(RankConfinement {
            groups,
            host: hello.host.clone(),
            script: dir.filter(|_| hello.host.is_script).map(|dir| (hello.job, dir.to_owned())),
            has_failed: false,
        });
    }

    /// Acquires the cgroup for the attempt's process. On failure the process runs without one.
    pub(crate) fn assign_cgroup(&mut self, key: AttemptKey) {
        let (Some(confinement), Some(entry)) = (&mut self.confinement, self.table.get_mut(key)) else {
            return;
        };
        let group = confinement.groups.acquire(confinement.limits(&entry.launch));
        if let Err(error) = &group
            && !std::mem::replace(&mut confinement.has_failed, true)
        {
            self.control
                .send_notice(format!("rank {} runs without a control group: {error}", entry.launch.rank));
        }
        if let Some(errno) = group.as_ref().ok().and_then(|group| group.devices_error)
            && !std::mem::replace(&mut confinement.has_failed, true)
        {
            self.control
                .send_notice(format!("ranks can open other GPUs than their own: bpf: {}", errno.desc()));
        }
        entry.cgroup = group.ok();
    }

    /// Releases the cgroup of an attempt whose processes have ended.
    pub(crate) fn release_cgroup(&mut self, key: AttemptKey) {
        let (Some(confinement), Some(entry)) = (&mut self.confinement, self.table.get_mut(key)) else {
            return;
        };
        if let Some(group) =
            entry.cgroup.take().filter(|_| entry.report.is_some_and(|it| it.outcome.is_success()))
        {
            confinement.groups.release(group);
        }
    }

    /// Whether the attempt has a memory limit, which rules out prelaunching: until exec the process shares the
    /// starter's memory, so an OOM kill in its cgroup would kill the starter too.
    pub(crate) fn has_memory_limit(&self, key: AttemptKey) -> bool {
        self.confinement
            .as_ref()
            .zip(self.table.get(key))
            .is_some_and(|(it, entry)| it.mem_bytes(&entry.launch) > 0)
    }
}
