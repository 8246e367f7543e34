//! Assigns rank numbers. With as many ranks as subtasks each subtask has its own; otherwise it gets the lowest free
//! one. If the user maps ranks to CPUs, each rank is tied to an entry of that map.

use crate::job::JobSpec;
use dc_model::SubtaskId;
use std::collections::{BTreeMap, BTreeSet};

/// The rank numbers of a job, and which of them are free.
#[derive(Clone, Debug)]
pub(super) struct RankSlots {
    count: u32,
    /// Whether there are as many ranks as subtasks, so that rank i runs subtask i.
    is_one_per_subtask: bool,
    /// Free ranks, by CPU map entry; empty if each subtask has its own rank.
    free: Vec<BTreeSet<u32>>,
    free_count: u32,
    /// CPU map entries in use: rank r has entry r modulo this. 0 without a map.
    entries: u32,
    /// Ranks held by several attempts, with the number of extra holders. Caused by attempts from before a restart that
    /// were reported late. Such an attempt can also have a rank beyond `count`, if an array's throttle was higher at
    /// its launch. It counts as an extra holder, so that its rank stays taken when the count is raised again.
    shared: BTreeMap<u32, u32>,
}

impl RankSlots {
    pub fn new(spec: &JobSpec) -> Self {
        let is_one_per_subtask = spec.has_rank_per_subtask();
        let entries = spec.cpu_map().unwrap_or_default().len() as u32;
        let mut free = vec![BTreeSet::new(); entries.max(1) as usize];
        if !is_one_per_subtask {
            let classes = free.len() as u32;
            for rank in 0..spec.options.ranks {
                free[(rank % classes) as usize].insert(rank);
            }
        }
        Self {
            count: spec.options.ranks,
            is_one_per_subtask,
            free,
            free_count: spec.options.ranks,
            entries,
            shared: BTreeMap::new(),
        }
    }

    pub fn count(&self) -> u32 {
        self.count
    }

    pub fn raise_count(&mut self, count: u32) -> bool {
        let added = self.count..if self.is_one_per_subtask { 0 } else { count };
        for rank in added.clone() {
            self.count += 1;
            self.free(rank);
        }
        !added.is_empty()
    }

    pub fn is_one_per_subtask(&self) -> bool {
        self.is_one_per_subtask
    }

    /// How many CPU map entries are in use; `None` without a map.
    pub fn cpu_map_entries(&self) -> Option<u32> {
        (self.entries > 0).then_some(self.entries)
    }

    pub fn has_free_rank(&self) -> bool {
        self.is_one_per_subtask || self.free_count > 0
    }

    /// The number of free ranks; all of them if each subtask has its own.
    pub fn free_count(&self) -> u32 {
        if self.is_one_per_subtask { self.count } else { self.free_count }
    }

    /// The number of free ranks of a CPU map entry; `None` if each subtask has its own rank.
    pub fn free_count_of_entry(&self, entry: u32) -> Option<u32> {
        if self.is_one_per_subtask { None } else { Some(self.free.get(entry as usize)?.len() as u32) }
    }

    /// The ranks that a subtask could take, best first: the lowest free one of each CPU map entry.
    pub fn candidate_ranks(&self, subtask: SubtaskId) -> Vec<u32> {
        if self.is_one_per_subtask {
            return vec![subtask.0];
        }
        let mut lowest: Vec<u32> = self.free.iter().filter_map(BTreeSet::first).copied().collect();
        lowest.sort_unstable();
        lowest
    }

    /// Takes a free rank.
    pub fn take(&mut self, rank: u32) {
        if !self.is_one_per_subtask {
            let class = self.map_entry_index(rank);
            self.free_count -= u32::from(self.free[class].remove(&rank));
        }
    }

    /// Takes a rank, even if another attempt has it.
    pub fn take_shared(&mut self, rank: u32) {
        let class = self.map_entry_index(rank);
        if self.is_one_per_subtask || self.free[class].contains(&rank) {
            self.take(rank);
        } else {
            *self.shared.entry(rank).or_insert(0) += 1;
        }
    }

    pub fn free(&mut self, rank: u32) {
        if self.is_one_per_subtask {
            return;
        }
        if let Some(more) = self.shared.get_mut(&rank) {
            *more -= 1;
            if *more == 0 {
                self.shared.remove(&rank);
            }
            return;
        }
        if rank >= self.count {
            return;
        }
        let class = self.map_entry_index(rank);
        let fresh = self.free[class].insert(rank);
        assert!(fresh, "lane {rank} was given back twice");
        self.free_count += 1;
    }

    fn map_entry_index(&self, rank: u32) -> usize {
        rank as usize % self.free.len()
    }

    /// The CPU map entry that a rank is tied to.
    pub fn cpu_map_entry(&self, rank: u32) -> Option<usize> {
        (self.entries > 0).then(|| self.map_entry_index(rank))
    }

    /// The rank for a subtask that takes over the cores of rank `predecessor`; `None` if it is tied to other CPUs.
    pub fn successor_rank(&self, subtask: u32, predecessor: u32) -> Option<u32> {
        let rank = if self.is_one_per_subtask { subtask } else { predecessor };
        (self.map_entry_index(rank) == self.map_entry_index(predecessor)).then_some(rank)
    }
}
