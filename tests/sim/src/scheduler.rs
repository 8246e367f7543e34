//! The scheduler: the real core, in a model of the daemon around it.

use crate::any::{index, uuid};
use crate::disk::replayed;
use crate::faults::{BY_OPERATOR, Plant};
use crate::link::Up;
use crate::orders::read_report;
use crate::run::{LEASE, MS, OnScheduler, What, World};
use crate::violation::Violation;
use dc_model::cluster::{ClusterRecord, FromNode, ToNode};
use dc_model::wire::{FromStarter, Gang, Launch, ToStarter};
use dc_model::{JobUuid, MpiFamily, Tick};
use dcsched_core::cluster::{Action, Cluster, Event, Registration};
use std::collections::BTreeMap;

#[derive(Debug)]
pub struct Scheduler {
    pub cluster: Cluster,
    pub is_syncing: bool,
    /// The deadline for which an event is planned.
    pub due: Tick,
    /// Unsent frames for each starter.
    pub orders: BTreeMap<(u32, JobUuid), Vec<u8>>,
    /// The orders of a rerun, a requeued job or a job with `--no-requeue` wait until this many records are durable.
    pub marks: BTreeMap<JobUuid, usize>,
}

impl World {
    pub fn start_scheduler(&mut self) {
        self.epochs += 1;
        self.scheduler_starts.push(self.queue.now);
        if self.plant == Plant::LostHold {
            let is_lost = |record: &&ClusterRecord| matches!(record, ClusterRecord::AllocationHolds { .. });
            self.disk.hidden = self.disk.records.iter().filter(is_lost).cloned().collect();
        }
        let mut cluster = match replayed(&self.disk, self.config) {
            Ok(cluster) => cluster,
            Err(violation) => return self.checker.fail(violation),
        };
        cluster.set_last_seq(self.disk.records.len() as u64);
        self.scheduler = Some(Scheduler {
            cluster,
            is_syncing: false,
            due: Tick::MAX,
            orders: BTreeMap::new(),
            marks: BTreeMap::new(),
        });
        self.numbers.clear();
        self.set_head_clock();
        if self.faults.preempts {
            self.step(crate::preempt::rules());
        }
        self.step(Event::Begin);
        // Clients attach again, and learn of jobs that have ended.
        let Some(Scheduler { cluster, .. }) = &self.scheduler else { return };
        for id in cluster.jobs() {
            if let Some(view) = cluster.job(id).filter(|view| view.ended().is_some()) {
                let job = &mut self.jobs[index(view.uuid())];
                (job.id, job.status) = (Some(id), view.status());
            }
        }
    }

    pub fn step(&mut self, event: Event) {
        let now = self.axis_now();
        let Some(scheduler) = &mut self.scheduler else { return };
        let mut actions = Vec::new();
        scheduler.cluster.step(now, event, &mut actions);
        self.check_gangs(&actions);
        let mut doomed = Vec::new();
        for action in actions {
            self.trace(&action);
            self.perform(action, &mut doomed);
        }
        self.send_all_orders();
        self.plan_turn();
        doomed.into_iter().for_each(|at| self.disconnect(at));
    }

    /// Plans the core's next deadline and the next sync.
    fn plan_turn(&mut self) {
        let Some(scheduler) = &mut self.scheduler else { return };
        if let Some(due) =
            scheduler.cluster.due().map(|due| self.clock.true_time(due)).filter(|due| *due < scheduler.due)
        {
            scheduler.due = due;
            self.queue
                .after(due.saturating_sub(self.queue.now), What::Scheduler(self.epochs, OnScheduler::Due));
        }
        let seq = self.disk.records.len() as u64;
        if !scheduler.is_syncing && seq > self.disk.durable as u64 {
            scheduler.is_syncing = true;
            self.within(20 * MS, What::Scheduler(self.epochs, OnScheduler::Synced(seq)));
            if self.plant == Plant::EarlyAcknowledgement {
                self.step(Event::Durable { seq });
            }
        }
    }

    fn perform(&mut self, action: Action, doomed: &mut Vec<usize>) {
        match action {
            Action::Append { seq, record, .. } => {
                self.append(record);
                assert_eq!(seq, self.disk.records.len() as u64, "records are numbered one by one");
            }
            Action::Accepted { job, uuid, .. } => {
                let at = index(uuid);
                self.checker.require(self.checker.is_submitted(at), Violation::JobLost(at));
                // Sometimes the answer is lost, and the client asks again.
                if !self.random.chance(100) {
                    self.jobs[at].id = Some(job);
                }
            }
            Action::Allocated { request, allocation } => self.on_allocated(request, allocation),
            Action::Welcome { node, .. } => {
                self.numbers.insert(node, self.registering);
                let lease_ms = LEASE / MS;
                self.send_down(
                    node,
                    ToNode::Welcome { epoch: self.epochs, node, lease_ms, heartbeat_ms: lease_ms / 4 },
                );
                self.send_down(node, ToNode::Terms(self.config.terms));
            }
            Action::Disconnect { node } => doomed.extend(self.numbers.get(&node)),
            Action::Lease { node, number } => self.send_down(node, ToNode::Lease { number }),
            Action::Open { node, job } => {
                if let Some(at) = self.index_of(job) {
                    self.open_job(node, job, uuid(at));
                }
            }
            Action::Launch { node, job, subtask, attempt, rank, placement, after, .. } => {
                let Some(at) = self.index_of(job) else { return };
                let launch = self.launch(node, job, (at, subtask, attempt), rank, &placement.cpus);
                self.order(node, uuid(at), &ToStarter::Launch(Box::new(Launch { after, ..launch })));
            }
            Action::LaunchGang { node, job, attempt, members, nodes, .. } => {
                let Some(at) = self.index_of(job) else { return };
                let mut ranks = Vec::new();
                for member in members {
                    let launch = |subtask| {
                        self.launch(node, job, (at, subtask, attempt), member.rank, &member.placement.cpus)
                    };
                    ranks.push(member.subtasks.into_iter().map(launch).collect());
                }
                let gang = Gang {
                    family: MpiFamily::Pmi,
                    launcher: Vec::new(),
                    timeout_ms: 1000,
                    verbose: false,
                    ranks,
                    nodes,
                };
                self.order(node, uuid(at), &ToStarter::Gang(Box::new(gang)));
            }
            Action::Stop { node, job, subtask, attempt, signal } => {
                self.order(node, job, &ToStarter::Stop { subtask, attempt, signal })
            }
            Action::Dismiss { .. } => unreachable!("no simulated kernel calls dc_next"),
            Action::Save { node, job, subtask, attempt, within_ns } => {
                self.order(node, job, &ToStarter::Save { subtask, attempt, within_ms: within_ns / MS })
            }
            Action::Acknowledge { node, job, starter, seq } => {
                self.send_down(node, ToNode::Acknowledge { job, starter, seq })
            }
            Action::Close { node, job, remove } => {
                self.send_orders(node, job);
                self.send_down(node, ToNode::Close { job, remove });
                if let Some(&at) = self.numbers.get(&node) {
                    self.maybe_crash_soon(at);
                }
            }
            Action::Ended { job, status } => {
                if let Some(at) = self.index_of(job) {
                    (self.jobs[at].id, self.jobs[at].status) = (Some(job), Some(status));
                }
            }
            Action::Refused { request, .. } => self.on_refused(request),
            // No simulated job has a merge.
            Action::Merge { .. }
            | Action::Sync
            | Action::DeferredEnd { .. }
            | Action::Granted { .. }
            | Action::AllocationEnded { .. }
            | Action::JobDurable { .. } => {}
        }
    }

    fn append(&mut self, record: ClusterRecord) {
        match &record {
            ClusterRecord::NodeForgotten { node } => {
                self.numbers.remove(node);
                self.checker.count("nodes forgotten");
            }
            ClusterRecord::Job { job, record: dc_model::Record::Stopping { .. } }
                if self.index_of(*job).is_some_and(|at| self.jobs[at].wants.step.is_none()) => {}
            ClusterRecord::Requeued { job }
            | ClusterRecord::Job { job, record: dc_model::Record::Stopping { .. } } => {
                if let (Some(at), Some(scheduler)) = (self.index_of(*job), &mut self.scheduler) {
                    scheduler.marks.insert(uuid(at), self.disk.records.len() + 1);
                }
            }
            ClusterRecord::NodeLost { node } if self.faults.loses_nodes() => {
                self.checker.excuse(|_, run| run.number == *node)
            }
            ClusterRecord::NodeDrain { node, drain: true, reason } if reason != BY_OPERATOR => {
                let is_bad =
                    self.checker.runs.values().any(|run| run.number == *node && run.has_failed_to_start);
                self.checker.count("bad nodes drained");
                self.checker.require(is_bad, Violation::WronglyDrained(*node));
            }
            _ => {}
        }
        self.check_time_limit(&record);
        self.check_preemption(&record);
        self.check_steps(&record);
        self.checker.on_decided(&record, &self.jobs);
        self.disk.records.push(record);
    }

    /// Checks that all ranks of a gang are launched together, on whatever nodes. A lost launch may be repeated alone.
    fn check_gangs(&mut self, actions: &[Action]) {
        let mut launched = BTreeMap::new();
        for action in actions {
            if let Action::LaunchGang { job, attempt, members, nodes, .. } = action {
                let key = self.index_of(*job).map(|at| (at, members[0].subtasks[0], *attempt));
                if key.and_then(|key| self.checker.runs.get(&key)).is_some_and(|run| !run.has_begun) {
                    self.checker.count("lost launches repeated");
                    continue;
                }
                let count = launched.entry((*job, *attempt)).or_insert((0, nodes.len()));
                count.0 += members.len();
            }
        }
        if let Some(((job, _), _)) = launched.iter().find(|(_, (count, all))| count != all) {
            self.checker.fail(Violation::HalfAGang(*job));
        }
    }

    pub fn index_of(&self, job: u64) -> Option<usize> {
        self.scheduler.as_ref()?.cluster.job(job).map(|job| index(job.uuid()))
    }

    pub fn on_up(&mut self, at: usize, link: u64, up: Up) {
        match (up, self.number_of(at).filter(|_| self.links[at] == Some(link))) {
            (Up::Register(registration), _) => self.on_register(at, link, registration),
            (Up::Message(message), Some(node)) => self.on_message(node, message),
            (Up::Closed, Some(_)) => self.disconnect(at),
            (_, None) => {}
        }
    }

    fn on_register(&mut self, at: usize, link: u64, registration: Box<Registration>) {
        if self.scheduler.as_ref().is_some_and(|it| it.cluster.twin(&registration, self.axis_now()).is_some())
        {
            self.checker.count("twins turned away");
            return self.deliver(at, link, None);
        }
        for other in 0..self.nodes.len() {
            if self.nodes[other].name == registration.name {
                self.disconnect(other);
            }
        }
        (self.links[at], self.registering) = (Some(link), at);
        self.step(Event::Registered(registration));
    }

    fn on_message(&mut self, node: u32, message: FromNode) {
        if let (FromNode::Closed { job, .. } | FromNode::CannotOpen { job, .. }, Some(scheduler)) =
            (&message, &mut self.scheduler)
        {
            scheduler.orders.remove(&(node, *job));
        }
        match message {
            FromNode::Running { job, starter, held } => {
                self.checker.count(if starter == 0 {
                    "saved ends reported"
                } else {
                    "starters reported anew"
                });
                self.step(Event::Held { node, job, starter, held });
                self.send_orders(node, job);
            }
            FromNode::Settled => self.step(Event::Settled { node }),
            FromNode::Heartbeat { number, .. } => {
                self.step(Event::Heard { node, number });
                self.tell_boot_time(node);
            }
            FromNode::Report { job, starter, seq, frame } => {
                let Some(report) = read_report(&frame) else { panic!("an unreadable report: {frame:?}") };
                self.trace(&report);
                let ended = match report {
                    FromStarter::Ended { subtask, attempt, .. } => Some((index(job), subtask, attempt)),
                    _ => None,
                };
                let in_time = ended.filter(|key| self.checker.is_in_time(*key, self.jobs[key.0].work.kind));
                let in_time = in_time.filter(|key| !self.has_open_steps(*key));
                self.step(Event::Report { node, job, starter, seq, report: Box::new(report) });
                if let Some(key) = in_time {
                    self.maybe_crash_soon(self.numbers[&node]);
                    self.checker.run(key).reported.get_or_insert(self.disk.records.len());
                }
            }
            FromNode::Closed { job, is_unused: true, .. } => self.step(Event::UnusedDirectory { node, job }),
            FromNode::Closed { job, asked, .. } => {
                if !asked && self.faults.loses_nodes() {
                    // Launches that were on their way to a dead starter are lost with it.
                    self.checker
                        .excuse(|key, run| (key.0, run.number) == (index(job), node) && !run.has_begun);
                }
                self.step(Event::StarterClosed { node, job, asked });
            }
            FromNode::CannotOpen { job, why, .. } => self.step(Event::CannotOpen { node, job, why }),
            FromNode::Register(_) | FromNode::Unfit { .. } | FromNode::Progress { .. } => {}
        }
    }
}
