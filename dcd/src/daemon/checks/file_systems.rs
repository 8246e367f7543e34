//! Finds file systems that hang or are full. Each probe has a thread, which may never return; a path is not probed again
//! until it has.

use crate::daemon::NodeSettings;
use dc_model::cluster::NodeCheck;
use dc_spool::layout::FILE_MODE;
use dc_sys::files::{OpenDir, escaped};
use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A full disk is probed this often, in ns.
const FULL_DISK_INTERVAL_NS: u64 = 1_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum ProbeKind {
    /// dcd writes there. A frozen file system answers everything but a write.
    Write,
    /// It must have room, but dcd may not write there.
    Room,
    /// It must answer, and may be missing.
    Answer,
    /// It must exist and answer.
    Mount,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FileSystemProbe(PathBuf, ProbeKind);

#[derive(Debug)]
pub struct FileSystemProbeResult(FileSystemProbe, Result<(), Errno>);

impl FileSystemProbe {
    pub fn run(self) -> FileSystemProbeResult {
        let Self(path, kind) = &self;
        // A network file system has no cache for this call.
        let result = match (kind, statvfs(path)) {
            (ProbeKind::Answer, _) | (ProbeKind::Mount, Ok(_) | Err(Errno::EACCES)) => Ok(()),
            (_, Err(errno)) => Err(errno),
            (ProbeKind::Room, Ok(it)) if it.blocks() > 0 && it.blocks_available() == 0 => Err(Errno::ENOSPC),
            (ProbeKind::Room, Ok(_)) => Ok(()),
            (ProbeKind::Write, Ok(_)) => write_byte(path),
        };
        FileSystemProbeResult(self, result)
    }
}

/// Writes to a file that is never committed. A shortage of descriptors or memory is not the file system's fault.
fn write_byte(dir: &Path) -> Result<(), Errno> {
    let written = OpenDir::open(dir).and_then(|dir| dir.new_file(FILE_MODE)?.append(b"\n"));
    let errno = written.err().and_then(|error| error.errno());
    errno
        .filter(|it| matches!(it, Errno::ENOSPC | Errno::EDQUOT | Errno::EROFS | Errno::EIO))
        .map_or(Ok(()), Err)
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
    fn is_full(&self) -> bool {
        matches!(self.result, Some(Err(Errno::ENOSPC | Errno::EDQUOT)))
    }

    fn deadline_ns(&self, interval_ns: u64, timeout_ns: u64) -> Option<u64> {
        match self.state {
            ProbeState::Running { since_ns } => Some(since_ns + timeout_ns),
            ProbeState::Hung => None,
            ProbeState::Ended { at_ns } if self.is_full() => {
                Some(at_ns + interval_ns.min(FULL_DISK_INTERVAL_NS))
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
}

fn configured_probes(settings: &NodeSettings) -> Vec<FileSystemProbe> {
    let jobs = if settings.exec.is_some() { ProbeKind::Room } else { ProbeKind::Write };
    let own = [
        (&settings.state_dir, ProbeKind::Write),
        (&settings.jobs_dir, jobs),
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

    pub fn lacks_first_result(&self) -> bool {
        self.paths.values().any(|it| it.result.is_none())
    }

    pub fn has_room(&self) -> bool {
        self.paths.iter().all(|(probe, path)| probe.1 != ProbeKind::Write || path.result == Some(Ok(())))
    }

    pub fn failures(&self) -> impl Iterator<Item = (NodeCheck, String)> {
        self.paths.iter().filter_map(|(FileSystemProbe(path, _), probed)| {
            let (errno, path) = (probed.result?.err()?, escaped(path));
            Some(match errno {
                _ if probed.is_full() => (NodeCheck::DiskSpace, format!("no room in {path}")),
                Errno::ETIMEDOUT => (NodeCheck::FileSystem, format!("{path} does not answer")),
                errno => (NodeCheck::FileSystem, format!("{path}: {}", errno.desc())),
            })
        })
    }
}
