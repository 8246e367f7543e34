//! The layout of a new NetCDF file for values on a domain's cells: dimensions, coordinate variables and fields.

mod coordinates;

use super::Map;
use crate::netcdf::{Attribute, Dimension, Header, Type, Variable};

const GRID_MAPPING: &str = "grid_mapping";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The new file's header.
    pub header: Header,
    /// The source of each variable's values.
    pub sources: Vec<Source>,
    /// The dimensions of rows and columns, or of a mesh's cells.
    axes: Vec<usize>,
    /// Attributes of every field.
    attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// Copied from the domain's file: chunks of equal length whose starts are `distance` apart.
    Stored { kind: Type, begin: u64, piece_bytes: u64, pieces: u64, distance: u64 },
    /// These encoded values, repeated to fill the variable.
    Values(Vec<u8>),
}

impl Frame {
    /// A grid without coordinates.
    #[must_use]
    pub fn plain(nx: u32, ny: u32) -> Self {
        Self::on(Header::new([("y", ny.into()), ("x", nx.into())]), vec![0, 1])
    }

    /// A mesh without coordinates.
    #[must_use]
    pub fn of_cells(cells: u32) -> Self {
        Self::on(Header::new([("cell", cells.into())]), vec![0])
    }

    fn on(mut header: Header, axes: Vec<usize>) -> Self {
        header.attributes.push(Attribute::of_text("Conventions", "CF-1.8"));
        Self { header, sources: Vec::new(), axes, attributes: Vec::new() }
    }

    /// A grid with the centres of its cells as coordinates.
    #[must_use]
    pub fn of_map(nx: u32, ny: u32, map: &Map) -> Self {
        let text = Attribute::of_text;
        let [x, y] = match map.is_geographic {
            true => [("lon", "longitude", "degrees_east"), ("lat", "latitude", "degrees_north")],
            false => [("x", "projection_x_coordinate", ""), ("y", "projection_y_coordinate", "")],
        };
        let mut frame = Self::on(Header::new([]), vec![0, 1]);
        for ((name, meaning, units), letter, length, at) in [(y, "Y", ny, 1), (x, "X", nx, 0)] {
            let mut attributes = vec![text("standard_name", meaning), text("axis", letter)];
            attributes.extend(map.is_geographic.then(|| text("units", units)));
            let centres: Vec<f64> =
                (0..length).map(|n| map.first[at] + f64::from(n) * map.step[at]).collect();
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
            frame.add(Variable::new("crs", Type::Int, Vec::new(), system), Source::Values(vec![0; 4]));
            frame.attributes.push(text(GRID_MAPPING, "crs"));
        }
        frame
    }

    /// This name, or the first of `name_2`, `name_3` … that no variable or dimension has.
    #[must_use]
    pub fn free_name(&self, name: &str) -> String {
        // A variable with a dimension's name would be its coordinate.
        let is_free = |name: &String| {
            self.header.variable(name).is_none() && self.header.dimensions.iter().all(|it| it.name != *name)
        };
        let numbered = (2..).map(|nth: u32| format!("{name}_{nth}"));
        std::iter::once(name.to_owned()).chain(numbered).find(is_free).unwrap_or_default()
    }

    /// Adds a dimension under an unused name, with a coordinate variable if there are `values`. Returns its index.
    pub fn add_axis(&mut self, name: &str, length: u64, values: &[f64], attributes: Vec<Attribute>) -> usize {
        let (name, number) = (self.free_name(name), self.header.dimensions.len());
        if !values.is_empty() {
            let values = values.iter().flat_map(|value| value.to_be_bytes()).collect();
            self.add(Variable::new(&name, Type::Double, vec![number], attributes), Source::Values(values));
        }
        self.header.dimensions.push(Dimension { name, length });
        number
    }

    /// Adds a field under an unused name, with the cells' axes after its own, and returns its index. `fill` is the
    /// encoded value of cells that have none.
    pub fn add_field(&mut self, mut field: Variable, fill: Vec<u8>) -> usize {
        field.name = self.free_name(&field.name);
        field.dimensions.extend(&self.axes);
        field.attributes.retain(|own| self.attributes.iter().all(|it| it.name != own.name));
        field
            .attributes
            .insert(0, Attribute { name: "_FillValue".to_owned(), kind: field.kind, bytes: fill.clone() });
        field.attributes.extend(self.attributes.iter().cloned());
        self.add(field, Source::Values(fill));
        self.sources.len() - 1
    }

    fn add(&mut self, variable: Variable, source: Source) {
        self.header.variables.push(variable);
        self.sources.push(source);
    }
}

#[cfg(test)]
#[path = "frame_tests.rs"]
mod tests;
