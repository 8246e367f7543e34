//! Finds file systems that hang, are full or take no writes. Each probe has a thread, which may never return; a path is not probed again
//! until it has.

use crate::daemon::NodeSettings;
use dc_model::cluster::NodeCheck;
use dc_sys::files::{call_within, escaped, is_disk_fault, probe_disk};
use nix::errno::Errno;
use nix::sys::statvfs::{FsFlags, statvfs};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A disk that is full or takes no writes is probed this often, in ns.
const BAD_DISK_INTERVAL_NS: u64 = 1_000_000_000;
/// How long the event loop waits for the probes that a job's failure has caused.
const URGENT_PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// After such a probe has taken too long, the loop waits for none for this long, in ns.
const SLOW_DISK_PAUSE_NS: u64 = 10_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum ProbeKind {
    /// dcd or jobs write there. A frozen file system answers everything but a write.
    Write,
    /// It must answer and not be read-only, and may be missing.
    Answer,
    /// It must exist and answer.
    Mount,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FileSystemProbe(PathBuf, ProbeKind);

#[derive(Debug)]
pub struct FileSystemProbeResult(FileSystemProbe, Result<(), Errno>);

impl FileSystemProbeResult {
    pub fn is_full(&self) -> bool {
        self.1 == Err(Errno::ENOSPC)
    }
}

impl FileSystemProbe {
    pub fn run(self) -> FileSystemProbeResult {
        let Self(path, kind) = &self;
        // A network file system has no cache for statvfs.
        let result = match (kind, statvfs(path)) {
            (ProbeKind::Answer, Ok(found)) if found.flags().contains(FsFlags::ST_RDONLY) => Err(Errno::EROFS),
            (ProbeKind::Answer, _) | (ProbeKind::Mount, Ok(_) | Err(Errno::EACCES)) => Ok(()),
            (_, Err(errno)) => Err(errno),
            (ProbeKind::Write, Ok(_)) => probe_disk(path),
        };
        FileSystemProbeResult(self, result)
    }
}

/// The reason for which an error of the state directory or the spool drains the node.
pub fn disk_failure(path: &Path, errno: Errno) -> (NodeCheck, String) {
    let path = escaped(path);
    match errno {
        Errno::ENOSPC | Errno::EDQUOT => (NodeCheck::DiskSpace, format!("no room in {path}")),
        _ => (NodeCheck::DiskWrite, format!("{path}: {}", errno.desc())),
    }
}

#[derive(Clone, Copy, Debug)]
enum ProbeState {
    Running { since_ns: u64 },
    Hung,
    Ended { at_ns: u64 },
}

#[derive(Debug)]
struct ProbedPath {
    state: ProbeState,
    /// `None` before the first.
    result: Option<Result<(), Errno>>,
}

impl ProbedPath {
    fn has_disk_fault(&self) -> bool {
        matches!(self.result, Some(Err(errno)) if is_disk_fault(errno))
    }

    fn deadline_ns(&self, interval_ns: u64, timeout_ns: u64) -> Option<u64> {
        match self.state {
            ProbeState::Running { since_ns } => Some(since_ns + timeout_ns),
            ProbeState::Hung => None,
            ProbeState::Ended { at_ns } if self.has_disk_fault() => {
                Some(at_ns + interval_ns.min(BAD_DISK_INTERVAL_NS))
            }
            ProbeState::Ended { at_ns } => Some(at_ns + interval_ns),
        }
    }
}

#[derive(Default, Debug)]
pub struct FileSystemProbes {
    paths: BTreeMap<FileSystemProbe, ProbedPath>,
    /// The mounts of dc.toml that `paths` has.
    mounts: Option<Vec<PathBuf>>,
    slow_until_ns: Option<u64>,
}

fn configured_probes(settings: &NodeSettings) -> Vec<FileSystemProbe> {
    let own = [
        (&settings.state_dir, ProbeKind::Write),
        (&settings.jobs_dir, ProbeKind::Write),
        (&settings.tmp_dir, ProbeKind::Answer),
    ];
    let all = own.into_iter().chain(settings.hooks.mounts.iter().map(|it| (it, ProbeKind::Mount)));
    // A borrowed node is its owner's to check.
    all.filter(|_| !settings.is_ephemeral).map(|(path, kind)| FileSystemProbe(path.clone(), kind)).collect()
}

impl FileSystemProbes {
    pub fn deadline_ns(&self, interval_ns: u64, timeout_ns: u64) -> Option<u64> {
        self.paths.values().filter_map(|it| it.deadline_ns(interval_ns, timeout_ns)).min()
    }

    /// Notes which probes hang, and returns those that are to be run.
    pub fn take_due_probes(
        &mut self,
        settings: &NodeSettings,
        (interval_ns, timeout_ns): (u64, u64),
        now: u64,
    ) -> Vec<FileSystemProbe> {
        let (mut due, state) = (Vec::new(), ProbeState::Running { since_ns: now });
        if self.mounts.as_ref() != Some(&settings.hooks.mounts) {
            self.mounts = Some(settings.hooks.mounts.clone());
            let wanted = configured_probes(settings);
            self.paths.retain(|probe, _| wanted.contains(probe));
            for probe in wanted {
                self.paths.entry(probe.clone()).or_insert_with(|| {
                    due.push(probe);
                    ProbedPath { state, result: None }
                });
            }
        }
        for (probe, path) in &mut self.paths {
            match path.state {
                _ if path.deadline_ns(interval_ns, timeout_ns).is_none_or(|at| now < at) => {}
                ProbeState::Ended { .. } => {
                    path.state = state;
                    due.push(probe.clone());
                }
                _ => (path.state, path.result) = (ProbeState::Hung, Some(Err(Errno::ETIMEDOUT))),
            }
        }
        due
    }

    pub fn on_probed(&mut self, FileSystemProbeResult(probe, result): FileSystemProbeResult, now: u64) {
        let Some(path) = self.paths.get_mut(&probe) else { return };
        // Only a probe that answers in time shows that the file system works again.
        if !matches!(path.state, ProbeState::Hung) {
            path.result = Some(result);
        }
        path.state = ProbeState::Ended { at_ns: now };
    }

    /// Probes the disks that have passed so far, and waits briefly for the results. Returns the first failure.
    pub fn probe_disks_now(&mut self, now: u64) -> Option<(NodeCheck, String)> {
        for (probe, path) in self.paths.iter_mut().filter(|(probe, _)| probe.1 == ProbeKind::Write) {
            let is_slow = matches!(self.slow_until_ns, Some(until) if now < until);
            if path.result == Some(Ok(())) && !is_slow {
                let dir = probe.0.clone();
                match call_within(URGENT_PROBE_TIMEOUT, move || probe_disk(&dir)) {
                    Some(result) => path.result = Some(result),
                    None => self.slow_until_ns = Some(now + SLOW_DISK_PAUSE_NS),
                }
            }
            if let Some(Err(errno)) = path.result
                && is_disk_fault(errno)
            {
                return Some(disk_failure(&probe.0, errno));
            }
        }
        None
    }

    pub fn lacks_first_result(&self) -> bool {
        self.paths.values().any(|it| it.result.is_none())
    }

    pub fn has_room(&self) -> bool {
        self.paths.iter().all(|(probe, path)| probe.1 != ProbeKind::Write || path.result == Some(Ok(())))
    }

    pub fn failures(&self) -> impl Iterator<Item = (NodeCheck, String)> {
        self.paths.iter().filter_map(|(FileSystemProbe(path, kind), probed)| {
            Some(match probed.result?.err()? {
                errno if *kind != ProbeKind::Mount && is_disk_fault(errno) => disk_failure(path, errno),
                Errno::ETIMEDOUT => (NodeCheck::FileSystem, format!("{} does not answer", escaped(path))),
                errno => (NodeCheck::FileSystem, format!("{}: {}", escaped(path), errno.desc())),
            })
        })
    }
}
