//! A scheduler, its nodes and the clock. Like dcsched's daemon, the site takes the core's actions to the nodes, and
//! their messages to the core.

use crate::kind::Target;
use crate::node::{self, FailingHook, Node, Process};
use crate::scheduler::Scheduler;
use crate::{MINUTE, SECOND};
use dc_job::job::{GangMember, JobSpec};
use dc_model::cluster::ResourceRequest;
use dc_model::{Attempt, JobUuid, Outcome, Tick};
use dcsched_core::cluster::{
    AllowList, ArrayTaskNeed, ClusterAction, ClusterEvent, DecodedSubmission, JobId, JobSubmission,
    MaintenanceWindow, NodeId, QueuePolicy, SchedulingPolicy, SiteCalendar,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// Two tasks of two nodes each leave as many nodes free as one of them needs.
pub const NODE_COUNT: u8 = 6;
/// The queue that preempts the default one.
pub const URGENT_QUEUE: &str = "urgent";
const UID: u32 = 1000;
const HEARTBEAT_INTERVAL: u64 = 10 * SECOND;
/// The core is taken to be in a loop after this many events without a pause, or deadlines between two heartbeats.
const ROUNDS_MAX: usize = 10_000;

/// How a job's processes and its command behave.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    pub saves: bool,
    /// Whether the command stays connected to the scheduler.
    pub has_client: bool,
    /// The time limit of an array's task, which its starter enforces.
    pub task_time_s: Option<u32>,
}

pub struct Site {
    scheduler: Scheduler,
    now: Tick,
    calendar: SiteCalendar,
    nodes: BTreeMap<NodeId, Node>,
    drained_nodes: BTreeSet<NodeId>,
    programs: BTreeMap<JobUuid, Program>,
    uuids: BTreeMap<JobId, JobUuid>,
    events: VecDeque<ClusterEvent>,
    durable_seq: u64,
    pub failing_hook: Option<FailingHook>,
}

fn policy() -> SchedulingPolicy {
    let normal =
        QueuePolicy { name: "normal".to_owned(), preempt_grace_ns: MINUTE / 2, ..QueuePolicy::default() };
    let urgent = QueuePolicy { name: URGENT_QUEUE.to_owned(), preempts: vec![0], ..QueuePolicy::default() };
    SchedulingPolicy { queues: vec![normal, urgent], ..SchedulingPolicy::default() }
}

impl Site {
    pub fn new() -> Self {
        let mut site = Self {
            scheduler: Scheduler::from_journal(Vec::new()),
            now: SECOND,
            calendar: SiteCalendar::default(),
            nodes: BTreeMap::new(),
            drained_nodes: BTreeSet::new(),
            programs: BTreeMap::new(),
            uuids: BTreeMap::new(),
            events: VecDeque::new(),
            durable_seq: 0,
            failing_hook: None,
        };
        site.send_policy();
        site.send(ClusterEvent::Start);
        for number in 1..=NODE_COUNT {
            site.send(node::registration(&format!("n{number}"), site.now));
        }
        site
    }

    pub fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    pub fn node(&self, id: NodeId) -> &Node {
        &self.nodes[&id]
    }

    /// The processes that a target has or had, in the order of their subtasks and attempts.
    pub fn processes_of(&self, target: &Target) -> Vec<&Process> {
        let mut found = Vec::new();
        for process in self.nodes.values().flat_map(Node::processes) {
            if process.job == target.job && target.subtasks.contains(&process.subtask) {
                found.push(process);
            }
        }
        found.sort_by_key(|process| (process.subtask, process.attempt));
        found
    }

    /// The nodes of a target: first those where its processes run, then the others that have run its prolog.
    pub fn nodes_of(&self, target: &Target) -> Vec<NodeId> {
        let mut found = Vec::new();
        for process in self.processes_of(target) {
            if process.is_running {
                found.push(NodeId(process.placement.node));
            }
        }
        for (id, node) in &self.nodes {
            if node.is_occupied_by(target.job, target.task) && !found.contains(id) {
                found.push(*id);
            }
        }
        found
    }

    pub fn complete_shape(&self, request: &mut ResourceRequest) -> Option<ArrayTaskNeed> {
        self.scheduler.complete_shape(UID, request)
    }

    pub fn submit(
        &mut self,
        request: ResourceRequest,
        record: &[u8],
        spec: JobSpec,
        program: Program,
    ) -> JobId {
        let key = [self.programs.len() as u8 + 1; 16];
        let uuid = JobUuid(key);
        self.programs.insert(uuid, program);
        let job = JobSubmission {
            uuid,
            key,
            uid: UID,
            resource_request: Box::new(request),
            record: record.into(),
            decoded: DecodedSubmission::from_spec(spec),
        };
        self.send(ClusterEvent::Submit { request: 1, job: Box::new(job) });
        match self.uuids.last_key_value() {
            Some((id, accepted)) if *accepted == uuid => *id,
            _ => panic!("the submission has got no answer"),
        }
    }

    /// Lets the running processes of a target exit with status 0.
    pub fn finish(&mut self, target: &Target) {
        let processes: Vec<Process> = self.processes_of(target).into_iter().cloned().collect();
        let now = self.now;
        for Process { uuid, subtask, attempt, placement, .. } in processes {
            self.node_mut(NodeId(placement.node)).end(
                now,
                (uuid, subtask, attempt),
                Outcome::Exited(0),
                false,
            );
        }
        self.settle();
    }

    pub fn kill_node(&mut self, id: NodeId) {
        self.node_mut(id).die();
        self.settle();
    }

    /// Announces a maintenance of all nodes. Its times count from now.
    pub fn plan_maintenance(&mut self, during: Range<u64>) {
        self.calendar.maintenance.push(MaintenanceWindow {
            name: "repair".to_owned(),
            nodes: AllowList::All,
            during: self.now + during.start..self.now + during.end,
            notice_ns: 0,
            exempt_users: AllowList::Only(BTreeSet::new()),
            reservation: None,
        });
        self.send_policy();
    }

    /// Replaces the scheduler by one that replays the journal. Nodes and commands connect again.
    pub fn restart_scheduler(&mut self) {
        self.scheduler = Scheduler::from_journal(self.scheduler.journal().to_vec());
        let last = self.now;
        self.now += SECOND;
        self.send_policy();
        self.send(ClusterEvent::Resumed { last, is_guessed: false });
        self.send(ClusterEvent::Start);
        let names: Vec<String> = self.nodes.values().map(|node| node.name().to_owned()).collect();
        for name in names {
            self.send(node::registration(&name, self.now));
        }
        for job in self.uuids.keys().copied().collect::<Vec<_>>() {
            self.connect_client(job);
        }
        self.settle();
    }

    /// Lets time pass, in whole intervals between heartbeats.
    pub fn wait(&mut self, ns: u64) {
        for _ in 0..ns.div_ceil(HEARTBEAT_INTERVAL) {
            self.handle_deadlines_until(self.now + HEARTBEAT_INTERVAL);
            for node in self.nodes.values_mut() {
                node.heartbeat(self.now);
            }
            self.settle();
        }
    }

    /// Gives the core an event, and then all that follow from it at once.
    pub fn send(&mut self, event: ClusterEvent) {
        self.events.push_back(event);
        self.settle();
    }

    fn send_policy(&mut self) {
        self.send(ClusterEvent::Policy(Box::new((policy(), self.calendar.clone()))));
    }

    fn handle_deadlines_until(&mut self, end: Tick) {
        for _ in 0..ROUNDS_MAX {
            match self.scheduler.next_deadline() {
                Some(due) if due <= end => {
                    self.now = self.now.max(due);
                    self.send(ClusterEvent::Deadline);
                }
                _ => {
                    self.now = end;
                    return;
                }
            }
        }
        panic!("the core's deadlines do not end");
    }

    /// Passes messages and syncs the journal until nothing is left to do.
    fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            for node in self.nodes.values_mut() {
                self.events.extend(node.take_events());
            }
            let seq = self.scheduler.journal().len() as u64;
            let event = match self.events.pop_front() {
                Some(event) => event,
                None if seq == self.durable_seq => return,
                None => {
                    self.durable_seq = seq;
                    ClusterEvent::Durable { seq }
                }
            };
            if let ClusterEvent::Drain { node, drain: true, .. } = event {
                self.drained_nodes.insert(node);
            }
            for action in self.scheduler.step(self.now, event) {
                self.perform(action);
            }
        }
        panic!("the core's actions do not end");
    }

    fn perform(&mut self, action: ClusterAction) {
        let now = self.now;
        match action {
            ClusterAction::Accepted { job, uuid, .. } => {
                self.uuids.insert(job, uuid);
                self.connect_client(job);
            }
            ClusterAction::Refused { text, .. } => panic!("the submission is refused: {text}"),
            ClusterAction::WelcomeNode { name, node } => {
                self.nodes.entry(node).or_insert_with(|| Node::new(node, name)).list();
            }
            ClusterAction::Occupancy { node, order } => {
                let mut failing = self.failing_hook;
                self.node_mut(node).run_hook(order, &mut failing);
                self.failing_hook = failing;
            }
            ClusterAction::OpenStarter { node, job } => {
                let uuid = self.uuids[&job];
                self.node_mut(node).open_starter(uuid);
            }
            ClusterAction::CloseStarter { node, job, .. } => self.node_mut(node).close_starter(job),
            ClusterAction::Launch { node, job, subtask, attempt, rank, placement, .. } => {
                self.launch(node, job, attempt, GangMember { rank, placement, subtasks: vec![subtask] });
            }
            ClusterAction::LaunchGang { node, job, attempt, members, .. } => {
                for member in members {
                    self.launch(node, job, attempt, member);
                }
            }
            ClusterAction::Stop { node, job, subtask, attempt, signal } => {
                self.node_mut(node).end(now, (job, subtask, attempt), Outcome::Signalled(signal), true);
            }
            ClusterAction::RequestCheckpoint { node, job, subtask, attempt, .. } => {
                self.node_mut(node).save((job, subtask, attempt));
            }
            ClusterAction::Suspend { node, job, is_suspended } => {
                self.node_mut(node).suspend(job, is_suspended);
            }
            ClusterAction::UpdateTask { node, job, order } => self.node_mut(node).update_task(job, order),
            // The other actions change no process of these jobs.
            _ => {}
        }
    }

    fn launch(&mut self, node: NodeId, job: JobId, attempt: Attempt, member: GangMember) {
        assert!(!self.drained_nodes.contains(&node), "job {job} is launched on a drained node");
        let uuid = self.uuids[&job];
        let mut program = self.programs[&uuid];
        program.task_time_s =
            self.scheduler.own_task_limit_s(job, member.subtasks[0]).or(program.task_time_s);
        let process = Process {
            job,
            uuid,
            subtask: member.subtasks[0],
            attempt,
            rank: member.rank,
            placement: member.placement,
            program,
            started_at: self.now,
            is_running: true,
            is_suspended: false,
            has_saved_on_request: false,
        };
        self.node_mut(node).launch(process);
    }

    fn connect_client(&mut self, job: JobId) {
        if self.programs[&self.uuids[&job]].has_client {
            self.events.push_back(ClusterEvent::SubscriberCount { job, count: 1 });
        }
    }

    fn node_mut(&mut self, id: NodeId) -> &mut Node {
        match self.nodes.get_mut(&id) {
            Some(node) => node,
            None => panic!("there is no node {id}"),
        }
    }
}
