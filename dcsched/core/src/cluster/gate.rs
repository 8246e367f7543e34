//! Which free cores a job may take, given the rules of its queue, limits, maintenance, and the backfill reservations of
//! jobs before it. The placement code sees all these rules through [`Cluster::free_cores_for`] and
//! [`Cluster::ranks_fitting_spare`].

use super::amount::Amount;
use super::limits::Held;
use super::order::Line;
use super::policy::Among;
use super::predict::Length;
use super::priority::Rank;
use super::{Cluster, JobId, NodeId};
use dc_model::{Counts, Tick};
use std::collections::BTreeSet;

/// What the rules allow the job that a scheduling pass is placing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gate {
    pub rank: Rank,
    pub uid: u32,
    pub queue: usize,
    /// The operator's reservation that the job names.
    pub reservation: Option<usize>,
    /// Whether the job may take cores now. If not, backfill can still reserve nodes for it.
    pub is_open: bool,
    /// Cores that the job's limits still allow.
    pub cores_left: u64,
    pub gpus_left: u64,
    pub runs_left: u64,
    /// How long the job would hold the cores that it gets.
    pub length: Length,
}

impl Gate {
    /// The duration that must fit before a maintenance.
    pub fn bound_ns(&self) -> Option<u64> {
        self.length.limit.or(self.length.predicted)
    }
}

/// Whether a rule blocks one job, or its whole subqueue.
pub(super) enum Barred {
    Job,
    Line,
}

impl Cluster {
    /// The fewest cores that a job can take now.
    pub(super) fn least_cores(&self, id: JobId) -> u64 {
        let kept = self.durable.jobs.get(&id);
        if let Some(held) = self.durable.allocations.get(&id) {
            let whole_node =
                kept.map_or(1, |kept| kept.wants.ticket.cores / held.wants.nodes.nodes_min.max(1));
            let each = if held.wants.cores == 0 { whole_node } else { held.wants.cores };
            return held.missing() as u64 * u64::from(each);
        }
        let Some(live) = self.jobs.get(&id) else { return 1 };
        if live.job.as_ref().is_some_and(|job| job.spec().is_gang()) {
            return live.appetite().cores;
        }
        u64::from(live.appetite().piece.max(1)) * u64::from(self.nodes_needed(id))
    }

    /// Applies the rules that do not depend on the node. `awaited`: limits at which an earlier job of this pass waits;
    /// later jobs must not use up the cores that it needs.
    pub(super) fn gate(&mut self, rank: Rank, awaited: &mut BTreeSet<(usize, Held)>) -> Result<Gate, Barred> {
        let (order, line) = (&self.order, &self.order.lines[rank.line]);
        let is_open = order.calendar.opens(line.queue, order.now) == order.now;
        let reservation = line.class.reservation;
        // An overdue job of a closed queue gets no cores, but a reservation for the next window.
        if !(is_open || rank.is_overdue())
            || order.budget_met(line).is_some()
            || reservation.is_some_and(|at| !order.calendar.window(at).contains(&order.now))
        {
            return Err(Barred::Line);
        }
        let length = self.length_in(rank.id, line).ok_or(Barred::Job)?;
        let mut left = [u64::MAX; 3];
        for (at, kind) in line.tallies.iter().flat_map(|at| Held::ALL.map(|kind| (*at, kind))) {
            let Some((max, used)) = order.tallies[at].limit(kind) else { continue };
            let (least, left) = (self.least(rank.id, kind), &mut left[kind as usize]);
            if least > max {
                return Err(Barred::Job);
            }
            *left = max.saturating_sub(used).min(*left);
            if least > *left || least > 0 && awaited.contains(&(at, kind)) {
                awaited.insert((at, kind));
                // Later jobs of the subqueue may need no GPUs.
                return Err(if kind == Held::Gpus { Barred::Job } else { Barred::Line });
            }
        }
        let ([cores_left, gpus_left, runs_left], uid) = (left, order.payers[line.payer].uid);
        let gate = Gate {
            rank,
            uid,
            queue: line.queue,
            reservation,
            is_open,
            cores_left,
            gpus_left,
            runs_left,
            length,
        };
        Ok(Gate { runs_left: runs_left.min(self.gate_licenses(&gate)?), ..gate })
    }

    /// [`Cluster::holding_duration`] in the queue of a subqueue. `None` if the job has started in another of its queues
    /// during this pass, or its time limit is too long for this one.
    fn length_in(&self, id: JobId, line: &Line) -> Option<Length> {
        let (mut length, policy) = (self.holding_length(id), &self.order.policy);
        let Some(wants) = self.durable.jobs.get(&id).map(|kept| &kept.wants) else { return Some(length) };
        if wants.policy().queues.is_empty() {
            return Some(length);
        }
        if !self.is_undecided(id) {
            return line.hungry.contains(&id).then_some(length);
        }
        if wants.policy().has_default_time {
            let default_ns = policy.default_time_ns(line.queue, line.class.qos);
            length.limit = default_ns.into_iter().chain(self.reservation_left_ns(id)).min();
        } else {
            let of_task = self.subtask_length(id).limit.filter(|_| self.is_array(id));
            let limit_ns = of_task.or(super::predict::time_limit_ns(wants));
            // The limit of an undecoded array was checked at its submission.
            if limit_ns.is_some() || self.jobs.get(&id).is_some_and(|live| live.job.is_some()) {
                policy.check_time(line.queue, line.class.qos, limit_ns).ok()?;
            }
        }
        Some(length)
    }

    /// The time until the end of the reservation that a job names.
    fn reservation_left_ns(&self, id: JobId) -> Option<u64> {
        self.order.policy.reserved.first()?;
        let window = self.order.calendar.window(self.order.line_of(id)?.class.reservation?);
        Some(window.end.saturating_sub(self.order.now))
    }

    /// How long a job would hold cores that it gets now.
    pub(super) fn holding_length(&self, id: JobId) -> Length {
        let length = self.own_length(id);
        Length { limit: length.limit.into_iter().chain(self.reservation_left_ns(id)).min(), ..length }
    }

    fn own_length(&self, id: JobId) -> Length {
        if self.is_yielding(id) {
            return self.subtask_length(id);
        }
        let wanted = self.durable.jobs.get(&id).map_or(0, |kept| u64::from(kept.wants.ticket.cores));
        let mut cores = self.jobs.get(&id).map_or(0, |live| u64::from(live.parts.cores()));
        let (least, mut rooms) = (self.least_cores(id), self.rooms.iter());
        while cores.max(least) < wanted
            && let Some((free, ..)) = rooms.next()
        {
            cores += u64::from(free.0);
        }
        let (whole, began, now) = (self.length(id, cores.max(least)), self.began(id), self.order.now);
        Length {
            predicted: whole.predicted.map(|_| whole.end(began, now) - now),
            limit: whole.limit.map(|ns| began.saturating_add(ns).saturating_sub(now)),
        }
    }

    fn is_among(&self, nodes: &Among<String>, node: NodeId) -> bool {
        *nodes == Among::All || self.durable.nodes.get(&node).is_some_and(|seen| nodes.has(&seen.name))
    }

    pub(super) fn queue_has(&self, queue: usize, node: NodeId) -> bool {
        self.is_among(&self.order.policy.queues[queue].nodes, node)
    }

    /// Sizes of the nodes that providers can add to a queue. Such nodes belong to the queues that have all nodes.
    pub(super) fn sizes_on_demand(&self, queue: usize) -> &[(u32, u64)] {
        if self.order.policy.queues[queue].nodes == Among::All { &self.on_demand.sizes } else { &[] }
    }

    /// Whether the rules would let a job use a node that a provider adds.
    pub(super) fn may_use_new_node(&self, id: JobId) -> bool {
        let policy = &self.order.policy;
        let has_all = |line: &Line| policy.queues[line.queue].nodes == Among::All;
        (self.order.line_of(id).is_none() || self.order.lines_of(id).any(has_all))
            && self.durable.jobs.get(&id).is_none_or(|kept| policy.allows_new_nodes(kept.wants.policy()))
            && self.rule_met(id).is_none()
    }

    /// Whether a node is in the queue and the reservation of a subqueue.
    pub(super) fn line_has(&self, line: &Line, node: NodeId) -> bool {
        self.queue_has(line.queue, node)
            && line
                .class
                .reservation
                .is_none_or(|at| self.is_among(&self.order.policy.reserved[at].nodes, node))
    }

    /// Whether a job's queue and reservation allow a node. An allocation keeps its nodes when they leave the queue.
    pub(super) fn is_in_queue(&self, id: JobId, node: NodeId) -> bool {
        let is_allowed = match self.order.gate.filter(|gate| gate.rank.id == id) {
            Some(gate) => self.line_has(&self.order.lines[gate.rank.line], node),
            None => self.order.lines_of(id).map(|line| self.line_has(line, node)).max().unwrap_or(true),
        };
        is_allowed || self.is_inside(id)
    }

    pub(super) fn is_reserved_now(&self, node: NodeId) -> bool {
        let mut all = self.order.calendar.maintenance.iter();
        all.any(|it| {
            it.reservation.is_some() && it.during.contains(&self.order.now) && self.is_among(&it.nodes, node)
        })
    }

    /// The end of the last maintenance that keeps a job from starting on a node at this time.
    pub(super) fn barred_until(&self, gate: &Gate, node: NodeId, start: Tick) -> Option<Tick> {
        let all = self.order.calendar.maintenance.iter();
        let barring = all.filter(|it| {
            it.bars((gate.uid, gate.reservation), start, gate.bound_ns()) && self.is_among(&it.nodes, node)
        });
        barring.map(|it| it.during.end).max()
    }

    /// The free cores of a node that the job being scheduled may take.
    pub(super) fn free_for(&self, id: JobId, node: NodeId) -> u32 {
        let Some(gate) = &self.order.gate else { return self.pool(id, node).map_or(0, |pool| pool.free()) };
        if !gate.is_open || self.barred_until(gate, node, self.order.now).is_some() {
            return 0;
        }
        let free = self.nodes.get(&node).map_or(0, |node| node.cores.free());
        let free = self.unclaimed(id, node).map_or(free, |left| left.cores);
        let spare = self.spares(node).fold(free, |least, spare| least.min(spare.cores));
        u64::from(spare).min(gate.cores_left) as u32
    }

    /// The spare resources of a node under each backfill reservation that the job being scheduled could delay.
    fn spares(&self, node: NodeId) -> impl Iterator<Item = &Amount> {
        let order = &self.order;
        let delayed = order
            .reservations
            .iter()
            .filter(|it| order.gate.as_ref().is_some_and(|gate| it.binds(order.now, gate)));
        delayed.filter_map(move |it| Some(&it.nodes.get(&node)?.spare))
    }

    /// An amount of this much memory, and of a job's devices for this many ranks.
    pub(super) fn need(&self, id: JobId, mem_bytes: u64, ranks: u32) -> Amount {
        let mut need = Amount::new(0, 0, self.request(id).unwrap_or(&Counts::NONE)).for_ranks(ranks, 0);
        need.mem_bytes = mem_bytes;
        need
    }

    /// How many times [`Cluster::needed_amount`] fits beside a node's backfill reservations and within the GPU limits.
    pub(super) fn ranks_spared(&self, id: JobId, node: NodeId, mem_bytes: u64, ranks: u32) -> u32 {
        let unclaimed = self.order.gate.and_then(|_| self.unclaimed(id, node));
        self.spares(node)
            .chain(&unclaimed)
            .map(|spare| self.need(id, mem_bytes, ranks).times_surely_in(spare))
            .fold(self.times_within_gpu_limit(id, ranks), u32::min)
    }

    /// Counts resources that the job being scheduled has taken.
    pub(super) fn note_taken(&mut self, node: NodeId, taken: &Amount) {
        self.override_claims(node);
        let Some(gate) = &mut self.order.gate else { return };
        gate.cores_left = gate.cores_left.saturating_sub(taken.cores.into());
        if gate.gpus_left < u64::MAX {
            gate.gpus_left = gate.gpus_left.saturating_sub(taken.gpus());
        }
        let delayed = self.order.reservations.iter_mut().filter(|it| it.binds(self.order.now, gate));
        for seat in delayed.filter_map(|it| it.nodes.get_mut(&node)) {
            seat.spare.subtract(taken);
        }
    }

    /// Whether the cores of a subtask that has ended go back to the cluster, for the next pass to assign.
    pub(super) fn must_yield(&self, id: JobId, node: NodeId) -> bool {
        (self.job_before(id).is_some() || self.is_ruled_out(id, node)) && self.is_yielding(id)
    }

    /// Whether the site's rules would refuse a job the cores that it has on a node.
    pub(super) fn is_ruled_out(&self, id: JobId, node: NodeId) -> bool {
        let (order, Some(line)) = (&self.order, self.order.line_of(id)) else { return false };
        order.calendar.opens(line.queue, order.now) > order.now
            || order.budget_met(line).is_some()
            || line.tallies.iter().any(|at| order.tallies[*at].is_exceeded())
            || line.class.licenses.iter().any(|license| self.is_overdrawn(*license))
            || !self.line_has(line, node)
            || !self.meets_constraint(id, node)
            || self.maintenance_before(id, node).is_some()
    }

    /// The maintenance or reservation that keeps a job from starting on a node now.
    pub(super) fn maintenance_before(&self, id: JobId, node: NodeId) -> Option<&super::Maintenance> {
        let mut there =
            self.order.calendar.maintenance.iter().filter(|it| self.is_among(&it.nodes, node)).peekable();
        there.peek()?;
        let (uid, length) = (self.durable.jobs.get(&id)?.uid, self.holding_length(id));
        let named = self.order.line_of(id).and_then(|line| line.class.reservation);
        there.find(|it| it.bars((uid, named), self.order.now, length.limit.or(length.predicted)))
    }
}
