//! Generates a mask of any size from a seed, with a fractal coast line (midpoint displacement): random
//! heights at the corners of large squares; each midpoint is the mean of its neighbours plus a displacement
//! that shrinks with the square. A square whose corners are too high or too low for any point within to cross
//! the sea level is filled at once, so the cost grows with the coast, not the area.

/// Side of the largest squares, a power of two.
const SQUARE_SIDE: u32 = 8192;
/// The largest possible height at the corners of the largest squares.
const HEIGHT_MAX: i64 = 1 << 40;
/// Each halving of the squares multiplies the displacement by this, in 16ths. Larger values give a rougher coast.
const ROUGHNESS: i64 = 10;
/// The sea level in 16ths of `HEIGHT_MAX`. Higher ground is land, so about two thirds are sea.
const SEA_LEVEL: i64 = 3;

/// A packed mask as in a P4 file: 1 is sea.
struct PackedSeaMask {
    nx: u32,
    ny: u32,
    stride: usize,
    bytes: Vec<u8>,
}

/// The raster of a generated mask, each row padded to whole bytes.
pub fn raster(nx: u32, ny: u32, seed: u64) -> Vec<u8> {
    let stride = nx.div_ceil(8) as usize;
    let mut mask = PackedSeaMask { nx, ny, stride, bytes: vec![0; stride * ny as usize] };
    for y in (0..ny).step_by(SQUARE_SIDE as usize) {
        for x in (0..nx).step_by(SQUARE_SIDE as usize) {
            let corner = |x, y| displacement(seed, x, y, HEIGHT_MAX);
            let (x1, y1) = (x + SQUARE_SIDE, y + SQUARE_SIDE);
            let corners = [corner(x, y), corner(x1, y), corner(x, y1), corner(x1, y1)];
            mask.subdivide(seed, (x, y), SQUARE_SIDE, corners, HEIGHT_MAX * ROUGHNESS / 16);
        }
    }
    mask.bytes
}

impl PackedSeaMask {
    /// `swing` is the largest displacement of the middle of a side from the mean of its ends.
    fn subdivide(&mut self, seed: u64, (x, y): (u32, u32), side: u32, corners: [i64; 4], swing: i64) {
        if x >= self.nx || y >= self.ny {
            return;
        }
        let [a, b, c, d] = corners;
        let level = HEIGHT_MAX * SEA_LEVEL / 16;
        // The sum of all displacements of this and the smaller squares.
        let reach = swing * 16 / (16 - ROUGHNESS);
        let (lowest, highest) = (a.min(b).min(c).min(d), a.max(b).max(c).max(d));
        if side == 1 || lowest - reach > level || highest + reach < level {
            if a < level {
                self.fill_sea(x, y, side);
            }
            return;
        }
        let half = side / 2;
        let middle = |p: i64, q: i64, x: u32, y: u32| (p + q) / 2 + displacement(seed, x, y, swing);
        let (north, south) = (middle(a, b, x + half, y), middle(c, d, x + half, y + side));
        let (west, east) = (middle(a, c, x, y + half), middle(b, d, x + side, y + half));
        let centre = (a + b + c + d) / 4 + displacement(seed, x + half, y + half, swing);
        let swing = swing * ROUGHNESS / 16;
        self.subdivide(seed, (x, y), half, [a, north, west, centre], swing);
        self.subdivide(seed, (x + half, y), half, [north, b, centre, east], swing);
        self.subdivide(seed, (x, y + half), half, [west, centre, c, south], swing);
        self.subdivide(seed, (x + half, y + half), half, [centre, east, south, d], swing);
    }

    /// Makes a square sea, clipped to the grid.
    fn fill_sea(&mut self, x: u32, y: u32, side: u32) {
        let end = (x + side).min(self.nx);
        for row in y..(y + side).min(self.ny) {
            let row = &mut self.bytes[row as usize * self.stride..][..self.stride];
            let mut at = x;
            while at < end {
                let next = (at / 8 + 1) * 8;
                let to = next.min(end);
                let bits = (0xff_u32 >> (at % 8)) & (0xff << (next - to));
                row[(at / 8) as usize] |= bits as u8;
                at = to;
            }
        }
    }
}

/// Between -`swing` and `swing`; depends only on the place, so that neighbouring squares agree.
fn displacement(seed: u64, x: u32, y: u32, swing: i64) -> i64 {
    let mut z = seed ^ (u64::from(x) << 32 | u64::from(y)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    let unit = ((z ^ z >> 31) >> 48) as i64 - (1 << 15);
    (swing >> 15) * unit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_mask_is_partly_sea_and_reproducible() {
        let (nx, ny) = (30_001, 15_000);
        let mask = raster(nx, ny, 7);
        let sea: u64 = mask.iter().map(|byte| u64::from(byte.count_ones())).sum();
        let all = u64::from(nx) * u64::from(ny);
        assert!(sea > all / 4 && sea < all * 9 / 10, "{sea} of {all}");
        assert_eq!(raster(300, 200, 7), raster(300, 200, 7));
        assert_ne!(raster(30_001, 99, 8), raster(30_001, 99, 7));
        let padding =
            mask.chunks(nx.div_ceil(8) as usize).all(|row| row.last().is_some_and(|b| b & 0x7f == 0));
        assert!(padding, "30,001 columns leave one bit in the last byte");
    }
}
