//! Tests of outages, lost scripts and bad nodes.

use super::{SECOND, World, spec};
use crate::cluster::{Action, Calendar, Config, Event, JobId, NodeId, Policy, Submission, Told};
use dc_model::cluster::node::Held;
use dc_model::cluster::{AllocationWants, ClusterRecord, NodeWants, Wants};
use dc_model::job::Array;
use dc_model::lease::{LeaseTerms, OnLeaseEnd};
use dc_model::wire::FromStarter;
use dc_model::{EndState, JobUuid, LaunchStage, Outcome, RestartOn, SubtaskId};

#[path = "interactive_tests.rs"]
mod interactive;
#[path = "step_failure_tests.rs"]
mod step_failure;
#[path = "time_tests.rs"]
mod time;

const FIRST: SubtaskId = SubtaskId(0);
const NO_DIRECTORY: Outcome = Outcome::NotLaunched { stage: LaunchStage::Directory, errno: 2 };

fn script(nodes_min: u32) -> Wants {
    let nodes = NodeWants { nodes_min, ..NodeWants::default() };
    let holds =
        AllocationWants { nodes, cores: 1, time_limit_ns: Some(100 * SECOND), ..AllocationWants::default() };
    Wants { holds: Some(holds.into()), detached: true, ..Wants::default() }
}

impl World {
    fn pausing(mut self) -> Self {
        let terms = LeaseTerms { on_end: OnLeaseEnd::Pause, outage_max_ns: 5000 * SECOND };
        self.cluster.set_config(Config { terms, ..Config::default() });
        self
    }

    fn of_nodes(count: u32) -> Self {
        let mut world = Self::new().pausing();
        (1..=count).for_each(|node| _ = world.node(&format!("n{node}"), 1));
        world
    }

    /// Submits as dcbatch does; several tasks make an array.
    fn batch(&mut self, uid: u32, tasks: u32, wants: Wants) -> JobId {
        let (key, record) = ([self.cluster.last_job() as u8 + 1; 16], vec![1; tasks as usize]);
        let told = Told::of(spec(&record).with(|options| {
            (options.ranks, options.failure.restart_on) = (1, RestartOn::NONE);
            options.array = Array::of((0..tasks).collect::<Vec<_>>()).ok().filter(|_| tasks > 1);
        }));
        let job =
            Submission { uuid: JobUuid(key), key, uid, wants: Box::new(wants), record: record.into(), told };
        self.step(Event::Submit { request: 1, job: Box::new(job) });
        self.sync();
        self.cluster.last_job()
    }

    fn uuid(&self, job: JobId) -> JobUuid {
        self.cluster.job(job).unwrap().uuid()
    }

    fn says(&mut self, job: JobId, report: FromStarter) {
        let node = self.launched[&(job, FIRST)].0;
        self.step(Event::Report { node, job: self.uuid(job), starter: 1, seq: 0, report: Box::new(report) });
    }

    fn succeeds(&mut self, job: JobId) {
        let attempt = self.launched[&(job, FIRST)].1;
        self.says(job, FromStarter::Started { subtask: FIRST, attempt, pid: 1, from: None });
        self.ends(job, 0, Outcome::Exited(0));
    }

    fn lists(&mut self, job: JobId, ended: bool) {
        let (node, attempt, cpus, rank) = self.launched[&(job, FIRST)].clone();
        let held = vec![Held { subtask: FIRST, attempt, rank, cpus, devices: Vec::new(), ended, from: None }];
        self.step(Event::Held { node, job: self.uuid(job), starter: 1, held });
        self.step(Event::Settled { node });
        self.sync();
    }

    /// Advances time, with heartbeats from these nodes only.
    fn pass(&mut self, seconds: u64, nodes: &[NodeId]) {
        for _ in 0..seconds {
            nodes.iter().for_each(|node| self.step(Event::Heard { node: *node, number: 1 }));
            self.wait(SECOND);
        }
    }

    fn end_state(&self, job: JobId) -> Option<EndState> {
        self.cluster.job(job).and_then(|view| Some(view.end_state(view.status()?)))
    }

    fn has_stopped(&self) -> bool {
        self.seen.iter().any(|action| matches!(action, Action::Stop { .. }))
    }

    fn held_nodes(&self, job: JobId) -> Vec<NodeId> {
        self.cluster.held(job).map(|(node, _)| node).collect()
    }
}

#[test]
fn a_pause_is_credited_once_and_is_not_charged() {
    let mut world = World::of_nodes(2);
    let job = world.batch(1, 1, script(1));
    world.pass(1000, &[]);
    world.register("n1", 1, 1);
    for _ in 0..2 {
        world.says(job, FromStarter::Paused { length_ns: 940 * SECOND, age_ns: 0 });
    }
    world.lists(job, false);
    let charged_ms = world.records.iter().rev().find_map(|record| match record {
        ClusterRecord::Charged { consumed, .. } => Some(consumed.total_ms),
        _ => None,
    });
    assert_eq!(charged_ms, Some(60_000));
    world.pass(39, &[1]);
    assert!(!world.has_stopped());
    world.pass(1, &[1]);
    world.obeys_stop(job, 0);
    assert_eq!(world.end_state(job), Some(EndState::Timeout));
}

#[test]
fn an_isolated_scheduler_gives_up_after_the_longest_outage() {
    let mut world = World::of_nodes(2);
    world.batch(1, 1, script(1));
    world.pass(5000, &[]);
    assert_ne!(world.state(1), "lost");
    world.pass(130, &[]);
    assert_eq!(world.state(1), "lost");
}

#[test]
fn a_lost_script_moves_and_has_its_whole_time_again() {
    let mut world = World::of_nodes(2);
    let job = world.batch(1, 1, script(1));
    world.pass(63 + 99, &[2]);
    assert_eq!((world.nodes_of(job), world.cluster.job(job).unwrap().reruns()), (vec![2], 1));
    assert!(!world.has_stopped());
    world.pass(1, &[2]);
    assert!(world.has_stopped());
}

#[test]
fn a_late_end_counts_only_before_the_rerun() {
    for (others, state) in [(&[][..], Some(EndState::Completed)), (&[2], None)] {
        let mut world = World::of_nodes(1 + others.len() as u32);
        let job = world.batch(1, 1, script(1));
        let first = world.launched.clone();
        world.pass(70, others);
        assert_eq!(world.state(1), "lost");
        world.launched = first;
        world.register("n1", 1, 2);
        world.lists(job, true);
        world.ends(job, 0, Outcome::Exited(0));
        assert_eq!(
            (world.end_state(job), world.cluster.job(job).unwrap().reruns()),
            (state, others.len() as u64)
        );
        assert_eq!(World::after(world.records.clone(), world.now).end_state(job), state);
    }
}

#[test]
fn no_requeue_forbids_a_second_run_but_not_a_first() {
    let mut world = World::of_nodes(3);
    let job = world.batch(1, 1, Wants { no_requeue: true, ..script(1) });
    // The launch is lost with a connection, and the next one fails.
    world.node("n1", 1);
    world.ends(job, 0, NO_DIRECTORY);
    assert_eq!(world.nodes_of(job), [2]);
    world.pass(70, &[1, 3]);
    assert_eq!(world.end_state(job), Some(EndState::NodeFailed));
}

#[test]
fn a_running_script_gets_another_node_for_a_lost_one() {
    let mut world = World::of_nodes(3);
    let job = world.batch(1, 1, script(2));
    world.pass(70, &[1, 3]);
    assert_eq!((world.held_nodes(job), world.has_stopped()), (vec![1, 3], false));
    world.step(Event::Drain { node: 1, drain: true, reason: String::new() });
    let step = world.batch(1, 1, Wants { allocation: Some(job), ..Wants::default() });
    assert_eq!(world.nodes_of(step), [1], "steps start on a draining node");
}

#[test]
fn a_node_is_drained_by_two_users_and_not_by_one() {
    let mut world = World::of_nodes(2);
    for (uid, state) in [(1, "up"), (1, "up"), (1, "up"), (2, "drained")] {
        let job = world.batch(uid, 1, script(1));
        assert_eq!(world.nodes_of(job), [1]);
        world.ends(job, 0, NO_DIRECTORY);
        world.succeeds(job);
        assert_eq!((world.end_state(job), world.state(1)), (Some(EndState::Completed), state));
    }
    assert!(world.cluster.node(1).unwrap().drained().unwrap().contains("working directory"));
}

#[test]
fn jobs_that_start_nowhere_fail_and_drain_nothing() {
    let mut world = World::of_nodes(12);
    for uid in 1..4 {
        let job = world.batch(uid, 1, script(1));
        (0..8).for_each(|_| world.ends(job, 0, NO_DIRECTORY));
        assert_eq!(world.end_state(job), Some(EndState::Failed));
    }
    assert!(world.cluster.nodes().all(|node| node.drained().is_none() && node.cores() == (1, 0)));
}

#[test]
fn a_script_that_its_nodes_refuse_holds_no_cores() {
    let mut world = World::of_nodes(3);
    world.step(Event::Drain { node: 3, drain: true, reason: String::new() });
    let job = world.batch(1, 1, script(1));
    for node in [1, 2] {
        assert_eq!((world.held_nodes(job), world.cluster.is_refused(job)), (vec![node], false));
        world.step(Event::CannotOpen { node, job: world.uuid(job), why: "no such user".to_owned() });
        world.sync();
    }
    assert_eq!((world.held_nodes(job), world.cluster.is_refused(job)), (vec![], true));
}

#[test]
fn an_array_of_several_nodes_leaves_them_while_its_queue_is_closed() {
    let mut world = World::of_nodes(2);
    let open = vec![Some(vec![0..10 * SECOND, 50 * SECOND..90 * SECOND])];
    world.step(Event::Policy(Box::new((Policy::default(), Calendar { open, maintenance: Vec::new() }))));
    let job = world.batch(1, 2, script(2));
    world.pass(20, &[1, 2]);
    assert!(!world.has_stopped());
    world.ends(job, 0, Outcome::Exited(0));
    assert_eq!((world.nodes_of(job), world.held_nodes(job)), (vec![], vec![]));
    world.pass(30, &[1, 2]);
    world.ends(job, 1, Outcome::Exited(0));
    assert_eq!(
        (world.end_state(job), world.cluster.job(job).unwrap().reruns()),
        (Some(EndState::Completed), 0)
    );
}
