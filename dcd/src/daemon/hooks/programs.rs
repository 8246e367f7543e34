//! Finds the programs that a hook's key of dc.toml names.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The programs of a path, in the order in which they run: the files of a directory alphabetically, and those that a
/// pattern in the last component matches in reverse, as in Slurm.
pub fn hook_programs(named: &Path) -> io::Result<Vec<PathBuf>> {
    let is_pattern =
        named.file_name().is_some_and(|name| name.as_bytes().iter().any(|it| b"*?[".contains(it)));
    let (dir, pattern) = match (named.parent(), named.file_name()) {
        _ if named.is_dir() => (named, Path::new("*")),
        (Some(dir), Some(name)) if is_pattern && !named.exists() => (dir, Path::new(name)),
        _ => return Ok(vec![named.to_owned()]),
    };
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if dc_exec::matches_glob(pattern, entry.file_name().as_ref()) && !entry.path().is_dir() {
            found.push(entry.path());
        }
    }
    found.sort_by(|a, b| if dir == named { a.cmp(b) } else { b.cmp(a) });
    Ok(found)
}
