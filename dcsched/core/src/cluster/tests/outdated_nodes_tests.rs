//! Tests of jobs with an option that the dcd of some nodes is too old for.

use super::{TestCluster, spec};
use crate::cluster::{ClusterAction, ClusterEvent, DecodedSubmission, JobId, NodeId, NodeRegistration};
use dc_model::cluster::ResourceRequest;
use dc_model::cluster::node::NodeIncarnation;
use dc_model::{Attempt, MpiFamily, Topology};

const REASON: &str = "n1 cannot run it: its dcd must be upgraded for --stall";

/// Starts the dcd of a node with one core.
fn start_dcd(world: &mut TestCluster, name: &str, start_count: u64, is_outdated: bool) -> NodeId {
    world.step(ClusterEvent::Registered(Box::new(NodeRegistration {
        name: name.to_owned(),
        incarnation: NodeIncarnation { boot_id: [1; 16], start_count, state_dir_id: [1; 16] },
        uptime_ns: world.now,
        topology: Topology::uniform(1, 1, 1),
        speed_permille: 0,
        memory_max_bytes: 0,
        devices: Vec::new(),
        is_outdated,
    })));
    let node = world.cluster.nodes().node_by_name(name).unwrap();
    world.step(ClusterEvent::ListingComplete { node });
    world.sync();
    node
}

fn submit_with_stall(world: &mut TestCluster, ranks: usize, mpi: Option<MpiFamily>) -> JobId {
    let record = vec![1; ranks];
    let decoded = DecodedSubmission::from_spec(spec(&record).with_options(|options| {
        options.mpi = mpi;
        options.failure.stall_s = Some(60);
    }));
    let mut request = ResourceRequest { detached: true, ..ResourceRequest::default() };
    request.nodes.nodes_min = u32::try_from(ranks).unwrap();
    world.submit_decoded(&record, request, decoded)
}

/// The nodes that were told to open a starter for a job.
fn starter_nodes(world: &TestCluster, id: JobId) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    for action in &world.actions {
        if let ClusterAction::OpenStarter { node, job } = action
            && *job == id
        {
            nodes.push(*node);
        }
    }
    nodes.sort();
    nodes
}

#[test]
fn a_job_is_never_sent_to_an_outdated_node() {
    for mpi in [None, Some(MpiFamily::Pmi)] {
        let mut world = TestCluster::new();
        let old = start_dcd(&mut world, "n1", 1, true);
        let new = start_dcd(&mut world, "n2", 1, false);
        let job = submit_with_stall(&mut world, 1, mpi);
        assert_eq!(starter_nodes(&world, job), [new], "{mpi:?}");
        let explanation = world.cluster.status().explain_job(job);
        assert!(explanation.contains("avoids 1 node where dcd must be upgraded"), "{explanation}");
        let plain = world.submit(100, &[1]);
        assert_eq!(world.nodes_of(plain), [old]);
    }
}

#[test]
fn an_mpi_job_says_that_it_waits_for_an_upgrade_and_then_has_its_first_attempt() {
    let mut world = TestCluster::new();
    let old = start_dcd(&mut world, "n1", 1, true);
    let new = start_dcd(&mut world, "n2", 1, false);
    let job = submit_with_stall(&mut world, 2, Some(MpiFamily::Pmi));
    assert_eq!(starter_nodes(&world, job), []);
    assert_eq!(world.cluster.status().pending_reason_text(job), REASON);
    assert_eq!(world.cluster.status().slurm_reason_code(job), "ReqNodeNotAvail");
    start_dcd(&mut world, "n1", 2, false);
    assert_eq!(starter_nodes(&world, job), [old, new]);
    let view = world.cluster.jobs().get(job).unwrap();
    let attempts: Vec<_> = view.job().unwrap().all_running().iter().map(|running| running.attempt).collect();
    assert_eq!(attempts, [Attempt(1); 2]);
}

#[test]
fn a_job_that_waits_for_a_busy_node_does_not_blame_an_outdated_one() {
    let mut world = TestCluster::new();
    start_dcd(&mut world, "n1", 1, true);
    start_dcd(&mut world, "n2", 1, false);
    submit_with_stall(&mut world, 1, None);
    let second = submit_with_stall(&mut world, 1, None);
    assert_eq!(
        world.cluster.status().pending_reason_text(second),
        "waits for 1 node with 1 free core; 0 have that"
    );
}
