//! The jobs that a scheduler submits for a user's job: its `--notify` command, and the merge of its results.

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

/// Prefix of the key under which the merge of a detached job is submitted as a job.
pub const MERGE_KEY_PREFIX: &[u8; 8] = b"dcmerges";
/// The exit status by which such a job asks for another node, because this one does not see the merge's targets.
pub const MERGE_DECLINED_STATUS: u8 = 75;
/// The variable of such a job with the directories that it needs, and what tells them from others of their names.
pub const MERGE_DIRECTORIES_VARIABLE: &str = "DC_MERGE_DIRECTORIES";
