//! Gathers results by MPI: a helper job, with a process on each node that has results, copies them into dcrun's
//! directory. The scheduler starts it at once or refuses it. Results still missing afterwards are fetched over dcrun's
//! own connections.

use crate::run::prepare::{GatherProgram, parse_mpi_timeout};
use crate::run::ui::reporter::MpiGatherFailure;
use dc_client::fetch::{LocatedResult, SharedNodeList};
use dc_client::follow::{JobSubscription, SubscriptionUpdate};
use dc_client::{InterruptSource, PreparedSubmission, SchedulerConnection, SchedulerTarget};
use dc_model::cluster::client::{FromClient, JobRef};
use dc_model::cluster::{NodeRequest, NodeRow, NodeState, ResourceRequest};
use dc_model::job::JobRecord;
use dc_model::{JobUuid, exit};
use dc_spool::result::ResultStore;
use dc_sys::files::{OpenDir, TMP_PREFIX};
use nix::poll::poll;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The slowest network speed that the timeout of an MPI gather allows for, in bytes per second.
const GATHER_BYTES_PER_S_MIN: u64 = 10 << 20;
/// How long to wait for a stopped gather job to end.
const GATHER_STOP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL_MS: u8 = 100;
/// dcgather's exit status if no node sees the results directory. The next constant is its status if the transfer has
/// stalled.
const EXIT_DIRECTORY_UNSEEN: u8 = 3;
const EXIT_STALLED: u8 = 4;

/// Copies one job's results from its nodes into dcrun's directory, by running dcgather as an MPI job.
pub struct MpiGather<'a> {
    pub job: &'a JobRecord,
    /// The job id at the scheduler.
    pub id: u64,
    pub target: &'a Arc<SchedulerTarget>,
    pub nodes: &'a SharedNodeList,
    pub directory: &'a Path,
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
    /// Copies these subtask results into dcrun's results directory with dcgather. On success, all match the journal's
    /// checksums.
    pub fn copy_results(
        &self,
        gatherer: GatherProgram,
        results: &[LocatedResult],
    ) -> Result<(), MpiGatherFailure> {
        let (list, log) = (self.directory.join("wanted"), self.directory.join(format!("{TMP_PREFIX}gather")));
        let mut wanted = String::new();
        for LocatedResult { subtask, attempt, meta, .. } in results {
            let _ = writeln!(wanted, "{subtask} {attempt} {} {}", meta.len, meta.crc);
        }
        let written = std::fs::write(&list, wanted).and_then(|()| std::fs::write(&log, ""));
        let ran = match written {
            Ok(()) => self.run_gather_job(gatherer, results, &log),
            Err(error) => Err(format!("{}: {error}", list.display()).into()),
        };
        let said = first_error_line(&std::fs::read(&log).unwrap_or_default());
        // If this fails, the files are removed with the directory.
        let _ = [list, log].map(std::fs::remove_file);
        match ran? {
            exit::OK => self.check_results_present(results),
            EXIT_DIRECTORY_UNSEEN => Err(format!(
                "no node sees {}: name a shared directory with --spool",
                self.directory.display()
            )
            .into()),
            EXIT_STALLED => Err(MpiGatherFailure {
                why: "dcgather has stalled (DC_MPI_TIMEOUT)".to_owned(),
                timed_out: true,
            }),
            status => Err(said.unwrap_or(format!("dcgather has failed with status {status}")).into()),
        }
    }

    /// Checks that every gathered result is visible in the results directory. A network file system may not show the
    /// copies yet.
    fn check_results_present(&self, results: &[LocatedResult]) -> Result<(), MpiGatherFailure> {
        let present = ResultStore::open(&OpenDir::open(self.directory)?, self.job.uuid)?.list()?;
        match results.iter().find(|one| present.binary_search(&(one.subtask, one.attempt)).is_err()) {
            Some(one) => Err(format!("the result of subtask {} has not come", one.subtask).into()),
            None => Ok(()),
        }
    }

    /// Runs the gather job and returns its exit status.
    fn run_gather_job(
        &self,
        gatherer: GatherProgram,
        results: &[LocatedResult],
        log: &Path,
    ) -> Result<u8, MpiGatherFailure> {
        let timeout = parse_mpi_timeout(std::env::var_os("DC_MPI_TIMEOUT").as_deref())?;
        let bytes: u64 = results.iter().map(|one| one.meta.len).sum();
        let patience = timeout + Duration::from_secs(bytes / GATHER_BYTES_PER_S_MIN);
        let numbers: BTreeSet<u32> = results.iter().filter_map(|one| one.node).collect();
        let host = nix::unistd::gethostname().unwrap_or_default();
        // This host may be the only one that sees the directory.
        let is_here = |row: &NodeRow| row.state == NodeState::Up && host == *row.name;
        let takes_part = |row: &NodeRow| numbers.contains(&row.number) || is_here(row);
        let only: Vec<String> =
            self.nodes.get().into_values().filter(takes_part).map(|row| row.name).collect();
        let (ranks, uuid) = (only.len() as u32, self.job.uuid.to_string());
        let (record, inputs) =
            gatherer.build_job([self.directory.as_ref(), uuid.as_ref()], ranks, log, timeout)?;
        let request = ResourceRequest {
            nodes: NodeRequest { nodes_min: ranks, ranks_per_node: 1, only, ..NodeRequest::default() },
            inputs: inputs.encode(),
            allocation: Some(self.id),
            ..ResourceRequest::default()
        };
        let (connection, _, attached) = PreparedSubmission::new(&record, request)?.send_and_attach(
            SchedulerConnection::connect(self.target)?,
            self.target,
            self,
        )?;
        let mut follower = JobSubscription::new(connection, Arc::clone(self.target), record.uuid, attached)?;
        let started_at = Instant::now();
        let abort_reason = || {
            let lost = self
                .nodes
                .get()
                .into_values()
                .find(|row| row.state == NodeState::Lost && numbers.contains(&row.number));
            if started_at.elapsed() > patience {
                let why = format!("dcgather has not ended in {} s (DC_MPI_TIMEOUT)", patience.as_secs());
                return Some(MpiGatherFailure { why, timed_out: true });
            }
            let lost = lost.map(|row| format!("{} is lost", row.name).into());
            lost.or_else(|| (self.is_stopped)().then(|| "the job is stopped".into()))
        };
        let ended = wait_for_exit_status(&mut follower, abort_reason);
        if ended.is_err() {
            stop_gather_job(&mut follower, record.uuid);
        }
        follower.close();
        ended
    }
}

/// Waits until the gather job ends and returns its exit status, unless `abort_reason` returns a failure first.
fn wait_for_exit_status(
    follower: &mut JobSubscription,
    abort_reason: impl Fn() -> Option<MpiGatherFailure>,
) -> Result<u8, MpiGatherFailure> {
    loop {
        for update in follower.pump() {
            match update {
                SubscriptionUpdate::Ended(status) => return Ok(status),
                SubscriptionUpdate::Failed(error) => return Err(error.into()),
                SubscriptionUpdate::Disconnected(why) => return Err(why.into()),
                _ => {}
            }
        }
        abort_reason().map_or(Ok(()), Err)?;
        follower.flush();
        // Errors such as EINTR are ignored: the next turn checks what has come.
        let _ = poll(&mut [follower.poll_interest().0], POLL_INTERVAL_MS);
    }
}

/// Stops the gather job, so that it writes nothing more into the results directory.
fn stop_gather_job(follower: &mut JobSubscription, job: JobUuid) {
    const STOP_REASON_SIGNAL: u8 = 3;
    let (job, signal, started_at) = (JobRef::Uuid(job), Signal::SIGTERM as u8, Instant::now());
    follower.send(|request| FromClient::Stop { request, job, reason: STOP_REASON_SIGNAL, signal });
    if follower.is_connected() {
        let _ = wait_for_exit_status(follower, || {
            (started_at.elapsed() > GATHER_STOP_TIMEOUT).then(|| "it goes on".into())
        });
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
