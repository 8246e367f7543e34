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
