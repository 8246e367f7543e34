//! Meshes in NetCDF files: MPAS's `cellsOnCell`, or a UGRID topology.

use super::{cells_that_share_sides, polygon_sides};
use crate::DomainError;
use crate::dataset::{ArrayDataset, for_each_chunk};
use crate::netcdf::{NetCdfHeader, NetCdfVariable};
use dc_model::syntax::escape::escaped;

const MPAS_NEIGHBOURS_VARIABLE: &str = "cellsOnCell";
/// MPAS's variable with the number of valid neighbours of each cell.
const MPAS_NEIGHBOUR_COUNTS_VARIABLE: &str = "nEdgesOnCell";
/// The variables that hold MPAS's cell positions.
pub const MPAS_COORDINATES: [&str; 2] = ["lonCell", "latCell"];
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
}

impl MeshConnectivity {
    pub(super) fn find_all(header: &NetCdfHeader) -> Vec<Self> {
        find_mpas_mesh(header).into_iter().chain(find_ugrid_meshes(header)).collect()
    }

    /// The pairs of adjacent cells, of which the mesh has `cells`.
    pub(super) fn read_adjacent_cells(
        &self,
        data: &mut dyn ArrayDataset,
        cells: u32,
    ) -> Result<Vec<(u32, u32)>, DomainError> {
        let (rows, location) = (self.read_rows(data)?, self.topology.as_ref().map(|(_, location)| *location));
        if location == Some(FACE_LOCATION) {
            return Ok(cells_that_share_sides(&rows));
        }
        if let Some(entry) = rows.iter().flatten().find(|entry| **entry >= cells) {
            let name = escaped(&self.table.name);
            return Err(DomainError::Mesh(format!(
                "{name} names cell {entry} (from 0), and the mesh has {cells}"
            )));
        }
        Ok(match location {
            None => {
                (0..).zip(&rows).flat_map(|(cell, row)| row.iter().map(move |other| (cell, *other))).collect()
            }
            Some(_) => rows.iter().flat_map(|row| polygon_sides(row)).collect(),
        })
    }

    /// x and y of the cells. A face lies at the mean of its nodes, without those beyond the date line.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn read_positions(&self, data: &mut dyn ArrayDataset) -> Result<Option<[Vec<f64>; 2]>, DomainError> {
        let names = self
            .topology
            .as_ref()
            .map_or(MPAS_COORDINATES.join(" "), |it| it.0.attribute_text("node_coordinates"));
        let variables: Vec<_> =
            names.split(' ').filter_map(|name| data.header().variable(name).cloned()).collect();
        let [x, y, ..] = &variables[..] else { return Ok(None) };
        let nodes = [read_all_values(data, x, |it| it)?, read_all_values(data, y, |it| it)?];
        if self.topology.as_ref().is_none_or(|it| it.1 != FACE_LOCATION) {
            return Ok(Some(nodes));
        }
        let faces = self.read_rows(data)?;
        Ok(Some(nodes.map(|of| {
            let span =
                of.iter().copied().fold(f64::MIN, f64::max) - of.iter().copied().fold(f64::MAX, f64::min);
            let centre = |face: &Vec<u32>| {
                let all: Vec<f64> = face.iter().filter_map(|node| of.get(*node as usize).copied()).collect();
                let near: Vec<f64> =
                    all.iter().copied().filter(|it| (it - all[0]).abs() < 0.75 * span).collect();
                near.iter().sum::<f64>() / near.len() as f64
            };
            faces.iter().map(centre).collect()
        })))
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

pub(super) fn dimension_length(header: &NetCdfHeader, dimension: usize) -> u64 {
    let stated = header.dimensions.get(dimension).map_or(0, |it| it.length);
    if stated == 0 { header.records.unwrap_or(0) } else { stated }
}

fn find_mpas_mesh(header: &NetCdfHeader) -> Option<MeshConnectivity> {
    let table = header.variable(MPAS_NEIGHBOURS_VARIABLE)?;
    let [axis, _] = table.dimensions[..] else { return None };
    Some(MeshConnectivity { axis, topology: None, table: table.clone(), rows: axis })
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
            all.extend(axis.map(|axis| MeshConnectivity { axis, topology, table, rows }));
        }
    }
    all.sort_by_key(|cells| cells.axis != cells.rows);
    all
}
