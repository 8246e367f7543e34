//! Tests of job dependencies, checked against docs/design/cluster-states.md.

use super::{ARRAY_RECORD_TAG, SECOND, TestCluster, documented_table, spec};
use crate::cluster::Cluster;
use crate::cluster::event::ClusterEvent;
use dc_model::cluster::{Change, ResourceRequest, Waits};
use dc_model::job::Array;
use dc_model::{JobId, NodeId, Outcome, SubtaskId};
use dcsched_state::ClusterConfig;

/// A cluster in which a job's name is its first subtask's number of cores.
fn cluster_with_job_names() -> TestCluster {
    let mut world = TestCluster::new();
    world.cluster = Cluster::new(ClusterConfig::default())
        .with_job_name_reader(|record| Some(record.first()?.to_string()));
    world.step(ClusterEvent::Start);
    world
}

fn submit(world: &mut TestCluster, key: u8, waits: &str) -> JobId {
    let waits = Waits::parse(waits).unwrap();
    world.submit_with(key, &[1], ResourceRequest { waits, detached: true, ..ResourceRequest::default() })
}

fn finish_job(world: &mut TestCluster, job: JobId, status: u8) {
    world.end_attempt(job, 0, Outcome::Exited(status));
    if status != 0 {
        // A failed subtask is retried.
        while !world.nodes_of(job).is_empty() {
            world.end_attempt(job, 0, Outcome::Exited(status));
        }
    }
    assert_eq!(world.cluster.tables().job(job).unwrap().status(), Some(status));
}

/// A job's state in the words of the documented table.
fn table_state(world: &TestCluster, job: JobId) -> &'static str {
    match world.cluster.tables().job(job).map(|view| view.status()) {
        None => "refused",
        Some(Some(125)) => "ends",
        Some(Some(status)) => panic!("it ended with {status}"),
        Some(None) if world.nodes_of(job).is_empty() => "waits",
        Some(None) => "begins",
    }
}

#[test]
fn dependencies_match_documented_table() {
    let table = documented_table("has not begun");
    assert_eq!(table.len(), 5);
    for (wait, row) in &table {
        assert_eq!(row.len(), 5);
        for (other_is, wanted) in row {
            // The other job is in its state when the job is submitted, or comes to it later.
            for is_before in [true, false] {
                let mut world = cluster_with_job_names();
                if other_is != "has not begun" {
                    world.add_node("a", 2);
                }
                let other = world.submit_with(
                    1,
                    &[1],
                    ResourceRequest { detached: true, ..ResourceRequest::default() },
                );
                let waits = if wait == "singleton" { wait.clone() } else { format!("{wait}:{other}") };
                let job = (!is_before && other_is != "is forgotten").then(|| submit(&mut world, 2, &waits));
                match other_is.as_str() {
                    "has not begun" | "runs" => {}
                    "has succeeded" => finish_job(&mut world, other, 0),
                    "has failed" => finish_job(&mut world, other, 3),
                    "is forgotten" => {
                        finish_job(&mut world, other, 0);
                        world.wait(3601 * SECOND);
                        world.step(ClusterEvent::Heartbeat { node: NodeId(1), number: 1 });
                        world.add_node("b", 2);
                        assert!(world.cluster.tables().job(other).is_none());
                    }
                    other => panic!("a state {other}"),
                }
                let job = job.unwrap_or_else(|| submit(&mut world, 2, &waits));
                assert_eq!(table_state(&world, job), wanted, "{wait}, the other {other_is}, {is_before}");
            }
        }
    }
}

#[test]
fn all_dependencies_must_be_met_and_reason_names_the_unmet() {
    let mut world = cluster_with_job_names();
    world.add_node("a", 4);
    let [first, second] = [1, 2].map(|key| submit(&mut world, key, "singleton"));
    let job = submit(&mut world, 3, &format!("afterok:{first}:{second}"));
    let behind = submit(&mut world, 4, &format!("afternotok:{job}"));
    assert_eq!(table_state(&world, second), "waits", "the first has its name");
    assert_eq!(
        world.cluster.status().pending_reason_text(job),
        format!("waits for job {first} (afterok:{first}), and for 1 more")
    );
    finish_job(&mut world, first, 0);
    assert_eq!(
        world.cluster.status().pending_reason_text(job),
        format!("waits for job {second} (afterok:{second})")
    );
    finish_job(&mut world, second, 7);
    assert_eq!((table_state(&world, job), table_state(&world, behind)), ("ends", "begins"));
    let why = world.cluster.tables().job(job).unwrap().end_reason().to_owned();
    assert_eq!(
        why,
        format!("dependency afterok:{second} cannot be met: job {second} has ended with status 7")
    );
}

#[test]
fn met_dependencies_survive_scheduler_restart() {
    let mut world = cluster_with_job_names();
    world.add_node("a", 1);
    let plain = |world: &mut TestCluster, key| {
        world.submit_with(key, &[1], ResourceRequest { detached: true, ..ResourceRequest::default() })
    };
    let (short, long) = (plain(&mut world, 1), plain(&mut world, 2));
    let job = submit(&mut world, 3, &format!("afterok:{short}:{long}"));
    let cancelled = submit(&mut world, 4, &format!("afterok:{long}"));
    finish_job(&mut world, short, 0);
    world.step(ClusterEvent::Cancel { jobs: vec![cancelled] });
    world.sync();
    assert_eq!(world.cluster.tables().job(cancelled).unwrap().status(), Some(143));
    let bytes = world.cluster.tables().snapshot().to_vec();
    let again = Cluster::from_snapshot(ClusterConfig::default(), &bytes, &mut |_, bytes| Some(spec(bytes)));
    let projection = again.unwrap().tables().projection();
    assert_eq!(projection, world.cluster.tables().projection());
    let mut world = TestCluster::from_journal(world.records, 4000 * SECOND);
    assert!(world.cluster.tables().job(short).is_none(), "it is forgotten");
    assert_eq!(
        world.cluster.status().pending_reason_text(job),
        format!("waits for job {long} (afterok:{long})")
    );
    world.register("a", 1, 2);
    world.step(ClusterEvent::ListingComplete { node: NodeId(1) });
    world.sync();
    finish_job(&mut world, long, 0);
    assert_eq!(table_state(&world, job), "begins");
}

#[test]
fn any_of_dependency_needs_one_match_and_fails_when_all_fail() {
    for (statuses, wanted) in [([3, 0], "begins"), ([3, 3], "ends")] {
        let mut world = cluster_with_job_names();
        world.add_node("a", 3);
        let others = [1, 2].map(|key| {
            world.submit_with(key, &[1], ResourceRequest { detached: true, ..ResourceRequest::default() })
        });
        let job = submit(&mut world, 3, "afterok:1?afterok:2");
        finish_job(&mut world, others[0], statuses[0]);
        assert_eq!(table_state(&world, job), "waits");
        finish_job(&mut world, others[1], statuses[1]);
        assert_eq!(table_state(&world, job), wanted);
    }
    let mut world = cluster_with_job_names();
    world.add_node("a", 3);
    world.submit_with(1, &[2], ResourceRequest { detached: true, ..ResourceRequest::default() });
    let job = submit(&mut world, 2, "afterok:1?singleton");
    assert_eq!(table_state(&world, job), "begins", "the other has another name");
}

#[test]
fn dependency_delay_counts_from_other_jobs_start() {
    let mut world = cluster_with_job_names();
    let other = world.submit_with(1, &[1], ResourceRequest { detached: true, ..ResourceRequest::default() });
    let job = submit(&mut world, 2, "after:1+1");
    world.wait(50 * SECOND);
    world.add_node("a", 2);
    for (number, wanted) in [(1, "waits"), (2, "waits"), (3, "begins")] {
        world.wait(21 * SECOND);
        world.step(ClusterEvent::Heartbeat { node: NodeId(1), number });
        world.sync();
        assert_eq!(table_state(&world, job), wanted, "{number}");
        if number == 1 {
            finish_job(&mut world, other, 0);
        }
    }
}

/// An array of three tasks that run one at a time, of which the first runs, and a job that waits for it.
fn array_with_dependent(waits: &str) -> (TestCluster, JobId, JobId) {
    let mut world = cluster_with_job_names();
    world.add_node("a", 2);
    let detached = ResourceRequest { detached: true, ..ResourceRequest::default() };
    let array = world.submit_with(1, &[ARRAY_RECORD_TAG, 1, 3], detached);
    let job = submit(&mut world, 2, waits);
    (world, array, job)
}

#[test]
fn after_waits_for_the_start_of_an_arrays_last_task() {
    let (mut world, array, job) = array_with_dependent("after:1");
    for task in [0, 1] {
        assert_eq!(table_state(&world, job), "waits", "{task}");
        world.end_attempt(array, task, Outcome::Exited(0));
    }
    assert_eq!(table_state(&world, job), "begins");
}

#[test]
fn dependency_delay_counts_from_the_start_of_an_arrays_last_task() {
    let (mut world, array, job) = array_with_dependent("after:1+1");
    // One task ends in each of the first three rounds, so the last starts in the second.
    for (round, wanted) in (0..).zip(["waits", "waits", "waits", "waits", "begins"]) {
        world.wait(21 * SECOND);
        world.step(ClusterEvent::Heartbeat { node: NodeId(1), number: (round + 1).into() });
        world.sync();
        if round < 3 {
            world.end_attempt(array, round, Outcome::Exited(0));
        }
        assert_eq!(table_state(&world, job), wanted, "{round}");
    }
}

#[test]
fn dependency_delay_on_a_task_outlasts_later_tasks_and_a_restart() {
    for (waits, is_restarted) in [("after:1_0+1", false), ("after:1_0+1", true), ("after:1_1+1", true)] {
        let (mut world, array, job) = array_with_dependent(waits);
        world.end_attempt(array, 0, Outcome::Exited(0));
        wait_with_heartbeats(&mut world, 1..=2);
        for task in [1, 2] {
            world.end_attempt(array, task, Outcome::Exited(0));
        }
        if is_restarted {
            world = TestCluster::from_journal(world.records, world.now);
        }
        world.wait(17 * SECOND);
        assert!(world.cluster.tables().is_held_back(job), "{waits}");
        world.wait(2 * SECOND);
        assert!(!world.cluster.tables().is_held_back(job), "{waits}");
    }
}

fn wait_with_heartbeats(world: &mut TestCluster, numbers: std::ops::RangeInclusive<u64>) {
    for number in numbers {
        world.wait(21 * SECOND);
        world.step(ClusterEvent::Heartbeat { node: NodeId(1), number });
        world.sync();
    }
}

#[test]
fn dependency_delay_on_an_ended_array_does_not_count_from_its_first_task_after_a_restart() {
    let (mut world, array, _) = array_with_dependent("afterany:1");
    wait_with_heartbeats(&mut world, 1..=3);
    for task in 0..3 {
        world.end_attempt(array, task, Outcome::Exited(0));
    }
    let mut world = TestCluster::from_journal(world.records, world.now);
    let job = submit(&mut world, 3, "after:1+1");
    assert!(world.cluster.tables().is_held_back(job));
}

#[test]
fn dependency_delay_begins_anew_when_its_task_runs_again() {
    for waits in ["after:1+1", "after:1_0+1"] {
        let mut world = cluster_with_job_names();
        world.add_node("a", 3);
        let detached = ResourceRequest { detached: true, ..ResourceRequest::default() };
        let array = world.submit_with(1, &[ARRAY_RECORD_TAG, 2, 2], detached);
        let job = submit(&mut world, 2, waits);
        wait_with_heartbeats(&mut world, 1..=2);
        let change = Change { requeue: true, tasks: Array::parse("0").ok(), ..Change::default() };
        world.step(ClusterEvent::Change { job: array, change: Box::new(change) });
        world.sync();
        world.end_by_ordered_stop(array, 0);
        world.sync();
        assert!(world.cluster.tables().decoded_job(array).unwrap().running(SubtaskId(0)).is_some());
        wait_with_heartbeats(&mut world, 3..=4);
        assert_eq!(table_state(&world, job), "waits", "{waits}");
        wait_with_heartbeats(&mut world, 5..=5);
        assert_eq!(table_state(&world, job), "begins", "{waits}");
    }
}

#[test]
fn dependency_delay_does_not_count_from_a_later_submission() {
    for waits in ["after:1+1", "after:1_0+1"] {
        let mut world = cluster_with_job_names();
        world.add_node("a", 3);
        world.wait(SECOND);
        world.submit_with(
            1,
            &[ARRAY_RECORD_TAG, 2, 2],
            ResourceRequest { detached: true, ..ResourceRequest::default() },
        );
        wait_with_heartbeats(&mut world, 1..=3);
        let job = submit(&mut world, 2, waits);
        assert_eq!(table_state(&world, job), "begins", "{waits}");
    }
}

#[test]
fn job_can_stay_pending_after_dependency_failed() {
    let mut world = cluster_with_job_names();
    world.add_node("a", 2);
    let other = world.submit_with(1, &[1], ResourceRequest { detached: true, ..ResourceRequest::default() });
    let waits = Waits { stays: true, ..Waits::parse("afterok:1").unwrap() };
    let job =
        world.submit_with(2, &[1], ResourceRequest { waits, detached: true, ..ResourceRequest::default() });
    finish_job(&mut world, other, 3);
    assert_eq!(
        (table_state(&world, job), world.cluster.status().slurm_reason_code(job)),
        ("waits", "DependencyNeverSatisfied")
    );
    let change = dc_model::cluster::Change { others: Some(Waits::default()), ..Default::default() };
    world.step(ClusterEvent::Change { job, change: Box::new(change) });
    world.sync();
    assert_eq!(table_state(&world, job), "begins");
}
