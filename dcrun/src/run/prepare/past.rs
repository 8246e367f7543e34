//! Reads the past runs of a job from its directory. Takes no lock: of a running job it sees what is on disk.

use super::{SetupError, Surroundings};
use dc_client::report::Account;
use dc_model::job::{JobRecord, Subtasks};
use dc_spool::job::{self};
use dc_spool::journal::{self, Replay};
use dc_spool::lock::Lock;
use dc_spool::spool::SpoolError;
use dc_sys::files::Dir;
use std::path::Path;

/// The job's subtasks, the totals of its records, and whether it runs.
///
/// # Errors
/// If there is no job, or it is damaged.
pub fn read_account(directory: &Path, at: &Surroundings) -> Result<(Subtasks, Account, bool), SetupError> {
    let path = at.cwd.join(directory);
    let dir = match Dir::open(&path) {
        Err(error) if error.is_not_found() => return Err(SetupError::NoJobToReport { dir: path }),
        other => other.map_err(SpoolError::File)?,
    };
    let record = job::load(&dir).map_err(SpoolError::Job)?;
    let replay = journal::read_all(&dir, record.uuid)
        .map_err(|error| SpoolError::Journal { dir: dir.path().to_owned(), error })?;
    let account = account(&record, &replay);
    Ok((record.subtasks, account, Lock::is_held(&dir)))
}

pub(super) fn account(record: &JobRecord, replay: &Replay) -> Account {
    let mut account = Account::of(record);
    record.current(&replay.records).for_each(|record| account.on_record(&record));
    account
}
