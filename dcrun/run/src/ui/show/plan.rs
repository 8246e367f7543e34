//! A plan as a page of text, or as events. Both are written piece by piece: a plan may have millions of lines.

use super::canvas::TextCanvas;
use super::{balance, map};
use crate::events;
use crate::events::{JsonEvent, PredictionJson};
use crate::prepare::learned::PredictionSource;
use crate::prepare::plan::{JobPlan, TimeForecast};
use dc_host::topology::DiscoveredTopology;
use dc_model::format::{count_with_noun, format_count, format_precise_duration, format_seconds, plural};
use dc_model::job::JobRecord;
use dc_model::{CpuBind, CpuSet, Subtask, SubtaskId, Topology, args};
use dc_sys::files::escaped;
use std::io::{self, Write};

/// Writes the plan as text: header, machine, one line per subtask, and summary.
pub(crate) fn write_plan_page(
    record: &JobRecord,
    plan: &JobPlan,
    found: &DiscoveredTopology,
    canvas: TextCanvas,
    out: &mut dyn Write,
) -> io::Result<()> {
    let cpus =
        if plan.nodes.is_empty() { format!(" (CPUs {})", found.topology.cpus()) } else { String::new() };
    writeln!(
        out,
        "job {} on {}: {} allowed{cpus}, {}, {} at a time",
        record.name,
        plan.host.escape_debug(),
        count_with_noun(u64::from(plan.cores), "core", "cores"),
        count_with_noun(u64::from(plan.ranks), "rank", "ranks"),
        plan.slots
    )?;
    if let Some(family) = record.options.mpi {
        writeln!(out, "an MPI job, {}: all ranks run at once", family.display_name())?;
    }
    for (program, ranks) in mpmd_program_ranks(record) {
        writeln!(out, "{ranks}: {program}")?;
    }
    let is_bound = record.options.bind != Some(CpuBind::None);
    let nodes = if plan.nodes.is_empty() { plan.node_count() } else { 0 };
    cluster_lines(record, plan).iter().try_for_each(|line| writeln!(out, "{line}"))?;
    for node in 0..nodes {
        writeln!(out)?;
        let packages = loaded_packages_of_node(record, plan, node, found);
        if nodes > 1 {
            let cells = map::total_planned_cells(packages.iter().flat_map(map::LoadedPackage::cores));
            writeln!(out, "node {node} of {nodes}: {}", count_with_noun(cells, "cell", "cells"))?;
        }
        map::draw(found, &packages, is_bound, canvas).iter().try_for_each(|line| writeln!(out, "{line}"))?;
    }
    let seconds_heading = if plan.forecast.is_some() { format!("  {:>9}", "seconds") } else { String::new() };
    writeln!(
        out,
        "\n{:>8}  {:>12}{}  {:>5}  {:>7}  {:<23} name",
        "subtask",
        "cells",
        seconds_heading,
        "rank",
        if plan.nodes.is_empty() { "cpus" } else { "node" },
        "block"
    )?;
    for (id, (subtask, slot)) in record.subtasks.iter().zip(plan.assignments()).enumerate() {
        let (rank, cpus) = match slot {
            Some((rank, cpus)) => (rank.to_string(), format_bound_cpus(cpus)),
            None => ("-".to_owned(), "-".to_owned()),
        };
        let cpus = match (plan.node_name(SubtaskId(id as u32)), plan.node_of(SubtaskId(id as u32))) {
            (Some(name), _) => name.escape_debug().to_string(),
            (None, Some(node)) if nodes > 1 => format!("{node}:{cpus}"),
            _ => cpus,
        };
        let block = match subtask.block {
            Some(block) => block.to_string(),
            None => "-".to_owned(),
        };
        let name = subtask.display_name(SubtaskId(id as u32));
        let seconds = match predicted_ns(plan, id) {
            Some(ns) => format!("  {:>9}", format_seconds(ns)),
            None => String::new(),
        };
        writeln!(out, "{id:>8}  {:>12}{seconds}  {rank:>5}  {cpus:>7}  {block:<23} {name}", subtask.cells)?;
    }
    writeln!(out)?;
    plan_summary_lines(record, plan).iter().try_for_each(|line| writeln!(out, "{line}"))
}

fn plan_summary_lines(record: &JobRecord, plan: &JobPlan) -> Vec<String> {
    let mut lines = balance::balance_lines(plan, record.subtasks.len());
    lines.extend(largest_block_line(record));
    lines.push(format!("predicted makespan {} a core", count_with_noun(plan.makespan, "cell", "cells")));
    lines.extend(plan.forecast.as_ref().map(forecast_line));
    lines
}

/// Describes the largest block's rectangle in the plan, because a kernel that allocates its whole block needs memory
/// for that.
fn largest_block_line(record: &JobRecord) -> Option<String> {
    let areas = || record.subtasks.iter().filter_map(|subtask| subtask.block).map(|block| block.area());
    let most = areas().max()?;
    let ratio = most as f64 * areas().count() as f64 / areas().sum::<u64>() as f64;
    let advice = if ratio >= 4.0 { "; --max-area CELLS bounds it" } else { "" };
    Some(format!(
        "largest rectangle {}, {ratio:.1} times the mean area{advice}",
        count_with_noun(most, "cell", "cells")
    ))
}

/// Formats the planned load of each node of a cluster, one line each, after an empty line.
fn cluster_lines(record: &JobRecord, plan: &JobPlan) -> Vec<String> {
    let mut loads = vec![(0, 0); plan.nodes.len()];
    for (id, subtask) in (0..).map(SubtaskId).zip(record.subtasks.iter()) {
        if let Some((subtasks, cells)) = plan.node_of(id).and_then(|node| loads.get_mut(node as usize)) {
            (*subtasks, *cells) = (*subtasks + 1, *cells + subtask.cells);
        }
    }
    let line = |(node, (subtasks, cells)): (&Topology, (u64, u64))| {
        format!(
            "node {}: {}, {}, {}",
            node.host.escape_debug(),
            count_with_noun(node.cores.len() as u64, "core", "cores"),
            count_with_noun(subtasks, "subtask", "subtasks"),
            count_with_noun(cells, "cell", "cells")
        )
    };
    plan.nodes
        .first()
        .map(|_| String::new())
        .into_iter()
        .chain(plan.nodes.iter().zip(loads).map(line))
        .collect()
}

/// Lists the programs of an MPMD job, each with the ranks that run it. Empty for a job of one program.
fn mpmd_program_ranks(record: &JobRecord) -> Vec<(String, String)> {
    let of_rank = |(rank, subtask): (u32, &Subtask)| (args::program(subtask.args.iter()).0, rank);
    let ranks: Vec<(u32, u32)> = (0..).zip(record.subtasks.iter()).map(of_rank).collect();
    let equal: Vec<_> =
        ranks.chunk_by(|a, b| a.0 == b.0).filter(|_| ranks.last().is_some_and(|last| last.0 > 0)).collect();
    let line = |ranks: &[(u32, u32)]| {
        let (first, last) = (ranks[0].1, ranks[ranks.len() - 1].1);
        let program = escaped(record.program_of(SubtaskId(first))).to_string();
        let ranks = if first == last { format!("rank {first}") } else { format!("ranks {first}-{last}") };
        (program, ranks)
    };
    equal.into_iter().map(line).collect()
}

/// The plan as JSON events: one for the job, then one per subtask.
pub(crate) fn plan_events<'a>(
    record: &'a JobRecord,
    plan: &'a JobPlan,
) -> impl Iterator<Item = JsonEvent<'a>> {
    let head = JsonEvent::Plan {
        name: &record.name,
        host: &plan.host,
        cores: plan.cores,
        lanes: plan.ranks,
        slots: plan.slots,
        subtasks_total: record.subtasks.len(),
        cells_total: plan.cells_total,
        balance: plan.balance,
        makespan: plan.makespan,
        efficiency: plan.efficiency,
        better_split: plan.better_split,
        predicted: plan.forecast.as_ref().map(|forecast| PredictionJson {
            makespan_ns: forecast.makespan_ns,
            core_ns: forecast.core_ns,
            source: forecast.timings.source.json_name(),
            observations: forecast.timings.observations,
            last_unix_s: forecast.timings.last_s,
        }),
    };
    let subtasks = record.subtasks.iter().zip(plan.assignments()).enumerate().map(|(id, (subtask, slot))| {
        let (rank, cpus) = match slot {
            Some((rank, cpus)) => (Some(rank), events::cpus_to_json(cpus)),
            None => (None, Vec::new()),
        };
        JsonEvent::Subtask {
            id: id as u32,
            name: subtask.display_name(SubtaskId(id as u32)),
            cells: subtask.cells,
            block: subtask.block.map(events::block_to_json),
            rank,
            cpus,
            predicted_ns: predicted_ns(plan, id),
            node: plan.node_name(SubtaskId(id as u32)),
        }
    });
    std::iter::once(head).chain(subtasks)
}

/// Writes the plan's events without timestamps. The `machine` events follow the `plan` event.
pub(crate) fn write_plan_events(
    record: &JobRecord,
    plan: &JobPlan,
    found: &DiscoveredTopology,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut all = plan_events(record, plan);
    all.next().into_iter().try_for_each(|event| out.write_all(&events::encode_json_line(&event, None)))?;
    for node in 0..plan.node_count().max(plan.nodes.len() as u32) {
        let of_cluster = plan.nodes.get(node as usize).map(cluster_node_topology);
        let found = of_cluster.as_ref().unwrap_or(found);
        out.write_all(&events::encode_json_line(
            &map::machine_event(found, &loaded_packages_of_node(record, plan, node, found)),
            None,
        ))?;
    }
    all.try_for_each(|event| out.write_all(&events::encode_json_line(&event, None)))
}

/// Returns the topology of a cluster's node for display, without CPU numbers, which are not known.
fn cluster_node_topology(node: &Topology) -> DiscoveredTopology {
    let mut topology = node.clone();
    topology.cores.iter_mut().for_each(|core| core.cpus = CpuSet::new());
    DiscoveredTopology {
        topology,
        described_by: None,
        cache_level: None,
        memory_only: Vec::new(),
        unused_cpus: CpuSet::new(),
    }
}

fn loaded_packages_of_node<'a>(
    record: &JobRecord,
    plan: &JobPlan,
    node: u32,
    found: &'a DiscoveredTopology,
) -> Vec<map::LoadedPackage<'a>> {
    map::group_cores_by_package(found, plan, node, |id| match record.subtasks.get(id) {
        Some(subtask) => subtask.cells,
        None => 0,
    })
}

/// The prediction from earlier runs, and what it is based on.
fn forecast_line(forecast: &TimeForecast) -> String {
    let timings = &forecast.timings;
    let whose = match timings.source {
        PredictionSource::Same => "",
        PredictionSource::OtherArguments => ", which had other arguments",
        PredictionSource::OtherNode => ", which ran on another node",
    };
    let dearest = forecast.subtask_ns.iter().copied().max().unwrap_or(0);
    format!(
        "predicted {}, {:.5} core-hours, the longest subtask {}: from {} {} of this kernel{whose}, the last {}",
        format_precise_duration(forecast.makespan_ns),
        forecast.core_ns as f64 / 3.6e12,
        format_precise_duration(dearest),
        format_count(timings.observations),
        plural(timings.observations, "subtask", "subtasks"),
        format_age(timings.last_s),
    )
}

/// Formats a Unix time as "… ago".
fn format_age(then_s: u64) -> String {
    let now_s =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |now| now.as_secs());
    match now_s.saturating_sub(then_s) {
        s @ 0..120 => format!("{s} s ago"),
        s @ 120..7200 => format!("{} minutes ago", s / 60),
        s @ 7200..172_800 => format!("{} hours ago", s / 3600),
        s => format!("{} days ago", s / 86_400),
    }
}

fn predicted_ns(plan: &JobPlan, id: usize) -> Option<u64> {
    plan.forecast.as_ref()?.subtask_ns.get(id).copied()
}

fn format_bound_cpus(cpus: &CpuSet) -> String {
    if cpus.is_empty() { "any".to_owned() } else { cpus.to_string() }
}
