//! Whether a pending job could start if some cores were free. The cores are released temporarily and the placement code
//! is asked, so the answer obeys every rule that a scheduling pass does.

use super::amount::Amount;
use super::history::scaled;
use super::room::Offer;
use super::{Cluster, JobId, NodeId};
use crate::job::{Appetite, Job};
use dc_model::cluster::NodeWants;
use std::collections::BTreeMap;

/// Cores of one node that a running job would release.
#[derive(Clone, Debug)]
pub(super) struct Piece {
    pub job: JobId,
    pub node: NodeId,
    pub cores: Vec<u32>,
    /// Number, core count and memory of the node share that the cores belong to. The memory is free when all its cores
    /// are.
    pub part: (u32, usize, u64),
}

/// For each node, what the pending job would take, and how many cores that it may use would stay free.
pub(super) type Seats = BTreeMap<NodeId, (Amount, u32)>;

pub(super) fn cores_of(seats: &Seats) -> u64 {
    seats.values().map(|(takes, _)| u64::from(takes.cores)).sum()
}

impl Cluster {
    /// Where the job being scheduled would run if these cores were free; empty if nowhere.
    pub(super) fn try_without<'a>(&mut self, id: JobId, pieces: impl Iterator<Item = &'a Piece>) -> Seats {
        let (mut saved, mut of_parts, mut of_jobs) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for Piece { job, node, cores, part: (part, part_cores, memory_bytes) } in pieces {
            let held =
                self.allocations.get(job).and_then(|held| held.cores.get(node)).map(|it| it.all_carved());
            let all = held.or_else(|| Some(self.jobs.get(job)?.parts.cores_on(*node))).unwrap_or(0) as usize;
            let Some(live) = self.nodes.get_mut(node) else { continue };
            saved.entry(*node).or_insert_with(|| (live.cores.clone(), live.jobs.clone()));
            let [of_part, of_job] =
                [of_parts.entry((job, node, part)).or_insert(0), of_jobs.entry((job, node)).or_insert(0)];
            (*of_part, *of_job) = (*of_part + cores.len(), *of_job + cores.len());
            live.cores.give_back(cores, if of_part == part_cores { *memory_bytes } else { 0 });
            if *of_job == all {
                live.jobs.remove(job);
            }
        }
        saved.keys().for_each(|node| self.note_room(*node));
        let (mut choices, mut seats) = (self.choices(id).into_iter(), Seats::new());
        loop {
            self.order.choice = choices.next().map(|choice| (id, choice));
            for (node, takes) in self.would_take(id).unwrap_or_default() {
                let spare = self.free_for(id, node).saturating_sub(takes.cores);
                seats.insert(node, (takes, spare));
            }
            if !seats.is_empty() || choices.len() == 0 {
                break;
            }
        }
        self.order.choice = None;
        for (node, (cores, jobs)) in saved {
            self.nodes.entry(node).and_modify(|live| (live.cores, live.jobs) = (cores, jobs));
            self.note_room(node);
        }
        seats
    }

    fn would_take(&self, id: JobId) -> Option<Vec<(NodeId, Amount)>> {
        let all_of = |node: NodeId| self.nodes.get(&node).map_or(0, |live| live.cores.all());
        let take = |node: NodeId, cores: u32, mem_bytes: u64, ranks: u32| {
            let mut takes = self.need(id, mem_bytes, ranks);
            takes.cores = cores;
            (node, takes)
        };
        if let Some(held) = self.durable.allocations.get(&id) {
            let nodes = self.nodes_for_allocation(id, &mut { u32::MAX });
            let cores = |node| if held.wants.cores == 0 { all_of(node) } else { held.wants.cores };
            // An allocation gets memory with its cores, whether it has asked for any or not.
            let memory = |node| {
                let all = self.nodes.get(&node).map_or(0, |live| live.cores.memory_bytes());
                scaled(all, cores(node).into(), all_of(node).into()).max(self.memory_asked(id))
            };
            let seats = nodes.iter().map(|node| take(*node, cores(*node), memory(*node), 1));
            return (nodes.len() == held.missing()).then(|| seats.collect());
        }
        let (job, wants) = (self.jobs.get(&id)?.job.as_deref()?, &self.durable.jobs.get(&id)?.wants.nodes);
        let seats = if job.spec().is_gang() {
            self.gang_would_take(id, job, wants)?
        } else {
            self.subtasks_would_take(id, job, wants)?
        };
        let seat = |(node, ranks, cores): (NodeId, u32, u32)| {
            let cores = if wants.exclusive { all_of(node) } else { cores };
            take(node, cores, job.most().mem_bytes.saturating_mul(ranks.into()), ranks)
        };
        Some(seats.into_iter().map(seat).collect())
    }

    /// Ranks and cores on each node, for the fewest ranks that an MPI job can start with.
    fn gang_would_take(&self, id: JobId, job: &Job, wants: &NodeWants) -> Option<Vec<(NodeId, u32, u32)>> {
        let (looks, shared) = (&mut { u32::MAX }, self.oversubscribed(id, wants));
        let (wants, spread) = match &shared {
            Some((spread, wants)) => (wants, Some(spread.clone())),
            None => (wants, job.least_spread()),
        };
        let Some(spread) = spread else {
            let node = *self.offered(id, wants, job.appetite(), Offer::Tightest, looks).first()?;
            return Some(vec![(node, job.gang_size()?, job.appetite().piece)]);
        };
        let ranks = spread.count();
        let seats = self.seats_over_nodes(id, wants, spread, looks);
        (seats.iter().map(|(_, ranks, _)| ranks).sum::<u32>() == ranks).then_some(seats)
    }

    /// Ranks and cores on each node, for as many independent subtasks as fit.
    fn subtasks_would_take(
        &self,
        id: JobId,
        job: &Job,
        wants: &NodeWants,
    ) -> Option<Vec<(NodeId, u32, u32)>> {
        let (parts, appetite) = (&self.jobs.get(&id)?.parts, job.appetite());
        let appetite = Appetite { piece_mem_bytes: job.most().mem_bytes, ..appetite };
        let mut nodes = self.offered(id, wants, appetite, Offer::All, &mut { u32::MAX });
        if wants.nodes_max > 0 {
            let (known, new): (Vec<_>, Vec<_>) =
                nodes.into_iter().partition(|node| parts.cores_on(*node) > 0);
            nodes = known
                .into_iter()
                .chain(new.into_iter().take(wants.nodes_max.saturating_sub(parts.nodes()) as usize))
                .collect();
        }
        let nodes_min =
            if parts.is_empty() { wants.nodes_min.min(self.nodes_needed(id)) as usize } else { 0 };
        let (piece, gate, mut seats) = (appetite.piece.max(1), self.order.gate?, Vec::new());
        let runs_left = if self.runs_by_task(id) { gate.runs_left } else { u64::MAX };
        let allowed = runs_left.min(self.times_within_gpu_limit(id, 1).into());
        let mut left =
            appetite.cores.div_ceil(piece.into()).min(gate.cores_left / u64::from(piece)).min(allowed);
        for (at, node) in nodes.iter().enumerate() {
            let for_others = nodes_min.saturating_sub(at + 1) as u64;
            let ranks = left.saturating_sub(for_others).max(left.min(1));
            let ranks = ranks.min((self.room(id, wants, *node, appetite) / piece).into()) as u32;
            seats.extend((ranks > 0).then_some((*node, ranks, ranks * piece)));
            left -= u64::from(ranks);
        }
        (nodes.len() >= nodes_min).then_some(seats)
    }
}
