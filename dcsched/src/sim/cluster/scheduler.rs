//! The scheduler: the real core, and a journal whose crash keeps all synced records and perhaps some more.

use super::allocations::FIRST_REQUEST;
use super::check::{Checker, Violation};
use super::faults::Plant;
use super::link::{Down, Up};
use super::run::{LEASE, MS, SECOND, What, World};
use crate::sim::random::Random;
use dc_model::cluster::node::Incarnation;
use dc_model::cluster::{ClusterRecord, Wants};
use dc_model::{CpuSet, JobUuid, Tick};
use dcsched_core::cluster::{Action, Cluster, Config, Event, Registration, Submission, Told};
use dcsched_core::job::{JobSpec, Need};
use std::sync::Arc;

#[derive(Debug)]
pub struct Scheduler {
    pub cluster: Cluster,
    pub epoch: u64,
    /// A sync is under way, up to this record.
    pub syncing: Option<u64>,
}

#[derive(Default, Debug)]
pub struct Disk {
    /// Records, the first with number 1.
    pub records: Vec<ClusterRecord>,
    /// How many of them are durable.
    pub durable: usize,
    /// Records that a planted bug hides.
    pub hidden: Vec<ClusterRecord>,
}

/// Numbers of restarts from here on mark a job as a gang: its fewest ranks times this are added.
pub const GANG: u64 = 1_000_000;

/// A job's spec from the text that replaces its record here: ranks, then cells and cores of each subtask.
pub fn spec_of(record: &[u8]) -> Option<JobSpec> {
    let text = std::str::from_utf8(record).ok()?;
    let mut numbers = text.split(' ').map_while(|word| word.parse::<u64>().ok());
    let (ranks, restarts) = (numbers.next()?, numbers.next()?);
    let mut needs = Vec::new();
    while let (Some(cells), Some(cores)) = (numbers.next(), numbers.next()) {
        needs.push(Need { cells, cores: cores as u32, mem_bytes: 0 });
    }
    let mut spec = JobSpec::plain(needs, ranks as u32);
    spec.topology.cores.clear();
    spec.topology.numa.clear();
    spec.options.failure.restarts = (restarts % GANG) as u32;
    spec.options.mpi = (restarts >= GANG).then_some(dc_model::MpiFamily::Pmi);
    spec.options.ranks_min = Some((restarts / GANG) as u32).filter(|min| *min > 0);
    spec.releases = true;
    Some(spec)
}

fn spec(_: &Wants, record: &[u8]) -> Option<JobSpec> {
    spec_of(record)
}

impl Scheduler {
    /// Starts a scheduler from the records on disk.
    pub fn start(
        disk: &Disk,
        config: Config,
        epoch: u64,
        now: Tick,
        out: &mut Vec<Action>,
    ) -> Result<Self, Violation> {
        let mut cluster = replayed(disk, config)?;
        cluster.set_last_seq(disk.records.len() as u64);
        cluster.step(now, Event::Begin, out);
        Ok(Self { cluster, epoch, syncing: None })
    }
}

fn replayed(disk: &Disk, config: Config) -> Result<Cluster, Violation> {
    let mut cluster = Cluster::new(config).with_specs(spec);
    for record in disk.records.iter().filter(|record| !disk.hidden.contains(record)) {
        cluster.replay(record, spec).map_err(|error| Violation::NoReplay(error.to_string()))?;
    }
    Ok(cluster)
}

impl Disk {
    /// A crash: unsynced records are lost, except for those that happened to reach the disk.
    pub fn crash(&mut self, random: &mut Random, plant: Plant, checker: &mut Checker) {
        let unsynced = (self.records.len() - self.durable) as u64;
        let mut left = self.durable + random.below(unsynced + 1) as usize;
        if plant == Plant::LostRecord && random.chance(300) {
            left = left.min(self.durable.saturating_sub(1));
        }
        self.records.truncate(left);
        self.make_durable(left, checker);
        self.durable = left;
    }

    /// All up to this one is on disk.
    pub fn make_durable(&mut self, upto: usize, checker: &mut Checker) {
        while self.durable < upto {
            checker.on_durable(&self.records[self.durable]);
            self.durable += 1;
        }
    }

    /// What an allocation holds of a node, by the records.
    pub fn held(&self, allocation: u64, node: u32) -> CpuSet {
        let mut held = CpuSet::new();
        for record in &self.records {
            match record {
                ClusterRecord::AllocationHolds { allocation: of, node: on, cpus, .. }
                    if (*of, *on) == (allocation, node) =>
                {
                    held = cpus.clone();
                }
                ClusterRecord::AllocationEnded { allocation: of } if *of == allocation => {
                    held = CpuSet::new()
                }
                _ => {}
            }
        }
        held
    }

    /// Checks that a replay of all records gives the live state.
    pub fn check_replay(&self, live: &Cluster, config: Config) -> Result<(), Violation> {
        let replayed = replayed(self, config)?;
        if replayed.projection() == live.projection() { Ok(()) } else { Err(Violation::ReplayDiffers) }
    }
}

impl World {
    pub(super) fn start_scheduler(&mut self) {
        if self.scheduler.is_some() {
            return;
        }
        self.epochs += 1;
        let mut out = Vec::new();
        let is_lost = |record: &ClusterRecord| matches!(record, ClusterRecord::AllocationHolds { .. });
        if self.plant == Plant::LostHold {
            self.disk.hidden = self.disk.records.iter().filter(|record| is_lost(record)).cloned().collect();
        }
        match Scheduler::start(&self.disk, self.config, self.epochs, self.queue.now, &mut out) {
            Ok(scheduler) => self.scheduler = Some(scheduler),
            Err(violation) => return self.checker.fail(violation),
        }
        self.has_space = true;
        self.due_planned = Tick::MAX;
        self.links.iter_mut().for_each(|link| *link = None);
        self.numbers.clear();
        self.perform(out);
        // Commands that follow jobs attach again, and learn of jobs that have ended.
        if let Some(scheduler) = &self.scheduler {
            for job in &mut self.jobs {
                let id = scheduler.cluster.job_by_uuid(job.uuid);
                let status = id.and_then(|id| scheduler.cluster.job(id)).and_then(|view| view.status());
                job.status = job.status.or(status);
            }
        }
        for at in 0..self.allocations.len() {
            let delay = self.random.below(5 * SECOND);
            self.queue.after(delay, What::Allocate(at));
        }
        for job in 0..self.jobs.len() {
            // Its command asks again.
            if !self.jobs[job].is_acknowledged {
                let delay = self.random.below(5 * SECOND);
                self.queue.after(delay, What::Submit(job));
            }
        }
    }

    pub(super) fn step(&mut self, event: Event) {
        let Some(scheduler) = &mut self.scheduler else { return };
        let mut out = std::mem::take(&mut self.actions);
        scheduler.cluster.step(self.queue.now, event, &mut out);
        self.perform(std::mem::take(&mut out));
        self.actions = out;
    }

    pub(super) fn perform(&mut self, actions: Vec<Action>) {
        let epoch = self.epochs;
        self.check_gangs(&actions);
        for action in actions {
            if self.is_trace && !matches!(action, Action::Lease { .. }) {
                eprintln!("{:>14}     {action:?}", "");
            }
            match action {
                Action::Append { seq, record, .. } => {
                    if let ClusterRecord::NodeForgotten { node } = &record {
                        self.numbers.remove(node);
                        self.report.forgotten += 1;
                    }
                    self.checker.on_decided(&record);
                    self.disk.records.push(record);
                    assert_eq!(seq, self.disk.records.len() as u64, "records are numbered one by one");
                }
                Action::Sync => {}
                Action::Accepted { uuid, .. } => {
                    let is_durable = self.disk.records[..self.disk.durable].iter().any(|record| {
                        matches!(record, dc_model::cluster::ClusterRecord::Submitted { uuid: kept, .. } if *kept == uuid)
                    });
                    if !is_durable && self.plant == Plant::Nothing {
                        self.checker.fail(Violation::JobLost(uuid));
                    }
                    let job = self.jobs.iter_mut().find(|job| job.uuid == uuid);
                    // Sometimes the answer is lost, and the command asks again.
                    if let Some(job) = job
                        && !self.random.chance(100)
                    {
                        job.is_acknowledged = true;
                    }
                }
                Action::Refused { request, .. } if request >= FIRST_REQUEST => {
                    self.queue.after(5 * SECOND, What::Allocate((request - FIRST_REQUEST) as usize));
                }
                Action::Refused { request, .. } => {
                    self.queue.after(5 * SECOND, What::Submit(request as usize));
                }
                Action::Allocated { request, allocation } => self.on_allocated(request, allocation),
                Action::Granted { .. } | Action::AllocationEnded { .. } => {}
                Action::Welcome { node, .. } => {
                    self.numbers.insert(node, self.registering);
                    self.send_down(node, Down::Welcome);
                }
                Action::Disconnect { node } => {
                    if let Some(at) = self.numbers.get(&node).copied() {
                        self.links[at] = None;
                    }
                }
                Action::Lease { node, number } => self.send_down(node, Down::Lease(number)),
                Action::Open { node, job } => {
                    if let Some(uuid) = self.uuid_of(job) {
                        self.send_down(node, Down::Open(uuid));
                    }
                }
                Action::Launch { node, job, subtask, attempt, rank, placement, after, .. } => {
                    let Some(uuid) = self.uuid_of(job) else { continue };
                    let spec =
                        self.jobs.iter().find(|job| job.uuid == uuid).and_then(|job| spec_of(&job.record));
                    let cells = spec.map_or(1, |spec| spec.needs[subtask.index()].cells);
                    let cpus = placement.cpus;
                    self.check_holds(node, job, &cpus);
                    self.send_down(
                        node,
                        Down::Launch { job: uuid, subtask, attempt, rank, cpus, cells, after },
                    );
                }
                Action::LaunchGang { node, job, attempt, members, .. } => {
                    let Some(uuid) = self.uuid_of(job) else { continue };
                    self.checker.gangs.insert(uuid);
                    for member in members {
                        self.check_holds(node, job, &member.placement.cpus);
                        for subtask in member.subtasks {
                            let (cpus, rank) = (member.placement.cpus.clone(), member.rank);
                            let (cells, after) = (1000, None);
                            let launch =
                                Down::Launch { job: uuid, subtask, attempt, rank, cpus, cells, after };
                            self.send_down(node, launch);
                        }
                    }
                }
                Action::Stop { node, job, subtask, attempt, .. } => {
                    self.send_down(node, Down::Stop(job, subtask, attempt));
                }
                Action::Acknowledge { node, job, starter, seq } => {
                    self.send_down(node, Down::Acknowledge(job, starter, seq));
                }
                Action::Close { node, job, .. } => self.send_down(node, Down::Close(job)),
                Action::JobDurable { .. } => {}
                Action::Merge { job } => self.queue.after(SECOND, What::Merged(epoch, job)),
                Action::Ended { job, status } => {
                    let Some(uuid) = self.uuid_of(job) else { continue };
                    if let Some(job) = self.jobs.iter_mut().find(|job| job.uuid == uuid) {
                        job.status = Some(status);
                    }
                }
            }
        }
        self.maybe_sync();
        let due = self.scheduler.as_ref().and_then(|scheduler| scheduler.cluster.due());
        if let Some(due) = due
            && due < self.due_planned
        {
            self.due_planned = due;
            self.queue.after(due.saturating_sub(self.queue.now), What::Due(epoch));
        }
    }

    /// All ranks of a gang are launched together, on whatever nodes.
    fn check_gangs(&mut self, actions: &[Action]) {
        let mut launched = std::collections::BTreeMap::new();
        for action in actions {
            if let Action::LaunchGang { job, attempt, members, nodes, .. } = action {
                let count = launched.entry((*job, *attempt)).or_insert((0, nodes.len()));
                count.0 += members.len();
            }
        }
        if let Some(((job, _), _)) = launched.iter().find(|(_, (count, all))| count != all) {
            self.checker.fail(Violation::HalfAGang(*job));
        }
        self.report.spread += launched.len() as u32;
    }

    pub(super) fn uuid_of(&self, job: u64) -> Option<JobUuid> {
        self.scheduler.as_ref()?.cluster.job(job).map(|job| job.uuid())
    }

    pub(super) fn maybe_sync(&mut self) {
        let Some(scheduler) = &mut self.scheduler else { return };
        let last = self.disk.records.len() as u64;
        if scheduler.syncing.is_none() && last > self.disk.durable as u64 {
            scheduler.syncing = Some(last);
            let early = self.plant == Plant::EarlyAcknowledgement;
            let delay = self.random.between(MS / 10, 20 * MS);
            let epoch = scheduler.epoch;
            self.queue.after(delay, What::Synced(epoch, last));
            if early {
                self.step(Event::Durable { seq: last });
            }
        }
    }

    pub(super) fn synced(&mut self, epoch: u64, seq: u64) {
        let Some(scheduler) = &mut self.scheduler else { return };
        if scheduler.epoch != epoch {
            return;
        }
        scheduler.syncing = None;
        self.disk.make_durable(seq as usize, &mut self.checker);
        self.step(Event::Durable { seq });
        self.maybe_sync();
    }

    pub(super) fn submit(&mut self, at: usize) {
        let job = &self.jobs[at];
        if job.is_acknowledged || job.status.is_some() || self.waits_for_allocation(at) {
            return;
        }
        let (Some(_), Some(spec)) = (&self.scheduler, spec_of(&job.record)) else { return };
        let submission = Submission {
            uuid: job.uuid,
            key: job.key,
            uid: 1000,
            wants: Box::new(job.wants.clone()),
            record: Arc::clone(&job.record),
            told: Told::of(spec),
        };
        self.step(Event::Submit { request: at as u64, job: Box::new(submission) });
        self.queue.after(10 * SECOND, What::Submit(at));
    }

    pub(super) fn on_up(&mut self, at: usize, link: u64, up: Up) {
        if let Up::Register = up {
            let node = &self.nodes[at];
            let home = if self.plant == Plant::TwinTaken { 0 } else { u128::from(node.home) }.to_le_bytes();
            let registration = Registration {
                devices: Vec::new(),
                name: node.called.clone(),
                incarnation: Incarnation { boot: [node.boot; 16], start: node.start, home },
                up_ns: self.queue.now - node.booted,
                topology: node.topology.clone(),
                speed_permille: 0,
                memory_max_bytes: 0,
            };
            let twin = |scheduler: &Scheduler| scheduler.cluster.twin(&registration, self.queue.now);
            if self.scheduler.as_ref().and_then(twin).is_some() {
                self.report.turned_away += 1;
                let is_there = |mine: &super::link::Link| mine.number == link;
                if self.nodes[at].link.as_ref().is_some_and(is_there) {
                    self.hang_up(at);
                }
                return;
            }
            self.links[at] = Some(link);
            self.registering = at;
            return self.step(Event::Registered(Box::new(registration)));
        }
        if self.links[at] != Some(link) {
            return;
        }
        let Some(node) = self.number_of(at) else { return };
        match up {
            Up::Register => {}
            Up::Held(job, starter, held) => {
                self.report.adopted += held.iter().filter(|held| !held.ended).count() as u32;
                self.step(Event::Held { node, job, starter, held });
            }
            Up::Settled => self.step(Event::Settled { node }),
            Up::Heartbeat(number) => self.step(Event::Heard { node, number }),
            Up::Report(job, starter, seq, report) => {
                self.step(Event::Report { node, job, starter, seq, report });
            }
            Up::Closed(job, asked) => self.step(Event::StarterClosed { node, job, asked }),
        }
    }

    pub(super) fn send_down(&mut self, node: u32, down: Down) {
        let Some(at) = self.numbers.get(&node).copied() else { return };
        let Some(number) = self.links[at] else { return };
        let Some(link) = self.nodes[at].link.as_mut().filter(|link| link.number == number) else { return };
        match link.delay(&mut self.random, self.queue.now, false) {
            Some(delay) => self.queue.after(delay, What::ToNode(at, number, down)),
            None if self.plant == Plant::LateLaunch && matches!(down, Down::Launch { .. }) => {
                self.queue.after(2 * LEASE, What::ToNode(at, number, down));
            }
            None => {}
        }
    }
}
