//! Tells the axes of a NetCDF variable that may be cut from those that stay whole, such as time. Only what the file
//! declares counts, by the CF conventions or by a standard name. An axis that it says nothing about may be cut.
//! `python/dc/_space.py` has the rules for objects of xarray.

use crate::mesh::{MPAS_COORDINATES, NetCdfCells};
use crate::netcdf::{NetCdfHeader, NetCdfVariable};
use crate::variable::{
    VariableAxis, apply_indices, base_name, describe_variable, find_variable, names_in_attribute,
    value_dimensions, variable_axes,
};
use crate::{DomainAxis, DomainError, DomainSelection, MapDirection};
use dc_model::syntax::escape::escaped;
use std::fmt;

/// The roles of the variables that name stations and the like. A station or a trajectory may have many profiles.
const FEATURE_ROLES: [&str; 3] = ["timeseries_id", "trajectory_id", "profile_id"];
const TIME_NAMES: [&str; 9] = [
    "time",
    "time_counter",
    "date",
    "dayofyear",
    "month",
    "season",
    "year",
    "forecast_period",
    "forecast_reference_time",
];
const TIME_UNITS: [&str; 9] = ["s", "second", "seconds", "minute", "minutes", "hour", "hours", "day", "days"];
const VERTICAL_NAMES: [&str; 5] =
    ["depth", "altitude", "air_pressure", "sea_water_pressure", "model_level_number"];
const PRESSURE_UNITS: [&str; 9] =
    ["pa", "hpa", "kpa", "bar", "mbar", "millibar", "millibars", "dbar", "decibar"];
const OTHER_NAMES: [&str; 5] = [
    "realization",
    "radiation_wavelength",
    "radiation_frequency",
    "wave_frequency",
    "sea_surface_wave_frequency",
];

/// The kind of a coordinate's values, which decides whether its axis may be cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Quantity {
    Horizontal(MapDirection),
    Vertical,
    Time,
    /// Neither space nor time, such as the members of an ensemble.
    Other,
    Unknown,
}

impl Quantity {
    fn of_name(name: &str) -> Self {
        match name.to_ascii_lowercase().as_str() {
            name if TIME_NAMES.contains(&name) => Self::Time,
            name if VERTICAL_NAMES.contains(&name) => Self::Vertical,
            name if OTHER_NAMES.contains(&name) => Self::Other,
            name => match DomainAxis::named(name, None).direction {
                Some(direction) => Self::Horizontal(direction),
                None => Self::Unknown,
            },
        }
    }

    fn of_variable(variable: &NetCdfVariable) -> Self {
        let text = |name| variable.attribute_text(name).to_ascii_lowercase();
        let units = text("units");
        let axis = text("axis");
        let standard_name = text("standard_name");
        let has_time_units = units.contains(" since ") || TIME_UNITS.contains(&units.as_str());
        if has_time_units
            || axis == "t"
            || !text("calendar").is_empty()
            || text("_CoordinateAxisType") == "time"
        {
            return Self::Time;
        }
        if let Some(direction) = DomainAxis::named("", Some(variable)).direction {
            return Self::Horizontal(direction);
        }
        // As the mere name of an axis, height may count the rows of an image.
        if axis == "z"
            || !text("positive").is_empty()
            || PRESSURE_UNITS.contains(&units.as_str())
            || standard_name == "height"
        {
            return Self::Vertical;
        }
        match Self::of_name(&standard_name) {
            Self::Unknown => Self::of_name(base_name(&variable.name)),
            known => known,
        }
    }

    fn is_horizontal(self) -> bool {
        matches!(self, Self::Horizontal(_))
    }
}

/// What a file declares about the axes of one of its variables.
struct Declarations<'a> {
    header: &'a NetCdfHeader,
    /// The coordinates that lie on the variable's axes: their dimensions, and what they measure.
    coordinates: Vec<(&'a [usize], Quantity)>,
    /// The file's `featureType`, in lower case.
    feature_type: String,
}

impl<'a> Declarations<'a> {
    fn new(header: &'a NetCdfHeader, field: &NetCdfVariable) -> Self {
        let listed = names_in_attribute(field, "coordinates");
        let mut coordinates = Vec::new();
        for variable in &header.variables {
            let dimensions = value_dimensions(variable);
            if dimensions.is_empty() || !dimensions.iter().all(|it| field.dimensions.contains(it)) {
                continue;
            }
            let name = base_name(&variable.name);
            let quantity = Quantity::of_variable(variable);
            // Files often do not list positions and times. Other variables that are not listed are data.
            let is_the_time = name == "time" || variable.attribute_text("standard_name") == "time";
            if listed.contains(name) || quantity.is_horizontal() || is_the_time {
                coordinates.push((dimensions, quantity));
            }
        }
        let feature_type =
            header.attributes.iter().find(|it| it.name == "featureType").and_then(|it| it.text());
        let feature_type = feature_type.unwrap_or_default().trim_end_matches('\0').to_ascii_lowercase();
        Self { header, coordinates, feature_type }
    }

    fn variables_on(&self, axis: &VariableAxis<'_>) -> impl Iterator<Item = &NetCdfVariable> {
        self.header.variables.iter().filter(|it| value_dimensions(it) == [axis.dimension])
    }

    /// What an axis measures by its own coordinate variable or its name.
    fn quantity(&self, axis: &VariableAxis<'_>) -> Quantity {
        // A ragged array has the observations of all stations on one axis.
        let is_ragged =
            self.header.variables.iter().any(|it| it.attribute_text("sample_dimension") == axis.name)
                || self.variables_on(axis).any(|it| it.attribute("instance_dimension").is_some());
        if is_ragged {
            return Quantity::Other;
        }
        match self.variables_on(axis).find(|it| base_name(&it.name) == axis.name) {
            Some(coordinate) => Quantity::of_variable(coordinate),
            None => Quantity::of_name(axis.name),
        }
    }

    fn may_be_space(&self, axis: &VariableAxis<'_>) -> bool {
        !matches!(self.quantity(axis), Quantity::Time | Quantity::Other)
    }

    /// Whether a coordinate of this quantity lies on the axis, and perhaps on others.
    fn varies_along(&self, axis: &VariableAxis<'_>, quantity: Quantity) -> bool {
        self.quantity(axis) == quantity
            || self
                .coordinates
                .iter()
                .any(|(on, measured)| *measured == quantity && on.contains(&axis.dimension))
    }

    fn has_positions(&self, axis: &VariableAxis<'_>) -> bool {
        [MapDirection::X, MapDirection::Y]
            .into_iter()
            .any(|it| self.varies_along(axis, Quantity::Horizontal(it)))
    }

    /// Whether the file has series or profiles, and the axis may run along them.
    fn may_run_along_features(&self, axis: &VariableAxis<'_>) -> bool {
        match self.feature_type.as_str() {
            "timeseries" | "timeseriesprofile" | "trajectory" => self.varies_along(axis, Quantity::Time),
            "profile" | "trajectoryprofile" => self.varies_along(axis, Quantity::Vertical),
            _ => false,
        }
    }

    /// The axis that counts stations, trajectories, profiles, gathered points or the cells of MPAS.
    fn feature_axis<'b>(&self, axes: &[VariableAxis<'b>]) -> Option<VariableAxis<'b>> {
        let with = |is_mark: &dyn Fn(&NetCdfVariable) -> bool| {
            axes.iter().find(|axis| self.variables_on(axis).any(is_mark)).copied()
        };
        // The profiles of one station follow each other in time.
        let roles =
            if self.feature_type == "timeseriesprofile" { &FEATURE_ROLES[..1] } else { &FEATURE_ROLES[..] };
        let named = roles.iter().find_map(|role| with(&|it| it.attribute_text("cf_role") == *role));
        named.or_else(|| {
            with(&|it| it.attribute("compress").is_some() || MPAS_COORDINATES.contains(&it.name.as_str()))
        })
    }

    /// Whether a variable's only axis may be cut. Points that have positions may have times and depths too.
    fn is_list_in_space(&self, axis: &VariableAxis<'_>) -> bool {
        match self.quantity(axis) {
            Quantity::Horizontal(_) => true,
            Quantity::Unknown => !self.may_run_along_features(axis),
            Quantity::Other => false,
            Quantity::Time | Quantity::Vertical => {
                Quantity::of_name(axis.name) == Quantity::Unknown
                    && self.has_positions(axis)
                    && !self.may_run_along_features(axis)
            }
        }
    }
}

/// Those of the axes after the selection's indices that may be cut.
pub(crate) fn spatial_axes<'a>(
    header: &'a NetCdfHeader,
    field: &'a NetCdfVariable,
    selection: &DomainSelection,
) -> Vec<VariableAxis<'a>> {
    let file = Declarations::new(header, field);
    let all = variable_axes(header, field);
    let selected = all.get(selection.indices.len()..).unwrap_or_default();
    // A vertical section along x or y is a grid.
    let long: Vec<_> =
        selected.iter().copied().filter(|axis| axis.length > 1 && file.may_be_space(axis)).collect();
    if long.len() == 2
        && long.iter().any(|axis| file.quantity(axis).is_horizontal())
        && file.feature_axis(&all).is_none()
    {
        return long;
    }
    let mut axes = horizontal_axes(&file, all.clone());
    axes.retain(|axis| selected.contains(axis));
    axes
}

/// Narrows all axes of a field to those that tell its places apart.
fn horizontal_axes<'a>(file: &Declarations<'_>, mut axes: Vec<VariableAxis<'a>>) -> Vec<VariableAxis<'a>> {
    if axes.len() == 1 {
        axes.retain(|axis| file.is_list_in_space(axis));
        return axes;
    }
    if let Some(features) = file.feature_axis(&axes) {
        return vec![features];
    }
    axes.retain(|axis| file.may_be_space(axis) && file.quantity(axis) != Quantity::Vertical);
    let has = |direction| axes.iter().any(|axis| file.varies_along(axis, Quantity::Horizontal(direction)));
    let is_located = has(MapDirection::X) && has(MapDirection::Y);
    if is_located {
        axes.retain(|axis| file.has_positions(axis));
    }
    // The lines of a swath have times, and so may stations. Further coordinates only decide what is still open.
    if axes.len() > 1 && (!is_located || axes.iter().any(|axis| file.may_run_along_features(axis))) {
        axes.retain(|axis| {
            let is_marked = |quantity| file.coordinates.contains(&(&[axis.dimension], quantity));
            ![Quantity::Time, Quantity::Vertical, Quantity::Other].into_iter().any(is_marked)
        });
    }
    let is_one_station = file.feature_type == "timeseriesprofile" && !is_located;
    if axes.iter().filter(|axis| axis.length > 1).count() > 1 || is_one_station {
        axes.retain(|axis| !file.may_run_along_features(axis));
    }
    axes
}

/// The names of the axes along which a NetCDF domain is cut, and of its variable's other axes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutAxes {
    pub cut: Vec<String>,
    pub whole: Vec<String>,
}

impl CutAxes {
    /// Finds the axes for a new job. `None` if a grid has no axis to cut.
    ///
    /// # Errors
    /// When an axis would be cut that must stay whole. Reading allows that, because stored jobs may be cut so.
    pub fn find(header: &NetCdfHeader, selection: &DomainSelection) -> Result<Option<Self>, DomainError> {
        let cells = NetCdfCells::find(header, selection);
        let field = match &cells {
            Some(NetCdfCells { field: Some(field), .. }) => field,
            Some(NetCdfCells { axis, .. }) => {
                let cut = vec![escaped(&header.dimensions[*axis].name).to_string()];
                return Ok(Some(Self { cut, whole: Vec::new() }));
            }
            None => find_variable(header, selection.variable.as_deref())?,
        };
        let (axes, _) = apply_indices(header, field, selection)?;
        let mut whole: Vec<_> = axes.iter().copied().filter(|axis| axis.length > 1).collect();
        let cut = match &cells {
            Some(cells) => {
                whole.retain(|axis| axis.dimension != cells.axis);
                axes.iter().copied().filter(|axis| axis.dimension == cells.axis).collect()
            }
            None => whole.split_off(whole.len().saturating_sub(2)),
        };
        if cut.is_empty() {
            return Ok(None);
        }
        let is_mesh = matches!(cells, Some(NetCdfCells { mesh: Some(_), .. }));
        let spatial = spatial_axes(header, field, selection);
        let wrong: Vec<_> =
            cut.iter().copied().filter(|axis| axis.length > 1 && !spatial.contains(axis)).collect();
        if is_mesh || wrong.is_empty() {
            return Ok(Some(Self { cut: names(&cut), whole: names(&whole) }));
        }
        let variable = describe_variable(header, field);
        let axes = names(&wrong).join(" and ");
        if spatial.is_empty() {
            Err(DomainError::NoAxisInSpace { variable, axes })
        } else {
            Err(DomainError::MapAxesNotLast { variable, axes })
        }
    }
}

fn names(axes: &[VariableAxis<'_>]) -> Vec<String> {
    axes.iter().map(|axis| escaped(axis.name).to_string()).collect()
}

impl fmt::Display for CutAxes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the domain is cut along {}", self.cut.join(" and "))?;
        match &self.whole[..] {
            [] => Ok(()),
            [only] => write!(f, "; {only} stays whole"),
            several => write!(f, "; {} stay whole", several.join(" and ")),
        }
    }
}

#[cfg(test)]
#[path = "space_tests.rs"]
mod tests;
