//! Answers a query for the history of a job or task. The event loop collects what is in memory, and the accounting
//! thread adds what the database has.

use super::entries::{EntryBuilder, pays_for_idle_cores};
use crate::daemon::clock;
use crate::daemon::journal::aux_state::request_for_history;
use crate::daemon::net::caller::Caller;
use dc_model::JobId;
use dc_model::cluster::ResourceRequest;
use dc_model::cluster::RunId;
use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::cluster::query::history::{JobHistory, JobHistoryRecords};
use dc_model::cluster::query::privacy::{Audience, Listed};
use dc_model::job::Array;
use dc_model::node::gres::GPU_KIND;
use dc_model::usage::{CurrentUsage, Usage};
use dcsched_accounting::database::{AccountingDbError, AccountingReader};
use dcsched_accounting::history::{JOB_RECORD_BYTES_MAX, StoredHistory};
use std::sync::Arc;

/// What the event loop knows of a job or task.
pub struct HistoryQuery {
    of: RunId,
    with_records: bool,
    pub(super) caller: Caller,
    /// The entries of the job and its tasks that the database may lack.
    pub(super) recent: Vec<Arc<AccountingEntry>>,
    current: CurrentUsage,
    /// The history of the job or task, and that of the whole job, unless the database has them.
    own: Option<Arc<StoredHistory>>,
    whole: Option<Arc<StoredHistory>>,
    /// What the core has of the job. Its record is not abridged for a history.
    of_core: Option<StoredHistory>,
    has_ended: bool,
}

/// Whether an entry is that of the task, or lists it among tasks that never ran.
fn is_entry_of(entry: &AccountingEntry, of: RunId) -> bool {
    let Some(list) = entry.tasks.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) else {
        return RunId::of_entry(entry) == of;
    };
    let Some(index) = of.task else { return false };
    matches!(Array::parse(list), Ok(tasks) if tasks.subtask(index).is_some())
}

impl EntryBuilder<'_> {
    /// The entry of a running job, with the core and GPU time that its measured use is to be compared with. That
    /// includes the attempts that run, which the ledger adds only at their end, and stops at the latest sample.
    fn with_measured_core_time(&self, of: RunId, mut entry: AccountingEntry) -> AccountingEntry {
        let Some(view) = self.core.tables().job(of.job) else { return entry };
        let Some(job) = view.job() else { return entry };
        let series = self.usage.complete_series(&self.aux_state.histories, of);
        let unsampled_ms =
            if series.is_empty() { 0 } else { clock::unix_ms().saturating_sub(series.end_ms()) };
        let running = job.all_running();
        if running.is_empty() {
            return entry;
        }
        if of.task.is_some() || pays_for_idle_cores(&view) {
            entry.core_ms = entry.core_ms.saturating_sub(unsampled_ms.saturating_mul(entry.cores));
            entry.gpu_ms = entry.gpu_ms.saturating_sub(unsampled_ms.saturating_mul(entry.gpus));
            return entry;
        }
        let gpus_of_rank = u64::from(job.spec().options.resources.get(GPU_KIND).unwrap_or(0));
        for attempt in running {
            let Some(usage) = self.aux_state.ledger.running_attempt(of.job, attempt.subtask) else {
                continue;
            };
            if usage.shares_rank && job.spec().is_gang() {
                continue;
            }
            let ran_ms = (clock::now().saturating_sub(usage.since) / 1_000_000).saturating_sub(unsampled_ms);
            let cores = job.spec().needs[attempt.subtask.index()].cores.max(1);
            entry.core_ms += ran_ms * u64::from(cores);
            entry.gpu_ms += ran_ms * gpus_of_rank;
        }
        entry
    }

    /// The entry of a task that waits or runs, or of a job that has not ended.
    fn open_entry(&self, of: RunId) -> Option<AccountingEntry> {
        let whole = self.accounting_entry(of.job)?;
        let entries = if of.task.is_some() { self.provisional_task_entries(&whole) } else { vec![whole] };
        let open = entries.into_iter().find(|entry| is_entry_of(entry, of))?;
        Some(self.with_measured_core_time(of, open))
    }

    /// What the core has of a job's history.
    fn history_of_core(&self, job: JobId, with_records: bool) -> Option<StoredHistory> {
        let view = self.core.tables().job(job)?;
        let histories = &self.aux_state.histories;
        let mut history = StoredHistory {
            cause: self.job_cache.failure_reason(self.core, job, Audience::Owner),
            request: request_for_history(view.resource_request()),
            ..StoredHistory::default()
        };
        if with_records {
            let is_truncated = view.ended_at().is_some() || histories.lacks_decisions_of(job);
            history.records = JobHistoryRecords {
                job_record: view.record().into_owned(),
                decisions: histories.decisions_of(job).to_vec(),
                is_truncated,
                state: if is_truncated { view.encoded_state().unwrap_or_default() } else { Vec::new() },
                nodes: self.used_node_names(job),
            };
        }
        Some(history)
    }

    pub fn history_query(&self, caller: Caller, of: RunId, with_records: bool) -> HistoryQuery {
        let histories = &self.aux_state.histories;
        let unwritten = self.aux_state.ledger.unwritten_entries().iter();
        let mut query = HistoryQuery {
            of,
            with_records,
            caller,
            recent: unwritten
                .filter(|entry| entry.id == of.job.0 && is_entry_of(entry, of))
                .cloned()
                .collect(),
            current: CurrentUsage::default(),
            own: histories.unwritten(of),
            whole: histories.unwritten(RunId::of_job(of.job)),
            of_core: self.history_of_core(of.job, with_records),
            has_ended: !matches!(self.core.tables().job(of.job), Some(view) if view.ended_at().is_none()),
        };
        if !query.has_ended
            && let Some(mut entry) = self.open_entry(of)
        {
            // The entry of a requeued task's earlier run would outrank a list of waiting tasks.
            if let Some(index) = of.task {
                entry.tasks = index.to_string();
                entry.position = of.position();
            }
            let usage = self.usage.usage_with_steps(histories, of);
            let series = self.usage.complete_series(histories, of);
            query.recent.push(Arc::new(entry));
            query.current = usage.current;
            query.own =
                Some(Arc::new(StoredHistory { totals: usage.totals, series, ..StoredHistory::default() }));
        }
        query
    }
}

/// Shortens what the core has of a job to what a stored history would have.
fn abridged(mut history: StoredHistory) -> StoredHistory {
    let records = &mut history.records;
    records.job_record = dc_spool::job::abridge_for_history(&records.job_record, JOB_RECORD_BYTES_MAX);
    if records.state.len() > JOB_RECORD_BYTES_MAX {
        records.state = Vec::new();
    }
    history
}

impl HistoryQuery {
    /// `reader` must have been opened with [`Self::recent`].
    pub(super) fn answer(
        self,
        reader: &AccountingReader,
    ) -> Result<Option<Box<JobHistory>>, AccountingDbError> {
        let Self { of, with_records, caller, current, own, whole, of_core, has_ended, .. } = self;
        let Some(mut entry) = reader.entries_of(of)?.into_iter().find(|entry| is_entry_of(entry, of)) else {
            return Ok(None);
        };
        if let Some(index) = of.task {
            entry.tasks = index.to_string();
            entry.position = of.position();
        }
        let or_stored = |known: Option<Arc<StoredHistory>>, of| match known {
            Some(known) => Ok(Some(Arc::unwrap_or_clone(known))),
            None => reader.history_of(of),
        };
        let own = or_stored(own, of)?;
        let whole = match of.task {
            _ if !has_ended => None,
            Some(_) => or_stored(whole, RunId::of_job(of.job))?,
            None => own.clone(),
        };
        let whole = whole.or_else(|| of_core.map(abridged));
        let cause = match (&own, &whole) {
            (Some(own), _) => own.cause.clone(),
            (None, Some(whole)) if of.task.is_none() => whole.cause.clone(),
            _ => String::new(),
        };
        let StoredHistory { totals, series, .. } = own.unwrap_or_default();
        let usage = Usage { totals: totals.max(entry.usage_with_steps()), current };
        let mut request = None;
        let mut records = None;
        if let Some(whole) = whole {
            request = ResourceRequest::from_bytes(&whole.request).ok().map(Box::new);
            if with_records && !whole.records.job_record.is_empty() {
                records = Some(Box::new(match of.task {
                    Some(_) => {
                        JobHistoryRecords { job_record: whole.records.job_record, ..Default::default() }
                    }
                    None => whole.records,
                }));
            }
        }
        let audience = caller.audience(entry.uid);
        Ok(Some(Box::new(JobHistory { entry, cause, usage, series, request, records }.shown_to(audience))))
    }
}
