//! Runs the core's [`Rebalancer`] in virtual time.

use super::shape::{CostShape, RANKS_PER_NODE};
use dc_model::wire::RankWork;
use dc_model::{GridBlock, Rank, SubtaskId};
use dcsched_core::rebalance::{RankAssignment, Rebalancer, find_neighbours};

const REPORT_INTERVAL_NS: f64 = 250e6;

/// An MPI job whose ranks wait for each other after each of many short steps.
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
        let start_ns = self.restart_ns / 1.5;
        let (mut now, mut done, mut worked) = (start_ns, 0.0, vec![0.0; nodes.len()]);
        rebalancer.on_launched(0, ranks.clone());
        while done < 1.0 {
            let report = |(rank, ns): (u32, &f64)| RankWork {
                rank: Rank(rank),
                at_ns: now as u64,
                worked_ns: *ns as u64,
                done_ppm: (done * 1e6) as u32,
            };
            if rebalances
                && rebalancer
                    .on_work(now as u64, &(0..).zip(&worked).map(report).collect::<Vec<_>>())
                    .is_some()
            {
                ranks = rebalancer.assignment(&nodes).unwrap_or(ranks);
                now += self.restart_ns;
                rebalancer.on_launched((now - start_ns) as u64, ranks.clone());
                continue;
            }
            let costs = self.rank_costs(&ranks, done);
            let times: Vec<f64> =
                (0..).zip(&costs).map(|(rank, cost)| cost * self.shape.slowdown(rank)).collect();
            let longest = times.iter().copied().fold(0.0, f64::max);
            worked
                .iter_mut()
                .zip(&times)
                .for_each(|(worked, time)| *worked += REPORT_INTERVAL_NS * time / longest);
            done += REPORT_INTERVAL_NS / self.ideal_ns * costs.iter().sum::<f64>() / speed / longest;
            now += REPORT_INTERVAL_NS;
        }
        now - start_ns
    }
}
