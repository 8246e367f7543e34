//! Measures the CPU and write activity of processes and their descendants, from /proc.

use super::children;
use dc_model::wire::AttemptUsage;
use nix::unistd::Pid;
use std::collections::HashMap;
use std::time::Duration;

/// The unit of CPU times in /proc.
const CLOCK_TICK: Duration = Duration::from_millis(10);
/// Processes count as working if their CPU time is at least the elapsed time divided by this.
const BUSY_CORE_DIVISOR: u32 = 20;
/// Processes count as working if they write at least this many bytes a second.
const BUSY_BYTES_PER_SECOND: u128 = 64 << 10;
/// The maximum number of processes whose activity is measured at once.
const MEASURED_PROCESSES_MAX: usize = 1000;

/// The CPU time and written bytes of processes since they started.
#[derive(Clone, Default, Debug)]
pub struct ProcessActivity {
    by_pid: HashMap<Pid, ActivityCounters>,
    is_busy: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct ActivityCounters {
    ticks: u64,
    written_bytes: u64,
}

impl ProcessActivity {
    /// Measures these processes and all their descendants.
    #[must_use]
    pub fn measure(pids: &[Pid]) -> Self {
        let (mut work, mut left) = (Self::default(), pids.to_vec());
        while let Some(pid) = left.pop() {
            if work.by_pid.len() >= MEASURED_PROCESSES_MAX {
                break;
            }
            let Some((state, ticks)) = read_state_and_cpu_ticks(pid) else { continue };
            // Ready to run, or waiting for a disk.
            work.is_busy |= matches!(state, b'R' | b'D');
            work.by_pid.insert(pid, ActivityCounters { ticks, written_bytes: read_written_bytes(pid) });
            left.extend(children::children_of(pid).unwrap_or_default());
        }
        work
    }

    /// The processes' total CPU time, and the peak memory of the largest.
    #[must_use]
    pub fn usage(&self) -> AttemptUsage {
        let cpu_us = self.by_pid.values().map(|done| done.ticks * CLOCK_TICK.as_micros() as u64).sum();
        let peak_bytes = self.by_pid.keys().filter_map(|pid| read_peak_memory_bytes(*pid)).max().unwrap_or(0);
        AttemptUsage { cpu_us, peak_bytes, ..AttemptUsage::default() }
    }

    /// Whether the processes have done anything at all since an earlier measurement.
    #[must_use]
    pub fn has_changed(&self, earlier: &Self) -> bool {
        self.is_busy || self.by_pid != earlier.by_pid
    }

    /// Whether the processes have done significant work since an earlier measurement.
    #[must_use]
    pub fn has_worked_since(&self, earlier: &Self, elapsed: Duration) -> bool {
        let (mut ticks, mut written_bytes) = (0, 0);
        for (pid, now) in &self.by_pid {
            let then = earlier.by_pid.get(pid).copied().unwrap_or_default();
            ticks += now.ticks.saturating_sub(then.ticks);
            written_bytes += now.written_bytes.saturating_sub(then.written_bytes);
        }
        let ran = CLOCK_TICK.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX));
        let has_run = ticks > 0 && ran >= elapsed / BUSY_CORE_DIVISOR;
        let bytes_min = BUSY_BYTES_PER_SECOND * elapsed.as_millis() / 1000;
        // A process that only wakes now and then is found ready to run once in a while, but seldom twice in a row.
        (self.is_busy && earlier.is_busy)
            || has_run
            || (written_bytes > 0 && u128::from(written_bytes) >= bytes_min)
    }
}

/// Whether a signal or a debugger has stopped the process.
#[must_use]
pub fn is_stopped(pid: Pid) -> bool {
    matches!(read_state_and_cpu_ticks(pid), Some((b'T' | b't', _)))
}

fn read_peak_memory_bytes(pid: Pid) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"))?;
    kib.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// The state of a process, and the CPU time of it and of the children it has waited for.
fn read_state_and_cpu_ticks(pid: Pid) -> Option<(u8, u64)> {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let after = stat.iter().rposition(|b| *b == b')')? + 1;
    let fields: Vec<&str> = std::str::from_utf8(stat.get(after..)?).ok()?.split_ascii_whitespace().collect();
    let ticks = fields.get(11..15)?.iter().filter_map(|field| field.parse::<u64>().ok()).sum();
    Some((*fields.first()?.as_bytes().first()?, ticks))
}

/// The bytes written by a process and the children it has waited for; 0 if that may not be read.
fn read_written_bytes(pid: Pid) -> u64 {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    io.lines().find_map(|line| line.strip_prefix("wchar: ")?.trim().parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn work(ticks: u64, written_bytes: u64) -> ProcessActivity {
        ProcessActivity {
            by_pid: HashMap::from([(Pid::from_raw(7), ActivityCounters { ticks, written_bytes })]),
            is_busy: false,
        }
    }

    #[test]
    fn light_activity_does_not_count_as_work() {
        let second = Duration::from_secs(1);
        for (ticks, written, expected) in
            [(0, 0, false), (2, 500, false), (5, 0, true), (0, 64 << 10, true), (0, 1 << 10, false)]
        {
            let now = work(100 + ticks, 1000 + written);
            assert_eq!(now.has_changed(&work(100, 1000)), ticks + written > 0);
            assert_eq!(
                now.has_worked_since(&work(100, 1000), second),
                expected,
                "{ticks} ticks, {written} bytes"
            );
        }
        assert!(!work(0, 0).has_worked_since(&work(0, 0), Duration::ZERO));
        let runnable = ProcessActivity { is_busy: true, ..work(0, 0) };
        assert!(runnable.has_worked_since(&runnable, second));
        assert!(!runnable.has_worked_since(&work(0, 0), second));
    }

    #[test]
    fn own_writes_count_as_work() {
        let me = nix::unistd::getpid();
        let before = ProcessActivity::measure(&[me]);
        assert!(before.by_pid.contains_key(&me));
        std::fs::write("/dev/null", vec![0; 1 << 20]).unwrap();
        assert!(ProcessActivity::measure(&[me]).has_worked_since(&before, Duration::from_secs(1)));
    }
}
