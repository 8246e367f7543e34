//! Simulated nodes with cores and processes, for the tests of node shares. They check that no core is used twice.

use dc_job::core_pool::RankPlacement;
use dc_job::job::{JobEvent, NodeShareSpec};
use dc_model::{Attempt, CpuCore, CpuSet, NumaDomain, Outcome, Rank, SubtaskId, Topology};
use std::collections::{BTreeMap, BTreeSet};

/// Memory of each domain of two cores, in bytes.
pub const DOMAIN_BYTES: u64 = 1000;

#[derive(Debug)]
pub struct XorshiftRng(u64);

impl XorshiftRng {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % bound.max(1)
    }

    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to - from + 1)
    }

    pub fn chance(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    pub fn pick<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        (!of.is_empty()).then(|| of[self.below(of.len() as u64) as usize])
    }
}

/// A simulated process, running or prelaunched behind another.
#[derive(Clone, Debug)]
pub struct FakeAttemptProcess {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    rank: Rank,
    node: u32,
    node_share: u32,
    /// Indices into the node share's cores until the launch, then into the node's.
    cores: Vec<u32>,
    mem_bytes: u64,
    after: Option<(SubtaskId, Attempt)>,
}

impl FakeAttemptProcess {
    pub fn new(
        subtask: SubtaskId,
        attempt: Attempt,
        rank: Rank,
        placement: &RankPlacement,
        mem_bytes: u64,
        after: Option<(SubtaskId, Attempt)>,
    ) -> Self {
        let (node, node_share, cores) = (placement.node, placement.node_share, placement.cores.clone());
        Self { subtask, attempt, rank, node, node_share, cores, mem_bytes, after }
    }
}

/// The end of an attempt, kept by its node.
#[derive(Clone, Debug)]
pub struct FakeAttemptEnd {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub outcome: Outcome,
    pub stopped: bool,
    pub rank: Rank,
    node: u32,
    is_reported: bool,
}

#[derive(Debug)]
struct FakeNodeShare {
    node: u32,
    /// The node's cores; `None` where released.
    cores: Vec<Option<u32>>,
    mem_bytes: u64,
}

#[derive(Debug, Default)]
pub struct FakeNodePool {
    cores: BTreeMap<u32, u32>,
    ranks_max: Option<u32>,
    node_shares: BTreeMap<u32, FakeNodeShare>,
    next_share_number: u32,
    processes: Vec<FakeAttemptProcess>,
    ended: Vec<FakeAttemptEnd>,
    pub merging: bool,
}

impl FakeNodePool {
    /// One to four nodes of three to six cores.
    pub fn random(random: &mut XorshiftRng) -> Self {
        let cores =
            (1..=random.between(1, 4) as u32).map(|node| (node, random.between(3, 6) as u32)).collect();
        let ranks_max = random.chance(200).then(|| random.between(2, 3) as u32);
        Self { cores, ranks_max, ..Self::default() }
    }

    pub fn numbers(&self) -> impl Iterator<Item = u32> {
        self.cores.keys().copied()
    }

    pub fn processes(&self) -> &[FakeAttemptProcess] {
        &self.processes
    }

    pub fn launch(&mut self, mut process: FakeAttemptProcess) {
        let node_share = self.node_shares.get(&process.node_share).expect("launched on a part that is there");
        assert_eq!(node_share.node, process.node);
        let of_node =
            |index: &u32| node_share.cores[*index as usize].expect("launched on a core that is the job's");
        process.cores = process.cores.iter().map(of_node).collect();
        let here = || self.processes.iter().filter(|other| other.node == process.node);
        assert!(self.processes.iter().all(|other| other.subtask != process.subtask), "it runs already");
        if let Some((subtask, attempt)) = process.after {
            let predecessor =
                here().find(|predecessor| (predecessor.subtask, predecessor.attempt) == (subtask, attempt));
            assert!(
                predecessor.is_some_and(|predecessor| predecessor.cores == process.cores),
                "it follows nobody"
            );
        } else {
            let taken = |core: &u32| here().any(|other| other.cores.contains(core));
            assert!(!process.cores.iter().any(taken), "a core is had twice");
            // A prelaunched process will get its predecessor's memory.
            let used: u64 = here().filter(|other| other.after.is_none()).map(|other| other.mem_bytes).sum();
            let most = u64::from(self.cores[&process.node].div_ceil(2)) * DOMAIN_BYTES;
            assert!(used + process.mem_bytes <= most, "too little memory");
            let ranks = here().filter(|other| other.after.is_none()).count() as u32;
            assert!(
                self.ranks_max.is_none_or(|most| ranks < most),
                "too many ranks on node {}",
                process.node
            );
        }
        self.processes.push(process);
    }

    /// Ends a process. Returns `false` if it is not running.
    pub fn end(&mut self, subtask: SubtaskId, attempt: Attempt, outcome: Outcome, stopped: bool) -> bool {
        let is_it = |process: &FakeAttemptProcess| (process.subtask, process.attempt) == (subtask, attempt);
        let Some(at) = self.processes.iter().position(is_it) else { return false };
        let gone = self.processes.remove(at);
        // A successor runs now, or waits for the attempt that this one waited for.
        for process in self.processes.iter_mut().filter(|process| process.after == Some((subtask, attempt))) {
            process.after = gone.after;
        }
        self.ended.push(FakeAttemptEnd {
            subtask,
            attempt,
            outcome,
            stopped,
            rank: gone.rank,
            node: gone.node,
            is_reported: false,
        });
        true
    }

    pub fn end_any(&mut self, random: &mut XorshiftRng, outcome: Outcome) {
        let running = self.processes.iter().filter(|process| process.after.is_none());
        let running: Vec<_> = running.map(|process| (process.subtask, process.attempt)).collect();
        if let Some((subtask, attempt)) = random.pick(&running) {
            self.end(subtask, attempt, outcome, false);
        }
    }

    /// Ends on connected nodes that were not reported yet.
    pub fn take_unreported_ends(&mut self, present: &BTreeSet<u32>) -> Vec<FakeAttemptEnd> {
        let fresh = self.ended.iter_mut().filter(|ended| !ended.is_reported && present.contains(&ended.node));
        fresh
            .map(|ended| {
                ended.is_reported = true;
                ended.clone()
            })
            .collect()
    }

    /// All ends on a node, reported or not.
    pub fn ended_on(&self, node: u32) -> impl Iterator<Item = &FakeAttemptEnd> {
        self.ended.iter().filter(move |ended| ended.node == node)
    }

    pub fn assert_share_exists(&self, node_share: u32) {
        assert!(self.node_shares.contains_key(&node_share), "part {node_share} is not there");
    }

    pub fn assert_all_released(&self) {
        assert!(self.node_shares.is_empty(), "cores were not given back: {:?}", self.node_shares);
    }

    pub fn release(&mut self, number: u32, cores: &[u32]) {
        let node_share = self.node_shares.get_mut(&number).expect("released of a part that is there");
        for index in cores {
            let core = node_share.cores[*index as usize].take().expect("released once");
            let on = |process: &FakeAttemptProcess| {
                process.node == node_share.node && process.cores.contains(&core)
            };
            assert!(!self.processes.iter().any(on), "a core is released, and something runs there");
        }
        if node_share.cores.iter().all(Option::is_none) {
            self.node_shares.remove(&number);
        }
    }

    fn free_cores(&self, node: u32) -> Vec<u32> {
        let here = self.node_shares.values().filter(|node_share| node_share.node == node);
        let taken: BTreeSet<u32> =
            here.flat_map(|node_share| node_share.cores.iter().flatten().copied()).collect();
        (0..self.cores[&node]).filter(|core| !taken.contains(core)).collect()
    }

    fn node_share(
        &mut self,
        random: &mut XorshiftRng,
        node: u32,
        cores: Vec<u32>,
        mem_bytes: u64,
    ) -> NodeShareSpec {
        self.next_share_number += 1;
        let core = |logical: &u32| CpuCore {
            logical: *logical,
            cpus: CpuSet::from_iter([*logical]),
            l3: logical / 2,
            numa: logical / 2,
            package: 0,
        };
        let domains = 0..self.cores[&node].div_ceil(2);
        let topology = Topology {
            host: format!("n{node}"),
            cores: cores.iter().map(core).collect(),
            numa: domains.map(|os_index| NumaDomain { os_index, memory_bytes: DOMAIN_BYTES }).collect(),
        };
        let memory_max_bytes = Some(mem_bytes);
        let cores = cores.into_iter().map(Some).collect();
        self.node_shares.insert(self.next_share_number, FakeNodeShare { node, cores, mem_bytes });
        let (node_share, ranks_max) = (self.next_share_number, self.ranks_max);
        let speed_permille = 500 + random.below(1000) as u32;
        NodeShareSpec {
            node_share,
            node,
            topology,
            memory_max_bytes,
            speed_permille,
            ranks_max,
            fixed_ranks: Vec::new(),
            devices: Vec::new(),
        }
    }

    /// Offers a random number of the node's free cores, at least `piece`.
    pub fn offer(&mut self, random: &mut XorshiftRng, node: u32, piece: u32) -> Option<NodeShareSpec> {
        let mut free = self.free_cores(node);
        // Memory is proportional to cores, and two cores have enough for any subtask.
        let least = u64::from(piece).max(2).min(u64::from(self.cores[&node]));
        if (free.len() as u64) < least {
            return None;
        }
        free.truncate(random.between(least, free.len() as u64) as usize);
        let mem_bytes = free.len() as u64 * DOMAIN_BYTES / 2;
        (mem_bytes <= self.memory_left(node)).then(|| self.node_share(random, node, free, mem_bytes))
    }

    fn memory_left(&self, node: u32) -> u64 {
        let here = self.node_shares.values().filter(|node_share| node_share.node == node);
        let all = u64::from(self.cores[&node].div_ceil(2)) * DOMAIN_BYTES;
        all.saturating_sub(here.map(|node_share| node_share.mem_bytes).sum())
    }

    /// Kills everything on a node. Returns the node shares that were there.
    pub fn kill(&mut self, node: u32) -> Vec<u32> {
        self.processes.retain(|process| process.node != node);
        self.ended.retain(|ended| ended.node != node);
        let node_shares = self
            .node_shares
            .iter()
            .filter(|(_, node_share)| node_share.node == node)
            .map(|(number, _)| *number)
            .collect();
        self.node_shares.retain(|_, node_share| node_share.node != node);
        node_shares
    }

    pub fn forget_node_shares(&mut self) {
        self.node_shares.clear();
    }

    /// A reconnecting node's report: a node share that covers at least its running attempts, and those attempts.
    pub fn report_running(
        &mut self,
        random: &mut XorshiftRng,
        node: u32,
    ) -> (Option<NodeShareSpec>, Vec<JobEvent>) {
        let here: Vec<FakeAttemptProcess> =
            self.processes.iter().filter(|process| process.node == node).cloned().collect();
        let more = random.chance(500);
        let mut cores: BTreeSet<u32> =
            here.iter().flat_map(|process| process.cores.iter().copied()).collect();
        if more {
            cores.extend(0..self.cores[&node]);
        }
        if cores.is_empty() {
            return (None, Vec::new());
        }
        let cores: Vec<u32> = cores.into_iter().collect();
        let at = |core: &u32| cores.iter().position(|other| other == core).unwrap() as u32;
        let node_share = self.next_share_number + 1;
        let mut adopted: Vec<JobEvent> = here
            .iter()
            .map(|process| JobEvent::Adopted {
                subtask: process.subtask,
                attempt: process.attempt,
                rank: process.rank,
                node_share,
                cores: process.cores.iter().map(at).collect(),
            })
            .collect();
        if random.chance(500) {
            adopted.reverse();
        }
        if random.chance(300) {
            adopted.extend(adopted.clone());
        }
        // Running attempts keep their memory, whatever their cores' share is.
        let used =
            here.iter().filter(|process| process.after.is_none()).map(|process| process.mem_bytes).sum();
        let mem_bytes = (cores.len() as u64 * DOMAIN_BYTES / 2).max(used);
        let spec = self.node_share(random, node, cores, mem_bytes);
        (Some(spec), adopted)
    }
}
