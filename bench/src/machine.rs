//! A description of the machine in one line, for comparisons.

use crate::error::BenchError;
use nix::sched::{CpuSet, sched_getaffinity};
use nix::sys::resource::{Resource, getrlimit};
use nix::unistd::Pid;
use std::{fs, io};

/// CPUs that this process, and so its children, may use.
pub fn allowed_cpus() -> usize {
    let set = sched_getaffinity(Pid::from_raw(0)).unwrap_or_default();
    (0..CpuSet::count()).filter(|cpu| set.is_set(*cpu).unwrap_or(false)).count().max(1)
}

pub fn available_mb() -> Result<u64, BenchError> {
    Ok(read_number("/proc/meminfo", "MemAvailable:")? * 1024 / 1_000_000)
}

/// The most threads and processes that this user can have.
pub fn threads_max() -> Result<u64, BenchError> {
    let (of_user, _) = getrlimit(Resource::RLIMIT_NPROC).map_err(BenchError::os("getrlimit"))?;
    Ok(of_user.min(read_number("/proc/sys/kernel/pid_max", "")?))
}

/// The number that follows `label` in a file.
fn read_number(path: &str, label: &str) -> Result<u64, BenchError> {
    let text = fs::read_to_string(path).map_err(BenchError::io("read", path.as_ref()))?;
    let word = text.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next());
    let number = word.unwrap_or_default().parse().map_err(io::Error::other);
    number.map_err(BenchError::io("understand", path.as_ref()))
}

pub fn describe() -> String {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info
        .lines()
        .find(|line| line.starts_with("model name"))
        .and_then(|line| line.split_once(": "))
        .map_or("unknown processor", |(_, model)| model);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!("{model}, {} allowed CPUs, Linux {}", allowed_cpus(), kernel.trim())
}
