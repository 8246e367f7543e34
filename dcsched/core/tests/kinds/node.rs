//! A node of one core with a prolog and an epilog, as the core sees its dcd and its starters. Orders take no time.

use crate::SECOND;
use crate::site::Program;
use dc_job::core_pool::RankPlacement;
use dc_model::cluster::RankProgress;
use dc_model::cluster::node::{HeldAttempt, NodeIncarnation};
use dc_model::cluster::occupancy::{
    Occupancy, OccupancyOrder, OccupancyPhase, OccupancyReport, OccupancyState,
};
use dc_model::wire::{EndReport, FromStarter, TaskOrder};
use dc_model::{Attempt, JobUuid, LaunchStage, Outcome, Rank, SubtaskId, Tick, Topology};
use dcsched_core::cluster::{ClusterEvent, JobId, NodeId, NodeRegistration};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hook {
    Prolog,
    Epilog,
}

/// The next such hook of a job, or of the task with this index, fails.
pub type FailingHook = (Hook, Option<u32>);

/// The process of an attempt.
#[derive(Clone, Debug)]
pub struct Process {
    pub job: JobId,
    pub uuid: JobUuid,
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    pub placement: RankPlacement,
    pub program: Program,
    pub started_at: Tick,
    pub is_running: bool,
    pub is_suspended: bool,
    /// Whether the process has written a checkpoint because the scheduler asked for one.
    pub has_saved_on_request: bool,
}

pub struct Node {
    id: NodeId,
    name: String,
    is_dead: bool,
    heartbeats: u64,
    reports: u64,
    starters: BTreeSet<JobUuid>,
    /// All processes that the node has had.
    processes: Vec<Process>,
    /// The occupancies whose prologs have run, and whose epilogs have not.
    occupancies: BTreeMap<u64, Occupancy>,
    outbox: Vec<ClusterEvent>,
}

pub fn registration(name: &str, now: Tick) -> ClusterEvent {
    ClusterEvent::Registered(Box::new(NodeRegistration {
        name: name.to_owned(),
        incarnation: NodeIncarnation { boot_id: [1; 16], start_count: 1, state_dir_id: [1; 16] },
        uptime_ns: now,
        topology: Topology::uniform(1, 1, 1),
        speed_permille: 0,
        memory_max_bytes: 0,
        devices: Vec::new(),
    }))
}

impl Node {
    pub fn new(id: NodeId, name: String) -> Self {
        Self {
            id,
            name,
            is_dead: false,
            heartbeats: 0,
            reports: 0,
            starters: BTreeSet::new(),
            processes: Vec::new(),
            occupancies: BTreeMap::new(),
            outbox: Vec::new(),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn processes(&self) -> &[Process] {
        &self.processes
    }

    pub fn is_occupied_by(&self, job: JobId, task: Option<u32>) -> bool {
        self.occupancies.values().any(|occupancy| occupancy.job == job && occupancy.task == task)
    }

    /// Takes the events that the node's messages have caused.
    pub fn take_events(&mut self) -> Vec<ClusterEvent> {
        std::mem::take(&mut self.outbox)
    }

    /// Loses power: the connection breaks, and nothing is reported any more.
    pub fn die(&mut self) {
        self.is_dead = true;
        self.occupancies.clear();
        for process in &mut self.processes {
            process.is_running = false;
        }
        self.outbox.push(ClusterEvent::NodeDisconnected { node: self.id });
    }

    /// Lists the node's attempts and occupancies, after its welcome.
    pub fn list(&mut self) {
        let node = self.id;
        for job in &self.starters {
            let mut held = Vec::new();
            for process in &self.processes {
                if process.is_running && process.uuid == *job {
                    held.push(HeldAttempt {
                        subtask: process.subtask,
                        attempt: process.attempt,
                        rank: process.rank,
                        cpus: process.placement.cpus.clone(),
                        devices: Vec::new(),
                        ended: false,
                        from: None,
                    });
                }
            }
            self.outbox.push(ClusterEvent::AttemptsListed { node, job: *job, starter: 1, held });
        }
        let mut listed = Vec::new();
        for occupancy in self.occupancies.values() {
            let state = OccupancyState { phase: OccupancyPhase::Running, failure: String::new() };
            listed.push((occupancy.clone(), state));
        }
        self.outbox.push(ClusterEvent::Occupancy { node, report: OccupancyReport::List(listed) });
        self.outbox.push(ClusterEvent::ListingComplete { node });
    }

    /// Sends a heartbeat, with a new checkpoint of each process that saves. Ends the tasks that are out of time.
    pub fn heartbeat(&mut self, now: Tick) {
        if self.is_dead {
            return;
        }
        self.heartbeats += 1;
        self.outbox.push(ClusterEvent::Heartbeat { node: self.id, number: self.heartbeats });
        for process in self.processes.clone() {
            if !process.is_running || process.is_suspended {
                continue;
            }
            let Process { job, uuid, subtask, attempt, .. } = process;
            if let Some(limit_s) = process.program.task_time_s
                && now - process.started_at >= u64::from(limit_s) * SECOND
            {
                let outcome = Outcome::NotLaunched { stage: LaunchStage::Time, errno: limit_s as i32 };
                self.end(now, (uuid, subtask, attempt), outcome, false);
            } else if process.program.saves {
                let checkpoints = self.heartbeats as u32;
                let progress = vec![RankProgress { subtask, attempt, cells: 0, checkpoints }];
                self.outbox.push(ClusterEvent::Checkpoints { job, progress, polls_for_checkpoints: true });
            }
        }
    }

    pub fn open_starter(&mut self, job: JobUuid) {
        self.starters.insert(job);
    }

    pub fn close_starter(&mut self, job: JobUuid) {
        if self.starters.remove(&job) && !self.is_dead {
            self.outbox.push(ClusterEvent::StarterClosed { node: self.id, job, asked: true });
        }
    }

    pub fn launch(&mut self, process: Process) {
        assert!(!self.is_dead, "{} is dead, and gets {process:?}", self.name);
        assert!(self.starters.contains(&process.uuid), "{} has no starter for {process:?}", self.name);
        let Process { uuid, subtask, attempt, .. } = process;
        self.processes.push(process);
        self.report(uuid, FromStarter::Started { subtask, attempt, pid: 1, from: None });
    }

    /// Ends an attempt if it runs. `stopped` says that the scheduler has ordered that.
    pub fn end(&mut self, now: Tick, key: (JobUuid, SubtaskId, Attempt), outcome: Outcome, stopped: bool) {
        let Some(process) = self.running_process(key) else { return };
        process.is_running = false;
        let report = FromStarter::Ended(EndReport {
            subtask: process.subtask,
            attempt: process.attempt,
            outcome,
            ran_ns: (now - process.started_at).max(1),
            stopped,
            checkpoint: None,
            progress_cells: 0,
            result: None,
            oom_seen: false,
            usage: Default::default(),
        });
        self.report(key.0, report);
    }

    pub fn save(&mut self, key: (JobUuid, SubtaskId, Attempt)) {
        let Some(process) = self.running_process(key) else { return };
        process.has_saved_on_request = process.program.saves;
        let has_checkpoint = process.program.saves;
        let (job, subtask, attempt) = key;
        self.report(job, FromStarter::Saved { subtask, attempt, has_checkpoint });
    }

    pub fn suspend(&mut self, job: JobUuid, is_suspended: bool) {
        for process in &mut self.processes {
            if process.uuid == job {
                process.is_suspended = is_suspended;
            }
        }
    }

    pub fn update_task(&mut self, job: JobUuid, order: TaskOrder) {
        let Some(process) = self.running_process((job, order.subtask, order.attempt)) else { return };
        process.program.task_time_s = Some(order.time_limit_s).filter(|seconds| *seconds > 0);
        process.is_suspended = order.is_suspended;
    }

    /// Runs the prolog or the epilog that an order calls for. If that is the `failing` one, it is taken.
    pub fn run_hook(&mut self, order: OccupancyOrder, failing: &mut Option<FailingHook>) {
        if self.is_dead {
            return;
        }
        let (hook, occupancy, phase) = match order {
            OccupancyOrder::Begin(record) => {
                let occupancy = record.occupancy;
                if self.occupancies.insert(occupancy.number, occupancy.clone()).is_some() {
                    return;
                }
                (Hook::Prolog, occupancy, OccupancyPhase::Running)
            }
            OccupancyOrder::End { number, .. } => {
                let Some(occupancy) = self.occupancies.remove(&number) else { return };
                (Hook::Epilog, occupancy, OccupancyPhase::Done)
            }
            OccupancyOrder::Forget { .. } => return,
        };
        let mut failure = String::new();
        if *failing == Some((hook, occupancy.task)) {
            *failing = None;
            failure = format!("{hook:?} has failed");
            // The daemon drains the node before it passes the report on.
            self.outbox.push(ClusterEvent::Drain { node: self.id, drain: true, reason: failure.clone() });
        }
        let state = OccupancyState { phase, failure };
        let report = OccupancyReport::Changed { number: occupancy.number, state };
        self.outbox.push(ClusterEvent::Occupancy { node: self.id, report });
    }

    fn running_process(&mut self, key: (JobUuid, SubtaskId, Attempt)) -> Option<&mut Process> {
        let mut processes = self.processes.iter_mut();
        processes
            .find(|process| process.is_running && (process.uuid, process.subtask, process.attempt) == key)
    }

    fn report(&mut self, job: JobUuid, report: FromStarter) {
        self.reports += 1;
        self.outbox.push(ClusterEvent::StarterReport {
            node: self.id,
            job,
            starter: 1,
            seq: self.reports,
            report: Box::new(report),
        });
    }
}
