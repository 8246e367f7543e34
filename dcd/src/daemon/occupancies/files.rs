//! The directory `occupancies` of dcd's state: a file for each, named by its number, and beside it `NUMBER.prolog` and
//! `NUMBER.epilog` with the results of its hooks.

use dc_model::cluster::occupancy::OccupancyRecord;
use dc_model::codec::ByteLayout;
use dc_model::stored::StoredFormat;
use dc_spool::layout::{DIR_MODE, FILE_MODE};
use dc_sys::files::{FileError, OpenDir, escaped};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use tracing::warn;

const OCCUPANCIES_DIR: &str = "occupancies";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum JobHook {
    Prolog,
    Epilog,
}

impl JobHook {
    pub fn name(self) -> &'static str {
        match self {
            Self::Prolog => "prolog",
            Self::Epilog => "epilog",
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct OccupancyFiles {
    state_dir: PathBuf,
}

impl OccupancyFiles {
    pub fn new(state_dir: &Path) -> Self {
        Self { state_dir: state_dir.to_owned() }
    }

    fn dir(&self) -> PathBuf {
        self.state_dir.join(OCCUPANCIES_DIR)
    }

    fn record_path(&self, number: u64) -> PathBuf {
        self.dir().join(number.to_string())
    }

    pub fn result_path(&self, number: u64, hook: JobHook) -> PathBuf {
        self.record_path(number).with_extension(hook.name())
    }

    /// Reads all records, and removes the files that belong to none.
    pub fn load(&self) -> Vec<OccupancyRecord> {
        let paths: Vec<_> =
            fs::read_dir(self.dir()).into_iter().flatten().flatten().map(|it| it.path()).collect();
        let read = |path: &PathBuf| {
            let number = path.file_name()?.to_str()?.parse::<u64>().ok()?;
            let record = fs::read(path).ok().and_then(|bytes| StoredFormat::from_bytes(&bytes).ok());
            let record = record.filter(|it: &OccupancyRecord| it.occupancy.number == number);
            if record.is_none() {
                warn!("{} is damaged: if its job has ended, its epilog does not run", escaped(path));
            }
            record
        };
        let records: Vec<_> = paths.iter().filter_map(read).collect();
        let has_record = |path: &Path| {
            records.iter().any(|it| self.record_path(it.occupancy.number) == path.with_extension(""))
        };
        paths.iter().filter(|path| !has_record(path)).for_each(|path| _ = fs::remove_file(path));
        records
    }

    /// Does not wait for the disk; [`Self::sync`] does.
    pub fn save(&self, record: &OccupancyRecord) -> Result<(), FileError> {
        let dir = OpenDir::open(&self.state_dir)?.open_or_create_subdir(OCCUPANCIES_DIR, DIR_MODE)?;
        let mut file = dir.new_file(FILE_MODE)?;
        file.append(&StoredFormat::to_bytes(record))?;
        file.commit_unsynced(record.occupancy.number.to_string())
    }

    /// Why a job's prolog fails if its record cannot be saved. A drain for a bad disk ends by itself.
    pub fn drain_reason(&self, error: &FileError, job: impl std::fmt::Display) -> String {
        let Some(errno) = error.disk_fault() else { return format!("prolog of job {job}: {error}") };
        let (check, detail) = crate::daemon::checks::disk_failure(&self.state_dir, errno);
        check.drain_reason(&detail)
    }

    /// Makes a record durable, so that its epilog runs also after a power cut.
    pub fn sync(&self, number: u64) -> Result<(), String> {
        let sync = |path: &PathBuf| {
            let synced = File::open(path).and_then(|file| file.sync_all());
            synced.map_err(|error| format!("prolog: cannot sync {}: {error}", escaped(path)))
        };
        [self.record_path(number), self.dir()].iter().try_for_each(sync)
    }

    pub fn remove(&self, number: u64) {
        let results = [JobHook::Prolog, JobHook::Epilog].map(|hook| self.result_path(number, hook));
        [self.record_path(number)].iter().chain(&results).for_each(|path| _ = fs::remove_file(path));
    }
}
