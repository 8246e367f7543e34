//! Merges results onto the grid their blocks were cut from, as an array, raw values, an image, a GeoTIFF file or
//! NetCDF variables.
//! The rows of an array or an image are written at their places. Other files go through [`ReorderingWriter`].

use crate::content::ResultContent;
use crate::encoding::{GridEncoding, GridFormat, ImageScale};
use crate::fill::FillValue;
use crate::geotiff::BandType;
use crate::grid_file::GridFileWriter;
use crate::planes::PlaneEncoder;
use crate::reorder::{CellPlacement, PlaneStack, REGION_BYTES, ReorderingWriter};
use crate::walk::{CellRun, ResultRowReader};
use crate::{Dtype, MergeError, MergePart, value};
use dc_domain::{Domain, GridOrientation};
use dc_model::GridBlock;
use dc_model::syntax::escape::escape_controls;
use dc_spool::result::ResultStore;
use dc_sys::files::AtomicFile;
use std::path::Path;

#[derive(Clone, PartialEq, Debug)]
pub struct GridMergeReport {
    pub dtype: Dtype,
    pub nx: u32,
    pub ny: u32,
    pub values_per_cell: u32,
    /// Cells that hold a result.
    pub effective: u64,
    /// The range of values that an image shows, if they were scaled.
    pub scale: Option<ImageScale>,
    /// What was renamed or dropped, for the user.
    pub notes: Vec<String>,
}

/// Merges the subtasks' results into one grid in the file `target`. `parts` must be a partition of the domain's
/// effective cells into blocks that do not overlap; every other cell holds `fill`, or NaN; in an image 0.
///
/// # Errors
/// When a result is missing, not what was committed, or not of the right size or type, or the target cannot be written;
/// the target is then unchanged.
pub fn merge_grid(
    target: &Path,
    format: GridFormat<'_>,
    domain: &Domain,
    parts: impl IntoIterator<Item = MergePart>,
    results: &ResultStore,
    fill: Option<&FillValue>,
) -> Result<GridMergeReport, MergeError> {
    merge_grid_into(AtomicFile::for_target(target)?, format, domain, parts, results, fill, true)
}

/// Like [`merge_grid`], but merges the results of only some subtasks: the cells of the others get the fill value, like
/// ineffective ones.
pub fn merge_partial_grid(
    target: &Path,
    format: GridFormat<'_>,
    domain: &Domain,
    parts: impl IntoIterator<Item = MergePart>,
    results: &ResultStore,
    fill: Option<&FillValue>,
) -> Result<GridMergeReport, MergeError> {
    merge_grid_into(AtomicFile::for_target(target)?, format, domain, parts, results, fill, false)
}

/// Like [`merge_grid`], into a file that the caller has created. With `is_whole` the parts must cover the domain.
pub fn merge_grid_into(
    file: AtomicFile,
    format: GridFormat<'_>,
    domain: &Domain,
    parts: impl IntoIterator<Item = MergePart>,
    results: &ResultStore,
    fill: Option<&FillValue>,
    is_whole: bool,
) -> Result<GridMergeReport, MergeError> {
    let parts: Vec<MergePart> = parts.into_iter().collect();
    let first = parts.first().ok_or(MergeError::NoResults)?;
    let first = ResultContent::try_new(first, &first.open_result(results)?)?;
    first.check_compatible(checked_block(&parts[0], domain)?, domain, &first)?;
    // Of plain integers, only a result with masked ones has a description.
    let needs_all = first.description.len_bytes > 0 || matches!(format, GridFormat::GeoTiff(_));
    let first = if needs_all { first.combined_with(&parts[1..], results)? } else { first };
    let inputs = GridInputs { domain, results, parts: &parts, first: &first };
    if !matches!(format, GridFormat::NetCdf(_)) && first.variables().iter().any(|it| it.text_bytes.is_some())
    {
        return Err(MergeError::Text);
    }
    let (dtype, values) = (first.variables()[0].dtype, first.value_offsets().count() as u32);
    let (mut scale, mut notes) = (None, Vec::new());
    let (out, found) = if let GridFormat::NetCdf(netcdf) = format {
        let (mut out, mut planes);
        (out, planes, notes) =
            netcdf.write_skeleton(file, domain, &first, (fill, inputs.integers_fit_f64()?))?;
        let found = inputs.write_planes(&mut out, &mut planes, GridOrientation::default())?;
        notes.extend(planes.fill_note());
        (out, found)
    } else if let GridFormat::GeoTiff(tiff) = format {
        if first.variables().iter().any(|it| it.dtype != dtype) && !inputs.integers_fit_f64()? {
            return Err(MergeError::SeveralTypes { variables: first.variables_signature() });
        }
        let has_gaps =
            !is_whole || domain.effective_cells() < domain.full_block().area() || first.may_have_missing;
        let range = (has_gaps && !dtype.is_float()).then(|| inputs.value_range()).transpose()?;
        let bands = BandType::choose(
            first.variables(),
            fill,
            (has_gaps, range.map_or((0.0, 0.0), |it| (it.min, it.max))),
        )?;
        let (mut out, mut planes) = tiff.write_skeleton(file, domain, &first, bands)?;
        let found = inputs.write_planes(&mut out, &mut planes, tiff.orientation)?;
        notes.extend(planes.fill_note().filter(|_| fill.is_some()));
        let labelled =
            first.description.axes.iter().filter(|axis| !axis.values.is_empty()).map(|axis| &axis.name);
        let names = labelled.chain(first.description.constants.iter().map(|it| &it.name));
        let names = names.chain(first.description.dropped.iter().filter(|it| it.ends_with("of floats")));
        notes.extend(dropped_note(&tiff.map.dropped.iter().chain(names).cloned().collect::<Vec<_>>()));
        (out, found)
    } else {
        if first.variables().iter().any(|variable| variable.dtype != dtype) {
            return Err(MergeError::SeveralTypes { variables: first.variables_signature() });
        }
        if matches!(format, GridFormat::Pgm) && dtype.is_float() && values == 1 {
            scale = Some(inputs.value_range()?);
        }
        let form = choose_grid_encoding(domain, format, (dtype, values), fill, scale)?;
        let data_bytes = domain.full_block().area().checked_mul(form.cell_bytes as u64);
        let file_bytes = data_bytes.and_then(|bytes| bytes.checked_add(form.header.len() as u64));
        let mut out = GridFileWriter::try_new(file, domain, file_bytes, form.cell_bytes)?;
        out.write_at(0, &form.header)?;
        let found = match domain.mesh_order() {
            Some(_) => inputs.write_mesh_array(&mut out, &form)?,
            None => inputs.write_grid_array(&mut out, &form)?,
        };
        (out, found)
    };
    if is_whole && found != domain.effective_cells() {
        return Err(MergeError::Coverage { found, need: domain.effective_cells() });
    }
    out.commit()?;
    let (nx, ny) = (domain.nx(), domain.ny());
    Ok(GridMergeReport { dtype, nx, ny, values_per_cell: values, effective: found, scale, notes })
}

pub(crate) fn dropped_note(dropped: &[String]) -> Option<String> {
    (!dropped.is_empty()).then(|| format!("it lacks {}", escape_controls(&dropped.join(", "))))
}

/// A piece of a row of a block: its y coordinate, its runs of effective cells, and the bytes that hold their values.
type BlockRow<'a> = (u32, &'a [CellRun], &'a [u8]);

struct GridInputs<'a> {
    domain: &'a Domain,
    results: &'a ResultStore,
    parts: &'a [MergePart],
    /// The first result's content, whose variables all others must have.
    first: &'a ResultContent,
}

impl GridInputs<'_> {
    /// Checks every result, and calls `each` with its rows. Returns the number of effective cells.
    fn for_each_row(
        &self,
        mut each: impl FnMut(&MergePart, &ResultContent, BlockRow<'_>) -> Result<(), MergeError>,
    ) -> Result<u64, MergeError> {
        let (mut walk, mut found) = (ResultRowReader::default(), 0);
        for part in self.parts {
            let reader = part.open_result(self.results)?;
            let block = checked_block(part, self.domain)?;
            let content = ResultContent::try_new(part, &reader)?;
            found += content.check_compatible(block, self.domain, self.first)?;
            let description = &content.description;
            walk.for_each_row(part, (&reader, description), self.domain, block, |y, runs, bytes| {
                each(part, &content, (y, runs, bytes))
            })?;
        }
        Ok(found)
    }

    fn blocks(&self) -> Vec<GridBlock> {
        self.parts.iter().filter_map(|part| part.block).collect()
    }

    /// Writes the results as planes. Returns the number of effective cells, as the next two do.
    fn write_planes(
        &self,
        out: &mut GridFileWriter,
        planes: &mut PlaneEncoder,
        orientation: GridOrientation,
    ) -> Result<u64, MergeError> {
        let placement = CellPlacement { domain: self.domain, orientation };
        let mut writer = ReorderingWriter::new(placement, planes.stacks(), REGION_BYTES);
        let mut encoded = Vec::new();
        let found = self.for_each_row(|_, content, (y, runs, bytes)| {
            for (columns, values) in runs {
                encoded.clear();
                planes.encode(content, &bytes[values.clone()], &mut encoded);
                writer.push(out, y, columns.clone(), &encoded)?;
            }
            Ok(())
        })?;
        writer.finish(out, &self.blocks())?;
        Ok(found)
    }

    fn write_mesh_array(&self, out: &mut GridFileWriter, encoding: &GridEncoding) -> Result<u64, MergeError> {
        let placement = CellPlacement { domain: self.domain, orientation: GridOrientation::default() };
        let array =
            PlaneStack { offset: encoding.header.len() as u64, planes: 1, fill: encoding.fill.clone() };
        let mut writer = ReorderingWriter::new(placement, &[array], REGION_BYTES);
        let mut encoded = Vec::new();
        let found = self.for_each_row(|part, content, (y, runs, bytes)| {
            for run @ (columns, _) in runs {
                encode_row(encoding, &mut encoded, part, content, (y, std::slice::from_ref(run), bytes))?;
                writer.push(out, y, columns.clone(), &encoded)?;
            }
            Ok(())
        })?;
        writer.finish(out, &self.blocks())?;
        Ok(found)
    }

    fn write_grid_array(&self, out: &mut GridFileWriter, encoding: &GridEncoding) -> Result<u64, MergeError> {
        let offset = encoding.header.len() as u64;
        let cell_bytes = encoding.cell_bytes as u64;
        out.fill(offset, self.domain.full_block().area() * cell_bytes, &encoding.fill)?;
        let mut encoded = Vec::new();
        self.for_each_row(|part, content, (y, runs, bytes)| {
            let Some((columns, _)) = runs.first() else { return Ok(()) };
            encode_row(encoding, &mut encoded, part, content, (y, runs, bytes))?;
            out.write_at(offset + self.domain.cell_index(columns.start, y) * cell_bytes, &encoded)
        })
    }

    /// Calls `each` with every value of all results, except those that a result declares as missing.
    fn for_each_value(&self, mut each: impl FnMut(Dtype, f64)) -> Result<(), MergeError> {
        let all = self.for_each_row(|_, content, (_, runs, bytes)| {
            let cell_bytes = content.description.cell_bytes() as usize;
            for (at, variable) in content.value_offsets() {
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
    fn value_range(&self) -> Result<ImageScale, MergeError> {
        let (mut min, mut max) = (f64::INFINITY, f64::NEG_INFINITY);
        self.for_each_value(|_, real| {
            if real.is_finite() {
                (min, max) = (min.min(real), max.max(real));
            }
        })?;
        Ok(if min <= max { ImageScale { min, max } } else { ImageScale { min: 0.0, max: 0.0 } })
    }

    /// Whether `f64` can represent every integer in the results exactly.
    fn integers_fit_f64(&self) -> Result<bool, MergeError> {
        let (is_long, mut are_exact) = (|dtype| matches!(dtype, Dtype::I8 | Dtype::U8), true);
        if self.first.variables().iter().any(|variable| is_long(variable.dtype)) {
            self.for_each_value(|dtype, real| are_exact &= !is_long(dtype) || real.abs() < 2f64.powi(53))?;
        }
        Ok(are_exact)
    }
}

fn choose_grid_encoding(
    domain: &Domain,
    format: GridFormat<'_>,
    (dtype, values): (Dtype, u32),
    fill: Option<&FillValue>,
    scale: Option<ImageScale>,
) -> Result<GridEncoding, MergeError> {
    let (nx, ny) = (domain.nx(), domain.ny());
    if let GridFormat::Pgm = format {
        if values != 1 {
            return Err(MergeError::ImageValues { values });
        }
        return Ok(GridEncoding::for_image(nx, ny, dtype, fill, scale)?);
    }
    let cells = [ny.into(), nx.into()];
    let cells = if domain.mesh_order().is_some() { &cells[1..] } else { &cells[..] };
    GridEncoding::for_array(format, cells, values, dtype, fill)?.ok_or(MergeError::TooLarge {
        nx,
        ny,
        dtype,
        values,
    })
}

pub(crate) fn checked_block(part: &MergePart, domain: &Domain) -> Result<GridBlock, MergeError> {
    let block = part.block.ok_or_else(|| MergeError::NoBlock { subtask: part.label() })?;
    let inside =
        block.x0 < block.x1 && block.x1 <= domain.nx() && block.y0 < block.y1 && block.y1 <= domain.ny();
    if inside { Ok(block) } else { Err(MergeError::BlockOutsideDomain { subtask: part.label() }) }
}

/// Encodes a row of a block for an array or an image: from its first effective cell to its last, with the fill value
/// between.
fn encode_row(
    encoding: &GridEncoding,
    encoded: &mut Vec<u8>,
    part: &MergePart,
    content: &ResultContent,
    (y, runs, bytes): BlockRow<'_>,
) -> Result<(), MergeError> {
    let Some(begin) = runs.first().map(|(run, _)| run.start) else { return Ok(()) };
    let has_missing = content.variables().iter().any(|variable| variable.missing.is_some());
    let mut x = begin;
    encoded.clear();
    for (run, at) in runs {
        (x..run.start).for_each(|_| encoded.extend_from_slice(&encoding.fill));
        let values = &bytes[at.clone()];
        let done = if has_missing {
            encoding.encode_cells(values, content, encoded)
        } else {
            encoding.encode_values(values, encoded)
        };
        done.map_err(|(nth, value)| MergeError::ImageRange {
            subtask: part.label(),
            x: run.start + nth as u32,
            y,
            value,
        })?;
        x = run.end;
    }
    Ok(())
}

#[cfg(test)]
#[path = "grid_tests.rs"]
mod tests;
