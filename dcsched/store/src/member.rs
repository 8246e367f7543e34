//! The file `member`. It marks a directory whose journal is shared with other schedulers: they may have records that
//! it lacks, so it must not run alone.

use crate::layout::{FAILOVER_MEMBER_FILE, FILE_MODE};
use dc_sys::files::{FileError, OpenDir};
use std::path::Path;

const MEMBER_FILE_BYTES_MAX: u64 = 64;

/// The content of a fail-over member's file `member`: an epoch, and the run id of the process that leads in it; zeros
/// if they are not known.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FailoverMembership {
    pub epoch: u32,
    pub run: u64,
}

pub(crate) fn read_membership(dir: &OpenDir) -> Result<Option<FailoverMembership>, FileError> {
    let bytes = match dir.read(FAILOVER_MEMBER_FILE, MEMBER_FILE_BYTES_MAX) {
        Err(error) if error.is_not_found() => return Ok(None),
        other => other?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let parse = |(epoch, run): (&str, &str)| {
        Some(FailoverMembership { epoch: epoch.parse().ok()?, run: run.parse().ok()? })
    };
    Ok(Some(text.trim_end().split_once(' ').and_then(parse).unwrap_or_default()))
}

pub(crate) fn write_membership(
    dir: &OpenDir,
    membership: Option<FailoverMembership>,
) -> Result<(), FileError> {
    let Some(FailoverMembership { epoch, run }) = membership else {
        return if dir.remove(FAILOVER_MEMBER_FILE)? { dir.sync() } else { Ok(()) };
    };
    let mut file = dir.new_file(FILE_MODE)?;
    file.append(format!("{epoch} {run}\n").as_bytes())?;
    file.commit(FAILOVER_MEMBER_FILE)
}

/// Whether this is the state directory of a member of a fail-over.
#[must_use]
pub fn is_failover_member(path: &Path) -> bool {
    path.join(FAILOVER_MEMBER_FILE).exists()
}
