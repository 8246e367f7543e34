//! The coordinates of a domain's file: for merged files, for kernels that align by labels, and for pictures.

use super::datasets::{self, OpenDataset};
use super::gdal::GdalRaster;
use super::{DomainFileError, tiff};
use crate::mesh::{MeshOrigin, NetCdfCells};
use crate::netcdf::{NetCdfType, NetCdfVariable};
use crate::{
    ArrayDataset, Domain, DomainAxis, DomainError, DomainSelection, GeoReference, GridOrientation,
    MapDirection, NetCdfOutputLayout,
};
use dc_model::job::FileIdentity;
use dc_model::syntax::escape::escaped;
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};

const WGS84_EPSG: u16 = 4326;

#[derive(Debug)]
pub struct DomainCoordinates {
    /// The layout of a NetCDF file with these coordinates.
    pub layout: NetCdfOutputLayout,
    /// The domain's NetCDF file, which has their values.
    pub source: Option<Box<dyn ArrayDataset>>,
    kind: CoordinateKind,
}

#[derive(Debug)]
enum CoordinateKind {
    /// An array or a graph. Raw values begin in the south, as MITgcm's do.
    None {
        begins_in_south: bool,
    },
    Raster(GeoReference),
    /// A NetCDF file, and the domain's variable in it.
    NetCdf(PathBuf, String),
}

impl DomainCoordinates {
    /// Reads the coordinates for a new file, from the file that a job has read its domain from.
    ///
    /// # Errors
    /// When that cannot be read, or has coordinates and has changed since.
    pub fn for_output(
        file: &FileIdentity,
        selection: &DomainSelection,
        domain: &Domain,
    ) -> Result<Self, DomainFileError> {
        let is_esri = || {
            let prefix = File::open(&file.path).ok().and_then(|file| datasets::read_text_prefix(&file).ok());
            prefix.is_some_and(|prefix| GeoReference::from_esri_header(&prefix, 1).is_some())
        };
        if let Some(origin) = domain.mesh_origin() {
            check_file_unchanged(&origin.path, &origin.hash)?;
        } else if domain.mesh_order().is_none()
            && !is_pipe(&file.path)
            && (selection.variable.is_some() || is_esri())
        {
            check_file_unchanged(&file.path, &file.hash.to_string())?;
        }
        let mut found = Self::read(&file.path, selection, domain, true)?;
        found.source.iter_mut().try_for_each(|source| found.layout.choose_integer_types(&mut **source))?;
        Ok(found)
    }

    /// Reads the coordinates of a domain that was read from `path`. Without `asks_gdal`, which takes long, a raster's
    /// reference system may be missing.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn read(
        path: &Path,
        selection: &DomainSelection,
        domain: &Domain,
        asks_gdal: bool,
    ) -> Result<Self, DomainFileError> {
        let (nx, ny) = (domain.nx(), domain.ny());
        if domain.mesh_order().is_some() {
            let origin = domain.mesh_origin().map(Self::of_mesh).transpose()?;
            return Ok(origin
                .flatten()
                .unwrap_or_else(|| Self::none(NetCdfOutputLayout::for_plain_mesh(nx), false)));
        }
        let plain =
            |begins_in_south| Ok(Self::none(NetCdfOutputLayout::for_plain_grid(nx, ny), begins_in_south));
        let raster = |map: GeoReference| {
            let layout = NetCdfOutputLayout::for_raster(nx, ny, &map);
            Ok(Self { layout, source: None, kind: CoordinateKind::Raster(map) })
        };
        if is_pipe(path) {
            let mut found = Self::none(NetCdfOutputLayout::for_plain_grid(nx, ny), false);
            found.layout.dropped.push("the coordinates of a domain from a pipe".to_owned());
            return Ok(found);
        }
        let file = match File::open(path) {
            Err(_) if selection.variable.is_none() => return plain(false),
            file => file?,
        };
        match datasets::open(&file, Some(path), selection)? {
            Some(OpenDataset { data, is_netcdf: true, .. }) => {
                let layout = NetCdfOutputLayout::for_selected_grid(data.header(), selection)?;
                let kind =
                    CoordinateKind::NetCdf(path.to_owned(), selection.variable.clone().unwrap_or_default());
                Ok(Self { layout, source: Some(data), kind })
            }
            Some(OpenDataset { map: Some(map), .. }) => {
                raster(if asks_gdal { tiff::complete_georeference(path, map) } else { map })
            }
            Some(_) => plain(true),
            None if datasets::read_text_prefix(&file)?.starts_with('P') => raster(GeoReference::default()),
            None => match GeoReference::from_esri_header(&datasets::read_text_prefix(&file)?, ny) {
                Some(map) => raster(with_projection(map, path)),
                None => plain(false),
            },
        }
    }

    fn none(layout: NetCdfOutputLayout, begins_in_south: bool) -> Self {
        Self { layout, source: None, kind: CoordinateKind::None { begins_in_south } }
    }

    pub(super) fn of_mesh(origin: &MeshOrigin) -> Result<Option<Self>, DomainFileError> {
        let selection = origin.selection();
        let opened = datasets::open(&File::open(&origin.path)?, Some(&origin.path), &selection)?;
        Ok(opened.and_then(|OpenDataset { data, .. }| {
            let cells = NetCdfCells::find(data.header(), &selection)?;
            let layout = NetCdfOutputLayout::for_cells(data.header(), &cells, &selection);
            Some(Self {
                layout,
                source: Some(data),
                kind: CoordinateKind::NetCdf(origin.path.clone(), String::new()),
            })
        }))
    }

    /// The rows and columns, or the cells of a mesh; none if the file has no labels.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn axes(&mut self) -> Result<Vec<DomainAxis>, DomainError> {
        match &self.kind {
            CoordinateKind::None { .. } | CoordinateKind::Raster(GeoReference { transform: None, .. }) => {
                Ok(Vec::new())
            }
            _ => self.layout.axes.clone().into_iter().map(|dimension| self.axis(dimension)).collect(),
        }
    }

    fn axis(&mut self, dimension: usize) -> Result<DomainAxis, DomainError> {
        let header = &self.layout.header;
        let (name, length) = (&header.dimensions[dimension].name, header.dimensions[dimension].length);
        let find = |is_label: &dyn Fn(&NetCdfVariable) -> bool| {
            header.variables.iter().position(|it| it.dimensions.first() == Some(&dimension) && is_label(it))
        };
        let at = find(&|it| it.name == *name)
            .or_else(|| find(&|it| it.attribute_text("cf_role").ends_with("_id")));
        let mut axis = DomainAxis::named(name, at.map(|at| &header.variables[at]));
        match at.map(|at| (at, header.variables[at].kind, header.variables[at].dimensions.len())) {
            Some((at, NetCdfType::Char, 2)) => {
                let mut bytes = Vec::new();
                self.layout.for_each_chunk(at, &mut self.source, &mut |chunk| bytes.extend(chunk))?;
                let text = |text| String::from_utf8_lossy(text).trim_end_matches('\0').to_owned();
                axis.texts = bytes.chunks((bytes.len() / length as usize).max(1)).map(text).collect();
            }
            Some((at, kind, 1)) if kind != NetCdfType::Char => {
                axis.numbers = self.layout.read_numbers(at, &mut self.source)?;
                if let Some(source) = &mut self.source {
                    axis.integers = self.layout.read_integers(at, &mut **source)?;
                }
            }
            _ => {}
        }
        Ok(axis)
    }

    /// The values of the first longitudes and latitudes, or x and y, that lie on all axes of the cells.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn cell_positions(&mut self) -> Result<Option<[Vec<f64>; 2]>, DomainError> {
        let find = |direction| {
            self.layout.header.variables.iter().position(|it| {
                it.dimensions == self.layout.axes
                    && DomainAxis::named(&it.name, Some(it)).direction == Some(direction)
            })
        };
        let Some((x, y)) = find(MapDirection::X).zip(find(MapDirection::Y)) else { return Ok(None) };
        Ok(Some([
            self.layout.read_numbers(x, &mut self.source)?,
            self.layout.read_numbers(y, &mut self.source)?,
        ]))
    }

    /// How a grid is turned so that north is at the top. A NetCDF grid without coordinates begins in the south.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn north_up(&mut self) -> Result<GridOrientation, DomainError> {
        let mut axes = self.axes()?;
        let is_transposed = axes.first().is_some_and(|rows| rows.direction == Some(MapDirection::X))
            || axes.last().is_some_and(|columns| columns.direction == Some(MapDirection::Y));
        axes.rotate_left(usize::from(is_transposed));
        let rises = |numbers: &[f64]| numbers.first().zip(numbers.last()).map(|(first, last)| last > first);
        let [y_rises, x_rises] = [0, 1].map(|at| rises(&axes.get(at)?.numbers));
        let flips_rows = match (y_rises, &self.kind) {
            (Some(rises), _) => rises,
            (None, CoordinateKind::None { begins_in_south }) => *begins_in_south,
            (None, CoordinateKind::Raster(map)) => map.transform.is_some_and(|it| it[5] > 0.0),
            (None, CoordinateKind::NetCdf(..)) => self.cell_positions()?.is_none_or(|[_, y]| {
                let (first, second) = y.split_at(y.len() / 2);
                first.iter().zip(second).filter(|(a, b)| a > b).count() <= first.len() / 2
            }),
        };
        let has_columns = axes.get(1).is_some_and(|columns| columns.first_and_step().is_some());
        Ok(GridOrientation {
            is_transposed,
            flips_rows,
            flips_columns: has_columns && x_rises == Some(false),
        })
    }

    /// The georeference of a GeoTIFF file of the grid, and how the grid is turned for it.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn for_geotiff(mut self) -> Result<(GeoReference, GridOrientation), DomainError> {
        let (mut axes, orientation) = (self.axes()?, self.north_up()?);
        let name = match self.kind {
            CoordinateKind::None { .. } => return Ok(Default::default()),
            CoordinateKind::Raster(mut map) => {
                // Its own tags lose nothing but what other files say.
                map.dropped.retain(|what| map.tiff_tags.is_empty() || what.contains("beside"));
                return Ok((map, GridOrientation::default()));
            }
            CoordinateKind::NetCdf(path, variable) => {
                let path = std::path::absolute(path).map_err(datasets::unreadable)?;
                OsString::from_iter([
                    "NETCDF:\"".as_ref(),
                    path.as_os_str(),
                    "\":".as_ref(),
                    variable.as_ref(),
                ])
            }
        };
        axes.rotate_left(usize::from(orientation.is_transposed));
        let along = |axis: &DomainAxis, flips: bool| {
            let (first, step) = axis.first_and_step()?;
            Some(if flips { (axis.numbers[axis.numbers.len() - 1], -step) } else { (first, step) })
        };
        let mapping = self.layout.grid_mapping();
        let text = |name| mapping.map(|it| it.attribute_text(name)).unwrap_or_default();
        let stored: Vec<f64> = text("GeoTransform").split(' ').filter_map(|it| it.parse().ok()).collect();
        let placed = along(&axes[1], orientation.flips_columns).zip(along(&axes[0], orientation.flips_rows));
        // Beside control points, coordinates only count cells.
        let placed = placed.filter(|_| text("gcps").is_empty());
        let (mut map, orientation) = match (placed, <[f64; 6]>::try_from(stored)) {
            (_, Ok(transform @ [_, _, b, _, c, _])) if b != 0.0 || c != 0.0 => (
                GeoReference { transform: Some(transform), ..GeoReference::default() },
                GridOrientation::default(),
            ),
            (Some(((x, dx), (y, dy))), _) => (GeoReference::from_centres([x, y], [dx, dy]), orientation),
            // One row or column has no step.
            (None, Ok(transform)) if axes.iter().any(|axis| axis.numbers.len() == 1) => (
                GeoReference { transform: Some(transform), ..GeoReference::default() },
                GridOrientation::default(),
            ),
            (None, _) => {
                let has_coordinates = !self.layout.header.variables.is_empty();
                let dropped =
                    has_coordinates.then(|| "the coordinates, which are not evenly spaced".to_owned());
                let map = GeoReference { dropped: dropped.into_iter().collect(), ..GeoReference::default() };
                return Ok((map, GridOrientation::default()));
            }
        };
        let wkt = ["crs_wkt", "spatial_ref"].map(text).into_iter().find(|wkt| wkt.contains('['));
        let is_geographic = axes.iter().all(|axis| axis.is_geographic)
            && ["", "latitude_longitude"].contains(&text("grid_mapping_name").as_str());
        if mapping.is_some() && !axes.iter().all(DomainAxis::has_map_units) {
            // GDAL converts kilometres and a satellite's angles, for a grid that it turns as dc does.
            let is_turned_alike = !orientation.is_transposed && !orientation.flips_columns;
            let found = is_turned_alike.then(|| GdalRaster::open(&name, c"netCDF").ok()).flatten();
            let found = found
                .map(|raster| raster.georeference())
                .filter(|it| it.transform.is_some() && it.wkt.is_some());
            map.dropped
                .push("the reference system, since only GDAL converts its coordinates' units".to_owned());
            return Ok((found.unwrap_or(map), orientation));
        }
        let code = text("epsg_code").strip_prefix("EPSG:").and_then(|code| code.parse().ok());
        match wkt {
            Some(wkt) => map.set_wkt(&wkt),
            None if is_geographic || code.is_some() => {
                (map.is_geographic, map.epsg) = (is_geographic, code.or(Some(WGS84_EPSG)));
            }
            None if mapping.is_none() => {}
            None => match GdalRaster::open(&name, c"netCDF").map(|raster| raster.georeference().wkt) {
                Ok(Some(wkt)) => map.set_wkt(&wkt),
                Ok(None) => {
                    map.dropped.push("the reference system, which GDAL does not understand".to_owned())
                }
                Err(why) => map.dropped.push(format!("the reference system ({why})")),
            },
        }
        Ok((map, orientation))
    }
}

/// The user's original mesh file, if `path` holds the parts of a mesh that came from a regular file.
#[must_use]
pub fn mesh_origin(path: &Path) -> Option<MeshOrigin> {
    let opened = datasets::open(&File::open(path).ok()?, Some(path), &DomainSelection::default()).ok()??;
    MeshOrigin::from_header(opened.data.header()).filter(|mesh_origin| !mesh_origin.hash.is_empty())
}

fn is_pipe(path: &Path) -> bool {
    path.exists() && !super::is_stored(path)
}

fn check_file_unchanged(path: &Path, hash: &str) -> Result<(), DomainError> {
    if super::identify(path).is_ok_and(|file| file.hash.to_string() == hash) {
        return Ok(());
    }
    Err(DomainError::Unreadable(format!(
        "the merged grid takes its coordinates from {}, which has changed since the job read it: put it back, or \
         merge into grid:FILE.npy",
        escaped(path)
    )))
}

/// Adds the reference system from the `.prj` file beside an ESRI grid.
fn with_projection(mut map: GeoReference, grid: &Path) -> GeoReference {
    match dc_sys::files::read_input_text(grid.with_extension("prj")) {
        Ok(wkt) if wkt.contains('[') => map.set_wkt(&wkt),
        Ok(_) => map.dropped.push("the reference system, whose .prj file is not well-known text".to_owned()),
        Err(_) => {}
    }
    map
}
