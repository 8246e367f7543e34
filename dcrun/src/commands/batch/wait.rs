//! `dcbatch -W`: waits for a job to end, even across a scheduler outage.

use super::Failed;
use dc_client::follow::{FollowError, Follower, Update};
use dc_client::{Connection, PATIENCE, Target};
use dc_model::cluster::client::WhichJob;
use dc_model::codec::Reader;
use dcsched_core::job::Durable;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Slurm's `sbatch --wait` complains this often while its controller is down.
const OUTAGE_WARNING_INTERVAL: Duration = Duration::from_secs(18);

pub struct Ended {
    pub status: u8,
    /// The highest status with which the script or a task exited by itself; at least 1 after a failure.
    pub own_status: u8,
    /// Why the job failed; empty if it succeeded.
    pub reason: String,
}

/// Waits for the job to end. Calls `warn_outage` each time an outage has lasted another [`OUTAGE_WARNING_INTERVAL`].
pub fn until_ended(target: Target, id: u64, tell_outage: impl Fn()) -> Result<Ended, Failed> {
    // The job subscription has its own retry delays.
    let target = Target { outage_wait: None, ..target };
    let attach = |connection: &mut Connection| connection.attach(WhichJob::Id(id), &());
    let (connection, attached) = Connection::until_answered(None, &target, Duration::MAX, &(), attach)?;
    let job = attached.record().map_err(|error| connection.invalid(error))?.uuid;
    let target = Arc::new(target);
    let mut follower = Follower::new(connection, Arc::clone(&target), job, attached)?;
    let mut silent_since = Instant::now();
    loop {
        for update in follower.turn() {
            match update {
                Update::Ended(status) => {
                    follower.close();
                    let known = if status == 0 { None } else { failure(&target, id) };
                    let (own_status, reason) = known.unwrap_or((status, String::new()));
                    return Ok(Ended { status, own_status, reason });
                }
                Update::Failed(FollowError::Connection(error)) => return Err(error.into()),
                Update::Failed(error) => return Err(Failed::own(error.to_string())),
                _ => {}
            }
        }
        if follower.is_connected() {
            silent_since = Instant::now();
        } else if silent_since.elapsed() >= OUTAGE_WARNING_INTERVAL {
            silent_since = Instant::now();
            tell_outage();
        }
        follower.wait();
    }
}

/// Fetches [`BatchJobEnd::script_status`] and [`BatchJobEnd::reason`] for a failed job.
fn failure(target: &Target, id: u64) -> Option<(u8, String)> {
    let list = |connection: &mut Connection| connection.jobs(vec![id], true, &());
    let (mut connection, mut rows) = Connection::until_answered(None, target, PATIENCE, &(), list).ok()?;
    let row = rows.pop()?;
    let state = connection.attach(WhichJob::Id(id), &()).map(|attached| attached.state).unwrap_or_default();
    connection.close();
    let entries = Durable::decode(&mut Reader::new(&state)).map(|state| state.entries);
    let own = entries.map(|entries| entries.iter().filter_map(|entry| entry.last?.own_status()).max());
    Some((own.unwrap_or(row.status).unwrap_or(1).max(1), row.reason))
}
