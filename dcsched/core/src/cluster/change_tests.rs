//! Tests of hold, release, update and requeue, checked against docs/design/cluster-states.md.

use super::super::tests::{SECOND, World, table};
use crate::cluster::{Event, JobId};
use dc_model::cluster::{AllocationWants, Change, Hold, NodeWants, Waits, Wants};
use dc_model::{Outcome, SubtaskId};

fn plain() -> Wants {
    Wants { detached: true, ..Wants::default() }
}

fn script() -> Wants {
    let nodes = NodeWants { nodes_min: 1, ..NodeWants::default() };
    Wants {
        holds: Some(std::sync::Arc::new(AllocationWants {
            nodes,
            cores: 1,
            time_limit_ns: None,
            resources: Default::default(),
        })),
        ..plain()
    }
}

/// Returns whether the change is accepted.
fn change(world: &mut World, job: JobId, verb: &str) -> bool {
    let change = match verb {
        "hold" => Change { held: Some(Hold::ByUser), ..Change::default() },
        "release" => Change { held: Some(Hold::No), ..Change::default() },
        "update" => Change { time_limit_ns: Some(5 * SECOND), ..Change::default() },
        "requeue" => Change { requeue: true, ..Change::default() },
        other => panic!("a change {other}"),
    };
    let is_accepted = world.cluster.check_change(job, &change).is_ok();
    world.step(Event::Change { job, change: Box::new(change) });
    world.sync();
    is_accepted
}

fn state(world: &World, job: JobId) -> &'static str {
    match () {
        () if world.cluster.job(job).unwrap().status().is_some() => "ended",
        () if world.cluster.is_requeued(job) => "requeuing",
        () if !world.nodes_of(job).is_empty() => "running",
        () if world.cluster.reason(job).starts_with("held") => "held",
        () => "waiting",
    }
}

#[test]
fn jobs_change_as_the_document_says() {
    let table = table("hold");
    assert_eq!(table.len(), 5);
    for (from, row) in &table {
        for ((verb, to), wants) in row.iter().flat_map(|cell| [(cell, plain()), (cell, script())]) {
            let (to, of_script) = to.split_once("; a script: ").unwrap_or((to, to));
            let to = if wants.holds.is_some() { of_script } else { to };
            let mut world = World::new();
            let job = world.submit_with(1, &[1], wants);
            if !["waiting", "held"].contains(&from.as_str()) {
                world.node("a", 1);
            }
            match from.as_str() {
                "held" => assert!(change(&mut world, job, "hold")),
                "requeuing" => assert!(change(&mut world, job, "requeue")),
                "ended" => world.ends(job, 0, Outcome::Exited(0)),
                _ => {}
            }
            assert_eq!(state(&world, job), from);
            let is = if change(&mut world, job, verb) { state(&world, job) } else { "refused" };
            assert_eq!(is, to, "{from}, {verb}");
        }
    }
}

#[test]
fn a_script_that_is_held_while_it_runs_goes_on_and_is_not_rerun() {
    for is_requeued in [false, true] {
        let mut world = World::new();
        let a = world.node("a", 1);
        let job = world.submit_with(1, &[1], script());
        assert!(change(&mut world, job, "hold"));
        let inside = world.submit_with(2, &[1], Wants { allocation: Some(job), ..plain() });
        assert_eq!(world.nodes_of(inside), [a]);
        world.ends(inside, 0, Outcome::Exited(0));
        if is_requeued {
            assert!(change(&mut world, job, "requeue"));
            world.obeys_stop(job, 0);
            assert_eq!(state(&world, job), "held");
            assert!(change(&mut world, job, "release"));
        }
        world.ends(job, 0, Outcome::Exited(0));
        assert_eq!(world.cluster.job(job).unwrap().status(), Some(0));
    }
}

#[test]
fn a_job_begins_at_its_time_with_its_changed_limit() {
    for wants in [plain(), script()] {
        let mut world = World::new();
        world.node("a", 1);
        let waits = Waits { begin_ns: Some(10 * SECOND), ..Waits::default() };
        let job = world.submit_with(1, &[1], Wants { waits, ..wants });
        change(&mut world, job, "update");
        world.wait(9 * SECOND);
        assert_eq!((state(&world, job), world.cluster.due()), ("waiting", Some(10 * SECOND)));
        world.wait(SECOND);
        assert_eq!(state(&world, job), "running");
        world.wait(5 * SECOND);
        world.obeys_stop(job, 0);
        assert_eq!(world.cluster.job(job).unwrap().status(), Some(124));
    }
}

#[test]
fn a_requeued_script_frees_its_cores_after_its_jobs() {
    let mut world = World::new();
    world.node("a", 1);
    let job = world.submit_with(1, &[1], script());
    let step = Wants { allocation: Some(job), ..plain() };
    let inside = world.submit_with(2, &[1], step.clone());
    let other = world.submit_with(3, &[1], plain());
    assert!(change(&mut world, job, "requeue") && change(&mut world, job, "hold"));
    assert_eq!(world.submit_with(4, &[1], step), 0, "no further job enters the allocation");
    world.obeys_stop(job, 0);
    assert_eq!((state(&world, job), state(&world, other)), ("requeuing", "waiting"));
    world.obeys_stop(inside, 0);
    assert_eq!((state(&world, job), state(&world, other)), ("held", "running"));
    world.ends(other, 0, Outcome::Exited(0));
    assert_eq!(state(&world, job), "held");
    change(&mut world, job, "release");
    assert_eq!(state(&world, job), "running");
}

#[test]
fn a_requeue_survives_a_restart() {
    for wants in [plain(), script()] {
        let mut world = World::new();
        world.node("a", 1);
        let job = world.submit_with(1, &[1], wants);
        assert!(change(&mut world, job, "requeue") && change(&mut world, job, "hold"));
        let mut world = World::after(world.records, SECOND);
        assert_eq!(state(&world, job), "requeuing", "its attempt may still run");
        world.node("a", 1);
        assert_eq!(state(&world, job), "held");
        change(&mut world, job, "release");
        assert_eq!(state(&world, job), "running");
    }
}

#[test]
fn cancelled_tasks_never_run_again() {
    for then in ["stops", "node is lost", "restart", "restart before"] {
        let mut world = World::new();
        let node = world.node("a", 1);
        let job = world.submit_with(1, &[1; 200], plain());
        if then == "restart before" {
            world = World::after(world.records, SECOND);
        }
        // The first task runs, the next ones are granted, the last ones wait.
        world.step(Event::CancelTasks {
            job,
            subtasks: (0..200).filter(|n| *n != 7).map(SubtaskId).collect(),
        });
        world.sync();
        assert!(!world.launched.contains_key(&(job, SubtaskId(7))), "the core is still in use");
        match then {
            "stops" => world.obeys_stop(job, 0),
            "node is lost" => {
                world.step(Event::Gone { node });
                world.wait(100 * SECOND);
                world.launched.clear();
            }
            _ => world = World::after(world.records, SECOND),
        }
        world.node("b", 1);
        if then.starts_with("restart") {
            world.node("a", 1);
        }
        world.ends(job, 7, Outcome::Exited(0));
        assert_eq!(
            (world.nodes_of(job), world.cluster.job(job).unwrap().status()),
            (vec![], Some(143)),
            "{then}"
        );
    }
}
