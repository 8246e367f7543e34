//! Exports rank placement as an Open MPI rankfile, or as a CPU list for Slurm's `--cpu-bind`.

use super::{PlanExport, PlanExportError};
use dc_model::CpuSet;
use std::collections::BTreeMap;
use std::io::Write;

/// Writes the plan as an Open MPI rankfile, in lines of `rank N=HOST slot=CORES`. Open MPI numbers cores as hwloc does,
/// not as the operating system does.
pub(crate) fn write_rankfile(export: &PlanExport<'_>, out: &mut impl Write) -> Result<(), PlanExportError> {
    let ranks = cpus_by_rank(export, "rankfile")?;
    let mut lines = Vec::with_capacity(ranks.len());
    for (rank, cpus) in (0..).zip(&ranks) {
        let cores = || export.topology.cores.iter().filter(|core| core.cpus.intersects(cpus));
        if cores().any(|core| core.cpus.iter().any(|cpu| !cpus.contains(cpu))) {
            return Err(PlanExportError::PartOfCore { rank, cpus: cpus.to_string() });
        }
        let slots: CpuSet = cores().map(|core| core.logical).collect();
        lines.push(format!("rank {rank}={} slot={slots}\n", export.topology.host.escape_debug()));
    }
    out.write_all(export.source_comment().as_bytes())?;
    Ok(lines.iter().try_for_each(|line| out.write_all(line.as_bytes()))?)
}

/// Writes the plan as a `map_cpu:` list for srun, with one CPU for each rank: the first hardware thread of its core.
pub(crate) fn write_map_cpu(export: &PlanExport<'_>, out: &mut impl Write) -> Result<(), PlanExportError> {
    let ranks = cpus_by_rank(export, "map_cpu")?;
    let mut first = Vec::with_capacity(ranks.len());
    for (rank, cpus) in (0..).zip(&ranks) {
        let cores = export.topology.cores.iter().filter(|core| core.cpus.intersects(cpus)).count();
        match cpus.iter().next().filter(|_| cores == 1) {
            Some(cpu) => first.push(cpu.to_string()),
            None => return Err(PlanExportError::SeveralCores { rank, cpus: cpus.to_string() }),
        }
    }
    Ok(writeln!(out, "map_cpu:{}", first.join(","))?)
}

/// Returns each rank's CPUs. Fails unless every rank has one fixed, non-empty set, which without `--oversubscribe`
/// overlaps no other.
fn cpus_by_rank(export: &PlanExport<'_>, format: &'static str) -> Result<Vec<CpuSet>, PlanExportError> {
    if export.plan.node_count() > 1 {
        return Err(PlanExportError::MultipleNodes { format });
    }
    let ranks = export.record.options.ranks;
    let mut cpus_by_rank: Vec<Option<&CpuSet>> = vec![None; ranks as usize];
    for (rank, cpus) in export.plan.assignments().flatten() {
        if cpus.is_empty() {
            return Err(PlanExportError::Unbound { format });
        }
        let place = &mut cpus_by_rank[rank as usize];
        if let Some(first) = place.filter(|first| *first != cpus) {
            let (first, then) = (first.to_string(), cpus.to_string());
            return Err(PlanExportError::RankChangesCpus { format, rank, first, then });
        }
        *place = Some(cpus);
    }
    let mut all = Vec::with_capacity(cpus_by_rank.len());
    let mut taken = BTreeMap::new();
    for (rank, cpus) in (0..).zip(cpus_by_rank) {
        let cpus = cpus.ok_or(PlanExportError::IdleRank { format, rank, ranks })?;
        let shared = cpus.iter().find_map(|cpu| taken.insert(cpu, rank));
        if let Some(first) = shared.filter(|_| !export.record.options.oversubscribe) {
            return Err(PlanExportError::RanksShareCore {
                format,
                first,
                second: rank,
                cpus: cpus.to_string(),
            });
        }
        all.push(cpus.clone());
    }
    Ok(all)
}
