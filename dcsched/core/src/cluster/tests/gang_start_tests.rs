//! Tests of MPI jobs without restarts that a node refuses or cannot start.

use super::{NO_DIRECTORY, TestCluster, spec};
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::submission::DecodedSubmission;
use dc_model::cluster::ResourceRequest;
use dc_model::{JobEndState, JobId, MpiFamily, NodeId};

fn submit_gang(world: &mut TestCluster, ranks: usize, protects_files: bool) -> JobId {
    let record = vec![1; ranks];
    let decoded = DecodedSubmission::from_spec(spec(&record).with_options(|options| {
        options.mpi = Some(MpiFamily::Pmi);
        options.failure.restarts = 0;
        options.failure.protects_files = protects_files;
    }));
    let request = ResourceRequest { detached: true, ..ResourceRequest::default() };
    world.submit_decoded(&record, request, decoded)
}

/// Notes the job's running ranks, so that the test can report their ends, and returns their nodes.
fn note_launches(world: &mut TestCluster, id: JobId) -> Vec<NodeId> {
    world.launched.clear();
    let view = world.cluster.tables().job(id).unwrap();
    for running in view.job().expect("the job has ended").all_running() {
        let launch = (NodeId(running.placement.node), running.attempt, running.placement.cpus, running.rank);
        world.launched.insert((id, running.subtask), launch);
    }
    world.nodes_of(id)
}

#[test]
fn a_refusal_by_a_node_uses_no_restart() {
    for protects_files in [false, true] {
        let mut world = TestCluster::with_nodes(2);
        let job = submit_gang(&mut world, 1, protects_files);
        assert_eq!(note_launches(&mut world, job), [NodeId(1)]);
        let why = "its dcd must be upgraded".to_owned();
        world.step(ClusterEvent::NodeRefusedJob { node: NodeId(1), job: world.uuid(job), why });
        world.sync();
        assert_eq!(note_launches(&mut world, job), [NodeId(2)], "protects_files: {protects_files}");
    }
}

#[test]
fn a_node_that_cannot_start_a_rank_uses_no_restart() {
    let mut world = TestCluster::with_nodes(3);
    let job = submit_gang(&mut world, 2, false);
    assert_eq!(note_launches(&mut world, job), [NodeId(1), NodeId(2)]);
    world.end_attempt(job, 1, NO_DIRECTORY);
    world.end_by_ordered_stop(job, 0);
    assert_eq!(note_launches(&mut world, job), [NodeId(1), NodeId(3)]);
}

#[test]
fn a_job_fails_if_too_few_nodes_can_start_it() {
    let mut world = TestCluster::with_nodes(3);
    let job = submit_gang(&mut world, 2, false);
    note_launches(&mut world, job);
    world.end_attempt(job, 1, NO_DIRECTORY);
    world.end_attempt(job, 0, NO_DIRECTORY);
    assert_eq!(world.end_state(job), Some(JobEndState::Failed));
}
