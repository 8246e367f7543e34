//! dcrun's part in a job whose kernel names its arrays (dcarrays(3)). The kernel's library does the work, and gets its
//! directories in variables of the job.

use dc_model::job::JobRecord;
use dc_model::node::tmpdir::env_value;
use dc_spool::checkpoint::SAVED_SETS_VARIABLE;
use dc_spool::layout;
use dc_spool::pending_state::{
    AWAITS_MERGE_VARIABLE, SAVE_STATE_VARIABLE, START_FROM_VARIABLE, STATE_ID_VARIABLE, SaveStateError,
    commit_state_of_job, state_id,
};
use dc_sys::files::{FileError, escaped, shared};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use thiserror::Error;

const TILES_VARIABLE: &str = "DC_HAS_TILES";
const DIRECTORY_VARIABLE: &str = "DC_ARRAYS_DIR";

#[derive(Debug, Error)]
pub enum ChainError {
    #[error("--start-from and --save-state are for one MPI program that names its arrays: see dcarrays(3)")]
    NotMpi,
    #[error("--start-from: {} has no state: name the directory of an earlier run's --save-state", escaped(.0))]
    NoState(PathBuf),
    #[error("--save-state: cannot make {}: {source}", escaped(path))]
    Directory { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    File(#[from] FileError),
}

/// The options by which one run goes on from another.
#[derive(Clone, Default, PartialEq, Eq, Debug, clap::Args)]
pub struct ChainOptions {
    /// Save the last state of the kernel's named arrays in DIR
    #[arg(long, value_name = "DIR", requires = "domain", help_heading = "Work")]
    pub save_state: Option<PathBuf>,

    /// Begin with the state that another run has saved in DIR
    #[arg(long, value_name = "DIR", requires = "domain", help_heading = "Work")]
    pub start_from: Option<PathBuf>,
}

fn value_of<'a>(entry: &'a [u8], name: &str) -> Option<&'a [u8]> {
    entry.strip_prefix(name.as_bytes())?.strip_prefix(b"=")
}

fn path_in<'a>(record: &'a JobRecord, name: &str) -> Option<&'a Path> {
    let value = record.env.iter().find_map(|entry| value_of(entry, name))?;
    Some(Path::new(OsStr::from_bytes(value)))
}

pub(crate) fn set_variable(record: &mut JobRecord, name: &str, value: impl AsRef<OsStr>) {
    record.env.retain(|entry| value_of(entry, name).is_none());
    record.env.push([name.as_bytes(), b"=", value.as_ref().as_bytes()].concat());
}

/// Whether an entry of the environment is one that this module has set, which every later run keeps.
pub(crate) fn is_own_variable(entry: &[u8]) -> bool {
    let names = [
        START_FROM_VARIABLE,
        SAVE_STATE_VARIABLE,
        STATE_ID_VARIABLE,
        AWAITS_MERGE_VARIABLE,
        DIRECTORY_VARIABLE,
        SAVED_SETS_VARIABLE,
        TILES_VARIABLE,
    ];
    names.iter().any(|name| value_of(entry, name).is_some())
}

impl ChainOptions {
    pub(crate) fn of_job(record: &JobRecord) -> Self {
        let [save_state, start_from] =
            [SAVE_STATE_VARIABLE, START_FROM_VARIABLE].map(|name| path_in(record, name).map(Path::to_owned));
        Self { save_state, start_from }
    }

    /// Adds the directories to a job that is about to run. The state of one that waits for others may not exist yet.
    pub(crate) fn apply(&self, record: &mut JobRecord, cwd: &Path, waits: bool) -> Result<(), ChainError> {
        if *self == Self::default() {
            return Ok(());
        }
        if record.options.mpi.is_none()
            || record.first_program_subtask_count() != record.subtasks.len() as usize
        {
            return Err(ChainError::NotMpi);
        }
        if let Some(directory) = &self.start_from {
            let start = cwd.join(directory);
            if !waits && !start.join(layout::STATE_FILE).is_file() {
                return Err(ChainError::NoState(start));
            }
            shared::follow_trusted(&start)?;
            shared::follow_trusted(&start.join(layout::STATE_FILE))?;
            set_variable(record, START_FROM_VARIABLE, start);
        }
        let Some(directory) = &self.save_state else { return Ok(()) };
        let path = cwd.join(directory);
        let failed = |source| ChainError::Directory { path: path.clone(), source };
        std::fs::create_dir_all(&path).map_err(failed)?;
        shared::follow_trusted(&path)?;
        shared::follow_trusted(&path.join(layout::STATE_FILE))?;
        set_variable(record, STATE_ID_VARIABLE, dc_client::new_uuid().map_err(failed)?.to_string());
        set_variable(record, SAVE_STATE_VARIABLE, path);
        if !record.options.merges.is_empty() {
            set_variable(record, AWAITS_MERGE_VARIABLE, "1");
        }
        Ok(())
    }
}

/// Notes that the user has chosen the shape of the blocks, so that neither a resume nor the kernel's library cuts others.
pub(crate) fn keep_tiles(record: &mut JobRecord) {
    record.options.has_tiles = true;
    if record.options.mpi.is_some() {
        set_variable(record, TILES_VARIABLE, "1");
    }
}

/// Replaces the state in the directory of `--save-state` by that of a job whose merge has succeeded.
pub(crate) fn commit_state(record: &JobRecord) -> Result<(), SaveStateError> {
    match path_in(record, SAVE_STATE_VARIABLE) {
        Some(directory) => {
            commit_state_of_job(directory, state_id(env_value(&record.env, STATE_ID_VARIABLE), record.uuid))
        }
        None => Ok(()),
    }
}

fn directory_stem(record: &JobRecord) -> PathBuf {
    record.cwd.join(format!(".dc-arrays-{}", record.uuid))
}

/// Gives a job whose files are on its nodes a directory that these may share. Its kernel makes that if it needs it.
pub(crate) fn use_working_directory(record: &mut JobRecord) -> std::io::Result<()> {
    if record.options.mpi.is_some() && record.domain.is_some() {
        set_variable(record, DIRECTORY_VARIABLE, shared::unforeseen_name(&directory_stem(record))?);
    }
    Ok(())
}

/// The directory with a job's snapshots, if there is one. `spool` is the job's own directory, if it has one.
pub(crate) fn directory(record: &JobRecord, spool: Option<&Path>) -> Option<PathBuf> {
    match spool {
        Some(spool) => Some(spool.join(layout::ARRAY_DIR)),
        None => path_in(record, DIRECTORY_VARIABLE).filter(|path| shared::is_own(path)).map(Path::to_owned),
    }
}

/// Removes what [`use_working_directory`] has named, for a job that will not run again.
pub(crate) fn remove_directory(record: &JobRecord) {
    let _ = directory(record, None).map(std::fs::remove_dir_all);
}
