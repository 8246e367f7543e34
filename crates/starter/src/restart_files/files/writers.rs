//! Finds the processes of this host that are writing certain files.

use crate::proc_stat::is_exiting;
use dc_host::process::children::all_pids;
use nix::unistd::Pid;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long nothing is known of a file after its writer has ended. If that was killed, the script or launcher around it
/// fails meanwhile.
const ENDED_WRITER_REST: Duration = Duration::from_secs(2);

/// The files that a search has not found closed.
#[derive(Default, Debug)]
pub struct Writers {
    /// A process has these files open or mapped for writing.
    pub open: BTreeSet<String>,
    /// The writers of these files have just ended, and may or may not have closed them first.
    pub ended: BTreeSet<String>,
}

impl Writers {
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.ended.is_empty()
    }
}

/// Remembers the writer of each open file, so that a log costs no search of all processes.
#[derive(Debug)]
pub struct WriterSearch {
    cwd: PathBuf,
    /// For each file the last process that was seen writing it, and when.
    writers: BTreeMap<String, (Pid, Instant)>,
}

impl WriterSearch {
    pub fn new(cwd: &Path) -> Self {
        Self { cwd: cwd.to_owned(), writers: BTreeMap::new() }
    }

    /// Searches all visible processes for writers of these files, because the steps of a script are not its descendants.
    pub fn find(&mut self, paths: &[String]) -> Writers {
        let mut sought = BTreeMap::new();
        for path in paths {
            if let Ok(real) = self.cwd.join(path).canonicalize() {
                sought.insert(real, path);
            }
        }
        let known: BTreeSet<Pid> = self.writers.values().map(|(pid, _)| *pid).collect();
        let others = std::iter::once_with(|| all_pids().unwrap_or_default()).flatten();
        let mut pids = known.into_iter().chain(others);
        let mut writers = BTreeMap::new();
        while !sought.is_empty()
            && let Some(pid) = pids.next()
        {
            for file in files_written_by(pid) {
                if let Some(path) = sought.remove(&file) {
                    writers.insert(path.clone(), (pid, Instant::now()));
                }
            }
        }
        let mut found = Writers { open: writers.keys().cloned().collect(), ended: BTreeSet::new() };
        for path in sought.into_values() {
            let Some((pid, seen_at)) = self.writers.get(path).filter(|(pid, _)| is_exiting(*pid)) else {
                continue;
            };
            if seen_at.elapsed() < ENDED_WRITER_REST {
                writers.insert(path.clone(), (*pid, *seen_at));
                found.ended.insert(path.clone());
            }
        }
        self.writers = writers;
        found
    }
}

fn files_written_by(pid: Pid) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else { return files };
    for descriptor in descriptors.flatten() {
        // The mode of such a link is that of the descriptor.
        if let Ok(link) = descriptor.metadata()
            && link.permissions().mode() & 0o200 != 0
        {
            files.extend(descriptor.path().read_link());
        }
    }
    let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
    for line in String::from_utf8_lossy(&maps).lines() {
        if let Some((_, rest)) = line.split_once(" rw-s ")
            && let Some(slash) = rest.find('/')
        {
            files.push(rest[slash..].into());
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_file_whose_writer_has_ended_is_not_reported_as_open() {
        let directory = tempfile::tempdir().unwrap();
        let state = fs::File::create(directory.path().join("state")).unwrap();
        let mut writer = Command::new("sleep").arg("600").stdout(state).spawn().unwrap();
        let paths = ["state".to_owned()];
        let mut search = WriterSearch::new(directory.path());
        let while_running = search.find(&paths);
        writer.kill().unwrap();
        writer.wait().unwrap();
        assert_eq!(while_running.open, BTreeSet::from(paths.clone()));
        assert_eq!(search.find(&paths).open, BTreeSet::new());
    }
}
