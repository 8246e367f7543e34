//! Checks whether ranks still run on the CPUs they were bound to: a kernel, or its MPI, may bind itself anew.
//! Checked a second after the launch, then from time to time; reported once per attempt.

use crate::control::socket::ControlSocket;
use crate::job::StarterJob;
use crate::table::{AttemptKey, AttemptTable, RankProcess};
use crate::timers::{StarterTimer, StarterTimers};
use dc_host::launch::{LaunchedProcess, ProcessLaunchError};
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
    let is_first = |cpu: &u32| match siblings(*cpu) {
        Some(core) => core.intersection(cpus).iter().all(|sibling| sibling >= *cpu),
        None => true,
    };
    cpus.iter().filter(is_first).collect()
}

/// Narrows a launch's CPUs for `--hint=nomultithread`. The other threads of its cores stay idle.
pub fn narrow_to_one_thread(launch: &mut AttemptLaunch, job: &StarterJob) {
    if job.binds_cpus && job.hello.options.one_thread {
        let siblings = |cpu| {
            let file = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
            CpuSet::parse(std::fs::read_to_string(file).ok()?.trim())
        };
        launch.cpus = first_thread_per_core(&launch.cpus, siblings);
    }
}

/// Reports problems found during the launch: a refused NUMA policy, or a different CPU binding.
pub fn on_launched(
    table: &mut AttemptTable,
    key: AttemptKey,
    launched: &LaunchedProcess,
    job: &mut StarterJob,
    control: &mut ControlSocket,
) {
    let Some(entry) = table.get_mut(key) else { return };
    if let Some(errno) = launched.mempolicy_errno {
        // The system's answer is the same for all ranks: reported once, and not tried again.
        job.prefers_memory = false;
        let why = std::io::Error::from_raw_os_error(errno);
        control.send_notice(format!("cannot set the ranks' NUMA memory policy: {why}"));
    }
    if let Some(found) = &launched.bound_cpus
        && *found != entry.launch.cpus
    {
        report_change(&entry.launch, found.clone(), control);
        // The actual CPUs become the binding, so that the difference is reported only once.
        entry.launch.cpus = found.clone();
    }
}

fn report_change(launch: &AttemptLaunch, found: CpuSet, control: &mut ControlSocket) {
    let wanted = launch.cpus.clone();
    control.send(&FromStarter::BindingChanged { subtask: launch.subtask, rank: launch.rank, wanted, found });
}

/// Handles a failed launch whose CPUs are all gone (removed from the cpuset, or offline) by binding it to all allowed
/// CPUs. Returns whether to retry.
pub fn rebind_if_cpus_gone(
    table: &mut AttemptTable,
    key: AttemptKey,
    refused: ProcessLaunchError,
    control: &mut ControlSocket,
) -> bool {
    if refused.stage != LaunchStage::Affinity || refused.errno != Errno::EINVAL as i32 {
        return false;
    }
    let Some(entry) = table.get_mut(key) else { return false };
    let allowed = cpu_affinity(Pid::from_raw(0)).unwrap_or_default();
    if allowed.is_empty() || allowed.intersects(&entry.launch.cpus) {
        return false;
    }
    report_change(&entry.launch, allowed.clone(), control);
    entry.launch.numa = None;
    entry.launch.cpus = allowed;
    true
}

pub fn schedule_first_check(key: AttemptKey, process: RankProcess, timers: &mut StarterTimers) {
    timers.set(process.started_at + FIRST_BINDING_CHECK_DELAY, StarterTimer::CheckBinding(key));
}

/// Checks a rank's binding, and reports a difference.
pub fn check(
    table: &AttemptTable,
    key: AttemptKey,
    now: Instant,
    job: &mut StarterJob,
    control: &mut ControlSocket,
    timers: &mut StarterTimers,
) {
    let Some(entry) = table.get(key) else { return };
    let Some(process) = entry.running_process() else { return };
    // A rank that runs this long may write checkpoints.
    job.start_pruner();
    let launch = &entry.launch;
    if launch.cpus.is_empty() || !job.binds_cpus {
        return;
    }
    if let Some(found) = changed_affinity(process.pid, launch) {
        return report_change(launch, found, control);
    }
    let spread = Duration::from_millis(u64::from(launch.rank.0).wrapping_mul(997) % BINDING_CHECK_JITTER_MS);
    timers.set(now + BINDING_CHECK_INTERVAL + spread, StarterTimer::CheckBinding(key));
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
    let has_changed = !sets.is_empty() && (narrowed || !found.is_subset(&launch.cpus));
    if has_changed { Some(found) } else { None }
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
