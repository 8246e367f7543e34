//! The blocks of a plan on its map, as a PNG: each in a colour and with its outline, the largest outlined in red.

use dc_domain::Domain;
use dc_model::GridBlock;
use std::io::Write;

/// The approximate size of the plan's picture along its longer side, in pixels.
const LONGER_SIDE_PIXELS: u32 = 1440;

/// The palette index for land outside any block. The other fixed indices follow, and then the blocks' colours.
const LAND_COLOUR_INDEX: u8 = 0;
const LAND_IN_BLOCK_COLOUR_INDEX: u8 = 1;
const OUTLINE_COLOUR_INDEX: u8 = 2;
const LARGEST_BLOCK_COLOUR_INDEX: u8 = 3;
const FIXED_COLOURS: [[u8; 3]; 4] = [[0xf4; 3], [0xc8; 3], [0x28; 3], [0xe0, 0x10, 0x10]];
const BLOCK_COLOURS: [[u8; 3]; 7] = [
    [0x5b, 0x9b, 0xd5],
    [0x7f, 0xcd, 0xbb],
    [0xb3, 0xa2, 0xd9],
    [0x9e, 0xd3, 0xf0],
    [0x3f, 0xa7, 0xa0],
    [0xe8, 0xd2, 0x8a],
    [0xa6, 0xd0, 0x82],
];

/// Writes the plan's blocks as a PNG, with the first row of the grid at the top.
pub fn write_png(domain: &Domain, blocks: &[GridBlock], out: impl Write) -> std::io::Result<()> {
    let longer = domain.nx().max(domain.ny());
    // A cell is a whole number of pixels, or a pixel shows one cell of several.
    let (pixels, cells) = if longer <= LONGER_SIDE_PIXELS {
        (LONGER_SIDE_PIXELS / longer, 1)
    } else {
        (1, longer.div_ceil(LONGER_SIDE_PIXELS))
    };
    let pixel = |cell: u32| (cell * pixels).div_ceil(cells);
    let (width, height) = (pixel(domain.nx()), pixel(domain.ny()));
    let mut image = vec![LAND_COLOUR_INDEX; width as usize * height as usize];
    let largest = blocks.iter().copied().max_by_key(GridBlock::area).filter(|_| blocks.len() > 1);
    for (block, colour) in blocks.iter().zip((FIXED_COLOURS.len() as u8..).take(BLOCK_COLOURS.len()).cycle())
    {
        let (x0, y0, x1, y1) = (pixel(block.x0), pixel(block.y0), pixel(block.x1), pixel(block.y1));
        let is_roomy = (x1 - x0).min(y1 - y0) > 3;
        for (x, y) in (y0..y1).flat_map(|y| (x0..x1).map(move |x| (x, y))) {
            let from_edge = (x - x0).min(y - y0).min(x1 - 1 - x).min(y1 - 1 - y);
            image[(y * width + x) as usize] =
                match domain.is_effective(x * cells / pixels, y * cells / pixels) {
                    _ if largest == Some(*block) && from_edge < 2 => LARGEST_BLOCK_COLOUR_INDEX,
                    _ if is_roomy && from_edge == 0 => OUTLINE_COLOUR_INDEX,
                    true => colour,
                    false => LAND_IN_BLOCK_COLOUR_INDEX,
                };
        }
    }
    let mut encoder = png::Encoder::new(out, width, height);
    encoder.set_color(png::ColorType::Indexed);
    encoder.set_palette([&FIXED_COLOURS[..], &BLOCK_COLOURS[..]].concat().concat());
    let mut writer = encoder.write_header()?;
    writer.write_image_data(&image)?;
    Ok(writer.finish()?)
}
