//! The limits on a script's shape, and the search for other nodes if the preferred ones exceed them.

use super::choose::choose_preferred;
use super::{NodeOffer, NodeShape, ShapeDemand};
use crate::cluster::priority::amounts::HeldAmounts;
use crate::cluster::scheduling::free_nodes::NodeTier;
use crate::cluster::scheduling::kind_search::{OnNode, search_by_kinds};
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{NodeId, Tables};
use dc_model::GresCounts;
use dc_model::cluster::MemoryRequest;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// What a job may have in all. Limits other than [`Self::NONE`] need offers with the numbers of real nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShapeLimits<'a> {
    allowed: HeldAmounts,
    /// These tell the nodes' devices. They are absent if there is no limit.
    tables: Option<&'a Tables>,
}

impl<'a> ShapeLimits<'a> {
    pub const NONE: Self = Self { allowed: HeldAmounts::UNLIMITED, tables: None };

    pub fn new(tables: &'a Tables, allowed: HeldAmounts) -> Self {
        let allowed = HeldAmounts { runs: u64::MAX, ..allowed };
        if allowed == HeldAmounts::UNLIMITED { Self::NONE } else { Self { allowed, tables: Some(tables) } }
    }

    pub fn allowed(&self) -> &HeldAmounts {
        &self.allowed
    }

    pub(super) fn is_unlimited(&self) -> bool {
        self.tables.is_none()
    }

    /// Whether a limit counts shards, or GPUs of one type.
    fn counts_device_names(&self) -> bool {
        self.allowed.shards < u64::MAX || self.allowed.gpus_by_type != HeldAmounts::UNLIMITED.gpus_by_type
    }

    /// False if a job counts the same against these limits on any nodes, as long as they are equally many.
    pub(super) fn depend_on_nodes(&self, demand: &ShapeDemand) -> bool {
        let request = &demand.request;
        let takes_by_size =
            request.is_exclusive || request.memory == MemoryRequest::All || request.counts_threads;
        !self.is_unlimited() && (takes_by_size || request.has_gres() && self.counts_device_names())
    }

    /// The devices that count if a job asks for these on a node, or takes it whole.
    fn devices_on(&self, node: NodeId, asked: &GresCounts, is_whole: bool) -> HeldAmounts {
        let Some(tables) = self.tables else { return HeldAmounts::NONE };
        let gpu_types = &tables.queue_index.policy().limited_gpu_types;
        let take = ResourceAmount::new(0, 0, asked);
        HeldAmounts::of_take(&take, tables.nodes().node_size(node), is_whole, gpu_types)
    }

    pub(super) fn allows(&self, demand: &ShapeDemand, shape: &[NodeShape]) -> bool {
        if self.is_unlimited() {
            return true;
        }
        let mut sum = HeldAmounts::NONE;
        for part in shape {
            let mut held = HeldAmounts::NONE;
            if self.counts_device_names() {
                held = self.devices_on(part.node, &part.gres, demand.request.is_exclusive);
            }
            let NodeShape { cores, gpus, mem_bytes, .. } = *part;
            sum.add(&HeldAmounts { cores: cores.into(), gpus, mem_bytes, nodes: 1, ..held });
        }
        sum.first_above(&self.allowed).is_none()
    }

    /// An offer without the devices that would exceed a limit on this node alone; `None` if nothing of use is left.
    pub(super) fn reduce_offer(&self, demand: &ShapeDemand, mut offer: NodeOffer) -> Option<NodeOffer> {
        if self.counts_device_names() {
            let node = offer.node;
            let fit_count = |asked: &GresCounts| self.devices_on(node, asked, false).fit_count(&self.allowed);
            offer = demand.reduced_offer(offer, (u32::MAX, u64::MAX), fit_count);
        }
        let least = self.devices_on(offer.node, &demand.gres(1, 1), demand.request.is_exclusive);
        if least.first_above(&self.allowed).is_some() { None } else { Some(offer) }
    }

    /// Searches the offers for any shape within the limits. The result does not depend on the offers' order or tiers,
    /// so a job that admission finds a shape for gets one on idle nodes. The shape has the order of the offers.
    pub(super) fn search(&self, demand: &ShapeDemand, offers: &[NodeOffer]) -> Option<Vec<NodeShape>> {
        let nodes = self.tables?.nodes();
        let mut fewest = demand.clone();
        fewest.request.prefers_most_nodes = false;
        let mut usable = Vec::new();
        for offer in offers {
            usable
                .extend(self.reduce_offer(demand, NodeOffer { tier: NodeTier::default(), ..offer.clone() }));
        }
        usable.sort_by_key(|offer| {
            (offer.all_gpus, offer.all_cores, offer.all_mem_bytes, Reverse(offer.cores), offer.node)
        });
        let mut shape = search_by_kinds(
            &usable,
            |offer| (nodes.node_size(offer.node), offer.required_tasks),
            |chosen| choose_preferred(&fewest, chosen, &Self::NONE).ok(),
            |shape| self.allows(demand, shape),
        )?;
        let ranks: BTreeMap<NodeId, usize> = offers.iter().map(|offer| offer.node).zip(0..).collect();
        shape.sort_by_key(|part| ranks[&part.node]);
        Some(shape)
    }
}

impl OnNode for NodeOffer {
    fn node(&self) -> NodeId {
        self.node
    }
}

impl OnNode for NodeShape {
    fn node(&self) -> NodeId {
        self.node
    }
}
