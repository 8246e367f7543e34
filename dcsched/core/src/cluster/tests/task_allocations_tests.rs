//! Tests of arrays whose tasks have two nodes of one core each.

use super::{ARRAY_RECORD_TAG, SECOND, TestCluster, listed_attempt, spec};
use crate::cluster::Cluster;
use crate::cluster::event::ClusterEvent;
use dc_model::cluster::{NodeRequest, ResourceRequest, ShapeRequest};
use dc_model::{JobId, JobUuid, NodeId, Outcome, SubtaskId};
use dcsched_state::ClusterAction;

const NODE_NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// A cluster in which the node n1 has the number 1, and so on.
fn with_nodes(count: usize) -> TestCluster {
    let mut world = TestCluster::new();
    NODE_NAMES[..count].iter().for_each(|name| _ = world.add_node(name, 1));
    world
}

/// Submits an array with indices from 0, of which two tasks run at a time.
fn submit_array(world: &mut TestCluster, tasks: u8, no_requeue: bool) -> JobId {
    let shape =
        ShapeRequest { nodes_min: 2, nodes_max: 2, has_task_allocations: true, ..ShapeRequest::default() };
    let request = ResourceRequest {
        shape: Some(shape.into()),
        detached: true,
        no_requeue,
        ..ResourceRequest::default()
    };
    world.submit_with(1, &[ARRAY_RECORD_TAG, 2, tasks], request)
}

fn request_in_task(array: JobId, task: u32) -> ResourceRequest {
    ResourceRequest {
        allocation: Some(array),
        array_task: Some(task),
        detached: true,
        ..ResourceRequest::default()
    }
}

/// Disconnects a node and lets its lease end.
fn lose_node(world: &mut TestCluster, lost: NodeId) {
    world.launched.retain(|_, (node, ..)| *node != lost);
    world.step(ClusterEvent::NodeDisconnected { node: lost });
    world.wait(61 * SECOND);
    let others: Vec<_> =
        world.cluster.tables.nodes.all_live().keys().copied().filter(|node| *node != lost).collect();
    others.into_iter().for_each(|node| world.step(ClusterEvent::Heartbeat { node, number: 1 }));
    world.wait(2 * SECOND);
    assert_eq!(world.node_state(lost), "lost");
}

/// Restarts the scheduler. The nodes that were up report what they run.
fn restart(before: &TestCluster) -> TestCluster {
    let bytes = before.cluster.tables().snapshot().to_vec();
    let read = Cluster::from_snapshot(before.cluster.tables.config, &bytes, &mut |_, job| Some(spec(job)));
    assert_eq!(
        read.unwrap().tables().projection(),
        before.cluster.tables().projection(),
        "a snapshot has all of it"
    );
    let mut world = TestCluster::from_journal(before.records.clone(), before.now + SECOND);
    world.launched = before.launched.clone();
    for node in world.cluster.tables().unreported_nodes().clone() {
        world.register(NODE_NAMES[node.index() - 1], 1, 1);
        for ((id, subtask), (_, attempt, _, rank)) in before.launched.iter().filter(|it| it.1.0 == node) {
            let (job, held) = (
                before.cluster.tables().job(*id).unwrap().uuid(),
                listed_attempt(subtask.0, attempt.0, &[0], rank.0),
            );
            world.step(ClusterEvent::AttemptsListed { node, job, starter: 1, held: vec![held] });
        }
        world.step(ClusterEvent::ListingComplete { node });
    }
    world.sync();
    world
}

fn is_killed(world: &TestCluster, key: u8) -> bool {
    let kills = |it: &ClusterAction| matches!(it, ClusterAction::Stop { job, signal: 9, .. } if *job == JobUuid([key; 16]));
    world.actions.iter().any(kills)
}

#[test]
fn job_of_array_task_runs_on_its_nodes_and_ends_with_the_task() {
    for restarts in [false, true] {
        let mut world = with_nodes(4);
        let array = submit_array(&mut world, 3, false);
        let first = world.submit_with(2, &[1; 4], request_in_task(array, 0));
        assert_eq!(world.nodes_of(first), [NodeId(1), NodeId(2)]);
        let second = world.submit_with(3, &[1; 4], request_in_task(array, 1));
        assert_eq!(world.nodes_of(second), [NodeId(3), NodeId(4)]);
        let waiting = world.submit_with(4, &[1], request_in_task(array, 0));
        let wide = ResourceRequest {
            nodes: NodeRequest { nodes_min: 3, ..NodeRequest::default() },
            ..request_in_task(array, 0)
        };
        assert_eq!(world.submit_with(5, &[1; 3], wide), JobId::NONE, "its task has two nodes");
        assert_eq!(world.cluster.tables().steps_of(array, Some(1)), [second]);
        if restarts {
            world = restart(&world);
        }
        assert!(!is_killed(&world, 2));
        world.end_attempt(array, 0, Outcome::Exited(0));
        assert_eq!((is_killed(&world, 2), is_killed(&world, 3)), (true, false));
        assert_eq!(world.cluster.tables().job(waiting).unwrap().status(), Some(137));
        assert_eq!(world.submit_with(6, &[1], request_in_task(array, 0)), JobId::NONE, "its task has ended");
    }
}

#[test]
fn the_job_of_a_lost_task_is_killed_and_not_restarted() {
    for no_requeue in [false, true] {
        let mut world = with_nodes(5);
        let array = submit_array(&mut world, 2, no_requeue);
        let job = world.submit_with(2, &[1; 2], request_in_task(array, 0));
        lose_node(&mut world, NodeId(1));
        assert!(is_killed(&world, 2));
        assert_eq!(world.nodes_of(job), [NodeId(2)]);
        assert!(!world.launched.contains_key(&(array, SubtaskId(0))), "the rerun waits for the job");
        let &(_, left) = world.launched.keys().find(|(id, _)| *id == job).unwrap();
        world.end_by_ordered_stop(job, left.0);
        let rerun = world.launched.get(&(array, SubtaskId(0))).map(|it| it.0);
        assert_eq!(rerun, (!no_requeue).then_some(NodeId(2)));
    }
}

#[test]
fn a_step_out_of_memory_fails_only_its_own_run_of_a_task() {
    let run_out_of_memory = |world: &mut TestCluster, key: u8, array: JobId| {
        let step = world.submit_with(key, &[1], request_in_task(array, 0));
        while !world.nodes_of(step).is_empty() {
            world.end_attempt(step, 0, Outcome::OutOfMemory);
        }
    };
    for (restarts, lacks_again) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = with_nodes(5);
        let array = submit_array(&mut world, 2, false);
        run_out_of_memory(&mut world, 2, array);
        lose_node(&mut world, NodeId(1));
        if lacks_again {
            run_out_of_memory(&mut world, 3, array);
        }
        if restarts {
            world = restart(&world);
        }
        // By the times in its report, the rerun has begun after the end of its step.
        world.wait(5 * SECOND);
        world.end_attempt(array, 0, Outcome::Exited(0));
        let job = world.cluster.tables().decoded_job(array).unwrap();
        assert_eq!(job.durable().subtasks[0].failures, u32::from(lacks_again));
    }
}
