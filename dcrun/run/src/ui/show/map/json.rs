//! The machine of a plan as an event.

use super::{LoadedCore, LoadedNumaDomain, LoadedPackage, total_planned_cells};
use crate::events;
use crate::events::{JsonEvent, MachineCore, MachineDomain, MachineMemory, MachinePackage};
use dc_host::topology::DiscoveredTopology;

/// Builds the `machine` event, which lists every core.
#[must_use]
pub(crate) fn machine_event<'a>(
    found: &'a DiscoveredTopology,
    packages: &[LoadedPackage<'_>],
) -> JsonEvent<'a> {
    let numa = &found.topology.numa;
    JsonEvent::Machine {
        host: &found.topology.host,
        described_by: found.described_by,
        packages: packages.iter().map(package_to_json).collect(),
        memory_only: found
            .memory_only
            .iter()
            .map(|node| MachineMemory {
                numa: node.os_index,
                memory_bytes: node.memory_bytes,
                kind: node.kind.clone(),
                near: node
                    .local_domains
                    .iter()
                    .filter_map(|near| Some(numa.get(*near as usize)?.os_index))
                    .collect(),
            })
            .collect(),
        left_out: events::cpus_to_json(&found.unused_cpus),
    }
}

fn package_to_json(package: &LoadedPackage<'_>) -> MachinePackage {
    MachinePackage {
        package: package.number,
        cells_total: total_planned_cells(package.cores()),
        domains: package.domains.iter().map(numa_domain_to_json).collect(),
    }
}

fn numa_domain_to_json(domain: &LoadedNumaDomain<'_>) -> MachineDomain {
    MachineDomain {
        numa: domain.numa.os_index,
        memory_bytes: domain.numa.memory_bytes,
        cells_total: total_planned_cells(domain.cores()),
        cores: domain.cores().map(core_to_json).collect(),
    }
}

fn core_to_json(loaded_core: &LoadedCore<'_>) -> MachineCore {
    MachineCore {
        core: loaded_core.core.logical,
        cpus: events::cpus_to_json(&loaded_core.core.cpus),
        cache: loaded_core.core.l3,
        rank: loaded_core.rank,
        subtasks_total: loaded_core.load.subtasks.len(),
        cells_total: loaded_core.load.cells,
    }
}
