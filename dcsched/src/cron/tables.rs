//! The users' crontabs as recorded in the journal, and the decision whether a due run is submitted.

use super::schedule::CronSchedule;
use dc_model::cluster::cron::{CronEntry, CronOverlap, CronTable};
use dc_model::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError, LossyText};
use dc_model::stored::StoredFormat;
use dc_model::{JobId, layouts};
use std::collections::{BTreeMap, BTreeSet};

/// Journal record types of the cron tables.
pub const CRONTAB_INSTALLED_RECORD_TYPE: u16 = 61;
pub const CRON_RAN_RECORD_TYPE: u16 = 62;

/// A clock change of at least this many seconds counts as a correction, as in cron(8): no cron run is made up or
/// skipped because of it.
pub const CLOCK_CORRECTION_MIN_S: u64 = 3 * 3600;

/// The outcome of a cron entry's runs so far.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CronRunHistory {
    /// Runs up to this Unix time have been submitted or skipped.
    pub until_s: u64,
    /// The job of the last run; 0 before the first.
    pub job: JobId,
    /// Why no job was submitted for the last run that was due.
    pub note: String,
}

layouts! { StoredFormat;
    struct CronRunHistory { until_s, job, note: LossyText }
}

/// Encodes the journal record that replaces a user's crontab. An empty table removes it.
pub fn encode_installed_record(uid: u32, now_s: u64, table: &CronTable) -> (u16, Vec<u8>) {
    let mut w = ByteWriter::new();
    w.u32(uid);
    w.u64(now_s);
    table.encode(&mut w);
    (CRONTAB_INSTALLED_RECORD_TYPE, w.bytes)
}

/// Encodes the journal record that marks a run of the entry at `index` as handled.
pub fn encode_ran_record(uid: u32, index: usize, past: &CronRunHistory) -> (u16, Vec<u8>) {
    let mut w = ByteWriter::new();
    w.u32(uid);
    w.u32(index as u32);
    StoredFormat::put(past, &mut w);
    (CRON_RAN_RECORD_TYPE, w.bytes)
}

#[derive(Debug)]
pub struct CronEntryState {
    pub history: CronRunHistory,
    /// The Unix time of the entry's next run, or why there is none: the host may have lost the time zone.
    pub next_s: Result<u64, String>,
}

impl CronEntryState {
    fn from_history(entry: &CronEntry, history: CronRunHistory) -> Self {
        Self {
            next_s: CronSchedule::parse(&entry.schedule, &entry.zone)
                .and_then(|it| it.next_run_after(history.until_s)),
            history,
        }
    }
}

#[derive(Default, Debug)]
pub struct CronTables {
    by_user: BTreeMap<u32, (CronTable, Vec<CronEntryState>)>,
    /// Time, user and index of every next run.
    upcoming_runs: BTreeSet<(u64, u32, usize)>,
}

impl CronTables {
    pub fn apply_installed_record(&mut self, payload: &[u8]) -> Result<(), DecodeError> {
        let r = &mut ByteReader::new(payload);
        let (uid, now_s, table): (u32, u64, CronTable) = StoredFormat::get(r)?;
        let (before, progress) = self.by_user.remove(&uid).unwrap_or_default();
        for (index, it) in progress.iter().enumerate() {
            if let Ok(at) = it.next_s {
                self.upcoming_runs.remove(&(at, uid, index));
            }
        }
        let mut before: Vec<_> = before.entries.into_iter().zip(progress).collect();
        let mut progress = Vec::new();
        for (index, entry) in table.entries.iter().enumerate() {
            let same = before.iter().position(|(old, _)| old.command == entry.command);
            let past = match same.map(|at| before.remove(at)) {
                Some((old, it)) if (&old.schedule, &old.zone) == (&entry.schedule, &entry.zone) => it.history,
                Some((_, it)) => CronRunHistory { until_s: now_s, ..it.history },
                None => CronRunHistory { until_s: now_s, ..CronRunHistory::default() },
            };
            let it = CronEntryState::from_history(entry, past);
            self.upcoming_runs.extend(it.next_s.iter().map(|at| (*at, uid, index)));
            progress.push(it);
        }
        if !table.text.is_empty() || !table.entries.is_empty() {
            self.by_user.insert(uid, (table, progress));
        }
        r.expect_end()
    }

    pub fn apply_ran_record(&mut self, payload: &[u8]) -> Result<(), DecodeError> {
        let r = &mut ByteReader::new(payload);
        let uid = r.u32()?;
        let index = r.u32()? as usize;
        let past = StoredFormat::get(r)?;
        let found = self
            .by_user
            .get_mut(&uid)
            .and_then(|(table, all)| table.entries.get(index).zip(all.get_mut(index)));
        let (entry, progress) = found.ok_or(DecodeError::Unknown("entry of a cron table"))?;
        if let Ok(at) = progress.next_s {
            self.upcoming_runs.remove(&(at, uid, index));
        }
        *progress = CronEntryState::from_history(entry, past);
        self.upcoming_runs.extend(progress.next_s.iter().map(|at| (*at, uid, index)));
        r.expect_end()
    }

    pub fn crontab_text(&self, uid: u32) -> Option<&str> {
        self.by_user.get(&uid).map(|(table, _)| table.text.as_str())
    }

    /// Returns the Unix time of the earliest upcoming cron run.
    pub fn next_due_s(&self) -> Option<u64> {
        self.upcoming_runs.first().map(|(at, ..)| *at)
    }

    /// Returns the uid, index, entry and history of the next run that is due.
    pub fn next_due_run(&self) -> Option<(u32, usize, CronEntry, CronRunHistory)> {
        let (_, uid, index) = *self.upcoming_runs.first()?;
        let (table, progress) = self.by_user.get(&uid)?;
        Some((uid, index, table.entries.get(index)?.clone(), progress.get(index)?.history.clone()))
    }

    pub fn entries(&self) -> impl Iterator<Item = (u32, &CronEntry, &CronEntryState)> {
        self.by_user.iter().flat_map(|(uid, (table, all))| {
            table.entries.iter().zip(all).map(|(entry, it)| (*uid, entry, it))
        })
    }

    /// Returns the journal records that skip all cron runs up to `now_s` after a restore. Those runs may have been
    /// submitted since the backup was taken.
    pub fn records_skipping_runs_until(&self, now_s: u64) -> Vec<(u16, Vec<u8>)> {
        let due = self.upcoming_runs.iter().take_while(|(at, ..)| *at <= now_s);
        let records = due.filter_map(|&(_, uid, index)| {
            let job = self.by_user.get(&uid)?.1.get(index)?.history.job;
            let note = "skipped: the scheduler was restored".to_owned();
            Some(encode_ran_record(uid, index, &CronRunHistory { until_s: now_s, job, note }))
        });
        records.collect()
    }

    /// Returns the journal records that reschedule cron entries after the clock was set back. A run at a fixed time is
    /// not repeated.
    pub fn records_after_clock_rewind(&self, now_s: u64) -> Vec<(u16, Vec<u8>)> {
        let mut records = Vec::new();
        for (uid, (table, all)) in &self.by_user {
            for (index, (entry, CronEntryState { history, .. })) in table.entries.iter().zip(all).enumerate()
            {
                let ahead_s = history.until_s.saturating_sub(now_s);
                let has_run = || {
                    let is_fixed = match CronSchedule::parse(&entry.schedule, &entry.zone) {
                        Ok(schedule) => schedule.is_fixed_time(),
                        Err(_) => false,
                    };
                    is_fixed
                        && history.job != JobId::NONE
                        && history.note.is_empty()
                        && ahead_s < CLOCK_CORRECTION_MIN_S
                };
                if ahead_s >= dcsched_core::wall_clock::CLOCK_TOLERANCE_NS / 1_000_000_000 && !has_run() {
                    records.push(encode_ran_record(
                        *uid,
                        index,
                        &CronRunHistory { until_s: now_s, ..history.clone() },
                    ));
                }
            }
        }
        records
    }

    /// Encodes the tables as the journal records that rebuild them.
    pub fn encode(&self, w: &mut ByteWriter) {
        w.u32(self.by_user.len() as u32);
        for (uid, (table, progress)) in &self.by_user {
            w.bytes(&encode_installed_record(*uid, 0, table).1);
            w.u32(progress.len() as u32);
            progress
                .iter()
                .enumerate()
                .for_each(|(index, it)| w.bytes(&encode_ran_record(*uid, index, &it.history).1));
        }
    }

    pub fn decode(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let mut tables = Self::default();
        for _ in 0..r.count(8)? {
            tables.apply_installed_record(r.bytes()?)?;
            (0..r.count(4)?).try_for_each(|_| tables.apply_ran_record(r.bytes()?))?;
        }
        Ok(tables)
    }
}

/// The state of the job of an entry's previous run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PreviousCronJob {
    Ended,
    Pending,
    Running,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CronDecision {
    Submit,
    /// The new job waits for the end of the previous one.
    AfterPrevious {
        cancels: bool,
    },
    Skip(&'static str),
}

/// Decides whether a due cron run is submitted, waits for the previous job, or is skipped. `is_missed` means that the
/// scheduler could not submit it on time.
pub fn decide_cron_run(entry: &CronEntry, is_missed: bool, previous: PreviousCronJob) -> CronDecision {
    match (previous, entry.overlap) {
        _ if is_missed && !entry.catches_up => CronDecision::Skip("skipped: its time was missed"),
        (PreviousCronJob::Ended, _) => CronDecision::Submit,
        (PreviousCronJob::Pending, _) => CronDecision::Skip("skipped: the last job was still waiting"),
        (PreviousCronJob::Running, CronOverlap::Skip) => {
            CronDecision::Skip("skipped: the last job was still running")
        }
        (PreviousCronJob::Running, overlap) => {
            CronDecision::AfterPrevious { cancels: overlap == CronOverlap::Replace }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_keeps_the_last_job_of_each_command() {
        let mut tables = CronTables::default();
        let install = |tables: &mut CronTables, now_s, lines: &[(&str, &str)]| {
            let entry = |(schedule, command): &(&str, &str)| CronEntry {
                schedule: format!("@every {schedule}"),
                command: (*command).to_owned(),
                ..CronEntry::default()
            };
            let table = CronTable { text: String::new(), entries: lines.iter().map(entry).collect() };
            tables.apply_installed_record(&encode_installed_record(5, now_s, &table).1).unwrap();
            tables.entries().map(|(.., it)| (it.history.job, it.next_s.clone().unwrap())).collect::<Vec<_>>()
        };
        install(&mut tables, 0, &[("100s", "a"), ("100s", "b")]);
        for (index, job) in [(0, 7), (1, 8)] {
            tables
                .apply_ran_record(
                    &encode_ran_record(
                        5,
                        index,
                        &CronRunHistory { until_s: 100, job: JobId(job), note: String::new() },
                    )
                    .1,
                )
                .unwrap();
        }
        let edited = install(&mut tables, 200, &[("100s", "new"), ("30s", "b"), ("100s", "a")]);
        assert_eq!(edited, [(JobId::NONE, 300), (JobId(8), 210), (JobId(7), 200)]);
        install(&mut tables, 200, &[]);
        assert_eq!((tables.next_due_s(), tables.crontab_text(5)), (None, None));
    }
}
