//! Evidence that a read or write went to a file: the open files of a process, and the files of its directory.

use super::process::{named_value, read_proc_file};
use crate::attempt::stop_plan::is_mpi_launcher;
use dc_host::launch::PMI_FD;
use dc_host::process::children::parent_of;
use nix::libc::{O_ACCMODE, O_RDONLY};
use nix::unistd::{Pid, getpid};
use std::collections::{HashSet, VecDeque};
use std::fs::{DirEntry, Metadata, read_dir, read_link};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A larger directory tree is not searched, since that would load its file server.
const SEARCHED_ENTRIES_MAX: usize = 500;

/// The descriptors of a process.
#[derive(Default, Debug)]
pub(super) struct OpenFiles {
    /// For each regular file that is in use, a hash of its name, its position and, if it is written, its time.
    pub states: Vec<u64>,
    /// Whether the process has a socket, pipe, eventfd or device of its own, which may explain its writes.
    pub has_channel: bool,
    /// Whether its output goes where the starter cannot see it, such as /dev/null or a filter.
    pub has_hidden_output: bool,
}

impl OpenFiles {
    /// `own_pipes` are the pipes that the starter has open.
    pub fn of(pid: Pid, own_pipes: &HashSet<PathBuf>) -> Self {
        let mut files = Self::default();
        for (number, target) in descriptors(&pid.to_string()) {
            let is_file = target.is_absolute() && !is_of_kernel(&target);
            if is_file {
                files.states.extend(file_state(pid, number, &target));
            } else if number == 1 || number == 2 {
                let is_seen = own_pipes.contains(&target) || target.starts_with("/dev/pts");
                files.has_hidden_output |= !is_seen && !is_read_by_launcher(pid, &target);
            } else if number != 0 && number != PMI_FD {
                files.has_channel = true;
            }
        }
        files
    }
}

/// Whether an MPI's launcher above this process has the pipe. It passes the output on to its own.
fn is_read_by_launcher(pid: Pid, pipe: &Path) -> bool {
    let starter = getpid();
    let ancestors = std::iter::successors(parent_of(pid), |child| parent_of(*child));
    ancestors.take_while(|ancestor| *ancestor != starter).any(|ancestor| {
        is_mpi_launcher(&read_proc_file(format!("/proc/{ancestor}/comm")))
            && pipes_of(&ancestor.to_string()).contains(pipe)
    })
}

fn is_of_kernel(path: &Path) -> bool {
    let is_device = path.starts_with("/dev") && !path.starts_with("/dev/shm");
    is_device || path.starts_with("/proc") || path.starts_with("/sys")
}

fn descriptors(process: &str) -> Vec<(i32, PathBuf)> {
    let entries = read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    let descriptor =
        |entry: DirEntry| Some((entry.file_name().to_str()?.parse().ok()?, read_link(entry.path()).ok()?));
    entries.filter_map(descriptor).collect()
}

pub(super) fn own_pipes() -> HashSet<PathBuf> {
    pipes_of("self")
}

fn pipes_of(process: &str) -> HashSet<PathBuf> {
    let targets = descriptors(process).into_iter().map(|(_, target)| target);
    targets.filter(|target| target.as_os_str().as_bytes().starts_with(b"pipe:")).collect()
}

/// `None` for a file that is only mapped or not yet read, as a library is.
fn file_state(pid: Pid, number: i32, name: &Path) -> Option<u64> {
    let info = read_proc_file(format!("/proc/{pid}/fdinfo/{number}"));
    let position: u64 = named_value(&info, "pos:")?.parse().ok()?;
    let flags = i32::from_str_radix(named_value(&info, "flags:")?, 8).ok()?;
    let mut hasher = DefaultHasher::new();
    (name, position).hash(&mut hasher);
    if flags & O_ACCMODE != O_RDONLY {
        // pwrite(2) does not move the position.
        hash_content_change(&std::fs::metadata(format!("/proc/{pid}/fd/{number}")).ok()?, &mut hasher);
    } else if position == 0 {
        return None;
    }
    Some(hasher.finish())
}

fn hash_content_change(file: &Metadata, hasher: &mut DefaultHasher) {
    (file.ino(), file.len(), file.mtime(), file.mtime_nsec()).hash(hasher);
}

/// A hash that changes when a file below the working directory of this process is written; `None` if there are too
/// many. Hidden directories and those with one of dc's lock files are left out, since dc itself writes there.
pub(super) fn directory_state(pid: Pid) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    let mut entries_left = SEARCHED_ENTRIES_MAX;
    let top = PathBuf::from(format!("/proc/{pid}/cwd"));
    let mut directories = VecDeque::from([top.clone()]);
    while let Some(directory) = directories.pop_front() {
        if directory != top && directory.join(dc_spool::layout::LOCK_FILE).exists() {
            continue;
        }
        for entry in read_dir(directory).into_iter().flatten().flatten() {
            entries_left = entries_left.checked_sub(1)?;
            let Ok(file) = entry.metadata() else { continue };
            if !file.is_dir() {
                hash_content_change(&file, &mut hasher);
            } else if !entry.file_name().as_bytes().starts_with(b".") {
                directories.push_back(entry.path());
            }
        }
    }
    Some(hasher.finish())
}
