//! Where a raster lies on a map, as ESRI grids and GeoTIFF files say it.

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Map {
    /// x and y of the first cell's centre.
    pub first: [f64; 2],
    /// From a column, and from a row, to the next.
    pub step: [f64; 2],
    /// Whether x and y are longitude and latitude.
    pub is_geographic: bool,
    /// The reference system, as well-known text or by its number.
    pub wkt: Option<String>,
    pub epsg: Option<u16>,
}

impl Map {
    /// For an image of `ny` rows that has no place: y falls, so that the first row stays at the top.
    #[must_use]
    pub fn of_image(ny: u32) -> Self {
        Self { first: [0.5, f64::from(ny) - 0.5], step: [1.0, -1.0], ..Self::default() }
    }
}
