//! Tests of arrays whose tasks have two nodes of one core each.

use crate::cluster::tests::{ARRAY, SECOND, World, held, spec};
use crate::cluster::{Action, Cluster, Event, JobId, NodeId};
use dc_model::cluster::{AllocationWants, NodeWants, Wants};
use dc_model::{JobUuid, Outcome, SubtaskId};

const NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// A cluster in which the node n1 has the number 1, and so on.
fn with_nodes(count: usize) -> World {
    let mut world = World::new();
    NAMES[..count].iter().for_each(|name| _ = world.node(name, 1));
    world
}

/// Submits an array with indices from 0, of which two tasks run at a time.
fn submit_array(world: &mut World, tasks: u8, no_requeue: bool) -> JobId {
    let nodes = NodeWants { nodes_min: 4, ..NodeWants::default() };
    let wants = Wants {
        holds: Some(AllocationWants { nodes, cores: 1, ..AllocationWants::default() }.into()),
        nodes: NodeWants { ranks_per_node: 1, ..NodeWants::default() },
        detached: true,
        no_requeue,
        ..Wants::default()
    };
    world.submit_with(1, &[ARRAY, 2, tasks], wants)
}

fn in_task(array: JobId, task: u32) -> Wants {
    Wants { allocation: Some(array), array_task: Some(task), detached: true, ..Wants::default() }
}

/// Disconnects a node and lets its lease end.
fn lose(world: &mut World, lost: NodeId) {
    world.launched.retain(|_, (node, ..)| *node != lost);
    world.step(Event::Gone { node: lost });
    world.wait(61 * SECOND);
    let others: Vec<_> = world.cluster.nodes.keys().copied().filter(|node| *node != lost).collect();
    others.into_iter().for_each(|node| world.step(Event::Heard { node, number: 1 }));
    world.wait(2 * SECOND);
    assert_eq!(world.state(lost), "lost");
}

fn drain(world: &mut World, node: NodeId, drain: bool) {
    world.step(Event::Drain { node, drain, reason: String::new() });
    world.sync();
}

/// Restarts the scheduler. The nodes that were up report what they run.
fn restart(before: &World) -> World {
    let bytes = before.cluster.state().to_vec();
    let read = Cluster::state_from_bytes(before.cluster.config, &bytes, &mut |_, job| Some(spec(job)));
    assert_eq!(read.unwrap().projection(), before.cluster.projection(), "a snapshot has all of it");
    let mut world = World::after(before.records.clone(), before.now + SECOND);
    world.launched = before.launched.clone();
    for node in world.cluster.expected().clone() {
        world.register(NAMES[node as usize - 1], 1, 1);
        for ((id, subtask), (_, attempt, _, rank)) in before.launched.iter().filter(|it| it.1.0 == node) {
            let (job, held) =
                (before.cluster.job(*id).unwrap().uuid(), held(subtask.0, attempt.0, &[0], rank.0));
            world.step(Event::Held { node, job, starter: 1, held: vec![held] });
        }
        world.step(Event::Settled { node });
    }
    world.sync();
    world
}

fn is_killed(world: &World, key: u8) -> bool {
    let kills = |it: &Action| matches!(it, Action::Stop { job, signal: 9, .. } if *job == JobUuid([key; 16]));
    world.seen.iter().any(kills)
}

/// The nodes of each running task.
fn lanes(world: &World, array: JobId) -> Vec<Vec<NodeId>> {
    let lane = |first| world.cluster.nodes_of_script(array, first).into_iter().map(|it| it.0).collect();
    world.nodes_of(array).into_iter().map(lane).collect()
}

#[test]
fn the_job_of_a_task_runs_in_its_lane_and_ends_with_it() {
    for restarts in [false, true] {
        let mut world = with_nodes(4);
        let array = submit_array(&mut world, 3, false);
        let first = world.submit_with(2, &[1; 4], in_task(array, 0));
        assert_eq!(world.nodes_of(first), [1, 3]);
        let second = world.submit_with(3, &[1; 4], in_task(array, 1));
        assert_eq!(world.nodes_of(second), [2, 4]);
        let waiting = world.submit_with(4, &[1], in_task(array, 0));
        let wide = Wants { nodes: NodeWants { nodes_min: 3, ..NodeWants::default() }, ..in_task(array, 0) };
        assert_eq!(world.submit_with(5, &[1; 3], wide), 0, "its task has two nodes");
        assert_eq!(world.cluster.steps_of(array, Some(1)), [second]);
        if restarts {
            world = restart(&world);
        }
        assert!(!is_killed(&world, 2));
        world.ends(array, 0, Outcome::Exited(0));
        assert_eq!((is_killed(&world, 2), is_killed(&world, 3)), (true, false));
        assert_eq!(world.cluster.job(waiting).unwrap().status(), Some(137));
        assert_eq!(world.submit_with(6, &[1], in_task(array, 0)), 0, "its task has ended");
    }
}

#[test]
fn the_job_of_a_lost_task_is_killed_and_not_restarted() {
    for no_requeue in [false, true] {
        let mut world = with_nodes(5);
        let array = submit_array(&mut world, 2, no_requeue);
        let job = world.submit_with(2, &[1; 2], in_task(array, 0));
        lose(&mut world, 1);
        assert!(is_killed(&world, 2));
        assert_eq!(world.nodes_of(job), [3]);
        let rerun = world.launched.get(&(array, SubtaskId(0))).map(|it| it.0);
        assert_eq!(rerun, (!no_requeue).then_some(5));
    }
}

#[test]
fn a_replacement_joins_the_lane_that_has_lost_a_node() {
    let mut world = with_nodes(5);
    let array = submit_array(&mut world, 4, false);
    let job = world.submit_with(2, &[1; 2], in_task(array, 0));
    lose(&mut world, 3);
    assert_eq!(world.nodes_of(job), [1, 5]);
    assert_eq!(lanes(&world, array), [[1, 5], [2, 4]]);
    let mut world = restart(&world);
    world.ends(array, 1, Outcome::Exited(0));
    assert_eq!(lanes(&world, array), [[1, 5], [2, 4]]);
}

#[test]
fn an_array_goes_on_in_fewer_lanes_after_the_loss_of_a_node() {
    let mut world = with_nodes(4);
    let array = submit_array(&mut world, 4, false);
    lose(&mut world, 1);
    world.ends(array, 1, Outcome::Exited(0));
    for _ in 0..3 {
        world = restart(&world);
        assert_eq!(lanes(&world, array), [[2, 3]]);
        let task = world.launched.keys().next().unwrap().1.0;
        world.ends(array, task, Outcome::Exited(0));
    }
    assert_eq!(world.cluster.job(array).unwrap().status(), Some(0));
}

#[test]
fn an_array_starts_beside_a_drained_node_and_gets_its_lanes_back() {
    let mut world = with_nodes(4);
    drain(&mut world, 4, true);
    let array = submit_array(&mut world, 4, false);
    assert_eq!(lanes(&world, array), [[1, 2]]);
    let mut world = restart(&world);
    drain(&mut world, 4, false);
    world.ends(array, 0, Outcome::Exited(0));
    assert_eq!(lanes(&world, array), [[1, 3], [2, 4]]);
}

#[test]
fn the_last_task_waits_for_the_nodes_of_one_lane() {
    let mut world = with_nodes(5);
    let array = submit_array(&mut world, 3, false);
    world.submit_with(2, &[1], Wants { detached: true, ..Wants::default() });
    drain(&mut world, 4, true);
    (0..2).for_each(|task| world.ends(array, task, Outcome::Exited(0)));
    assert_eq!(lanes(&world, array), [[1, 2]], "four nodes are in service, and one of them is busy");
}
