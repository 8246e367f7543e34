//! Sends the stop signal to an attempt's processes, according to `stop_plan`.

use super::processes::ProcessFinder;
use super::stop_plan::{ProcessStopAction, StopPlan};
use super::time_limit::time_left;
use crate::job::StarterJob;
use crate::table::waits::SuspendedWrappers;
use crate::table::{AttemptKey, AttemptTable};
use crate::timers::{StarterTimer, StarterTimers};
use dc_host::process::syscalls::{signal_group, signal_process};
use dc_host::process::{activity, tree};
use nix::libc::{SIGCONT, SIGSTOP};
use nix::unistd::Pid;
use std::time::{Duration, Instant};

/// Interval at which a stopping attempt is checked for whether the programs run by its suspended wrapper processes have
/// ended.
const WRAPPER_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a suspended wrapper process runs at a time to read its program's output.
const WRAPPER_READ_INTERVAL: Duration = Duration::from_millis(2);

fn signal_and_continue(pid: Pid, signal: u8) {
    // The process may have ended meanwhile.
    let _ = signal_process(pid, signal).and_then(|()| signal_process(pid, SIGCONT as u8));
}

/// Sets the timer for SIGKILL: after the job's own grace period, or later if a preemption grants more time and the
/// attempt's time limit allows it.
pub fn set_grace_timer(
    job: &StarterJob,
    table: &AttemptTable,
    key: AttemptKey,
    now: Instant,
    timers: &mut StarterTimers,
) {
    let mut granted = match table.get(key).and_then(|entry| entry.grace_end) {
        Some(end) => end - now,
        None => Duration::ZERO,
    };
    if let Some(left) = time_left(table, key) {
        granted = granted.min(left);
    }
    timers.set(now + granted.max(job.grace), StarterTimer::Grace(key));
}

/// Sends an attempt's stop signal and SIGCONT to its processes.
pub fn signal_processes(
    finder: &mut ProcessFinder<'_>,
    table: &mut AttemptTable,
    key: AttemptKey,
    timers: &mut StarterTimers,
) {
    let Some(entry) = table.get(key) else { return };
    let Some(process) = entry.process else { return };
    let group = process.pid;
    let signal = entry.stop_signal;
    finder.signal_spawned(key, signal);
    finder.signal_spawned(key, SIGCONT as u8);
    let spawned = finder.spawned(key);
    let mut roots = finder.processes(table, key);
    roots.retain(|pid| !spawned.contains(pid));
    let tree =
        if i32::from(signal) == SIGCONT { Vec::new() } else { tree::snapshot_process_tree(&roots, signal) };
    let StopPlan { process_actions, awaited_programs } = StopPlan::new(&tree, group);
    let with = |requested: ProcessStopAction| {
        tree.iter()
            .zip(&process_actions)
            .filter(move |(_, action)| **action == requested)
            .map(|(process, _)| process)
    };
    let wrappers: Vec<Pid> = with(ProcessStopAction::Suspend).map(|process| process.pid).collect();
    for pid in &wrappers {
        let _ = signal_process(*pid, SIGSTOP as u8);
    }
    // A signal to the group also reaches processes that are newer than the snapshot.
    let mut exempt = with(ProcessStopAction::Spare).chain(with(ProcessStopAction::Suspend));
    let is_whole = exempt.all(|process| process.group != group);
    if is_whole && table.find_by_pid(group) == Some(key) {
        let _ = signal_group(group, signal).and_then(|()| signal_group(group, SIGCONT as u8));
    } else if is_whole {
        finder.signal_leftovers(table, key, &[signal, SIGCONT as u8]);
    }
    for process in with(ProcessStopAction::Signal).filter(|process| !is_whole || process.group != group) {
        signal_and_continue(process.pid, signal);
    }
    // Only stopped processes get SIGCONT: mpirun forwards it, also to suspended wrappers.
    for process in with(ProcessStopAction::Spare) {
        if process.group == group && activity::is_stopped(process.pid) {
            let _ = signal_process(process.pid, SIGCONT as u8);
        }
    }
    if !wrappers.is_empty() {
        timers.set(Instant::now() + WRAPPER_CHECK_INTERVAL, StarterTimer::CheckWrappers(key));
    }
    if let Some(entry) = table.get_mut(key) {
        entry.suspended_wrappers = SuspendedWrappers { wrappers, programs: awaited_programs };
    }
}

/// Signals and resumes the suspended wrappers, if their programs have ended. Until then a wrapper runs only to empty a
/// full pipe.
pub fn check_suspended_wrappers(
    table: &mut AttemptTable,
    key: AttemptKey,
    now: Instant,
    timers: &mut StarterTimers,
) {
    let Some(entry) = table.get_mut(key).filter(|entry| entry.state.holds_cores()) else { return };
    let suspended = &mut entry.suspended_wrappers;
    suspended.programs.retain(|pid| tree::is_alive(*pid));
    if suspended.programs.is_empty() {
        for pid in suspended.wrappers.drain(..) {
            signal_and_continue(pid, entry.stop_signal);
        }
        return;
    }
    let mut interval = WRAPPER_CHECK_INTERVAL;
    for pid in &suspended.wrappers {
        // A program whose pipe is full would never get to save.
        if tree::reads_full_pipe(*pid) {
            let _ = signal_process(*pid, SIGCONT as u8);
            interval = WRAPPER_READ_INTERVAL;
        } else {
            let _ = signal_process(*pid, SIGSTOP as u8);
        }
    }
    timers.set(now + interval, StarterTimer::CheckWrappers(key));
}
