//! Writes the file of `--picture`.

use super::JobSetupError;
use super::learned::CellCosts;
use super::work::mesh::block_of_each_cell;
use crate::picture::{PlanPicture, draw_grid, draw_mesh, positions_from_graph};
use crate::process_env::ProcessEnv;
use dc_domain::file::{self, DomainCoordinates, DomainFile, DomainFileError};
use dc_domain::{CellInterpretation, DomainError};
use dc_model::job::JobRecord;
use dc_sys::files::AtomicFile;
use std::path::Path;

pub(super) fn write_plan_picture(
    target: &Path,
    record: &JobRecord,
    found: &DomainFile,
    at: &ProcessEnv,
) -> Result<(), JobSetupError> {
    let failed = |error: &dyn std::fmt::Display| JobSetupError::Cost(format!("--picture: {error}"));
    let mut bytes = Vec::new();
    draw(record, found, at).map_err(|it| failed(&it))?.write_png(&mut bytes).map_err(|it| failed(&it))?;
    let written = AtomicFile::for_target(target)
        .and_then(|mut new| new.append(&bytes).and_then(|()| new.commit_target()));
    written.map_err(|it| failed(&it))
}

fn draw(record: &JobRecord, found: &DomainFile, at: &ProcessEnv) -> Result<PlanPicture, DomainFileError> {
    let (domain, CellCosts { costs, .. }) = (&found.domain, CellCosts::load(record, &found.domain, at));
    let Some(order) = domain.mesh_order() else {
        let subtasks = record.subtasks.iter().take(record.first_program_subtask_count());
        let orientation =
            DomainCoordinates::read(&found.file.path, &found.selection, domain, false)?.north_up()?;
        return Ok(draw_grid(&costs, &subtasks.filter_map(|it| it.block).collect::<Vec<_>>(), orientation));
    };
    let no_file = || DomainError::Mesh("the mesh must be in a regular file".to_owned());
    let origin = domain.mesh_origin().ok_or_else(no_file)?;
    let mesh = file::read_mesh(&origin.path, None, CellInterpretation::Mask, &origin.selection())?;
    let mesh = mesh.filter(|it| it.weights.len() == order.len()).ok_or_else(no_file)?;
    let positions = file::read_mesh_positions(origin, order.len())?.map(join_at_date_line);
    let positions = positions.unwrap_or_else(|| positions_from_graph(&mesh));
    Ok(draw_mesh(&mesh, &positions, &block_of_each_cell(record, order), &costs))
}

/// Counts longitudes from the opposite meridian, if a regional mesh is then much narrower.
fn join_at_date_line(positions: Vec<[f64; 2]>) -> Vec<[f64; 2]> {
    let bounds = |all: &[[f64; 2]]| {
        all.iter().fold((f64::MAX, f64::MIN), |(least, most), it| (least.min(it[0]), most.max(it[0])))
    };
    let (west, east) = bounds(&positions);
    let turned: Vec<_> =
        positions.iter().map(|&[x, y]| [if x < west.midpoint(east) { x + 360.0 } else { x }, y]).collect();
    let is_degrees =
        (340.0..=360.0).contains(&(east - west)) && positions.iter().all(|it| it[1].abs() <= 90.0);
    if is_degrees && bounds(&turned).1 - bounds(&turned).0 < 270.0 { turned } else { positions }
}
