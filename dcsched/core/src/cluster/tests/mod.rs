//! Tests of single events in small clusters without a network; docs/design/cluster-states.md is checked against the
//! code.

mod allocation_tests;
mod change_tests;
mod control_tests;
mod dependencies_tests;
mod gather_tests;
mod nearness_tests;
mod occupancy_tests;
mod old_tests;
mod power_tests;
mod run_tests;
mod task_allocations_tests;

use crate::cluster::Cluster;
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use dc_job::job::{JobSpec, SubtaskNeed};
use dc_model::cluster::node::{HeldAttempt, NodeIncarnation};
use dc_model::cluster::{ClusterRecord, NodeRequest, ResourceRequest};
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{
    Attempt, CpuSet, JobId, JobUuid, MpiFamily, NodeId, Outcome, Rank, Record, StopReason, SubtaskId,
    Topology,
};
use dcsched_state::{ClusterAction, ClusterConfig, NodeRegistration};
use std::collections::BTreeMap;

#[path = "ended_tests.rs"]
mod ended;
#[path = "failure_tests.rs"]
mod failure;
#[path = "idle_nodes_tests.rs"]
mod idle_nodes;
#[path = "idle_scripts_tests.rs"]
mod idle_scripts;
#[path = "reconcile_tests.rs"]
mod reconcile;

pub(super) const SECOND: u64 = 1_000_000_000;

/// A cluster under test, whose disk syncs when the test calls `sync`, and the actions that it has returned.
pub(super) struct TestCluster {
    pub cluster: Cluster,
    pub now: u64,
    pub records: Vec<ClusterRecord>,
    pub launched: BTreeMap<(JobId, SubtaskId), (NodeId, Attempt, CpuSet, Rank)>,
    pub actions: Vec<ClusterAction>,
}

/// The first byte of an array's record; its limit and the number of its tasks follow.
pub(super) const ARRAY_RECORD_TAG: u8 = u8::MAX;

pub(super) fn spec(record: &[u8]) -> JobSpec {
    if let [ARRAY_RECORD_TAG, limit, tasks] = *record {
        return spec(&vec![1; tasks.into()]).with_options(|options| {
            options.array = dc_model::job::Array::from_indices((0..tasks.into()).collect()).ok();
            (options.ranks, options.failure.keep_going) = (limit.into(), true);
        });
    }
    let needs =
        record.iter().map(|cores| SubtaskNeed { cells: 1000, cores: u32::from(*cores), mem_bytes: 0 });
    let mut spec = JobSpec::with_defaults(needs.collect(), record.len() as u32);
    spec.topology.cores.clear();
    spec.topology.numa.clear();
    spec.releases_cores = true;
    spec
}

impl TestCluster {
    pub fn new() -> Self {
        Self::from_journal(Vec::new(), 0)
    }

    /// Starts a scheduler on this journal.
    pub fn from_journal(records: Vec<ClusterRecord>, now: u64) -> Self {
        Self::from_journal_with(records, now, |_| {})
    }

    pub fn from_journal_with(
        records: Vec<ClusterRecord>,
        now: u64,
        configure: impl FnOnce(&mut Cluster),
    ) -> Self {
        let mut cluster = Cluster::new(ClusterConfig::default());
        configure(&mut cluster);
        for record in &records {
            cluster.replay(record, |_, bytes| Some(spec(bytes))).unwrap();
        }
        cluster.set_last_seq(records.len() as u64);
        let mut world = Self { cluster, now, records, launched: BTreeMap::new(), actions: Vec::new() };
        world.step(ClusterEvent::Start);
        world
    }

    pub fn step(&mut self, event: ClusterEvent) {
        let mut out = Vec::new();
        self.cluster.step(self.now, event, &mut out);
        for action in &out {
            match action {
                ClusterAction::Append { seq, record, .. } => {
                    self.records.push(record.clone());
                    assert_eq!(*seq, self.records.len() as u64);
                }
                ClusterAction::Launch { node, job, subtask, attempt, rank, placement, .. } => {
                    let what = (*node, *attempt, placement.cpus.clone(), *rank);
                    self.launched.insert((*job, *subtask), what);
                }
                _ => {}
            }
        }
        self.actions.extend(out);
    }

    /// Makes all records durable, and those that follow from that, until there are no more.
    pub fn sync(&mut self) {
        loop {
            let seq = self.records.len() as u64;
            self.step(ClusterEvent::Durable { seq });
            if self.records.len() as u64 == seq {
                return;
            }
        }
    }

    pub fn wait(&mut self, ns: u64) {
        self.now += ns;
        self.step(ClusterEvent::Deadline);
        self.sync();
    }

    pub fn register(&mut self, name: &str, cores: u32, start_count: u64) -> NodeId {
        self.register_as(
            name,
            cores,
            NodeIncarnation { boot_id: [1; 16], start_count, state_dir_id: [1; 16] },
            self.now,
        );
        self.cluster.tables().node_by_name(name).unwrap()
    }

    /// Registers a dcd. Returns whether it is accepted.
    pub fn register_as(
        &mut self,
        name: &str,
        cores: u32,
        incarnation: NodeIncarnation,
        uptime_ns: u64,
    ) -> bool {
        let before = self.actions.len();
        self.step(ClusterEvent::Registered(Box::new(NodeRegistration {
            name: name.to_owned(),
            incarnation,
            uptime_ns,
            topology: Topology::uniform(cores, cores, cores),
            speed_permille: 0,
            memory_max_bytes: 0,
            devices: Vec::new(),
        })));
        self.actions[before..].iter().any(|action| matches!(action, ClusterAction::WelcomeNode { .. }))
    }

    pub fn add_node(&mut self, name: &str, cores: u32) -> NodeId {
        let node = self.register(name, cores, 1);
        self.step(ClusterEvent::ListingComplete { node });
        self.sync();
        node
    }

    pub fn submit_on_nodes(&mut self, key: u8, cores: &[u8], nodes: NodeRequest) -> JobId {
        self.submit_with(key, cores, ResourceRequest { nodes, ..ResourceRequest::default() })
    }

    pub fn submit_with(&mut self, key: u8, cores: &[u8], request: ResourceRequest) -> JobId {
        let job = JobSubmission {
            uuid: JobUuid([key; 16]),
            key: [key; 16],
            uid: 1000,
            resource_request: Box::new(request),
            record: cores.into(),
            decoded: DecodedSubmission::from_spec(spec(cores)),
        };
        self.step(ClusterEvent::Submit { request: u64::from(key), job: Box::new(job) });
        self.sync();
        self.cluster.tables().job_by_uuid(JobUuid([key; 16])).unwrap_or(JobId::NONE)
    }

    pub fn submit(&mut self, key: u8, cores: &[u8]) -> JobId {
        self.submit_on_nodes(key, cores, NodeRequest::default())
    }

    /// Reports that a subtask's attempt has ended with this outcome.
    pub fn end_attempt(&mut self, job: JobId, subtask: u32, outcome: Outcome) {
        self.report_end(job, subtask, outcome, false);
    }

    /// Reports that a subtask's attempt has ended by the signal that the core ordered for it.
    pub fn end_by_ordered_stop(&mut self, job: JobId, subtask: u32) {
        let meant = (self.cluster.tables().job(job).unwrap().uuid(), SubtaskId(subtask));
        let stops = |action: &ClusterAction| matches!(action, ClusterAction::Stop { job, subtask, .. } if (*job, *subtask) == meant);
        assert!(self.actions.iter().any(stops), "{:?}", self.actions);
        self.report_end(job, subtask, Outcome::Signalled(15), true);
    }

    fn report_end(&mut self, job: JobId, subtask: u32, outcome: Outcome, stopped: bool) {
        let subtask = SubtaskId(subtask);
        let (node, attempt, ..) = self.launched.remove(&(job, subtask)).unwrap();
        let report = FromStarter::Ended(EndReport {
            subtask,
            attempt,
            outcome,
            ran_ns: SECOND,
            stopped,
            checkpoint: None,
            progress_cells: 0,
            result: None,
            oom_seen: false,
            usage: Default::default(),
        });
        let uuid = self.cluster.tables().job(job).unwrap().uuid();
        self.step(ClusterEvent::StarterReport {
            node,
            job: uuid,
            starter: 1,
            seq: 1,
            report: Box::new(report),
        });
        self.sync();
    }

    pub fn nodes_of(&self, job: JobId) -> Vec<NodeId> {
        let of = self.launched.iter().filter(|((id, _), _)| *id == job);
        let mut nodes: Vec<_> = of.map(|(_, (node, ..))| *node).collect();
        nodes.sort_unstable();
        nodes
    }

    pub fn node_state(&self, node: NodeId) -> &'static str {
        self.cluster.tables().node(node).map_or("forgotten", |node| node.state.as_str())
    }

    pub fn take_actions(&mut self) -> Vec<ClusterAction> {
        std::mem::take(&mut self.actions)
    }
}

#[test]
fn a_job_is_launched_on_all_nodes_and_ends() {
    let mut world = TestCluster::new();
    world.add_node("a", 2);
    world.add_node("b", 1);
    let job = world.submit(1, &[1, 1, 1]);
    assert_eq!(world.nodes_of(job), [NodeId(1), NodeId(1), NodeId(2)]);
    world.take_actions();
    (0..3).for_each(|subtask| world.end_attempt(job, subtask, Outcome::Exited(0)));
    let ended = world.take_actions();
    assert!(ended.contains(&ClusterAction::Ended { job, status: 0 }), "{ended:?}");
    let uuid = JobUuid([1; 16]);
    for node in [NodeId(1), NodeId(2)] {
        assert!(ended.contains(&ClusterAction::CloseStarter { node, job: uuid, remove: true }));
        assert!(
            ended
                .iter()
                .any(|action| matches!(action, ClusterAction::Acknowledge { node: of, .. } if *of == node))
        );
    }
}

#[test]
fn the_tail_of_one_job_is_filled_by_the_next() {
    let mut world = TestCluster::new();
    world.add_node("a", 2);
    let first = world.submit(1, &[1, 1, 1]);
    let second = world.submit(2, &[1, 1]);
    assert_eq!((world.nodes_of(first).len(), world.nodes_of(second).len()), (2, 0));
    assert_eq!(world.cluster.status().pending_reason_text(second), "waits for 1 free core on a node");
    world.end_attempt(first, 0, Outcome::Exited(0));
    assert_eq!((world.nodes_of(first).len(), world.nodes_of(second).len()), (2, 0), "the first one's third");
    world.end_attempt(first, 1, Outcome::Exited(0));
    assert_eq!((world.nodes_of(first).len(), world.nodes_of(second).len()), (1, 1));
}

#[test]
fn node_request_options_restrict_placement() {
    let mut world = TestCluster::new();
    let (a, b) = (world.add_node("a", 2), world.add_node("b", 4));
    let only = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let job = world.submit_on_nodes(1, &[1; 3], NodeRequest { only: only(&["a"]), ..NodeRequest::default() });
    assert_eq!(world.nodes_of(job), [a, a]);
    let job =
        world.submit_on_nodes(2, &[1], NodeRequest { except: only(&["b", "c"]), ..NodeRequest::default() });
    assert_eq!(world.nodes_of(job), [], "a is full");
    let one_each =
        world.submit_on_nodes(3, &[1; 2], NodeRequest { ranks_per_node: 1, ..NodeRequest::default() });
    assert_eq!(world.nodes_of(one_each), [b]);
    world.end_attempt(one_each, 0, Outcome::Exited(0));
    assert_eq!(world.nodes_of(one_each), [b], "one after the other");
    let job = world.submit_on_nodes(4, &[1; 2], NodeRequest { exclusive: true, ..NodeRequest::default() });
    assert_eq!(world.nodes_of(job), [], "no node is without others");
    let c = world.add_node("c", 3);
    assert!(world.nodes_of(job).iter().all(|node| *node == c) && !world.nodes_of(job).is_empty());
    let job = world.submit(5, &[1]);
    assert_eq!(world.nodes_of(job), [b], "not beside the exclusive one");
    let missing =
        world.submit_on_nodes(6, &[1], NodeRequest { only: only(&["nobody"]), ..NodeRequest::default() });
    assert_eq!(missing, JobId::NONE);
    assert!(
        world.take_actions().iter().any(|action| matches!(action, ClusterAction::Refused { request: 6, .. }))
    );
}

#[test]
fn multi_node_job_gets_all_nodes_at_once_or_none() {
    let mut world = TestCluster::new();
    let a = world.add_node("a", 2);
    let job = world.submit_on_nodes(
        1,
        &[1; 4],
        NodeRequest { nodes_min: 1, nodes_max: 1, ..NodeRequest::default() },
    );
    assert_eq!(world.nodes_of(job), [a, a]);
    let b = world.add_node("b", 2);
    assert_eq!(world.nodes_of(job), [a, a], "one node at most");
    let two = NodeRequest { nodes_min: 2, nodes_max: 2, ..NodeRequest::default() };
    let both = world.submit_on_nodes(2, &[1; 2], two);
    let (beside, behind) = (world.submit(3, &[1]), world.submit(4, &[1]));
    assert_eq!(world.nodes_of(beside), [b], "one core of b is spare");
    assert_eq!((world.nodes_of(both), world.nodes_of(behind)), (vec![], vec![]), "the other is kept");
    (0..4).for_each(|subtask| world.end_attempt(job, subtask, Outcome::Exited(0)));
    assert_eq!(world.nodes_of(both), [a, b]);
    assert_eq!(world.nodes_of(behind).len(), 1);
}

#[test]
fn ranks_of_unequal_size_are_packed_on_nodes() {
    let mut world = TestCluster::new();
    let (a, b) = (world.add_node("a", 4), world.add_node("b", 4));
    let mut submit = |key: u8, cores: &[u8]| {
        let gang = spec(cores).with_options(|options| options.mpi = Some(MpiFamily::Pmi));
        world.step(ClusterEvent::Submit {
            request: u64::from(key),
            job: Box::new(JobSubmission {
                uuid: JobUuid([key; 16]),
                key: [key; 16],
                uid: 1000,
                resource_request: Box::new(ResourceRequest::default()),
                record: cores.into(),
                decoded: DecodedSubmission::from_spec(gang),
            }),
        });
        world.sync();
        world.take_actions()
    };
    let refused = submit(1, &[3, 3, 3]);
    assert!(
        refused
            .iter()
            .any(|it| matches!(it, ClusterAction::Refused { text, .. } if text.contains("room for 2"))),
        "{refused:?}"
    );
    let launched = submit(2, &[3, 1, 3, 1]);
    let nodes = launched.iter().find_map(|action| match action {
        ClusterAction::LaunchGang { nodes, .. } => Some(nodes.clone()),
        _ => None,
    });
    assert_eq!(nodes, Some(vec![a.0, a.0, b.0, b.0]));
}

#[test]
fn repeated_submission_key_creates_one_job() {
    let mut world = TestCluster::new();
    let job = world.submit(1, &[1]);
    world.take_actions();
    assert_eq!(world.submit(1, &[1]), job);
    let accepted = ClusterAction::Accepted { request: 1, job, uuid: JobUuid([1; 16]) };
    assert!(world.take_actions().contains(&accepted));
    let submitted = world.records.iter().filter(|record| matches!(record, ClusterRecord::Submitted { .. }));
    assert_eq!(submitted.count(), 1);
}

#[test]
fn submission_is_acknowledged_only_when_durable() {
    let mut world = TestCluster::new();
    let job = JobSubmission {
        uuid: JobUuid([1; 16]),
        key: [1; 16],
        uid: 1000,
        resource_request: Box::default(),
        record: [1u8][..].into(),
        decoded: DecodedSubmission::from_spec(spec(&[1])),
    };
    world.step(ClusterEvent::Submit { request: 7, job: Box::new(job) });
    let is_accepted = |action: &ClusterAction| matches!(action, ClusterAction::Accepted { .. });
    assert!(!world.take_actions().iter().any(is_accepted));
    world.sync();
    assert!(world.take_actions().iter().any(is_accepted));
}

#[test]
fn full_disk_refuses_new_jobs_and_lets_running_ones_end() {
    let mut world = TestCluster::new();
    world.add_node("a", 1);
    let job = world.submit(1, &[1]);
    world.step(ClusterEvent::DiskSpace { has_space: false });
    assert_eq!(world.submit(2, &[1]), JobId::NONE);
    assert!(
        world.take_actions().iter().any(|action| matches!(action, ClusterAction::Refused { request: 2, .. }))
    );
    world.end_attempt(job, 0, Outcome::Exited(0));
    assert!(world.take_actions().contains(&ClusterAction::Ended { job, status: 0 }));
    world.step(ClusterEvent::DiskSpace { has_space: true });
    assert!(world.submit(2, &[1]) > job);
}

#[test]
fn refusing_node_is_retried_after_dcd_restart_or_resume() {
    let mut world = TestCluster::new();
    let node = world.add_node("a", 4);
    let job = world.submit(1, &[1]);
    assert_eq!(world.nodes_of(job), [node]);
    world.launched.clear();
    world.step(ClusterEvent::NodeRefusedJob { node, job: JobUuid([1; 16]), why: "no".to_owned() });
    world.sync();
    for (start, is_asked) in [(1, false), (2, true)] {
        assert!(world.nodes_of(job).is_empty());
        world.register("a", 4, start);
        world.step(ClusterEvent::ListingComplete { node });
        world.sync();
        assert_eq!(!world.nodes_of(job).is_empty(), is_asked);
    }
    world.launched.clear();
    world.step(ClusterEvent::NodeRefusedJob { node, job: JobUuid([1; 16]), why: "no".to_owned() });
    world.sync();
    assert!(world.nodes_of(job).is_empty());
    world.step(ClusterEvent::Drain { node, drain: false, reason: String::new() });
    world.sync();
    assert_eq!(world.nodes_of(job), [node], "an operator has mended it");
}

#[test]
fn silent_nodes_work_is_reassigned_after_lease_expiry() {
    let mut world = TestCluster::new();
    let a = world.add_node("a", 1);
    let job = world.submit(1, &[1]);
    let b = world.add_node("b", 1);
    assert_eq!(world.nodes_of(job), [a]);
    world.step(ClusterEvent::SubscriberCount { job, count: 1 });
    world.step(ClusterEvent::NodeDisconnected { node: a });
    world.wait(61 * SECOND);
    assert_eq!((world.node_state(a), world.nodes_of(job)), ("suspect", vec![a]));
    world.step(ClusterEvent::Heartbeat { node: b, number: 1 });
    world.wait(2 * SECOND);
    assert_eq!((world.node_state(a), world.nodes_of(job)), ("lost", vec![b]));
    assert_eq!(world.launched[&(job, SubtaskId(0))].1, Attempt(2));
    // The node is back, and still runs the abandoned attempt.
    world.take_actions();
    world.register("a", 1, 1);
    world.step(ClusterEvent::AttemptsListed {
        node: a,
        job: JobUuid([1; 16]),
        starter: 1,
        held: vec![listed_attempt(0, 1, &[0], 0)],
    });
    world.step(ClusterEvent::ListingComplete { node: a });
    let killed = ClusterAction::Stop {
        node: a,
        job: JobUuid([1; 16]),
        subtask: SubtaskId(0),
        attempt: Attempt(1),
        signal: 9,
    };
    assert!(world.take_actions().contains(&killed));
    assert_eq!(world.nodes_of(job), [b]);
}

pub(super) fn listed_attempt(subtask: u32, attempt: u32, cpus: &[u32], rank: u32) -> HeldAttempt {
    HeldAttempt {
        subtask: SubtaskId(subtask),
        attempt: Attempt(attempt),
        rank: Rank(rank),
        cpus: cpus.iter().copied().collect(),
        ended: false,
        from: None,
        devices: Vec::new(),
    }
}

#[test]
fn running_attempts_survive_scheduler_restart() {
    let mut before = TestCluster::new();
    before.add_node("a", 2);
    let job = before.submit(1, &[1, 1, 1]);
    let mut world = TestCluster::from_journal(before.records, 5 * SECOND);
    assert_eq!(world.node_state(NodeId(1)), "suspect");
    world.register("a", 2, 1);
    let both = vec![listed_attempt(0, 1, &[0], 0), listed_attempt(1, 1, &[1], 1)];
    world.step(ClusterEvent::AttemptsListed {
        node: NodeId(1),
        job: JobUuid([1; 16]),
        starter: 1,
        held: both,
    });
    world.step(ClusterEvent::ListingComplete { node: NodeId(1) });
    world.sync();
    assert!(world.launched.is_empty(), "both cores are taken");
    world.launched.insert((job, SubtaskId(0)), (NodeId(1), Attempt(1), CpuSet::new(), Rank(0)));
    world.end_attempt(job, 0, Outcome::Exited(0));
    assert_eq!(world.launched[&(job, SubtaskId(2))].2, CpuSet::from_iter([0]));
}

#[test]
fn time_limit_is_enforced_across_scheduler_restart() {
    let mut before = TestCluster::new();
    before.add_node("a", 1);
    let request =
        ResourceRequest { time_limit_ns: Some(100 * SECOND), detached: true, ..ResourceRequest::default() };
    let job = before.submit_with(1, &[1], request);
    let mut world = TestCluster::from_journal(before.records, 5 * SECOND);
    world.register("a", 1, 1);
    world.step(ClusterEvent::AttemptsListed {
        node: NodeId(1),
        job: JobUuid([1; 16]),
        starter: 1,
        held: vec![listed_attempt(0, 1, &[0], 0)],
    });
    world.step(ClusterEvent::ListingComplete { node: NodeId(1) });
    world.sync();
    let is_stopped = |world: &TestCluster| {
        let stopping = Record::Stopping { reason: StopReason::TimeLimit };
        world.records.contains(&ClusterRecord::Job { job, record: stopping })
    };
    (0..9).for_each(|_| {
        world.wait(10 * SECOND);
        world.step(ClusterEvent::Heartbeat { node: NodeId(1), number: 1 });
    });
    assert!(!is_stopped(&world));
    world.wait(11 * SECOND);
    assert!(is_stopped(&world));
}

#[test]
fn attempt_unknown_to_all_nodes_is_rerun() {
    let mut before = TestCluster::new();
    before.add_node("a", 2);
    let job = before.submit(1, &[1, 1]);
    let mut world = TestCluster::from_journal(before.records, 5 * SECOND);
    world.register("a", 2, 1);
    world.step(ClusterEvent::AttemptsListed {
        node: NodeId(1),
        job: JobUuid([1; 16]),
        starter: 1,
        held: vec![listed_attempt(0, 1, &[0], 0)],
    });
    world.step(ClusterEvent::ListingComplete { node: NodeId(1) });
    world.sync();
    assert_eq!(world.launched[&(job, SubtaskId(1))].1, Attempt(2));
    assert!(!world.launched.contains_key(&(job, SubtaskId(0))));
}

#[test]
fn restarted_scheduler_waits_for_longest_granted_lease() {
    let mut before = TestCluster::new();
    before.add_node("a", 1);
    before.submit(1, &[1]);
    let mut cluster = Cluster::new(ClusterConfig { lease_ns: SECOND, ..ClusterConfig::default() });
    for record in &before.records {
        cluster.replay(record, |_, bytes| Some(spec(bytes))).unwrap();
    }
    cluster.set_last_seq(before.records.len() as u64);
    cluster.step(0, ClusterEvent::Start, &mut Vec::new());
    assert!(cluster.tables().lease_expiry(NodeId(1)).unwrap() > 60 * SECOND);
}

#[test]
fn job_without_client_is_stopped_after_timeout() {
    let mut world = TestCluster::new();
    world.add_node("a", 1);
    let job = world.submit(1, &[1]);
    world.step(ClusterEvent::SubscriberCount { job, count: 1 });
    world.step(ClusterEvent::SubscriberCount { job, count: 0 });
    world.wait(59 * SECOND);
    world.step(ClusterEvent::Heartbeat { node: NodeId(1), number: 1 });
    assert!(!world.take_actions().iter().any(|action| matches!(action, ClusterAction::Stop { .. })));
    world.wait(2 * SECOND);
    assert!(
        world.take_actions().iter().any(|action| matches!(action, ClusterAction::Stop { signal: 1, .. }))
    );
    assert!(
        world.records.contains(&ClusterRecord::Job {
            job,
            record: Record::Stopping { reason: StopReason::Signal(1) }
        })
    );
}

#[test]
fn snapshot_round_trips_and_rejects_truncation() {
    let mut world = TestCluster::new();
    world.add_node("a", 2);
    let job = world.submit(1, &[1, 1, 1]);
    world.submit(2, &[2]);
    world.end_attempt(job, 0, Outcome::Exited(0));
    world.step(ClusterEvent::Drain { node: NodeId(1), drain: true, reason: "disk".to_owned() });
    let bytes = world.cluster.tables().snapshot().to_vec();
    let mut of = |_: &ResourceRequest, bytes: &[u8]| Some(spec(bytes));
    let again = Cluster::from_snapshot(ClusterConfig::default(), &bytes, &mut of).unwrap();
    assert_eq!(again.tables().projection(), world.cluster.tables().projection());
    assert_eq!(again.tables().snapshot().to_vec(), bytes);
    for cut in 0..bytes.len() {
        assert!(
            cut == 0 || Cluster::from_snapshot(ClusterConfig::default(), &bytes[..cut], &mut of).is_err()
        );
    }
}

/// The starter ended with the lease, and the job ended without the node.
#[test]
fn directory_of_ended_job_is_removed() {
    let mut world = TestCluster::new();
    let node = world.add_node("a", 1);
    let job = world.submit(1, &[1]);
    world.end_attempt(job, 0, Outcome::Exited(0));
    for uuid in [JobUuid([1; 16]), JobUuid([9; 16])] {
        world.take_actions();
        world.step(ClusterEvent::StarterClosed { node, job: uuid, asked: false });
        assert_eq!(world.take_actions(), [ClusterAction::CloseStarter { node, job: uuid, remove: true }]);
        world.step(ClusterEvent::StarterClosed { node, job: uuid, asked: true });
        assert_eq!(world.take_actions(), []);
    }
}

/// Two dcds of one name: what the first one runs is launched nowhere else before its lease has surely ended.
#[test]
fn duplicate_dcd_gets_node_name_only_after_lease_expiry() {
    let mut world = TestCluster::new();
    let a = world.add_node("a", 1);
    let job = world.submit(1, &[1]);
    world.step(ClusterEvent::SubscriberCount { job, count: 1 });
    let duplicate = NodeIncarnation { boot_id: [1; 16], start_count: 1, state_dir_id: [2; 16] };
    assert!(!world.register_as("a", 1, duplicate, SECOND), "the first is connected");
    world.step(ClusterEvent::NodeDisconnected { node: a });
    assert!(!world.register_as("a", 1, duplicate, SECOND), "the first has its lease");
    let records = std::mem::take(&mut world.records);
    let mut world = TestCluster::from_journal(records, 30 * SECOND);
    world.step(ClusterEvent::SubscriberCount { job, count: 1 });
    assert!(!world.register_as("a", 1, duplicate, SECOND), "a new scheduler knows the first one too");
    assert!(world.launched.is_empty());
    world.wait(63 * SECOND);
    assert!(world.register_as("a", 1, duplicate, SECOND));
    world.step(ClusterEvent::ListingComplete { node: a });
    world.sync();
    assert_eq!(world.launched[&(job, SubtaskId(0))].1, Attempt(2));
    let first = NodeIncarnation { boot_id: [1; 16], start_count: 1, state_dir_id: [1; 16] };
    assert!(!world.register_as("a", 1, first, SECOND), "the name is the other one's now");
}

/// A disk was copied with its state directory: only the boots tell the two nodes apart.
#[test]
fn overlapping_boot_is_rejected_as_duplicate_node() {
    let mut world = TestCluster::new();
    world.now = 1000 * SECOND;
    let a = world.add_node("a", 1);
    world.wait(10 * SECOND);
    world.step(ClusterEvent::Heartbeat { node: a, number: 1 });
    let other = |start_count| NodeIncarnation { boot_id: [2; 16], start_count, state_dir_id: [1; 16] };
    assert!(!world.register_as("a", 1, other(2), 500 * SECOND), "it ran when the first one was heard");
    assert!(!world.register_as("a", 1, other(0), 0), "an older copy");
    world.wait(20 * SECOND);
    assert!(world.register_as("a", 1, other(2), 15 * SECOND), "the same machine after a boot");
}

#[test]
fn a_node_that_was_forgotten_registers_anew() {
    let mut world = TestCluster::new();
    let a = world.add_node("a", 2);
    world.step(ClusterEvent::ForgetNode { node: a });
    assert_eq!(world.node_state(a), "up");
    world.step(ClusterEvent::NodeDisconnected { node: a });
    world.wait(63 * SECOND);
    world.step(ClusterEvent::ForgetNode { node: a });
    assert_eq!((world.node_state(a), world.cluster.tables().node_by_name("a")), ("forgotten", None));
    let job = world.submit(1, &[1]);
    let b = world.add_node("a", 2);
    assert!(b > a && world.nodes_of(job) == [b]);
    let bytes = world.cluster.tables().snapshot().to_vec();
    let mut of = |_: &ResourceRequest, bytes: &[u8]| Some(spec(bytes));
    let again = Cluster::from_snapshot(ClusterConfig::default(), &bytes, &mut of).unwrap();
    assert_eq!(again.tables().projection(), world.cluster.tables().projection());
    assert_eq!(
        TestCluster::from_journal(world.records, world.now).cluster.tables().projection(),
        again.tables().projection()
    );
}

/// Bytes of a snapshot without state directories: one node, up. The first dcd to register gets its name.
#[test]
fn node_from_old_snapshot_accepts_first_state_directory() {
    let old = [
        &[1, 0][..],         // version
        &[0; 8],             // last job
        &[1, 0, 0, 0],       // last node
        &[0; 8],             // lease
        &[1, 0, 0, 0],       // how many nodes
        &[1, 0, 0, 0],       // its number
        &[1, 0, 0, 0, b'a'], // its name
        &[1, 0, 0, 0, 0],    // up, not drained
        &[0; 4],             // jobs
    ]
    .concat();
    let cluster = Cluster::from_snapshot(ClusterConfig::default(), &old, &mut |_, _| None).unwrap();
    let mut world = TestCluster::new();
    (world.cluster, world.now) = (cluster, SECOND);
    world.step(ClusterEvent::Start);
    assert!(world.register_as(
        "a",
        1,
        NodeIncarnation { boot_id: [1; 16], start_count: 7, state_dir_id: [7; 16] },
        0
    ));
    assert!(!world.register_as(
        "a",
        1,
        NodeIncarnation { boot_id: [1; 16], start_count: 8, state_dir_id: [8; 16] },
        0
    ));
}

/// Parses a table of docs/design/cluster-states.md, keyed by its first column. `first_event` is the heading of its second
/// column.
pub(super) fn documented_table(first_event: &str) -> BTreeMap<String, BTreeMap<String, String>> {
    let page = include_str!("../../../../../docs/design/cluster-states.md");
    let lines = page.lines().skip_while(|line| !line.starts_with(&format!("| | {first_event}")));
    let cells = |line: &str| -> Vec<String> {
        line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
    };
    let mut rows = lines.take_while(|line| line.starts_with('|')).map(cells);
    let heads = rows.next().unwrap();
    let row = |row: Vec<String>| {
        let of = heads.iter().cloned().zip(row.iter().cloned()).skip(1).collect();
        (row[0].clone(), of)
    };
    rows.skip(1).map(row).collect()
}

#[test]
fn node_transitions_match_documented_table() {
    let table = documented_table("registers");
    assert_eq!(table.len(), 4);
    for (from, row) in &table {
        assert_eq!(row.len(), 7);
        for (what, to) in row {
            let mut world = TestCluster::new();
            let node = world.add_node("a", 1);
            match from.as_str() {
                "up" => {}
                "drained" => {
                    world.step(ClusterEvent::Drain { node, drain: true, reason: "disk".to_owned() });
                }
                "suspect" => world.step(ClusterEvent::NodeDisconnected { node }),
                "lost" => {
                    world.step(ClusterEvent::NodeDisconnected { node });
                    world.wait(70 * SECOND);
                }
                other => panic!("a state {other}"),
            }
            assert_eq!(world.node_state(node), from);
            match what.as_str() {
                "registers" => {
                    world.add_node("a", 1);
                }
                "a twin registers" => {
                    let duplicate =
                        NodeIncarnation { boot_id: [1; 16], start_count: 9, state_dir_id: [2; 16] };
                    assert_eq!(world.register_as("a", 1, duplicate, world.now), from == "lost");
                    world.step(ClusterEvent::ListingComplete { node });
                    world.sync();
                }
                "forget" => world.step(ClusterEvent::ForgetNode { node }),
                "is cut off" => world.step(ClusterEvent::NodeDisconnected { node }),
                "its lease ends" => world.wait(70 * SECOND),
                "drain" => world.step(ClusterEvent::Drain { node, drain: true, reason: "disk".to_owned() }),
                "resume" => {
                    world.step(ClusterEvent::Drain { node, drain: false, reason: String::new() });
                }
                other => panic!("an event {other}"),
            }
            assert_eq!(world.node_state(node), to, "{from}, {what}");
        }
    }
}
