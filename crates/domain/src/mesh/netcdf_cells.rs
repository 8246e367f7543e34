//! Cells on one axis of a NetCDF file: those of a mesh, or a plain list such as land points. A variable with a value for
//! each cell makes a mask or weights, as on a grid.

use super::connectivity::{MeshConnectivity, dimension_length};
use super::{MeshGraph, check_mesh_size};
use crate::formats::netcdf::NetCdfGridReader;
use crate::netcdf::{NetCdfHeader, NetCdfType, NetCdfVariable};
use crate::variable::{GridLocation, apply_indices, data_variables};
use crate::{ArrayDataset, CellInterpretation, DomainError, DomainSelection};

#[derive(Clone, Debug)]
pub struct NetCdfCells {
    /// The dimension that counts the cells.
    pub axis: usize,
    /// `None` for a list, whose cells have no neighbours.
    pub mesh: Option<MeshConnectivity>,
    /// The variable of the mask or weights.
    pub field: Option<NetCdfVariable>,
}

impl NetCdfCells {
    /// Finds the cells of a selection: of the file's first mesh, of the one that the selection names, or on the selected
    /// variable's only axis. `None` for a grid.
    #[must_use]
    pub fn find(header: &NetCdfHeader, selection: &DomainSelection) -> Option<Self> {
        let meshes = MeshConnectivity::find_all(header);
        let whole = |mesh: &MeshConnectivity| Self { axis: mesh.axis, mesh: Some(mesh.clone()), field: None };
        let variable = match (&selection.variable, meshes.first(), &data_variables(header, 1)[..]) {
            (Some(name), ..) => header.variable(name)?,
            (None, Some(first), _) => return Some(whole(first)),
            (None, None, &[only]) => only,
            (None, None, _) => return None,
        };
        if let Some(named) = meshes.iter().find(|it| it.topology.as_ref().is_some_and(|it| it.0 == *variable))
        {
            return Some(whole(named));
        }
        let (axes, _) = apply_indices(header, variable, selection).ok()?;
        let long = || axes.iter().filter(|axis| axis.length != 1).map(|axis| axis.dimension);
        let mesh = meshes.into_iter().find(|mesh| long().eq([mesh.axis]));
        let of_list = (axes.len() == 1 && variable.kind != NetCdfType::Char).then(|| axes[0].dimension);
        Some(Self { axis: mesh.as_ref().map(|it| it.axis).or(of_list)?, mesh, field: Some(variable.clone()) })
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
        if let Some(field) = &self.field {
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
}
