//! The state that a job has written for `--save-state`, from `dc_finish` until the job has succeeded. Only then does it
//! replace the directory's earlier state. docs/formats/spool-format.md has the files.

use crate::layout::STATE_FILE;
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_sys::files::{escaped, shared};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use thiserror::Error;

/// The job's variable with the directory of `--save-state`.
pub const SAVE_STATE_VARIABLE: &str = "DC_SAVE_STATE";
/// The job's variable with the directory of `--start-from`.
pub const START_FROM_VARIABLE: &str = "DC_START_FROM";
/// The job's variable that is 1 if its merge commits the state. Otherwise the last rank's starter does.
pub const AWAITS_MERGE_VARIABLE: &str = "DC_STATE_AWAITS_MERGE";
/// The job's variable with the random UUID that names the files of its state. Other users can see the job's own.
pub const STATE_ID_VARIABLE: &str = "DC_STATE_ID";

const PENDING_SUFFIX: &str = ".pending";
/// Has an empty file for each subtask that has not succeeded yet.
const RUNNING_DIR: &str = "running";

#[derive(Debug, Error)]
pub enum SaveStateError {
    #[error("--save-state: this job has left no state in {}: its kernel must call dc_state and dc_finish", escaped(.0))]
    NotSaved(PathBuf),
    #[error("--save-state: cannot replace the state in {}: {source}", escaped(directory))]
    File { directory: PathBuf, source: io::Error },
}

#[derive(Debug)]
pub struct PendingState {
    directory: PathBuf,
    /// How the names of the state's files begin: `UUID-ATTEMPT`.
    prefix: String,
}

/// The UUID in the names of a state's files. A kernel that runs without dc has no [`STATE_ID_VARIABLE`].
#[must_use]
pub fn state_id(variable: Option<&[u8]>, job: JobUuid) -> JobUuid {
    variable.and_then(|text| JobUuid::parse(&String::from_utf8_lossy(text))).unwrap_or(job)
}

/// The prefix of a file that is named `UUID-ATTEMPT-SUBTASK`.
fn prefix_of_piece(name: &str) -> Option<&str> {
    let (prefix, subtask) = name.rsplit_once('-')?;
    let (job, attempt) = prefix.rsplit_once('-')?;
    let is_piece =
        JobUuid::parse(job).is_some() && attempt.parse::<u32>().is_ok() && subtask.parse::<u32>().is_ok();
    is_piece.then_some(prefix)
}

fn list(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        names.extend(entry?.file_name().into_string());
    }
    names.retain(|name| !shared::is_planted(&directory.join(name)));
    Ok(names)
}

/// Commits the state of a job whose ranks have all succeeded, unless that is done.
///
/// # Errors
/// The job has written no state, or the directory cannot be changed.
pub fn commit_state_of_job(directory: &Path, job: JobUuid) -> Result<(), SaveStateError> {
    let failed = |source| SaveStateError::File { directory: directory.to_owned(), source };
    let mut names = list(directory).map_err(failed)?;
    names.retain(|name| name.starts_with(&job.to_string()));
    if names.is_empty() {
        return Err(SaveStateError::NotSaved(directory.to_owned()));
    }
    match names.iter().find_map(|name| name.strip_suffix(PENDING_SUFFIX)) {
        Some(prefix) => PendingState::with_prefix(directory, prefix).commit(),
        None => Ok(()),
    }
}

impl PendingState {
    #[must_use]
    pub fn new(directory: &Path, job: JobUuid, attempt: Attempt) -> Self {
        Self::with_prefix(directory, &format!("{job}-{attempt}"))
    }

    fn with_prefix(directory: &Path, prefix: &str) -> Self {
        Self { directory: directory.to_owned(), prefix: prefix.to_owned() }
    }

    #[must_use]
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The directory into which the kernel writes the state's [`STATE_FILE`].
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.directory.join(format!("{}{PENDING_SUFFIX}", self.prefix))
    }

    fn error(&self, source: io::Error) -> SaveStateError {
        SaveStateError::File { directory: self.directory.clone(), source }
    }

    /// Removes the states of failed jobs, and prepares for one that waits for these subtasks.
    ///
    /// # Errors
    /// The directory cannot be read or changed.
    pub fn begin(&self, subtasks: impl Iterator<Item = SubtaskId>) -> Result<(), SaveStateError> {
        let names = list(&self.directory).map_err(|error| self.error(error))?;
        for prefix in names.iter().filter_map(|name| name.strip_suffix(PENDING_SUFFIX)) {
            if prefix_of_piece(&format!("{prefix}-0")).is_some() {
                Self::with_prefix(&self.directory, prefix).discard(&names);
            }
        }
        let running = self.path().join(RUNNING_DIR);
        fs::create_dir(self.path())
            .and_then(|()| fs::create_dir(&running))
            .map_err(|error| self.error(error))?;
        for subtask in subtasks {
            File::create_new(running.join(subtask.to_string())).map_err(|error| self.error(error))?;
        }
        Ok(())
    }

    /// A file that stays does no harm.
    fn discard(&self, names: &[String]) {
        // Without its description here the state may be the committed one, whose pieces must stay.
        if fs::remove_file(self.path().join(STATE_FILE)).is_ok() {
            for name in names.iter().filter(|name| prefix_of_piece(name) == Some(&self.prefix)) {
                let _ = fs::remove_file(self.directory.join(name));
            }
        }
        let _ = fs::remove_dir_all(self.path());
    }

    /// Records that a subtask has succeeded, and commits the state if it was the last.
    ///
    /// # Errors
    /// The job has written no state, or the directory cannot be changed.
    pub fn on_subtask_succeeded(&self, subtask: SubtaskId) -> Result<(), SaveStateError> {
        let running = self.path().join(RUNNING_DIR);
        match fs::remove_file(running.join(subtask.to_string())) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => return self.check_written(),
            Err(error) => return Err(self.error(error)),
        }
        // The file server lets exactly one node remove the directory, whatever the nodes have cached of it.
        match fs::remove_dir(running) {
            Ok(()) => self.commit(),
            Err(error) => match error.kind() {
                ErrorKind::DirectoryNotEmpty | ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle => {
                    Ok(())
                }
                _ => Err(self.error(error)),
            },
        }
    }

    /// Fails unless the directory has pieces of this state.
    fn check_written(&self) -> Result<(), SaveStateError> {
        let names = list(&self.directory).map_err(|error| self.error(error))?;
        if names.iter().any(|name| prefix_of_piece(name) == Some(&self.prefix)) {
            return Ok(());
        }
        Err(SaveStateError::NotSaved(self.directory.clone()))
    }

    /// Replaces the directory's state by this one.
    ///
    /// # Errors
    /// The state is gone, or the directory cannot be changed.
    pub fn commit(&self) -> Result<(), SaveStateError> {
        // The listing comes first, so that it has no pieces of a state that another job commits later.
        let names = list(&self.directory).map_err(|error| self.error(error))?;
        match fs::rename(self.path().join(STATE_FILE), self.directory.join(STATE_FILE)) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => return self.check_written(),
            Err(error) => return Err(self.error(error)),
        }
        let synced = File::open(&self.directory).and_then(|directory| directory.sync_all());
        synced.map_err(|error| self.error(error))?;
        for name in &names {
            if let Some(prefix) = prefix_of_piece(name)
                && !names.contains(&format!("{prefix}{PENDING_SUFFIX}"))
                && prefix != self.prefix
            {
                let _ = fs::remove_file(self.directory.join(name));
            }
        }
        let _ = fs::remove_dir_all(self.path());
        Ok(())
    }
}
