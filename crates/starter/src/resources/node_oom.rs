//! Recognises a rank that Linux has killed within its memory limit, because the jobs of its node had reached their
//! common limit (docs/design/node-memory.md). Only control groups of version 2 tell whose limit was reached.

use crate::table::AttemptEntry;
use dc_exec::DcExecConfig;
use std::fs;
use std::path::Path;

pub const NODE_OOM_NOTICE: &str =
    "the node ran out of memory, although this job was within its limit: the run is interrupted";
/// Later attempts fail, because the node's memory may stay in use.
const INTERRUPTED_ATTEMPTS_MAX: u32 = 8;

/// Whether the end of this attempt counts as a fault of its node.
pub fn is_killed_by_node(entry: &AttemptEntry) -> bool {
    let Some(group) = &entry.cgroup else { return false };
    if entry.launch.attempt.0 > INTERRUPTED_ATTEMPTS_MAX || !group.was_oom_killed() {
        return false;
    }
    let Some(file) = group.memory_stat_file() else { return false };
    let Some(config) = DcExecConfig::installed() else { return false };
    match (file.parent(), config.cgroup) {
        (Some(rank), Some(all_jobs)) => has_stayed_within_limits(rank, &all_jobs),
        _ => false,
    }
}

/// Whether one of the groups from `rank` up to, but without, `all_jobs` has a limit, and none has run out of memory.
fn has_stayed_within_limits(rank: &Path, all_jobs: &Path) -> bool {
    let mut has_limit = false;
    for group in rank.ancestors() {
        if group == all_jobs {
            return has_limit;
        }
        let events = fs::read_to_string(group.join("memory.events.local")).unwrap_or_default();
        if !events.lines().any(|line| line == "oom 0") {
            return false;
        }
        let limit = fs::read_to_string(group.join("memory.max")).unwrap_or_default();
        has_limit |= limit.trim().parse::<u64>().is_ok();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_with_a_limit_that_it_has_not_reached_is_excused() {
        let all_jobs = tempfile::tempdir().unwrap();
        let script = all_jobs.path().join("script");
        let rank = script.join("rank");
        fs::create_dir_all(&rank).unwrap();
        fs::write(rank.join("memory.max"), "max\n").unwrap();
        fs::write(rank.join("memory.events.local"), "oom 0\noom_kill 1\n").unwrap();
        let cases = [
            ("900\n", "oom 0\n", true),
            ("900\n", "oom 1\n", false),
            ("max\n", "oom 0\n", false),
            ("900\n", "", false),
        ];
        for (limit, events, is_excused) in cases {
            fs::write(script.join("memory.max"), limit).unwrap();
            fs::write(script.join("memory.events.local"), events).unwrap();
            assert_eq!(has_stayed_within_limits(&rank, all_jobs.path()), is_excused, "{limit} {events}");
            assert!(!has_stayed_within_limits(&rank, Path::new("/elsewhere")));
        }
    }
}
