//! dcd's state directory: `lock` (one dcd at a time), `home` (a random ID of the directory), `start` (number
//! of starts), `epoch` (the newest scheduler epoch obeyed). Also knows where the jobs' directories are.

use super::facts::parse_uuid;
use dc_model::JobUuid;
use dc_model::cluster::Position;
use dc_model::codec::{Reader, Writer};
use dc_spool::Spool;
use dc_spool::lock::{Lock, LockError};
use dc_sys::files::{Dir, FileError, Op, Reason, shown};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use thiserror::Error;

const HOME: &str = "home";
const START: &str = "start";
const EPOCH: &str = "epoch";
const POSITION: &str = "position";
const WORDS: &str = "starters";
/// Size limit of a file that holds a number.
const NUMBER_BYTES_MAX: u64 = 64;
/// Each read returns a new random UUID.
const RANDOM_UUID: &str = "/proc/sys/kernel/random/uuid";

/// Why the state directory cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum StateError {
    #[error(
        "{} is in use by another dcd{}: stop that one, or give this one a state directory of its own",
        shown(.dir), by(*.pid)
    )]
    InUse {
        dir: PathBuf,
        /// The process that holds the lock, if known.
        pid: Option<u32>,
    },
    /// The file's content is no number. Guessing one could make two runs of dcd look like one, or obey an
    /// outdated scheduler.
    #[error("{} holds no number: restore it, or remove {} when no job of this node runs", shown(.path), shown(.dir))]
    NoNumber { path: PathBuf, dir: PathBuf },
    #[error(transparent)]
    File(#[from] FileError),
}

fn by(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (process {pid})"))
}

/// Takes the lock. Retries for a second: a child of a killed dcd may hold it until its exec.
fn take_lock(dir: &Dir) -> Result<Lock, StateError> {
    const WAIT_MAX: Duration = Duration::from_secs(1);
    const PAUSE: Duration = Duration::from_millis(10);
    let began = Instant::now();
    loop {
        match Lock::take(dir) {
            Ok(lock) => return Ok(lock),
            Err(LockError::Held { .. }) if began.elapsed() < WAIT_MAX => std::thread::sleep(PAUSE),
            Err(LockError::Held { dir, pid }) => return Err(StateError::InUse { dir, pid }),
            Err(LockError::File(error)) => return Err(error.into()),
        }
    }
}

#[derive(Debug)]
pub struct StateDir {
    dir: Dir,
    jobs: PathBuf,
    home: [u8; 16],
    start: u64,
    epoch_seen: u32,
    _lock: Lock,
}

impl StateDir {
    /// Opens the directory, creating it if missing, and counts this start.
    pub fn take(path: &Path, jobs: &Path) -> Result<Self, StateError> {
        // `make_parents` creates all but the last component.
        Spool::make_parents(&path.join(START))?;
        Spool::make_parents(&jobs.join(START))?;
        Spool::make_parents(&path.join(WORDS).join(START))?;
        let path = std::fs::canonicalize(path).map_err(|error| FileError::io(Op::Open, path, error))?;
        let dir = Dir::open(&path)?;
        let lock = take_lock(&dir)?;
        dir.sweep_tmp()?;
        let jobs = std::fs::canonicalize(jobs).map_err(|error| FileError::io(Op::Open, jobs, error))?;
        let start = read_number(&dir, START)?.unwrap_or(0).saturating_add(1);
        let epoch = read_number(&dir, EPOCH)?.unwrap_or(0);
        let no_number = || StateError::NoNumber { path: dir.path_of(EPOCH), dir: dir.path().to_owned() };
        let epoch_seen = u32::try_from(epoch).map_err(|_| no_number())?;
        let home = home_of(&dir)?;
        let state = Self { dir, jobs, home, start, epoch_seen, _lock: lock };
        // Written before the number is used: if a power cut took it back, it would be used twice.
        state.write_number(START, start)?;
        Ok(state)
    }

    /// The random ID by which a scheduler distinguishes this state directory from others.
    #[must_use]
    pub fn home(&self) -> [u8; 16] {
        self.home
    }

    /// The number of this start of dcd with this directory, from 1.
    #[must_use]
    pub fn start(&self) -> u64 {
        self.start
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
    pub fn see_epoch(&mut self, epoch: u32) -> Result<(), FileError> {
        if epoch > self.epoch_seen {
            self.write_number(EPOCH, u64::from(epoch))?;
            self.epoch_seen = epoch;
        }
        Ok(())
    }

    /// The latest position of the scheduler's journal.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        Position::decode(&mut Reader::new(&self.dir.read(POSITION, size_of::<Position>() as u64).ok()?)).ok()
    }

    /// Saves the position of the scheduler's journal. Not synced: a lost position only weakens the check for an old
    /// copy.
    pub fn see_position(&self, position: Position) -> Result<(), FileError> {
        let (mut file, mut w) = (self.dir.new_file(dc_spool::layout::FILE_MODE)?, Writer::new());
        position.encode(&mut w);
        file.append(&w.bytes)?;
        file.commit_hint(POSITION)
    }

    /// The directory's path, absolute.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Where the jobs' directories are.
    #[must_use]
    pub fn jobs(&self) -> &Path {
        &self.jobs
    }

    /// The directory with the numbers of other users' starters, one file for each job.
    #[must_use]
    pub fn numbers_dir(&self) -> PathBuf {
        self.path().join(WORDS)
    }

    #[must_use]
    pub fn job(&self, job: JobUuid) -> PathBuf {
        self.jobs.join(job.to_string())
    }

    fn write_number(&self, name: &str, number: u64) -> Result<(), FileError> {
        self.dir.replace(name, |file| writeln!(file, "{number}"))
    }
}

/// The directory's random ID, stored with the directory's inode number: a copied directory gets an ID of its
/// own.
fn home_of(dir: &Dir) -> Result<[u8; 16], FileError> {
    let path = dir.path();
    let inode = std::fs::metadata(path).map_err(|error| FileError::io(Op::Open, path, error))?.ino();
    let known = dir.read(HOME, NUMBER_BYTES_MAX).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let known = known.as_deref().and_then(|text| text.trim_end().split_once(' '));
    if let Some(home) =
        known.filter(|(_, of)| *of == inode.to_string()).and_then(|(home, _)| parse_uuid(home))
    {
        return Ok(home);
    }
    let random = Path::new(RANDOM_UUID);
    let text = std::fs::read_to_string(random).map_err(|error| FileError::io(Op::Read, random, error))?;
    let no_number = || FileError::io(Op::Read, random, std::io::ErrorKind::InvalidData.into());
    let home = parse_uuid(&text).ok_or_else(no_number)?;
    dir.replace(HOME, |file| writeln!(file, "{} {inode}", text.trim_end()))?;
    Ok(home)
}

/// Reads the number in a file; `None` if the file does not exist.
fn read_number(dir: &Dir, name: &str) -> Result<Option<u64>, StateError> {
    let no_number = || StateError::NoNumber { path: dir.path_of(name), dir: dir.path().to_owned() };
    let bytes = match dir.read(name, NUMBER_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.is_not_found() => return Ok(None),
        Err(FileError { reason: Reason::TooLarge { .. }, .. }) => return Err(no_number()),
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
    fn starts_are_counted_and_epochs_kept() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("a/state");
        let mut first = StateDir::take(&path, &path.join("jobs")).unwrap();
        assert_eq!((first.start(), first.epoch_seen()), (1, 0));
        first.see_epoch(7).unwrap();
        first.see_epoch(3).unwrap();
        match StateDir::take(&path, &path.join("jobs")) {
            Err(error @ StateError::InUse { .. }) => {
                let text = error.to_string();
                assert!(text.contains(&std::process::id().to_string()) && !text.contains("dcrun"), "{text}");
            }
            other => panic!("{other:?}"),
        }
        // Simulates the child of a killed dcd: the lock is released a moment later.
        let there = path.clone();
        let second = std::thread::spawn(move || StateDir::take(&there, &there.join("jobs")));
        drop(first);
        let second = second.join().unwrap().unwrap();
        assert_eq!((second.start(), second.epoch_seen()), (2, 7));
    }

    #[test]
    fn a_directory_keeps_its_number_and_a_copy_has_another() {
        let tmp = tempfile::tempdir().unwrap();
        let take = |name: &str| {
            let path = tmp.path().join(name);
            StateDir::take(&path, &path.join("jobs")).unwrap().home()
        };
        let first = take("a");
        assert_eq!(take("a"), first);
        std::fs::create_dir(tmp.path().join("b")).unwrap();
        std::fs::copy(tmp.path().join("a").join(HOME), tmp.path().join("b").join(HOME)).unwrap();
        let copy = take("b");
        assert!(copy != first && take("b") == copy && take("a") == first);
        std::fs::write(tmp.path().join("a").join(HOME), "no number").unwrap();
        assert!(![first, copy].contains(&take("a")));
    }

    #[test]
    fn a_damaged_number_is_not_guessed() {
        let tmp = tempfile::tempdir().unwrap();
        for bad in ["", "7", "-7\n", "x\n", "99999999999999999999\n", "4294967296\n", &"7".repeat(100)] {
            std::fs::write(tmp.path().join(EPOCH), bad).unwrap();
            let error = StateDir::take(tmp.path(), &tmp.path().join("jobs")).unwrap_err();
            assert!(matches!(error, StateError::NoNumber { .. }), "{bad:?}: {error}");
        }
    }
}
