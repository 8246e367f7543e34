//! A raster's position on a map, in GDAL's terms.

use crate::geotiff::TiffTag;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct GeoReference {
    /// GDAL's geotransform: x of the first corner, its steps for a column and for a row, then the same for y.
    pub transform: Option<[f64; 6]>,
    /// Ground control points, which place a raster that has no transform.
    pub control_points: Vec<ControlPoint>,
    /// Whether x and y are longitude and latitude.
    pub is_geographic: bool,
    /// The reference system, as well-known text or as an EPSG code.
    pub wkt: Option<String>,
    pub epsg: Option<u16>,
    /// A GeoTIFF file's own tags, which say all of the above without loss.
    pub tiff_tags: Vec<TiffTag>,
    /// What the domain's file has and the fields before `tiff_tags` lack, for a message.
    pub dropped: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct ControlPoint {
    pub column: f64,
    pub row: f64,
    pub xyz: [f64; 3],
}

impl GeoReference {
    /// A raster whose rows run along x. `first_centre` and `step` are x and y.
    #[must_use]
    pub fn from_centres([x, y]: [f64; 2], [dx, dy]: [f64; 2]) -> Self {
        Self { transform: Some([x - dx / 2.0, dx, 0.0, y - dy / 2.0, 0.0, dy]), ..Self::default() }
    }

    /// The y of each row's centre and the x of each column's; `None` if the raster is rotated or has no transform.
    #[must_use]
    pub fn centres(&self, nx: u32, ny: u32) -> Option<[Vec<f64>; 2]> {
        let [x, dx, 0.0, y, 0.0, dy] = self.transform? else { return None };
        let along =
            |(first, step, count)| (0..count).map(|at: u32| first + (f64::from(at) + 0.5) * step).collect();
        Some([(y, dy, ny), (x, dx, nx)].map(along))
    }

    /// Sets the reference system from well-known text of either version.
    pub fn set_wkt(&mut self, wkt: &str) {
        let wkt = wkt.trim();
        self.is_geographic = wkt.starts_with("GEOG");
        // The code of the whole system is its last element.
        let last = wkt.strip_suffix("]]").and_then(|inner| inner.rsplit_once("[\"EPSG\","));
        let code = last.and_then(|(_, code)| code.trim_matches('"').parse().ok());
        self.epsg = code.filter(|code| *code < 32767 && (self.is_geographic || wkt.starts_with("PROJ")));
        self.wkt = Some(wkt.to_owned());
    }

    /// The control points as rioxarray stores them: in GeoJSON.
    pub(crate) fn control_points_json(&self) -> String {
        let feature = |(id, ControlPoint { column, row, xyz }): (u32, &ControlPoint)| {
            format!(
                r#"{{"type":"Feature","properties":{{"id":"{id}","info":"","row":{row:?},"col":{column:?}}},"geometry":{{"type":"Point","coordinates":{xyz:?}}}}}"#
            )
        };
        let features: Vec<String> = (1..).zip(&self.control_points).map(feature).collect();
        format!(r#"{{"type":"FeatureCollection","features":[{}]}}"#, features.join(","))
    }
}
