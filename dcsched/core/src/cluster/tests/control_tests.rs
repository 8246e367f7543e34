use super::{ARRAY_RECORD_TAG, SECOND, TestCluster};
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::admission::change::check_change;
use crate::cluster::runs::control::orders::ControlEvent;
use dc_model::cluster::control::{QueueState, RebootMode, RebootNextState, RebootOptions, RebootStage};
use dc_model::cluster::node::NodeIncarnation;
use dc_model::cluster::{Change, Hold, NodeState};
use dc_model::job::Array;
use dc_model::{JobId, NodeId, Outcome};
use dcsched_state::ClusterAction;

impl TestCluster {
    fn order(&mut self, event: ControlEvent) {
        self.step(ClusterEvent::Control(event));
        self.sync();
    }

    /// Lets time pass, second by second, while these nodes are heard.
    pub(in crate::cluster) fn pass_seconds(&mut self, seconds: u64, nodes: &[NodeId]) {
        for _ in 0..seconds {
            nodes
                .iter()
                .for_each(|&node| self.step(ClusterEvent::Heartbeat { node, number: self.now / SECOND + 1 }));
            self.wait(SECOND);
        }
    }

    /// Registers a node of one core after a reboot.
    pub(in crate::cluster) fn boot(&mut self, name: &str, boot: u8) -> NodeId {
        let incarnation =
            NodeIncarnation { boot_id: [boot; 16], start_count: boot.into(), state_dir_id: [1; 16] };
        self.register_as(name, 1, incarnation, 0);
        let node = self.cluster.tables().node_by_name(name).unwrap();
        self.step(ClusterEvent::ListingComplete { node });
        self.sync();
        node
    }

    fn take_reboots(&mut self) -> Vec<NodeId> {
        let node = |action| if let ClusterAction::Reboot { node, .. } = action { Some(node) } else { None };
        self.take_actions().into_iter().filter_map(node).collect()
    }

    fn change(&mut self, job: JobId, change: Change) {
        check_change(self.cluster.tables(), job, &change).unwrap();
        self.step(ClusterEvent::Change { job, change: Box::new(change) });
        self.sync();
    }

    fn running_subtasks(&self, job: JobId) -> Vec<u32> {
        self.launched.keys().filter(|(id, _)| *id == job).map(|(_, subtask)| subtask.0).collect()
    }

    fn restarted(&self) -> Self {
        Self::from_journal(self.records.clone(), self.now)
    }
}

#[test]
fn queue_states_decide_what_is_accepted_and_started() {
    for (_, state) in QueueState::KEYWORDS {
        let mut world = TestCluster::new();
        let waiting = world.submit(1, &[1]);
        world.order(ControlEvent::SetQueueState { queue: 0, state });
        let mut world = world.restarted();
        world.add_node("a", 2);
        let accepts = matches!(state, QueueState::Up | QueueState::Down);
        assert_eq!(world.submit(2, &[1]) != JobId::NONE, accepts, "{state:?}");
        let starts = matches!(state, QueueState::Up | QueueState::Drain);
        assert_eq!(world.nodes_of(waiting).len(), usize::from(starts), "{state:?}");
        assert_eq!(world.cluster.status().pending_reason_text(waiting).contains("is stopped"), !starts);
        world.order(ControlEvent::SetQueueState { queue: 0, state: QueueState::Up });
        assert_eq!(world.nodes_of(waiting).len(), 1);
    }
}

#[test]
fn work_of_a_down_node_runs_elsewhere() {
    let mut world = TestCluster::new();
    let a = world.add_node("a", 1);
    let job = world.submit(1, &[1]);
    let b = world.add_node("b", 1);
    world.order(ControlEvent::SetNodesDown { nodes: vec![a], reason: "smoke".to_owned() });
    world.end_by_ordered_stop(job, 0);
    assert_eq!(world.nodes_of(job), [b]);
    assert_eq!(world.restarted().cluster.tables().shown_node_state(a), Some(NodeState::Down));
    world.step(ClusterEvent::Drain { node: a, drain: false, reason: String::new() });
    let next = world.submit(2, &[1]);
    world.pass_seconds(2, &[a, b]);
    assert_eq!((world.nodes_of(next), world.cluster.tables().shown_node_state(a)), (vec![a], None));
}

#[test]
fn suspended_job_launches_nothing_and_its_time_stands_still() {
    let mut world = TestCluster::new();
    let a = world.add_node("a", 1);
    let job = world.submit(1, &[1, 1]);
    world.change(job, Change { time_limit_ns: Some(5 * SECOND), ..Change::default() });
    world.order(ControlEvent::Suspend { job, is_suspended: true });
    assert!(
        world.take_actions().iter().any(|it| matches!(it, ClusterAction::Suspend { is_suspended: true, .. }))
    );
    let b = world.add_node("b", 1);
    world.pass_seconds(20, &[a, b]);
    assert_eq!(world.nodes_of(job), [a]);
    assert!(world.restarted().cluster.tables().is_suspended(job));
    world.order(ControlEvent::Suspend { job, is_suspended: false });
    world.pass_seconds(3, &[a, b]);
    assert_eq!(world.nodes_of(job), [a, b]);
    assert!(!world.cluster.tables().is_being_stopped(job));
    world.pass_seconds(4, &[a, b]);
    assert!(world.cluster.tables().is_being_stopped(job));
}

#[test]
fn single_tasks_are_held_and_released() {
    let mut world = TestCluster::new();
    let job = world.submit(1, &[ARRAY_RECORD_TAG, 4, 4]);
    let hold = |held, index| Change {
        held: Some(held),
        tasks: Array::from_indices(vec![index]).ok(),
        ..Change::default()
    };
    world.change(job, hold(Hold::ByUser, 1));
    let mut world = world.restarted();
    world.add_node("a", 4);
    assert_eq!(world.running_subtasks(job), [0, 2, 3]);
    world.change(job, hold(Hold::No, 1));
    assert_eq!(world.running_subtasks(job), [0, 1, 2, 3]);

    let mut world = TestCluster::new();
    let job = world.submit(1, &[ARRAY_RECORD_TAG, 3, 3]);
    world.change(job, Change { held: Some(Hold::ByUser), ..Change::default() });
    world.add_node("a", 4);
    world.change(job, hold(Hold::No, 2));
    assert_eq!(world.running_subtasks(job), [2]);
    world.change(job, Change { held: Some(Hold::No), ..Change::default() });
    assert_eq!(world.running_subtasks(job), [0, 1, 2]);
}

#[test]
fn throttle_is_raised_lowered_and_lifted() {
    let mut world = TestCluster::new();
    world.add_node("a", 8);
    let job = world.submit(1, &[ARRAY_RECORD_TAG, 1, 8]);
    let throttle = |most| Change { ranks_max: Some(most), ..Change::default() };
    world.change(job, throttle(3));
    assert_eq!(world.running_subtasks(job), [0, 1, 2]);
    world.change(job, throttle(2));
    world.end_attempt(job, 0, Outcome::Exited(0));
    assert_eq!(world.running_subtasks(job), [1, 2]);
    world.end_attempt(job, 1, Outcome::Exited(0));
    assert_eq!(world.running_subtasks(job), [2, 3]);
    world.change(job, throttle(0));
    assert_eq!(world.running_subtasks(job).len(), 6);
}

#[test]
fn nodes_reboot_in_turn_once_they_are_empty() {
    let mut world = TestCluster::new();
    let a = world.add_node("a", 1);
    let job = world.submit(1, &[1]);
    let b = world.add_node("b", 1);
    world.order(ControlEvent::Reboot { nodes: vec![a, b], options: RebootOptions::default() });
    world.pass_seconds(5, &[a, b]);
    assert_eq!(world.take_reboots(), [b], "the empty node is first");
    world.step(ClusterEvent::NodeDisconnected { node: b });
    world.pass_seconds(5, &[a]);
    assert_eq!(
        (world.cluster.tables().reboot_stage(a), world.cluster.tables().shown_node_state(b)),
        (Some(RebootStage::Queued), Some(NodeState::Rebooting))
    );
    world.boot("b", 2);
    world.pass_seconds(6, &[a, b]);
    assert_eq!(
        (
            world.take_reboots(),
            world.cluster.tables().reboot_stage(a),
            world.cluster.tables().reboot_stage(b)
        ),
        (vec![], Some(RebootStage::Draining), None)
    );
    world.end_attempt(job, 0, Outcome::Exited(0));
    let next = world.submit(2, &[1, 1]);
    world.pass_seconds(5, &[a, b]);
    assert_eq!((world.take_reboots(), world.nodes_of(next)), (vec![a], vec![b]));

    // A scheduler that has restarted repeats the order for a node that has not followed it.
    let mut world = world.restarted();
    world.register("a", 1, 1);
    world.step(ClusterEvent::ListingComplete { node: a });
    world.sync();
    assert_eq!(world.take_reboots(), [a]);
}

#[test]
fn failed_reboot_drains_its_node_and_holds_up_the_others() {
    let mut world = TestCluster::new();
    let (a, b) = (world.add_node("a", 1), world.add_node("b", 1));
    world.cluster.tables.config.reboot_timeout_ns = 10 * SECOND;
    world.order(ControlEvent::Reboot { nodes: vec![a, b], options: RebootOptions::default() });
    world.pass_seconds(30, &[a, b]);
    assert_eq!(world.take_reboots(), [a]);
    assert!(
        world
            .cluster
            .tables()
            .node(a)
            .unwrap()
            .drain_reason()
            .unwrap()
            .starts_with("reboot failed: no new boot")
    );
    assert!(world.cluster.status().node_control_text(b).unwrap().contains("the failed reboot of a"));
    world.step(ClusterEvent::NodeDisconnected { node: a });
    world.boot("a", 2);
    world.pass_seconds(6, &[a, b]);
    assert_eq!((world.node_state(a), world.take_reboots()), ("up", vec![b]));
}

#[test]
fn state_after_a_reboot_is_as_ordered() {
    for (next_state, state) in [
        (RebootNextState::Unchanged, "drained"),
        (RebootNextState::Resume, "up"),
        (RebootNextState::Down, "down"),
    ] {
        let mut world = TestCluster::new();
        let a = world.add_node("a", 1);
        world.step(ClusterEvent::Drain { node: a, drain: true, reason: "fan".to_owned() });
        let options = RebootOptions { mode: RebootMode::WhenIdle, next_state, ..RebootOptions::default() };
        world.order(ControlEvent::Reboot { nodes: vec![a], options });
        world.pass_seconds(5, &[a]);
        world.step(ClusterEvent::NodeDisconnected { node: a });
        world.boot("a", 2);
        world.pass_seconds(1, &[a]);
        assert_eq!(
            world.cluster.tables().shown_node_state(a).map_or(world.node_state(a), NodeState::as_str),
            state
        );
    }
}
