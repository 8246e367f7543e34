//! Opens jobs' directories and cleans up after dead starters. These functions may wait for the disk or for
//! processes to die, so they run outside the loop.

use super::agent::{Cleanup, Refusal};
use super::job_files::Files;
use dc_exec::Stage;
use dc_model::JobUuid;
use dc_model::job::JobRecord;
use dc_spool::{Spool, job, layout};
use dc_starter::client;
use dc_starter::client::privileged::PrivilegedError;
use dc_starter::client::{JobDir, Life, StartError};
use dc_sys::files::{Dir, FileError};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The file with the number of the last starter started in a directory.
pub const NUMBER: &str = "starter";
const NUMBER_BYTES_MAX: u64 = 64;
/// A starter that receives no lease exits after this time: its dcd died, and the next one scanned for starters before
/// this one listened.
const FIRST_LEASE: Duration = Duration::from_secs(30);
/// Lowest expected speed of copying a job's files to its starter: extends the time until the first lease.
const FILE_BYTES_A_SECOND: u64 = 16 << 20;

/// How often, and at which interval, to check whether a starter that is ending has ended.
const ENDING_LOOKS_MAX: u32 = 20;
const ENDING_LOOK: Duration = Duration::from_millis(50);

impl From<StartError> for Refusal {
    fn from(error: StartError) -> Self {
        let refused =
            |error: &PrivilegedError| matches!(error, PrivilegedError::Refused { stage: Stage::Account, .. });
        let of_user = matches!(&error, StartError::Privileged(error) if refused(error));
        Self { why: error.to_string(), of_user }
    }
}

/// The parameters for opening a job on this node.
#[derive(Clone, Debug)]
pub struct Opening {
    /// The job's directory on this node.
    pub job_dir: JobDir,
    /// Directory in which dcd records the numbers of other users' starters.
    pub numbers_dir: PathBuf,
    /// The encoded job record.
    pub record: Vec<u8>,
    /// The number for a new starter.
    pub number: u64,
    pub exe: PathBuf,
    /// The shared directory for checkpoints and results, if they are kept there.
    pub shared: Option<PathBuf>,
    /// The job's own directory for checkpoints and results, if it has one.
    pub named: Option<PathBuf>,
    /// Whether ranks are bound to their CPUs.
    pub binds: bool,
}

/// Creates the job's directory with its record, and starts a starter there. Returns the number of the job's
/// starter. On failure nothing is left that was not there before.
pub fn open(what: &Opening, files: &Files, on_record: impl FnOnce(&JobRecord)) -> Result<u64, Refusal> {
    let record =
        job::decode(&what.record).map_err(|error| format!("its job record cannot be used: {error}"))?;
    if record.uuid != what.job_dir.job() {
        return Err("its job record is another job's".to_owned().into());
    }
    on_record(&record);
    let bytes = files.fetch()?;
    if what.job_dir.is_other_users() {
        return begin_others(what, files, bytes);
    }
    if let Some(named) = &what.named {
        let found = Dir::open(named).ok().and_then(|dir| job::load(&dir).ok());
        found.filter(|found| found.uuid == record.uuid).ok_or_else(|| {
            format!("{} is not on this node: choose a directory that all nodes share", escaped(named))
        })?;
    }
    let fresh = make(what, &record)?;
    if let Some(shared) = &what.shared {
        make_shared(&shared.join(what.job_dir.job().to_string())).map_err(|error| error.to_string())?;
    }
    let begun = files.place(&what.job_dir).and_then(|()| begin(what));
    if begun.is_err() && fresh {
        // The first error is the one reported.
        let _ = remove(what.job_dir.dir());
    }
    Ok(begun?)
}

/// Creates the job's directory if missing; returns whether it was created.
fn make(what: &Opening, record: &JobRecord) -> Result<bool, String> {
    let path = what.job_dir.dir();
    if let Ok(dir) = Dir::open(path) {
        match job::load(&dir) {
            Ok(found) if found.uuid == record.uuid => return Ok(false),
            Ok(_) => return Err(format!("{} has another job's record", escaped(path))),
            Err(job::JobError::NoJob { .. }) => {
                // Left by an interrupted removal.
                client::clean_up(what.job_dir.job(), path).map_err(|error| error.to_string())?;
                remove(path)?;
            }
            Err(error) => return Err(error.to_string()),
        }
    }
    Spool::create(path, record).map(|_| true).map_err(|error| error.to_string())
}

/// Creates the job's directory on the shared file system; another node may be doing the same.
fn make_shared(dir: &Path) -> Result<(), FileError> {
    Spool::make_parents(&dir.join(layout::CKPT))?;
    let dir = Dir::open(dir)?;
    dir.subdir_or_make(layout::CKPT, layout::DIR_MODE)?;
    dir.subdir_or_make(layout::RESULT, layout::DIR_MODE)?;
    Ok(())
}

/// Removes the job's directory on the shared file system when the job is forgotten. All nodes of the job try;
/// one may remove what another could not.
pub fn remove_shared(shared: &Path, job: JobUuid) {
    let dir = shared.join(job.to_string());
    if dir.is_dir() {
        let _ = Spool::remove_at(&dir, &[]);
    }
}

fn begin(what: &Opening) -> Result<u64, String> {
    let (job, path) = (what.job_dir.job(), what.job_dir.dir());
    let said = |error: std::io::Error| format!("{}: {error}", escaped(path));
    match client::life(path).map_err(said)? {
        Life::Alive => return note(what, number(&what.job_dir, &what.numbers_dir).unwrap_or(what.number)),
        Life::Dead => drop(client::clean_up(job, path).map_err(said)?),
        Life::Absent => {}
    }
    let starting = client::start_with(&what.exe, job, path, FIRST_LEASE, what.binds);
    or_rival(what, starting.and_then(client::Starting::wait)).map_err(|error| error.to_string())?;
    note(what, what.number)
}

/// Treats a lost race as success: a starter that an earlier dcd spawned just before it died may win the lock. That
/// starter has no job yet, and serves as well.
fn or_rival(what: &Opening, started: Result<(), StartError>) -> Result<(), StartError> {
    match started {
        Err(StartError::Ended { .. }) if what.job_dir.life().is_ok_and(|life| life == Life::Alive) => Ok(()),
        started => started,
    }
}

/// Like `ensure_starter`, for another user's job: the starter creates the directory's content. The job's record stays
/// with dcsched, as nothing on the node needs it.
fn begin_others(what: &Opening, files: &Files, bytes: u64) -> Result<u64, Refusal> {
    let said = |error: std::io::Error| format!("{}: {error}", escaped(what.job_dir.dir()));
    let name = what.job_dir.job().to_string();
    let was_there = std::fs::symlink_metadata(what.job_dir.dir()).is_ok();
    if was_there {
        match what.job_dir.clean_up(false).map_err(said)? {
            Life::Alive => {
                return Ok(note(what, number(&what.job_dir, &what.numbers_dir).unwrap_or(what.number))?);
            }
            Life::Dead | Life::Absent => {}
        }
    }
    let first_lease = FIRST_LEASE + Duration::from_secs(bytes / FILE_BYTES_A_SECOND);
    let begun = match what.job_dir.start_as_user(first_lease).map(|started| or_rival(what, started)) {
        Some(Ok(())) => {
            let placed = files.place(&what.job_dir).and_then(|()| note(what, what.number));
            placed.inspect_err(|_| drop(what.job_dir.clean_up(true))).map_err(Refusal::from)
        }
        Some(Err(error)) => Err(error.into()),
        None => Err("internal error: the job has no other user to run as".to_owned().into()),
    };
    if begun.is_err() && !was_there {
        let _ = what.job_dir.remove_as_user();
        let _ = std::fs::remove_file(what.numbers_dir.join(&name));
    }
    begun
}

/// Saves the number of a running starter, before it gets any order, and returns it. The file is not synced: a crash of
/// the host that loses it also ends the starter.
fn note(what: &Opening, number: u64) -> Result<u64, String> {
    let (dir, name) = number_file(&what.job_dir, &what.numbers_dir);
    let dir = Dir::open(dir).map_err(|error| error.to_string())?;
    let mut file = dir.new_file(layout::FILE_MODE).map_err(|error| error.to_string())?;
    writeln!(file, "{number}").map_err(|error| format!("{}: {error}", escaped(dir.path())))?;
    file.commit_hint(name.as_str()).map(|()| number).map_err(|error| error.to_string())
}

/// The directory and name of the file with the number of a job's starter.
fn number_file<'a>(job_dir: &'a JobDir, numbers_dir: &'a Path) -> (&'a Path, String) {
    match job_dir.is_other_users() {
        true => (numbers_dir, job_dir.job().to_string()),
        false => (job_dir.dir(), NUMBER.to_owned()),
    }
}

/// The number of the last starter started for a job.
#[must_use]
pub fn number(job_dir: &JobDir, numbers_dir: &Path) -> Option<u64> {
    let (dir, name) = number_file(job_dir, numbers_dir);
    let bytes = Dir::open(dir).ok()?.read(name.as_str(), NUMBER_BYTES_MAX).ok()?;
    std::str::from_utf8(&bytes).ok()?.strip_suffix('\n')?.parse().ok()
}

/// Removes starter-number files of jobs without a directory, which remain if dcd was killed between the two removals.
pub fn sweep_numbers_dir(numbers_dir: &Path, jobs: &Path) {
    for entry in std::fs::read_dir(numbers_dir).into_iter().flatten().flatten() {
        if std::fs::symlink_metadata(jobs.join(entry.file_name()).with_extension(""))
            .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
        {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Kills everything a starter left, then removes the directory if requested. After success nothing of the job
/// runs here. Returns the files that were left because they are not dc's.
///
/// # Errors
/// A message for the log; the caller retries later.
pub fn clean_up(what: &Cleanup, numbers_dir: &Path) -> Result<Vec<PathBuf>, String> {
    let path = what.job_dir.dir();
    let is_there =
        || !std::fs::symlink_metadata(path).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
    if is_there() {
        let said = |error: std::io::Error| format!("{}: {error}", escaped(path));
        let mut life = what.job_dir.clean_up(what.by_force).map_err(said)?;
        // A starter that was ordered to exit has closed its connection, and exits soon.
        for _ in 0..ENDING_LOOKS_MAX {
            if life != Life::Alive || !what.job_dir.is_other_users() {
                break;
            }
            std::thread::sleep(ENDING_LOOK);
            life = what.job_dir.clean_up(what.by_force).map_err(said)?;
        }
        if life == Life::Alive {
            return Err(format!("{}: its starter does not exit", escaped(path)));
        }
    }
    if !what.remove {
        return Ok(Vec::new());
    }
    match what.job_dir.remove_as_user() {
        None if is_there() => remove(path),
        None => Ok(Vec::new()),
        Some(removed) => {
            removed.map_err(|error| error.to_string())?;
            let _ = std::fs::remove_file(numbers_dir.join(what.job_dir.job().to_string()));
            Ok(Vec::new())
        }
    }
}

fn remove(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let also = [NUMBER, client::SOCKET, client::LOCK, client::ends::NAME];
    Spool::remove_at(dir, &also).map(|removed| removed.left).map_err(|error| error.to_string())
}

/// A path, escaped for messages.
#[must_use]
pub fn escaped(path: &Path) -> String {
    path.to_string_lossy().escape_debug().to_string()
}
