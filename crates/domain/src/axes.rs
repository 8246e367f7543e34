//! The axes of a domain with their coordinates, and how a grid is turned so that north is at the top.

use crate::netcdf::NetCdfVariable;

/// Coordinates count as evenly spaced if none is further than this part of a step from its place.
const STEP_DEVIATION_MAX: f64 = 0.05;

/// The rows or the columns of a grid, or the cells of a mesh.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct DomainAxis {
    /// Empty if the file names no axes.
    pub name: String,
    pub direction: Option<MapDirection>,
    /// Whether the coordinates are degrees of longitude or latitude.
    pub is_geographic: bool,
    /// The coordinates are in one of these two, if there are any.
    pub numbers: Vec<f64>,
    pub texts: Vec<String>,
    /// The numbers without rounding, if they are integers.
    pub integers: Vec<i128>,
    pub units: String,
    pub calendar: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MapDirection {
    X,
    Y,
}

impl DomainAxis {
    /// An axis without coordinates, whose meaning follows from its name and from its variable's CF attributes.
    #[must_use]
    pub fn named(name: &str, variable: Option<&NetCdfVariable>) -> Self {
        let attributes =
            ["units", "standard_name", "axis"].map(|it| variable.map(|of| of.attribute_text(it)));
        let meaning = attributes.into_iter().flatten().chain([name.to_owned()]).find_map(|text| {
            Some(match text.to_ascii_lowercase().replace("degrees", "degree").as_str() {
                "degree_east" | "degree_e" | "degreee" | "longitude" | "lon" => (MapDirection::X, true),
                "degree_north" | "degree_n" | "degreen" | "latitude" | "lat" => (MapDirection::Y, true),
                "projection_x_coordinate" | "grid_longitude" | "x" => (MapDirection::X, false),
                "projection_y_coordinate" | "grid_latitude" | "y" => (MapDirection::Y, false),
                _ => return None,
            })
        });
        let (name, (direction, is_geographic)) = (name.to_owned(), meaning.unzip());
        let [units, calendar] =
            ["units", "calendar"].map(|it| variable.map(|of| of.attribute_text(it)).unwrap_or_default());
        Self {
            name,
            direction,
            is_geographic: is_geographic == Some(true),
            units,
            calendar,
            ..Self::default()
        }
    }

    /// Whether the coordinates are in the units that reference systems usually have.
    #[must_use]
    pub fn has_map_units(&self) -> bool {
        ["", "m"].contains(&self.units.as_str())
            || ["met", "deg"].iter().any(|it| self.units.to_lowercase().starts_with(it))
    }

    /// The first coordinate and the step to the next; `None` unless they are evenly spaced.
    #[must_use]
    pub fn first_and_step(&self) -> Option<(f64, f64)> {
        let [first, .., last] = self.numbers[..] else { return None };
        let step = (last - first) / (self.numbers.len() - 1) as f64;
        let is_in_place = |(at, value): (u32, &f64)| {
            (first + f64::from(at) * step - value).abs() < STEP_DEVIATION_MAX * step.abs()
        };
        (0..).zip(&self.numbers).all(is_in_place).then_some((first, step))
    }
}

/// How a grid is turned into an image: first transposed, then flipped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct GridOrientation {
    pub is_transposed: bool,
    pub flips_rows: bool,
    pub flips_columns: bool,
}

impl GridOrientation {
    /// The image's columns and rows.
    #[must_use]
    pub fn image_size(self, (nx, ny): (u32, u32)) -> (u32, u32) {
        if self.is_transposed { (ny, nx) } else { (nx, ny) }
    }

    /// The image's column and row of a cell, in a grid of `sides` columns and rows.
    #[must_use]
    pub fn image_position(self, cell: (u32, u32), sides: (u32, u32)) -> (u32, u32) {
        let ((x, y), (width, height)) = (self.image_size(cell), self.image_size(sides));
        (if self.flips_columns { width - 1 - x } else { x }, if self.flips_rows { height - 1 - y } else { y })
    }
}
