//! Which free cores a job may take: the rules of its queue, limits, maintenance, and reservations of jobs
//! before it. The code that places a job sees all of them through [`Cluster::free_for`] and
//! [`Cluster::ranks_spared`].

use super::amount::Amount;
use super::policy::Among;
use super::predict::Length;
use super::priority::Rank;
use super::{Cluster, JobId, NodeId};
use dc_model::{Counts, Tick};
use std::collections::BTreeSet;

/// The job that a pass is serving.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gate {
    pub rank: Rank,
    pub uid: u32,
    pub queue: usize,
    is_open: bool,
    /// Cores that its limits leave.
    pub cores_left: u64,
    /// How long it would hold the cores that it gets.
    pub length: Length,
}

impl Gate {
    /// The length that must fit before a maintenance.
    pub fn bound_ns(&self) -> Option<u64> {
        self.length.limit.or(self.length.predicted)
    }
}

/// The reach of a rule that keeps a job from getting cores.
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
        let nodes =
            kept.filter(|_| live.parts.is_empty()).map_or(1, |kept| kept.wants.nodes.nodes_min.max(1));
        u64::from(live.appetite().piece.max(1)) * u64::from(nodes)
    }

    /// Applies the rules that hold on all nodes. `awaited`: limits under which an earlier job of this pass
    /// waits; later jobs must not use up the cores that it needs.
    pub(super) fn gate(&self, rank: Rank, awaited: &mut BTreeSet<usize>) -> Result<Gate, Barred> {
        let (order, line) = (&self.order, &self.order.lines[rank.line]);
        let is_open = order.calendar.opens(line.queue, order.now) == order.now;
        // An overdue job of a closed queue gets no cores, but a reservation for the next window.
        if !(is_open || rank.is_overdue()) || order.budget_met(line).is_some() {
            return Err(Barred::Line);
        }
        let mut cores_left = u64::MAX;
        for at in &line.tallies {
            let Some(max) = order.tallies[*at].limits.cores else { continue };
            let least = self.least_cores(rank.id);
            if least > max {
                return Err(Barred::Job);
            }
            cores_left = cores_left.min(order.tallies[*at].cores_left());
            if least > cores_left || awaited.contains(at) {
                awaited.insert(*at);
                return Err(Barred::Line);
            }
        }
        let (uid, length) = (order.payers[line.payer].uid, self.holding_length(rank.id));
        Ok(Gate { rank, uid, queue: line.queue, is_open, cores_left, length })
    }

    /// How long a job would hold cores that it gets now.
    pub(super) fn holding_length(&self, id: JobId) -> Length {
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

    /// Nodes of providers belong to the queues that have all nodes.
    pub(super) fn sizes_on_demand(&self, queue: usize) -> &[(u32, u64)] {
        if self.order.policy.queues[queue].nodes == Among::All { &self.on_demand.sizes } else { &[] }
    }

    /// Whether the rules would let a job use a node that a provider adds.
    pub(super) fn may_use_new_node(&self, id: JobId) -> bool {
        let has_all = self
            .order
            .line_of(id)
            .is_none_or(|line| self.order.policy.queues[line.queue].nodes == Among::All);
        has_all && self.rule_met(id).is_none()
    }

    /// Whether a job's queue allows a node. An allocation keeps its nodes when they leave the queue.
    pub(super) fn is_in_queue(&self, id: JobId, node: NodeId) -> bool {
        self.order.line_of(id).is_none_or(|line| self.queue_has(line.queue, node)) || self.is_inside(id)
    }

    /// The end of the last maintenance that keeps a job from starting on a node at this time.
    pub(super) fn barred_until(&self, gate: &Gate, node: NodeId, start: Tick) -> Option<Tick> {
        let all = self.order.calendar.maintenance.iter();
        let barring =
            all.filter(|it| it.bars(gate.uid, start, gate.bound_ns()) && self.is_among(&it.nodes, node));
        barring.map(|it| it.during.end).max()
    }

    /// The free cores of a node that the job being served may take.
    pub(super) fn free_for(&self, id: JobId, node: NodeId) -> u32 {
        let Some(gate) = &self.order.gate else { return self.pool(id, node).map_or(0, |pool| pool.free()) };
        if !gate.is_open || self.barred_until(gate, node, self.order.now).is_some() {
            return 0;
        }
        let free = self.nodes.get(&node).map_or(0, |node| node.cores.free());
        let spare = self.spares(node).fold(free, |least, spare| least.min(spare.cores));
        u64::from(spare).min(gate.cores_left) as u32
    }

    /// The part of a node that is left over by each reservation which the job being served could delay.
    fn spares(&self, node: NodeId) -> impl Iterator<Item = &Amount> {
        let order = &self.order;
        let delayed = order
            .reservations
            .iter()
            .filter(|it| order.gate.as_ref().is_some_and(|gate| it.is_delayed_by(order.now, gate.length)));
        delayed.filter_map(move |it| Some(&it.nodes.get(&node)?.spare))
    }

    /// This much memory, and a job's devices for so many ranks.
    pub(super) fn need(&self, id: JobId, mem_bytes: u64, ranks: u32) -> Amount {
        let mut need = Amount::new(0, 0, self.request(id).unwrap_or(&Counts::NONE)).for_ranks(ranks, 0);
        need.mem_bytes = mem_bytes;
        need
    }

    /// How many times the reservations of a node leave room for [`Cluster::need`].
    pub(super) fn ranks_spared(&self, id: JobId, node: NodeId, mem_bytes: u64, ranks: u32) -> u32 {
        self.spares(node)
            .map(|spare| self.need(id, mem_bytes, ranks).times_surely_in(spare))
            .min()
            .unwrap_or(u32::MAX)
    }

    /// Counts resources that the job being served has taken.
    pub(super) fn note_taken(&mut self, node: NodeId, taken: &Amount) {
        let Some(gate) = &mut self.order.gate else { return };
        gate.cores_left = gate.cores_left.saturating_sub(taken.cores.into());
        let delayed =
            self.order.reservations.iter_mut().filter(|it| it.is_delayed_by(self.order.now, gate.length));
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
        let is_over = |at: &usize| {
            order.tallies[*at].limits.cores.is_some_and(|max| order.tallies[*at].load.cores > max)
        };
        order.calendar.opens(line.queue, order.now) > order.now
            || order.budget_met(line).is_some()
            || line.tallies.iter().any(is_over)
            || !self.queue_has(line.queue, node)
            || self.maintenance_before(id, node).is_some()
    }

    /// The maintenance that keeps a job from starting on a node now.
    pub(super) fn maintenance_before(&self, id: JobId, node: NodeId) -> Option<&super::Maintenance> {
        let mut there =
            self.order.calendar.maintenance.iter().filter(|it| self.is_among(&it.nodes, node)).peekable();
        there.peek()?;
        let (uid, length) = (self.durable.jobs.get(&id)?.uid, self.holding_length(id));
        there.find(|it| it.bars(uid, self.order.now, length.limit.or(length.predicted)))
    }
}
