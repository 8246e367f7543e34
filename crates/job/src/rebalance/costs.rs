//! Estimates each subtask's cost and each node's speed from the work times of whole ranks, and divides the subtasks by
//! them. One time covers all subtasks of a rank; it is spread so that neighbours cost alike.

use dc_model::SubtaskId;
use std::collections::BTreeMap;

/// How often a correction is smoothed over neighbours and fitted to the times again.
const SMOOTHING_ROUNDS: usize = 25;
/// The part of the earlier estimate's detail that is kept. The rest may be outdated.
const DETAIL_KEPT: f64 = 0.9;
/// A node's speed is changed only for a step of this size at its border, as a logarithm.
const SPEED_STEP_MIN: f64 = 0.08;
/// No node is taken to be slower than this. A larger step is one of cost that happens to follow the node's border.
const SLOWDOWN_MAX: f64 = 4.0;

/// The subtasks of each rank, and its node.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RankAssignment {
    pub subtasks: Vec<Vec<SubtaskId>>,
    pub nodes: Vec<u32>,
}

#[derive(Clone, Debug)]
pub(super) struct SubtaskCosts {
    cells: Vec<f64>,
    /// The logarithm of each subtask's cost for a cell.
    log_rates: Vec<f64>,
    /// The factor on the times of each node; 1 for those that are not listed.
    slowdowns: BTreeMap<u32, f64>,
}

impl SubtaskCosts {
    pub fn new(cells: Vec<f64>) -> Self {
        Self { log_rates: vec![0.0; cells.len()], cells, slowdowns: BTreeMap::new() }
    }

    fn cost(&self, subtask: SubtaskId) -> f64 {
        self.cells[subtask.index()] * self.log_rates[subtask.index()].exp()
    }

    fn slowdown(&self, node: u32) -> f64 {
        self.slowdowns.get(&node).copied().unwrap_or(1.0)
    }

    /// The predicted time of each rank.
    pub fn rank_times(&self, ranks: &RankAssignment) -> Vec<f64> {
        let time = |(list, node): (&Vec<SubtaskId>, &u32)| {
            list.iter().map(|id| self.cost(*id)).sum::<f64>() * self.slowdown(*node)
        };
        ranks.subtasks.iter().zip(&ranks.nodes).map(time).collect()
    }

    /// The logarithm of each rank's measured time over its predicted one.
    fn log_errors(&self, ranks: &RankAssignment, times: &[f64]) -> Vec<f64> {
        times.iter().zip(self.rank_times(ranks)).map(|(time, predicted)| (time / predicted).ln()).collect()
    }

    /// Changes speeds and costs so that they give these times, which are above 0.
    pub fn fit(&mut self, ranks: &RankAssignment, times: &[f64], neighbours: &[(SubtaskId, SubtaskId)]) {
        self.fit_speeds(ranks, times, neighbours);
        let kept: Vec<f64> = self.log_rates.iter().map(|rate| DETAIL_KEPT * rate).collect();
        for round in 0..=SMOOTHING_ROUNDS {
            if round > 0 {
                // Not logarithms: beside nearly free subtasks those would make costly ones seem cheap.
                let ratios: Vec<f64> =
                    self.log_rates.iter().zip(&kept).map(|(rate, kept)| (rate - kept).exp()).collect();
                let mut sums: Vec<(f64, f64)> = ratios.iter().map(|ratio| (*ratio, 1.0)).collect();
                for (a, b) in
                    neighbours.iter().flat_map(|(a, b)| [(a.index(), b.index()), (b.index(), a.index())])
                {
                    sums[a] = (sums[a].0 + ratios[b], sums[a].1 + 1.0);
                }
                self.log_rates =
                    sums.iter().zip(&kept).map(|((sum, count), kept)| kept + (sum / count).ln()).collect();
            }
            for (list, error) in ranks.subtasks.iter().zip(self.log_errors(ranks, times)) {
                list.iter().for_each(|id| self.log_rates[id.index()] += error);
            }
        }
    }

    /// Blames the node where errors step up all along its border, and are alike inside of it. Costly cells do not follow
    /// a node's border.
    fn fit_speeds(&mut self, ranks: &RankAssignment, times: &[f64], neighbours: &[(SubtaskId, SubtaskId)]) {
        let errors = self.log_errors(ranks, times);
        let mut owners = vec![None; self.cells.len()];
        for (rank, list) in ranks.subtasks.iter().enumerate() {
            list.iter().for_each(|id| owners[id.index()] = Some(rank));
        }
        let mut steps: BTreeMap<u32, [Vec<f64>; 2]> = BTreeMap::new();
        let pairs = neighbours.iter().filter_map(|(a, b)| owners[a.index()].zip(owners[b.index()]));
        for (own, other) in pairs.filter(|(a, b)| a != b).flat_map(|(a, b)| [(a, b), (b, a)]) {
            let is_inside = ranks.nodes[own] == ranks.nodes[other];
            let step = errors[own] - errors[other];
            steps.entry(ranks.nodes[own]).or_default()[usize::from(is_inside)].push(if is_inside {
                step.abs()
            } else {
                step
            });
        }
        for (node, [mut border, mut inside]) in steps {
            let [low, middle] = [0.25, 0.5].map(|part| quantile(&mut border, part));
            let slowdown = self.slowdown(node) * middle.exp();
            if low > SPEED_STEP_MIN.max(2.0 * quantile(&mut inside, 0.5)) && slowdown <= SLOWDOWN_MAX {
                self.slowdowns.insert(node, slowdown);
            }
        }
        // A node that has become faster again seems to make its neighbours slow.
        for (node, slowdown) in &mut self.slowdowns {
            let mut own: Vec<f64> =
                errors.iter().zip(&ranks.nodes).filter(|it| it.1 == node).map(|it| *it.0).collect();
            let lead = quantile(&mut errors.clone(), 0.5) - quantile(&mut own, 0.75);
            if !own.is_empty() && lead > SPEED_STEP_MIN {
                *slowdown = (*slowdown / lead.exp()).max(1.0);
            }
        }
    }

    /// Gives ranks on these nodes consecutive subtasks, at least one each, so that the longest time is least. `None` if
    /// there are too few subtasks.
    pub fn divide(&self, nodes: &[u32]) -> Option<RankAssignment> {
        let live: Vec<SubtaskId> =
            (0..self.cells.len() as u32).map(SubtaskId).filter(|id| self.cells[id.index()] > 0.0).collect();
        if live.len() < nodes.len() {
            return None;
        }
        let mut sums = vec![0.0];
        live.iter().for_each(|id| sums.push(sums[sums.len() - 1] + self.cost(*id)));
        // Where each rank's subtasks end, if none takes longer than `limit` unless a single subtask does.
        let ends = |limit: f64| {
            let mut end = 0;
            let next = |(later, node): (usize, &u32)| {
                let fitting = sums.partition_point(|sum| *sum <= sums[end] + limit / self.slowdown(*node));
                end = fitting.saturating_sub(1).clamp(end + 1, live.len() - later);
                end
            };
            (0..nodes.len()).rev().zip(nodes).map(next).collect::<Vec<usize>>()
        };
        let slowest = nodes.iter().map(|node| self.slowdown(*node)).fold(1.0, f64::max);
        let (mut low, mut high) = (0.0, 2.0 * sums[live.len()] * slowest);
        for _ in 0..40 {
            let middle = (low + high) / 2.0;
            *if ends(middle).last() == Some(&live.len()) { &mut high } else { &mut low } = middle;
        }
        let ends = ends(high);
        let subtasks =
            [0].iter().chain(&ends).zip(&ends).map(|(start, end)| live[*start..*end].to_vec()).collect();
        (ends.last() == Some(&live.len())).then(|| RankAssignment { subtasks, nodes: nodes.to_vec() })
    }
}

fn quantile(values: &mut [f64], part: f64) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values.get((values.len() as f64 * part) as usize).copied().unwrap_or(0.0)
}
