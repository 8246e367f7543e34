//! Tells the failures that the node's disk has caused from an attempt's own. docs/design/node-states.md has the table.

use crate::job::StarterJob;
use crate::table::AttemptEntry;
use dc_model::node::tmpdir::{env_value, job_tmpdir};
use dc_model::{LaunchStage, Outcome, exit};
use dc_sys::files::{call_within, free_bytes, is_disk_fault, probe_disk, shared};
use nix::errno::Errno;
use nix::libc::{SIGABRT, SIGBUS};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long the event loop waits for a look at the disk.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// A disk that has not answered is left alone for this long, so that it does not delay the end of each attempt.
const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(60);
/// The job has filled the disk if its files take this part of the room that it has found. Copies of its files from another
/// node may take as much again.
const FILLED_ROOM_DIVISOR: u64 = 4;
/// A job that has found almost no room has not filled the disk with less than this.
const FILLED_BYTES_MIN: u64 = 1 << 20;

#[derive(Debug)]
pub struct SpoolWatch {
    /// The job's directory on this node.
    dir: PathBuf,
    /// The size from which the job's files count as the cause of a full disk.
    filled_bytes: u64,
    paused_until: Option<Instant>,
}

/// Whether a write that has failed could lead to this outcome. A limit or somebody's signal could not.
fn may_follow_failed_write(outcome: Outcome) -> bool {
    match (outcome.signal(), outcome) {
        (Some(signal), _) => matches!(i32::from(signal), SIGABRT | SIGBUS),
        (None, Outcome::Exited(status)) => status != 0,
        (None, Outcome::NotLaunched { stage, .. }) => {
            matches!(stage, LaunchStage::Result | LaunchStage::Launcher)
        }
        (None, _) => false,
    }
}

/// Whether the files below these directories take at least this many bytes.
fn take_at_least(mut dirs: Vec<PathBuf>, bytes: u64) -> bool {
    const BLOCK_BYTES: u64 = 512;
    let mut taken = 0;
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            taken += metadata.blocks() * BLOCK_BYTES;
            if taken >= bytes {
                return true;
            }
            if metadata.is_dir() {
                dirs.push(entry.path());
            }
        }
    }
    false
}

fn are_on_one_disk(one: &Path, other: &Path) -> bool {
    matches!((one.metadata(), other.metadata()), (Ok(one), Ok(other)) if one.dev() == other.dev())
}

impl SpoolWatch {
    pub fn new(dir: &Path) -> Self {
        let room = free_bytes(dir).ok().flatten().unwrap_or(u64::MAX);
        let filled_bytes = (room / FILLED_ROOM_DIVISOR).max(FILLED_BYTES_MIN);
        Self { dir: dir.to_owned(), filled_bytes, paused_until: None }
    }

    /// The outcome that replaces that of an ended attempt, if the node's disk has made it fail.
    pub fn spool_failure(&mut self, entry: &AttemptEntry, job: &StarterJob) -> Option<Outcome> {
        let report = entry.report.filter(|report| !report.stopped)?;
        let is_gang = !job.gang_subtasks.is_empty();
        let progress = job.progress(entry.launch.rank).filter(|slot| {
            slot.attempt == entry.launch.attempt && (is_gang || slot.subtask == entry.launch.subtask)
        });
        let failed_write = progress.and_then(|slot| slot.failed_write);
        if !may_follow_failed_write(report.outcome) {
            return None;
        }

        // A directory that all nodes share is no better on another node.
        let has_local_spool = job.spool == self.dir;
        let refused = match report.outcome {
            Outcome::NotLaunched { stage: LaunchStage::Result, errno } => Some(Errno::from_raw(errno)),
            _ => failed_write.map(|failed| failed.errno),
        };
        let refused = refused.filter(|errno| has_local_spool && is_disk_fault(*errno));
        let is_plain = job.is_script() || job.hello.options.mpi.is_step() || job.hello.options.protects_files;
        let saves =
            job.restart_file_options().is_some() || matches!(progress, Some(slot) if slot.uses_checkpoints());
        // A script's shell ends with this status if it cannot store the script in the spool.
        let may_be_unstored = job.is_script() && report.outcome == Outcome::Exited(exit::DC_ERROR);
        let uses_spool = has_local_spool && (saves || !is_plain || may_be_unstored);
        let tmpdir_stem = match &job.hello.placement {
            Some(place) if job.is_script() => {
                Some(job_tmpdir(env_value(&job.hello.env, "TMPDIR"), place.job, job.uuid))
            }
            _ => None,
        };
        if refused.is_none() && !uses_spool && tmpdir_stem.is_none() {
            return None;
        }

        let (dir, filled_bytes) = (self.dir.clone(), self.filled_bytes);
        let look = move || {
            let mut tmpdirs = Vec::from_iter(tmpdir_stem.iter().flat_map(|stem| shared::find_own(stem)));
            tmpdirs.retain(|tmpdir| are_on_one_disk(tmpdir, &dir));
            let errno = match refused {
                Some(errno) => errno,
                None if uses_spool || !tmpdirs.is_empty() => {
                    probe_disk(&dir).err().filter(|errno| is_disk_fault(*errno))?
                }
                None => return None,
            };
            let own_dirs = Vec::from_iter(tmpdirs.into_iter().chain([dir]));
            if errno == Errno::ENOSPC && take_at_least(own_dirs, filled_bytes) {
                return Some(Outcome::SPOOL_FILLED);
            }
            Some(failure_with(errno))
        };
        if !matches!(self.paused_until, Some(until) if Instant::now() < until) {
            match call_within(LOOK_TIMEOUT, look) {
                Some(outcome) => return outcome,
                None => self.paused_until = Some(Instant::now() + PAUSE_AFTER_TIMEOUT),
            }
        }
        refused.map(failure_with)
    }
}

fn failure_with(errno: Errno) -> Outcome {
    Outcome::NotLaunched { stage: LaunchStage::Spool, errno: errno as i32 }
}
