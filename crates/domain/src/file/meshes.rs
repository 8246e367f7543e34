//! Reads meshes and lists of cells, of any format.

use super::datasets::{self, OpenDataset};
use super::{DomainCoordinates, DomainFileError, memfd_with, openfoam};
use crate::formats::text_grid;
use crate::mesh::{CoastalGrid, MeshGraph, MeshOrigin, NetCdfCells};
use crate::npy::NpyHeader;
use crate::{CellInterpretation, DomainError, DomainReader, DomainSelection};
use dc_model::syntax::text::FileText;
use std::fs::File;
use std::path::Path;

/// Reads the selected mesh or list, or returns `None` if the file holds none. `piped`: the content, if the file is not a
/// regular one.
///
/// # Errors
/// When the file cannot be read, or is damaged.
pub fn read_mesh(
    path: &Path,
    piped: Option<&[u8]>,
    meaning: CellInterpretation,
    selection: &DomainSelection,
) -> Result<Option<MeshGraph>, DomainFileError> {
    let file = piped.map_or_else(|| File::open(path), memfd_with)?;
    let mut opened = datasets::open(&file, piped.is_none().then_some(path), selection)?;
    Ok(read_mesh_from((&file, path), opened.as_mut(), meaning, selection)?)
}

pub(super) fn read_mesh_from(
    (file, path): (&File, &Path),
    opened: Option<&mut OpenDataset>,
    meaning: CellInterpretation,
    selection: &DomainSelection,
) -> Result<Option<MeshGraph>, DomainError> {
    if let Some(OpenDataset { data, is_netcdf, .. }) = opened {
        let cells = NetCdfCells::find(data.header(), selection).filter(|_| *is_netcdf);
        return cells.map(|cells| cells.read(&mut **data, meaning, selection)).transpose();
    }
    let (prefix, whole) = (datasets::read_prefix(file)?, || datasets::read_first_bytes(file, u64::MAX));
    if NpyHeader::from_file_start(&prefix).is_some_and(|header| header.shape.len() == 1) {
        let bytes = whole()?;
        let mut reader = DomainReader::new(meaning, selection.clone(), bytes.len() as u64);
        reader.push(&bytes)?;
        let (row, _) = reader.finish()?;
        let mut list = MeshGraph::from_edge_pairs(row.nx(), Vec::new())?;
        list.set_weights(&row);
        return Ok(Some(list));
    }
    let begin = FileText::decode(&prefix).lossy();
    let graph = || MeshGraph::from_metis_graph(FileText::decode(&whole()?).lossy().as_bytes(), meaning);
    // The first line of a grid with two to four columns looks like the header of a graph.
    if text_grid::is_format_of(&begin) || text_grid::is_rectangular(&begin) && graph().is_err() {
        return Ok(None);
    }
    if CoastalGrid::is_format_of(begin.as_bytes()) {
        return parse_coastal_grid(&whole()?, selection)?.to_graph(meaning, selection).map(Some);
    }
    match openfoam::mesh_directory(path) {
        None if !MeshGraph::looks_like_metis_graph(begin.as_bytes()) => Ok(None),
        _ if !selection.is_default() => {
            Err(DomainError::FormatHasNoVariables { given: selection.to_string() })
        }
        Some(_) if meaning == CellInterpretation::Weights => Err(DomainError::NoWeights),
        Some(directory) => openfoam::read_graph(directory).map(Some),
        None => graph().map(Some),
    }
}

fn parse_coastal_grid(bytes: &[u8], selection: &DomainSelection) -> Result<CoastalGrid, DomainError> {
    CoastalGrid::parse(FileText::decode(bytes).lossy().as_bytes(), selection)
}

/// x and y of each of a mesh's `cells`; `None` if its file has none.
///
/// # Errors
/// When the file cannot be read, or is damaged.
pub fn read_mesh_positions(
    origin: &MeshOrigin,
    cells: usize,
) -> Result<Option<Vec<[f64; 2]>>, DomainFileError> {
    let (file, selection) = (File::open(&origin.path)?, origin.selection());
    if let Some(directory) = openfoam::mesh_directory(&origin.path) {
        let centres = openfoam::read_cell_centres(directory, cells)?;
        let extent = |at: usize| {
            let values = || centres.iter().map(|it| it[at]);
            values().fold(f64::MIN, f64::max) - values().fold(f64::MAX, f64::min)
        };
        // The view is along the axis on which the mesh is thinnest.
        let hidden = (0..3).rev().min_by(|a, b| extent(*a).total_cmp(&extent(*b))).unwrap_or(2);
        return Ok(Some(
            centres.iter().map(|it| [[1, 2], [0, 2], [0, 1]][hidden].map(|at| it[at])).collect(),
        ));
    }
    let Some(OpenDataset { mut data, .. }) = datasets::open(&file, Some(&origin.path), &selection)? else {
        let is_coastal = CoastalGrid::is_format_of(datasets::read_text_prefix(&file)?.as_bytes());
        let grid = is_coastal
            .then(|| parse_coastal_grid(&std::fs::read(&origin.path)?, &selection).map_err(Into::into));
        let grid: Result<_, DomainFileError> = grid.transpose();
        return Ok(grid?.map(|grid| grid.cell_values().iter().map(|it| [it[0], it[1]]).collect()));
    };
    let found = match NetCdfCells::find(data.header(), &selection).and_then(|it| it.mesh) {
        Some(mesh) => mesh.read_positions(&mut *data)?,
        None => DomainCoordinates::of_mesh(origin)?.map(|mut it| it.cell_positions()).transpose()?.flatten(),
    };
    Ok(found
        .filter(|[x, y]| x.len() == cells && y.len() == cells)
        .map(|[x, y]| x.into_iter().zip(y).map(Into::into).collect()))
}
