//! A raster's position on a map, as ESRI grids and GeoTIFF files describe it.

#[derive(Clone, PartialEq, Debug, Default)]
pub struct GeoReference {
    /// x and y of the first cell's centre.
    pub first_centre: [f64; 2],
    /// Distance between adjacent columns, and between adjacent rows.
    pub step: [f64; 2],
    /// Whether x and y are longitude and latitude.
    pub is_geographic: bool,
    /// The reference system, as well-known text or as an EPSG code.
    pub wkt: Option<String>,
    pub epsg: Option<u16>,
}

impl GeoReference {
    /// Coordinates for an image of `ny` rows without georeference: y decreases, so that the first row stays at the top.
    #[must_use]
    pub fn for_plain_image(ny: u32) -> Self {
        Self { first_centre: [0.5, f64::from(ny) - 0.5], step: [1.0, -1.0], ..Self::default() }
    }
}
