//! MOM's way to divide a grid: a regular layout of tiles, of which those far from any sea are masked.

use super::ExportError;
use dc_domain::Domain;
use std::ops::Range;

/// The shortest side of a tile: MOM's halo must fit into it.
pub const SIDE_MIN: u32 = 4;
/// The largest number of ranks for which a layout is searched.
pub const RANKS_MAX: u32 = 1 << 14;
/// The largest grid; its sums take 4 bytes a cell.
pub const CELLS_MAX: u64 = 1 << 28;
/// A tile with sea within this many cells is not masked, because its halo reads them. MOM6 uses the same width.
const HALO: u32 = 2;
/// Cells that the halos on both sides add to a tile's side when sizes are compared.
const MARGIN: u64 = 2 * SIDE_MIN as u64;
/// A tile's longer side is at most this many times its shorter one, where any layout allows it.
const ASPECT_MAX: u64 = 4;

/// The sizes of the `parts` tiles into which MOM cuts `cells` cells: mirrored where both numbers allow that, else the
/// larger ones first. Empty if a tile would have no cell.
#[must_use]
pub fn sizes(cells: u32, parts: u32) -> Vec<u32> {
    let is_mirrored = match (cells % 2, parts % 2) {
        (0, 0) | (1, 1) => true,
        (0, _) => parts < cells / 2,
        _ => false,
    };
    let mut sizes = vec![0; parts as usize];
    let (mut left, mut at) = (cells, 0);
    let mut open = parts;
    while open > 0 {
        let size = left.div_ceil(open);
        sizes[at] = size;
        left -= size;
        open -= 1;
        if is_mirrored && open > 0 {
            let other = parts as usize - 1 - at;
            sizes[other] = size.min(left);
            left -= size.min(left);
            open -= 1;
        }
        at += 1;
    }
    if left > 0 || sizes.contains(&0) { Vec::new() } else { sizes }
}

/// A layout, and the tiles that may be masked.
#[derive(Debug)]
pub struct Layout {
    pub nx: u32,
    pub ny: u32,
    /// Column and row of each land tile, counted from 0, in row order.
    pub dry: Vec<(u32, u32)>,
}

impl Layout {
    /// The number of tiles, which is the most ranks that the layout can use.
    #[must_use]
    pub fn most(&self) -> u32 {
        self.nx * self.ny
    }

    #[must_use]
    pub fn least(&self) -> u32 {
        self.most() - self.dry.len() as u32
    }
}

/// A summed-area table that counts the effective cells of any rectangle.
pub struct Sea {
    nx: u32,
    ny: u32,
    /// Effective cells above and left of each corner of a cell.
    sums: Vec<u32>,
}

impl Sea {
    pub fn of(domain: &Domain) -> Result<Self, ExportError> {
        let (nx, ny) = (domain.nx(), domain.ny());
        if u64::from(nx) * u64::from(ny) > CELLS_MAX {
            return Err(ExportError::TooLarge);
        }
        let width = nx as usize + 1;
        let mut sums = vec![0; width * (ny as usize + 1)];
        for y in 0..ny {
            let row = (y as usize + 1) * width;
            let mut in_row = 0;
            for (x, is_sea) in (1..).zip(domain.row_mask(y, 0..nx)) {
                in_row += u32::from(is_sea);
                sums[row + x] = sums[row + x - width] + in_row;
            }
        }
        Ok(Self { nx, ny, sums })
    }

    fn count(&self, xs: &Range<u32>, ys: &Range<u32>) -> u32 {
        let at = |x: u32, y: u32| self.sums[y as usize * (self.nx as usize + 1) + x as usize];
        at(xs.end, ys.end) + at(xs.start, ys.start) - at(xs.start, ys.end) - at(xs.end, ys.start)
    }

    /// Whether there is sea in a tile or within its halo. The grid may be closed in x, and folded at its last row, as
    /// global ones are: what is beyond those edges counts too.
    fn is_near(&self, xs: &Range<u32>, ys: &Range<u32>) -> bool {
        let rows = ys.start.saturating_sub(HALO)..(ys.end + HALO).min(self.ny);
        let columns = xs.start.saturating_sub(HALO)..(xs.end + HALO).min(self.nx);
        let west = self.nx.saturating_sub(HALO.saturating_sub(xs.start))..self.nx;
        let east = 0..(xs.end + HALO).saturating_sub(self.nx).min(self.nx);
        if [&columns, &west, &east].into_iter().any(|columns| self.count(columns, &rows) > 0) {
            return true;
        }
        let fold = self.ny.saturating_sub((ys.end + HALO).saturating_sub(self.ny))..self.ny;
        self.count(&(self.nx - columns.end..self.nx - columns.start), &fold) > 0
    }

    /// The layout of `nx` times `ny` tiles; `None` where a tile would be empty, or more than `most` have sea.
    #[must_use]
    pub fn layout(&self, nx: u32, ny: u32, most: u32) -> Option<Layout> {
        let (columns, rows) = (ranges(&sizes(self.nx, nx)), ranges(&sizes(self.ny, ny)));
        if columns.is_empty() || rows.is_empty() {
            return None;
        }
        let mut dry = Vec::new();
        let mut wet = 0;
        for (j, ys) in (0..).zip(&rows) {
            for (i, xs) in (0..).zip(&columns) {
                if self.is_near(xs, ys) {
                    wet += 1;
                } else {
                    dry.push((i, j));
                }
            }
            if wet > most {
                return None;
            }
        }
        Some(Layout { nx, ny, dry })
    }

    /// Returns the layout for exactly `ranks` ranks whose largest tile, including its halo, is smallest.
    pub fn best(&self, ranks: u32) -> Result<Layout, ExportError> {
        if ranks > RANKS_MAX {
            return Err(ExportError::TooLarge);
        }
        let sea = u64::from(self.count(&(0..self.nx), &(0..self.ny)));
        let mut choices = Vec::new();
        for nx in 1..=(self.nx / SIDE_MIN).max(1) {
            for ny in ranks.div_ceil(nx)..=(self.ny / SIDE_MIN).max(1) {
                let (width, height) = (u64::from(self.nx.div_ceil(nx)), u64::from(self.ny.div_ceil(ny)));
                // Even tiles full of sea would be too small to hold all sea cells.
                if width * height * u64::from(ranks) < sea {
                    break;
                }
                let is_long = width.max(height) > ASPECT_MAX * width.min(height);
                choices.push((is_long, (width + MARGIN) * (height + MARGIN), nx, ny));
            }
        }
        choices.sort_unstable();
        let fitting = choices.into_iter().find_map(|(.., nx, ny)| self.layout(nx, ny, ranks));
        fitting.ok_or(ExportError::NoLayout { ranks })
    }
}

fn ranges(sizes: &[u32]) -> Vec<Range<u32>> {
    let starts = sizes.iter().scan(0, |end, size| {
        *end += size;
        Some(*end - size..*end)
    });
    starts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sides_are_cut_as_mom_cuts_them() {
        for (cells, parts, wanted) in [
            (18, 4, &[5, 4, 4, 5][..]),
            (10, 3, &[4, 2, 4]),
            (9, 3, &[3, 3, 3]),
            (9, 4, &[3, 2, 2, 2]),
            (11, 3, &[4, 3, 4]),
            (6, 3, &[2, 2, 2]),
            (5, 5, &[1, 1, 1, 1, 1]),
            (3, 4, &[]),
        ] {
            assert_eq!(sizes(cells, parts), wanted, "{cells} in {parts}");
        }
        for cells in 1..80 {
            for parts in 1..=cells {
                let sizes = sizes(cells, parts);
                assert_eq!(sizes.iter().sum::<u32>(), cells, "{cells} in {parts}: {sizes:?}");
            }
        }
    }

    #[test]
    fn sea_beside_a_tile_keeps_it() {
        // One cell of sea in the last row's left corner: across the seam and the fold it is near the right one too.
        let corner = Sea::of(&Domain::from_mask(40, 40, |x, y| (x, y) == (0, 39)).unwrap()).unwrap();
        let layout = corner.layout(4, 4, 16).unwrap();
        assert_eq!((layout.least(), layout.most()), (2, 16));
        assert!(!layout.dry.contains(&(0, 3)) && !layout.dry.contains(&(3, 3)), "{:?}", layout.dry);
        let beside = Sea::of(&Domain::from_mask(40, 40, |x, y| (x, y) == (11, 15)).unwrap()).unwrap();
        let dry = beside.layout(4, 4, 16).unwrap().dry;
        assert_eq!(dry.len(), 14, "{dry:?}");
        assert!(!dry.contains(&(0, 1)) && !dry.contains(&(1, 1)));
    }

    #[test]
    fn a_layout_has_a_tile_for_each_rank() {
        let half = Sea::of(&Domain::from_mask(120, 60, |x, _| (30..90).contains(&x)).unwrap()).unwrap();
        for ranks in 1..100 {
            let layout = half.best(ranks).unwrap();
            assert!((layout.least()..=layout.most()).contains(&ranks), "{ranks}: {layout:?}");
        }
        assert!(half.best(32).unwrap().most() > 40, "land is left out");
        assert!(matches!(half.best(10_000), Err(ExportError::NoLayout { ranks: 10_000 })));
    }
}
