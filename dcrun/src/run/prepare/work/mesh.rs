//! Builds the subtasks of a mesh, one for each part of its partition. The job stores the parts as its domain, like a
//! domain from a pipe.

use super::{BuiltSubtasks, JobSetupError, domain_file_error, metis};
use crate::run::request::{DomainSplit, NewJobRequest};
use dc_domain::mesh::{MeshGraph, MeshOrigin, PartitionedMesh};
use dc_domain::{CellInterpretation, DomainError, DomainSelection, file};
use dc_model::Subtask;
use dc_model::format::{count_with_noun, format_count};
use dc_model::job::JobSubtasks;
use dc_sys::files::escaped;
use std::path::Path;

pub(super) fn build_from_mesh(
    job: &NewJobRequest,
    (file, selection): (&Path, &DomainSelection),
    mesh: &MeshGraph,
    split: DomainSplit,
    ranks: u32,
) -> Result<BuiltSubtasks, JobSetupError> {
    let failed = |source| JobSetupError::Domain { path: file.to_owned(), source };
    let refused = |why: &str| Err(failed(DomainError::Mesh(why.to_owned())));
    let parts = match split {
        _ if job.halo.is_some() => return refused("--halo is for grids, and this is a mesh"),
        _ if mesh.effective_cells() == 0 => return refused("no cell of the mesh is effective"),
        DomainSplit::Blocks(parts) => parts,
        DomainSplit::Default | DomainSplit::Auto => ranks,
        _ => return refused("a mesh is cut into a number of parts: give --split M, or leave it out"),
    };
    let part_of = metis::partition_mesh(mesh, parts.min(mesh.effective_cells())).map_err(failed)?;
    let is_file = std::fs::metadata(file).is_ok_and(|meta| meta.is_file());
    let hash =
        is_file.then(|| dc_sys::hash::identify_file(file)).transpose().map_err(dc_spool::SpoolError::File)?;
    let hash = hash.map(|it| it.hash.to_string()).unwrap_or_default();
    let parts = PartitionedMesh::new(
        mesh,
        &part_of,
        &MeshOrigin { path: file.to_owned(), selection: selection.to_string(), hash },
    );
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
    let note = format!(
        "{}: a mesh of {} in {}; {} of its {} edges are cut",
        escaped(file),
        count_with_noun(mesh.weights.len() as u64, "cell", "cells"),
        count_with_noun(parts.blocks.len() as u64, "part", "parts"),
        format_count(mesh.edge_cut(&part_of)),
        format_count(mesh.neighbours.len() as u64 / 2),
    );
    Ok(BuiltSubtasks {
        domain: Some(found),
        piped_domain: Some(parts.file),
        notes: vec![note],
        ..BuiltSubtasks::new(job, subtasks, ranks)
    })
}
