//! Distinguishes a filter that waits for more input from one that works on a slow item: both are silent, with an empty
//! pipe. A wrong "idle" only sends a busy filter one more item ahead.

use dc_host::process::children::descendants;
use nix::unistd::Pid;
use std::fs;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum WorkerActivity {
    Idle,
    /// A process waits for a timer: that may be the work, or a helper beside it.
    Sleeping,
    Busy,
}

/// Whether an item worker is idle, sleeping or busy: the highest activity among all processes below its supervisor.
pub(super) fn descendant_activity(supervisor: Pid) -> WorkerActivity {
    descendants(supervisor).into_iter().map(process_activity).max().unwrap_or(WorkerActivity::Idle)
}

fn process_activity(pid: Pid) -> WorkerActivity {
    let is_busy = |thread: fs::DirEntry| {
        let stat = fs::read(thread.path().join("stat")).unwrap_or_default();
        // The state follows the name, which is in parentheses.
        let state = stat.iter().rposition(|byte| *byte == b')').and_then(|at| stat.get(at + 2));
        matches!(state, Some(state) if !b"SZXI".contains(state))
    };
    if fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().any(is_busy) {
        return WorkerActivity::Busy;
    }
    let waits_in = fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
    if waits_in.contains("nanosleep") { WorkerActivity::Sleeping } else { WorkerActivity::Idle }
}
