//! Tests of job dependencies, checked against docs/design/cluster-states.md.

use super::super::tests::{SECOND, World, spec, table};
use crate::cluster::{Config, Event, JobId};
use dc_model::Outcome;
use dc_model::cluster::{Waits, Wants};

/// A cluster in which a job's name is its first subtask's number of cores.
fn named() -> World {
    let mut world = World::new();
    world.cluster =
        super::Cluster::new(Config::default()).with_names(|record| Some(record.first()?.to_string()));
    world.step(Event::Begin);
    world
}

fn submit(world: &mut World, key: u8, waits: &str) -> JobId {
    let waits = Waits::parse(waits).unwrap();
    world.submit_with(key, &[1], Wants { waits, detached: true, ..Wants::default() })
}

fn ends(world: &mut World, job: JobId, status: u8) {
    world.ends(job, 0, Outcome::Exited(status));
    if status != 0 {
        // A failed subtask is retried.
        while !world.nodes_of(job).is_empty() {
            world.ends(job, 0, Outcome::Exited(status));
        }
    }
    assert_eq!(world.cluster.job(job).unwrap().status(), Some(status));
}

/// A job's state in the words of the documented table.
fn became(world: &World, job: JobId) -> &'static str {
    match world.cluster.job(job).map(|view| view.status()) {
        None => "refused",
        Some(Some(125)) => "ends",
        Some(Some(status)) => panic!("it ended with {status}"),
        Some(None) if world.nodes_of(job).is_empty() => "waits",
        Some(None) => "begins",
    }
}

#[test]
fn jobs_wait_as_the_document_says() {
    let table = table("has not begun");
    assert_eq!(table.len(), 5);
    for (wait, row) in &table {
        assert_eq!(row.len(), 5);
        for (other_is, wanted) in row {
            // The other job is in its state when the job is submitted, or comes to it later.
            for is_before in [true, false] {
                let mut world = named();
                if other_is != "has not begun" {
                    world.node("a", 2);
                }
                let other = world.submit_with(1, &[1], Wants { detached: true, ..Wants::default() });
                let waits = if wait == "singleton" { wait.clone() } else { format!("{wait}:{other}") };
                let job = (!is_before && other_is != "is forgotten").then(|| submit(&mut world, 2, &waits));
                match other_is.as_str() {
                    "has not begun" | "runs" => {}
                    "has succeeded" => ends(&mut world, other, 0),
                    "has failed" => ends(&mut world, other, 3),
                    "is forgotten" => {
                        ends(&mut world, other, 0);
                        world.wait(3601 * SECOND);
                        world.step(Event::Heard { node: 1, number: 1 });
                        world.node("b", 2);
                        assert!(world.cluster.job(other).is_none());
                    }
                    other => panic!("a state {other}"),
                }
                let job = job.unwrap_or_else(|| submit(&mut world, 2, &waits));
                assert_eq!(became(&world, job), wanted, "{wait}, the other {other_is}, {is_before}");
            }
        }
    }
}

#[test]
fn all_must_be_so_and_the_reason_names_what_is_not() {
    let mut world = named();
    world.node("a", 4);
    let [first, second] = [1, 2].map(|key| submit(&mut world, key, "singleton"));
    let job = submit(&mut world, 3, &format!("afterok:{first}:{second}"));
    let behind = submit(&mut world, 4, &format!("afternotok:{job}"));
    assert_eq!(became(&world, second), "waits", "the first has its name");
    assert_eq!(world.cluster.reason(job), format!("waits for job {first} (afterok:{first}), and for 1 more"));
    ends(&mut world, first, 0);
    assert_eq!(world.cluster.reason(job), format!("waits for job {second} (afterok:{second})"));
    ends(&mut world, second, 7);
    assert_eq!((became(&world, job), became(&world, behind)), ("ends", "begins"));
    let why = world.cluster.job(job).unwrap().reason_of_end().to_owned();
    assert_eq!(
        why,
        format!("dependency afterok:{second} cannot be met: job {second} has ended with status 7")
    );
}

#[test]
fn what_is_over_is_known_after_a_restart() {
    let mut world = named();
    world.node("a", 1);
    let plain =
        |world: &mut World, key| world.submit_with(key, &[1], Wants { detached: true, ..Wants::default() });
    let (short, long) = (plain(&mut world, 1), plain(&mut world, 2));
    let job = submit(&mut world, 3, &format!("afterok:{short}:{long}"));
    let cancelled = submit(&mut world, 4, &format!("afterok:{long}"));
    ends(&mut world, short, 0);
    world.step(Event::Cancel { jobs: vec![cancelled] });
    world.sync();
    assert_eq!(world.cluster.job(cancelled).unwrap().status(), Some(143));
    let bytes = world.cluster.state().to_vec();
    let again =
        super::Cluster::state_from_bytes(Config::default(), &bytes, &mut |_, bytes| Some(spec(bytes)));
    let projection = again.unwrap().projection();
    assert_eq!(projection, world.cluster.projection());
    let mut world = World::after(world.records, 4000 * SECOND);
    assert!(world.cluster.job(short).is_none(), "it is forgotten");
    assert_eq!(world.cluster.reason(job), format!("waits for job {long} (afterok:{long})"));
    world.register("a", 1, 2);
    world.step(Event::Settled { node: 1 });
    world.sync();
    ends(&mut world, long, 0);
    assert_eq!(became(&world, job), "begins");
}

#[test]
fn one_alternative_is_enough_and_all_must_fail() {
    for (statuses, wanted) in [([3, 0], "begins"), ([3, 3], "ends")] {
        let mut world = named();
        world.node("a", 3);
        let others =
            [1, 2].map(|key| world.submit_with(key, &[1], Wants { detached: true, ..Wants::default() }));
        let job = submit(&mut world, 3, "afterok:1?afterok:2");
        ends(&mut world, others[0], statuses[0]);
        assert_eq!(became(&world, job), "waits");
        ends(&mut world, others[1], statuses[1]);
        assert_eq!(became(&world, job), wanted);
    }
    let mut world = named();
    world.node("a", 3);
    world.submit_with(1, &[2], Wants { detached: true, ..Wants::default() });
    let job = submit(&mut world, 2, "afterok:1?singleton");
    assert_eq!(became(&world, job), "begins", "the other has another name");
}

#[test]
fn a_delay_counts_from_the_others_begin() {
    let mut world = named();
    let other = world.submit_with(1, &[1], Wants { detached: true, ..Wants::default() });
    let job = submit(&mut world, 2, "after:1+1");
    world.wait(50 * SECOND);
    world.node("a", 2);
    for (number, wanted) in [(1, "waits"), (2, "waits"), (3, "begins")] {
        world.wait(21 * SECOND);
        world.step(Event::Heard { node: 1, number });
        world.sync();
        assert_eq!(became(&world, job), wanted, "{number}");
        if number == 1 {
            ends(&mut world, other, 0);
        }
    }
}

#[test]
fn a_job_may_stay_when_its_dependency_has_failed() {
    let mut world = named();
    world.node("a", 2);
    let other = world.submit_with(1, &[1], Wants { detached: true, ..Wants::default() });
    let waits = Waits { stays: true, ..Waits::parse("afterok:1").unwrap() };
    let job = world.submit_with(2, &[1], Wants { waits, detached: true, ..Wants::default() });
    ends(&mut world, other, 3);
    assert_eq!((became(&world, job), world.cluster.cause(job)), ("waits", "DependencyNeverSatisfied"));
    let change = dc_model::cluster::Change { others: Some(Waits::default()), ..Default::default() };
    world.step(Event::Change { job, change: Box::new(change) });
    world.sync();
    assert_eq!(became(&world, job), "begins");
}
