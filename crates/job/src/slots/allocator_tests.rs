//! Tests of the slot allocator: start order, overtaking a subtask that waits for memory, CPU maps, and domain order.

use super::*;
use crate::core_pool::CpuBind;
use crate::cost::longest_first_order;
use dc_model::{CpuSet, RankDistribution, Topology};
use proptest::prelude::*;
use std::collections::BTreeMap;

fn need(cells: u64, cores: u32, mem_bytes: u64) -> SubtaskNeed {
    SubtaskNeed { cells, cores, mem_bytes }
}

/// One domain of four cores and 100 bytes of memory.
fn spec(needs: &[SubtaskNeed], ranks: u32) -> JobSpec {
    let mut topology = Topology::uniform(4, 4, 4);
    topology.numa[0].memory_bytes = 100;
    JobSpec { topology, ..JobSpec::with_defaults(needs.to_vec(), ranks) }
}

/// A slot allocator with all subtasks ready from the start.
struct AllocatorFixture {
    spec: JobSpec,
    order: Vec<SubtaskId>,
    ready: StartOrderQueue,
    allocator: SlotAllocator,
    running: BTreeMap<u32, SlotAssignment>,
}

impl AllocatorFixture {
    fn new(spec: JobSpec) -> Self {
        assert_eq!(check_job_fits(&spec), Ok(()));
        let allocator = SlotAllocator::new(&spec);
        let order = longest_first_order(spec.needs.iter().map(|need| (need.cells, need.cores)));
        let mut ready = allocator.new_ready_queue();
        for (position, subtask) in (0..).zip(&order) {
            ready.insert(position, allocator.resource_class(*subtask, spec.needs[subtask.index()]));
        }
        Self { spec, order, ready, allocator, running: BTreeMap::new() }
    }

    /// Starts every subtask that fits. Returns `subtask@cpus` for each.
    fn start(&mut self) -> Vec<String> {
        let mut started = Vec::new();
        let work = OrderedSubtasks { order: &self.order, needs: &self.spec.needs };
        while let Some(slot) = self.allocator.try_assign_next(&self.ready, work) {
            let node_share =
                self.allocator.resource_class(slot.subtask, self.spec.needs[slot.subtask.index()]);
            assert!(self.ready.remove(slot.position, node_share));
            started.push(format!("{}@{}", slot.subtask, slot.placement.cpus));
            self.running.insert(slot.subtask.0, slot);
        }
        started
    }

    fn end(&mut self, subtask: u32) -> Vec<String> {
        let slot = self.running.remove(&subtask).expect("it runs");
        self.allocator.free_slot(slot.rank, &slot.placement);
        self.start()
    }
}

#[test]
fn subtask_waiting_for_memory_is_overtaken_only_if_room_remains() {
    // 0 takes most of the memory; 1 waits for it; 2 and 3 fit beside 1, 4 does not.
    let needs =
        [need(9, 1, 70), need(8, 1, 80), need(7, 1, 10), need(6, 1, 10), need(5, 1, 10), need(4, 1, 0)];
    let mut fixture = AllocatorFixture::new(spec(&needs, 5));
    assert_eq!(fixture.start(), ["0@0", "2@1", "3@2", "5@3"], "20 are left beside 80");
    assert_eq!(fixture.end(2), ["4@1"], "there is room for another one now");
    assert_eq!(fixture.end(0), ["1@0"], "it starts when the one that ran before it has ended");
}

#[test]
fn small_subtasks_do_not_starve_large_memory_request() {
    // 0 runs, 1 wants all the memory but a little; fifty light ones would always be there to take what is left.
    let mut needs = vec![need(1000, 1, 60), need(900, 1, 90)];
    needs.extend((0..50).map(|n| need(100 - n, 1, 20)));
    let mut fixture = AllocatorFixture::new(spec(&needs, 51));
    assert_eq!(fixture.start(), ["0@0"], "with 20 of 100 none of them would leave it 90");
    assert_eq!(fixture.end(0), ["1@0"]);
    assert_eq!(fixture.end(1).len(), 4);
}

#[test]
fn unreserved_domain_stays_available() {
    let needs = [need(9, 1, 90), need(8, 1, 60), need(7, 1, 50), need(6, 1, 40), need(5, 1, 30)];
    let mut two = spec(&needs, 4);
    two.topology = Topology::uniform(4, 2, 2);
    two.topology.numa.iter_mut().for_each(|numa| numa.memory_bytes = 100);
    let mut fixture = AllocatorFixture::new(two);
    // 2 waits for the second domain, of which more is left; 3 would not leave room there, and finds none elsewhere.
    assert_eq!(fixture.start(), ["0@0", "1@2", "3@3"], "40 beside 60, and 50 fit when 60 are given back");
    assert_eq!(fixture.end(1), ["2@2"]);
    assert_eq!(fixture.end(3), ["4@3"]);
}

#[test]
fn subtask_waiting_for_cores_is_never_overtaken() {
    let mut fixture = AllocatorFixture::new(spec(&[need(90, 3, 0), need(8, 2, 50), need(1, 1, 0)], 2));
    assert_eq!(fixture.start(), ["0@0-2"]);
    assert_eq!(fixture.end(0), ["1@0,1", "2@2"]);
}

#[test]
fn subtask_needing_all_domains_is_never_overtaken() {
    let mut two = spec(&[need(9, 1, 50), need(8, 1, 160), need(7, 1, 1)], 2);
    two.topology = Topology::uniform(4, 2, 2);
    two.topology.numa.iter_mut().for_each(|numa| numa.memory_bytes = 100);
    let mut fixture = AllocatorFixture::new(two);
    assert_eq!(fixture.start(), ["0@0"]);
    assert_eq!(fixture.end(0), ["1@0", "2@2"]);
}

fn fixed(cpus: &[&str]) -> CpuBind {
    CpuBind::Fixed(cpus.iter().map(|cpus| CpuSet::parse(cpus).unwrap()).collect())
}

#[test]
fn rank_stays_on_its_cpu_map_entry() {
    let needs = [need(9, 1, 0), need(8, 1, 0), need(7, 1, 0), need(6, 1, 0)];
    // As many ranks as subtasks: rank r has entry r mod 2, and ranks of one entry take turns.
    let own = spec(&needs, 4).with_options(|options| options.bind = Some(fixed(&["3", "0,1"])));
    let mut fixture = AllocatorFixture::new(own);
    assert_eq!(fixture.start(), ["0@3", "1@0,1"]);
    assert_eq!(fixture.end(1), ["3@0,1"], "2 waits for CPU 3");
    assert_eq!(fixture.end(0), ["2@3"]);
    // Fewer ranks: each subtask gets the lowest free rank whose CPUs are free.
    let pulled = spec(&needs, 3).with_options(|options| options.bind = Some(fixed(&["3", "0,1"])));
    let mut fixture = AllocatorFixture::new(pulled);
    assert_eq!(fixture.start(), ["0@3", "1@0,1"]);
    assert_eq!(fixture.running[&0].rank, Rank(0));
    assert_eq!(fixture.end(0), ["2@3"]);
    assert_eq!(fixture.end(1), ["3@0,1"]);
    assert_eq!(fixture.allocator.max_concurrent_ranks(need(1, 1, 0)), 2);
}

#[test]
fn mapped_rank_waiting_for_memory_does_not_starve() {
    let needs = [need(9, 1, 60), need(8, 1, 60), need(7, 1, 0), need(6, 1, 30)];
    let mut fixture = AllocatorFixture::new(
        spec(&needs, 4).with_options(|options| options.bind = Some(fixed(&["0", "1", "2", "3"]))),
    );
    assert_eq!(fixture.start(), ["0@0", "2@2"], "nothing that takes memory overtakes 1");
    assert_eq!(fixture.end(0), ["1@1", "3@3"]);
}

#[test]
fn cpu_map_entries_may_overlap_when_oversubscribed() {
    let needs = [need(1, 1, 0), need(1, 1, 0), need(1, 1, 0)];
    let shared = JobSpec {
        ranks_per_core: 3,
        ..spec(&needs, 3).with_options(|options| options.bind = Some(fixed(&["0", "0,1"])))
    };
    let mut fixture = AllocatorFixture::new(shared);
    assert_eq!(fixture.start(), ["0@0", "1@0,1", "2@0"]);
    assert_eq!(fixture.allocator.max_concurrent_ranks(needs[0]), 3);
}

/// Two packages of two domains of two cores.
fn packages() -> Topology {
    let mut topology = Topology::uniform(8, 2, 2);
    topology.cores.iter_mut().for_each(|core| core.package = core.logical / 4);
    topology
}

#[test]
fn block_and_cyclic_distribution_over_domains() {
    let needs = vec![need(1, 1, 0); 8];
    let seen = |distribution, needs: &[SubtaskNeed], ranks_per_core, ranks| {
        let plain = JobSpec::with_defaults(needs.to_vec(), ranks);
        let mut fixture = AllocatorFixture::new(JobSpec {
            topology: packages(),
            ranks_per_core,
            ..plain.with_options(|options| options.distribution = distribution)
        });
        fixture.start();
        let mut by_rank: Vec<_> =
            fixture.running.values().map(|slot| (slot.rank, &slot.placement.cpus)).collect();
        by_rank.sort();
        by_rank.iter().map(|(_, cpus)| cpus.to_string()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(seen(RankDistribution::Block, &needs, 1, 8), "0 1 2 3 4 5 6 7");
    assert_eq!(seen(RankDistribution::Cyclic, &needs, 1, 8), "0 4 2 6 1 5 3 7");
    assert_eq!(seen(RankDistribution::Cost, &needs, 1, 8), "0 2 4 6 1 3 5 7");
    // The rank decides, not which subtask starts first: rank 3 has the heaviest subtask here.
    let rising: Vec<SubtaskNeed> = (1..=8).map(|cells| need(cells, 1, 0)).collect();
    assert_eq!(seen(RankDistribution::Block, &rising, 1, 8), "1 0 3 2 5 4 7 6");
    assert_eq!(seen(RankDistribution::Cyclic, &rising[..4], 1, 4), "0 4 2 6");
    let pairs = vec![need(1, 2, 0); 4];
    assert_eq!(seen(RankDistribution::Block, &pairs, 1, 4), "0,1 2,3 4,5 6,7");
    assert_eq!(seen(RankDistribution::Cyclic, &pairs, 1, 4), "0,1 4,5 2,3 6,7");
    let many = vec![need(1, 1, 0); 16];
    assert_eq!(seen(RankDistribution::Block, &many, 2, 16), "0 1 0 1 2 3 2 3 4 5 4 5 6 7 6 7");
    // No domain has three cores, so the lowest free ones are used.
    assert_eq!(seen(RankDistribution::Block, &[need(1, 3, 0)], 1, 1), "0-2");
}

#[test]
fn check_reports_why_job_can_never_run() {
    let all = Topology::uniform(4, 4, 4).cpus();
    let subtask = SubtaskId(1);
    let reason = |spec: JobSpec| check_job_fits(&spec).unwrap_err();
    let needs = [need(1, 1, 0), need(1, 5, 0), need(0, 9, 999)];
    assert_eq!(reason(spec(&needs, 3)), UnplaceableReason::Cores { subtask, wanted: 5, allowed: 4 });
    let needs = [need(1, 1, 100), need(1, 1, 101), need(0, 9, 999)];
    assert_eq!(reason(spec(&needs, 3)), UnplaceableReason::Memory { subtask, wanted: 101, node: 100 });
    let two = [need(1, 1, 0), need(1, 2, 0)];
    let with = |cpus: &[&str]| spec(&two, 2).with_options(|options| options.bind = Some(fixed(cpus)));
    assert_eq!(reason(with(&["0", "1,4"])), UnplaceableReason::Cpu { entry: 1, cpu: 4, allowed: all });
    let cpus = CpuSet::parse("1").unwrap();
    let (first, second) = (Rank(0), Rank(1));
    assert_eq!(
        reason(with(&["0,1", "1,2"])),
        UnplaceableReason::Overlap { first, second, cpus: cpus.clone() }
    );
    assert_eq!(
        reason(with(&["0", "1"])),
        UnplaceableReason::CpuMapEntry { rank: Rank(1), cpus, subtask, wanted: 2 }
    );
    assert_eq!(check_job_fits(&with(&["0", "1,2", "0"])), Ok(()), "no rank has the third entry");
    assert_eq!(check_job_fits(&JobSpec { ranks_per_core: 2, ..with(&["0,1", "1,2"]) }), Ok(()));
    let thread = spec(&[need(1, 4, 0)], 1).with_options(|options| options.bind = Some(CpuBind::Thread));
    assert_eq!(check_job_fits(&thread), Ok(()));
}

/// A hundred thousand subtasks of all sizes behind a waiting one: a step examines only a few of them.
#[test]
fn overtaking_examines_few_subtasks() {
    let mut needs = vec![need(u64::MAX, 1, 60), need(u64::MAX - 1, 1, 90)];
    needs.extend((0..100_000u64).map(|n| need(1_000_000 - n, 1, 20 + n % 70)));
    let fixture = AllocatorFixture::new(spec(&needs, 8));
    assert!(fixture.ready.class_heads(OVERTAKE_CANDIDATES_MAX).len() <= 65 * OVERTAKE_CANDIDATES_MAX);
    let mut fixture = fixture;
    assert_eq!(fixture.start(), ["0@0"]);
}

proptest! {
    /// Every job ends, no core is allocated twice, and no domain is overcommitted. A subtask that waits for memory
    /// starts at the latest when all that ran when it began to wait have ended.
    #[test]
    fn allocator_runs_every_subtask_without_overcommit(
        needs in prop::collection::vec((1u64..50, 1u32..4, prop::sample::select(vec![0u64, 0, 5, 20, 60, 100, 150])), 1..30),
        ranks in 1u32..12,
        own in any::<bool>(),
        bind in 0usize..6,
        distribution in prop::sample::select(vec![RankDistribution::Cost, RankDistribution::Block, RankDistribution::Cyclic]),
        choices in prop::collection::vec(any::<prop::sample::Index>(), 64),
    ) {
        let words = [CpuBind::Core, CpuBind::Numa, CpuBind::Thread, CpuBind::None, fixed(&["0-2", "3-5"]), fixed(&["5,4,3", "0-2"])];
        let needs: Vec<SubtaskNeed> = needs.into_iter().map(|(cells, cores, mem)| need(cells, cores, mem)).collect();
        let ranks = if own { needs.len() as u32 } else { ranks };
        let mut spec = JobSpec::with_defaults(needs.clone(), ranks).with_options(|options| {
            (options.bind, options.distribution) = (Some(words[bind].clone()), distribution);
        });
        spec.topology = Topology::uniform(6, 3, 3);
        spec.topology.numa.iter_mut().for_each(|numa| numa.memory_bytes = 100);
        let mut fixture = AllocatorFixture::new(spec);
        let mut ended = 0;
        let mut choices = choices.iter().cycle();
        fixture.start();
        let mut retained: Option<(SubtaskId, Vec<u32>)> = None;
        while !fixture.running.is_empty() {
            let mut used = [0u64; 2];
            let mut cores = std::collections::BTreeSet::new();
            for slot in fixture.running.values() {
                prop_assert!(slot.placement.cores.iter().all(|core| cores.insert(*core)), "a core was given twice");
                slot.placement.memory.iter().for_each(|(domain, bytes)| used[*domain as usize] += bytes);
            }
            prop_assert!(used.iter().all(|used| *used <= 100), "{:?}", used);
            if let Some(reserved) = &fixture.allocator.reservation {
                match &retained {
                    Some((subtask, before)) if *subtask == reserved.subtask => {
                        prop_assert!(before.iter().any(|one| fixture.running.contains_key(one)), "it waits for no one");
                    }
                    _ => retained = Some((reserved.subtask, fixture.running.keys().copied().collect())),
                }
            }
            let running: Vec<u32> = fixture.running.keys().copied().collect();
            let Some(choice) = choices.next() else { break };
            fixture.end(running[choice.index(running.len())]);
            ended += 1;
        }
        prop_assert_eq!(ended, needs.len(), "all have run");
    }
}

#[test]
fn a_rank_from_before_a_restart_stays_taken_when_the_count_is_raised_to_it() {
    let mut allocator = SlotAllocator::new(&spec(&[need(1, 1, 0); 8], 2));
    allocator.hold_rank(Rank(2));
    allocator.hold_rank(Rank(3));
    allocator.release_held_rank(Rank(3));
    assert_eq!(allocator.free_rank_count(), 2);

    allocator.raise_rank_count(5);
    assert_eq!(allocator.free_rank_count(), 4);
    allocator.release_held_rank(Rank(2));
    assert_eq!(allocator.free_rank_count(), 5);
}
