//! Finds the starters of this node: every job's directory is checked once, when dcd starts.

use super::dc_exec_client::DcExecClient;
use super::lock::{is_starter_lock_held, open_dir};
use super::{LOCK_FILE, NodeJobDir, SOCKET_FILE};
use dc_model::JobUuid;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;
use std::io;
use std::path::Path;

/// Whether the starter of a job's directory is alive, dead or absent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StarterLiveness {
    /// A starter lives. If it has only just been started its socket may not exist yet.
    Alive,
    /// A starter ended without cleaning up: it was killed, or the host was restarted.
    Dead,
    /// There is no starter, or it has exited normally.
    Absent,
}

/// A job's directory on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiscoveredJobDir {
    pub job: JobUuid,
    pub job_dir: NodeJobDir,
    /// Whether the directory has a live starter.
    pub liveness: StarterLiveness,
}

/// Checks all directories in `jobs` that are named after a job, in the order of their names. If `jobs` does
/// not exist, there are none.
/// Uses dc-exec if dcd runs as its own user. Directories that dc-exec refuses are skipped.
///
/// # Errors
/// When a directory of this user cannot be checked.
pub fn find_starters(jobs: &Path, exec: Option<&DcExecClient>) -> io::Result<Vec<DiscoveredJobDir>> {
    let entries = match std::fs::read_dir(jobs) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        let Some(job) = entry.file_name().to_str().and_then(JobUuid::parse) else { continue };
        if !entry.file_type()?.is_dir() {
            continue;
        }
        let looked = NodeJobDir::from_existing(job, entry.path(), exec)
            .and_then(|job_dir| Ok((job_dir.liveness()?, job_dir)));
        match looked {
            Ok((liveness, job_dir)) => found.push(DiscoveredJobDir { job, job_dir, liveness }),
            // Removed since it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) if exec.is_some() => {
                tracing::warn!(%job, "skipping the job's directory: {}", error.to_string().escape_debug());
            }
            Err(error) => return Err(error),
        }
    }
    found.sort_by(|a, b| a.job_dir.dir().cmp(b.job_dir.dir()));
    Ok(found)
}

pub fn starter_liveness(dir: &Path) -> io::Result<StarterLiveness> {
    match read_liveness(dir) {
        // Nobody can reach a starter in a directory that cannot be read. As a dead one it is killed with its ranks.
        Err(error) if super::cleanup::is_of_bad_disk(&error) => Ok(StarterLiveness::Dead),
        found => found,
    }
}

fn read_liveness(dir: &Path) -> io::Result<StarterLiveness> {
    let dir = open_dir(dir)?;
    if is_starter_lock_held(&dir)? == Some(true) {
        return Ok(StarterLiveness::Alive);
    }
    // A starter that exits normally removes both files.
    let is_there = |name: &str| match fstatat(&dir, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
        Ok(_) => Ok(true),
        Err(Errno::ENOENT) => Ok(false),
        Err(errno) => Err(io::Error::from(errno)),
    };
    Ok(if is_there(SOCKET_FILE)? || is_there(LOCK_FILE)? {
        StarterLiveness::Dead
    } else {
        StarterLiveness::Absent
    })
}
