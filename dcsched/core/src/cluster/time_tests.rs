//! Tests of the time axis over a reboot, and of time that jobs lose to faults.

use super::*;
use crate::cluster::{Cluster, Registration};
use dc_model::Topology;
use dc_model::cluster::node::Incarnation;

const HOURS_2: u64 = 7200 * SECOND;
/// The time of the first start; nodes have booted a second before.
const START: u64 = 1000 * HOURS_2;

fn limited(seconds: u64) -> Wants {
    Wants { time_limit_ns: Some(seconds * SECOND), detached: true, ..Wants::default() }
}

impl World {
    fn with_boots(count: u32) -> Self {
        let mut world = Self::after(Vec::new(), START).pausing();
        for node in 1..=count {
            world.comes_back(node, SECOND);
            world.step(Event::Settled { node });
            world.step(Event::Booted { node, at: START - SECOND });
        }
        world.sync();
        world
    }

    fn comes_back(&mut self, node: NodeId, up_ns: u64) {
        self.step(Event::Registered(Box::new(Registration {
            name: format!("n{node}"),
            incarnation: Incarnation { boot: [1; 16], start: 1, home: [1; 16] },
            up_ns,
            topology: Topology::uniform(1, 1, 1),
            speed_permille: 0,
            memory_max_bytes: 0,
            devices: Vec::new(),
        })));
    }

    /// Starts a scheduler on another boot, whose clock says that this much time has passed.
    fn rebooted(self, guess_ns: u64) -> Self {
        let Self { cluster, now, records, launched, .. } = self;
        let mut again = Cluster::new(Config::default());
        records.iter().for_each(|record| again.replay(record, |_, bytes| Some(spec(bytes))).unwrap());
        let decoded = Cluster::state_from_bytes(Config::default(), &again.state().to_vec(), &mut |_, it| {
            Some(spec(it))
        });
        assert_eq!(decoded.unwrap().projection(), cluster.projection());
        again.set_last_seq(records.len() as u64);
        let mut world =
            Self { cluster: again, now: now + guess_ns, records, launched, seen: Vec::new() }.pausing();
        world.step(Event::Resumed { last: now, is_guessed: true });
        world.step(Event::Begin);
        world
    }

    /// The seconds until a job is stopped, in which these nodes are heard.
    fn seconds_to_stop(&mut self, nodes: &[NodeId]) -> Option<u64> {
        (0..200).find(|_| self.has_stopped() || (self.pass(1, nodes), false).1)
    }

    fn charged_s(&self) -> Option<u64> {
        self.records.iter().rev().find_map(|record| match record {
            ClusterRecord::Charged { consumed, .. } => Some(consumed.total_ms / 1000),
            _ => None,
        })
    }
}

#[test]
fn a_nodes_uptime_tells_how_long_the_scheduler_was_down() {
    // True outage, the guess, and what is left of the limit of 100 s after 10 s.
    for (outage_ns, guess_ns, left_s) in
        [(30 * SECOND, HOURS_2, 60), (30 * SECOND, 1, 60), (HOURS_2, HOURS_2, 0), (HOURS_2, 1, 0)]
    {
        for wants in [script(1), limited(100)] {
            let mut world = World::with_boots(1);
            let job = world.batch(1, 1, wants);
            world.pass(10, &[1]);
            let mut world = world.rebooted(guess_ns);
            world.comes_back(1, 11 * SECOND + outage_ns);
            world.lists(job, false);
            let seconds = world.seconds_to_stop(&[1]).unwrap();
            assert!((left_s..=left_s + 1).contains(&seconds), "{seconds} s of {left_s} after {guess_ns} ns");
        }
    }
}

#[test]
fn nothing_begins_or_is_forgotten_by_a_guess_and_a_second_reboot_keeps_the_doubt() {
    let mut world = World::with_boots(1);
    let ended = world.batch(1, 1, limited(100));
    world.succeeds(ended);
    let mut wants = limited(100);
    wants.waits.begin_ns = Some(START + 50 * SECOND);
    let later = world.batch(1, 1, wants);
    let mut world = world.rebooted(1).rebooted(HOURS_2);
    world.pass(20, &[]);
    assert!(world.cluster.due().is_some_and(|due| due > world.now));
    world.comes_back(1, 21 * SECOND);
    world.step(Event::Settled { node: 1 });
    world.pass(29, &[1]);
    assert!(world.cluster.job(ended).is_some() && world.nodes_of(later).is_empty());
    world.pass(2, &[1]);
    assert_eq!(world.nodes_of(later), [1]);
}

#[test]
fn a_node_whose_uptime_has_stood_still_is_not_believed() {
    let mut world = World::with_boots(2);
    world.pass(50, &[1, 2]);
    let mut world = world.rebooted(10 * SECOND);
    world.comes_back(1, 5 * SECOND);
    assert!(world.cluster.is_time_guessed());
    world.comes_back(2, 61 * SECOND);
    assert!(matches!(
        world.records.iter().rfind(|it| matches!(it, ClusterRecord::AxisGap { .. })),
        Some(ClusterRecord::AxisGap { error_ns: Some(0), .. })
    ));
}

#[test]
fn a_lost_node_and_the_wait_for_another_are_neither_limited_nor_charged() {
    let mut world = World::with_boots(1);
    world.batch(1, 1, limited(100));
    world.pass(11, &[1]);
    world.pass(500, &[]);
    assert_eq!((world.state(1), world.charged_s(), world.has_stopped()), ("lost", Some(10), false));
    world.node("n2", 1);
    assert_eq!(world.seconds_to_stop(&[2]), Some(90));
}

#[test]
fn a_job_that_goes_on_elsewhere_keeps_its_limit_and_pays_for_the_living_node() {
    let mut world = World::with_boots(2);
    let job = world.submit_with(1, &[1, 1], limited(100));
    world.pass(11, &[1, 2]);
    assert_eq!(world.seconds_to_stop(&[2]), Some(89));
    let subtask = (0..2).find(|it| world.launched[&(job, SubtaskId(*it))].0 == 2).unwrap();
    world.obeys_stop(job, subtask);
    assert_eq!(world.charged_s(), Some(100 + 10));
}

#[test]
fn a_job_that_has_run_out_of_launches_in_an_outage_gets_that_time_back() {
    let mut world = World::with_boots(1);
    let job = world.submit_with(1, &[1, 1], limited(100));
    world.pass(10, &[1]);
    let mut world = world.rebooted(HOURS_2);
    world.comes_back(1, 11 * SECOND + HOURS_2);
    world.lists(job, true);
    let (subtask, attempt) = (FIRST, world.launched[&(job, FIRST)].1);
    let usage = dc_model::wire::Usage { age_ns: HOURS_2 - 20 * SECOND, ..Default::default() };
    let (outcome, ran_ns, stopped) = (Outcome::Exited(0), 30 * SECOND, false);
    let (checkpoint, progress_cells, result) = (None, 0, None);
    world.says(
        job,
        FromStarter::Ended {
            subtask,
            attempt,
            outcome,
            ran_ns,
            stopped,
            checkpoint,
            progress_cells,
            result,
            usage,
            memory_short: false,
        },
    );
    world.sync();
    assert!(world.seconds_to_stop(&[1]).is_some_and(|seconds| (70..=71).contains(&seconds)));
}

#[test]
fn a_pause_that_is_reported_before_the_guess_is_checked_counts_after_it() {
    let mut world = World::with_boots(2);
    let job = world.submit_with(1, &[1], limited(100));
    world.pass(10, &[1, 2]);
    // The journal has no boot of the job's node.
    world.records.retain(|record| !matches!(record, ClusterRecord::NodeBooted { node: 1, .. }));
    world.cluster.durable.axis_check.boots.remove(&1);
    let mut world = world.rebooted(HOURS_2);
    world.comes_back(1, 51 * SECOND);
    world.says(job, FromStarter::Paused { length_ns: 30 * SECOND, age_ns: 0 });
    world.lists(job, false);
    world.comes_back(2, 51 * SECOND);
    world.step(Event::Settled { node: 2 });
    // The job has run for 20 of the 50 s since its start.
    assert_eq!(world.seconds_to_stop(&[1, 2]), Some(80));
}
