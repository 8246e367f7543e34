//! The scheduler: the real core, in a model of the daemon around it.

use crate::disk::replay_journal;
use crate::faults::{OPERATOR_DRAIN_REASON, PlantedClusterBug};
use crate::features::hooks::HOOK_FAILURE;
use crate::features::{self, gaps, gathers, hook_checks};
use crate::link::UplinkMessage;
use crate::orders::read_report;
use crate::random_jobs::{job_index, job_uuid};
use crate::run::{ClusterSimulation, LEASE, MS, SimEvent, SimSchedulerEvent};
use crate::violation::ClusterViolation;
use dc_model::cluster::occupancy::{OccupancyOrder, OccupancyReport, OccupancyState};
use dc_model::cluster::{ClusterRecord, FromNode, MoveNote, ToNode};
use dc_model::wire::{AttemptLaunch, EndReport, FromStarter, GangLaunch, ToStarter};
use dc_model::{JobId, JobUuid, MpiFamily, NodeId, Tick};
use dcsched_core::cluster::{
    Cluster, ClusterAction, ClusterEvent, DuplicateNode, NodeRegistration, SchedulingPolicy, SiteCalendar,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
pub struct SimScheduler {
    pub cluster: Cluster,
    pub is_syncing: bool,
    /// The deadline for which an event is planned.
    pub due: Tick,
    /// Unsent frames for each starter.
    pub orders: BTreeMap<(NodeId, JobUuid), Vec<u8>>,
    /// The orders of a rerun, a requeued job or a job with `--no-requeue` wait until this many records are durable.
    pub held_until_durable: BTreeMap<JobUuid, usize>,
    /// The number of the record that has drained a node for a failed hook, by node and occupancy.
    pub hook_drains: BTreeMap<(NodeId, u64), usize>,
}

/// The numbers of the occupancies that a node reports as failed.
fn failed_occupancies(report: &OccupancyReport) -> Vec<u64> {
    let states: Vec<(u64, &OccupancyState)> = match report {
        OccupancyReport::List(all) => {
            all.iter().map(|(occupancy, state)| (occupancy.number, state)).collect()
        }
        OccupancyReport::Changed { number, state } => vec![(*number, state)],
    };
    let mut numbers = Vec::new();
    for (number, state) in states {
        if !state.failure.is_empty() {
            numbers.push(number);
        }
    }
    numbers
}

impl ClusterSimulation {
    pub fn start_scheduler(&mut self) {
        self.epoch += 1;
        self.scheduler_starts.push(self.queue.now);
        if self.planted_bug == PlantedClusterBug::AllocationCpusLost {
            let is_lost = |record: &&ClusterRecord| matches!(record, ClusterRecord::AllocationHolds { .. });
            self.disk.hidden = self.disk.records.iter().filter(is_lost).cloned().collect();
        }
        let mut cluster = match replay_journal(&self.disk, self.config) {
            Ok(cluster) => cluster,
            Err(violation) => return self.checker.fail(violation),
        };
        cluster.set_last_seq(self.disk.records.len() as u64);
        self.scheduler = Some(SimScheduler {
            cluster,
            is_syncing: false,
            due: Tick::MAX,
            orders: BTreeMap::new(),
            held_until_durable: BTreeMap::new(),
            hook_drains: BTreeMap::new(),
        });
        self.node_indices.clear();
        self.set_head_clock();
        if self.faults.preempts || self.faults.features.gaps {
            let policy = if self.faults.preempts {
                crate::preempt::preemption_policy()
            } else {
                SchedulingPolicy::default()
            };
            let maintenance = self.maintenances.iter().map(gaps::maintenance_window).collect();
            let calendar = SiteCalendar { maintenance, ..SiteCalendar::default() };
            self.step(ClusterEvent::Policy(Box::new((policy, calendar))));
        }
        self.step(ClusterEvent::Start);
        // Clients attach again, and learn of jobs that have ended.
        let Some(SimScheduler { cluster, .. }) = &self.scheduler else { return };
        for id in cluster.tables().job_ids() {
            if let Some(view) = cluster.tables().job(id).filter(|view| view.ended_at().is_some()) {
                let job = &mut self.jobs[job_index(view.uuid())];
                (job.id, job.status) = (Some(id), view.status());
            }
        }
    }

    pub fn step(&mut self, event: ClusterEvent) {
        let now = self.axis_now();
        let Some(scheduler) = &mut self.scheduler else { return };
        let mut actions = Vec::new();
        scheduler.cluster.step(now, event, &mut actions);
        for action in &actions {
            self.action_hash.add(now, action);
        }
        self.check_gangs(&actions);
        let mut to_disconnect = Vec::new();
        let mut to_merge = Vec::new();
        for action in actions {
            self.trace(&action);
            if let (ClusterAction::Merge { job }, PlantedClusterBug::MergeNotAwaited) =
                (&action, self.planted_bug)
            {
                to_merge.push(*job);
            }
            self.perform_action(action, &mut to_disconnect);
        }
        self.send_all_orders();
        self.plan_turn();
        to_disconnect.into_iter().for_each(|at| self.disconnect(at));
        for job in to_merge {
            self.step(ClusterEvent::MergeEnded { job, status: 0 });
        }
    }

    /// Plans the core's next deadline and the next sync.
    fn plan_turn(&mut self) {
        let Some(scheduler) = &mut self.scheduler else { return };
        if let Some(due) = scheduler
            .cluster
            .next_deadline()
            .map(|due| self.clock.true_time(due))
            .filter(|due| *due < scheduler.due)
        {
            scheduler.due = due;
            self.queue.schedule_after(
                due.saturating_sub(self.queue.now),
                SimEvent::Scheduler(self.epoch, SimSchedulerEvent::Deadline),
            );
        }
        let seq = self.disk.records.len() as u64;
        if !scheduler.is_syncing && seq > self.disk.durable_count as u64 {
            scheduler.is_syncing = true;
            self.schedule_within(20 * MS, SimEvent::Scheduler(self.epoch, SimSchedulerEvent::Synced(seq)));
            if self.planted_bug == PlantedClusterBug::EarlyAcknowledgement {
                self.step(ClusterEvent::Durable { seq });
            }
        }
    }

    fn perform_action(&mut self, action: ClusterAction, to_disconnect: &mut Vec<usize>) {
        match action {
            ClusterAction::Append { seq, record, .. } => {
                self.append(record);
                assert_eq!(seq, self.disk.records.len() as u64, "records are numbered one by one");
            }
            ClusterAction::Accepted { job, uuid, .. } => {
                let at = job_index(uuid);
                self.checker.require(self.checker.is_submitted(at), ClusterViolation::JobLost(at));
                // Sometimes the answer is lost, and the client asks again.
                if !self.random.chance(100) {
                    self.jobs[at].id = Some(job);
                }
            }
            ClusterAction::WelcomeNode { node, .. } => {
                self.node_indices.insert(node, self.registering);
                let lease_ms = LEASE / MS;
                self.send_to_node(
                    node,
                    ToNode::Welcome { epoch: self.epoch, node: node.0, lease_ms, heartbeat_ms: lease_ms / 4 },
                );
                self.send_to_node(node, ToNode::Terms(self.config.lease_terms));
            }
            ClusterAction::Disconnect { node } => to_disconnect.extend(self.node_indices.get(&node)),
            ClusterAction::RenewLease { node, number } => self.send_to_node(node, ToNode::Lease { number }),
            ClusterAction::OpenStarter { node, job } => {
                if let Some(at) = self.job_index_of(job) {
                    self.open_job(node, job, job_uuid(at));
                }
            }
            ClusterAction::Launch {
                node,
                job,
                subtask,
                attempt,
                rank,
                placement,
                after: predecessor,
                ..
            } => {
                let Some(at) = self.job_index_of(job) else { return };
                let launch = self.checked_launch(node, job, (at, subtask, attempt), rank, &placement);
                self.queue_order(
                    node,
                    job_uuid(at),
                    &ToStarter::Launch(Box::new(AttemptLaunch { predecessor, ..launch })),
                );
            }
            ClusterAction::LaunchGang { node, job, attempt, members, nodes, .. } => {
                let Some(at) = self.job_index_of(job) else { return };
                if let Some((world, checker)) = self.observe() {
                    let node_ids: Vec<_> = nodes.iter().copied().map(NodeId).collect();
                    hook_checks::check_launch(
                        &world,
                        checker,
                        (at, members[0].subtasks[0], attempt),
                        &node_ids,
                    );
                }
                let mut ranks = Vec::new();
                for member in members {
                    let launch = |subtask| {
                        self.checked_launch(node, job, (at, subtask, attempt), member.rank, &member.placement)
                    };
                    ranks.push(member.subtasks.into_iter().map(launch).collect());
                }
                let gang = GangLaunch {
                    family: MpiFamily::Pmi,
                    launcher: Vec::new(),
                    timeout_ms: 1000,
                    verbose: false,
                    ranks,
                    nodes,
                };
                self.queue_order(node, job_uuid(at), &ToStarter::Gang(Box::new(gang)));
            }
            ClusterAction::Stop { node, job, subtask, attempt, signal } => {
                self.queue_order(node, job, &ToStarter::Stop { subtask, attempt, signal })
            }
            ClusterAction::Occupancy { node, order } => {
                let mut drain_seq = 0;
                if let (OccupancyOrder::Forget { number }, Some(scheduler)) = (&order, &mut self.scheduler) {
                    drain_seq = scheduler.hook_drains.remove(&(node, *number)).unwrap_or(0);
                }
                let is_drain_durable = drain_seq <= self.disk.durable_count;
                if let Some((world, checker)) = self.observe() {
                    hook_checks::check_order(&world, checker, node, &order, is_drain_durable);
                }
                self.send_to_node(node, ToNode::Occupancy(order));
            }
            ClusterAction::SendUserSignal { .. } => unreachable!("no simulated queue has preempt_signal"),
            ClusterAction::DismissWorker { .. } => unreachable!("no simulated kernel calls dc_next"),
            ClusterAction::Suspend { .. } | ClusterAction::RunProvider { .. } => {
                unreachable!("it is not simulated")
            }
            ClusterAction::UpdateTask { node, job, order } => {
                self.queue_order(node, job, &ToStarter::Task(order))
            }
            ClusterAction::Reboot { node, .. } => self.send_to_node(node, ToNode::Reboot),
            ClusterAction::RequestCheckpoint { node, job, subtask, attempt, within_ns } => {
                self.queue_order(node, job, &ToStarter::Save { subtask, attempt, within_ms: within_ns / MS })
            }
            ClusterAction::Acknowledge { node, job, starter, seq } => {
                self.send_to_node(node, ToNode::Acknowledge { job, starter, seq })
            }
            ClusterAction::CloseStarter { node, job, remove } => {
                self.send_orders(node, job);
                let is_removed_later = match &self.scheduler {
                    Some(scheduler) => !remove && scheduler.cluster.tables().will_remove_directories(job),
                    None => false,
                };
                self.send_to_node(node, ToNode::Close { job, remove, is_removed_later });
                if let Some(&at) = self.node_indices.get(&node) {
                    self.maybe_crash_soon(at);
                }
            }
            ClusterAction::Ended { job, status } => {
                if let Some(at) = self.job_index_of(job) {
                    (self.jobs[at].id, self.jobs[at].status) = (Some(job), Some(status));
                }
            }
            ClusterAction::Refused { request, .. } => self.on_refused(request),
            ClusterAction::Merge { job } => {
                if let Some(at) = self.job_index_of(job) {
                    gathers::check_merge_request(&mut self.checker, &self.jobs, at);
                }
            }
            ClusterAction::Sync
            | ClusterAction::DeferredEnd { .. }
            | ClusterAction::AllocationGranted { .. }
            | ClusterAction::AllocationEnded { .. }
            | ClusterAction::JobDurable { .. } => {}
        }
    }

    fn append(&mut self, record: ClusterRecord) {
        match &record {
            ClusterRecord::NodeForgotten { node } => {
                self.node_indices.remove(node);
                self.checker.count("nodes forgotten");
            }
            ClusterRecord::Job { job, record: dc_model::Record::Stopping { .. } }
                if self.job_index_of(*job).is_some_and(|at| self.jobs[at].request.step.is_none()) => {}
            ClusterRecord::Requeued { job }
            | ClusterRecord::MoveNoted { job, note: MoveNote::GapTaken { .. } | MoveNote::Stopped { .. } }
            | ClusterRecord::Job { job, record: dc_model::Record::Stopping { .. } } => {
                if let (Some(at), Some(scheduler)) = (self.job_index_of(*job), &mut self.scheduler) {
                    scheduler.held_until_durable.insert(job_uuid(at), self.disk.records.len() + 1);
                }
            }
            // A scheduler that is cut off cannot tell so from the silence of a single node.
            ClusterRecord::NodeLost { node }
                if self.faults.loses_nodes() || self.is_cut_off_from_last_node() =>
            {
                self.checker.excuse_attempts(|_, run| run.node_id == *node)
            }
            ClusterRecord::NodeDrain { node, drain: true, reason }
                if ![OPERATOR_DRAIN_REASON, HOOK_FAILURE].contains(&reason.as_str()) =>
            {
                let is_bad =
                    self.checker.attempts.values().any(|run| run.node_id == *node && run.has_failed_to_start);
                self.checker.count("bad nodes drained");
                self.checker.require(is_bad, ClusterViolation::WronglyDrained(*node));
            }
            _ => {}
        }
        self.check_time_limit(&record);
        self.check_preemption(&record);
        self.check_steps(&record);
        if let Some((world, checker)) = self.observe() {
            features::check_record(&world, checker, &record);
            if let Some((id, key)) = hook_checks::note_held_launch(&world, checker, &record) {
                self.check_launch_allowed(id, key);
            }
        }
        self.checker.on_record_appended(&record, &self.jobs);
        self.disk.records.push(record);
    }

    /// Checks that all ranks of a gang are launched together, on whatever nodes. A lost launch may be repeated alone.
    fn check_gangs(&mut self, actions: &[ClusterAction]) {
        let mut launched = BTreeMap::new();
        for action in actions {
            if let ClusterAction::LaunchGang { job, attempt, members, nodes, .. } = action {
                let key = self.job_index_of(*job).map(|at| (at, members[0].subtasks[0], *attempt));
                if let Some(key) = key
                    && matches!(self.checker.attempts.get(&key), Some(run) if !run.has_started && !run.is_held)
                {
                    self.checker.on_gang_launch_repeated(key);
                    continue;
                }
                let count = launched.entry((*job, *attempt)).or_insert((0, nodes.len()));
                count.0 += members.len();
            }
        }
        for ((job, _), (count, all)) in launched {
            let Some(at) = self.job_index_of(job) else { continue };
            // A launch that waits for a prolog is dropped if that fails, or if its node is lost. The ranks of a step or
            // a gather wait only for the prolog of their own node.
            let may_be_held = self.faults.features.hooks
                && (self.checker.jobs_with_failed_prolog.contains(&at)
                    || self.jobs[at].request.allocation.is_some()
                    || !self.faults.is_undisturbed());
            self.checker.require(count == all || may_be_held, ClusterViolation::PartialGangLaunch(job));
        }
    }

    /// Whether the scheduler is cut off from all nodes, of which only one is up by its journal.
    fn is_cut_off_from_last_node(&self) -> bool {
        let mut up = BTreeSet::new();
        for record in &self.disk.records {
            match record {
                ClusterRecord::NodeUp { node } => _ = up.insert(*node),
                ClusterRecord::NodeLost { node } => _ = up.remove(node),
                _ => {}
            }
        }
        up.len() <= 1 && self.nodes.iter().all(|node| node.cut_until + LEASE > self.queue.now)
    }

    pub fn job_index_of(&self, job: JobId) -> Option<usize> {
        self.scheduler.as_ref()?.cluster.tables().job(job).map(|job| job_index(job.uuid()))
    }

    pub fn on_uplink_message(&mut self, at: usize, link: u64, up: UplinkMessage) {
        match (up, self.node_id_of(at).filter(|_| self.links[at] == Some(link))) {
            (UplinkMessage::Register(registration), _) => self.on_register(at, link, registration),
            (UplinkMessage::Message(message), Some(node)) => self.on_message(node, message),
            (UplinkMessage::Closed, Some(_)) => self.disconnect(at),
            (_, None) => {}
        }
    }

    fn on_register(&mut self, at: usize, link: u64, registration: Box<NodeRegistration>) {
        if let Some(scheduler) = &self.scheduler
            && let Some(duplicate) = scheduler.cluster.tables().duplicate_node(&registration, self.axis_now())
        {
            self.checker.count("twins turned away");
            if duplicate == DuplicateNode::HasLease {
                // As in dcsched, the core hears of it, so that the old lease ends also if no other node is heard.
                self.step(ClusterEvent::Registered(registration));
            }
            return self.deliver(at, link, None);
        }
        for other in 0..self.nodes.len() {
            if self.nodes[other].name == registration.name {
                self.disconnect(other);
            }
        }
        (self.links[at], self.registering) = (Some(link), at);
        self.step(ClusterEvent::Registered(registration));
    }

    fn on_message(&mut self, node: NodeId, message: FromNode) {
        if let (
            FromNode::Closed { job, asked: false, .. } | FromNode::CannotOpen { job, .. },
            Some(scheduler),
        ) = (&message, &mut self.scheduler)
        {
            scheduler.orders.remove(&(node, *job));
        }
        match message {
            FromNode::Running { job, starter, attempts } => {
                self.checker.count(if starter == 0 {
                    "saved ends reported"
                } else {
                    "starters reported anew"
                });
                self.step(ClusterEvent::AttemptsListed { node, job, starter, held: attempts });
                self.send_orders(node, job);
            }
            FromNode::InventoryComplete => self.step(ClusterEvent::ListingComplete { node }),
            FromNode::Heartbeat { number, .. } => {
                self.step(ClusterEvent::Heartbeat { node, number });
                self.report_boot_time(node);
            }
            FromNode::Report { job, starter, seq, frame } => {
                let Some(report) = read_report(&frame) else { panic!("an unreadable report: {frame:?}") };
                self.trace(&report);
                let ended = match report {
                    FromStarter::Ended(EndReport { subtask, attempt, .. }) => {
                        Some((job_index(job), subtask, attempt))
                    }
                    _ => None,
                };
                let in_time =
                    ended.filter(|key| self.checker.must_accept_end(*key, self.jobs[key.0].work.kind));
                let in_time = in_time.filter(|key| !self.has_unfinished_steps(*key));
                self.step(ClusterEvent::StarterReport { node, job, starter, seq, report: Box::new(report) });
                if let Some(key) = in_time {
                    self.maybe_crash_soon(self.node_indices[&node]);
                    self.checker.attempt_mut(key).reported_at_seq.get_or_insert(self.disk.records.len());
                }
            }
            FromNode::Closed { job, is_unused: true, .. } => {
                self.step(ClusterEvent::UnusedDirectory { node, job })
            }
            FromNode::Closed { job, asked, .. } => {
                if !asked && self.faults.loses_nodes() {
                    // Launches that were on their way to a dead starter are lost with it.
                    self.checker.excuse_attempts(|key, run| {
                        (key.0, run.node_id) == (job_index(job), node) && !run.has_started
                    });
                }
                self.step(ClusterEvent::StarterClosed { node, job, asked });
            }
            FromNode::CannotOpen { job, why, .. } => {
                self.step(ClusterEvent::NodeRefusedJob { node, job, why })
            }
            FromNode::Occupancy(report) => {
                // The daemon drains the node before the core learns of a failure.
                let failed = failed_occupancies(&report);
                let Some(scheduler) = &mut self.scheduler else { return };
                let is_in_service = matches!(scheduler.cluster.tables().node(node), Some(view) if view.drain_reason().is_none());
                if is_in_service && !failed.is_empty() {
                    for number in failed {
                        scheduler.hook_drains.insert((node, number), self.disk.records.len() + 1);
                    }
                    self.checker.count("nodes drained for a hook");
                    self.step(ClusterEvent::Drain { node, drain: true, reason: HOOK_FAILURE.to_owned() });
                }
                if matches!(&report, OccupancyReport::List(all) if !all.is_empty()) {
                    self.checker.count("registrations with occupancies");
                }
                self.step(ClusterEvent::Occupancy { node, report });
            }
            FromNode::Progress { job, ranks, polls_for_checkpoints } => {
                let Some(scheduler) = &self.scheduler else { return };
                let Some(job) = scheduler.cluster.tables().job_by_uuid(job) else { return };
                self.step(ClusterEvent::Checkpoints { job, progress: ranks, polls_for_checkpoints });
            }
            FromNode::Register(_)
            | FromNode::Unhealthy { .. }
            | FromNode::RebootFailed { .. }
            | FromNode::ListJobs { .. }
            | FromNode::ChecksPassed { .. } => {}
        }
    }
}
