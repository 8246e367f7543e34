//! The blocks of a plan on its map, as a PNG: each in a colour and with its outline, darker where cells cost more.

mod mesh;

pub(crate) use mesh::{draw_mesh, positions_from_graph};

use dc_domain::{Domain, GridOrientation};
use dc_model::GridBlock;
use std::io::Write;

/// The approximate size of the plan's picture along its longer side, in pixels.
const LONGER_SIDE_PIXELS: u32 = 1440;

/// The palette index for land outside any block. The other fixed indices follow, and then the blocks' colours in each
/// shade.
const LAND_COLOUR_INDEX: u8 = 0;
const LAND_IN_BLOCK_COLOUR_INDEX: u8 = 1;
const OUTLINE_COLOUR_INDEX: u8 = 2;
const LARGEST_BLOCK_COLOUR_INDEX: u8 = 3;
const FIXED_COLOURS: [[u8; 3]; 4] = [[0xf4; 3], [0xc8; 3], [0x28; 3], [0xe0, 0x10, 0x10]];
const BLOCK_COLOURS: [[u8; 3]; 7] = [
    [0x8b, 0xb8, 0xe8],
    [0x7f, 0xcd, 0xbb],
    [0xc3, 0xb2, 0xe9],
    [0x9e, 0xd3, 0xf0],
    [0xf0, 0xb8, 0xa0],
    [0xe8, 0xd2, 0x8a],
    [0xa6, 0xd0, 0x82],
];
const SHADES: u64 = 16;
/// Each shade is darker than the one before by this part of the colour.
const SHADE_STEP: f32 = 0.045;

pub(crate) struct PlanPicture {
    width: u32,
    height: u32,
    /// Indices into the palette, row by row.
    pixels: Vec<u8>,
}

/// The least and the greatest cost of the effective cells that a picture shows.
#[derive(Clone, Copy)]
struct CostRange(u32, u32);

impl CostRange {
    fn of(costs: impl Iterator<Item = u32>) -> Self {
        costs
            .filter(|cost| *cost > 0)
            .fold(Self(u32::MAX, 0), |Self(least, most), it| Self(least.min(it), most.max(it)))
    }

    fn colour_index(self, block: usize, cost: u32) -> u8 {
        let shade = u64::from(cost.saturating_sub(self.0)) * (SHADES - 1)
            / u64::from(self.1.saturating_sub(self.0).max(1));
        let colour = shade.min(SHADES - 1) as usize * BLOCK_COLOURS.len() + block % BLOCK_COLOURS.len();
        if cost == 0 { LAND_IN_BLOCK_COLOUR_INDEX } else { (FIXED_COLOURS.len() + colour) as u8 }
    }
}

/// Draws the blocks of a grid whose weights are the cost. The largest is outlined in red.
#[must_use]
pub(crate) fn draw_grid(costs: &Domain, blocks: &[GridBlock], orientation: GridOrientation) -> PlanPicture {
    let longer = costs.nx().max(costs.ny());
    // A cell is a whole number of pixels, or a pixel shows one cell of several.
    let (pixels, cells) = ((LONGER_SIDE_PIXELS / longer).max(1), longer.div_ceil(LONGER_SIDE_PIXELS));
    let pixel = |cell: u32| (cell * pixels).div_ceil(cells);
    let cost_at = |(x, y): (u32, u32)| costs.weight(x * cells / pixels, y * cells / pixels);
    let sides = (pixel(costs.nx()), pixel(costs.ny()));
    let range = CostRange::of((0..sides.1).flat_map(|y| (0..sides.0).map(move |x| (x, y))).map(cost_at));
    let (width, height) = orientation.image_size(sides);
    let mut image = vec![LAND_COLOUR_INDEX; width as usize * height as usize];
    let largest = blocks.iter().copied().max_by_key(GridBlock::area).filter(|_| blocks.len() > 1);
    for (number, block) in blocks.iter().enumerate() {
        let (x0, y0, x1, y1) = (pixel(block.x0), pixel(block.y0), pixel(block.x1), pixel(block.y1));
        let is_roomy = (x1 - x0).min(y1 - y0) > 3;
        for (x, y) in (y0..y1).flat_map(|y| (x0..x1).map(move |x| (x, y))) {
            let (column, row) = orientation.image_position((x, y), sides);
            image[(row * width + column) as usize] =
                match (x - x0).min(y - y0).min(x1 - 1 - x).min(y1 - 1 - y) {
                    0 | 1 if largest == Some(*block) => LARGEST_BLOCK_COLOUR_INDEX,
                    0 if is_roomy => OUTLINE_COLOUR_INDEX,
                    _ => range.colour_index(number, cost_at((x, y))),
                };
        }
    }
    PlanPicture { width, height, pixels: image }
}

impl PlanPicture {
    pub(crate) fn write_png(&self, out: impl Write) -> std::io::Result<()> {
        let darkened = |shade| {
            BLOCK_COLOURS
                .concat()
                .into_iter()
                .map(move |it| (f32::from(it) * (1.0 - SHADE_STEP * shade)) as u8)
        };
        let shades = (0..SHADES).flat_map(|shade| darkened(shade as f32));
        let mut encoder = png::Encoder::new(out, self.width, self.height);
        encoder.set_color(png::ColorType::Indexed);
        encoder.set_palette(FIXED_COLOURS.concat().into_iter().chain(shades).collect::<Vec<_>>());
        let mut writer = encoder.write_header()?;
        writer.write_image_data(&self.pixels)?;
        Ok(writer.finish()?)
    }
}
