//! Tests of outages, lost scripts and bad nodes.

use super::{ARRAY_RECORD_TAG, SECOND, TestCluster, spec};
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use crate::cluster::runs::nodes::start_failure::is_refused_by_nodes;
use dc_model::cluster::node::{HeldAttempt, NodeIncarnation};
use dc_model::cluster::{AllocationRequest, ClusterRecord, NodeRequest, ResourceRequest, ShapeRequest};
use dc_model::job::Array;
use dc_model::lease::{LeaseExpiryAction, LeaseTerms};
use dc_model::wire::FromStarter;
use dc_model::{
    Attempt, JobEndState, JobId, JobUuid, LaunchStage, NodeId, Outcome, Record, RestartCauseSet, SubtaskId,
};
use dcsched_policy::{SchedulingPolicy, SiteCalendar};
use dcsched_state::{ClusterAction, ClusterConfig};

#[path = "gang_start_tests.rs"]
mod gang_start;
#[path = "interactive_tests.rs"]
mod interactive;
#[path = "step_failure_tests.rs"]
mod step_failure;
#[path = "time_tests.rs"]
mod time;

const FIRST_SUBTASK: SubtaskId = SubtaskId(0);
const NO_DIRECTORY: Outcome = Outcome::NotLaunched { stage: LaunchStage::Directory, errno: 2 };

fn script_request(nodes_min: u32) -> ResourceRequest {
    let nodes = NodeRequest { nodes_min, ..NodeRequest::default() };
    let holds = AllocationRequest {
        nodes,
        cores: 1,
        time_limit_ns: Some(100 * SECOND),
        ..AllocationRequest::default()
    };
    ResourceRequest { own_allocation: Some(holds.into()), detached: true, ..ResourceRequest::default() }
}

/// The request of a script on two nodes, or with several tasks that of an array whose tasks have two nodes each.
fn two_node_request(tasks: u32) -> ResourceRequest {
    if tasks == 1 {
        return script_request(2);
    }
    let shape =
        ShapeRequest { nodes_min: 2, nodes_max: 2, has_task_allocations: true, ..ShapeRequest::default() };
    ResourceRequest { shape: Some(shape.into()), detached: true, ..ResourceRequest::default() }
}

impl TestCluster {
    fn with_pausing_leases(mut self) -> Self {
        let lease_terms = LeaseTerms { on_expiry: LeaseExpiryAction::Pause, outage_max_ns: 5000 * SECOND };
        self.cluster.set_config(ClusterConfig { lease_terms, ..ClusterConfig::default() });
        self
    }

    fn with_nodes(count: u32) -> Self {
        let mut world = Self::new().with_pausing_leases();
        (1..=count).for_each(|node| _ = world.add_node(&format!("n{node}"), 1));
        world
    }

    /// Submits as dcbatch does; several tasks make an array.
    fn submit_batch(&mut self, uid: u32, tasks: u32, request: ResourceRequest) -> JobId {
        let (key, record) = ([self.cluster.tables().last_job_id().0 as u8 + 1; 16], vec![1; tasks as usize]);
        let decoded = DecodedSubmission::from_spec(spec(&record).with_options(|options| {
            (options.ranks, options.failure.restart_on) = (1, RestartCauseSet::NONE);
            options.array = Array::from_indices((0..tasks).collect::<Vec<_>>()).ok().filter(|_| tasks > 1);
        }));
        let job = JobSubmission {
            uuid: JobUuid(key),
            key,
            uid,
            resource_request: Box::new(request),
            record: record.into(),
            decoded,
        };
        self.step(ClusterEvent::Submit { request: 1, job: Box::new(job) });
        self.sync();
        self.cluster.tables().last_job_id()
    }

    fn uuid(&self, job: JobId) -> JobUuid {
        self.cluster.tables().job(job).unwrap().uuid()
    }

    fn send_report(&mut self, job: JobId, report: FromStarter) {
        let node = self.launched[&(job, FIRST_SUBTASK)].0;
        self.step(ClusterEvent::StarterReport {
            node,
            job: self.uuid(job),
            starter: 1,
            seq: 0,
            report: Box::new(report),
        });
    }

    fn run_to_success(&mut self, job: JobId) {
        let attempt = self.launched[&(job, FIRST_SUBTASK)].1;
        self.send_report(job, FromStarter::Started { subtask: FIRST_SUBTASK, attempt, pid: 1, from: None });
        self.end_attempt(job, 0, Outcome::Exited(0));
    }

    fn list_attempt(&mut self, job: JobId, ended: bool) {
        let (node, attempt, cpus, rank) = self.launched[&(job, FIRST_SUBTASK)].clone();
        let held = vec![HeldAttempt {
            subtask: FIRST_SUBTASK,
            attempt,
            rank,
            cpus,
            devices: Vec::new(),
            ended,
            from: None,
        }];
        self.step(ClusterEvent::AttemptsListed { node, job: self.uuid(job), starter: 1, held });
        self.step(ClusterEvent::ListingComplete { node });
        self.sync();
    }

    /// Advances time, with heartbeats from these nodes only.
    fn advance_seconds(&mut self, seconds: u64, nodes: &[NodeId]) {
        for _ in 0..seconds {
            nodes.iter().for_each(|node| self.step(ClusterEvent::Heartbeat { node: *node, number: 1 }));
            self.wait(SECOND);
        }
    }

    fn end_state(&self, job: JobId) -> Option<JobEndState> {
        self.cluster.tables().job(job).and_then(|view| Some(view.end_state(view.status()?)))
    }

    fn has_stopped(&self) -> bool {
        self.actions.iter().any(|action| matches!(action, ClusterAction::Stop { .. }))
    }

    fn held_nodes(&self, job: JobId) -> Vec<NodeId> {
        self.cluster.tables().allocation_cores(job).map(|(node, _)| node).collect()
    }
}

#[test]
fn a_pause_is_credited_once_and_is_not_charged() {
    let mut world = TestCluster::with_nodes(2);
    let job = world.submit_batch(1, 1, script_request(1));
    world.advance_seconds(1000, &[]);
    world.register("n1", 1, 1);
    for _ in 0..2 {
        world.send_report(job, FromStarter::Paused { length_ns: 940 * SECOND, age_ns: 0 });
    }
    world.list_attempt(job, false);
    let charged_ms = world.records.iter().rev().find_map(|record| match record {
        ClusterRecord::Charged { consumed, .. } => Some(consumed.total_ms),
        _ => None,
    });
    assert_eq!(charged_ms, Some(60_000));
    world.advance_seconds(39, &[NodeId(1)]);
    assert!(!world.has_stopped());
    world.advance_seconds(1, &[NodeId(1)]);
    world.end_by_ordered_stop(job, 0);
    assert_eq!(world.end_state(job), Some(JobEndState::Timeout));
}

#[test]
fn isolated_scheduler_loses_nodes_after_maximum_outage() {
    let mut world = TestCluster::with_nodes(2);
    world.submit_batch(1, 1, script_request(1));
    world.advance_seconds(5000, &[]);
    assert_ne!(world.node_state(NodeId(1)), "lost");
    world.advance_seconds(130, &[]);
    assert_eq!(world.node_state(NodeId(1)), "lost");
}

#[test]
fn replacements_for_all_nodes_are_accepted_after_a_lease() {
    let mut world = TestCluster::with_nodes(2);
    world.submit_batch(1, 1, script_request(1));
    world.advance_seconds(200, &[]);
    let replacement = NodeIncarnation { boot_id: [2; 16], start_count: 1, state_dir_id: [2; 16] };
    // The dcd tries less often than twice in a lease.
    let refusals = (0..10).find(|_| {
        let is_accepted = world.register_as("n1", 1, replacement, SECOND);
        world.advance_seconds(40, &[]);
        is_accepted
    });
    assert_eq!(refusals, Some(2));
}

#[test]
fn lost_script_reruns_elsewhere_with_full_time_limit() {
    let mut world = TestCluster::with_nodes(2);
    let job = world.submit_batch(1, 1, script_request(1));
    world.advance_seconds(63 + 99, &[NodeId(2)]);
    assert_eq!(
        (world.nodes_of(job), world.cluster.tables().job(job).unwrap().rerun_count()),
        (vec![NodeId(2)], 1)
    );
    assert!(!world.has_stopped());
    world.advance_seconds(1, &[NodeId(2)]);
    assert!(world.has_stopped());
}

#[test]
fn late_end_report_counts_only_before_the_rerun() {
    for (others, state) in [(&[][..], Some(JobEndState::Completed)), (&[NodeId(2)], None)] {
        let mut world = TestCluster::with_nodes(1 + others.len() as u32);
        let job = world.submit_batch(1, 1, script_request(1));
        let first = world.launched.clone();
        world.advance_seconds(70, others);
        assert_eq!(world.node_state(NodeId(1)), "lost");
        world.launched = first;
        world.register("n1", 1, 2);
        world.list_attempt(job, true);
        world.end_attempt(job, 0, Outcome::Exited(0));
        assert_eq!(
            (world.end_state(job), world.cluster.tables().job(job).unwrap().rerun_count()),
            (state, others.len() as u64)
        );
        assert_eq!(TestCluster::from_journal(world.records.clone(), world.now).end_state(job), state);
    }
}

#[test]
fn no_requeue_forbids_a_second_run_but_not_a_first() {
    let mut world = TestCluster::with_nodes(3);
    let job = world.submit_batch(1, 1, ResourceRequest { no_requeue: true, ..script_request(1) });
    // The launch is lost with a connection, and the next one fails.
    world.add_node("n1", 1);
    world.end_attempt(job, 0, NO_DIRECTORY);
    assert_eq!(world.nodes_of(job), [NodeId(2)]);
    world.advance_seconds(70, &[NodeId(1), NodeId(3)]);
    assert_eq!(world.end_state(job), Some(JobEndState::NodeFailed));
}

#[test]
fn a_launch_is_not_repeated_on_a_node_with_another_state_directory() {
    let mut before = TestCluster::with_nodes(2);
    before.wait(SECOND);
    let job = before.submit_batch(1, 1, ResourceRequest { no_requeue: true, ..script_request(1) });
    before.advance_seconds(70, &[NodeId(2)]);
    // The crash keeps the node's loss, but not what follows from it for the script.
    let loss = before.records.iter().position(|record| matches!(record, ClusterRecord::NodeLost { .. }));
    before.records.truncate(loss.unwrap() + 1);
    let mut world = TestCluster::from_journal(before.records, 80 * SECOND);
    let other = NodeIncarnation { boot_id: [1; 16], start_count: 2, state_dir_id: [2; 16] };
    assert!(world.register_as("n1", 1, other, world.now));
    world.step(ClusterEvent::ListingComplete { node: NodeId(1) });
    world.add_node("n2", 1);
    assert_eq!((world.nodes_of(job), world.end_state(job)), (vec![], Some(JobEndState::NodeFailed)));
}

#[test]
fn a_restart_keeps_no_cores_for_a_task_that_waits_for_its_next_run() {
    let mut before = TestCluster::with_nodes(2);
    let shape = ShapeRequest {
        nodes_min: 1,
        nodes_max: 1,
        is_exclusive: true,
        has_task_allocations: true,
        ..ShapeRequest::default()
    };
    let request = ResourceRequest { shape: Some(shape.into()), detached: true, ..ResourceRequest::default() };
    let array = before.submit_with(1, &[ARRAY_RECORD_TAG, 1, 1], request);
    before.end_attempt(array, 0, NO_DIRECTORY);
    // The crash keeps the grant of the next run, but not the end of the first one's allocation.
    let is_end = |record: &ClusterRecord| matches!(record, ClusterRecord::TaskHolds { holdings, .. } if holdings.is_empty());
    let is_launch = |record: &ClusterRecord| {
        matches!(record, ClusterRecord::Job { record: Record::Launched { attempt: Attempt(2), .. }, .. })
    };
    let end = before.records.iter().position(|record| is_end(record) || is_launch(record));
    before.records.truncate(end.unwrap());
    let mut world = TestCluster::from_journal(before.records, 5 * SECOND);
    world.sync();
    assert!(world.records.iter().any(is_end));
}

#[test]
fn a_running_script_gets_another_node_for_a_lost_one() {
    let mut world = TestCluster::with_nodes(3);
    let job = world.submit_batch(1, 1, script_request(2));
    world.advance_seconds(70, &[NodeId(1), NodeId(3)]);
    assert_eq!((world.held_nodes(job), world.has_stopped()), (vec![NodeId(1), NodeId(3)], false));
    world.step(ClusterEvent::Drain { node: NodeId(1), drain: true, reason: String::new() });
    let step =
        world.submit_batch(1, 1, ResourceRequest { allocation: Some(job), ..ResourceRequest::default() });
    assert_eq!(world.nodes_of(step), [NodeId(1)], "steps start on a draining node");
}

#[test]
fn node_is_drained_after_start_failures_of_two_users() {
    let mut world = TestCluster::with_nodes(2);
    for (uid, state) in [(1, "up"), (1, "up"), (1, "up"), (2, "drained")] {
        let job = world.submit_batch(uid, 1, script_request(1));
        assert_eq!(world.nodes_of(job), [NodeId(1)]);
        world.end_attempt(job, 0, NO_DIRECTORY);
        world.run_to_success(job);
        assert_eq!(
            (world.end_state(job), world.node_state(NodeId(1))),
            (Some(JobEndState::Completed), state)
        );
    }
    assert!(
        world.cluster.tables().node(NodeId(1)).unwrap().drain_reason().unwrap().contains("dcctl explain")
    );
}

#[test]
fn jobs_that_start_nowhere_fail_and_drain_nothing() {
    let mut world = TestCluster::with_nodes(12);
    for uid in 1..4 {
        let job = world.submit_batch(uid, 1, script_request(1));
        (0..8).for_each(|_| world.end_attempt(job, 0, NO_DIRECTORY));
        assert_eq!(world.end_state(job), Some(JobEndState::Failed));
    }
    assert!(
        world
            .cluster
            .tables()
            .all_nodes()
            .all(|node| node.drain_reason().is_none() && node.total_and_used_cores() == (1, 0))
    );
}

#[test]
fn script_refused_by_all_nodes_holds_no_cores() {
    let mut world = TestCluster::with_nodes(3);
    world.step(ClusterEvent::Drain { node: NodeId(3), drain: true, reason: String::new() });
    let job = world.submit_batch(1, 1, script_request(1));
    for node in [NodeId(1), NodeId(2)] {
        assert_eq!(
            (world.held_nodes(job), is_refused_by_nodes(world.cluster.tables(), job)),
            (vec![node], false)
        );
        world.step(ClusterEvent::NodeRefusedJob {
            node,
            job: world.uuid(job),
            why: "no such user".to_owned(),
        });
        world.sync();
    }
    assert_eq!((world.held_nodes(job), is_refused_by_nodes(world.cluster.tables(), job)), (vec![], true));
}

#[test]
fn multi_node_array_releases_nodes_while_queue_is_closed() {
    let mut world = TestCluster::with_nodes(2);
    let open_windows = vec![Some(vec![0..10 * SECOND, 50 * SECOND..90 * SECOND])];
    world.step(ClusterEvent::Policy(Box::new((
        SchedulingPolicy::default(),
        SiteCalendar { open_windows, ..SiteCalendar::default() },
    ))));
    let job = world.submit_batch(1, 2, two_node_request(2));
    world.advance_seconds(20, &[NodeId(1), NodeId(2)]);
    assert!(!world.has_stopped());
    world.end_attempt(job, 0, Outcome::Exited(0));
    assert_eq!((world.nodes_of(job), world.cluster.tables().allocation_cores(job).count()), (vec![], 0));
    world.advance_seconds(30, &[NodeId(1), NodeId(2)]);
    world.end_attempt(job, 1, Outcome::Exited(0));
    assert_eq!(
        (world.end_state(job), world.cluster.tables().job(job).unwrap().rerun_count()),
        (Some(JobEndState::Completed), 0)
    );
}

#[test]
fn node_whose_cpus_change_keeps_its_jobs_and_drains_first() {
    let mut world = TestCluster::new();
    let node = world.add_node("a", 2);
    let running = world.submit(1, &[1]);
    world.step(ClusterEvent::NodeDisconnected { node });
    world.register("a", 3, 2);
    world.list_attempt(running, false);
    let wide = world.submit(2, &[2]);
    let small = world.submit(3, &[1]);
    assert_eq!(
        (world.node_state(node), world.nodes_of(small), world.has_stopped()),
        ("draining", vec![], false)
    );
    world.end_attempt(running, 0, Outcome::Exited(0));
    assert_eq!(world.cluster.tables().job(running).unwrap().status(), Some(0));
    world.step(ClusterEvent::Heartbeat { node, number: 1 });
    world.sync();
    assert_eq!(
        (world.node_state(node), world.nodes_of(wide), world.nodes_of(small)),
        ("up", vec![node], vec![node])
    );
}
