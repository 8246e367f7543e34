//! Removes a job's directory: only dc's files, recognised by name and location. Anything else stays and is reported.

use crate::layout;
use dc_sys::files::{DirEntryKind, FileError, OpenDir, OpenDirEntry, TMP_PREFIX};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// NFS and FUSE keep a removed file under such a name for as long as it is open.
const REMOVED_FILE_PREFIXES: [&str; 2] = [".nfs", ".fuse_hidden"];
/// How long the removal of a directory waits for such files to be closed, and how often it tries meanwhile.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SpoolRemoval {
    /// Files that are not dc's and were left. Empty: the directory is gone too.
    pub foreign_files: Vec<PathBuf>,
}

pub(super) fn remove(dir: &OpenDir, lock: Option<super::JobLock>) -> Result<SpoolRemoval, FileError> {
    let foreign_files = remove_contents(dir)?;
    drop(lock);
    if foreign_files.is_empty() {
        let (parent, name) = OpenDir::open_parent_on(dir.shared_disk(), dir.path())?;
        remove_emptied_dir(&parent, name.as_ref())?;
    }
    Ok(SpoolRemoval { foreign_files })
}

pub(super) fn remove_with_extra_files(dir: &OpenDir, also: &[&str]) -> Result<SpoolRemoval, FileError> {
    dir.remove(layout::JOB_FILE)?;
    for name in also {
        dir.remove(name)?;
    }
    remove(dir, None)
}

/// Removes a directory whose files are removed, once the threads and processes that are ending have closed them.
fn remove_emptied_dir(parent: &OpenDir, name: &std::ffi::OsStr) -> Result<(), FileError> {
    let began = Instant::now();
    loop {
        let Err(error) = parent.remove_subdir(name) else { return Ok(()) };
        if error.errno() != Some(nix::errno::Errno::ENOTEMPTY)
            || began.elapsed() > CLOSE_TIMEOUT
            || !parent.subdir(name)?.list()?.iter().all(is_removed_but_open)
        {
            return Err(error);
        }
        std::thread::sleep(CLOSE_POLL_INTERVAL);
    }
}

fn is_removed_but_open(entry: &OpenDirEntry) -> bool {
    REMOVED_FILE_PREFIXES.iter().any(|prefix| entry.name.as_bytes().starts_with(prefix.as_bytes()))
}

/// Removes dc's files from the directory. The job record goes first, so that a crash leaves no job. The lock
/// goes last: by it the next job in this place recognises the remains, and removes them. Nothing is synced: a
/// removal that a crash undoes has lost nothing, and can be repeated.
pub(super) fn remove_contents(dir: &OpenDir) -> Result<Vec<PathBuf>, FileError> {
    let mut left = Vec::new();
    dir.remove(layout::JOB_FILE)?;
    let mut has_lock = false;
    for entry in dir.list()? {
        let Some(kind) = dir.kind(&entry.name)? else { continue };
        let is_dir = kind == DirEntryKind::OpenDir;
        match entry.name.to_str() {
            Some(layout::LOCK_FILE) if !is_dir => has_lock = true,
            Some(layout::CHECKPOINT_DIR) if is_dir => remove_checkpoints(dir, &entry, &mut left)?,
            Some(layout::RESULT_DIR) if is_dir => {
                remove_own_files(dir, &entry, &mut left, |name| {
                    layout::parse_result_file_name(name).is_some() || layout::is_printed_mark(name)
                })?;
            }
            Some(layout::BCAST_DIR | layout::MAP_DIR | layout::ARRAY_DIR) if is_dir => {
                remove_own_files(dir, &entry, &mut left, |_| true)?
            }
            Some(layout::MERGE_DIR) if is_dir => {
                left.extend(remove(&dir.subdir(&entry.name)?, None)?.foreign_files)
            }
            Some(layout::SLURM_COMMANDS_DIR) if is_dir => {
                let links = dir.subdir(&entry.name)?;
                dc_model::slurm::EMULATED_COMMANDS
                    .iter()
                    .try_for_each(|name| links.remove(name).map(drop))?;
                remove_own_files(dir, &entry, &mut left, |_| false)?;
            }
            Some(layout::DOMAIN_FILE) if !is_dir => drop(dir.remove(&entry.name)?),
            _ if !is_dir && (is_temp_file(&entry) || is_journal_or_answer_log(&entry)) => {
                dir.remove(&entry.name)?;
            }
            _ if is_removed_but_open(&entry) => {}
            _ => left.push(dir.path_of(&entry.name)),
        }
    }
    if has_lock {
        dir.remove(layout::LOCK_FILE)?;
    }
    Ok(left)
}

/// Whether a directory entry may be a leftover of a job whose job record file is missing.
pub(super) fn may_be_leftover(entry: &OpenDirEntry) -> bool {
    [
        layout::LOCK_FILE,
        layout::CHECKPOINT_DIR,
        layout::RESULT_DIR,
        layout::DOMAIN_FILE,
        layout::BCAST_DIR,
        layout::MAP_DIR,
        layout::ARRAY_DIR,
        layout::MERGE_DIR,
        layout::SLURM_COMMANDS_DIR,
    ]
    .iter()
    .any(|name| entry.name == *name)
        || is_temp_file(entry)
        || is_journal_or_answer_log(entry)
}

fn is_journal_or_answer_log(entry: &OpenDirEntry) -> bool {
    layout::parse_journal_file_name(&entry.name)
        .or_else(|| layout::parse_answer_log_file_name(&entry.name))
        .is_some()
}

fn remove_checkpoints(dir: &OpenDir, entry: &OpenDirEntry, left: &mut Vec<PathBuf>) -> Result<(), FileError> {
    let ckpt = dir.subdir(&entry.name)?;
    let before = left.len();
    for subtask in ckpt.list()? {
        let Some(kind) = ckpt.kind(&subtask.name)? else { continue };
        if kind == DirEntryKind::OpenDir && layout::parse_subtask_dir(&subtask.name).is_some() {
            remove_own_files(&ckpt, &subtask, left, |name| {
                layout::parse_checkpoint_file_name(name).is_some() || name == layout::HELD_LIST_FILE
            })?;
        } else {
            left.push(ckpt.path_of(&subtask.name));
        }
    }
    remove_if_empty(dir, entry, left.len() == before)
}

/// Removes the files that are dc's by their name, then the directory, if nothing else is in it.
fn remove_own_files(
    dir: &OpenDir,
    entry: &OpenDirEntry,
    left: &mut Vec<PathBuf>,
    is_own_file: impl Fn(&std::ffi::OsStr) -> bool,
) -> Result<(), FileError> {
    let sub = dir.subdir(&entry.name)?;
    let before = left.len();
    for file in sub.list()? {
        // A starter that is just ending may still prune: the file may be gone already.
        let Some(kind) = sub.kind(&file.name)? else { continue };
        if kind == DirEntryKind::File && (is_temp_file(&file) || is_own_file(&file.name)) {
            sub.remove(&file.name)?;
        } else if !is_removed_but_open(&file) {
            left.push(sub.path_of(&file.name));
        }
    }
    remove_if_empty(dir, entry, left.len() == before)
}

fn remove_if_empty(dir: &OpenDir, entry: &OpenDirEntry, empty: bool) -> Result<(), FileError> {
    if empty {
        remove_emptied_dir(dir, &entry.name)?;
    }
    Ok(())
}

fn is_temp_file(entry: &OpenDirEntry) -> bool {
    entry.name.as_bytes().starts_with(TMP_PREFIX.as_bytes())
}
