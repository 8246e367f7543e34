//! Recurring jobs: dccron's requests, and the runs that are due.

use crate::cron::schedule::{self, CronSchedule};
use crate::cron::tables::{self, CronDecision, CronRunHistory, CronTables, PreviousCronJob};
use crate::daemon::error::DaemonError;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, HandlerError, Reply};
use crate::daemon::net::connections::Connections;
use crate::daemon::text::sanitize_line;
use crate::daemon::{clock, submission};
use dc_model::Tick;
use dc_model::cluster::cron::{CRON_ENTRIES_MAX, CronEntry, CronRequest, CronTable, NextCronRun};
use dc_model::cluster::query::privacy::Listed;
use dc_model::cluster::{ResourceRequest, ToClient};
use dc_model::job::RunInputs;
use dcsched_core::cluster::{Cluster, JobId};
use std::ops::Range;
use tracing::info;

/// A cron run that is more than this many seconds late counts as missed.
const CRON_RUN_MISSED_AFTER_S: u64 = 60;
/// Maximum time to sleep while waiting for a cron run, since the wall clock may be set meanwhile.
const CRON_RECHECK_INTERVAL_NS: u64 = 10_000_000_000;
const ROWS_PER_MESSAGE_MAX: usize = 1000;
/// How far a node's clock may be behind the scheduler's, in ms.
const CLOCK_SKEW_MAX_MS: u64 = 1000;

/// The times that determine whether a late cron run counts as missed.
#[derive(Debug)]
pub struct CronLateness {
    started: Tick,
    /// The tick since which runs can be submitted; `None` until the cluster's date is known.
    ready: Option<Tick>,
    /// The seconds that the date has skipped when it was last set forward.
    skipped_s: Range<u64>,
}

impl Default for CronLateness {
    fn default() -> Self {
        Self { started: clock::now(), ready: None, skipped_s: 0..0 }
    }
}

impl CronLateness {
    /// Notes the submit filter's answer about a run. Runs that have waited behind that one are not late.
    pub fn on_filter_answered(&mut self) {
        self.ready = Some(clock::now());
    }

    /// Adjusts the crontabs after the cluster's date was set. `before_s` is the date just before.
    pub fn adjust_crontabs_to_new_date(
        &mut self,
        journal: &mut SchedulerJournal,
        before_s: u64,
    ) -> Result<(), DaemonError> {
        let now_s = clock::unix_ms() / 1000;
        // Before the tables are first checked, a jump is the end of an outage, whose runs are missed.
        let is_small =
            now_s.saturating_sub(before_s) < tables::CLOCK_CORRECTION_MIN_S && self.ready.is_some();
        self.skipped_s = if is_small { before_s..now_s } else { 0..0 };
        for record in journal.aux_state().cron.records_after_clock_rewind(now_s) {
            journal.append_aux_record(record)?;
        }
        Ok(())
    }

    /// Adjusts the crontabs once, when the cluster's date is first known.
    pub fn on_date_known(&mut self, journal: &mut SchedulerJournal, now_s: u64) -> Result<(), DaemonError> {
        if self.ready.is_none() {
            self.adjust_crontabs_to_new_date(journal, now_s)?;
            self.ready = Some(clock::now());
        }
        Ok(())
    }

    /// The earliest run that is due, if the journal can take a job.
    pub fn next_due_run(&self, core: &Cluster, journal: &SchedulerJournal, now_s: u64) -> Option<DueCronRun> {
        let crontabs = &journal.aux_state().cron;
        let due_s = crontabs.next_due_s()?;
        if due_s > now_s || !journal.can_accept_jobs() {
            return None;
        }
        let (uid, index, entry, past) = crontabs.next_due_run()?;
        let previous = match core.tables().job(past.job).filter(|view| view.status().is_none()) {
            None => PreviousCronJob::Ended,
            Some(view) if view.first_launch().is_none() => PreviousCronJob::Pending,
            Some(_) => PreviousCronJob::Running,
        };
        let decision = tables::decide_cron_run(&entry, self.is_missed(due_s, now_s), previous);
        Some(DueCronRun { uid, index, entry, due_s, last_job: past.job, decision })
    }

    fn is_missed(&self, due_s: u64, now_s: u64) -> bool {
        let started_s = clock::unix_ms_at_tick(self.started) / 1000;
        let ready_s = clock::unix_ms_at_tick(self.ready.unwrap_or(0)) / 1000;
        let due_s =
            if self.skipped_s.contains(&due_s) { self.skipped_s.end.max(started_s + 1) } else { due_s };
        due_s <= started_s || now_s.saturating_sub(due_s.max(ready_s)) > CRON_RUN_MISSED_AFTER_S
    }
}

fn validate_crontab(table: &CronTable) -> Result<(), String> {
    if table.entries.len() > CRON_ENTRIES_MAX {
        return Err(format!(
            "the table has {} entries; the limit is {CRON_ENTRIES_MAX}",
            table.entries.len()
        ));
    }
    table.entries.iter().try_for_each(|entry| {
        let wrong = |why: String| format!("line {}: {why}", entry.line);
        CronSchedule::parse(&entry.schedule, &entry.zone)
            .and_then(|schedule| schedule.check_has_runs())
            .map_err(wrong)?;
        // Runs are decoded in the loop.
        let record = submission::decode_job_record_if_small(&entry.record);
        let record =
            record.ok_or_else(|| wrong("the job is too large: let the command call dcbatch".to_owned()))?;
        record.map(drop).map_err(|error| wrong(error.to_string()))
    })
}

pub fn on_cron_request(
    connections: &mut Connections,
    journal: &mut SchedulerJournal,
    caller: Caller,
    action: CronRequest,
) -> Result<Reply, HandlerError> {
    let (permission, named) = match &action {
        CronRequest::Install(_) => (Permission::Submit, None),
        CronRequest::Show { uid } | CronRequest::Remove { uid } => (Permission::Change, *uid),
        CronRequest::NextRuns { .. } => (Permission::List, None),
    };
    let uid = match named.or(caller.principal.uid()) {
        Some(uid) if caller.may(permission, Some(uid)) => uid,
        _ => return Err("only root and the scheduler's user may use another user's table".into()),
    };
    let text = journal.aux_state().cron.crontab_text(uid).unwrap_or_default().to_owned();
    let now_s = clock::unix_ms() / 1000;
    match action {
        CronRequest::Show { .. } => {}
        CronRequest::Remove { .. } if text.is_empty() => {}
        CronRequest::Remove { .. } => {
            journal.append_aux_record(tables::encode_installed_record(uid, now_s, &CronTable::default()))?;
        }
        CronRequest::Install(mut table) => {
            if journal.is_full() {
                return Err("the scheduler's disk is full: try again later".into());
            }
            for entry in &mut table.entries {
                entry.schedule = schedule::to_stored_form(&entry.schedule);
            }
            validate_crontab(&table)?;
            info!(uid, entries = table.entries.len(), "a cron table is installed");
            journal.append_aux_record(tables::encode_installed_record(uid, now_s, &table))?;
        }
        CronRequest::NextRuns { uids, count_max } => {
            let request = caller.request;
            for runs in next_cron_runs(&journal.aux_state().cron, caller, uids, count_max as usize)
                .chunks(ROWS_PER_MESSAGE_MAX)
            {
                connections
                    .send_to_client(caller.connection, &ToClient::NextRuns { request, runs: runs.to_vec() });
            }
            // An empty message ends the list.
            return Ok(Reply::Now(ToClient::NextRuns { request, runs: Vec::new() }));
        }
    }
    Ok(Reply::WhenDurable(caller.text(text)))
}

fn next_cron_runs(
    crontabs: &CronTables,
    caller: Caller,
    mut uids: Vec<u32>,
    count_max: usize,
) -> Vec<NextCronRun> {
    uids.sort_unstable();
    let mut entries: Vec<_> =
        crontabs.entries().filter(|(uid, ..)| uids.is_empty() || uids.binary_search(uid).is_ok()).collect();
    entries.sort_by_key(|(.., progress)| progress.next_s.as_ref().ok().copied());
    let rows = entries.into_iter().take(count_max).map(|(uid, entry, progress)| {
        let run = NextCronRun {
            uid: uid.into(),
            line: entry.line.into(),
            next_s: progress.next_s.as_ref().copied().unwrap_or(0),
            last_job: progress.history.job.0,
            name: dc_spool::job::decode_name(&entry.record).unwrap_or_default(),
            schedule: schedule::to_display_form(&entry.schedule),
            zone: entry.zone.clone(),
            note: progress.next_s.as_ref().err().unwrap_or(&progress.history.note).clone(),
        };
        run.shown_to(caller.audience(uid))
    });
    rows.collect()
}

/// Returns when the scheduler must next submit a job by itself: a cron run or a `--notify` command.
pub fn next_internal_submission_due(journal: &SchedulerJournal, are_cron_runs_paused: bool) -> Option<Tick> {
    if !journal.can_accept_jobs() {
        return None;
    }
    let notification_due = journal.aux_state().notifications.next_submission_due();
    match journal.aux_state().cron.next_due_s() {
        Some(due_s) if !are_cron_runs_paused => {
            let run_due = clock::tick_from_unix_ns(due_s.saturating_mul(1_000_000_000));
            let recheck_due = clock::now() + CRON_RECHECK_INTERVAL_NS;
            Some(run_due.min(recheck_due).min(notification_due.unwrap_or(Tick::MAX)))
        }
        _ => notification_due,
    }
}

/// Has a run empty the files of output that an earlier run has left.
pub fn empty_earlier_output(request: &mut ResourceRequest) {
    if let Ok(inputs) = RunInputs::decode(&request.inputs) {
        let since_ns = clock::unix_ms().saturating_sub(CLOCK_SKEW_MAX_MS) * 1_000_000;
        request.inputs = RunInputs { since_ns, ..inputs }.encode();
    }
}

/// A run of a cron entry whose time has come.
pub struct DueCronRun {
    pub uid: u32,
    /// The entry's position in its user's table.
    index: usize,
    pub entry: CronEntry,
    pub due_s: u64,
    /// The job of the entry's last run; 0 if there was none.
    pub last_job: JobId,
    pub decision: CronDecision,
}

impl DueCronRun {
    /// The key that makes the submission idempotent if the scheduler is killed before it records the run.
    pub fn key(&self, core: &Cluster) -> [u8; 16] {
        let mut key = [0; 16];
        key[..4].copy_from_slice(b"cron");
        key[4..8].copy_from_slice(&self.entry.line.to_le_bytes());
        key[8..].copy_from_slice(&self.due_s.to_le_bytes());
        if matches!(core.tables().job_by_key(self.uid, key), Some(job) if job <= self.last_job) {
            // The date was set back, and this second has come again.
            key[8..].copy_from_slice(&(!self.last_job.0).to_le_bytes());
        }
        key
    }

    /// Encodes the journal record with the run's job, or with the reason why it has none.
    pub fn record_of_outcome(&self, now_s: u64, submitted: Result<JobId, String>) -> (u16, Vec<u8>) {
        let history = match submitted {
            Ok(job) => CronRunHistory { until_s: now_s, job, note: String::new() },
            Err(why) => CronRunHistory { until_s: now_s, job: self.last_job, note: sanitize_line(&why) },
        };
        tables::encode_ran_record(self.uid, self.index, &history)
    }
}
