//! Builds the subtasks of a mesh or a list of cells, one for each part of its partition. The job stores the parts as its domain, like a
//! domain from a pipe.

use super::{BuiltSubtasks, JobSetupError, domain_file_error, metis};
use crate::merge::is_geotiff;
use crate::prepare::learned::{MeshCostFile, scaled_costs};
use crate::request::{DomainSplit, NewJobRequest};
use dc_domain::mesh::{MeshGraph, MeshOrigin, PartitionedMesh};
use dc_domain::{CellInterpretation, CutAxes, DomainError, DomainSelection, PeriodicAxes, file};
use dc_model::Subtask;
use dc_model::format::{count_with_noun, format_count};
use dc_model::job::{JobRecord, JobSubtasks};
use dc_spool::cost::CostDir;
use dc_sys::files::escaped;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

pub(super) fn build_from_mesh(
    job: &NewJobRequest,
    (file, selection): (&Path, &DomainSelection),
    mesh: &MeshGraph,
    axes: Option<&CutAxes>,
    split: DomainSplit,
    ranks: u32,
) -> Result<BuiltSubtasks, JobSetupError> {
    let failed = |source| JobSetupError::Domain { path: file.to_owned(), source };
    let refused = |why: &str| match axes {
        Some(axes) => Err(failed(DomainError::Mesh(format!("{why} ({axes})")))),
        None => Err(failed(DomainError::Mesh(why.to_owned()))),
    };
    let is_list = mesh.neighbours.is_empty();
    let parts = match split {
        _ if job.halo.is_some() && is_list => {
            return refused("--halo needs neighbours, and these cells have none");
        }
        _ if job.halo.is_some_and(|it| it.periodic != PeriodicAxes::default()) => {
            return refused("--periodic is for grids; a mesh has its own neighbours");
        }
        _ if job.options.merges.iter().any(is_geotiff) => {
            return refused("a GeoTIFF file needs a grid: merge into FILE.nc");
        }
        _ if mesh.effective_cells() == 0 => return refused("no cell of the mesh is effective"),
        DomainSplit::Blocks(parts) => parts,
        DomainSplit::Default | DomainSplit::Auto => ranks,
        _ => return refused("a mesh is cut into a number of parts: give --split M, or leave it out"),
    };
    let hash = if dc_domain::file::is_stored(file) {
        dc_domain::file::identify(file).map_err(dc_spool::SpoolError::File)?.hash.to_string()
    } else {
        String::new()
    };
    let selection = selection.to_string();
    let learns_cost = job.split_options.is_learned;
    let origin = MeshOrigin { path: file.to_owned(), selection, hash, learns_cost };
    let measured = if learns_cost { with_measured_costs(mesh, &origin, job) } else { None };
    let weighted = measured.as_ref().unwrap_or(mesh);
    let parts = parts.min(mesh.effective_cells());
    let part_of = match is_list {
        true => partition_list(weighted, parts),
        false => metis::partition_mesh(weighted, parts, job.split_options.is_contiguous).map_err(failed)?,
    };
    let halo_width = match job.halo {
        Some(halo) => halo.width,
        None => 0,
    };
    let parts = PartitionedMesh::new(mesh, &part_of, &origin, halo_width);
    let meaning = if mesh.weights.iter().all(|weight| *weight <= 1) {
        CellInterpretation::Mask
    } else {
        CellInterpretation::Weights
    };
    let found = file::from_bytes(file, &parts.file, meaning, PartitionedMesh::selection())
        .map_err(domain_file_error(file))?;
    let subtask = |block| Subtask {
        block: Some(block),
        ..Subtask::unnamed(found.domain.cost_in(block), job.options.cores)
    };
    let subtasks = JobSubtasks::from_list(parts.blocks.iter().copied().map(subtask)).unwrap_or_default();
    let [cells, count] = [(mesh.weights.len(), "cell", "cells"), (parts.blocks.len(), "part", "parts")]
        .map(|(count, one, several)| count_with_noun(count as u64, one, several));
    let [cut, edges] = [mesh.edge_cut(&part_of), mesh.neighbours.len() as u64 / 2].map(format_count);
    let mut notes = vec![match is_list {
        true => format!(
            "{}: a list of {cells} in {count}; {} are effective",
            escaped(file),
            format_count(mesh.effective_cells().into())
        ),
        false => {
            format!("{}: a mesh of {cells} in {count}; {cut} of its {edges} edges are cut", escaped(file))
        }
    }];
    notes.extend(axes.map(|axes| format!("{}: {axes}", escaped(file))));
    if learns_cost {
        let note = match measured {
            Some(_) => "the parts are cut by the times of earlier runs",
            None => "this command was not measured on these cells yet; the parts have equal cells",
        };
        notes.push(format!("--split learned: {note}"));
    }
    Ok(BuiltSubtasks {
        domain: Some(found),
        piped_domain: Some(parts.file),
        notes,
        ..BuiltSubtasks::new(job, subtasks, ranks)
    })
}

fn with_measured_costs(mesh: &MeshGraph, origin: &MeshOrigin, job: &NewJobRequest) -> Option<MeshGraph> {
    let dir = CostDir::new(job.split_options.cost_directory.clone()?);
    let factors = MeshCostFile::new(&dir, origin, job.kernel.iter().map(|it| it.as_bytes()))
        .read(mesh.weights.len())?;
    let weights = scaled_costs(&mesh.weights, Some(&factors)).into_iter().map(u32::from).collect();
    Some(MeshGraph { weights, ..mesh.clone() })
}

/// Cuts a list into runs of equal cost, so that each reads one piece of a file.
fn partition_list(list: &MeshGraph, parts: u32) -> Vec<u32> {
    let (all, mut before) = (list.weights.iter().copied().map(u128::from).sum::<u128>(), 0);
    let part = |weight: &u32| {
        let middle = before + u128::from(*weight) / 2;
        before += u128::from(*weight);
        ((middle * u128::from(parts) / all) as u32).min(parts - 1)
    };
    metis::fill_empty_parts(list, list.weights.iter().map(part).collect(), parts)
}

/// The subtask of each cell of a job's mesh. Cells that are not effective get that of their part.
pub(crate) fn block_of_each_cell(record: &JobRecord, order: &[u32]) -> Vec<u32> {
    let subtasks = record.subtasks.iter().take(record.first_program_subtask_count());
    let (begins, mut blocks): (Vec<u32>, _) =
        (subtasks.filter_map(|it| Some(it.block?.x0)).collect(), vec![0; order.len()]);
    for (x, cell) in (0..).zip(order) {
        blocks[*cell as usize] = begins.partition_point(|begin| *begin <= x).saturating_sub(1) as u32;
    }
    blocks
}
