//! The tags by which a GeoTIFF file places its image, from and to a [`GeoReference`].

use crate::georeference::{ControlPoint, GeoReference};

const PIXEL_SCALE_TAG: u16 = 33550;
const TIE_POINTS_TAG: u16 = 33922;
const TRANSFORMATION_TAG: u16 = 34264;
pub const GEO_KEYS_TAG: u16 = 34735;
const GEO_DOUBLES_TAG: u16 = 34736;
pub const GEO_TEXT_TAG: u16 = 34737;
/// Rational polynomial coefficients, which place a satellite's image.
const RPC_TAG: u16 = 50844;
/// The georeferencing tags whose values are doubles.
pub const DOUBLE_TAGS: [u16; 5] =
    [PIXEL_SCALE_TAG, TIE_POINTS_TAG, TRANSFORMATION_TAG, GEO_DOUBLES_TAG, RPC_TAG];
pub const GDAL_METADATA_TAG: u16 = 42112;
pub const GDAL_NODATA_TAG: u16 = 42113;

const MODEL_KEY: u16 = 1024;
const RASTER_TYPE_KEY: u16 = 1025;
const CITATION_KEY: u16 = 1026;
const GEOGRAPHIC_SYSTEM_KEY: u16 = 2048;
const PROJECTED_SYSTEM_KEY: u16 = 3072;
const PROJECTED_CITATION_KEY: u16 = 3073;
const PROJECTED_MODEL: u16 = 1;
const GEOGRAPHIC_MODEL: u16 = 2;
const USER_DEFINED: u16 = 32767;
const PIXEL_IS_AREA: u16 = 1;
const PIXEL_IS_POINT: u16 = 2;
/// After these words in a citation, GDAL and ArcGIS read a reference system as well-known text.
const WKT_CITATION_PREFIX: &str = "ESRI PE String = ";

#[derive(Clone, PartialEq, Debug)]
pub struct TiffTag {
    pub number: u16,
    pub values: TiffTagValues,
}

#[derive(Clone, PartialEq, Debug)]
pub enum TiffTagValues {
    Text(String),
    Shorts(Vec<u16>),
    /// Written in 32 bits, or in 64 in a BigTIFF file.
    Longs(Vec<u64>),
    Doubles(Vec<f64>),
}

impl GeoReference {
    /// Interprets a file's tags as GDAL does. Of the reference system only an EPSG code is understood.
    #[must_use]
    pub fn from_tiff_tags(tags: Vec<TiffTag>) -> Self {
        let values = |number| tags.iter().find(|tag| tag.number == number).map(|tag| &tag.values);
        let doubles =
            |number| if let Some(TiffTagValues::Doubles(all)) = values(number) { &all[..] } else { &[] };
        let keys = if let Some(TiffTagValues::Shorts(all)) = values(GEO_KEYS_TAG) { &all[..] } else { &[] };
        let (keys, _) = keys.as_chunks::<4>();
        let key = |id| keys.iter().skip(1).find(|key| key[0] == id && key[1] == 0).map(|key| key[3]);
        let shift = if key(RASTER_TYPE_KEY) == Some(PIXEL_IS_POINT) { 0.5 } else { 0.0 };
        let ties = doubles(TIE_POINTS_TAG);
        let transform = match (doubles(PIXEL_SCALE_TAG), ties, doubles(TRANSFORMATION_TAG)) {
            (&[dx, dy, ..], &[i, j, _, x, y, ..], _) if dx != 0.0 && dy != 0.0 => {
                Some([x - i * dx, dx, 0.0, y + j * dy.abs(), 0.0, -dy.abs()])
            }
            (_, _, &[a, b, _, x, c, d, _, y, ..]) => Some([x, a, b, y, c, d]),
            _ => None,
        };
        let (tie_points, _) = ties.as_chunks();
        let point = |it: &[f64; 6]| ControlPoint {
            column: it[0] + shift,
            row: it[1] + shift,
            xyz: [it[3], it[4], it[5]],
        };
        let is_geographic = key(MODEL_KEY) == Some(GEOGRAPHIC_MODEL);
        let code = key(if is_geographic { GEOGRAPHIC_SYSTEM_KEY } else { PROJECTED_SYSTEM_KEY });
        Self {
            transform: transform
                .map(|[x, a, b, y, c, d]| [x - shift * (a + b), a, b, y - shift * (c + d), c, d]),
            control_points: tie_points.iter().filter(|_| transform.is_none()).map(point).collect(),
            is_geographic,
            wkt: None,
            epsg: code.filter(|code| (1..USER_DEFINED).contains(code)),
            dropped: values(RPC_TAG).map(|_| "the RPC model".to_owned()).into_iter().collect(),
            tiff_tags: tags,
        }
    }

    /// Whether the tags have a reference system, with or without a code.
    #[must_use]
    pub fn has_tiff_system(&self) -> bool {
        let names_system = |key: &[u16; 4]| {
            [MODEL_KEY, CITATION_KEY, GEOGRAPHIC_SYSTEM_KEY, PROJECTED_SYSTEM_KEY].contains(&key[0])
        };
        self.tiff_tags.iter().any(|tag| match &tag.values {
            TiffTagValues::Shorts(keys) => keys.as_chunks::<4>().0.iter().skip(1).any(names_system),
            _ => false,
        })
    }

    /// The tags of a GeoTIFF file with this georeference.
    #[must_use]
    pub fn to_tiff_tags(&self) -> Vec<TiffTag> {
        if !self.tiff_tags.is_empty() {
            return self.tiff_tags.clone();
        }
        let tie = |it: &ControlPoint| [[it.column, it.row, 0.0], it.xyz].concat();
        let placement = match self.transform {
            Some([x, dx, 0.0, y, 0.0, dy]) if dy < 0.0 => {
                vec![(PIXEL_SCALE_TAG, vec![dx, -dy, 0.0]), (TIE_POINTS_TAG, vec![0.0, 0.0, 0.0, x, y, 0.0])]
            }
            Some([x, a, b, y, c, d]) => {
                vec![(
                    TRANSFORMATION_TAG,
                    [[a, b, 0.0, x], [c, d, 0.0, y], [0.0; 4], [0.0, 0.0, 0.0, 1.0]].concat(),
                )]
            }
            None if self.control_points.is_empty() => Vec::new(),
            None => vec![(TIE_POINTS_TAG, self.control_points.iter().flat_map(tie).collect())],
        };
        let placement = placement.into_iter().map(|(number, all)| (number, TiffTagValues::Doubles(all)));
        placement.chain(self.system_tags()).map(|(number, values)| TiffTag { number, values }).collect()
    }

    fn system_tags(&self) -> Vec<(u16, TiffTagValues)> {
        let citation = self.wkt.as_ref().map(|wkt| format!("{WKT_CITATION_PREFIX}{wkt}|"));
        let citation = citation.filter(|text| self.epsg.is_none() && text.len() <= u16::MAX.into());
        let (model, system) = match (self.epsg, &citation) {
            (Some(code), _) if self.is_geographic => (GEOGRAPHIC_MODEL, [GEOGRAPHIC_SYSTEM_KEY, 0, 1, code]),
            (Some(code), _) => (PROJECTED_MODEL, [PROJECTED_SYSTEM_KEY, 0, 1, code]),
            (None, Some(text)) => {
                (USER_DEFINED, [PROJECTED_CITATION_KEY, GEO_TEXT_TAG, text.len() as u16, 0])
            }
            (None, None) => return Vec::new(),
        };
        // GDAL reads the heights of a compound system only in GeoTIFF 1.1.
        let minor_version = self.wkt.as_ref().is_some_and(|wkt| wkt.starts_with("COMP")).into();
        let keys = [
            [1, 1, minor_version, 3],
            [MODEL_KEY, 0, 1, model],
            [RASTER_TYPE_KEY, 0, 1, PIXEL_IS_AREA],
            system,
        ];
        let text = citation.map(|text| (GEO_TEXT_TAG, TiffTagValues::Text(text)));
        [(GEO_KEYS_TAG, TiffTagValues::Shorts(keys.concat()))].into_iter().chain(text).collect()
    }
}
