//! Polls /proc for conditions that no event announces, until they hold or a deadline passes.

use super::DEADLINE;
use dc_model::JobUuid;
use dc_test_support::process::with_env_variable;
use dc_test_support::wait::holds_within;
use std::fs;

/// Polls until the condition holds.
pub fn until(what: &str, condition: impl FnMut() -> bool) {
    holds_within(DEADLINE, what, condition);
}

/// The live processes that have the job's `DC_JOB_UUID`.
pub fn job_pids(job: JobUuid) -> Vec<i32> {
    with_env_variable("DC_JOB_UUID", job.to_string()).iter().map(|process| process.pid).collect()
}

/// The number in a file, once the file is complete (ends with a newline).
pub fn number_in(path: &std::path::Path) -> i32 {
    let mut number = None;
    until(&format!("a number in {}", path.display()), || {
        let text = fs::read_to_string(path).unwrap_or_default();
        number = text.strip_suffix('\n').and_then(|t| t.trim().parse().ok());
        number.is_some()
    });
    number.unwrap()
}
