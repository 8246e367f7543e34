//! Runs random jobs on random nodes, with node losses and scheduler restarts. Checks that no core is used twice, no
//! subtask runs or completes twice, per-node limits hold, cores are returned, and every job ends. `DC_SEED=n` runs that
//! seed alone, `DC_SEEDS=n` that many.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)] // Reads its seeds.

use crate::nodes::{FakeAttemptEnd, FakeAttemptProcess, FakeNodePool, XorshiftRng};
use dc_job::job::{Job, JobAction, JobEvent, JobPhase, JobSpec, SubtaskNeed};
use dc_model::job::MergeTarget;
use dc_model::{
    Attempt, CpuBind, GiveUp, MpiFamily, Outcome, RankDistribution, Record, StopReason, SubtaskId, Topology,
};
use std::collections::BTreeSet;

const EVENTS_MAX: u32 = 20_000;

struct NodeShareSimulation {
    random: XorshiftRng,
    job: Job,
    log: Vec<Record>,
    durable: usize,
    nodes: FakeNodePool,
    done: BTreeSet<SubtaskId>,
    launched: BTreeSet<(SubtaskId, Attempt)>,
    /// The nodes that the scheduler has heard from since its start.
    connected: BTreeSet<u32>,
    have_all_nodes_reported: bool,
    finished: Option<u8>,
    restarts: u32,
    losses: u32,
}

fn random_spec(random: &mut XorshiftRng) -> JobSpec {
    let count = random.between(1, 30);
    let gang = random.chance(250);
    let has_memory = random.chance(400);
    let is_wide = random.chance(400);
    let needs: Vec<SubtaskNeed> = (0..count)
        .map(|_| SubtaskNeed {
            cells: if gang { random.between(1, 50) } else { random.below(50) },
            cores: if is_wide { random.between(1, 3) as u32 } else { 1 },
            mem_bytes: if has_memory { random.below(crate::nodes::DOMAIN_BYTES) } else { 0 },
        })
        .collect();
    let needs = if gang {
        needs.into_iter().take(2).map(|need| SubtaskNeed { cores: 1, ..need }).collect()
    } else {
        needs
    };
    let ranks = if gang || random.chance(500) { needs.len() as u64 } else { random.between(1, 10) };
    let topology = Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() };
    let spec = JobSpec { topology, releases_cores: true, ..JobSpec::with_defaults(needs, ranks as u32) };
    spec.with_options(|options| {
        options.mpi = gang.then_some(MpiFamily::OpenMpi);
        if random.chance(300) {
            options.merges.push(MergeTarget::concat("merged"));
        }
        options.failure.keep_going = random.chance(500);
        options.failure.restarts = random.below(4) as u32;
        options.bind = random.chance(200).then_some(CpuBind::Numa);
        options.distribution = [RankDistribution::Cost, RankDistribution::Block, RankDistribution::Cyclic]
            [random.below(3) as usize];
    })
}

impl NodeShareSimulation {
    fn new(seed: u64) -> Self {
        let mut random = XorshiftRng::new(seed);
        let spec = random_spec(&mut random);
        let nodes = FakeNodePool::random(&mut random);
        let connected = nodes.numbers().collect();
        Self {
            job: Job::new(spec),
            random,
            log: Vec::new(),
            durable: 0,
            nodes,
            done: BTreeSet::new(),
            launched: BTreeSet::new(),
            connected,
            have_all_nodes_reported: true,
            finished: None,
            restarts: 0,
            losses: 0,
        }
    }

    fn step(&mut self, events: Vec<JobEvent>) {
        let mut out = Vec::new();
        self.job.step_all(0, events, &mut out);
        for action in out {
            self.perform_action(action);
        }
        if self.random.chance(100) {
            let replayed = Job::replay(self.job.spec().clone(), &self.log).expect("its own journal");
            assert_eq!(replayed.durable().projection(), self.job.durable().projection());
        }
    }

    fn perform_action(&mut self, action: JobAction) {
        match action {
            JobAction::Interrupted { .. } | JobAction::TasksLost { .. } => {
                unreachable!("there are no scripts or steps")
            }
            JobAction::Append { seq, record } => {
                self.log.push(record);
                assert_eq!(seq as usize, self.log.len());
            }
            JobAction::Launch { subtask, attempt, rank, placement, after, .. } => {
                let need = self.job.spec().needs[subtask.index()];
                assert_eq!(placement.cores.len() as u32, need.cores.max(1));
                self.on_launch(FakeAttemptProcess::new(
                    subtask,
                    attempt,
                    rank,
                    &placement,
                    need.mem_bytes,
                    after,
                ));
            }
            JobAction::LaunchGang { attempt, members, .. } => {
                assert!(self.nodes.processes().is_empty(), "the gang runs already");
                for member in members {
                    for (nth, subtask) in member.subtasks.iter().enumerate() {
                        let mem_bytes = self.job.spec().needs[subtask.index()].mem_bytes;
                        let after = (nth > 0).then(|| (member.subtasks[0], attempt));
                        let placement = &member.placement;
                        self.on_launch(FakeAttemptProcess::new(
                            *subtask,
                            attempt,
                            member.rank,
                            placement,
                            mem_bytes,
                            after,
                        ));
                    }
                }
            }
            JobAction::Stop { subtask, attempt, node_share, .. } => {
                if self.nodes.end(subtask, attempt, Outcome::Signalled(9), true) {
                    self.nodes.assert_share_exists(node_share);
                }
            }
            JobAction::CoresReleased { node_share, cores } => self.nodes.release(node_share, &cores),
            JobAction::Merge => {
                let needed = self.job.spec().needs.iter().filter(|need| need.cells > 0).count();
                assert_eq!(self.done.len(), needed, "merged too early");
                self.nodes.merging = true;
            }
            JobAction::Finish { status } => self.finished = Some(status),
            JobAction::Sync => {}
            JobAction::DismissWorker { .. } | JobAction::RequestCheckpoint { .. } => {
                panic!("no process has asked")
            }
            JobAction::StartStarter => panic!("there is none to start"),
        }
    }

    fn on_launch(&mut self, process: FakeAttemptProcess) {
        let (subtask, attempt) = (process.subtask, process.attempt);
        let granted = Record::Granted { subtask, attempt };
        assert!(self.log[..self.durable].contains(&granted), "launched before its grant was on disk");
        assert!(self.launched.insert((subtask, attempt)), "attempt {subtask}.{attempt} was launched twice");
        assert!(!self.done.contains(&subtask), "subtask {subtask} runs though it is done");
        self.nodes.launch(process);
    }

    fn sync(&mut self, upto: usize) {
        self.mark_durable(upto);
        self.step(vec![JobEvent::Durable { seq: upto as u64 }]);
    }

    /// Marks the records up to `upto` as durable.
    fn mark_durable(&mut self, upto: usize) {
        for record in &self.log[self.durable..upto] {
            if let Record::Done { subtask, .. } = record
                && !self.job.spec().is_gang()
            {
                assert!(self.done.insert(*subtask), "subtask {subtask} was done twice");
            }
        }
        self.durable = upto;
        if self.job.spec().is_gang() {
            // The subtasks of a gang are done only when all are.
            let all = self.job.durable().subtasks.iter().all(|entry| !entry.is_unfinished());
            if all && self.durable == self.log.len() {
                self.done = (0..self.job.spec().needs.len() as u32).map(SubtaskId).collect();
            }
        }
    }

    fn end_event(&self, ended: &FakeAttemptEnd) -> JobEvent {
        JobEvent::Ended {
            subtask: ended.subtask,
            attempt: ended.attempt,
            outcome: ended.outcome,
            ran_ns: 1000,
            stopped: ended.stopped,
            checkpoint: None,
            progress_cells: 0,
            result: None,
        }
    }

    /// Offers the job cores of a connected node, if it could use more.
    fn offer(&mut self) {
        let demand = self.job.core_demand();
        if demand.cores == 0 {
            return;
        }
        let connected: Vec<u32> = self.connected.iter().copied().collect();
        let Some(node) = self.random.pick(&connected) else { return };
        if let Some(node_share) = self.nodes.offer(&mut self.random, node, demand.piece) {
            self.step(vec![JobEvent::NodeShareJoined(Box::new(node_share))]);
        }
    }

    fn lose_node(&mut self) {
        let numbers: Vec<u32> = self.nodes.numbers().collect();
        let Some(node) = self.random.pick(&numbers) else { return };
        self.losses += 1;
        let node_shares = self.nodes.kill(node);
        if self.connected.contains(&node) {
            let lost = |node_share| JobEvent::NodeShareLost { node_share, why: GiveUp::NodeLost };
            self.step(node_shares.into_iter().map(lost).collect());
        } else {
            self.step(vec![JobEvent::AbandonUnreported { node: Some(node) }]);
        }
        // The node comes back with nothing running.
        self.connected.insert(node);
    }

    fn restart(&mut self) {
        self.restarts += 1;
        let lost = self.random.below((self.log.len() - self.durable) as u64 + 1) as usize;
        self.log.truncate(self.log.len() - lost);
        self.job = Job::replay(self.job.spec().clone(), &self.log).expect("its own journal");
        self.connected.clear();
        self.have_all_nodes_reported = false;
        (self.finished, self.nodes.merging) = (None, false);
        self.nodes.forget_node_shares();
        // Replayed records are synced before anything depends on them.
        self.mark_durable(self.log.len());
        self.step(vec![JobEvent::Recover]);
    }

    /// A node connects again, and reports what it runs and what has ended there.
    fn reconnect(&mut self) {
        let absent: Vec<u32> = self.nodes.numbers().filter(|node| !self.connected.contains(node)).collect();
        let Some(node) = self.random.pick(&absent) else {
            if !self.have_all_nodes_reported {
                self.have_all_nodes_reported = true;
                self.step(vec![JobEvent::AbandonUnreported { node: None }]);
            }
            return;
        };
        self.connected.insert(node);
        let (node_share, adopted) = self.nodes.report_running(&mut self.random, node);
        let mut events: Vec<JobEvent> = node_share
            .into_iter()
            .map(|node_share| JobEvent::NodeShareJoined(Box::new(node_share)))
            .collect();
        events.extend(adopted);
        let ended: Vec<FakeAttemptEnd> = self.nodes.ended_on(node).cloned().collect();
        events.extend(ended.iter().map(|&FakeAttemptEnd { subtask, attempt, rank, .. }| {
            JobEvent::RanWhileDown { subtask, attempt, rank, cpus: Default::default(), node }
        }));
        events.extend(ended.iter().map(|ended| self.end_event(ended)));
        self.step(events);
        if self.random.chance(500) {
            self.step(vec![JobEvent::AbandonUnreported { node: Some(node) }]);
        }
    }

    fn random_event(&mut self) {
        match self.random.below(100) {
            0..25 => {
                let upto = self.random.between(self.durable as u64, self.log.len() as u64) as usize;
                self.sync(upto);
            }
            25..50 => self.offer(),
            50..75 => {
                let outcome =
                    if self.random.chance(800) { Outcome::Exited(0) } else { Outcome::Signalled(11) };
                self.nodes.end_any(&mut self.random, outcome);
            }
            75..90 => self.reconnect(),
            90..94 if self.nodes.merging => {
                self.nodes.merging = false;
                let status = if self.random.chance(800) { 0 } else { 125 };
                self.step(vec![JobEvent::MergeEnded { status }]);
            }
            94..96 if self.restarts < 10 => self.restart(),
            96..98 if self.losses < 10 => self.lose_node(),
            98 if self.random.chance(100) => {
                self.step(vec![JobEvent::Stop { reason: StopReason::TimeLimit }]);
            }
            99 => self.step(vec![JobEvent::GrantWindow { grants: 1 + self.durable as u32 % 9 }]),
            _ => {}
        }
        // Ends on connected nodes are reported at once, perhaps twice.
        let fresh: Vec<FakeAttemptEnd> = self.nodes.take_unreported_ends(&self.connected);
        for ended in fresh {
            let event = self.end_event(&ended);
            self.step(vec![event.clone()]);
            if self.random.chance(50) {
                self.step(vec![event]);
            }
        }
    }
}

fn run(seed: u64) -> NodeShareSimulation {
    let mut simulation = NodeShareSimulation::new(seed);
    simulation.step(vec![JobEvent::Begin]);
    let mut events = 0;
    while simulation.finished.is_none() {
        events += 1;
        assert!(
            events < EVENTS_MAX,
            "it is stuck: {:?}\n{}",
            simulation.nodes,
            simulation.job.durable().projection()
        );
        simulation.random_event();
    }
    assert_eq!(simulation.job.durable().phase, JobPhase::Ended(simulation.finished.unwrap()));
    assert!(simulation.nodes.processes().is_empty(), "something runs still");
    simulation.nodes.assert_all_released();
    if simulation.finished == Some(0) {
        let needed = simulation.job.spec().needs.iter().filter(|need| need.cells > 0).count();
        assert_eq!(simulation.done.len(), needed);
    }
    simulation
}

#[test]
fn every_job_ends_despite_node_and_scheduler_failures() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let seeds = match number("DC_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("DC_SEEDS").unwrap_or(1500),
    };
    let (mut succeeded, mut restarts, mut losses) = (0, 0, 0);
    for seed in seeds.clone() {
        let simulation = std::panic::catch_unwind(|| run(seed));
        let simulation = simulation.unwrap_or_else(|_| panic!("repeat with DC_SEED={seed}"));
        succeeded += u32::from(simulation.finished == Some(0));
        restarts += simulation.restarts;
        losses += simulation.losses;
    }
    let count = seeds.end - seeds.start;
    assert!(
        count < 100 || (succeeded > 100 && restarts > 100 && losses > 100),
        "{succeeded} {restarts} {losses}"
    );
}
