//! A simulated node's events, which drive dcd's real agent and the starter models.

use crate::any::index;
use crate::faults::Plant;
use crate::link::{Link, Up};
use crate::machine::{Machine, Request, Task};
use crate::run::{LEASE, MS, SECOND, What, World};
use crate::starter::{Context, Starter};
use crate::violation::Violation;
use dc_model::cluster::ToNode;
use dc_model::cluster::node::Incarnation;
use dc_model::wire::FromStarter;
use dc_model::{JobUuid, Tick, Topology};
use dcd::daemon::agent::{Agent, Inherited};
use dcsched::sim::Random;
use dcsched_core::cluster::Registration;
use std::collections::BTreeMap;

const FIRST_BACKOFF: Tick = 100 * MS;

/// A timer, or a socket that has become readable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Wake {
    Dial,
    Dcd,
    DcdReads(JobUuid),
    Starter(JobUuid),
}

#[derive(Clone, Debug)]
pub enum OnNode {
    StartDcd,
    Wake(Wake),
    /// A message on this connection; `None`: the scheduler's side is closed.
    Message(u64, Option<ToNode>),
    /// The network layer drops this connection if nothing has arrived yet.
    Timeout(u64),
    /// A thread of the dcd with this start number does its work.
    Work(u64, Task),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Defect {
    /// Ranks cannot enter their working directory.
    StartsFail,
    /// Jobs' directories cannot be created.
    OpensFail,
}

#[derive(Debug)]
pub struct Node {
    /// The node's name. A duplicate node has the name of another.
    pub name: String,
    /// The ID of the node's state directory.
    pub home: u64,
    pub topology: Topology,
    /// How fast the node's clock is, in millionths; negative if it is slow.
    drift_ppm: i64,
    /// Duration of attempts on this node, in thousandths of a normal node's.
    slowness_permille: u64,
    pub defect: Option<Defect>,
    pub boot: u8,
    /// When the node booted, in true time.
    pub booted: Tick,
    start: u64,
    pub has_power: bool,
    /// While the whole machine is suspended: the events that it has missed.
    pub missed: Option<Vec<OnNode>>,
    pub agent: Option<Agent<Machine>>,
    pub machine: Machine,
    /// The connection to the scheduler, as the node sees it.
    pub link: Option<Link>,
    links: u64,
    /// The last connection on which something was received.
    answered: u64,
    /// The longest wait before the next dial.
    backoff: Tick,
    /// Connections to living starters that were broken: each justifies one new registration.
    pub sockets_broken: u32,
    /// Until when the node is unreachable, in true time.
    pub cut_until: Tick,
    planned: BTreeMap<Wake, Tick>,
}

impl Node {
    pub fn any(random: &mut Random, at: usize) -> Self {
        let cores = random.between(1, 6) as u32;
        Self {
            name: format!("n{at}"),
            home: random.bits(),
            topology: Topology::uniform(cores, random.between(1, 3) as u32, random.between(1, 4) as u32),
            drift_ppm: random.between(0, 1000) as i64 - 500,
            slowness_permille: random.between(500, 2500),
            defect: None,
            boot: 1,
            booted: 0,
            start: 0,
            has_power: true,
            missed: None,
            agent: None,
            machine: Machine { has_exec: random.chance(400), ..Machine::default() },
            link: None,
            links: 0,
            answered: 0,
            backoff: FIRST_BACKOFF,
            sockets_broken: 0,
            cut_until: 0,
            planned: BTreeMap::new(),
        }
    }

    pub fn clock(&self, now: Tick) -> Tick {
        let more = i128::from(now) * i128::from(self.drift_ppm) / 1_000_000;
        u64::try_from(i128::from(now) + more).unwrap_or(0)
    }

    /// The true time that passes until the node's clock shows `clock`.
    pub fn until(&self, now: Tick, clock: Tick) -> Tick {
        let left = i128::from(clock) - i128::from(self.clock(now));
        let scaled = left.max(0) * 1_000_000 / i128::from(1_000_000 + self.drift_ppm);
        u64::try_from(scaled).unwrap_or(u64::MAX) + 1
    }
}

/// The time that a process takes to react.
fn latency(random: &mut Random) -> Tick {
    let most = if random.chance(50) { 200 * MS } else { MS };
    random.between(1, most)
}

impl World {
    pub fn on_node(&mut self, at: usize, event: OnNode) {
        let (now, node) = (self.queue.now, &mut self.nodes[at]);
        if let Some(missed) = &mut node.missed {
            return missed.push(event);
        }
        if let OnNode::Wake(wake) = &event {
            if node.planned.get(wake).is_none_or(|planned| *planned > now) {
                return;
            }
            node.planned.remove(wake);
        }
        let (clock, link) = (node.clock(now), node.link.as_ref().map(|link| link.number));
        let is_late =
            |message: &ToNode| self.plant == Plant::LateLaunch && matches!(message, ToNode::Order { .. });
        match (event, &mut node.agent) {
            (OnNode::StartDcd, None) if node.has_power => self.start_dcd(at),
            (OnNode::Wake(Wake::Starter(job)), _) => self.turn_starter(at, job),
            (OnNode::Wake(Wake::Dial), Some(_)) if link.is_none() => self.dial(at),
            (OnNode::Wake(Wake::DcdReads(job)), Some(agent)) => {
                agent.on_received(&mut node.machine, job, clock)
            }
            (OnNode::Message(on, Some(message)), Some(agent)) if link == Some(on) || is_late(&message) => {
                (node.backoff, node.answered) = (FIRST_BACKOFF, on);
                agent.on_message(&mut node.machine, message, clock);
            }
            (OnNode::Message(on, None), Some(agent)) if link == Some(on) => {
                node.link = None;
                agent.on_link_lost(&mut node.machine, "closed");
            }
            (OnNode::Timeout(on), Some(agent)) if link == Some(on) && node.answered != on => {
                agent.lose(&mut node.machine, "no answer".to_owned(), clock);
            }
            (OnNode::Work(start, task), Some(_)) if start == node.start => self.work(at, task),
            _ => {}
        }
        self.serve_agent(at);
        self.plan_wakes(at);
    }

    fn start_dcd(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.start += 1;
        let mut agent = Agent::new(node.start, node.topology.cpus(), 3600 * SECOND);
        let (clock, machine) = (node.clock(self.queue.now), &mut node.machine);
        for job in machine.directories.keys().copied().collect::<Vec<_>>() {
            let (job_dir, directory) = (machine.site_of(job), &machine.directories[&job]);
            let starter = match machine.starters.contains_key(&job) {
                true => Inherited::Alive { number: Some(directory.number), had_reader: false },
                false if directory.has_remains => Inherited::Dead,
                false if directory.number == 0 => Inherited::NeverStarted,
                false => Inherited::Absent(directory.load_ends(clock)),
            };
            agent.inherit(machine, job_dir, starter, clock);
        }
        node.agent = Some(agent);
    }

    fn dial(&mut self, at: usize) {
        let (now, node) = (self.queue.now, &mut self.nodes[at]);
        if node.cut_until > now || self.scheduler.is_none() {
            return;
        }
        node.links += 1;
        self.queue.after(LEASE, What::Node(at, OnNode::Timeout(node.links)));
        node.link = Some(Link::new(node.links, self.epochs, now));
        let clock = node.clock(now);
        node.agent.iter_mut().for_each(|agent| agent.on_link_up(clock));
        let home = if self.plant == Plant::TwinTaken { 0 } else { u128::from(node.home) }.to_le_bytes();
        let registration = Registration {
            devices: Vec::new(),
            name: node.name.clone(),
            incarnation: Incarnation { boot: [node.boot; 16], start: node.start, home },
            up_ns: now - node.booted,
            topology: node.topology.clone(),
            speed_permille: 0,
            memory_max_bytes: 0,
        };
        self.send_up(at, Up::Register(Box::new(registration)));
    }

    fn work(&mut self, at: usize, task: Task) {
        if matches!(task, Task::Open(job, _) if self.maybe_kill_opening_dcd(at, job)) {
            return;
        }
        if let Task::CleanUp(cleanup) = &task
            && cleanup.by_force
        {
            self.remove_starter(at, cleanup.job_dir.job());
        }
        let clock = self.nodes[at].clock(self.queue.now);
        let Node { agent: Some(agent), machine, defect, .. } = &mut self.nodes[at] else { return };
        match task {
            Task::Open(job, _) if *defect == Some(Defect::OpensFail) => {
                self.checker.count("opens failed");
                for (key, run) in &mut self.checker.runs {
                    run.has_failed_to_start |= (key.0, run.node) == (index(job), at);
                }
                agent.on_opened(machine, job, Err("the disk is full".to_owned().into()), clock);
            }
            Task::Open(job, number) => {
                let directory = machine.directories.entry(job).or_default();
                machine.starters.entry(job).or_insert_with(|| {
                    (directory.number, directory.has_remains) = (number, false);
                    Starter::new(index(job), clock)
                });
                let number = directory.number;
                agent.on_opened(machine, job, Ok(number), clock);
            }
            Task::Nodes(job) => {
                let reached = machine.connect(job);
                agent.on_reached(machine, job, reached, clock);
            }
            Task::CleanUp(cleanup) => {
                let job = cleanup.job_dir.job();
                if machine.starters.contains_key(&job) {
                    return agent.on_cleaned_up(
                        machine,
                        job,
                        Err("it lives".to_owned()),
                        cleanup.remove,
                        Vec::new(),
                        clock,
                    );
                }
                if cleanup.remove {
                    machine.directories.remove(&job);
                }
                let ends = machine.directories.get_mut(&job).map_or_else(Vec::new, |directory| {
                    directory.has_remains = false;
                    directory.load_ends(clock)
                });
                agent.on_cleaned_up(machine, job, Ok(Vec::new()), cleanup.remove, ends, clock);
            }
        }
    }

    /// Ends a turn of dcd's loop, and carries out what the agent has asked for.
    fn serve_agent(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let (clock, start) = (node.clock(self.queue.now), node.start);
        if let Some(agent) = &mut node.agent {
            agent.on_time(&mut node.machine, clock);
        }
        for request in std::mem::take(&mut node.machine.requests) {
            match request {
                Request::Send(message) => self.send_up(at, Up::Message(message)),
                Request::Work(task) => {
                    self.queue.after(5 * latency(&mut self.random), What::Node(at, OnNode::Work(start, task)))
                }
                Request::HangUp(why) => {
                    let node = &mut self.nodes[at];
                    if node.link.as_ref().is_some_and(|link| !link.is_troubled) {
                        self.checker.require(node.sockets_broken > 0, Violation::NeedlessHangUp(at, why));
                        node.sockets_broken = node.sockets_broken.saturating_sub(1);
                    }
                    self.hang_up(at);
                }
            }
        }
    }

    /// Plans the next turn of each process of a node.
    pub fn plan_wakes(&mut self, at: usize) {
        let (now, node, random) = (self.queue.now, &mut self.nodes[at], &mut self.random);
        let mut wakes = Vec::new();
        if let Some(agent) = &node.agent {
            wakes.extend(agent.deadline_ns(&node.machine).map(|due| (Wake::Dcd, node.until(now, due))));
            if node.link.is_none() && !node.planned.contains_key(&Wake::Dial) {
                wakes.push((Wake::Dial, random.between(node.backoff / 2, node.backoff)));
                node.backoff = (2 * node.backoff).min(LEASE / 10);
            }
            for (job, socket) in agent.channels() {
                if socket.is_closed() || !socket.0.borrow().to_dcd.is_empty() {
                    wakes.push((Wake::DcdReads(job), latency(random)));
                }
            }
        }
        for (job, starter) in &node.machine.starters {
            let input = if starter.has_input() { latency(random) } else { Tick::MAX };
            wakes.push((Wake::Starter(*job), input.min(node.until(now, starter.due()))));
        }
        for (wake, delay) in wakes {
            // Conversions between the clocks differ by a few ns.
            if node.planned.get(&wake).is_none_or(|planned| now + delay + 10 < *planned) {
                node.planned.insert(wake, now + delay);
                self.queue.after(delay, What::Node(at, OnNode::Wake(wake)));
            }
        }
    }

    pub fn with_starter<T>(
        &mut self,
        at: usize,
        job: JobUuid,
        act: impl FnOnce(&mut Starter, &mut Context) -> T,
    ) -> Option<T> {
        let node = &mut self.nodes[at];
        let mut cx = Context {
            clock: node.clock(self.queue.now),
            slowness_permille: node.slowness_permille,
            starts_fail: node.defect == Some(Defect::StartsFail),
            rank_killed: self.faults.rank_killed,
            plant: self.plant,
            directory: node.machine.directories.get_mut(&job)?,
            jobs: &mut self.jobs,
            random: &mut self.random,
            checker: &mut self.checker,
        };
        Some(act(node.machine.starters.get_mut(&job)?, &mut cx))
    }

    fn turn_starter(&mut self, at: usize, job: JobUuid) {
        let known = self.jobs.len();
        if self.with_starter(at, job, Starter::turn) == Some(false) {
            // After its lease, a starter keeps its reports only for some time.
            let starter = &self.nodes[at].machine.starters[&job];
            if self.faults.loses_nodes() && starter.has_hello && !starter.has_lease() {
                self.excuse_unsaved(at, job);
            }
            self.remove_starter(at, job);
        }
        (known..self.jobs.len()).for_each(|step| self.queue.after(10 * MS, What::Submit(step)));
    }

    pub fn remove_starter(&mut self, at: usize, job: JobUuid) {
        let starter = self.nodes[at].machine.starters.remove(&job);
        starter.iter().flat_map(Starter::begun).for_each(|key| self.checker.on_halted(key));
    }

    /// Excuses the attempts of a lost starter, except those whose ends are on disk.
    pub fn excuse_unsaved(&mut self, at: usize, job: JobUuid) {
        let ends = &self.nodes[at].machine.directories[&job].ends;
        self.checker.excuse(|key, run| {
let is_it = |end: &FromStarter| matches!(*end, FromStarter::Ended { subtask, attempt, .. } if (key.0, subtask, attempt) == key);
(key.0, run.node) == (index(job), at) && !ends.iter().any(is_it) });
    }
}
