//! Recurring jobs: dccron's requests, and the submission of runs that are due.

use super::authority::{self, Party, Verb};
use super::clients::one_line;
use super::links::LinkId;
use super::{Daemon, Failed, clock, submission};
use crate::cron::schedule::{self, Schedule};
use crate::cron::tables::{self, Past, Previous, Verdict};
use dc_model::Tick;
use dc_model::cluster::cron::{Ask, ENTRIES_MAX, Entry, NextRun, Table};
use dc_model::cluster::{After, ToClient, When};
use dc_model::job::RunInputs;
use dcsched_core::cluster::{Event, JobId};
use std::ops::Range;
use tracing::{info, warn};

/// A run that is later than this counts as missed.
const LATE_S: u64 = 60;
/// Maximum sleep until a run is due, since the wall clock may be set meanwhile.
const LOOK_NS: u64 = 10_000_000_000;
const TURN_MAX: usize = 64;
const ROWS_MAX: usize = 1000;
/// How far a node's clock may be behind the scheduler's, in ms.
const CLOCKS_APART_MS: u64 = 1000;

/// The times that determine whether a late cron run counts as missed.
#[derive(Debug)]
pub struct CronLateness {
    started: Tick,
    /// Since when the date is known; `None` before that.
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
    fn is_missed(&self, due_s: u64, now_s: u64) -> bool {
        let [started_s, ready_s] =
            [self.started, self.ready.unwrap_or(0)].map(|at| clock::date_ms(at) / 1000);
        let due_s =
            if self.skipped_s.contains(&due_s) { self.skipped_s.end.max(started_s + 1) } else { due_s };
        due_s <= started_s || now_s.saturating_sub(due_s.max(ready_s)) > LATE_S
    }
}

fn check(table: &Table) -> Result<(), String> {
    if table.entries.len() > ENTRIES_MAX {
        return Err(format!("the table has {} entries; the limit is {ENTRIES_MAX}", table.entries.len()));
    }
    table.entries.iter().try_for_each(|entry| {
        let wrong = |why: String| format!("line {}: {why}", entry.line);
        Schedule::parse(&entry.schedule, &entry.zone).and_then(|it| it.check()).map_err(wrong)?;
        // Runs are decoded in the loop.
        let record = submission::read_at_once(&entry.record);
        let record =
            record.ok_or_else(|| wrong("the job is too large: let the command call dcbatch".to_owned()))?;
        record.map(drop).map_err(|error| wrong(error.to_string()))
    })
}

impl Daemon {
    pub(super) fn on_cron(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        ask: Ask,
    ) -> Result<(), Failed> {
        let (verb, named) = match &ask {
            Ask::Install(_) => (Verb::Submit, None),
            Ask::Show { uid } | Ask::Remove { uid } => (Verb::Change, *uid),
            Ask::Runs { .. } => (Verb::Look, None),
        };
        let owner = named.or(party.uid()).filter(|uid| authority::may(self.own_uid, party, verb, Some(*uid)));
        let Some(uid) = owner else {
            self.refuse(link, request, "only root and the scheduler's user may use another user's table");
            return Ok(());
        };
        let text = self.noted.cron.text(uid).unwrap_or_default().to_owned();
        let now_s = clock::unix_ms() / 1000;
        match ask {
            Ask::Show { .. } => {}
            Ask::Remove { .. } if text.is_empty() => {}
            Ask::Remove { .. } => self.note(tables::installed(uid, now_s, &Table::default()))?,
            Ask::Install(mut table) => {
                table.entries.iter_mut().for_each(|entry| entry.schedule = schedule::stored(&entry.schedule));
                let full = self
                    .journal
                    .is_full()
                    .then(|| "the scheduler's disk is full: try again later".to_owned());
                if let Some(why) = full.or_else(|| check(&table).err()) {
                    self.refuse(link, request, &why);
                    return Ok(());
                }
                info!(uid, entries = table.entries.len(), "a cron table is installed");
                self.note(tables::installed(uid, now_s, &table))?;
            }
            Ask::Runs { uids, count_max } => {
                for runs in self.next_runs(uids, count_max as usize).chunks(ROWS_MAX).chain([&[][..]]) {
                    self.send_client(link, &ToClient::NextRuns { request, runs: runs.to_vec() });
                }
                return Ok(());
            }
        }
        self.answer_durably(link, &ToClient::Text { request, text });
        Ok(())
    }

    fn next_runs(&self, mut uids: Vec<u32>, count_max: usize) -> Vec<NextRun> {
        uids.sort_unstable();
        let all = self.noted.cron.entries();
        let mut all: Vec<_> =
            all.filter(|(uid, ..)| uids.is_empty() || uids.binary_search(uid).is_ok()).collect();
        all.sort_by_key(|(.., progress)| progress.next_s.as_ref().ok().copied());
        let rows = all.into_iter().take(count_max).map(|(uid, entry, progress)| NextRun {
            uid: uid.into(),
            line: entry.line.into(),
            next_s: progress.next_s.as_ref().map_or(0, |at| *at),
            last_job: progress.past.job,
            name: dc_spool::job::name_of(&entry.record).unwrap_or_default(),
            schedule: schedule::shown(&entry.schedule),
            zone: entry.zone.clone(),
            note: progress.next_s.as_ref().err().unwrap_or(&progress.past.note).clone(),
        });
        rows.collect()
    }

    /// When the scheduler next submits a run or a notification.
    pub(super) fn own_jobs_due(&self) -> Option<u64> {
        let run = self
            .noted
            .cron
            .due_s()
            .filter(|_| !self.core.is_time_guessed())
            .map(|s| clock::of_day(s.saturating_mul(1_000_000_000)).min(clock::now() + LOOK_NS));
        run.into_iter().chain(self.noted.owed.due()).min().filter(|_| self.journal.takes_jobs())
    }

    /// Adjusts the crontabs after the cluster's date was set. `before_s` is the date just before.
    pub(super) fn on_date_set(&mut self, before_s: u64) -> Result<(), Failed> {
        let now_s = clock::unix_ms() / 1000;
        // Before the tables are first checked, a jump is the end of an outage, whose runs are missed.
        let is_small =
            now_s.saturating_sub(before_s) < tables::CORRECTION_S && self.cron_lateness.ready.is_some();
        self.cron_lateness.skipped_s = if is_small { before_s..now_s } else { 0..0 };
        self.noted.cron.rewind(now_s).into_iter().try_for_each(|note| self.note(note))
    }

    pub(super) fn submit_runs(&mut self) -> Result<(), Failed> {
        if self.core.is_time_guessed() {
            return Ok(());
        }
        let now_s = clock::unix_ms() / 1000;
        if self.cron_lateness.ready.is_none() {
            self.on_date_set(now_s)?;
            self.cron_lateness.ready = Some(clock::now());
        }
        for _ in 0..TURN_MAX {
            let Some(due_s) =
                self.noted.cron.due_s().filter(|due| *due <= now_s && self.journal.takes_jobs())
            else {
                break;
            };
            let Some((uid, index, mut entry, past)) = self.noted.cron.first() else { break };
            let previous = match self.core.job(past.job).filter(|view| view.status().is_none()) {
                None => Previous::Ended,
                Some(view) if view.first_launch().is_none() => Previous::Waits,
                Some(_) => Previous::Runs,
            };
            let is_missed = self.cron_lateness.is_missed(due_s, now_s);
            let submitted = match tables::verdict(&entry, is_missed, previous) {
                Verdict::Skip(why) => Err(why.to_owned()),
                Verdict::Submit => self.submit_run(uid, due_s, past.job, entry)?,
                Verdict::Follow { cancels } => {
                    entry.wants.waits.after.push(After::new(When::AfterAny, past.job));
                    let submitted = self.submit_run(uid, due_s, past.job, entry)?;
                    if cancels && submitted.is_ok() {
                        self.step(Event::Cancel { jobs: vec![past.job] })?;
                    }
                    submitted
                }
            };
            let (job, note) =
                submitted.map_or_else(|why| (past.job, one_line(&why)), |job| (job, String::new()));
            self.note(tables::ran(uid, index, &Past { until_s: now_s, job, note }))?;
        }
        Ok(())
    }

    fn submit_run(
        &mut self,
        uid: u32,
        due_s: u64,
        last_job: JobId,
        mut entry: Entry,
    ) -> Result<Result<JobId, String>, Failed> {
        if let Ok(inputs) = RunInputs::decode(&entry.wants.inputs) {
            // Files of output that an earlier run has left are emptied.
            let since_ns = clock::unix_ms().saturating_sub(CLOCKS_APART_MS) * 1_000_000;
            entry.wants.inputs = RunInputs { since_ns, ..inputs }.encode();
        }
        // The key makes the submission idempotent if the scheduler is killed before it records the run.
        let [a, b, c, d] = entry.line.to_le_bytes();
        let mut key = [[b'c', b'r', b'o', b'n', a, b, c, d], due_s.to_le_bytes()];
        let same = self.core.job_by_key(uid, std::array::from_fn(|at| key.as_flattened()[at]));
        if same.is_some_and(|job| job <= last_job) {
            // The date was set back, and this second has come again.
            key[1] = (!last_job).to_le_bytes();
        }
        Ok(self.submit_for(uid, key, entry.wants, &entry.record)?.map_err(|why| {
            warn!(uid, line = entry.line, "a recurring job is refused: {why}");
            format!("refused: {why}")
        }))
    }
}
