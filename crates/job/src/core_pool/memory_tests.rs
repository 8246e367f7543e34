//! Tests of memory allocation per domain and node, binding modes, and domain preferences.

use super::*;
use dc_model::{CpuCore, NumaDomain};
use proptest::prelude::*;

const GIB: u64 = 1 << 30;

fn need(cores: u32, mem_bytes: u64) -> SubtaskNeed {
    SubtaskNeed { cells: 10, cores, mem_bytes }
}

/// Two domains of four cores, 8 GiB each.
fn two_domains() -> Topology {
    let mut topology = Topology::uniform(8, 4, 4);
    topology.numa.iter_mut().for_each(|numa| numa.memory_bytes = 8 * GIB);
    topology
}

fn pool(topology: &Topology) -> CorePool {
    CorePool::new(topology, CpuBind::Core, 1, None)
}

fn take(pool: &mut CorePool, cores: u32, mem_bytes: u64) -> Result<UnitsAndMemory, PlacementShortage> {
    let placement = pool.allocate(need(cores, mem_bytes), &PlacementHint::default())?;
    Ok((placement.cores, placement.memory))
}

#[test]
fn domain_memory_limits_placement() {
    let mut pool = pool(&two_domains());
    assert_eq!(take(&mut pool, 1, 6 * GIB), Ok((vec![0], vec![(0, 6 * GIB)])));
    assert_eq!(take(&mut pool, 1, 6 * GIB), Ok((vec![4], vec![(1, 6 * GIB)])));
    assert_eq!(take(&mut pool, 1, 3 * GIB), Err(PlacementShortage::Memory), "2 GiB are left in each");
    assert_eq!(take(&mut pool, 1, 2 * GIB), Ok((vec![1], vec![(0, 2 * GIB)])));
    assert_eq!(take(&mut pool, 1, 1), Ok((vec![5], vec![(1, 1)])), "the first domain has nothing left");
    assert_eq!(take(&mut pool, 1, 0), Ok((vec![2], vec![])));
}

#[test]
fn memory_is_split_in_proportion_to_cores() {
    let mut pool = pool(&two_domains());
    assert_eq!(take(&mut pool, 6, 6 * GIB).unwrap().1, [(0, 4 * GIB), (1, 2 * GIB)]);
    let mut busy = self::pool(&two_domains());
    for _ in 0..6 {
        take(&mut busy, 1, 0).unwrap();
    }
    // One core is left in each.
    assert_eq!(take(&mut busy, 2, 3).unwrap(), (vec![3, 7], vec![(0, 2), (1, 1)]));
}

#[test]
fn oversized_memory_request_spills_to_other_domains() {
    let mut pool = pool(&two_domains());
    assert!(pool.needs_several_domains(need(1, 9 * GIB)) && !pool.needs_several_domains(need(1, 8 * GIB)));
    let (cores, memory) = take(&mut pool, 1, 12 * GIB).unwrap();
    assert_eq!((cores, memory), (vec![0], vec![(0, 8 * GIB), (1, 4 * GIB)]));
    assert_eq!(take(&mut pool, 1, 12 * GIB), Err(PlacementShortage::Memory));
    assert_eq!(take(&mut pool, 1, 4 * GIB).unwrap(), (vec![4], vec![(1, 4 * GIB)]));
    assert_eq!(take(&mut pool, 1, 17 * GIB), Err(PlacementShortage::Memory));
    // More cores than a domain has, and more memory than their share of it.
    let mut pool = self::pool(&two_domains());
    assert_eq!(take(&mut pool, 5, 16 * GIB).unwrap().1, [(0, 8 * GIB), (1, 8 * GIB)]);
}

#[test]
fn total_memory_limit_applies_across_domains() {
    let mut pool = CorePool::new(&two_domains(), CpuBind::Core, 1, Some(10 * GIB));
    assert_eq!(pool.memory_bytes(), 10 * GIB);
    take(&mut pool, 1, 6 * GIB).unwrap();
    assert_eq!(
        take(&mut pool, 1, 5 * GIB),
        Err(PlacementShortage::Memory),
        "the other domain has it, but the limit has not"
    );
    take(&mut pool, 1, 4 * GIB).unwrap();
    let small = CorePool::new(&two_domains(), CpuBind::Core, 1, Some(3 * GIB));
    assert_eq!(small.max_concurrent_ranks(need(1, 2 * GIB)), 1);
}

#[test]
fn concurrent_ranks_are_limited_by_memory() {
    let pool = pool(&two_domains());
    for (cores, mem_bytes, slots) in [
        (1, 0, 8),
        (1, 3 * GIB, 4),
        (2, 3 * GIB, 4),
        (4, 3 * GIB, 2),
        (1, 9 * GIB, 1),
        (1, 16 * GIB, 1),
        (1, 17 * GIB, 0),
    ] {
        assert_eq!(
            pool.max_concurrent_ranks(need(cores, mem_bytes)),
            slots,
            "{cores} cores, {mem_bytes} bytes"
        );
    }
}

/// Two packages of two domains of two cores of two threads, numbered as Linux does: thread 0 of all cores first.
fn smt_topology() -> Topology {
    let core = |logical: u32| CpuCore {
        logical,
        cpus: CpuSet::from_iter([logical, logical + 8]),
        l3: logical / 2,
        numa: logical / 2,
        package: logical / 4,
    };
    let numa = (0..4).map(|os_index| NumaDomain { os_index, memory_bytes: GIB }).collect();
    Topology { host: "h".to_owned(), cores: (0..8).map(core).collect(), numa }
}

fn cpus(pool: &mut CorePool, cores: u32, hint: &PlacementHint<'_>) -> String {
    pool.allocate(need(cores, 0), hint).unwrap().cpus.to_string()
}

#[test]
fn thread_binding_prefers_idle_cores_and_keeps_siblings_together() {
    let topology = smt_topology();
    let mut pool = CorePool::new(&topology, CpuBind::Thread, 1, None);
    assert_eq!(pool.cores(), 16);
    let first: Vec<String> = (0..8).map(|_| cpus(&mut pool, 1, &PlacementHint::default())).collect();
    assert_eq!(first, ["0", "2", "4", "6", "1", "3", "5", "7"]);
    assert_eq!(cpus(&mut pool, 1, &PlacementHint::default()), "8", "now a core is shared");
    let mut pool = CorePool::new(&topology, CpuBind::Thread, 1, None);
    let placement = pool.allocate(need(2, 0), &PlacementHint::default()).unwrap();
    assert_eq!((placement.cpus.to_string(), placement.threads), ("0,8".to_owned(), 2));
    assert_eq!(cpus(&mut pool, 4, &PlacementHint::default()), "2,3,10,11");
}

#[test]
fn binding_mode_determines_cpu_mask() {
    let topology = smt_topology();
    for (bind, cores, wanted, numa, threads) in [
        (CpuBind::Core, 1, "0,8", Some(0), 1),
        (CpuBind::Numa, 1, "0,1,8,9", Some(0), 1),
        (CpuBind::Socket, 1, "0-3,8-11", None, 1),
        (CpuBind::Thread, 1, "0", Some(0), 1),
        (CpuBind::None, 2, "", None, 2),
    ] {
        let mut pool = CorePool::new(&topology, bind.clone(), 1, None);
        let placement = pool.allocate(need(cores, 0), &PlacementHint::default()).unwrap();
        let seen = (placement.cpus.to_string(), placement.numa, placement.threads);
        assert_eq!(seen, (wanted.to_owned(), numa, threads), "{bind:?}");
    }
    // With one domain per package, socket binding uses that domain's memory.
    let mut one = topology.clone();
    one.cores.iter_mut().for_each(|core| core.numa = core.package);
    let mut pool = CorePool::new(&one, CpuBind::Socket, 1, None);
    assert_eq!(pool.allocate(need(1, 0), &PlacementHint::default()).unwrap().numa, Some(0));
}

#[test]
fn fixed_cpu_mask_is_used_unchanged() {
    let topology = smt_topology();
    let mask = CpuSet::from_iter([1, 9, 2]);
    let units = units_of_cpus(&topology, &mask);
    let mut pool = CorePool::new(&topology, CpuBind::Fixed(vec![mask.clone()]), 1, None);
    let hint = PlacementHint { units: Some(&units), ..PlacementHint::default() };
    let placement = pool.allocate(need(1, 4), &hint).unwrap();
    assert_eq!((&placement.cpus, placement.threads), (&mask, 2), "two cores, one of them whole");
    assert_eq!(placement.memory, [(0, 3), (1, 1)], "by threads, the odd byte from the first");
    assert_eq!(pool.allocate(need(1, 0), &hint), Err(PlacementShortage::Cores));
    pool.free_placement(&placement);
    assert_eq!(pool.allocate(need(1, 5 * GIB), &hint), Err(PlacementShortage::Memory));
    // A request above its own domains' memory takes from the others too.
    assert_eq!(
        pool.allocate(need(1, 4 * GIB), &hint).unwrap().memory,
        [(0, GIB), (1, GIB), (2, GIB), (3, GIB)]
    );
}

#[test]
fn preferred_domains_are_used_in_order() {
    let topology = smt_topology();
    let mut pool = CorePool::new(&topology, CpuBind::Core, 1, None);
    let hint = PlacementHint { domains: &[3, 0, 1, 2], ..PlacementHint::default() };
    let got: Vec<String> = (0..4).map(|_| cpus(&mut pool, 1, &hint)).collect();
    assert_eq!(got, ["6,14", "7,15", "0,8", "1,9"]);
    assert_eq!(cpus(&mut pool, 3, &hint), "2-4,10-12", "no domain has three");
    // A domain without enough memory is passed over.
    let mut pool = CorePool::new(&topology, CpuBind::Core, 1, None);
    let half = SubtaskNeed { mem_bytes: GIB / 2 + 1, ..need(1, 0) };
    let got: Vec<_> = (0..2).map(|_| pool.allocate(half, &hint).unwrap().cores[0]).collect();
    assert_eq!(got, [6, 0]);
}

proptest! {
    /// In any order of allocating and freeing, no domain is overcommitted and all memory is returned.
    #[test]
    fn no_domain_is_over_committed(
        memory in prop::collection::vec(0u64..40, 3),
        limit in prop::option::of(1u64..100),
        per_core in 1u32..3,
        steps in prop::collection::vec((any::<bool>(), 0u64..60, 1u32..6, any::<prop::sample::Index>()), 1..80),
    ) {
        let mut topology = Topology::uniform(9, 3, 3);
        for (numa, bytes) in topology.numa.iter_mut().zip(&memory) {
            numa.memory_bytes = *bytes;
        }
        let fresh = CorePool::new(&topology, CpuBind::Core, per_core, limit);
        let mut pool = fresh.clone();
        let mut running: Vec<RankPlacement> = Vec::new();
        for (ends, mem_bytes, cores, which) in steps {
            if ends && !running.is_empty() {
                let ended = running.swap_remove(which.index(running.len()));
                pool.free_placement(&ended);
                continue;
            }
            let need = need(cores, mem_bytes);
            let Ok(placement) = pool.allocate(need, &PlacementHint::default()) else {
                prop_assert!(!running.is_empty() || pool.max_concurrent_ranks(need) == 0, "an idle node takes what it can hold");
                continue;
            };
            prop_assert_eq!(placement.mem_bytes(), mem_bytes);
            running.push(placement);
            let mut used = [0u64; 3];
            for (domain, bytes) in running.iter().flat_map(|one| &one.memory) {
                used[*domain as usize] += bytes;
            }
            prop_assert!(used.iter().zip(&memory).all(|(used, all)| used <= all), "{:?} of {:?}", used, memory);
            prop_assert!(limit.is_none_or(|limit| used.iter().sum::<u64>() <= limit));
        }
        for placement in &running {
            pool.free_placement(placement);
        }
        let without_serial = |pool: &CorePool| format!("{:?}", CorePool { serial: 0, ..pool.clone() });
        prop_assert_eq!(without_serial(&pool), without_serial(&fresh));
    }
}
