//! Paths that lead to a descriptor of this process, such as /dev/stdout. Output is written to the descriptor
//! at its position; opening or replacing the file by name would lose its content.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

/// Linux's limit on symbolic links in a path lookup.
const SYMLINKS_MAX: usize = 40;

/// Returns the descriptor of this process that `path` resolves to, if any.
#[must_use]
pub(crate) fn resolve_descriptor(path: &Path) -> Option<i32> {
    let own = PathBuf::from(format!("/proc/{}/fd", std::process::id()));
    // A name without a directory has an empty parent.
    let mut path = Path::new(".").join(path);
    for _ in 0..SYMLINKS_MAX {
        let (dir, name) = (fs::canonicalize(path.parent()?).ok()?, path.file_name()?);
        if dir == own {
            return name.to_str()?.parse().ok();
        }
        path = dir.join(fs::read_link(dir.join(name)).ok()?);
    }
    None
}

/// Creates or truncates a file for writing. If the path resolves to a descriptor of this process, writes to that
/// instead.
pub(crate) fn open_for_writing(path: &Path) -> io::Result<File> {
    match resolve_descriptor(path) {
        Some(1) => Ok(io::stdout().as_fd().try_clone_to_owned()?.into()),
        Some(2) => Ok(io::stderr().as_fd().try_clone_to_owned()?.into()),
        Some(_) => File::options().append(true).open(path),
        None => Ok(dc_sys::files::shared::open_output(path, nix::fcntl::OFlag::O_TRUNC)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_resolve_to_own_descriptors() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink("/dev/stdout", &link).unwrap();
        for (path, wanted) in [
            ("/dev/stdout", Some(1)),
            ("/dev/fd/7", Some(7)),
            ("/proc/self/fd/2", Some(2)),
            (link.to_str().unwrap(), Some(1)),
            ("/dev/null", None),
            ("/proc/1/fd/1", None),
            ("/none/such", None),
        ] {
            assert_eq!(resolve_descriptor(Path::new(path)), wanted, "{path}");
        }
    }
}
