//! Chooses the variables to copy from a domain's NetCDF file into a result file: by the CF and UGRID conventions, and
//! by the names that WRF, NEMO, ROMS and MPAS use.

use super::{Frame, GRID_MAPPING, Source};
use crate::mesh::Cells;
use crate::netcdf::{Attribute, Header, Type, Variable};
use crate::variable::{axes, find, is_coordinate, place};
use crate::{DomainError, Selection};
use std::collections::{BTreeMap, BTreeSet};

/// Attributes of a coordinate that name variables with the edges of its cells.
const EDGES: [&str; 2] = ["bounds", "climatology"];
const COORDINATES: &str = "coordinates";
/// Longitudes and latitudes in degrees that files often do not declare.
const KNOWN: [[&str; 2]; 10] = [
    ["XLONG", "XLAT"],
    ["XLONG_M", "XLAT_M"],
    ["nav_lon", "nav_lat"],
    ["glamt", "gphit"],
    ["lon_rho", "lat_rho"],
    ["lon_u", "lat_u"],
    ["lon_v", "lat_v"],
    ["lon_psi", "lat_psi"],
    ["lon", "lat"],
    ["longitude", "latitude"],
];
/// The global attributes that describe WRF's projection.
const PROJECTION: [&str; 11] = [
    "MAP_PROJ",
    "DX",
    "DY",
    "CEN_LAT",
    "CEN_LON",
    "MOAD_CEN_LAT",
    "STAND_LON",
    "TRUELAT1",
    "TRUELAT2",
    "POLE_LAT",
    "POLE_LON",
];
/// The variables that hold MPAS's cell positions.
const MPAS: [&str; 2] = ["lonCell", "latCell"];

/// Variables by their number in the file, each with the indices on its first axes.
type Taken = BTreeMap<usize, Vec<u64>>;

impl Frame {
    /// Builds the layout from the coordinate variables of the selected grid.
    ///
    /// # Errors
    /// When there is no such grid.
    pub fn of(header: &Header, selection: &Selection) -> Result<Self, DomainError> {
        let field = find(header, selection.variable.as_deref())?;
        let grid = place(header, field, selection, true)?.axes;
        let lies_on = |dimensions: &[usize]| dimensions.iter().all(|dimension| grid.contains(dimension));
        // A coordinate of each cell may have further axes, such as time: it is taken at the field's step.
        let indices = |variable: &Variable| match variable.dimensions.strip_suffix(&grid) {
            Some(before) => {
                let of_field = |axis| selection.at.get(field.dimensions.iter().position(|it| it == axis)?);
                Some(before.iter().map(|axis| of_field(axis).copied().unwrap_or(0)).collect())
            }
            None => (!variable.dimensions.is_empty() && lies_on(&variable.dimensions)).then(Vec::new),
        };
        let is_axis = |variable: &Variable| {
            let mut names = header.shape(variable).map(|(name, _)| name);
            variable.dimensions.len() == 1 && names.next() == Some(base(&variable.name))
        };
        let has_values = |variable: &Variable| header.shape(variable).all(|(_, length)| length > 0);
        let placed: Vec<(usize, &Variable, Vec<u64>)> = (0..)
            .zip(&header.variables)
            .filter_map(|(nth, it)| Some((nth, it, indices(it).filter(|_| has_values(it))?)))
            .collect();
        let (listed, mappings) = (named(field, COORDINATES), named(field, GRID_MAPPING));
        let is_there = |name: &&str| placed.iter().any(|(_, it, _)| base(&it.name) == *name);
        let is_declared = placed.iter().filter(|(_, it, _)| is_coordinate(it)).count() >= 2;
        let known = KNOWN.into_iter().find(|pair| !is_declared && pair.iter().all(is_there));
        let (mut taken, mut further) = (Taken::new(), Vec::new());
        for (nth, variable, at) in &placed {
            let name = base(&variable.name);
            let is_known = known.is_some_and(|pair| pair.contains(&name));
            if !(is_known || listed.contains(name) || is_coordinate(variable) || is_axis(variable)) {
                continue;
            }
            taken.insert(*nth, at.clone());
            further.extend((!is_axis(variable)).then_some(name));
            let edges: BTreeSet<String> = EDGES.iter().flat_map(|edges| named(variable, edges)).collect();
            // The last dimension of a bounds variable counts the corners of a cell.
            taken.extend(whole(header, |it| {
                edges.contains(base(&it.name))
                    && it.dimensions.split_last().is_some_and(|(_, of)| lies_on(of))
            }));
        }
        let mappings = whole(header, |it| mappings.contains(base(&it.name)) && it.dimensions.is_empty());
        let mut attributes = Vec::new();
        attributes.extend((!further.is_empty()).then(|| Attribute::of_text(COORDINATES, &further.join(" "))));
        attributes.extend(field.attribute(GRID_MAPPING).filter(|_| !mappings.is_empty()).cloned());
        taken.extend(mappings);
        let mut frame = Self::with(header, &taken, &grid, attributes);
        frame.declare(known);
        if header.attributes.iter().any(|it| it.name == PROJECTION[0]) {
            let projection = header.attributes.iter().filter(|it| PROJECTION.contains(&it.name.as_str()));
            frame.header.attributes.extend(projection.map(classic));
        }
        Ok(frame)
    }

    /// Builds the layout for a mesh: the whole UGRID topology, or MPAS's cell positions.
    #[must_use]
    pub fn of_mesh(header: &Header, cells: &Cells) -> Self {
        let text = Attribute::of_text;
        let Some((topology, location)) = &cells.topology else {
            let taken = whole(header, |it| MPAS.contains(&it.name.as_str()) && it.dimensions == [cells.axis]);
            let attributes = (taken.len() == MPAS.len()).then(|| text(COORDINATES, &MPAS.join(" ")));
            return Self::with(header, &taken, &[cells.axis], attributes.into_iter().collect());
        };
        let pointers = topology.attributes.iter().map(|attribute| attribute.name.as_str());
        let pointers =
            pointers.filter(|name| name.ends_with("_coordinates") || name.ends_with("_connectivity"));
        let names: BTreeSet<String> = pointers.flat_map(|name| named(topology, name)).collect();
        let taken = whole(header, |it| it.name == topology.name || names.contains(&it.name));
        let mut attributes = vec![text("mesh", &topology.name), text("location", location)];
        let places = topology.text(&format!("{location}_coordinates"));
        attributes.extend((!places.is_empty()).then(|| text(COORDINATES, &places)));
        let mut frame = Self::with(header, &taken, &[cells.axis], attributes);
        frame.header.attributes = vec![text("Conventions", "CF-1.8 UGRID-1.0")];
        frame
    }

    /// Builds the layout from these variables of a file, with the dimensions that they and the cells use.
    fn with(from: &Header, taken: &Taken, cells: &[usize], attributes: Vec<Attribute>) -> Self {
        let all = || taken.iter().filter_map(|(nth, at)| Some((from.variables.get(*nth)?, at)));
        let kept = all().flat_map(|(variable, at)| variable.dimensions.iter().skip(at.len()));
        let used: BTreeSet<usize> = kept.chain(cells).copied().collect();
        let number = |old: &usize| used.range(..old).count();
        let mut frame = Self::on(Header::new([]), cells.iter().map(number).collect());
        frame.attributes = attributes;
        for dimension in used.iter().filter_map(|at| from.dimensions.get(*at)) {
            let length = if dimension.length == 0 { from.records.unwrap_or(0) } else { dimension.length };
            frame.add_axis(&dimension.name, length, &[], Vec::new());
        }
        let names: BTreeSet<&str> = all().map(|(variable, _)| base(&variable.name)).collect();
        for (variable, at) in all() {
            if frame.header.variable(base(&variable.name)).is_some() {
                continue;
            }
            // Keeps an attribute only if the variables that it refers to are copied too.
            let is_whole = |attribute: &&Attribute| {
                let refers = EDGES.contains(&attribute.name.as_str()) || attribute.name == COORDINATES;
                !refers || named(variable, &attribute.name).iter().all(|name| names.contains(name.as_str()))
            };
            let new = Variable::new(
                base(&variable.name),
                if variable.kind.is_classic() { variable.kind } else { Type::Double },
                variable.dimensions.iter().skip(at.len()).map(number).collect(),
                variable.attributes.iter().filter(is_whole).map(classic).collect(),
            );
            frame.add(new, source(from, variable, at));
        }
        frame
    }

    /// Sets the units by which GDAL recognises longitudes and latitudes.
    fn declare(&mut self, known: Option<[&str; 2]>) {
        for variable in &mut self.header.variables {
            let units = variable.text("units");
            let nth = known.and_then(|pair| pair.iter().position(|name| *name == variable.name));
            let nth = nth.filter(|_| units.is_empty() || units.starts_with("deg"));
            let nth = nth.or(["degree_east", "degree_north"].iter().position(|it| *it == units));
            if let Some(units) = nth.map(|nth| ["degrees_east", "degrees_north"][nth]) {
                variable.attributes.retain(|attribute| attribute.name != "units");
                variable.attributes.push(Attribute::of_text("units", units));
            }
        }
    }
}

/// Locates a variable's values at these indices on its first axes.
fn source(from: &Header, variable: &Variable, at: &[u64]) -> Source {
    let all = axes(from, variable);
    let skipped = all.iter().zip(at).map(|(axis, index)| axis.bytes.saturating_mul(*index));
    let begin = skipped.fold(variable.begin, u64::saturating_add);
    let (pieces, distance) = match from.is_record(variable) && at.is_empty() {
        true => (from.records.unwrap_or(0), from.record_bytes()),
        false => (1, 0),
    };
    let inner = all.iter().skip(at.len().max(from.is_record(variable).into()));
    let piece_bytes =
        inner.fold(variable.kind.bytes().into(), |bytes: u64, axis| bytes.saturating_mul(axis.length));
    Source::Stored { kind: variable.kind, begin, piece_bytes, pieces, distance }
}

/// Selects the variables that match `is_wanted`, with all their axes.
fn whole(header: &Header, is_wanted: impl Fn(&Variable) -> bool) -> Taken {
    let has_values = |variable: &Variable| header.shape(variable).all(|(_, length)| length > 0);
    let wanted = header.variables.iter().enumerate().filter(|(_, it)| is_wanted(it) && has_values(it));
    wanted.map(|(nth, _)| (nth, Vec::new())).collect()
}

/// The variable names listed in an attribute.
fn named(variable: &Variable, attribute: &str) -> BTreeSet<String> {
    let text = variable.text(attribute);
    text.split([' ', '\n', ':', ','])
        .filter(|name| !name.is_empty())
        .map(|name| base(name).to_owned())
        .collect()
}

/// Strips the group path from a variable name.
fn base(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

fn classic(attribute: &Attribute) -> Attribute {
    match attribute.kind.is_classic() {
        true => attribute.clone(),
        false => Attribute::of_numbers(&attribute.name, attribute.numbers()),
    }
}
