//! A job's timeline: its attempts as bars, in one row per core.
//!
//! Records carry a time only when an attempt ends. The job's clock is estimated from those times, and a running attempt
//! starts when it was first seen. All times are in ms.

use super::timeline_rows::{Row, TimelineRows};
use dc_model::{Attempt, CpuSet, Rank, SubtaskId};
use serde::Serialize;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use utoipa::ToSchema;

pub const TIMELINE_WIDTH_MAX: u32 = 20_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimelineBarKind {
    RunningTimelineBar,
    Done,
    Failed,
    Abandoned,
}

const BAR_KIND_NAMES: [&str; 4] = ["running", "done", "failed", "given-up"];

#[derive(Clone, Copy, Debug)]
struct TimelineBar {
    row: u32,
    subtask: SubtaskId,
    attempt: Attempt,
    kind: TimelineBarKind,
    start: f64,
    end: f64,
    lost: f64,
}

#[derive(Debug)]
struct RunningTimelineBar {
    attempt: Attempt,
    rows: Vec<u32>,
    /// The earliest time at which the attempt can have started: the last end of any attempt before its launch, on the
    /// job's time axis.
    earliest_start: f64,
    /// The estimated launch time by the watcher's clock: the last moment at which the attempt had not been seen.
    seen_at: Option<f64>,
    /// The attempt's end on the job's time axis, its run time, and the part of that time saved by a checkpoint.
    measured: Option<[f64; 3]>,
}

#[derive(Debug, Default)]
pub struct TimelineBuilder {
    rows: TimelineRows,
    ended: Vec<TimelineBar>,
    running: BTreeMap<SubtaskId, RunningTimelineBar>,
    /// For each subtask, the range of `ended` that holds the bars of its committed attempt.
    committed_bars: HashMap<SubtaskId, Range<usize>>,
    /// For a gang only: the start of the last bar placed, by row and attempt. The subtasks of a gang's rank end
    /// together, so their bars are stacked backwards.
    gang_bar_starts: Option<HashMap<(u32, Attempt), f64>>,
    resume_times: Vec<f64>,
    /// The offset from the times in journal records to the job's time axis. `skew` is the offset from the watcher's
    /// clock to that axis.
    base: f64,
    skew: f64,
    is_calibrated: bool,
    /// True if the clock behind the journal records may have restarted, so `base` must be estimated again.
    needs_rebase: bool,
    last_end: f64,
    first_start: Option<f64>,
    /// The watcher's clock at the end of the previous batch of records.
    last_batch: Option<f64>,
    pub is_partial: bool,
}

/// The requested time range and pixel width of a timeline.
#[derive(Clone, Copy, Debug)]
pub struct TimelineWindow {
    pub from_ms: Option<f64>,
    pub to_ms: Option<f64>,
    pub width: u32,
}

#[derive(Serialize, ToSchema)]
pub struct Timeline {
    from_ms: f64,
    to_ms: f64,
    end_ms: f64,
    /// Attempts from before the watching began are missing.
    partial: bool,
    /// When each resume began.
    runs_ms: Vec<f64>,
    rows: Vec<Row>,
    bars: Columns,
    kinds: Vec<&'static str>,
}

/// One entry for each bar. Neighbours of one kind that are narrower than a pixel are merged.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = TimelineBars)]
struct Columns {
    row: Vec<u32>,
    start_ms: Vec<f64>,
    end_ms: Vec<f64>,
    /// An index into `kinds`.
    kind: Vec<u8>,
    /// -1 in a merged bar.
    subtask: Vec<i64>,
    attempt: Vec<u32>,
    count: Vec<u32>,
    /// The time at the bar's end whose work is lost.
    lost_ms: Vec<f64>,
}

pub fn round_to_microseconds(ms: f64) -> f64 {
    (ms * 1000.0).round() / 1000.0
}

impl TimelineBuilder {
    pub fn new(is_gang: bool) -> Self {
        let gang_bar_starts = if is_gang { Some(HashMap::new()) } else { None };
        Self { gang_bar_starts, ..Self::default() }
    }

    pub fn on_epoch(&mut self) {
        std::mem::take(&mut self.running).values().for_each(|running| self.rows.release(&running.rows));
        self.resume_times.extend(self.first_start.map(|_| self.last_end));
        (self.base, self.is_calibrated) = (self.last_end, false);
    }

    /// Calibrates the timeline's clock: the job's current run has lasted `age` ms at the watcher's time `now`.
    pub fn set_run_age(&mut self, age: f64, now: f64) {
        (self.skew, self.is_calibrated) = ((self.base + age).max(self.last_end) - now, true);
    }

    pub fn on_reconnected(&mut self) {
        self.needs_rebase = self.is_calibrated;
    }

    pub fn on_batch_end(&mut self, now: f64) {
        self.last_batch = Some(now);
    }

    /// Whether the timeline has caught up: all journal records from before the watching started have been read.
    pub fn is_live(&self) -> bool {
        self.last_batch.is_some()
    }

    /// Notes that the job's run ended at an unknown time, so that unmeasured attempts end with the last measured one.
    pub fn on_clock_stopped(&mut self) {
        self.last_batch = None;
    }

    /// Starts the timeline bar of a launched attempt. `seen_at` is the watcher's time of the launch, if records arrive
    /// as they are made.
    pub fn on_launched(
        &mut self,
        launch: (SubtaskId, Attempt, Rank, u32),
        cpus: &CpuSet,
        cores: u32,
        seen_at: Option<f64>,
    ) {
        let (subtask, attempt, rank, node) = launch;
        self.discard_running(subtask);
        let rows = self.rows.take(node, rank, cpus, cores);
        let seen_at = seen_at.or(self.last_batch);
        self.running.insert(
            subtask,
            RunningTimelineBar { attempt, rows, earliest_start: self.last_end, seen_at, measured: None },
        );
    }

    /// Corrects the start of an attempt that was launched before the watching started.
    pub fn set_attempt_run_time(&mut self, subtask: SubtaskId, ran: f64, now: f64) {
        let Some(running) = self.running.get_mut(&subtask) else { return };
        running.seen_at = Some(now - ran);
        if self.is_calibrated {
            self.skew = self.skew.max(running.earliest_start + ran - now);
        } else {
            running.earliest_start = f64::NEG_INFINITY;
        }
    }

    pub fn on_measured(&mut self, subtask: SubtaskId, [ended, ran, saved]: [f64; 3], now: f64) {
        if std::mem::take(&mut self.needs_rebase) {
            self.base = now + self.skew - ended;
        }
        self.set_times(subtask, [self.base + ended, ran, saved], now);
    }

    /// Notes that an attempt has run for its time limit. A scheduler records no times of such an attempt.
    pub fn on_timed_out(&mut self, subtask: SubtaskId, limit: f64, now: f64) {
        let Some(running) = self.running.get(&subtask).filter(|it| it.measured.is_none()) else { return };
        let end = self.last_end.max(self.estimated_start(running) + limit);
        self.set_times(subtask, [end, limit, 0.0], now);
    }

    fn set_times(&mut self, subtask: SubtaskId, [end, ran, saved]: [f64; 3], now: f64) {
        // A record arrives after its time, so the job's clock is at least that far.
        if !std::mem::replace(&mut self.is_calibrated, true) || end > now + self.skew {
            self.skew = end - now;
        }
        self.last_end = self.last_end.max(end);
        if let Some(running) = self.running.get_mut(&subtask) {
            running.measured = Some([end, ran, saved]);
        }
    }

    /// Ends an attempt's bar. Returns its run time, if that was measured.
    pub fn on_ended(&mut self, subtask: SubtaskId, kind: TimelineBarKind) -> Option<f64> {
        let running = self.running.remove(&subtask)?;
        self.rows.release(&running.rows);
        let attempt = running.attempt;
        let unmeasured = || {
            let start = self.estimated_start(&running);
            let latest = match self.last_batch {
                Some(batch_time) => batch_time + self.skew,
                None => self.last_end,
            };
            let end = latest.max(start);
            [end, end - start, 0.0]
        };
        let [mut end, ran, saved] = running.measured.unwrap_or_else(unmeasured);
        if let Some((stacked, row)) =
            self.gang_bar_starts.as_mut().zip(running.rows.first()).filter(|_| running.measured.is_some())
        {
            let top = stacked.entry((*row, attempt)).or_insert(end);
            (end, *top) = (*top, *top - ran);
        }
        let start = end - ran;
        let lost = if kind == TimelineBarKind::Done { 0.0 } else { (ran - saved).max(0.0) };
        let first = self.ended.len();
        self.ended.extend(running.rows.iter().map(|&row| TimelineBar {
            row,
            subtask,
            attempt,
            kind,
            start,
            end,
            lost,
        }));
        if kind == TimelineBarKind::Done {
            self.committed_bars.insert(subtask, first..self.ended.len());
        }
        self.first_start = match self.first_start {
            Some(first_start) => Some(first_start.min(start)),
            None => Some(start),
        };
        self.last_end = self.last_end.max(end);
        running.measured.map(|_| ran)
    }

    pub fn on_result_lost(&mut self, subtask: SubtaskId) {
        for bar in &mut self.ended[self.committed_bars.remove(&subtask).unwrap_or_default()] {
            (bar.kind, bar.lost) = (TimelineBarKind::Abandoned, bar.end - bar.start);
        }
    }

    pub fn running_attempts(&self) -> Vec<(SubtaskId, Attempt)> {
        self.running.iter().map(|(subtask, running)| (*subtask, running.attempt)).collect()
    }

    pub fn discard_running(&mut self, subtask: SubtaskId) {
        self.running.remove(&subtask).iter().for_each(|running| self.rows.release(&running.rows));
    }

    fn estimated_start(&self, running: &RunningTimelineBar) -> f64 {
        match running.seen_at {
            Some(seen_at) => running.earliest_start.max(seen_at + self.skew),
            None => running.earliest_start,
        }
    }

    pub fn run_time_so_far(&self, subtask: SubtaskId, now: f64) -> Option<f64> {
        Some((now + self.skew - self.estimated_start(self.running.get(&subtask)?)).max(0.0))
    }

    /// Returns when the first attempt started, and the time from there to the last attempt's end, or to `now` while
    /// attempts run.
    pub fn start_and_duration(&self, now: f64) -> (f64, f64) {
        let starts = self.running.values().map(|running| self.estimated_start(running));
        let origin = starts.chain(self.first_start).reduce(f64::min).unwrap_or(self.last_end);
        let end = if self.running.is_empty() { self.last_end } else { self.last_end.max(now + self.skew) };
        (origin, (end - origin).max(0.0))
    }

    pub fn render(&self, window: TimelineWindow, now: f64, node_name: impl Fn(u32) -> String) -> Timeline {
        let (origin, all) = self.start_and_duration(now);
        let from = window.from_ms.unwrap_or(0.0);
        let to = window.to_ms.unwrap_or(all);
        let pixel = (to - from) / f64::from(window.width.max(1));
        let (rows, order) = self.rows.in_display_order(node_name);
        let running = self.running.iter().flat_map(|(&subtask, running)| {
            let attempt = running.attempt;
            let start = self.estimated_start(running).max(origin);
            let end = (origin + all).max(start);
            running.rows.iter().map(move |&row| TimelineBar {
                row,
                subtask,
                attempt,
                kind: TimelineBarKind::RunningTimelineBar,
                start,
                end,
                lost: 0.0,
            })
        });
        let mut out = Columns::default();
        // For each row, its last bar, if the next narrow bar may be merged into it.
        let mut open: Vec<Option<usize>> = vec![None; order.len()];
        for bar in self.ended.iter().copied().chain(running) {
            let start = round_to_microseconds(bar.start - origin);
            let end = round_to_microseconds(bar.end - origin);
            if end < from || start > to {
                continue;
            }
            let is_narrow = end - start < pixel && bar.kind != TimelineBarKind::RunningTimelineBar;
            let is_next = |index: &usize| {
                let is_alike = (out.kind[*index], out.attempt[*index]) == (bar.kind as u8, bar.attempt.0);
                is_narrow
                    && is_alike
                    && start - out.end_ms[*index] < pixel
                    && out.start_ms[*index] - end < pixel
            };
            if let Some(index) = open[bar.row as usize].filter(is_next) {
                (out.start_ms[index], out.end_ms[index]) =
                    (out.start_ms[index].min(start), out.end_ms[index].max(end));
                (out.subtask[index], out.count[index]) = (-1, out.count[index] + 1);
                out.lost_ms[index] = round_to_microseconds(out.lost_ms[index] + bar.lost);
                continue;
            }
            open[bar.row as usize] = if is_narrow { Some(out.row.len()) } else { None };
            out.row.push(order[bar.row as usize]);
            out.start_ms.push(start);
            out.end_ms.push(end);
            out.kind.push(bar.kind as u8);
            out.subtask.push(bar.subtask.0.into());
            out.attempt.push(bar.attempt.0);
            out.count.push(1);
            out.lost_ms.push(round_to_microseconds(bar.lost));
        }
        Timeline {
            from_ms: from,
            to_ms: round_to_microseconds(to),
            end_ms: round_to_microseconds(all),
            partial: self.is_partial,
            runs_ms: self.resume_times.iter().map(|index| round_to_microseconds(index - origin)).collect(),
            rows,
            bars: out,
            kinds: BAR_KIND_NAMES.into(),
        }
    }
}

#[cfg(test)]
#[path = "timeline_tests.rs"]
mod tests;
