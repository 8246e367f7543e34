//! The table of running attempts, indexed by subtask, by node share, and by whether they can get a successor.

use crate::core_pool::RankPlacement;
use dc_model::{Attempt, Rank, SubtaskId};
use slotmap::SlotMap;
use std::collections::{BTreeMap, BTreeSet};

slotmap::new_key_type! {
    pub struct RunningAttemptKey;
}

/// An attempt that has a slot and cores.
#[derive(Clone, Debug)]
pub struct RunningAttempt {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    pub placement: RankPlacement,
    pub launch_seq: u64,
    /// The attempt whose slot and cores this prelaunched attempt takes over when it ends.
    pub predecessor: Option<(SubtaskId, Attempt)>,
    /// The prelaunched subtask that takes over this attempt's slot and cores.
    pub successor: Option<SubtaskId>,
}

impl RunningAttempt {
    /// The attempt's core count and memory. A successor must need the same.
    pub(crate) fn cores_and_memory(&self) -> AttemptSize {
        (self.placement.cores.len(), self.placement.mem_bytes())
    }

    fn is_unchained(&self) -> bool {
        self.predecessor.is_none() && self.successor.is_none()
    }
}

type AttemptSize = (usize, u64);

#[derive(Clone, Debug)]
pub(crate) struct RunningAttempts {
    /// The running attempts. Boxed, because a map slot stays allocated after its attempt has ended, and thousands of
    /// jobs wait for their last attempts.
    all: SlotMap<RunningAttemptKey, Box<RunningAttempt>>,
    key_by_subtask: Vec<Option<RunningAttemptKey>>,
    /// Index by node share. One set serves all shares, since most have only one core.
    by_node_share: BTreeSet<(u32, SubtaskId)>,
    /// Attempts with neither successor nor predecessor, in launch order.
    unchained: BTreeMap<AttemptSize, BTreeSet<(u64, SubtaskId)>>,
}

impl RunningAttempts {
    /// An empty table for this many subtasks.
    pub fn new(subtasks: usize) -> Self {
        let (by_node_share, unchained) = (BTreeSet::new(), BTreeMap::new());
        Self { all: SlotMap::with_key(), key_by_subtask: vec![None; subtasks], by_node_share, unchained }
    }

    pub fn add_subtask(&mut self) {
        self.key_by_subtask.push(None);
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn get(&self, subtask: SubtaskId) -> Option<&RunningAttempt> {
        self.all.get((*self.key_by_subtask.get(subtask.index())?)?).map(|running| &**running)
    }

    /// All running attempts, sorted by subtask.
    pub fn all(&self) -> Vec<RunningAttempt> {
        // Sorted: the order of the map must not matter.
        let mut all: Vec<RunningAttempt> = self.all.values().map(|running| (**running).clone()).collect();
        all.sort_unstable_by_key(|running| running.subtask);
        all
    }

    /// The subtasks that run in one node share, sorted.
    pub fn in_node_share(&self, node_share: u32) -> Vec<SubtaskId> {
        let there = (node_share, SubtaskId(0))..=(node_share, SubtaskId(u32::MAX));
        self.by_node_share.range(there).map(|(_, subtask)| *subtask).collect()
    }

    /// At most `most` attempts with these cores and memory that have neither successor nor predecessor, in launch
    /// order.
    pub fn unchained_attempts(
        &self,
        cores: usize,
        mem_bytes: u64,
        most: usize,
    ) -> impl Iterator<Item = &RunningAttempt> {
        let launches = self.unchained.get(&(cores, mem_bytes)).into_iter().flatten();
        launches.take(most).filter_map(|(_, subtask)| self.get(*subtask))
    }

    pub fn insert(&mut self, running: RunningAttempt) {
        let (subtask, node_share, predecessor) =
            (running.subtask, running.placement.node_share, running.predecessor);
        let unchained = (running.cores_and_memory(), running.launch_seq);
        let key = self.all.insert(Box::new(running));
        let before = self.key_by_subtask[subtask.index()].replace(key);
        assert!(before.is_none(), "subtask {subtask} is launched twice");
        self.by_node_share.insert((node_share, subtask));
        match predecessor {
            None => self.set_unchained(unchained, subtask, true),
            Some((ahead, _)) => {
                let is_there = self.update_links(ahead, |ahead| ahead.successor = Some(subtask));
                assert!(is_there, "the predecessor of a prelaunched attempt runs");
            }
        }
    }

    pub fn remove(&mut self, subtask: SubtaskId) -> Option<RunningAttempt> {
        let running = self.all.remove(self.key_by_subtask.get_mut(subtask.index())?.take()?)?;
        self.by_node_share.remove(&(running.placement.node_share, subtask));
        self.set_unchained((running.cores_and_memory(), running.launch_seq), subtask, false);
        Some(*running)
    }

    /// Changes an attempt's successor or predecessor. Returns `false` if the subtask is not running.
    pub fn update_links(&mut self, subtask: SubtaskId, change: impl FnOnce(&mut RunningAttempt)) -> bool {
        let key = self.key_by_subtask.get(subtask.index()).copied().flatten();
        let Some(running) = key.and_then(|key| self.all.get_mut(key)) else { return false };
        change(running);
        let (unchained, is_unchained) =
            ((running.cores_and_memory(), running.launch_seq), running.is_unchained());
        self.set_unchained(unchained, subtask, is_unchained);
        true
    }

    fn set_unchained(&mut self, (size, number): (AttemptSize, u64), subtask: SubtaskId, is_unchained: bool) {
        if is_unchained {
            self.unchained.entry(size).or_default().insert((number, subtask));
        } else if let Some(launches) = self.unchained.get_mut(&size) {
            launches.remove(&(number, subtask));
            if launches.is_empty() {
                self.unchained.remove(&size);
            }
        }
    }
}
