//! Finds cores for all ranks of a gang in its node shares.

use super::GangState;
use super::assignment::{assign_by_speed, needs_per_rank};
use super::balance::balance_placements;
use crate::core_pool::RankPlacement;
use crate::cost::longest_first_order;
use crate::job::spec::SubtaskNeed;
use crate::slots::{OrderedSubtasks, SlotAllocator};
use dc_model::{Rank, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

/// Node speeds are rounded to multiples of this many thousandths before a gang is balanced.
const SPEED_STEP_PERMILLE: u32 = 50;

const SMALLEST_RANK: SubtaskNeed = SubtaskNeed { cells: 1, cores: 1, mem_bytes: 0 };

impl GangState {
    /// Places as many ranks as fit and are allowed. Returns `None` if fewer than the minimum fit.
    pub(crate) fn try_place_ranks(&mut self, subtasks: &[SubtaskNeed]) -> Option<Vec<RankPlacement>> {
        loop {
            match self.try_place_all_ranks() {
                Ok(placements) => return Some(self.balance_by_cost(subtasks, placements)),
                Err(fitting) => match self.fewer_ranks(fitting) {
                    // Fewer ranks have more subtasks each, which may need more memory.
                    Some(ranks) => self.assign_subtasks(subtasks, ranks),
                    None => break,
                },
            }
        }
        self.assign_subtasks(subtasks, self.ranks_max);
        None
    }

    /// The number of ranks to try after only `fitting` had room; `None` if the gang cannot run with so few. The number
    /// that the node shares were made for comes first, because those ranks have other needs and may all fit.
    fn fewer_ranks(&self, fitting: u32) -> Option<u32> {
        let mut capacity: u32 = 0;
        for node_share in self.node_shares.values() {
            capacity = capacity.saturating_add(node_share.max_concurrent_ranks(SMALLEST_RANK));
        }
        let ranks = if (capacity as usize) < self.rank_needs.len() { capacity } else { fitting };
        if ranks >= self.ranks_min { Some(ranks) } else { None }
    }

    /// Places every rank: in the first node share that holds all, else across several. The error is the number of ranks
    /// that fit.
    fn try_place_all_ranks(&mut self) -> Result<Vec<RankPlacement>, u32> {
        // Ranks with the most cores first, while they still fit into one domain; then those with the most cells.
        let mut order = longest_first_order(self.rank_needs.iter().map(|need| (need.cells, need.cores)));
        order.sort_by_key(|rank| std::cmp::Reverse(self.rank_needs[rank.index()].cores));
        let work = OrderedSubtasks { order: &order, needs: &self.rank_needs };
        let mut most = 0;
        for node_share in self.node_shares.values_mut() {
            // Skip shares that are too small: a try takes time per rank, and a gang may have hundreds of shares.
            if self.may_span_nodes
                && (node_share.max_concurrent_ranks(SMALLEST_RANK) as usize) < self.rank_needs.len()
            {
                continue;
            }
            let mut placements = vec![None; self.rank_needs.len()];
            fill_node_share(node_share, work, &mut placements);
            if placements.iter().all(Option::is_some) {
                return Ok(placements.into_iter().flatten().collect());
            }
            free_placements(node_share, &placements);
            most = most.max(placements.iter().flatten().count() as u32);
        }
        if !self.may_span_nodes {
            return Err(most);
        }
        self.place_across_node_shares()
    }

    /// Places ranks across several node shares, keeping as many consecutive ranks as possible in the same share.
    fn place_across_node_shares(&mut self) -> Result<Vec<RankPlacement>, u32> {
        let mut placements = vec![None; self.rank_needs.len()];
        for node_share in self.node_shares.values_mut() {
            for rank in node_share.fixed_ranks().collect::<Vec<_>>() {
                if let Some(placement @ None) = placements.get_mut(rank as usize) {
                    *placement = node_share.try_place_rank(Rank(rank), self.rank_needs[rank as usize]);
                }
            }
        }
        for node_share in self.node_shares.values_mut() {
            // Skip a rank that is too large, as `GangShape::place_ranks` did when the shares were sized.
            for ((rank, placement), need) in (0..).map(Rank).zip(&mut placements).zip(&self.rank_needs) {
                if placement.is_none() && node_share.has_free_slot() {
                    *placement = node_share.try_place_rank(rank, *need);
                }
            }
        }
        if placements.iter().any(Option::is_none) {
            self.free_all_placements(&placements);
            return Err(placements.iter().flatten().count() as u32);
        }
        Ok(placements.into_iter().flatten().collect())
    }

    /// Balances cells over nodes and NUMA domains. Faster ranks get more subtasks if ranks have several; otherwise
    /// ranks swap placements.
    fn balance_by_cost(
        &mut self,
        subtasks: &[SubtaskNeed],
        mut placements: Vec<RankPlacement>,
    ) -> Vec<RankPlacement> {
        if !self.balances_by_cost {
            return placements;
        }
        let cores: BTreeSet<_> = placements
            .iter()
            .flat_map(|placement| placement.cores.iter().map(|core| (placement.node_share, core)))
            .collect();
        if cores.len() < placements.iter().map(|placement| placement.cores.len()).sum() {
            // Ranks share cores, whose loads were already evened out during placement.
            return placements;
        }
        let speed = |placement: &RankPlacement| {
            self.node_shares[&placement.node_share].speed_permille(placement.node_share)
        };
        // Measured speeds differ a little all the time.
        let speeds: Vec<u32> = placements
            .iter()
            .map(|placement| {
                (speed(placement).saturating_add(SPEED_STEP_PERMILLE / 2) / SPEED_STEP_PERMILLE).max(1)
            })
            .collect();
        if self.subtask_count() > placements.len() && speeds.iter().any(|speed| *speed != speeds[0]) {
            let lists = assign_by_speed(subtasks, &speeds, self.keeps_neighbours);
            let needs = needs_per_rank(&lists, subtasks);
            let fits = |(new, old): (&SubtaskNeed, &SubtaskNeed)| {
                new.cores == old.cores && new.mem_bytes <= old.mem_bytes
            };
            if needs.iter().zip(&self.rank_needs).all(fits) {
                (self.subtasks_by_rank, self.rank_needs) = (lists, needs);
            }
        }
        let ranks = (0..placements.len()).collect();
        let node = |placement: &RankPlacement| {
            (placement.node_share, placement.cores.len() as u64 * u64::from(speed(placement)))
        };
        let mut capacities: BTreeMap<u32, u64> = BTreeMap::new();
        placements
            .iter()
            .map(node)
            .for_each(|(node_share, capacity)| *capacities.entry(node_share).or_default() += capacity);
        let fixed = self.node_shares.values().flat_map(SlotAllocator::fixed_ranks).map(|rank| rank as usize);
        for ranks in
            balance_placements(&self.rank_needs, &mut placements, ranks, &fixed.collect(), |placement| {
                (placement.node_share, capacities[&placement.node_share])
            })
        {
            balance_placements(&self.rank_needs, &mut placements, ranks, &BTreeSet::new(), |placement| {
                self.node_shares[&placement.node_share].numa_of(placement)
            });
        }
        placements
    }

    pub(crate) fn free_all_placements(&mut self, placements: &[Option<RankPlacement>]) {
        for (rank, placement) in (0..).map(Rank).zip(placements) {
            if let Some((placement, node_share)) = placement
                .as_ref()
                .and_then(|placement| Some((placement, self.node_shares.get_mut(&placement.node_share)?)))
            {
                node_share.free_slot(rank, placement);
                self.has_new_free_cores = true;
            }
        }
    }
}

/// Places unplaced ranks in a node share, as far as its capacity allows.
fn fill_node_share(
    node_share: &mut SlotAllocator,
    work: OrderedSubtasks<'_>,
    placements: &mut [Option<RankPlacement>],
) {
    let mut ready = node_share.new_ready_queue();
    let class = |rank: &SubtaskId| node_share.resource_class(*rank, work.needs[rank.index()]);
    let classes: Vec<u32> = work.order.iter().map(class).collect();
    for ((position, class), rank) in (0..).zip(&classes).zip(work.order) {
        if placements[rank.index()].is_none() {
            ready.insert(position, *class);
        }
    }
    while let Some(placement) = node_share.try_assign_next(&ready, work) {
        ready.remove(placement.position, classes[placement.position as usize]);
        placements[placement.subtask.index()] = Some(placement.placement);
    }
}

fn free_placements(node_share: &mut SlotAllocator, placements: &[Option<RankPlacement>]) {
    for (rank, placement) in (0..).map(Rank).zip(placements) {
        placement.iter().for_each(|placement| node_share.free_slot(rank, placement));
    }
}
