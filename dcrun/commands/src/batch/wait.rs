//! `dcbatch -W`: waits for a job to end, even across a scheduler outage.

use super::CliError;
use dc_client::follow::{JobSubscription, SubscriptionError, SubscriptionUpdate};
use dc_client::{REQUEST_RETRY_TIMEOUT, SchedulerConnection, SchedulerTarget};
use dc_job::job::DurableJobState;
use dc_model::cluster::client::JobRef;
use dc_model::codec::ByteReader;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval between warnings while the scheduler is unreachable. Slurm's `sbatch --wait` warns this often while its
/// controller is down.
const OUTAGE_WARNING_INTERVAL: Duration = Duration::from_secs(18);

pub struct BatchJobEnd {
    pub status: u8,
    /// The highest status with which the script or a task exited by itself; at least 1 after a failure.
    pub script_status: u8,
    /// Why the job failed; empty if it succeeded.
    pub reason: String,
}

/// Waits for the job to end. Calls `warn_outage` each time an outage has lasted another [`OUTAGE_WARNING_INTERVAL`].
pub fn wait_until_ended(
    target: SchedulerTarget,
    id: u64,
    warn_outage: impl Fn(),
) -> Result<BatchJobEnd, CliError> {
    // The job subscription has its own retry delays.
    let target = SchedulerTarget { outage_wait: None, ..target };
    let attach = |connection: &mut SchedulerConnection| connection.attach(JobRef::Id(id), &());
    let (connection, attached) =
        SchedulerConnection::retry_until_answered(None, &target, Duration::MAX, &(), attach)?;
    let job = attached.record().map_err(|error| connection.invalid_answer(error))?.uuid;
    let target = Arc::new(target);
    let mut subscription = JobSubscription::new(connection, Arc::clone(&target), job, attached)?;
    let mut silent_since = Instant::now();
    loop {
        for update in subscription.pump() {
            match update {
                SubscriptionUpdate::Ended(status) => {
                    subscription.close();
                    let known = if status == 0 { None } else { fetch_job_failure(&target, id) };
                    let (script_status, reason) = known.unwrap_or((status, String::new()));
                    return Ok(BatchJobEnd { status, script_status, reason });
                }
                SubscriptionUpdate::Failed(SubscriptionError::Connection(error)) => return Err(error.into()),
                SubscriptionUpdate::Failed(error) => return Err(CliError::message(error.to_string())),
                _ => {}
            }
        }
        if subscription.is_connected() {
            silent_since = Instant::now();
        } else if silent_since.elapsed() >= OUTAGE_WARNING_INTERVAL {
            silent_since = Instant::now();
            warn_outage();
        }
        subscription.wait();
    }
}

/// Fetches [`BatchJobEnd::script_status`] and [`BatchJobEnd::reason`] for a failed job.
fn fetch_job_failure(target: &SchedulerTarget, id: u64) -> Option<(u8, String)> {
    let list = |connection: &mut SchedulerConnection| connection.list_jobs(vec![id], true, &());
    let (mut connection, mut rows) =
        SchedulerConnection::retry_until_answered(None, target, REQUEST_RETRY_TIMEOUT, &(), list).ok()?;
    let row = rows.pop()?;
    let state = connection.attach(JobRef::Id(id), &()).map(|attached| attached.state).unwrap_or_default();
    connection.close();
    let entries = DurableJobState::decode(&mut ByteReader::new(&state)).map(|state| state.subtasks);
    let own = entries
        .map(|entries| entries.iter().filter_map(|entry| entry.last_outcome?.program_exit_status()).max());
    Some((own.unwrap_or(row.status).unwrap_or(1).max(1), row.reason))
}
