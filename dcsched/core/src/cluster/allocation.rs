//! Allocations that users ask for: a number of cores on each of several nodes, held until they are released
//! or their time limit ends, whether anything runs there or not. An allocation gets all its nodes at once, or
//! nothing. Jobs that are submitted into it take their cores from it, one after another or at the same time;
//! every other job takes them from the cluster. docs/design/cluster-states.md has the table.

use super::amount::Amount;
use super::cores::Cores;
use super::{Action, AllocationRequest, Cluster, JobId, NodeId, Request};
use crate::job::Spread;
use dc_model::cluster::{AllocationWants, ClusterRecord};
use dc_model::{StopReason, Tick, exit};
use std::collections::{BTreeMap, BTreeSet};

/// Stop reason for the jobs of a released allocation: as by SIGTERM.
pub(super) const STOPPED: StopReason = StopReason::Signal(15);

/// Live state of an allocation.
#[derive(Clone, Default, Debug)]
pub(super) struct LiveAllocation {
    /// The allocation's core pool on each node. Lost nodes have no entry.
    pub cores: BTreeMap<NodeId, Cores>,
    /// A second pool of the same cores for the allocation's script, so that the script's cores stay free for its steps.
    own: BTreeMap<NodeId, Cores>,
    /// Unfinished jobs in the allocation.
    pub jobs: BTreeSet<JobId>,
}

impl LiveAllocation {
    /// Returns the allocation's cores to a node; false if it had none there.
    fn give_back(&mut self, id: JobId, node_id: NodeId, node: &mut super::node::LiveNode) -> bool {
        self.own.remove(&node_id);
        let Some(cores) = self.cores.remove(&node_id) else { return false };
        node.cores.join_again(&cores);
        node.jobs.remove(&id);
        true
    }
}

impl Cluster {
    /// The pools that a job in an allocation takes cores from, by node.
    pub(super) fn pools(&self, id: JobId, allocation: JobId) -> Option<&BTreeMap<NodeId, Cores>> {
        if let Some(own) = self.pools_key(id) {
            return self.steps.pools.get(&own);
        }
        let Some(live) = self.allocations.get(&allocation) else {
            return self.gathers.get(&allocation).map(|gather| &gather.pools);
        };
        Some(if id == allocation { &live.own } else { &live.cores })
    }

    /// Cores and memory in bytes that an allocation holds on each of its nodes, or on those of an array's task; empty
    /// while one of its nodes is away.
    pub(super) fn sizes_in(&self, allocation: JobId, task: Option<u32>) -> Vec<(u32, u64)> {
        let held =
            self.durable.allocations.get(&allocation).map_or(0, |held| held.holds.len() + held.missing());
        let live = self.allocations.get(&allocation).filter(|live| live.cores.len() == held);
        let pools = live.into_iter().flat_map(|live| &live.cores);
        let pools = pools.filter(|(node, _)| self.task_has_node(allocation, task, **node));
        pools.map(|(_, cores)| (cores.all_carved(), cores.memory_bytes())).collect()
    }

    /// The pool on a node that a job takes cores from: its allocation's, or the node's own.
    pub(super) fn pool(&self, id: JobId, node: NodeId) -> Option<&Cores> {
        match self.allocation_of(id) {
            Some(allocation) => self.pools(id, allocation)?.get(&node),
            None => self.nodes.get(&node).map(|node| &node.cores),
        }
    }

    pub(super) fn pool_mut(&mut self, id: JobId, node: NodeId) -> Option<&mut Cores> {
        if let Some(own) = self.pools_key(id) {
            return self.steps.pools.get_mut(&own)?.get_mut(&node);
        }
        match self.allocation_of(id) {
            Some(allocation) => {
                let Some(live) = self.allocations.get_mut(&allocation) else {
                    return self.gathers.get_mut(&allocation)?.pools.get_mut(&node);
                };
                if id == allocation { &mut live.own } else { &mut live.cores }.get_mut(&node)
            }
            None => self.nodes.get_mut(&node).map(|node| &mut node.cores),
        }
    }

    /// The allocation that a job runs in. A script's allocation has the script's job number.
    pub(super) fn allocation_of(&self, id: JobId) -> Option<JobId> {
        let wants = &self.durable.jobs.get(&id)?.wants;
        if wants.holds.is_some() { Some(id) } else { wants.allocation }
    }

    /// Whether a job runs in a script's allocation.
    pub(super) fn is_step(&self, id: JobId) -> bool {
        self.allocation_of(id).is_some_and(|outer| outer != id && self.durable.jobs.contains_key(&outer))
    }

    /// Whether a job takes its cores from an allocation. False for a script whose own allocation still waits for nodes.
    pub(super) fn is_inside(&self, id: JobId) -> bool {
        self.allocation_of(id).is_some_and(|allocation| {
            allocation != id || !self.lacks_nodes(id) || self.is_moving_placeholder(id)
        })
    }

    /// Whether `id` is an allocation that waits for nodes.
    pub(super) fn lacks_nodes(&self, id: JobId) -> bool {
        self.durable.allocations.get(&id).is_some_and(|allocation| allocation.missing() > 0)
    }

    /// Whether `id` is a running allocation that has lost nodes.
    pub(super) fn needs_replacement(&self, id: JobId) -> bool {
        self.durable.allocations.get(&id).is_some_and(|it| it.began.is_some() && it.missing() > 0)
    }

    /// Creates an allocation, or answers with the existing one of the same key.
    pub(super) fn on_allocate(&mut self, request: Request, asked: AllocationRequest, out: &mut Vec<Action>) {
        let AllocationRequest { key, uid, wants } = asked;
        let mut known = self.durable.allocations.iter();
        if let Some((id, _)) = known.find(|(_, allocation)| (allocation.uid, allocation.key) == (uid, key)) {
            self.allocated.push((self.seq, request, *id));
            return;
        }
        let refused = |text: String| Action::Refused { request, status: exit::DC_ERROR, text };
        if !self.has_space {
            return out.push(refused("the scheduler's disk is full: try again later".to_owned()));
        }
        if let Err(text) = self.check_allocation_fits(&wants) {
            return out.push(refused(text));
        }
        let allocation = self.durable.last_job + 1;
        self.commit(ClusterRecord::Allocation { allocation, key, uid, wants }, out);
        self.allocated.push((self.seq, request, allocation));
        self.allocations.insert(allocation, LiveAllocation::default());
        self.hungry.insert(allocation);
        self.is_dirty = true;
        self.ask_sync(out);
    }

    /// Refuses an allocation with more cores on a node than the largest node has.
    pub(super) fn check_allocation_fits(&self, wants: &AllocationWants) -> Result<(), String> {
        let on_demand = self.on_demand.sizes.iter().map(|(cores, _)| *cores);
        let most = self.nodes.values().map(|node| node.cores.all()).chain(on_demand).max().unwrap_or(0);
        if wants.cores > most && most > 0 {
            return Err(format!("it wants {} cores on a node, and the largest has {most}", wants.cores));
        }
        Ok(())
    }

    /// Answers allocation requests whose records are on disk.
    pub(super) fn tell_allocated(&mut self, out: &mut Vec<Action>) {
        let durable_seq = self.durable_seq;
        self.allocated.retain(|(seq, request, allocation)| {
            let waits = *seq > durable_seq;
            if !waits {
                out.push(Action::Allocated { request: *request, allocation: *allocation });
            }
            waits
        });
    }

    /// Gives an allocation all its nodes if they are free at once, else reserves nodes for it. Returns whether it got
    /// them.
    pub(super) fn serve_allocation(
        &mut self,
        now: Tick,
        id: JobId,
        looks: &mut u32,
        out: &mut Vec<Action>,
    ) -> bool {
        let Some(allocation) = self.durable.allocations.get(&id) else { return true };
        let (wants, cores) = (allocation.wants.nodes.clone(), allocation.wants.cores);
        let resources = allocation.wants.resources.clone();
        let (count, has_begun) = (allocation.missing(), allocation.began.is_some());
        if count == 0 || self.durable.jobs.get(&id).is_some_and(|script| script.over.is_some()) {
            self.note_served(id);
            return true;
        }
        if self.has_lost_command(id) {
            return false;
        }
        let free = self.nodes_for_allocation(id, looks);
        if free.len() < count || self.lacks_command(id) {
            let whole =
                super::keep::Whole { nodes: count, cores, ranks: Spread::default(), is_alone: cores == 0 };
            self.keep_nodes(id, &wants, whole);
            return false;
        }
        for node in free {
            let Some(of) = self.nodes.get(&node).map(|node| &node.cores) else { continue };
            let (picked, devices) = match cores {
                0 => (of.pick(of.free()), of.stock.free.clone()),
                _ => of.pick_with(cores, &resources, 1),
            };
            let cpus = of.cpus(&picked);
            self.commit(ClusterRecord::AllocationHolds { allocation: id, node, cpus, devices }, out);
            self.hold(id, node);
        }
        self.note_served(id);
        self.ask_sync(out);
        if has_begun {
            // The allocation has only replaced a failed node, which its jobs may be waiting for.
            self.is_dirty = true;
            return true;
        }
        self.commit(ClusterRecord::AllocationBegan { allocation: id, at: now }, out);
        self.limit_allocation(id);
        out.push(Action::Granted { allocation: id });
        true
    }

    /// The nodes that an allocation could have now; fewer than it lacks if there are not enough.
    pub(super) fn nodes_for_allocation(&self, id: JobId, looks: &mut u32) -> Vec<NodeId> {
        let Some(allocation) = self.durable.allocations.get(&id).filter(|it| it.missing() > 0) else {
            return Vec::new();
        };
        let (wants, cores, count) = (&allocation.wants.nodes, allocation.wants.cores, allocation.missing());
        let cores_max = self.order.gate.map_or(u64::MAX, |gate| gate.cores_left) / count as u64;
        let mem_bytes = self.memory_asked(id);
        let least =
            self.order.gate.filter(|_| cores == 0).map_or(cores, |gate| self.extent(gate.queue).smallest);
        let is_free = |node: &NodeId| {
            *looks = looks.saturating_sub(1);
            let free = self.free_for(id, *node);
            free >= least
                && self.nodes.get(node).map(|node| &node.cores).is_some_and(|of| {
                    let needed = if cores == 0 { of.all() } else { cores };
                    u64::from(needed) <= cores_max
                        && free >= needed
                        && of.memory_free_bytes() >= mem_bytes
                        && self.ranks_equipped(id, of) > 0
                        && self.ranks_spared(id, *node, of.memory_share(needed), 1) > 0
                        && self.may_use(id, wants, *node)
                })
        };
        let large = self.rooms.iter().take_while(|(free, ..)| free.0 >= least).map(|(.., node)| *node);
        let are_enough = large.clone().nth(count - 1).is_some();
        if are_enough { large.filter(is_free).take(count).collect() } else { Vec::new() }
    }

    /// The memory that a script needs on each node, or another job for one subtask.
    pub(super) fn memory_asked(&self, id: JobId) -> u64 {
        let awake = self.jobs.get(&id).filter(|live| live.job.is_some() && !self.lacks_nodes(id));
        let submitted = || self.durable.jobs.get(&id).map_or(0, |kept| kept.wants.ticket.mem_bytes);
        awake.map_or_else(submitted, |live| live.mem_bytes_max)
    }

    /// Takes an allocation out of the pending jobs, unless its script still needs cores.
    fn note_served(&mut self, id: JobId) {
        if self.jobs.get(&id).is_none_or(|live| !live.is_hungry) {
            self.hungry.remove(&id);
        }
    }

    /// Takes the cores that an allocation holds out of the node's pool.
    fn hold(&mut self, id: JobId, node_id: NodeId) {
        let cpus = self.durable.allocations.get(&id).and_then(|allocation| allocation.holds.get(&node_id));
        let (Some(cpus), Some(node)) = (cpus, self.nodes.get_mut(&node_id)) else { return };
        let Some(live) = self.allocations.get_mut(&id).filter(|live| !live.cores.contains_key(&node_id))
        else {
            return;
        };
        let mut cores = node.cores.with_cpus(cpus);
        cores.retain(|core| node.cores.are_free(&[*core]));
        if cores.is_empty() {
            return;
        }
        let devices =
            self.durable.allocations.get(&id).and_then(|allocation| allocation.devices.get(&node_id));
        node.cores.stock.tie(&cores, devices.cloned().unwrap_or_default());
        let carved = node.cores.carve(&cores);
        if self.durable.jobs.contains_key(&id) {
            // The script's memory is a limit, and is not counted a second time.
            live.own.insert(node_id, carved.with_memory(node.cores.memory_bytes()));
        }
        let taken = Amount::carved(&carved);
        live.cores.insert(node_id, carved);
        node.jobs.insert(id);
        self.hungry.touch(id);
        self.note_taken(node_id, &taken);
        self.note_room(node_id);
    }

    /// A node has registered with all cores free: allocations get theirs back before any job does.
    pub(super) fn hold_again(&mut self, node: NodeId) {
        let holders = self.durable.allocations.iter().filter(|(_, held)| held.holds.contains_key(&node));
        for id in holders.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.hold(id, node);
        }
        self.is_dirty = true;
    }

    /// Drops allocations' cores on a node that is lost or whose cores have changed. Jobs have already lost their shares
    /// there.
    pub(super) fn lose_holds(&mut self, node_id: NodeId) {
        let Some(node) = self.nodes.get_mut(&node_id) else { return };
        for (id, live) in &mut self.allocations {
            if live.give_back(*id, node_id, node) {
                self.hungry.touch(*id);
            }
        }
        self.note_room(node_id);
    }

    /// Makes a script's allocation wait for another node in place of a failed one, unless one of its jobs still runs
    /// there.
    pub(super) fn replace_node(&mut self, id: JobId, node: NodeId, out: &mut Vec<Action>) {
        let is_held = self.holds(id).is_some_and(|holds| holds.contains_key(&node));
        let is_there = |job: &JobId| self.jobs.get(job).is_some_and(|live| live.parts.cores_on(node) > 0);
        let Some(live) =
            self.allocations.get_mut(&id).filter(|live| is_held && !live.jobs.iter().any(is_there))
        else {
            return;
        };
        if let Some(there) = self.nodes.get_mut(&node) {
            live.give_back(id, node, there);
        }
        self.commit(ClusterRecord::AllocationDrops { allocation: id, node }, out);
        self.hungry.insert(id);
        self.order.short_allocations.insert(id);
        self.note_room(node);
        self.is_dirty = true;
    }

    /// After a restart: restores allocations from the journal. They get their cores on a node when it
    /// registers.
    pub(super) fn take_up_allocations(&mut self) {
        for id in self.durable.allocations.keys().copied().collect::<Vec<_>>() {
            self.allocations.insert(id, LiveAllocation::default());
            self.limit_allocation(id);
            if self.lacks_nodes(id) {
                self.hungry.insert(id);
            }
            if self.needs_replacement(id) {
                self.order.short_allocations.insert(id);
            }
        }
        self.is_dirty = true;
    }

    /// Ends an allocation at its time limit. The limit may have been extended since this deadline was set.
    pub(super) fn on_allocation_due(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        if !self.is_overdue(now, id) || self.is_requeued(id) {
            return;
        }
        if self.is_run_time_open(now, id)
            || self.job(id).is_some_and(|it| it.job().is_none_or(|job| job.is_idle()))
        {
            self.due_jobs.insert((now + super::outage::DEFERRAL_NS, id));
        } else {
            self.on_free(now, id, StopReason::TimeLimit, out);
        }
    }

    fn is_overdue(&self, now: Tick, id: JobId) -> bool {
        self.durable.allocations.get(&id).and_then(|held| held.due()).is_some_and(|due| due <= now)
    }

    pub(super) fn limit_allocation(&mut self, id: JobId) {
        let Some(allocation) = self.durable.allocations.get(&id).filter(|it| !it.is_freed) else { return };
        if let Some(due) = allocation.due() {
            self.due_jobs.insert((due, id));
        }
    }

    /// Ends an allocation that is released or over its time limit: its jobs are stopped for this reason, and
    /// its cores become free when the last of them has ended.
    pub(super) fn on_free(&mut self, now: Tick, id: JobId, reason: StopReason, out: &mut Vec<Action>) {
        if self.durable.allocations.get(&id).is_none_or(|allocation| allocation.is_freed) {
            return;
        }
        self.commit(ClusterRecord::AllocationFreed { allocation: id }, out);
        self.hungry.remove(&id);
        self.stop_allocation(now, id, reason, out);
    }

    /// After a restart: continues to free allocations, and frees those whose job has ended.
    pub(super) fn go_on_freeing(&mut self, now: Tick, out: &mut Vec<Action>) {
        let has_ended = |id: &JobId| self.jobs.get(id).is_some_and(|live| live.ended.is_some());
        for id in self.durable.allocations.keys().copied().filter(has_ended).collect::<Vec<_>>() {
            self.on_free(now, id, STOPPED, out);
        }
        let freed = self.durable.allocations.iter().filter(|(_, allocation)| allocation.is_freed);
        for id in freed.map(|(id, _)| *id).collect::<Vec<_>>() {
            let reason = if self.is_overdue(now, id) { StopReason::TimeLimit } else { STOPPED };
            self.stop_allocation(now, id, reason, out);
        }
    }

    fn stop_allocation(&mut self, now: Tick, id: JobId, reason: StopReason, out: &mut Vec<Action>) {
        let jobs = self.allocations.get(&id).map_or_else(BTreeSet::new, |live| live.jobs.clone());
        for job in jobs {
            let why = match reason {
                StopReason::TimeLimit if job == id => "stopped at its time limit (-t)".to_owned(),
                _ => format!("its allocation {id} has ended"),
            };
            self.stop_job(now, job, reason, why, out);
        }
        self.maybe_end_allocation(id, out);
    }

    /// Adds a job to its allocation, which lasts until all its jobs have ended.
    pub(super) fn enter_allocation(&mut self, job: JobId) {
        self.enter_script(job);
        let allocation = self.allocation_of(job);
        if let Some(live) = allocation.and_then(|id| self.allocations.get_mut(&id)) {
            live.jobs.insert(job);
        }
    }

    /// Removes an ended job from its allocation. The end of a script also frees the script's allocation.
    pub(super) fn leave_allocation(&mut self, now: Tick, job: JobId, out: &mut Vec<Action>) {
        self.leave_script(now, job, out);
        let Some(id) = self.allocation_of(job) else { return };
        if let Some(live) = self.allocations.get_mut(&id) {
            live.jobs.remove(&job);
        }
        self.look_again(id);
        if id == job {
            self.on_free(now, id, STOPPED, out);
        }
        self.maybe_end_allocation(id, out);
    }

    fn maybe_end_allocation(&mut self, id: JobId, out: &mut Vec<Action>) {
        let is_freed = self.durable.allocations.get(&id).is_some_and(|allocation| allocation.is_freed);
        if !is_freed || self.allocations.get(&id).is_some_and(|live| !live.jobs.is_empty()) {
            return;
        }
        self.give_back_held(id);
        self.allocations.remove(&id);
        self.commit(ClusterRecord::AllocationEnded { allocation: id }, out);
        out.push(Action::AllocationEnded { allocation: id });
    }

    /// Returns an allocation's cores to their nodes, and removes its deadline.
    pub(super) fn give_back_held(&mut self, id: JobId) {
        if let Some(due) = self.durable.allocations.get(&id).and_then(super::durable::Allocation::due) {
            self.due_jobs.remove(&(due, id));
        }
        let Some(live) = self.allocations.get_mut(&id) else { return };
        live.own.clear();
        self.hungry.touch(id);
        for (node_id, cores) in std::mem::take(&mut live.cores) {
            if let Some(node) = self.nodes.get_mut(&node_id) {
                node.cores.join_again(&cores);
                node.jobs.remove(&id);
            }
            self.note_room(node_id);
        }
        self.is_dirty = true;
    }

    /// Removes a job from a node on which it has no cores left.
    pub(super) fn leave_node(&mut self, id: JobId, node: NodeId) {
        let holds = self.allocations.get(&id).is_some_and(|live| live.cores.contains_key(&node));
        let Some(node) = self.nodes.get_mut(&node) else { return };
        node.stops.remove(&id);
        if !holds {
            node.jobs.remove(&id);
        }
    }

    /// Checks that the allocation exists, belongs to this user and is not being freed. A script that awaits its rerun
    /// accepts no job either: a late job of its last run would run beside the next.
    pub(super) fn check_allocation(&self, id: JobId, uid: u32) -> Result<(), String> {
        // After a crash of the scheduler, a rerun may have started without a record of its launch.
        let is_between_runs = || {
            self.awaits_rerun(id) && self.job(id).and_then(|view| view.job()).is_none_or(|job| job.is_idle())
        };
        match self.durable.allocations.get(&id) {
            Some(allocation) if allocation.uid != uid => Err(format!("allocation {id} is another user's")),
            Some(allocation) if !allocation.is_freed && !self.is_requeued(id) && !is_between_runs() => Ok(()),
            _ => Err(format!("there is no allocation {id} any more")),
        }
    }
}

#[cfg(test)]
#[path = "allocation_tests.rs"]
mod tests;
