//! One simulation run: events in order, until all jobs have ended or a checker has found a violation.

use crate::allocations::{Allocation, any_allocations};
use crate::any::{Wanted, any_job};
use crate::check::Checker;
use crate::disk::Disk;
use crate::faults::{Faults, Plant};
use crate::link::Up;
use crate::node::{Defect, Node, OnNode};
use crate::scheduler::Scheduler;
use crate::violation::Violation;
use dc_model::Tick;
use dc_model::lease::{LeaseTerms, OnLeaseEnd};
use dcsched::sim::{Queue, Random};
use dcsched_core::cluster::{Config, Event};
use std::collections::BTreeMap;

pub const MS: Tick = 1_000_000;
pub const SECOND: Tick = 1000 * MS;
/// Faults stop at this time, so that all jobs can end.
pub const FAULTS_END: Tick = 600 * SECOND;
pub const LEASE: Tick = 20 * SECOND;
pub const SIGKILL: u8 = 9;

#[derive(Clone, Debug)]
pub enum What {
    Node(usize, OnNode),
    /// An event of the scheduler's run with this epoch.
    Scheduler(u32, OnScheduler),
    StartScheduler,
    PowerOn(usize),
    WakeUp(usize),
    Submit(usize),
    Allocate(usize),
    Free(usize),
    /// An opportunity for a fault.
    Chance,
    /// A crash that is aimed at a launch, an end or a close on this node.
    Crash(usize),
    /// Users and operators look at the cluster.
    Look,
}

#[derive(Clone, Debug)]
pub enum OnScheduler {
    /// A message from a node, on this connection.
    Up(usize, u64, Up),
    Synced(u64),
    /// A deadline of the core.
    Due,
    /// The disk has space again.
    Space,
}

/// The result of a run.
#[derive(Debug, PartialEq, Eq)]
pub struct Report {
    /// The first violation.
    pub violation: Option<Violation>,
    /// How often each kind of job, fault and recovery has occurred.
    pub counts: BTreeMap<&'static str, u32>,
    /// Virtual time, in ns.
    pub took_ns: Tick,
}

pub struct World {
    pub random: Random,
    pub faults: Faults,
    pub faults_end: Tick,
    pub plant: Plant,
    pub config: Config,
    pub queue: Queue<What>,
    pub scheduler: Option<Scheduler>,
    pub epochs: u32,
    pub scheduler_starts: Vec<Tick>,
    pub clock: crate::clocks::HeadClock,
    pub disk: Disk,
    pub nodes: Vec<Node>,
    /// The connection of each node, as the scheduler has it.
    pub links: Vec<Option<u64>>,
    /// The node index for each node number in the journal.
    pub numbers: BTreeMap<u32, usize>,
    /// The node whose registration is being decided on.
    pub registering: usize,
    pub jobs: Vec<Wanted>,
    /// When a job was last seen unfinished.
    pub busy: Tick,
    pub allocations: Vec<Allocation>,
    pub checker: Checker,
    pub is_trace: bool,
}

/// Runs one seed. With `DC_TRACE` set every event is printed.
#[must_use]
pub fn run(seed: u64, faults: Faults, plant: Plant) -> Report {
    let mut world = World::any(Random::new(seed), faults, plant);
    world.plan_beginning();
    while world.checker.violation.is_none()
        && let Some(what) = world.queue.pop()
    {
        world.trace(&what);
        if matches!(what, What::Look) && world.check_end() {
            break;
        }
        world.happen(what);
    }
    world.explain();
    Report { violation: world.checker.violation, counts: world.checker.counts, took_ns: world.queue.now }
}

impl World {
    fn any(mut random: Random, faults: Faults, plant: Plant) -> Self {
        let terms = LeaseTerms {
            on_end: if random.chance(faults.harsh_terms) { OnLeaseEnd::Kill } else { OnLeaseEnd::Pause },
            outage_max_ns: if random.chance(faults.harsh_terms) { 4 * LEASE } else { 2 * FAULTS_END },
        };
        let mut config = Config {
            lease_ns: LEASE,
            terms,
            client_lost_ns: 86_400 * SECOND,
            begun_ahead: 2,
            ..Config::default()
        };
        if plant == Plant::NoMargin {
            (config.lease_ns, config.margin_ns) = (LEASE / 2, 0);
        }
        let mut nodes: Vec<Node> =
            (0..random.between(1, 5)).map(|at| Node::any(&mut random, at as usize)).collect();
        let mut cores: Vec<u64> = nodes.iter().map(|node| node.topology.cores.len() as u64).collect();
        cores.sort_unstable_by(|a, b| b.cmp(a));
        if nodes.len() > 1 && random.chance(faults.bad_node) {
            nodes[1].defect = Some(if random.chance(600) { Defect::StartsFail } else { Defect::OpensFail });
        }
        if random.chance(faults.twin) {
            let mut twin = Node::any(&mut random, 0);
            twin.topology = nodes[0].topology.clone();
            nodes.push(twin);
        }
        let mut jobs: Vec<Wanted> = (0..random.between(1, 8) as usize)
            .map(|at| any_job(&mut random, at, &cores, !faults.loses_nodes()))
            .collect();
        if faults.preempts {
            crate::preempt::make_some_urgent(&mut random, &mut jobs);
        }
        Self {
            allocations: any_allocations(&mut random, &cores, &mut jobs),
            links: vec![None; nodes.len()],
            nodes,
            jobs,
            random,
            faults,
            faults_end: FAULTS_END,
            plant,
            config,
            queue: Queue::default(),
            scheduler: None,
            epochs: 0,
            scheduler_starts: Vec::new(),
            clock: Default::default(),
            disk: Disk::default(),
            numbers: BTreeMap::new(),
            registering: 0,
            busy: 0,
            checker: Checker::default(),
            is_trace: std::env::var_os("DC_TRACE").is_some(),
        }
    }

    fn plan_beginning(&mut self) {
        [What::StartScheduler, What::Chance, What::Look]
            .into_iter()
            .for_each(|what| self.queue.after(0, what));
        for at in 0..self.nodes.len() {
            self.within(3 * SECOND, What::Node(at, OnNode::StartDcd));
        }
        // A job can avoid a bad node only once the others have registered.
        let first = if self.faults.loses_nodes() { 0 } else { 8 * SECOND };
        for what in
            (0..self.jobs.len()).map(What::Submit).chain((0..self.allocations.len()).map(What::Allocate))
        {
            self.queue.after(self.random.between(first, 30 * SECOND), what);
        }
    }

    /// Schedules an event after a random delay of less than `most`.
    pub fn within(&mut self, most: Tick, what: What) {
        self.queue.after(self.random.below(most), what);
    }

    pub fn trace(&self, what: &dyn std::fmt::Debug) {
        if self.is_trace {
            eprintln!("{:>11.6} {what:?}", self.queue.now as f64 / 1e9);
        }
    }

    /// Ends a trace with the scheduler's view of jobs and nodes.
    fn explain(&self) {
        let Some(Scheduler { cluster, .. }) = self.scheduler.as_ref().filter(|_| self.is_trace) else {
            return;
        };
        let jobs = cluster.jobs().map(|job| cluster.explain_job(job));
        let nodes = cluster.nodes().map(|node| cluster.explain_node(node.id));
        jobs.chain(nodes).for_each(|text| eprint!("{text}"));
    }

    fn happen(&mut self, what: What) {
        match what {
            What::Node(at, event) => self.on_node(at, event),
            What::Scheduler(epoch, event) => {
                let Some(scheduler) = self.scheduler.as_mut().filter(|_| epoch == self.epochs) else {
                    return;
                };
                match event {
                    OnScheduler::Up(at, link, up) => self.on_up(at, link, up),
                    OnScheduler::Synced(seq) => {
                        scheduler.is_syncing = false;
                        self.disk.make_durable(seq as usize, &mut self.checker);
                        self.step(Event::Durable { seq });
                    }
                    OnScheduler::Due if scheduler.due > self.queue.now => {}
                    OnScheduler::Due => {
                        scheduler.due = Tick::MAX;
                        self.step(Event::Due);
                    }
                    OnScheduler::Space => self.step(Event::Space { there_is: true }),
                }
            }
            What::StartScheduler => self.start_scheduler(),
            What::PowerOn(at) => self.power_on(at),
            What::WakeUp(at) => self.wake_up(at),
            What::Submit(at) => self.submit(at),
            What::Allocate(at) => self.allocate(at),
            What::Free(at) => self.free_allocation(at),
            What::Chance => self.chance(),
            What::Crash(at) => self.crash(at),
            What::Look => {
                self.release_some();
                self.repair();
                self.queue.after(2 * SECOND, What::Look);
            }
        }
    }

    pub fn number_of(&self, at: usize) -> Option<u32> {
        self.numbers.iter().find(|(_, node)| **node == at).map(|(number, _)| *number)
    }
}
