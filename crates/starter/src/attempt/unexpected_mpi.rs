//! Stops plain ranks that load an MPI library after their start: each of them is then rank 0 of 1. Only the node's first
//! attempt is checked, at growing intervals, so that many short subtasks cost nothing.

use crate::job::StarterJob;
use crate::table::{AttemptKey, AttemptTable};
use crate::timers::{StarterTimer, StarterTimers};
use dc_host::process::children::descendants;
use dc_host::sweep::kill_tree;
use dc_model::Outcome;
use dc_model::job::NodeMpiHint;
use nix::unistd::Pid;
use std::time::{Duration, Instant};

const FIRST_MPI_LIBRARY_CHECK_DELAY: Duration = Duration::from_millis(20);
const MPI_LIBRARY_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);
const MPI_LIBRARIES: [&str; 4] = ["/libmpi.so", "/libmpich.so", "/libmpi_abi.so", "/libmpi_cray.so"];
/// Programs that start MPI jobs of their own.
const MPI_LAUNCHERS: [&str; 7] = ["mpirun", "mpiexec", "orterun", "prterun", "srun", "dcrun", "dcmpiexec"];

#[derive(Default, Debug)]
pub struct MpiLibraryWatch {
    has_started: bool,
}

impl MpiLibraryWatch {
    pub fn on_attempt_started(&mut self, key: AttemptKey, job: &StarterJob, timers: &mut StarterTimers) {
        if job.hello.options.mpi == NodeMpiHint::Unexpected && !self.has_started {
            self.has_started = true;
            timers.set(Instant::now() + FIRST_MPI_LIBRARY_CHECK_DELAY, StarterTimer::CheckMpiLibraries(key));
        }
    }
}

pub fn check_for_mpi_library(
    table: &mut AttemptTable,
    key: AttemptKey,
    now: Instant,
    timers: &mut StarterTimers,
) {
    let Some(entry) = table.get_mut(key) else { return };
    let Some(process) = entry.running_process() else { return };
    let mut pids = vec![process.pid];
    pids.extend(descendants(process.pid));
    for pid in &pids {
        let name = read_proc_file(*pid, "comm");
        if MPI_LAUNCHERS.iter().any(|launcher| name.starts_with(launcher)) {
            return;
        }
    }
    let has_mpi = |pid: &Pid| {
        let maps = read_proc_file(*pid, "maps");
        MPI_LIBRARIES.iter().any(|library| maps.contains(library))
    };
    if pids.iter().any(has_mpi) {
        // A row is a run of its own, whereas the blocks of a domain need each other.
        if !entry.launch.args.is_empty() && entry.launch.block.is_none() {
            return;
        }
        if let Outcome::NotLaunched { stage, errno } = Outcome::MPI_ALONE {
            entry.forced_failure = Some((stage, errno));
        }
        return kill_tree(process.pid);
    }
    let age = now.saturating_duration_since(process.started_at);
    let interval = (age / 4).clamp(FIRST_MPI_LIBRARY_CHECK_DELAY, MPI_LIBRARY_CHECK_INTERVAL_MAX);
    timers.set(now + interval, StarterTimer::CheckMpiLibraries(key));
}

fn read_proc_file(pid: Pid, file: &str) -> String {
    let bytes = std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}
