//! Indexes the node shares that can take another rank, so that the best is found without examining all.

use super::part::Part;
use crate::place::Distribution;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A node share's sort key. By cost: fewest running cells per core weighted by speed, then the fastest. Block: the
/// lowest number. Cyclic: by node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Turn {
    load: u128,
    speed_permille: Reverse<u32>,
    node: u32,
    part: u32,
    open: u32,
    /// The largest free memory of any of the share's domains.
    left_bytes: u64,
}

/// A node share's capacity class. Without memory requests: its number of available cores. With them: the bit length of
/// that number, and the class of its free memory.
type Bucket = (u32, u32);

/// The most node shares examined in each bucket.
const LOOK_MAX: usize = 16;

/// An index of the node shares that can take another rank.
#[derive(Clone, Debug)]
pub(super) struct Room {
    distribution: Distribution,
    /// Whether any subtask requests memory.
    has_memory: bool,
    buckets: BTreeMap<Bucket, BTreeSet<Turn>>,
    turns: BTreeMap<u32, (Bucket, Turn)>,
    /// For each CPU map entry, the node shares where all its CPUs are free.
    entries: Vec<BTreeSet<u32>>,
}

/// The class of an amount of memory: four classes for each power of two.
fn class(bytes: u64) -> u32 {
    match bytes.checked_ilog2() {
        None => 0,
        Some(log @ 0..2) => 1 + 4 * log,
        Some(log) => 1 + 4 * log + (bytes >> (log - 2) & 3) as u32,
    }
}

impl Room {
    pub fn new(distribution: Distribution, has_memory: bool, entries: usize) -> Self {
        Self {
            distribution,
            has_memory,
            buckets: BTreeMap::new(),
            turns: BTreeMap::new(),
            entries: vec![BTreeSet::new(); entries],
        }
    }

    fn bucket(&self, cores: u32, bytes: u64) -> Bucket {
        if self.has_memory { (u32::BITS - cores.leading_zeros(), class(bytes)) } else { (cores, 0) }
    }

    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Removes a node share from the index.
    pub fn remove(&mut self, number: u32) {
        if let Some((bucket, turn)) = self.turns.remove(&number)
            && let Some(turns) = self.buckets.get_mut(&bucket)
        {
            turns.remove(&turn);
            if turns.is_empty() {
                self.buckets.remove(&bucket);
            }
        }
        self.entries.iter_mut().for_each(|parts| {
            parts.remove(&number);
        });
    }

    /// Indexes a node share by its current capacity.
    pub fn insert(&mut self, number: u32, part: &Part) {
        let (load, speed) = match self.distribution {
            Distribution::Cost => (part.load(), part.speed_permille),
            Distribution::Block | Distribution::Cyclic => (0, 0),
        };
        let node = if self.distribution == Distribution::Cyclic { part.node } else { 0 };
        let left_bytes = if self.has_memory { part.pool.domain_left_bytes() } else { 0 };
        let open = part.pool.open();
        let turn = Turn { load, speed_permille: Reverse(speed), node, part: number, open, left_bytes };
        let bucket = self.bucket(open, left_bytes);
        self.buckets.entry(bucket).or_default().insert(turn);
        self.turns.insert(number, (bucket, turn));
        for (parts, units) in self.entries.iter_mut().zip(&part.entries) {
            if units.as_ref().is_some_and(|units| part.pool.are_open(units)) {
                parts.insert(number);
            }
        }
    }

    /// Returns at most `most` node shares with this many available cores and a domain with this much free memory, best
    /// first. Only the first shares of each bucket are examined. `from` is the node at which to start a round-robin.
    pub fn best(&self, cores: u32, mem_bytes: u64, from: Option<u32>, most: usize) -> Vec<u32> {
        let (least, memory) = self.bucket(cores, mem_bytes);
        let fits = |turn: &&Turn| turn.open >= cores && turn.left_bytes >= mem_bytes;
        let mut found: Vec<(bool, Turn)> = Vec::new();
        for ((_, left), turns) in self.buckets.range((least, 0)..) {
            if *left < memory {
                continue;
            }
            match from {
                None => {
                    let turns = turns.iter().take(LOOK_MAX).filter(fits).take(most);
                    found.extend(turns.map(|turn| (false, *turn)));
                }
                Some(node) => {
                    let (speed_permille, part, open, left_bytes) = (Reverse(0), 0, 0, 0);
                    let start = Turn { load: 0, speed_permille, node, part, open, left_bytes };
                    let behind = turns.range(start..).map(|turn| (false, turn));
                    let before = turns.range(..start).map(|turn| (true, turn));
                    let turns = behind.chain(before).take(LOOK_MAX).filter(|(_, turn)| fits(turn)).take(most);
                    found.extend(turns.map(|(is_before, turn)| (is_before, *turn)));
                }
            }
        }
        if most == 1 {
            return found.into_iter().min().map(|(_, turn)| turn.part).into_iter().collect();
        }
        found.sort_unstable();
        found.into_iter().take(most).map(|(_, turn)| turn.part).collect()
    }

    /// Whether any node share has this many available cores, regardless of memory.
    pub fn has_cores(&self, cores: u32) -> bool {
        let has = |turn: &Turn| turn.open >= cores;
        let (least, _) = self.bucket(cores, 0);
        self.buckets.range((least, 0)..).any(|(_, turns)| turns.iter().take(LOOK_MAX).any(has))
    }

    /// At most `most` node shares, those with the most available cores first.
    pub fn emptiest(&self, most: usize) -> impl Iterator<Item = u32> {
        self.buckets.values().rev().flatten().take(most).map(|turn| turn.part)
    }

    /// The node shares where a CPU map entry is free, lowest first.
    pub fn with_entry(&self, entry: usize) -> impl Iterator<Item = u32> {
        self.entries.get(entry).into_iter().flatten().copied()
    }
}
