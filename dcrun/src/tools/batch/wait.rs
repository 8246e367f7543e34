//! `-W`: waits for the end of a job, also over an outage of the scheduler.

use super::PAUSE;
use crate::sched::{ClusterError, Target, Wire};
use dc_model::cluster::client::WhichJob;
use dc_model::cluster::{FromClient, ToClient};
use std::time::Duration;

const ATTACH: u64 = 3;
const LIST: u64 = 4;
const TURN: Duration = Duration::from_secs(1);

/// The status of the job, and the reason of a failure.
pub fn until_ended(target: &Target, id: u64) -> Result<(u8, String), ClusterError> {
    loop {
        match follow(target, id) {
            Err(error) if error.may_pass() => {
                std::thread::park_timeout(PAUSE);
            }
            ended => return ended,
        }
    }
}

/// Follows the job on one connection.
fn follow(target: &Target, id: u64) -> Result<(u8, String), ClusterError> {
    let mut wire = Wire::dial(target)?;
    wire.ask(&FromClient::Attach { request: ATTACH, job: WhichJob::Id(id), after: 0 }, ATTACH, &())?;

    let mut messages = Vec::new();
    loop {
        let turned = wire.turn(&mut messages);
        for message in messages.drain(..) {
            match message {
                // The end is sent after all decisions, and those only as far as they are acknowledged.
                ToClient::Records { job, durable_seq: seq, .. } => {
                    wire.send(&FromClient::Window { job, seq })?
                }
                ToClient::Ended { status, .. } => {
                    let question = FromClient::ListJobs { request: LIST, ids: vec![id], ended: true };
                    let reason = match wire.ask(&question, LIST, &()) {
                        Ok(ToClient::Jobs { mut jobs, .. }) => jobs.pop().map(|row| row.reason),
                        _ => None,
                    };
                    wire.close();
                    return Ok((status, reason.unwrap_or_default()));
                }
                _ => {}
            }
        }
        turned?;
        wire.wait(TURN);
    }
}
