//! Finds consecutive nodes, or the fewest switches, that have room for a job. Each search sorts the nodes a few times,
//! and tries no combinations.

use super::node_map::NodeMap;
use dc_model::NodeId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A switch's part of a job is counted in fractions of this size.
const WHOLE_JOB: u64 = 1 << 20;

/// What a job could have of a node. A list of these is in the order of preference.
#[derive(Clone, Copy, Debug)]
pub struct NodeRoom {
    pub node: NodeId,
    /// How many tasks and how many GPUs it can hold.
    pub amounts: [u64; 2],
    pub is_required: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct NodeNeed {
    pub nodes_min: usize,
    pub nodes_max: usize,
    /// Tasks and GPUs on all nodes together.
    pub amounts: [u64; 2],
}

impl NodeNeed {
    /// The part of the job that these nodes have room for, by what they lack most; [`WHOLE_JOB`] or more if it fits.
    fn part_met_by<'a>(&self, rooms: impl Iterator<Item = &'a NodeRoom>) -> u64 {
        let mut rooms: Vec<_> = rooms.collect();
        let mut part = rooms.len() as u64 * WHOLE_JOB / self.nodes_min.max(1) as u64;
        for (kind, needed) in self.amounts.into_iter().enumerate().filter(|(_, needed)| *needed > 0) {
            rooms.sort_by_key(|room| (!room.is_required, Reverse(room.amounts[kind])));
            let sum: u64 = rooms.iter().take(self.nodes_max).map(|room| room.amounts[kind]).sum();
            part = part.min(sum.saturating_mul(WHOLE_JOB) / needed);
        }
        part
    }

    fn is_met_by(&self, switches: &[&SwitchRoom]) -> bool {
        self.part_met_by(switches.iter().flat_map(|switch| &switch.rooms)) >= WHOLE_JOB
    }

    /// The fewest of these switches that have room: the largest ones, and for the rest the smallest that is enough.
    /// `sorted` has the required switches first, and then the largest.
    fn fewest_of<'a>(&self, sorted: &[&'a SwitchRoom]) -> Option<Vec<&'a SwitchRoom>> {
        if !self.is_met_by(sorted) {
            return None;
        }
        let required_count = sorted.iter().filter(|switch| switch.is_required).count();
        let counts: Vec<usize> = (required_count.max(1)..sorted.len()).collect();
        let too_few = counts.partition_point(|count| !self.is_met_by(&sorted[..*count]));
        let count = counts.get(too_few).copied().unwrap_or(sorted.len());
        if count == required_count {
            return Some(sorted[..count].to_vec());
        }
        let (largest, others) = sorted.split_at(count - 1);
        let with = |last: &'a SwitchRoom| [largest, &[last]].concat();
        let enough = others.partition_point(|last| self.is_met_by(&with(last)));
        let smallest = others[enough.saturating_sub(1)].size();
        let last = others.iter().find(|last| last.size() == smallest && self.is_met_by(&with(last)));
        Some(with(last.unwrap_or(&others[0])))
    }
}

/// What a job could have of one switch's nodes.
struct SwitchRoom {
    switch: usize,
    rooms: Vec<NodeRoom>,
    /// The place of its best node in the order of preference.
    rank: usize,
    part: u64,
    is_required: bool,
}

impl SwitchRoom {
    fn size(&self) -> (u64, usize) {
        (self.part, self.rooms.len())
    }
}

/// A node in a run of consecutive ones.
#[derive(Clone, Copy)]
struct RunNode {
    room: NodeRoom,
    rank: usize,
    position: usize,
    switch: usize,
}

/// The sums over some nodes of a run.
#[derive(Default)]
struct Window {
    node_count: usize,
    required_count: usize,
    amounts: [u64; 2],
    rank_sum: usize,
    counts_by_switch: BTreeMap<usize, usize>,
}

impl Window {
    fn add(&mut self, node: &RunNode) {
        self.node_count += 1;
        self.required_count += usize::from(node.room.is_required);
        self.amounts = [0, 1].map(|kind| self.amounts[kind] + node.room.amounts[kind]);
        self.rank_sum += node.rank;
        *self.counts_by_switch.entry(node.switch).or_default() += 1;
    }

    fn remove(&mut self, node: &RunNode) {
        self.node_count -= 1;
        self.required_count -= usize::from(node.room.is_required);
        self.amounts = [0, 1].map(|kind| self.amounts[kind] - node.room.amounts[kind]);
        self.rank_sum -= node.rank;
        let count = self.counts_by_switch.entry(node.switch).or_insert(1);
        *count -= 1;
        if *count == 0 {
            self.counts_by_switch.remove(&node.switch);
        }
    }

    fn meets(&self, need: &NodeNeed, required_count: usize) -> bool {
        self.node_count >= need.nodes_min.max(1)
            && self.required_count == required_count
            && self.amounts.iter().zip(need.amounts).all(|(has, needed)| *has >= needed)
    }
}

impl NodeMap {
    /// The fewest consecutive nodes that have room, on at most `switches_max` switches. Among equally many, those on the
    /// fewest switches win, and then the preferred ones.
    pub fn consecutive_nodes(
        &self,
        rooms: &[NodeRoom],
        need: &NodeNeed,
        switches_max: usize,
    ) -> Option<BTreeSet<NodeId>> {
        let required_count = rooms.iter().filter(|room| room.is_required).count();
        let mut nodes = Vec::with_capacity(rooms.len());
        for (rank, &room) in rooms.iter().enumerate() {
            if let Some(place) = self.place(room.node) {
                nodes.push(RunNode { room, rank, position: place.position, switch: place.switch });
            }
        }
        nodes.sort_unstable_by_key(|node| node.position);
        let mut found = Vec::new();
        for run in nodes.chunk_by(|a, b| a.position + 1 == b.position) {
            let mut window = Window::default();
            let mut end = 0;
            for (start, first) in run.iter().enumerate() {
                while end < run.len() && !window.meets(need, required_count) {
                    window.add(&run[end]);
                    end += 1;
                }
                if !window.meets(need, required_count) {
                    break;
                }
                let switch_count = window.counts_by_switch.len();
                if window.node_count <= need.nodes_max && switch_count <= switches_max {
                    found.push(((window.node_count, switch_count, window.rank_sum), &run[start..end]));
                }
                window.remove(first);
            }
        }
        let (_, best) = found.into_iter().min_by_key(|(cost, _)| *cost)?;
        Some(best.iter().map(|node| node.room.node).collect())
    }

    /// The fewest switches that have room. Among equally many, those that are nearest in the tree win, and then the
    /// smallest, so that large ones stay whole for large jobs.
    pub fn fewest_switches(&self, rooms: &[NodeRoom], need: &NodeNeed) -> Option<BTreeSet<usize>> {
        let all = self.switch_rooms(rooms, need);
        let required_count = all.iter().filter(|switch| switch.is_required).count();
        // `None` stands for the whole network.
        let mut subtrees = BTreeMap::<Option<usize>, Vec<&SwitchRoom>>::new();
        for switch in &all {
            for top in self.ancestors(switch.switch).map(Some).chain([None]) {
                subtrees.entry(top).or_default().push(switch);
            }
        }
        let mut found = Vec::new();
        for below in subtrees.values() {
            if below.iter().filter(|switch| switch.is_required).count() == required_count
                && let Some(chosen) = need.fewest_of(below)
            {
                let switches: BTreeSet<usize> = chosen.iter().map(|switch| switch.switch).collect();
                let node_count: usize = chosen.iter().map(|switch| switch.rooms.len()).sum();
                let rank_sum: usize = chosen.iter().map(|switch| switch.rank).sum();
                found.push((self.span_of(&switches), node_count, rank_sum, switches));
            }
        }
        let (.., best) = found.into_iter().min()?;
        Some(best)
    }

    /// The switches of these nodes: the required ones first, and then the largest.
    fn switch_rooms(&self, rooms: &[NodeRoom], need: &NodeNeed) -> Vec<SwitchRoom> {
        let mut by_switch = BTreeMap::new();
        for (rank, room) in rooms.iter().enumerate() {
            let Some(place) = self.place(room.node) else { continue };
            let empty =
                SwitchRoom { switch: place.switch, rooms: Vec::new(), rank, part: 0, is_required: false };
            let switch = by_switch.entry(place.switch).or_insert(empty);
            switch.rooms.push(*room);
            switch.is_required |= room.is_required;
        }
        let mut all: Vec<SwitchRoom> = by_switch.into_values().collect();
        for switch in &mut all {
            switch.part = need.part_met_by(switch.rooms.iter());
        }
        all.sort_by_key(|switch| (!switch.is_required, Reverse(switch.size()), switch.rank));
        all
    }
}
