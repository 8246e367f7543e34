//! The state directory's lock. The kernel releases it when its owner exits, and the lock file names that owner.

use crate::StoreError;
use dc_spool::layout::LOCK_FILE;
use dc_spool::lock::{JobLock, JobLockError};
use dc_sys::files::{OpenDir, escaped};

/// Takes the state directory's lock without waiting. The error names the current owner.
pub(crate) fn acquire_lock(dir: &OpenDir) -> Result<JobLock, StoreError> {
    let boot = boot_id();
    match JobLock::acquire_with_record(dir, &format!("{} {boot}", std::process::id())) {
        Ok(lock) => Ok(lock),
        Err(JobLockError::File(error)) => Err(error.into()),
        Err(JobLockError::Held { dir: path, .. }) => {
            Err(StoreError::Locked { owner: owner_description(dir, &boot), dir: path })
        }
    }
}

/// Describes the process that holds the state directory's lock, if any.
pub(crate) fn lock_holder(dir: &OpenDir) -> Option<String> {
    JobLock::is_held(dir).then(|| owner_description(dir, &boot_id()))
}

fn owner_description(dir: &OpenDir, boot: &str) -> String {
    let text = dir.read(LOCK_FILE, 256).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let mut words = text.split_ascii_whitespace();
    match (words.next().and_then(|pid| pid.parse::<u32>().ok()), words.next()) {
        (Some(pid), Some(other)) if other != boot => {
            format!("process {pid} of another boot or host (boot id {})", escaped(other))
        }
        (Some(pid), _) => format!("process {pid}"),
        (None, _) => "another process".to_owned(),
    }
}

fn boot_id() -> String {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let text = text.trim();
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}
