//! Tests of salloc and srun jobs that lose their client or a node.

use super::{FIRST, SECOND, World, script};
use crate::cluster::{Event, JobId};
use dc_model::cluster::Wants;
use dc_model::{EndState, Outcome};

impl World {
    fn salloc(&mut self, wants: Wants) -> JobId {
        let job = self.batch(1, 1, Wants { detached: false, no_requeue: true, ..wants });
        self.followed_by(job, 1);
        job
    }

    fn followed_by(&mut self, job: JobId, count: u32) {
        self.step(Event::Followers { job, count });
        self.sync();
    }
}

#[test]
fn a_job_ends_when_its_command_stays_away() {
    let mut world = World::of_nodes(1);
    let job = world.salloc(script(1));
    world.followed_by(job, 0);
    world.pass(20, &[1]);
    world.followed_by(job, 1);
    world.followed_by(job, 0);
    world.pass(59, &[1]);
    assert!(!world.has_stopped());
    world.pass(1, &[1]);
    assert_eq!(world.signals(job), [15]);
    world.obeys_stop(job, 0);
    assert_eq!((world.end_state(job), world.held_nodes(job)), (Some(EndState::Cancelled), vec![]));
}

#[test]
fn a_job_without_its_command_does_not_start() {
    let mut world = World::of_nodes(1);
    let first = world.batch(1, 1, script(1));
    let (killed, later) = (world.salloc(script(1)), world.batch(1, 1, script(1)));
    world.followed_by(killed, 0);
    world.succeeds(first);
    world.succeeds(later);
    world.pass(59, &[1]);
    assert_eq!((world.end_state(killed), world.held_nodes(killed)), (None, vec![]));
    world.pass(1, &[1]);
    assert_eq!(world.end_state(killed), Some(EndState::Cancelled));
}

#[test]
fn a_waiting_job_keeps_its_place_for_its_command_after_a_restart() {
    for comes_back in [true, false] {
        let mut world = World::new();
        let (job, later) = (world.salloc(script(1)), world.batch(1, 1, script(1)));
        let mut world = World::after(world.records, 500 * SECOND);
        world.node("n1", 1);
        world.pass(5, &[1]);
        assert!(world.launched.is_empty());
        if comes_back {
            world.followed_by(job, 1);
        }
        world.pass(60, &[1]);
        let (runs, state) = if comes_back { (job, None) } else { (later, Some(EndState::Cancelled)) };
        assert_eq!((world.nodes_of(runs), world.end_state(job)), (vec![1], state));
    }
}

#[test]
fn the_time_limit_outlasts_an_equal_deadline_for_the_command() {
    let mut world = World::of_nodes(1);
    let job = world.salloc(script(1));
    world.pass(40, &[1]);
    world.followed_by(job, 0);
    world.followed_by(job, 1);
    world.pass(60, &[1]);
    world.obeys_stop(job, 0);
    assert_eq!(world.end_state(job), Some(EndState::Timeout));
}

#[test]
fn with_no_kill_a_job_goes_on_with_the_nodes_that_are_left() {
    let mut wants = Wants { no_kill: true, ..script(3) };
    std::sync::Arc::make_mut(wants.holds.as_mut().unwrap()).time_limit_ns = None;
    let mut world = World::of_nodes(3);
    let job = world.salloc(wants);
    let step = world.srun(job, None, &[1, 2, 3]);
    let mut left = vec![1, 2, 3];
    while left.len() > 1 {
        left.retain(|node| *node != world.launched[&(job, FIRST)].0);
        world.pass(80, &left);
        assert_eq!((world.held_nodes(job), world.has_stopped()), (left.clone(), false));
        assert!(left.contains(&world.launched[&(job, FIRST)].0));
    }
    world.ends(step, left[0] - 1, Outcome::Exited(0));
    let next = world.srun(job, None, &left);
    world.ends(next, 0, Outcome::Exited(0));
    world.succeeds(job);
    assert_eq!([next, job].map(|id| world.end_state(id)), [Some(EndState::Completed); 2]);
}

#[test]
fn the_clock_of_a_job_with_no_kill_runs_on_without_its_first_node() {
    let mut world = World::of_nodes(2);
    let job = world.salloc(Wants { no_kill: true, ..script(2) });
    world.pass(99, &[2]);
    assert!(!world.has_stopped());
    world.pass(2, &[2]);
    world.obeys_stop(job, 0);
    assert_eq!(world.end_state(job), Some(EndState::Timeout));
}

#[test]
fn a_job_fails_with_its_first_node_without_no_kill_and_with_its_last_one_in_any_case() {
    for (no_kill, heard) in [(false, &[2, 3][..]), (true, &[3])] {
        let mut world = World::of_nodes(3);
        let job = world.salloc(Wants { no_kill, ..script(2) });
        world.pass(80, heard);
        assert!(world.end_state(job).is_some_and(|state| state != EndState::Completed), "{no_kill}");
        assert_eq!(world.held_nodes(job), []);
    }
}
