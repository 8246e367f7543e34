//! Copies and checks the database for `dcsched backup` and `dcsched restore`.

use crate::database::{AccountingDbError, has_jobs_table, open};
use rusqlite::Connection;
use rusqlite::backup::{Backup, StepResult};
use std::io;
use std::path::Path;
use std::time::Duration;

/// How long a copy of the accounting database waits for the scheduler to finish a write.
const DATABASE_BUSY_TIMEOUT: Duration = Duration::from_secs(60);

/// Copies the accounting database as a consistent snapshot, even while it is in use. Writers wait meanwhile.
pub fn copy_database(from: &Path, to: &Path) -> Result<(), AccountingDbError> {
    let (from, mut to) = (open(from)?, Connection::open(to)?);
    from.busy_timeout(DATABASE_BUSY_TIMEOUT)?;
    // All pages in one step: a write between two steps would restart the copy.
    match Backup::new(&from, &mut to)?.step(-1)? {
        StepResult::Done => Ok(()),
        _ => Err(io::Error::other("another process keeps the database locked").into()),
    }
}

/// Checks all pages and indexes of the database. Returns the highest job id, or 0 if there are no jobs.
pub fn check_database_integrity(path: &Path) -> Result<u64, AccountingDbError> {
    let connection = open(path)?;
    let verdict: String = connection.query_row("PRAGMA integrity_check(1)", [], |row| row.get(0))?;
    if verdict != "ok" {
        return Err(io::Error::other(format!("it is damaged ({})", verdict.replace('\n', " "))).into());
    }
    if !has_jobs_table(&connection)? {
        return Ok(0);
    }
    let last: i64 = connection.query_row("SELECT coalesce(max(id), 0) FROM jobs", [], |row| row.get(0))?;
    Ok(last.try_into().unwrap_or(0))
}
