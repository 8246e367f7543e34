//! `--notify`: the variables that tell its command how a job ended.

use crate::EndState;

/// The time limit of the command, in seconds.
pub const LIMIT_S: u64 = 60;
/// The key with which the command is submitted as a job: this, and the number of the job that ended.
pub const KEY: &[u8; 8] = b"dcnotify";

/// A job on one machine has no `id`.
#[must_use]
pub fn variables(id: Option<u64>, name: &str, status: u8, state: EndState) -> [(&'static str, String); 4] {
    [
        ("DC_NOTIFY_JOB", id.map(|id| id.to_string()).unwrap_or_default()),
        ("DC_NOTIFY_NAME", name.to_owned()),
        ("DC_NOTIFY_STATE", state.word().to_owned()),
        ("DC_NOTIFY_STATUS", status.to_string()),
    ]
}
