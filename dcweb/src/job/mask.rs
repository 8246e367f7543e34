//! Renders a job's domain as a picture.

use dc_domain::{CellInterpretation, DomainSelection};
use dc_model::GridBlock;
use dc_model::job::{DomainIdentity, DomainKind};

const IMAGE_SIDE_MAX: u32 = 2048;

/// Renders a job's domain as a grey PNG in which each pixel shows its share of effective cells. Returns `None` if the
/// domain file cannot be read or has changed.
pub fn render_mask_png(identity: &DomainIdentity) -> Option<Vec<u8>> {
    // Reading a pipe would block, or take another reader's data.
    if !dc_domain::file::is_stored(&identity.file.path) {
        return None;
    }
    let meaning = if identity.kind == DomainKind::Mask {
        CellInterpretation::Mask
    } else {
        CellInterpretation::Weights
    };
    let selection = DomainSelection::parse(&identity.selection).ok()?;
    let found = dc_domain::file::read(&identity.file.path, meaning, selection).ok()?;
    if !found.file.has_same_content(&identity.file) {
        return None;
    }
    let domain = found.domain;
    let width = domain.nx().min(IMAGE_SIDE_MAX);
    let height = domain.ny().min(IMAGE_SIDE_MAX);
    let edge = |index: u32, pixels: u32, cells: u32| {
        (u64::from(index) * u64::from(cells) / u64::from(pixels)) as u32
    };
    let mut pixels = Vec::with_capacity(width as usize * height as usize);
    for y in 0..height {
        let [y0, y1] = [y, y + 1].map(|y| edge(y, height, domain.ny()));
        pixels.extend((0..width).map(|x| {
            let block =
                GridBlock { x0: edge(x, width, domain.nx()), y0, x1: edge(x + 1, width, domain.nx()), y1 };
            (domain.effective_cells_in(block) * 255).div_ceil(block.area()) as u8
        }));
    }
    let mut bytes = Vec::new();
    let mut encoder = png::Encoder::new(&mut bytes, width, height);
    encoder.set_color(png::ColorType::Grayscale);
    encoder.set_compression(png::Compression::Fast);
    let mut writer = encoder.write_header().ok()?;
    writer.write_image_data(&pixels).and_then(|()| writer.finish()).ok()?;
    Some(bytes)
}
