//! The table `history` of the accounting database. A row's key is the size of all histories written so far, so the
//! oldest are found by their distance from the newest.

use super::StoredHistory;

use dc_model::cluster::RunId;
use dc_model::codec::ByteLayout;
use dc_model::stored::StoredFormat;
use rusqlite::{Connection, OptionalExtension, params};
use std::sync::Arc;

const CREATE_SQL: &str = "
    CREATE TABLE IF NOT EXISTS history (
        start_offset INTEGER PRIMARY KEY, id INTEGER NOT NULL, position INTEGER NOT NULL, bytes BLOB NOT NULL);
    CREATE UNIQUE INDEX IF NOT EXISTS history_by_id ON history (id, position);";
/// What a row takes beside its bytes, with its part of the index.
const ROW_OVERHEAD_BYTES: i64 = 48;

/// Histories to be written, and the room that all may take.
#[derive(Clone, Default, Debug)]
pub struct HistoryBatch {
    pub histories: Vec<(RunId, Arc<StoredHistory>)>,
    pub table_bytes_max: u64,
}

pub(crate) fn write(connection: &Connection, batch: &HistoryBatch) -> rusqlite::Result<()> {
    if batch.histories.is_empty() {
        return Ok(());
    }
    connection.execute_batch(CREATE_SQL)?;
    let newest = "SELECT start_offset + length(bytes) FROM history ORDER BY start_offset DESC LIMIT 1";
    let mut end: i64 = connection.query_row(newest, [], |row| row.get(0)).optional()?.unwrap_or(0);
    let mut insert = connection.prepare("INSERT OR REPLACE INTO history VALUES (?, ?, ?, ?)")?;
    for (of, history) in &batch.histories {
        let bytes = StoredFormat::to_bytes(&**history);
        end += ROW_OVERHEAD_BYTES;
        insert.execute(params![end, of.job.0 as i64, of.position() as i64, bytes])?;
        end += bytes.len() as i64;
    }
    let oldest = end.saturating_sub_unsigned(batch.table_bytes_max);
    connection.execute("DELETE FROM history WHERE start_offset < ?", [oldest]).map(drop)
}

/// `None` also for a history that cannot be decoded: the job's accounting entry is still of use.
pub(crate) fn read(connection: &Connection, of: RunId) -> rusqlite::Result<Option<StoredHistory>> {
    if !connection.table_exists(None, "history")? {
        return Ok(None);
    }
    let sql = "SELECT bytes FROM history WHERE id = ? AND position = ?";
    let found =
        connection.query_row(sql, [of.job.0 as i64, of.position() as i64], |row| row.get::<_, Vec<u8>>(0));
    Ok(found.optional()?.and_then(|bytes| StoredFormat::from_bytes(&bytes).ok()))
}
