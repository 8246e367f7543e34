//! Finds the variable of a NetCDF file that is the domain, and where the cells of its grid are.

use super::{ArrayDataset, DomainError, DomainSelection, check_grid_sides};
use crate::netcdf::{NetCdfHeader, NetCdfType, NetCdfVariable};
use dc_model::syntax::escape::escaped;
use std::collections::BTreeSet;

/// The maximum number of variable names that an error message lists.
const LISTED_NAMES_MAX: usize = 12;

/// A grid within a variable: the position of a cell is `begin + y * row_bytes + x * cell_bytes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct GridLocation {
    pub nx: u32,
    pub ny: u32,
    /// The dimensions of rows and columns.
    pub axes: [usize; 2],
    pub begin: u64,
    pub row_bytes: u64,
    pub cell_bytes: u64,
    /// The dimension of levels, if any; without it there is a single level.
    pub level_axis: Option<usize>,
    pub levels: u64,
    pub level_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct VariableAxis<'a> {
    pub dimension: usize,
    pub name: &'a str,
    pub length: u64,
    /// Distance in the file between adjacent values on this axis.
    pub stride_bytes: u64,
}

/// Finds the variable with this name; without a name, the only one that is a field of rows and columns.
pub(super) fn find_variable<'a>(
    header: &'a NetCdfHeader,
    name: Option<&str>,
) -> Result<&'a NetCdfVariable, DomainError> {
    let numbers = || header.variables.iter().filter(|variable| variable.kind != NetCdfType::Char);
    let fields = Some(data_variables(header, 2))
        .filter(|it| !it.is_empty())
        .unwrap_or_else(|| data_variables(header, 1));
    let refused = |what: String, variables: &[&NetCdfVariable]| {
        let more = variables.len().saturating_sub(LISTED_NAMES_MAX);
        let mut names: Vec<String> = variables
            .iter()
            .take(LISTED_NAMES_MAX)
            .map(|variable| describe_variable(header, variable))
            .collect();
        if more > 0 {
            names.push(format!("and {more} more"));
        }
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        DomainError::NoVariable { what, names }
    };
    if let Some(name) = name {
        let found = numbers().find(|variable| variable.name == name);
        return found
            .ok_or_else(|| refused(format!("has no variable {} of numbers", escaped(name)), &fields));
    }
    let is_flat = |v: &&NetCdfVariable| header.shape(v).filter(|(_, length)| *length > 1).count() == 2;
    let flat: Vec<&NetCdfVariable> = fields.iter().copied().filter(is_flat).collect();
    match flat[..] {
        [only] => Ok(only),
        [] if header.variables.len() == 1 && fields.len() == 1 => Ok(fields[0]),
        [] => Err(refused("has no variable of rows and columns alone".to_owned(), &fields)),
        _ => Err(refused("has several variables of rows and columns".to_owned(), &flat)),
    }
}

/// The variables of numbers that have at least so many axes, and are no coordinates.
pub(super) fn data_variables(header: &NetCdfHeader, axes_min: usize) -> Vec<&NetCdfVariable> {
    let of_others = names_in_attributes(header);
    let is_axis = |it: &NetCdfVariable| header.shape(it).map(|(name, _)| name).eq([it.name.as_str()]);
    let all =
        header.variables.iter().filter(|it| it.kind != NetCdfType::Char && it.dimensions.len() >= axes_min);
    all.filter(|it| !is_coordinate(it) && !is_axis(it) && !of_others.contains(&it.name)).collect()
}

/// Names of variables that attributes refer to: coordinates, bounds and cell sizes, which are not fields.
fn names_in_attributes(header: &NetCdfHeader) -> BTreeSet<String> {
    const REFERENCE_ATTRIBUTES: [&str; 6] =
        ["coordinates", "bounds", "climatology", "cell_measures", "grid_mapping", "ancillary_variables"];
    let attributes = header.variables.iter().flat_map(|variable| &variable.attributes);
    let pointers = attributes.filter(|attribute| REFERENCE_ATTRIBUTES.contains(&attribute.name.as_str()));
    let names = |text: String| text.split([' ', '\n', '\0']).map(str::to_owned).collect::<Vec<_>>();
    pointers.filter_map(|attribute| attribute.text()).flat_map(names).collect()
}

/// Whether a variable holds latitudes or longitudes, possibly one for each cell.
pub(super) fn is_coordinate(variable: &NetCdfVariable) -> bool {
    let units = variable.attribute_text("units");
    let direction = units.strip_prefix("degrees").or(units.strip_prefix("degree")).unwrap_or_default();
    ["north", "east", "N", "E"].contains(&direction.trim_start_matches('_'))
        || ["latitude", "longitude"].contains(&variable.attribute_text("standard_name").as_str())
}

/// A variable's dimensions, without the one that counts the bytes of text.
pub(super) fn value_dimensions(variable: &NetCdfVariable) -> &[usize] {
    let all = &variable.dimensions[..];
    if variable.kind == NetCdfType::Char { &all[..all.len().saturating_sub(1)] } else { all }
}

/// The variable names listed in an attribute.
pub(super) fn names_in_attribute(variable: &NetCdfVariable, attribute: &str) -> BTreeSet<String> {
    let text = variable.attribute_text(attribute);
    text.split([' ', '\n', ':', ','])
        .filter(|name| !name.is_empty())
        .map(|name| base_name(name).to_owned())
        .collect()
}

/// Strips the group path from a variable name.
pub(super) fn base_name(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

/// A variable with its axes, for messages.
pub(super) fn describe_variable(header: &NetCdfHeader, variable: &NetCdfVariable) -> String {
    let axes: Vec<String> =
        header.shape(variable).map(|(name, length)| format!("{} {length}", escaped(name))).collect();
    format!("{} ({})", escaped(&variable.name), axes.join(", "))
}

pub(super) fn variable_axes<'a>(
    header: &'a NetCdfHeader,
    variable: &'a NetCdfVariable,
) -> Vec<VariableAxis<'a>> {
    let shape = variable.dimensions.iter().zip(header.shape(variable));
    let mut axes: Vec<_> = shape
        .map(|(dimension, (name, length))| VariableAxis {
            dimension: *dimension,
            name,
            length,
            stride_bytes: 0,
        })
        .collect();
    let mut bytes = u64::from(variable.kind.bytes());
    for axis in axes.iter_mut().rev() {
        axis.stride_bytes = bytes;
        bytes = bytes.saturating_mul(axis.length);
    }
    if let Some(first) = axes.first_mut().filter(|_| header.is_record_variable(variable)) {
        first.stride_bytes = header.record_stride_bytes();
    }
    axes
}

/// The name of the axis whose effective levels `weights:` counts in the selected variable, if it has one.
#[must_use]
pub fn level_axis<'a>(header: &'a NetCdfHeader, selection: &DomainSelection) -> Option<&'a str> {
    let variable = find_variable(header, selection.variable.as_deref()).ok()?;
    let axis = locate_grid(header, variable, selection, true).ok()?.level_axis?;
    header.dimensions.get(axis).map(|dimension| dimension.name.as_str())
}

/// The columns and rows of the chunks in which the selected grid is stored.
#[must_use]
pub fn grid_chunk(data: &dyn ArrayDataset, selection: &DomainSelection) -> Option<(u32, u32)> {
    let header = data.header();
    let variable = find_variable(header, selection.variable.as_deref()).ok()?;
    let grid = locate_grid(header, variable, selection, true).ok()?;
    let lengths = data.chunk_lengths(header.variables.iter().position(|it| it.name == variable.name)?)?;
    let length = |dimension: usize, side: u32| {
        let found =
            variable.dimensions.iter().rev().zip(lengths.iter().rev()).find(|it| *it.0 == dimension)?;
        Some((*found.1).clamp(1, side.into()) as u32)
    };
    length(grid.axes[1], grid.nx).zip(length(grid.axes[0], grid.ny))
}

/// Returns the axes that remain after the selection's indices, and the file offset of the first value.
pub(super) fn apply_indices<'a>(
    header: &'a NetCdfHeader,
    variable: &'a NetCdfVariable,
    selection: &DomainSelection,
) -> Result<(Vec<VariableAxis<'a>>, u64), DomainError> {
    let mut axes = variable_axes(header, variable);
    let mut begin = variable.begin;
    if selection.indices.len() > axes.len() {
        return Err(DomainError::TooManyIndices {
            variable: describe_variable(header, variable),
            given: selection.indices.len(),
        });
    }
    for (axis, index) in axes.drain(..selection.indices.len()).zip(&selection.indices) {
        if *index >= axis.length {
            let (axis, length) = (escaped(axis.name).to_string(), axis.length);
            return Err(DomainError::IndexOutOfRange { axis, length, index: *index });
        }
        begin = begin.saturating_add(axis.stride_bytes.saturating_mul(*index));
    }
    Ok((axes, begin))
}

/// Locates the grid's values within a NetCDF variable. The selection's indices fix the first axes. Of the others, those
/// of length 1 are dropped; two must remain, or three with levels.
pub(super) fn locate_grid(
    header: &NetCdfHeader,
    variable: &NetCdfVariable,
    selection: &DomainSelection,
    takes_levels: bool,
) -> Result<GridLocation, DomainError> {
    let (mut axes, begin) = apply_indices(header, variable, selection)?;
    let mut over = axes.len().saturating_sub(2);
    axes.retain(|axis| {
        let is_dropped = axis.length == 1 && over > 0;
        over -= usize::from(is_dropped);
        !is_dropped
    });
    let levels = (takes_levels && axes.len() == 3 && axes[0].length > 0).then(|| axes.remove(0));
    let [rows, columns] = &axes[..] else {
        let what = if axes.len() < 2 {
            "fewer axes than rows and columns".to_owned()
        } else {
            let zeros = vec!["0"; variable.dimensions.len() - 2].join(",");
            let name = escaped(&variable.name);
            let or = if takes_levels { "" } else { "; weights:FILE counts the levels of one axis" };
            format!("more axes than rows and columns; give indices of the others, as in {name}[{zeros}]{or}")
        };
        return Err(DomainError::VariableAxes { variable: describe_variable(header, variable), what });
    };
    check_grid_sides(columns.length, rows.length)?;
    Ok(GridLocation {
        // `check_grid_sides` guarantees that both fit.
        nx: columns.length as u32,
        ny: rows.length as u32,
        axes: [rows.dimension, columns.dimension],
        begin,
        row_bytes: rows.stride_bytes,
        cell_bytes: columns.stride_bytes,
        level_axis: levels.as_ref().map(|axis| axis.dimension),
        levels: levels.as_ref().map_or(1, |axis| axis.length),
        level_bytes: levels.as_ref().map_or(0, |axis| axis.stride_bytes),
    })
}
