//! Resource usage of processes: CPU time and peak memory, read from /proc while they live.

use crate::error::BenchError;
use nix::sys::resource::{Usage as Resources, UsageWho, getrusage};
use nix::sys::time::TimeVal;
use nix::time::ClockId;
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

/// Resource usage of one process so far.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct ProcessUsage {
    /// Peak resident memory, in bytes.
    pub peak_bytes: u64,
    /// The process's own user and system time.
    pub cpu: Duration,
    /// User and system time of reaped children and their descendants.
    pub children_cpu: Duration,
}

/// Usage of a run's own processes: dcrun, and the starters among its children.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct DcrunUsage {
    pub dcrun: ProcessUsage,
    /// The usage of all starters together, if there were several.
    pub starter: ProcessUsage,
}

impl DcrunUsage {
    /// The sum of both peaks.
    pub fn peak_bytes(&self) -> u64 {
        self.dcrun.peak_bytes + self.starter.peak_bytes
    }
}

/// Samples a run's usage periodically; the last sample counts.
#[derive(Default, Debug)]
pub struct UsageSampler {
    dcrun: ProcessUsage,
    starters: BTreeMap<i32, ProcessUsage>,
}

impl UsageSampler {
    /// Takes a sample. The kernel keeps peaks, so only one after the last sample can be missed.
    pub fn sample(&mut self, dcrun: i32) {
        update_usage(dcrun, &mut self.dcrun);
        for pid in starters_of(dcrun) {
            update_usage(pid, self.starters.entry(pid).or_default());
        }
    }

    pub fn totals(&self) -> DcrunUsage {
        let mut starter = ProcessUsage::default();
        for usage in self.starters.values() {
            starter.peak_bytes = starter.peak_bytes.max(usage.peak_bytes);
            starter.cpu += usage.cpu;
            starter.children_cpu += usage.children_cpu;
        }
        DcrunUsage { dcrun: self.dcrun, starter }
    }
}

fn update_usage(pid: i32, usage: &mut ProcessUsage) {
    if let Some((cpu, children_cpu)) = cpu_times(pid) {
        (usage.cpu, usage.children_cpu) = (cpu, children_cpu);
    }
    // A zombie still has times, but no memory.
    usage.peak_bytes = usage.peak_bytes.max(peak_bytes(pid).unwrap_or(0));
}

/// CPU times of a process, and of its reaped children.
fn cpu_times(pid: i32) -> Option<(Duration, Duration)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name may contain anything; the field after it is the third.
    let fields: Vec<&str> = stat.get(stat.rfind(')')? + 2..)?.split(' ').collect();
    let ticks = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    let time = |a: usize, b: usize| Some(Duration::from_millis(1000 * (ticks(a)? + ticks(b)?) / hertz()));
    Some((time(14, 15)?, time(16, 17)?))
}

/// The CPU time of a process and its reaped children. Its own time is exact; theirs is in clock ticks.
pub fn cpu_with_children(pid: Pid) -> Result<Duration, BenchError> {
    let clock = ClockId::pid_cpu_clock_id(pid).map_err(BenchError::os("clock_getcpuclockid"))?;
    let own = clock.now().map_err(BenchError::os("clock_gettime"))?;
    let (_, children) = cpu_times(pid.as_raw()).unwrap_or_default();
    Ok(Duration::from(own) + children)
}

/// Clock ticks per second in /proc.
fn hertz() -> u64 {
    let hertz = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK).ok().flatten();
    hertz.and_then(|hertz| u64::try_from(hertz).ok()).filter(|hertz| *hertz > 0).unwrap_or(100)
}

/// Peak resident memory of a process, in bytes.
pub fn peak_bytes(pid: i32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

/// A process's children that are starters.
fn starters_of(pid: i32) -> Vec<i32> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let children = tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok());
    let is_starter = |pid: &i32| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm.trim_end() == "dc-starter")
    };
    let pids = |text: String| text.split(' ').filter_map(|word| word.parse().ok()).collect::<Vec<i32>>();
    children.flat_map(pids).filter(is_starter).collect()
}

/// CPU time of this process and of its reaped children: the difference of two readings is exact.
#[derive(Clone, Copy, Debug)]
pub struct CpuTimeReading {
    own: Duration,
    children: Duration,
}

impl CpuTimeReading {
    pub fn now() -> Result<Self, BenchError> {
        let read = |who| getrusage(who).map(total).map_err(BenchError::os("getrusage"));
        Ok(Self { own: read(UsageWho::RUSAGE_SELF)?, children: read(UsageWho::RUSAGE_CHILDREN)? })
    }

    /// Own and children's CPU time since this reading.
    pub fn elapsed(&self) -> Result<(Duration, Duration), BenchError> {
        let now = Self::now()?;
        Ok((now.own.saturating_sub(self.own), now.children.saturating_sub(self.children)))
    }
}

fn total(usage: Resources) -> Duration {
    let time = |t: TimeVal| {
        let micros = t.tv_sec().saturating_mul(1_000_000).saturating_add(t.tv_usec());
        Duration::from_micros(u64::try_from(micros).unwrap_or(0))
    };
    time(usage.user_time()) + time(usage.system_time())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sampler_reads_own_process_usage() {
        let mut watch = UsageSampler::default();
        let pid = std::process::id() as i32;
        watch.sample(pid);
        let seen = watch.totals();
        assert!(seen.dcrun.peak_bytes > 1 << 16, "{seen:?}");
        assert_eq!(seen.starter, ProcessUsage::default());
        assert!(cpu_times(pid).is_some() && hertz() >= 100);
    }
}
