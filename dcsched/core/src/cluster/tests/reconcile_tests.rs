//! Tests that restarts and broken connections lose neither work nor orders, in whatever order nodes and starters
//! report.

use super::*;

const OK: Outcome = Outcome::Exited(0);

/// The scheduler after a restart; the launched attempts still run.
fn restarted(before: TestCluster) -> TestCluster {
    TestCluster { launched: before.launched, ..TestCluster::from_journal(before.records, 5 * SECOND) }
}

fn list_attempts(world: &mut TestCluster, node: NodeId, key: u8, held: Vec<HeldAttempt>) {
    world.step(ClusterEvent::AttemptsListed { node, job: JobUuid([key; 16]), starter: 1, held });
}

fn ended_attempt(attempt: u32) -> HeldAttempt {
    HeldAttempt { ended: true, ..listed_attempt(0, attempt, &[0], 0) }
}

fn status(world: &TestCluster, job: JobId) -> Option<u8> {
    world.cluster.tables().job(job).unwrap().status()
}

fn abandoned_count(world: &TestCluster) -> usize {
    let is_it = |record: &&_| matches!(record, ClusterRecord::Job { record: Record::GivenUp { .. }, .. });
    world.records.iter().filter(is_it).count()
}

#[test]
fn the_wall_time_of_a_job_includes_the_time_before_a_restart() {
    let mut before = TestCluster::new();
    let node = before.add_node("a", 1);
    let job = before.submit(1, &[1]);
    let mut world = restarted(before);
    world.register("a", 1, 1);
    list_attempts(&mut world, node, 1, vec![listed_attempt(0, 1, &[0], 0)]);
    world.step(ClusterEvent::ListingComplete { node });
    world.wait(SECOND);
    world.end_attempt(job, 0, OK);
    let mut ends = Vec::new();
    for record in &world.records {
        if let ClusterRecord::Job { record: Record::Measured { ended_ns, .. }, .. } = record {
            ends.push(*ended_ns);
        }
    }
    assert_eq!(ends, [6 * SECOND]);
}

#[test]
fn end_report_may_overtake_another_starters_listing() {
    let mut before = TestCluster::new();
    let node = before.add_node("a", 2);
    let (first, second) = (before.submit(1, &[1]), before.submit(2, &[1]));
    let mut world = restarted(before);
    world.register("a", 2, 1);
    list_attempts(&mut world, node, 1, vec![ended_attempt(1)]);
    world.end_attempt(first, 0, OK);
    list_attempts(&mut world, node, 2, vec![listed_attempt(0, 1, &[1], 0)]);
    world.step(ClusterEvent::ListingComplete { node });
    world.end_attempt(second, 0, OK);
    assert_eq!(
        (abandoned_count(&world), status(&world, first), status(&world, second)),
        (0, Some(0), Some(0))
    );
}

#[test]
fn repeated_end_of_earlier_attempt_is_not_taken_for_the_latest() {
    let mut before = TestCluster::new();
    let node = before.add_node("a", 1);
    let job = before.submit(1, &[1]);
    let earlier = before.launched.clone();
    before.report_end(job, 0, Outcome::Signalled(9), true);
    let mut world = restarted(before);
    world.register("a", 1, 1);
    list_attempts(&mut world, node, 1, vec![ended_attempt(1), ended_attempt(2)]);
    world.step(ClusterEvent::ListingComplete { node });
    let later = std::mem::replace(&mut world.launched, earlier);
    world.report_end(job, 0, Outcome::Signalled(9), true);
    world.launched = later;
    world.end_attempt(job, 0, OK);
    assert_eq!((abandoned_count(&world), status(&world, job)), (1, Some(0)));
}

#[test]
fn an_announced_report_is_awaited_across_a_broken_connection() {
    for is_still_there in [true, false] {
        let mut before = TestCluster::new();
        let a = before.add_node("a", 1);
        let job = before.submit(1, &[1]);
        before.add_node("b", 1);
        let mut world = restarted(before);
        world.register("a", 1, 1);
        list_attempts(&mut world, a, 1, vec![ended_attempt(1)]);
        world.step(ClusterEvent::ListingComplete { node: a });
        world.step(ClusterEvent::NodeDisconnected { node: a });
        world.add_node("b", 1);
        world.register("a", 1, 1);
        if is_still_there {
            list_attempts(&mut world, a, 1, vec![ended_attempt(1)]);
        }
        world.step(ClusterEvent::ListingComplete { node: a });
        world.sync();
        world.end_attempt(job, 0, OK);
        assert_eq!((abandoned_count(&world), status(&world, job)), (usize::from(!is_still_there), Some(0)));
    }
}

#[test]
fn job_continues_when_starter_dies_before_announced_report() {
    let mut before = TestCluster::new();
    let node = before.add_node("a", 1);
    let job = before.submit(1, &[1, 1]);
    let mut world = restarted(before);
    world.register("a", 1, 1);
    list_attempts(&mut world, node, 1, vec![ended_attempt(1)]);
    world.step(ClusterEvent::ListingComplete { node });
    world.step(ClusterEvent::StarterClosed { node, job: JobUuid([1; 16]), asked: false });
    world.sync();
    (0..2).for_each(|subtask| world.end_attempt(job, subtask, OK));
    assert_eq!(status(&world, job), Some(0));
}

#[test]
fn stop_is_resent_when_node_reconnects() {
    let mut world = TestCluster::new();
    let node = world.add_node("a", 2);
    let (cancelled, _other) = (world.submit(1, &[1]), world.submit(2, &[1]));
    world.step(ClusterEvent::NodeDisconnected { node });
    world.step(ClusterEvent::Cancel { jobs: vec![cancelled] });
    world.register("a", 2, 2);
    world.take_actions();
    list_attempts(&mut world, node, 2, vec![listed_attempt(0, 1, &[1], 0)]);
    assert_eq!(world.take_actions(), []);
    list_attempts(&mut world, node, 1, vec![listed_attempt(0, 1, &[0], 0)]);
    world.end_by_ordered_stop(cancelled, 0);
    assert_eq!(status(&world, cancelled), Some(143));
}

#[test]
fn unjournalled_launch_is_recorded_when_node_lists_it() {
    let mut before = TestCluster::new();
    let node = before.add_node("a", 1);
    let job = before.submit(1, &[1]);
    let is_launch = |record: &_| matches!(record, ClusterRecord::Job { record: Record::Launched { .. }, .. });
    let lost = before.records.split_off(before.records.iter().position(is_launch).unwrap());
    let mut world = restarted(before);
    world.register("a", 1, 1);
    list_attempts(&mut world, node, 1, vec![ended_attempt(1)]);
    world.end_attempt(job, 0, OK);
    assert!(world.records.contains(&lost[0]), "{:?}", world.records);
    assert!(world.cluster.tables().job(job).unwrap().first_launch().is_some());
    assert_eq!(status(&world, job), Some(0));
}
