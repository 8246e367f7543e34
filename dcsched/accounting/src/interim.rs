//! Interim entries: what a job had used by some time of its run, and in which account, queue and QOS. Sums spread use
//! evenly only between two of them, so that later events do not change a period that is over.

use crate::database::number_at;
use dc_model::cluster::query::accounting::AccountingEntry;
use rusqlite::Connection;
use std::collections::BTreeMap;

const INTERIM_STATE: &str = "interim";

/// The interim entry of a job that has used this much. One without use says that the job has added none since the last.
pub fn interim_entry(job: &AccountingEntry, at_ms: u64) -> AccountingEntry {
    AccountingEntry {
        id: job.id,
        uid: job.uid,
        ended_ms: at_ms,
        core_ms: job.core_ms,
        gpu_ms: job.gpu_ms,
        billing_ms: job.charge_ms(),
        account: job.account.clone(),
        queue: job.queue.clone(),
        qos: job.qos.clone(),
        state: INTERIM_STATE.to_owned(),
        // Only an entry with 0 here closes a job.
        run: 1,
        ..AccountingEntry::default()
    }
}

pub(crate) fn is_interim(entry: &AccountingEntry) -> bool {
    entry.state == INTERIM_STATE
}

/// What sums need of an interim entry.
pub(crate) struct InterimUse {
    pub at_ms: u64,
    /// The job's core time, GPU time and charge up to that time.
    pub used_ms: [u64; 3],
    /// The names of the account, queue and QOS that the job had until then.
    pub labels: [String; 3],
}

/// Creates a table for interim entries, unless it exists.
pub(crate) fn create_table(connection: &Connection, table: &'static str) -> rusqlite::Result<()> {
    connection.execute_batch(&format!(
        "CREATE TABLE IF NOT EXISTS {table} (id INTEGER, at_ms INTEGER, core_ms INTEGER, gpu_ms INTEGER, \
         billing_ms INTEGER, account TEXT, queue TEXT, qos TEXT, PRIMARY KEY (id, at_ms)) WITHOUT ROWID"
    ))
}

pub(crate) fn insert(
    connection: &Connection,
    table: &'static str,
    entry: &AccountingEntry,
) -> rusqlite::Result<()> {
    let numbers = [entry.id, entry.ended_ms, entry.core_ms, entry.gpu_ms, entry.billing_ms];
    let [id, at_ms, core_ms, gpu_ms, billing_ms] =
        numbers.map(|number| i64::try_from(number).unwrap_or(i64::MAX));
    connection.execute(
        &format!("INSERT OR IGNORE INTO {table} VALUES (?, ?, ?, ?, ?, ?, ?, ?)"),
        (id, at_ms, core_ms, gpu_ms, billing_ms, &entry.account, &entry.queue, &entry.qos),
    )?;
    Ok(())
}

/// All interim entries by job, in the order of their times.
pub(crate) fn read_all(connection: &Connection) -> rusqlite::Result<BTreeMap<u64, Vec<InterimUse>>> {
    let mut statement =
        connection.prepare("SELECT * FROM interim UNION ALL SELECT * FROM recent_interim ORDER BY 1, 2")?;
    let mut rows = statement.query([])?;
    let mut by_job: BTreeMap<u64, Vec<InterimUse>> = BTreeMap::new();
    while let Some(row) = rows.next()? {
        by_job.entry(number_at(row, 0)?).or_default().push(InterimUse {
            at_ms: number_at(row, 1)?,
            used_ms: [number_at(row, 2)?, number_at(row, 3)?, number_at(row, 4)?],
            labels: [row.get(5)?, row.get(6)?, row.get(7)?],
        });
    }
    Ok(by_job)
}
