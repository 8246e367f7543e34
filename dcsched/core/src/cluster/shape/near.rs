//! Moves a shape that has been chosen to nodes that are nearer each other.

use super::{NodeOffer, NodeShape, ShapeDemand, ShapeLimits, choose_shape};
use crate::cluster::nearness::NodeRoom;
use crate::cluster::{NodeId, Tables};
use std::collections::BTreeMap;

/// A shape, and offers among which are those of its nodes.
pub(super) struct OfferedShape {
    pub shape: Vec<NodeShape>,
    pub offers: Vec<NodeOffer>,
}

impl OfferedShape {
    pub fn nodes(&self) -> Vec<NodeId> {
        self.shape.iter().map(|part| part.node).collect()
    }
}

impl Tables {
    /// A shape on as many nodes as `first`, which are nearer each other. `offer_of` makes the offer of a free node.
    pub(super) fn nearer_shape(
        &self,
        demand: &ShapeDemand,
        first: &OfferedShape,
        limits: &ShapeLimits<'_>,
        offer_of: impl Fn(NodeId) -> Option<NodeOffer>,
    ) -> Option<OfferedShape> {
        if first.shape.len() <= demand.request.required_nodes.len().max(1) {
            return None;
        }
        let mut exact = demand.clone();
        exact.request.nodes_min = first.shape.len() as u32;
        exact.request.nodes_max = first.shape.len() as u32;
        let required: BTreeMap<NodeId, u32> =
            first.offers.iter().filter_map(|offer| Some((offer.node, offer.required_tasks?))).collect();
        let marked_offer =
            |node| Some(NodeOffer { required_tasks: required.get(&node).copied(), ..offer_of(node)? });
        let room_of = |node| {
            let capacity = exact.capacity(&marked_offer(node)?)?;
            let amounts = [capacity.tasks.into(), capacity.gpus.into()];
            Some(NodeRoom { node, amounts, is_required: required.contains_key(&node) })
        };
        let shape_on = |nodes: &[NodeId]| {
            let mut offers: Vec<_> = nodes.iter().filter_map(|node| marked_offer(*node)).collect();
            offers.sort_by_cached_key(|offer| {
                let pool = &self.nodes[offer.node].cores;
                let devices = if exact.request.has_gres() { pool.device_pool.free.len() } else { 0 };
                Some((offer.tier, devices, pool.free_count()))
            });
            let shape = choose_shape(&exact, &offers, limits)?;
            Some(OfferedShape { shape, offers })
        };
        let amounts = [exact.request.tasks.into(), exact.gpu_total.into()];
        let nodes =
            self.nearer_nodes(&first.nodes(), amounts, room_of, |nodes| Some(shape_on(nodes)?.nodes()))?;
        shape_on(&nodes)
    }
}
