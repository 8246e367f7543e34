//! The coordinates that a NetCDF result file inherits from the domain file.

use super::datasets::{self, Opened};
use super::{DomainFile, DomainFileError};
use crate::mesh::{Cells, Origin};
use crate::{Dataset, DomainError, Frame, Map, Selection};
use dc_model::shown::shown;
use dc_sys::hash::identify;
use std::fs::File;
use std::path::Path;

/// A coordinate frame, and the dataset that holds its coordinate values.
type Framed = (Frame, Option<Box<dyn Dataset>>);

impl DomainFile {
    /// Reads the domain's coordinate frame.
    ///
    /// # Errors
    /// When the domain file cannot be read, or has coordinates and has changed since the job read it.
    pub fn frame(&self) -> Result<Framed, DomainFileError> {
        let (path, nx, ny) = (&self.file.path, self.domain.nx(), self.domain.ny());
        if self.domain.order().is_some() {
            return origin(path)
                .map_or_else(|| Ok((Frame::of_cells(nx), None)), |origin| of_mesh(&origin, nx));
        }
        let plain = || Ok((Frame::plain(nx, ny), None));
        let file = match File::open(path) {
            Err(_) if self.selection.variable.is_none() => return plain(),
            file => file?,
        };
        let begin = datasets::begin(&file)?;
        if self.selection.variable.is_none() && begin.starts_with(b"P") {
            return Ok((Frame::of_map(nx, ny, &Map::of_image(ny)), None));
        }
        let esri = Map::of_esri(&begin, ny).map(|map| with_projection(map, path));
        if esri.is_some() || self.selection.variable.is_some() {
            check(path, &self.file.hash.to_string())?;
        }
        match (datasets::open(&file, Some(path), &self.selection)?, esri) {
            (Some(Opened { data, is_netcdf: true, .. }), _) => {
                Ok((Frame::of(data.header(), &self.selection)?, Some(data)))
            }
            (Some(Opened { map: Some(map), .. }), _) | (None, Some(map)) => {
                Ok((Frame::of_map(nx, ny, &map), None))
            }
            _ => plain(),
        }
    }
}

/// The user's original mesh file, if `path` holds the parts of a mesh that came from a regular file.
#[must_use]
pub fn origin(path: &Path) -> Option<Origin> {
    let opened = datasets::open(&File::open(path).ok()?, Some(path), &Selection::default()).ok()??;
    Origin::of(opened.data.header()).filter(|origin| !origin.hash.is_empty())
}

fn of_mesh(origin: &Origin, cells: u32) -> Result<Framed, DomainFileError> {
    check(&origin.path, &origin.hash)?;
    let selection = Selection::parse(&origin.selection).unwrap_or_default();
    let data = datasets::open(&File::open(&origin.path)?, Some(&origin.path), &selection)?.map(|it| it.data);
    let frame = data
        .as_ref()
        .and_then(|it| Some(Frame::of_mesh(it.header(), &Cells::find(it.header(), &selection)?)));
    Ok((frame.unwrap_or_else(|| Frame::of_cells(cells)), data))
}

fn check(path: &Path, hash: &str) -> Result<(), DomainError> {
    if identify(path).is_ok_and(|file| file.hash.to_string() == hash) {
        return Ok(());
    }
    Err(DomainError::Unreadable(format!(
        "the merged grid takes its coordinates from {}, which has changed since the job read it: put it back, or \
         merge into grid:FILE.npy",
        shown(path)
    )))
}

/// Adds the reference system from the `.prj` file beside an ESRI grid.
fn with_projection(map: Map, grid: &Path) -> Map {
    let wkt = std::fs::read_to_string(grid.with_extension("prj")).ok().filter(|text| text.contains('['));
    Map { is_geographic: wkt.as_ref().is_some_and(|wkt| wkt.starts_with("GEOG")), wkt, ..map }
}
