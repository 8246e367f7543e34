//! A job's node shares: which one a launch goes to, and how they join, change and leave.
//!
//! A subtask runs within one node share. Distribution by cost picks the share with the fewest running cells per core,
//! weighted by speed. Block distribution picks the lowest share with capacity. With cyclic distribution, rank r prefers
//! the r-th node, then the following ones. Ranks with a CPU map go to the lowest share where their CPUs are free. No
//! choice examines all shares; a memory request tries a few.

use super::layout::Manner;
use super::part::{Part, PartSpec};
use super::room::Room;
use crate::job::{JobSpec, Need};
use crate::place::{Bind, Distribution, Lack, Placement, Wish};
use dc_model::CpuSet;
use std::collections::{BTreeMap, BTreeSet};

/// The most node shares tried for one subtask that requests memory.
const TRIES_MAX: usize = 16;

/// The most node shares tried for a subtask that needs more memory than any one domain has free.
const SPILLS_MAX: usize = 4;

/// A node share, or one of its NUMA domains, where a subtask may not be placed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Barred {
    pub part: u32,
    /// The excluded NUMA domain; `None` excludes the whole share.
    pub domain: Option<u32>,
}

/// A job's rank count and limit on one node.
#[derive(Clone, Default, Debug)]
struct Node {
    ranks: u32,
    ranks_max: Option<u32>,
    is_withdrawn: bool,
}

impl Node {
    fn is_full(&self) -> bool {
        self.is_withdrawn || self.ranks_max.is_some_and(|most| self.ranks >= most)
    }
}

/// All node shares of a job.
#[derive(Clone, Debug)]
pub(super) struct Parts {
    manner: Manner,
    /// The user's map of CPUs, by entry.
    map: Vec<CpuSet>,
    /// Boxed: a B-tree leaf reserves space for eleven values, and thousands of jobs have only a core or two.
    all: BTreeMap<u32, Box<Part>>,
    nodes: BTreeMap<u32, Node>,
    on_nodes: BTreeSet<(u32, u32)>,
    /// Nodes that are closed to new work.
    withdrawn: BTreeSet<u32>,
    /// Node shares up to this number are closed to new work.
    retired: Option<u32>,
    /// The nodes in their order, for cyclic distribution.
    ring: Vec<u32>,
    room: Room,
    /// Node shares with a core that can take another rank, including those on full nodes.
    open: BTreeSet<u32>,
    open_cores: u64,
    /// Whether preferred domains follow from the rank number, rather than from the count of ranks running in the share.
    is_by_lane: bool,
}

impl Parts {
    pub fn new(spec: &JobSpec, entries: usize) -> Self {
        let map = match spec.bind() {
            Bind::Fixed(map) => map.iter().take(entries).cloned().collect(),
            _ => Vec::new(),
        };
        let has_memory = spec.needs.iter().any(|need| need.mem_bytes > 0);
        Self {
            manner: Manner::of(spec),
            map,
            all: BTreeMap::new(),
            nodes: BTreeMap::new(),
            on_nodes: BTreeSet::new(),
            withdrawn: BTreeSet::new(),
            retired: None,
            ring: Vec::new(),
            room: Room::new(spec.options.distribution, has_memory, entries),
            open: BTreeSet::new(),
            open_cores: 0,
            is_by_lane: !spec.releases,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn any_open(&self) -> bool {
        !self.room.is_empty()
    }

    /// The number of cores that can take another rank.
    pub fn open_cores(&self) -> u64 {
        self.open_cores
    }

    pub fn get(&self, number: u32) -> Option<&Part> {
        self.all.get(&number).map(|part| &**part)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Part> {
        self.all.values().map(|part| &**part)
    }

    /// Adds a node share. A known number is ignored.
    pub fn join(&mut self, spec: &PartSpec, crowd: &[u32]) {
        if spec.topology.cores.is_empty() || self.all.contains_key(&spec.part) {
            return;
        }
        self.all.insert(spec.part, Box::new(Part::new(spec, &self.manner, &self.map, crowd)));
        self.nodes.entry(spec.node).or_default();
        self.on_nodes.insert((spec.node, spec.part));
        self.on_node(spec.node);
    }

    /// Removes a node share and the ranks that ran there.
    pub fn lose(&mut self, number: u32) {
        let Some(part) = self.all.remove(&number) else { return };
        self.unlist(number, part.pool.open());
        if let Some(node) = self.nodes.get_mut(&part.node) {
            node.ranks -= part.ranks;
        }
        self.on_nodes.remove(&(part.node, number));
        self.on_node(part.node);
    }

    /// Closes a node to new work, or opens it again.
    pub fn withdraw(&mut self, node: u32, is_withdrawn: bool) {
        if let Some(there) = self.nodes.get_mut(&node) {
            there.is_withdrawn = is_withdrawn;
            if is_withdrawn {
                self.withdrawn.insert(node);
            } else {
                self.withdrawn.remove(&node);
            }
        }
        self.on_node(node);
    }

    pub fn retire(&mut self) {
        self.retired = self.all.keys().next_back().copied();
        self.all.keys().for_each(|number| self.room.remove(*number));
    }

    fn is_retired(&self, number: u32) -> bool {
        Some(number) <= self.retired
    }

    pub fn is_withdrawn(&self, node: u32) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_withdrawn)
    }

    /// Updates the state that depends on all shares of a node, after one has changed.
    fn on_node(&mut self, number: u32) {
        let Some(node) = self.nodes.get_mut(&number) else { return };
        let parts = self.on_nodes.range((number, 0)..=(number, u32::MAX)).map(|(_, part)| *part);
        let parts: Vec<u32> = parts.collect();
        node.ranks_max = parts.iter().filter_map(|part| self.all.get(part)?.ranks_max).min();
        if parts.is_empty() {
            self.nodes.remove(&number);
            self.withdrawn.remove(&number);
        }
        if self.manner.distribution == Distribution::Cyclic {
            self.ring = self.nodes.keys().copied().collect();
        }
        parts.into_iter().for_each(|part| self.list(part));
    }

    /// Removes a node share from the indexes. `open` is the number of its cores that were counted as available.
    fn unlist(&mut self, number: u32, open: u32) {
        self.room.remove(number);
        if self.open.remove(&number) {
            self.open_cores -= u64::from(open);
        }
    }

    /// Adds a node share to the indexes, if it can take another rank.
    fn list(&mut self, number: u32) {
        let Some(part) = self.all.get(&number) else { return };
        self.room.remove(number);
        if part.pool.open() == 0 {
            return;
        }
        if self.open.insert(number) {
            self.open_cores += u64::from(part.pool.open());
        }
        if part.pool.has_devices()
            && !self.is_retired(number)
            && self.nodes.get(&part.node).is_some_and(|node| !node.is_full())
        {
            self.room.insert(number, part);
        }
    }

    /// Updates the indexes after a node share has changed. `open` is its previous number of available cores, and
    /// `ranks` the change in its rank count.
    fn on_changed(&mut self, number: u32, open: u32, ranks: i32) {
        self.unlist(number, open);
        let Some(part) = self.all.get_mut(&number) else { return };
        part.ranks = part.ranks.saturating_add_signed(ranks);
        let number_of_node = part.node;
        let has_turned = self.nodes.get_mut(&number_of_node).is_some_and(|node| {
            let was_full = node.is_full();
            node.ranks = node.ranks.saturating_add_signed(ranks);
            was_full != node.is_full()
        });
        if has_turned {
            self.on_node(number_of_node);
        } else {
            self.list(number);
        }
    }

    /// Allocates cores and memory for a rank, if any node share has them.
    pub fn take(
        &mut self,
        rank: u32,
        entry: Option<usize>,
        need: Need,
        barred: Option<Barred>,
    ) -> Result<Placement, Lack> {
        let cores = need.cores.max(1);
        let is_barred =
            |part: u32| barred.is_some_and(|barred| barred.part == part && barred.domain.is_none());
        let mut tried: Vec<u32> = Vec::new();
        let mut lack = Lack::Cores;
        // The first share nearly always fits, unless its free cores and memory are in different domains.
        for most in [1 + usize::from(barred.is_some()), TRIES_MAX] {
            let found: Vec<u32> = match entry {
                Some(entry) => self.room.with_entry(entry).take(most).collect(),
                None => self.room.best(cores, need.mem_bytes, self.preferred_node(rank), most),
            };
            for part in found {
                if tried.contains(&part) || is_barred(part) {
                    continue;
                }
                match self.take_in(part, rank, entry, need, barred) {
                    Ok(placement) => return Ok(placement),
                    Err(Lack::Memory) => lack = Lack::Memory,
                    Err(Lack::Cores) => {}
                }
                tried.push(part);
            }
            if tried.is_empty() {
                break;
            }
        }
        if entry.is_some() || need.mem_bytes == 0 || !self.room.has_cores(cores) {
            return Err(lack);
        }
        // A request larger than any one domain's free memory may span several domains, in the emptiest shares.
        let emptiest: Vec<u32> = self.room.emptiest(if tried.is_empty() { SPILLS_MAX } else { 0 }).collect();
        for part in emptiest.into_iter().filter(|part| !is_barred(*part)) {
            if self.all.get(&part).is_some_and(|part| part.pool.memory_left_bytes() >= need.mem_bytes)
                && let Ok(placement) = self.take_in(part, rank, entry, need, barred)
            {
                return Ok(placement);
            }
        }
        Err(Lack::Memory)
    }

    /// Allocates cores and memory for a rank in this node share.
    pub fn take_in(
        &mut self,
        number: u32,
        rank: u32,
        entry: Option<usize>,
        need: Need,
        barred: Option<Barred>,
    ) -> Result<Placement, Lack> {
        let is_by_lane = self.is_by_lane;
        let part = self.all.get_mut(&number).ok_or(Lack::Cores)?;
        if self.nodes.get(&part.node).is_some_and(Node::is_full) {
            return Err(Lack::Cores);
        }
        let except = barred.filter(|barred| barred.part == number).and_then(|barred| barred.domain);
        let domains = part.domains(if is_by_lane { rank } else { part.ranks });
        let units = entry.map(|entry| part.entries.get(entry).and_then(Clone::clone).ok_or(Lack::Cores));
        let units = units.transpose()?;
        let (node, open) = (part.node, part.pool.open());
        let wish = Wish { units: units.as_deref(), domains: &domains, except };
        let placement = part.pool.take(need, &wish)?;
        self.on_changed(number, open, 1);
        Ok(Placement { part: number, node, ..placement })
    }

    /// Takes cores that a rank has already. `None` if they do not exist or are not free.
    pub fn adopt(&mut self, number: u32, units: &[u32], need: Need) -> Option<Placement> {
        let part = self.all.get_mut(&number)?;
        let (node, open) = (part.node, part.pool.open());
        let placement = part.pool.adopt(units, need)?;
        self.on_changed(number, open, 1);
        Some(Placement { part: number, node, ..placement })
    }

    /// Frees a placement. Does nothing if its node share is gone.
    pub fn give_back(&mut self, placement: &Placement) {
        if let Some(part) = self.all.get_mut(&placement.part) {
            let open = part.pool.open();
            part.pool.give_back(placement);
            self.on_changed(placement.part, open, -1);
        }
    }

    /// Releases all free cores, and drops node shares left without cores. Returns each share's number and its released
    /// core indices. `idle` restricts this to shares where nothing runs.
    pub fn release(&mut self, idle: bool, kept: &BTreeSet<u32>) -> Vec<(u32, Vec<u32>)> {
        self.release_of(kept, |_, part| !idle || part.ranks == 0)
    }

    /// Releases the free cores of retired node shares and of nodes that are closed to new work.
    pub fn release_withdrawn(&mut self, kept: &BTreeSet<u32>) -> Vec<(u32, Vec<u32>)> {
        if self.withdrawn.is_empty() && self.open.first().is_none_or(|first| !self.is_retired(*first)) {
            return Vec::new();
        }
        let (withdrawn, retired) = (self.withdrawn.clone(), self.retired);
        self.release_of(kept, |number, part| Some(number) <= retired || withdrawn.contains(&part.node))
    }

    fn release_of(
        &mut self,
        kept: &BTreeSet<u32>,
        is_meant: impl Fn(u32, &Part) -> bool,
    ) -> Vec<(u32, Vec<u32>)> {
        let is_meant =
            |part: &u32| !kept.contains(part) && self.get(*part).is_some_and(|it| is_meant(*part, it));
        let open: Vec<u32> = self.open.iter().copied().filter(is_meant).collect();
        let mut released = Vec::new();
        for number in open {
            let Some(part) = self.all.get_mut(&number) else { continue };
            let open = part.pool.open();
            let cores = part.pool.release();
            if cores.is_empty() {
                continue;
            }
            let is_left = part.pool.cores() > 0;
            self.on_changed(number, open, 0);
            if !is_left {
                self.lose(number);
            }
            released.push((number, cores));
        }
        released
    }

    fn preferred_node(&self, rank: u32) -> Option<u32> {
        let is_round = self.manner.distribution == Distribution::Cyclic && !self.ring.is_empty();
        is_round.then(|| self.ring[rank as usize % self.ring.len()])
    }

    /// The node shares that may be reserved for a subtask, those with the most free cores first.
    pub fn homes(&self, most: usize) -> impl Iterator<Item = u32> {
        self.room.emptiest(most).chain(self.all.keys().copied().filter(|part| !self.is_retired(*part)))
    }
}
