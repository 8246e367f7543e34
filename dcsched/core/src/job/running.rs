//! The table of running attempts, indexed by subtask, by node share, and by whether they can get a successor.

use crate::place::Placement;
use dc_model::{Attempt, Rank, SubtaskId};
use slotmap::SlotMap;
use std::collections::{BTreeMap, BTreeSet};

slotmap::new_key_type! {
    pub struct RunningKey;
}

/// An attempt that has a slot and cores.
#[derive(Clone, Debug)]
pub struct Running {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    pub placement: Placement,
    pub number: u64,
    /// The attempt whose slot and cores this prelaunched attempt takes over when it ends.
    pub behind: Option<(SubtaskId, Attempt)>,
    /// The prelaunched subtask that takes over this attempt's slot and cores.
    pub follower: Option<SubtaskId>,
}

impl Running {
    /// The attempt's core count and memory. A successor must need the same.
    pub(super) fn size(&self) -> Size {
        (self.placement.cores.len(), self.placement.mem_bytes())
    }

    fn is_alone(&self) -> bool {
        self.behind.is_none() && self.follower.is_none()
    }
}

type Size = (usize, u64);

#[derive(Clone, Debug)]
pub(super) struct Runs {
    /// Boxed: a slot stays allocated after its attempt has ended, and thousands of jobs wait for their last
    /// attempts.
    all: SlotMap<RunningKey, Box<Running>>,
    of: Vec<Option<RunningKey>>,
    /// Index by node share. One set serves all shares, since most have only one core.
    by_part: BTreeSet<(u32, SubtaskId)>,
    /// Attempts with neither successor nor predecessor, in launch order.
    alone: BTreeMap<Size, BTreeSet<(u64, SubtaskId)>>,
}

impl Runs {
    /// An empty table for this many subtasks.
    pub fn new(subtasks: usize) -> Self {
        let (by_part, alone) = (BTreeSet::new(), BTreeMap::new());
        Self { all: SlotMap::with_key(), of: vec![None; subtasks], by_part, alone }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn get(&self, subtask: SubtaskId) -> Option<&Running> {
        self.all.get((*self.of.get(subtask.index())?)?).map(|running| &**running)
    }

    /// All running attempts, sorted by subtask.
    pub fn all(&self) -> Vec<Running> {
        // Sorted: the order of the map must not matter.
        let mut all: Vec<Running> = self.all.values().map(|running| (**running).clone()).collect();
        all.sort_unstable_by_key(|running| running.subtask);
        all
    }

    /// The subtasks that run in one node share, sorted.
    pub fn of_part(&self, part: u32) -> Vec<SubtaskId> {
        let there = (part, SubtaskId(0))..=(part, SubtaskId(u32::MAX));
        self.by_part.range(there).map(|(_, subtask)| *subtask).collect()
    }

    /// At most `most` attempts with these cores and memory that have neither successor nor predecessor, in launch
    /// order.
    pub fn alone(&self, cores: usize, mem_bytes: u64, most: usize) -> impl Iterator<Item = &Running> {
        let launches = self.alone.get(&(cores, mem_bytes)).into_iter().flatten();
        launches.take(most).filter_map(|(_, subtask)| self.get(*subtask))
    }

    pub fn insert(&mut self, running: Running) {
        let (subtask, part, behind) = (running.subtask, running.placement.part, running.behind);
        let alone = (running.size(), running.number);
        let key = self.all.insert(Box::new(running));
        let before = self.of[subtask.index()].replace(key);
        assert!(before.is_none(), "subtask {subtask} is launched twice");
        self.by_part.insert((part, subtask));
        match behind {
            None => self.set_alone(alone, subtask, true),
            Some((ahead, _)) => {
                let is_there = self.change(ahead, |ahead| ahead.follower = Some(subtask));
                assert!(is_there, "a follower's forerunner runs");
            }
        }
    }

    pub fn remove(&mut self, subtask: SubtaskId) -> Option<Running> {
        let running = self.all.remove(self.of.get_mut(subtask.index())?.take()?)?;
        self.by_part.remove(&(running.placement.part, subtask));
        self.set_alone((running.size(), running.number), subtask, false);
        Some(*running)
    }

    /// Changes an attempt's successor or predecessor. Returns `false` if the subtask is not running.
    pub fn change(&mut self, subtask: SubtaskId, change: impl FnOnce(&mut Running)) -> bool {
        let key = self.of.get(subtask.index()).copied().flatten();
        let Some(running) = key.and_then(|key| self.all.get_mut(key)) else { return false };
        change(running);
        let (alone, is_alone) = ((running.size(), running.number), running.is_alone());
        self.set_alone(alone, subtask, is_alone);
        true
    }

    fn set_alone(&mut self, (size, number): (Size, u64), subtask: SubtaskId, is_alone: bool) {
        if is_alone {
            self.alone.entry(size).or_default().insert((number, subtask));
        } else if let Some(launches) = self.alone.get_mut(&size) {
            launches.remove(&(number, subtask));
            if launches.is_empty() {
                self.alone.remove(&size);
            }
        }
    }
}
