//! Stops or kills the process groups of attempts, for which the table alone is needed.

use super::{AttemptEntry, AttemptKey, AttemptTable};
use dc_host::process::syscalls::{signal_group, signal_process};
use dc_host::sweep::kill_descendants;
use nix::libc::{SIGKILL, SIGSTOP};

/// Sends SIGSTOP to a newly launched attempt if the job's other ranks are stopped by SIGSTOP.
pub fn freeze_if_job_frozen(table: &AttemptTable, key: AttemptKey) {
    if table.is_frozen()
        && let Some(process) = table.process(key)
        // The process group may not exist yet.
        && signal_group(process.pid, SIGSTOP as u8).is_err()
    {
        let _ = signal_process(process.pid, SIGSTOP as u8);
    }
}

pub fn kill_process_group(table: &AttemptTable, key: AttemptKey) {
    let Some(entry) = table.get(key) else { return };
    let Some(pid) = table.unreaped_pid(key) else { return };
    let _ = signal_group(pid, SIGKILL as u8);
    if entry.report.is_none() {
        // The process may have left its group.
        let _ = signal_process(pid, SIGKILL as u8);
    }
}

/// Kills all ranks and their descendants. Returns whether no process of the job is left: one that is stuck in the kernel
/// (on a disk that hangs) has its SIGKILL pending.
pub fn kill_all_processes(table: &AttemptTable) -> bool {
    // Process groups are killed first: they contain most processes.
    for process in table.values().filter_map(AttemptEntry::running_process) {
        let _ = signal_group(process.pid, SIGKILL as u8);
    }
    kill_descendants(&[]).is_ok()
}
