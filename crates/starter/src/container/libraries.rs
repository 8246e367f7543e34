//! The shared libraries of dcrun and srun, for a script whose image lacks them. They would hide the image's own, so they
//! get onto the search path only if dcrun starts with them and not without.

use super::mounts::BindMount;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub(super) const LIBRARY_DIRECTORY: &str = "/.dc-lib";
/// What [`LIBRARY_CHECK`] prints if the libraries are needed.
pub(super) const NEEDS_LIBRARIES_LINE: &str = "dc-needs-libraries";
/// A shell command for the container.
pub(super) const LIBRARY_CHECK: &str = "{ /.dc-lib/dcrun -V || ! LD_LIBRARY_PATH=/.dc-lib /.dc-lib/dcrun -V; } \
    >/dev/null 2>&1 || echo dc-needs-libraries";
/// The parts of glibc, which must be those of the image's loader.
const GLIBC_NAMES: [&str; 6] = ["libc", "libm", "libdl", "libpthread", "librt", "libutil"];

/// Mounts for dcrun, and for the libraries that it has on this node.
pub(super) fn library_mounts(dcrun: &Path) -> Vec<BindMount> {
    let mut trace = Command::new(dcrun);
    trace.env_clear().env("LD_TRACE_LOADED_OBJECTS", "1").arg("-V").stdin(Stdio::null());
    let listed = trace.output().map(|it| it.stdout).unwrap_or_default();
    let listed = String::from_utf8_lossy(&listed);
    let library = |line: &str| {
        let (name, found) = line.trim().split_once(" => ")?;
        let is_glibc = GLIBC_NAMES.contains(&name.split('.').next()?) || name.contains('/');
        let path = PathBuf::from(found.rsplit_once(" (")?.0);
        if is_glibc { None } else { Some((name.to_owned(), path)) }
    };
    let files = listed.lines().filter_map(library).chain([("dcrun".to_owned(), dcrun.to_owned())]);
    let mount = |(name, source)| BindMount {
        source,
        target: Path::new(LIBRARY_DIRECTORY).join::<String>(name),
        is_read_only: false,
    };
    files.map(mount).collect()
}
