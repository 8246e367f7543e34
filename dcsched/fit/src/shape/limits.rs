//! The limits on a script's shape, and the search for other nodes if the preferred ones exceed them.

use super::choose::{NodeShape, choose_preferred};
use super::need::{DeviceFits, NodeOffer, ShapeDemand};
use crate::amounts::{HeldAmounts, HeldResource};
use crate::kind_search::{OnNode, search_by_kinds};
use crate::resource_amount::ResourceAmount;
use crate::tier::NodeTier;
use dc_model::cluster::{MemoryRequest, NodeSize};
use dc_model::{GresCounts, NodeId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most divisions of a job's GPUs that are tried on one choice of nodes, in the scheduler's event loop.
const DIVISIONS_MAX: usize = 16;

/// The hardware of the known nodes, as limits count it.
pub trait NodeSizes: std::fmt::Debug {
    fn node_size(&self, node: NodeId) -> Option<&NodeSize>;
    /// The types of GPUs that have limits of their own.
    fn limited_gpu_types(&self) -> &[String];
}

/// What a job may have in all. Limits other than [`Self::NONE`] need offers with the numbers of real nodes.
#[derive(Clone, Copy, Debug)]
pub struct ShapeLimits<'a> {
    allowed: HeldAmounts,
    /// These are absent if there is no limit.
    sizes: Option<&'a dyn NodeSizes>,
}

impl<'a> ShapeLimits<'a> {
    pub const NONE: Self = Self { allowed: HeldAmounts::UNLIMITED, sizes: None };

    pub fn new(sizes: &'a dyn NodeSizes, allowed: HeldAmounts) -> Self {
        let allowed = HeldAmounts { runs: u64::MAX, ..allowed };
        if allowed == HeldAmounts::UNLIMITED { Self::NONE } else { Self { allowed, sizes: Some(sizes) } }
    }

    pub fn allowed(&self) -> &HeldAmounts {
        &self.allowed
    }

    pub fn is_unlimited(&self) -> bool {
        self.sizes.is_none()
    }

    /// Whether a limit counts shards, or GPUs of one type.
    fn counts_device_names(&self) -> bool {
        self.allowed.shards < u64::MAX || self.allowed.gpus_by_type != HeldAmounts::UNLIMITED.gpus_by_type
    }

    /// False if a job counts the same against these limits on any nodes, as long as they are equally many.
    pub fn depend_on_nodes(&self, demand: &ShapeDemand) -> bool {
        let request = &demand.request;
        let takes_by_size =
            request.is_exclusive || request.memory == MemoryRequest::All || request.counts_threads;
        !self.is_unlimited() && (takes_by_size || request.has_gres() && self.counts_device_names())
    }

    /// How many whole nodes of this size the limits allow.
    pub fn whole_node_count(&self, size: &NodeSize) -> u32 {
        let Some(sizes) = self.sizes else { return u32::MAX };
        let devices = HeldAmounts::of_devices(&size.devices, sizes.limited_gpu_types());
        let whole = HeldAmounts { cores: size.cores.into(), mem_bytes: size.mem_bytes, nodes: 1, ..devices };
        whole.fit_count(&self.allowed)
    }

    /// The devices that count if a job asks for these on a node, or takes it whole.
    fn devices_on(&self, node: NodeId, asked: &GresCounts, is_whole: bool) -> HeldAmounts {
        let Some(sizes) = self.sizes else { return HeldAmounts::NONE };
        let gpu_types = sizes.limited_gpu_types();
        let take = ResourceAmount::new(0, 0, asked);
        HeldAmounts::of_take(&take, sizes.node_size(node), is_whole, gpu_types)
    }

    pub fn allows(&self, demand: &ShapeDemand, shape: &[NodeShape]) -> bool {
        self.is_unlimited() || self.exceeded_by(demand, shape).is_none()
    }

    fn exceeded_by(&self, demand: &ShapeDemand, shape: &[NodeShape]) -> Option<HeldResource> {
        let mut sum = HeldAmounts::NONE;
        for part in shape {
            let mut held = HeldAmounts::NONE;
            if self.counts_device_names() {
                held = self.devices_on(part.node, &part.gres, demand.request.is_exclusive);
            }
            let NodeShape { cores, gpus, mem_bytes, .. } = *part;
            sum.add(&HeldAmounts { cores: cores.into(), gpus, mem_bytes, nodes: 1, ..held });
        }
        sum.first_above(&self.allowed)
    }

    /// An offer without the devices that would exceed a limit on this node alone; `None` if nothing of use is left.
    pub fn reduce_offer(&self, demand: &ShapeDemand, mut offer: NodeOffer) -> Option<NodeOffer> {
        if self.counts_device_names() {
            let node = offer.node;
            let all = self.devices_on(node, &GresCounts::NONE, true);
            // A limit that allows all such devices of the node bounds no request there.
            let mut allowed = self.allowed;
            for resource in HeldResource::all() {
                if all.get(resource) <= allowed.get(resource) {
                    *allowed.get_mut(resource) = u64::MAX;
                }
            }
            let fit_count = |asked: &GresCounts| self.devices_on(node, asked, false).fit_count(&allowed);
            offer = demand.reduced_offer(offer, (u32::MAX, u64::MAX), fit_count);
        }
        let least = self.devices_on(offer.node, &demand.gres(1, 1), demand.request.is_exclusive);
        if least.first_above(&self.allowed).is_some() { None } else { Some(offer) }
    }

    /// Searches the offers for any shape within the limits. The result does not depend on the offers' order or tiers,
    /// so a job that admission finds a shape for gets one on idle nodes. The shape has the order of the offers.
    pub fn search(&self, demand: &ShapeDemand, offers: &[NodeOffer]) -> Option<Vec<NodeShape>> {
        let sizes = self.sizes?;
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
            |offer| (sizes.node_size(offer.node), offer.required_tasks),
            |chosen| self.lay_out(&fewest, chosen),
            |shape| self.allows(demand, shape),
        )?;
        let ranks: BTreeMap<NodeId, usize> = offers.iter().map(|offer| offer.node).zip(0..).collect();
        shape.sort_by_key(|part| ranks[&part.node]);
        Some(shape)
    }

    /// Lays out a job on some of these offers. While it exceeds a limit, devices move off the nodes where they count.
    fn lay_out(&self, demand: &ShapeDemand, offers: Vec<&NodeOffer>) -> Option<Vec<NodeShape>> {
        let sizes = self.sizes?;
        let mut offers: Vec<NodeOffer> = offers.into_iter().cloned().collect();
        let even = choose_preferred(demand, &offers, &Self::NONE).ok()?;
        let mut shape = even.clone();
        for _ in 0..DIVISIONS_MAX {
            let Some(resource) = self.exceeded_by(demand, &shape) else { return Some(shape) };
            let lighter =
                shape.iter().find_map(|part| Some((part.node, self.fewer_devices(demand, part, resource)?)));
            let Some((node, most)) = lighter else { break };
            for offer in &mut offers {
                if sizes.node_size(offer.node) == sizes.node_size(node) {
                    offer.device_fits = offer.device_fits.min(most);
                }
            }
            match choose_preferred(demand, &offers, &Self::NONE) {
                Ok(uneven) => shape = uneven,
                Err(_) => break,
            }
        }
        Some(even)
    }

    /// Bounds that take one GPU or one task's devices off a part, if it then counts less.
    fn fewer_devices(
        &self,
        demand: &ShapeDemand,
        part: &NodeShape,
        resource: HeldResource,
    ) -> Option<DeviceFits> {
        if demand.request.is_exclusive || !matches!(resource, HeldResource::GpusOfType(_)) {
            return None;
        }
        let counted =
            |tasks, gpus| self.devices_on(part.node, &demand.gres(tasks, gpus), false).get(resource);
        let gpus = if demand.gpu_total > 0 { part.gpus as u32 } else { 0 };
        let present = counted(part.tasks, gpus);
        if gpus > 1 && counted(part.tasks, gpus - 1) < present {
            Some(DeviceFits { gpus: gpus - 1, ..DeviceFits::UNLIMITED })
        } else if part.tasks > 1 && counted(part.tasks - 1, gpus) < present {
            Some(DeviceFits { per_task: part.tasks - 1, ..DeviceFits::UNLIMITED })
        } else {
            None
        }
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
