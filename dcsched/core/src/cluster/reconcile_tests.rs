//! Tests that restarts and broken connections lose neither work nor orders, in whatever order nodes and starters
//! report.

use super::*;

const OK: Outcome = Outcome::Exited(0);

/// The scheduler after a restart; the launched attempts still run.
fn restarted(before: World) -> World {
    World { launched: before.launched, ..World::after(before.records, 5 * SECOND) }
}

fn has(world: &mut World, node: NodeId, key: u8, held: Vec<Held>) {
    world.step(Event::Held { node, job: JobUuid([key; 16]), starter: 1, held });
}

fn ended(attempt: u32) -> Held {
    Held { ended: true, ..held(0, attempt, &[0], 0) }
}

fn status(world: &World, job: JobId) -> Option<u8> {
    world.cluster.job(job).unwrap().status()
}

fn given_up(world: &World) -> usize {
    let is_it = |record: &&_| matches!(record, ClusterRecord::Job { record: Record::GivenUp { .. }, .. });
    world.records.iter().filter(is_it).count()
}

#[test]
fn one_starters_report_may_overtake_the_state_of_another() {
    let mut before = World::new();
    let node = before.node("a", 2);
    let (first, second) = (before.submit(1, &[1]), before.submit(2, &[1]));
    let mut world = restarted(before);
    world.register("a", 2, 1);
    has(&mut world, node, 1, vec![ended(1)]);
    world.ends(first, 0, OK);
    has(&mut world, node, 2, vec![held(0, 1, &[1], 0)]);
    world.step(Event::Settled { node });
    world.ends(second, 0, OK);
    assert_eq!((given_up(&world), status(&world, first), status(&world, second)), (0, Some(0), Some(0)));
}

#[test]
fn the_repeated_end_of_an_earlier_attempt_is_not_the_awaited_report() {
    let mut before = World::new();
    let node = before.node("a", 1);
    let job = before.submit(1, &[1]);
    let earlier = before.launched.clone();
    before.reports_end(job, 0, Outcome::Signalled(9), true);
    let mut world = restarted(before);
    world.register("a", 1, 1);
    has(&mut world, node, 1, vec![ended(1), ended(2)]);
    world.step(Event::Settled { node });
    let later = std::mem::replace(&mut world.launched, earlier);
    world.reports_end(job, 0, Outcome::Signalled(9), true);
    world.launched = later;
    world.ends(job, 0, OK);
    assert_eq!((given_up(&world), status(&world, job)), (1, Some(0)));
}

#[test]
fn an_announced_report_is_awaited_across_a_broken_connection() {
    for is_still_there in [true, false] {
        let mut before = World::new();
        let a = before.node("a", 1);
        let job = before.submit(1, &[1]);
        before.node("b", 1);
        let mut world = restarted(before);
        world.register("a", 1, 1);
        has(&mut world, a, 1, vec![ended(1)]);
        world.step(Event::Settled { node: a });
        world.step(Event::Gone { node: a });
        world.node("b", 1);
        world.register("a", 1, 1);
        if is_still_there {
            has(&mut world, a, 1, vec![ended(1)]);
        }
        world.step(Event::Settled { node: a });
        world.sync();
        world.ends(job, 0, OK);
        assert_eq!((given_up(&world), status(&world, job)), (usize::from(!is_still_there), Some(0)));
    }
}

#[test]
fn a_job_goes_on_when_a_starter_dies_before_its_announced_report() {
    let mut before = World::new();
    let node = before.node("a", 1);
    let job = before.submit(1, &[1, 1]);
    let mut world = restarted(before);
    world.register("a", 1, 1);
    has(&mut world, node, 1, vec![ended(1)]);
    world.step(Event::Settled { node });
    world.step(Event::StarterClosed { node, job: JobUuid([1; 16]), asked: false });
    world.sync();
    (0..2).for_each(|subtask| world.ends(job, subtask, OK));
    assert_eq!(status(&world, job), Some(0));
}

#[test]
fn a_stop_is_repeated_when_the_node_is_back() {
    let mut world = World::new();
    let node = world.node("a", 2);
    let (cancelled, _other) = (world.submit(1, &[1]), world.submit(2, &[1]));
    world.step(Event::Gone { node });
    world.step(Event::Cancel { jobs: vec![cancelled] });
    world.register("a", 2, 2);
    world.take();
    has(&mut world, node, 2, vec![held(0, 1, &[1], 0)]);
    assert_eq!(world.take(), []);
    has(&mut world, node, 1, vec![held(0, 1, &[0], 0)]);
    world.obeys_stop(cancelled, 0);
    assert_eq!(status(&world, cancelled), Some(143));
}

#[test]
fn a_launch_that_missed_the_disk_is_recorded_with_its_node() {
    let mut before = World::new();
    let node = before.node("a", 1);
    let job = before.submit(1, &[1]);
    let is_launch = |record: &_| matches!(record, ClusterRecord::Job { record: Record::Launched { .. }, .. });
    let lost = before.records.split_off(before.records.iter().position(is_launch).unwrap());
    let mut world = restarted(before);
    world.register("a", 1, 1);
    has(&mut world, node, 1, vec![ended(1)]);
    world.ends(job, 0, OK);
    assert!(world.records.contains(&lost[0]), "{:?}", world.records);
    assert!(world.cluster.job(job).unwrap().first_launch().is_some());
    assert_eq!(status(&world, job), Some(0));
}
