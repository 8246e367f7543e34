//! Seeded random requests on unequal nodes, with moves between queues and restarts of the scheduler. Nothing is
//! overbooked, every job gets what it asked for, and a job is refused, or the first one waits, only if a search through
//! all sets of nodes finds no room. `DC_SEEDS` sets the number of seeds.

use dc_model::GresCounts;
use dc_model::cluster::{Change, MemoryRequest, ResourceRequest, SchedulingInfo, ShapeRequest};
use dcsched::sim::SimRng;
use dcsched::sim::site::{SECOND_NS, SimSite, SiteObservation, gpu_devices, node_topology, script_request};
use dcsched_core::cluster::{
    ClusterEvent, JobId, NodeId, NodeWeights, QueuePolicy, SchedulingPolicy, ScriptNode, ShapeRules,
    SiteCalendar,
};
use dcsched_core::cluster::{fair_share_rows, queue_rows};
use std::collections::BTreeMap;

const GIB: u64 = 1 << 30;

/// Cores, GiB and GPUs.
type Room = [u64; 3];

fn gpus(count: u64) -> GresCounts {
    GresCounts::from_options(Some(&count.to_string()), None).unwrap()
}

fn count(asked: &GresCounts) -> u64 {
    asked.get("gpu").unwrap_or(0).into()
}

fn rules(change: impl FnOnce(&mut SchedulingPolicy)) -> ClusterEvent {
    let queue = |name: &str| QueuePolicy { name: name.to_owned(), ..QueuePolicy::default() };
    let mut policy = SchedulingPolicy { queues: vec![queue("a"), queue("b")], ..SchedulingPolicy::default() };
    // Jobs start in the order of their numbers.
    (policy.size_weight, policy.age_weight, policy.share_weight) = (0, 0, 0);
    change(&mut policy);
    ClusterEvent::Policy(Box::new((policy, SiteCalendar::default())))
}

fn add_nodes(site: &mut SimSite, nodes: &[Room]) {
    for (number, [cores, gib, gpus]) in (1..).zip(nodes) {
        site.add_node(
            &format!("n{number}"),
            node_topology(*cores as u32, gib * GIB),
            &gpu_devices(*gpus as u32),
        );
    }
}

fn site_of(nodes: &[Room], rules: ClusterEvent) -> SimSite {
    let mut site = SimSite::default();
    site.journal = Some(Vec::new());
    site.step(rules);
    add_nodes(&mut site, nodes);
    site
}

fn random_request(random: &mut SimRng) -> ShapeRequest {
    let mut maybe = |permille, most| if random.chance(permille) { random.between(1, most) } else { 0 };
    let (nodes_min, tasks) = (maybe(400, 3) as u32, maybe(600, 14) as u32);
    let mut request = ShapeRequest {
        nodes_min,
        nodes_max: if nodes_min > 0 { nodes_min + maybe(300, 2) as u32 } else { 0 },
        spreads_tasks: nodes_min > 0,
        tasks: if tasks > 0 { tasks.max(nodes_min) } else { 0 },
        tasks_per_node: maybe(200, 4) as u32,
        cpus_per_task: maybe(400, 3) as u32,
        cpus_per_node_min: maybe(100, 6) as u32,
        is_exclusive: maybe(100, 1) > 0,
        ..ShapeRequest::default()
    };
    request.prefers_most_nodes = request.nodes_max > nodes_min;
    let kind = maybe(450, 3);
    match kind {
        1 => request.gres_per_node = gpus(maybe(1000, 3)),
        2 => request.gres_per_task = gpus(maybe(1000, 2)),
        3 => request.gpus = gpus(maybe(1000, 6).max(nodes_min.into())),
        _ => {}
    }
    request.cpus_per_gpu = if kind > 0 { maybe(300, 3) as u32 } else { 0 };
    request.memory = match maybe(800, 7) {
        0 => MemoryRequest::Default,
        1..=3 => MemoryRequest::PerNode(maybe(1000, 40) * GIB),
        4 if kind > 0 => MemoryRequest::PerGpu(maybe(1000, 16) * GIB),
        5 => MemoryRequest::All,
        _ => MemoryRequest::PerCpu(maybe(1000, 8) * GIB),
    };
    request
}

/// The cores, bytes and GPUs that so many tasks, and GPUs of the total, need on a node of this size.
fn need(request: &ShapeRequest, size: Room, tasks: u64, of_total: u64) -> Room {
    let gpus = count(&request.gres_per_node) + count(&request.gres_per_task) * tasks + of_total;
    let cores = (tasks * u64::from(request.cpus_per_task.max(1)))
        .max(gpus * u64::from(request.cpus_per_gpu))
        .max(request.cpus_per_node_min.into());
    let bytes = match request.memory {
        MemoryRequest::Default => 0,
        MemoryRequest::PerNode(bytes) => bytes,
        MemoryRequest::PerCpu(bytes) => bytes * cores,
        MemoryRequest::PerGpu(bytes) => bytes * gpus,
        MemoryRequest::All => size[1] * GIB,
    };
    [cores, bytes, gpus]
}

/// Whether any division of the tasks and GPUs between any of the nodes fits. `free` has bytes.
fn has_room(request: &ShapeRequest, sizes: &[Room], free: &[Room]) -> bool {
    let (all_tasks, all_gpus) = (u64::from(request.tasks), count(&request.gpus));
    // The numbers of nodes, tasks and GPUs that the nodes so far can have.
    let mut reached = std::collections::BTreeSet::from([[0u64; 3]]);
    for (size, free) in sizes.iter().zip(free) {
        if free[1] == 0 || request.is_exclusive && free[0] < size[0] {
            continue;
        }
        let each = u64::from(request.tasks_per_node);
        let tasks = match (all_tasks, each) {
            (0, _) => each.max(1)..=each.max(1),
            (_, 0) => 1..=all_tasks,
            _ => 1..=each,
        };
        for before in reached.clone() {
            for (tasks, gpus) in
                tasks.clone().flat_map(|tasks| (all_gpus.min(1)..=all_gpus).map(move |gpus| (tasks, gpus)))
            {
                let after =
                    [before[0] + 1, if all_tasks > 0 { before[1] + tasks } else { 0 }, before[2] + gpus];
                let fits =
                    need(request, *size, tasks, gpus).iter().zip(free).all(|(need, free)| need <= free);
                reached.extend((fits && after[1] <= all_tasks && after[2] <= all_gpus).then_some(after));
            }
        }
    }
    let most = if request.nodes_max > 0 { request.nodes_max } else { u32::MAX };
    (request.nodes_min.max(1)..=most.min(sizes.len() as u32))
        .any(|nodes| reached.contains(&[nodes.into(), all_tasks, all_gpus]))
}

fn check_request_is_met(request: &ShapeRequest, sizes: &[Room], nodes: &[ScriptNode]) {
    let most = if request.nodes_max > 0 { request.nodes_max } else { u32::MAX };
    assert!((request.nodes_min.max(1)..=most).contains(&(nodes.len() as u32)), "{request:?} {nodes:?}");
    let tasks: u32 = nodes.iter().map(|it| it.tasks).sum();
    let wanted =
        if request.tasks > 0 { request.tasks } else { nodes.len() as u32 * request.tasks_per_node.max(1) };
    assert_eq!(tasks, wanted, "{request:?} {nodes:?}");
    let gpus: usize = nodes.iter().map(|it| it.devices.len()).sum();
    assert!(gpus as u64 >= count(&request.gpus), "{request:?} {nodes:?}");
    for it in nodes {
        let (size, has_gpus) = (sizes[it.node.index() - 1], it.devices.len() as u64);
        let of_total = if request.is_exclusive {
            count(&request.gpus).min(1)
        } else {
            has_gpus.min(count(&request.gpus))
        };
        let [cores, bytes, gpus] = need(request, size, it.tasks.into(), of_total);
        let is_met = match request.is_exclusive {
            true => {
                u64::from(it.cores) == size[0]
                    && cores <= size[0]
                    && it.mem_bytes >= bytes
                    && has_gpus >= gpus
            }
            false => [it.cores.into(), it.mem_bytes, has_gpus] == [cores, bytes, gpus],
        };
        assert!(
            is_met && (request.tasks_per_node == 0 || it.tasks <= request.tasks_per_node),
            "{request:?} {it:?}"
        );
    }
}

/// The nodes of each running script and task.
fn running(site: &SimSite, job: JobId, array_tasks: Option<u32>) -> Vec<Vec<ScriptNode>> {
    let tasks: Vec<_> = array_tasks.map_or(vec![None], |count| (1..=count).map(Some).collect());
    let nodes = |task| {
        Some(site.core.tables().nodes_of_script(
            job,
            task,
            NodeId(site.core.tables().placement_of(job, task)?.node),
        ))
    };
    tasks.into_iter().filter_map(nodes).collect()
}

fn check_state(
    site: &SimSite,
    sizes: &[Room],
    jobs: &BTreeMap<JobId, (ShapeRequest, Option<u32>)>,
    is_in_order: bool,
) {
    let mut used = vec![[0; 3]; sizes.len()];
    let mut cards = std::collections::BTreeSet::new();
    for (job, (request, array_tasks)) in jobs {
        for nodes in running(site, *job, *array_tasks) {
            check_request_is_met(request, sizes, &nodes);
            for it in nodes {
                let sum = &mut used[it.node.index() - 1];
                *sum =
                    [sum[0] + u64::from(it.cores), sum[1] + it.mem_bytes, sum[2] + it.devices.len() as u64];
                assert!(
                    it.devices.iter().all(|device| cards.insert((it.node, device.index))),
                    "a GPU is given twice"
                );
            }
        }
    }
    for (used, size) in used.iter().zip(sizes) {
        assert!(used[0] <= size[0] && used[1] <= size[1] * GIB, "{used:?} of {size:?} are given out");
    }
    let waits = |job: &&JobId| {
        site.core.tables().job(**job).is_some_and(|it| it.status().is_none() && it.first_launch().is_none())
    };
    if let Some((job, (request, None))) = jobs
        .iter()
        .find(|(job, _)| {
            waits(job)
                || jobs[job].1.is_some()
                    && site.core.tables().job(**job).is_some_and(|it| it.status().is_none())
        })
        .filter(|_| is_in_order)
    {
        let free = |(at, size): (usize, &Room)| {
            let node = site.core.tables().node(NodeId(at as u32 + 1)).unwrap();
            let cores = size[0] - u64::from(node.total_and_used_cores().1);
            [cores, size[1] * GIB - node.memory_used_bytes(), size[2] - used[at][2]]
        };
        let free: Vec<_> = sizes.iter().enumerate().map(free).collect();
        assert!(!has_room(request, sizes, &free), "job {job} waits beside {free:?}: {request:?}");
    }
}

fn run_seed(seed: u64) {
    let random = &mut SimRng::new(seed);
    let node = |_| {
        [
            random.between(2, 8),
            8 << random.below(4),
            if random.chance(500) { random.between(1, 4) } else { 0 },
        ]
    };
    let sizes: Vec<Room> = (0..2 + seed % 4).map(node).collect();
    let idle: Vec<Room> = sizes.iter().map(|it| [it[0], it[1] * GIB, it[2]]).collect();
    let (mut site, mut jobs, mut is_in_order) = (site_of(&sizes, rules(|_| ())), BTreeMap::new(), true);
    for _ in 0..40 {
        let (shape, seconds) = (random_request(random), random.between(1, 50));
        let array_tasks = random.chance(150).then(|| random.between(1, 4) as u32);
        let limit = random.chance(700).then_some((seconds + random.between(1, 50)) * SECOND_NS);
        let is_possible = has_room(&shape, &sizes, &idle);
        let is_away = seed % 2 == 1 && random.chance(50);
        if is_away {
            site.restart(rules(|_| ())).unwrap();
        }
        match site.submit_shape(script_request(1, 1, limit), shape.clone(), array_tasks, seconds * SECOND_NS)
        {
            Ok(job) => assert!(
                is_possible && jobs.insert(job, (shape, array_tasks)).is_none(),
                "accepted: {:?} {sizes:?}",
                jobs.get(&job)
            ),
            Err(why) => assert!(!is_possible, "{why}: {shape:?} {sizes:?}"),
        }
        if is_away {
            add_nodes(&mut site, &sizes);
        }
        if let Some(job) = jobs.keys().next_back().copied().filter(|_| seed % 2 == 1 && random.chance(100)) {
            let ticket = Some(SchedulingInfo::from_names(Some("b"), None).unwrap());
            site.step(ClusterEvent::Change { job, change: Box::new(Change { ticket, ..Change::default() }) });
        }
        // A requeued or moved job may be behind others.
        is_in_order &= seed.is_multiple_of(2);
        site.run_until(site.now + random.below(12) * SECOND_NS);
        check_state(&site, &sizes, &jobs, is_in_order);
    }
    while let Some(end) = site.next_subtask_end() {
        site.run_until(end);
        check_state(&site, &sizes, &jobs, is_in_order);
    }
    assert_eq!(site.core.tables().unfinished_job_count(), 0);
    assert!(
        site.core
            .tables()
            .all_nodes()
            .all(|node| node.total_and_used_cores().1 == 0 && node.memory_used_bytes() == 0)
    );
}

#[test]
fn random_requests_are_met_and_nothing_is_overbooked() {
    let count = dc_test_support::random::count_from_env("DC_SEEDS", 60);
    for seed in 0..count {
        assert!(std::panic::catch_unwind(|| run_seed(seed)).is_ok(), "seed {seed}");
    }
    println!("trust: random requests on unequal nodes: {count} sites");
}

/// Submits a script that runs for long, and returns its nodes, each as its number, tasks, cores and GiB.
fn start(site: &mut SimSite, shape: ShapeRequest) -> Result<Vec<[u64; 4]>, String> {
    let job = site.submit_shape(script_request(1, 1, None), shape, None, 1000 * SECOND_NS)?;
    let nodes = running(site, job, None).concat();
    Ok(nodes
        .iter()
        .map(|it| [it.node.0.into(), it.tasks.into(), it.cores.into(), it.mem_bytes / GIB])
        .collect())
}

fn tasks(tasks: u32) -> ShapeRequest {
    ShapeRequest { tasks, ..ShapeRequest::default() }
}

#[test]
fn small_jobs_keep_off_gpu_and_large_memory_nodes_unless_weights_say_otherwise() {
    let nodes = [[8, 32, 2], [8, 512, 0], [16, 64, 0], [8, 32, 0]];
    let order = |rules| {
        let site = &mut site_of(&nodes, rules);
        [8, 8, 8, 8, 8].map(|count| start(site, tasks(count)).unwrap()[0][0])
    };
    assert_eq!(order(rules(|_| ())), [4, 3, 3, 2, 1]);
    let weights = NodeWeights { by_node: [("n1".to_owned(), 1)].into(), of_others: 5 };
    assert_eq!(order(rules(|it| it.node_weights = weights)), [1, 4, 3, 3, 2]);
}

#[test]
fn tasks_take_few_nodes_and_a_range_takes_many() {
    let site = || site_of(&[[4, 16, 0], [6, 24, 0], [8, 32, 0]], rules(|_| ()));
    assert_eq!(start(&mut site(), tasks(11)).unwrap(), [[1, 4, 4, 0], [3, 7, 7, 0]]);
    let range = ShapeRequest {
        nodes_min: 1,
        nodes_max: 4,
        prefers_most_nodes: true,
        spreads_tasks: true,
        ..tasks(14)
    };
    assert_eq!(start(&mut site(), range).unwrap(), [[1, 4, 4, 0], [2, 5, 5, 0], [3, 5, 5, 0]]);
    assert!(start(&mut site(), tasks(19)).unwrap_err().starts_with("19 tasks of 1 core do not fit"));
}

#[test]
fn queue_gives_default_memory_and_cores_and_caps_memory() {
    let site = |memory_max| {
        let shape_rules = ShapeRules {
            memory_default: MemoryRequest::PerCpu(2 * GIB),
            memory_max,
            cores_per_gpu: 3,
            ..ShapeRules::default()
        };
        site_of(&[[16, 64, 4]], rules(|it| it.queues[0].shape_rules = shape_rules))
    };
    let with_gpus = ShapeRequest { gres_per_node: gpus(2), ..tasks(1) };
    let large = ShapeRequest { memory: MemoryRequest::PerNode(30 * GIB), ..tasks(1) };
    let by_cpu = &mut site(MemoryRequest::PerCpu(8 * GIB));
    assert_eq!(start(by_cpu, with_gpus.clone()).unwrap(), [[1, 1, 6, 12]]);
    assert_eq!(start(by_cpu, ShapeRequest { cpus_per_task: 1, ..with_gpus }).unwrap(), [[1, 1, 1, 2]]);
    assert_eq!(start(by_cpu, large.clone()).unwrap(), [[1, 1, 4, 30]]);
    assert!(start(&mut site(MemoryRequest::PerNode(20 * GIB)), large).unwrap_err().contains("memory_max"));
}

#[test]
fn tasks_of_an_array_start_one_by_one_on_several_nodes() {
    let mut site = site_of(&[[3, 16, 0], [3, 16, 0]], rules(|_| ()));
    let shape = ShapeRequest { nodes_min: 2, nodes_max: 2, ..ShapeRequest::default() };
    site.submit_shape(ResourceRequest::default(), shape, Some(5), 10 * SECOND_NS).unwrap();
    site.run_until(100 * SECOND_NS);
    let launches = site.observations.iter().filter(|it| matches!(it.1, SiteObservation::Launched(..)));
    assert_eq!(launches.map(|it| it.0 / SECOND_NS).collect::<Vec<_>>(), [0, 0, 0, 10, 10]);
}

#[test]
fn nodes_are_reserved_for_a_job_that_waits_for_memory() {
    let mut site = site_of(&[[8, 32, 0]], rules(|_| ()));
    let mut submit = |gib, seconds: u64| {
        let shape = ShapeRequest { memory: MemoryRequest::PerNode(gib * GIB), ..tasks(1) };
        site.submit_shape(
            script_request(1, 1, Some((seconds + 1) * SECOND_NS)),
            shape,
            None,
            seconds * SECOND_NS,
        )
        .unwrap()
    };
    let jobs = [submit(16, 10), submit(30, 10), submit(8, 100), submit(2, 100), submit(8, 5)];
    site.run_until(1000 * SECOND_NS);
    let start = |job| {
        site.observations.iter().find(|it| matches!(it.1, SiteObservation::Launched(id, _) if id == job))
    };
    assert_eq!(jobs.map(|job| start(job).unwrap().0 / SECOND_NS), [0, 10, 20, 0, 0]);
}

#[test]
fn limits_count_the_cores_of_the_chosen_shape() {
    let whole = |nodes_min, nodes_max| ShapeRequest {
        nodes_min,
        nodes_max,
        prefers_most_nodes: nodes_max > nodes_min,
        is_exclusive: true,
        ..ShapeRequest::default()
    };
    let of_cores = |cpus_per_task, shape| ShapeRequest { cpus_per_task, is_exclusive: false, ..shape };
    for (shape, tasks, cores) in [
        (whole(2, 2), None, 12),
        (of_cores(5, whole(1, 4)), None, 10),
        (of_cores(2, whole(3, 3)), Some(9), 12),
    ] {
        let nodes = [[4, 16, 0], [8, 32, 0], [16, 64, 0], [16, 64, 0]];
        let mut site = site_of(
            &nodes,
            rules(|policy| {
                policy.site_limits.add(
                    dc_model::cluster::LimitScope::User,
                    dc_model::cluster::LimitResource::Cores,
                    13,
                )
            }),
        );
        site.submit_shape(script_request(1, 1, None), shape, tasks, 100 * SECOND_NS).unwrap();
        site.run_until(60 * SECOND_NS);
        assert_eq!(
            (queue_rows(site.core.tables())[0].cores, fair_share_rows(site.core.tables())[0].total_ms),
            (cores, cores * 60_000)
        );
    }
}

#[test]
fn reused_reservations_ask_for_one_further_pass() {
    let mut site = site_of(&[[1, 4, 0], [1, 4, 1]].repeat(150), rules(|_| ()));
    for (tasks, count) in [(299, 0), (300, 0), (150, 1)] {
        let shape = ShapeRequest { tasks, gres_per_node: gpus(count), ..ShapeRequest::default() };
        site.submit_shape(script_request(1, 1, Some(900 * SECOND_NS)), shape, None, 600 * SECOND_NS).unwrap();
        site.run_until(site.now + 7_000_000);
    }
    site.run_until(SECOND_NS);
    assert!(site.core.next_deadline() > Some(2 * SECOND_NS));
}

#[test]
fn each_task_of_an_array_holds_and_frees_its_memory() {
    for memory in [MemoryRequest::Default, MemoryRequest::PerNode(4 * GIB)] {
        let mut site = site_of(&[[4, 16, 0]], rules(|_| ()));
        // The fifth task runs alone, from 10 s to 20 s.
        let task = ShapeRequest { memory, ..tasks(1) };
        site.submit_shape(ResourceRequest::default(), task, Some(5), 10 * SECOND_NS).unwrap();
        let scripts = [12, 16].map(|gib| {
            let shape = ShapeRequest { memory: MemoryRequest::PerNode(gib * GIB), ..tasks(1) };
            site.submit_shape(script_request(1, 1, Some(2 * SECOND_NS)), shape, None, SECOND_NS).unwrap()
        });
        site.run_until(100 * SECOND_NS);
        let start = |job| {
            site.observations.iter().find(|it| matches!(it.1, SiteObservation::Launched(id, _) if id == job))
        };
        assert_eq!(scripts.map(|job| start(job).unwrap().0 / SECOND_NS), [10, 20], "{memory:?}");
    }
}

#[test]
fn tasks_of_an_array_get_the_cores_that_their_node_needs_for_their_threads() {
    let mut site = site_of(&[[2, 16, 0]], rules(|policy| policy.counts_threads = true));
    let mut threaded = node_topology(4, 16 * GIB);
    (4..).zip(&mut threaded.cores).for_each(|(sibling, core)| core.cpus.insert(sibling));
    site.add_node("n2", threaded, &[]);
    let shape = ShapeRequest { cpus_per_task: 6, counts_threads: true, ..tasks(1) };
    site.submit_shape(ResourceRequest::default(), shape, Some(1), 10 * SECOND_NS).unwrap();
    assert_eq!(queue_rows(site.core.tables())[0].cores, 3);
}

#[test]
fn tasks_of_an_array_use_the_memory_of_all_numa_domains() {
    let mut site = site_of(&[], rules(|_| ()));
    let mut topology = dc_model::Topology::uniform(8, 4, 4);
    topology.numa.iter_mut().for_each(|domain| domain.memory_bytes = 8 * GIB);
    site.add_node("n1", topology, &[]);
    let shape = ShapeRequest { memory: MemoryRequest::PerNode(5 * GIB), ..tasks(1) };
    site.submit_shape(ResourceRequest::default(), shape, Some(4), 10 * SECOND_NS).unwrap();
    site.run_until(SECOND_NS);
    assert_eq!(
        site.observations.iter().filter(|it| matches!(it.1, SiteObservation::Launched(..))).count(),
        3
    );
}

#[test]
fn a_request_for_all_memory_preempts_tasks_whose_shares_are_rounded() {
    let mut site = site_of(&[[12, 32, 0]], rules(|policy| policy.queues[1].preempts = vec![0]));
    site.submit_shape(ResourceRequest::default(), tasks(1), Some(3), 1000 * SECOND_NS).unwrap();
    let mut request = script_request(1, 1, None);
    request.scheduling = SchedulingInfo { queue: "b".to_owned(), ..request.scheduling };
    let all = ShapeRequest { memory: MemoryRequest::All, ..tasks(1) };
    let urgent = site.submit_shape(request, all, None, SECOND_NS).unwrap();
    site.run_until(500 * SECOND_NS);
    assert!(
        site.observations.iter().any(|it| matches!(it.1, SiteObservation::Launched(id, _) if id == urgent))
    );
}
