//! Warns about plain ranks that load an MPI library after their start: each of them is then rank 0 of 1. Only the
//! node's first attempt is checked, at growing intervals, so that many short subtasks cost nothing.

use crate::Starter;
use crate::attempt::table::AttemptKey;
use crate::timers::StarterTimer;
use dc_host::process::children::descendants;
use dc_model::job::NodeMpiHint;
use std::time::{Duration, Instant};

pub const UNEXPECTED_MPI_NOTICE: &str = "the ranks load an MPI, and each of them is rank 0 of 1 here: --mpi=native starts them as one \
                          MPI job, --mpi=none says that they are meant to be alone";
const FIRST_MPI_LIBRARY_CHECK_DELAY: Duration = Duration::from_millis(20);
const MPI_LIBRARY_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);
const MPI_LIBRARIES: [&str; 4] = ["/libmpi.so", "/libmpich.so", "/libmpi_abi.so", "/libmpi_cray.so"];
/// Programs that start MPI jobs of their own.
const MPI_LAUNCHERS: [&str; 7] = ["mpirun", "mpiexec", "orterun", "prterun", "srun", "dcrun", "dcmpiexec"];

impl Starter {
    pub(crate) fn watch_for_mpi(&mut self, key: AttemptKey) {
        let is_wanted = self.hello.as_ref().is_some_and(|hello| hello.options.mpi == NodeMpiHint::Unexpected);
        if is_wanted && !std::mem::replace(&mut self.has_watched_for_mpi, true) {
            self.timers
                .set(Instant::now() + FIRST_MPI_LIBRARY_CHECK_DELAY, StarterTimer::CheckMpiLibraries(key));
        }
    }

    pub(crate) fn check_for_mpi_library(&mut self, key: AttemptKey, now: Instant) {
        let running = self.table.get(key).filter(|entry| entry.report.is_none());
        let Some(process) = running.and_then(|entry| entry.process) else { return };
        let pids = [vec![process.pid], descendants(process.pid)].concat();
        let read = |pid, file| {
            String::from_utf8_lossy(&std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default())
                .into_owned()
        };
        if pids
            .iter()
            .map(|pid| read(*pid, "comm"))
            .any(|name| MPI_LAUNCHERS.iter().any(|it| name.starts_with(it)))
        {
            return;
        }
        if pids
            .iter()
            .map(|pid| read(*pid, "maps"))
            .any(|maps| MPI_LIBRARIES.iter().any(|it| maps.contains(it)))
        {
            return self.control.send_notice(UNEXPECTED_MPI_NOTICE);
        }
        let interval = (now.saturating_duration_since(process.started_at) / 4)
            .clamp(FIRST_MPI_LIBRARY_CHECK_DELAY, MPI_LIBRARY_CHECK_INTERVAL_MAX);
        self.timers.set(now + interval, StarterTimer::CheckMpiLibraries(key));
    }
}
