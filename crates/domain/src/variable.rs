//! Finds the variable of a NetCDF file that is the domain, and where the cells of its grid are.

use super::{DomainError, Selection, check_sides};
use crate::netcdf::{Header, Type, Variable};
use dc_model::shown::shown;
use std::collections::BTreeSet;

/// The most names that a message lists.
const NAMES_MAX: usize = 12;

/// A grid within a variable: the position of a cell is `begin + y * row_bytes + x * cell_bytes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Place {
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

pub(super) struct Axis<'a> {
    pub dimension: usize,
    name: &'a str,
    pub length: u64,
    /// Distance in the file between adjacent values on this axis.
    pub bytes: u64,
}

/// Finds the variable with this name; without a name, the only one that is a field of rows and columns.
pub(super) fn find<'a>(header: &'a Header, name: Option<&str>) -> Result<&'a Variable, DomainError> {
    let numbers = || header.variables.iter().filter(|variable| variable.kind != Type::Char);
    let of_others = names_in_attributes(header);
    let fields: Vec<&Variable> = numbers()
        .filter(|v| v.dimensions.len() > 1 && !is_coordinate(v) && !of_others.contains(&v.name))
        .collect();
    let refused = |what: String, variables: &[&Variable]| {
        let more = variables.len().saturating_sub(NAMES_MAX);
        let mut names: Vec<String> =
            variables.iter().take(NAMES_MAX).map(|variable| described(header, variable)).collect();
        if more > 0 {
            names.push(format!("and {more} more"));
        }
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        DomainError::NoVariable { what, names }
    };
    if let Some(name) = name {
        let found = numbers().find(|variable| variable.name == name);
        return found.ok_or_else(|| refused(format!("has no variable {} of numbers", shown(name)), &fields));
    }
    let is_flat = |v: &&Variable| header.shape(v).filter(|(_, length)| *length > 1).count() == 2;
    let flat: Vec<&Variable> = fields.iter().copied().filter(is_flat).collect();
    match flat[..] {
        [only] => Ok(only),
        [] if header.variables.len() == 1 && fields.len() == 1 => Ok(fields[0]),
        [] => Err(refused("has no variable of rows and columns alone".to_owned(), &fields)),
        _ => Err(refused("has several variables of rows and columns".to_owned(), &flat)),
    }
}

/// Names of variables that attributes refer to: coordinates, bounds and cell sizes, which are not fields.
fn names_in_attributes(header: &Header) -> BTreeSet<String> {
    const POINTERS: [&str; 6] =
        ["coordinates", "bounds", "climatology", "cell_measures", "grid_mapping", "ancillary_variables"];
    let attributes = header.variables.iter().flat_map(|variable| &variable.attributes);
    let pointers = attributes.filter(|attribute| POINTERS.contains(&attribute.name.as_str()));
    let names = |text: String| text.split([' ', '\n', '\0']).map(str::to_owned).collect::<Vec<_>>();
    pointers.filter_map(|attribute| attribute.text()).flat_map(names).collect()
}

/// Whether a variable has latitudes or longitudes, perhaps of each cell.
pub(super) fn is_coordinate(variable: &Variable) -> bool {
    let units = variable.text("units");
    let direction = units.strip_prefix("degrees").or(units.strip_prefix("degree")).unwrap_or_default();
    ["north", "east", "N", "E"].contains(&direction.trim_start_matches('_'))
        || ["latitude", "longitude"].contains(&variable.text("standard_name").as_str())
}

/// A variable with its axes, for messages.
pub(super) fn described(header: &Header, variable: &Variable) -> String {
    let axes: Vec<String> =
        header.shape(variable).map(|(name, length)| format!("{} {length}", shown(name))).collect();
    format!("{} ({})", shown(&variable.name), axes.join(", "))
}

pub(super) fn axes<'a>(header: &'a Header, variable: &'a Variable) -> Vec<Axis<'a>> {
    let shape = variable.dimensions.iter().zip(header.shape(variable));
    let mut axes: Vec<_> = shape
        .map(|(dimension, (name, length))| Axis { dimension: *dimension, name, length, bytes: 0 })
        .collect();
    let mut bytes = u64::from(variable.kind.bytes());
    for axis in axes.iter_mut().rev() {
        axis.bytes = bytes;
        bytes = bytes.saturating_mul(axis.length);
    }
    if let Some(first) = axes.first_mut().filter(|_| header.is_record(variable)) {
        first.bytes = header.record_bytes();
    }
    axes
}

/// The name of the axis whose effective levels `weights:` counts in the selected variable, if it has one.
#[must_use]
pub fn level_axis<'a>(header: &'a Header, selection: &Selection) -> Option<&'a str> {
    let variable = find(header, selection.variable.as_deref()).ok()?;
    let axis = place(header, variable, selection, true).ok()?.level_axis?;
    header.dimensions.get(axis).map(|dimension| dimension.name.as_str())
}

/// Returns the axes that remain after the selection's indices, and the file offset of the first value.
pub(super) fn selected<'a>(
    header: &'a Header,
    variable: &'a Variable,
    selection: &Selection,
) -> Result<(Vec<Axis<'a>>, u64), DomainError> {
    let mut axes = axes(header, variable);
    let mut begin = variable.begin;
    if selection.at.len() > axes.len() {
        return Err(DomainError::Indices {
            variable: described(header, variable),
            given: selection.at.len(),
        });
    }
    for (axis, index) in axes.drain(..selection.at.len()).zip(&selection.at) {
        if *index >= axis.length {
            let (axis, length) = (shown(axis.name).to_string(), axis.length);
            return Err(DomainError::Index { axis, length, index: *index });
        }
        begin = begin.saturating_add(axis.bytes.saturating_mul(*index));
    }
    Ok((axes, begin))
}

/// Locates the grid in a variable. Indices fix the first axes. Of the others, those of length 1 are dropped; two must
/// remain, or three with levels.
pub(super) fn place(
    header: &Header,
    variable: &Variable,
    selection: &Selection,
    takes_levels: bool,
) -> Result<Place, DomainError> {
    let (mut axes, begin) = selected(header, variable, selection)?;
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
            let name = shown(&variable.name);
            let or = if takes_levels { "" } else { "; weights:FILE counts the levels of one axis" };
            format!("more axes than rows and columns; give indices of the others, as in {name}[{zeros}]{or}")
        };
        return Err(DomainError::VariableAxes { variable: described(header, variable), what });
    };
    check_sides(columns.length, rows.length)?;
    Ok(Place {
        // `check_sides` guarantees that both fit.
        nx: columns.length as u32,
        ny: rows.length as u32,
        axes: [rows.dimension, columns.dimension],
        begin,
        row_bytes: rows.bytes,
        cell_bytes: columns.bytes,
        level_axis: levels.as_ref().map(|axis| axis.dimension),
        levels: levels.as_ref().map_or(1, |axis| axis.length),
        level_bytes: levels.as_ref().map_or(0, |axis| axis.bytes),
    })
}
