//! `-W`: waits for the end of a job, also over an outage of the scheduler.

use super::Failed;
use dc_client::follow::{FollowError, Follower, Update};
use dc_client::{Connection, Target};
use dc_model::cluster::client::WhichJob;
use std::sync::Arc;
use std::time::Duration;

/// The status of the job, and the reason of a failure.
pub fn until_ended(target: Target, id: u64) -> Result<(u8, String), Failed> {
    let attach = |connection: &mut Connection| connection.attach(WhichJob::Id(id), &());
    let (connection, attached) = Connection::until_answered(None, &target, Duration::MAX, &(), attach)?;
    let job = attached.record().map_err(|error| connection.invalid(error))?.uuid;
    let target = Arc::new(target);
    let mut follower = Follower::new(connection, Arc::clone(&target), job, attached)?;
    loop {
        for update in follower.turn() {
            match update {
                Update::Ended(status) => {
                    follower.close();
                    return Ok((status, reason(&target, id).unwrap_or_default()));
                }
                Update::Failed(FollowError::Connection(error)) => return Err(error.into()),
                Update::Failed(error) => return Err(Failed::own(error.to_string())),
                _ => {}
            }
        }
        follower.wait();
    }
}

fn reason(target: &Target, id: u64) -> Option<String> {
    let mut connection = Connection::dial(target).ok()?;
    let row = connection.jobs(vec![id], true, &()).ok()?.pop();
    connection.close();
    row.map(|row| row.reason)
}
