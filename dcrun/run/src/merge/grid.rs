//! Merges results onto the domain's grid, in the target's format.

use super::{MergeFailure, MergedTarget, NPY_FORMAT_NOTE, ResultMerger, has_extension};
use crate::request::GEOTIFF_EXTENSIONS;
use dc_domain::file::{DomainCoordinates, DomainFileError};
use dc_merge::{FillValue, GeoTiffOutput, GridFormat, GridMergeReport, MergePart, NetCdfOutput};
use dc_model::exit;
use dc_model::job::{MergeKind, MergeTarget};
use dc_spool::result::ResultStore;
use dc_sys::files::escaped;

impl ResultMerger {
    pub(super) fn grid_parts(&self) -> &[MergePart] {
        &self.parts[..self.parts.partition_point(|part| part.subtask.index() < self.blocks)]
    }

    pub(super) fn merge_grid(
        &self,
        target: &MergeTarget,
        results: &ResultStore,
    ) -> Result<MergedTarget, MergeFailure> {
        let domain_file =
            self.domain.as_ref().ok_or_else(|| grid_failure("a grid needs the job's domain"))?;
        let fill = target.fill.as_deref().map(str::parse::<FillValue>).transpose();
        let fill = fill.map_err(grid_failure)?;
        let failed =
            |error: DomainFileError| grid_failure(format!("{}: {error}", escaped(&domain_file.file.path)));
        let coordinates =
            || DomainCoordinates::for_output(&domain_file.file, &domain_file.selection, &domain_file.domain);
        let (netcdf, tiff);
        let format = match (target.kind, is_geotiff(target)) {
            (MergeKind::GridNetCdf, _) => {
                let DomainCoordinates { layout, source, .. } = coordinates().map_err(failed)?;
                let names = target.variable.as_deref().and_then(NetCdfOutput::parse_variable_names);
                netcdf = NetCdfOutput::new(layout, source, names.unwrap_or_default());
                GridFormat::NetCdf(&netcdf)
            }
            (_, true) => {
                let (map, orientation) =
                    coordinates().and_then(|it| Ok(it.for_geotiff()?)).map_err(failed)?;
                tiff = GeoTiffOutput { map, orientation };
                GridFormat::GeoTiff(&tiff)
            }
            (MergeKind::GridRaw, _) => GridFormat::Raw,
            (MergeKind::GridPgm, _) => GridFormat::Pgm,
            _ => GridFormat::Npy,
        };
        let grid = if self.is_complete { dc_merge::merge_grid } else { dc_merge::merge_partial_grid };
        let report = grid(
            &target.path,
            format,
            &domain_file.domain,
            self.grid_parts().iter().cloned(),
            results,
            fill.as_ref(),
        );
        let report = report.map_err(MergeFailure::from_merge_error)?;
        let note = match format {
            GridFormat::NetCdf(_) | GridFormat::GeoTiff(_) => {
                Some(report.notes.join("; ")).filter(|it| !it.is_empty())
            }
            GridFormat::Npy if has_extension(&target.path, "npy") => None,
            GridFormat::Npy => Some(NPY_FORMAT_NOTE.to_owned()),
            GridFormat::Raw | GridFormat::Pgm => grid_layout_note(format, &report),
        };
        Ok(MergedTarget::File(target.path.clone(), note))
    }
}

fn grid_failure(why: impl std::fmt::Display) -> MergeFailure {
    MergeFailure::caused_by_job(exit::DC_ERROR, why.to_string())
}

pub(crate) fn is_geotiff(target: &MergeTarget) -> bool {
    target.kind == MergeKind::Grid && GEOTIFF_EXTENSIONS.iter().any(|it| has_extension(&target.path, it))
}

/// Returns a note for the user on the layout or scale of a merged grid, if its file format does not record them.
fn grid_layout_note(format: GridFormat, report: &GridMergeReport) -> Option<String> {
    let GridMergeReport { dtype, nx, ny, values_per_cell, scale, .. } = report;
    match (format, scale) {
        (GridFormat::Raw, _) => {
            let order = if dtype.bytes() > 1 { ", little-endian" } else { "" };
            let values = if *values_per_cell > 1 { format!(" x {values_per_cell}") } else { String::new() };
            Some(format!("{ny} rows x {nx} columns{values} of {dtype}{order}"))
        }
        (_, Some(scale)) => Some(format!("1 is {}, 65535 is {}, 0 is no value", scale.min, scale.max)),
        _ => None,
    }
}
