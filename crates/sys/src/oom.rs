//! Linux's counts of the processes that it has killed for lack of memory.

use std::path::Path;

/// The variable of a rank with a memory limit that names its control group's count.
pub const OOM_KILLS_VARIABLE: &str = "DC_OOM_KILLS";

/// Reads the count in /proc/vmstat, or in a control group's `memory.events` or `memory.oom_control`.
#[must_use]
pub fn read_oom_kill_count(path: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
}
