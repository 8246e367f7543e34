//! Arrays with lanes and allocations without a job, as earlier releases have stored them.
//!
//! The array in `old/` has five tasks, of which two run at a time. Each needs two cores on two nodes other than n5.

use super::{ARRAY_RECORD_TAG, SECOND, TestCluster, spec};
use crate::cluster::Cluster;
use crate::cluster::event::ClusterEvent;
use dc_job::job::JobSpec;
use dc_model::cluster::{AllocationRequest, Change, ClusterRecord, PolicyChange, ResourceRequest};
use dc_model::codec::ByteLayout;
use dc_model::stored::StoredFormat;
use dc_model::{CpuSet, JobId, JobUuid, NodeId, Outcome};
use dcsched_state::ClusterConfig;
use std::sync::Arc;

const ARRAY: JobId = JobId(1);

/// The record of an array with lanes names the cores that a task has on a node.
fn old_spec(record: &[u8]) -> JobSpec {
    let mut spec = spec(record);
    spec.needs = spec.needs.iter().map(|need| dc_job::job::SubtaskNeed { cores: 2, ..*need }).collect();
    spec
}

fn stored_request() -> ResourceRequest {
    ResourceRequest::from_bytes(include_bytes!("old/lanes.request")).unwrap()
}

fn submitted(request: ResourceRequest) -> ClusterRecord {
    ClusterRecord::Submitted {
        job: ARRAY,
        uuid: JobUuid([1; 16]),
        key: [1; 16],
        uid: 1000,
        resource_request: request.into(),
        record: [ARRAY_RECORD_TAG, 2, 5].into(),
    }
}

fn holds(node: u32) -> ClusterRecord {
    let cpus = CpuSet::from_iter([0, 1]);
    ClusterRecord::AllocationHolds {
        allocation: JobId(1),
        node: NodeId(node),
        cpus,
        devices: Vec::new(),
        share: None,
    }
}

fn start(snapshot: &[u8], records: &[ClusterRecord]) -> TestCluster {
    let mut cluster =
        Cluster::from_snapshot(ClusterConfig::default(), snapshot, &mut |_, it| Some(old_spec(it)))
            .unwrap()
            .with_spec_decoder(|_, it| Some(old_spec(it)));
    for record in records {
        cluster.replay(record, |_, it| Some(old_spec(it))).unwrap();
    }
    cluster.set_last_seq(records.len() as u64);
    let mut world =
        TestCluster { cluster, now: 100 * SECOND, records: records.to_vec(), ..TestCluster::new() };
    world.step(ClusterEvent::Start);
    assert!(world.cluster.tables.durable.allocations.is_empty());
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        let node = world.add_node(name, 2);
        world.step(ClusterEvent::Drain { node, drain: false, reason: String::new() });
    }
    world.sync();
    world
}

/// Ends the tasks that run, after a check of what they hold. Returns their indices.
fn finish_running_tasks(world: &mut TestCluster) -> Vec<u32> {
    let running: Vec<_> =
        world.launched.iter().map(|((_, subtask), (node, ..))| (subtask.0, *node)).collect();
    for &(task, first) in &running {
        let nodes = world.cluster.tables().nodes_of_script(ARRAY, Some(task), first);
        assert!(
            nodes.len() == 2 && nodes.iter().all(|it| it.cores == 2 && it.node != NodeId(5)),
            "{nodes:?}"
        );
    }
    running.iter().for_each(|(task, _)| world.end_attempt(ARRAY, *task, Outcome::Exited(0)));
    running.into_iter().map(|(task, _)| task).collect()
}

/// Runs two tasks, restarts the scheduler on its old and new records, and runs the others. Returns their indices.
fn finish_array(snapshot: &[u8], records: &[ClusterRecord]) -> Vec<u32> {
    let mut world = start(snapshot, records);
    let request = world.cluster.tables().job(ARRAY).unwrap().resource_request();
    assert_eq!((request.cores_and_nodes(true), &request.policy), ([4, 2], &None));
    (1..=5).for_each(|node| {
        world.step(ClusterEvent::Drain { node: NodeId(node), drain: true, reason: String::new() })
    });
    let mut tasks = finish_running_tasks(&mut world);
    assert_eq!(tasks.len(), 2);
    let mut world = start(snapshot, &world.records);
    while !world.launched.is_empty() {
        tasks.extend(finish_running_tasks(&mut world));
    }
    assert_eq!(world.cluster.tables().job(ARRAY).unwrap().status(), Some(0));
    tasks.sort_unstable();
    tasks
}

#[test]
fn a_half_finished_array_with_lanes_continues_from_a_snapshot() {
    assert_eq!(finish_array(include_bytes!("old/lanes-waiting.state"), &[]), [2, 3, 4]);
    // Here the array has lost a node, so the snapshot has the lanes of the others, and task 1 has not been reported.
    assert_eq!(finish_array(include_bytes!("old/lanes-short.state"), &[]), [1, 2, 3, 4]);
}

#[test]
fn an_array_with_lanes_continues_from_a_journal() {
    let change = Change {
        ticket: Some(stored_request().scheduling),
        policy: Some(PolicyChange::default().into()),
        ..Change::default()
    };
    // The stored change ends with a number of lanes.
    let mut bytes = StoredFormat::to_bytes(&change);
    bytes.splice(bytes.len() - 1.., [1, 2, 0, 0, 0]);
    let change = Box::new(StoredFormat::from_bytes(&bytes).unwrap());
    // Release 0.2.0 has stored no number of lanes.
    for request in [stored_request(), ResourceRequest { policy: None, ..stored_request() }] {
        let mut records = vec![submitted(request)];
        records.extend((1..=4).map(holds));
        records.extend([
            ClusterRecord::AllocationBegan { allocation: ARRAY, at: 0 },
            ClusterRecord::AllocationDrops { allocation: ARRAY, node: NodeId(4) },
            ClusterRecord::Requeued { job: ARRAY },
            ClusterRecord::Changed { job: ARRAY, change: Box::clone(&change) },
        ]);
        assert_eq!(finish_array(&[], &records), [0, 1, 2, 3, 4]);
    }
}

#[test]
fn an_array_that_had_fewer_lanes_than_its_throttle_gets_the_throttle() {
    let mut request = stored_request();
    Arc::make_mut(request.policy.as_mut().unwrap()).array_lanes = 1;
    Arc::make_mut(request.own_allocation.as_mut().unwrap()).nodes.nodes_min = 2;
    assert_eq!(finish_array(&[], &[submitted(request)]), [0, 1, 2, 3, 4]);
}

#[test]
fn an_allocation_without_a_job_ends_at_the_start() {
    let allocation = JobId(1);
    let resource_request = AllocationRequest::default().into();
    let mut world = start(
        &[],
        &[ClusterRecord::Allocation { allocation, key: [1; 16], uid: 1000, resource_request }, holds(1)],
    );
    assert!(world.records.contains(&ClusterRecord::AllocationEnded { allocation }));
    let job = world.submit(2, &[2; 5]);
    assert_eq!((job, world.nodes_of(job).len()), (JobId(2), 5));
}
