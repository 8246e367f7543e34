//! A gather at the scheduler: submits dcgather as a job, follows it, wakes it and stops it.

use crate::prepare::{GatherProgram, parse_mpi_timeout};
use crate::ui::reporter::MpiGatherFailure;
use dc_client::follow::{JobSubscription, SubscriptionUpdate};
use dc_client::{InterruptSource, PreparedSubmission, SchedulerConnection, SchedulerTarget};
use dc_model::cluster::client::{FromClient, JobRef};
use dc_model::cluster::{NodeRequest, NodeRow, NodeState, ResourceRequest};
use dc_model::{JobId, JobUuid};
use dc_sys::files::TMP_PREFIX;
use nix::poll::poll;
use nix::sys::signal::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to wait for a stopped gather job to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_POLL_INTERVAL_MS: u8 = 100;

/// The names of a gather's nodes, by their numbers.
pub(crate) type GatherNodes = BTreeMap<u32, String>;

/// The nodes of a gather of the results on these nodes. This host is among them if it is a node: it may be the only one
/// that sees the directory.
pub(crate) fn gather_nodes<'a>(
    with_results: &BTreeSet<u32>,
    all: impl Iterator<Item = &'a NodeRow>,
) -> GatherNodes {
    let host = nix::unistd::gethostname().unwrap_or_default();
    let is_here = |row: &NodeRow| row.state == NodeState::Up && host == *row.name;
    let taking_part = all.filter(|row| with_results.contains(&row.number) || is_here(row));
    taking_part.map(|row| (row.number, row.name.clone())).collect()
}

pub(crate) fn mpi_timeout() -> Result<Duration, MpiGatherFailure> {
    Ok(parse_mpi_timeout(std::env::var_os("DC_MPI_TIMEOUT").as_deref())?)
}

/// The job whose results are gathered, and where they go.
#[derive(Clone)]
pub(crate) struct GatheredJob {
    pub uuid: JobUuid,
    /// The job id at the scheduler.
    pub id: u64,
    pub target: Arc<SchedulerTarget>,
    pub directory: PathBuf,
}

impl GatheredJob {
    /// The file that dcgather's messages are appended to, where it exists.
    pub(crate) fn log(&self) -> PathBuf {
        self.directory.join(format!("{TMP_PREFIX}gather"))
    }
}

/// A submitted gather. It is stopped when this is dropped.
pub(crate) struct GatherJob {
    pub program: PathBuf,
    pub nodes: GatherNodes,
    uuid: JobUuid,
    follower: JobSubscription,
    status: Option<u8>,
}

impl GatherJob {
    /// Submits a gather. One that `sleeps` starts its MPI, and then waits for [`GatherJob::wake`].
    pub(crate) fn submit(
        of: &GatheredJob,
        gatherer: GatherProgram,
        nodes: GatherNodes,
        sleeps: bool,
        signals: &impl InterruptSource,
    ) -> Result<Self, MpiGatherFailure> {
        let (program, ranks, uuid, log) =
            (gatherer.program.clone(), nodes.len() as u32, of.uuid.to_string(), of.log());
        let mut arguments: Vec<&OsStr> = vec![of.directory.as_ref(), uuid.as_ref()];
        if sleeps {
            arguments.extend([OsStr::new("--sleep"), log.as_ref()]);
        }
        let (record, inputs) = gatherer.build_job(&arguments, ranks, &log, mpi_timeout()?)?;
        let only = nodes.values().cloned().collect();
        let request = ResourceRequest {
            nodes: NodeRequest { nodes_min: ranks, ranks_per_node: 1, only, ..NodeRequest::default() },
            inputs: inputs.encode(),
            allocation: Some(JobId(of.id)),
            ..ResourceRequest::default()
        };
        let (connection, _, attached) = PreparedSubmission::new(&record, request)?.send_and_attach(
            SchedulerConnection::connect(&of.target)?,
            &of.target,
            signals,
        )?;
        let follower = JobSubscription::new(connection, Arc::clone(&of.target), record.uuid, attached)?;
        Ok(Self { program, nodes, uuid: record.uuid, follower, status: None })
    }

    pub(crate) fn has_nodes(&self, nodes: &GatherNodes) -> bool {
        nodes.keys().all(|node| self.nodes.contains_key(node))
    }

    /// Waits at most this long for news from the scheduler. Returns the gather's exit status if it has ended.
    pub(crate) fn poll(&mut self, timeout_ms: u8) -> Result<Option<u8>, MpiGatherFailure> {
        if self.status.is_none() {
            self.follower.flush();
            // Errors such as EINTR are ignored: what has come is checked next.
            let _ = poll(&mut [self.follower.poll_interest().0], timeout_ms);
        }
        for update in self.follower.pump() {
            match update {
                SubscriptionUpdate::Ended(status) => self.status = Some(status),
                SubscriptionUpdate::Failed(error) => return Err(error.into()),
                SubscriptionUpdate::Disconnected(why) => return Err(why.into()),
                _ => {}
            }
        }
        Ok(self.status)
    }

    /// Wakes the processes that sleep. One that is still being started ignores this signal.
    pub(crate) fn wake(&mut self) {
        self.follower.signal(Signal::SIGURG as u8, false, false);
    }

    pub(crate) fn wait_for_end(&mut self, timeout: Duration) {
        let started_at = Instant::now();
        while started_at.elapsed() < timeout && matches!(self.poll(STOP_POLL_INTERVAL_MS), Ok(None)) {}
    }

    /// Stops the gather and waits for its end, so that it writes nothing more and another can follow it.
    pub(crate) fn stop(mut self) {
        self.request_stop();
        if self.follower.is_connected() {
            self.wait_for_end(STOP_TIMEOUT);
        }
    }

    fn request_stop(&mut self) {
        const STOP_REASON_SIGNAL: u8 = 3;
        if self.status.is_none() {
            let (job, signal) = (JobRef::Uuid(self.uuid), Signal::SIGTERM as u8);
            self.follower.send(|request| FromClient::Stop {
                request,
                job,
                reason: STOP_REASON_SIGNAL,
                signal,
            });
            self.follower.flush();
        }
    }
}

impl Drop for GatherJob {
    fn drop(&mut self) {
        self.request_stop();
        self.follower.close();
    }
}
