//! A script on idle nodes starts within its limits or is refused, however unequal the nodes are.

use super::idle_nodes::{add_idle_node, try_submit};
use super::{SECOND, TestCluster, spec};
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use dc_model::cluster::{
    AllocationRequest, LimitResource, LimitScope, MemoryRequest, NodeRequest, RequiredNode, ResourceRequest,
    ShapeRequest,
};
use dc_model::{GresCounts, GresDevice, JobId, JobUuid, Outcome, Topology};
use dcsched_policy::{SchedulingPolicy, SiteCalendar};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

const GIB: u64 = 1 << 30;

#[derive(Clone, Copy, Debug)]
struct Node {
    cores: u32,
    mem_gib: u64,
    /// The type of each GPU, as one letter.
    gpus: &'static str,
}

fn node(cores: u32, mem_gib: u64, gpus: &'static str) -> Node {
    Node { cores, mem_gib, gpus }
}

fn of_type(name: &str, max: u64) -> (LimitResource, u64) {
    (LimitResource::GpusOfType(name.to_owned()), max)
}

fn on_nodes(count: u32) -> ShapeRequest {
    ShapeRequest { nodes_min: count, nodes_max: count, ..ShapeRequest::default() }
}

fn gres(text: &str) -> GresCounts {
    GresCounts::parse(text).unwrap()
}

/// Idle nodes in one queue, with limits for each user.
fn cluster_of(nodes: &[Node], limits: &[(LimitResource, u64)], memory_max: MemoryRequest) -> TestCluster {
    let mut world = TestCluster::new();
    let limited_gpu_types = vec!["gpu:a".to_owned(), "gpu:b".to_owned()];
    let mut policy = SchedulingPolicy { limited_gpu_types, ..SchedulingPolicy::default() };
    policy.queues[0].shape_rules.memory_max = memory_max;
    for (resource, max) in limits {
        policy.queues[0].limits.add(LimitScope::User, resource.clone(), *max);
    }
    world.step(ClusterEvent::Policy(Box::new((policy, SiteCalendar::default()))));
    for (number, node) in (1..).zip(nodes) {
        let name = format!("n{number}");
        let mut topology = Topology::uniform(node.cores, 1, 1);
        topology.numa[0].memory_bytes = node.mem_gib * GIB;
        let mut devices = Vec::new();
        for (index, model) in (0..).zip(node.gpus.chars()) {
            devices.push(GresDevice { kind: "gpu".to_owned(), index, numa: None, model: model.to_string() });
        }
        add_idle_node(&mut world, &name, topology, node.mem_gib * GIB, devices);
    }
    world.sync();
    world
}

/// Submits a script. The error is the scheduler's refusal.
fn submit(world: &mut TestCluster, key: u8, shape: &ShapeRequest) -> Result<JobId, String> {
    let nodes = NodeRequest { nodes_min: shape.nodes_min, ..NodeRequest::default() };
    let request = ResourceRequest {
        own_allocation: Some(AllocationRequest { nodes, ..AllocationRequest::default() }.into()),
        shape: Some(shape.clone().into()),
        detached: true,
        ..ResourceRequest::default()
    };
    let job = JobSubmission {
        uuid: JobUuid([key; 16]),
        key: [key; 16],
        uid: 1000,
        resource_request: Box::new(request),
        record: [1][..].into(),
        decoded: DecodedSubmission::from_spec(spec(&[1])),
    };
    try_submit(world, job)
}

fn nodes_of(world: &TestCluster, job: JobId) -> Vec<u32> {
    let nodes = world.cluster.tables().nodes_in_use(job);
    nodes.into_iter().map(|(node, _)| node.0).collect()
}

/// The nodes that a script gets on idle nodes, or the refusal.
fn start(nodes: &[Node], limits: &[(LimitResource, u64)], shape: &ShapeRequest) -> Result<Vec<u32>, String> {
    let mut world = cluster_of(nodes, limits, MemoryRequest::Default);
    let job = submit(&mut world, 1, shape)?;
    Ok(nodes_of(&world, job))
}

/// Ends scripts until none runs. Returns those that have run.
fn run_all(world: &mut TestCluster) -> Vec<JobId> {
    let mut have_run = Vec::new();
    loop {
        world.wait(SECOND / 10);
        let Some(&(job, subtask)) = world.launched.keys().next() else { break };
        world.end_attempt(job, subtask.0, Outcome::Exited(0));
        have_run.push(job);
    }
    have_run.sort_unstable();
    have_run
}

#[test]
fn all_memory_is_taken_on_a_node_that_the_limit_allows() {
    // The node with less memory for each core is tried first.
    let nodes = [node(8, 8, ""), node(3, 4, "")];
    let limits = [(LimitResource::Memory, 6 * GIB)];
    for is_exclusive in [false, true] {
        let shape =
            ShapeRequest { memory: MemoryRequest::All, cpus_per_task: 3, is_exclusive, ..on_nodes(1) };
        assert_eq!(start(&nodes, &limits, &shape), Ok(vec![2]));
    }
}

#[test]
fn a_node_that_exceeds_a_limit_is_not_reserved() {
    let nodes = [node(8, 8, ""), node(3, 4, "")];
    let mut world = cluster_of(&nodes, &[(LimitResource::Memory, 6 * GIB)], MemoryRequest::Default);
    let second = RequiredNode { name: "n2".to_owned(), tasks: 0 };
    let small = ShapeRequest { memory: MemoryRequest::PerNode(GIB), ..on_nodes(1) };
    submit(&mut world, 1, &ShapeRequest { required_nodes: vec![second], ..small.clone() }).unwrap();
    submit(&mut world, 2, &ShapeRequest { memory: MemoryRequest::All, is_exclusive: true, ..on_nodes(1) })
        .unwrap();
    let later = submit(&mut world, 3, &small).unwrap();
    assert_eq!(nodes_of(&world, later), [1]);
}

#[test]
fn a_script_that_exceeds_the_limit_of_a_gpu_type_on_any_nodes_is_refused() {
    let nodes = [node(4, 8, "aa"), node(4, 8, "aa"), node(4, 8, "b")];
    let limits = [of_type("a", 1)];
    for shape in [
        ShapeRequest { gres_per_node: gres("gpu:2"), ..on_nodes(1) },
        ShapeRequest { gres_per_node: gres("gpu:1"), ..on_nodes(3) },
        ShapeRequest { gpus: gres("gpu:3"), nodes_max: 0, ..on_nodes(1) },
        ShapeRequest { is_exclusive: true, ..on_nodes(2) },
    ] {
        let refusal = start(&nodes, &limits, &shape).unwrap_err();
        assert!(refusal.contains("may have 1 GPU"), "{refusal}");
    }
    let one_of_each = ShapeRequest { gres_per_node: gres("gpu:1"), ..on_nodes(2) };
    assert_eq!(start(&nodes, &limits, &one_of_each), Ok(vec![2, 3]));
}

#[test]
fn a_script_gets_both_gpus_of_a_node_if_the_limit_allows_the_one_of_its_type() {
    for is_exclusive in [false, true] {
        let shape = ShapeRequest { gpus: gres("gpu:2"), is_exclusive, ..on_nodes(1) };
        assert_eq!(start(&[node(4, 8, "ab")], &[of_type("a", 1)], &shape), Ok(vec![1]));
    }
}

#[test]
fn gpus_are_divided_unevenly_if_only_that_meets_the_limit_of_a_type() {
    let in_total = ShapeRequest { gpus: gres("gpu:3"), ..on_nodes(2) };
    let per_task = ShapeRequest { gres_per_task: gres("gpu:1"), tasks: 3, ..on_nodes(2) };
    for shape in [in_total, per_task] {
        for (one, other) in [("ab", "aa"), ("aa", "ab"), ("bbbb", "aaa"), ("aaa", "bbbb")] {
            let limit = of_type("a", if one.len() == 2 { 2 } else { 1 });
            assert_eq!(start(&[node(4, 8, one), node(3, 8, other)], &[limit], &shape), Ok(vec![1, 2]));
        }
    }
}

prop_compose! {
    fn any_node()(cores in 1..9u32, mem_gib in 1..9u64, gpus in select(&["", "", "a", "aa", "b", "bbbb", "ab"])) -> Node {
        Node { cores, mem_gib, gpus }
    }
}

prop_compose! {
    fn any_shape()(
        (nodes_min, nodes_max) in select(&[(1, 0), (1, 0), (1, 1), (2, 2), (3, 3), (1, 3), (2, 4)]),
        tasks in select(&[0, 0, 2, 3, 4, 6]),
        cpus_per_task in select(&[0, 0, 2, 3]),
        is_exclusive in prop::bool::weighted(0.3),
        memory in select(&[
            MemoryRequest::Default,
            MemoryRequest::All,
            MemoryRequest::PerNode(2 * GIB),
            MemoryRequest::PerCpu(GIB),
        ]),
        gpus in select(&["gpu:1", "gpu:2", "gpu:3", "gpu:a:1", "gpu:b:2"]),
        gpu_option in 0..6,
    ) -> ShapeRequest {
        let mut shape = ShapeRequest {
            nodes_min,
            nodes_max,
            prefers_most_nodes: nodes_max > nodes_min,
            spreads_tasks: nodes_max > 0 || is_exclusive,
            tasks: if tasks > 0 { tasks.max(nodes_min) } else { 0 },
            cpus_per_task,
            is_exclusive,
            memory,
            ..ShapeRequest::default()
        };
        match gpu_option {
            0 => shape.gres_per_node = gres(gpus),
            1 => shape.gres_per_task = gres(gpus),
            2 => shape.gpus = gres(gpus),
            _ => {}
        }
        shape
    }
}

fn any_limit() -> impl Strategy<Value = (LimitResource, u64)> {
    prop_oneof![
        (1..13u64).prop_map(|cores| (LimitResource::Cores, cores)),
        (1..13u64).prop_map(|gib| (LimitResource::Memory, gib * GIB)),
        (0..5u64).prop_map(|gpus| (LimitResource::Gpus, gpus)),
        (1..4u64).prop_map(|nodes| (LimitResource::Nodes, nodes)),
        (0..3u64).prop_map(|gpus| of_type("a", gpus)),
        (0..4u64).prop_map(|gpus| of_type("b", gpus)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_accepted_script_runs(
        nodes in vec(any_node(), 1..6),
        shapes in vec(any_shape(), 1..4),
        limits in vec(any_limit(), 1..4),
        memory_max in select(&[MemoryRequest::Default, MemoryRequest::Default, MemoryRequest::PerCpu(GIB)]),
    ) {
        let mut world = cluster_of(&nodes, &limits, memory_max);
        let mut accepted = Vec::new();
        for (key, shape) in (1..).zip(&shapes) {
            accepted.extend(submit(&mut world, key, shape));
        }
        prop_assert_eq!(run_all(&mut world), accepted);
    }
}
