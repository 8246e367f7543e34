//! The history of jobs: their decisions and usage over time while they run, and everything about an ended job until
//! the [`table`] has it. All of this follows from the journal, so a standby has it too.

pub mod table;

use crate::record::HistoryRecord;
use dc_model::cluster::RunId;
use dc_model::cluster::query::history::JobHistoryRecords;
use dc_model::codec::{ByteWriter, NotEncoded};
use dc_model::stored::StoredFormat;
use dc_model::usage::{UsageSeries, UsageTotals};
use dc_model::{JobId, NodeId, Record, layouts};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A job's decisions are kept up to this size, which is enough for about 8,000 attempts.
const DECISION_BYTES_MAX: usize = 1 << 20;
pub const JOB_RECORD_BYTES_MAX: usize = 2 << 20;
/// While the database cannot be written, histories beyond this size are not kept.
const UNWRITTEN_BYTES_MAX: u64 = 256 << 20;

/// The history of an ended job or task, as the database stores it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StoredHistory {
    pub cause: String,
    pub totals: UsageTotals,
    pub series: UsageSeries,
    /// The encoded resource request. A task has neither this nor `records`.
    pub request: Vec<u8>,
    pub records: JobHistoryRecords,
}

impl StoredHistory {
    fn estimated_bytes(&self) -> u64 {
        let JobHistoryRecords { job_record, decisions, state, .. } = &self.records;
        (self.request.len() + job_record.len() + decisions.len() + state.len() + 1000) as u64
    }
}

/// What the leader alone knows at the end of a job or task.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct HistoryClosing {
    pub of: RunId,
    /// The script or task whose step the job is.
    pub parent: Option<RunId>,
    pub cause: String,
    pub totals: UsageTotals,
    pub series: UsageSeries,
    pub nodes: Vec<(u32, String)>,
    pub state: Vec<u8>,
}

/// The durable part of the usage of a running job or task. The leader's copy is ahead of the journal.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RecordedUsage {
    /// The counters of ended attempts, and all peaks.
    pub own: UsageTotals,
    pub ended_steps: UsageTotals,
    /// The node of the highest sum of memory.
    pub peak_node: NodeId,
    pub series: UsageSeries,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct DecisionLog {
    bytes: Vec<u8>,
    is_truncated: bool,
}

/// A job as the scheduler's core has it.
#[derive(Clone, Default, Debug)]
pub struct SubmittedJob {
    pub request: Vec<u8>,
    pub job_record: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct JobHistories {
    pub(crate) usage: BTreeMap<RunId, RecordedUsage>,
    decisions: BTreeMap<JobId, DecisionLog>,
    unwritten: BTreeMap<RunId, Arc<StoredHistory>>,
    unwritten_bytes: u64,
    /// Lives only until the next decision, so snapshots omit it.
    closing: Option<Box<HistoryClosing>>,
}

/// A task and its array, or a job alone.
pub(crate) fn with_array(of: RunId) -> impl Iterator<Item = RunId> + Clone {
    [of].into_iter().chain(of.task.map(|_| RunId::of_job(of.job)))
}

/// The keys of a job and all its tasks.
pub(crate) fn with_tasks(job: JobId) -> std::ops::RangeInclusive<RunId> {
    RunId::of_job(job)..=RunId { job, task: Some(u32::MAX) }
}

impl JobHistories {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.usage.is_empty() && self.decisions.is_empty() && self.unwritten.is_empty()
    }

    pub fn on_history_record(&mut self, record: HistoryRecord) {
        match record {
            HistoryRecord::UsageSaved { of, own, peak_node, series_tail } => {
                let usage = self.usage.entry(of).or_default();
                (usage.own, usage.peak_node) = (own, peak_node);
                usage.series.replace_tail(series_tail);
            }
            HistoryRecord::Closing(closing) => self.closing = Some(closing),
        }
    }

    /// Logs a job's decision, and closes the history that it ends. `encode` gives the decision's type and payload.
    pub fn on_decision(
        &mut self,
        job: JobId,
        record: &Record,
        encode: impl FnOnce(&Record) -> (u16, Vec<u8>),
        submitted: impl FnOnce() -> SubmittedJob,
    ) {
        // The first decisions of a job may precede the release that logs them.
        let is_first = matches!(record, Record::Epoch { .. } | Record::Stopping { .. });
        let log =
            self.decisions.entry(job).or_insert(DecisionLog { bytes: Vec::new(), is_truncated: !is_first });
        if !log.is_truncated {
            let (kind, payload) = encode(record);
            let mut w = ByteWriter { bytes: std::mem::take(&mut log.bytes) };
            w.u16(kind);
            w.bytes(&payload);
            *log = DecisionLog { is_truncated: w.bytes.len() > DECISION_BYTES_MAX, bytes: w.bytes };
        }
        let closing = self.closing.take().filter(|it| it.of.job == job);
        if let Record::Ended { .. } = record {
            let log = self.decisions.remove(&job).unwrap_or_default();
            while let Some(of) = self.usage.range(with_tasks(job)).next().map(|(of, _)| *of) {
                self.usage.remove(&of);
            }
            if let Some(closing) = closing.filter(|it| it.of.task.is_none()) {
                self.close(*closing, log, submitted());
            }
        } else if let Some(closing) = closing.filter(|it| it.of.task.is_some()) {
            self.usage.remove(&closing.of);
            self.close(*closing, DecisionLog::default(), SubmittedJob::default());
        }
    }

    fn close(&mut self, closing: HistoryClosing, log: DecisionLog, submitted: SubmittedJob) {
        let HistoryClosing { of, parent, cause, totals, series, nodes, state } = closing;
        for parent in
            parent.filter(|it| self.decisions.contains_key(&it.job)).into_iter().flat_map(with_array)
        {
            let usage = self.usage.entry(parent).or_default();
            usage.ended_steps = usage.ended_steps.plus(totals);
        }
        let SubmittedJob { request, job_record } = submitted;
        let records = JobHistoryRecords {
            job_record,
            decisions: log.bytes,
            is_truncated: log.is_truncated,
            state,
            nodes,
        };
        let history = StoredHistory { cause, totals, series, request, records };
        self.on_written(of);
        if self.unwritten_bytes < UNWRITTEN_BYTES_MAX {
            self.unwritten_bytes += history.estimated_bytes();
            self.unwritten.insert(of, Arc::new(history));
        }
    }

    /// Drops a history that the database has.
    pub fn on_written(&mut self, of: RunId) {
        let freed = self.unwritten.remove(&of).map_or(0, |it| it.estimated_bytes());
        self.unwritten_bytes = self.unwritten_bytes.saturating_sub(freed);
    }

    #[must_use]
    pub fn unwritten(&self, of: RunId) -> Option<Arc<StoredHistory>> {
        self.unwritten.get(&of).cloned()
    }

    #[must_use]
    pub fn recorded_usage(&self, of: RunId) -> Option<&RecordedUsage> {
        self.usage.get(&of)
    }

    /// Drops the usage of a task that has ended without a history of its own.
    pub fn forget_usage(&mut self, of: RunId) {
        self.usage.remove(&of);
    }

    /// The logged decisions of a job that has not ended.
    #[must_use]
    pub fn decisions_of(&self, job: JobId) -> &[u8] {
        self.decisions.get(&job).map_or(&[], |log| &log.bytes)
    }

    #[must_use]
    pub fn lacks_decisions_of(&self, job: JobId) -> bool {
        self.decisions.get(&job).is_some_and(|log| log.is_truncated)
    }
}

layouts! { StoredFormat;
    struct JobHistories { usage, decisions, unwritten, unwritten_bytes, closing: NotEncoded }
    struct RecordedUsage { own, ended_steps, peak_node, series }
    struct DecisionLog { bytes, is_truncated }
    struct StoredHistory { cause, totals, series, request, records }
    struct HistoryClosing { of, parent, cause, totals, series, nodes, state }
}

#[cfg(test)]
mod tests;
