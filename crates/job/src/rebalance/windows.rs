//! Turns the ranks' reports of their time outside MPI into the share of a window of time that each has worked.
//!
//! The length of the program's steps is unknown. A window counts if it agrees with the one before; else windows grow.

use dc_model::wire::RankWork;

const WINDOW_NS_MIN: u64 = 400_000_000;
/// A window lasts at least the age of the attempt divided by this.
const AGE_PER_WINDOW_MAX: u64 = 16;
/// Two windows agree if the ranks' shares differ by at most this part of the highest, as a root mean square.
const DISAGREEMENT_MAX: f64 = 0.04;
/// A smaller share of work counts as this one.
const WORK_SHARE_MIN: f64 = 0.002;

/// The measurements of two windows that agree.
#[derive(Clone, Debug)]
pub(super) struct WorkShares {
    pub by_rank: Vec<f64>,
    /// The time that the job still takes at this pace, if its ranks report progress.
    pub left_ns: Option<f64>,
}

#[derive(Clone, Debug)]
pub(super) struct WorkWindows {
    latest: Vec<Option<RankWork>>,
    /// The reports at the start of the last window and of the current one.
    starts: Vec<Vec<RankWork>>,
    length_ns: u64,
    /// The shortest time between two different measurements of a rank.
    shortest_gap_ns: u64,
}

impl WorkWindows {
    pub fn new(ranks: usize) -> Self {
        Self {
            latest: vec![None; ranks],
            starts: Vec::new(),
            length_ns: WINDOW_NS_MIN,
            shortest_gap_ns: u64::MAX,
        }
    }

    /// How long the ranks work between two polls for a checkpoint, as far as that is longer than between two reports.
    pub fn poll_interval_ns(&self) -> u64 {
        self.shortest_gap_ns.saturating_sub(WINDOW_NS_MIN)
    }

    /// Whether all ranks have reported.
    pub fn has_begun(&self) -> bool {
        !self.starts.is_empty()
    }

    pub fn on_reports(&mut self, reports: &[RankWork], age_ns: u64) -> Option<WorkShares> {
        for report in reports {
            let before =
                self.latest.get_mut(report.rank.0 as usize).and_then(|latest| latest.replace(*report));
            let gap_ns = before.map(|it| report.at_ns.saturating_sub(it.at_ns)).filter(|ns| *ns > 0);
            self.shortest_gap_ns = self.shortest_gap_ns.min(gap_ns.unwrap_or(u64::MAX));
        }
        let is_ready = |(rank, latest): (usize, &Option<RankWork>)| {
            let due_ns =
                self.starts.last().map_or(0, |start| start[rank].at_ns.saturating_add(self.length_ns));
            latest.filter(|it| it.at_ns >= due_ns)
        };
        let end: Vec<RankWork> = self.latest.iter().enumerate().map(is_ready).collect::<Option<_>>()?;
        self.starts.push(end);
        let [start, middle, end] = &self.starts[..] else { return None };
        let (earlier, later) = (shares(start, middle), shares(middle, end));
        let squares: f64 = earlier.iter().zip(&later).map(|(a, b)| (a - b).powi(2)).sum();
        let agree = (squares / later.len() as f64).sqrt()
            <= DISAGREEMENT_MAX * later.iter().copied().fold(0.0, f64::max)
            // A rank that has waited throughout shows that the window is shorter than a step.
            && earlier.iter().chain(&later).all(|share| *share > 0.0);
        let by_rank = || shares(start, end).iter().map(|share| share.max(WORK_SHARE_MIN)).collect();
        let found = agree.then(|| WorkShares { by_rank: by_rank(), left_ns: time_left_ns(start, end) });
        self.length_ns = if agree {
            self.length_ns - self.length_ns / 8
        } else {
            self.length_ns.saturating_add(self.length_ns / 2)
        }
        .max(WINDOW_NS_MIN)
        .max(age_ns / AGE_PER_WINDOW_MAX);
        self.starts.remove(0);
        found
    }
}

fn shares(start: &[RankWork], end: &[RankWork]) -> Vec<f64> {
    let share = |(a, b): (&RankWork, &RankWork)| {
        b.worked_ns.saturating_sub(a.worked_ns) as f64 / b.at_ns.saturating_sub(a.at_ns).max(1) as f64
    };
    start.iter().zip(end).map(share).collect()
}

fn time_left_ns(start: &[RankWork], end: &[RankWork]) -> Option<f64> {
    let done =
        |all: &[RankWork]| all.iter().map(|it| f64::from(it.done_ppm)).sum::<f64>() / all.len() as f64 / 1e6;
    let (gained, took_ns) =
        (done(end) - done(start), end.first()?.at_ns.saturating_sub(start.first()?.at_ns));
    (gained > 0.0).then(|| (1.0 - done(end)).max(0.0) / gained * took_ns as f64)
}
