//! Chooses a job's nodes among those offered, and divides its tasks and GPUs between them.

use super::need::{NodeCapacity, NodeOffer, ShapeDemand, or_unlimited};
use crate::cluster::NodeId;
use dc_model::GresCounts;
use std::cmp::Reverse;

/// What a job gets of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NodeShape {
    pub node: NodeId,
    pub tasks: u32,
    pub cores: u32,
    /// The memory that was requested, or is the queue's default; else 0.
    pub mem_bytes: u64,
    /// The requested devices. A whole node comes with all of its own.
    pub gres: GresCounts,
    /// The GPUs that count against limits.
    pub gpus: u64,
}

/// The cores and GPUs that a job may have in all.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShapeLimits {
    pub cores: u64,
    pub gpus: u64,
}

impl ShapeLimits {
    pub const NONE: Self = Self { cores: u64::MAX, gpus: u64::MAX };
}

#[derive(Clone, Copy)]
struct Candidate<'a> {
    /// The offer's place in the order of preference.
    rank: usize,
    offer: &'a NodeOffer,
    capacity: NodeCapacity,
}

/// Tasks and GPUs: those that a job needs in all, or those that some nodes have room for.
type Totals = [i64; 2];

impl Candidate<'_> {
    fn room(&self) -> Totals {
        [self.capacity.tasks.into(), self.capacity.gpus.into()]
    }

    fn is_required(&self) -> bool {
        self.offer.required_tasks.is_some()
    }
}

/// Chooses a shape on the offered nodes, which are in the order of preference, and so of their tiers. The job stays in
/// the lowest tiers that are enough, and takes as few nodes as it can there, unless it prefers many. Earlier
/// offers get more tasks. `None` if the offers are not enough.
pub(crate) fn choose_shape(
    demand: &ShapeDemand,
    offers: &[NodeOffer],
    limits: ShapeLimits,
) -> Option<Vec<NodeShape>> {
    let request = &demand.request;
    let nodes_min = (request.nodes_min as usize).max(request.required_nodes.len());
    let is_allowed = |offer: &NodeOffer| {
        let nodes = nodes_min as u64;
        !request.is_exclusive
            || u64::from(offer.all_cores) * nodes <= limits.cores
                && u64::from(offer.all_gpus) * nodes <= limits.gpus
    };
    let candidate = |(rank, offer)| Some(Candidate { rank, offer, capacity: demand.capacity(offer)? });
    let candidates: Vec<_> =
        offers.iter().enumerate().filter(|it| is_allowed(it.1)).filter_map(candidate).collect();
    if candidates.iter().filter(|it| it.is_required()).count() < request.required_nodes.len() {
        return None;
    }
    // Each node needs a task, and one of the GPUs in total.
    let nodes_max =
        [request.nodes_max, demand.queue_nodes_max(), request.tasks, demand.gpu_total].map(or_unlimited);
    let nodes_max = (nodes_max.into_iter().min().unwrap_or(0) as usize).min(candidates.len());
    let wanted = [request.tasks.into(), demand.gpu_total.into()];
    let mut tiers: Vec<_> = candidates.iter().map(|it| it.offer.tier).collect();
    tiers.sort_unstable();
    tiers.dedup();
    let with_at_least = |least: usize| {
        tiers.iter().find_map(|tier| {
            let within = candidates.iter().filter(|it| it.offer.tier <= *tier || it.is_required());
            let shape = divide(demand, &select_nodes(within.copied().collect(), least, nodes_max, wanted)?)?;
            let [cores, gpus] =
                shape.iter().fold([0, 0], |sum, it| [sum[0] + u64::from(it.cores), sum[1] + it.gpus]);
            (cores <= limits.cores && gpus <= limits.gpus).then_some(shape)
        })
    };
    let mut best = with_at_least(nodes_min)?;
    // Only a limit keeps a job from the most nodes.
    let mut most = if request.prefers_most_nodes { nodes_max } else { 0 };
    let mut next = most;
    while best.len() < most {
        match with_at_least(next) {
            Some(shape) => best = shape,
            None => most = next - 1,
        }
        next = best.len().midpoint(most + 1).max(best.len() + 1);
    }
    Some(best)
}

/// Selects the fewest candidates, from `least` to `most`, that have room for `wanted`. Among equally many the
/// preferred ones win.
fn select_nodes(
    mut all: Vec<Candidate<'_>>,
    least: usize,
    most: usize,
    wanted: Totals,
) -> Option<Vec<Candidate<'_>>> {
    let most = most.min(all.len());
    // The fewest nodes for the tasks, and for the GPUs, each taken alone.
    let mut count = least;
    for at in [0, 1] {
        all.sort_by_key(|it| {
            (!it.is_required(), Reverse(it.room()[at]), Reverse(it.room()[1 - at]), it.rank)
        });
        let mut sum = 0;
        let is_enough = |it: &Candidate<'_>| {
            sum += it.room()[at];
            sum >= wanted[at]
        };
        count = count.max(all.iter().position(is_enough)? + 1);
    }
    // The order is by GPUs, so only tasks can be lacking.
    let (mut chosen, mut others, mut spare) = (count..=most).find_map(|count| {
        let (mut chosen, mut others) = (all[..count].to_vec(), all[count..].to_vec());
        let mut spare = wanted.map(|it| -it);
        chosen.iter().for_each(|it| spare = [spare[0] + it.room()[0], spare[1] + it.room()[1]]);
        while spare[0] < 0 {
            let (gone, new) = best_trade_for_tasks(&chosen, &others, spare[1])?;
            spare = spare_after_swap(spare, &chosen[gone], &others[new]);
            std::mem::swap(&mut chosen[gone], &mut others[new]);
        }
        Some((chosen, others, spare))
    })?;
    others.sort_by_key(|it| it.rank);
    for node in chosen.iter_mut().rev().filter(|it| !it.is_required()) {
        let mut better = others.iter().take_while(|other| other.rank < node.rank);
        if let Some(at) =
            better.position(|other| spare_after_swap(spare, node, other).iter().all(|it| *it >= 0))
        {
            spare = spare_after_swap(spare, node, &others[at]);
            let gone = std::mem::replace(node, others.remove(at));
            others.insert(others.partition_point(|other| other.rank < gone.rank), gone);
        }
    }
    chosen.sort_by_key(|it| it.rank);
    Some(chosen)
}

fn spare_after_swap(spare: Totals, gone: &Candidate<'_>, new: &Candidate<'_>) -> Totals {
    [0, 1].map(|at| spare[at] - gone.room()[at] + new.room()[at])
}

/// The indices of the chosen and the other node whose swap gains the most tasks, and loses no more than `spare_gpus`.
fn best_trade_for_tasks(
    chosen: &[Candidate<'_>],
    others: &[Candidate<'_>],
    spare_gpus: i64,
) -> Option<(usize, usize)> {
    // Of the nodes with equally many GPUs, only the one with the fewest tasks can be the best to give up.
    let mut weakest = std::collections::BTreeMap::new();
    for (at, it) in chosen.iter().enumerate().filter(|(_, it)| !it.is_required()) {
        let known = weakest.entry(it.capacity.gpus).or_insert(at);
        *known = if it.capacity.tasks < chosen[*known].capacity.tasks { at } else { *known };
    }
    let swaps = weakest.into_values().flat_map(|gone| (0..others.len()).map(move |new| (gone, new)));
    let gains = swaps
        .map(|(gone, new)| (spare_after_swap([0, spare_gpus], &chosen[gone], &others[new]), (gone, new)));
    gains.filter(|([tasks, gpus], _)| *tasks > 0 && *gpus >= 0).max().map(|(_, swap)| swap)
}

/// Divides a job's tasks and GPUs between its nodes.
fn divide(demand: &ShapeDemand, nodes: &[Candidate<'_>]) -> Option<Vec<NodeShape>> {
    let request = &demand.request;
    let gpu_bounds: Vec<_> = nodes.iter().map(|it| (it.capacity.gpus.min(1), it.capacity.gpus)).collect();
    // GPUs in total go where tasks have room, and tasks follow them, so that each task has its part of them.
    let gpus_per_task = demand.gpu_total.div_ceil(request.tasks.max(1));
    let for_tasks = |((least, most), it): (&(u32, u32), &Candidate<'_>)| {
        (*least, it.capacity.tasks.saturating_mul(gpus_per_task).min(*most))
    };
    let gpus = spread_within(gpu_bounds.iter().zip(nodes).map(for_tasks), &gpu_bounds, demand.gpu_total);
    let bounds = |it: &Candidate<'_>| (it.offer.required_tasks.unwrap_or(0).max(1), it.capacity.tasks);
    let bounds: Vec<_> = nodes.iter().map(bounds).collect();
    let tasks = match request.tasks {
        _ if request.tasks_per_gpu > 0 && demand.gpu_total > 0 => {
            gpus.iter().map(|gpus| gpus * request.tasks_per_gpu).collect()
        }
        0 => bounds.iter().map(|it| it.1).collect(),
        tasks if demand.gpu_total > 0 => {
            let part =
                |gpus: &u32| (u64::from(tasks) * u64::from(*gpus) / u64::from(demand.gpu_total)) as u32;
            let by_gpus = bounds.iter().zip(&gpus).map(|(it, gpus)| (part(gpus).min(it.1).max(it.0), it.1));
            spread_within(by_gpus, &bounds, tasks)
        }
        tasks if request.spreads_tasks => spread_evenly(&bounds, tasks),
        tasks => fill_in_turn(&bounds, tasks),
    };
    let shape = |((node, tasks), gpus): ((&Candidate<'_>, u32), u32)| {
        let (offer, (cores, mem_bytes)) = (node.offer, demand.need(node.offer, tasks, gpus));
        let (cores, mem_bytes, counted_gpus) = match request.is_exclusive {
            true => (offer.all_cores, demand.exclusive_memory(offer, mem_bytes), offer.all_gpus.into()),
            false => (cores as u32, mem_bytes, demand.gpu_count(tasks, gpus)),
        };
        let gres = demand.gres(tasks, gpus);
        demand.fits(offer, tasks, gpus).then_some(NodeShape {
            node: offer.node,
            tasks,
            cores,
            mem_bytes,
            gres,
            gpus: counted_gpus,
        })
    };
    nodes.iter().zip(tasks).zip(gpus).map(shape).collect()
}

/// Spreads `total` within the preferred bounds if they allow it, and else within the required ones.
fn spread_within(
    preferred: impl Iterator<Item = (u32, u32)>,
    required: &[(u32, u32)],
    total: u32,
) -> Vec<u32> {
    let counts = spread_evenly(&preferred.collect::<Vec<_>>(), total);
    if counts.iter().copied().map(u64::from).sum::<u64>() == total.into() {
        counts
    } else {
        spread_evenly(required, total)
    }
}

/// Divides `total` as equally as each node's least and most allow. The first nodes get the remainder.
fn spread_evenly(bounds: &[(u32, u32)], total: u32) -> Vec<u32> {
    let at_level = |level: u32| bounds.iter().map(move |(least, most)| level.min(*most).max(*least));
    let (mut level, mut high) = (0, bounds.iter().map(|it| it.1).max().unwrap_or(0));
    while level < high {
        let middle = high - (high - level) / 2;
        if at_level(middle).map(u64::from).sum::<u64>() <= total.into() {
            level = middle
        } else {
            high = middle - 1
        }
    }
    let raised: Vec<_> = at_level(level).zip(at_level(level.saturating_add(1))).collect();
    fill_in_turn(&raised, total)
}

/// Gives each node its least, and the rest of `total` to one node after another.
fn fill_in_turn(bounds: &[(u32, u32)], total: u32) -> Vec<u32> {
    let mut left = bounds.iter().fold(total, |left, it| left.saturating_sub(it.0));
    let fill = |(least, most): &(u32, u32)| {
        let more = most.saturating_sub(*least).min(left);
        left -= more;
        least + more
    };
    bounds.iter().map(fill).collect()
}
