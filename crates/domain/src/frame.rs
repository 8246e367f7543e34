//! The layout of a new NetCDF file for values on a domain's cells: dimensions, coordinate variables and fields.

mod coordinates;

use super::GeoReference;
use crate::netcdf::{NetCdfAttribute, NetCdfDimension, NetCdfHeader, NetCdfType, NetCdfVariable};

const GRID_MAPPING_ATTRIBUTE: &str = "grid_mapping";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetCdfOutputLayout {
    /// The new file's header.
    pub header: NetCdfHeader,
    /// The source of each variable's values.
    pub sources: Vec<OutputVariableSource>,
    /// The dimensions of rows and columns, or of a mesh's cells.
    axes: Vec<usize>,
    /// Attributes of every field.
    attributes: Vec<NetCdfAttribute>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OutputVariableSource {
    /// Copied from the domain's file: chunks of equal length whose starts are `distance` apart.
    InDomainFile { kind: NetCdfType, begin: u64, chunk_bytes: u64, chunks: u64, distance: u64 },
    /// These encoded values, repeated to fill the variable.
    Values(Vec<u8>),
}

impl NetCdfOutputLayout {
    /// The layout of a NetCDF result file for a grid without coordinates.
    #[must_use]
    pub fn for_plain_grid(nx: u32, ny: u32) -> Self {
        Self::with_header(NetCdfHeader::new([("y", ny.into()), ("x", nx.into())]), vec![0, 1])
    }

    /// The layout of a NetCDF result file for a mesh without coordinates.
    #[must_use]
    pub fn for_plain_mesh(cells: u32) -> Self {
        Self::with_header(NetCdfHeader::new([("cell", cells.into())]), vec![0])
    }

    fn with_header(mut header: NetCdfHeader, axes: Vec<usize>) -> Self {
        header.attributes.push(NetCdfAttribute::from_text("Conventions", "CF-1.8"));
        Self { header, sources: Vec::new(), axes, attributes: Vec::new() }
    }

    /// The layout of a NetCDF result file for a grid, with the centres of its cells as coordinates.
    #[must_use]
    pub fn for_georeferenced_grid(nx: u32, ny: u32, map: &GeoReference) -> Self {
        let text = NetCdfAttribute::from_text;
        let [x, y] = match map.is_geographic {
            true => [("lon", "longitude", "degrees_east"), ("lat", "latitude", "degrees_north")],
            false => [("x", "projection_x_coordinate", ""), ("y", "projection_y_coordinate", "")],
        };
        let mut frame = Self::with_header(NetCdfHeader::new([]), vec![0, 1]);
        for ((name, meaning, units), letter, length, at) in [(y, "Y", ny, 1), (x, "X", nx, 0)] {
            let mut attributes = vec![text("standard_name", meaning), text("axis", letter)];
            attributes.extend(map.is_geographic.then(|| text("units", units)));
            let centres: Vec<f64> =
                (0..length).map(|n| map.first_centre[at] + f64::from(n) * map.step[at]).collect();
            frame.add_axis(name, length.into(), &centres, attributes);
        }
        let mut system = Vec::new();
        system.extend(map.wkt.iter().flat_map(|wkt| [text("crs_wkt", wkt), text("spatial_ref", wkt)]));
        // GDAL reads the first; xarray's extensions the second.
        system.extend(map.epsg.iter().flat_map(|code| {
            [
                text("srid", &format!("urn:ogc:def:crs:EPSG::{code}")),
                text("epsg_code", &format!("EPSG:{code}")),
            ]
        }));
        if !system.is_empty() {
            frame.add_variable(
                NetCdfVariable::new("crs", NetCdfType::Int, Vec::new(), system),
                OutputVariableSource::Values(vec![0; 4]),
            );
            frame.attributes.push(text(GRID_MAPPING_ATTRIBUTE, "crs"));
        }
        frame
    }

    /// Returns `name`, or else the first of `name_2`, `name_3` … that no variable or dimension has.
    #[must_use]
    pub fn unused_name(&self, name: &str) -> String {
        // A variable with a dimension's name would be its coordinate.
        let is_free = |name: &String| {
            self.header.variable(name).is_none() && self.header.dimensions.iter().all(|it| it.name != *name)
        };
        let numbered = (2..).map(|nth: u32| format!("{name}_{nth}"));
        std::iter::once(name.to_owned()).chain(numbered).find(is_free).unwrap_or_default()
    }

    /// Adds a dimension under an unused name, with a coordinate variable if there are `values`. Returns its index.
    pub fn add_axis(
        &mut self,
        name: &str,
        length: u64,
        values: &[f64],
        attributes: Vec<NetCdfAttribute>,
    ) -> usize {
        let (name, number) = (self.unused_name(name), self.header.dimensions.len());
        if !values.is_empty() {
            let values = values.iter().flat_map(|value| value.to_be_bytes()).collect();
            self.add_variable(
                NetCdfVariable::new(&name, NetCdfType::Double, vec![number], attributes),
                OutputVariableSource::Values(values),
            );
        }
        self.header.dimensions.push(NetCdfDimension { name, length });
        number
    }

    /// Adds a field under an unused name, with the cells' axes after its own, and returns its index. `fill` is the
    /// encoded value of cells that have none.
    pub fn add_field(&mut self, mut field: NetCdfVariable, fill: Vec<u8>) -> usize {
        field.name = self.unused_name(&field.name);
        field.dimensions.extend(&self.axes);
        field.attributes.retain(|own| self.attributes.iter().all(|it| it.name != own.name));
        field.attributes.insert(
            0,
            NetCdfAttribute { name: "_FillValue".to_owned(), kind: field.kind, bytes: fill.clone() },
        );
        field.attributes.extend(self.attributes.iter().cloned());
        self.add_variable(field, OutputVariableSource::Values(fill));
        self.sources.len() - 1
    }

    fn add_variable(&mut self, variable: NetCdfVariable, source: OutputVariableSource) {
        self.header.variables.push(variable);
        self.sources.push(source);
    }
}

#[cfg(test)]
#[path = "frame_tests.rs"]
mod tests;
