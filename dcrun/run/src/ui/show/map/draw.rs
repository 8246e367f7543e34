//! The picture of a machine: nested boxes for packages and their NUMA domains, with the cores grouped by
//! cache. A large machine is drawn with less detail.

use super::{LoadedCore, LoadedNumaDomain, LoadedPackage, total_planned_cells};
use dc_host::draw::canvas::TextCanvas;
use dc_host::topology::{DiscoveredTopology, MemoryOnlyNode};
use dc_model::format::{format_count, plural};
use dc_model::{CpuSet, format};
use std::collections::BTreeSet;

/// The most lines that the drawing of a machine uses for its cores. Above it, each cache gets one line, then each NUMA
/// domain, then each package.
const DRAWING_LINES_MAX: usize = 200;

/// Draws the machine as lines of text, header first.
#[must_use]
pub(crate) fn draw(
    found: &DiscoveredTopology,
    packages: &[LoadedPackage<'_>],
    is_bound: bool,
    canvas: TextCanvas,
) -> Vec<String> {
    let style = CoreEntryLayout::fit(packages, canvas.width.saturating_sub(8));
    let picture = MachineDrawing {
        found,
        canvas,
        style,
        total: total_planned_cells(packages.iter().flat_map(LoadedPackage::cores)),
    };
    let mut out = picture.header(packages);
    let mut drawn = MachineDrawingDetail::Cores;
    for (detail, note) in [
        (MachineDrawingDetail::Cores, ""),
        (MachineDrawingDetail::Caches, "too many cores to be drawn one by one: --json has each"),
        (MachineDrawingDetail::Domains, "too many cores to be drawn: --json has each"),
        (MachineDrawingDetail::Packages, "too many domains to be drawn: --json has each"),
    ] {
        let lines: Vec<String> =
            packages.iter().flat_map(|package| picture.draw_package(package, detail)).collect();
        if lines.len() <= DRAWING_LINES_MAX || detail == MachineDrawingDetail::Packages {
            drawn = detail;
            if !note.is_empty() {
                out.push(note.to_owned());
            }
            let rest = lines.len().saturating_sub(DRAWING_LINES_MAX);
            out.extend(lines.into_iter().take(DRAWING_LINES_MAX));
            if rest > 0 {
                out.push(format!("and {rest} more packages"));
            }
            break;
        }
    }
    out.extend(picture.far_memory_lines());
    if !found.unused_cpus.is_empty() {
        out.push(format!(
            "not used: CPUs {} (offline, hidden or not allowed)",
            format_cpu_list(&found.unused_cpus)
        ));
    }
    if drawn == MachineDrawingDetail::Cores
        && packages
            .iter()
            .flat_map(LoadedPackage::cores)
            .any(|loaded_core| loaded_core.load.subtasks.len() > 1)
    {
        out.push("rank 3 +2: rank 3 first, and 2 more subtasks; the cells are those of all".to_owned());
    }
    if !is_bound {
        out.push("ranks are not bound: the system chooses where they run, and may move them".to_owned());
    }
    out
}

/// How much of each package is drawn.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MachineDrawingDetail {
    Cores,
    Caches,
    Domains,
    Packages,
}

struct MachineDrawing<'a> {
    found: &'a DiscoveredTopology,
    canvas: TextCanvas,
    style: CoreEntryLayout,
    total: u64,
}

/// The layout of the core entries in the drawing of a machine. It is the same throughout, so that columns are aligned.
struct CoreEntryLayout {
    /// The widths of the four fields of a core's entry: CPUs, cores, rank and cells.
    widths: [usize; 4],
    /// Whether fields are set closer together and the word "cells" is left out, to make room for two columns.
    is_tight: bool,
    /// The width of an entry.
    column: usize,
}

impl CoreEntryLayout {
    fn fit(packages: &[LoadedPackage<'_>], room: usize) -> Self {
        let mut widths = [0; 4];
        let mut entries = 0;
        let domains = packages.iter().flat_map(|package| &package.domains);
        for group in
            domains.flat_map(|domain| &domain.caches).flat_map(|cache| group_cores_by_subtasks(cache))
        {
            entries += 1;
            // Idle cores are grouped, and do not determine the widths.
            if group.iter().any(|loaded_core| loaded_core.rank.is_some()) {
                for (width, word) in widths.iter_mut().zip(core_entry_fields(group)) {
                    *width = (*width).max(word.chars().count());
                }
            }
        }
        let mut style = Self { widths, is_tight: false, column: 0 };
        style.column = style.format_entry(&["", "", "", "x"].map(str::to_owned)).chars().count();
        if style.column * 2 + 3 > room && entries > WIDE_ENTRIES_MAX {
            let tight = Self { is_tight: true, ..style };
            let column = tight.format_entry(&["", "", "", "x"].map(str::to_owned)).chars().count();
            if column * 2 + 3 <= room {
                return Self { column, ..tight };
            }
        }
        style
    }

    fn format_entry(&self, row: &[String; 4]) -> String {
        let [a, b, c, d] = self.widths;
        let [cpus, beside, rank, sum] = row;
        let (gap, d) = if self.is_tight { (" ", d.saturating_sub(CELLS_SUFFIX.len())) } else { ("  ", d) };
        let sum = if self.is_tight { sum.split(' ').next().unwrap_or_default() } else { sum };
        let mut entry = format!("{cpus:<a$}");
        if !beside.is_empty() || b > 0 {
            entry += &format!("{gap}{beside:<b$}");
        }
        (entry + &format!("{gap}{rank:<c$}{gap}{sum:>d$}")).trim_end().to_owned()
    }
}

/// The most core entries that keep the wide spacing, even if two columns do not fit.
const WIDE_ENTRIES_MAX: usize = 32;

/// The longest text after the number of cells.
const CELLS_SUFFIX: &str = " cells";

impl MachineDrawing<'_> {
    /// Formats the drawing's header: the machine's name and its numbers of packages, NUMA domains, caches, cores and
    /// CPUs.
    fn header(&self, packages: &[LoadedPackage<'_>]) -> Vec<String> {
        let topology = &self.found.topology;
        let amount =
            |n: usize, one, many| format!("{} {}", format_count(n as u64), plural(n as u64, one, many));
        let caches: BTreeSet<u32> = topology.cores.iter().map(|core| core.l3).collect();
        let mut parts = vec![
            amount(packages.len(), "package", "packages"),
            amount(topology.numa.len(), "NUMA domain", "NUMA domains"),
        ];
        parts.extend(
            self.found.cache_level.map(|name| format!("{} {name}", format_count(caches.len() as u64))),
        );
        parts.push(amount(topology.cores.len(), "core", "cores"));
        parts.push(amount(topology.cpus().len(), "CPU", "CPUs"));
        let host = topology.host.escape_default();
        match self.found.described_by {
            Some(variable) => vec![format!("machine {host}, described by {variable}"), parts.join(", ")],
            None => vec![format!("machine {host}: {}", parts.join(", "))],
        }
    }

    fn draw_package(&self, package: &LoadedPackage<'_>, detail: MachineDrawingDetail) -> Vec<String> {
        let title = format!("package {}: {}", package.number, self.totals_text(package.cores()));
        if detail == MachineDrawingDetail::Packages {
            return vec![title];
        }
        let width = self.canvas.width;
        let inner = width - 4;
        let mut lines = Vec::new();
        for domain in &package.domains {
            let title = self.domain_title(domain);
            if detail == MachineDrawingDetail::Domains {
                lines.push(title);
            } else {
                lines.extend(self.canvas.draw_box(
                    &title,
                    self.draw_numa_domain(domain, detail, inner - 4),
                    inner,
                ));
            }
        }
        self.canvas.draw_box(&title, lines, width)
    }

    fn domain_title(&self, domain: &LoadedNumaDomain<'_>) -> String {
        let here = domain.cores().count();
        let all = self.found.topology.cores.iter().filter(|core| core.numa == domain.index).count();
        let part = if here < all { " (a part of it)" } else { "" };
        let memory = format_memory_prefix(domain.numa.memory_bytes);
        format!("NUMA {}{part}: {memory}{}", domain.numa.os_index, self.totals_text(domain.cores()))
    }

    fn draw_numa_domain(
        &self,
        domain: &LoadedNumaDomain<'_>,
        detail: MachineDrawingDetail,
        width: usize,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        for cache in &domain.caches {
            let name = self
                .found
                .cache_level
                .zip(cache.first())
                .map(|(name, loaded_core)| format!("{name} {}", loaded_core.core.l3));
            if detail == MachineDrawingDetail::Caches {
                let cpus = format_cpu_list(&cpus_of(cache));
                lines.push(format!(
                    "{}: {}, CPUs {cpus}",
                    name.unwrap_or_default(),
                    self.totals_text(cache.iter())
                ));
                continue;
            }
            if let Some(name) = name.filter(|_| domain.caches.len() > 1) {
                lines.push(self.canvas.horizontal_rule("", &name, "", width));
            }
            let entries: Vec<String> = group_cores_by_subtasks(cache)
                .map(|group| self.style.format_entry(&core_entry_fields(group)))
                .collect();
            lines.extend(self.canvas.arrange_in_columns(&entries, self.style.column, width));
        }
        let near = |node: &&MemoryOnlyNode| node.local_domains == [domain.index];
        lines.extend(
            self.found
                .memory_only
                .iter()
                .filter(near)
                .map(|node| format_memory_node(node) + ", holds no core"),
        );
        lines
    }

    /// Formats the number of cores, their cells, and their share of all cells.
    fn totals_text<'b, 'c: 'b>(
        &self,
        loaded_cores: impl Iterator<Item = &'b LoadedCore<'c>> + Clone,
    ) -> String {
        let cores = loaded_cores.clone().count() as u64;
        let sum = total_planned_cells(loaded_cores);
        let share = if self.total == 0 { 0.0 } else { sum as f64 * 100.0 / self.total as f64 };
        let words = (plural(cores, "core", "cores"), plural(sum, "cell", "cells"));
        format!("{} {}, {} {}, {share:.1} %", format_count(cores), words.0, format_count(sum), words.1)
    }

    /// Lines for the memory-only NUMA nodes that are not drawn inside a domain.
    fn far_memory_lines(&self) -> impl Iterator<Item = String> {
        let far = self.found.memory_only.iter().filter(|node| node.local_domains.len() != 1);
        far.map(|node| format_memory_node(node) + ", holds no core")
    }
}

/// Groups adjacent cores that have the same subtasks, or none; each group is one entry.
fn group_cores_by_subtasks<'a, 'b>(
    cache: &'a [LoadedCore<'b>],
) -> impl Iterator<Item = &'a [LoadedCore<'b>]> {
    cache.chunk_by(|a, b| a.load.subtasks == b.load.subtasks)
}

/// Formats the fields of a core group's entry: CPUs by OS index, cores by hwloc's index if different, rank, and cells.
fn core_entry_fields(group: &[LoadedCore<'_>]) -> [String; 4] {
    let many =
        |set: &CpuSet, one, more| format!("{} {}", plural(set.len() as u64, one, more), format_cpu_list(set));
    let cpus = cpus_of(group);
    let cores: CpuSet = group.iter().map(|loaded_core| loaded_core.core.logical).collect();
    let beside = if cores == cpus { String::new() } else { many(&cores, "core", "cores") };
    let first = group.first();
    let Some(rank) = first.and_then(|loaded_core| loaded_core.rank) else {
        return [many(&cpus, "cpu", "cpus"), beside, "idle".to_owned(), String::new()];
    };
    let more = match first {
        Some(loaded_core) if loaded_core.load.subtasks.len() > 1 => {
            format!(" +{}", format_count(loaded_core.load.subtasks.len() as u64 - 1))
        }
        _ => String::new(),
    };
    let sum = total_planned_cells(group.iter());
    let sum = format!("{} {}", format_count(sum), plural(sum, "cell", "cells"));
    [many(&cpus, "cpu", "cpus"), beside, format!("rank {rank}{more}"), sum]
}

fn cpus_of(loaded_cores: &[LoadedCore<'_>]) -> CpuSet {
    loaded_cores.iter().flat_map(|loaded_core| loaded_core.core.cpus.iter()).collect()
}

/// Formats a CPU set as a list such as `0-3,8`, truncated if it is long.
fn format_cpu_list(set: &CpuSet) -> String {
    let text = set.to_string();
    match text.char_indices().nth(40) {
        Some((end, _)) => {
            let end = text[..end].rfind(',').unwrap_or(end);
            format!("{},...", &text[..end])
        }
        None => text,
    }
}

fn format_memory_node(node: &MemoryOnlyNode) -> String {
    let kind = match &node.kind {
        Some(kind) => kind.escape_default().to_string(),
        None => "memory".to_owned(),
    };
    format!("NUMA {}: {}{kind}", node.os_index, format_memory_prefix(node.memory_bytes).replace(", ", " "))
}

/// Formats memory as `64 GiB, `; empty if unknown.
fn format_memory_prefix(bytes: u64) -> String {
    if bytes == 0 { String::new() } else { format::format_memory(bytes) + ", " }
}
