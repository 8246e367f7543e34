//! Draws a machine: packages, NUMA domains with their memory, caches, cores with their hardware threads.

use super::canvas::TextCanvas;
use crate::topology::{DiscoveredTopology, MemoryOnlyNode};
use dc_model::format::{count_with_noun, format_memory};
use dc_model::{CpuCore, CpuSet};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of lines of a machine diagram that shows every core; a longer one shows one line per cache
/// instead.
const DETAILED_DIAGRAM_LINES_MAX: usize = 300;

/// Draws the machine's diagram, starting with its heading.
#[must_use]
pub fn draw_machine(found: &DiscoveredTopology, canvas: TextCanvas) -> Vec<String> {
    let topology = &found.topology;
    let mut packages: BTreeMap<u32, BTreeMap<u32, Vec<&CpuCore>>> = BTreeMap::new();
    for core in &topology.cores {
        packages.entry(core.package).or_default().entry(core.numa).or_default().push(core);
    }
    let mut out = heading_lines(found, packages.len());
    let boxes = |has_cores: bool| -> Vec<String> {
        packages
            .iter()
            .flat_map(|(number, domains)| draw_package(found, *number, domains, has_cores, canvas))
            .collect()
    };
    let drawn = boxes(true);
    if drawn.len() <= DETAILED_DIAGRAM_LINES_MAX {
        out.extend(drawn);
    } else {
        out.push("too many cores to be drawn one by one: --json has each".to_owned());
        out.extend(boxes(false));
    }
    let far = found.memory_only.iter().filter(|node| node.local_domains.len() != 1);
    out.extend(far.map(memory_only_node_line));
    if !found.unused_cpus.is_empty() {
        out.push(format!("not used: CPUs {} (offline, hidden or not allowed)", found.unused_cpus));
    }
    out
}

fn heading_lines(found: &DiscoveredTopology, packages: usize) -> Vec<String> {
    let topology = &found.topology;
    let caches: BTreeSet<u32> = topology.cores.iter().map(|core| core.l3).collect();
    let mut parts = vec![
        count_with_noun(packages as u64, "package", "packages"),
        count_with_noun(topology.numa.len() as u64, "NUMA domain", "NUMA domains"),
    ];
    parts.extend(found.cache_level.map(|name| format!("{} {name}", caches.len())));
    parts.push(count_with_noun(topology.cores.len() as u64, "core", "cores"));
    let threads = topology.cpus();
    parts.push(count_with_noun(threads.len() as u64, "hardware thread", "hardware threads"));
    let bytes = topology.numa.iter().fold(0_u64, |sum, numa| sum.saturating_add(numa.memory_bytes));
    parts.push(format_memory(bytes));
    let host = topology.host.escape_default();
    let by = found.described_by.map(|by| format!(", described by {by}")).unwrap_or_default();
    vec![format!("machine {host}{by}"), parts.join(", "), format!("allowed CPUs: {threads}")]
}

fn draw_package(
    found: &DiscoveredTopology,
    number: u32,
    domains: &BTreeMap<u32, Vec<&CpuCore>>,
    has_cores: bool,
    canvas: TextCanvas,
) -> Vec<String> {
    let cores: Vec<&CpuCore> = domains.values().flatten().copied().collect();
    let mut lines = Vec::new();
    for (index, cores) in domains {
        let numa = found.topology.numa.get(*index as usize);
        let (os_index, bytes) = numa.map_or((*index, 0), |numa| (numa.os_index, numa.memory_bytes));
        let all = found.topology.cores.iter().filter(|core| core.numa == *index).count();
        let part = if cores.len() < all { " (a part of it)" } else { "" };
        let title = format!("NUMA {os_index}{part}: {}, {}", format_memory(bytes), core_summary(cores));
        let width = canvas.width.saturating_sub(4);
        let inside = draw_numa_domain(found, *index, cores, has_cores, canvas, width.saturating_sub(4));
        lines.extend(canvas.draw_box(&title, inside, width));
    }
    canvas.draw_box(&format!("package {number}: {}", core_summary(&cores)), lines, canvas.width)
}

fn draw_numa_domain(
    found: &DiscoveredTopology,
    index: u32,
    cores: &[&CpuCore],
    has_cores: bool,
    canvas: TextCanvas,
    width: usize,
) -> Vec<String> {
    let mut caches: BTreeMap<u32, Vec<&CpuCore>> = BTreeMap::new();
    for core in cores {
        caches.entry(core.l3).or_default().push(core);
    }
    let entry = |core: &CpuCore| {
        let word = if core.cpus.len() == 1 { "CPU" } else { "CPUs" };
        format!("core {}: {word} {}", core.logical, core.cpus)
    };
    let column = found.topology.cores.iter().map(|core| entry(core).chars().count()).max().unwrap_or(0);
    let mut lines = Vec::new();
    for (number, cores) in &caches {
        let name = found.cache_level.map(|name| format!("{name} {number}"));
        if has_cores {
            lines.extend(
                name.filter(|_| caches.len() > 1).map(|name| canvas.horizontal_rule("", &name, "", width)),
            );
            let entries: Vec<String> = cores.iter().map(|core| entry(core)).collect();
            lines.extend(canvas.arrange_in_columns(&entries, column, width));
        } else {
            lines.push(format!(
                "{}: {}, CPUs {}",
                name.unwrap_or_default(),
                core_summary(cores),
                cpus_of_cores(cores)
            ));
        }
    }
    let near = |node: &&MemoryOnlyNode| node.local_domains == [index];
    lines.extend(found.memory_only.iter().filter(near).map(memory_only_node_line));
    lines
}

fn core_summary(cores: &[&CpuCore]) -> String {
    let threads = cpus_of_cores(cores).len() as u64;
    let cores = cores.len() as u64;
    let more = (threads != cores)
        .then(|| format!(", {}", count_with_noun(threads, "hardware thread", "hardware threads")));
    count_with_noun(cores, "core", "cores") + &more.unwrap_or_default()
}

fn cpus_of_cores(cores: &[&CpuCore]) -> CpuSet {
    cores.iter().flat_map(|core| core.cpus.iter()).collect()
}

fn memory_only_node_line(node: &MemoryOnlyNode) -> String {
    let kind =
        node.kind.as_ref().map_or_else(|| "memory".to_owned(), |kind| kind.escape_default().to_string());
    format!("NUMA {}: {} {kind}, holds no core", node.os_index, format_memory(node.memory_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::Topology;

    fn found(topology: Topology) -> DiscoveredTopology {
        let unused_cpus = CpuSet::from_iter([90]);
        DiscoveredTopology {
            topology,
            described_by: None,
            cache_level: Some("L3"),
            memory_only: Vec::new(),
            unused_cpus,
        }
    }

    const CANVAS: TextCanvas = TextCanvas { width: 60, has_box_chars: false };

    #[test]
    fn small_machine_is_drawn_core_by_core() {
        let mut topology = Topology::uniform(4, 2, 4);
        topology.cores[3].cpus = CpuSet::from_iter([3, 7]);
        let lines = draw_machine(&found(topology), CANVAS);
        let expected = [
            "machine node",
            "1 package, 1 NUMA domain, 2 L3, 4 cores, 5 hardware threads, 16 GiB",
            "allowed CPUs: 0-3,7",
            "+- package 0: 4 cores, 5 hardware threads ----------------+",
            "| +- NUMA 0: 16 GiB, 4 cores, 5 hardware threads -------+ |",
            "| | - L3 0 -------------------------------------------- | |",
            "| | core 0: CPU 0       core 1: CPU 1                   | |",
            "| | - L3 1 -------------------------------------------- | |",
            "| | core 2: CPU 2       core 3: CPUs 3,7                | |",
            "| +-----------------------------------------------------+ |",
            "+---------------------------------------------------------+",
            "not used: CPUs 90 (offline, hidden or not allowed)",
        ];
        // Box widths depend on the canvas, so lines and spaces are not compared.
        assert_eq!(lines.len(), expected.len(), "{lines:#?}");
        for (line, expected) in lines.iter().zip(expected) {
            let plain = |text: &str| text.replace(['-', ' '], "");
            assert_eq!(plain(line), plain(expected), "{lines:#?}");
            assert!(line.chars().count() <= CANVAS.width.max(70), "{line}");
        }
    }

    #[test]
    fn large_machine_is_drawn_one_line_per_cache() {
        let lines = draw_machine(&found(Topology::uniform(4096, 16, 64)), CANVAS);
        assert!(lines.len() < 700, "{}", lines.len());
        assert!(lines.iter().any(|line| line.contains("--json has each")));
        assert!(lines.iter().any(|line| line.contains("L3 255: 16 cores, CPUs 4080-4095")), "{lines:#?}");
    }
}
