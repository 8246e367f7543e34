//! Decides whether this starter's processes have created a file: it is new, one of them has it open for writing or mapped
//! writable, and no other process uses it. Each file is judged once, so one that a job opens later never counts.

use super::SHM_DIR;
use super::list::{ShmFile, ShmFileOwner};
use dc_host::process::{children, tree};
use nix::unistd::{Pid, geteuid, getpid};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A file that is first seen later than this after its creation may have changed hands.
const AGE_MAX: Duration = Duration::from_millis(500);
/// The times of files come from a clock that lags by up to a tick.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// Limits a pause between searches, so that the files of the pause are still new enough.
pub(super) fn pause_after(wanted: Duration) -> Duration {
    wanted.min(AGE_MAX / 4)
}

/// The files in /dev/shm that a process has open or mapped, each with whether it may write. sem_open(3) maps a file under
/// another name, so they are known by inode. Descriptors come first: a process opens a file, maps it, and then closes it.
pub(super) fn files_of_process(pid: Pid) -> Vec<(u64, bool)> {
    let inode = |link: &Path| {
        fs::read_link(link).ok().filter(|it| it.starts_with(SHM_DIR))?;
        Some(fs::metadata(link).ok()?.ino())
    };
    // A standard stream that is redirected there is the job's output.
    let is_stream = |link: &Path| ["0", "1", "2"].iter().any(|it| link.ends_with(it));
    let links = tree::open_descriptor_links(pid);
    let mut files: Vec<_> =
        links.filter_map(|(link, writes)| Some((inode(&link)?, writes && !is_stream(&link)))).collect();
    let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
    files.extend(String::from_utf8_lossy(&maps).lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let mode = fields.next()?;
        let inode = fields.nth(2)?;
        let path = fields.next()?;
        Some((inode.parse().ok().filter(|_| Path::new(path).starts_with(SHM_DIR))?, mode == "rw-s"))
    }));
    files
}

/// The inodes that this user's processes use, except these; `None` if processes cannot be listed.
pub(super) fn inodes_in_use(except: &[Pid]) -> Option<BTreeSet<u64>> {
    let is_users = |pid: &Pid| match fs::metadata(format!("/proc/{pid}")) {
        Ok(meta) => meta.uid() == geteuid().as_raw(),
        Err(_) => false,
    };
    let others = children::all_pids().ok()?.into_iter().filter(|pid| !except.contains(pid)).filter(is_users);
    Some(others.flat_map(files_of_process).map(|it| it.0).collect())
}

/// Returns the files that descendants of this process have just created, each with the script that its creator's
/// environment names. `judged` has the files of earlier calls.
pub(super) fn new_files_of_descendants(
    judged: &mut BTreeSet<(PathBuf, u64)>,
    since: SystemTime,
) -> Vec<(ShmFile, Option<ShmFileOwner>)> {
    let oldest = (since - CLOCK_TICK).max(SystemTime::now() - AGE_MAX);
    let recent = fs::read_dir(SHM_DIR).into_iter().flatten().flatten().filter_map(|entry| {
        // Every MPI job of the host has a directory here. Its type is known without a system call.
        if !entry.file_type().ok()?.is_file() {
            return None;
        }
        let found = entry.metadata().ok().filter(|it| it.is_file() && it.uid() == geteuid().as_raw())?;
        let is_recent = matches!(found.created().or_else(|_| found.modified()), Ok(at) if at >= oldest);
        if is_recent && !entry.file_name().as_bytes().starts_with(b".") {
            Some((entry.path(), found.ino()))
        } else {
            None
        }
    });
    let before = std::mem::replace(judged, recent.collect());
    let mut new: Vec<_> = judged.difference(&before).cloned().collect();
    let mut own = Vec::new();
    for pid in if new.is_empty() { Vec::new() } else { children::descendants(getpid()) } {
        let files = files_of_process(pid);
        for (path, inode) in new.extract_if(.., |(_, inode)| files.contains(&(*inode, true))) {
            let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            own.push((
                ShmFile { path, inode },
                ShmFileOwner::from_environment(environment.split(|byte| *byte == 0)),
            ));
        }
        if new.is_empty() {
            break;
        }
    }
    if !own.is_empty() {
        let of_others = inodes_in_use(&children::descendants(getpid()));
        own.retain(|(file, _)| matches!(of_others.as_ref(), Some(used) if !used.contains(&file.inode)));
    }
    own
}
