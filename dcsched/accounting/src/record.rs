//! The accounting records in the scheduler's journal. They are interleaved with the scheduler's decisions and affect
//! none of them.

use crate::history::HistoryClosing;
use dc_model::cluster::BilledResources;
use dc_model::cluster::query::accounting::AccountingEntry;

use dc_model::cluster::RunId;
use dc_model::codec::{DecodeError, EnumLayout, ItemsToEnd};
use dc_model::stored::StoredFormat;
use dc_model::usage::{UsageSeries, UsageTotals};
use dc_model::{JobId, NodeId, SubtaskId, Tick, layouts};

/// Journal record types used for accounting.
pub const ACCOUNTING_RECORD_KINDS: [u16; 9] = [55, 56, 57, 58, 59, 60, 87, 105, 106];

/// Journal record types used for the history of jobs.
pub const HISTORY_RECORD_KINDS: [u16; 2] = [91, 92];

/// The types of the records that take effect with the next decision. No snapshot has them before that.
pub const CLOSING_RECORD_KINDS: [u16; 2] = [59, 92];

/// A reading of both clocks. Durations are taken from `tick`, which never jumps; dates from `unix_ms`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TickAndUnixTime {
    pub tick: Tick,
    pub unix_ms: u64,
}

/// The usage of an attempt, or of several. Times are in µs: in ns a large job would overflow.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ResourcesUsed {
    pub core_us: u64,
    pub cpu_us: u64,
    pub peak_bytes: u64,
    /// The part of `core_us` after the last checkpoint; it counts only if the attempt does not succeed.
    pub lost_us: u64,
    /// Cells computed; counted only if the attempt succeeds.
    pub cells: u64,
}

impl ResourcesUsed {
    pub(crate) fn add(&mut self, other: Self) {
        self.core_us = self.core_us.saturating_add(other.core_us);
        self.cpu_us = self.cpu_us.saturating_add(other.cpu_us);
        self.peak_bytes = self.peak_bytes.max(other.peak_bytes);
        self.lost_us = self.lost_us.saturating_add(other.lost_us);
        self.cells = self.cells.saturating_add(other.cells);
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AccountingRecord {
    /// The time at which the following journal records were written.
    Clock(TickAndUnixTime),
    /// An attempt's usage. Takes effect with the decision that ends the attempt.
    Used { job: JobId, subtask: SubtaskId, used: ResourcesUsed },
    /// From here on the job is charged for these cores, whether ranks run on them or not.
    Holds { job: JobId, cores: u32 },
    /// From here on the job's core time comes with memory, GPUs and billing in these proportions.
    Billed { job: JobId, resources: BilledResources },
    /// Final accounting entries. Take effect with the decision that ends the job, or the attempt of an array task.
    Closing(Vec<AccountingEntry>),
    /// The accounting entry of an array task that was cancelled by an earlier decision, and has ended since. Only
    /// earlier releases wrote this record.
    Cancelled { subtask: SubtaskId, entry: Box<AccountingEntry> },
    /// What a job that has not ended has used so far.
    Interim(Box<AccountingEntry>),
    /// The launch of an array's task has waited for a prolog or an epilog. The task runs since the last clock record.
    TaskBegan { job: JobId, subtask: SubtaskId },
    /// The oldest `count` unwritten accounting entries have been written to the database.
    Booked { count: u32 },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HistoryRecord {
    /// The usage of a running job or task so far, with the newest part of its series.
    UsageSaved { of: RunId, own: UsageTotals, peak_node: NodeId, series_tail: UsageSeries },
    /// Takes effect with the decision that ends the job, or the attempt of an array task.
    Closing(Box<HistoryClosing>),
}

layouts! { StoredFormat;
    enum HistoryRecord: u16, "type of record" {
        91 => UsageSaved { of, own, peak_node, series_tail },
        92 => Closing(closing),
    }
    enum AccountingRecord: u16, "type of record" {
        55 => Cancelled { subtask, entry },
        56 => Clock(clock),
        57 => Used { job, subtask, used },
        58 => Holds { job, cores },
        59 => Closing(entries: ItemsToEnd<StoredFormat>),
        60 => Booked { count },
        87 => Billed { job, resources },
        105 => Interim(entry),
        106 => TaskBegan { job, subtask },
    }
    struct TickAndUnixTime { tick, unix_ms }
    struct ResourcesUsed { core_us, cpu_us, peak_bytes, lost_us, cells }
}

impl AccountingRecord {
    /// Returns the journal record type and payload.
    #[must_use]
    pub fn encode(&self) -> (u16, Vec<u8>) {
        StoredFormat::to_payload(self)
    }

    pub fn decode(kind: u16, payload: &[u8]) -> Result<Self, DecodeError> {
        StoredFormat::from_payload(kind, payload)
    }
}

impl HistoryRecord {
    /// Returns the journal record type and payload.
    #[must_use]
    pub fn encode(&self) -> (u16, Vec<u8>) {
        StoredFormat::to_payload(self)
    }

    pub fn decode(kind: u16, payload: &[u8]) -> Result<Self, DecodeError> {
        StoredFormat::from_payload(kind, payload)
    }
}
