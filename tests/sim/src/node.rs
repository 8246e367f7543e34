//! A simulated node's events, which drive dcd's real agent and the starter models.

use crate::faults::PlantedClusterBug;
use crate::features::hooks::HookEvent;
use crate::features::{hook_checks, memory, moves};
use crate::link::{SimConnection, UplinkMessage};
use crate::machine::{SimAgentRequest, SimDcdTask, SimMachine};
use crate::random_jobs::job_index;
use crate::run::{ClusterSimulation, LEASE, MS, SECOND, SimEvent};
use crate::starter::{SimStarter, SimStarterContext};
use crate::violation::ClusterViolation;
use dc_model::cluster::node::NodeIncarnation;
use dc_model::cluster::occupancy::{OccupancyPhase, OccupancyReport, OccupancyState};
use dc_model::cluster::{FromNode, ToNode};
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{JobUuid, Tick, Topology};
use dcd::daemon::agent::{InheritedStarter, NodeAgent};
use dcsched::sim::SimRng;
use dcsched_core::cluster::NodeRegistration;
use std::collections::BTreeMap;

const FIRST_BACKOFF: Tick = 100 * MS;

/// A timer, or a socket that has become readable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SimWakeup {
    Dial,
    Dcd,
    DcdReads(JobUuid),
    Starter(JobUuid),
    Hooks,
}

#[derive(Clone, Debug)]
pub enum SimNodeEvent {
    StartDcd,
    SimWakeup(SimWakeup),
    /// A message on this connection; `None`: the scheduler's side is closed.
    Message(u64, Option<ToNode>),
    /// The network layer drops this connection if nothing has arrived yet.
    Timeout(u64),
    /// A thread of the dcd with this start number does its work.
    Work(u64, SimDcdTask),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SimNodeDefect {
    /// Ranks cannot enter their working directory.
    StartsFail,
    /// Jobs' directories cannot be created.
    OpensFail,
}

#[derive(Debug)]
pub struct SimNode {
    /// The node's name. A duplicate node has the name of another.
    pub name: String,
    /// The ID of the node's state directory.
    pub state_dir_id: u64,
    pub topology: Topology,
    /// How fast the node's clock is, in millionths; negative if it is slow.
    drift_ppm: i64,
    /// Duration of attempts on this node, in thousandths of a normal node's.
    slowness_permille: u64,
    pub defect: Option<SimNodeDefect>,
    pub boot: u8,
    /// When the node booted, in true time.
    pub booted: Tick,
    dcd_start_count: u64,
    pub has_power: bool,
    /// While the whole machine is suspended: the events that it has missed.
    pub missed_events: Option<Vec<SimNodeEvent>>,
    pub agent: Option<NodeAgent<SimMachine>>,
    pub machine: SimMachine,
    /// The connection to the scheduler, as the node sees it.
    pub link: Option<SimConnection>,
    connection_count: u64,
    /// The last connection on which something was received.
    last_answered_link: u64,
    /// The longest wait before the next dial.
    backoff: Tick,
    /// Connections to living starters that were broken: each justifies one new registration.
    pub sockets_broken: u32,
    /// Until when the node is unreachable, in true time.
    pub cut_until: Tick,
    planned_wakeups: BTreeMap<SimWakeup, Tick>,
}

impl SimNode {
    pub fn random(random: &mut SimRng, at: usize) -> Self {
        let cores = random.between(1, 6) as u32;
        Self {
            name: format!("n{at}"),
            state_dir_id: random.next_u64(),
            topology: Topology::uniform(cores, random.between(1, 3) as u32, random.between(1, 4) as u32),
            drift_ppm: random.between(0, 1000) as i64 - 500,
            slowness_permille: random.between(500, 2500),
            defect: None,
            boot: 1,
            booted: 0,
            dcd_start_count: 0,
            has_power: true,
            missed_events: None,
            agent: None,
            machine: SimMachine { has_exec: random.chance(400), ..SimMachine::default() },
            link: None,
            connection_count: 0,
            last_answered_link: 0,
            backoff: FIRST_BACKOFF,
            sockets_broken: 0,
            cut_until: 0,
            planned_wakeups: BTreeMap::new(),
        }
    }

    pub fn clock(&self, now: Tick) -> Tick {
        let more = i128::from(now) * i128::from(self.drift_ppm) / 1_000_000;
        u64::try_from(i128::from(now) + more).unwrap_or(0)
    }

    /// The true time that passes until the node's clock shows `clock`.
    pub fn time_until(&self, now: Tick, clock: Tick) -> Tick {
        let left = i128::from(clock) - i128::from(self.clock(now));
        let scaled = left.max(0) * 1_000_000 / i128::from(1_000_000 + self.drift_ppm);
        u64::try_from(scaled).unwrap_or(u64::MAX) + 1
    }
}

/// The time that a process takes to react.
fn latency(random: &mut SimRng) -> Tick {
    let most = if random.chance(50) { 200 * MS } else { MS };
    random.between(1, most)
}

impl ClusterSimulation {
    pub fn on_node(&mut self, at: usize, event: SimNodeEvent) {
        let (now, node) = (self.queue.now, &mut self.nodes[at]);
        if let Some(missed) = &mut node.missed_events {
            return missed.push(event);
        }
        if let SimNodeEvent::SimWakeup(wake) = &event {
            if node.planned_wakeups.get(wake).is_none_or(|planned_wakeups| *planned_wakeups > now) {
                return;
            }
            node.planned_wakeups.remove(wake);
        }
        let (clock, link) = (node.clock(now), node.link.as_ref().map(|link| link.number));
        let is_late = |message: &ToNode| {
            self.planted_bug == PlantedClusterBug::LateLaunch
                && matches!(message, ToNode::StarterFrames { .. })
        };
        match (event, &mut node.agent) {
            (SimNodeEvent::StartDcd, None) if node.has_power => self.start_dcd(at),
            (SimNodeEvent::SimWakeup(SimWakeup::Starter(job)), _) => self.run_starter_turn(at, job),
            (SimNodeEvent::SimWakeup(SimWakeup::Dial), Some(_)) if link.is_none() => self.dial(at),
            (SimNodeEvent::SimWakeup(SimWakeup::DcdReads(job)), Some(agent)) => {
                agent.on_starter_messages(&mut node.machine, job, clock)
            }
            (SimNodeEvent::Message(on, Some(ToNode::Reboot)), Some(_)) if link == Some(on) => self.reboot(at),
            (SimNodeEvent::Message(on, Some(message)), Some(agent))
                if link == Some(on) || is_late(&message) =>
            {
                (node.backoff, node.last_answered_link) = (FIRST_BACKOFF, on);
                agent.on_message(&mut node.machine, message, clock);
            }
            (SimNodeEvent::Message(on, None), Some(agent)) if link == Some(on) => {
                node.link = None;
                agent.on_link_lost(&mut node.machine, "closed");
            }
            (SimNodeEvent::Timeout(on), Some(agent)) if link == Some(on) && node.last_answered_link != on => {
                agent.disconnect(&mut node.machine, "no answer".to_owned(), clock);
            }
            (SimNodeEvent::Work(start, task), Some(_)) if start == node.dcd_start_count => {
                self.run_dcd_task(at, task)
            }
            _ => {}
        }
        self.finish_agent_turn(at);
        self.advance_hooks(at);
        self.plan_wakeups(at);
    }

    fn start_dcd(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.dcd_start_count += 1;
        let mut agent = NodeAgent::new(node.dcd_start_count, node.topology.cpus(), 3600 * SECOND);
        let (clock, machine) = (node.clock(self.queue.now), &mut node.machine);
        for job in machine.directories.keys().copied().collect::<Vec<_>>() {
            let (job_dir, directory) = (machine.job_dir_of(job), &machine.directories[&job]);
            let starter = match machine.starters.contains_key(&job) {
                true => InheritedStarter::Alive {
                    number: Some(directory.starter_number),
                    had_reader: false,
                    was_closed: false,
                    attempts: None,
                },
                false if directory.has_leftovers => InheritedStarter::Dead,
                false if directory.starter_number == 0 => InheritedStarter::Unused,
                false => InheritedStarter::Absent(directory.load_ends(clock)),
            };
            agent.recover_job(machine, job_dir, starter, clock);
        }
        if let Some(hooks) = &mut machine.hooks {
            hooks.on_dcd_started(self.queue.now);
        }
        node.agent = Some(agent);
    }

    fn dial(&mut self, at: usize) {
        let (now, node) = (self.queue.now, &mut self.nodes[at]);
        if node.cut_until > now || self.scheduler.is_none() {
            return;
        }
        node.connection_count += 1;
        self.queue.schedule_after(LEASE, SimEvent::Node(at, SimNodeEvent::Timeout(node.connection_count)));
        node.link = Some(SimConnection::new(node.connection_count, self.epoch, now));
        let clock = node.clock(now);
        node.agent.iter_mut().for_each(|agent| agent.on_link_up(clock));
        let state_dir_id = if self.planted_bug == PlantedClusterBug::DuplicateNodeAccepted {
            0
        } else {
            u128::from(node.state_dir_id)
        }
        .to_le_bytes();
        let registration = NodeRegistration {
            devices: Vec::new(),
            name: node.name.clone(),
            incarnation: NodeIncarnation {
                boot_id: [node.boot; 16],
                start_count: node.dcd_start_count,
                state_dir_id,
            },
            uptime_ns: now - node.booted,
            topology: node.topology.clone(),
            speed_permille: 0,
            memory_max_bytes: 0,
        };
        self.send_to_scheduler(at, UplinkMessage::Register(Box::new(registration)));
    }

    fn run_dcd_task(&mut self, at: usize, task: SimDcdTask) {
        if matches!(task, SimDcdTask::Open(job, _) if self.maybe_kill_opening_dcd(at, job)) {
            return;
        }
        if let SimDcdTask::CleanUp(cleanup) = &task
            && cleanup.by_force
        {
            self.remove_starter(at, cleanup.job_dir.job());
        }
        let clock = self.nodes[at].clock(self.queue.now);
        let SimNode { agent: Some(agent), machine, defect, .. } = &mut self.nodes[at] else { return };
        match task {
            SimDcdTask::Open(job, _) if *defect == Some(SimNodeDefect::OpensFail) => {
                self.checker.count("opens failed");
                for (key, run) in &mut self.checker.attempts {
                    run.has_failed_to_start |= (key.0, run.node) == (job_index(job), at);
                }
                agent.on_opened(machine, job, Err("the disk is full".to_owned().into()), clock);
            }
            SimDcdTask::Open(job, number) => {
                let directory = machine.directories.entry(job).or_default();
                machine.starters.entry(job).or_insert_with(|| {
                    (directory.starter_number, directory.has_leftovers) = (number, false);
                    SimStarter::new(job_index(job), clock)
                });
                let number = directory.starter_number;
                agent.on_opened(machine, job, Ok(number), clock);
            }
            SimDcdTask::Connect(job) => {
                let reached = machine.connect(job);
                agent.on_starter_connected(machine, job, reached, clock);
            }
            SimDcdTask::CleanUp(cleanup) => {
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
                    directory.has_leftovers = false;
                    directory.load_ends(clock)
                });
                agent.on_cleaned_up(machine, job, Ok(Vec::new()), cleanup.remove, ends, clock);
            }
        }
    }

    /// Ends a turn of dcd's loop, and carries out what the agent has asked for.
    fn finish_agent_turn(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let (clock, start) = (node.clock(self.queue.now), node.dcd_start_count);
        if let Some(agent) = &mut node.agent {
            agent.on_time(&mut node.machine, clock);
        }
        for request in std::mem::take(&mut node.machine.requests) {
            match request {
                SimAgentRequest::Send(message) => {
                    let mut progress = Vec::new();
                    if matches!(message, FromNode::Heartbeat { .. }) {
                        for starter in self.nodes[at].machine.starters.values() {
                            progress.extend(moves::progress_of(starter, &self.jobs, &self.checker));
                        }
                    }
                    self.send_to_scheduler(at, UplinkMessage::Message(message));
                    for message in progress {
                        self.send_to_scheduler(at, UplinkMessage::Message(message));
                    }
                }
                SimAgentRequest::Occupancy(order) => {
                    if let Some(hooks) = &mut self.nodes[at].machine.hooks {
                        hooks.on_order(order, self.queue.now);
                    }
                }
                SimAgentRequest::Work(task) => self.queue.schedule_after(
                    5 * latency(&mut self.random),
                    SimEvent::Node(at, SimNodeEvent::Work(start, task)),
                ),
                SimAgentRequest::HangUp(why) => {
                    let node = &mut self.nodes[at];
                    if node.link.as_ref().is_some_and(|link| !link.has_fault) {
                        self.checker
                            .require(node.sockets_broken > 0, ClusterViolation::NeedlessHangUp(at, why));
                        node.sockets_broken = node.sockets_broken.saturating_sub(1);
                    }
                    self.hang_up(at);
                }
            }
        }
    }

    /// Lets dcd start the hooks that are due, and report those that have ended.
    fn advance_hooks(&mut self, at: usize) {
        let now = self.queue.now;
        let SimNode { agent: Some(agent), machine, .. } = &mut self.nodes[at] else { return };
        let Some(hooks) = &mut machine.hooks else { return };
        let is_accepted = agent.is_accepted();
        for event in hooks.advance(now, &machine.starters, &mut self.random, now < self.faults_end) {
            self.trace(&(at, &event));
            hook_checks::check_event(&mut self.checker, &self.jobs, at, &event, now);
            let early_report = |number, phase| OccupancyReport::Changed {
                number,
                state: OccupancyState { phase, failure: String::new() },
            };
            let report = match (event, self.planted_bug) {
                (HookEvent::Report(report), _) => report,
                (HookEvent::PrologStarted(occupancy, _), PlantedClusterBug::PrologNotAwaited) => {
                    early_report(occupancy.number, OccupancyPhase::Running)
                }
                (HookEvent::EpilogStarted(occupancy, _), PlantedClusterBug::EpilogNotAwaited) => {
                    early_report(occupancy.number, OccupancyPhase::Done)
                }
                _ => continue,
            };
            if is_accepted {
                self.send_to_scheduler(at, UplinkMessage::Message(FromNode::Occupancy(report)));
            }
        }
    }

    /// Plans the next turn of each process of a node.
    pub fn plan_wakeups(&mut self, at: usize) {
        let (now, node, random) = (self.queue.now, &mut self.nodes[at], &mut self.random);
        let mut wakes = Vec::new();
        if let Some(agent) = &node.agent {
            wakes.extend(
                agent.deadline_ns(&node.machine).map(|due| (SimWakeup::Dcd, node.time_until(now, due))),
            );
            if node.link.is_none() && !node.planned_wakeups.contains_key(&SimWakeup::Dial) {
                wakes.push((SimWakeup::Dial, random.between(node.backoff / 2, node.backoff)));
                node.backoff = (2 * node.backoff).min(LEASE / 10);
            }
            if let Some(hooks) = &node.machine.hooks
                && let Some(due) = hooks.next_deadline(&node.machine.starters)
            {
                wakes.push((SimWakeup::Hooks, due.saturating_sub(now)));
            }
            for (job, socket) in agent.starter_channels() {
                if socket.is_closed() || !socket.0.borrow().to_dcd.is_empty() {
                    wakes.push((SimWakeup::DcdReads(job), latency(random)));
                }
            }
        }
        for (job, starter) in &node.machine.starters {
            let input = if starter.has_input() { latency(random) } else { Tick::MAX };
            wakes.push((SimWakeup::Starter(*job), input.min(node.time_until(now, starter.next_deadline()))));
        }
        for (wake, delay) in wakes {
            // Conversions between the clocks differ by a few ns.
            if node
                .planned_wakeups
                .get(&wake)
                .is_none_or(|planned_wakeups| now + delay + 10 < *planned_wakeups)
            {
                node.planned_wakeups.insert(wake, now + delay);
                self.queue.schedule_after(delay, SimEvent::Node(at, SimNodeEvent::SimWakeup(wake)));
            }
        }
    }

    pub fn with_starter<T>(
        &mut self,
        at: usize,
        job: JobUuid,
        act: impl FnOnce(&mut SimStarter, &mut SimStarterContext) -> T,
    ) -> Option<T> {
        let node = &mut self.nodes[at];
        let mut cx = SimStarterContext {
            clock: node.clock(self.queue.now),
            now: self.queue.now,
            memory_bytes: memory::memory_of(node),
            hooks: node.machine.hooks.as_ref(),
            slowness_permille: node.slowness_permille,
            starts_fail: node.defect == Some(SimNodeDefect::StartsFail),
            rank_killed: self.faults.rank_killed,
            planted_bug: self.planted_bug,
            directory: node.machine.directories.get_mut(&job)?,
            jobs: &mut self.jobs,
            random: &mut self.random,
            checker: &mut self.checker,
        };
        Some(act(node.machine.starters.get_mut(&job)?, &mut cx))
    }

    fn run_starter_turn(&mut self, at: usize, job: JobUuid) {
        let known = self.jobs.len();
        if self.with_starter(at, job, SimStarter::run_turn) == Some(false) {
            // After its lease, a starter keeps its reports only for some time.
            let starter = &self.nodes[at].machine.starters[&job];
            if self.faults.loses_nodes() && starter.has_hello && !starter.has_lease() {
                self.excuse_unsaved(at, job);
            }
            self.remove_starter(at, job);
        }
        (known..self.jobs.len()).for_each(|step| self.queue.schedule_after(10 * MS, SimEvent::Submit(step)));
    }

    pub fn remove_starter(&mut self, at: usize, job: JobUuid) {
        let starter = self.nodes[at].machine.starters.remove(&job);
        starter.iter().flat_map(SimStarter::started_attempts).for_each(|key| self.checker.on_halted(key));
    }

    /// Excuses the attempts of a lost starter, except those whose ends are on disk.
    pub fn excuse_unsaved(&mut self, at: usize, job: JobUuid) {
        let ends = &self.nodes[at].machine.directories[&job].ends;
        self.checker.excuse_attempts(|key, run| {
let is_it = |end: &FromStarter| matches!(*end, FromStarter::Ended(EndReport { subtask, attempt, .. }) if (key.0, subtask, attempt) == key);
(key.0, run.node) == (job_index(job), at) && !ends.iter().any(is_it) });
    }
}
