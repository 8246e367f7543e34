//! The coordinates that a NetCDF result file inherits from the domain file.

use super::datasets::{self, OpenDataset};
use super::{DomainFile, DomainFileError};
use crate::mesh::{MeshConnectivity, MeshOrigin};
use crate::{ArrayDataset, DomainError, DomainSelection, GeoReference, NetCdfOutputLayout};
use dc_model::syntax::escape::escaped;
use dc_sys::hash::identify_file;
use std::fs::File;
use std::path::Path;

/// The layout of a NetCDF result file, and the dataset that holds its coordinate values.
type LayoutWithDataset = (NetCdfOutputLayout, Option<Box<dyn ArrayDataset>>);

impl DomainFile {
    /// Builds the layout of a NetCDF result file from the coordinates in the domain's file.
    ///
    /// # Errors
    /// When the domain file cannot be read, or has coordinates and has changed since the job read it.
    pub fn netcdf_output_layout(&self) -> Result<LayoutWithDataset, DomainFileError> {
        let (path, nx, ny) = (&self.file.path, self.domain.nx(), self.domain.ny());
        if self.domain.mesh_order().is_some() {
            return mesh_origin(path).map_or_else(
                || Ok((NetCdfOutputLayout::for_plain_mesh(nx), None)),
                |origin| output_layout_from_mesh(&origin, nx),
            );
        }
        let plain = || Ok((NetCdfOutputLayout::for_plain_grid(nx, ny), None));
        let file = match File::open(path) {
            Err(_) if self.selection.variable.is_none() => return plain(),
            file => file?,
        };
        let prefix = datasets::read_prefix(&file)?;
        if self.selection.variable.is_none() && prefix.starts_with(b"P") {
            return Ok((
                NetCdfOutputLayout::for_georeferenced_grid(nx, ny, &GeoReference::for_plain_image(ny)),
                None,
            ));
        }
        let esri = GeoReference::from_esri_header(&prefix, ny).map(|map| with_projection(map, path));
        if esri.is_some() || self.selection.variable.is_some() {
            check_file_unchanged(path, &self.file.hash.to_string())?;
        }
        match (datasets::open(&file, Some(path), &self.selection)?, esri) {
            (Some(OpenDataset { data, is_netcdf: true, .. }), _) => {
                Ok((NetCdfOutputLayout::for_selected_grid(data.header(), &self.selection)?, Some(data)))
            }
            (Some(OpenDataset { map: Some(map), .. }), _) | (None, Some(map)) => {
                Ok((NetCdfOutputLayout::for_georeferenced_grid(nx, ny, &map), None))
            }
            _ => plain(),
        }
    }
}

/// The user's original mesh file, if `path` holds the parts of a mesh that came from a regular file.
#[must_use]
pub fn mesh_origin(path: &Path) -> Option<MeshOrigin> {
    let opened = datasets::open(&File::open(path).ok()?, Some(path), &DomainSelection::default()).ok()??;
    MeshOrigin::from_header(opened.data.header()).filter(|mesh_origin| !mesh_origin.hash.is_empty())
}

fn output_layout_from_mesh(
    mesh_origin: &MeshOrigin,
    cells: u32,
) -> Result<LayoutWithDataset, DomainFileError> {
    check_file_unchanged(&mesh_origin.path, &mesh_origin.hash)?;
    let selection = DomainSelection::parse(&mesh_origin.selection).unwrap_or_default();
    let data = datasets::open(&File::open(&mesh_origin.path)?, Some(&mesh_origin.path), &selection)?
        .map(|it| it.data);
    let frame = data.as_ref().and_then(|it| {
        Some(NetCdfOutputLayout::for_mesh(it.header(), &MeshConnectivity::find(it.header(), &selection)?))
    });
    Ok((frame.unwrap_or_else(|| NetCdfOutputLayout::for_plain_mesh(cells)), data))
}

fn check_file_unchanged(path: &Path, hash: &str) -> Result<(), DomainError> {
    if identify_file(path).is_ok_and(|file| file.hash.to_string() == hash) {
        return Ok(());
    }
    Err(DomainError::Unreadable(format!(
        "the merged grid takes its coordinates from {}, which has changed since the job read it: put it back, or \
         merge into grid:FILE.npy",
        escaped(path)
    )))
}

/// Adds the reference system from the `.prj` file beside an ESRI grid.
fn with_projection(map: GeoReference, grid: &Path) -> GeoReference {
    let wkt = std::fs::read_to_string(grid.with_extension("prj")).ok().filter(|text| text.contains('['));
    GeoReference { is_geographic: wkt.as_ref().is_some_and(|wkt| wkt.starts_with("GEOG")), wkt, ..map }
}
