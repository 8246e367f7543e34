//! Merges results onto the domain's grid, in the target's format.

use super::{Failed, Merge, Merged, NPY, has_ending};
use dc_domain::file::DomainFile;
use dc_merge::{Fill, Format, GridReport, NetCdf, Part};
use dc_model::exit;
use dc_model::job::{MergeKind, MergeTarget};
use dc_spool::result::Results;
use dc_sys::files::shown;

impl Merge {
    pub(super) fn of_grid(&self) -> &[Part] {
        &self.parts[..self.parts.partition_point(|part| part.subtask.index() < self.blocks)]
    }

    pub(super) fn grid(&self, target: &MergeTarget, results: &Results) -> Result<Merged, Failed> {
        let found = self.domain.as_ref().ok_or_else(|| own("a grid needs the job's domain"))?;
        let fill = target.fill.as_deref().map(str::parse::<Fill>).transpose();
        let fill = fill.map_err(own)?;
        let netcdf = match target.kind {
            MergeKind::GridNetCdf => Some(netcdf(found, target.variable.as_deref())?),
            _ => None,
        };
        let format = match (target.kind, &netcdf) {
            (_, Some(netcdf)) => Format::NetCdf(netcdf),
            (MergeKind::GridRaw, _) => Format::Raw,
            (MergeKind::GridPgm, _) => Format::Pgm,
            _ => Format::Npy,
        };
        let grid = if self.is_whole { dc_merge::grid } else { dc_merge::grid_of_some };
        let report =
            grid(&target.path, format, &found.domain, self.of_grid().iter().cloned(), results, fill.as_ref());
        let report = report.map_err(Failed::merge)?;
        let note = match format {
            Format::NetCdf(_) => {
                let renamed = report.renamed.iter();
                let notes = renamed
                    .map(|(wanted, given)| format!("its variable is {given}: {wanted} is a coordinate"));
                notes.reduce(|all, note| format!("{all}; {note}"))
            }
            Format::Npy => (!has_ending(&target.path, "npy")).then(|| NPY.to_owned()),
            Format::Raw | Format::Pgm => note(format, &report),
        };
        Ok(Merged::File(target.path.clone(), note))
    }
}

fn own(why: impl std::fmt::Display) -> Failed {
    Failed::of_job(exit::DC_ERROR, why.to_string())
}

/// Builds the NetCDF metadata that surrounds the results.
fn netcdf(found: &DomainFile, names: Option<&str>) -> Result<NetCdf, Failed> {
    let (frame, source) =
        found.frame().map_err(|error| own(format!("{}: {error}", shown(&found.file.path))))?;
    Ok(NetCdf::new(frame, source, names.and_then(NetCdf::names).unwrap_or_default()))
}

/// Describes the layout or scale of a file whose format does not record it.
fn note(format: Format, report: &GridReport) -> Option<String> {
    let GridReport { dtype, nx, ny, values_per_cell, scale, .. } = report;
    match (format, scale) {
        (Format::Raw, _) => {
            let order = if dtype.bytes() > 1 { ", little-endian" } else { "" };
            let values = if *values_per_cell > 1 { format!(" x {values_per_cell}") } else { String::new() };
            Some(format!("{ny} rows x {nx} columns{values} of {dtype}{order}"))
        }
        (_, Some(scale)) => Some(format!("1 is {}, 65535 is {}, 0 is no value", scale.min, scale.max)),
        _ => None,
    }
}
