//! Reconciliation when a node registers: attempts known to both sides continue; those the node does not know are
//! abandoned and run again; those the scheduler does not want there are killed.

use super::start_failure::{UNSTARTED_OUTCOME, abandoned_end_event};
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::allocations::allocation;
use crate::cluster::allocations::node_cores;
use crate::cluster::allocations::task_allocations;
use crate::cluster::control::queues;
use crate::cluster::control::suspend;
use crate::cluster::jobs::gather;
use crate::cluster::jobs::script;
use crate::cluster::jobs::step;
use crate::cluster::moves;
use crate::cluster::occupancy::listing;
use crate::cluster::priority::queue_index;
use crate::cluster::request::Request;
use crate::cluster::scheduling::placement;
use crate::cluster::state::live_node::LiveNode;
use crate::cluster::state::time_axis;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId, NodeRegistration};
use dc_job::job::JobEvent;
use dc_model::cluster::ClusterRecord;
use dc_model::cluster::node::HeldAttempt;
use dc_model::wire::FileFootprint;
use dc_model::{Attempt, GiveUp, JobUuid, Outcome, SubtaskId, Tick};
use std::collections::BTreeSet;

const SIGKILL: u8 = 9;

impl Jobs<'_> {
    /// Returns a job's attempts that should run on a node. For a script this includes attempts from before a scheduler
    /// restart.
    pub(crate) fn expected_attempts_on(self, id: JobId, node: NodeId) -> Vec<(SubtaskId, Attempt)> {
        let Some(live) = self.jobs.live.get(&id) else { return Vec::new() };
        let Some(job) = &live.job else { return Vec::new() };
        let is_there = |node_share: u32| live.node_shares.node_of(node_share) == Some(node);
        let unknown = if self.is_script(id) { job.unreported_attempts_on(node) } else { Vec::new() };
        job.attempts_launched_in(is_there)
            .into_iter()
            .map(|running| (running.subtask, running.attempt))
            .chain(unknown)
            .collect()
    }
}

/// Gives a node the cores that it has reported, once no job has any of the old ones.
pub(crate) fn maybe_change_topology(
    tables: &mut Tables,
    id: NodeId,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    let is_idle = tables.nodes().is_node_idle(id);
    let Some(live) = tables.nodes.live.get_mut(&id).filter(|_| is_idle) else { return requests };
    if let Some(next) = live.next_topology.take() {
        live.cores.set_topology(&next.0, next.1);
        tables.queue_index.queue_sizes.take();
        requests.extend(on_node_cores_set(tables, id, out));
    }
    requests
}

fn on_node_cores_set(tables: &mut Tables, id: NodeId, out: &mut Vec<ClusterAction>) -> Vec<Request> {
    let mut requests = Vec::new();
    let size = tables.nodes.live.get(&id).map(|live| live.cores.size());
    if let Some(size) = size.filter(|size| tables.nodes().node_size(id) != Some(size)) {
        tables.commit_record(ClusterRecord::NodeSized { node: id, size }, out);
    }
    tables.update_node_tier(id);
    node_cores::restore_node(tables, id);
    requests.push(Request::UpdateNode(id));
    requests
}

/// Journals the longest lease that a node may hold, if it has changed.
fn record_longest_lease(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    let held = tables.nodes.live.values().map(|node| node.lease_ns);
    let of_before = if tables.nodes.unreported.is_empty() { 0 } else { tables.durable.lease_ns };
    let lease_ns = held.max().unwrap_or(0).max(of_before).max(tables.config.lease_ns);
    if lease_ns != tables.durable.lease_ns {
        tables.commit_record(ClusterRecord::LeaseTold { lease_ns }, out);
    }
}

/// Gives cores again to attempts that have run on a node since before the scheduler's restart.
fn adopt_attempts(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    uuid: JobUuid,
    mut held: Vec<HeldAttempt>,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if held.is_empty() {
        return requests;
    }
    // Bound attempts have fixed cores; the others take what is left.
    held.sort_by_key(|held| held.cpus.is_empty());
    let mut all: Vec<u32> = Vec::new();
    let mut of_each: Vec<(HeldAttempt, Vec<u32>)> = Vec::new();
    for held in held {
        let (subtask, attempt) = (held.subtask, held.attempt);
        let kill = ClusterAction::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL };
        let (Some(live), Some(pool)) =
            (tables.jobs.live.get(&id), tables.allocations().core_pool_for_job(id, node))
        else {
            out.push(kill);
            continue;
        };
        let need = live.job.as_ref().and_then(|job| job.spec().needs.get(held.subtask.index()));
        let wanted = need.map_or(1, |need| need.cores.max(1));
        let cores = if held.cpus.is_empty() {
            let free = pool.pick_free_cores(pool.free_count());
            free.into_iter().filter(|core| !all.contains(core)).take(wanted as usize).collect()
        } else {
            // A script with a shape is bound to all its cores on the node, and its job needs only one.
            let most = if tables.allocations.has_own(id) { wanted as usize } else { usize::MAX };
            pool.cores_with_cpus(&held.cpus).into_iter().take(most).collect::<Vec<_>>()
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
    let memory = |held: &HeldAttempt| {
        let needs = tables.jobs.live.get(&id).and_then(|live| live.job.as_ref()).map(|job| &job.spec().needs);
        needs.and_then(|needs| needs.get(held.subtask.index())).map_or(0, |need| need.mem_bytes)
    };
    let memory_bytes = of_each.iter().fold(0u64, |sum, (held, _)| sum.saturating_add(memory(held)));
    let adopted = |node_share: u32| {
        let at = |core: &u32| all.binary_search(core).ok().map(|at| at as u32);
        let adopted = |(held, cores): &(HeldAttempt, Vec<u32>)| JobEvent::Adopted {
            subtask: held.subtask,
            attempt: held.attempt,
            rank: held.rank,
            node_share,
            cores: cores.iter().filter_map(at).collect(),
        };
        let withdrawn = JobEvent::NodeWithdrawn { node, is_withdrawn: true };
        std::iter::once(withdrawn).chain(of_each.iter().map(adopted)).collect()
    };
    if !of_each.is_empty() {
        requests.push(Request::RecordJobStart(id));
    }
    if (tables.jobs().job_with_gres(id).is_some() || tables.jobs().step_shares_devices(id))
        && let Some(pool) = tables.core_pool_for_job_mut(id, node)
    {
        pool.device_pool
            .assign_with_cores(&all, of_each.iter().flat_map(|(held, _)| held.devices.clone()).collect());
    }
    requests.extend(placement::add_node_share(tables, now, id, node, &all, memory_bytes, adopted));
    requests.push(Request::RecordSuccessfulStart(id));
    requests
}

/// Repeats the launch of a gang's ranks on a node that the launch never reached. If the gang is being stopped,
/// these ranks end unstarted instead. Returns `None` unless the launch was lost in this way.
fn repeat_lost_gang_launch(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    (booted, last_contact): (Tick, Tick),
) -> Option<Request> {
    let job = tables.jobs().decoded_job(id).filter(|job| job.spec().is_gang())?;
    let mut lost = tables.jobs().expected_attempts_on(id, node);
    let needs_cores = lost.is_empty();
    lost.extend(job.unreported_attempts_on(node));
    let is_unsent = |it: &(SubtaskId, Attempt)| {
        job.accepts_reports_of(it.0, it.1)
            && was_lost_in_transit(tables, id, *it, booted)
            && !is_launch_old(tables, id, it.1, last_contact)
    };
    if lost.is_empty() || !lost.iter().all(is_unsent) {
        return None;
    }
    let events: Vec<_> = match job.nodes_of_ranks() {
        Some(nodes) => {
            let node_shares = if needs_cores {
                step::recover_step_cores(tables, now, id, node, &nodes)
            } else {
                Vec::new()
            };
            // Gangs that are not steps get no cores here, and start anew. These ranks have written nothing.
            let is_abandoned = needs_cores && node_shares.is_empty();
            let footprint = |(subtask, attempt)| JobEvent::Footprint {
                subtask,
                attempt,
                footprint: FileFootprint::NoFiles,
            };
            let evidence = lost.into_iter().filter(|_| is_abandoned).map(footprint);
            node_shares.into_iter().chain(evidence).chain([JobEvent::Relaunch { node }]).collect()
        }
        None => lost.into_iter().map(|attempt| abandoned_end_event(attempt, UNSTARTED_OUTCOME)).collect(),
    };
    Some(Request::step(id, events))
}

/// Records that a launch reached its node. Should the node later not know the attempt, it has lost its files and
/// not just the launch.
pub(crate) fn record_launch_arrived(tables: &mut Tables, id: JobId, subtask: SubtaskId, attempt: Attempt) {
    let Some((view, job)) = tables.jobs().get(id).and_then(|view| Some((view, view.job()?))) else { return };
    if (view.kind().runs_script() || job.spec().is_gang()) && job.accepts_reports_of(subtask, attempt) {
        tables.jobs.live.entry(id).and_modify(|live| _ = live.started_attempts.insert(subtask, attempt));
    }
}

/// Whether a gang was launched so long before a node was last heard that the launch had time to reach that node.
fn is_launch_old(tables: &Tables, id: JobId, attempt: Attempt, last_contact: Tick) -> bool {
    let started_at =
        tables.durable.jobs.get(&id).and_then(|entry| entry.started_at).filter(|_| attempt == Attempt(1));
    started_at.is_some_and(|started_at| last_contact.saturating_sub(started_at) > 2 * tables.config.lease_ns)
}

/// Whether the launch of an attempt never reached its node, given that the node does not know the attempt. Had it
/// arrived, the node would have kept the job's directory, unless a reboot has emptied its file system, or the job
/// has ended in a history that a restore has lost.
fn was_lost_in_transit(
    tables: &Tables,
    id: JobId,
    (subtask, attempt): (SubtaskId, Attempt),
    booted: Tick,
) -> bool {
    let (Some(entry), Some(live)) = (tables.durable.jobs.get(&id), tables.jobs.live.get(&id)) else {
        return false;
    };
    // Such a launch waits for the disk, and so for the record of the job's start.
    let is_unsent = entry.resource_request.no_requeue && entry.started_at.is_none();
    // Pauses shift the start time, so then only the submission is known to precede every launch.
    let first_launch = entry.started_at.filter(|_| entry.incidents().paused_until == 0);
    (is_unsent || booted <= first_launch.unwrap_or(entry.resource_request.scheduling.submitted))
        && attempt.0 >= entry.incidents().attempt_min
        && live.started_attempts.get(&subtask) != Some(&attempt)
}

/// Abandons a job's attempts that will never be reported: those of `node`, which has listed its attempts of this
/// job, and all others once every node has.
pub(crate) fn abandon_unreported_attempts(
    tables: &mut Tables,
    id: JobId,
    node: Option<NodeId>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    let has_outstanding_ends = |node: &LiveNode| node.outstanding_ends.contains_key(&id);
    if !tables.jobs.unreconciled.contains(&id) {
        return requests;
    }
    if tables.nodes.unreported.is_empty() && !tables.nodes.live.values().any(has_outstanding_ends) {
        tables.jobs.unreconciled.remove(&id);
        // Licenses that the job may have held are available again.
        tables.pass.is_due = true;
        requests.push(Request::step(id, [JobEvent::AbandonUnreported { node: None }]));
    } else if node.is_some_and(|node| !tables.nodes.live.get(&node).is_some_and(has_outstanding_ends)) {
        requests.push(Request::step(id, [JobEvent::AbandonUnreported { node }]));
    }
    requests
}

/// Removes an attempt whose end has now been reported from the ends that a node announced when it registered.
pub(crate) fn on_end_reported(
    tables: &mut Tables,
    node: NodeId,
    id: JobId,
    attempt: (SubtaskId, Attempt),
) -> Vec<Request> {
    let mut requests = Vec::new();
    let Some(live) = tables.nodes.live.get_mut(&node) else { return requests };
    let Some(outstanding) = live.outstanding_ends.get_mut(&id) else { return requests };
    outstanding.remove(&attempt);
    if outstanding.is_empty() {
        live.outstanding_ends.remove(&id);
        // Until then, `on_listing_complete` has yet to tell lost launches from lost runs.
        let settled = live.has_listed_attempts().then_some(node);
        requests.extend(abandon_unreported_attempts(tables, id, settled));
    }
    requests
}

impl Cluster {
    /// Starts the scheduler after replay: recovers all jobs, and waits up to a lease for the nodes that were up.
    pub(crate) fn on_start(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.has_started = true;
        self.downtime.on_start(now);
        let up =
            self.tables.durable.nodes.iter().filter(|(_, node_record)| node_record.is_up).map(|(id, _)| *id);
        for id in up.collect::<Vec<_>>() {
            self.tables.nodes.live.insert(id, LiveNode::unregistered());
            self.tables.nodes.unreported.insert(id);
            // Leases from before the restart may be longer than the configured one.
            let lease_ns = self.tables.durable.lease_ns.max(self.tables.config.lease_ns);
            self.tables.nodes.leases.grant_lease(now, id, lease_ns, &self.tables.config);
        }
        // A crash may have kept the records of an allocation's cores and lost that of its start.
        let torn = self.tables.durable.allocations.iter().filter(|(_, it)| {
            it.started_at.is_none()
                && !it.is_freed
                && !it.cpus_by_node.is_empty()
                && it.missing_node_count() == 0
        });
        for allocation in torn.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.tables.commit_record(ClusterRecord::AllocationBegan { allocation, at: now }, out);
        }
        // Or only some of the former: what is missing may not be free any more, and the shape is chosen anew.
        let partial = self
            .tables
            .durable
            .allocations
            .iter()
            .filter(|(_, it)| it.started_at.is_none() && it.shape_nodes.is_some());
        let partial = partial.flat_map(|(id, it)| it.cpus_by_node.keys().map(|node| (*id, *node)));
        for (allocation, node) in partial.collect::<Vec<_>>() {
            self.tables.commit_record(ClusterRecord::AllocationDrops { allocation, node }, out);
        }
        allocation::recover_allocations(&mut self.tables);
        moves::recover_moved_jobs(&mut self.tables);
        self.moves.recover_moves(&self.tables);
        queues::update_stopped_queues(&mut self.tables, out);
        self.power.recover_power_saving(&mut self.tables.effects(out));
        task_allocations::recover_task_allocations(&mut self.tables);
        for id in self.tables.durable.jobs.keys().copied().collect::<Vec<_>>() {
            self.recover_job(now, id, out);
        }
        self.resume_freeing_allocations(now, out);
        for array in task_allocations::arrays_with_allocations(&self.tables) {
            self.release_task_allocations(now, array, out);
        }
        let requests = gather::stop_gathers(&mut self.tables);
        self.perform(now, requests, out);
        queue_index::rebuild_queue_index(&mut self.tables, out);
        for id in self.tables.jobs.unreconciled.clone() {
            let requests = abandon_unreported_attempts(&mut self.tables, id, None);
            self.perform(now, requests, out);
        }
    }

    /// Handles a node's registration. The node has not yet listed what it runs.
    pub(crate) fn on_node_registered(
        &mut self,
        now: Tick,
        registration: NodeRegistration,
        out: &mut Vec<ClusterAction>,
    ) {
        if self.tables.nodes().duplicate_node(&registration, now).is_some() {
            return;
        }
        let id = match self.tables.durable.node_by_name.get(&registration.name) {
            Some(id) => *id,
            None => {
                let node = self.tables.durable.last_node + 1;
                self.tables
                    .commit_record(ClusterRecord::NodeSeen { node, name: registration.name.clone() }, out);
                node
            }
        };
        if let Some(error_ns) = time_axis::measure_outage(&self.tables, now, id, &registration) {
            self.close_axis_gap(now, error_ns, out);
        }
        listing::suspend_occupancies(&mut self.tables, id);
        self.held_launches.drop_node(id);
        let away_since = self.downtime.last_node_contact(&self.tables, now, id);
        self.downtime.on_node_reconnected(&self.tables, now, id, away_since);
        let live = self.tables.nodes.live.entry(id).or_insert_with(LiveNode::unregistered);
        let is_rebooted = live.is_rebooted(&registration);
        let is_changed = is_rebooted && !live.cores.has_same_cores(&registration.topology);
        if is_rebooted {
            // Changed cores cannot be matched with the old ones. After a reboot all that ran there is dead, but the
            // node may have saved the ends of scripts.
            for job in live.jobs.iter().copied().collect::<Vec<_>>() {
                if is_changed || !self.tables.jobs().is_script(job) {
                    self.downtime.credit_downtime(&mut self.tables.effects(out), now, job, id, away_since);
                    self.lose_node_shares(now, job, id, GiveUp::NodeLost, out);
                }
            }
        }
        if is_changed {
            node_cores::drop_node(&mut self.tables, id);
        }
        if let Some(live) = self.tables.nodes.live.get_mut(&id) {
            live.register(now, &registration, self.tables.config.lease_ns);
            live.away_since.get_or_insert(away_since);
        }
        let requests = on_node_cores_set(&mut self.tables, id, out);
        self.perform(now, requests, out);
        // The lease must be durable before anything is launched on the node.
        record_longest_lease(&mut self.tables, out);
        let home = registration.incarnation.state_dir_id;
        let node_record = self.tables.nodes().require_record(id);
        let (is_up, is_at_home) = node_record.map_or((false, false), |node_record| {
            (node_record.is_up, node_record.state_dir_id == Some(home))
        });
        if !is_at_home {
            self.tables.commit_record(ClusterRecord::NodeHome { node: id, home }, out);
        }
        if !is_up {
            self.tables.commit_record(ClusterRecord::NodeUp { node: id }, out);
        }
        if !is_up || !is_at_home {
            let seq = self.tables.journal.seq();
            self.tables.nodes.live.entry(id).and_modify(|node| node.up_seq = seq);
            self.unsynced_node_ups.push(seq, id);
            self.tables.journal.request_sync(out);
        }
        self.tables.nodes.leases.grant_lease(now, id, self.tables.config.lease_ns, &self.tables.config);
        out.push(ClusterAction::WelcomeNode { name: registration.name, node: id });
    }

    /// Reconciles the attempts of one job that a registering node lists.
    pub(crate) fn on_attempts_listed(
        &mut self,
        now: Tick,
        node: NodeId,
        uuid: JobUuid,
        starter: u64,
        held: Vec<HeldAttempt>,
        out: &mut Vec<ClusterAction>,
    ) {
        let id = match self.tables.jobs().unfinished_job_by_uuid(uuid) {
            Ok(id) => id,
            Err(remove) => {
                for HeldAttempt { subtask, attempt, .. } in held.into_iter().filter(|held| !held.ended) {
                    out.push(ClusterAction::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL });
                }
                return out.push(ClusterAction::CloseStarter { node, job: uuid, remove });
            }
        };
        let _ = starter;
        self.ensure_job_decoded(now, id, out);
        step::create_step_pools(&mut self.tables, id);
        self.tables.set_has_starter(id, node, true);
        suspend::repeat_suspension(&self.tables, node, id, out);
        let requests = script::reinstate_attempts(&mut self.tables, node, id, &held);
        self.perform(now, requests, out);
        let mut known = BTreeSet::new();
        let mut outstanding = BTreeSet::new();
        let (mut adoptable, mut ran) = (Vec::new(), Vec::new());
        held.iter()
            .filter(|it| !it.ended)
            .for_each(|it| record_launch_arrived(&mut self.tables, id, it.subtask, it.attempt));
        for held in held {
            let Some(live) = self.tables.jobs.live.get(&id) else { return };
            let Some(job) = &live.job else { return };
            let (subtask, attempt) = (held.subtask, held.attempt);
            let running = job.running(held.subtask).filter(|running| running.attempt == held.attempt);
            if !held.ended && (running.is_some() || job.is_unreported(subtask, attempt)) {
                self.downtime.on_attempt_survived(id);
            }
            let is_here = running
                .is_some_and(|running| live.node_shares.node_of(running.placement.node_share) == Some(node));
            if is_here || (held.ended && job.is_unreported(held.subtask, held.attempt)) {
                known.insert(held.subtask);
                let stops = self.tables.nodes.live.get(&node).and_then(|there| there.stop_signals.get(&id));
                if held.ended {
                    outstanding.insert((subtask, attempt));
                    ran.push(JobEvent::RanWhileDown {
                        subtask,
                        attempt,
                        rank: held.rank,
                        cpus: held.cpus,
                        node,
                    });
                } else if let Some(signal) = stops.and_then(|stops| stops.get(&(subtask, attempt))) {
                    out.push(ClusterAction::Stop { node, job: uuid, subtask, attempt, signal: *signal });
                }
            } else if job.is_unreported(held.subtask, held.attempt) {
                known.insert(held.subtask);
                adoptable.push(held);
            } else if !held.ended {
                out.push(ClusterAction::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL });
            }
        }
        if !ran.is_empty() {
            self.record_job_start(now, id, out);
            self.step_job_with_events(now, id, ran, out);
        }
        if self.tables.jobs().has_task_allocations(id) {
            for held in &adoptable {
                let requests =
                    task_allocations::adopt_task(&mut self.tables, now, id, (node, uuid), held, out);
                self.perform(now, requests, out);
            }
        } else if self.tables.jobs().job_with_gres(id).is_some_and(|job| !job.spec().is_gang()) {
            // One node share for each rank, which then has exactly the devices that the rank uses.
            adoptable.sort_by(|a, b| a.devices.cmp(&b.devices));
            for rank in adoptable.chunk_by(|a, b| a.devices == b.devices) {
                let requests = adopt_attempts(&mut self.tables, now, id, node, uuid, rank.to_vec(), out);
                self.perform(now, requests, out);
            }
        } else {
            let requests = adopt_attempts(&mut self.tables, now, id, node, uuid, adoptable, out);
            self.perform(now, requests, out);
        }
        let Some(live) = self.tables.nodes.live.get_mut(&node) else { return };
        if outstanding.is_empty() {
            live.outstanding_ends.remove(&id);
        } else {
            live.outstanding_ends.insert(id, outstanding);
        }
        if let Some(link) = &mut live.connection {
            link.listed_subtasks.insert(id, known);
        }
    }

    /// Handles the end of a node's listing: attempts that it did not list do not run there.
    pub(crate) fn on_listing_complete(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        let Some(live) = self.tables.nodes.live.get_mut(&node) else { return };
        let Some(link) = live.connection.as_mut().filter(|link| !link.is_listing_complete) else { return };
        link.is_listing_complete = true;
        let booted = link.booted_at;
        let held = std::mem::take(&mut link.listed_subtasks);
        live.outstanding_ends.retain(|id, _| held.contains_key(id));
        let away_since = live.away_since.take().unwrap_or(now);
        let jobs: Vec<_> = live.jobs.union(&self.tables.jobs.unreconciled).copied().collect();
        for id in live.starter_jobs.clone().into_iter().filter(|id| !held.contains_key(id)) {
            self.tables.set_has_starter(id, node, false);
        }
        for id in jobs {
            if held.get(&id).is_none_or(BTreeSet::is_empty) {
                self.downtime.credit_lost_attempts(&mut self.tables.effects(out), now, id, node, away_since);
                if let Some(relaunch) =
                    repeat_lost_gang_launch(&mut self.tables, now, id, node, (booted, away_since))
                {
                    self.perform(now, [relaunch], out);
                    continue;
                }
                let is_gang = self
                    .tables
                    .jobs()
                    .get(id)
                    .and_then(|view| view.job())
                    .is_some_and(|job| job.spec().is_gang());
                if is_gang && !self.tables.jobs().expected_attempts_on(id, node).is_empty() {
                    self.lose_node_shares(now, id, node, GiveUp::NodeLost, out);
                }
            }
            let mut missing = self.tables.jobs().expected_attempts_on(id, node);
            missing.retain(|(subtask, _)| held.get(&id).is_none_or(|known| !known.contains(subtask)));
            for attempt in missing {
                let outcome = if self.tables.jobs().is_script(id)
                    && was_lost_in_transit(&self.tables, id, attempt, booted)
                {
                    UNSTARTED_OUTCOME
                } else {
                    Outcome::Signalled(SIGKILL)
                };
                self.step_job(now, id, abandoned_end_event(attempt, outcome), out);
            }
        }
        self.match_occupancies(now, node, out);
        self.notify_node_usability(now, node, out);
        self.mark_node_reported(now, node, out);
        self.reboot_timers.queue_reboot_order(&self.tables, node);
        self.tables.pass.is_due = true;
    }

    /// Stops waiting for a node after a restart: it has listed what it runs, or is lost.
    pub(crate) fn mark_node_reported(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        if self.tables.nodes.unreported.remove(&node) && self.tables.nodes.unreported.is_empty() {
            // Their cores on nodes that are lost have counted against limits.
            self.tables
                .queue_index
                .jobs_with_cores
                .iter()
                .for_each(|id| self.tables.jobs.pending.mark_changed(*id));
        }
        for id in self.tables.jobs.unreconciled.clone() {
            let requests = abandon_unreported_attempts(&mut self.tables, id, Some(node));
            self.perform(now, requests, out);
        }
    }
}
