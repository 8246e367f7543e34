//! Recurring jobs: dccron's requests, and the submission of runs that are due.

use crate::cron::schedule::{self, CronSchedule};
use crate::cron::tables::{self, CronDecision, CronRunHistory, PreviousCronJob};
use crate::daemon::net::authorization;
use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::requests::dispatch::sanitize_line;
use crate::daemon::requests::submission;
use crate::daemon::{Daemon, DaemonError, clock};
use dc_model::Tick;
use dc_model::cluster::cron::{CRON_ENTRIES_MAX, CronEntry, CronRequest, CronTable, NextCronRun};
use dc_model::cluster::{After, ToClient, When};
use dc_model::job::RunInputs;
use dcsched_core::cluster::{ClusterEvent, JobId};
use std::ops::Range;
use std::task::Poll;
use tracing::{info, warn};

/// A cron run that is more than this many seconds late counts as missed.
const CRON_RUN_MISSED_AFTER_S: u64 = 60;
/// Maximum time to sleep while waiting for a cron run, since the wall clock may be set meanwhile.
const CRON_RECHECK_INTERVAL_NS: u64 = 10_000_000_000;
const RUNS_PER_ITERATION_MAX: usize = 64;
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

    fn is_missed(&self, due_s: u64, now_s: u64) -> bool {
        let [started_s, ready_s] =
            [self.started, self.ready.unwrap_or(0)].map(|at| clock::unix_ms_at_tick(at) / 1000);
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
            .and_then(|it| it.check_has_runs())
            .map_err(wrong)?;
        // Runs are decoded in the loop.
        let record = submission::decode_job_record_if_small(&entry.record);
        let record =
            record.ok_or_else(|| wrong("the job is too large: let the command call dcbatch".to_owned()))?;
        record.map(drop).map_err(|error| wrong(error.to_string()))
    })
}

impl Daemon {
    pub(crate) fn on_cron_request(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        ask: CronRequest,
    ) -> Result<(), DaemonError> {
        let (verb, named) = match &ask {
            CronRequest::Install(_) => (Permission::Submit, None),
            CronRequest::Show { uid } | CronRequest::Remove { uid } => (Permission::Change, *uid),
            CronRequest::NextRuns { .. } => (Permission::List, None),
        };
        let owner = named
            .or(principal.uid())
            .filter(|uid| authorization::is_authorized(self.own_uid, principal, verb, Some(*uid)));
        let Some(uid) = owner else {
            self.refuse_request(
                connection,
                request,
                "only root and the scheduler's user may use another user's table",
            );
            return Ok(());
        };
        let text = self.aux_state.cron.crontab_text(uid).unwrap_or_default().to_owned();
        let now_s = clock::unix_ms() / 1000;
        match ask {
            CronRequest::Show { .. } => {}
            CronRequest::Remove { .. } if text.is_empty() => {}
            CronRequest::Remove { .. } => {
                self.append_aux_record(tables::encode_installed_record(uid, now_s, &CronTable::default()))?
            }
            CronRequest::Install(mut table) => {
                table
                    .entries
                    .iter_mut()
                    .for_each(|entry| entry.schedule = schedule::to_stored_form(&entry.schedule));
                let full = self
                    .journal
                    .is_full()
                    .then(|| "the scheduler's disk is full: try again later".to_owned());
                if let Some(why) = full.or_else(|| validate_crontab(&table).err()) {
                    self.refuse_request(connection, request, &why);
                    return Ok(());
                }
                info!(uid, entries = table.entries.len(), "a cron table is installed");
                self.append_aux_record(tables::encode_installed_record(uid, now_s, &table))?;
            }
            CronRequest::NextRuns { uids, count_max } => {
                for runs in self
                    .next_cron_runs(uids, count_max as usize)
                    .chunks(ROWS_PER_MESSAGE_MAX)
                    .chain([&[][..]])
                {
                    self.send_to_client(connection, &ToClient::NextRuns { request, runs: runs.to_vec() });
                }
                return Ok(());
            }
        }
        self.reply_when_durable(connection, &ToClient::Text { request, text });
        Ok(())
    }

    fn next_cron_runs(&self, mut uids: Vec<u32>, count_max: usize) -> Vec<NextCronRun> {
        uids.sort_unstable();
        let all = self.aux_state.cron.entries();
        let mut all: Vec<_> =
            all.filter(|(uid, ..)| uids.is_empty() || uids.binary_search(uid).is_ok()).collect();
        all.sort_by_key(|(.., progress)| progress.next_s.as_ref().ok().copied());
        let rows = all.into_iter().take(count_max).map(|(uid, entry, progress)| NextCronRun {
            uid: uid.into(),
            line: entry.line.into(),
            next_s: progress.next_s.as_ref().map_or(0, |at| *at),
            last_job: progress.history.job,
            name: dc_spool::job::decode_name(&entry.record).unwrap_or_default(),
            schedule: schedule::to_display_form(&entry.schedule),
            zone: entry.zone.clone(),
            note: progress.next_s.as_ref().err().unwrap_or(&progress.history.note).clone(),
        });
        rows.collect()
    }

    /// Returns when the scheduler must next submit a job by itself: a cron run or a `--notify` command.
    pub(crate) fn next_internal_submission_due(&self) -> Option<u64> {
        let run = self.aux_state.cron.next_due_s().filter(|_| !self.are_cron_runs_paused()).map(|s| {
            clock::tick_from_unix_ns(s.saturating_mul(1_000_000_000))
                .min(clock::now() + CRON_RECHECK_INTERVAL_NS)
        });
        run.into_iter()
            .chain(self.aux_state.notifications.next_submission_due())
            .min()
            .filter(|_| self.journal.can_accept_jobs())
    }

    /// Adjusts the crontabs after the cluster's date was set. `before_s` is the date just before.
    pub(crate) fn adjust_crontabs_to_new_date(&mut self, before_s: u64) -> Result<(), DaemonError> {
        let now_s = clock::unix_ms() / 1000;
        // Before the tables are first checked, a jump is the end of an outage, whose runs are missed.
        let is_small = now_s.saturating_sub(before_s) < tables::CLOCK_CORRECTION_MIN_S
            && self.cron_lateness.ready.is_some();
        self.cron_lateness.skipped_s = if is_small { before_s..now_s } else { 0..0 };
        self.aux_state
            .cron
            .records_after_clock_rewind(now_s)
            .into_iter()
            .try_for_each(|note| self.append_aux_record(note))
    }

    fn are_cron_runs_paused(&self) -> bool {
        self.core.jobs().is_outage_length_estimated() || self.submit_filter.is_checking_cron_run()
    }

    pub(crate) fn submit_due_cron_runs(&mut self) -> Result<(), DaemonError> {
        if self.are_cron_runs_paused() {
            return Ok(());
        }
        let now_s = clock::unix_ms() / 1000;
        if self.cron_lateness.ready.is_none() {
            self.adjust_crontabs_to_new_date(now_s)?;
            self.cron_lateness.ready = Some(clock::now());
        }
        for _ in 0..RUNS_PER_ITERATION_MAX {
            let Some(due_s) = self
                .aux_state
                .cron
                .next_due_s()
                .filter(|due| *due <= now_s && self.journal.can_accept_jobs())
            else {
                break;
            };
            let Some((uid, index, mut entry, past)) = self.aux_state.cron.next_due_run() else { break };
            let previous = match self.core.jobs().get(past.job).filter(|view| view.status().is_none()) {
                None => PreviousCronJob::Ended,
                Some(view) if view.first_launch().is_none() => PreviousCronJob::Pending,
                Some(_) => PreviousCronJob::Running,
            };
            let is_missed = self.cron_lateness.is_missed(due_s, now_s);
            let mut decision = Ok(tables::decide_cron_run(&entry, is_missed, previous));
            if !matches!(decision, Ok(CronDecision::Skip(_))) {
                match self.poll_filtered_cron_run(uid, due_s, &entry) {
                    Poll::Pending => break,
                    Poll::Ready(Ok(sent)) => {
                        (entry.resource_request, entry.record) = (*sent.wants, sent.record)
                    }
                    Poll::Ready(Err(why)) => decision = Err(why),
                }
            }
            let submitted = match decision {
                Err(why) => Err(why),
                Ok(CronDecision::Skip(why)) => Err(why.to_owned()),
                Ok(CronDecision::Submit) => self.submit_cron_run(uid, due_s, past.job, entry)?,
                Ok(CronDecision::AfterPrevious { cancels }) => {
                    entry.resource_request.waits.after.push(After::new(When::AfterAny, past.job));
                    let submitted = self.submit_cron_run(uid, due_s, past.job, entry)?;
                    if cancels && submitted.is_ok() {
                        self.step_core(ClusterEvent::Cancel { jobs: vec![past.job] })?;
                    }
                    submitted
                }
            };
            let (job, note) =
                submitted.map_or_else(|why| (past.job, sanitize_line(&why)), |job| (job, String::new()));
            self.append_aux_record(tables::encode_ran_record(
                uid,
                index,
                &CronRunHistory { until_s: now_s, job, note },
            ))?;
        }
        Ok(())
    }

    fn submit_cron_run(
        &mut self,
        uid: u32,
        due_s: u64,
        last_job: JobId,
        mut entry: CronEntry,
    ) -> Result<Result<JobId, String>, DaemonError> {
        if let Ok(inputs) = RunInputs::decode(&entry.resource_request.inputs) {
            // Files of output that an earlier run has left are emptied.
            let since_ns = clock::unix_ms().saturating_sub(CLOCK_SKEW_MAX_MS) * 1_000_000;
            entry.resource_request.inputs = RunInputs { since_ns, ..inputs }.encode();
        }
        // The key makes the submission idempotent if the scheduler is killed before it records the run.
        let [a, b, c, d] = entry.line.to_le_bytes();
        let mut key = [[b'c', b'r', b'o', b'n', a, b, c, d], due_s.to_le_bytes()];
        let same = self.core.jobs().job_by_key(uid, std::array::from_fn(|at| key.as_flattened()[at]));
        if same.is_some_and(|job| job <= last_job) {
            // The date was set back, and this second has come again.
            key[1] = (!last_job).to_le_bytes();
        }
        Ok(self.submit_on_behalf_of(uid, key, entry.resource_request, &entry.record)?.map_err(|why| {
            warn!(uid, line = entry.line, "a recurring job is refused: {why}");
            format!("refused: {why}")
        }))
    }
}
