//! Tells one content of a file from another, where a step of a script or a recipe depends on the file.

use dc_sys::hash::identify_file;
use std::path::Path;

/// A larger input is known by its size and its time, not by its content.
const HASHED_INPUT_BYTES_MAX: u64 = 16 << 20;

/// What shows a change of a regular file; `None` for anything else.
pub(crate) fn file_fingerprint(path: &Path) -> Option<String> {
    let found = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
    match found.len() {
        0..=HASHED_INPUT_BYTES_MAX => Some(identify_file(path).ok()?.hash.to_string()),
        len => Some(format!("{len} {:?}", found.modified().ok()?)),
    }
}
