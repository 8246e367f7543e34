//! Removes the shared memory files of ranks that were killed between creating and unlinking them.

use nix::unistd::{Pid, geteuid};
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

/// Name prefixes of the shared memory files of MPICH 4, MPICH 5 and UCX.
const SHM_FILE_PREFIXES: [&str; 3] = ["mpich_shar_tmp", "mpich_shm_", "ucx_shm_posix_"];

/// Removes this user's MPI shared memory files that were written since the given time and that no process uses.
pub fn remove_unused_shm_files(directory: &Path, started: SystemTime) {
    let is_new = |meta: Metadata| {
        meta.uid() == geteuid().as_raw() && matches!(meta.modified(), Ok(at) if at >= started)
    };
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let is_mpis = SHM_FILE_PREFIXES
            .iter()
            .any(|prefix| entry.file_name().as_bytes().starts_with(prefix.as_bytes()));
        if is_mpis
            && let Ok(meta) = entry.metadata()
            && is_new(meta)
            && !is_open_or_mapped(&entry.path())
        {
            let _ = fs::remove_file(entry.path()); // Another gang's starter may have been faster.
        }
    }
}

/// Whether any process has the file open or mapped. Descriptors are checked first: a rank of another job opens its
/// file, maps it, and then closes it.
fn is_open_or_mapped(path: &Path) -> bool {
    let name = path.as_os_str().as_bytes();
    let has_open = |pid: Pid| {
        let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        descriptors.any(|fd| matches!(fs::read_link(fd.path()), Ok(file) if file == path))
    };
    let has_mapped = |pid: Pid| {
        let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
        maps.windows(name.len()).any(|piece| piece == name)
    };
    match dc_host::process::children::all_pids() {
        Ok(pids) => pids.into_iter().any(|pid| has_open(pid) || has_mapped(pid)),
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::stat::{Mode, SFlag, mknod};

    #[test]
    fn foreign_and_open_shm_files_are_kept() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().canonicalize().unwrap();
        let files =
            ["ucx_shm_posix_1", "mpich_shm_2", "ucx_shm_posix_3", "other"].map(|name| directory.join(name));
        // mknod opens no descriptor, which a child of another test could inherit.
        files.iter().for_each(|file| mknod(file, SFlag::S_IFREG, Mode::S_IRWXU, 0).unwrap());
        let _open = fs::File::open(&files[2]).unwrap();
        remove_unused_shm_files(&directory, SystemTime::UNIX_EPOCH);
        assert_eq!(files.map(|file| file.exists()), [false, false, true, true]);
    }
}
