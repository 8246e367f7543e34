//! Tests of hold, release, update and requeue, checked against docs/design/cluster-states.md.

use super::{SECOND, TestCluster, documented_table};
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::admission::change::check_change;
use dc_model::cluster::{AllocationRequest, Change, Hold, NodeRequest, ResourceRequest, Waits};
use dc_model::{JobId, Outcome, StopReason, SubtaskId};

fn plain_request() -> ResourceRequest {
    ResourceRequest { detached: true, ..ResourceRequest::default() }
}

fn script_request() -> ResourceRequest {
    let nodes = NodeRequest { nodes_min: 1, ..NodeRequest::default() };
    ResourceRequest {
        own_allocation: Some(std::sync::Arc::new(AllocationRequest {
            nodes,
            cores: 1,
            time_limit_ns: None,
            resources: Default::default(),
        })),
        ..plain_request()
    }
}

/// Returns whether the change is accepted.
fn change(world: &mut TestCluster, job: JobId, verb: &str) -> bool {
    let change = match verb {
        "hold" => Change { held: Some(Hold::ByUser), ..Change::default() },
        "release" => Change { held: Some(Hold::No), ..Change::default() },
        "update" => Change { time_limit_ns: Some(5 * SECOND), ..Change::default() },
        "requeue" => Change { requeue: true, ..Change::default() },
        other => panic!("a change {other}"),
    };
    let is_accepted = check_change(world.cluster.tables(), job, &change).is_ok();
    world.step(ClusterEvent::Change { job, change: Box::new(change) });
    world.sync();
    is_accepted
}

fn job_state(world: &TestCluster, job: JobId) -> &'static str {
    match () {
        () if world.cluster.tables().job(job).unwrap().status().is_some() => "ended",
        () if world.cluster.tables().is_being_requeued(job) => "requeuing",
        () if !world.nodes_of(job).is_empty() => "running",
        () if world.cluster.status().pending_reason_text(job).starts_with("held") => "held",
        () => "waiting",
    }
}

#[test]
fn job_changes_match_documented_table() {
    let table = documented_table("hold");
    assert_eq!(table.len(), 5);
    for (from, row) in &table {
        for ((verb, to), request) in
            row.iter().flat_map(|cell| [(cell, plain_request()), (cell, script_request())])
        {
            let (to, of_script) = to.split_once("; a script: ").unwrap_or((to, to));
            let to = if request.own_allocation.is_some() { of_script } else { to };
            // This cluster has no `min_job_age`. The table of kinds has the requeue within that time.
            let to = to.trim_end_matches(" after `min_job_age`");
            let mut world = TestCluster::new();
            let job = world.submit_with(1, &[1], request);
            if !["waiting", "held"].contains(&from.as_str()) {
                world.add_node("a", 1);
            }
            match from.as_str() {
                "held" => assert!(change(&mut world, job, "hold")),
                "requeuing" => assert!(change(&mut world, job, "requeue")),
                "ended" => world.end_attempt(job, 0, Outcome::Exited(0)),
                _ => {}
            }
            assert_eq!(job_state(&world, job), from);
            let is = if change(&mut world, job, verb) { job_state(&world, job) } else { "refused" };
            assert_eq!(is, to, "{from}, {verb}");
        }
    }
}

#[test]
fn holding_a_running_script_neither_stops_nor_reruns_it() {
    for is_requeued in [false, true] {
        let mut world = TestCluster::new();
        let a = world.add_node("a", 1);
        let job = world.submit_with(1, &[1], script_request());
        assert!(change(&mut world, job, "hold"));
        let inside = world.submit_with(2, &[1], ResourceRequest { allocation: Some(job), ..plain_request() });
        assert_eq!(world.nodes_of(inside), [a]);
        world.end_attempt(inside, 0, Outcome::Exited(0));
        if is_requeued {
            assert!(change(&mut world, job, "requeue"));
            world.end_by_ordered_stop(job, 0);
            assert_eq!(job_state(&world, job), "held");
            assert!(change(&mut world, job, "release"));
        }
        world.end_attempt(job, 0, Outcome::Exited(0));
        assert_eq!(world.cluster.tables().job(job).unwrap().status(), Some(0));
    }
}

fn script_at_its_time_limit() -> (TestCluster, JobId) {
    let mut world = TestCluster::new();
    world.add_node("a", 1);
    let job = world.submit_with(1, &[1], script_request());
    assert!(change(&mut world, job, "update"));
    world.wait(5 * SECOND);
    assert!(!change(&mut world, job, "update"));
    (world, job)
}

#[test]
fn a_script_can_be_requeued_at_its_time_limit() {
    for is_restarted in [false, true] {
        let (mut world, job) = script_at_its_time_limit();
        assert!(change(&mut world, job, "requeue"));
        if is_restarted {
            world = TestCluster::from_journal(world.records, 6 * SECOND);
            world.add_node("a", 1);
        } else {
            world.end_by_ordered_stop(job, 0);
        }
        assert_eq!(job_state(&world, job), "running");
        world.wait(4 * SECOND);
        world.end_attempt(job, 0, Outcome::Exited(0));
        assert_eq!(world.cluster.tables().job(job).unwrap().status(), Some(0));
    }
}

#[test]
fn a_cancel_wins_over_a_requeue_at_the_time_limit() {
    for is_cancel_first in [false, true] {
        let (mut world, job) = script_at_its_time_limit();
        let cancel = || ClusterEvent::Stop { job, reason: StopReason::Signal(15) };
        if is_cancel_first {
            world.step(cancel());
        }
        assert_eq!(change(&mut world, job, "requeue"), !is_cancel_first);
        world.step(cancel());
        world.end_by_ordered_stop(job, 0);
        assert_eq!(job_state(&world, job), "ended");
    }
}

#[test]
fn deferred_job_starts_on_time_with_updated_limit() {
    for request in [plain_request(), script_request()] {
        let mut world = TestCluster::new();
        world.add_node("a", 1);
        let waits = Waits { begin_ns: Some(10 * SECOND), ..Waits::default() };
        let job = world.submit_with(1, &[1], ResourceRequest { waits, ..request });
        change(&mut world, job, "update");
        world.wait(9 * SECOND);
        assert_eq!((job_state(&world, job), world.cluster.next_deadline()), ("waiting", Some(10 * SECOND)));
        world.wait(SECOND);
        assert_eq!(job_state(&world, job), "running");
        world.wait(5 * SECOND);
        world.end_by_ordered_stop(job, 0);
        assert_eq!(world.cluster.tables().job(job).unwrap().status(), Some(124));
    }
}

#[test]
fn requeued_script_frees_cores_after_its_steps_end() {
    let mut world = TestCluster::new();
    world.add_node("a", 1);
    let job = world.submit_with(1, &[1], script_request());
    let step = ResourceRequest { allocation: Some(job), ..plain_request() };
    let inside = world.submit_with(2, &[1], step.clone());
    let other = world.submit_with(3, &[1], plain_request());
    assert!(change(&mut world, job, "requeue") && change(&mut world, job, "hold"));
    assert_eq!(world.submit_with(4, &[1], step), JobId::NONE, "no further job enters the allocation");
    world.end_by_ordered_stop(job, 0);
    assert_eq!((job_state(&world, job), job_state(&world, other)), ("requeuing", "waiting"));
    world.end_by_ordered_stop(inside, 0);
    assert_eq!((job_state(&world, job), job_state(&world, other)), ("held", "running"));
    world.end_attempt(other, 0, Outcome::Exited(0));
    assert_eq!(job_state(&world, job), "held");
    change(&mut world, job, "release");
    assert_eq!(job_state(&world, job), "running");
}

#[test]
fn a_requeue_survives_a_restart() {
    for request in [plain_request(), script_request()] {
        let mut world = TestCluster::new();
        world.add_node("a", 1);
        let job = world.submit_with(1, &[1], request);
        assert!(change(&mut world, job, "requeue") && change(&mut world, job, "hold"));
        let mut world = TestCluster::from_journal(world.records, SECOND);
        assert_eq!(job_state(&world, job), "requeuing", "its attempt may still run");
        world.add_node("a", 1);
        assert_eq!(job_state(&world, job), "held");
        change(&mut world, job, "release");
        assert_eq!(job_state(&world, job), "running");
    }
}

#[test]
fn cancelled_tasks_never_run_again() {
    for then in ["stops", "node is lost", "restart", "restart before"] {
        let mut world = TestCluster::new();
        let node = world.add_node("a", 1);
        let job = world.submit_with(1, &[1; 200], plain_request());
        if then == "restart before" {
            world = TestCluster::from_journal(world.records, SECOND);
        }
        // The first task runs, the next ones are granted, the last ones wait.
        world.step(ClusterEvent::CancelTasks {
            job,
            subtasks: (0..200).filter(|n| *n != 7).map(SubtaskId).collect(),
        });
        world.sync();
        assert!(!world.launched.contains_key(&(job, SubtaskId(7))), "the core is still in use");
        match then {
            "stops" => world.end_by_ordered_stop(job, 0),
            "node is lost" => {
                world.step(ClusterEvent::NodeDisconnected { node });
                world.wait(100 * SECOND);
                world.launched.clear();
            }
            _ => world = TestCluster::from_journal(world.records, SECOND),
        }
        world.add_node("b", 1);
        if then.starts_with("restart") {
            world.add_node("a", 1);
        }
        world.end_attempt(job, 7, Outcome::Exited(0));
        assert_eq!(
            (world.nodes_of(job), world.cluster.tables().job(job).unwrap().status()),
            (vec![], Some(143)),
            "{then}"
        );
    }
}
