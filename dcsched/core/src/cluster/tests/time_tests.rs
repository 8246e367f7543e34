//! Tests of the time axis over a reboot, and of time that jobs lose to faults.

use super::*;
use crate::cluster::Cluster;
use dc_model::Topology;
use dc_model::cluster::node::NodeIncarnation;
use dc_model::wire::EndReport;
use dcsched_state::NodeRegistration;

const TWO_HOURS: u64 = 7200 * SECOND;
/// The time of the first start; nodes have booted a second before.
const START: u64 = 1000 * TWO_HOURS;

fn time_limited_request(seconds: u64) -> ResourceRequest {
    ResourceRequest { time_limit_ns: Some(seconds * SECOND), detached: true, ..ResourceRequest::default() }
}

impl TestCluster {
    fn with_booted_nodes(count: u32) -> Self {
        let mut world = Self::from_journal(Vec::new(), START).with_pausing_leases();
        for node in (1..=count).map(NodeId) {
            world.register_with_uptime(node, SECOND);
            world.step(ClusterEvent::ListingComplete { node });
            world.step(ClusterEvent::Booted { node, at: START - SECOND });
        }
        world.sync();
        world
    }

    fn register_with_uptime(&mut self, node: NodeId, uptime_ns: u64) {
        self.step(ClusterEvent::Registered(Box::new(NodeRegistration {
            name: format!("n{node}"),
            incarnation: NodeIncarnation { boot_id: [1; 16], start_count: 1, state_dir_id: [1; 16] },
            uptime_ns,
            topology: Topology::uniform(1, 1, 1),
            speed_permille: 0,
            memory_max_bytes: 0,
            devices: Vec::new(),
        })));
    }

    /// Starts a scheduler on another boot, whose clock says that this much time has passed.
    fn rebooted(self, guess_ns: u64) -> Self {
        let Self { cluster, now, records, launched, .. } = self;
        let mut again = Cluster::new(ClusterConfig::default());
        records.iter().for_each(|record| again.replay(record, |_, bytes| Some(spec(bytes))).unwrap());
        let decoded = Cluster::from_snapshot(
            ClusterConfig::default(),
            &again.tables().snapshot().to_vec(),
            &mut |_, it| Some(spec(it)),
        );
        assert_eq!(decoded.unwrap().tables().projection(), cluster.tables().projection());
        again.set_last_seq(records.len() as u64);
        let mut world = Self { cluster: again, now: now + guess_ns, records, launched, actions: Vec::new() }
            .with_pausing_leases();
        world.step(ClusterEvent::Resumed { last: now, is_guessed: true });
        world.step(ClusterEvent::Start);
        world
    }

    /// The seconds until a job is stopped, in which these nodes are heard.
    fn seconds_to_stop(&mut self, nodes: &[NodeId]) -> Option<u64> {
        (0..200).find(|_| self.has_stopped() || (self.advance_seconds(1, nodes), false).1)
    }

    fn charged_s(&self) -> Option<u64> {
        self.records.iter().rev().find_map(|record| match record {
            ClusterRecord::Charged { consumed, .. } => Some(consumed.total_ms / 1000),
            _ => None,
        })
    }
}

#[test]
fn node_uptime_measures_scheduler_outage() {
    // True outage, the guess, and what is left of the limit of 100 s after 10 s.
    for (outage_ns, guess_ns, left_s) in
        [(30 * SECOND, TWO_HOURS, 60), (30 * SECOND, 1, 60), (TWO_HOURS, TWO_HOURS, 0), (TWO_HOURS, 1, 0)]
    {
        for request in [script_request(1), time_limited_request(100)] {
            let mut world = TestCluster::with_booted_nodes(1);
            let job = world.submit_batch(1, 1, request);
            world.advance_seconds(10, &[NodeId(1)]);
            let mut world = world.rebooted(guess_ns);
            world.register_with_uptime(NodeId(1), 11 * SECOND + outage_ns);
            world.list_attempt(job, false);
            let seconds = world.seconds_to_stop(&[NodeId(1)]).unwrap();
            assert!((left_s..=left_s + 1).contains(&seconds), "{seconds} s of {left_s} after {guess_ns} ns");
        }
    }
}

#[test]
fn outage_right_after_a_measured_one_is_measured_too() {
    for first_guess_ns in [SECOND, TWO_HOURS] {
        let mut world = TestCluster::with_booted_nodes(1);
        let job = world.submit_batch(1, 1, time_limited_request(100));
        for (guess_ns, uptime_s) in [(first_guess_ns, 2), (TWO_HOURS, 11)] {
            world = world.rebooted(guess_ns);
            world.register_with_uptime(NodeId(1), uptime_s * SECOND);
            world.list_attempt(job, false);
        }
        assert!(world.seconds_to_stop(&[NodeId(1)]).is_some_and(|seconds| (90..=91).contains(&seconds)));
    }
}

#[test]
fn estimated_outage_starts_and_expires_no_job_over_two_reboots() {
    let mut world = TestCluster::with_booted_nodes(1);
    let ended = world.submit_batch(1, 1, time_limited_request(100));
    world.run_to_success(ended);
    let mut request = time_limited_request(100);
    request.waits.begin_ns = Some(START + 50 * SECOND);
    let later = world.submit_batch(1, 1, request);
    let mut world = world.rebooted(1).rebooted(TWO_HOURS);
    world.advance_seconds(20, &[]);
    assert!(world.cluster.next_deadline().is_some_and(|due| due > world.now));
    world.register_with_uptime(NodeId(1), 21 * SECOND);
    world.step(ClusterEvent::ListingComplete { node: NodeId(1) });
    world.advance_seconds(29, &[NodeId(1)]);
    assert!(world.cluster.tables().job(ended).is_some() && world.nodes_of(later).is_empty());
    world.advance_seconds(2, &[NodeId(1)]);
    assert_eq!(world.nodes_of(later), [NodeId(1)]);
}

#[test]
fn node_that_returns_after_its_lease_still_measures_the_outage() {
    let mut world = TestCluster::with_booted_nodes(1);
    let mut request = time_limited_request(100);
    request.waits.begin_ns = Some(START + 3600 * SECOND);
    let later = world.submit_batch(1, 1, request);
    let mut world = world.rebooted(TWO_HOURS);
    world.advance_seconds(200, &[]);
    assert_eq!(world.node_state(NodeId(1)), "lost");
    world.register_with_uptime(NodeId(1), 201 * SECOND);
    world.step(ClusterEvent::ListingComplete { node: NodeId(1) });
    world.advance_seconds(10, &[NodeId(1)]);
    assert!(!world.cluster.tables().is_outage_length_estimated() && world.nodes_of(later).is_empty());
}

#[test]
fn frozen_node_uptime_is_ignored() {
    let mut world = TestCluster::with_booted_nodes(2);
    world.advance_seconds(50, &[NodeId(1), NodeId(2)]);
    let mut world = world.rebooted(10 * SECOND);
    world.register_with_uptime(NodeId(1), 5 * SECOND);
    assert!(world.cluster.tables().is_outage_length_estimated());
    world.register_with_uptime(NodeId(2), 61 * SECOND);
    assert!(matches!(
        world.records.iter().rfind(|it| matches!(it, ClusterRecord::AxisGap { .. })),
        Some(ClusterRecord::AxisGap { error_ns: Some(0), .. })
    ));
}

#[test]
fn time_lost_to_node_failure_is_neither_limited_nor_charged() {
    let mut world = TestCluster::with_booted_nodes(1);
    world.submit_batch(1, 1, time_limited_request(100));
    world.advance_seconds(11, &[NodeId(1)]);
    world.advance_seconds(500, &[]);
    assert_eq!(
        (world.node_state(NodeId(1)), world.charged_s(), world.has_stopped()),
        ("lost", Some(10), false)
    );
    world.add_node("n2", 1);
    assert_eq!(world.seconds_to_stop(&[NodeId(2)]), Some(90));
}

#[test]
fn wait_for_a_node_is_credited_whole_whatever_its_length() {
    for seconds in 100..170 {
        let mut world = TestCluster::with_booted_nodes(1);
        let job = world.submit_batch(1, 1, time_limited_request(100));
        world.advance_seconds(11, &[NodeId(1)]);
        world.advance_seconds(seconds, &[]);
        world.wait(SECOND / 2);
        world.add_node("n2", 1);
        let started_at = world.cluster.tables.jobs.get(job).unwrap().started_at.unwrap();
        assert_eq!(world.now - started_at, 10 * SECOND, "after {seconds} s");
    }
}

#[test]
fn usage_is_saved_at_a_shutdown() {
    let mut world = TestCluster::with_booted_nodes(1);
    world.submit_batch(1, 1, time_limited_request(100));
    world.advance_seconds(11, &[NodeId(1)]);
    world.step(ClusterEvent::ShuttingDown);
    assert_eq!(world.charged_s(), Some(11));
}

#[test]
fn job_continuing_elsewhere_keeps_limit_and_pays_for_live_node() {
    let mut world = TestCluster::with_booted_nodes(2);
    let job = world.submit_with(1, &[1, 1], time_limited_request(100));
    world.advance_seconds(11, &[NodeId(1), NodeId(2)]);
    assert_eq!(world.seconds_to_stop(&[NodeId(2)]), Some(89));
    let subtask = (0..2).find(|it| world.launched[&(job, SubtaskId(*it))].0 == NodeId(2)).unwrap();
    world.end_by_ordered_stop(job, subtask);
    assert_eq!(world.charged_s(), Some(100 + 10));
}

#[test]
fn job_idled_by_scheduler_outage_is_credited_that_time() {
    let mut world = TestCluster::with_booted_nodes(1);
    let job = world.submit_with(1, &[1, 1], time_limited_request(100));
    world.advance_seconds(10, &[NodeId(1)]);
    let mut world = world.rebooted(TWO_HOURS);
    world.register_with_uptime(NodeId(1), 11 * SECOND + TWO_HOURS);
    world.list_attempt(job, true);
    let (subtask, attempt) = (FIRST_SUBTASK, world.launched[&(job, FIRST_SUBTASK)].1);
    let usage = dc_model::wire::AttemptUsage { age_ns: TWO_HOURS - 20 * SECOND, ..Default::default() };
    let (outcome, ran_ns, stopped) = (Outcome::Exited(0), 30 * SECOND, false);
    let (checkpoint, progress_cells, result) = (None, 0, None);
    world.send_report(
        job,
        FromStarter::Ended(EndReport {
            subtask,
            attempt,
            outcome,
            ran_ns,
            stopped,
            checkpoint,
            progress_cells,
            result,
            usage,
            oom_seen: false,
        }),
    );
    world.sync();
    assert!(world.seconds_to_stop(&[NodeId(1)]).is_some_and(|seconds| (70..=71).contains(&seconds)));
}

#[test]
fn pause_is_credited_after_outage_estimate_is_checked() {
    let mut world = TestCluster::with_booted_nodes(2);
    let job = world.submit_with(1, &[1], time_limited_request(100));
    world.advance_seconds(10, &[NodeId(1), NodeId(2)]);
    // The journal has no boot of the job's node.
    world.records.retain(|record| !matches!(record, ClusterRecord::NodeBooted { node: NodeId(1), .. }));
    world.cluster.tables.durable.axis_check.boots.remove(&NodeId(1));
    let mut world = world.rebooted(TWO_HOURS);
    world.register_with_uptime(NodeId(1), 51 * SECOND);
    world.send_report(job, FromStarter::Paused { length_ns: 30 * SECOND, age_ns: 0 });
    world.list_attempt(job, false);
    world.register_with_uptime(NodeId(2), 51 * SECOND);
    world.step(ClusterEvent::ListingComplete { node: NodeId(2) });
    // The job has run for 20 of the 50 s since its start.
    assert_eq!(world.seconds_to_stop(&[NodeId(1), NodeId(2)]), Some(80));
}
