//! Merges results onto the grid their blocks were cut from, as an array, raw values, an image or NetCDF variables.
//! Only one row of a block is held in memory, unless the grid is a mesh; each row is written at its place.

use crate::content::Content;
use crate::fill::Fill;
use crate::form::{Form, Format, Scale};
use crate::out::Out;
use crate::walk::{Run, Walk};
use crate::{Dtype, MergeError, Part, value};
use dc_domain::Domain;
use dc_model::Block;
use dc_spool::result::Results;
use dc_sys::files::NewFile;
use std::path::Path;

#[derive(Clone, PartialEq, Debug)]
pub struct GridReport {
    pub dtype: Dtype,
    pub nx: u32,
    pub ny: u32,
    pub values_per_cell: u32,
    /// Cells that hold a result.
    pub effective: u64,
    /// The range of values that an image shows, if they were scaled.
    pub scale: Option<Scale>,
    /// Variables renamed because a coordinate has their name: the old and the new name.
    pub renamed: Vec<(String, String)>,
}

/// Writes the grid into `target`. `parts` must be a partition of the domain's effective cells into blocks that do
/// not overlap; every other cell holds `fill`, or NaN; in an image 0.
///
/// # Errors
/// When a result is missing, not what was committed, or not of the right size or type, or the target cannot be written;
/// the target is then unchanged.
pub fn grid(
    target: &Path,
    format: Format<'_>,
    domain: &Domain,
    parts: impl IntoIterator<Item = Part>,
    results: &Results,
    fill: Option<&Fill>,
) -> Result<GridReport, MergeError> {
    grid_into(NewFile::at_target(target)?, format, domain, parts, results, fill, true)
}

/// Like [`merge_grid`], for some of the parts: the cells of the others are filled like ineffective ones.
pub fn grid_of_some(
    target: &Path,
    format: Format<'_>,
    domain: &Domain,
    parts: impl IntoIterator<Item = Part>,
    results: &Results,
    fill: Option<&Fill>,
) -> Result<GridReport, MergeError> {
    grid_into(NewFile::at_target(target)?, format, domain, parts, results, fill, false)
}

/// Like [`merge_grid`], into a file that the caller has created. With `is_whole` the parts must cover the domain.
pub fn grid_into(
    file: NewFile,
    format: Format<'_>,
    domain: &Domain,
    parts: impl IntoIterator<Item = Part>,
    results: &Results,
    fill: Option<&Fill>,
    is_whole: bool,
) -> Result<GridReport, MergeError> {
    let parts: Vec<Part> = parts.into_iter().collect();
    let first = parts.first().ok_or(MergeError::Nothing)?;
    let first = Content::try_new(first, &first.try_open(results)?)?;
    first.try_fits(try_block(&parts[0], domain)?, domain, &first)?;
    let of = Of { domain, results, parts: &parts, first: &first };
    let (dtype, values) = (first.variables()[0].dtype, first.columns().count() as u32);
    let (mut scale, mut renamed) = (None, Vec::new());
    let (out, found) = if let Format::NetCdf(netcdf) = format {
        let (mut out, mut planes) = netcdf.begin(file, domain, &first, (fill, of.are_exact()?))?;
        let found = of.rows(|_, content, row| planes.put(&mut out, content, row))?;
        renamed = planes.renamed;
        (out, found)
    } else {
        if first.variables().iter().any(|variable| variable.dtype != dtype) {
            return Err(MergeError::SeveralTypes { variables: first.kind() });
        }
        if matches!(format, Format::Pgm) && dtype.is_float() && values == 1 {
            scale = Some(of.scale()?);
        }
        let form = form(domain, format, (dtype, values), fill, scale)?;
        let data_bytes = domain.block().area().checked_mul(form.cell_bytes as u64);
        let file_bytes = data_bytes.and_then(|bytes| bytes.checked_add(form.header.len() as u64));
        let (mut out, mut encoded) = (Out::try_new(file, domain, file_bytes, form.cell_bytes)?, Vec::new());
        out.append(&form.header)?;
        out.fill(&form.fill, data_bytes.unwrap_or(0))?;
        let found = of.rows(|part, content, row| put(&mut out, &form, &mut encoded, part, content, row))?;
        (out, found)
    };
    if is_whole && found != domain.effective() {
        return Err(MergeError::Coverage { found, need: domain.effective() });
    }
    out.commit()?;
    let (nx, ny) = (domain.nx(), domain.ny());
    Ok(GridReport { dtype, nx, ny, values_per_cell: values, effective: found, scale, renamed })
}

/// A row of a block: its number, its runs of effective cells, and the bytes that hold them.
type Row<'a> = (u32, &'a [Run], &'a [u8]);

struct Of<'a> {
    domain: &'a Domain,
    results: &'a Results,
    parts: &'a [Part],
    /// The first result's content, whose variables all others must have.
    first: &'a Content,
}

impl Of<'_> {
    /// Checks every result, and calls `each` with its rows. Returns the number of effective cells.
    fn rows(
        &self,
        mut each: impl FnMut(&Part, &Content, Row<'_>) -> Result<(), MergeError>,
    ) -> Result<u64, MergeError> {
        let (mut walk, mut found) = (Walk::default(), 0);
        for part in self.parts {
            let reader = part.try_open(self.results)?;
            let block = try_block(part, self.domain)?;
            let content = Content::try_new(part, &reader)?;
            found += content.try_fits(block, self.domain, self.first)?;
            let description = &content.description;
            walk.rows(part, (&reader, description), self.domain, block, |y, runs, bytes| {
                each(part, &content, (y, runs, bytes))
            })?;
        }
        Ok(found)
    }

    /// Calls `each` with every value that is not missing.
    fn values(&self, mut each: impl FnMut(Dtype, f64)) -> Result<(), MergeError> {
        let all = self.rows(|_, content, (_, runs, bytes)| {
            let cell_bytes = content.description.cell_bytes() as usize;
            for (at, variable) in content.columns() {
                let cells = runs.iter().flat_map(|(_, cells)| bytes[cells.clone()].chunks_exact(cell_bytes));
                let values = cells.map(|cell| &cell[at..at + variable.dtype.bytes()]);
                for value in values.filter(|value| variable.missing.as_deref() != Some(value)) {
                    each(variable.dtype, value::to_f64(variable.dtype, value));
                }
            }
            Ok(())
        });
        all.map(drop)
    }

    /// The smallest and the largest finite value of all results; 0 and 0 where there is none.
    fn scale(&self) -> Result<Scale, MergeError> {
        let (mut min, mut max) = (f64::INFINITY, f64::NEG_INFINITY);
        self.values(|_, real| {
            if real.is_finite() {
                (min, max) = (min.min(real), max.max(real));
            }
        })?;
        Ok(if min <= max { Scale { min, max } } else { Scale { min: 0.0, max: 0.0 } })
    }

    /// Whether doubles hold all integers of the results.
    fn are_exact(&self) -> Result<bool, MergeError> {
        let (is_long, mut are_exact) = (|dtype| matches!(dtype, Dtype::I8 | Dtype::U8), true);
        if self.first.variables().iter().any(|variable| is_long(variable.dtype)) {
            self.values(|dtype, real| are_exact &= !is_long(dtype) || real.abs() < 2f64.powi(53))?;
        }
        Ok(are_exact)
    }
}

fn form(
    domain: &Domain,
    format: Format<'_>,
    (dtype, values): (Dtype, u32),
    fill: Option<&Fill>,
    scale: Option<Scale>,
) -> Result<Form, MergeError> {
    let (nx, ny) = (domain.nx(), domain.ny());
    if let Format::Pgm = format {
        if values != 1 {
            return Err(MergeError::ImageValues { values });
        }
        return Ok(Form::image(nx, ny, dtype, fill, scale)?);
    }
    let cells = [ny.into(), nx.into()];
    let cells = if domain.order().is_some() { &cells[1..] } else { &cells[..] };
    Form::array(format, cells, values, dtype, fill)?.ok_or(MergeError::TooLarge { nx, ny, dtype, values })
}

pub(crate) fn try_block(part: &Part, domain: &Domain) -> Result<Block, MergeError> {
    let block = part.block.ok_or_else(|| MergeError::NoBlock { subtask: part.shown() })?;
    let inside =
        block.x0 < block.x1 && block.x1 <= domain.nx() && block.y0 < block.y1 && block.y1 <= domain.ny();
    if inside { Ok(block) } else { Err(MergeError::Outside { subtask: part.shown() }) }
}

/// Writes a row of a block into an array or an image: from its first effective cell to its last, with the fill value
/// between.
fn put(
    out: &mut Out<'_>,
    form: &Form,
    encoded: &mut Vec<u8>,
    part: &Part,
    content: &Content,
    (y, runs, bytes): Row<'_>,
) -> Result<(), MergeError> {
    let Some(begin) = runs.first().map(|(run, _)| run.start) else { return Ok(()) };
    let has_missing = content.variables().iter().any(|variable| variable.missing.is_some());
    let mut x = begin;
    encoded.clear();
    for (run, at) in runs {
        (x..run.start).for_each(|_| encoded.extend_from_slice(&form.fill));
        let values = &bytes[at.clone()];
        let done =
            if has_missing { form.put_some(values, content, encoded) } else { form.put(values, encoded) };
        done.map_err(|(nth, value)| MergeError::ImageRange {
            subtask: part.shown(),
            x: run.start + nth as u32,
            y,
            value,
        })?;
        x = run.end;
    }
    out.put(form.header.len() as u64, (begin, y), form.cell_bytes, encoded)
}

#[cfg(test)]
#[path = "grid_tests.rs"]
mod tests;
