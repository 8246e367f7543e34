//! The CPUs, memory and devices that a running job holds on each node, for `scontrol -d show job`.

use crate::daemon::node_names::node_name;
use dc_model::cluster::query::detail::{HeldNode, JobRunDetail};
use dc_model::{CpuSet, GresDevice, SubtaskId};
use dcsched_core::cluster::{Cluster, JobView, NodeId};
use std::collections::BTreeMap;

#[derive(Default)]
struct NodeShare {
    /// The CPUs, as the operating system numbers them.
    cpus: CpuSet,
    mem_bytes: u64,
    devices: Vec<GresDevice>,
}

pub(super) fn held_nodes(core: &Cluster, view: &JobView<'_>, run: &JobRunDetail) -> Vec<HeldNode> {
    let Some(first) = run.nodes.first().and_then(|name| core.tables().node_by_name(name)) else {
        return Vec::new();
    };
    let shares = match &run.tasks {
        Some(tasks) => script_shares(core, view, tasks.indices().next(), first),
        None if view.is_script() => script_shares(core, view, None, first),
        None => rank_shares(view),
    };
    shares.into_iter().map(|(node, share)| describe(core, node, &share)).collect()
}

pub(super) fn estimated_bytes(node: &HeldNode) -> usize {
    32 + node.name.len() + 8 * node.cpu_ids.words().len() + 32 * node.devices.len()
}

fn script_shares(
    core: &Cluster,
    view: &JobView<'_>,
    task: Option<u32>,
    first: NodeId,
) -> BTreeMap<NodeId, NodeShare> {
    let mut shares = BTreeMap::new();
    for held in core.tables().nodes_of_script(view.id, task, first) {
        let cpus = core.tables().cpus_of_script(view.id, task, held.node).cloned().unwrap_or_default();
        shares.insert(held.node, NodeShare { cpus, mem_bytes: held.mem_bytes, devices: held.devices });
    }
    shares
}

/// A job of dcrun holds what its running ranks have.
fn rank_shares(view: &JobView<'_>) -> BTreeMap<NodeId, NodeShare> {
    let mut shares = BTreeMap::<NodeId, NodeShare>::new();
    let Some(job) = view.job() else { return shares };
    let subtasks = (0..job.durable().subtasks.len() as u32).map(SubtaskId);
    for running in subtasks.filter_map(|subtask| job.running(subtask)) {
        let share = shares.entry(NodeId(running.placement.node)).or_default();
        share.cpus = share.cpus.union(&running.placement.cpus);
        share.devices.extend(running.placement.devices.iter().cloned());
    }
    shares
}

fn describe(core: &Cluster, node: NodeId, share: &NodeShare) -> HeldNode {
    let mut cpu_ids = CpuSet::new();
    if let Some(topology) = core.tables().node(node).and_then(|view| view.topology()) {
        let per_core = core.tables().cpus_per_core(node);
        for (index, cpu_core) in (0..).zip(&topology.cores) {
            if cpu_core.cpus.intersects(&share.cpus) {
                (index * per_core..(index + 1) * per_core).for_each(|id| cpu_ids.insert(id));
            }
        }
    }
    let mut devices = Vec::new();
    for device in &share.devices {
        let name = match device.model.as_str() {
            "" => device.kind.clone(),
            model => format!("{}:{model}", device.kind),
        };
        devices.push((name, device.index));
    }
    devices.sort();
    devices.dedup();
    HeldNode { name: node_name(core, node), cpu_ids, mem_bytes: share.mem_bytes, devices }
}
