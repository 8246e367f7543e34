//! Tests of scripts whose srun steps lose a node.

use super::{SECOND, TestCluster, script_request, spec, two_node_request};
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use dc_model::cluster::{Change, Hold, NodeRequest, ResourceRequest, StepRequest};
use dc_model::job::Array;
use dc_model::{
    Attempt, JobEndState, JobId, JobUuid, MpiFamily, NodeId, Outcome, RankDistribution, StopReason,
};
use dcsched_state::ClusterAction;
use std::sync::Arc;

impl TestCluster {
    pub(in crate::cluster) fn submit_decoded(
        &mut self,
        record: &[u8],
        request: ResourceRequest,
        decoded: DecodedSubmission,
    ) -> JobId {
        let key = [self.cluster.tables().last_job_id().0 as u8 + 1; 16];
        let job = JobSubmission {
            uuid: JobUuid(key),
            key,
            uid: 1,
            resource_request: request.into(),
            record: record.into(),
            decoded,
        };
        self.step(ClusterEvent::Submit { request: 1, job: Box::new(job) });
        self.sync();
        self.cluster.tables().job_by_uuid(JobUuid(key)).unwrap()
    }

    /// Submits an srun of `tasks` on `count` of these nodes. The step is detached, and so needs no client.
    fn submit_step(
        &mut self,
        script: JobId,
        step: StepRequest,
        tasks: usize,
        count: usize,
        nodes: &[NodeId],
    ) -> JobId {
        let record = vec![1; tasks];
        let decoded = DecodedSubmission::from_spec(spec(&record).with_options(|options| {
            (options.is_step, options.mpi, options.failure.keep_going) = (true, Some(MpiFamily::Pmi), true);
            options.distribution = RankDistribution::Block;
        }));
        let only = nodes.iter().map(|node| format!("n{node}")).collect();
        let request = ResourceRequest {
            allocation: Some(script),
            step: Some(step.into()),
            nodes: NodeRequest { nodes_min: count as u32, only, ..NodeRequest::default() },
            detached: true,
            no_kill: true,
            ..ResourceRequest::default()
        };
        self.submit_decoded(&record, request, decoded)
    }

    /// Starts an srun of one task on each of these nodes.
    pub(super) fn srun(&mut self, script: JobId, task: Option<u32>, nodes: &[NodeId]) -> JobId {
        self.start_step(script, StepRequest { task, ..StepRequest::default() }, nodes)
    }

    fn start_step(&mut self, script: JobId, step: StepRequest, nodes: &[NodeId]) -> JobId {
        let step = self.submit_step(script, step, nodes.len(), nodes.len(), nodes);
        for running in self.cluster.tables().job(step).unwrap().job().unwrap().all_running() {
            let launch =
                (NodeId(running.placement.node), running.attempt, running.placement.cpus, running.rank);
            self.launched.insert((step, running.subtask), launch);
        }
        assert_eq!(self.nodes_of(step), nodes);
        step
    }

    /// The different signals that were ordered for a job.
    pub(super) fn ordered_signals(&self, id: JobId) -> Vec<u8> {
        let signal = |action: &ClusterAction| match action {
            ClusterAction::Stop { job, signal, .. } if *job == self.uuid(id) => Some(*signal),
            _ => None,
        };
        let mut ordered_signals: Vec<_> = self.actions.iter().filter_map(signal).collect();
        ordered_signals.dedup();
        ordered_signals
    }

    fn has_rerun(&self, job: JobId) -> bool {
        self.launched.iter().any(|((id, _), (_, attempt, ..))| *id == job && *attempt > Attempt(1))
    }
}

#[test]
fn script_stopped_after_mpirun_lost_a_node_does_not_complete() {
    let requeue =
        |job| ClusterEvent::Change { job, change: Change { requeue: true, ..Change::default() }.into() };
    let stops: [(&dyn Fn(JobId) -> ClusterEvent, _); 3] = [
        (&|job| ClusterEvent::Cancel { jobs: vec![job] }, Some(JobEndState::Cancelled)),
        (&|job| ClusterEvent::Stop { job, reason: StopReason::TimeLimit }, Some(JobEndState::Timeout)),
        // A preemption requeues too.
        (&requeue, None),
    ];
    for (stop, state) in stops {
        for is_lost in [true, false] {
            let mut world = TestCluster::with_nodes(3);
            let job = world.submit_batch(1, 1, script_request(2));
            let step = world.srun(job, None, &[NodeId(1), NodeId(2)]);
            world.end_attempt(job, 0, Outcome::Exited(0));
            world.end_by_ordered_stop(step, 0);
            world.step(stop(job));
            if is_lost {
                world.advance_seconds(80, &[NodeId(1), NodeId(3)]);
                assert_eq!((world.end_state(job), world.has_rerun(job)), (state, state.is_none()));
            } else {
                // The script has only left a step behind.
                world.end_by_ordered_stop(step, 1);
                assert_eq!(world.end_state(job), Some(JobEndState::Failed));
            }
        }
    }
}

#[test]
fn surviving_step_tasks_get_sigterm_and_end_before_rerun() {
    for (tasks, lost, left) in [(1, 1, 2), (1, 2, 1), (2, 1, 2), (2, 2, 1)] {
        let mut world = TestCluster::with_nodes(3);
        let job = world.submit_batch(1, tasks, two_node_request(tasks));
        (0..tasks - 1).for_each(|task| world.end_attempt(job, task, Outcome::Exited(0)));
        let step = world.srun(job, (tasks > 1).then_some(1), &[NodeId(1), NodeId(2)]);
        world.advance_seconds(80, &[NodeId(left), NodeId(3)]);
        if lost == 2 {
            world.end_by_ordered_stop(job, tasks - 1);
        }
        world.advance_seconds(5, &[NodeId(left), NodeId(3)]);
        let case = format!("{tasks} tasks, without node {lost}");
        assert_eq!((world.ordered_signals(step), world.has_rerun(job)), (vec![15], false), "{case}");

        world.end_by_ordered_stop(step, left - 1);
        world.wait(SECOND);
        assert!(world.has_rerun(job), "{case}");
    }
}

#[test]
fn step_of_lost_task_neither_overlaps_nor_stops_the_rerun() {
    let mut world = TestCluster::with_nodes(5);
    let decoded = DecodedSubmission::from_spec(
        spec(&[1, 1]).with_options(|options| options.array = Array::from_indices(vec![0, 1]).ok()),
    );
    let job = world.submit_decoded(&[1, 1], two_node_request(2), decoded);
    let step = world.srun(job, Some(0), &[NodeId(1), NodeId(2)]);
    world.advance_seconds(80, &[NodeId(2), NodeId(3), NodeId(4), NodeId(5)]);
    let has_met = world.has_rerun(job);
    world.end_by_ordered_stop(step, 1);
    assert_eq!((has_met, world.has_rerun(job)), (false, true));
    assert_eq!((world.ordered_signals(step), world.ordered_signals(job)), (vec![15], vec![]));
}

#[test]
fn step_that_needs_a_lost_node_fails_without_waiting() {
    // mpirun names only the other nodes. Two tasks do not fit on the node that is left.
    let steps: [(bool, usize, &[NodeId]); 4] = [
        (true, 1, &[NodeId(2)]),
        (false, 1, &[NodeId(2)]),
        (true, 2, &[NodeId(1), NodeId(2)]),
        (false, 2, &[NodeId(1), NodeId(2)]),
    ];
    for (overlaps, tasks, nodes) in steps {
        for (is_restarted, is_forgotten) in [(false, false), (true, false), (false, true)] {
            let mut world = TestCluster::with_nodes(3);
            let job = world.submit_batch(1, 1, script_request(2));
            world.advance_seconds(80, &[NodeId(1), NodeId(3)]);
            assert_eq!(world.held_nodes(job), [NodeId(1), NodeId(3)]);
            if is_forgotten {
                world.step(ClusterEvent::Drain { node: NodeId(2), drain: true, reason: String::new() });
                world.step(ClusterEvent::ForgetNode { node: NodeId(2) });
                assert_eq!(world.cluster.tables().node_by_name("n2"), None);
            }
            if is_restarted {
                let launched = world.launched;
                world = TestCluster {
                    launched,
                    ..TestCluster::from_journal(world.records, world.now).with_pausing_leases()
                };
                world.register("n1", 1, 1);
                world.list_attempt(job, false);
                world.add_node("n3", 1);
            }
            let step =
                world.submit_step(job, StepRequest { overlaps, ..StepRequest::default() }, tasks, 1, nodes);
            let found = (world.end_state(step), world.ordered_signals(job));
            assert_eq!(found, (Some(JobEndState::Failed), vec![15]), "{overlaps} {tasks} {nodes:?}");
        }
    }
}

#[test]
fn pending_job_does_not_block_a_scripts_replacement_node() {
    let mut world = TestCluster::with_nodes(2);
    // Without time limits nothing is backfilled.
    let mut request = script_request(2);
    request.own_allocation.iter_mut().for_each(|holds| Arc::make_mut(holds).time_limit_ns = None);
    let job = world.submit_batch(1, 1, request.clone());
    let urgent = world.submit_batch(2, 1, ResourceRequest { priority: u32::MAX, ..request });
    world.advance_seconds(80, &[NodeId(1)]);
    assert_eq!(world.held_nodes(job), [NodeId(1)]);
    world.add_node("n2", 1);
    assert_eq!((world.held_nodes(job), world.held_nodes(urgent)), (vec![NodeId(1), NodeId(2)], vec![]));
}

#[test]
fn a_late_end_does_not_count_if_a_step_was_lost_with_the_script() {
    for (has_step, state) in [(true, None), (false, Some(JobEndState::Completed))] {
        let mut world = TestCluster::with_nodes(2);
        let job = world.submit_batch(1, 1, script_request(2));
        if has_step {
            world.srun(job, None, &[NodeId(1)]);
        }
        world.advance_seconds(80, &[NodeId(2)]);
        world.register("n1", 1, 1);
        let first_launch = world.launched[&(job, super::FIRST_SUBTASK)].clone();
        world.list_attempt(job, true);
        // The late end is that of the first attempt, whatever was launched since.
        world.launched.insert((job, super::FIRST_SUBTASK), first_launch);
        world.run_to_success(job);
        assert_eq!(world.end_state(job), state);
    }
}

#[test]
fn requeued_script_refuses_jobs_until_its_rerun() {
    let mut world = TestCluster::with_nodes(1);
    let job = world.submit_batch(1, 1, script_request(1));
    let is_accepted = |world: &mut TestCluster| {
        let last = world.cluster.tables().last_job_id();
        world.submit_batch(
            1,
            1,
            ResourceRequest { allocation: Some(job), detached: true, ..ResourceRequest::default() },
        ) > last
    };
    let change = |held, requeue| ClusterEvent::Change {
        job,
        change: Change { requeue, held, ..Change::default() }.into(),
    };
    world.step(change(Some(Hold::ByUser), true));
    world.end_by_ordered_stop(job, 0);
    world.wait(SECOND);
    assert!(!is_accepted(&mut world));
    world.step(change(Some(Hold::No), false));
    world.wait(SECOND);
    assert!(world.has_rerun(job) && is_accepted(&mut world));
}

#[test]
fn a_launch_that_is_lost_again_and_again_does_not_stop_the_script() {
    for overlaps in [false, true] {
        let mut world = TestCluster::with_nodes(2);
        let mut request = script_request(2);
        request.own_allocation.iter_mut().for_each(|holds| Arc::make_mut(holds).time_limit_ns = None);
        let job = world.submit_batch(1, 1, request);
        world.start_step(job, StepRequest { overlaps, ..StepRequest::default() }, &[NodeId(2)]);
        // These starts of dcd take more than three leases.
        for start_count in 2..12 {
            world.advance_seconds(20, &[NodeId(1), NodeId(2)]);
            world.step(ClusterEvent::NodeDisconnected { node: NodeId(2) });
            world.take_actions();
            world.register("n2", 1, start_count);
            world.step(ClusterEvent::ListingComplete { node: NodeId(2) });
            world.sync();
            let is_launch = |action: &ClusterAction| matches!(action, ClusterAction::LaunchGang { .. });
            assert!(world.actions.iter().any(is_launch) && !world.has_stopped(), "{overlaps} {start_count}");
        }
    }
}

#[test]
fn a_script_that_ends_before_its_step_fails_unless_its_user_has_stopped_the_step() {
    for (tasks, node) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        for (is_cancelled, state) in [(false, JobEndState::Failed), (true, JobEndState::Completed)] {
            let mut world = TestCluster::with_nodes(2);
            let job = world.submit_batch(1, tasks, two_node_request(tasks));
            (0..tasks - 1).for_each(|task| world.end_attempt(job, task, Outcome::Exited(0)));
            let step = world.srun(job, (tasks > 1).then_some(1), &[NodeId(node)]);
            if is_cancelled {
                world.step(ClusterEvent::Cancel { jobs: vec![step] });
            }
            world.end_attempt(job, tasks - 1, Outcome::Exited(0));
            world.end_by_ordered_stop(step, 0);
            assert_eq!(world.end_state(job), Some(state), "{tasks} tasks, a step on node {node}");
        }
    }
}
