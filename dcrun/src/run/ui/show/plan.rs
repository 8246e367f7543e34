//! A plan as a page of text, or as events. Both are written piece by piece: a plan may have millions of lines.

use super::amount::{count, counted, measured, plural};
use super::canvas::Canvas;
use super::{balance, map};
use crate::run::prepare::learned::Source;
use crate::run::prepare::plan::{Forecast, Plan};
use crate::run::ui::events;
use crate::run::ui::events::{Event, Predicted};
use dc_host::topology::Found;
use dc_model::job::JobRecord;
use dc_model::{Bind, CpuSet, Subtask, SubtaskId, Topology, args};
use dc_sys::files::shown;
use std::io::{self, Write};

/// Writes the plan as text: header, machine, one line per subtask, and summary.
pub fn page(
    record: &JobRecord,
    plan: &Plan,
    found: &Found,
    canvas: Canvas,
    out: &mut dyn Write,
) -> io::Result<()> {
    let cpus =
        if plan.nodes.is_empty() { format!(" (CPUs {})", found.topology.cpus()) } else { String::new() };
    writeln!(
        out,
        "job {} on {}: {} allowed{cpus}, {}, {} at a time",
        record.name,
        plan.host.escape_debug(),
        counted(u64::from(plan.cores), "core", "cores"),
        counted(u64::from(plan.lanes), "rank", "ranks"),
        plan.slots
    )?;
    if let Some(family) = record.options.mpi {
        writeln!(out, "an MPI job, {}: all ranks run at once", family.name())?;
    }
    for (program, ranks) in programs(record) {
        writeln!(out, "{ranks}: {program}")?;
    }
    let is_bound = record.options.bind != Some(Bind::None);
    let nodes = if plan.nodes.is_empty() { plan.node_count() } else { 0 };
    cluster_lines(record, plan).iter().try_for_each(|line| writeln!(out, "{line}"))?;
    for node in 0..nodes {
        writeln!(out)?;
        let packages = packages(record, plan, node, found);
        if nodes > 1 {
            let cells = map::cells(packages.iter().flat_map(map::Package::seats));
            writeln!(out, "node {node} of {nodes}: {}", counted(cells, "cell", "cells"))?;
        }
        map::draw(found, &packages, is_bound, canvas).iter().try_for_each(|line| writeln!(out, "{line}"))?;
    }
    writeln!(
        out,
        "\n{:>8}  {:>12}{}  {:>5}  {:>7}  {:<23} name",
        "subtask",
        "cells",
        plan.forecast.as_ref().map_or(String::new(), |_| format!("  {:>9}", "seconds")),
        "rank",
        if plan.nodes.is_empty() { "cpus" } else { "node" },
        "block"
    )?;
    for (id, (subtask, seat)) in record.subtasks.iter().zip(plan.seats()).enumerate() {
        let (rank, cpus) = match seat {
            Some((rank, cpus)) => (rank.to_string(), shown_cpus(cpus)),
            None => ("-".to_owned(), "-".to_owned()),
        };
        let cpus = match (plan.node_name(SubtaskId(id as u32)), plan.node_of(SubtaskId(id as u32))) {
            (Some(name), _) => name.escape_debug().to_string(),
            (None, Some(node)) if nodes > 1 => format!("{node}:{cpus}"),
            _ => cpus,
        };
        let block = subtask.block.map_or_else(|| "-".to_owned(), |block| block.to_string());
        let name = subtask.shown(SubtaskId(id as u32));
        let seconds = predicted_ns(plan, id).map_or(String::new(), |ns| format!("  {:>9}", seconds(ns)));
        writeln!(out, "{id:>8}  {:>12}{seconds}  {rank:>5}  {cpus:>7}  {block:<23} {name}", subtask.cells)?;
    }
    writeln!(out)?;
    summary(record, plan).iter().try_for_each(|line| writeln!(out, "{line}"))
}

fn summary(record: &JobRecord, plan: &Plan) -> Vec<String> {
    let mut lines = balance::lines(plan, record.subtasks.len());
    lines.extend(largest(record));
    lines.push(format!("predicted makespan {} a core", counted(plan.makespan, "cell", "cells")));
    lines.extend(plan.forecast.as_ref().map(in_time));
    lines
}

/// Describes the largest rectangle: a kernel that allocates its whole block needs memory for that.
fn largest(record: &JobRecord) -> Option<String> {
    let areas = || record.subtasks.iter().filter_map(|subtask| subtask.block).map(|block| block.area());
    let most = areas().max()?;
    let ratio = most as f64 * areas().count() as f64 / areas().sum::<u64>() as f64;
    let advice = if ratio >= 4.0 { "; --max-area CELLS bounds it" } else { "" };
    Some(format!(
        "largest rectangle {}, {ratio:.1} times the mean area{advice}",
        counted(most, "cell", "cells")
    ))
}

/// The load of each node of a cluster, after an empty line.
fn cluster_lines(record: &JobRecord, plan: &Plan) -> Vec<String> {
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
            counted(node.cores.len() as u64, "core", "cores"),
            counted(subtasks, "subtask", "subtasks"),
            counted(cells, "cell", "cells")
        )
    };
    plan.nodes
        .first()
        .map(|_| String::new())
        .into_iter()
        .chain(plan.nodes.iter().zip(loads).map(line))
        .collect()
}

/// The programs of an MPI job with several, and the ranks that run each.
fn programs(record: &JobRecord) -> Vec<(String, String)> {
    let of_rank = |(rank, subtask): (u32, &Subtask)| (args::program(subtask.args.iter()).0, rank);
    let ranks: Vec<(u32, u32)> = (0..).zip(record.subtasks.iter()).map(of_rank).collect();
    let equal: Vec<_> =
        ranks.chunk_by(|a, b| a.0 == b.0).filter(|_| ranks.last().is_some_and(|last| last.0 > 0)).collect();
    let line = |ranks: &[(u32, u32)]| {
        let (first, last) = (ranks[0].1, ranks[ranks.len() - 1].1);
        let program = shown(record.program_of(SubtaskId(first))).to_string();
        let ranks = if first == last { format!("rank {first}") } else { format!("ranks {first}-{last}") };
        (program, ranks)
    };
    equal.into_iter().map(line).collect()
}

/// The plan as JSON events: one for the job, then one per subtask.
pub fn all_events<'a>(record: &'a JobRecord, plan: &'a Plan) -> impl Iterator<Item = Event<'a>> {
    let head = Event::Plan {
        name: &record.name,
        host: &plan.host,
        cores: plan.cores,
        lanes: plan.lanes,
        slots: plan.slots,
        subtasks_total: record.subtasks.len(),
        cells_total: plan.cells_total,
        balance: plan.balance,
        makespan: plan.makespan,
        efficiency: plan.efficiency,
        better_split: plan.better_split,
        predicted: plan.forecast.as_ref().map(|forecast| Predicted {
            makespan_ns: forecast.makespan_ns,
            core_ns: forecast.core_ns,
            source: forecast.known.source.word(),
            observations: forecast.known.observations,
            last_unix_s: forecast.known.last_s,
        }),
    };
    let subtasks = record.subtasks.iter().zip(plan.seats()).enumerate().map(|(id, (subtask, seat))| {
        let (rank, cpus) = seat.map_or((None, Vec::new()), |(rank, cpus)| (Some(rank), events::cpus(cpus)));
        Event::Subtask {
            id: id as u32,
            name: subtask.shown(SubtaskId(id as u32)),
            cells: subtask.cells,
            block: subtask.block.map(events::block),
            rank,
            cpus,
            predicted_ns: predicted_ns(plan, id),
            node: plan.node_name(SubtaskId(id as u32)),
        }
    });
    std::iter::once(head).chain(subtasks)
}

/// Writes the plan's events without timestamps. The `machine` events follow the `plan` event.
pub fn events(record: &JobRecord, plan: &Plan, found: &Found, out: &mut dyn Write) -> io::Result<()> {
    let mut all = all_events(record, plan);
    all.next().into_iter().try_for_each(|event| out.write_all(&events::line(&event, None)))?;
    for node in 0..plan.node_count().max(plan.nodes.len() as u32) {
        let of_cluster = plan.nodes.get(node as usize).map(cluster_node);
        let found = of_cluster.as_ref().unwrap_or(found);
        out.write_all(&events::line(&map::event(found, &packages(record, plan, node, found)), None))?;
    }
    all.try_for_each(|event| out.write_all(&events::line(&event, None)))
}

/// A cluster's node, whose CPU numbers are not known.
fn cluster_node(node: &Topology) -> Found {
    let mut topology = node.clone();
    topology.cores.iter_mut().for_each(|core| core.cpus = CpuSet::new());
    Found { topology, described_by: None, cache: None, memory_only: Vec::new(), left_out: CpuSet::new() }
}

fn packages<'a>(record: &JobRecord, plan: &Plan, node: u32, found: &'a Found) -> Vec<map::Package<'a>> {
    map::packages(found, plan, node, |subtask| {
        record.subtasks.get(subtask).map_or(0, |subtask| subtask.cells)
    })
}

/// The prediction from earlier runs, and what it is based on.
fn in_time(forecast: &Forecast) -> String {
    let known = &forecast.known;
    let whose = match known.source {
        Source::Same => "",
        Source::OtherArguments => ", which had other arguments",
        Source::OtherNode => ", which ran on another node",
    };
    let dearest = forecast.subtask_ns.iter().copied().max().unwrap_or(0);
    format!(
        "predicted {}, {:.5} core-hours, the longest subtask {}: from {} {} of this kernel{whose}, the last {}",
        measured(forecast.makespan_ns),
        forecast.core_ns as f64 / 3.6e12,
        measured(dearest),
        count(known.observations),
        plural(known.observations, "subtask", "subtasks"),
        ago(known.last_s),
    )
}

/// Formats a Unix time as "… ago".
fn ago(then_s: u64) -> String {
    let now_s =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |now| now.as_secs());
    match now_s.saturating_sub(then_s) {
        s @ 0..120 => format!("{s} s ago"),
        s @ 120..7200 => format!("{} minutes ago", s / 60),
        s @ 7200..172_800 => format!("{} hours ago", s / 3600),
        s => format!("{} days ago", s / 86_400),
    }
}

fn predicted_ns(plan: &Plan, id: usize) -> Option<u64> {
    plan.forecast.as_ref()?.subtask_ns.get(id).copied()
}

fn seconds(ns: u64) -> String {
    format!("{}.{:03}", ns / 1_000_000_000, ns / 1_000_000 % 1000)
}

fn shown_cpus(cpus: &CpuSet) -> String {
    if cpus.is_empty() { "any".to_owned() } else { cpus.to_string() }
}
