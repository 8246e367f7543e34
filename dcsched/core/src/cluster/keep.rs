//! Reservations for the first jobs of each queue that need more cores at once than are free. A reservation
//! names nodes and the time at which they are expected to have room. Later jobs may use these cores if they
//! end before that time (backfill). Each pass makes reservations anew, in the order of ranks, and each one
//! respects those before it, so no two jobs block each other.

use super::gate::Gate;
use super::predict::Length;
use super::{Cluster, JobId, NodeId};
use crate::job::Spread;
use dc_model::Tick;
use dc_model::cluster::NodeWants;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A reservation is reused for [`REUSE_NS`] for each this many nodes and parts that it was computed from.
/// That bounds the share of the scheduler's time that reservations take.
const REUSE_ITEMS: usize = 256;
const REUSE_NS: u64 = 20_000_000;

#[derive(Clone, Debug)]
pub(super) struct Reservation {
    pub by: JobId,
    queue: usize,
    /// `Tick::MAX`: unknown, as is the end of a job that it waits for.
    pub start: Tick,
    end: Tick,
    is_overdue: bool,
    pub nodes: BTreeMap<NodeId, Seat>,
    reused_until: Tick,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Seat {
    cores: u32,
    /// Cores of the node that other jobs may take and hold beyond the start.
    pub spare: u32,
}

impl Reservation {
    /// Whether work that starts now may still run at the reservation's start. For an overdue job only time
    /// limits count: wrong predictions could delay it again and again.
    pub fn is_delayed_by(&self, now: Tick, length: Length) -> bool {
        let length_ns = if self.is_overdue { length.limit } else { length.expected() };
        self.start == Tick::MAX || length_ns.is_none_or(|ns| now.saturating_add(ns) > self.start)
    }
}

/// What a job needs at once.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Whole {
    /// Number of nodes, at least.
    pub nodes: usize,
    /// The fewest cores on each.
    pub cores: u32,
    /// The ranks that must have their cores on all of them together.
    pub ranks: Spread,
    /// No other job may have cores there.
    pub is_alone: bool,
}

/// A node that could hold a part of the job.
struct Candidate {
    node: NodeId,
    all: u32,
    free: u32,
    was_kept: bool,
    /// Cores of running jobs and earlier reservations, and until when.
    busy: Vec<(Tick, u32)>,
}

impl Candidate {
    fn free_at(&self, at: Tick) -> u32 {
        self.all.saturating_sub(self.busy.iter().filter(|(end, _)| *end > at).map(|(_, cores)| cores).sum())
    }
}

impl Whole {
    /// Seats on the first candidates that have room at this time, if these are enough.
    fn seats(&self, wants: &NodeWants, candidates: &[Candidate], at: Tick) -> Option<Vec<(NodeId, Seat)>> {
        let (mut left, mut seats) = (self.ranks.clone(), Vec::new());
        let per_node = if wants.ranks_per_node > 0 { wants.ranks_per_node } else { u32::MAX };
        let ranks_max = per_node.min(left.count().div_ceil(self.nodes.max(1) as u32));
        let ranks_min = left.count().checked_div(wants.nodes_max).unwrap_or(1).max(1);
        for candidate in candidates {
            let (all, free) = (candidate.all, candidate.free_at(at));
            if free < if self.is_alone { all } else { self.cores.saturating_mul(ranks_min).clamp(1, all) } {
                continue;
            }
            let cores = left.seat(free, ranks_max).1.max(if self.is_alone { all } else { self.cores });
            seats.push((candidate.node, Seat { cores, spare: free - cores }));
            if seats.len() >= self.nodes && left.ranks.is_empty() {
                return Some(seats);
            }
        }
        None
    }
}

impl Cluster {
    /// Reserves nodes for the job being served, unless its queue has enough reservations.
    pub(super) fn keep_nodes(&mut self, id: JobId, wants: &NodeWants, whole: Whole) {
        let (order, Some(gate)) = (&self.order, self.order.gate) else { return };
        let mut of_queue = order.reservations.iter().filter(|it| it.queue == gate.queue);
        // Nodes that are reserved for an unknown time stay idle, so a queue has one such reservation.
        if of_queue.clone().count() >= order.policy.reservations || of_queue.any(|it| it.start == Tick::MAX) {
            return;
        }
        let before = order.reserved_before.iter().find(|it| it.by == id);
        if let Some(reused) = before.filter(|it| order.now < it.reused_until).cloned() {
            self.order.next_pass = self.order.next_pass.min(reused.reused_until);
            return self.order.reservations.push(reused);
        }
        let candidates = self.candidates(id, wants, &whole, before);
        let reservation = self.reserve(&gate, wants, &whole, candidates);
        self.order.reservations.extend(reservation);
    }

    fn candidates(
        &self,
        id: JobId,
        wants: &NodeWants,
        whole: &Whole,
        before: Option<&Reservation>,
    ) -> Vec<Candidate> {
        let mem_bytes = self.jobs.get(&id).map_or(0, |live| live.mem_bytes_max);
        let could = |(node, live): &(&NodeId, &super::LiveNode)| {
            live.cores.all() >= whole.cores.max(1)
                && live.cores.memory_bytes() >= mem_bytes
                && self.is_usable(**node)
                && self.is_asked_for(id, wants, **node)
        };
        let nodes: Vec<_> = self.nodes.iter().filter(could).collect();
        if nodes.len() < whole.nodes {
            return Vec::new();
        }
        let releases = self.releases();
        let candidate = |(&node, live): (&NodeId, &super::LiveNode)| {
            let (all, free) = (live.cores.all(), live.cores.free());
            let is_exclusive = live.jobs.len() == 1 && live.jobs.iter().all(|job| self.is_exclusive(*job));
            let there =
                releases[releases.partition_point(|it| it.0 < node)..].iter().take_while(|it| it.0 == node);
            let running = there.map(|(_, end, cores)| (*end, if is_exclusive { all } else { *cores }));
            let reserved =
                self.order.reservations.iter().filter_map(|it| Some((it.end, it.nodes.get(&node)?.cores)));
            let was_kept = before.is_some_and(|it| it.nodes.contains_key(&node));
            Candidate { node, all, free, was_kept, busy: running.chain(reserved).collect() }
        };
        nodes.into_iter().map(candidate).collect()
    }

    fn reserve(
        &self,
        gate: &Gate,
        wants: &NodeWants,
        whole: &Whole,
        mut candidates: Vec<Candidate>,
    ) -> Option<Reservation> {
        let (now, is_overdue) = (self.order.now, gate.rank.is_overdue());
        // Busy nodes first: free ones stay open for long jobs. A whole node is safest with few cores to wait for.
        candidates.sort_by_key(|it| {
            if whole.is_alone {
                (u32::from(it.free == it.all), !it.was_kept, it.all - it.free)
            } else {
                (it.free, !it.was_kept, 0)
            }
        });
        let mut start = self.earliest_start(gate, wants, whole, &mut candidates)?;
        // The cores are free, so the job lacks something else, such as memory. Only emptying nodes helps.
        if start == now && is_overdue {
            start = Tick::MAX;
        }
        if start == Tick::MAX {
            candidates.sort_by_key(|it| (!it.was_kept, Reverse(it.free), it.node));
        }
        let mut nodes: BTreeMap<_, _> = whole.seats(wants, &candidates, start)?.into_iter().collect();
        if start == Tick::MAX || is_overdue {
            nodes.values_mut().for_each(|seat| seat.spare = 0);
        }
        let items =
            candidates.iter().map(|it| 1 + it.busy.len()).sum::<usize>().max(self.order.holders.len());
        Some(Reservation {
            by: gate.rank.id,
            queue: gate.queue,
            start,
            end: gate.length.expected().map_or(Tick::MAX, |ns| start.saturating_add(ns)),
            is_overdue,
            nodes,
            reused_until: now.saturating_add((items / REUSE_ITEMS) as u64 * REUSE_NS),
        })
    }

    /// The first time at which the job has room, its queue is open and no maintenance is in the way.
    fn earliest_start(
        &self,
        gate: &Gate,
        wants: &NodeWants,
        whole: &Whole,
        candidates: &mut [Candidate],
    ) -> Option<Tick> {
        loop {
            let ends = candidates.iter().flat_map(|it| &it.busy).map(|(end, _)| *end);
            let mut times: Vec<Tick> = ends.chain([self.order.now]).collect();
            times.sort_unstable();
            times.dedup();
            let first =
                times.get(times.partition_point(|at| whole.seats(wants, candidates, *at).is_none()))?;
            let start = self.order.calendar.opens(gate.queue, *first);
            let mut is_clear = true;
            for candidate in candidates.iter_mut() {
                let until = self.barred_until(gate, candidate.node, start);
                if let Some(until) = until.filter(|_| candidate.free_at(start) > 0) {
                    candidate.busy.push((until, candidate.all));
                    is_clear = false;
                }
            }
            if is_clear {
                return Some(start);
            }
        }
    }
}
