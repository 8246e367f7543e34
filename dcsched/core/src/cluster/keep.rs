//! Backfill reservations for the first jobs of each queue that need more cores, memory or devices at once than are
//! free. A reservation names nodes and the time at which they are expected to be free. Later jobs may use those nodes
//! if they end before that time. Each pass makes reservations anew, in priority order, and each one respects those
//! before it, so no two jobs block each other.

use super::amount::Amount;
use super::gate::Gate;
use super::predict::Length;
use super::{Cluster, JobId, NodeId};
use crate::job::Spread;
use dc_model::Tick;
use dc_model::cluster::NodeWants;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A reservation is reused for [`RESERVATION_REUSE_NS`] per this many nodes and node shares that it was computed from.
/// That bounds the share of the scheduler's time that backfill takes.
const REUSE_ITEMS: usize = 256;
const REUSE_NS: u64 = 20_000_000;

#[derive(Clone, Debug)]
pub(super) struct Reservation {
    pub by: JobId,
    /// The queue, whether the job needs devices, and the operator's reservation that it names. A backlog for GPUs
    /// must not use up the reservations of other jobs.
    class: (usize, bool, Option<usize>),
    /// Expected start of the job; `Tick::MAX` if the end of a job that it waits for is unknown.
    pub start: Tick,
    end: Tick,
    is_overdue: bool,
    pub nodes: BTreeMap<NodeId, Seat>,
    reused_until: Tick,
}

#[derive(Clone, Debug)]
pub(super) struct Seat {
    takes: Amount,
    /// The resources of the node that other jobs may take and hold beyond the reserved start.
    pub spare: Amount,
}

impl Reservation {
    /// Whether the job being scheduled must leave room for this reservation. An operator's reservation goes before all
    /// other jobs.
    pub fn binds(&self, now: Tick, gate: &Gate) -> bool {
        self.by != gate.rank.id
            && (gate.reservation.is_none() || gate.reservation == self.class.2)
            && self.is_delayed_by(now, gate.length)
    }

    /// Whether work that starts now may still run at the reservation's start. For an overdue job only time
    /// limits count: wrong predictions could delay it again and again.
    fn is_delayed_by(&self, now: Tick, length: Length) -> bool {
        let length_ns = if self.is_overdue { length.limit } else { length.expected() };
        self.start == Tick::MAX || length_ns.is_none_or(|ns| now.saturating_add(ns) > self.start)
    }
}

/// The nodes and cores that a job needs at once in order to start.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Whole {
    /// Minimum number of nodes.
    pub nodes: usize,
    /// Minimum number of cores on each node.
    pub cores: u32,
    /// The ranks that must fit on all the nodes together.
    pub ranks: Spread,
    /// No other job may have cores on the nodes.
    pub is_alone: bool,
}

/// A node that could be reserved for the job.
struct Candidate {
    node: NodeId,
    all: Amount,
    free: u32,
    was_kept: bool,
    /// Resources of running jobs and earlier reservations, and until when.
    busy: Vec<(Tick, Amount)>,
}

impl Candidate {
    fn free_at(&self, at: Tick) -> Amount {
        let mut free = self.all.clone();
        self.busy.iter().filter(|(end, _)| *end > at).for_each(|(_, used)| free.subtract(used));
        free
    }
}

/// A job that a reservation is computed for.
struct Claim<'a> {
    wants: &'a NodeWants,
    whole: Whole,
    /// Memory and devices for each of [`WholeJobRequest::ranks`]; without ranks, for each node.
    each: Amount,
}

impl Claim<'_> {
    /// What the job would take of the first candidates that have capacity at this time, if these are enough.
    fn seats<'a>(&self, candidates: &'a [Candidate], at: Tick) -> Option<Vec<(&'a Candidate, Amount)>> {
        let Self { wants, whole, each } = self;
        let (mut left, mut seats) = (whole.ranks.clone(), Vec::new());
        let per_node = if wants.ranks_per_node > 0 { wants.ranks_per_node } else { u32::MAX };
        let ranks_max = per_node.min(left.count().div_ceil(whole.nodes.max(1) as u32));
        let ranks_min = left.count().checked_div(wants.nodes_max).unwrap_or(1).max(1);
        for candidate in candidates {
            let (all, free) = (candidate.all.cores, candidate.free_at(at));
            let least =
                if whole.is_alone { all } else { whole.cores.saturating_mul(ranks_min).clamp(1, all) };
            let fitting = each.times_in(&free);
            if free.cores < least || fitting < ranks_min.min(each.times_in(&candidate.all)) {
                continue;
            }
            let (ranks, cores) = left.seat(free.cores, ranks_max.min(fitting));
            let takes =
                if whole.is_alone { free } else { each.for_ranks(ranks.max(1), cores.max(whole.cores)) };
            seats.push((candidate, takes));
            if seats.len() >= whole.nodes && left.ranks.is_empty() {
                return Some(seats);
            }
        }
        None
    }
}

impl Cluster {
    /// Reserves nodes for the job being scheduled, unless its queue has enough reservations.
    pub(super) fn keep_nodes(&mut self, id: JobId, wants: &NodeWants, whole: Whole) {
        let (order, Some(gate)) = (&self.order, self.order.gate) else { return };
        if order.reservations.iter().any(|it| it.by == id) {
            return;
        }
        let class = (gate.queue, self.request(id).is_some(), gate.reservation);
        let mut of_queue = order.reservations.iter().filter(|it| it.class == class);
        // Nodes that are reserved for an unknown time stay idle, so a queue has one such reservation.
        if of_queue.clone().count() >= order.policy.reservations || of_queue.any(|it| it.start == Tick::MAX) {
            return;
        }
        let before = order.reserved_before.iter().find(|it| it.by == id);
        if let Some(reused) = before.filter(|it| order.now < it.reused_until).cloned() {
            self.order.next_pass = self.order.next_pass.min(reused.reused_until);
            return self.order.reservations.push(reused);
        }
        let each = match self.jobs.get(&id).and_then(|live| live.job.as_ref()) {
            _ if whole.ranks.count() > 0 => self.need(id, whole.ranks.mem_bytes, 1),
            Some(job) if job.spec().is_gang() => {
                self.need(id, job.appetite().piece_mem_bytes, self.ranks_of_piece(id, job.appetite()))
            }
            _ => self.need(id, self.memory_asked(id), 1),
        };
        let claim = Claim { wants, whole, each };
        let reservation = self.reserve(&gate, &claim, self.candidates(id, &claim, before));
        self.order.reservations.extend(reservation);
    }

    fn candidates(&self, id: JobId, claim: &Claim<'_>, before: Option<&Reservation>) -> Vec<Candidate> {
        let Claim { wants, whole, each } = claim;
        let all_of = |live: &super::LiveNode| {
            Amount::of(live.cores.all(), live.cores.memory_bytes(), &live.cores.stock.all)
        };
        let could = |(node, live): &(&NodeId, &super::LiveNode)| {
            live.cores.all() >= whole.cores.max(1)
                && each.times_in(&all_of(live)) > 0
                && self.is_usable(**node)
                && self.is_asked_for(id, wants, **node)
        };
        let nodes: Vec<_> = self.nodes.iter().filter(could).collect();
        if nodes.len() < whole.nodes {
            return Vec::new();
        }
        let releases = self.releases();
        let candidate = |(&node, live): (&NodeId, &super::LiveNode)| {
            let (all, free) = (all_of(live), live.cores.free());
            let is_exclusive = live.jobs.len() == 1 && live.jobs.iter().all(|job| self.is_exclusive(*job));
            let there =
                releases[releases.partition_point(|it| it.0 < node)..].iter().take_while(|it| it.0 == node);
            let running = there.map(|(_, end, used)| (*end, if is_exclusive { &all } else { used }.clone()));
            let reserved = self
                .order
                .reservations
                .iter()
                .filter_map(|it| Some((it.end, it.nodes.get(&node)?.takes.clone())));
            let was_kept = before.is_some_and(|it| it.nodes.contains_key(&node));
            let busy = running.chain(reserved).collect();
            Candidate { node, all, free, was_kept, busy }
        };
        nodes.into_iter().map(candidate).collect()
    }

    fn reserve(&self, gate: &Gate, claim: &Claim<'_>, mut candidates: Vec<Candidate>) -> Option<Reservation> {
        let (now, is_overdue) = (self.order.now, gate.rank.is_overdue());
        // Busy nodes first: free ones stay open for long jobs. A whole node is safest with few cores to wait for.
        candidates.sort_by_key(|it| {
            if claim.whole.is_alone {
                (u32::from(it.free == it.all.cores), !it.was_kept, it.all.cores - it.free)
            } else {
                (it.free, !it.was_kept, 0)
            }
        });
        let mut start = self.earliest_start(gate, claim, &mut candidates)?;
        // There is capacity, but not in a shape that the job can use. Only emptying nodes helps.
        let is_misshapen = start == now && is_overdue;
        if is_misshapen {
            start = Tick::MAX;
        }
        if start == Tick::MAX {
            let is_barred = |node| self.barred_until(gate, node, now).is_some();
            candidates.sort_by_cached_key(|it| (is_barred(it.node), !it.was_kept, Reverse(it.free), it.node));
        }
        // Where the ends of running jobs cannot be relied on, only resources that are free already are spare.
        let counted_at = if start == Tick::MAX || is_overdue { now } else { start };
        let seat = |(candidate, takes): (&Candidate, Amount)| {
            let mut spare = if is_misshapen { Amount::default() } else { candidate.free_at(counted_at) };
            spare.subtract(&takes);
            (candidate.node, Seat { takes, spare })
        };
        let nodes = claim.seats(&candidates, start)?.into_iter().map(seat).collect();
        let items =
            candidates.iter().map(|it| 1 + it.busy.len()).sum::<usize>().max(self.order.holders.len());
        Some(Reservation {
            by: gate.rank.id,
            class: (gate.queue, claim.each.has_devices(), gate.reservation),
            start,
            end: gate.length.expected().map_or(Tick::MAX, |ns| start.saturating_add(ns)),
            is_overdue,
            nodes,
            reused_until: now.saturating_add((items / REUSE_ITEMS) as u64 * REUSE_NS),
        })
    }

    /// The first time at which the job fits, its queue is open and no maintenance is in the way.
    fn earliest_start(&self, gate: &Gate, claim: &Claim<'_>, candidates: &mut [Candidate]) -> Option<Tick> {
        loop {
            let ends = candidates.iter().flat_map(|it| &it.busy).map(|(end, _)| *end);
            let mut times: Vec<Tick> = ends.chain([self.order.now]).collect();
            times.sort_unstable();
            times.dedup();
            let first = times.get(times.partition_point(|at| claim.seats(candidates, *at).is_none()))?;
            let start = self.order.calendar.opens(gate.queue, *first);
            let mut is_clear = true;
            for candidate in candidates.iter_mut() {
                let until = self.barred_until(gate, candidate.node, start);
                if let Some(until) = until.filter(|_| candidate.free_at(start).cores > 0) {
                    candidate.busy.push((until, candidate.all.clone()));
                    is_clear = false;
                }
            }
            if is_clear {
                return Some(start);
            }
        }
    }
}
