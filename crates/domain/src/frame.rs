//! The layout of a new NetCDF file for values on a domain's cells: dimensions, coordinate variables and fields.

mod coordinates;
mod values;

use super::GeoReference;
use crate::netcdf::{NetCdfAttribute, NetCdfDimension, NetCdfHeader, NetCdfType, NetCdfVariable};

const GRID_MAPPING_ATTRIBUTE: &str = "grid_mapping";
const COORDINATES_ATTRIBUTE: &str = "coordinates";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetCdfOutputLayout {
    /// The new file's header.
    pub header: NetCdfHeader,
    /// The source of each variable's values.
    pub sources: Vec<OutputVariableSource>,
    /// The dimensions of rows and columns, or of a mesh's cells.
    pub axes: Vec<usize>,
    /// Attributes of every field.
    attributes: Vec<NetCdfAttribute>,
    /// What the domain's file has and this layout lacks, for a message.
    pub dropped: Vec<String>,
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
        Self { header, sources: Vec::new(), axes, attributes: Vec::new(), dropped: Vec::new() }
    }

    /// The layout of a NetCDF result file for a raster, with the centres of its cells as coordinates. Where those do
    /// not lie along x and y, the coordinates count cells, and y falls so that the first row stays at the top.
    #[must_use]
    pub fn for_raster(nx: u32, ny: u32, map: &GeoReference) -> Self {
        let (text, centres) = (NetCdfAttribute::from_text, map.centres(nx, ny));
        let is_geographic = map.is_geographic && centres.is_some();
        let [y, x] = match is_geographic {
            true => [("lat", "latitude", "degrees_north"), ("lon", "longitude", "degrees_east")],
            false => [("y", "projection_y_coordinate", ""), ("x", "projection_x_coordinate", "")],
        };
        let in_cells = || GeoReference::from_centres([0.5, f64::from(ny) - 0.5], [1.0, -1.0]).centres(nx, ny);
        let centres = centres.or_else(|| map.transform.is_none().then(in_cells)?).unwrap_or_default();
        let mut frame = Self::with_header(NetCdfHeader::new([]), vec![0, 1]);
        for (((name, meaning, units), letter, length), centres) in
            [(y, "Y", ny), (x, "X", nx)].into_iter().zip(centres)
        {
            let mut attributes = vec![text("standard_name", meaning), text("axis", letter)];
            attributes.extend(is_geographic.then(|| text("units", units)));
            frame.add_axis(name, length.into(), &centres, attributes);
        }
        frame.add_grid_mapping(map);
        frame.dropped.clone_from(&map.dropped);
        frame
    }

    /// Adds the variable `crs`, with the attributes that GDAL and rioxarray read.
    fn add_grid_mapping(&mut self, map: &GeoReference) {
        let (text, code) = (NetCdfAttribute::from_text, map.epsg.map(|code| format!("EPSG:{code}")));
        let attributes = [
            ("crs_wkt", map.wkt.clone()),
            ("spatial_ref", map.wkt.clone().or(code.clone())),
            ("srid", map.epsg.map(|code| format!("urn:ogc:def:crs:EPSG::{code}"))),
            ("epsg_code", code),
            ("GeoTransform", map.transform.map(|all| all.map(|it| format!("{it:?}")).join(" "))),
            ("gcps", map.control_points.first().map(|_| map.control_points_json())),
        ];
        let attributes: Vec<_> =
            attributes.iter().filter_map(|(name, it)| Some(text(name, it.as_ref()?))).collect();
        if !attributes.is_empty() {
            let variable = NetCdfVariable::new("crs", NetCdfType::Int, Vec::new(), attributes);
            self.add_variable(variable, OutputVariableSource::Values(vec![0; 4]));
            self.attributes.extend([text(GRID_MAPPING_ATTRIBUTE, "crs"), text(COORDINATES_ATTRIBUTE, "crs")]);
        }
    }

    /// The variable that has the reference system.
    #[must_use]
    pub fn grid_mapping(&self) -> Option<&NetCdfVariable> {
        self.header.variables.iter().find(|it| coordinates::is_grid_mapping(it))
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

    /// Adds a field under an unused name, with the cells' axes after its own, and returns its index. `values` are
    /// repeated to fill it.
    pub fn add_field(&mut self, mut field: NetCdfVariable, values: Vec<u8>) -> usize {
        field.name = self.unused_name(&field.name);
        // The last axis of text counts its bytes.
        let at = field.dimensions.len() - usize::from(field.kind == NetCdfType::Char);
        field.dimensions.splice(at..at, self.axes.iter().copied());
        let own_coordinates = field.attribute_text(COORDINATES_ATTRIBUTE);
        field.attributes.retain(|own| self.attributes.iter().all(|it| it.name != own.name));
        for mut attribute in self.attributes.iter().cloned() {
            if attribute.name == COORDINATES_ATTRIBUTE && !own_coordinates.is_empty() {
                attribute.bytes.extend(format!(" {own_coordinates}").bytes());
            }
            field.attributes.push(attribute);
        }
        self.add_variable(field, OutputVariableSource::Values(values));
        self.sources.len() - 1
    }

    pub fn add_variable(&mut self, variable: NetCdfVariable, source: OutputVariableSource) {
        self.header.variables.push(variable);
        self.sources.push(source);
    }
}

#[cfg(test)]
#[path = "frame_tests.rs"]
mod tests;
