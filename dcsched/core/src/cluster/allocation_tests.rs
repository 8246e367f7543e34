//! Tests of allocations from request to end, and of backfill reservations for jobs that need several cores at once.

use super::super::tests::{SECOND, World, held, spec, table};
use super::*;
use crate::cluster::Event;
use dc_model::cluster::{AllocationWants, ClusterRecord, NodeWants, Wants};
use dc_model::{JobUuid, Outcome, SubtaskId};

fn nodes(count: u32) -> NodeWants {
    NodeWants { nodes_min: count, ..NodeWants::default() }
}

/// Requests an allocation of `count` nodes with `cores` cores each; returns its number.
fn allocate(world: &mut World, key: u8, count: u32, cores: u32, time_limit_s: Option<u64>) -> JobId {
    let time_limit_ns = time_limit_s.map(|s| s * SECOND);
    let wants = std::sync::Arc::new(AllocationWants {
        nodes: nodes(count),
        cores,
        time_limit_ns,
        resources: Default::default(),
    });
    let allocation = Box::new(AllocationRequest { key: [key; 16], uid: 1000, wants });
    world.step(Event::Allocate { request: u64::from(key), allocation });
    world.sync();
    let told = |action: &Action| match action {
        Action::Allocated { request, allocation } if *request == u64::from(key) => Some(*allocation),
        _ => None,
    };
    world.seen.iter().rev().find_map(told).unwrap()
}

fn submit_into(world: &mut World, key: u8, cores: &[u8], allocation: JobId) -> JobId {
    world.submit_with(key, cores, Wants { allocation: Some(allocation), detached: true, ..Wants::default() })
}

/// Ends all attempts of a job on a node successfully.
fn ends_on(world: &mut World, job: JobId, node: NodeId) {
    let there = world.launched.iter().filter(|((id, _), (on, ..))| (*id, *on) == (job, node));
    let there: Vec<u32> = there.map(|((_, subtask), _)| subtask.0).collect();
    there.into_iter().for_each(|subtask| world.ends(job, subtask, Outcome::Exited(0)));
}

#[test]
fn it_holds_its_cores_while_nothing_runs_and_jobs_run_in_it() {
    let mut world = World::new();
    let (a, b) = (world.node("a", 4), world.node("b", 4));
    let allocation = allocate(&mut world, 1, 2, 3, None);
    assert!(world.seen.contains(&Action::Granted { allocation }));
    let outside = world.submit(2, &[1; 6]);
    assert_eq!(world.nodes_of(outside), [a, b], "a core of each node is left");
    let first = submit_into(&mut world, 3, &[3], allocation);
    let second = submit_into(&mut world, 4, &[2, 1, 1], allocation);
    assert_eq!((world.nodes_of(first).len(), world.nodes_of(second).len()), (1, 2), "at once");
    world.ends(first, 0, Outcome::Exited(0));
    assert_eq!(world.nodes_of(second).len(), 3, "one after another");
    assert_eq!(world.nodes_of(outside).len(), 2, "nothing of it is given to others");
    world.take();
    world.step(Event::Free { allocation });
    world.sync();
    assert!(!world.take().contains(&Action::AllocationEnded { allocation }), "its job is being stopped");
    (0..3).for_each(|subtask| world.ends(second, subtask, Outcome::Signalled(15)));
    assert!(world.take().contains(&Action::AllocationEnded { allocation }));
    assert_eq!(world.nodes_of(outside).len(), 6);
    assert_eq!(submit_into(&mut world, 5, &[1], allocation), 0, "it is no more");
}

#[test]
fn it_gets_all_or_nothing_and_small_jobs_do_not_starve_it() {
    let mut world = World::new();
    let (a, b) = (world.node("a", 2), world.node("b", 2));
    let before = world.submit(1, &[1; 3]);
    assert_eq!(world.nodes_of(before), [a, a, b]);
    let allocation = allocate(&mut world, 2, 1, 2, None);
    // One core is free, on the node reserved for backfill, and no job gets it.
    let small = world.submit(3, &[1; 2]);
    assert_eq!(world.nodes_of(small), []);
    ends_on(&mut world, before, a);
    assert_eq!(world.nodes_of(small), [a, a], "others pass it on other nodes");
    assert!(!world.seen.contains(&Action::Granted { allocation }));
    ends_on(&mut world, before, b);
    assert!(world.seen.contains(&Action::Granted { allocation }));
}

#[test]
fn a_gang_is_not_starved_by_jobs_that_come_later() {
    let mut world = World::new();
    let (a, b) = (world.node("a", 2), world.node("b", 2));
    let first = world.submit(1, &[1; 4]);
    let exclusive = world.submit_as(2, &[1], NodeWants { exclusive: true, ..NodeWants::default() });
    let later: Vec<JobId> = (3..7).map(|key| world.submit(key, &[1; 2])).collect();
    let on_a = world.launched.iter().find(|((job, _), (node, ..))| (*job, *node) == (first, a));
    let subtask = on_a.map(|((_, subtask), _)| subtask.0).unwrap();
    world.ends(first, subtask, Outcome::Exited(0));
    assert_eq!(world.nodes_of(exclusive), [], "another core of the node is in use");
    let others = |world: &World| later.iter().flat_map(|job| world.nodes_of(*job)).collect::<Vec<_>>();
    assert_eq!(others(&world), [], "the free one is kept");
    ends_on(&mut world, first, b);
    assert_eq!(others(&world), [b, b]);
    ends_on(&mut world, first, a);
    assert_eq!(world.nodes_of(exclusive), [a]);
}

#[test]
fn it_survives_a_restart_of_the_scheduler_and_the_loss_of_a_node() {
    let mut before = World::new();
    before.node("a", 2);
    let allocation = allocate(&mut before, 1, 1, 0, Some(100));
    let job = submit_into(&mut before, 2, &[1], allocation);
    let mut world = World::after(before.records, 5 * SECOND);
    let outside = world.submit_with(3, &[1], Wants { detached: true, ..Wants::default() });
    let a = world.register("a", 2, 1);
    world.step(Event::Held { node: a, job: JobUuid([2; 16]), starter: 1, held: vec![held(0, 1, &[0], 0)] });
    world.step(Event::Settled { node: a });
    world.sync();
    assert_eq!(world.nodes_of(outside), [], "all cores are the allocation's");
    let inside = submit_into(&mut world, 4, &[1], allocation);
    assert_eq!(world.nodes_of(inside), [a]);
    assert_eq!(world.launched[&(inside, SubtaskId(0))].2, dc_model::CpuSet::from_iter([1]), "the other core");
    // The node is lost and comes back.
    world.step(Event::Gone { node: a });
    world.wait(70 * SECOND);
    assert_eq!(world.state(a), "lost");
    world.launched.clear();
    world.register("a", 2, 2);
    world.step(Event::Settled { node: a });
    world.sync();
    assert_eq!(
        (world.nodes_of(job), world.nodes_of(inside), world.nodes_of(outside)),
        (vec![a], vec![a], vec![])
    );
    // The allocation's time limit counts from when it first had its cores.
    world.step(Event::Heard { node: a, number: 1 });
    world.wait(30 * SECOND);
    for id in [job, inside] {
        world.ends(id, 0, Outcome::Signalled(15));
        assert_eq!(world.cluster.job(id).unwrap().status(), Some(exit::TIME_LIMIT));
    }
    assert_eq!(world.nodes_of(outside), [a]);
}

/// Submits a one-core script with an allocation of its own.
fn submit_script(world: &mut World, key: u8, count: u32, cores: u32, time_limit_s: Option<u64>) -> JobId {
    let time_limit_ns = time_limit_s.map(|s| s * SECOND);
    let holds = Some(std::sync::Arc::new(AllocationWants {
        nodes: nodes(count),
        cores,
        time_limit_ns,
        resources: Default::default(),
    }));
    world.submit_with(key, &[1], Wants { holds, detached: true, ..Wants::default() })
}

#[test]
fn a_script_runs_beside_the_jobs_in_its_allocation_and_ends_it() {
    let mut world = World::new();
    let (a, b) = (world.node("a", 2), world.node("b", 2));
    let script = submit_script(&mut world, 1, 2, 2, None);
    assert_eq!(world.nodes_of(script), [a]);
    let outside = world.submit(2, &[1]);
    let inside = submit_into(&mut world, 3, &[1; 4], script);
    assert_eq!(world.nodes_of(inside), [a, a, b, b], "the script has none of these cores");
    assert_eq!(world.nodes_of(outside), []);
    assert_eq!(world.cluster.held(script).collect::<Vec<_>>(), [(a, 2), (b, 2)]);
    (0..4).for_each(|subtask| world.ends(inside, subtask, Outcome::Exited(0)));
    assert_eq!(world.nodes_of(outside), [], "held until the script ends");
    let left = submit_into(&mut world, 4, &[1], script);
    world.ends(script, 0, Outcome::Exited(3));
    assert_eq!(world.cluster.job(script).unwrap().status(), Some(3));
    assert_eq!(world.nodes_of(outside), [], "what was left in it is being stopped");
    world.ends(left, 0, Outcome::Signalled(15));
    assert_eq!(world.cluster.job(left).unwrap().status(), Some(143));
    assert!(world.take().contains(&Action::AllocationEnded { allocation: script }));
    assert_eq!(world.nodes_of(outside).len(), 1);
    assert_eq!(submit_into(&mut world, 5, &[1], script), 0, "it is no more");
}

#[test]
fn a_script_waits_for_all_its_nodes_and_can_be_cancelled_then() {
    let mut world = World::new();
    let (a, b) = (world.node("a", 1), world.node("b", 1));
    let before = world.submit(1, &[1]);
    let script = submit_script(&mut world, 2, 2, 1, None);
    let cancelled = submit_script(&mut world, 3, 2, 1, None);
    assert_eq!((world.nodes_of(before), world.nodes_of(script)), (vec![a], vec![]));
    let reason = world.cluster.reason(script);
    assert!(reason.contains("2 nodes with 1 free cores"), "{reason}");
    assert_eq!(submit_script(&mut world, 4, 3, 1, None), 0, "there are two nodes");
    world.step(Event::Cancel { jobs: vec![cancelled] });
    world.sync();
    assert_eq!(world.cluster.job(cancelled).unwrap().status(), Some(143));
    world.ends(before, 0, Outcome::Exited(0));
    assert_eq!(world.nodes_of(script), [a]);
    world.ends(script, 0, Outcome::Exited(0));
    let last = world.submit(5, &[1; 2]);
    assert_eq!(world.nodes_of(last), [a, b], "the cancelled one holds nothing");
}

#[test]
fn a_script_whose_node_is_lost_waits_for_all_its_nodes_again() {
    let mut world = World::new();
    let (a, b) = (world.node("a", 2), world.node("b", 2));
    let script = submit_script(&mut world, 1, 2, 2, None);
    assert_eq!(world.nodes_of(script), [a]);
    world.step(Event::Gone { node: a });
    world.wait(61 * SECOND);
    world.step(Event::Heard { node: b, number: 1 });
    world.wait(2 * SECOND);
    assert_eq!((world.state(a), world.cluster.node(b).unwrap().cores()), ("lost", (2, 0)));
    world.launched.clear();
    world.register("a", 2, 2);
    world.step(Event::Settled { node: a });
    world.sync();
    let outside = world.submit(2, &[1]);
    assert_eq!((world.nodes_of(outside), world.nodes_of(script)), (vec![], vec![a]));
    world.ends(script, 0, Outcome::Exited(0));
    assert_eq!(world.nodes_of(outside).len(), 1);
}

#[test]
fn a_step_uses_the_replacement_of_a_lost_node_at_once() {
    let mut world = World::new();
    let (a, b, c) = (world.node("a", 1), world.node("b", 1), world.node("c", 1));
    let script = submit_script(&mut world, 1, 2, 1, None);
    let step = submit_into(&mut world, 3, &[1, 1], script);
    world.step(Event::Gone { node: b });
    world.wait(61 * SECOND);
    [a, c].into_iter().for_each(|node| world.step(Event::Heard { node, number: 1 }));
    world.wait(2 * SECOND);
    assert_eq!(world.nodes_of(step), [a, c]);
}

#[test]
fn a_script_gets_back_the_time_in_which_its_step_only_waited_for_a_lost_node() {
    for is_stalled in [true, false] {
        let mut world = World::new();
        let (a, b, c) = (world.node("a", 1), world.node("b", 1), world.node("c", 1));
        let script = submit_script(&mut world, 1, 2, 1, Some(30));
        let step = submit_into(&mut world, 3, &[1, 1], script);
        if is_stalled {
            ends_on(&mut world, step, a);
        }
        world.step(Event::Gone { node: b });
        for number in 1..=70 {
            world.wait(SECOND);
            [a, c].into_iter().for_each(|node| world.step(Event::Heard { node, number }));
        }
        let phase = world.cluster.job(script).unwrap().phase();
        assert_eq!(phase == crate::job::JobPhase::Running, is_stalled, "{phase:?}");
    }
}

#[test]
fn subtasks_need_the_nodes_of_their_job_only_for_its_start() {
    let mut world = World::new();
    let (a, b) = (world.node("a", 1), world.node("b", 1));
    let job = world.submit_with(1, &[1, 1], Wants { nodes: nodes(2), detached: true, ..Wants::default() });
    ends_on(&mut world, job, a);
    world.step(Event::Gone { node: b });
    world.wait(61 * SECOND);
    world.step(Event::Heard { node: a, number: 1 });
    world.wait(2 * SECOND);
    assert_eq!(world.nodes_of(job), [a]);
}

#[test]
fn what_is_larger_than_its_allocation_is_refused() {
    let mut world = World::new();
    world.node("a", 4);
    world.node("b", 4);
    let script = submit_script(&mut world, 1, 1, 2, None);
    assert_eq!(submit_into(&mut world, 2, &[3], script), 0, "it would wait for ever");
    let two = Wants { nodes: nodes(2), allocation: Some(script), ..Wants::default() };
    assert_eq!(world.submit_with(3, &[1; 2], two), 0);
    assert_ne!(submit_into(&mut world, 4, &[2], script), 0);
}

#[test]
fn a_scripts_time_limit_stops_it_and_its_jobs() {
    let mut world = World::new();
    let a = world.node("a", 2);
    let script = submit_script(&mut world, 1, 1, 1, Some(10));
    let inside = submit_into(&mut world, 2, &[1], script);
    world.wait(10 * SECOND);
    for id in [script, inside] {
        world.ends(id, 0, Outcome::Signalled(15));
        assert_eq!(world.cluster.job(id).unwrap().status(), Some(exit::TIME_LIMIT));
    }
    let whole = world.submit(3, &[2]);
    assert_eq!(world.nodes_of(whole), [a]);
}

#[test]
fn a_script_goes_on_after_a_restart_of_the_scheduler() {
    let mut before = World::new();
    before.node("a", 2);
    let script = submit_script(&mut before, 1, 1, 2, None);
    let inside = submit_into(&mut before, 2, &[1; 2], script);
    assert_eq!(before.launched.len(), 3);
    let mut world = World::after(before.records.clone(), 5 * SECOND);
    let a = world.register("a", 2, 1);
    let both = vec![held(0, 1, &[0], 0), held(1, 1, &[1], 1)];
    world.step(Event::Held { node: a, job: JobUuid([2; 16]), starter: 1, held: both });
    world.step(Event::Held { node: a, job: JobUuid([1; 16]), starter: 1, held: vec![held(0, 1, &[0], 0)] });
    world.step(Event::Settled { node: a });
    world.sync();
    let stops = world.take().iter().filter(|action| matches!(action, Action::Stop { .. })).count();
    assert_eq!((stops, world.launched.len()), (0, 0), "all three run on");
    assert_eq!(world.cluster.job(inside).unwrap().cores_and_nodes(), (2, 1));
    assert_eq!(world.cluster.job(script).unwrap().cores_and_nodes(), (1, 1));
    // A scheduler that died between the script's end and the end of its allocation frees the cores.
    before.ends(inside, 0, Outcome::Exited(0));
    before.ends(inside, 1, Outcome::Exited(0));
    before.ends(script, 0, Outcome::Exited(0));
    let is_freed = |record: &ClusterRecord| matches!(record, ClusterRecord::AllocationFreed { .. });
    let at = before.records.iter().position(is_freed).unwrap();
    let mut world = World::after(before.records[..at].to_vec(), 5 * SECOND);
    world.sync();
    let a = world.node("a", 2);
    let next = world.submit(3, &[1; 2]);
    assert_eq!(world.nodes_of(next), [a, a]);
}

#[test]
fn a_snapshot_has_it() {
    let mut world = World::new();
    world.node("a", 2);
    allocate(&mut world, 1, 1, 1, Some(5));
    allocate(&mut world, 2, 1, 2, None);
    submit_script(&mut world, 3, 1, 1, Some(5));
    let bytes = world.cluster.state().to_vec();
    let again =
        Cluster::state_from_bytes(world.cluster.config, &bytes, &mut |_, job| Some(spec(job))).unwrap();
    assert_eq!(again.projection(), world.cluster.projection());
}

#[test]
fn another_users_is_refused() {
    let mut world = World::new();
    world.node("a", 2);
    let wants = AllocationWants::default().into();
    let allocation = Box::new(AllocationRequest { key: [1; 16], uid: 7, wants });
    world.step(Event::Allocate { request: 1, allocation });
    world.sync();
    assert_eq!(submit_into(&mut world, 2, &[1], 1), 0);
}

fn state(world: &World, id: JobId) -> &'static str {
    match world.cluster.durable.allocations.get(&id) {
        None => "ended",
        Some(allocation) if allocation.is_freed => "ending",
        Some(allocation) if allocation.began.is_none() => "waiting",
        Some(allocation) if allocation.missing() > 0 => "short",
        Some(_) => "held",
    }
}

/// Loses and forgets `node`, while `other` stays up.
fn forget(world: &mut World, node: NodeId, other: NodeId) {
    world.step(Event::Gone { node });
    for number in 1..4 {
        world.wait(25 * SECOND);
        world.step(Event::Heard { node: other, number });
    }
    assert_eq!((world.state(node), world.state(other)), ("lost", "up"));
    world.step(Event::Forget { node });
    world.sync();
}

#[test]
fn allocations_move_as_the_document_says() {
    let table = table("nodes have room");
    assert_eq!(table.len(), 4);
    for (from, row) in &table {
        assert_eq!(row.len(), 3);
        for (what, to) in row {
            let mut world = World::new();
            let (a, b) = (world.node("a", 2), world.node("b", if from == "waiting" { 1 } else { 2 }));
            let allocation = allocate(&mut world, 1, 2, 2, None);
            let mut third = b;
            match from.as_str() {
                "waiting" | "held" => {}
                "short" => {
                    forget(&mut world, b, a);
                    third = world.node("c", 1);
                }
                "ending" => {
                    submit_into(&mut world, 2, &[1], allocation);
                    world.step(Event::Free { allocation });
                }
                other => panic!("a state {other}"),
            }
            assert_eq!(state(&world, allocation), from);
            match what.as_str() {
                "nodes have room" => drop(world.node("d", 4)),
                "a node of it is forgotten" => forget(&mut world, third, a),
                "is freed" => world.step(Event::Free { allocation }),
                other => panic!("an event {other}"),
            }
            assert_eq!(state(&world, allocation), to, "{from}, {what}");
        }
    }
}
