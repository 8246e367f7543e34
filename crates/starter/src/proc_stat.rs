//! Tells from `/proc/PID/stat` whether a process has ended, and how.

use nix::unistd::Pid;
use std::fs;

/// A field of `/proc/PID/stat`, counted from the state.
fn stat_field(pid: Pid, at: usize) -> Option<String> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    Some(String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split_whitespace().nth(at)?.to_owned())
}

/// Whether a process has ended or begun to. The kernel closes its files only after that, whatever their state.
pub fn is_exiting(pid: Pid) -> bool {
    const FLAGS_STAT_FIELD: usize = 6;
    const PF_EXITING: u64 = 4;
    let flags = stat_field(pid, FLAGS_STAT_FIELD).and_then(|field| field.parse::<u64>().ok());
    match flags {
        Some(flags) => flags & PF_EXITING != 0,
        None => true,
    }
}

/// The status of a process that has ended and is not reaped, as waitpid(2) gives it.
pub fn wait_status(pid: Pid) -> Option<i32> {
    const EXIT_CODE_STAT_FIELD: usize = 49;
    stat_field(pid, 0).filter(|state| state == "Z")?;
    stat_field(pid, EXIT_CODE_STAT_FIELD)?.parse().ok()
}
