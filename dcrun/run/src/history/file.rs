//! Adds lines to a history file, and shortens it. The lines of a job that runs, or that has left work, always stay.
//!
//! A writer holds a shared lock. A shortened file replaces the old one under an exclusive lock, so that no line is lost,
//! and no reader finds half a file.

use super::{has_living_dcrun, now_unix_s};
use crate::process_env::local_host_name;
use dc_client::history::{LoggedJob, parse_job_log};
use dc_client::report::JobRunState;
use dc_sys::files::OpenDir;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

const UNLOGGED_FILE: &str = "unlogged";
/// A smaller file is never shortened.
const FILE_BYTES_MAX: u64 = 512 << 10;
/// The room for the newest lines about starts and ends, for the newest reports, and for jobs whose end is unknown.
const NEWEST_BYTES_MAX: usize = 256 << 10;
const REPORT_BYTES_MAX: usize = 64 << 10;
const UNKNOWN_BYTES_MAX: usize = 1 << 20;
/// A job that this host cannot look at stays for this long.
const UNSEEN_AGE_S_MAX: i64 = 30 * 86_400;
const REPORT_LINE_START: &[u8] = b"{\"event\":\"report\"";
/// A process that was stopped with the lock holds others up for this long.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The first line of a file that was shortened.
#[derive(Serialize, Deserialize)]
#[serde(tag = "event", rename = "shortened")]
struct Shortened {
    bytes: u64,
}

#[derive(Deserialize)]
struct LineOfJob {
    uuid: String,
}

/// Whether the lock was got, or the file system has none.
fn wait_for_lock(try_lock: impl Fn() -> Result<(), TryLockError>) -> bool {
    let began = Instant::now();
    while matches!(try_lock(), Err(TryLockError::WouldBlock)) {
        if began.elapsed() > LOCK_TIMEOUT {
            return false;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    true
}

fn is_replaced(file: &File, path: &Path) -> bool {
    match (file.metadata(), path.metadata()) {
        (Ok(open), Ok(named)) => open.ino() != named.ino(),
        _ => true,
    }
}

fn open_for_appending(path: &Path) -> io::Result<File> {
    let open = || OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path);
    let file = open().or_else(|error| match path.parent() {
        Some(parent) if error.kind() == io::ErrorKind::NotFound => {
            DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
            open()
        }
        _ => Err(error),
    })?;
    wait_for_lock(|| file.try_lock_shared());
    Ok(file)
}

/// Appends a line. A full disk or a read-only home must not keep a job from running, but `last` must then not name an
/// earlier job. So a line that is lost dates an empty file, which needs no room.
pub(crate) fn log_job(path: &Path, line: &impl Serialize) {
    if append_to_history_file(path, line).is_err() {
        let _ = File::create(path.with_file_name(UNLOGGED_FILE))
            .and_then(|it| it.set_modified(SystemTime::now()));
    }
}

/// When the history in this directory has last lost a job's line, in ms since 1970.
pub(crate) fn unlogged_unix_ms(directory: &Path) -> Option<u64> {
    let modified = directory.join(UNLOGGED_FILE).metadata().ok()?.modified().ok()?;
    modified.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}

pub(super) fn append_to_history_file(path: &Path, line: &impl Serialize) -> io::Result<()> {
    let mut bytes = serde_json::to_vec(line)?;
    bytes.push(b'\n');
    let mut file = open_for_appending(path)?;
    if is_replaced(&file, path) {
        file = open_for_appending(path)?;
    }
    // A single write keeps lines of concurrent jobs from interleaving.
    file.write_all(&bytes)?;
    let _ = file.unlock();
    let len = file.metadata()?.len();
    // Many lines may have to stay, and then not every new one may cause a rewrite.
    if len > FILE_BYTES_MAX && len > length_when_shortened(&file) / 2 * 3 {
        shorten(file, path)?;
    }
    Ok(())
}

fn length_when_shortened(file: &File) -> u64 {
    let mut start = [0; 64];
    let _ = file.read_exact_at(&mut start, 0);
    let line = start.split(|byte| *byte == b'\n').next().unwrap_or_default();
    serde_json::from_slice::<Shortened>(line).map_or(0, |shortened| shortened.bytes)
}

fn shorten(mut file: File, path: &Path) -> io::Result<()> {
    let mut text = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut text)?;
    text.truncate(memchr::memrchr(b'\n', &text).map_or(0, |end| end + 1));
    // This looks at the jobs' directories, which may be slow, so it comes before the lock.
    let mut kept = lines_to_keep(&text).concat();
    if !wait_for_lock(|| file.try_lock()) || is_replaced(&file, path) {
        return Ok(());
    }
    file.seek(SeekFrom::Start(text.len() as u64))?;
    file.read_to_end(&mut kept)?;
    let first_line = serde_json::to_string(&Shortened { bytes: kept.len() as u64 })? + "\n";
    let directory = OpenDir::open(path.parent().unwrap_or(path)).map_err(io::Error::other)?;
    let write = |new: &mut dyn Write| new.write_all(&[first_line.as_bytes(), &kept].concat());
    directory.replace(path.file_name().unwrap_or_default(), write).map_err(io::Error::other)
}

/// What the lines of a job are still needed for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// The job runs, or it has left work.
    Open,
    /// Nobody has logged the job's end, or its directory may be on another host.
    Unknown,
    Past,
}

/// `has_directory` says whether the job's directory exists.
fn need_of(job: &LoggedJob, host: &str, has_directory: impl FnOnce() -> bool) -> Need {
    let is_here = job.host == host;
    let is_recent = now_unix_s() - job.ended_unix_s.unwrap_or(job.started_unix_s) < UNSEEN_AGE_S_MAX;
    match (job.progress.map(|progress| progress.state), job.id) {
        (Some(JobRunState::Done), _) => Need::Past,
        (_, None) if has_directory() => Need::Open,
        (None, _) if is_here && has_living_dcrun(job) => Need::Open,
        _ if !is_recent => Need::Past,
        (Some(_), Some(_)) if job.can_resume() => Need::Open,
        (None, Some(_)) => Need::Unknown,
        (_, None) if !is_here => Need::Unknown,
        _ => Need::Past,
    }
}

fn lines_to_keep(text: &[u8]) -> Vec<&[u8]> {
    let jobs = parse_job_log(&String::from_utf8_lossy(text));
    let host = local_host_name();
    let mut open = HashSet::new();
    let mut unknown = HashSet::new();
    let mut spools = HashSet::new();
    let mut latest_by_directory = HashMap::new();
    for job in jobs.iter().rev() {
        // Of the jobs that have used one directory, only the latest can be in it.
        let is_latest_user = spools.insert((&job.host, job.cwd.join(&job.spool)));
        let has_directory = || is_latest_user && job.spool.join(dc_spool::layout::JOB_FILE).exists();
        // Without the latest job of a working directory, `last` would name an earlier one.
        let latest = *latest_by_directory.entry((&job.host, &job.cwd)).or_insert(&job.uuid);
        match need_of(job, &host, has_directory) {
            Need::Open => open.extend([&job.uuid, latest]),
            Need::Unknown => unknown.extend([&job.uuid, latest]),
            Need::Past => {}
        }
    }
    let fits = |room: &mut usize, line: &[u8]| {
        *room = room.saturating_sub(line.len());
        *room > 0
    };
    let mut report_room = REPORT_BYTES_MAX;
    let mut newest_room = NEWEST_BYTES_MAX;
    let mut unknown_room = UNKNOWN_BYTES_MAX;
    let mut kept = Vec::new();
    for line in text.split_inclusive(|byte| *byte == b'\n').rev() {
        let stays = if line.starts_with(REPORT_LINE_START) {
            fits(&mut report_room, line)
        } else if let Ok(LineOfJob { uuid }) = serde_json::from_slice(line) {
            fits(&mut newest_room, line)
                || open.contains(&uuid)
                || unknown.contains(&uuid) && fits(&mut unknown_room, line)
        } else {
            false
        };
        if stays {
            kept.push(line);
        }
    }
    kept.reverse();
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn log_sample(path: &Path, uuid: &str, cwd: &str, spool: &Path, id: Option<u64>, end: Option<&str>) {
        let began = json!({"event": "began", "uuid": uuid, "unix_s": now_unix_s(), "host": local_host_name(),
            "spool": spool, "cwd": cwd, "command": "x".repeat(2000), "id": id});
        append_to_history_file(path, &began).unwrap();
        if let Some(state) = end {
            let ended = json!({"event": "ended", "uuid": uuid, "unix_s": now_unix_s(), "state": state,
                "done": 1, "failed": 0, "subtasks": 2, "is_kept": true});
            append_to_history_file(path, &ended).unwrap();
        }
    }

    #[test]
    fn open_jobs_outlast_any_number_of_concurrent_runs() {
        let dir = tempfile::tempdir().unwrap();
        let path = &dir.path().join("jobs");
        let gone = &dir.path().join("gone");
        std::fs::write(dir.path().join(dc_spool::layout::JOB_FILE), "").unwrap();
        log_sample(path, "removed", "/a", gone, None, Some("failed"));
        log_sample(path, "failed", "/b", dir.path(), None, Some("failed"));
        log_sample(path, "later", "/b", gone, None, Some("done"));
        log_sample(path, "detached", "/c", gone, Some(1), None);
        std::thread::scope(|scope| {
            for thread in 0..4 {
                scope.spawn(move || {
                    for run in 0..300 {
                        log_sample(path, &format!("{thread}-{run}"), "/d", gone, None, Some("done"));
                        log_sample(
                            path,
                            &format!("kept-{thread}-{run}"),
                            "/e",
                            gone,
                            Some(2),
                            Some("failed"),
                        );
                    }
                });
            }
        });
        let jobs = parse_job_log(&std::fs::read_to_string(path).unwrap());
        assert_eq!(Vec::from_iter(jobs[..3].iter().map(|job| &job.uuid)), ["failed", "later", "detached"]);
        let is_kept = |job: &&LoggedJob| job.uuid.starts_with("kept") && job.can_resume();
        assert_eq!(jobs.iter().filter(is_kept).count(), 1200);
        assert!(jobs.len() < 2000, "{}", jobs.len());
    }
}
