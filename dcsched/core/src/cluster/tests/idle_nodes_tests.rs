//! A job on idle nodes runs to its end or is refused, however unequal the nodes are.

use super::{SECOND, TestCluster, spec};
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::moves::drain::fits_on_other_nodes;
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use dc_job::job::JobSpec;
use dc_model::cluster::node::NodeIncarnation;
use dc_model::cluster::{
    LimitResource, LimitScope, MemoryRequest, NodeRequest, PolicyRequest, ResourceRequest, ShapeRequest,
};
use dc_model::syntax::bind;
use dc_model::{
    CpuBind, CpuSet, GresCounts, GresDevice, JobId, JobUuid, MpiFamily, NodeId, Outcome, RankDistribution,
    Topology,
};
use dcsched_fit::{ShapeDemand, ShapeRules};
use dcsched_policy::{QueuePolicy, SchedulingPolicy, SiteCalendar};
use dcsched_state::{ClusterAction, NodeRegistration};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug)]
struct Node {
    cores: u32,
    threads: u32,
    mem_gib: u64,
    gpus: u32,
}

fn node(cores: u32) -> Node {
    Node { cores, threads: 1, mem_gib: 1, gpus: 0 }
}

#[derive(Clone, Default, Debug)]
struct Work {
    /// The cores and the GiB of memory of each subtask.
    subtasks: Vec<(u8, u64)>,
    ranks: u32,
    ranks_min: Option<u32>,
    mpi: Option<MpiFamily>,
    bind: Option<CpuBind>,
    has_gpu: bool,
    is_cyclic: bool,
    oversubscribes: bool,
    queue: String,
    retry_mem_permille: u32,
    nodes: NodeRequest,
}

impl Work {
    fn new(ranks: u32, binding: &str) -> Self {
        let bind = Some(bind::parse(binding).unwrap().bind);
        Self { subtasks: vec![(1, 0); ranks as usize], ranks, bind, ..Self::default() }
    }

    fn gang_on(mut self, nodes: u32) -> Self {
        self.mpi = Some(MpiFamily::Pmi);
        self.nodes.nodes_min = nodes;
        self.nodes.nodes_max = nodes;
        self
    }

    fn spec(&self) -> JobSpec {
        let cores: Vec<u8> = self.subtasks.iter().map(|(cores, _)| *cores).collect();
        let mut spec = spec(&cores);
        for (need, (_, mem_gib)) in spec.needs.iter_mut().zip(&self.subtasks) {
            need.mem_bytes = mem_gib << 30;
        }
        spec.options.ranks = self.ranks;
        spec.options.ranks_min = self.ranks_min;
        spec.options.mpi = self.mpi;
        spec.options.failure.growth.mem_permille = self.retry_mem_permille;
        spec.options.bind = self.bind.clone();
        if self.has_gpu {
            spec.options.resources = GresCounts::parse("gpu:1").unwrap();
        }
        if self.is_cyclic {
            spec.options.distribution = RankDistribution::Cyclic;
        }
        if self.oversubscribes {
            spec.options.oversubscribe = true;
            spec.ranks_per_core = self.ranks * u32::from(*cores.iter().max().unwrap());
        }
        spec
    }
}

pub(super) fn add_idle_node(
    world: &mut TestCluster,
    name: &str,
    topology: Topology,
    memory_max_bytes: u64,
    devices: Vec<GresDevice>,
) {
    world.step(ClusterEvent::Registered(Box::new(NodeRegistration {
        name: name.to_owned(),
        incarnation: NodeIncarnation { boot_id: [1; 16], start_count: 1, state_dir_id: [1; 16] },
        uptime_ns: 0,
        topology,
        speed_permille: 0,
        memory_max_bytes,
        devices,
    })));
    let node = world.cluster.tables().node_by_name(name).unwrap();
    world.step(ClusterEvent::ListingComplete { node });
}

fn cluster_of(nodes: &[Node]) -> TestCluster {
    let mut world = TestCluster::new();
    for (at, node) in nodes.iter().enumerate() {
        let name = format!("n{}", at + 1);
        let mut topology = Topology::uniform(node.cores, 2, 2);
        for core in &mut topology.cores {
            core.cpus = (0..node.threads).map(|thread| core.logical + thread * node.cores).collect();
        }
        let domain_bytes = (node.mem_gib << 30).div_ceil(topology.numa.len() as u64);
        for domain in &mut topology.numa {
            domain.memory_bytes = domain_bytes;
        }
        let gpu = |index| GresDevice { kind: "gpu".to_owned(), index, numa: None, model: String::new() };
        add_idle_node(&mut world, &name, topology, node.mem_gib << 30, (0..node.gpus).map(gpu).collect());
    }
    world.sync();
    world
}

/// Idle nodes in the queue `normal`, and in the queue `urgent` that preempts it.
fn cluster_with_urgent_queue(nodes: &[Node]) -> TestCluster {
    let mut world = cluster_of(nodes);
    let normal = QueuePolicy { name: "normal".to_owned(), ..QueuePolicy::default() };
    let urgent = QueuePolicy { name: "urgent".to_owned(), preempts: vec![0], ..QueuePolicy::default() };
    let policy = SchedulingPolicy { queues: vec![normal, urgent], ..SchedulingPolicy::default() };
    world.step(ClusterEvent::Policy(Box::new((policy, SiteCalendar::default()))));
    world
}

fn submission(key: u8, work: &Work) -> JobSubmission {
    let mut request =
        ResourceRequest { nodes: work.nodes.clone(), detached: true, ..ResourceRequest::default() };
    let queues = Vec::from_iter(work.queue.split(',').map(str::to_owned));
    request.scheduling.queue.clone_from(&queues[0]);
    if queues.len() > 1 {
        request.policy = PolicyRequest { queues, ..PolicyRequest::default() }.into_shared();
    }
    JobSubmission {
        uuid: JobUuid([key; 16]),
        key: [key; 16],
        uid: 1000,
        resource_request: Box::new(request),
        record: [key][..].into(),
        decoded: DecodedSubmission::from_spec(work.spec()),
    }
}

fn submit(world: &mut TestCluster, key: u8, work: &Work) -> Result<JobId, String> {
    try_submit(world, submission(key, work))
}

/// Submits a job. The error is the scheduler's refusal.
pub(super) fn try_submit(world: &mut TestCluster, job: JobSubmission) -> Result<JobId, String> {
    world.step(ClusterEvent::Submit { request: job.key[0].into(), job: Box::new(job) });
    world.sync();
    for action in note_gangs(world) {
        match action {
            ClusterAction::Accepted { job, .. } => return Ok(job),
            ClusterAction::Refused { text, .. } => return Err(text),
            _ => {}
        }
    }
    panic!("the submission got no answer");
}

/// Adds the ranks of gangs to the launched attempts, and returns all actions.
fn note_gangs(world: &mut TestCluster) -> Vec<ClusterAction> {
    let actions = world.take_actions();
    for action in &actions {
        let ClusterAction::LaunchGang { node, job, attempt, members, .. } = action else { continue };
        for member in members {
            for subtask in &member.subtasks {
                world
                    .launched
                    .insert((*job, *subtask), (*node, *attempt, member.placement.cpus.clone(), member.rank));
            }
        }
    }
    actions
}

/// The node and the CPUs of each running subtask of a job.
fn places(world: &mut TestCluster, job: JobId) -> String {
    note_gangs(world);
    let mut places = Vec::new();
    for ((id, _), (node, _, cpus, _)) in &world.launched {
        if *id == job {
            places.push(format!("n{node}:{cpus}"));
        }
    }
    places.join(" ")
}

/// The places of a job's subtasks on idle nodes, or the refusal.
fn start(nodes: &[Node], work: &Work) -> String {
    let mut world = cluster_of(nodes);
    match submit(&mut world, 1, work) {
        Ok(job) => places(&mut world, job),
        Err(refusal) => refusal,
    }
}

#[test]
fn ranks_get_the_cpus_of_their_map() {
    let nodes = [Node { gpus: 2, ..node(8) }; 2];
    assert_eq!(start(&nodes, &Work { has_gpu: true, ..Work::new(2, "map_cpu:7,5") }), "n1:7 n1:5");
    assert_eq!(start(&nodes, &Work::new(2, "mask_cpu:0xf0,0x6")), "n1:4-7 n1:1,2");
    assert_eq!(start(&nodes, &Work::new(4, "map_cpu:7,5")), "n1:7 n1:5 n2:7 n2:5");
    assert_eq!(start(&nodes, &Work::new(4, "map_cpu:7,5,3,1").gang_on(2)), "n1:7 n1:5 n2:3 n2:1");
    assert_eq!(start(&nodes, &Work::new(4, "map_cpu:7,5").gang_on(0)), "n1:7 n1:5 n2:7 n2:5");
}

#[test]
fn a_rank_waits_for_its_busy_cpu_and_holds_no_other() {
    let mut world = cluster_of(&[node(2)]);
    let first = submit(&mut world, 1, &Work::new(1, "map_cpu:1")).unwrap();
    let second = submit(&mut world, 2, &Work::new(1, "map_cpu:1")).unwrap();
    let third = submit(&mut world, 3, &Work::new(1, "core")).unwrap();
    assert_eq!(
        world.cluster.status().pending_reason_text(second),
        "waits for the CPUs that its --bind names"
    );
    assert_eq!(places(&mut world, third), "n1:0");
    world.end_attempt(first, 0, Outcome::Exited(0));
    assert_eq!(places(&mut world, second), "n1:1");
}

#[test]
fn a_gang_reserves_only_nodes_with_the_cpus_of_its_map() {
    let mut world = cluster_of(&[node(2), node(4)]);
    submit(&mut world, 1, &Work::new(1, "map_cpu:3")).unwrap();
    let gang = submit(&mut world, 2, &Work::new(2, "map_cpu:0,3").gang_on(1)).unwrap();
    let reserved = &world.cluster.tables.pass.backfill_of(gang).unwrap().nodes;
    assert_eq!(Vec::from_iter(reserved.keys()), [&NodeId(2)]);
}

#[test]
fn a_drain_moves_no_job_whose_cpus_the_other_nodes_lack() {
    for (other_cores, stays) in [(2, true), (4, false)] {
        for work in [Work::new(1, "map_cpu:3"), Work::new(1, "map_cpu:3").gang_on(0)] {
            let mut world = cluster_of(&[node(4), node(other_cores)]);
            let job = submit(&mut world, 1, &work).unwrap();
            world.step(ClusterEvent::Drain { node: NodeId(1), drain: true, reason: String::new() });
            assert_eq!(fits_on_other_nodes(&world.cluster.tables, job), !stays);
        }
    }
}

#[test]
fn a_gang_shares_the_cores_that_its_queue_may_use() {
    let mut world = cluster_of(&[node(4)]);
    let mut policy = SchedulingPolicy::default();
    policy.queues[0].shape_rules.cores_per_node_max = 1;
    world.step(ClusterEvent::Policy(Box::new((policy, SiteCalendar::default()))));
    let gang =
        submit(&mut world, 1, &Work { oversubscribes: true, ..Work::new(2, "core").gang_on(0) }).unwrap();
    assert_eq!(places(&mut world, gang), "n1:0 n1:0");
}

#[test]
fn a_cpu_map_counts_against_limits_with_its_cores_and_nodes() {
    let nodes = [Node { threads: 2, ..node(4) }; 3];
    for (work, resource, least) in [
        (Work::new(2, "mask_cpu:0x77,0x8"), LimitResource::Cores, 3),
        (Work::new(2, "mask_cpu:0x77,0x8").gang_on(0), LimitResource::Cores, 4),
        (Work::new(2, "mask_cpu:0x77").gang_on(0), LimitResource::Cores, 6),
        (Work::new(3, "map_cpu:0").gang_on(0), LimitResource::Nodes, 3),
    ] {
        assert!(submit(&mut limited_cluster(&nodes, resource.clone(), least - 1), 1, &work).is_err());
        let mut world = limited_cluster(&nodes, resource, least);
        let job = submit(&mut world, 1, &work).unwrap();
        assert_eq!(run_all(&mut world), [job]);
    }
}

#[test]
fn a_gang_that_needs_the_cores_kept_for_gpus_is_refused() {
    let mut world = cluster_of(&[node(4), Node { gpus: 1, ..node(4) }]);
    let mut policy = SchedulingPolicy::default();
    policy.queues[0].shape_rules.cores_kept_per_gpu = 3;
    world.step(ClusterEvent::Policy(Box::new((policy, SiteCalendar::default()))));
    assert!(submit(&mut world, 1, &Work::new(6, "none").gang_on(0)).is_err());
    let gang = submit(&mut world, 2, &Work::new(5, "none").gang_on(0)).unwrap();
    assert_eq!(places(&mut world, gang), "n1: n1: n1: n1: n2:");
}

#[test]
fn only_a_script_with_gpus_or_shards_is_offered_the_cores_kept_for_gpus() {
    let world = cluster_of(&[Node { gpus: 1, ..node(4) }]);
    let size = world.cluster.tables().node_size(NodeId(1)).unwrap();
    for (gres, cores) in [("fpga:1", 1), ("gpu:a100:1", 4), ("shard:1", 4)] {
        let request =
            ShapeRequest { gres_per_node: GresCounts::parse(gres).unwrap(), ..ShapeRequest::default() };
        let demand = ShapeDemand::new(request, ShapeRules { cores_kept_per_gpu: 3, ..ShapeRules::default() });
        assert_eq!(demand.idle_offer(NodeId(1), size).cores, cores, "{gres}");
    }
}

#[test]
fn a_gang_is_spread_as_evenly_as_its_nodes_allow() {
    let gang = Work::new(4, "none").gang_on(2);
    assert_eq!(start(&[node(4), node(1)], &gang), "n1: n1: n1: n2:");
    let with_gpus = Node { gpus: 1, ..node(2) };
    assert_eq!(start(&[node(1), with_gpus, with_gpus], &gang), "n2: n2: n3: n3:");

    let mut world = cluster_of(&[node(4), node(4)]);
    let other = world.submit(1, &[3]);
    world.take_actions();
    let job = submit(&mut world, 2, &gang).unwrap();
    assert_eq!(places(&mut world, job), "");
    world.end_attempt(other, 0, Outcome::Exited(0));
    assert_eq!(places(&mut world, job), "n1: n1: n2: n2:");
}

#[test]
fn unequal_ranks_on_one_node_need_only_the_sum_of_their_memory() {
    for binding in ["core", "map_cpu:0,1"] {
        let gang =
            Work { subtasks: vec![(1, 3), (1, 1)], mpi: Some(MpiFamily::OpenMpi), ..Work::new(2, binding) };
        assert_eq!(start(&[Node { mem_gib: 4, ..node(2) }], &gang), "n1:0 n1:1");
    }
}

#[test]
fn a_gang_with_one_large_rank_runs_on_nodes_that_hold_all_its_memory() {
    let mut gang = Work { subtasks: vec![(1, 0), (1, 0), (1, 0), (1, 3)], ..Work::new(4, "none").gang_on(0) };
    gang.nodes.ranks_per_node = 2;
    assert_eq!(start(&[Node { mem_gib: 3, ..node(2) }; 2], &gang), "n1: n1: n2: n2:");
}

#[test]
fn a_range_starts_with_the_ranks_that_its_nodes_were_taken_for() {
    let subtasks = vec![(1, 0), (1, 1), (1, 3), (2, 1), (2, 3), (2, 0), (1, 0)];
    let range = Work { subtasks, ranks_min: Some(2), ..Work::new(3, "mask_cpu:0x12,0x2").gang_on(2) };
    let mut world = cluster_of(&[Node { mem_gib: 9, ..node(8) }; 2]);
    let job = submit(&mut world, 1, &range).unwrap();
    assert_eq!(run_all(&mut world), [job]);
}

#[test]
fn an_exclusive_gang_may_use_the_memory_of_all_numa_domains() {
    let mut gang = Work { subtasks: vec![(1, 2); 3], ..Work::new(3, "none").gang_on(0) };
    gang.nodes.exclusive = true;
    assert_eq!(start(&[Node { mem_gib: 6, ..node(4) }], &gang), "n1: n1: n1:");
}

#[test]
fn one_large_subtask_does_not_keep_small_ones_from_small_nodes() {
    let nodes = [Node { mem_gib: 8, ..node(1) }, Node { mem_gib: 2, ..node(2) }];
    for (subtasks, wanted) in [
        (vec![(1, 8), (1, 1), (1, 1)], "n1: n2: n2:"),
        (vec![(1, 8), (2, 1)], "n1: n2:"),
        (vec![(1, 8), (1, 0), (1, 8)], "n1: n2:"),
    ] {
        let ranks = subtasks.len() as u32;
        assert_eq!(start(&nodes, &Work { subtasks, ..Work::new(ranks, "none") }), wanted);
    }
}

#[test]
fn a_wide_subtask_reserves_or_preempts_a_node_without_the_memory_of_the_largest() {
    for queue in ["normal", "urgent"] {
        let mut world =
            cluster_with_urgent_queue(&[Node { mem_gib: 2, ..node(2) }, Node { mem_gib: 8, ..node(1) }]);
        let mut small = Work::new(1, "none");
        small.nodes.only.push("n1".to_owned());
        let first = submit(&mut world, 1, &small).unwrap();
        let sweep = Work { subtasks: vec![(1, 8), (2, 1)], queue: queue.to_owned(), ..Work::new(2, "none") };
        let sweep = submit(&mut world, 2, &sweep).unwrap();
        world.end_attempt(sweep, 0, Outcome::Exited(0));
        world.wait(10 * SECOND);
        let later = submit(&mut world, 3, &small).unwrap();
        assert_eq!(places(&mut world, later), "");
        let is_preempted = world.cluster.preemption.victims().keys().any(|victim| victim.job == first);
        assert_eq!(is_preempted, queue == "urgent");
    }
}

/// Idle nodes in one queue, with a limit for each user.
fn limited_cluster(nodes: &[Node], resource: LimitResource, max: u64) -> TestCluster {
    cluster_with_limits(nodes, vec![(LimitScope::User, (resource, max))])
}

fn cluster_with_limits(nodes: &[Node], limits: Vec<(LimitScope, (LimitResource, u64))>) -> TestCluster {
    let mut world = cluster_of(nodes);
    let mut policy = SchedulingPolicy::default();
    for (scope, (resource, max)) in limits {
        policy.queues[0].limits.add(scope, resource, max);
    }
    world.step(ClusterEvent::Policy(Box::new((policy, SiteCalendar::default()))));
    world
}

#[test]
fn a_gang_starts_if_what_it_holds_is_within_a_limit() {
    let mut world = limited_cluster(&[node(2)], LimitResource::Cores, 3);
    let gang = submit(&mut world, 1, &Work { oversubscribes: true, ..Work::new(4, "none").gang_on(0) });
    assert_eq!(places(&mut world, gang.unwrap()), "n1: n1: n1: n1:");

    let mut world = limited_cluster(&[node(8)], LimitResource::Cores, 2);
    let range = Work { oversubscribes: true, ranks_min: Some(1), ..Work::new(3, "none").gang_on(0) };
    let gang = submit(&mut world, 1, &range).unwrap();
    assert_eq!(run_all(&mut world), [gang]);

    let mut world = limited_cluster(&[Node { mem_gib: 8, ..node(3) }], LimitResource::Memory, 4 << 30);
    let range = Work { subtasks: vec![(1, 1); 4], ranks_min: Some(3), ..Work::new(4, "none").gang_on(0) };
    let gang = submit(&mut world, 1, &range);
    assert_eq!(places(&mut world, gang.unwrap()), "n1: n1: n1: n1:");
}

#[test]
fn an_exclusive_job_is_refused_if_its_only_nodes_exceed_a_limit() {
    let nodes = [node(2), Node { gpus: 2, mem_gib: 8, ..node(8) }];
    let mut on_second = Work::new(1, "core");
    on_second.nodes.only.push("n2".to_owned());
    for (mut work, resource, max) in [
        (Work::new(1, "map_cpu:7"), LimitResource::Cores, 6),
        (Work { subtasks: vec![(3, 0)], ..Work::new(1, "core") }, LimitResource::Cores, 6),
        (Work { subtasks: vec![(1, 4)], ..Work::new(1, "core") }, LimitResource::Cores, 6),
        (Work::new(9, "core").gang_on(0), LimitResource::Cores, 9),
        (on_second, LimitResource::Gpus, 1),
    ] {
        work.nodes.exclusive = true;
        let refusal = submit(&mut limited_cluster(&nodes, resource, max), 1, &work).unwrap_err();
        assert!(refusal.contains("the job needs"), "{refusal}");
    }
}

#[test]
fn an_exclusive_gang_takes_the_nodes_that_its_limit_allows() {
    let mut gang = Work::new(8, "none").gang_on(2);
    gang.nodes.exclusive = true;
    let mut world = limited_cluster(&[node(6), node(2), node(5)], LimitResource::Cores, 8);
    let job = submit(&mut world, 1, &gang).unwrap();
    assert_eq!(places(&mut world, job), "n1: n1: n1: n1: n1: n1: n2: n2:");

    let mut world = limited_cluster(&[node(6), node(3), node(5)], LimitResource::Cores, 7);
    gang.ranks = 7;
    let refusal = submit(&mut world, 1, &gang).unwrap_err();
    assert!(refusal.contains("may have 7 cores") && refusal.ends_with("leave out --exclusive"), "{refusal}");
}

#[test]
fn a_wide_exclusive_gang_finds_the_nodes_without_gpus() {
    let mut nodes = vec![Node { gpus: 1, ..node(2) }; 100];
    nodes.extend([node(1); 200]);
    let mut gang = Work::new(200, "none").gang_on(0);
    gang.nodes.exclusive = true;
    let mut world = limited_cluster(&nodes, LimitResource::Gpus, 1);
    let job = submit(&mut world, 1, &gang).unwrap();
    assert_eq!(places(&mut world, job).split(' ').count(), 200);
}

#[test]
fn a_job_with_several_queues_runs_in_one_that_would_take_it_alone() {
    let mut world = cluster_of(&[Node { mem_gib: 8, ..node(4) }]);
    let free = QueuePolicy { name: "free".to_owned(), ..QueuePolicy::default() };
    let mut capped = QueuePolicy { name: "capped".to_owned(), ..QueuePolicy::default() };
    capped.shape_rules.memory_max = MemoryRequest::PerNode(1 << 30);
    let policy = SchedulingPolicy { queues: vec![capped, free], ..SchedulingPolicy::default() };
    world.step(ClusterEvent::Policy(Box::new((policy, SiteCalendar::default()))));
    let gang = Work {
        subtasks: vec![(1, 1); 4],
        queue: "capped,free".to_owned(),
        ..Work::new(4, "none").gang_on(0)
    };
    let job = submit(&mut world, 1, &gang).unwrap();
    assert_eq!(places(&mut world, job), "n1: n1: n1: n1:");
    assert_eq!(world.cluster.tables().queue_label(job), "free");
}

#[test]
fn ranks_with_several_subtasks_keep_to_the_memory_max_of_each_node() {
    let range = Work { subtasks: vec![(1, 1); 6], ranks_min: Some(2), ..Work::new(6, "none").gang_on(0) };
    let pairs = Work { ranks: 3, ranks_min: None, ..range.clone() };
    for (work, cores, wanted) in [
        (&range, &[4][..], None),
        (&range, &[1, 4], Some("n1: n1: n1: n2: n2: n2:")),
        (&pairs, &[4], None),
        (&pairs, &[4, 4, 4], Some("n1: n1: n2: n2: n3: n3:")),
    ] {
        let nodes = Vec::from_iter(cores.iter().map(|cores| Node { mem_gib: 16, ..node(*cores) }));
        let mut world = cluster_of(&nodes);
        let mut policy = SchedulingPolicy::default();
        policy.queues[0].shape_rules.memory_max = MemoryRequest::PerNode(3 << 30);
        world.step(ClusterEvent::Policy(Box::new((policy, SiteCalendar::default()))));
        let job = submit(&mut world, 1, work).ok();
        let started = job.map(|job| places(&mut world, job));
        let sorted = started.map(|places| {
            let mut nodes = Vec::from_iter(places.split(' '));
            nodes.sort_unstable();
            nodes.join(" ")
        });
        assert_eq!(sorted.as_deref(), wanted);
    }
}

#[test]
fn a_range_whose_fewest_ranks_fit_no_node_reserves_or_preempts_for_more() {
    for queue in ["normal", "urgent"] {
        let mut world = cluster_with_urgent_queue(&[Node { mem_gib: 8, ..node(4) }; 2]);
        let small = Work { subtasks: vec![(1, 6)], ..Work::new(1, "none") };
        submit(&mut world, 1, &small).unwrap();
        let gang = Work::new(4, "none").gang_on(0);
        let range = Work { subtasks: vec![(1, 3); 4], ranks_min: Some(1), queue: queue.to_owned(), ..gang };
        submit(&mut world, 2, &range).unwrap();
        world.wait(10 * SECOND);
        let later = submit(&mut world, 3, &small).unwrap();
        assert_eq!(places(&mut world, later), "");
        assert_eq!(world.cluster.preemption.victims().len(), usize::from(queue == "urgent"));
    }
}

#[test]
fn a_retry_gets_no_more_than_the_memory_max_of_its_queue() {
    for memory_max in [MemoryRequest::PerNode(4 << 30), MemoryRequest::PerCpu(2 << 30)] {
        let mut world = cluster_of(&[Node { mem_gib: 16, ..node(2) }]);
        let mut policy = SchedulingPolicy::default();
        policy.queues[0].shape_rules.memory_max = memory_max;
        world.step(ClusterEvent::Policy(Box::new((policy, SiteCalendar::default()))));
        let work = Work { subtasks: vec![(2, 1)], retry_mem_permille: 10_000, ..Work::new(1, "core") };
        let job = submit(&mut world, 1, &work).unwrap();
        world.end_attempt(job, 0, Outcome::OutOfMemory);
        assert_eq!(world.cluster.tables().requested_memory_bytes(job), 4 << 30);
    }
}

#[test]
fn a_gang_gets_a_core_for_each_rank_if_unequal_nodes_have_enough() {
    let nodes = [node(1), node(1), Node { gpus: 1, ..node(3) }];
    let gang = Work::new(4, "core").gang_on(2);
    let range = Work { ranks_min: Some(2), ..gang.clone() };
    let sharing = Work { oversubscribes: true, ..gang };
    for work in [range, sharing] {
        let places = start(&nodes, &work);
        assert_eq!(BTreeSet::from_iter(places.split(' ')).len(), 4, "{places}");
    }
    let too_large_for_one =
        Work { subtasks: vec![(1, 1); 3], ranks_min: Some(1), ..Work::new(3, "none").gang_on(0) };
    assert_eq!(start(&[node(1); 3], &too_large_for_one), "n1: n2: n3:");
}

#[test]
fn a_job_that_idle_nodes_cannot_run_is_refused() {
    let nodes = [node(4), Node { gpus: 1, ..node(2) }];
    let wide = Work { subtasks: vec![(3, 0); 2], ..Work::new(2, "core") };
    for (work, words) in [
        (Work::new(2, "map_cpu:0,4"), "--bind names CPUs 4 "),
        (Work::new(2, "map_cpu:0,4").gang_on(0), "--bind names CPUs 4 "),
        (Work::new(3, "map_cpu:0").gang_on(0), "no room for 3 MPI ranks at once: change -n or --bind"),
        (Work { has_gpu: true, ..wide.clone() }, "it needs 1 node with 3 cores and gpu"),
        (Work { mpi: None, ..wide.gang_on(2) }, "it needs 2 nodes with 3 cores, and there is 1"),
    ] {
        let refusal = start(&nodes, &work);
        assert!(refusal.contains(words), "{refusal}");
    }
}

prop_compose! {
    fn any_node()(cores in 1..9u32, threads in 1..3u32, mem_gib in 1..13u64, gpus in 0..4u32) -> Node {
        Node { cores, threads, mem_gib, gpus }
    }
}

prop_compose! {
    fn any_node_request()(
        (nodes_min, nodes_max) in select(&[(0, 0), (0, 0), (1, 1), (2, 2), (3, 3), (1, 2), (2, 3)]),
        ranks_per_node in select(&[0, 0, 0, 1, 2, 3]),
        excludes_first in prop::bool::weighted(0.1),
        exclusive in prop::bool::weighted(0.15),
    ) -> NodeRequest {
        let except = if excludes_first { vec!["n1".to_owned()] } else { Vec::new() };
        NodeRequest { nodes_min, nodes_max, ranks_per_node, only: Vec::new(), except, exclusive }
    }
}

fn any_binding() -> impl Strategy<Value = CpuBind> {
    let entry = vec(0..7u32, 1..3).prop_map(CpuSet::from_iter);
    prop_oneof![
        select(vec![CpuBind::Core, CpuBind::Thread, CpuBind::Numa, CpuBind::None]),
        vec(entry, 1..5).prop_map(CpuBind::Fixed),
    ]
}

prop_compose! {
    fn any_work()(
        mut subtasks in vec((select(&[1u8, 1, 1, 2, 3]), select(&[0u64, 0, 1, 3])), 1..9),
        are_equal in any::<bool>(),
        ranks in 1..9u32,
        ranks_min in prop::option::weighted(0.3, 1..5u32),
        mpi in select(&[None, None, Some(MpiFamily::Pmi), Some(MpiFamily::Pmi), Some(MpiFamily::OpenMpi)]),
        bind in any_binding(),
        has_gpu in prop::bool::weighted(0.25),
        is_cyclic in prop::bool::weighted(0.2),
        oversubscribes in prop::bool::weighted(0.2),
        nodes in any_node_request(),
    ) -> Work {
        if are_equal {
            subtasks = vec![subtasks[0]; subtasks.len()];
        }
        let ranks = ranks.min(subtasks.len() as u32);
        let ranks_min = ranks_min.filter(|least| *least < ranks && mpi == Some(MpiFamily::Pmi));
        Work { subtasks, ranks, ranks_min, mpi, bind: Some(bind), has_gpu, is_cyclic, oversubscribes, nodes, ..Work::default() }
    }
}

fn any_limit() -> impl Strategy<Value = (LimitScope, (LimitResource, u64))> {
    let amount = prop_oneof![
        (1..13u64).prop_map(|cores| (LimitResource::Cores, cores)),
        (1..13u64).prop_map(|gib| (LimitResource::Memory, gib << 30)),
        (0..5u64).prop_map(|gpus| (LimitResource::Gpus, gpus)),
        (1..4u64).prop_map(|nodes| (LimitResource::Nodes, nodes)),
    ];
    (select(vec![LimitScope::User, LimitScope::Job]), amount)
}

/// Ends attempts until nothing runs. Returns the jobs that have succeeded.
fn run_all(world: &mut TestCluster) -> Vec<JobId> {
    let mut succeeded = Vec::new();
    loop {
        world.wait(SECOND / 10);
        for action in note_gangs(world) {
            if let ClusterAction::Ended { job, status: 0 } = action {
                succeeded.push(job);
            }
        }
        let Some(&(job, subtask)) = world.launched.keys().next() else { break };
        world.end_attempt(job, subtask.0, Outcome::Exited(0));
    }
    succeeded.sort_unstable();
    succeeded
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_accepted_job_runs_to_its_end(nodes in vec(any_node(), 1..5), jobs in vec(any_work(), 1..4), limits in vec(any_limit(), 0..3)) {
        let mut world = cluster_with_limits(&nodes, limits);
        let mut accepted = Vec::new();
        for (key, work) in (1..).zip(&jobs) {
            accepted.extend(submit(&mut world, key, work));
        }
        prop_assert_eq!(run_all(&mut world), accepted);
    }
}
