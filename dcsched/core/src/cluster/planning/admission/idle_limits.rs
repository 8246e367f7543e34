//! What the limits allow a submitted job of dcrun on each node, if no other job runs.

use crate::cluster::planning::submission::JobSubmission;
use dc_model::NodeId;
use dc_model::cluster::NodeRequest;
use dcsched_fit::{HeldAmounts, HeldResource, NodeRanks, RankRoom, ResourceAmount};
use dcsched_policy::AppliedLimit;
use dcsched_state::Tables;

/// What these limits allow a job while no other runs.
pub(crate) fn amounts_allowed_alone(limits: &[AppliedLimit]) -> HeldAmounts {
    let mut allowed = HeldAmounts::UNLIMITED;
    for limit in limits {
        if let Some(resource) = limit.held {
            allowed.lower(resource, limit.max);
        }
    }
    allowed
}

/// The limits of a submitted job that bound its choice of nodes.
#[derive(Clone, Copy)]
pub(crate) struct IdleLimits<'a> {
    tables: &'a Tables,
    job: &'a JobSubmission,
    allowed: HeldAmounts,
}

impl<'a> IdleLimits<'a> {
    /// The result is `None` if none of these limits bounds the choice.
    pub fn new(tables: &'a Tables, job: &'a JobSubmission, limits: &[AppliedLimit]) -> Option<Self> {
        let allowed = HeldAmounts { runs: u64::MAX, mem_bytes: u64::MAX, ..amounts_allowed_alone(limits) };
        if allowed == HeldAmounts::UNLIMITED { None } else { Some(Self { tables, job, allowed }) }
    }

    fn is_exclusive(&self) -> bool {
        self.job.resource_request.nodes.exclusive
    }

    /// What counts against the limits if so many ranks take so many cores of a node.
    fn amounts_on(&self, node: NodeId, ranks: u32, cores: u32) -> HeldAmounts {
        let gpu_types = &self.tables.queue_index.policy().limited_gpu_types;
        let size = self.tables.node_size(node);
        let of_rank = ResourceAmount::new(0, 0, &self.job.decoded.spec().options.resources);
        HeldAmounts::of_take(&of_rank.for_ranks(ranks, cores), size, self.is_exclusive(), gpu_types)
    }

    /// The job's request, with no more nodes than the limits allow.
    pub fn node_request(&self) -> NodeRequest {
        self.allowed.limit_node_request(&self.job.resource_request.nodes)
    }

    pub fn limit_room(&self, room: &mut RankRoom) {
        let fitting = self.amounts_on(room.node, 1, 0).fit_count(&self.allowed);
        if fitting == 0 || !self.is_exclusive() {
            room.ranks_max = room.ranks_max.min(fitting);
        }
        room.cores = u64::from(room.cores).min(self.allowed.cores) as u32;
    }

    /// The resource of which a gang would hold too much with a layout.
    pub fn exceeded_by(&self, layout: &[NodeRanks]) -> Option<HeldResource> {
        let mut amounts = HeldAmounts { nodes: layout.len() as u64, ..HeldAmounts::NONE };
        for placed in layout {
            amounts.add(&self.amounts_on(placed.node, placed.ranks, placed.cores));
        }
        amounts.first_above(&self.allowed)
    }

    /// Whether each limit allows `count` of these nodes at once, with one rank on each.
    pub fn allows_some_of(&self, nodes: &[NodeId], count: usize) -> bool {
        let mut of_nodes = Vec::with_capacity(nodes.len());
        for node in nodes {
            of_nodes.push(self.amounts_on(*node, 1, 0));
        }
        for resource in HeldResource::all() {
            of_nodes.sort_by_key(|amounts| amounts.get(resource));
            let least: u64 = of_nodes.iter().take(count).map(|amounts| amounts.get(resource)).sum();
            if least > self.allowed.get(resource) {
                return false;
            }
        }
        true
    }
}
