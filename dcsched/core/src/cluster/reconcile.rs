//! Reconciliation when a node registers: attempts known to both sides continue; those the node does not know are
//! abandoned and run again; those the scheduler does not want there are killed.

use super::node::LiveNode;
use super::start_failure::{UNSTARTED, given_up};
use super::{Action, Cluster, JobId, NodeId, Registration};
use crate::job::Event as JobEvent;
use dc_model::cluster::ClusterRecord;
use dc_model::cluster::node::Held;
use dc_model::wire::FileFootprint;
use dc_model::{Attempt, GiveUp, JobUuid, Outcome, SubtaskId, Tick};
use std::collections::BTreeSet;

const SIGKILL: u8 = 9;

impl Cluster {
    /// After replay: recovers all jobs, and waits up to a lease for the nodes that were up.
    pub(super) fn on_begin(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.has_begun = true;
        self.downtime.last_run.get_or_insert(now);
        let up = self.durable.nodes.iter().filter(|(_, seen)| seen.up).map(|(id, _)| *id);
        for id in up.collect::<Vec<_>>() {
            self.nodes.insert(id, LiveNode::unheard());
            self.expected.insert(id);
            // Leases from before the restart may be longer than the configured one.
            let lease_ns = self.durable.lease_ns.max(self.config.lease_ns);
            self.leases.grant(now, id, lease_ns, &self.config);
        }
        // A crash may have kept the records of an allocation's cores and lost that of its start.
        let torn = self.durable.allocations.iter().filter(|(_, it)| {
            it.began.is_none() && !it.is_freed && !it.holds.is_empty() && it.missing() == 0
        });
        for allocation in torn.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.commit(ClusterRecord::AllocationBegan { allocation, at: now }, out);
        }
        self.take_up_allocations();
        for id in self.durable.jobs.keys().copied().collect::<Vec<_>>() {
            self.take_up(now, id, out);
        }
        self.go_on_freeing(now, out);
        self.stop_gathers(now, out);
        self.take_up_order(out);
        for id in self.uncertain.clone() {
            self.give_up_unknown(now, id, None, out);
        }
    }

    /// Handles a node's registration. The node has not yet listed what it runs.
    pub(super) fn on_registered(&mut self, now: Tick, registration: Registration, out: &mut Vec<Action>) {
        if self.twin(&registration, now).is_some() {
            return;
        }
        let id = match self.durable.by_name.get(&registration.name) {
            Some(id) => *id,
            None => {
                let node = self.durable.last_node + 1;
                self.commit(ClusterRecord::NodeSeen { node, name: registration.name.clone() }, out);
                node
            }
        };
        self.measure_gap(now, id, &registration, out);
        let away_since = self.last_contact(now, id);
        self.on_node_back(now, id, away_since);
        let live = self.nodes.entry(id).or_insert_with(LiveNode::unheard);
        let is_changed = !live.cores.is_same(&registration.topology);
        if is_changed || live.is_rebooted(&registration) {
            // Changed cores cannot be matched with the old ones. After a reboot all that ran there is dead, but the
            // node may have saved the ends of scripts.
            for job in live.jobs.iter().copied().collect::<Vec<_>>() {
                if is_changed || !self.is_script(job) {
                    self.credit_downtime(now, job, id, away_since, out);
                    self.lose_parts(now, job, id, GiveUp::NodeLost, out);
                }
            }
        }
        if is_changed {
            self.lose_holds(id);
        }
        if let Some(live) = self.nodes.get_mut(&id) {
            live.register(now, &registration, self.config.lease_ns);
            live.away_since.get_or_insert(away_since);
        }
        self.hold_again(id);
        self.tell_withdrawn(now, id, out);
        // The lease must be durable before anything is launched on the node.
        self.tell_lease(out);
        let home = registration.incarnation.home;
        let seen = self.durable.nodes.get(&id);
        let (is_up, is_at_home) = seen.map_or((false, false), |seen| (seen.up, seen.home == Some(home)));
        if !is_at_home {
            self.commit(ClusterRecord::NodeHome { node: id, home }, out);
        }
        if !is_up {
            self.commit(ClusterRecord::NodeUp { node: id }, out);
        }
        if !is_up || !is_at_home {
            let seq = self.seq;
            self.nodes.entry(id).and_modify(|node| node.up_seq = seq);
            self.up_pending.push_back((seq, id));
            self.ask_sync(out);
        }
        self.leases.grant(now, id, self.config.lease_ns, &self.config);
        out.push(Action::Welcome { name: registration.name, node: id });
    }

    /// Journals the longest lease that a node may hold, if it has changed.
    fn tell_lease(&mut self, out: &mut Vec<Action>) {
        let held = self.nodes.values().map(|node| node.lease_ns);
        let of_before = if self.expected.is_empty() { 0 } else { self.durable.lease_ns };
        let lease_ns = held.max().unwrap_or(0).max(of_before).max(self.config.lease_ns);
        if lease_ns != self.durable.lease_ns {
            self.commit(ClusterRecord::LeaseTold { lease_ns }, out);
        }
    }

    /// Reconciles the attempts of one job that a registering node lists.
    pub(super) fn on_held(
        &mut self,
        now: Tick,
        node: NodeId,
        uuid: JobUuid,
        starter: u64,
        held: Vec<Held>,
        out: &mut Vec<Action>,
    ) {
        let id = match self.open_job(uuid) {
            Ok(id) => id,
            Err(remove) => {
                for Held { subtask, attempt, .. } in held.into_iter().filter(|held| !held.ended) {
                    out.push(Action::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL });
                }
                return out.push(Action::Close { node, job: uuid, remove });
            }
        };
        let _ = starter;
        self.wake(now, id, out);
        self.open_pools(id);
        self.set_opened(id, node, true);
        self.reinstate(now, node, id, &held, out);
        let mut known = BTreeSet::new();
        let mut owed = BTreeSet::new();
        let (mut adoptable, mut ran) = (Vec::new(), Vec::new());
        held.iter()
            .filter(|it| !it.ended)
            .for_each(|it| self.note_launch_arrived(id, it.subtask, it.attempt));
        for held in held {
            let Some(live) = self.jobs.get(&id) else { return };
            let Some(job) = &live.job else { return };
            let (subtask, attempt) = (held.subtask, held.attempt);
            let running = job.running(held.subtask).filter(|running| running.attempt == held.attempt);
            if !held.ended && (running.is_some() || job.is_unknown(subtask, attempt)) {
                self.downtime.on_survivor(id);
            }
            let is_here =
                running.is_some_and(|running| live.parts.node_of(running.placement.part) == Some(node));
            if is_here || (held.ended && job.is_unknown(held.subtask, held.attempt)) {
                known.insert(held.subtask);
                let stops = self.nodes.get(&node).and_then(|there| there.stops.get(&id));
                if held.ended {
                    owed.insert((subtask, attempt));
                    ran.push(JobEvent::Ran { subtask, attempt, rank: held.rank, cpus: held.cpus, node });
                } else if let Some(signal) = stops.and_then(|stops| stops.get(&(subtask, attempt))) {
                    out.push(Action::Stop { node, job: uuid, subtask, attempt, signal: *signal });
                }
            } else if job.is_unknown(held.subtask, held.attempt) {
                known.insert(held.subtask);
                adoptable.push(held);
            } else if !held.ended {
                out.push(Action::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL });
            }
        }
        if !ran.is_empty() {
            self.note_begun(now, id, out);
            self.step_job_all(now, id, ran, out);
        }
        if self.counting(id).is_some_and(|job| !job.spec().is_gang()) {
            // One node share for each rank, which then has exactly the devices that the rank uses.
            adoptable.sort_by(|a, b| a.devices.cmp(&b.devices));
            for rank in adoptable.chunk_by(|a, b| a.devices == b.devices) {
                self.adopt(now, id, node, uuid, rank.to_vec(), out);
            }
        } else {
            self.adopt(now, id, node, uuid, adoptable, out);
        }
        let Some(live) = self.nodes.get_mut(&node) else { return };
        if owed.is_empty() {
            live.outstanding.remove(&id);
        } else {
            live.outstanding.insert(id, owed);
        }
        if let Some(link) = &mut live.link {
            link.held.insert(id, known);
        }
    }

    /// Gives cores again to attempts that have run on a node since before the scheduler's restart.
    fn adopt(
        &mut self,
        now: Tick,
        id: JobId,
        node: NodeId,
        uuid: JobUuid,
        mut held: Vec<Held>,
        out: &mut Vec<Action>,
    ) {
        if held.is_empty() {
            return;
        }
        // Bound attempts have fixed cores; the others take what is left.
        held.sort_by_key(|held| held.cpus.is_empty());
        let mut all: Vec<u32> = Vec::new();
        let mut of_each: Vec<(Held, Vec<u32>)> = Vec::new();
        for held in held {
            let (subtask, attempt) = (held.subtask, held.attempt);
            let kill = Action::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL };
            let (Some(live), Some(pool)) = (self.jobs.get(&id), self.pool(id, node)) else {
                out.push(kill);
                continue;
            };
            let need = live.job.as_ref().and_then(|job| job.spec().needs.get(held.subtask.index()));
            let wanted = need.map_or(1, |need| need.cores.max(1));
            let cores = if held.cpus.is_empty() {
                let free = pool.pick(pool.free());
                free.into_iter().filter(|core| !all.contains(core)).take(wanted as usize).collect()
            } else {
                pool.with_cpus(&held.cpus)
            };
            let is_possible = !cores.is_empty() && pool.are_free(&cores);
            if is_possible {
                all.extend(cores.iter().filter(|core| !all.contains(core)).copied().collect::<Vec<_>>());
                of_each.push((held, cores));
            } else {
                out.push(kill);
            }
        }
        all.sort_unstable();
        let memory = |held: &Held| {
            let needs = self.jobs.get(&id).and_then(|live| live.job.as_ref()).map(|job| &job.spec().needs);
            needs.and_then(|needs| needs.get(held.subtask.index())).map_or(0, |need| need.mem_bytes)
        };
        let memory_bytes = of_each.iter().fold(0u64, |sum, (held, _)| sum.saturating_add(memory(held)));
        let adopted = |part: u32| {
            let at = |core: &u32| all.binary_search(core).ok().map(|at| at as u32);
            let adopted = |(held, cores): &(Held, Vec<u32>)| JobEvent::Adopted {
                subtask: held.subtask,
                attempt: held.attempt,
                rank: held.rank,
                part,
                cores: cores.iter().filter_map(at).collect(),
            };
            let withdrawn = JobEvent::Withdrawn { node, is_withdrawn: true };
            std::iter::once(withdrawn).chain(of_each.iter().map(adopted)).collect()
        };
        if !of_each.is_empty() {
            self.note_begun(now, id, out);
        }
        if (self.counting(id).is_some() || self.shares_devices(id))
            && let Some(pool) = self.pool_mut(id, node)
        {
            pool.stock.tie(&all, of_each.iter().flat_map(|(held, _)| held.devices.clone()).collect());
        }
        self.join(now, id, node, &all, memory_bytes, adopted, out);
        self.note_running(now, id);
    }

    /// Handles the end of a node's listing: attempts that it did not list do not run there.
    pub(super) fn on_settled(&mut self, now: Tick, node: NodeId, out: &mut Vec<Action>) {
        let Some(live) = self.nodes.get_mut(&node) else { return };
        let Some(link) = live.link.as_mut().filter(|link| !link.settled) else { return };
        link.settled = true;
        let booted = link.booted;
        let held = std::mem::take(&mut link.held);
        live.outstanding.retain(|id, _| held.contains_key(id));
        let away_since = live.away_since.take().unwrap_or(now);
        let jobs: Vec<_> = live.jobs.union(&self.uncertain).copied().collect();
        for id in live.opened.clone().into_iter().filter(|id| !held.contains_key(id)) {
            self.set_opened(id, node, false);
        }
        for id in jobs {
            if held.get(&id).is_none_or(BTreeSet::is_empty) {
                self.credit_lost_attempts(now, id, node, away_since, out);
                if self.relaunch(now, id, node, (booted, away_since), out) {
                    continue;
                }
                let is_gang =
                    self.job(id).and_then(|view| view.job()).is_some_and(|job| job.spec().is_gang());
                if is_gang && !self.attempts_on(id, node).is_empty() {
                    self.lose_parts(now, id, node, GiveUp::NodeLost, out);
                }
            }
            let mut missing = self.attempts_on(id, node);
            missing.retain(|(subtask, _)| held.get(&id).is_none_or(|known| !known.contains(subtask)));
            for attempt in missing {
                let outcome = if self.is_script(id) && self.was_lost_in_transit(id, attempt, booted) {
                    UNSTARTED
                } else {
                    Outcome::Signalled(SIGKILL)
                };
                self.step_job(now, id, given_up(attempt, outcome), out);
            }
        }
        self.tell_withdrawn(now, node, out);
        self.account_for(now, node, out);
        self.is_dirty = true;
    }

    /// Repeats the launch of a gang's ranks on a node that the launch never reached. If the gang is being stopped,
    /// these ranks end unstarted instead. Returns whether the launch was lost in this way.
    fn relaunch(
        &mut self,
        now: Tick,
        id: JobId,
        node: NodeId,
        (booted, last_contact): (Tick, Tick),
        out: &mut Vec<Action>,
    ) -> bool {
        let Some(job) = self.job(id).and_then(|view| view.job()).filter(|job| job.spec().is_gang()) else {
            return false;
        };
        let mut lost = self.attempts_on(id, node);
        let needs_cores = lost.is_empty();
        lost.extend(job.unknown_on(node));
        let is_unsent = |it: &(SubtaskId, Attempt)| {
            job.is_heard(it.0, it.1)
                && self.was_lost_in_transit(id, *it, booted)
                && !self.is_launch_old(id, it.1, last_contact)
        };
        if lost.is_empty() || !lost.iter().all(is_unsent) {
            return false;
        }
        let events: Vec<_> = match job.nodes_of_ranks() {
            Some(nodes) => {
                let parts =
                    if needs_cores { self.take_step_cores_again(now, id, node, &nodes) } else { Vec::new() };
                // Gangs that are not steps get no cores here, and start anew. These ranks have written nothing.
                let is_given_up = needs_cores && parts.is_empty();
                let footprint = |(subtask, attempt)| JobEvent::Footprint {
                    subtask,
                    attempt,
                    footprint: FileFootprint::NoFiles,
                };
                let evidence = lost.into_iter().filter(|_| is_given_up).map(footprint);
                parts.into_iter().chain(evidence).chain([JobEvent::Relaunch { node }]).collect()
            }
            None => lost.into_iter().map(|attempt| given_up(attempt, UNSTARTED)).collect(),
        };
        self.step_job_all(now, id, events, out);
        true
    }

    /// Records that a launch reached its node. Should the node later not know the attempt, it has lost its files and
    /// not just the launch.
    pub(super) fn note_launch_arrived(&mut self, id: JobId, subtask: SubtaskId, attempt: Attempt) {
        let Some((view, job)) = self.job(id).and_then(|view| Some((view, view.job()?))) else { return };
        if (view.is_script() || job.spec().is_gang()) && job.is_heard(subtask, attempt) {
            self.jobs.entry(id).and_modify(|live| _ = live.started.insert(subtask, attempt));
        }
    }

    /// Whether a gang's launch had time to reach a node long before the node was last heard.
    fn is_launch_old(&self, id: JobId, attempt: Attempt, last_contact: Tick) -> bool {
        let began = self.durable.jobs.get(&id).and_then(|kept| kept.began).filter(|_| attempt == Attempt(1));
        began.is_some_and(|began| last_contact.saturating_sub(began) > 2 * self.config.lease_ns)
    }

    /// Whether an attempt that its node does not know has never started. A node keeps the job's directory otherwise,
    /// unless a reboot has emptied its file system, or the job has ended in a history that a restore has lost.
    fn was_lost_in_transit(&self, id: JobId, (subtask, attempt): (SubtaskId, Attempt), booted: Tick) -> bool {
        let (Some(kept), Some(live)) = (self.durable.jobs.get(&id), self.jobs.get(&id)) else { return false };
        // Such a launch waits for the disk, and so for the record of the job's start.
        let is_unsent = kept.wants.no_requeue && kept.began.is_none();
        // Pauses shift the start time, so then only the submission is known to precede every launch.
        let first_launch = kept.began.filter(|_| kept.incidents().paused_until == 0);
        (is_unsent || booted <= first_launch.unwrap_or(kept.wants.ticket.submitted))
            && attempt.0 >= kept.incidents().attempt_min
            && live.started.get(&subtask) != Some(&attempt)
    }

    /// Attempts that should run on a node; of a script also those from before a restart.
    pub(super) fn attempts_on(&self, id: JobId, node: NodeId) -> Vec<(SubtaskId, Attempt)> {
        let Some(live) = self.jobs.get(&id) else { return Vec::new() };
        let Some(job) = &live.job else { return Vec::new() };
        let is_there = |part: u32| live.parts.node_of(part) == Some(node);
        let unknown = if self.is_script(id) { job.unknown_on(node) } else { Vec::new() };
        job.launched_in(is_there)
            .into_iter()
            .map(|running| (running.subtask, running.attempt))
            .chain(unknown)
            .collect()
    }

    /// Stops waiting for a node after a restart: it has listed what it runs, or is lost.
    pub(super) fn account_for(&mut self, now: Tick, node: NodeId, out: &mut Vec<Action>) {
        self.expected.remove(&node);
        for id in self.uncertain.clone() {
            self.give_up_unknown(now, id, Some(node), out);
        }
    }

    /// Abandons a job's attempts that will never be reported: those of `node`, which has listed its attempts of this
    /// job, and all others once every node has.
    pub(super) fn give_up_unknown(
        &mut self,
        now: Tick,
        id: JobId,
        node: Option<NodeId>,
        out: &mut Vec<Action>,
    ) {
        let owes = |node: &LiveNode| node.outstanding.contains_key(&id);
        if !self.uncertain.contains(&id) {
            return;
        }
        if self.expected.is_empty() && !self.nodes.values().any(owes) {
            self.uncertain.remove(&id);
            // Licenses that the job may have held are available again.
            self.is_dirty = true;
            self.step_job(now, id, JobEvent::GiveUpUnknown { node: None }, out);
        } else if node.is_some_and(|node| !self.nodes.get(&node).is_some_and(owes)) {
            self.step_job(now, id, JobEvent::GiveUpUnknown { node }, out);
        }
    }

    /// Removes a reported end from those that are outstanding on a node.
    pub(super) fn on_end_reported(
        &mut self,
        now: Tick,
        node: NodeId,
        id: JobId,
        attempt: (SubtaskId, Attempt),
        out: &mut Vec<Action>,
    ) {
        let Some(live) = self.nodes.get_mut(&node) else { return };
        let Some(owed) = live.outstanding.get_mut(&id) else { return };
        owed.remove(&attempt);
        if owed.is_empty() {
            live.outstanding.remove(&id);
            // Until then, `on_listing_complete` has yet to tell lost launches from lost runs.
            let settled = live.is_settled().then_some(node);
            self.give_up_unknown(now, id, settled, out);
        }
    }
}
