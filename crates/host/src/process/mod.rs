//! Inspects and signals processes: their children, job tags and activity.

pub mod activity;
pub mod children;
pub mod exiting;
mod pidfd;
pub mod syscalls;
pub mod tag;
pub mod tree;
pub mod usage;

use nix::sys::signal::{SigSet, Signal};

/// The signals that this process ignores; empty if /proc does not report them.
#[must_use]
pub fn ignored_signals() -> SigSet {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default();
    Signal::iterator().filter(|signal| mask >> (*signal as i32 - 1) & 1 == 1).collect()
}
