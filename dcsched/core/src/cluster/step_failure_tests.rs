//! Tests of scripts whose srun steps lose a node.

use super::{SECOND, World, script, spec};
use crate::cluster::{Action, Event, JobId, NodeId, Submission, Told};
use dc_model::cluster::{Change, Hold, NodeWants, StepWants, Wants};
use dc_model::job::Array;
use dc_model::{Attempt, Distribution, EndState, JobUuid, MpiFamily, Outcome, StopReason};

impl World {
    fn submit_told(&mut self, record: &[u8], wants: Wants, told: Told) -> JobId {
        let key = [self.cluster.last_job() as u8 + 1; 16];
        let job =
            Submission { uuid: JobUuid(key), key, uid: 1, wants: wants.into(), record: record.into(), told };
        self.step(Event::Submit { request: 1, job: Box::new(job) });
        self.sync();
        self.cluster.job_by_uuid(JobUuid(key)).unwrap()
    }

    /// Submits an srun of `tasks` on `count` of these nodes. The step is detached, and so needs no client.
    fn submit_step(
        &mut self,
        script: JobId,
        step: StepWants,
        tasks: usize,
        count: usize,
        nodes: &[NodeId],
    ) -> JobId {
        let record = vec![1; tasks];
        let told = Told::of(spec(&record).with(|options| {
            (options.is_step, options.mpi, options.failure.keep_going) = (true, Some(MpiFamily::Pmi), true);
            options.distribution = Distribution::Block;
        }));
        let only = nodes.iter().map(|node| format!("n{node}")).collect();
        let wants = Wants {
            allocation: Some(script),
            step: Some(step.into()),
            nodes: NodeWants { nodes_min: count as u32, only, ..NodeWants::default() },
            detached: true,
            no_kill: true,
            ..Wants::default()
        };
        self.submit_told(&record, wants, told)
    }

    /// Starts an srun of one task on each of these nodes.
    pub(super) fn srun(&mut self, script: JobId, task: Option<u32>, nodes: &[NodeId]) -> JobId {
        let step = StepWants { task, ..StepWants::default() };
        let step = self.submit_step(script, step, nodes.len(), nodes.len(), nodes);
        for running in self.cluster.job(step).unwrap().job().unwrap().all_running() {
            let launch = (running.placement.node, running.attempt, running.placement.cpus, running.rank);
            self.launched.insert((step, running.subtask), launch);
        }
        assert_eq!(self.nodes_of(step), nodes);
        step
    }

    /// The different signals that were ordered for a job.
    pub(super) fn signals(&self, id: JobId) -> Vec<u8> {
        let signal = |action: &Action| match action {
            Action::Stop { job, signal, .. } if *job == self.uuid(id) => Some(*signal),
            _ => None,
        };
        let mut signals: Vec<_> = self.seen.iter().filter_map(signal).collect();
        signals.dedup();
        signals
    }

    fn has_rerun(&self, job: JobId) -> bool {
        self.launched.iter().any(|((id, _), (_, attempt, ..))| *id == job && *attempt > Attempt(1))
    }
}

#[test]
fn a_script_that_is_stopped_after_mpirun_has_lost_a_node_does_not_complete() {
    let requeue = |job| Event::Change { job, change: Change { requeue: true, ..Change::default() }.into() };
    let stops: [(&dyn Fn(JobId) -> Event, _); 3] = [
        (&|job| Event::Cancel { jobs: vec![job] }, Some(EndState::Cancelled)),
        (&|job| Event::Stop { job, reason: StopReason::TimeLimit }, Some(EndState::Timeout)),
        // A preemption requeues too.
        (&requeue, None),
    ];
    for (stop, state) in stops {
        for is_lost in [true, false] {
            let mut world = World::of_nodes(3);
            let job = world.batch(1, 1, script(2));
            let step = world.srun(job, None, &[1, 2]);
            world.ends(job, 0, Outcome::Exited(0));
            world.obeys_stop(step, 0);
            world.step(stop(job));
            if is_lost {
                world.pass(80, &[1, 3]);
                assert_eq!((world.end_state(job), world.has_rerun(job)), (state, state.is_none()));
            } else {
                // The script has only left a step behind.
                world.obeys_stop(step, 1);
                assert_eq!(world.end_state(job), Some(EndState::Completed));
            }
        }
    }
}

#[test]
fn tasks_that_are_left_get_sigterm_and_end_before_the_rerun() {
    for (tasks, lost, left) in [(1, 1, 2), (1, 2, 1), (2, 1, 2), (2, 2, 1)] {
        let mut world = World::of_nodes(3);
        let job = world.batch(1, tasks, script(2));
        (0..tasks - 1).for_each(|task| world.ends(job, task, Outcome::Exited(0)));
        let step = world.srun(job, (tasks > 1).then_some(1), &[1, 2]);
        world.pass(80, &[left, 3]);
        if lost == 2 {
            world.obeys_stop(job, tasks - 1);
        }
        world.pass(5, &[left, 3]);
        let case = format!("{tasks} tasks, without node {lost}");
        assert_eq!((world.signals(step), world.has_rerun(job)), (vec![15], false), "{case}");

        world.obeys_stop(step, left - 1);
        world.wait(SECOND);
        assert!(world.has_rerun(job), "{case}");
    }
}

#[test]
fn the_step_of_a_lost_task_neither_meets_nor_stops_its_rerun() {
    // Two tasks at a time, so the array as a whole is not requeued.
    let mut world = World::of_nodes(5);
    let told = Told::of(spec(&[1, 1]).with(|options| options.array = Array::of(vec![0, 1]).ok()));
    let wants = Wants { nodes: NodeWants { ranks_per_node: 1, ..NodeWants::default() }, ..script(4) };
    let job = world.submit_told(&[1, 1], wants, told);
    let step = world.srun(job, Some(0), &[1, 3]);
    world.pass(80, &[2, 3, 4, 5]);
    let has_met = world.has_rerun(job);
    world.obeys_stop(step, 1);
    assert_eq!((has_met, world.has_rerun(job)), (false, true));
    assert_eq!((world.signals(step), world.signals(job)), (vec![15], vec![]));
}

#[test]
fn a_step_that_cannot_start_without_a_lost_node_does_not_wait_for_it() {
    // mpirun names only the other nodes. Two tasks do not fit on the node that is left.
    let steps: [(bool, usize, &[NodeId]); 4] =
        [(true, 1, &[2]), (false, 1, &[2]), (true, 2, &[1, 2]), (false, 2, &[1, 2])];
    for (overlaps, tasks, nodes) in steps {
        for (is_restarted, is_forgotten) in [(false, false), (true, false), (false, true)] {
            let mut world = World::of_nodes(3);
            let job = world.batch(1, 1, script(2));
            world.pass(80, &[1, 3]);
            assert_eq!(world.held_nodes(job), [1, 3]);
            if is_forgotten {
                world.step(Event::Drain { node: 2, drain: true, reason: String::new() });
                world.step(Event::Forget { node: 2 });
                assert_eq!(world.cluster.node_by_name("n2"), None);
            }
            if is_restarted {
                let launched = world.launched;
                world = World { launched, ..World::after(world.records, world.now).pausing() };
                world.register("n1", 1, 1);
                world.lists(job, false);
                world.node("n3", 1);
            }
            let step =
                world.submit_step(job, StepWants { overlaps, ..StepWants::default() }, tasks, 1, nodes);
            let found = (world.end_state(step), world.signals(job));
            assert_eq!(found, (Some(EndState::Failed), vec![15]), "{overlaps} {tasks} {nodes:?}");
        }
    }
}

#[test]
fn a_job_that_waits_for_a_script_does_not_keep_its_replacement_from_it() {
    let mut world = World::of_nodes(2);
    // Without time limits nothing is backfilled.
    let mut wants = script(2);
    wants.holds.iter_mut().for_each(|holds| std::sync::Arc::make_mut(holds).time_limit_ns = None);
    let job = world.batch(1, 1, wants.clone());
    let urgent = world.batch(2, 1, Wants { priority: u32::MAX, ..wants });
    world.pass(80, &[1]);
    assert_eq!(world.held_nodes(job), [1]);
    world.node("n2", 1);
    assert_eq!((world.held_nodes(job), world.held_nodes(urgent)), (vec![1, 2], vec![]));
}

#[test]
fn a_late_end_does_not_count_if_a_step_was_lost_with_the_script() {
    for (has_step, state) in [(true, None), (false, Some(EndState::Completed))] {
        let mut world = World::of_nodes(2);
        let job = world.batch(1, 1, script(2));
        if has_step {
            world.srun(job, None, &[1]);
        }
        world.pass(80, &[2]);
        world.register("n1", 1, 1);
        world.lists(job, true);
        world.succeeds(job);
        assert_eq!(world.end_state(job), state);
    }
}

#[test]
fn a_job_of_a_script_s_last_run_is_refused_until_the_rerun() {
    let mut world = World::of_nodes(1);
    let job = world.batch(1, 1, script(1));
    let is_accepted = |world: &mut World| {
        let last = world.cluster.last_job();
        world.batch(1, 1, Wants { allocation: Some(job), detached: true, ..Wants::default() }) > last
    };
    let change =
        |held, requeue| Event::Change { job, change: Change { requeue, held, ..Change::default() }.into() };
    world.step(change(Some(Hold::ByUser), true));
    world.obeys_stop(job, 0);
    world.wait(SECOND);
    assert!(!is_accepted(&mut world));
    world.step(change(Some(Hold::No), false));
    world.wait(SECOND);
    assert!(world.has_rerun(job) && is_accepted(&mut world));
}
