//! Places one job on the free cores that it may take. The job gets the cores that it can use and leaves the rest to the
//! next, so the tail of one job overlaps the head of the next. `pass.rs` decides whose turn it is.

use super::amount::Amount;
use super::holding::gpus_among;
use super::keep::Whole;
use super::parts::Part;
use super::room::Offer;
use super::{Action, Cluster, JobId, NodeId};
use crate::job::{Appetite, Event as JobEvent, Spread};
use crate::seats::PartSpec;
use dc_model::cluster::NodeWants;
use dc_model::{Distribution, Tick};

/// Result of offering free cores to a pending job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Served {
    /// The job got cores, or needs none.
    Some,
    /// The job can use none of the free cores.
    Nothing,
    /// The job needs more at once than is free. Backfill may reserve nodes for it.
    Waits,
}

impl Cluster {
    /// Whether the job's or allocation's constraints allow this node, and the node can run it. An allocation
    /// holds each node only once.
    pub(super) fn is_asked_for(&self, id: JobId, wants: &NodeWants, node: NodeId) -> bool {
        let Some(seen) = self.durable.nodes.get(&node) else { return false };
        let holds = |id: &JobId| {
            self.durable.allocations.get(id).is_some_and(|allocation| allocation.holds.contains_key(&node))
        };
        let is_open = if self.is_inside(id) { self.lanes_allow(id, node) } else { !holds(&id) };
        if !is_open {
            return false;
        }
        wants.allows(&seen.name)
            && self.is_in_queue(id, node)
            && !self.cannot_run(node, id)
            && self.outlasts(node, id)
            && self.is_equipped(id, node)
            && self.meets_constraint(id, node)
            && self.is_within_gpu_limit(id, node)
    }

    pub(super) fn may_use(&self, id: JobId, wants: &NodeWants, node: NodeId) -> bool {
        if !self.is_asked_for(id, wants, node) || self.is_inside(id) {
            // Inside its allocation neither exclusivity nor reservations matter.
            return self.is_asked_for(id, wants, node);
        }
        let is_shared = !wants.exclusive
            || self.nodes.get(&node).is_some_and(|node| node.jobs.iter().all(|other| *other == id));
        // An exclusive job shares its node with no other.
        let alone =
            self.nodes.get(&node).filter(|node| node.jobs.len() == 1).and_then(|node| node.jobs.first());
        let is_kept = alone.is_some_and(|other| *other != id && self.is_exclusive(*other));
        let gets_all = || self.pool(id, node).is_some_and(|pool| pool.free() == self.free_for(id, node));
        is_shared && !is_kept && (!wants.exclusive || gets_all())
    }

    /// Whether the node's current dcd has reported that it cannot run this job.
    pub(super) fn cannot_run(&self, node: NodeId, id: JobId) -> bool {
        let refused = self.jobs.get(&id).and_then(|live| live.faults().refused_by.get(&node));
        refused.is_some_and(|(by, _)| self.nodes.get(&node).is_some_and(|now| now.incarnation == *by))
    }

    /// How many nodes a job has to get at once. Independent subtasks need those of `-N` only for their first start, and
    /// no more than their script has left.
    pub(super) fn nodes_needed(&self, id: JobId) -> u32 {
        let Some(kept) = self.durable.jobs.get(&id).filter(|kept| kept.wants.nodes.nodes_min > 1) else {
            return 1;
        };
        let (live, asked) = (self.jobs.get(&id), kept.wants.nodes.nodes_min);
        if live.and_then(|live| live.job.as_ref()).is_some_and(|job| job.spec().is_gang()) {
            return asked;
        }
        if kept.began.is_some() || live.is_some_and(|live| !live.parts.is_empty()) {
            return 1;
        }
        let script = kept.wants.allocation.and_then(|id| self.durable.allocations.get(&id));
        script.filter(|held| held.has_lost_node).map_or(asked, |held| {
            asked.min(held.holds.keys().filter(|node| self.lanes_allow(id, **node)).count().max(1) as u32)
        })
    }

    pub(super) fn is_exclusive(&self, id: JobId) -> bool {
        self.durable.jobs.get(&id).is_some_and(|kept| kept.wants.nodes.exclusive)
    }

    pub(super) fn serve(&mut self, now: Tick, id: JobId, looks: &mut u32, out: &mut Vec<Action>) -> Served {
        let policy = self.durable.jobs.get(&id).and_then(|kept| kept.wants.policy.clone());
        if policy.is_some() || !self.order.policy.reserved.is_empty() {
            self.close_gate_without_room(policy.as_deref());
        }
        if policy.is_none() {
            return self.place(now, id, looks, out);
        }
        let (gate, was_undecided) = (self.order.gate, self.is_undecided(id));
        let mut choices = self.choices(id).into_iter();
        let served = loop {
            self.order.choice = choices.next().map(|choice| (id, choice));
            let served = self.place(now, id, looks, out);
            if served == Served::Some || choices.len() == 0 {
                break served;
            }
        };
        self.order.choice = None;
        let Some(gate) = gate else { return served };
        if was_undecided && !self.is_undecided(id) {
            self.decide_queue(now, &gate, out);
        }
        if served == Served::Some {
            // Nodes and licenses may have been reserved for another of the job's queues or constraint choices.
            self.order.reservations.retain(|it| it.by != id);
            self.drop_claims(id);
        } else {
            self.keep_licenses(&gate);
        }
        served
    }

    fn place(&mut self, now: Tick, id: JobId, looks: &mut u32, out: &mut Vec<Action>) -> Served {
        if self.durable.allocations.contains_key(&id) {
            if !self.is_moving_placeholder(id) && !self.serve_allocation(now, id, looks, out) {
                return Served::Waits;
            }
            // A script runs on the cores of its allocation, whose eligibility was already checked.
            self.order.gate = None;
            if !self.jobs.contains_key(&id) {
                return Served::Some;
            }
        }
        self.wake(now, id, out);
        let Some(kept) = self.durable.jobs.get(&id) else { return Served::Nothing };
        let wants = kept.wants.nodes.clone();
        let Some(live) = self.jobs.get(&id) else { return Served::Nothing };
        let Some(job) = &live.job else { return Served::Nothing };
        let appetite = job.appetite();
        if appetite.cores == 0 {
            return Served::Some;
        }
        let (spec, is_new) = (job.spec(), live.parts.is_empty());
        if spec.options.is_step {
            return self.serve_step(now, id, out);
        }
        if spec.is_gang() {
            return self.serve_gang(now, id, &wants, appetite, looks, out);
        }
        let appetite = Appetite { piece_mem_bytes: live.mem_bytes_max, ..appetite };
        let spreads = wants.nodes_min > 1 || spec.options.distribution == Distribution::Cyclic;
        let offer = if spreads || wants.nodes_max > 0 { Offer::All } else { Offer::Enough };
        let mut nodes = self.offered(id, &wants, appetite, offer, looks);
        let cores = if wants.exclusive { 1 } else { appetite.piece };
        let nodes_min = if wants.nodes_min > 1 { self.nodes_needed(id) as usize } else { 1 };
        let whole = Whole { nodes: nodes_min, cores, ranks: Spread::default(), is_alone: wants.exclusive };
        // A job that needs only one core has the first that becomes free, without a reservation.
        let is_overdue = self.order.gate.is_some_and(|gate| gate.rank.is_overdue());
        let needs_more = appetite.piece > 1 || appetite.piece_mem_bytes > 0 || self.counting(id).is_some();
        if nodes.is_empty() && is_new && (wants.exclusive || needs_more || is_overdue) {
            self.keep_nodes(id, &wants, whole);
            return Served::Waits;
        }
        if wants.nodes_max > 0 {
            // At most `nodes_max` nodes, preferring those where the job already has cores.
            let has = |node: &NodeId| live.parts.cores_on(*node) > 0;
            nodes.sort_by_key(|node| !has(node));
            let more = wants.nodes_max.saturating_sub(live.parts.nodes()) as usize;
            let known = nodes.iter().filter(|node| has(node)).count();
            nodes.truncate(known + more);
        }
        if is_new && wants.nodes_min > 0 && nodes.len() < nodes_min {
            self.keep_nodes(id, &wants, whole);
            return Served::Waits;
        }
        if nodes.is_empty() {
            return Served::Nothing;
        }
        let mut left = appetite.cores.min(self.order.gate.map_or(u64::MAX, |gate| gate.cores_left));
        let piece = u64::from(appetite.piece.max(1));
        if let Some(gate) = self.order.gate.filter(|gate| gate.runs_left < u64::MAX && self.runs_by_task(id))
        {
            left = left.min(gate.runs_left.saturating_mul(piece));
        }
        for (at, node) in nodes.iter().enumerate() {
            let is_spent = || !self.may_use(id, &wants, *node) || self.room(id, &wants, *node, appetite) == 0;
            if left == 0 || (wants.exclusive && is_spent()) {
                break;
            }
            let share = match spreads {
                true => left.div_ceil((nodes.len() - at) as u64).next_multiple_of(piece),
                false => left,
            };
            let most = u32::try_from(share.min(left)).unwrap_or(u32::MAX - appetite.piece);
            let given = self.give(now, id, *node, most, &wants, appetite, out);
            left = left.saturating_sub(u64::from(given));
        }
        Served::Some
    }

    /// How many cores of a node a job could have now.
    pub(super) fn room(&self, id: JobId, wants: &NodeWants, node: NodeId, appetite: Appetite) -> u32 {
        let (Some(live), Some(cores)) = (self.jobs.get(&id), self.pool(id, node)) else { return 0 };
        let piece = appetite.piece.max(1);
        let mut slots = self.free_for(id, node) / piece;
        if wants.ranks_per_node > 0 {
            slots = slots.min(wants.ranks_per_node.saturating_sub(live.parts.cores_on(node) / piece));
        }
        if let Some(fitting) = cores.memory_free_bytes().checked_div(appetite.piece_mem_bytes) {
            slots = slots.min(u32::try_from(fitting).unwrap_or(u32::MAX));
        }
        let ranks = self.ranks_of_piece(id, appetite);
        slots = slots.min(self.ranks_equipped(id, cores) / ranks);
        slots = slots.min(self.ranks_spared(id, node, appetite.piece_mem_bytes, ranks));
        slots.saturating_mul(piece)
    }

    /// Gives a job at most `cores_max` cores of a node; returns how many it got.
    #[expect(clippy::too_many_arguments, reason = "all of it is one decision")]
    pub(super) fn give(
        &mut self,
        now: Tick,
        id: JobId,
        node: NodeId,
        cores_max: u32,
        wants: &NodeWants,
        appetite: Appetite,
        out: &mut Vec<Action>,
    ) -> u32 {
        let room =
            self.room(id, wants, node, appetite).min(cores_max.next_multiple_of(appetite.piece.max(1)));
        if self.counting(id).is_some() && !wants.exclusive {
            self.give_pieces(now, id, node, room, appetite, out);
            return room;
        }
        let Some(pool) = self.pool(id, node) else { return 0 };
        let count = if wants.exclusive { pool.free() } else { room };
        let slots = u64::from(room / appetite.piece.max(1));
        let mem_bytes_max = appetite.piece_mem_bytes;
        let memory_bytes = if wants.exclusive && mem_bytes_max > 0 {
            pool.memory_free_bytes()
        } else {
            slots.saturating_mul(mem_bytes_max).min(pool.memory_free_bytes())
        };
        let cores = self.pick_part(id, node, count, slots as u32 * self.ranks_of_piece(id, appetite));
        if cores.is_empty() {
            return 0;
        }
        self.join(now, id, node, &cores, memory_bytes, |_| Vec::new(), out);
        if wants.exclusive { room.max(1) } else { cores.len() as u32 }
    }

    /// Assigns these cores of a node to a job. `more` returns further events that the job handles in the same step.
    #[expect(clippy::too_many_arguments, reason = "all of it is one decision")]
    pub(super) fn join(
        &mut self,
        now: Tick,
        id: JobId,
        node_id: NodeId,
        cores: &[u32],
        memory_bytes: u64,
        more: impl FnOnce(u32) -> Vec<JobEvent>,
        out: &mut Vec<Action>,
    ) {
        let Some((number, mut events)) = self.take_part(now, id, node_id, cores, memory_bytes) else {
            return;
        };
        events.extend(more(number));
        self.step_job_all(now, id, events, out);
    }

    /// Takes cores of a node for a job. Returns the node share's number and the events for the job.
    pub(super) fn take_part(
        &mut self,
        now: Tick,
        id: JobId,
        node_id: NodeId,
        cores: &[u32],
        memory_bytes: u64,
    ) -> Option<(u32, Vec<JobEvent>)> {
        let pool = self.pool_mut(id, node_id)?;
        let topology = pool.part(cores)?;
        pool.take(cores, memory_bytes);
        let devices = pool.stock.tied_to(cores);
        self.note_taken(node_id, &Amount::of(cores.len() as u32, memory_bytes, &devices));
        let (node, live) = (self.nodes.get_mut(&node_id)?, self.jobs.get_mut(&id)?);
        let ranks_per_node = self.durable.jobs.get(&id).map_or(0, |kept| kept.wants.nodes.ranks_per_node);
        node.jobs.insert(id);
        let number = live.parts.join(Part::new(node_id, cores, memory_bytes, gpus_among(&devices)));
        let spec = PartSpec {
            part: number,
            node: node_id,
            topology,
            memory_max_bytes: (memory_bytes > 0).then_some(memory_bytes),
            devices,
            speed_permille: node.speed(),
            ranks_max: (ranks_per_node > 0).then_some(ranks_per_node),
        };
        live.began.get_or_insert(now);
        let mut events = vec![JobEvent::PartJoined(Box::new(spec))];
        if live.parts.cores() > live.cores_told {
            live.cores_told = live.parts.cores();
            let nodes = live.parts.nodes();
            let host = match self.durable.nodes.get(&node_id) {
                Some(seen) if nodes == 1 => seen.name.clone(),
                _ => format!("{nodes} nodes"),
            };
            let (cores, usable) = (live.cores_told, live.cores_told);
            events.push(JobEvent::Node { host, cores, usable, predicted_ns: None });
        }
        self.note_room(node_id);
        let window = self.jobs.get_mut(&id).and_then(|live| live.window.on_slots(live.parts.cores()));
        events.extend(window.map(|grants| JobEvent::Window { grants }));
        Some((number, events))
    }
}
