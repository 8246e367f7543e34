//! Detects copies. While a store is open, its file `running` records the inode number and birth time of itself
//! and of the run's first segment. A crash, a reboot and a rename keep those; a copy has others. A clean stop
//! removes the file, so that the directory can be moved to another disk.

use crate::layout::{self, FILE_MODE, RUNNING_FILE};
use dc_sys::files::{FileError, FileOp, OpenDir, ReadOnlyFile};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

const RUNNING_FILE_BYTES_MAX: u64 = 4096;

/// Inode number, and birth time in ns or 0 if the file system has none. The device number is left out because a
/// reboot may change it.
fn file_identity(file: ReadOnlyFile) -> Result<(u64, u128), FileError> {
    let path = file.path().to_owned();
    let found =
        File::from(file.into_fd()).metadata().map_err(|error| FileError::io(FileOp::Stat, &path, error))?;
    let born = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok((found.ino(), born.unwrap_or_default().as_nanos()))
}

pub(crate) fn mark_running(dir: &OpenDir, segment: u32) -> Result<(), FileError> {
    let (mut file, segment) = (dir.new_file(FILE_MODE)?, layout::segment_name(segment));
    for (name, opened) in [(RUNNING_FILE, file.open_for_reading()?), (&segment, dir.open_file(&segment)?)] {
        let (inode, born) = file_identity(opened)?;
        file.append(format!("{name} {inode} {born}\n").as_bytes())?;
    }
    file.commit(RUNNING_FILE)
}

/// Writes a `running` file that marks the state directory as a copy wherever it is put, since it names inode number 0,
/// which no file has.
pub(crate) fn mark_as_copy(dir: &OpenDir) -> Result<(), FileError> {
    dir.replace(RUNNING_FILE, |out| writeln!(out, "{RUNNING_FILE} 0 0"))
}

pub(crate) fn clear_running_mark(dir: &OpenDir) -> Result<(), FileError> {
    if dir.remove(RUNNING_FILE)? { dir.sync() } else { Ok(()) }
}

/// Whether the state directory is a copy of one that was in use. A `running` file that cannot be parsed counts as
/// proof, since the store writes it atomically.
pub(crate) fn is_copy(dir: &OpenDir) -> Result<bool, FileError> {
    let bytes = match dir.read(RUNNING_FILE, RUNNING_FILE_BYTES_MAX) {
        Err(error) if error.is_not_found() => return Ok(false),
        other => other?,
    };
    for line in String::from_utf8_lossy(&bytes).lines() {
        let mut words = line.split(' ');
        let mut parse =
            || Some((words.next()?, words.next()?.parse::<u64>().ok()?, words.next()?.parse().ok()?));
        let Some((name, inode, born)) = parse() else { return Ok(true) };
        let (inode_now, born_now) = match dir.open_file(name) {
            // Snapshots have made the segment obsolete.
            Err(error) if error.is_not_found() => continue,
            other => file_identity(other?)?,
        };
        if inode_now != inode || (born_now != born && born_now.min(born) > 0) {
            return Ok(true);
        }
    }
    Ok(!bytes.starts_with(RUNNING_FILE.as_bytes()))
}
