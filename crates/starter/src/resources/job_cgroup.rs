//! The control group for everything the starter launches. Moving processes into it stalls the whole system
//! for a moment, so that it is done only when a job has lasted for a while, or at once if the user wants it.

use super::JobCgroups;
use crate::timers::{StarterTimer, StarterTimers};
use dc_host::cgroup::group::{CGROUP_VARIABLE, JobCgroup};
use dc_host::process::children;
use dc_model::JobUuid;
use nix::unistd::Pid;
use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

/// How long a job must have run before its cgroup is created.
const CGROUP_CREATION_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of passes that move newly found processes into the job's cgroup.
const CGROUP_MIGRATION_ROUNDS_MAX: usize = 64;

fn v2_group_of(pid: Pid) -> Option<String> {
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    groups.lines().find(|line| line.starts_with("0::")).map(str::to_owned)
}

impl JobCgroups {
    /// Schedules the creation of the job's cgroup. Returns whether the user wants it at once instead.
    pub fn schedule_creation(&self, timers: &mut StarterTimers) -> bool {
        // A process is in one group of a hierarchy: the ranks' own groups take the place of this one.
        if let Some(confinement) = &self.confinement
            && confinement.is_v2()
        {
            return false;
        }
        match std::env::var_os(CGROUP_VARIABLE).as_deref().and_then(|value| value.to_str()) {
            Some("0") => {}
            Some("1") => return true,
            _ if crate::inside_slurm::is_in_slurm_cgroup() => {}
            _ => timers.set(Instant::now() + CGROUP_CREATION_DELAY, StarterTimer::CreateCgroup),
        }
        false
    }

    /// Creates the job's cgroup and moves all of the job's processes into it, the starter first. Returns its directory.
    /// `starter_inc` is that of a serving starter.
    pub fn enter_job_cgroup(&mut self, job: JobUuid, starter_inc: Option<u64>) -> Option<Vec<u8>> {
        let group = match starter_inc {
            Some(starter_inc) => JobCgroup::create_for_starter(job, starter_inc)?,
            None => JobCgroup::create(job)?,
        };
        let me = nix::unistd::getpid();
        let inherited = v2_group_of(me);
        if group.add_process(me).is_err() {
            group.remove();
            return None;
        }
        let mut taken = HashSet::new();
        for _ in 0..CGROUP_MIGRATION_ROUNDS_MAX {
            let unmoved: Vec<Pid> =
                children::descendants(me).into_iter().filter(|pid| taken.insert(*pid)).collect();
            if unmoved.is_empty() {
                break;
            }
            for pid in unmoved {
                // A process that has entered another group, as under systemd-run, would lose that group's limits.
                if v2_group_of(pid) != inherited {
                    continue;
                }
                // This fails if the process has ended meanwhile.
                let _ = group.add_process(pid);
            }
        }
        let dir = group.dir().as_os_str().as_bytes().to_vec();
        self.whole_job = Some(group);
        Some(dir)
    }

    pub fn job_cgroup(&self) -> Option<&JobCgroup> {
        self.whole_job.as_ref()
    }

    /// Removes the job's cgroup when the starter exits, if dcrun is not there to do it.
    pub fn remove_job_cgroup(&mut self) {
        let Some(group) = self.whole_job.take() else { return };
        if group.leave().is_ok() {
            let _ = group.kill();
        }
    }
}
