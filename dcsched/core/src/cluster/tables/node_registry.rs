//! The live half of all nodes: their connections, cores and leases. The durable half is in the journalled state.

use super::lookups::FailedLookups;
use crate::cluster::NodeId;
use crate::cluster::nodes::acks::HeldReports;
use crate::cluster::nodes::lease::NodeLeases;
use crate::cluster::nodes::on_demand::OnDemandNodes;
use crate::cluster::scheduling::free_nodes::FreeNodes;
use crate::cluster::scheduling::host_order::HostOrder;
use crate::cluster::state::live_node::LiveNode;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default, Debug)]
pub(crate) struct NodeRegistry {
    pub live: BTreeMap<NodeId, LiveNode>,
    pub free: FreeNodes,
    /// Nodes that may still run attempts launched before the scheduler's restart.
    pub unreported: BTreeSet<NodeId>,
    pub leases: NodeLeases,
    pub held_reports: HeldReports,
    pub host_order: HostOrder,
    pub on_demand: OnDemandNodes,
    pub(super) failed_lookups: FailedLookups,
}
