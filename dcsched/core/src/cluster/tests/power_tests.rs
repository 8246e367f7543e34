use super::{ARRAY_RECORD_TAG, SECOND, TestCluster};
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::power::saving::PowerRules;
use crate::cluster::runs::control::orders::ControlEvent;
use dc_model::cluster::{
    Change, ClusterRecord, Hold, NodeRequest, NodeSize, NodeState, ResourceRequest, Waits,
};
use dc_model::{JobId, NodeId, Outcome};
use dcsched_state::{ClusterAction, ProviderCommand};

/// A scheduler with the nodes c1 to c4 of one core, which are stopped after 10 s and must come within 20 s.
fn with_provider(records: Vec<ClusterRecord>, now: u64) -> TestCluster {
    let rules = PowerRules {
        name: "cloud".to_owned(),
        nodes: (1..=4).map(|number| format!("c{number}")).collect(),
        wait_ns: 0,
        idle_ns: 10 * SECOND,
        start_timeout_ns: 20 * SECOND,
        stop_timeout_ns: 5 * SECOND,
        size: Some(NodeSize { cores: 1, threads_per_core: 1, mem_bytes: 1 << 30, devices: Vec::new() }),
    };
    let mut world =
        TestCluster::from_journal_with(records, now, |cluster| cluster.add_command_provider(rules));
    world.sync();
    world
}

impl TestCluster {
    fn take_commands(&mut self) -> Vec<(ProviderCommand, Vec<NodeId>)> {
        let command = |action| match action {
            ClusterAction::RunProvider { command, nodes, .. } => Some((command, nodes)),
            _ => None,
        };
        self.take_actions().into_iter().filter_map(command).collect()
    }
}

#[test]
fn nodes_are_started_for_waiting_jobs_and_stopped_when_idle() {
    let mut world = with_provider(Vec::new(), 0);
    world.pass_seconds(30, &[]);
    assert_eq!(
        (world.take_commands(), world.cluster.tables().shown_node_state(NodeId(1))),
        (vec![], Some(NodeState::OnDemand))
    );
    let job = world.submit(1, &[1, 1]);
    world.pass_seconds(5, &[]);
    assert_eq!(world.take_commands(), [(ProviderCommand::Start, vec![NodeId(1), NodeId(2)])]);
    assert_eq!(
        world.cluster.status().pending_reason_text(job),
        "waits for nodes that are being started: c[1-2]"
    );

    let mut world = with_provider(world.records, world.now);
    assert_eq!(
        world.take_commands(),
        [(ProviderCommand::Start, vec![NodeId(1), NodeId(2)])],
        "it may not have run"
    );
    let nodes = ["c1", "c2"].map(|name| world.boot(name, 1));
    world.pass_seconds(30, &nodes);
    assert_eq!((world.nodes_of(job), world.take_commands()), (vec![NodeId(1), NodeId(2)], vec![]));
    (0..2).for_each(|subtask| world.end_attempt(job, subtask, Outcome::Exited(0)));
    let uuid = world.cluster.tables().job(job).unwrap().uuid();
    nodes
        .into_iter()
        .for_each(|node| world.step(ClusterEvent::StarterClosed { node, job: uuid, asked: true }));
    world.pass_seconds(9, &nodes);
    assert_eq!(world.take_commands(), []);
    world.pass_seconds(3, &nodes);
    assert_eq!(world.take_commands(), [(ProviderCommand::Stop, vec![NodeId(1), NodeId(2)])]);
    let next = world.submit(2, &[1]);
    world.pass_seconds(1, &nodes);
    assert_eq!(
        (world.nodes_of(next), world.take_commands()),
        (vec![], vec![(ProviderCommand::Start, vec![NodeId(3)])])
    );
}

#[test]
fn node_that_does_not_come_is_drained_and_replaced() {
    let mut world = with_provider(Vec::new(), 0);
    world.submit(1, &[1]);
    world.pass_seconds(24, &[]);
    let commands = [
        (ProviderCommand::Start, NodeId(1)),
        (ProviderCommand::StartFailed, NodeId(1)),
        (ProviderCommand::Stop, NodeId(1)),
        (ProviderCommand::Start, NodeId(2)),
    ];
    assert_eq!(world.take_commands(), commands.map(|(command, node)| (command, vec![node])));
    assert!(
        world.cluster.tables().node(NodeId(1)).unwrap().drain_reason().unwrap().starts_with("start failed: ")
    );
}

#[test]
fn only_nodes_that_jobs_can_use_are_started() {
    let mut world = with_provider(Vec::new(), 0);
    let held = ResourceRequest {
        waits: Waits { held: Hold::ByUser, ..Waits::default() },
        ..ResourceRequest::default()
    };
    let held = world.submit_with(1, &[ARRAY_RECORD_TAG, 2, 9], held);
    world.submit_on_nodes(2, &[1; 3], NodeRequest { only: vec!["c3".to_owned()], ..NodeRequest::default() });
    assert_eq!(world.submit(3, &[2]), JobId::NONE, "no node has two cores");
    world.pass_seconds(3, &[]);
    assert_eq!(world.take_commands(), [(ProviderCommand::Start, vec![NodeId(3)])]);
    world.step(ClusterEvent::Change {
        job: held,
        change: Box::new(Change { held: Some(Hold::No), ..Change::default() }),
    });
    world.pass_seconds(3, &[]);
    let started: usize = world.take_commands().iter().map(|(_, nodes)| nodes.len()).sum();
    assert_eq!(started, 1, "the array is first in the queue, and two of its tasks fill c3 and one more");
}

#[test]
fn operator_starts_and_stops_nodes_that_have_no_jobs() {
    let mut world = with_provider(Vec::new(), 0);
    let order = |is_on| ClusterEvent::Control(ControlEvent::SetPower { nodes: vec![NodeId(2)], is_on });
    world.step(order(true));
    world.pass_seconds(2, &[]);
    assert_eq!(world.take_commands(), [(ProviderCommand::Start, vec![NodeId(2)])]);
    let node = world.boot("c2", 1);
    world.pass_seconds(2, &[node]);
    world.step(order(false));
    world.pass_seconds(2, &[node]);
    assert_eq!(world.take_commands(), [(ProviderCommand::Stop, vec![NodeId(2)])]);
    assert!(
        world
            .cluster
            .status()
            .check_power_order(node, true)
            .unwrap_err()
            .to_string()
            .contains("is being stopped")
    );

    let busy = world.boot("c1", 1);
    world.submit(1, &[1]);
    world.pass_seconds(2, &[busy]);
    assert!(
        world.cluster.status().check_power_order(busy, false).unwrap_err().to_string().contains("has jobs")
    );
}
