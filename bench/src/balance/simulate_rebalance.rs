//! Runs the core's [`Rebalancer`] in virtual time.

use super::shape::{CostShape, RANKS_PER_NODE};
use dc_job::rebalance::{RankAssignment, Rebalancer, find_neighbours};
use dc_model::wire::RankWork;
use dc_model::{GridBlock, Rank, SubtaskId};

/// The time of a step if all ranks end it together.
const IDEAL_STEP_NS: f64 = 400e6;

/// An MPI job whose ranks wait for each other after each step, and poll for a checkpoint before that.
pub struct SteppingJob<'a> {
    pub shape: &'a CostShape,
    pub blocks: &'a [(GridBlock, u64)],
    /// The blocks' costs at even distances from the job's start to its end.
    pub costs: &'a [Vec<f64>],
    pub ranks: u32,
    pub ideal_ns: f64,
    pub restart_ns: f64,
}

impl SteppingJob<'_> {
    fn rank_costs(&self, ranks: &RankAssignment, done: f64) -> Vec<f64> {
        let at = done * (self.costs.len() - 1) as f64;
        let (before, after) =
            (&self.costs[at as usize], &self.costs[(at.ceil() as usize).min(self.costs.len() - 1)]);
        let cost = |id: &SubtaskId| before[id.index()] * (1.0 - at.fract()) + after[id.index()] * at.fract();
        ranks.subtasks.iter().map(|list| list.iter().map(cost).sum()).collect()
    }

    /// The wall time in ns after the first start.
    pub fn simulate(&self, rebalances: bool) -> f64 {
        let neighbours = find_neighbours(&self.blocks.iter().map(|it| Some(it.0)).collect::<Vec<_>>());
        let mut rebalancer = Rebalancer::new(self.blocks.iter().map(|it| it.1), neighbours.into());
        let nodes: Vec<u32> = (0..self.ranks).map(|rank| rank / RANKS_PER_NODE).collect();
        let ids: Vec<SubtaskId> = (0..self.blocks.len() as u32).map(SubtaskId).collect();
        let subtasks = ids.chunks(ids.len() / nodes.len()).map(<[_]>::to_vec).collect();
        let mut ranks = RankAssignment { subtasks, nodes: nodes.clone() };
        let speed: f64 = (0..self.ranks).map(|rank| 1.0 / self.shape.slowdown(rank)).sum();
        let (start_ns, steps) = (self.restart_ns / 1.5, (self.ideal_ns / IDEAL_STEP_NS) as u32);
        let (mut now, mut worked, mut is_saving) = (start_ns, vec![0.0; nodes.len()], false);
        rebalancer.on_launched(0, ranks.clone());
        for step in 0..steps {
            let done = f64::from(step) / f64::from(steps);
            let costs = self.rank_costs(&ranks, done);
            let unit_ns = IDEAL_STEP_NS * speed / costs.iter().sum::<f64>();
            let times: Vec<f64> =
                (0..).zip(&costs).map(|(rank, cost)| cost * self.shape.slowdown(rank) * unit_ns).collect();
            let report = |((rank, ns), worked): ((u32, &f64), &mut f64)| {
                *worked += ns;
                let (at_ns, worked_ns, done_ppm) = ((now + ns) as u64, *worked as u64, (done * 1e6) as u32);
                RankWork { rank: Rank(rank), at_ns, worked_ns, done_ppm, saved_step: None }
            };
            let reports: Vec<RankWork> = (0..).zip(&times).zip(&mut worked).map(report).collect();
            now += times.iter().copied().fold(0.0, f64::max);
            if std::mem::take(&mut is_saving) {
                ranks = rebalancer.assignment(&nodes).unwrap_or(ranks);
                now += self.restart_ns;
                rebalancer.on_launched((now - start_ns) as u64, ranks.clone());
            } else {
                is_saving = rebalances && rebalancer.on_work(now as u64, &reports).is_some();
            }
        }
        now - start_ns
    }
}
