//! The picture: the grid cell by cell, the northernmost row on top, and the legend below it.

use crate::error::PictureError;
use crate::survey::{GridStatistics, open_grid};
use crate::{colours, legend};
use dc_merge::value;
use dc_sys::files::AtomicFile;
use std::io::{BufWriter, Write};
use std::path::Path;

/// The minimum width of a picture with a legend, in pixels.
const LEGEND_WIDTH_MIN: usize = 160;

/// Writes a grid as a PNG picture, coloured by the range in `survey`. An existing file stays until the new one is
/// complete.
pub fn write_png(field: &Path, survey: &GridStatistics, scale: u32, out: &Path) -> Result<(), PictureError> {
    if survey.finite == 0 {
        return Err(PictureError::NoValues(field.to_owned()));
    }
    let width = survey.nx.saturating_mul(scale.into());
    let map_height = survey.ny.saturating_mul(scale.into());
    // The size of a letter's pixel is about 1/600 of the picture's width.
    let size = (width / 600).clamp(1, 16) as usize;
    let legend = if width >= LEGEND_WIDTH_MIN as u64 { legend::legend_height(size) as u64 } else { 0 };
    let height = map_height.saturating_add(legend);
    let side = |n: u64| u32::try_from(n).ok().filter(|n| *n <= i32::MAX as u32);
    let (Some(png_width), Some(png_height)) = (side(width), side(height)) else {
        return Err(PictureError::TooLarge { width, height });
    };

    let mut file = AtomicFile::for_target(out)?;
    let mut buffered = BufWriter::with_capacity(1 << 18, &mut file);
    let mut encoder = png::Encoder::new(&mut buffered, png_width, png_height);
    encoder.set_color(png::ColorType::Indexed);
    encoder.set_depth(png::BitDepth::Eight);
    encoder.set_palette(colours::palette());
    let mut writer = encoder.write_header()?;
    let mut stream = writer.stream_writer()?;

    let failed = |e: std::io::Error| PictureError::Encode(e.into());
    let mut grid = open_grid(field)?;
    let dtype = grid.dtype();
    let (mut row, mut pixels) = (Vec::new(), Vec::new());
    while grid.read_row(&mut row).map_err(PictureError::npy(field))? {
        pixels.clear();
        for bytes in row.chunks_exact(dtype.bytes()) {
            let index = colours::palette_index(value::to_f64(dtype, bytes), survey.min, survey.max);
            pixels.extend(std::iter::repeat_n(index, scale as usize));
        }
        for _ in 0..scale {
            stream.write_all(&pixels).map_err(failed)?;
        }
    }
    if legend > 0 {
        stream
            .write_all(&legend::draw_legend(width as usize, size, survey.min, survey.max))
            .map_err(failed)?;
    }
    stream.finish()?;
    writer.finish()?;
    buffered.flush().map_err(failed)?;
    drop(buffered);
    file.commit_target()?;
    Ok(())
}

#[cfg(test)]
#[path = "draw_tests.rs"]
mod tests;
