//! Tests that a job has the same kind at its submission, after a replay and after a snapshot.

use super::{ARRAY_RECORD_TAG, TestCluster, spec};
use crate::cluster::Cluster;
use dc_model::JobId;
use dc_model::cluster::{
    AllocationRequest, JobKind, NodeRequest, ResourceRequest, ShapeRequest, StepRequest,
};

fn script_request() -> ResourceRequest {
    let nodes = NodeRequest { nodes_min: 1, ..NodeRequest::default() };
    let allocation = AllocationRequest { nodes, cores: 1, ..AllocationRequest::default() };
    ResourceRequest { own_allocation: Some(allocation.into()), detached: true, ..ResourceRequest::default() }
}

#[test]
fn kinds_survive_a_replay_and_a_snapshot() {
    let mut world = TestCluster::new();
    world.add_node("a", 8);
    let script = world.submit_with(1, &[1], script_request());
    let interactive = ResourceRequest { detached: false, no_requeue: true, ..script_request() };
    let nested = ResourceRequest { allocation: Some(script), ..ResourceRequest::default() };
    let kinds = [
        (script, JobKind::Script),
        (world.submit_with(2, &[1], interactive), JobKind::Interactive),
        (world.submit_with(3, &[1], nested), JobKind::Nested),
        (world.submit(4, &[ARRAY_RECORD_TAG, 1, 2]), JobKind::Array),
        (world.submit(5, &[1]), JobKind::Direct),
    ];
    let replayed = TestCluster::from_journal(world.records.clone(), 0);
    let bytes = world.cluster.tables().snapshot().to_vec();
    let restored = TestCluster::from_journal_with(Vec::new(), 0, |cluster| {
        *cluster =
            Cluster::from_snapshot(cluster.tables.config, &bytes, &mut |_, job| Some(spec(job))).unwrap();
    });
    for cluster in [&world.cluster, &replayed.cluster, &restored.cluster] {
        for (job, kind) in kinds {
            assert_eq!(cluster.tables().job(job).unwrap().kind(), kind, "job {job}");
        }
    }
}

#[test]
fn the_outer_job_tells_a_gather_from_a_nested_job() {
    let inner = ResourceRequest { allocation: Some(JobId(1)), ..ResourceRequest::default() };
    let shape = ShapeRequest { has_task_allocations: true, ..ShapeRequest::default() };
    let array = ResourceRequest { shape: Some(shape.into()), ..ResourceRequest::default() };
    assert_eq!(JobKind::of_request(&array, None), JobKind::Array);
    assert_eq!(JobKind::of_request(&inner, Some(&array)), JobKind::Nested);
    assert_eq!(JobKind::of_request(&inner, Some(&ResourceRequest::default())), JobKind::Gather);
    let step = ResourceRequest { step: Some(StepRequest::default().into()), ..inner };
    assert_eq!(JobKind::of_request(&step, Some(&ResourceRequest::default())), JobKind::Step);
}
