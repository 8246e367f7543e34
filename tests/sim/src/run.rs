//! One simulation run: events in order, until all jobs have ended or a checker has found a violation.

use crate::action_hash::ActionHash;
use crate::checker::InvariantChecker;
use crate::disk::SimJournal;
use crate::faults::{FaultRates, PlantedClusterBug};
use crate::features::hooks::NodeHooks;
use crate::features::{self, clients, gaps};
use crate::link::UplinkMessage;
use crate::node::{SimNode, SimNodeDefect, SimNodeEvent};
use crate::queue::VirtualTimeQueue;
use crate::random_jobs::{SimJob, random_job};
use crate::scheduler::SimScheduler;
use crate::view::WorldView;
use crate::violation::ClusterViolation;
use dc_model::lease::{LeaseExpiryAction, LeaseTerms};
use dc_model::{NodeId, Tick};
use dcsched::sim::SimRng;
use dcsched_core::cluster::{ClusterConfig, ClusterEvent};
use std::collections::BTreeMap;
use std::ops::Range;

pub const MS: Tick = 1_000_000;
pub const SECOND: Tick = 1000 * MS;
/// Faults stop at this time, so that all jobs can end.
pub const FAULTS_END: Tick = 600 * SECOND;
pub const LEASE: Tick = 20 * SECOND;
pub const SIGKILL: u8 = 9;

#[derive(Clone, Debug)]
pub enum SimEvent {
    Node(usize, SimNodeEvent),
    /// An event of the scheduler's run with this epoch.
    Scheduler(u32, SimSchedulerEvent),
    StartScheduler,
    PowerOn(usize),
    WakeUp(usize),
    Submit(usize),
    /// An opportunity for a fault.
    FaultChance,
    /// A crash that is aimed at a launch, an end or a close on this node.
    Crash(usize),
    /// Users and operators look at the cluster.
    Inspect,
}

#[derive(Clone, Debug)]
pub enum SimSchedulerEvent {
    /// A message from a node, on this connection.
    FromNode(usize, u64, UplinkMessage),
    Synced(u64),
    /// A deadline of the core.
    Deadline,
    /// The disk has space again.
    DiskSpace,
}

/// The result of a run.
#[derive(Debug, PartialEq, Eq)]
pub struct SimulationReport {
    /// The first violation.
    pub violation: Option<ClusterViolation>,
    /// How often each kind of job, fault and recovery has occurred.
    pub counts: BTreeMap<&'static str, u32>,
    /// Virtual time, in ns.
    pub took_ns: Tick,
    /// The hash of every action of the scheduler's core, in order and with its time.
    pub action_hash: u64,
}

pub struct ClusterSimulation {
    pub random: SimRng,
    pub faults: FaultRates,
    pub faults_end: Tick,
    pub planted_bug: PlantedClusterBug,
    pub config: ClusterConfig,
    pub queue: VirtualTimeQueue<SimEvent>,
    pub scheduler: Option<SimScheduler>,
    pub epoch: u32,
    pub scheduler_starts: Vec<Tick>,
    pub last_scheduler_stop: Tick,
    pub clock: crate::clocks::SimHeadClock,
    pub disk: SimJournal,
    pub nodes: Vec<SimNode>,
    /// The connection of each node, as the scheduler has it.
    pub links: Vec<Option<u64>>,
    /// The node index for each node number in the journal.
    pub node_indices: BTreeMap<NodeId, usize>,
    /// The node whose registration is being decided on.
    pub registering: usize,
    pub jobs: Vec<SimJob>,
    /// When a job was last seen unfinished.
    pub last_busy_at: Tick,

    pub maintenances: Vec<Range<Tick>>,
    pub checker: InvariantChecker,
    pub action_hash: ActionHash,
    pub is_trace: bool,
}

/// Runs one seed. With `DC_TRACE` set every event is printed.
#[must_use]
pub fn run_simulation(seed: u64, faults: FaultRates, planted_bug: PlantedClusterBug) -> SimulationReport {
    let mut world = ClusterSimulation::random(SimRng::new(seed), faults, planted_bug);
    world.plan_initial_events();
    while world.checker.violation.is_none()
        && let Some(event) = world.queue.pop()
    {
        world.trace(&event);
        if matches!(event, SimEvent::Inspect) && world.check_end() {
            break;
        }
        world.handle_event(event);
    }
    world.trace_final_state();
    SimulationReport {
        violation: world.checker.violation,
        counts: world.checker.counts,
        took_ns: world.queue.now,
        action_hash: world.action_hash.value(),
    }
}

impl ClusterSimulation {
    fn random(mut random: SimRng, faults: FaultRates, planted_bug: PlantedClusterBug) -> Self {
        let lease_terms = LeaseTerms {
            on_expiry: if random.chance(faults.harsh_lease_terms) {
                LeaseExpiryAction::Kill
            } else {
                LeaseExpiryAction::Pause
            },
            outage_max_ns: if random.chance(faults.harsh_lease_terms) { 4 * LEASE } else { 2 * FAULTS_END },
        };
        let mut config = ClusterConfig {
            lease_ns: LEASE,
            lease_terms,
            client_lost_ns: if faults.features.has_clients() {
                clients::CLIENT_LOST
            } else {
                86_400 * SECOND
            },
            decode_ahead_jobs: 2,
            ..ClusterConfig::default()
        };
        if planted_bug == PlantedClusterBug::NoMargin {
            (config.lease_ns, config.lease_margin_ns) = (LEASE / 2, 0);
        }
        let mut nodes: Vec<SimNode> =
            (0..random.between(1, 5)).map(|at| SimNode::random(&mut random, at as usize)).collect();
        let mut cores: Vec<u64> = nodes.iter().map(|node| node.topology.cores.len() as u64).collect();
        cores.sort_unstable_by(|a, b| b.cmp(a));
        if nodes.len() > 1 && random.chance(faults.bad_node) {
            nodes[1].defect =
                Some(if random.chance(600) { SimNodeDefect::StartsFail } else { SimNodeDefect::OpensFail });
        }
        if random.chance(faults.duplicate_node) {
            let mut duplicate_node = SimNode::random(&mut random, 0);
            duplicate_node.topology = nodes[0].topology.clone();
            nodes.push(duplicate_node);
        }
        let mut jobs: Vec<SimJob> = (0..random.between(1, 8) as usize)
            .map(|at| random_job(&mut random, at, &cores, !faults.loses_nodes()))
            .collect();
        if faults.preempts {
            crate::preempt::make_some_urgent(&mut random, &mut jobs);
        }
        let features = faults.features;
        for job in &mut jobs {
            features.add_options(&mut random, job, &cores);
        }
        for node in &mut nodes {
            if features.hooks && random.chance(800) {
                node.machine.hooks = Some(NodeHooks::default());
            }
        }
        let maintenances = if features.gaps { gaps::random_maintenances(&mut random) } else { Vec::new() };

        Self {
            maintenances,
            links: vec![None; nodes.len()],
            nodes,
            jobs,
            random,
            faults,
            faults_end: FAULTS_END,
            planted_bug,
            config,
            queue: VirtualTimeQueue::default(),
            scheduler: None,
            epoch: 0,
            scheduler_starts: Vec::new(),
            last_scheduler_stop: 0,
            clock: Default::default(),
            disk: SimJournal::default(),
            node_indices: BTreeMap::new(),
            registering: 0,
            last_busy_at: 0,
            checker: InvariantChecker::default(),
            action_hash: ActionHash::default(),
            is_trace: std::env::var_os("DC_TRACE").is_some(),
        }
    }

    fn plan_initial_events(&mut self) {
        [SimEvent::StartScheduler, SimEvent::FaultChance, SimEvent::Inspect]
            .into_iter()
            .for_each(|event| self.queue.schedule_after(0, event));
        for at in 0..self.nodes.len() {
            self.schedule_within(3 * SECOND, SimEvent::Node(at, SimNodeEvent::StartDcd));
        }
        // A job can avoid a bad node only once the others have registered.
        let first = if self.faults.loses_nodes() { 0 } else { 8 * SECOND };
        for event in (0..self.jobs.len()).map(SimEvent::Submit) {
            self.queue.schedule_after(self.random.between(first, 30 * SECOND), event);
        }
    }

    /// Schedules an event after a random delay of less than `most`.
    pub fn schedule_within(&mut self, most: Tick, event: SimEvent) {
        self.queue.schedule_after(self.random.below(most), event);
    }

    pub fn trace(&self, event: &dyn std::fmt::Debug) {
        if self.is_trace {
            eprintln!("{:>11.6} {event:?}", self.queue.now as f64 / 1e9);
        }
    }

    /// Ends a trace with the scheduler's view of jobs and nodes.
    fn trace_final_state(&self) {
        let Some(SimScheduler { cluster, .. }) = self.scheduler.as_ref().filter(|_| self.is_trace) else {
            return;
        };
        let jobs = cluster.tables().job_ids().map(|job| cluster.status().explain_job(job));
        let nodes = cluster.tables().all_nodes().map(|node| cluster.status().explain_node(node.id));
        jobs.chain(nodes).for_each(|text| eprint!("{text}"));
    }

    fn handle_event(&mut self, sim_event: SimEvent) {
        match sim_event {
            SimEvent::Node(at, event) => self.on_node(at, event),
            SimEvent::Scheduler(epoch, event) => {
                let Some(scheduler) = self.scheduler.as_mut().filter(|_| epoch == self.epoch) else {
                    return;
                };
                match event {
                    SimSchedulerEvent::FromNode(at, link, up) => self.on_uplink_message(at, link, up),
                    SimSchedulerEvent::Synced(seq) => {
                        scheduler.is_syncing = false;
                        self.disk.make_durable(seq as usize, &mut self.checker);
                        self.step(ClusterEvent::Durable { seq });
                    }
                    SimSchedulerEvent::Deadline if scheduler.due > self.queue.now => {}
                    SimSchedulerEvent::Deadline => {
                        scheduler.due = Tick::MAX;
                        self.step(ClusterEvent::Deadline);
                    }
                    SimSchedulerEvent::DiskSpace => self.step(ClusterEvent::DiskSpace { has_space: true }),
                }
            }
            SimEvent::StartScheduler => self.start_scheduler(),
            SimEvent::PowerOn(at) => self.power_on(at),
            SimEvent::WakeUp(at) => self.resume_node(at),
            SimEvent::Submit(at) => self.submit(at),
            SimEvent::FaultChance => self.maybe_inject_fault(),
            SimEvent::Crash(at) => self.crash(at),
            SimEvent::Inspect => {
                self.release_some_held_jobs();
                self.maybe_start_queue();
                self.repair_nodes();
                self.use_features();
                if let Some((world, checker)) = self.observe() {
                    features::check_state(&world, checker);
                }
                self.queue.schedule_after(2 * SECOND, SimEvent::Inspect);
            }
        }
    }

    /// What a check may read, and the checker that it reports to. `None` while no scheduler runs.
    pub fn observe(&mut self) -> Option<(WorldView<'_>, &mut InvariantChecker)> {
        let world = WorldView {
            now: self.queue.now,
            faults: self.faults,
            epoch: self.epoch,
            jobs: &self.jobs,
            nodes: &self.nodes,
            links: &self.links,
            node_indices: &self.node_indices,
            records: &self.disk.records,
            maintenances: &self.maintenances,
            cluster: &self.scheduler.as_ref()?.cluster,
        };
        Some((world, &mut self.checker))
    }

    pub fn node_id_of(&self, at: usize) -> Option<NodeId> {
        self.node_indices.iter().find(|(_, node)| **node == at).map(|(number, _)| *number)
    }
}
