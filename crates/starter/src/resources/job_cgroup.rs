//! The control group for everything the starter launches. Moving processes into it stalls the whole system
//! for a moment, so that it is done only when a job has lasted for a while, or at once if the user wants it.

use crate::Starter;
use crate::timers::StarterTimer;
use dc_host::cgroup::group::{CGROUP_VARIABLE, JobCgroup};
use dc_host::process::children;
use dc_model::wire::FromStarter;
use nix::unistd::Pid;
use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

/// How long a job must have run before its cgroup is created.
const CGROUP_CREATION_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of passes that move newly found processes into the job's cgroup.
const CGROUP_MIGRATION_ROUNDS_MAX: usize = 64;

impl Starter {
    /// Schedules the creation of the job's cgroup. Called once the job is known.
    pub(crate) fn schedule_job_cgroup(&mut self) {
        // A process is in one group of a hierarchy: the ranks' own groups take the place of this one.
        if self.confinement.as_ref().is_some_and(|confinement| confinement.groups.is_v2()) {
            return;
        }
        match std::env::var_os(CGROUP_VARIABLE).as_deref().and_then(|value| value.to_str()) {
            Some("0") => {}
            Some("1") => self.enter_job_cgroup(),
            _ if crate::inside_slurm::is_in_slurm_cgroup() => {}
            _ => self.timers.set(Instant::now() + CGROUP_CREATION_DELAY, StarterTimer::CreateCgroup),
        }
    }

    /// Creates the job's cgroup and moves all of the job's processes into it, the starter first.
    pub(crate) fn enter_job_cgroup(&mut self) {
        let Some(job) = &self.job else { return };
        let made = match &self.serve {
            Some(serve) => JobCgroup::create_for_starter(job.uuid, serve.starter_inc),
            None => JobCgroup::create(job.uuid),
        };
        let Some(group) = made else { return };
        let me = nix::unistd::getpid();
        if group.add_process(me).is_err() {
            group.remove();
            return;
        }
        let dir = group.dir().as_os_str().as_bytes().to_vec();
        let mut taken = HashSet::new();
        for _ in 0..CGROUP_MIGRATION_ROUNDS_MAX {
            let unmoved: Vec<Pid> =
                children::descendants(me).into_iter().filter(|pid| taken.insert(*pid)).collect();
            if unmoved.is_empty() {
                break;
            }
            // Fails if the process has ended meanwhile.
            unmoved.into_iter().for_each(|pid| drop(group.add_process(pid)));
        }
        // Recorded only when all processes are in the cgroup: cleanup that finds this record looks nowhere else.
        if let Some(serve) = &self.serve {
            serve.record_cgroup(&dir);
        }
        self.control.send(&FromStarter::CgroupCreated { dir });
        self.group = Some(group);
    }

    /// Removes the job's cgroup when the starter exits, if dcrun is not there to do it.
    pub(crate) fn remove_job_cgroup(&mut self) {
        let Some(group) = self.group.take() else { return };
        if group.leave().is_ok() {
            let _ = group.kill();
        }
    }
}
