//! Tests of allocations from request to end, and of backfill reservations for jobs that need several cores at once.

use super::{SECOND, TestCluster, documented_table, listed_attempt, spec};
use crate::cluster::Cluster;
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::admission::step::must_step_wait;
use crate::cluster::runs::jobs::ended;
use dc_model::cluster::{AllocationRequest, ClusterRecord, NodeRequest, ResourceRequest};
use dc_model::{JobId, JobUuid, NodeId, Outcome, exit};
use dcsched_state::ClusterAction;

fn node_request(count: u32) -> NodeRequest {
    NodeRequest { nodes_min: count, ..NodeRequest::default() }
}

/// Cancels a script, and ends its run if it has one.
fn cancel_script(world: &mut TestCluster, script: JobId) {
    world.step(ClusterEvent::Cancel { jobs: vec![script] });
    world.sync();
    if !world.nodes_of(script).is_empty() {
        world.end_attempt(script, 0, Outcome::Signalled(15));
    }
}

fn submit_into(world: &mut TestCluster, key: u8, cores: &[u8], allocation: JobId) -> JobId {
    world.submit_with(
        key,
        cores,
        ResourceRequest { allocation: Some(allocation), detached: true, ..ResourceRequest::default() },
    )
}

/// Ends all attempts of a job on a node successfully.
fn finish_on_node(world: &mut TestCluster, job: JobId, node: NodeId) {
    let there = world.launched.iter().filter(|((id, _), (on, ..))| (*id, *on) == (job, node));
    let there: Vec<u32> = there.map(|((_, subtask), _)| subtask.0).collect();
    there.into_iter().for_each(|subtask| world.end_attempt(job, subtask, Outcome::Exited(0)));
}

#[test]
fn allocation_holds_idle_cores_and_runs_jobs_on_them() {
    let mut world = TestCluster::new();
    let (a, b) = (world.add_node("a", 4), world.add_node("b", 4));
    let allocation = submit_script(&mut world, 1, 2, 3, None);
    assert!(world.actions.contains(&ClusterAction::AllocationGranted { allocation }));
    let outside = world.submit(2, &[1; 6]);
    assert_eq!(world.nodes_of(outside), [a, b], "a core of each node is left");
    let first = submit_into(&mut world, 3, &[3], allocation);
    let second = submit_into(&mut world, 4, &[2, 1, 1], allocation);
    assert_eq!((world.nodes_of(first).len(), world.nodes_of(second).len()), (1, 2), "at once");
    world.end_attempt(first, 0, Outcome::Exited(0));
    assert_eq!(world.nodes_of(second).len(), 3, "one after another");
    assert_eq!(world.nodes_of(outside).len(), 2, "nothing of it is given to others");
    world.take_actions();
    cancel_script(&mut world, allocation);
    assert!(
        !world.take_actions().contains(&ClusterAction::AllocationEnded { allocation }),
        "its job is being stopped"
    );
    (0..3).for_each(|subtask| world.end_attempt(second, subtask, Outcome::Signalled(15)));
    assert!(world.take_actions().contains(&ClusterAction::AllocationEnded { allocation }));
    assert_eq!(world.nodes_of(outside).len(), 6);
    assert_eq!(submit_into(&mut world, 5, &[1], allocation), JobId::NONE, "it is no more");
}

#[test]
fn allocation_is_all_or_nothing_and_not_starved_by_small_jobs() {
    let mut world = TestCluster::new();
    let (a, b) = (world.add_node("a", 2), world.add_node("b", 2));
    let before = world.submit(1, &[1; 3]);
    assert_eq!(world.nodes_of(before), [a, a, b]);
    let allocation = submit_script(&mut world, 2, 1, 2, None);
    // One core is free, on the node reserved for backfill, and no job gets it.
    let small = world.submit(3, &[1; 2]);
    assert_eq!(world.nodes_of(small), []);
    finish_on_node(&mut world, before, a);
    assert_eq!(world.nodes_of(small), [a, a], "others pass it on other nodes");
    assert!(!world.actions.contains(&ClusterAction::AllocationGranted { allocation }));
    finish_on_node(&mut world, before, b);
    assert!(world.actions.contains(&ClusterAction::AllocationGranted { allocation }));
}

#[test]
fn exclusive_job_is_not_starved_by_later_jobs() {
    let mut world = TestCluster::new();
    let (a, b) = (world.add_node("a", 2), world.add_node("b", 2));
    let first = world.submit(1, &[1; 4]);
    let exclusive = world.submit_on_nodes(2, &[1], NodeRequest { exclusive: true, ..NodeRequest::default() });
    let later: Vec<JobId> = (3..7).map(|key| world.submit(key, &[1; 2])).collect();
    let on_a = world.launched.iter().find(|((job, _), (node, ..))| (*job, *node) == (first, a));
    let subtask = on_a.map(|((_, subtask), _)| subtask.0).unwrap();
    world.end_attempt(first, subtask, Outcome::Exited(0));
    assert_eq!(world.nodes_of(exclusive), [], "another core of the node is in use");
    let others = |world: &TestCluster| later.iter().flat_map(|job| world.nodes_of(*job)).collect::<Vec<_>>();
    assert_eq!(others(&world), [], "the free one is kept");
    finish_on_node(&mut world, first, b);
    assert_eq!(others(&world), [b, b]);
    finish_on_node(&mut world, first, a);
    assert_eq!(world.nodes_of(exclusive), [a]);
}

/// Submits a one-core script with an allocation of its own.
fn submit_script(
    world: &mut TestCluster,
    key: u8,
    count: u32,
    cores: u32,
    time_limit_s: Option<u64>,
) -> JobId {
    let time_limit_ns = time_limit_s.map(|s| s * SECOND);
    let own_allocation = Some(std::sync::Arc::new(AllocationRequest {
        nodes: node_request(count),
        cores,
        time_limit_ns,
        resources: Default::default(),
    }));
    world.submit_with(
        key,
        &[1],
        ResourceRequest { own_allocation, detached: true, ..ResourceRequest::default() },
    )
}

#[test]
fn script_shares_cores_with_its_steps_and_ends_its_allocation() {
    let mut world = TestCluster::new();
    let (a, b) = (world.add_node("a", 2), world.add_node("b", 2));
    let script = submit_script(&mut world, 1, 2, 2, None);
    assert_eq!(world.nodes_of(script), [a]);
    let outside = world.submit(2, &[1]);
    let inside = submit_into(&mut world, 3, &[1; 4], script);
    assert_eq!(world.nodes_of(inside), [a, a, b, b], "the script has none of these cores");
    assert_eq!(world.nodes_of(outside), []);
    assert_eq!(world.cluster.tables().allocation_cores(script).collect::<Vec<_>>(), [(a, 2), (b, 2)]);
    (0..4).for_each(|subtask| world.end_attempt(inside, subtask, Outcome::Exited(0)));
    assert_eq!(world.nodes_of(outside), [], "held until the script ends");
    let left = submit_into(&mut world, 4, &[1], script);
    world.end_attempt(script, 0, Outcome::Exited(3));
    assert_eq!(world.cluster.tables().job(script).unwrap().status(), Some(3));
    assert_eq!(world.nodes_of(outside), [], "what was left in it is being stopped");
    world.end_attempt(left, 0, Outcome::Signalled(15));
    assert_eq!(world.cluster.tables().job(left).unwrap().status(), Some(143));
    assert!(world.take_actions().contains(&ClusterAction::AllocationEnded { allocation: script }));
    assert_eq!(world.nodes_of(outside).len(), 1);
    assert_eq!(submit_into(&mut world, 5, &[1], script), JobId::NONE, "it is no more");
}

#[test]
fn a_script_is_neither_forgotten_nor_resumed_before_its_allocation_has_ended() {
    let mut world = TestCluster::new();
    world.cluster.tables.config.ended_retention_ns = 0;
    world.cluster.tables.config.ended_jobs_max = 0;
    world.add_node("a", 2);
    let script = submit_script(&mut world, 1, 1, 2, None);
    let left = submit_into(&mut world, 2, &[1], script);
    world.end_attempt(script, 0, Outcome::Exited(3));
    world.wait(5 * SECOND);
    assert_eq!(world.cluster.tables().job(script).unwrap().status(), Some(3));
    let resumed =
        ended::forget_previous_run(&mut world.cluster.tables, JobUuid([1; 16]), 1000, &mut Vec::new());
    assert!(resumed.unwrap_err().contains("still being stopped"));
    world.end_attempt(left, 0, Outcome::Signalled(15));
    world.wait(SECOND);
    assert!(world.cluster.tables().job(script).is_none());
}

#[test]
fn script_waiting_for_nodes_can_be_cancelled() {
    let mut world = TestCluster::new();
    let (a, b) = (world.add_node("a", 1), world.add_node("b", 1));
    let before = world.submit(1, &[1]);
    let script = submit_script(&mut world, 2, 2, 1, None);
    let cancelled = submit_script(&mut world, 3, 2, 1, None);
    assert_eq!((world.nodes_of(before), world.nodes_of(script)), (vec![a], vec![]));
    let reason = world.cluster.status().pending_reason_text(script);
    assert!(reason.contains("2 nodes with 1 free core"), "{reason}");
    assert_eq!(submit_script(&mut world, 4, 3, 1, None), JobId::NONE, "there are two nodes");
    world.step(ClusterEvent::Cancel { jobs: vec![cancelled] });
    world.sync();
    assert_eq!(world.cluster.tables().job(cancelled).unwrap().status(), Some(143));
    world.end_attempt(before, 0, Outcome::Exited(0));
    assert_eq!(world.nodes_of(script), [a]);
    world.end_attempt(script, 0, Outcome::Exited(0));
    let last = world.submit(5, &[1; 2]);
    assert_eq!(world.nodes_of(last), [a, b], "the cancelled one holds nothing");
}

#[test]
fn a_script_whose_node_is_lost_waits_for_all_its_nodes_again() {
    let mut world = TestCluster::new();
    let (a, b) = (world.add_node("a", 2), world.add_node("b", 2));
    let script = submit_script(&mut world, 1, 2, 2, None);
    assert_eq!(world.nodes_of(script), [a]);
    world.step(ClusterEvent::NodeDisconnected { node: a });
    world.wait(61 * SECOND);
    world.step(ClusterEvent::Heartbeat { node: b, number: 1 });
    world.wait(2 * SECOND);
    assert_eq!(
        (world.node_state(a), world.cluster.tables().node(b).unwrap().total_and_used_cores()),
        ("lost", (2, 0))
    );
    world.launched.clear();
    world.register("a", 2, 2);
    world.step(ClusterEvent::ListingComplete { node: a });
    world.sync();
    let outside = world.submit(2, &[1]);
    assert_eq!((world.nodes_of(outside), world.nodes_of(script)), (vec![], vec![a]));
    world.end_attempt(script, 0, Outcome::Exited(0));
    assert_eq!(world.nodes_of(outside).len(), 1);
}

#[test]
fn a_step_uses_the_replacement_of_a_lost_node_at_once() {
    let mut world = TestCluster::new();
    let (a, b, c) = (world.add_node("a", 1), world.add_node("b", 1), world.add_node("c", 1));
    let script = submit_script(&mut world, 1, 2, 1, None);
    let step = submit_into(&mut world, 3, &[1, 1], script);
    world.step(ClusterEvent::NodeDisconnected { node: b });
    world.wait(61 * SECOND);
    [a, c].into_iter().for_each(|node| world.step(ClusterEvent::Heartbeat { node, number: 1 }));
    world.wait(2 * SECOND);
    assert_eq!(world.nodes_of(step), [a, c]);
}

#[test]
fn script_is_credited_time_its_step_waited_for_a_lost_node() {
    for is_stalled in [true, false] {
        let mut world = TestCluster::new();
        let (a, b, c) = (world.add_node("a", 1), world.add_node("b", 1), world.add_node("c", 1));
        let script = submit_script(&mut world, 1, 2, 1, Some(30));
        let step = submit_into(&mut world, 3, &[1, 1], script);
        if is_stalled {
            finish_on_node(&mut world, step, a);
        }
        world.step(ClusterEvent::NodeDisconnected { node: b });
        for number in 1..=70 {
            world.wait(SECOND);
            [a, c].into_iter().for_each(|node| world.step(ClusterEvent::Heartbeat { node, number }));
        }
        let phase = world.cluster.tables().job(script).unwrap().phase();
        assert_eq!(phase == dc_job::job::JobPhase::Running, is_stalled, "{phase:?}");
    }
}

#[test]
fn minimum_node_count_applies_only_at_job_start() {
    let mut world = TestCluster::new();
    let (a, b) = (world.add_node("a", 1), world.add_node("b", 1));
    let job = world.submit_with(
        1,
        &[1, 1],
        ResourceRequest { nodes: node_request(2), detached: true, ..ResourceRequest::default() },
    );
    finish_on_node(&mut world, job, a);
    world.step(ClusterEvent::NodeDisconnected { node: b });
    world.wait(61 * SECOND);
    world.step(ClusterEvent::Heartbeat { node: a, number: 1 });
    world.wait(2 * SECOND);
    assert_eq!(world.nodes_of(job), [a]);
}

#[test]
fn job_larger_than_its_allocation_is_refused() {
    let mut world = TestCluster::new();
    world.add_node("a", 4);
    world.add_node("b", 4);
    let script = submit_script(&mut world, 1, 1, 2, None);
    assert_eq!(submit_into(&mut world, 2, &[3], script), JobId::NONE, "it would wait for ever");
    let two =
        ResourceRequest { nodes: node_request(2), allocation: Some(script), ..ResourceRequest::default() };
    assert_eq!(world.submit_with(3, &[1; 2], two), JobId::NONE);
    assert_ne!(submit_into(&mut world, 4, &[2], script), JobId::NONE);
}

#[test]
fn script_time_limit_stops_script_and_steps() {
    let mut world = TestCluster::new();
    let a = world.add_node("a", 2);
    let script = submit_script(&mut world, 1, 1, 1, Some(10));
    let inside = submit_into(&mut world, 2, &[1], script);
    world.wait(10 * SECOND);
    for id in [script, inside] {
        world.end_attempt(id, 0, Outcome::Signalled(15));
        assert_eq!(world.cluster.tables().job(id).unwrap().status(), Some(exit::TIME_LIMIT));
    }
    let whole = world.submit(3, &[2]);
    assert_eq!(world.nodes_of(whole), [a]);
}

#[test]
fn script_survives_scheduler_restart() {
    let mut before = TestCluster::new();
    before.add_node("a", 2);
    let script = submit_script(&mut before, 1, 1, 2, None);
    let inside = submit_into(&mut before, 2, &[1; 2], script);
    assert_eq!(before.launched.len(), 3);
    let mut world = TestCluster::from_journal(before.records.clone(), 5 * SECOND);
    let a = world.register("a", 2, 1);
    let both = vec![listed_attempt(0, 1, &[0], 0), listed_attempt(1, 1, &[1], 1)];
    world.step(ClusterEvent::AttemptsListed { node: a, job: JobUuid([2; 16]), starter: 1, held: both });
    world.step(ClusterEvent::AttemptsListed {
        node: a,
        job: JobUuid([1; 16]),
        starter: 1,
        held: vec![listed_attempt(0, 1, &[0], 0)],
    });
    world.step(ClusterEvent::ListingComplete { node: a });
    world.sync();
    let stops =
        world.take_actions().iter().filter(|action| matches!(action, ClusterAction::Stop { .. })).count();
    assert_eq!((stops, world.launched.len()), (0, 0), "all three run on");
    assert_eq!(world.cluster.tables().job(inside).unwrap().cores_and_nodes(), (2, 1));
    assert_eq!(world.cluster.tables().job(script).unwrap().cores_and_nodes(), (1, 1));
    // A scheduler that died between the script's end and the end of its allocation frees the cores.
    before.end_attempt(inside, 0, Outcome::Exited(0));
    before.end_attempt(inside, 1, Outcome::Exited(0));
    before.end_attempt(script, 0, Outcome::Exited(0));
    let is_freed = |record: &ClusterRecord| matches!(record, ClusterRecord::AllocationFreed { .. });
    let at = before.records.iter().position(is_freed).unwrap();
    let mut world = TestCluster::from_journal(before.records[..at].to_vec(), 5 * SECOND);
    world.sync();
    let a = world.add_node("a", 2);
    let next = world.submit(3, &[1; 2]);
    assert_eq!(world.nodes_of(next), [a, a]);
}

#[test]
fn dcrun_in_a_script_waits_until_the_script_is_reported() {
    let mut before = TestCluster::new();
    before.add_node("a", 2);
    let script = submit_script(&mut before, 1, 1, 2, None);
    let request = ResourceRequest { allocation: Some(script), ..ResourceRequest::default() };
    let mut world = TestCluster::from_journal(before.records, 5 * SECOND);
    assert!(must_step_wait(world.cluster.tables(), &request));
    let node = world.register("a", 2, 1);
    let held = vec![listed_attempt(0, 1, &[0], 0)];
    world.step(ClusterEvent::AttemptsListed { node, job: JobUuid([1; 16]), starter: 1, held });
    world.step(ClusterEvent::ListingComplete { node });
    assert!(!must_step_wait(world.cluster.tables(), &request));
}

#[test]
fn snapshot_preserves_allocations() {
    let mut world = TestCluster::new();
    world.add_node("a", 2);
    submit_script(&mut world, 1, 1, 1, Some(5));
    submit_script(&mut world, 2, 1, 2, None);
    submit_script(&mut world, 3, 1, 1, Some(5));
    let bytes = world.cluster.tables().snapshot().to_vec();
    let again =
        Cluster::from_snapshot(world.cluster.tables.config, &bytes, &mut |_, job| Some(spec(job))).unwrap();
    assert_eq!(again.tables().projection(), world.cluster.tables().projection());
}

#[test]
fn job_in_another_users_allocation_is_refused() {
    let mut world = TestCluster::new();
    world.add_node("a", 2);
    let script = submit_script(&mut world, 1, 1, 2, None);
    world.cluster.tables.durable.allocations.get_mut(&script).unwrap().uid = 7;
    assert_eq!(submit_into(&mut world, 2, &[1], script), JobId::NONE);
    let is_refusal = |action: &ClusterAction| matches!(action, ClusterAction::Refused { text, .. } if text.contains("is another user's"));
    assert!(world.actions.iter().any(is_refusal));
}

fn allocation_state(world: &TestCluster, id: JobId) -> &'static str {
    match world.cluster.tables.durable.allocations.get(&id) {
        None => "ended",
        Some(allocation) if allocation.is_freed => "ending",
        Some(allocation) if allocation.started_at.is_none() => "waiting",
        Some(allocation) if allocation.missing_node_count() > 0 => "short",
        Some(_) => "held",
    }
}

/// Loses and forgets `node`, while `other` stays up.
fn lose_and_forget_node(world: &mut TestCluster, node: NodeId, other: NodeId) {
    world.step(ClusterEvent::NodeDisconnected { node });
    for number in 1..4 {
        world.wait(25 * SECOND);
        world.step(ClusterEvent::Heartbeat { node: other, number });
    }
    assert_eq!((world.node_state(node), world.node_state(other)), ("lost", "up"));
    world.step(ClusterEvent::ForgetNode { node });
    world.sync();
}

#[test]
fn allocation_transitions_match_documented_table() {
    let table = documented_table("nodes have room");
    assert_eq!(table.len(), 4);
    for (from, row) in &table {
        assert_eq!(row.len(), 3);
        for (what, to) in row {
            let mut world = TestCluster::new();
            let a = world.add_node("a", 2);
            let b = world.add_node("b", 2);
            if from == "waiting" {
                let nodes = NodeRequest { only: vec!["b".to_owned()], ..NodeRequest::default() };
                world.submit_with(
                    9,
                    &[1],
                    ResourceRequest { nodes, detached: true, ..ResourceRequest::default() },
                );
            }
            let allocation = submit_script(&mut world, 1, 2, 2, None);
            let mut third = b;
            match from.as_str() {
                "waiting" | "held" => {}
                "short" => {
                    lose_and_forget_node(&mut world, b, a);
                    third = world.add_node("c", 1);
                }
                "ending" => {
                    submit_into(&mut world, 2, &[1], allocation);
                    cancel_script(&mut world, allocation);
                }
                other => panic!("a state {other}"),
            }
            assert_eq!(allocation_state(&world, allocation), from);
            match what.as_str() {
                "nodes have room" => drop(world.add_node("d", 4)),
                "a node of it is forgotten" => lose_and_forget_node(&mut world, third, a),
                "is freed" => cancel_script(&mut world, allocation),
                other => panic!("an event {other}"),
            }
            assert_eq!(allocation_state(&world, allocation), to, "{from}, {what}");
        }
    }
}
