//! Chooses a job's nodes among those offered, and divides its tasks and GPUs between them.

use super::limits::ShapeLimits;
use super::need::{NodeCapacity, NodeOffer, ShapeDemand};
use crate::amounts::or_unlimited;
use crate::nearness::rule::NearnessRule;
use crate::nearness::search::{NodeNeed, NodeRoom};
use dc_model::{GresCounts, NodeId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// [`Totals`] is an array, and these constants name its elements.
const TASKS: usize = 0;
const GPUS: usize = 1;

/// What a job gets of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeShape {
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

/// Why the preferred choice has found no shape.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShapeObstacle {
    Room,
    /// A limit has ruled out some nodes or shapes, so that others may do.
    Limit,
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
/// offers get more tasks, and the shape has their order. `None` if the offers are not enough.
///
/// If that shape exceeds a limit, the job takes any nodes that the limits allow.
pub fn choose_shape(
    demand: &ShapeDemand,
    offers: &[NodeOffer],
    limits: &ShapeLimits<'_>,
) -> Option<Vec<NodeShape>> {
    match choose_preferred(demand, offers, limits) {
        Ok(shape) => Some(shape),
        Err(ShapeObstacle::Limit) if limits.depend_on_nodes(demand) => limits.search(demand, offers),
        Err(_) => None,
    }
}

pub(crate) fn choose_preferred<'a>(
    demand: &ShapeDemand,
    offers: impl IntoIterator<Item = &'a NodeOffer>,
    limits: &ShapeLimits<'_>,
) -> Result<Vec<NodeShape>, ShapeObstacle> {
    let request = &demand.request;
    let allowed = limits.allowed();
    let nodes_min = (request.nodes_min as usize).max(request.required_nodes.len());
    let exceeds_equal_part = |offer: &NodeOffer| {
        let nodes = nodes_min as u64;
        u64::from(offer.all_cores) * nodes > allowed.cores || u64::from(offer.all_gpus) * nodes > allowed.gpus
    };
    let mut obstacle = ShapeObstacle::Room;
    let mut candidates = Vec::new();
    for (rank, offer) in offers.into_iter().enumerate() {
        if request.is_exclusive && exceeds_equal_part(offer) {
            obstacle = ShapeObstacle::Limit;
        } else if let Some(capacity) = demand.capacity(offer) {
            candidates.push(Candidate { rank, offer, capacity });
        }
    }
    if candidates.iter().filter(|candidate| candidate.is_required()).count() < request.required_nodes.len() {
        return Err(obstacle);
    }
    // Each node needs a task, and one of the GPUs in total.
    let nodes_max =
        [request.nodes_max, demand.queue_nodes_max(), request.tasks, demand.gpu_total].map(or_unlimited);
    let nodes_max = (nodes_max.into_iter().min().unwrap_or(0) as usize).min(candidates.len());
    let nodes_max = (nodes_max as u64).min(allowed.nodes) as usize;
    let wanted = [request.tasks.into(), demand.gpu_total.into()];
    let mut tiers: Vec<_> = candidates.iter().map(|candidate| candidate.offer.tier).collect();
    tiers.sort_unstable();
    tiers.dedup();
    let with_at_least = |least: usize| {
        let mut obstacle = obstacle;
        for tier in &tiers {
            let within = candidates
                .iter()
                .filter(|candidate| candidate.offer.tier <= *tier || candidate.is_required());
            let within = within.copied().collect();
            let selected = match &demand.nearness {
                Some(rule) => select_near_nodes(rule, within, least, nodes_max, wanted),
                None => select_nodes(within, least, nodes_max, wanted),
            };
            if let Some(nodes) = selected
                && let Some(shape) = divide(demand, &nodes)
            {
                if limits.allows(demand, &shape) {
                    return Ok(shape);
                }
                obstacle = ShapeObstacle::Limit;
            }
        }
        Err(obstacle)
    };
    let mut best = with_at_least(nodes_min)?;
    // Only a limit keeps a job from the most nodes.
    let mut most = if request.prefers_most_nodes { nodes_max } else { 0 };
    let mut next = most;
    while best.len() < most {
        match with_at_least(next) {
            Ok(shape) => best = shape,
            Err(_) => most = next - 1,
        }
        next = best.len().midpoint(most + 1).max(best.len() + 1);
    }
    Ok(best)
}

/// Like [`select_nodes`], within a job's `--contiguous` and `--switches`.
fn select_near_nodes<'a>(
    rule: &NearnessRule,
    mut all: Vec<Candidate<'a>>,
    least: usize,
    most: usize,
    wanted: Totals,
) -> Option<Vec<Candidate<'a>>> {
    let room_of = |candidate: &Candidate<'_>| NodeRoom {
        node: candidate.offer.node,
        amounts: candidate.room().map(i64::unsigned_abs),
        is_required: candidate.is_required(),
    };
    let rooms: Vec<_> = all.iter().map(room_of).collect();
    let need = NodeNeed { nodes_min: least, nodes_max: most, amounts: wanted.map(i64::unsigned_abs) };
    let (nodes, least) = rule.narrow(&rooms, &need)?;
    all.retain(|candidate| nodes.contains(&candidate.offer.node));
    select_nodes(all, least, most, wanted)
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
    for (first, second) in [(TASKS, GPUS), (GPUS, TASKS)] {
        all.sort_by_key(|node| {
            (!node.is_required(), Reverse(node.room()[first]), Reverse(node.room()[second]), node.rank)
        });
        let mut sum = 0;
        let is_enough = |node: &Candidate<'_>| {
            sum += node.room()[first];
            sum >= wanted[first]
        };
        count = count.max(all.iter().position(is_enough)? + 1);
    }
    let Selection { mut chosen, mut others, mut spare } =
        (count..=most).find_map(|count| select_exactly(&all, count, wanted))?;
    others.sort_by_key(|candidate| candidate.rank);
    for node in chosen.iter_mut().rev().filter(|candidate| !candidate.is_required()) {
        let mut better = others.iter().take_while(|other| other.rank < node.rank);
        if let Some(at) =
            better.position(|other| spare_after_swap(spare, node, other).iter().all(|left| *left >= 0))
        {
            spare = spare_after_swap(spare, node, &others[at]);
            let gone = std::mem::replace(node, others.remove(at));
            others.insert(others.partition_point(|other| other.rank < gone.rank), gone);
        }
    }
    chosen.sort_by_key(|candidate| candidate.rank);
    Some(chosen)
}

struct Selection<'a> {
    chosen: Vec<Candidate<'a>>,
    others: Vec<Candidate<'a>>,
    /// The room of the chosen nodes beyond what the job needs.
    spare: Totals,
}

/// Selects the first `count` candidates, and swaps some for others until the tasks fit. The candidates are ordered by
/// GPUs, so only tasks can be lacking.
fn select_exactly<'a>(all: &[Candidate<'a>], count: usize, wanted: Totals) -> Option<Selection<'a>> {
    let mut chosen = all[..count].to_vec();
    let mut others = all[count..].to_vec();
    let mut spare = [-wanted[TASKS], -wanted[GPUS]];
    for node in &chosen {
        spare[TASKS] += node.room()[TASKS];
        spare[GPUS] += node.room()[GPUS];
    }
    while spare[TASKS] < 0 {
        let (gone, new) = best_trade_for_tasks(&chosen, &others, spare[GPUS])?;
        spare = spare_after_swap(spare, &chosen[gone], &others[new]);
        std::mem::swap(&mut chosen[gone], &mut others[new]);
    }
    Some(Selection { chosen, others, spare })
}

fn spare_after_swap(spare: Totals, gone: &Candidate<'_>, new: &Candidate<'_>) -> Totals {
    [TASKS, GPUS].map(|at| spare[at] - gone.room()[at] + new.room()[at])
}

/// The indices of the chosen and the other node whose swap gains the most tasks, and loses no more than `spare_gpus`.
fn best_trade_for_tasks(
    chosen: &[Candidate<'_>],
    others: &[Candidate<'_>],
    spare_gpus: i64,
) -> Option<(usize, usize)> {
    // Of the nodes with equally many GPUs, only the one with the fewest tasks can be the best to give up.
    let mut weakest = BTreeMap::new();
    for (at, node) in chosen.iter().enumerate().filter(|(_, node)| !node.is_required()) {
        let known = weakest.entry(node.capacity.gpus).or_insert(at);
        if node.capacity.tasks < chosen[*known].capacity.tasks {
            *known = at;
        }
    }
    let mut best = None;
    for gone in weakest.into_values() {
        for (new, other) in others.iter().enumerate() {
            let [gained_tasks, gpus_left] = spare_after_swap([0, spare_gpus], &chosen[gone], other);
            if gained_tasks > 0 && gpus_left >= 0 {
                best = best.max(Some((gained_tasks, gpus_left, gone, new)));
            }
        }
    }
    let (_, _, gone, new) = best?;
    Some((gone, new))
}

/// Divides a job's tasks and GPUs between its nodes.
fn divide(demand: &ShapeDemand, nodes: &[Candidate<'_>]) -> Option<Vec<NodeShape>> {
    let request = &demand.request;
    let gpu_bounds: Vec<_> =
        nodes.iter().map(|node| (node.capacity.gpus.min(1), node.capacity.gpus)).collect();
    // GPUs in total go where tasks have room, and tasks follow them, so that each task has its part of them.
    let gpus_per_task = demand.gpu_total.div_ceil(request.tasks.max(1));
    let for_tasks = |((least, most), node): (&(u32, u32), &Candidate<'_>)| {
        (*least, node.capacity.tasks.saturating_mul(gpus_per_task).min(*most))
    };
    let gpus = spread_within(gpu_bounds.iter().zip(nodes).map(for_tasks), &gpu_bounds, demand.gpu_total);
    let bounds = |node: &Candidate<'_>| (node.offer.required_tasks.unwrap_or(0).max(1), node.capacity.tasks);
    let bounds: Vec<_> = nodes.iter().map(bounds).collect();
    let tasks = match request.tasks {
        _ if request.tasks_per_gpu > 0 && demand.gpu_total > 0 => {
            gpus.iter().map(|gpus| gpus * request.tasks_per_gpu).collect()
        }
        0 => bounds.iter().map(|(_, most)| *most).collect(),
        tasks if demand.gpu_total > 0 => {
            let part =
                |gpus: &u32| (u64::from(tasks) * u64::from(*gpus) / u64::from(demand.gpu_total)) as u32;
            let by_gpus = bounds
                .iter()
                .zip(&gpus)
                .map(|(&(least, most), gpus)| (part(gpus).min(most).max(least), most));
            spread_within(by_gpus, &bounds, tasks)
        }
        tasks if request.spreads_tasks => spread_evenly(&bounds, tasks),
        tasks => fill_in_turn(&bounds, tasks),
    };
    let mut shape = Vec::with_capacity(nodes.len());
    for ((node, tasks), gpus) in nodes.iter().zip(tasks).zip(gpus) {
        shape.push(shape_on_node(demand, node.offer, tasks, gpus)?);
    }
    Some(shape)
}

/// What a job gets of a node for these tasks and GPUs of the total; `None` if they do not fit.
fn shape_on_node(demand: &ShapeDemand, offer: &NodeOffer, tasks: u32, gpus: u32) -> Option<NodeShape> {
    if !demand.fits(offer, tasks, gpus) {
        return None;
    }
    let (cores, mem_bytes) = demand.need(offer, tasks, gpus);
    let mut shape = NodeShape {
        node: offer.node,
        tasks,
        cores: cores as u32,
        mem_bytes,
        gres: demand.gres(tasks, gpus),
        gpus: demand.gpu_count(tasks, gpus),
    };
    if demand.request.is_exclusive {
        shape.cores = offer.all_cores;
        shape.mem_bytes = demand.exclusive_memory(offer, mem_bytes);
        shape.gpus = offer.all_gpus.into();
    }
    Some(shape)
}

/// Spreads `total` within the preferred bounds if they allow it, and else within the required ones.
fn spread_within(
    preferred: impl Iterator<Item = (u32, u32)>,
    required: &[(u32, u32)],
    total: u32,
) -> Vec<u32> {
    let counts = spread_evenly(&preferred.collect::<Vec<_>>(), total);
    if counts.iter().copied().map(u64::from).sum::<u64>() == u64::from(total) {
        counts
    } else {
        spread_evenly(required, total)
    }
}

/// Divides `total` as equally as each node's least and most allow. The first nodes get the remainder.
fn spread_evenly(bounds: &[(u32, u32)], total: u32) -> Vec<u32> {
    let at_level = |level: u32| bounds.iter().map(move |(least, most)| level.min(*most).max(*least));
    let mut level = 0;
    let mut high = bounds.iter().map(|(_, most)| *most).max().unwrap_or(0);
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
    let mut left = bounds.iter().fold(total, |left, (least, _)| left.saturating_sub(*least));
    let mut counts = Vec::with_capacity(bounds.len());
    for (least, most) in bounds {
        let more = most.saturating_sub(*least).min(left);
        left -= more;
        counts.push(least + more);
    }
    counts
}
