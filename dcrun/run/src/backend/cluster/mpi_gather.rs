//! Gathers results by MPI: a helper job, with a process on each node that has results, copies them into dcrun's
//! directory. That job sleeps there already (`early_gather.rs`), or the scheduler starts it at once or refuses it.
//! Results still missing afterwards are fetched over dcrun's own connections.

use super::gather_job::{GatherJob, GatheredJob, gather_nodes, mpi_timeout};
use crate::prepare::GatherProgram;
use crate::ui::reporter::MpiGatherFailure;
use dc_client::InterruptSource;
use dc_client::fetch::LocatedResult;
use dc_client::nodes::SharedNodeList;
use dc_model::cluster::NodeState;
use dc_model::exit;
use dc_spool::result::ResultStore;
use dc_sys::files::OpenDir;
use nix::sys::signal::Signal;
use std::fmt::Write as _;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Total size of a job's results from which they are gathered by MPI. From here on, starting an MPI job takes a small
/// part of the transfer time.
const LARGE_BYTES_MIN: u64 = 256 << 20;
/// The slowest network speed that the timeout of an MPI gather allows for, in bytes per second.
const GATHER_BYTES_PER_S_MIN: u64 = 10 << 20;
/// How often dcrun looks whether all results have come. The gather job ends much later than that.
const POLL_INTERVAL_MS: u8 = 2;
/// How often a running gather is checked for lost nodes, and woken again: a process may have begun after the signal.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// dcgather's exit status if no node sees the results directory. The next constant is its status if the transfer has
/// stalled.
const EXIT_DIRECTORY_UNSEEN: u8 = 3;
const EXIT_STALLED: u8 = 4;

/// Whether results are to come by MPI, and by which.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GatherChoice {
    Direct,
    KernelsMpi,
    AnyMpi,
}

impl GatherChoice {
    /// Chooses for results of this size on this many nodes. `asked` is the user's choice for or against MPI.
    pub(crate) fn new(asked: Option<bool>, is_mpi_job: bool, nodes: u64, bytes: u64) -> Self {
        match asked {
            Some(true) if nodes > 0 => Self::AnyMpi,
            None if nodes > 1 && bytes >= LARGE_BYTES_MIN => Self::AnyMpi,
            None if nodes > 1 && is_mpi_job => Self::KernelsMpi,
            _ => Self::Direct,
        }
    }
}

/// Copies one job's results from its nodes into dcrun's directory, by running dcgather as an MPI job.
pub(crate) struct MpiGather<'a> {
    pub of: &'a GatheredJob,
    pub nodes: &'a SharedNodeList,
    pub is_stopped: &'a dyn Fn() -> bool,
}

impl InterruptSource for MpiGather<'_> {
    fn interrupted(&self) -> Option<u8> {
        (self.is_stopped)().then_some(Signal::SIGTERM as u8)
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

impl MpiGather<'_> {
    /// Copies these subtask results into dcrun's results directory, with the gather that is `asleep` if it has their
    /// nodes, and else with a new one. On success, all match the journal's checksums, and the gather is about to end.
    pub(crate) fn copy_results(
        &self,
        asleep: Option<GatherJob>,
        find: impl FnOnce() -> Result<GatherProgram, String>,
        results: &[LocatedResult],
    ) -> Result<GatherJob, MpiGatherFailure> {
        let mut wanted = String::new();
        for LocatedResult { subtask, attempt, meta, .. } in results {
            let _ = writeln!(wanted, "{subtask} {attempt} {} {}", meta.len, meta.crc);
        }
        let (list, log) = (self.list(), self.of.log());
        let gathered = match std::fs::write(&list, wanted).and_then(|()| std::fs::write(&log, "")) {
            Ok(()) => self.run_gather_job(asleep, find, results),
            Err(error) => Err(format!("{}: {error}", list.display()).into()),
        };
        // If this fails, the files are removed with the directory.
        let _ = [list, log].map(std::fs::remove_file);
        gathered
    }

    /// The list of the results to gather. dcgather removes it when all have come.
    fn list(&self) -> PathBuf {
        self.of.directory.join("wanted")
    }

    fn run_gather_job(
        &self,
        mut asleep: Option<GatherJob>,
        find: impl FnOnce() -> Result<GatherProgram, String>,
        results: &[LocatedResult],
    ) -> Result<GatherJob, MpiGatherFailure> {
        let with_results = results.iter().filter_map(|one| one.node).collect();
        let nodes = gather_nodes(&with_results, self.nodes.get().values());
        let is_usable = |job: &mut GatherJob| {
            job.has_nodes(&nodes) && self.lost_node(job).is_none() && matches!(job.poll(0), Ok(None))
        };
        asleep.take_if(|job| !is_usable(job)).into_iter().for_each(GatherJob::stop);
        let was_asleep = asleep.is_some();
        let mut job = match asleep {
            Some(job) => job,
            None => GatherJob::submit(self.of, find()?, nodes, false, self)?,
        };
        let bytes: u64 = results.iter().map(|one| one.meta.len).sum();
        match self
            .wait_for_results(&mut job, was_asleep, bytes)
            .and_then(|()| self.check_results_present(results))
        {
            Ok(()) => Ok(job),
            Err(failure) => {
                job.stop();
                Err(failure)
            }
        }
    }

    fn lost_node(&self, job: &GatherJob) -> Option<String> {
        let mut rows = self.nodes.get().into_values();
        rows.find(|row| row.state == NodeState::Lost && job.nodes.contains_key(&row.number))
            .map(|row| row.name)
    }

    fn wait_for_results(
        &self,
        job: &mut GatherJob,
        was_asleep: bool,
        bytes: u64,
    ) -> Result<(), MpiGatherFailure> {
        let patience = mpi_timeout()? + Duration::from_secs(bytes / GATHER_BYTES_PER_S_MIN);
        let (list, started_at, mut next_check) = (self.list(), Instant::now(), Duration::ZERO);
        loop {
            let waited = started_at.elapsed();
            if waited >= next_check {
                next_check = waited + CHECK_INTERVAL;
                if waited > patience {
                    let why = format!("dcgather has not ended in {} s (DC_MPI_TIMEOUT)", patience.as_secs());
                    return Err(MpiGatherFailure { why, timed_out: true });
                } else if let Some(name) = self.lost_node(job) {
                    return Err(format!("{name} is lost").into());
                } else if (self.is_stopped)() {
                    return Err("the job is stopped".into());
                } else if was_asleep {
                    job.wake();
                }
            }
            match job.poll(POLL_INTERVAL_MS)? {
                _ if matches!(list.try_exists(), Ok(false)) => return Ok(()),
                Some(exit::OK) => return Ok(()),
                Some(status) => return Err(self.explain_status(status)),
                None => {}
            }
        }
    }

    fn explain_status(&self, status: u8) -> MpiGatherFailure {
        match status {
            EXIT_DIRECTORY_UNSEEN => {
                format!("no node sees {}: name a shared directory with --spool", self.of.directory.display())
                    .into()
            }
            EXIT_STALLED => {
                MpiGatherFailure { why: "dcgather has stalled (DC_MPI_TIMEOUT)".to_owned(), timed_out: true }
            }
            _ => first_error_line(&std::fs::read(self.of.log()).unwrap_or_default())
                .unwrap_or(format!("dcgather has failed with status {status}"))
                .into(),
        }
    }

    /// Checks that every gathered result is visible in the results directory. A network file system may not show the
    /// copies yet.
    fn check_results_present(&self, results: &[LocatedResult]) -> Result<(), MpiGatherFailure> {
        let present = ResultStore::open(&OpenDir::open(&self.of.directory)?, self.of.uuid)?.list()?;
        match results.iter().find(|one| present.binary_search(&(one.subtask, one.attempt)).is_err()) {
            Some(one) => Err(format!("the result of subtask {} has not come", one.subtask).into()),
            None => Ok(()),
        }
    }
}

/// Returns the first line of the gather job's log that dcgather itself wrote, or else the first line that contains a
/// letter.
fn first_error_line(log: &[u8]) -> Option<String> {
    let log = String::from_utf8_lossy(log);
    let own = log.lines().find_map(|line| line.strip_prefix("dcgather: "));
    let line = own.or_else(|| log.lines().find(|line| line.contains(char::is_alphabetic)))?;
    Some(dc_model::syntax::escape::escape_controls(line).to_string())
}
