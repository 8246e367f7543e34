//! Sends the stop signal to an attempt's processes, according to `stop_plan`.

use super::stop_plan::{ProcessStopAction, StopPlan};
use super::table::AttemptKey;
use crate::Starter;
use crate::timers::StarterTimer;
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

/// The wrapper processes (shells, for example) of a stopping attempt that are suspended, and get the stop signal once
/// the programs they run have ended.
#[derive(Default, Debug)]
pub struct SuspendedWrappers {
    wrappers: Vec<Pid>,
    programs: Vec<Pid>,
}

fn signal_and_continue(pid: Pid, signal: u8) {
    // The process may have ended meanwhile.
    let _ = signal_process(pid, signal).and_then(|()| signal_process(pid, SIGCONT as u8));
}

impl Starter {
    /// Sets the timer for SIGKILL: after the job's own grace period, or later if a preemption grants more time and the
    /// attempt's time limit allows it.
    pub(crate) fn set_grace_timer(&mut self, key: AttemptKey, now: Instant) {
        let Some(job) = &self.job else { return };
        let granted =
            self.table.get(key).and_then(|entry| entry.grace_end).map_or(Duration::ZERO, |end| end - now);
        let allowed = self.time_left(key).map_or(granted, |left| left.min(granted));
        self.timers.set(now + allowed.max(job.grace), StarterTimer::Grace(key));
    }

    /// Signals the processes of an attempt, except MPI-spawned ones. `group` is its rank's process group.
    pub(crate) fn signal_processes(&mut self, key: AttemptKey, group: Pid, signal: u8) {
        let spawned = self.spawned_pids(key);
        let mut roots = self.attempt_processes(key);
        roots.retain(|pid| !spawned.contains(pid));
        let tree = if i32::from(signal) == SIGCONT {
            Vec::new()
        } else {
            tree::snapshot_process_tree(&roots, signal)
        };
        let StopPlan { process_actions, awaited_programs } = StopPlan::new(&tree, group);
        let with = |requested: ProcessStopAction| {
            tree.iter()
                .zip(&process_actions)
                .filter(move |(_, action)| **action == requested)
                .map(|(process, _)| process)
        };
        let wrappers: Vec<Pid> = with(ProcessStopAction::Suspend).map(|process| process.pid).collect();
        wrappers.iter().for_each(|pid| _ = signal_process(*pid, SIGSTOP as u8));
        // A signal to the group also reaches processes that are newer than the snapshot.
        let is_whole = with(ProcessStopAction::Spare)
            .chain(with(ProcessStopAction::Suspend))
            .all(|it| it.group != group);
        if is_whole && self.table.find_by_pid(group) == Some(key) {
            let _ = signal_group(group, signal).and_then(|()| signal_group(group, SIGCONT as u8));
        } else if is_whole {
            self.signal_leftovers(key, &[signal, SIGCONT as u8]);
        }
        for process in with(ProcessStopAction::Signal).filter(|process| !is_whole || process.group != group) {
            signal_and_continue(process.pid, signal);
        }
        // Only stopped processes get SIGCONT: mpirun forwards it, also to suspended wrappers.
        for process in
            with(ProcessStopAction::Spare).filter(|it| it.group == group && activity::is_stopped(it.pid))
        {
            let _ = signal_process(process.pid, SIGCONT as u8);
        }
        if !wrappers.is_empty() {
            self.timers.set(Instant::now() + WRAPPER_CHECK_INTERVAL, StarterTimer::CheckWrappers(key));
        }
        if let Some(entry) = self.table.get_mut(key) {
            entry.suspended_wrappers = SuspendedWrappers { wrappers, programs: awaited_programs };
        }
    }

    /// Signals and resumes the suspended wrappers, if their programs have ended. Until then a wrapper runs only
    /// to empty a full pipe.
    pub(crate) fn check_suspended_wrappers(&mut self, key: AttemptKey, now: Instant) {
        let Some(entry) = self.table.get_mut(key).filter(|entry| entry.state.holds_cores()) else { return };
        entry.suspended_wrappers.programs.retain(|pid| tree::is_alive(*pid));
        if entry.suspended_wrappers.programs.is_empty() {
            entry
                .suspended_wrappers
                .wrappers
                .drain(..)
                .for_each(|pid| signal_and_continue(pid, entry.stop_signal));
        } else {
            // A program whose pipe is full would never get to save.
            let mut interval = WRAPPER_CHECK_INTERVAL;
            for pid in &entry.suspended_wrappers.wrappers {
                let must_read = tree::reads_full_pipe(*pid);
                let _ = signal_process(*pid, if must_read { SIGCONT } else { SIGSTOP } as u8);
                interval = if must_read { WRAPPER_READ_INTERVAL } else { interval };
            }
            self.timers.set(now + interval, StarterTimer::CheckWrappers(key));
        }
    }
}
