//! Linux's count of the bytes that an attempt's processes have passed to write calls. It includes every file system,
//! and output and pipes too, so only a count of zero proves anything.

use crate::table::AttemptEntry;
use dc_host::process::activity::is_stopped;
use dc_host::process::syscalls::signal_process;
use dc_host::process::tree::{is_alive, writing_descriptors};
use dc_host::process::usage::ProcessTreeUsage;
use dc_model::usage::UsageTotals;
use nix::libc::{SIGCONT, SIGSTOP};
use nix::unistd::Pid;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

/// How long the starter waits for processes to obey SIGSTOP. One that is in a long system call runs on.
const FREEZE_TIMEOUT: Duration = Duration::from_millis(50);
const FREEZE_POLL_INTERVAL: Duration = Duration::from_micros(500);

#[derive(Clone, Copy, Debug)]
pub(super) struct OwnWrites {
    /// The part of the count that is not the attempt's.
    bytes_before: u64,
}

impl OwnWrites {
    pub fn from_now(entry: &AttemptEntry, worker: Option<Pid>) -> Self {
        let bytes_before = match worker {
            Some(pid) => ProcessTreeUsage::measure(&[pid]).totals.written_bytes,
            // A new process writes one byte to enter each of its control groups.
            None => entry.cgroup_join_files().len() as u64,
        };
        Self { bytes_before }
    }

    /// Every program has read its own file, so counts without reads are unavailable.
    fn is_unchanged(self, counts: UsageTotals) -> bool {
        counts.read_bytes > 0 && counts.written_bytes <= self.bytes_before
    }

    /// Whether the reaped processes of an attempt have written nothing.
    pub fn are_absent(self, entry: &AttemptEntry) -> bool {
        self.is_unchanged(entry.meter.reaped())
    }

    /// Whether a running attempt has written nothing, and has nothing in a buffer either.
    pub fn are_absent_so_far(self, entry: &AttemptEntry, roots: &[Pid]) -> bool {
        let tree = ProcessTreeUsage::measure(roots);
        self.is_unchanged(tree.totals.plus(entry.meter.reaped())) && !tree.pids.into_iter().any(has_open_file)
    }

    /// Like [`Self::are_absent_so_far`], but the processes cannot write before they are killed.
    pub fn freeze_if_absent(self, entry: &AttemptEntry, roots: &[Pid]) -> bool {
        let pids = ProcessTreeUsage::measure(roots).pids;
        let signal_all = |signal: i32| {
            for pid in &pids {
                let _ = signal_process(*pid, signal as u8);
            }
        };
        let is_frozen = |pid: &Pid| is_stopped(*pid) || !is_alive(*pid);
        signal_all(SIGSTOP);
        let deadline = Instant::now() + FREEZE_TIMEOUT;
        while !pids.iter().all(is_frozen) && Instant::now() < deadline {
            std::thread::sleep(FREEZE_POLL_INTERVAL);
        }
        // A child that was started meanwhile has not got the signal.
        let are_absent = ProcessTreeUsage::measure(roots).pids.iter().all(is_frozen)
            && self.are_absent_so_far(entry, roots);
        if !are_absent {
            signal_all(SIGCONT);
        }
        are_absent
    }
}

/// Whether a process has a file of its own open for writing. A persistent worker may hold lines of finished subtasks
/// for it, which a kill would lose.
fn has_open_file(pid: Pid) -> bool {
    writing_descriptors(pid).any(|link| {
        let is_stream = link.ends_with("1") || link.ends_with("2");
        !is_stream && matches!(link.metadata(), Ok(file) if file.is_file() && file.nlink() > 0)
    })
}
