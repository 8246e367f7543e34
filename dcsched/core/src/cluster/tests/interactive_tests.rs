//! Tests of salloc and srun jobs that lose their client or a node.

use super::{FIRST_SUBTASK, SECOND, TestCluster, script_request};
use crate::cluster::event::ClusterEvent;
use dc_model::cluster::ResourceRequest;
use dc_model::{JobEndState, JobId, NodeId, Outcome};

impl TestCluster {
    fn salloc(&mut self, request: ResourceRequest) -> JobId {
        let job = self.submit_batch(1, 1, ResourceRequest { detached: false, no_requeue: true, ..request });
        self.set_subscribers(job, 1);
        job
    }

    fn set_subscribers(&mut self, job: JobId, count: u32) {
        self.step(ClusterEvent::SubscriberCount { job, count });
        self.sync();
    }
}

#[test]
fn interactive_job_ends_when_client_stays_away() {
    let mut world = TestCluster::with_nodes(1);
    let job = world.salloc(script_request(1));
    world.set_subscribers(job, 0);
    world.advance_seconds(20, &[NodeId(1)]);
    world.set_subscribers(job, 1);
    world.set_subscribers(job, 0);
    world.advance_seconds(59, &[NodeId(1)]);
    assert!(!world.has_stopped());
    world.advance_seconds(1, &[NodeId(1)]);
    assert_eq!(world.ordered_signals(job), [15]);
    world.end_by_ordered_stop(job, 0);
    assert_eq!((world.end_state(job), world.held_nodes(job)), (Some(JobEndState::Cancelled), vec![]));
}

#[test]
fn interactive_job_without_client_does_not_start() {
    let mut world = TestCluster::with_nodes(1);
    let first = world.submit_batch(1, 1, script_request(1));
    let (killed, later) = (world.salloc(script_request(1)), world.submit_batch(1, 1, script_request(1)));
    world.set_subscribers(killed, 0);
    world.run_to_success(first);
    world.run_to_success(later);
    world.advance_seconds(59, &[NodeId(1)]);
    assert_eq!((world.end_state(killed), world.held_nodes(killed)), (None, vec![]));
    world.advance_seconds(1, &[NodeId(1)]);
    assert_eq!(world.end_state(killed), Some(JobEndState::Cancelled));
}

#[test]
fn pending_interactive_job_keeps_its_place_after_restart() {
    for comes_back in [true, false] {
        let mut world = TestCluster::new();
        let (job, later) = (world.salloc(script_request(1)), world.submit_batch(1, 1, script_request(1)));
        let mut world = TestCluster::from_journal(world.records, 500 * SECOND);
        world.add_node("n1", 1);
        world.advance_seconds(5, &[NodeId(1)]);
        assert!(world.launched.is_empty());
        if comes_back {
            world.set_subscribers(job, 1);
        }
        world.advance_seconds(60, &[NodeId(1)]);
        let (runs, state) = if comes_back { (job, None) } else { (later, Some(JobEndState::Cancelled)) };
        assert_eq!((world.nodes_of(runs), world.end_state(job)), (vec![NodeId(1)], state));
    }
}

#[test]
fn time_limit_survives_removal_of_equal_client_deadline() {
    let mut world = TestCluster::with_nodes(1);
    let job = world.salloc(script_request(1));
    world.advance_seconds(40, &[NodeId(1)]);
    world.set_subscribers(job, 0);
    world.set_subscribers(job, 1);
    world.advance_seconds(60, &[NodeId(1)]);
    world.end_by_ordered_stop(job, 0);
    assert_eq!(world.end_state(job), Some(JobEndState::Timeout));
}

#[test]
fn steps_wait_while_a_lost_launch_of_the_placeholder_is_repeated() {
    let mut world = TestCluster::with_nodes(1);
    let job = world.salloc(script_request(1));
    let mut world = TestCluster::from_journal(world.records, 5 * SECOND);
    world.set_subscribers(job, 1);
    let node = world.register("n1", 1, 1);
    world.step(ClusterEvent::ListingComplete { node });
    assert!(world.launched.is_empty() && world.cluster.tables().is_script_unreported(job, None));
    world.sync();
    assert!(!world.launched.is_empty() && !world.cluster.tables().is_script_unreported(job, None));
}

#[test]
fn no_kill_job_continues_on_remaining_nodes() {
    let mut request = ResourceRequest { no_kill: true, ..script_request(3) };
    std::sync::Arc::make_mut(request.own_allocation.as_mut().unwrap()).time_limit_ns = None;
    let mut world = TestCluster::with_nodes(3);
    let job = world.salloc(request);
    let step = world.srun(job, None, &[NodeId(1), NodeId(2), NodeId(3)]);
    let mut left = vec![NodeId(1), NodeId(2), NodeId(3)];
    while left.len() > 1 {
        left.retain(|node| *node != world.launched[&(job, FIRST_SUBTASK)].0);
        world.advance_seconds(80, &left);
        assert_eq!((world.held_nodes(job), world.has_stopped()), (left.clone(), false));
        assert!(left.contains(&world.launched[&(job, FIRST_SUBTASK)].0));
    }
    world.end_attempt(step, left[0].0 - 1, Outcome::Exited(0));
    let next = world.srun(job, None, &left);
    world.end_attempt(next, 0, Outcome::Exited(0));
    world.run_to_success(job);
    assert_eq!([next, job].map(|id| world.end_state(id)), [Some(JobEndState::Completed); 2]);
}

#[test]
fn no_kill_time_limit_keeps_counting_after_first_node_loss() {
    let mut world = TestCluster::with_nodes(2);
    let job = world.salloc(ResourceRequest { no_kill: true, ..script_request(2) });
    world.advance_seconds(99, &[NodeId(2)]);
    assert!(!world.has_stopped());
    world.advance_seconds(2, &[NodeId(2)]);
    world.end_by_ordered_stop(job, 0);
    assert_eq!(world.end_state(job), Some(JobEndState::Timeout));
}

#[test]
fn job_fails_with_first_node_or_under_no_kill_with_last_node() {
    for (no_kill, heard) in [(false, &[NodeId(2), NodeId(3)][..]), (true, &[NodeId(3)])] {
        let mut world = TestCluster::with_nodes(3);
        let job = world.salloc(ResourceRequest { no_kill, ..script_request(2) });
        world.advance_seconds(80, heard);
        assert!(world.end_state(job).is_some_and(|state| state != JobEndState::Completed), "{no_kill}");
        assert_eq!(world.held_nodes(job), []);
    }
}
