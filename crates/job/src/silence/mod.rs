//! Decides that a job hangs, from its starters' reports of silence (docs/design/silence-states.md). dcrun and dcsched
//! each have one [`SilenceJudge`]. Nothing here is journalled: after a restart every silence is counted anew.

pub mod backtrace_tree;
mod examination;
mod parts;
mod table;

pub use examination::PartStacks;
pub use parts::{JobPart, WatchedUnit};

use dc_model::format::format_duration;
use dc_model::wire::{SilenceOrder, SilenceReport, StallOrder, WatchedRanks, WatchedState};
use dc_model::{Attempt, SubtaskId};
use examination::Examination;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use table::{SilenceAct, SilenceEvent, SilenceState, transition};

const WHOLE_JOB: &str = "the job";
/// A silence is told once it is this long, and [`UNUSUAL_FACTOR`] times the job's longest.
const UNUSUAL_MS_MIN: u64 = 600_000;
const UNUSUAL_FACTOR: u64 = 10;
/// A starter takes at most a minute for its stacks.
const ANSWER_TIMEOUT_MS: u64 = 90_000;
/// Thousands of subtasks may fall silent together, so only this many are named at a time.
const TOLD_SUBTASKS_MAX: usize = 3;

/// How often a starter looks for signs of life, for a job whose own or whose script's `--stall` is `stall_s`.
#[must_use]
pub fn look_interval_ms(stall_s: Option<u32>) -> u32 {
    match stall_s {
        None => 15_000,
        Some(..=60) => 500,
        Some(_) => 1000,
    }
}

/// An order for the starter of a part.
pub type PartOrder = (JobPart, SilenceOrder);

/// The latest report on a part.
#[derive(Clone, Copy, Debug)]
struct PartSilence {
    reported_at_ms: u64,
    silent_ms: u64,
    is_stopped: bool,
    /// Counts the silences of the part that a sign of life has ended.
    revivals: u64,
}

/// A job, and the subtask unless the job is a gang.
type UnitKey = (u64, Option<SubtaskId>);

#[derive(Debug)]
struct UnitWatch {
    unit: WatchedUnit,
    state: SilenceState,
    state_since_ms: u64,
    /// The sum of the parts' revivals. Another sum, like other parts, is a sign of life.
    revivals: u64,
    /// The lead's silence when the unit last lived. What was before that does not count.
    lead_silent_before_ms: u64,
    silent_ms: u64,
    is_told: bool,
}

impl UnitWatch {
    fn lead(&self) -> JobPart {
        self.unit.parts[0]
    }

    fn say(&self, what: &str) -> PartOrder {
        let text = format!("{} {what}", self.unit.name);
        (self.lead(), SilenceOrder::Say { text, is_detached: self.unit.is_detached })
    }
}

#[derive(Default, Debug)]
struct JobSilences {
    longest_ms: u64,
    told_count: usize,
    /// How often each script or task has been requeued for a stall.
    requeues: BTreeMap<SubtaskId, u32>,
}

#[derive(Default, Debug)]
pub struct SilenceJudge {
    parts: BTreeMap<JobPart, PartSilence>,
    watches: BTreeMap<UnitKey, UnitWatch>,
    examinations: BTreeMap<UnitKey, Examination>,
    jobs: BTreeMap<u64, JobSilences>,
}

fn units_of(job: u64) -> RangeInclusive<UnitKey> {
    (job, None)..=(job, Some(SubtaskId(u32::MAX)))
}

fn duration_text(ms: u64) -> String {
    format_duration(ms.saturating_mul(1_000_000))
}

impl SilenceJudge {
    /// Takes a starter's report on `part`. `unit` is the unit that the part leads, if any.
    pub fn on_report(
        &mut self,
        now_ms: u64,
        part: JobPart,
        report: SilenceReport,
        unit: Option<WatchedUnit>,
    ) -> Vec<PartOrder> {
        let key = (part.job, part.ranks.subtask);
        if report.state == WatchedState::Ended {
            self.parts.remove(&part);
            if self.watches.get(&key).is_some_and(|watch| watch.unit.parts == [part] || key.1.is_some()) {
                self.end_watch(key);
            }
            return Vec::new();
        }
        let revivals = match self.parts.get(&part) {
            Some(before) => before.revivals + u64::from(report.silent_ms < before.silent_ms),
            None => 0,
        };
        let is_stopped = report.state == WatchedState::Stopped;
        let silence =
            PartSilence { reported_at_ms: now_ms, silent_ms: report.silent_ms, is_stopped, revivals };
        self.parts.insert(part, silence);
        match unit {
            Some(unit) => self.judge(now_ms, unit, report.silent_ms),
            None => Vec::new(),
        }
    }

    /// Takes a starter's answer to [`SilenceOrder::TakeStacks`].
    pub fn on_stacks(&mut self, now_ms: u64, part: JobPart, stacks: &PartStacks) -> Vec<PartOrder> {
        // A step may be examined by itself and with its script.
        let mut complete = Vec::new();
        for (key, examination) in &mut self.examinations {
            if examination.add(part, stacks) {
                complete.push(*key);
            }
        }
        complete.into_iter().flat_map(|key| self.step(now_ms, key, SilenceEvent::Stacks)).collect()
    }

    pub fn on_job_ended(&mut self, job: u64) {
        let first = JobPart { job, ranks: WatchedRanks { subtask: None, attempt: Attempt(0) }, node: 0 };
        let parts = self.parts.range(first..).map(|(part, _)| *part).take_while(|part| part.job == job);
        for part in parts.collect::<Vec<_>>() {
            self.parts.remove(&part);
        }
        for key in self.watches.range(units_of(job)).map(|(key, _)| *key).collect::<Vec<_>>() {
            self.end_watch(key);
        }
        self.jobs.remove(&job);
    }

    /// Describes a job's unusual silence for lists of jobs; empty if it has none.
    #[must_use]
    pub fn describe(&self, job: u64, is_current: impl Fn(JobPart) -> bool) -> String {
        let watches = self.watches.range(units_of(job)).map(|(_, watch)| watch);
        let silent: Vec<&UnitWatch> =
            watches.filter(|watch| watch.state != SilenceState::Alive && is_current(watch.lead())).collect();
        let Some(longest) = silent.iter().max_by_key(|watch| watch.silent_ms) else { return String::new() };
        let time = duration_text(longest.silent_ms);
        match (longest.unit.name.as_str(), silent.len() - 1) {
            (WHOLE_JOB, _) => format!("silent for {time}"),
            (name, 0) => format!("{name} silent for {time}"),
            (name, others) => format!("{name} silent for {time}, and {others} more"),
        }
    }

    /// Forgets a unit whose attempt is over. A silence that was never unusual shows what is usual for the job.
    fn end_watch(&mut self, key: UnitKey) {
        self.examinations.remove(&key);
        let Some(watch) = self.watches.remove(&key) else { return };
        let job = self.jobs.entry(key.0).or_default();
        job.told_count -= usize::from(watch.is_told);
        if matches!(watch.state, SilenceState::Alive | SilenceState::Silent) {
            job.longest_ms = job.longest_ms.max(watch.silent_ms);
        }
    }

    fn judge(&mut self, now_ms: u64, unit: WatchedUnit, lead_silent_ms: u64) -> Vec<PartOrder> {
        let lead = unit.parts[0];
        let key = (lead.job, lead.ranks.subtask);
        if self.watches.get(&key).is_some_and(|watch| watch.lead().ranks != lead.ranks) {
            self.end_watch(key);
        }
        let revivals =
            unit.parts.iter().filter_map(|part| self.parts.get(part)).map(|part| part.revivals).sum();
        let common_ms = self.common_silence_ms(&unit.parts);
        let watch = self.watches.entry(key).or_insert_with(|| UnitWatch {
            unit: unit.clone(),
            state: SilenceState::Alive,
            state_since_ms: now_ms,
            revivals,
            lead_silent_before_ms: lead_silent_ms,
            silent_ms: 0,
            is_told: false,
        });
        let job = self.jobs.entry(lead.job).or_default();
        let has_lived = watch.revivals != revivals || watch.unit.parts != unit.parts;
        watch.unit = unit;
        if has_lived {
            if watch.state != SilenceState::Stalled {
                job.longest_ms = job.longest_ms.max(watch.silent_ms);
            }
            watch.revivals = revivals;
            watch.lead_silent_before_ms = lead_silent_ms;
            let orders = self.step(now_ms, key, SilenceEvent::Life);
            self.watches.entry(key).and_modify(|watch| watch.silent_ms = 0);
            return orders;
        }
        let Some(common_ms) = common_ms else { return Vec::new() };
        let silent_ms = common_ms.min(lead_silent_ms.saturating_sub(watch.lead_silent_before_ms));
        watch.silent_ms = watch.silent_ms.max(silent_ms);
        let is_stalled = watch.unit.stall_s.is_some_and(|stall_s| silent_ms >= u64::from(stall_s) * 1000);
        let awaits_answer = matches!(watch.state, SilenceState::Examined | SilenceState::Stalled);
        let event = if awaits_answer && now_ms.saturating_sub(watch.state_since_ms) >= ANSWER_TIMEOUT_MS {
            SilenceEvent::Timeout
        } else if is_stalled {
            SilenceEvent::Stall
        } else if silent_ms >= UNUSUAL_MS_MIN.max(job.longest_ms.saturating_mul(UNUSUAL_FACTOR)) {
            SilenceEvent::Unusual
        } else {
            return Vec::new();
        };
        self.step(now_ms, key, event)
    }

    /// The time for which all these parts are known to have been silent at once. It does not grow while a report is
    /// missing. `None` if a part has never been silent, or if somebody has stopped all parts of one job.
    fn common_silence_ms(&self, parts: &[JobPart]) -> Option<u64> {
        let mut from_ms = i128::MIN;
        let mut until_ms = i128::MAX;
        let mut stopped_by_job: BTreeMap<u64, bool> = BTreeMap::new();
        for part in parts {
            let silence = self.parts.get(part)?;
            let reported_at_ms = i128::from(silence.reported_at_ms);
            from_ms = from_ms.max(reported_at_ms - i128::from(silence.silent_ms));
            until_ms = until_ms.min(reported_at_ms);
            *stopped_by_job.entry(part.job).or_insert(true) &= silence.is_stopped;
        }
        if stopped_by_job.values().any(|is_stopped| *is_stopped) {
            return None;
        }
        Some(u64::try_from(until_ms - from_ms).unwrap_or(0))
    }

    fn step(&mut self, now_ms: u64, key: UnitKey, event: SilenceEvent) -> Vec<PartOrder> {
        let Some(watch) = self.watches.get_mut(&key) else { return Vec::new() };
        let (state, Some(act)) = transition(watch.state, event) else { return Vec::new() };
        watch.state = state;
        watch.state_since_ms = now_ms;
        let job = self.jobs.entry(key.0).or_default();
        let time = duration_text(watch.silent_ms);
        match act {
            SilenceAct::Say if job.told_count >= TOLD_SUBTASKS_MAX && !watch.unit.is_script => Vec::new(),
            SilenceAct::Say => {
                job.told_count += 1;
                watch.is_told = true;
                vec![watch.say(&format!(
                    "has been silent for {time}, without output, checkpoint, progress or file I/O; dcctl stacks shows \
                     where it is"
                ))]
            }
            SilenceAct::TakeBack => {
                self.examinations.remove(&key);
                if !std::mem::take(&mut watch.is_told) {
                    return Vec::new();
                }
                job.told_count -= 1;
                vec![watch.say(&format!("is active again, after a silence of {time}"))]
            }
            SilenceAct::Forget => {
                job.told_count -= usize::from(std::mem::take(&mut watch.is_told));
                Vec::new()
            }
            SilenceAct::TakeStacks => {
                job.told_count += usize::from(!watch.is_told);
                watch.is_told = true;
                self.examinations.insert(key, Examination::new(&watch.unit.parts));
                let mut orders = vec![watch.say(&format!("has been silent for {time} (--stall)"))];
                orders.extend(watch.unit.parts.iter().map(|part| (*part, SilenceOrder::TakeStacks)));
                orders
            }
            SilenceAct::Restart => match self.examinations.remove(&key) {
                Some(examination) => vec![stall_order(watch, &examination, job)],
                None => Vec::new(),
            },
        }
    }
}

/// The order that ends a unit. In a gang the rank that differs is the one that fails.
fn stall_order(watch: &UnitWatch, examination: &Examination, job: &mut JobSilences) -> PartOrder {
    let lead = watch.lead();
    let comparison = examination.compare_ranks();
    let (part, subtask) = match (lead.ranks.subtask, comparison.first_differing) {
        (Some(subtask), _) => (lead, subtask),
        (None, Some(differing)) => differing,
        (None, None) => (lead, SubtaskId(0)),
    };
    let mut requeues = false;
    if watch.unit.may_requeue {
        let count = job.requeues.entry(subtask).or_default();
        requeues = *count < dc_model::job::FailurePolicy::default().restarts;
        *count += 1;
    }
    let order = StallOrder {
        subtask,
        stall_s: watch.unit.stall_s.unwrap_or(0),
        stacks: examination.render(),
        finding: comparison.finding,
        requeues,
        is_detached: watch.unit.is_detached,
    };
    (part, SilenceOrder::Stall(Box::new(order)))
}

#[cfg(test)]
mod tests;
