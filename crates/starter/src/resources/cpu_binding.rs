//! Checks whether ranks still run on the CPUs they were bound to: a kernel, or its MPI, may bind itself anew.
//! Checked a second after the launch, then from time to time; reported once per attempt.

use crate::Starter;
use crate::attempt::table::AttemptKey;
use crate::timers::StarterTimer;
use dc_host::launch::ProcessLaunchError;
use dc_host::process::syscalls::cpu_affinity;
use dc_model::wire::{AttemptLaunch, FromStarter};
use dc_model::{CpuSet, LaunchStage};
use nix::errno::Errno;
use nix::unistd::Pid;
use std::time::{Duration, Instant};

/// Delay from the launch to the first binding check. Shorter ranks are never checked.
const FIRST_BINDING_CHECK_DELAY: Duration = Duration::from_secs(1);
/// Interval of further binding checks. Jitter keeps the ranks from all being checked at once.
const BINDING_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const BINDING_CHECK_JITTER_MS: u64 = 5000;

/// Returns the first hardware thread of each core among `cpus`. `siblings` maps a CPU to all CPUs of its core.
fn first_thread_per_core(cpus: &CpuSet, siblings: impl Fn(u32) -> Option<CpuSet>) -> CpuSet {
    cpus.iter()
        .filter(|cpu| siblings(*cpu).is_none_or(|core| core.intersection(cpus).iter().all(|it| it >= *cpu)))
        .collect()
}

impl Starter {
    /// Narrows a launch's CPUs for `--hint=nomultithread`. The other threads of its cores stay idle.
    pub(crate) fn narrow_to_one_thread(&self, launch: &mut AttemptLaunch) {
        if self.binds_cpus && self.hello.as_ref().is_some_and(|hello| hello.options.one_thread) {
            let siblings = |cpu| {
                let file = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
                CpuSet::parse(std::fs::read_to_string(file).ok()?.trim())
            };
            launch.cpus = first_thread_per_core(&launch.cpus, siblings);
        }
    }

    /// Schedules the first binding check of a launched attempt.
    pub(crate) fn schedule_binding_check(&mut self, key: AttemptKey) {
        if let Some(process) = self.table.get(key).and_then(|entry| entry.process) {
            self.timers.set(process.started_at + FIRST_BINDING_CHECK_DELAY, StarterTimer::CheckBinding(key));
        }
    }

    /// Handles a failed launch whose CPUs are all gone (removed from the cpuset, or offline) by binding it to all
    /// allowed CPUs. Returns whether to retry.
    pub(crate) fn rebind_if_cpus_gone(&mut self, key: AttemptKey, refused: ProcessLaunchError) -> bool {
        let is_gone = refused.stage == LaunchStage::Affinity && refused.errno == Errno::EINVAL as i32;
        let Some(entry) = self.table.get_mut(key).filter(|_| is_gone) else { return false };
        let launch = &mut entry.launch;
        let allowed = cpu_affinity(Pid::from_raw(0)).unwrap_or_default();
        if allowed.is_empty() || allowed.intersects(&launch.cpus) {
            return false;
        }
        launch.numa = None;
        let requested = std::mem::replace(&mut launch.cpus, allowed.clone());
        let (subtask, rank) = (launch.subtask, launch.rank);
        self.control.send(&FromStarter::BindingChanged { subtask, rank, wanted: requested, found: allowed });
        true
    }

    /// Checks a rank's binding, and reports a difference.
    pub(crate) fn check_binding(&mut self, key: AttemptKey, now: Instant) {
        let Some(entry) = self.table.get(key) else { return };
        let (Some(process), None) = (entry.process, &entry.report) else { return };
        if let Some(job) = &mut self.job {
            // A rank that runs this long may write checkpoints.
            job.start_pruner(self.lookups.helper_events.clone());
        }
        if entry.launch.cpus.is_empty() || !self.binds_cpus {
            return;
        }
        let launch = &entry.launch;
        if let Some(found) = changed_affinity(process.pid, launch) {
            self.control.send(&FromStarter::BindingChanged {
                subtask: launch.subtask,
                rank: launch.rank,
                wanted: launch.cpus.clone(),
                found,
            });
            return;
        }
        let spread =
            Duration::from_millis(u64::from(launch.rank.0).wrapping_mul(997) % BINDING_CHECK_JITTER_MS);
        self.timers.set(now + BINDING_CHECK_INTERVAL + spread, StarterTimer::CheckBinding(key));
    }
}

/// Returns the CPUs on which a process's threads may run, if they differ from its binding. A runtime may pin each
/// thread to one of the rank's CPUs; but with at least as many threads as cores, they must not share fewer CPUs than
/// cores.
fn changed_affinity(pid: Pid, launch: &AttemptLaunch) -> Option<CpuSet> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let sets: Vec<CpuSet> = threads
        .filter_map(|thread| thread.file_name().to_str()?.parse().ok())
        .filter_map(|thread| cpu_affinity(Pid::from_raw(thread)).ok())
        .collect();
    let found = sets.iter().fold(CpuSet::new(), |all, set| all.union(set));
    let narrowed = sets.len() >= launch.cores as usize && found.len() < launch.cores as usize;
    // A process that is just ending has no threads.
    (!sets.is_empty() && (narrowed || !found.is_subset(&launch.cpus))).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_thread_of_each_core_is_kept() {
        let siblings = |cpu: u32| (cpu < 8).then(|| [cpu % 4, cpu % 4 + 4].into_iter().collect());
        assert_eq!(
            first_thread_per_core(&CpuSet::parse("0-1,4-6,9").unwrap(), siblings).to_string(),
            "0,1,6,9"
        );
    }
}
