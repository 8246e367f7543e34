//! Opens jobs' directories and cleans up after dead starters. These functions may wait for the disk or for
//! processes to die, so they run outside the loop.

use super::agent::{JobOpenRefusal, StarterCleanup};
use super::job_files::JobBroadcastFiles;
use dc_exec::Stage;
use dc_model::JobUuid;
use dc_model::job::JobRecord;
use dc_model::job::script::is_placeholder_script;
use dc_model::wire::StarterHello;
use dc_spool::{Spool, job, layout};
use dc_starter::client;
use dc_starter::client::dc_exec_client::DcExecClientError;
use dc_starter::client::{NodeJobDir, StarterLiveness, StarterStartError};
use dc_sys::files::{FileError, OpenDir};
use std::fs::DirBuilder;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Name of the file in a job's directory that holds the sequence number of the last starter started there.
pub const STARTER_NUMBER_FILE: &str = "starter";
const NUMBER_FILE_BYTES_MAX: u64 = 64;
/// How long a new starter waits for its first lease before it exits. It gets none if its dcd died, and the next dcd
/// scanned for starters before this one listened.
const FIRST_LEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Lowest expected speed of copying a job's files to its starter: extends the time until the first lease.
const FILE_BYTES_PER_SECOND: u64 = 16 << 20;

/// How the error of a cleanup ends if the starter still holds its lock.
pub const STARTER_STAYS: &str = "its starter does not exit";

/// How often at most to check whether an exiting starter has ended; the interval is the next constant.
const EXIT_POLLS_MAX: u32 = 20;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl From<StarterStartError> for JobOpenRefusal {
    fn from(error: StarterStartError) -> Self {
        let refused = |error: &DcExecClientError| {
            matches!(error, DcExecClientError::Refused { stage: Stage::Account, .. })
        };
        let is_lasting = matches!(&error, StarterStartError::Privileged(error) if refused(error));
        Self { why: error.to_string(), is_lasting }
    }
}

/// What is needed to create a job's directory and start its starter on this node.
#[derive(Clone, Debug)]
pub struct JobOpenParams {
    /// The job's directory on this node.
    pub job_dir: NodeJobDir,
    /// Directory in which dcd records the numbers of other users' starters.
    pub numbers_dir: PathBuf,
    /// The encoded job record.
    pub record: Vec<u8>,
    /// The sequence number to give the starter, if a new one is started.
    pub number: u64,
    pub exe: PathBuf,
    /// The shared directory for checkpoints and results, if they are kept there.
    pub shared: Option<PathBuf>,
    /// The job's own directory for checkpoints and results, if it has one.
    pub own_spool: Option<PathBuf>,
    /// Whether ranks are bound to their CPUs.
    pub binds: bool,
    pub start_options: dc_exec::StartOptions,
    pub needs_durable_dir: bool,
}

/// Whether a job's directory may have to outlive a power cut. A step of srun, and the script that only holds the
/// allocation of an srun or salloc, are never resumed.
pub fn needs_durable_dir(hello: &StarterHello) -> bool {
    let is_placeholder = hello.host.is_script && hello.argv.iter().any(|word| is_placeholder_script(word));
    !is_placeholder && !hello.options.mpi.is_step()
}

/// Creates the job's directory with its record, and starts a starter there. Returns the number of the job's
/// starter. On failure nothing is left that was not there before.
pub fn open_job(
    params: &JobOpenParams,
    files: &JobBroadcastFiles,
    on_record: impl FnOnce(&JobRecord),
) -> Result<u64, JobOpenRefusal> {
    let record =
        job::decode(&params.record).map_err(|error| format!("its job record cannot be used: {error}"))?;
    if record.uuid != params.job_dir.job() {
        return Err("its job record is another job's".to_owned().into());
    }
    on_record(&record);
    let bytes = files.fetch().map_err(refuse_files)?;
    if params.job_dir.belongs_to_other_user() {
        return ensure_other_users_starter(params, files, bytes);
    }
    if let Some(named) = &params.own_spool {
        let found = OpenDir::open(named).ok().and_then(|dir| job::load(&dir).ok());
        found.filter(|found| found.uuid == record.uuid).ok_or_else(|| {
            format!("{} is not on this node: choose a directory that all nodes share", escaped(named))
        })?;
    }
    let fresh = create_job_dir(params, &record)?;
    if let Some(shared) = &params.shared {
        create_shared_dir(&shared.join(params.job_dir.job().to_string()))
            .map_err(|error| error.to_string())?;
    }
    let started =
        files.install(&params.job_dir).map_err(refuse_files).and_then(|()| Ok(ensure_starter(params)?));
    if started.is_err() && fresh {
        // The first error is the one reported.
        let _ = remove_job_dir(params.job_dir.dir());
    }
    started
}

fn refuse_files(why: String) -> JobOpenRefusal {
    JobOpenRefusal { why, is_lasting: true }
}

/// Creates the job's directory if missing; returns whether it was created.
fn create_job_dir(params: &JobOpenParams, record: &JobRecord) -> Result<bool, String> {
    let path = params.job_dir.dir();
    if !params.needs_durable_dir {
        return match DirBuilder::new().mode(layout::DIR_MODE).create(path) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(format!("cannot create {}: {error}", escaped(path))),
        };
    }
    if let Ok(dir) = OpenDir::open(path) {
        match job::load(&dir) {
            Ok(found) if found.uuid == record.uuid => return Ok(false),
            Ok(_) => return Err(format!("{} has another job's record", escaped(path))),
            Err(job::JobRecordError::NoJob { .. }) => {
                // Left by an interrupted removal.
                client::clean_up_dead_starter(params.job_dir.job(), path)
                    .map_err(|error| error.to_string())?;
                remove_job_dir(path)?;
            }
            Err(error) => return Err(error.to_string()),
        }
    }
    Spool::create(path, record).map(|_| true).map_err(|error| error.to_string())
}

/// Creates the job's directory on the shared file system; another node may be doing the same.
fn create_shared_dir(dir: &Path) -> Result<(), FileError> {
    Spool::make_parents(&dir.join(layout::CHECKPOINT_DIR))?;
    let dir = OpenDir::open(dir)?;
    dir.open_or_create_subdir(layout::CHECKPOINT_DIR, layout::DIR_MODE)?;
    dir.open_or_create_subdir(layout::RESULT_DIR, layout::DIR_MODE)?;
    Ok(())
}

/// Removes the job's directory on the shared file system when the job is forgotten. All nodes of the job try;
/// one may remove what another could not.
pub fn remove_shared_job_dir(shared: &Path, job: JobUuid) {
    let dir = shared.join(job.to_string());
    if dir.is_dir() {
        let _ = Spool::remove_at(&dir, &[]);
    }
}

fn ensure_starter(params: &JobOpenParams) -> Result<u64, String> {
    let (job, path) = (params.job_dir.job(), params.job_dir.dir());
    let describe = |error: std::io::Error| format!("{}: {error}", escaped(path));
    match client::starter_liveness(path).map_err(describe)? {
        StarterLiveness::Alive => {
            return save_starter_number(
                params,
                read_starter_number(&params.job_dir, &params.numbers_dir).unwrap_or(params.number),
            );
        }
        StarterLiveness::Dead => drop(client::clean_up_dead_starter(job, path).map_err(describe)?),
        StarterLiveness::Absent => {}
    }
    let starting =
        client::start_with_binding_choice(&params.exe, job, path, FIRST_LEASE_TIMEOUT, params.binds);
    accept_rival_starter(params, starting.and_then(client::PendingStarter::wait))
        .map_err(|error| error.to_string())?;
    save_starter_number(params, params.number)
}

/// Treats a lost race as success: a starter that an earlier dcd spawned just before it died may win the lock. That
/// starter has no job yet, and serves as well.
fn accept_rival_starter(
    params: &JobOpenParams,
    started: Result<(), StarterStartError>,
) -> Result<(), StarterStartError> {
    match started {
        Err(StarterStartError::Ended { .. })
            if params.job_dir.liveness().is_ok_and(|life| life == StarterLiveness::Alive) =>
        {
            Ok(())
        }
        started => started,
    }
}

/// Like `ensure_starter`, for another user's job: the starter creates the directory's content. The job's record stays
/// with dcsched, as nothing on the node needs it.
fn ensure_other_users_starter(
    params: &JobOpenParams,
    files: &JobBroadcastFiles,
    bytes: u64,
) -> Result<u64, JobOpenRefusal> {
    let describe = |error: std::io::Error| format!("{}: {error}", escaped(params.job_dir.dir()));
    let name = params.job_dir.job().to_string();
    let existed = std::fs::symlink_metadata(params.job_dir.dir()).is_ok();
    if existed {
        match params.job_dir.clean_up(false).map_err(describe)? {
            StarterLiveness::Alive => {
                return Ok(save_starter_number(
                    params,
                    read_starter_number(&params.job_dir, &params.numbers_dir).unwrap_or(params.number),
                )?);
            }
            StarterLiveness::Dead | StarterLiveness::Absent => {}
        }
    }
    let first_lease = FIRST_LEASE_TIMEOUT + Duration::from_secs(bytes / FILE_BYTES_PER_SECOND);
    let begun = match params
        .job_dir
        .start_as_user(first_lease, &params.start_options)
        .map(|started| accept_rival_starter(params, started))
    {
        Some(Ok(())) => {
            let installed = files.install(&params.job_dir).map_err(refuse_files);
            let placed = installed.and_then(|()| Ok(save_starter_number(params, params.number)?));
            placed.inspect_err(|_| drop(params.job_dir.clean_up(true)))
        }
        Some(Err(error)) => Err(error.into()),
        None => Err("internal error: the job has no other user to run as".to_owned().into()),
    };
    if begun.is_err() && !existed {
        let _ = params.job_dir.remove_as_user();
        let _ = std::fs::remove_file(params.numbers_dir.join(&name));
    }
    begun
}

/// Saves the number of a running starter, before it gets any order, and returns it. The file is not synced: a crash of
/// the host that loses it also ends the starter.
fn save_starter_number(params: &JobOpenParams, number: u64) -> Result<u64, String> {
    let (dir, name) = starter_number_file(&params.job_dir, &params.numbers_dir);
    let dir = OpenDir::open(dir).map_err(|error| error.to_string())?;
    let mut file = dir.new_file(layout::FILE_MODE).map_err(|error| error.to_string())?;
    writeln!(file, "{number}").map_err(|error| format!("{}: {error}", escaped(dir.path())))?;
    file.commit_unsynced(name.as_str()).map(|()| number).map_err(|error| error.to_string())
}

/// Returns the directory and name of the file that holds the sequence number of a job's starter.
fn starter_number_file<'a>(job_dir: &'a NodeJobDir, numbers_dir: &'a Path) -> (&'a Path, String) {
    match job_dir.belongs_to_other_user() {
        true => (numbers_dir, job_dir.job().to_string()),
        false => (job_dir.dir(), STARTER_NUMBER_FILE.to_owned()),
    }
}

/// Reads the sequence number of the last starter started for a job.
#[must_use]
pub fn read_starter_number(job_dir: &NodeJobDir, numbers_dir: &Path) -> Option<u64> {
    let (dir, name) = starter_number_file(job_dir, numbers_dir);
    let bytes = OpenDir::open(dir).ok()?.read(name.as_str(), NUMBER_FILE_BYTES_MAX).ok()?;
    std::str::from_utf8(&bytes).ok()?.strip_suffix('\n')?.parse().ok()
}

/// Removes starter-number files of jobs without a directory, which remain if dcd was killed between the two removals.
pub fn remove_stale_starter_numbers(numbers_dir: &Path, jobs: &Path) {
    for entry in std::fs::read_dir(numbers_dir).into_iter().flatten().flatten() {
        if std::fs::symlink_metadata(jobs.join(entry.file_name()).with_extension(""))
            .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
        {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Kills all processes that a starter left, then removes the job's directory if requested. After success nothing of the
/// job runs on this node. Returns the files that were not removed because they are not dc's.
///
/// # Errors
/// A message for the log; the caller retries later.
pub fn clean_up_after_starter(params: &StarterCleanup, numbers_dir: &Path) -> Result<Vec<PathBuf>, String> {
    let path = params.job_dir.dir();
    let exists =
        || !std::fs::symlink_metadata(path).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
    if exists() {
        let describe = |error: std::io::Error| format!("{}: {error}", escaped(path));
        let mut life = params.job_dir.clean_up(params.by_force).map_err(describe)?;
        // A starter that was ordered to exit has closed its connection, and exits soon.
        for _ in 0..EXIT_POLLS_MAX {
            if life != StarterLiveness::Alive || !params.job_dir.belongs_to_other_user() {
                break;
            }
            std::thread::sleep(EXIT_POLL_INTERVAL);
            life = params.job_dir.clean_up(params.by_force).map_err(describe)?;
        }
        if life == StarterLiveness::Alive {
            return Err(format!("{}: {STARTER_STAYS}", escaped(path)));
        }
    }
    if let Err(error) = params.job_dir.clear_private_dirs() {
        tracing::warn!(job = %crate::data::job_label(params.job_dir.job()), "its private directories are not removed: {error}");
    }
    if !params.remove {
        return Ok(Vec::new());
    }
    match params.job_dir.remove_as_user() {
        None if exists() => remove_job_dir(path),
        None => Ok(Vec::new()),
        Some(removed) => {
            removed.map_err(|error| error.to_string())?;
            let _ = std::fs::remove_file(numbers_dir.join(params.job_dir.job().to_string()));
            Ok(Vec::new())
        }
    }
}

fn remove_job_dir(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let also =
        [STARTER_NUMBER_FILE, client::SOCKET_FILE, client::LOCK_FILE, client::saved_ends::END_REPORTS_FILE];
    Spool::remove_at(dir, &also).map(|removed| removed.foreign_files).map_err(|error| error.to_string())
}

/// A path, escaped for messages.
#[must_use]
pub fn escaped(path: &Path) -> String {
    path.to_string_lossy().escape_debug().to_string()
}
