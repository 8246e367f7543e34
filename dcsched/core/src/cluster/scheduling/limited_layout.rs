//! Chooses nodes on which a gang stays within its limits. What a gang holds can depend on its nodes: an exclusive one
//! holds all their cores and GPUs, for example. Admission and placement both use this search, so they agree.

use super::rank_layout::{GangLayout, NodeRanks, RankRoom, most_ranks_on_a_node};
use crate::cluster::priority::amounts::HeldResource;
use crate::cluster::{NodeId, Nodes};
use dc_job::job::GangShape;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most choices of nodes that one search tries. The search runs in the scheduler's event loop.
const CHOICES_MAX: usize = 64;

/// A gang that is to be laid out within its limits.
pub(crate) struct LimitedLayout<'a> {
    gang: GangLayout<'a>,
    nodes: Nodes<'a>,
    exceeded: &'a dyn Fn(&[NodeRanks]) -> Option<HeldResource>,
}

impl<'a> LimitedLayout<'a> {
    /// `exceeded` names the resource of which the gang would hold too much with a layout.
    pub fn new(
        gang: GangLayout<'a>,
        nodes: Nodes<'a>,
        exceeded: &'a dyn Fn(&[NodeRanks]) -> Option<HeldResource>,
    ) -> Self {
        Self { gang, nodes, exceeded }
    }

    /// Lays out a shape on the `free` rooms. `idle` gives the rooms of all nodes of the gang if nothing ran on them.
    /// The error is the number of ranks that fit.
    pub fn lay_out(
        &self,
        shape: &mut GangShape,
        free: &[RankRoom],
        idle: impl FnOnce() -> Vec<RankRoom>,
    ) -> Result<Vec<NodeRanks>, u32> {
        // Most waiting gangs fail here, which saves the look at all busy nodes.
        self.gang.with_least_sharing(shape, free)?;
        // A busy cluster is no reason to share cores, or to spread the ranks less evenly than the nodes allow.
        let best = self.gang.with_least_sharing(shape, &idle())?;
        let mut layout = self.gang.on_rooms(shape, free)?;
        match (self.exceeded)(&layout) {
            None => {}
            Some(resource) if self.depends_on_nodes(resource) => {
                layout = self.search(shape, free).ok_or(0u32)?
            }
            Some(_) => return Err(0),
        }
        let is_less_even = most_ranks_on_a_node(&layout) > most_ranks_on_a_node(&best);
        if self.gang.request.nodes_min > 1 && is_less_even && (self.exceeded)(&best).is_none() {
            return Err(0);
        }
        Ok(layout)
    }

    /// Whether the gang could hold less of a resource on other nodes.
    fn depends_on_nodes(&self, resource: HeldResource) -> bool {
        match resource {
            HeldResource::GpusOfType(_) => true,
            HeldResource::Gpus | HeldResource::Shards => self.gang.request.exclusive,
            HeldResource::Cores => self.gang.request.exclusive || self.gang.spec.cpu_map().is_some(),
            HeldResource::Runs | HeldResource::Memory | HeldResource::Nodes => false,
        }
    }

    /// Numbers the rooms so that equal rooms on equal nodes have the same number. Returns the count of these kinds too.
    fn kinds_of(&self, rooms: &[RankRoom]) -> (BTreeMap<NodeId, usize>, usize) {
        let mut kinds = BTreeMap::new();
        let mut kind_of = BTreeMap::new();
        for room in rooms {
            let key = (self.nodes.node_size(room.node), room.cores, room.ranks_max, &room.core_of_cpu);
            let next = kinds.len();
            kind_of.insert(room.node, *kinds.entry(key).or_insert(next));
        }
        (kind_of, kinds.len())
    }

    /// A layout within the limits must have fewer nodes of some kind than one that exceeds them. So each choice is the
    /// most nodes of each kind, and one that exceeds a limit leads to a further choice for each kind that it has used.
    fn search(&self, shape: &GangShape, rooms: &[RankRoom]) -> Option<Vec<NodeRanks>> {
        let (kind_of, kind_count) = self.kinds_of(rooms);
        let mut choices = VecDeque::from([vec![rooms.len(); kind_count]]);
        let mut seen = BTreeSet::new();
        for _ in 0..CHOICES_MAX {
            let choice = choices.pop_front()?;
            let mut left_of_kind = choice.clone();
            let mut chosen = Vec::new();
            for room in rooms {
                let left = &mut left_of_kind[kind_of[&room.node]];
                if *left > 0 {
                    *left -= 1;
                    chosen.push(room);
                }
            }
            let Ok(mut layout) = self.gang.on_rooms(shape, chosen) else { continue };
            if (self.exceeded)(&layout).is_none() {
                return Some(layout);
            }
            layout.sort_by_key(|placed| kind_of[&placed.node]);
            for of_kind in layout.chunk_by(|one, other| kind_of[&one.node] == kind_of[&other.node]) {
                // The limits may allow much fewer nodes of this kind, even without the others.
                let counts = Vec::from_iter(1..of_kind.len());
                let allowed = counts.partition_point(|count| (self.exceeded)(&of_kind[..*count]).is_none());
                let mut next = choice.clone();
                next[kind_of[&of_kind[0].node]] = allowed;
                if seen.insert(next.clone()) {
                    choices.push_back(next);
                }
            }
        }
        None
    }
}
