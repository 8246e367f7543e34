//! `--notify`: the environment variables that describe a job's end to the notification command.

use crate::JobEndState;

/// The time limit of the `--notify` command, in seconds.
pub const NOTIFY_TIME_LIMIT_S: u64 = 60;
/// Prefix of the idempotency key under which the `--notify` command is submitted as a job. The ended job's id follows.
pub const NOTIFY_KEY_PREFIX: &[u8; 8] = b"dcnotify";

/// The notification command's environment variables. `id` is `None` for a job on one machine.
#[must_use]
pub fn notify_variables(
    id: Option<u64>,
    name: &str,
    status: u8,
    state: JobEndState,
) -> [(&'static str, String); 4] {
    [
        ("DC_NOTIFY_JOB", id.map(|id| id.to_string()).unwrap_or_default()),
        ("DC_NOTIFY_NAME", name.to_owned()),
        ("DC_NOTIFY_STATE", state.as_str().to_owned()),
        ("DC_NOTIFY_STATUS", status.to_string()),
    ]
}
