//! Chooses the variables to copy from a domain's NetCDF file into a result file: by the CF and UGRID conventions, and
//! by the names that WRF, NEMO, ROMS and MPAS use.

use super::{COORDINATES_ATTRIBUTE, GRID_MAPPING_ATTRIBUTE, NetCdfOutputLayout, OutputVariableSource};
use crate::mesh::{MPAS_COORDINATES, MeshConnectivity, NetCdfCells};
use crate::netcdf::{NetCdfAttribute, NetCdfHeader, NetCdfType, NetCdfVariable};
use crate::variable::{
    base_name, find_variable, is_coordinate, locate_grid, names_in_attribute, value_dimensions, variable_axes,
};
use crate::{DomainError, DomainSelection};
use std::collections::{BTreeMap, BTreeSet};

/// Attributes of a coordinate that name variables with the edges of its cells.
const BOUNDS_ATTRIBUTES: [&str; 2] = ["bounds", "climatology"];
/// A variable with one of these attributes has a reference system.
const SYSTEM_ATTRIBUTES: [&str; 6] =
    ["grid_mapping_name", "crs_wkt", "spatial_ref", "GeoTransform", "epsg", "proj4"];
/// Longitudes and latitudes in degrees that files often do not declare.
const KNOWN_LON_LAT_NAMES: [[&str; 2]; 10] = [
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
const WRF_PROJECTION_ATTRIBUTES: [&str; 11] = [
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

/// The variables to copy into a result file, by their number in the domain's file, each with the indices on its first
/// axes.
type CopiedVariables = BTreeMap<usize, Vec<u64>>;

impl NetCdfOutputLayout {
    /// Builds the layout of a NetCDF result file from the coordinate variables of the selected grid.
    ///
    /// # Errors
    /// When there is no such grid.
    pub fn for_selected_grid(
        header: &NetCdfHeader,
        selection: &DomainSelection,
    ) -> Result<Self, DomainError> {
        let field = find_variable(header, selection.variable.as_deref())?;
        Ok(Self::for_field(header, field, &locate_grid(header, field, selection, true)?.axes, selection))
    }

    /// Builds the layout of a NetCDF result file for a mesh or a list of cells.
    #[must_use]
    pub fn for_cells(header: &NetCdfHeader, cells: &NetCdfCells, selection: &DomainSelection) -> Self {
        match (&cells.mesh, &cells.field) {
            (None, Some(field)) => {
                let mut frame = Self::for_field(header, field, &[cells.axis], selection);
                frame.dropped.extend(
                    field
                        .attribute("mesh")
                        .map(|_| "the mesh, whose faces and nodes are not the cells".to_owned()),
                );
                frame
            }
            (mesh, field) => Self::for_mesh(header, cells.axis, mesh.as_ref(), field.as_ref()),
        }
    }

    /// `grid` has the dimensions of the cells.
    fn for_field(
        header: &NetCdfHeader,
        field: &NetCdfVariable,
        grid: &[usize],
        selection: &DomainSelection,
    ) -> Self {
        let lies_on = |dimensions: &[usize]| dimensions.iter().all(|dimension| grid.contains(dimension));
        let mut series = variable_axes(header, field);
        series.drain(..selection.indices.len());
        series.retain(|axis| grid.len() == 1 && axis.length > 1);
        // A coordinate of each cell may have further axes, such as time: it is taken at the field's step.
        let indices = |variable: &NetCdfVariable| match value_dimensions(variable).strip_suffix(grid) {
            // A whole series has no such step.
            Some(before) if series.iter().any(|axis| before.contains(&axis.dimension)) => None,
            Some(before) => {
                let of_field =
                    |axis| selection.indices.get(field.dimensions.iter().position(|it| it == axis)?);
                Some(before.iter().map(|axis| of_field(axis).copied().unwrap_or(0)).collect())
            }
            None => Some(value_dimensions(variable))
                .filter(|it| !it.is_empty() && lies_on(it))
                .map(|_| Vec::new()),
        };
        let is_axis = |variable: &NetCdfVariable| {
            let mut names = header.shape(variable).map(|(name, _)| name);
            value_dimensions(variable).len() == 1 && names.next() == Some(base_name(&variable.name))
        };
        let has_values = |variable: &NetCdfVariable| header.shape(variable).all(|(_, length)| length > 0);
        let placed: Vec<(usize, &NetCdfVariable, Vec<u64>)> = (0..)
            .zip(&header.variables)
            .filter_map(|(nth, it)| Some((nth, it, indices(it).filter(|_| has_values(it))?)))
            .collect();
        let listed = names_in_attribute(field, COORDINATES_ATTRIBUTE);
        let is_there = |name: &&str| placed.iter().any(|(_, it, _)| base_name(&it.name) == *name);
        let is_declared = placed.iter().filter(|(_, it, _)| is_coordinate(it)).count() >= 2;
        let known = KNOWN_LON_LAT_NAMES.into_iter().find(|pair| !is_declared && pair.iter().all(is_there));
        let (mut taken, mut further) = (CopiedVariables::new(), Vec::new());
        for (nth, variable, at) in &placed {
            let name = base_name(&variable.name);
            let is_known = known.is_some_and(|pair| pair.contains(&name));
            if !(is_known || listed.contains(name) || is_coordinate(variable) || is_axis(variable)) {
                continue;
            }
            taken.insert(*nth, at.clone());
            further.extend((!is_axis(variable)).then_some(name));
            let edges: BTreeSet<String> =
                BOUNDS_ATTRIBUTES.iter().flat_map(|edges| names_in_attribute(variable, edges)).collect();
            // The last dimension of a bounds variable counts the corners of a cell.
            taken.extend(select_whole_variables(header, |it| {
                edges.contains(base_name(&it.name))
                    && it.dimensions.split_last().is_some_and(|(_, of)| lies_on(of))
            }));
        }
        // A list of cells may be gathered from the axes that its coordinate names.
        let of_list = taken.keys().flat_map(|nth| names_in_attribute(&header.variables[*nth], "compress"));
        let of_list: BTreeSet<String> = of_list.collect();
        taken.extend(select_whole_variables(header, |it| {
            of_list.contains(&it.name) && it.dimensions.len() == 1
        }));
        let (mappings, mapping_attribute) = select_grid_mappings(header, Some(field));
        let mapping_names = mappings.keys().map(|nth| base_name(&header.variables[*nth].name));
        further.extend(mapping_names.filter(|name| listed.contains(*name)));
        let coordinates = (!further.is_empty())
            .then(|| NetCdfAttribute::from_text(COORDINATES_ATTRIBUTE, &further.join(" ")));
        let is_mapping_lost = mappings.is_empty() && field.attribute(GRID_MAPPING_ATTRIBUTE).is_some();
        taken.extend(mappings);
        let mut frame = Self::with_variables(
            header,
            &taken,
            grid,
            coordinates.into_iter().chain(mapping_attribute).collect(),
        );
        frame
            .dropped
            .extend(is_mapping_lost.then(|| "the grid mapping, which its file names and lacks".to_owned()));
        frame.set_lon_lat_units(known);
        if header.attributes.iter().any(|it| it.name == WRF_PROJECTION_ATTRIBUTES[0]) {
            let projection =
                header.attributes.iter().filter(|it| WRF_PROJECTION_ATTRIBUTES.contains(&it.name.as_str()));
            frame.header.attributes.extend(projection.map(to_classic_attribute));
        }
        frame
    }

    /// The layout has the whole UGRID topology, or MPAS's cell positions.
    fn for_mesh(
        header: &NetCdfHeader,
        axis: usize,
        mesh: Option<&MeshConnectivity>,
        field: Option<&NetCdfVariable>,
    ) -> Self {
        let text = NetCdfAttribute::from_text;
        let Some((topology, location)) = mesh.and_then(|it| it.topology.as_ref()) else {
            let taken = select_whole_variables(header, |it| {
                MPAS_COORDINATES.contains(&it.name.as_str()) && it.dimensions == [axis]
            });
            let attributes = (taken.len() == MPAS_COORDINATES.len())
                .then(|| text(COORDINATES_ATTRIBUTE, &MPAS_COORDINATES.join(" ")));
            return Self::with_variables(header, &taken, &[axis], attributes.into_iter().collect());
        };
        let pointers = topology.attributes.iter().map(|attribute| attribute.name.as_str());
        let pointers =
            pointers.filter(|name| name.ends_with("_coordinates") || name.ends_with("_connectivity"));
        let names: BTreeSet<String> = pointers.flat_map(|name| names_in_attribute(topology, name)).collect();
        let listed = field.map(|it| names_in_attribute(it, COORDINATES_ATTRIBUTE)).unwrap_or_default();
        let is_listed = |it: &NetCdfVariable| listed.contains(&it.name) && it.dimensions == [axis];
        let (mut taken, mapping_attribute) = select_grid_mappings(header, field);
        taken.extend(select_whole_variables(header, |it| {
            it.name == topology.name || names.contains(&it.name) || is_listed(it)
        }));
        let mut attributes = vec![text("mesh", &topology.name), text("location", location)];
        attributes.extend(mapping_attribute);
        let mut places = topology.attribute_text(&format!("{location}_coordinates"));
        if places.is_empty() {
            places = header
                .variables
                .iter()
                .filter(|it| is_listed(it))
                .map(|it| &*it.name)
                .collect::<Vec<_>>()
                .join(" ");
        }
        attributes.extend((!places.is_empty()).then(|| text(COORDINATES_ATTRIBUTE, &places)));
        let mut frame = Self::with_variables(header, &taken, &[axis], attributes);
        frame.header.attributes = vec![text("Conventions", "CF-1.8 UGRID-1.0")];
        frame
    }

    /// Builds the layout from these variables of a file, with the dimensions that they and the cells use.
    fn with_variables(
        from: &NetCdfHeader,
        taken: &CopiedVariables,
        cells: &[usize],
        attributes: Vec<NetCdfAttribute>,
    ) -> Self {
        let all = || taken.iter().filter_map(|(nth, at)| Some((from.variables.get(*nth)?, at)));
        let copied_dimensions = all().flat_map(|(variable, at)| variable.dimensions.iter().skip(at.len()));
        let used: BTreeSet<usize> = copied_dimensions.chain(cells).copied().collect();
        let number = |old: &usize| used.range(..old).count();
        let mut frame = Self::with_header(NetCdfHeader::new([]), cells.iter().map(number).collect());
        frame.attributes = attributes;
        for dimension in used.iter().filter_map(|at| from.dimensions.get(*at)) {
            let length = if dimension.length == 0 { from.records.unwrap_or(0) } else { dimension.length };
            frame.add_axis(&dimension.name, length, &[], Vec::new());
        }
        let names: BTreeSet<&str> = all().map(|(variable, _)| base_name(&variable.name)).collect();
        for (variable, at) in all() {
            if frame.header.variable(base_name(&variable.name)).is_some() {
                continue;
            }
            // Keeps an attribute only if the variables that it refers to are copied too.
            let is_whole = |attribute: &&NetCdfAttribute| {
                let refers = BOUNDS_ATTRIBUTES.contains(&attribute.name.as_str())
                    || attribute.name == COORDINATES_ATTRIBUTE;
                !refers
                    || names_in_attribute(variable, &attribute.name)
                        .iter()
                        .all(|name| names.contains(name.as_str()))
            };
            let new = NetCdfVariable::new(
                base_name(&variable.name),
                if variable.kind.is_classic() { variable.kind } else { NetCdfType::Double },
                variable.dimensions.iter().skip(at.len()).map(number).collect(),
                variable.attributes.iter().filter(is_whole).map(to_classic_attribute).collect(),
            );
            frame.add_variable(new, variable_source(from, variable, at));
        }
        frame
    }

    /// Sets the units by which GDAL recognises longitudes and latitudes.
    fn set_lon_lat_units(&mut self, known: Option<[&str; 2]>) {
        for variable in &mut self.header.variables {
            let units = variable.attribute_text("units");
            let nth = known.and_then(|pair| pair.iter().position(|name| *name == variable.name));
            let nth = nth.filter(|_| units.is_empty() || units.starts_with("deg"));
            let nth = nth.or(["degree_east", "degree_north"].iter().position(|it| *it == units));
            if let Some(units) = nth.map(|nth| ["degrees_east", "degrees_north"][nth]) {
                variable.attributes.retain(|attribute| attribute.name != "units");
                variable.attributes.push(NetCdfAttribute::from_text("units", units));
            }
        }
    }
}

/// Locates a variable's values at these indices on its first axes.
fn variable_source(from: &NetCdfHeader, variable: &NetCdfVariable, at: &[u64]) -> OutputVariableSource {
    let all = variable_axes(from, variable);
    let skipped = all.iter().zip(at).map(|(axis, index)| axis.stride_bytes.saturating_mul(*index));
    let begin = skipped.fold(variable.begin, u64::saturating_add);
    let (chunks, distance) = match from.is_record_variable(variable) && at.is_empty() {
        true => (from.records.unwrap_or(0), from.record_stride_bytes()),
        false => (1, 0),
    };
    let inner = all.iter().skip(at.len().max(from.is_record_variable(variable).into()));
    let chunk_bytes =
        inner.fold(variable.kind.bytes().into(), |bytes: u64, axis| bytes.saturating_mul(axis.length));
    OutputVariableSource::InDomainFile { kind: variable.kind, begin, chunk_bytes, chunks, distance }
}

/// Selects the variables that match `is_wanted`, with all their axes.
fn select_whole_variables(
    header: &NetCdfHeader,
    is_wanted: impl Fn(&NetCdfVariable) -> bool,
) -> CopiedVariables {
    let has_values = |variable: &NetCdfVariable| header.shape(variable).all(|(_, length)| length > 0);
    let wanted = header.variables.iter().enumerate().filter(|(_, it)| is_wanted(it) && has_values(it));
    wanted.map(|(nth, _)| (nth, Vec::new())).collect()
}

pub(super) fn is_grid_mapping(variable: &NetCdfVariable) -> bool {
    value_dimensions(variable).len() <= 1
        && SYSTEM_ATTRIBUTES.iter().any(|name| variable.attribute(name).is_some())
}

/// Selects the grid mappings that the field names, else the file's only one, as scalars. Also returns the attribute by
/// which fields name them.
fn select_grid_mappings(
    header: &NetCdfHeader,
    field: Option<&NetCdfVariable>,
) -> (CopiedVariables, Option<NetCdfAttribute>) {
    let lengths = |it: &NetCdfVariable| header.shape(it).map(|(_, length)| length).collect::<Vec<_>>();
    let is_single =
        |it: &NetCdfVariable| lengths(it)[..value_dimensions(it).len()].iter().all(|length| *length == 1);
    let named = field.map(|field| names_in_attribute(field, GRID_MAPPING_ATTRIBUTE)).unwrap_or_default();
    let mut found = select_whole_variables(header, |it| is_single(it) && named.contains(base_name(&it.name)));
    let mut attribute =
        field.and_then(|it| it.attribute(GRID_MAPPING_ATTRIBUTE)).filter(|_| !found.is_empty()).cloned();
    let all = select_whole_variables(header, |it| is_single(it) && is_grid_mapping(it));
    if let (true, [only]) = (found.is_empty(), &all.keys().collect::<Vec<_>>()[..]) {
        attribute = Some(NetCdfAttribute::from_text(
            GRID_MAPPING_ATTRIBUTE,
            base_name(&header.variables[**only].name),
        ));
        found = all;
    }
    found.iter_mut().for_each(|(nth, at)| *at = vec![0; header.variables[*nth].dimensions.len()]);
    (found, attribute)
}

fn to_classic_attribute(attribute: &NetCdfAttribute) -> NetCdfAttribute {
    let fits = attribute.numbers().all(|number| number.abs() <= f64::from(i32::MAX));
    let kind = if fits { NetCdfType::Int } else { NetCdfType::Double };
    match attribute.kind.is_classic() {
        true => attribute.clone(),
        false => NetCdfAttribute::from_typed_numbers(&attribute.name, kind, attribute.numbers()),
    }
}
