//! Indexes the node shares that can take another rank, so that the best is found without examining all.

use super::node_share::NodeShareSlots;
use crate::core_pool::RankDistribution;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The key by which node shares are ordered for a launch. With distribution by cost: fewest running cells per core
/// weighted by speed, then the fastest. Block: the lowest number. Cyclic: by node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct NodeShareSortKey {
    load: u128,
    speed_permille: Reverse<u32>,
    node: u32,
    node_share: u32,
    open: u32,
    /// The largest free memory of any of the share's domains.
    left_bytes: u64,
}

/// A node share's capacity class. Without memory requests: its number of available cores. With them: the bit length of
/// that number, and the class of its free memory.
type CapacityBucket = (u32, u32);

/// The most node shares examined in each bucket.
const BUCKET_SCAN_MAX: usize = 16;

/// An index of the node shares that can take another rank.
#[derive(Clone, Debug)]
pub(super) struct FreeCapacityIndex {
    distribution: RankDistribution,
    /// Whether any subtask requests memory.
    has_memory: bool,
    buckets: BTreeMap<CapacityBucket, BTreeSet<NodeShareSortKey>>,
    keys: BTreeMap<u32, (CapacityBucket, NodeShareSortKey)>,
    /// For each CPU map entry, the node shares where all its CPUs are free.
    entries: Vec<BTreeSet<u32>>,
}

/// The class of an amount of memory: four classes for each power of two.
fn memory_class(bytes: u64) -> u32 {
    match bytes.checked_ilog2() {
        None => 0,
        Some(log @ 0..2) => 1 + 4 * log,
        Some(log) => 1 + 4 * log + (bytes >> (log - 2) & 3) as u32,
    }
}

impl FreeCapacityIndex {
    pub fn new(distribution: RankDistribution, has_memory: bool, entries: usize) -> Self {
        Self {
            distribution,
            has_memory,
            buckets: BTreeMap::new(),
            keys: BTreeMap::new(),
            entries: vec![BTreeSet::new(); entries],
        }
    }

    fn bucket(&self, cores: u32, bytes: u64) -> CapacityBucket {
        if self.has_memory { (u32::BITS - cores.leading_zeros(), memory_class(bytes)) } else { (cores, 0) }
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Removes a node share from the index.
    pub fn remove(&mut self, number: u32) {
        if let Some((bucket, key)) = self.keys.remove(&number)
            && let Some(keys) = self.buckets.get_mut(&bucket)
        {
            keys.remove(&key);
            if keys.is_empty() {
                self.buckets.remove(&bucket);
            }
        }
        self.entries.iter_mut().for_each(|node_shares| {
            node_shares.remove(&number);
        });
    }

    /// Indexes a node share by its current capacity.
    pub fn insert(&mut self, number: u32, node_share: &NodeShareSlots) {
        let (load, speed) = match self.distribution {
            RankDistribution::Cost => (node_share.load(), node_share.speed_permille),
            RankDistribution::Block | RankDistribution::Cyclic => (0, 0),
        };
        let node = if self.distribution == RankDistribution::Cyclic { node_share.node } else { 0 };
        let left_bytes = if self.has_memory { node_share.pool.max_domain_free_bytes() } else { 0 };
        let open = node_share.pool.available_units();
        let key = NodeShareSortKey {
            load,
            speed_permille: Reverse(speed),
            node,
            node_share: number,
            open,
            left_bytes,
        };
        let bucket = self.bucket(open, left_bytes);
        self.buckets.entry(bucket).or_default().insert(key);
        self.keys.insert(number, (bucket, key));
        for (node_shares, units) in self.entries.iter_mut().zip(&node_share.cpu_map_units) {
            if units.as_ref().is_some_and(|units| node_share.pool.are_available(units)) {
                node_shares.insert(number);
            }
        }
    }

    /// Returns at most `most` node shares with this many available cores and a domain with this much free memory, best
    /// first. Only the first shares of each bucket are examined. `from` is the node at which to start a round-robin.
    pub fn best_shares(&self, cores: u32, mem_bytes: u64, from: Option<u32>, most: usize) -> Vec<u32> {
        let (least, memory) = self.bucket(cores, mem_bytes);
        let fits = |key: &&NodeShareSortKey| key.open >= cores && key.left_bytes >= mem_bytes;
        let mut found: Vec<(bool, NodeShareSortKey)> = Vec::new();
        for ((_, left), keys) in self.buckets.range((least, 0)..) {
            if *left < memory {
                continue;
            }
            match from {
                None => {
                    let keys = keys.iter().take(BUCKET_SCAN_MAX).filter(fits).take(most);
                    found.extend(keys.map(|key| (false, *key)));
                }
                Some(node) => {
                    let (speed_permille, node_share, open, left_bytes) = (Reverse(0), 0, 0, 0);
                    let start =
                        NodeShareSortKey { load: 0, speed_permille, node, node_share, open, left_bytes };
                    let behind = keys.range(start..).map(|key| (false, key));
                    let before = keys.range(..start).map(|key| (true, key));
                    let keys =
                        behind.chain(before).take(BUCKET_SCAN_MAX).filter(|(_, key)| fits(key)).take(most);
                    found.extend(keys.map(|(is_before, key)| (is_before, *key)));
                }
            }
        }
        if most == 1 {
            return found.into_iter().min().map(|(_, key)| key.node_share).into_iter().collect();
        }
        found.sort_unstable();
        found.into_iter().take(most).map(|(_, key)| key.node_share).collect()
    }

    /// Whether any node share has this many available cores, regardless of memory.
    pub fn has_cores(&self, cores: u32) -> bool {
        let has = |key: &NodeShareSortKey| key.open >= cores;
        let (least, _) = self.bucket(cores, 0);
        self.buckets.range((least, 0)..).any(|(_, keys)| keys.iter().take(BUCKET_SCAN_MAX).any(has))
    }

    /// At most `most` node shares, those with the most available cores first.
    pub fn emptiest_shares(&self, most: usize) -> impl Iterator<Item = u32> {
        self.buckets.values().rev().flatten().take(most).map(|key| key.node_share)
    }

    /// The node shares where a CPU map entry is free, lowest first.
    pub fn with_free_map_entry(&self, entry: usize) -> impl Iterator<Item = u32> {
        self.entries.get(entry).into_iter().flatten().copied()
    }
}
