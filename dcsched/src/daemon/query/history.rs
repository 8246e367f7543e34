//! Answers a query for the history of a job or task. The event loop collects what is in memory, and the accounting
//! thread adds what the database has.

use crate::daemon::net::authorization::{self, Permission, Principal};
use crate::daemon::services::usage::pays_for_idle_cores;
use crate::daemon::{Daemon, clock};
use dc_model::cluster::ResourceRequest;
use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::cluster::query::history::{JobHistory, JobHistoryRecords, JobOrTask};
use dc_model::job::Array;
use dc_model::node::gres::GPU_KIND;
use dc_model::usage::{CurrentUsage, Usage};
use dcsched_accounting::database::{AccountingDbError, AccountingReader};
use dcsched_accounting::history::{JOB_RECORD_BYTES_MAX, StoredHistory};
use std::sync::Arc;

/// What the event loop knows of a job or task.
pub struct HistoryQuery {
    of: JobOrTask,
    with_records: bool,
    /// The scheduler's user, and who asks.
    users: (u32, Principal),
    /// The entries of the job and its tasks that the database may lack.
    pub recent: Vec<Arc<AccountingEntry>>,
    current: CurrentUsage,
    /// The history of the job or task, and that of the whole job, unless the database has them.
    own: Option<Arc<StoredHistory>>,
    whole: Option<Arc<StoredHistory>>,
    /// What the core has of the job. Its record is not abridged for a history.
    of_core: Option<StoredHistory>,
    has_ended: bool,
}

/// Whether an entry is that of the task, or lists it among tasks that never ran.
fn is_entry_of(entry: &AccountingEntry, of: JobOrTask) -> bool {
    match entry.tasks.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(list) => {
            of.task.is_some_and(|index| Array::parse(list).is_ok_and(|it| it.subtask(index).is_some()))
        }
        None => JobOrTask::of_entry(entry) == of,
    }
}

/// The entry of a running job, with the core and GPU time that its measured use is to be compared with. That includes
/// the attempts that run, which the ledger adds only at their end, and stops at the latest sample.
fn with_measured_core_time(daemon: &Daemon, of: JobOrTask, mut entry: AccountingEntry) -> AccountingEntry {
    let Some(view) = daemon.core.jobs().get(of.job) else { return entry };
    let Some(job) = view.job() else { return entry };
    let series = daemon.usage.complete_series(&daemon.aux_state.histories, of);
    let unsampled_ms = if series.is_empty() { 0 } else { clock::unix_ms().saturating_sub(series.end_ms()) };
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
        let ledger = &daemon.aux_state.ledger;
        let Some(usage) = ledger.running_attempt(of.job, attempt.subtask) else { continue };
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

impl Daemon {
    pub(crate) fn history_query(
        &mut self,
        principal: Principal,
        of: JobOrTask,
        with_records: bool,
    ) -> HistoryQuery {
        let unwritten = self.aux_state.ledger.unwritten_entries().iter();
        let mut recent: Vec<_> =
            unwritten.filter(|it| it.id == of.job && is_entry_of(it, of)).cloned().collect();
        let has_ended = self.core.jobs().get(of.job).is_none_or(|view| view.ended_at().is_some());
        let mut is_open = false;
        if let Some(entry) = (!has_ended).then(|| self.accounting_entry(of.job)).flatten() {
            let entries = if of.task.is_some() { self.provisional_task_entries(&entry) } else { vec![entry] };
            let open = entries.into_iter().find(|it| is_entry_of(it, of));
            is_open = open.is_some();
            recent.extend(open.map(|entry| Arc::new(with_measured_core_time(self, of, entry))));
        }
        let (cause, histories) = (self.failure_reason(of.job), &self.aux_state.histories);
        let usage = self.usage.usage_with_steps(histories, of);
        let running = is_open.then(|| {
            let series = self.usage.complete_series(histories, of);
            Arc::new(StoredHistory { totals: usage.totals, series, ..StoredHistory::default() })
        });
        let of_core = self.core.jobs().get(of.job).map(|view| {
            let is_truncated = has_ended || histories.lacks_decisions_of(of.job);
            let records = with_records.then(|| JobHistoryRecords {
                job_record: view.record().into_owned(),
                decisions: histories.decisions_of(of.job).to_vec(),
                is_truncated,
                state: is_truncated.then(|| view.encoded_state()).flatten().unwrap_or_default(),
                nodes: self.used_node_names(of.job),
            });
            let request = request_for_history(view.resource_request());
            StoredHistory { cause, request, records: records.unwrap_or_default(), ..StoredHistory::default() }
        });
        HistoryQuery {
            of,
            with_records,
            users: (self.own_uid, principal),
            recent,
            current: if is_open { usage.current } else { CurrentUsage::default() },
            own: running.or_else(|| histories.unwritten(of)),
            whole: histories.unwritten(JobOrTask::whole(of.job)),
            of_core,
            has_ended,
        }
    }
}

/// Encodes a request without the parts that only a run needs. The state that a job resumes from stays if it is small,
/// since its decisions build on it.
pub(crate) fn request_for_history(request: &ResourceRequest) -> Vec<u8> {
    let resume_state = Some(&request.resume_state).filter(|it| it.len() <= JOB_RECORD_BYTES_MAX);
    ResourceRequest {
        inputs: Vec::new(),
        resume_state: resume_state.cloned().unwrap_or_default(),
        ..request.clone()
    }
    .to_bytes()
}

impl HistoryQuery {
    /// `reader` must have been opened with [`Self::recent`].
    pub fn answer(self, reader: &AccountingReader) -> Result<Option<Box<JobHistory>>, AccountingDbError> {
        let Self {
            of,
            with_records,
            users: (own_uid, principal),
            current,
            own,
            whole,
            of_core,
            has_ended,
            ..
        } = self;
        let Some(mut entry) = reader.entries_of(of)?.into_iter().find(|it| is_entry_of(it, of)) else {
            return Ok(None);
        };
        of.task.iter().for_each(|index| (entry.tasks, entry.position) = (index.to_string(), of.position()));
        let or_stored = |known: Option<Arc<StoredHistory>>, of| match known {
            Some(known) => Ok(Some(Arc::unwrap_or_clone(known))),
            None => reader.history_of(of),
        };
        let own = or_stored(own, of)?;
        let whole = match of.task {
            _ if !has_ended => None,
            Some(_) => or_stored(whole, JobOrTask::whole(of.job))?,
            None => own.clone(),
        };
        let whole = whole.or_else(|| {
            let mut known = of_core?;
            known.records.job_record =
                dc_spool::job::abridge_for_history(&known.records.job_record, JOB_RECORD_BYTES_MAX);
            known.records.state =
                Some(known.records.state).filter(|it| it.len() <= JOB_RECORD_BYTES_MAX).unwrap_or_default();
            Some(known)
        });
        let of_job = whole.as_ref().filter(|_| of.task.is_none());
        let cause = own.as_ref().or(of_job).map(|it| it.cause.clone()).unwrap_or_default();
        let StoredHistory { totals, series, .. } = own.unwrap_or_default();
        let usage = Usage { totals: totals.max(entry.usage_with_steps()), current };
        let mut request =
            whole.as_ref().and_then(|it| ResourceRequest::from_bytes(&it.request).ok()).map(Box::new);
        let mut records =
            whole.map(|it| Box::new(it.records)).filter(|it| with_records && !it.job_record.is_empty());
        if let Some(records) = records.as_mut().filter(|_| of.task.is_some()) {
            **records = JobHistoryRecords {
                job_record: std::mem::take(&mut records.job_record),
                ..Default::default()
            };
        }
        let is_trusted = authorization::is_authorized(
            own_uid,
            principal,
            Permission::Attach,
            u32::try_from(entry.uid).ok(),
        );
        if let Some(request) = request.as_mut().filter(|_| !is_trusted) {
            request.resume_state.clear();
            request.annotations.iter_mut().for_each(|notes| notes.command.clear());
        }
        let cause = if is_trusted || !cause.contains('/') { cause } else { String::new() };
        Ok(Some(Box::new(JobHistory {
            entry,
            cause,
            usage,
            series,
            request,
            records: records.filter(|_| is_trusted),
        })))
    }
}
