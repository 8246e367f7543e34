//! Detects an MPI job that inspection of the kernel's files missed, such as an mpirun behind make or Python. The
//! processes of all attempts are listed at growing intervals, so that short subtasks cost nothing.

use crate::attempt::stop_plan::is_mpi_launcher;
use crate::attempt::table::AttemptTable;
use crate::timers::{StarterTimer, StarterTimers};
use dc_host::process::children::descendants;
use dc_model::wire::{FileFootprint, FromStarter};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;
use std::time::{Duration, Instant};

const LAUNCHER_SEARCH_INTERVAL_MIN: Duration = Duration::from_millis(100);
const LAUNCHER_SEARCH_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The interval between searches for MPI launchers is at least this many times the CPU time of the previous search.
const INTERVAL_PER_SEARCH_CPU_TIME: u32 = 200;

fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from).unwrap_or_default()
}

fn has_mpi_launcher(rank: Pid) -> bool {
    let name = |pid| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    descendants(rank).into_iter().chain([rank]).any(|pid| is_mpi_launcher(&name(pid)))
}

#[derive(Default, Debug)]
pub struct MpiLauncherWatch {
    has_timer: bool,
}

impl MpiLauncherWatch {
    /// Sets the timer of the first search for MPI launchers, unless a search is due already.
    pub(crate) fn start(&mut self, timers: &mut StarterTimers) {
        if !std::mem::replace(&mut self.has_timer, true) {
            timers.set(Instant::now() + LAUNCHER_SEARCH_INTERVAL_MIN, StarterTimer::CheckMpiLaunchers);
        }
    }

    /// Sets the footprint of attempts that run an MPI launcher, and schedules the next search while any attempt runs.
    /// Returns the report of one such attempt: the scheduler must know of it before the node is lost, and forgets it
    /// in a restart.
    pub(crate) fn search(
        &mut self,
        table: &mut AttemptTable,
        timers: &mut StarterTimers,
        now: Instant,
    ) -> Option<FromStarter> {
        let cpu_before = cpu_time();
        let mut youngest = None::<Duration>;
        let mut report = None;
        for entry in table.values_mut().filter(|entry| entry.report.is_none()) {
            let Some(process) = entry.process else { continue };
            let age = now.saturating_duration_since(process.started_at);
            if entry.footprint.is_none()
                && age >= LAUNCHER_SEARCH_INTERVAL_MIN / 2
                && has_mpi_launcher(process.pid)
            {
                entry.footprint = Some(FileFootprint::LaunchedMpi);
            }
            if entry.footprint == Some(FileFootprint::LaunchedMpi) {
                report = Some(FromStarter::LaunchedMpi {
                    subtask: entry.launch.subtask,
                    attempt: entry.launch.attempt,
                });
            }
            youngest = Some(youngest.unwrap_or(age).min(age));
        }
        self.has_timer = youngest.is_some();
        if let Some(age) = youngest {
            let cost = cpu_time().saturating_sub(cpu_before);
            let interval = (age / 4)
                .clamp(LAUNCHER_SEARCH_INTERVAL_MIN, LAUNCHER_SEARCH_INTERVAL_MAX)
                .max(cost * INTERVAL_PER_SEARCH_CPU_TIME);
            timers.set(now + interval, StarterTimer::CheckMpiLaunchers);
        }
        report
    }
}
