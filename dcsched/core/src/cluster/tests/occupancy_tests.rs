use super::{SECOND, TestCluster};
use crate::cluster::Cluster;
use crate::cluster::event::ClusterEvent;
use dc_model::cluster::occupancy::{
    Occupancy, OccupancyOrder, OccupancyPhase, OccupancyReport, OccupancyState,
};
use dc_model::cluster::{ResourceRequest, Waits};
use dc_model::{JobId, NodeId, Outcome};
use dcsched_state::ClusterAction;

fn state(phase: OccupancyPhase, failure: &str) -> OccupancyState {
    OccupancyState { phase, failure: failure.to_owned() }
}

impl TestCluster {
    fn add_node_with_hooks(&mut self, listed: Vec<(Occupancy, OccupancyState)>) -> NodeId {
        let node = self.register("a", 1, 1);
        self.step(ClusterEvent::Occupancy { node, report: OccupancyReport::List(listed) });
        self.step(ClusterEvent::ListingComplete { node });
        self.sync();
        node
    }

    fn take_occupancy_orders(&mut self) -> Vec<OccupancyOrder> {
        let order = |action| match action {
            ClusterAction::Occupancy { order, .. } => Some(order),
            _ => None,
        };
        self.take_actions().into_iter().filter_map(order).collect()
    }

    fn report_phase(&mut self, node: NodeId, number: u64, state: OccupancyState) {
        self.step(ClusterEvent::Occupancy { node, report: OccupancyReport::Changed { number, state } });
    }

    /// Runs a job until its epilog is due, with a second one waiting for its core.
    fn in_epilog() -> (Self, NodeId, Occupancy) {
        let mut world = Self::new();
        let node = world.add_node_with_hooks(Vec::new());
        let (first, _) = (world.submit(1, &[1]), world.submit(2, &[1]));
        let [OccupancyOrder::Begin(record)] = &world.take_occupancy_orders()[..] else { panic!("no begin") };
        assert!(world.launched.is_empty(), "the prolog runs");
        world.report_phase(node, record.occupancy.number, state(OccupancyPhase::Running, ""));
        world.end_attempt(first, 0, Outcome::Exited(0));
        world.wait(SECOND);
        assert!(matches!(world.take_occupancy_orders()[..], [OccupancyOrder::End { .. }]));
        (world, node, record.occupancy.clone())
    }
}

#[test]
fn a_node_without_hooks_hears_of_no_occupancy() {
    let mut world = TestCluster::new();
    world.add_node("a", 1);
    let job = world.submit(1, &[1]);
    world.end_attempt(job, 0, Outcome::Exited(0));
    assert_eq!(world.take_occupancy_orders(), []);
}

#[test]
fn a_restarted_scheduler_keeps_the_core_until_the_epilog_ends() {
    let (world, _, occupancy) = TestCluster::in_epilog();
    let mut world = TestCluster::from_journal(world.records, world.now);
    let node = world.add_node_with_hooks(vec![(occupancy.clone(), state(OccupancyPhase::Epilog, ""))]);
    world.wait(SECOND);
    assert!(!world.take_occupancy_orders().iter().any(|it| matches!(it, OccupancyOrder::Begin(_))));
    assert!(!world.cluster.tables().is_node_idle(node));
    world.report_phase(node, occupancy.number, state(OccupancyPhase::Done, ""));
    world.wait(SECOND);
    let orders = world.take_occupancy_orders();
    assert!(matches!(orders[..], [OccupancyOrder::Forget { .. }, OccupancyOrder::Begin(_)]), "{orders:?}");
}

#[test]
fn a_failed_epilog_is_forgotten_when_the_drain_is_durable() {
    let (mut world, node, Occupancy { number, .. }) = TestCluster::in_epilog();
    world.step(ClusterEvent::Drain { node, drain: true, reason: "dirty".to_owned() });
    world.report_phase(node, number, state(OccupancyPhase::Done, "dirty"));
    assert_eq!(world.take_occupancy_orders(), []);
    world.wait(SECOND);
    assert_eq!(world.take_occupancy_orders(), [OccupancyOrder::Forget { number }]);
}

fn submit_dependent(world: &mut TestCluster, waits: &str) -> JobId {
    let request =
        ResourceRequest { waits: Waits::parse(waits).unwrap(), detached: true, ..Default::default() };
    world.submit_with(3, &[1], request)
}

#[test]
fn a_dependent_waits_for_the_epilog_across_a_restart() {
    for waits in ["afterok:1", "afterany:1", "afterok:1?afternotok:2"] {
        for is_submitted_before in [true, false] {
            let (mut world, _, occupancy) = TestCluster::in_epilog();
            let before = is_submitted_before.then(|| submit_dependent(&mut world, waits));
            // The other job must be known for as long as its epilog is awaited.
            let ended_jobs_max = if is_submitted_before { 0 } else { 10 };
            let configure = |cluster: &mut Cluster| cluster.tables.config.ended_jobs_max = ended_jobs_max;
            let mut world = TestCluster::from_journal_with(world.records, world.now, configure);
            let job = before.unwrap_or_else(|| submit_dependent(&mut world, waits));
            world.add_node("b", 4);
            world.wait(SECOND);
            assert_eq!(world.nodes_of(job), [], "{waits}: a has not reported");
            let node =
                world.add_node_with_hooks(vec![(occupancy.clone(), state(OccupancyPhase::Epilog, ""))]);
            world.wait(SECOND);
            assert_eq!(world.nodes_of(job), [], "{waits}: the epilog runs");
            world.report_phase(node, occupancy.number, state(OccupancyPhase::Done, ""));
            world.wait(SECOND);
            assert_eq!(world.nodes_of(job).len(), 1, "{waits}");
        }
    }
}
