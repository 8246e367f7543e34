//! Measures the CPU time, I/O and memory of process trees, from /proc.

use super::children;
use super::syscalls::{WaitTarget, reap};
use dc_model::usage::UsageTotals;
use nix::unistd::{Pid, SysconfVar, sysconf};
use std::io::Read;
use std::path::Path;

/// The unit of CPU times in /proc.
const CLOCK_TICK_US: u64 = 10_000;

/// The usage of some processes, their descendants, and the children that these have waited for.
#[derive(Clone, Default, Debug)]
pub struct ProcessTreeUsage {
    /// CPU time and I/O only.
    pub totals: UsageTotals,
    /// The sum of the processes' resident memory, in which a shared page counts for each of them.
    pub resident_bytes: u64,
    pub largest_process_bytes: u64,
    pub pids: Vec<Pid>,
}

/// Reads a short file of /proc or of a control group with one call.
fn read_into(path: impl AsRef<Path>, buffer: &mut [u8]) -> Option<&[u8]> {
    let count = std::fs::File::open(path).and_then(|mut file| file.read(buffer)).ok()?;
    buffer.get(..count)
}

/// The number in the line that starts with `name`.
fn named_number(text: &[u8], name: &str) -> Option<u64> {
    let line = text.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(name.as_bytes()))?;
    str::from_utf8(line).ok()?.split_ascii_whitespace().next()?.parse().ok()
}

fn io_counters(text: &[u8]) -> UsageTotals {
    let [read_bytes, written_bytes] = ["rchar:", "wchar:"].map(|name| named_number(text, name).unwrap_or(0));
    UsageTotals { read_bytes, written_bytes, ..UsageTotals::default() }
}

/// CPU ticks with those of reaped children, the number of threads, and resident pages.
fn parse_stat(stat: &[u8]) -> Option<[u64; 3]> {
    let after_name = stat.iter().rposition(|byte| *byte == b')')? + 1;
    let mut fields = str::from_utf8(&stat[after_name..]).ok()?.split_ascii_whitespace();
    let mut number_after = |skipped| fields.nth(skipped)?.parse::<u64>().ok();
    let ticks = number_after(11)? + number_after(0)? + number_after(0)? + number_after(0)?;
    Some([ticks, number_after(2)?, number_after(3)?])
}

impl ProcessTreeUsage {
    /// Parents are read before their children, so a child that is reaped meanwhile is missed, and never counted twice.
    #[must_use]
    pub fn measure(roots: &[Pid]) -> Self {
        let page_bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten().map_or(4096, i64::unsigned_abs);
        let (mut tree, mut left, buffer) = (Self::default(), roots.to_vec(), &mut [0; 2048]);
        while let Some(pid) = left.pop() {
            let stat = read_into(format!("/proc/{pid}/stat"), buffer).and_then(parse_stat);
            let Some([ticks, threads, pages]) = stat else { continue };
            let io = io_counters(read_into(format!("/proc/{pid}/io"), buffer).unwrap_or_default());
            tree.totals = tree.totals.plus(UsageTotals { cpu_us: ticks * CLOCK_TICK_US, ..io });
            tree.resident_bytes += pages * page_bytes;
            tree.largest_process_bytes = tree.largest_process_bytes.max(pages * page_bytes);
            tree.pids.push(pid);
            let bytes_max = buffer.len() / 2;
            let list = (threads == 1).then(|| read_into(format!("/proc/{pid}/task/{pid}/children"), buffer));
            match list.flatten().filter(|list| list.len() < bytes_max) {
                Some(list) => left.extend(children::parse_pids(list)),
                None => left.extend(children::children_of(pid).unwrap_or_default()),
            }
        }
        tree
    }
}

/// The resident memory of a process, and the same with each shared page divided among its users. This is slow, since
/// Linux visits every page.
#[must_use]
pub fn resident_and_proportional_bytes(pid: Pid) -> Option<(u64, u64)> {
    let buffer = &mut [0; 2048];
    let text = read_into(format!("/proc/{pid}/smaps_rollup"), buffer)?;
    Some((named_number(text, "Rss:")? << 10, named_number(text, "Pss:")? << 10))
}

/// The memory of a control group without the file cache that no process has mapped, from its `memory.stat`.
#[must_use]
pub fn cgroup_memory_bytes(stat_file: &Path) -> Option<u64> {
    let buffer = &mut [0; 4096];
    let text = read_into(stat_file, buffer)?;
    let either = |v1, v2| named_number(text, v1).or_else(|| named_number(text, v2));
    // Mapped files include mapped shared memory.
    let shared = either("total_shmem ", "shmem ").max(either("total_mapped_file ", "file_mapped "));
    Some(either("total_rss ", "anon ")? + shared.unwrap_or(0))
}

/// A number from the file beside a control group's `memory.stat` that has one of these names, in version 2 or 1.
fn cgroup_counter(stat_file: &Path, names: [&str; 2]) -> Option<u64> {
    names
        .into_iter()
        .find_map(|name| named_number(read_into(stat_file.with_file_name(name), &mut [0; 32])?, ""))
}

/// The most memory that a control group has ever had, with file cache and the kernel's own.
#[must_use]
pub fn cgroup_high_water_bytes(stat_file: &Path) -> Option<u64> {
    cgroup_counter(stat_file, ["memory.peak", "memory.max_usage_in_bytes"])
}

/// The file cache and kernel memory of a control group: what [`cgroup_memory_bytes`] leaves out.
#[must_use]
pub fn cgroup_cache_bytes(stat_file: &Path) -> Option<u64> {
    let all = cgroup_counter(stat_file, ["memory.current", "memory.usage_in_bytes"])?;
    Some(all.saturating_sub(cgroup_memory_bytes(stat_file)?))
}

/// Reaps a child that has ended, and returns its I/O and that of the children that it waited for. Only root can read
/// a zombie's counters, but reaping adds them to this process's.
#[must_use]
pub fn reap_and_count_io(pid: Pid) -> UsageTotals {
    let buffer = &mut [0; 512];
    let before = read_into("/proc/self/io", buffer).map(|text| {
        io_counters(text).plus(UsageTotals { read_bytes: text.len() as u64, ..UsageTotals::default() })
    });
    let _ = reap(WaitTarget::Pid(pid));
    let after = read_into("/proc/self/io", buffer).map(io_counters);
    after.zip(before).map(|(after, before)| after.since(before)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_read_behind_any_name() {
        let stat =
            b"7 (a) 1 (b) S 1 7 7 0 -1 4194304 90 0 0 0 100 20 3 4 20 0 5 0 999 8192 77 18446744073709551615";
        assert_eq!(parse_stat(stat), Some([127, 5, 77]));
        assert_eq!(parse_stat(b"7 (a) S 1"), None);
    }

    #[test]
    fn cgroup_memory_leaves_out_the_file_cache() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in [
            "anon 1000\nfile 90000\nshmem 30\nfile_mapped 50\nanon_thp 512\n",
            "cache 1\nrss 1\nshmem 1\ntotal_cache 90000\ntotal_rss 1000\ntotal_shmem 50\ntotal_mapped_file 30\n",
        ] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(cgroup_memory_bytes(file.path()), Some(1050), "{text}");
        }
    }
}
