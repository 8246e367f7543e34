//! Recurring jobs: a user's table as dccron installs it, and the rows that list next runs.

use super::Wants;
use super::books::{Row, row};
use super::lists::{get_list, get_option, get_text, put_list, put_option, put_text};
use crate::codec::{DecodeError, Reader, Writer};

/// The longest text of a table, in bytes.
pub const TEXT_BYTES_MAX: usize = 64 << 10;
/// The longest encoded table, in bytes: it is one record of the journal.
pub const TABLE_BYTES_MAX: usize = 1000 << 10;
/// The most entries of a table.
pub const ENTRIES_MAX: usize = 100;

/// The rule for a run that is due while the previous one has not ended.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Overlap {
    #[default]
    Skip = 0,
    Queue = 1,
    Replace = 2,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Entry {
    /// Its line in the table's text, from 1.
    pub line: u32,
    /// Five fields, or a word such as `@daily`.
    pub schedule: String,
    /// The IANA name of its time zone; empty: the scheduler's.
    pub zone: String,
    /// Identifies the entry across edits of the table.
    pub command: String,
    pub overlap: Overlap,
    /// Whether runs that were missed during down time are made up for by one run.
    pub catches_up: bool,
    pub wants: Wants,
    /// The job record of each run, except for its uuid.
    pub record: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Table {
    /// As the user wrote it; empty: there is no table.
    pub text: String,
    pub entries: Vec<Entry>,
}

impl Table {
    pub fn encode(&self, w: &mut Writer) {
        put_text(w, &self.text);
        put_list(w, &self.entries, |w, entry| {
            w.u32(entry.line);
            [&entry.schedule, &entry.zone, &entry.command].into_iter().for_each(|text| put_text(w, text));
            w.u8(entry.overlap as u8);
            w.u8(u8::from(entry.catches_up));
            w.sized(|w| entry.wants.encode(w));
            w.bytes(&entry.record);
        });
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let overlaps = [Overlap::Skip, Overlap::Queue, Overlap::Replace];
        let text = get_text(r, TEXT_BYTES_MAX)?;
        let entries = get_list(r, 26, |r| {
            Ok(Entry {
                line: r.u32()?,
                schedule: get_text(r, TEXT_BYTES_MAX)?,
                zone: get_text(r, TEXT_BYTES_MAX)?,
                command: get_text(r, TEXT_BYTES_MAX)?,
                overlap: *overlaps.get(usize::from(r.u8()?)).ok_or(DecodeError::Unknown("overlap"))?,
                catches_up: r.bool()?,
                wants: Wants::from_bytes(r.bytes()?)?,
                record: r.bytes()?.to_vec(),
            })
        })?;
        Ok(Self { text, entries })
    }
}

/// A request about tables. Without a uid it means the sender's table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ask {
    Install(Table),
    Show {
        uid: Option<u32>,
    },
    Remove {
        uid: Option<u32>,
    },
    /// The next runs of these users (empty: of all), soonest first.
    Runs {
        uids: Vec<u32>,
        count_max: u32,
    },
}

impl Ask {
    pub(super) fn encode(&self, w: &mut Writer) {
        match self {
            Self::Install(table) => {
                w.u8(1);
                table.encode(w);
            }
            Self::Show { uid } => {
                w.u8(2);
                put_option(w, *uid, Writer::u32);
            }
            Self::Remove { uid } => {
                w.u8(3);
                put_option(w, *uid, Writer::u32);
            }
            Self::Runs { uids, count_max } => {
                w.u8(4);
                put_list(w, uids, |w, uid| w.u32(*uid));
                w.u32(*count_max);
            }
        }
    }

    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match r.u8()? {
            1 => Self::Install(Table::decode(r)?),
            2 => Self::Show { uid: get_option(r, Reader::u32)? },
            3 => Self::Remove { uid: get_option(r, Reader::u32)? },
            4 => Self::Runs { uids: get_list(r, 4, Reader::u32)?, count_max: r.u32()? },
            _ => return Err(DecodeError::Unknown("request about recurring jobs")),
        })
    }
}

row! {
    /// An entry's next run. `next_s` is in seconds since 1970; it and `last_job` are 0 if there is none.
    /// `note` says why the last run was not submitted.
    NextRun {
        numbers: uid, line, next_s, last_job;
        texts: name, schedule, zone, note;
    }
}
