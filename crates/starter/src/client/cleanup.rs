//! Cleans up after a starter that was killed: processes that had left their rank's group, and the files in
//! its directory. A starter that exits normally kills everything it ever started, so that nothing is looked
//! for.

use super::lock::{StarterLock, is_held_by_dead_process, open_dir, read_cgroup_path};
use super::{LOCK_FILE, SOCKET_FILE, StarterLiveness, starter_liveness};
use dc_host::cgroup::group::JobCgroup;
use dc_host::sweep::kill_job_processes_in;
use dc_model::JobUuid;
use dc_sys::files::is_disk_fault;
use nix::errno::Errno;
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// Kills every process that a dead starter of this directory has left, and removes its socket. When it
/// returns, nothing of the job runs on behalf of this directory. Returns how many were killed; 0 if the
/// starter lives. Waits until the killed processes are gone, which may take a moment.
///
/// # Errors
/// When processes cannot be listed, or some are stuck in the kernel (ETIMEDOUT).
pub fn clean_up_dead_starter(job: JobUuid, dir: &Path) -> io::Result<usize> {
    let liveness = starter_liveness(dir)?;
    if liveness == StarterLiveness::Absent {
        return Ok(0);
    }
    match clean_up_with_lock(job, dir) {
        Err(error) if is_of_bad_disk(&error) && liveness == StarterLiveness::Alive => Ok(0),
        // No other starter can take the lock either. The files stay for the cleanup before the next one.
        Err(error) if is_of_bad_disk(&error) => {
            let group = open_dir(dir).ok().and_then(|fd| read_cgroup_path(&fd).ok());
            kill_and_remove_leftovers(job, dir, group.unwrap_or_default())
        }
        cleaned => cleaned,
    }
}

pub(super) fn is_of_bad_disk(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(errno) if is_disk_fault(Errno::from_raw(errno)))
}

fn clean_up_with_lock(job: JobUuid, dir: &Path) -> io::Result<usize> {
    let fd = open_dir(dir)?;
    let group = read_cgroup_path(&fd)?;
    // The lock is held until cleanup is done, so that no other starter starts meanwhile.
    let lock = StarterLock::try_acquire(&fd)?;
    if lock.is_err() && !is_held_by_dead_process(&fd)? {
        return Ok(0);
    }
    let killed = kill_and_remove_leftovers(job, dir, group)?;
    for name in [SOCKET_FILE, LOCK_FILE] {
        match unlinkat(&fd, name, UnlinkatFlags::NoRemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(killed)
}

/// `group` is the content of the lock file.
fn kill_and_remove_leftovers(job: JobUuid, dir: &Path, group: Vec<u8>) -> io::Result<usize> {
    let group = PathBuf::from(OsString::from_vec(group));
    // The user may have written anything into the lock file: only a cgroup named after the job is accepted. The cgroup
    // was recorded when all processes were in it; without one, all processes of this host are checked.
    let killed = match JobCgroup::belongs_to_job(&group, job) {
        true => JobCgroup::from_dir(group).kill()?,
        false => kill_job_processes_in(job, dir)?,
    };
    let killed = killed + dc_host::cgroup::ranks::kill_leftover_cgroups(job, Some(dir))?;
    crate::launch::tmpdir::remove_job_tmpdirs(dir);
    crate::shm_files::remove_shm_files(job, None);
    crate::container::remove_leftover_directory(dir);
    Ok(killed)
}
