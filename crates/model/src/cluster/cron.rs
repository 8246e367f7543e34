//! Recurring jobs: a user's table as dccron installs it, and the rows that list next runs.

use super::ResourceRequest;
use super::query::accounting::{AccountingRow, row};
use crate::codec::ByteLayout;
use crate::stored::StoredFormat;
use crate::wire::fields::{Numbers, checked};
use serde::{Deserialize, Deserializer, Serialize};

/// The maximum length of a cron table's text, in bytes.
pub const CRON_TEXT_BYTES_MAX: usize = 64 << 10;
/// The maximum size of an encoded cron table, in bytes: it is one record of the journal.
pub const CRON_TABLE_BYTES_MAX: usize = 1000 << 10;
/// The maximum number of entries in a cron table.
pub const CRON_ENTRIES_MAX: usize = 100;

/// What happens to a cron run that is due while the previous one has not ended.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum CronOverlap {
    #[default]
    Skip = 0,
    Queue = 1,
    Replace = 2,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CronEntry {
    /// 1-based line of the entry in the table's text.
    pub line: u32,
    /// Five fields, or a word such as `@daily`.
    pub schedule: String,
    /// IANA name or POSIX rule of the entry's time zone; empty: the scheduler's.
    pub zone: String,
    /// The entry's command, which identifies the entry across edits of the table.
    pub command: String,
    pub overlap: CronOverlap,
    /// Whether runs that were missed during down time are made up for by one run.
    pub catches_up: bool,
    pub resource_request: ResourceRequest,
    /// The job record of each run, except for its uuid.
    pub record: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CronTable {
    /// The table as the user wrote it; empty if there is no table.
    pub text: String,
    pub entries: Vec<CronEntry>,
}

/// A request about cron tables. Without a uid it means the sender's table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CronRequest {
    Install(#[serde(deserialize_with = "bounded_table")] CronTable),
    Show {
        uid: Option<u32>,
    },
    Remove {
        uid: Option<u32>,
    },
    /// The next runs of these users (empty: of all), soonest first.
    NextRuns {
        #[serde(deserialize_with = "Numbers::deserialize")]
        uids: Vec<u32>,
        count_max: u32,
    },
}

fn bounded_table<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CronTable, D::Error> {
    checked(deserializer, |table: &CronTable| StoredFormat::to_bytes(table).len() <= CRON_TABLE_BYTES_MAX)
}

row! {
    /// The next run of a cron entry. `next_s` is in seconds since 1970; it and `last_job` are 0 if there is none.
    /// `note` says why the last run was not submitted.
    NextCronRun {
        numbers: uid, line, next_s, last_job;
        texts: name, schedule, zone, note;
    }
}
