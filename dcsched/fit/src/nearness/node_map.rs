//! Where each known node is: its position in the order of names, and its switch.

use dc_model::NodeId;
use dc_model::syntax::hostlist::natural_sort_key;
use std::collections::{BTreeMap, BTreeSet};

/// A switch of the site's network.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SiteSwitch {
    /// The nodes that hang on the switch itself.
    pub nodes: Vec<String>,
    /// The index of the switch above it, which is lower than its own.
    pub parent: Option<usize>,
}

/// Orders nodes by the start of their names, then by their numbers. Unlike a position it stays when other nodes join.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct NameKey {
    stem: [u32; 4],
    number: u32,
}

impl NameKey {
    pub fn new(name: &str) -> Self {
        let (text, number, _) = natural_sort_key(name);
        let mut stem = [0; 4];
        for (at, byte) in text.bytes().take(16).enumerate() {
            stem[at / 4] |= u32::from(byte) << (24 - 8 * (at % 4));
        }
        Self { stem, number: u32::try_from(number.unwrap_or(0)).unwrap_or(u32::MAX) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NodePlace {
    /// The nodes that no switch lists count as one further switch.
    pub switch: usize,
    /// In the order of all known names.
    pub position: usize,
}

/// How much of the network some nodes span. Less is nearer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SwitchSpan {
    /// The switches that the nodes hang on.
    pub switches: usize,
    /// The switches above these, as far as they connect them.
    links: usize,
}

#[derive(Debug)]
pub struct NodeMap {
    places: BTreeMap<NodeId, NodePlace>,
    by_place: Vec<(NodePlace, NodeId)>,
    /// The parent of each switch of the site.
    parents: Vec<Option<usize>>,
}

impl NodeMap {
    pub fn new(mut nodes: Vec<(&str, NodeId)>, switches: &[SiteSwitch]) -> Self {
        let mut switch_of = BTreeMap::new();
        for (index, switch) in switches.iter().enumerate() {
            switch_of.extend(switch.nodes.iter().map(|name| (name.as_str(), index)));
        }
        nodes.sort_by_cached_key(|(name, _)| natural_sort_key(name));
        let mut by_place = Vec::with_capacity(nodes.len());
        for (position, (name, node)) in nodes.into_iter().enumerate() {
            let switch = switch_of.get(name).copied().unwrap_or(switches.len());
            by_place.push((NodePlace { switch, position }, node));
        }
        by_place.sort_unstable();
        Self {
            places: by_place.iter().map(|(place, node)| (*node, *place)).collect(),
            by_place,
            parents: switches.iter().map(|switch| switch.parent).collect(),
        }
    }

    pub fn has_switches(&self) -> bool {
        !self.parents.is_empty()
    }

    pub fn place(&self, node: NodeId) -> Option<NodePlace> {
        self.places.get(&node).copied()
    }

    fn places_of<'a>(&'a self, nodes: &'a [NodeId]) -> impl Iterator<Item = NodePlace> + 'a {
        nodes.iter().filter_map(|node| self.place(*node))
    }

    /// The switches above a switch, the nearest first.
    pub fn ancestors(&self, switch: usize) -> impl Iterator<Item = usize> + '_ {
        let parent_of = |switch: &usize| self.parents.get(*switch).copied().flatten();
        std::iter::successors(parent_of(&switch), parent_of)
    }

    pub fn is_on(&self, node: NodeId, switches: &BTreeSet<usize>) -> bool {
        matches!(self.place(node), Some(place) if switches.contains(&place.switch))
    }

    pub fn switches_of(&self, nodes: &[NodeId]) -> BTreeSet<usize> {
        self.places_of(nodes).map(|place| place.switch).collect()
    }

    pub fn span_of(&self, switches: &BTreeSet<usize>) -> SwitchSpan {
        let mut counts_below = BTreeMap::<usize, usize>::new();
        for &switch in switches {
            for above in self.ancestors(switch) {
                *counts_below.entry(above).or_default() += 1;
            }
        }
        let is_connected = switches.len() <= 1 || counts_below.values().any(|count| *count == switches.len());
        let links = if is_connected {
            counts_below.values().filter(|count| **count < switches.len()).count()
        } else {
            usize::MAX
        };
        SwitchSpan { switches: switches.len(), links }
    }

    /// The first and the last position of these nodes.
    pub fn bounds_of(&self, nodes: &[NodeId]) -> Option<(usize, usize)> {
        let first = self.places_of(nodes).map(|place| place.position).min()?;
        let last = self.places_of(nodes).map(|place| place.position).max()?;
        Some((first, last))
    }

    pub fn are_consecutive(&self, nodes: &[NodeId]) -> bool {
        matches!(self.bounds_of(nodes), Some((first, last)) if last - first + 1 == nodes.len())
    }

    /// All nodes with their switches, switch by switch. The walk begins at most `before` places ahead of the first of
    /// `nodes`, and not within another switch than that node's.
    pub fn walk_around(&self, nodes: &[NodeId], before: usize) -> impl Iterator<Item = (usize, NodeId)> + '_ {
        let first = self.places_of(nodes).min();
        let at = self.by_place.partition_point(|(place, _)| Some(*place) < first);
        let earliest = at.saturating_sub(before);
        let switch_at = |index: usize| self.by_place[index].0.switch;
        let begins_switch = |index: &usize| *index == 0 || switch_at(*index - 1) != switch_at(*index);
        let start = (earliest..=at).find(begins_switch).unwrap_or(earliest);
        let (earlier, later) = self.by_place.split_at(start);
        later.iter().chain(earlier).map(|(place, node)| (place.switch, *node))
    }
}
