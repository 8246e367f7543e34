//! Converts hwloc's objects to dc's topology: cores with their hardware threads, NUMA domains, and
//! memory-only nodes.

use super::MemoryOnlyNode;
use super::hwloc::{HwlocMachine, HwlocNumaNode, HwlocThread};
use dc_model::{CpuCore, CpuSet, NumaDomain};
use std::collections::BTreeMap;

/// Returns the allowed cores in logical order, their NUMA domains by OS index, and all other NUMA nodes.
pub(super) fn convert_machine(
    shape: &HwlocMachine,
    allowed: Option<&CpuSet>,
) -> (Vec<CpuCore>, Vec<NumaDomain>, Vec<MemoryOnlyNode>) {
    let nodes: BTreeMap<u32, &HwlocNumaNode> = shape.nodes.iter().map(|node| (node.os_index, node)).collect();
    let mut best_nodes: BTreeMap<&CpuSet, u32> = BTreeMap::new();
    let mut caches = BTreeMap::new();
    let mut domains: BTreeMap<u32, u32> = BTreeMap::new();
    let mut cores: Vec<CpuCore> = Vec::new();
    let mut last = None;
    for unit in &shape.units {
        let package = unit.package.unwrap_or(0);
        let node = *best_nodes.entry(&unit.nodes).or_insert_with(|| best_numa_node(&unit.nodes, &nodes));
        // Without a shared cache, cores of the same package and domain are grouped, as they share the path to
        // memory.
        let cache = unit.cache.map_or((1, package, node), |cache| (0, cache, 0));
        let next = caches.len() as u32;
        let l3 = *caches.entry(cache).or_insert(next);
        if allowed.is_some_and(|allowed| !allowed.contains(unit.os_index)) {
            continue;
        }
        let key = core_key(unit);
        match cores.last_mut().filter(|_| last == Some(key)) {
            Some(core) => core.cpus.insert(unit.os_index),
            None => {
                let cpus = CpuSet::from_iter([unit.os_index]);
                cores.push(CpuCore { logical: key.1, cpus, l3, numa: node, package });
                domains.insert(node, 0);
            }
        }
        last = Some(key);
    }
    for (place, index) in domains.values_mut().zip(0..) {
        *place = index;
    }
    for core in &mut cores {
        core.numa = domains.get(&core.numa).copied().unwrap_or(0);
    }
    let memory = |node: &u32| nodes.get(node).map_or(0, |node| node.memory_bytes);
    let numa =
        domains.keys().map(|node| NumaDomain { os_index: *node, memory_bytes: memory(node) }).collect();
    let others = shape.nodes.iter().filter(|node| !domains.contains_key(&node.os_index));
    let memory_only = others.map(|node| to_memory_only_node(node, &cores)).collect();
    (cores, numa, memory_only)
}

/// Identifies the core of a hardware thread: whether hwloc knows its core, and the logical index. If the core is
/// unknown, each hardware thread counts as a core.
fn core_key(unit: &HwlocThread) -> (bool, u32) {
    unit.core.map_or((false, unit.logical), |core| (true, core))
}

/// Chooses the NUMA node for cores whose local nodes are `local`. Preferred in this order: a node with CPUs, main
/// memory, a node with memory, the node shared by the fewest CPUs, the lowest number. Cores without local memory
/// (offline or hidden) get the best of all nodes.
fn best_numa_node(local: &CpuSet, nodes: &BTreeMap<u32, &HwlocNumaNode>) -> u32 {
    let rank = |node: &&&HwlocNumaNode| {
        (node.cpus.is_empty(), !is_main_memory(node), node.memory_bytes == 0, node.cpus.len(), node.os_index)
    };
    let best = local.iter().filter_map(|number| nodes.get(&number)).min_by_key(rank);
    let any =
        || nodes.values().min_by_key(|node| (!is_main_memory(node), node.memory_bytes == 0, node.os_index));
    best.or_else(any).map_or(0, |node| node.os_index)
}

/// Whether a NUMA node is ordinary DRAM. hwloc only labels other kinds: `HBM`, `MCDRAM`, `NVM`, `GPUMemory`, `CXL-DRAM`
/// …
fn is_main_memory(node: &HwlocNumaNode) -> bool {
    node.kind.as_deref().is_none_or(|kind| kind == "DRAM")
}

fn to_memory_only_node(node: &HwlocNumaNode, cores: &[CpuCore]) -> MemoryOnlyNode {
    let is_near = |core: &&CpuCore| node.cpus.is_empty() || core.cpus.intersects(&node.cpus);
    let mut local_domains: Vec<u32> = cores.iter().filter(is_near).map(|core| core.numa).collect();
    local_domains.sort_unstable();
    local_domains.dedup();
    MemoryOnlyNode {
        os_index: node.os_index,
        memory_bytes: node.memory_bytes,
        kind: node.kind.clone(),
        local_domains,
    }
}

#[cfg(test)]
#[path = "convert_tests.rs"]
mod tests;
