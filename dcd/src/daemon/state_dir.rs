//! dcd's state directory: `lock` (one dcd at a time), `home` (a random ID of the directory), `start` (number
//! of starts), `epoch` (the newest scheduler epoch obeyed). Also knows where the jobs' directories are.
//!
//! What a full or read-only disk does not take is saved when it does. The node is drained until then, so that no starter gets a
//! number from an unsaved count.

use super::facts::parse_uuid;
use dc_model::JobUuid;
use dc_model::cluster::SchedulerPosition;
use dc_model::codec::{ByteReader, ByteWriter};
use dc_spool::Spool;
use dc_spool::lock::{JobLock, JobLockError};
use dc_sys::files::{FileError, FileErrorCause, FileOp, OpenDir, escaped};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};
use thiserror::Error;

const STATE_DIR_ID_FILE: &str = "home";
const START_COUNT_FILE: &str = "start";
const EPOCH_FILE: &str = "epoch";
const JOURNAL_POSITION_FILE: &str = "position";
const STARTER_NUMBERS_DIR: &str = "starters";
/// Size limit of a file that holds a number.
const NUMBER_FILE_BYTES_MAX: u64 = 64;
/// The kernel's file that returns a new random UUID at each read.
const RANDOM_UUID_PATH: &str = "/proc/sys/kernel/random/uuid";

/// Why the state directory cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum NodeStateDirError {
    #[error(
        "{} is in use by another dcd{}: stop that one, or give this one a state directory of its own",
        escaped(.dir), by(*.pid)
    )]
    InUse {
        dir: PathBuf,
        /// The process that holds the lock, if known.
        pid: Option<u32>,
    },
    /// The file's content is no number. Guessing one could make two runs of dcd look like one, or obey an
    /// outdated scheduler.
    #[error("{} holds no number: restore it, or remove {} when no job of this node runs", escaped(.path), escaped(.dir))]
    NoNumber { path: PathBuf, dir: PathBuf },
    #[error(transparent)]
    File(#[from] FileError),
}

fn by(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (process {pid})"))
}

/// Locks the state directory. Retries for a second: a child of a killed dcd may hold the lock until its exec.
fn lock_state_dir(dir: &OpenDir) -> Result<JobLock, NodeStateDirError> {
    const LOCK_WAIT_MAX: Duration = Duration::from_secs(1);
    const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);
    let started = Instant::now();
    loop {
        match JobLock::acquire(dir) {
            Ok(lock) => return Ok(lock),
            Err(JobLockError::Held { .. }) if started.elapsed() < LOCK_WAIT_MAX => {
                std::thread::sleep(LOCK_RETRY_INTERVAL)
            }
            Err(JobLockError::Held { dir, pid }) => return Err(NodeStateDirError::InUse { dir, pid }),
            Err(JobLockError::File(error)) => return Err(error.into()),
        }
    }
}

#[derive(Debug)]
pub struct NodeStateDir {
    dir: OpenDir,
    jobs_dir: PathBuf,
    home_id: [u8; 16],
    start_count: u64,
    epoch_seen: u32,
    /// The files that the disk has not taken, with their text.
    unsaved: BTreeMap<&'static str, String>,
    position: Option<SchedulerPosition>,
    /// The thread that saves positions: on a disk that hangs, dcd must still report that.
    position_writer: Option<Sender<SchedulerPosition>>,
    _lock: JobLock,
}

impl NodeStateDir {
    /// Opens and locks the state directory, creating it if missing, and increments its count of dcd starts.
    pub fn open_and_lock(path: &Path, jobs_dir: &Path) -> Result<Self, NodeStateDirError> {
        // `make_parents` creates all but the last component.
        Spool::make_parents(&path.join(START_COUNT_FILE))?;
        Spool::make_parents(&jobs_dir.join(START_COUNT_FILE))?;
        Spool::make_parents(&path.join(STARTER_NUMBERS_DIR).join(START_COUNT_FILE))?;
        let path = std::fs::canonicalize(path).map_err(|error| FileError::io(FileOp::Open, path, error))?;
        let dir = OpenDir::open(&path)?;
        let lock = lock_state_dir(&dir)?;
        dir.remove_temp_files()?;
        let jobs_dir =
            std::fs::canonicalize(jobs_dir).map_err(|error| FileError::io(FileOp::Open, jobs_dir, error))?;
        let start_count = read_number(&dir, START_COUNT_FILE)?.unwrap_or(0).saturating_add(1);
        let epoch = read_number(&dir, EPOCH_FILE)?.unwrap_or(0);
        let no_number =
            || NodeStateDirError::NoNumber { path: dir.path_of(EPOCH_FILE), dir: dir.path().to_owned() };
        let epoch_seen = u32::try_from(epoch).map_err(|_| no_number())?;
        let (home_id, new_id_line) = load_or_draw_state_dir_id(&dir)?;
        let position = dir.read(JOURNAL_POSITION_FILE, size_of::<SchedulerPosition>() as u64).ok();
        let position =
            position.and_then(|bytes| SchedulerPosition::decode(&mut ByteReader::new(&bytes)).ok());
        let (unsaved, position_writer) = (BTreeMap::new(), None);
        let mut state = Self {
            dir,
            jobs_dir,
            home_id,
            start_count,
            epoch_seen,
            unsaved,
            position,
            position_writer,
            _lock: lock,
        };
        new_id_line.map_or(Ok(()), |line| state.save_line(STATE_DIR_ID_FILE, line))?;
        // Written before the number is used: if a power cut took it back, it would be used twice.
        state.save_line(START_COUNT_FILE, start_count.to_string())?;
        Ok(state)
    }

    /// The random ID by which a scheduler distinguishes this state directory from others.
    #[must_use]
    pub fn state_dir_id(&self) -> [u8; 16] {
        self.home_id
    }

    /// How many times dcd has started with this state directory, including this start.
    #[must_use]
    pub fn start_count(&self) -> u64 {
        self.start_count
    }

    /// The newest scheduler epoch obeyed; 0: none.
    #[must_use]
    pub fn epoch_seen(&self) -> u32 {
        self.epoch_seen
    }

    /// Records the epoch of a scheduler before it is obeyed. Once this returns, no older one will be obeyed.
    ///
    /// # Errors
    /// When the epoch cannot be saved: the scheduler must not be obeyed then.
    pub fn record_epoch(&mut self, epoch: u32) -> Result<(), FileError> {
        if epoch > self.epoch_seen {
            self.save_line(EPOCH_FILE, epoch.to_string())?;
            self.epoch_seen = epoch;
        }
        Ok(())
    }

    /// The last recorded position in the scheduler's journal.
    #[must_use]
    pub fn journal_position(&self) -> Option<SchedulerPosition> {
        self.position
    }

    /// Saves the position that the scheduler's journal has reached. Not synced: losing it only weakens the check for a
    /// scheduler that runs on an old copy of its state.
    pub fn record_journal_position(&mut self, position: SchedulerPosition) {
        self.position = Some(position);
        if self.position_writer.is_none() {
            let ((send, positions), dir) = (channel(), self.dir.clone());
            let write = move || {
                for position in &positions {
                    let _ = save_position(&dir, positions.try_iter().last().unwrap_or(position));
                }
            };
            self.position_writer =
                std::thread::Builder::new().name("position".to_owned()).spawn(write).ok().map(|_| send);
        }
        self.position_writer.iter().for_each(|thread| _ = thread.send(position));
    }

    /// Saves what the disk has not taken.
    pub fn retry_unsaved(&mut self) {
        for (name, line) in std::mem::take(&mut self.unsaved) {
            self.save_line(name, line).unwrap_or_else(|error| tracing::warn!("{error}"));
        }
    }

    /// The absolute path of the state directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Where the jobs' directories are.
    #[must_use]
    pub fn jobs_dir(&self) -> &Path {
        &self.jobs_dir
    }

    /// The directory with the sequence numbers of other users' starters, one file for each job.
    #[must_use]
    pub fn starter_numbers_dir(&self) -> PathBuf {
        self.path().join(STARTER_NUMBERS_DIR)
    }

    #[must_use]
    pub fn job_dir(&self, job: JobUuid) -> PathBuf {
        self.jobs_dir.join(job.to_string())
    }

    fn save_line(&mut self, name: &'static str, line: String) -> Result<(), FileError> {
        self.unsaved.remove(name);
        match self.dir.replace(name, |file| writeln!(file, "{line}")) {
            Err(error) if error.disk_fault().is_some() => drop(self.unsaved.insert(name, line)),
            saved => saved?,
        }
        Ok(())
    }
}

fn save_position(dir: &OpenDir, position: SchedulerPosition) -> Result<(), FileError> {
    let (mut file, mut w) = (dir.new_file(dc_spool::layout::FILE_MODE)?, ByteWriter::new());
    position.encode(&mut w);
    file.append(&w.bytes)?;
    file.commit_unsynced(JOURNAL_POSITION_FILE)
}

/// Reads the state directory's random ID, or draws one and returns the line for its file too. That has the directory's
/// inode number, so a copied directory gets an ID of its own.
fn load_or_draw_state_dir_id(dir: &OpenDir) -> Result<([u8; 16], Option<String>), FileError> {
    let path = dir.path();
    let inode = std::fs::metadata(path).map_err(|error| FileError::io(FileOp::Open, path, error))?.ino();
    let known = dir
        .read(STATE_DIR_ID_FILE, NUMBER_FILE_BYTES_MAX)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    let known = known.as_deref().and_then(|text| text.trim_end().split_once(' '));
    if let Some(home) =
        known.filter(|(_, of)| *of == inode.to_string()).and_then(|(home, _)| parse_uuid(home))
    {
        return Ok((home, None));
    }
    let random = Path::new(RANDOM_UUID_PATH);
    let text = std::fs::read_to_string(random).map_err(|error| FileError::io(FileOp::Read, random, error))?;
    let no_number = || FileError::io(FileOp::Read, random, std::io::ErrorKind::InvalidData.into());
    let home = parse_uuid(&text).ok_or_else(no_number)?;
    Ok((home, Some(format!("{} {inode}", text.trim_end()))))
}

/// Reads the number in a file; `None` if the file does not exist.
fn read_number(dir: &OpenDir, name: &str) -> Result<Option<u64>, NodeStateDirError> {
    let no_number = || NodeStateDirError::NoNumber { path: dir.path_of(name), dir: dir.path().to_owned() };
    let bytes = match dir.read(name, NUMBER_FILE_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.is_not_found() => return Ok(None),
        Err(FileError { reason: FileErrorCause::TooLarge { .. }, .. }) => return Err(no_number()),
        Err(error) => return Err(error.into()),
    };
    let text = std::str::from_utf8(&bytes).ok().and_then(|text| text.strip_suffix('\n'));
    let number =
        text.filter(|text| text.bytes().all(|b| b.is_ascii_digit())).and_then(|text| text.parse().ok());
    number.map(Some).ok_or_else(no_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_count_and_epoch_persist() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("a/state");
        let mut first = NodeStateDir::open_and_lock(&path, &path.join("jobs")).unwrap();
        assert_eq!((first.start_count(), first.epoch_seen()), (1, 0));
        first.record_epoch(7).unwrap();
        first.record_epoch(3).unwrap();
        match NodeStateDir::open_and_lock(&path, &path.join("jobs")) {
            Err(error @ NodeStateDirError::InUse { .. }) => {
                let text = error.to_string();
                assert!(text.contains(&std::process::id().to_string()) && !text.contains("dcrun"), "{text}");
            }
            other => panic!("{other:?}"),
        }
        // Simulates the child of a killed dcd: the lock is released a moment later.
        let there = path.clone();
        let second = std::thread::spawn(move || NodeStateDir::open_and_lock(&there, &there.join("jobs")));
        drop(first);
        let second = second.join().unwrap().unwrap();
        assert_eq!((second.start_count(), second.epoch_seen()), (2, 7));
    }

    #[test]
    fn copied_state_dir_gets_a_new_home_id() {
        let tmp = tempfile::tempdir().unwrap();
        let take = |name: &str| {
            let path = tmp.path().join(name);
            NodeStateDir::open_and_lock(&path, &path.join("jobs")).unwrap().state_dir_id()
        };
        let first = take("a");
        assert_eq!(take("a"), first);
        std::fs::create_dir(tmp.path().join("b")).unwrap();
        std::fs::copy(
            tmp.path().join("a").join(STATE_DIR_ID_FILE),
            tmp.path().join("b").join(STATE_DIR_ID_FILE),
        )
        .unwrap();
        let copy = take("b");
        assert!(copy != first && take("b") == copy && take("a") == first);
        std::fs::write(tmp.path().join("a").join(STATE_DIR_ID_FILE), "no number").unwrap();
        assert!(![first, copy].contains(&take("a")));
    }

    #[test]
    fn damaged_epoch_file_is_an_error() {
        let tmp = tempfile::tempdir().unwrap();
        for bad in ["", "7", "-7\n", "x\n", "99999999999999999999\n", "4294967296\n", &"7".repeat(100)] {
            std::fs::write(tmp.path().join(EPOCH_FILE), bad).unwrap();
            let error = NodeStateDir::open_and_lock(tmp.path(), &tmp.path().join("jobs")).unwrap_err();
            assert!(matches!(error, NodeStateDirError::NoNumber { .. }), "{bad:?}: {error}");
        }
    }
}
