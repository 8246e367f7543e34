//! The subtasks of a mesh: a part each. The job keeps the parts as its domain, like a domain from a pipe.

use super::{Made, SetupError, metis, unusable};
use crate::run::request::{NewJob, Split};
use dc_domain::mesh::{Mesh, Origin, Parts};
use dc_domain::{DomainError, Meaning, Selection, file};
use dc_host::draw::amount::{count, counted};
use dc_model::Subtask;
use dc_model::job::Subtasks;
use dc_sys::files::shown;
use std::path::Path;

pub(super) fn cut(
    job: &NewJob,
    (file, selection): (&Path, &Selection),
    mesh: &Mesh,
    split: Split,
    ranks: u32,
) -> Result<Made, SetupError> {
    let failed = |source| SetupError::Domain { path: file.to_owned(), source };
    let refused = |why: &str| Err(failed(DomainError::Mesh(why.to_owned())));
    let parts = match split {
        _ if job.halo.is_some() => return refused("--halo is for grids, and this is a mesh"),
        _ if mesh.effective() == 0 => return refused("no cell of the mesh is effective"),
        Split::Blocks(parts) => parts,
        Split::Default | Split::Auto => ranks,
        _ => return refused("a mesh is cut into a number of parts: give --split M, or leave it out"),
    };
    let part_of = metis::partition(mesh, parts.min(mesh.effective())).map_err(failed)?;
    let is_file = std::fs::metadata(file).is_ok_and(|meta| meta.is_file());
    let hash =
        is_file.then(|| dc_sys::hash::identify(file)).transpose().map_err(dc_spool::SpoolError::File)?;
    let hash = hash.map(|it| it.hash.to_string()).unwrap_or_default();
    let parts =
        Parts::new(mesh, &part_of, &Origin { path: file.to_owned(), selection: selection.to_string(), hash });
    let meaning =
        if mesh.weights.iter().all(|weight| *weight <= 1) { Meaning::Mask } else { Meaning::Weights };
    let found = file::of_bytes(file, &parts.file, meaning, Parts::selection()).map_err(unusable(file))?;
    let subtask = |block| Subtask {
        block: Some(block),
        ..Subtask::plain(found.domain.cost_in(block), job.options.cores)
    };
    let subtasks = Subtasks::from_list(parts.blocks.iter().copied().map(subtask)).unwrap_or_default();
    let note = format!(
        "{}: a mesh of {} in {}; {} of its {} edges are cut",
        shown(file),
        counted(mesh.weights.len() as u64, "cell", "cells"),
        counted(parts.blocks.len() as u64, "part", "parts"),
        count(mesh.cut(&part_of)),
        count(mesh.neighbours.len() as u64 / 2),
    );
    Ok(Made {
        domain: Some(found),
        piped: Some(parts.file),
        notes: vec![note],
        ..Made::new(job, subtasks, ranks)
    })
}
