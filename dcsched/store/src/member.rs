//! The file `member`. It marks a directory whose journal is shared with other schedulers: they may have records that
//! it lacks, so it must not run alone.

use crate::layout::MEMBER;
use dc_spool::files::{Dir, FileError};
use std::path::Path;

pub(crate) fn is_marked(dir: &Dir) -> Result<bool, FileError> {
    Ok(dir.kind(MEMBER)?.is_some())
}

pub(crate) fn set(dir: &Dir, is_member: bool) -> Result<(), FileError> {
    if is_member {
        return dir.new_file(crate::layout::FILE_MODE)?.commit(MEMBER);
    }
    if dir.remove(MEMBER)? { dir.sync() } else { Ok(()) }
}

/// Whether this is the state directory of a member of a fail-over.
#[must_use]
pub fn is_member(path: &Path) -> bool {
    path.join(MEMBER).exists()
}
