//! Chooses nodes on which a gang stays within its limits. What a gang holds can depend on its nodes: an exclusive one
//! holds all their cores and GPUs, for example. Admission and placement both use this search, so they agree.

use crate::amounts::HeldResource;
use crate::kind_search::{OnNode, search_by_kinds};
use crate::rank_layout::{GangLayout, NodeRanks, RankRoom, most_ranks_on_a_node};
use crate::shape::limits::NodeSizes;
use dc_job::job::GangShape;
use dc_model::NodeId;

/// A gang that is to be laid out within its limits.
pub struct LimitedLayout<'a> {
    gang: GangLayout<'a>,
    sizes: &'a dyn NodeSizes,
    exceeded: &'a dyn Fn(&[NodeRanks]) -> Option<HeldResource>,
}

impl<'a> LimitedLayout<'a> {
    /// `exceeded` names the resource of which the gang would hold too much with a layout.
    pub fn new(
        gang: GangLayout<'a>,
        sizes: &'a dyn NodeSizes,
        exceeded: &'a dyn Fn(&[NodeRanks]) -> Option<HeldResource>,
    ) -> Self {
        Self { gang, sizes, exceeded }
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

    fn search(&self, shape: &GangShape, rooms: &[RankRoom]) -> Option<Vec<NodeRanks>> {
        search_by_kinds(
            rooms,
            |room| (self.sizes.node_size(room.node), room.cores, room.ranks_max, &room.core_of_cpu),
            |chosen| self.gang.on_rooms(shape, chosen).ok(),
            |layout| (self.exceeded)(layout).is_none(),
        )
    }
}

impl OnNode for RankRoom {
    fn node(&self) -> NodeId {
        self.node
    }
}

impl OnNode for NodeRanks {
    fn node(&self) -> NodeId {
        self.node
    }
}
