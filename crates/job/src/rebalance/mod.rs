//! `--rebalance`: decides when an MPI job's subtasks are divided anew among its ranks, and how.
//! docs/design/job-states.md has the rules.
//!
//! Times are floating point. No decision has to be repeated, because the journal has each launch.

mod costs;
mod neighbours;
mod windows;

#[cfg(test)]
mod tests;

pub use costs::RankAssignment;
pub use neighbours::find_neighbours;

use costs::SubtaskCosts;
use dc_model::wire::RankWork;
use dc_model::{RebalanceReason, SubtaskId, Tick};
use std::sync::Arc;
use windows::{WorkShares, WorkWindows};

/// Before the first one is measured, a restart is taken to cost this multiple of the job's start.
const RESTART_PER_START: f64 = 1.5;
const RESTART_NS_MIN: f64 = 100e6;
/// A smaller gain, as a part of the time, is within the error of the estimates.
const GAIN_MIN: f64 = 0.03;
/// A new assignment is expected to miss its prediction by this part of the imbalance that it removes.
const ERROR_PER_GAIN: f64 = 0.25;
/// A gain is counted for at most this multiple of the job's time so far, or of a restart's time if that is more.
const HORIZON_PER_AGE: f64 = 2.0;
const HORIZON_PER_RESTART: f64 = 15.0;
/// After a restart that brought less than this part of its expected gain, the next must promise so many times as much.
const GAIN_KEPT_MIN: f64 = 0.25;
const CAUTION_PER_FAILURE: f64 = 3.0;

/// The measurements of one attempt of the gang.
#[derive(Clone, Debug)]
struct MeasuredAttempt {
    ranks: RankAssignment,
    windows: WorkWindows,
    launched_at: Tick,
    /// The lowest imbalance so far. What exceeds it has come by drift.
    least_imbalance: f64,
    /// The ranks' first measured shares of the work.
    first_shares: Option<Vec<f64>>,
}

#[derive(Clone, Debug)]
pub struct Rebalancer {
    neighbours: Arc<[(SubtaskId, SubtaskId)]>,
    costs: SubtaskCosts,
    is_fitted: bool,
    attempt: Option<MeasuredAttempt>,
    first_launch_at: Option<Tick>,
    /// When the restart that is under way was decided.
    decided_at: Option<Tick>,
    /// The time of the last restart, or else of the start, up to the ranks' first polls; and how many intervals between
    /// polls it includes, in which the ranks have worked.
    restart: Option<(f64, f64)>,
    /// How long the last assignment has lasted, if drift has ended it.
    drift_period_ns: Option<f64>,
    /// The imbalance above which the last restart has failed, until the new attempt is measured.
    imbalance_allowed: Option<f64>,
    /// The multiple of a restart's time that the next one must save.
    caution: f64,
}

impl Rebalancer {
    /// Begins with these costs of the subtasks.
    #[must_use]
    pub fn new(cells: impl Iterator<Item = u64>, neighbours: Arc<[(SubtaskId, SubtaskId)]>) -> Self {
        let costs = SubtaskCosts::new(cells.map(|cells| cells as f64).collect());
        Self {
            neighbours,
            costs,
            is_fitted: false,
            attempt: None,
            first_launch_at: None,
            decided_at: None,
            restart: None,
            drift_period_ns: None,
            imbalance_allowed: None,
            caution: 1.0,
        }
    }

    /// The subtasks of ranks on these nodes, once times were measured.
    #[must_use]
    pub fn assignment(&self, nodes: &[u32]) -> Option<RankAssignment> {
        self.is_fitted.then(|| self.costs.divide(nodes))?
    }

    /// Begins to measure an attempt.
    pub fn on_launched(&mut self, now: Tick, ranks: RankAssignment) {
        self.first_launch_at.get_or_insert(now);
        let windows = WorkWindows::new(ranks.nodes.len());
        self.attempt = Some(MeasuredAttempt {
            ranks,
            windows,
            launched_at: now,
            least_imbalance: f64::MAX,
            first_shares: None,
        });
    }

    /// Notes that the restart that was decided does not take place.
    pub fn cancel_restart(&mut self) {
        (self.decided_at, self.imbalance_allowed) = (None, None);
    }

    /// Takes reports of the current attempt. Returns a reason to restart, if that gains more time than it takes.
    pub fn on_work(&mut self, now: Tick, reports: &[RankWork]) -> Option<RebalanceReason> {
        let attempt = self.attempt.as_mut()?;
        let had_begun = attempt.windows.has_begun();
        let shares = attempt.windows.on_reports(reports, now.saturating_sub(attempt.launched_at));
        if attempt.windows.has_begun() && !had_begun {
            let by_start = RESTART_PER_START * now.saturating_sub(attempt.launched_at) as f64;
            let measured = self.decided_at.take().map(|at| now.saturating_sub(at) as f64);
            self.restart =
                measured.map(|ns| (ns, 2.0)).or(self.restart).or(Some((by_start, RESTART_PER_START)));
        }
        let reason = self.weigh_restart(now, &shares.filter(|_| self.decided_at.is_none())?)?;
        self.decided_at = Some(now);
        Some(reason)
    }

    fn weigh_restart(&mut self, now: Tick, shares: &WorkShares) -> Option<RebalanceReason> {
        let (attempt, (until_polls_ns, intervals)) = (self.attempt.as_mut()?, self.restart?);
        let restart_ns =
            (until_polls_ns - intervals * attempt.windows.poll_interval_ns() as f64).max(RESTART_NS_MIN);
        let (longest, imbalance) = longest_and_imbalance(&shares.by_rank);
        attempt.least_imbalance = attempt.least_imbalance.min(imbalance);
        if let Some(allowed) = self.imbalance_allowed.take() {
            self.caution = if imbalance > allowed {
                self.caution * CAUTION_PER_FAILURE
            } else {
                (self.caution / 2.0).max(1.0)
            };
        }
        let age_ns = |since: Tick| now.saturating_sub(since) as f64;
        let job_ns = HORIZON_PER_AGE * age_ns(self.first_launch_at?);
        let lasting_ns =
            shares.left_ns.map_or(job_ns, |left| left.min(job_ns.max(HORIZON_PER_RESTART * restart_ns)));
        let attempt_ns = age_ns(attempt.launched_at);
        let lasting_ns =
            lasting_ns.min(self.drift_period_ns.map_or(f64::MAX, |period| period.max(attempt_ns) / 2.0));
        let shares: Vec<f64> = shares.by_rank.iter().map(|share| share * imbalance / longest).collect();
        let first_shares = attempt.first_shares.get_or_insert_with(|| shares.clone());
        // An imbalance that has grown evenly would grow again, and has been half as high on average.
        let (drift, drifting_ns) = (imbalance - attempt.least_imbalance, lasting_ns.min(attempt_ns / 2.0));
        let is_worth = |expected: f64| {
            let gain = imbalance - expected;
            let saved_ns =
                ((gain - drift).max(0.0) * lasting_ns + drift.min(gain) * drifting_ns) * longest / imbalance;
            gain / imbalance > GAIN_MIN && saved_ns > restart_ns * self.caution
        };
        // The fit takes long, and no assignment is better than an even one.
        is_worth(1.0).then_some(())?;
        let mut costs = self.costs.clone();
        // The new assignment is for the middle of its time, if that is as long as the last one's.
        let ahead = |(share, first): (&f64, &f64)| share * (share / first).clamp(0.5, 2.0).sqrt();
        let coming: Vec<f64> = shares.iter().zip(&*first_shares).map(ahead).collect();
        costs.fit(&attempt.ranks, &coming, &self.neighbours);
        let divided = costs.divide(&attempt.ranks.nodes)?;
        let predicted = longest_and_imbalance(&costs.rank_times(&divided)).0 * coming.len() as f64
            / coming.iter().sum::<f64>();
        let expected = predicted + ERROR_PER_GAIN * (imbalance - predicted);
        is_worth(expected).then_some(())?;
        (self.costs, self.is_fitted) = (costs, true);
        self.imbalance_allowed = Some(imbalance - GAIN_KEPT_MIN * (imbalance - expected));
        if drift > (imbalance - expected) / 2.0 {
            self.drift_period_ns = Some(attempt_ns);
        }
        let permille = |ratio: f64| (ratio * 1000.0).round() as u32;
        Some(RebalanceReason {
            imbalance_permille: permille(imbalance),
            gain_permille: permille(1.0 - expected / imbalance),
        })
    }
}

fn longest_and_imbalance(times: &[f64]) -> (f64, f64) {
    let longest = times.iter().copied().fold(0.0, f64::max);
    (longest, longest * times.len() as f64 / times.iter().sum::<f64>())
}
