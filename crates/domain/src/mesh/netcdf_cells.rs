//! Cells on one axis of a NetCDF file: those of a mesh, or a plain list such as land points. A variable with a value for
//! each cell makes a mask or weights, as on a grid. So does one with a series for each cell, such as a station's days.

use super::connectivity::{MeshConnectivity, dimension_length};
use super::{MeshGraph, check_mesh_size};
use crate::conventions::CfConventions;
use crate::dataset::for_each_chunk;
use crate::formats::netcdf::NetCdfGridReader;
use crate::levels::LevelCounter;
use crate::netcdf::{NetCdfHeader, NetCdfType, NetCdfVariable};
use crate::space::spatial_axes;
use crate::variable::{GridLocation, apply_indices, data_variables, find_variable};
use crate::{ArrayDataset, CellInterpretation, DomainError, DomainSelection};

#[derive(Clone, Debug)]
pub struct NetCdfCells {
    /// The dimension that counts the cells.
    pub axis: usize,
    /// `None` for a list, whose cells have no neighbours.
    pub mesh: Option<MeshConnectivity>,
    /// The variable of the mask or weights.
    pub field: Option<NetCdfVariable>,
    /// Whether that variable has several values for each cell.
    pub has_series: bool,
}

impl NetCdfCells {
    /// Finds the cells of a selection: of the file's first mesh, of the one that the selection names, or on the selected
    /// variable's only axis in space. `None` for a grid.
    #[must_use]
    pub fn find(header: &NetCdfHeader, selection: &DomainSelection) -> Option<Self> {
        let meshes = MeshConnectivity::find_all(header);
        let whole = |mesh: &MeshConnectivity| Self {
            axis: mesh.axis,
            mesh: Some(mesh.clone()),
            field: None,
            has_series: false,
        };
        let variable = match (&selection.variable, meshes.first(), &data_variables(header, 1)[..]) {
            (Some(name), ..) => header.variable(name)?,
            (None, Some(first), _) => return Some(whole(first)),
            (None, None, &[only]) => only,
            (None, None, _) => find_variable(header, None).ok()?,
        };
        if let Some(named) = meshes.iter().find(|it| it.topology.as_ref().is_some_and(|it| it.0 == *variable))
        {
            return Some(whole(named));
        }
        if variable.kind == NetCdfType::Char {
            return None;
        }
        let (axes, _) = apply_indices(header, variable, selection).ok()?;
        let long: Vec<usize> =
            axes.iter().filter(|axis| axis.length != 1).map(|axis| axis.dimension).collect();
        let on_axis = |axis, mesh| {
            let has_series = long.iter().any(|other| *other != axis);
            Self { axis, mesh, field: Some(variable.clone()), has_series }
        };
        if let Some(mesh) = meshes.into_iter().find(|mesh| long.contains(&mesh.axis)) {
            return Some(on_axis(mesh.axis, Some(mesh)));
        }
        if let [only] = axes[..] {
            return Some(on_axis(only.dimension, None));
        }
        let spatial = spatial_axes(header, variable, selection);
        let list = on_axis(spatial.iter().max_by_key(|axis| axis.length)?.dimension, None);
        let is_map = spatial.iter().filter(|axis| axis.length != 1).count() > 1;
        if list.has_series && !is_map { Some(list) } else { None }
    }

    /// # Errors
    /// When the file cannot be read, or names a cell that it does not have.
    pub fn read(
        &self,
        data: &mut dyn ArrayDataset,
        meaning: CellInterpretation,
        selection: &DomainSelection,
    ) -> Result<MeshGraph, DomainError> {
        if self.field.is_none() && (meaning == CellInterpretation::Weights || selection.condition.is_some()) {
            let what =
                "weights and conditions of a mesh need a variable with a value for each cell: FILE:VARIABLE";
            return Err(DomainError::Mesh(what.to_owned()));
        }
        let cells = check_mesh_size(dimension_length(data.header(), self.axis))?;
        // Limits what is allocated by what the file holds.
        if cells == 0 || u64::from(cells) > data.len_bytes() {
            return Err(DomainError::Mesh(format!(
                "the mesh has {cells} cells, which the file does not hold"
            )));
        }
        let pairs = self.mesh.as_ref().map(|mesh| mesh.read_adjacent_cells(data, cells)).transpose()?;
        let mut mesh = MeshGraph::from_edge_pairs(cells, pairs.unwrap_or_default())?;
        if let Some(field) = &self.field
            && self.has_series
        {
            mesh.weights = self.read_series(data, field, meaning, selection)?;
        } else if let Some(field) = &self.field {
            let (axes, begin) = apply_indices(data.header(), field, selection)?;
            let cell_bytes =
                axes.iter().find(|axis| axis.dimension == self.axis).map_or(0, |axis| axis.stride_bytes);
            let place = GridLocation {
                nx: cells,
                ny: 1,
                axes: [self.axis; 2],
                begin,
                row_bytes: 0,
                cell_bytes,
                level_axis: None,
                levels: 1,
                level_bytes: 0,
            };
            mesh.set_weights(
                &NetCdfGridReader::at(place, field, data.len_bytes(), meaning, selection)?.read(data)?,
            );
        }
        Ok(mesh)
    }

    /// The cost of each cell: as weights the number of its effective values, and in a mask 1 if it has any.
    fn read_series(
        &self,
        data: &mut dyn ArrayDataset,
        field: &NetCdfVariable,
        meaning: CellInterpretation,
        selection: &DomainSelection,
    ) -> Result<Vec<u32>, DomainError> {
        let (axes, begin) = apply_indices(data.header(), field, selection)?;
        let cells = dimension_length(data.header(), self.axis);
        let inner_axes = axes.iter().rev().take_while(|axis| axis.dimension != self.axis);
        let adjacent_values = inner_axes.map(|axis| axis.length).fold(1, u64::saturating_mul);
        let dimensions = axes.iter().map(|axis| axis.dimension).collect();
        let selected = NetCdfVariable { dimensions, begin, ..field.clone() };
        let mut conventions = CfConventions::from_variable(field);
        conventions.restrict_to_format_of(data);
        let mut counter = LevelCounter::new(cells as u32, 1, conventions.condition(selection))?;
        let mut index = 0;
        for_each_chunk(data, &selected, |chunk| {
            for value in chunk.chunks_exact(field.kind.bytes().into()) {
                counter.put((index / adjacent_values % cells) as usize, conventions.decode_value(value))?;
                index += 1;
            }
            Ok(())
        })?;
        let (counts, cost_max) = match meaning {
            CellInterpretation::Auto => (counter.finish_with_zeros(), 1),
            CellInterpretation::Mask => (counter.finish(), 1),
            CellInterpretation::Weights => (counter.finish(), u32::MAX),
        };
        Ok((0..counts.len()).map(|cell| counts.get(cell).min(cost_max)).collect())
    }
}
