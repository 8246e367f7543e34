//! Meshes in NetCDF files: MPAS's `cellsOnCell`, or a UGRID topology. A variable with a value for each cell makes a
//! mask or weights, as on a grid.

use super::{MeshGraph, check_mesh_size};
use crate::dataset::{ArrayDataset, for_each_chunk};
use crate::formats::netcdf::NetCdfGridReader;
use crate::netcdf::{NetCdfHeader, NetCdfVariable};
use crate::variable::{GridLocation, apply_indices};
use crate::{CellInterpretation, DomainError, DomainSelection};
use dc_model::syntax::escape::escaped;

const MPAS_NEIGHBOURS_VARIABLE: &str = "cellsOnCell";
/// MPAS's variable with the number of valid neighbours of each cell.
const MPAS_NEIGHBOUR_COUNTS_VARIABLE: &str = "nEdgesOnCell";
const FACE_LOCATION: &str = "face";
const NODE_LOCATION: &str = "node";

/// The variables that describe a mesh's cells in a NetCDF file.
#[derive(Clone, Debug)]
pub struct MeshConnectivity {
    /// The dimension that counts the cells.
    pub axis: usize,
    /// For UGRID: the variable that describes the mesh, and whether the cells are its faces or nodes.
    pub topology: Option<(NetCdfVariable, &'static str)>,
    /// The connectivity table: the neighbours of each cell for MPAS, the nodes of each face or edge for UGRID.
    table: NetCdfVariable,
    /// The dimension of the table's rows.
    rows: usize,
    /// The variable of the mask or weights.
    field: Option<NetCdfVariable>,
}

impl MeshConnectivity {
    /// Finds the mesh for a selection: the file's first mesh, the one that the selection names, or the one whose cells
    /// are the selected variable's only axis.
    #[must_use]
    pub fn find(header: &NetCdfHeader, selection: &DomainSelection) -> Option<Self> {
        let mut all = find_mpas_mesh(header).into_iter().chain(find_ugrid_meshes(header));
        let Some(name) = &selection.variable else { return all.next() };
        let variable = header.variable(name)?;
        let (axes, _) = apply_indices(header, variable, selection).ok()?;
        let long: Vec<usize> =
            axes.iter().filter(|axis| axis.length != 1).map(|axis| axis.dimension).collect();
        all.find_map(|cells| match &cells.topology {
            Some((topology, _)) if topology == variable => Some(cells),
            _ => (long == [cells.axis]).then(|| Self { field: Some(variable.clone()), ..cells }),
        })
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
        let rows = self.read_rows(data)?;
        let cells = check_mesh_size(dimension_length(data.header(), self.axis))?;
        // Limits what is allocated by what the file holds.
        if cells == 0 || u64::from(cells) > data.len_bytes() {
            return Err(DomainError::Mesh(format!(
                "the mesh has {cells} cells, which the file does not hold"
            )));
        }
        let location = self.topology.as_ref().map(|(_, location)| *location);
        let beyond =
            rows.iter().flatten().find(|entry| **entry >= cells).filter(|_| location != Some(FACE_LOCATION));
        if let Some(entry) = beyond {
            let name = escaped(&self.table.name);
            return Err(DomainError::Mesh(format!(
                "{name} names cell {entry} (from 0), and the mesh has {cells}"
            )));
        }
        let rows = || (0..).zip(&rows);
        let sides = |row: &[u32]| -> Vec<(u32, u32)> {
            row.iter().copied().zip(row.iter().copied().cycle().skip(1)).filter(|(a, b)| a != b).collect()
        };
        let pairs = match location {
            None => rows().flat_map(|(cell, row)| row.iter().map(move |other| (cell, *other))).collect(),
            Some(NODE_LOCATION) => rows().flat_map(|(_, row)| sides(row)).collect(),
            Some(_) => {
                let of_face = |(face, row): (u32, &Vec<u32>)| {
                    sides(row).into_iter().map(move |(a, b)| (a.min(b), a.max(b), face))
                };
                let mut all: Vec<_> = rows().flat_map(of_face).collect();
                all.sort_unstable();
                let shared = all.windows(2).filter(|two| (two[0].0, two[0].1) == (two[1].0, two[1].1));
                shared.map(|two| (two[0].2, two[1].2)).collect()
            }
        };
        let mut mesh = MeshGraph::from_edge_pairs(cells, pairs)?;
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
            let row = NetCdfGridReader::at(place, field, data.len_bytes(), meaning, selection)?.read(data)?;
            mesh.weights = (0..cells).map(|x| row.weight(x, 0)).collect();
        }
        Ok(mesh)
    }

    /// Reads the rows of the connectivity table as 0-based indices, without padding.
    fn read_rows(&self, data: &mut dyn ArrayDataset) -> Result<Vec<Vec<u32>>, DomainError> {
        let number = |name: &str| self.table.attribute(name).and_then(|it| it.numbers().next());
        let first = if self.topology.is_some() { number("start_index").unwrap_or(0.0) } else { 1.0 };
        let fill = number("_FillValue").or(self.table.kind.default_fill_value().map(|fill| fill as f64));
        let values = read_all_values(data, &self.table, |n| {
            (n >= first && Some(n) != fill).then_some((n - first) as u32)
        })?;
        let count = dimension_length(data.header(), self.rows) as usize;
        let width = values.len().checked_div(count).unwrap_or(0);
        let counts = data
            .header()
            .variable(MPAS_NEIGHBOUR_COUNTS_VARIABLE)
            .filter(|it| self.topology.is_none() && it.dimensions == [self.rows]);
        let counts = counts
            .cloned()
            .map(|it| read_all_values(data, &it, |n| n as usize))
            .transpose()?
            .unwrap_or_default();
        let is_transposed = self.table.dimensions.first() != Some(&self.rows);
        let row = |row: usize| {
            let at = |column| if is_transposed { column * count + row } else { row * width + column };
            (0..counts.get(row).map_or(width, |count| width.min(*count)))
                .filter_map(|it| values[at(it)])
                .collect()
        };
        Ok((0..count.min(values.len())).map(row).collect())
    }
}

pub(super) fn read_all_values<T>(
    data: &mut dyn ArrayDataset,
    variable: &NetCdfVariable,
    convert: impl Fn(f64) -> T,
) -> Result<Vec<T>, DomainError> {
    let (kind, mut all) = (variable.kind, Vec::new());
    for_each_chunk(data, variable, |chunk| {
        let values = chunk.chunks_exact(kind.bytes().into());
        all.try_reserve(values.len())
            .map_err(|_| DomainError::OutOfMemory { bytes: size_of_val(&all[..]) as u64 })?;
        all.extend(values.map(|value| convert(kind.decode_number(value))));
        Ok(())
    })?;
    Ok(all)
}

fn dimension_length(header: &NetCdfHeader, dimension: usize) -> u64 {
    let stated = header.dimensions.get(dimension).map_or(0, |it| it.length);
    if stated == 0 { header.records.unwrap_or(0) } else { stated }
}

fn find_mpas_mesh(header: &NetCdfHeader) -> Option<MeshConnectivity> {
    let table = header.variable(MPAS_NEIGHBOURS_VARIABLE)?;
    let [axis, _] = table.dimensions[..] else { return None };
    Some(MeshConnectivity { axis, topology: None, table: table.clone(), rows: axis, field: None })
}

/// Finds the face mesh and the node mesh of each UGRID topology; face meshes come first.
fn find_ugrid_meshes(header: &NetCdfHeader) -> Vec<MeshConnectivity> {
    let mut all = Vec::new();
    for topology in header.variables.iter().filter(|it| it.attribute_text("cf_role") == "mesh_topology") {
        let table = |of: &'static str| {
            Some((of, header.variable(&topology.attribute_text(&format!("{of}_node_connectivity")))?))
        };
        let Some((of, table)) = table(FACE_LOCATION).or_else(|| table("edge")) else { continue };
        let [first, second] = table.dimensions[..] else { continue };
        let is_second = header
            .dimensions
            .get(second)
            .is_some_and(|it| it.name == topology.attribute_text(&format!("{of}_dimension")));
        let rows = if is_second { second } else { first };
        let places = topology.attribute_text("node_coordinates");
        let nodes = places.split(' ').find_map(|name| header.variable(name)?.dimensions.first().copied());
        for (location, axis) in
            [(FACE_LOCATION, (of == FACE_LOCATION).then_some(rows)), (NODE_LOCATION, nodes)]
        {
            let (topology, table) = (Some((topology.clone(), location)), table.clone());
            all.extend(axis.map(|axis| MeshConnectivity { axis, topology, table, rows, field: None }));
        }
    }
    all.sort_by_key(|cells| cells.axis != cells.rows);
    all
}
