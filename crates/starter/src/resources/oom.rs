//! Detects whether the OOM killer ended a rank. There are three sources: the node's OOM counter, which is checked
//! first; the counter of this process's cgroup; and the kernel log, which names the process, if it is readable. They
//! are checked only when a rank died of a SIGKILL that dc did not send. A rank's own cgroup is checked however it ends.

use crate::job::StarterJob;
use crate::table::AttemptEntry;
use dc_host::cgroup::own::{CgroupVersion, own_cgroup_dir};
use dc_model::Outcome;
use dc_sys::oom::read_oom_kill_count;
use nix::unistd::Pid;
use std::fs::File;
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Instant;

/// Maximum number of lines of the kernel log that are read in one check for OOM kills.
const LOG_LINES_PER_READ_MAX: usize = 10_000;
/// How many OOM victims from the kernel log are remembered.
const LOGGED_VICTIMS_MAX: usize = 1000;
/// The /proc link target of the initial pid namespace, whose pids the kernel log uses.
const INITIAL_PID_NAMESPACE: &str = "pid:[4026531836]";

/// Evidence that a process was killed by the OOM killer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OomEvidence {
    /// No process was OOM-killed.
    Nothing,
    /// Some process on this node was OOM-killed while this one ran.
    OtherProcess,
    /// This process, or one that it had started, was OOM-killed.
    ThisProcess,
}

/// Whether Linux has killed a process of an attempt that has ended with this outcome. A shell goes on after that, and may
/// well exit with status 0.
pub fn has_lost_process(entry: &AttemptEntry, outcome: Outcome, job: &StarterJob) -> bool {
    // A rank of `--items` outlives its workers, and a kill in one fails the item that it had.
    if job.hello.options.has_items && outcome.is_success() {
        return false;
    }
    let is_own_end = !entry.state.is_stopped_by_dc() && !entry.is_over_time_limit;
    is_own_end && matches!(&entry.cgroup, Some(cgroup) if cgroup.was_oom_killed())
}

/// A kernel counter of OOM kills; each increment explains one death.
#[derive(Debug)]
struct OomCounter {
    explained: u64,
    last: u64,
    increased_at: Instant,
}

impl OomCounter {
    fn new(now: u64) -> Self {
        Self { explained: now, last: now, increased_at: Instant::now() }
    }

    /// Updates the OOM counter with its current value; returns whether an increment that no death explains yet was seen
    /// after `since`.
    fn has_increased(&mut self, now: u64, since: Instant) -> bool {
        if now > self.last {
            self.last = now;
            self.increased_at = Instant::now();
        }
        self.last > self.explained && since <= self.increased_at
    }

    fn mark_one_kill_explained(&mut self) {
        self.explained = (self.explained + 1).min(self.last);
    }
}

/// Detects OOM kills from the node's counter, the cgroup's counter and the kernel log, with baselines from the launch
/// of the first rank.
#[derive(Debug)]
pub struct OomDetector {
    node: Option<OomCounter>,
    group: Option<(PathBuf, OomCounter)>,
    log: Option<File>,
    logged_victims: Vec<i32>,
}

impl OomDetector {
    #[must_use]
    pub fn watch() -> Self {
        let group = cgroup_oom_file().and_then(|path| {
            let count = read_oom_kill_count(&path)?;
            Some((path, OomCounter::new(count)))
        });
        Self {
            node: node_oom_kills().map(OomCounter::new),
            group,
            log: open_kernel_log(),
            logged_victims: Vec::new(),
        }
    }

    /// Looks for OOM evidence about a process that started at `since` and died of SIGKILL. `died` is `None` if the
    /// victim was one of its descendants.
    pub fn find_evidence(&mut self, died: Option<Pid>, since: Instant) -> OomEvidence {
        if let (Some(node), Some(now)) = (&mut self.node, node_oom_kills())
            && !node.has_increased(now, since)
        {
            return OomEvidence::Nothing;
        }
        self.read_kernel_log();
        let at = died.and_then(|pid| {
            self.logged_victims.iter().position(|logged_victim| *logged_victim == pid.as_raw())
        });
        let in_group = match &mut self.group {
            Some((path, count)) => match read_oom_kill_count(path) {
                Some(now) => count.has_increased(now, since),
                None => false,
            },
            None => false,
        };
        // A log that names only other processes is counter-evidence; one that names none may have lost lines.
        let is_other_users = died.is_some() && at.is_none() && !self.logged_victims.is_empty();
        if at.is_none() && (!in_group || is_other_users) {
            return if self.node.is_some() { OomEvidence::OtherProcess } else { OomEvidence::Nothing };
        }
        // An exit status of a shell is taken to be about the process that the log named last.
        match (at, died) {
            (Some(at), _) => drop(self.logged_victims.swap_remove(at)),
            (None, None) => drop(self.logged_victims.pop()),
            _ => {}
        }
        self.node.iter_mut().for_each(OomCounter::mark_one_kill_explained);
        self.group.iter_mut().for_each(|(_, count)| count.mark_one_kill_explained());
        OomEvidence::ThisProcess
    }

    fn read_kernel_log(&mut self) {
        let Some(log) = &mut self.log else { return };
        let mut line = [0; 8192];
        for _ in 0..LOG_LINES_PER_READ_MAX {
            match log.read(&mut line) {
                Ok(0) => return,
                Ok(bytes) => {
                    let text = String::from_utf8_lossy(&line[..bytes]);
                    if let Some(pid) =
                        parse_oom_victim(&text).filter(|pid| !self.logged_victims.contains(pid))
                        && self.logged_victims.len() < LOGGED_VICTIMS_MAX
                    {
                        self.logged_victims.push(pid);
                    }
                }
                // Lines were lost: reading continues with the next one.
                Err(error) if matches!(error.raw_os_error(), Some(nix::libc::EPIPE | nix::libc::EINVAL)) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return,
            }
        }
    }
}

/// Parses the pid of an OOM victim from a line of the kernel log.
fn parse_oom_victim(line: &str) -> Option<i32> {
    let number = |text: &str| {
        let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        text[..end].parse().ok()
    };
    let (_, text) = line.split_once(';')?;
    if let Some((_, rest)) = text.split_once("Killed process ") {
        return number(rest);
    }
    let (_, rest) = text.strip_prefix("oom-kill:")?.rsplit_once(",pid=")?;
    number(rest)
}

/// Opens the kernel log at its end, if it is readable and uses this process's pid namespace.
fn open_kernel_log() -> Option<File> {
    let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
    if namespace.as_os_str() != INITIAL_PID_NAMESPACE {
        return None;
    }
    let mut log = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open("/dev/kmsg").ok()?;
    log.seek(SeekFrom::End(0)).ok()?;
    Some(log)
}

fn node_oom_kills() -> Option<u64> {
    read_oom_kill_count("/proc/vmstat".as_ref())
}

/// The file with the OOM counter of this process's cgroup, or of the nearest ancestor that accounts memory.
fn cgroup_oom_file() -> Option<PathBuf> {
    if let Some((group, _)) = own_cgroup_dir(CgroupVersion::V1("memory")) {
        return Some(group.join("memory.oom_control"));
    }
    let (group, top) = own_cgroup_dir(CgroupVersion::V2)?;
    let groups = group.ancestors().take_while(|group| group.starts_with(&top));
    groups.map(|group| group.join("memory.events")).find(|path| path.exists())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn oom_victim_is_parsed_from_kernel_log() {
        let line = "3,1017,95,-;Memory cgroup out of memory: Killed process 4242 (hog) total-vm:9kB, UID:0";
        assert_eq!(parse_oom_victim(line), Some(4242));
        let line =
            "6,9,5,-;oom-kill:constraint=CONSTRAINT_MEMCG,cpuset=/,task_memcg=/x,task=a,pid=7,pid=77,uid=0";
        assert_eq!(parse_oom_victim(line), Some(77));
        for line in ["", "6,1,2,-;eth0: link up, pid=9", "6,1,2,-;Killed process x", "no semicolon pid=3"] {
            assert_eq!(parse_oom_victim(line), None, "{line}");
        }
    }

    #[test]
    fn each_counter_increment_explains_one_kill() {
        let mut count = OomCounter::new(5);
        let since = Instant::now();
        assert!(!count.has_increased(5, since));
        assert!(count.has_increased(7, since));
        count.mark_one_kill_explained();
        assert!(count.has_increased(7, since), "two rises, one death");
        let later = Instant::now() + Duration::from_secs(1);
        assert!(!count.has_increased(7, later), "who came later did not die of it");
        count.mark_one_kill_explained();
        assert!(!count.has_increased(7, since));
    }

    #[test]
    fn external_sigkill_is_not_reported_as_oom() {
        let mut memory = OomDetector::watch();
        if memory.node.is_none() {
            dc_test_support::skip!("this kernel does not count who is killed for want of memory");
            return;
        }
        let since = Instant::now();
        let evidence = memory.find_evidence(Some(nix::unistd::getpid()), since);
        assert_ne!(evidence, OomEvidence::ThisProcess);
    }
}
