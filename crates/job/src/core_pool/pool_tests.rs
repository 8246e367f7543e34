use super::*;
use dc_model::{CpuCore, NumaDomain};
use proptest::prelude::*;

fn pool_of(topology: &Topology, bind: CpuBind, ranks_per_core: u32) -> CorePool {
    CorePool::new(topology, bind, ranks_per_core, None)
}

fn need(cells: u64, cores: u32) -> SubtaskNeed {
    SubtaskNeed { cells, cores, mem_bytes: 0 }
}

fn take(pool: &mut CorePool, cells: u64, cores: u32) -> Option<RankPlacement> {
    pool.allocate(need(cells, cores), &PlacementHint::default()).ok()
}

fn cores_of(pool: &mut CorePool, cells: u64, cores: u32) -> Vec<u32> {
    take(pool, cells, cores).unwrap().cores
}

#[test]
fn heavy_subtasks_are_spread_over_caches() {
    // Two domains of two L3s of two cores.
    let mut pool = pool_of(&Topology::uniform(8, 2, 4), CpuBind::Core, 1);
    let taken: Vec<_> = (0..8).map(|_| cores_of(&mut pool, 100, 1)[0]).collect();
    assert_eq!(taken, [0, 4, 2, 6, 1, 5, 3, 7]);
    assert_eq!(take(&mut pool, 1, 1), None);
    assert_eq!(pool.free_capacity(), 0);
}

#[test]
fn cores_used_by_other_jobs_come_last() {
    // Two domains of two cores. Two other jobs use core 0, and one uses core 2.
    let pool = || pool_of(&Topology::uniform(4, 2, 2), CpuBind::Core, 2).with_contention(&[2, 0, 1]);
    let mut one_each = pool();
    let taken: Vec<_> = (0..5).map(|_| cores_of(&mut one_each, 1, 1)[0]).collect();
    assert_eq!(taken, [1, 3, 2, 0, 1], "a second rank of its own only when every core has one");
    let mut wide = pool();
    assert_eq!(cores_of(&mut wide, 1, 3), [1, 2, 3]);
    assert_eq!(cores_of(&mut wide, 1, 3), [0, 1, 3]);
    let first = one_each.build_placement(vec![1], need(1, 1), Vec::new());
    one_each.free_placement(&first);
    one_each.free_placement(&first);
    assert_eq!(cores_of(&mut one_each, 1, 1), [1], "an emptier core goes before the crowd");
}

#[test]
fn light_subtasks_avoid_cache_of_heavy_one() {
    let mut pool = pool_of(&Topology::uniform(4, 2, 4), CpuBind::Core, 1);
    assert_eq!(cores_of(&mut pool, 1000, 1), [0]);
    assert_eq!(cores_of(&mut pool, 10, 1), [2]);
    assert_eq!(cores_of(&mut pool, 10, 1), [3], "beside the light one, not the heavy one");
}

#[test]
fn domains_share_cells_in_proportion_to_their_cores() {
    // 6 cores in one domain, 2 in the other.
    let mut topology = Topology::uniform(8, 8, 8);
    for core in &mut topology.cores[6..] {
        (core.numa, core.l3) = (1, 1);
    }
    topology.numa.push(NumaDomain { os_index: 4, memory_bytes: 1 });
    let mut pool = pool_of(&topology, CpuBind::Core, 1000);
    for _ in 0..400 {
        take(&mut pool, 7, 1).unwrap();
    }
    assert_eq!(pool.domains[0].usage.load, load_per_core(7 * 300, 1));
    assert_eq!(pool.domains[1].usage.load, load_per_core(7 * 100, 1));
}

#[test]
fn several_cores_stay_within_a_cache_or_a_domain() {
    let mut pool = pool_of(&Topology::uniform(16, 4, 8), CpuBind::Core, 1);
    assert_eq!(cores_of(&mut pool, 9, 3), [0, 1, 2]);
    assert_eq!(cores_of(&mut pool, 9, 4), [8, 9, 10, 11]);
    assert_eq!(cores_of(&mut pool, 9, 4), [4, 5, 6, 7]);
    // Core 3 is alone now: two cores fit in the last cache only.
    assert_eq!(cores_of(&mut pool, 9, 2), [12, 13]);
    let spilled = take(&mut pool, 9, 3).unwrap();
    assert_eq!(spilled.cores, [3, 14, 15]);
    assert_eq!(spilled.numa, None);
    pool.free_placement(&spilled);
    assert_eq!(take(&mut pool, 9, 4), None);
    assert_eq!(take(&mut pool, 9, 17), None);
}

#[test]
fn placement_spans_caches_before_domains() {
    let mut pool = pool_of(&Topology::uniform(16, 4, 8), CpuBind::Core, 1);
    let placement = take(&mut pool, 9, 6).unwrap();
    assert_eq!((placement.cores.as_slice(), placement.numa), ([0, 1, 2, 3, 4, 5].as_slice(), Some(0)));
    assert_eq!(cores_of(&mut pool, 9, 8), [8, 9, 10, 11, 12, 13, 14, 15]);
}

#[test]
fn cpu_masks_include_all_threads_and_follow_binding() {
    // Two cores of two threads, numbered as Linux likes to: 0,2 and 1,3; domains 0 and 2 of the OS.
    let core = |logical: u32| CpuCore {
        logical,
        cpus: [logical, logical + 2].into_iter().collect(),
        l3: logical,
        numa: logical,
        package: 0,
    };
    let numa = |os_index| NumaDomain { os_index, memory_bytes: 1 };
    let topology = Topology { host: "h".into(), cores: vec![core(0), core(1)], numa: vec![numa(0), numa(2)] };
    let give = |bind, cores| take(&mut pool_of(&topology, bind, 1), 1, cores).unwrap();
    let seen = |placement: RankPlacement| (placement.cpus.to_string(), placement.numa);
    assert_eq!(seen(give(CpuBind::Core, 1)), ("0,2".to_owned(), Some(0)));
    assert_eq!(seen(give(CpuBind::Core, 2)), ("0-3".to_owned(), None));
    assert_eq!(seen(give(CpuBind::Numa, 1)), ("0,2".to_owned(), Some(0)));
    assert_eq!(seen(give(CpuBind::None, 1)), (String::new(), None));

    let mut topology = Topology::uniform(4, 2, 2);
    topology.numa.iter_mut().for_each(|numa| numa.os_index += 3);
    let mut pool = pool_of(&topology, CpuBind::Numa, 1);
    take(&mut pool, 5, 1).unwrap();
    assert_eq!(seen(take(&mut pool, 5, 1).unwrap()), ("2,3".to_owned(), Some(4)));
    let one_domain = take(&mut pool_of(&Topology::uniform(4, 2, 4), CpuBind::Core, 1), 5, 1).unwrap();
    assert_eq!(one_domain.numa, None, "one domain needs no policy");
}

#[test]
fn idle_cores_come_before_shared_ones() {
    let mut pool = pool_of(&Topology::uniform(4, 2, 4), CpuBind::None, 3);
    assert_eq!(
        (
            pool.max_concurrent_ranks(need(1, 1)),
            pool.max_concurrent_ranks(need(1, 4)),
            pool.max_concurrent_ranks(need(1, 5))
        ),
        (12, 3, 0)
    );
    assert_eq!(cores_of(&mut pool, 1000, 1), [0]);
    assert_eq!(cores_of(&mut pool, 1, 2), [2, 3]);
    assert_eq!(cores_of(&mut pool, 1, 1), [1], "the only idle core, though its cache is the busier");
    assert_eq!(cores_of(&mut pool, 1, 4), [0, 1, 2, 3]);
    assert_eq!(cores_of(&mut pool, 1, 4), [0, 1, 2, 3]);
    assert_eq!((take(&mut pool, 1, 1), pool.free_capacity()), (None, 0));
}

#[test]
fn shared_cores_fill_evenly() {
    let mut pool = pool_of(&Topology::uniform(3, 2, 4), CpuBind::Core, 2);
    assert_eq!(pool.max_concurrent_ranks(need(1, 2)), 3);
    assert_eq!(cores_of(&mut pool, 1, 2), [0, 1]);
    assert_eq!(cores_of(&mut pool, 1, 2), [0, 2]);
    assert_eq!(cores_of(&mut pool, 1, 2), [1, 2]);
}

#[test]
#[should_panic(expected = "without having been taken")]
fn freeing_placement_twice_panics() {
    let mut pool = pool_of(&Topology::uniform(2, 2, 2), CpuBind::Core, 1);
    let placement = take(&mut pool, 1, 1).unwrap();
    pool.free_placement(&placement);
    pool.free_placement(&placement);
}

/// A machine of uneven caches and domains.
fn machines() -> impl Strategy<Value = Topology> {
    prop::collection::vec((1u32..6, 0u32..3), 1..7).prop_map(|caches| {
        let mut topology = Topology::uniform(caches.iter().map(|(n, _)| n).sum(), 1, u32::MAX);
        let caches = (0..).zip(&caches).flat_map(|(l3, (n, numa))| (0..*n).map(move |_| (l3, *numa)));
        for (core, (l3, numa)) in topology.cores.iter_mut().zip(caches) {
            (core.l3, core.numa) = (l3, numa);
        }
        topology.numa = (0..3).map(|i| NumaDomain { os_index: i * 2, memory_bytes: 1 }).collect();
        topology
    })
}

proptest! {
    #[test]
    fn cores_are_never_overbooked_or_leaked(
        topology in machines(),
        per_core in 1u32..4,
        steps in prop::collection::vec((any::<bool>(), 0u64..1000, 0u32..8, any::<prop::sample::Index>()), 1..80),
    ) {
        let fresh = pool_of(&topology, CpuBind::Core, per_core);
        let mut pool = fresh.clone();
        let mut running: Vec<RankPlacement> = Vec::new();
        for (ends, cells, cores, which) in steps {
            if ends && !running.is_empty() {
                let ended = running.swap_remove(which.index(running.len()));
                pool.free_placement(&ended);
                continue;
            }
            let used = |core: u32| running.iter().filter(|p| p.cores.contains(&core)).count() as u32;
            let rooms = (0..pool.cores()).filter(|core| used(*core) < per_core).count();
            let found = take(&mut pool, cells, cores);
            prop_assert_eq!(found.is_some(), rooms >= cores.max(1) as usize);
            let Some(placement) = found else { continue };
            prop_assert_eq!(placement.cores.len(), cores.max(1) as usize);
            prop_assert!(placement.cores.is_sorted_by(|a, b| a < b), "whole cores, each once");
            let cpus: CpuSet = placement.cores.iter().copied().collect();
            prop_assert_eq!(&placement.cpus, &cpus);
            // No core that is passed over has fewer ranks than one that is taken.
            let worst = placement.cores.iter().map(|core| used(*core)).max().unwrap();
            prop_assert!(worst < per_core);
            let passed_over = (0..pool.cores()).filter(|core| !placement.cores.contains(core));
            prop_assert!(passed_over.into_iter().all(|core| used(core) >= worst));
            running.push(placement);
            let taken: usize = running.iter().map(|p| p.cores.len()).sum();
            prop_assert_eq!(pool.free_capacity() + taken as u64, fresh.free_capacity());
        }
        for placement in &running {
            pool.free_placement(placement);
        }
        let without_serial = |pool: &CorePool| format!("{:?}", CorePool { serial: 0, ..pool.clone() });
        prop_assert_eq!(without_serial(&pool), without_serial(&fresh));
    }
}
