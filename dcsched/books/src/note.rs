//! The journal records of accounting. They stand between the scheduler's decisions and change none of them.

use dc_model::cluster::books::{Entry, Row};
use dc_model::codec::{DecodeError, Reader, Writer};
use dc_model::{SubtaskId, Tick};
use std::ops::RangeInclusive;

const CLOCK: u16 = 56;
const USED: u16 = 57;
const HOLDS: u16 = 58;
const CLOSING: u16 = 59;
const BOOKED: u16 = 60;
const CANCELLED: u16 = 55;
/// Journal record types of the accounting notes.
pub const KINDS: RangeInclusive<u16> = CANCELLED..=BOOKED;

/// Durations are taken from `tick`, which never jumps; dates from `unix_ms`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Clock {
    pub tick: Tick,
    pub unix_ms: u64,
}

/// The usage of an attempt, or of several. Times are in µs: in ns a large job would overflow.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Used {
    pub core_us: u64,
    pub cpu_us: u64,
    pub peak_bytes: u64,
    /// The part of `core_us` after the last checkpoint; it counts only if the attempt does not succeed.
    pub lost_us: u64,
    /// They count only if the attempt succeeds.
    pub cells: u64,
}

impl Used {
    pub(crate) fn add(&mut self, other: Self) {
        self.core_us = self.core_us.saturating_add(other.core_us);
        self.cpu_us = self.cpu_us.saturating_add(other.cpu_us);
        self.peak_bytes = self.peak_bytes.max(other.peak_bytes);
        self.lost_us = self.lost_us.saturating_add(other.lost_us);
        self.cells = self.cells.saturating_add(other.cells);
    }

    pub(crate) fn encode(self, w: &mut Writer) {
        [self.core_us, self.cpu_us, self.peak_bytes, self.lost_us, self.cells]
            .into_iter()
            .for_each(|n| w.u64(n));
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            core_us: r.u64()?,
            cpu_us: r.u64()?,
            peak_bytes: r.u64()?,
            lost_us: r.u64()?,
            cells: r.u64()?,
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Note {
    /// The time of the records that follow.
    Clock(Clock),
    /// Takes effect with the decision that ends the attempt.
    Used { job: u64, subtask: SubtaskId, used: Used },
    /// From here on the job is charged for these cores, whether ranks run on them or not.
    Holds { job: u64, cores: u32 },
    /// Takes effect with the decision that ends the job, or the attempt of an array's task.
    Closing(Vec<Entry>),
    /// The entry of a task that was cancelled by an earlier decision, and has ended since.
    Cancelled { subtask: SubtaskId, entry: Box<Entry> },
    /// The database has this many more of the closed entries, oldest first.
    Booked { count: u32 },
}

impl Note {
    /// Its record type and payload.
    #[must_use]
    pub fn encode(&self) -> (u16, Vec<u8>) {
        let mut w = Writer::new();
        let kind = match self {
            Self::Clock(clock) => {
                w.u64(clock.tick);
                w.u64(clock.unix_ms);
                CLOCK
            }
            Self::Used { job, subtask, used } => {
                w.u64(*job);
                w.u32(subtask.0);
                used.encode(&mut w);
                USED
            }
            Self::Holds { job, cores } => {
                w.u64(*job);
                w.u32(*cores);
                HOLDS
            }
            Self::Closing(entries) => {
                entries.iter().for_each(|entry| entry.encode(&mut w));
                CLOSING
            }
            Self::Cancelled { subtask, entry } => {
                w.u32(subtask.0);
                entry.encode(&mut w);
                CANCELLED
            }
            Self::Booked { count } => {
                w.u32(*count);
                BOOKED
            }
        };
        (kind, w.bytes)
    }

    pub fn decode(kind: u16, payload: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(payload);
        let note = match kind {
            CLOCK => Self::Clock(Clock { tick: r.u64()?, unix_ms: r.u64()? }),
            USED => Self::Used { job: r.u64()?, subtask: SubtaskId(r.u32()?), used: Used::decode(r)? },
            HOLDS => Self::Holds { job: r.u64()?, cores: r.u32()? },
            CLOSING => {
                let entries = std::iter::from_fn(|| (!r.rest().is_empty()).then(|| Entry::decode(r)));
                Self::Closing(entries.collect::<Result<_, _>>()?)
            }
            CANCELLED => Self::Cancelled { subtask: SubtaskId(r.u32()?), entry: Box::new(Entry::decode(r)?) },
            BOOKED => Self::Booked { count: r.u32()? },
            _ => return Err(DecodeError::Unknown("type of record")),
        };
        r.end()?;
        Ok(note)
    }
}
