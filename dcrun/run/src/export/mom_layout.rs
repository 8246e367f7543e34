//! Divides a grid as the ocean model MOM does: into a regular layout of tiles, of which those far from any sea are
//! masked.

use super::PlanExportError;
use dc_domain::Domain;
use std::ops::Range;

/// The minimum side length of a MOM tile, in cells. MOM's halo must fit into it.
pub(crate) const TILE_SIDE_MIN: u32 = 4;
/// The largest number of ranks for which a MOM tile layout is searched.
pub(crate) const LAYOUT_RANKS_MAX: u32 = 1 << 14;
/// The most cells of a grid for which a MOM layout is computed. Its summed-area table takes 4 bytes per cell.
pub(crate) const GRID_CELLS_MAX: u64 = 1 << 28;
/// The halo width in cells, the same as MOM6 uses. A tile with sea within this distance is not masked, because its halo
/// reads those cells.
const HALO_WIDTH_CELLS: u32 = 2;
/// Cells that the halos on both sides add to a tile's side when sizes are compared.
const HALO_MARGIN_CELLS: u64 = 2 * TILE_SIDE_MIN as u64;
/// A tile's longer side is at most this many times its shorter one, where any layout allows it.
const TILE_ASPECT_MAX: u64 = 4;

/// Returns the sizes of the `parts` tiles into which MOM cuts an axis of `cells` cells. They are symmetric where both
/// numbers allow that, and otherwise the larger ones come first. Empty if a tile would have no cell.
#[must_use]
pub(crate) fn tile_sizes(cells: u32, parts: u32) -> Vec<u32> {
    let is_mirrored = match (cells % 2, parts % 2) {
        (0, 0) | (1, 1) => true,
        (0, _) => parts < cells / 2,
        _ => false,
    };
    let mut tile_sizes = vec![0; parts as usize];
    let (mut left, mut at) = (cells, 0);
    let mut open = parts;
    while open > 0 {
        let size = left.div_ceil(open);
        tile_sizes[at] = size;
        left -= size;
        open -= 1;
        if is_mirrored && open > 0 {
            let other = parts as usize - 1 - at;
            tile_sizes[other] = size.min(left);
            left -= size.min(left);
            open -= 1;
        }
        at += 1;
    }
    if left > 0 || tile_sizes.contains(&0) { Vec::new() } else { tile_sizes }
}

/// A MOM layout of `nx` by `ny` tiles, and the land tiles that may be masked.
#[derive(Debug)]
pub(crate) struct MomLayout {
    pub nx: u32,
    pub ny: u32,
    /// Column and row of each land tile, counted from 0, in row order.
    pub land_tiles: Vec<(u32, u32)>,
}

impl MomLayout {
    /// The number of tiles, which is the most ranks that the layout can use.
    #[must_use]
    pub(crate) fn max_ranks(&self) -> u32 {
        self.nx * self.ny
    }

    #[must_use]
    pub(crate) fn min_ranks(&self) -> u32 {
        self.max_ranks() - self.land_tiles.len() as u32
    }
}

/// A summed-area table that counts the effective cells of any rectangle.
pub(crate) struct SeaCellTable {
    nx: u32,
    ny: u32,
    /// For each cell corner, the number of effective cells above and to the left of it.
    sums: Vec<u32>,
}

impl SeaCellTable {
    pub(crate) fn from_domain(domain: &Domain) -> Result<Self, PlanExportError> {
        let (nx, ny) = (domain.nx(), domain.ny());
        if u64::from(nx) * u64::from(ny) > GRID_CELLS_MAX {
            return Err(PlanExportError::TooLarge);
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

    fn count_sea_cells(&self, xs: &Range<u32>, ys: &Range<u32>) -> u32 {
        let at = |x: u32, y: u32| self.sums[y as usize * (self.nx as usize + 1) + x as usize];
        at(xs.end, ys.end) + at(xs.start, ys.start) - at(xs.start, ys.end) - at(xs.end, ys.start)
    }

    /// Whether there is sea in a tile or within its halo. The grid may be closed in x, and folded at its last row, as
    /// global ones are: what is beyond those edges counts too.
    fn has_sea_nearby(&self, xs: &Range<u32>, ys: &Range<u32>) -> bool {
        let rows = ys.start.saturating_sub(HALO_WIDTH_CELLS)..(ys.end + HALO_WIDTH_CELLS).min(self.ny);
        let columns = xs.start.saturating_sub(HALO_WIDTH_CELLS)..(xs.end + HALO_WIDTH_CELLS).min(self.nx);
        let west = self.nx.saturating_sub(HALO_WIDTH_CELLS.saturating_sub(xs.start))..self.nx;
        let east = 0..(xs.end + HALO_WIDTH_CELLS).saturating_sub(self.nx).min(self.nx);
        if [&columns, &west, &east].into_iter().any(|columns| self.count_sea_cells(columns, &rows) > 0) {
            return true;
        }
        let fold = self.ny.saturating_sub((ys.end + HALO_WIDTH_CELLS).saturating_sub(self.ny))..self.ny;
        self.count_sea_cells(&(self.nx - columns.end..self.nx - columns.start), &fold) > 0
    }

    /// Builds the MOM layout of `nx` by `ny` tiles. Returns `None` if a tile would be empty, or if more than `most`
    /// tiles have sea.
    #[must_use]
    pub(crate) fn layout(&self, nx: u32, ny: u32, most: u32) -> Option<MomLayout> {
        let (columns, rows) =
            (sizes_to_ranges(&tile_sizes(self.nx, nx)), sizes_to_ranges(&tile_sizes(self.ny, ny)));
        if columns.is_empty() || rows.is_empty() {
            return None;
        }
        let mut land_tiles = Vec::new();
        let mut wet = 0;
        for (j, ys) in (0..).zip(&rows) {
            for (i, xs) in (0..).zip(&columns) {
                if self.has_sea_nearby(xs, ys) {
                    wet += 1;
                } else {
                    land_tiles.push((i, j));
                }
            }
            if wet > most {
                return None;
            }
        }
        Some(MomLayout { nx, ny, land_tiles })
    }

    /// Returns the layout for exactly `ranks` ranks whose largest tile, including its halo, is smallest.
    pub(crate) fn best_layout(&self, ranks: u32) -> Result<MomLayout, PlanExportError> {
        if ranks > LAYOUT_RANKS_MAX {
            return Err(PlanExportError::TooLarge);
        }
        let sea = u64::from(self.count_sea_cells(&(0..self.nx), &(0..self.ny)));
        let mut choices = Vec::new();
        for nx in 1..=(self.nx / TILE_SIDE_MIN).max(1) {
            for ny in ranks.div_ceil(nx)..=(self.ny / TILE_SIDE_MIN).max(1) {
                let (width, height) = (u64::from(self.nx.div_ceil(nx)), u64::from(self.ny.div_ceil(ny)));
                // Even tiles full of sea would be too small to hold all sea cells.
                if width * height * u64::from(ranks) < sea {
                    break;
                }
                let is_long = width.max(height) > TILE_ASPECT_MAX * width.min(height);
                choices.push((is_long, (width + HALO_MARGIN_CELLS) * (height + HALO_MARGIN_CELLS), nx, ny));
            }
        }
        choices.sort_unstable();
        let fitting = choices.into_iter().find_map(|(.., nx, ny)| self.layout(nx, ny, ranks));
        fitting.ok_or(PlanExportError::NoLayout { ranks })
    }
}

fn sizes_to_ranges(tile_sizes: &[u32]) -> Vec<Range<u32>> {
    let starts = tile_sizes.iter().scan(0, |end, size| {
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
            assert_eq!(tile_sizes(cells, parts), wanted, "{cells} in {parts}");
        }
        for cells in 1..80 {
            for parts in 1..=cells {
                let sizes = tile_sizes(cells, parts);
                assert_eq!(sizes.iter().sum::<u32>(), cells, "{cells} in {parts}: {sizes:?}");
            }
        }
    }

    #[test]
    fn tile_next_to_sea_is_not_masked() {
        // One cell of sea in the last row's left corner: across the seam and the fold it is near the right one too.
        let corner =
            SeaCellTable::from_domain(&Domain::from_mask(40, 40, |x, y| (x, y) == (0, 39)).unwrap()).unwrap();
        let layout = corner.layout(4, 4, 16).unwrap();
        assert_eq!((layout.min_ranks(), layout.max_ranks()), (2, 16));
        assert!(
            !layout.land_tiles.contains(&(0, 3)) && !layout.land_tiles.contains(&(3, 3)),
            "{:?}",
            layout.land_tiles
        );
        let beside =
            SeaCellTable::from_domain(&Domain::from_mask(40, 40, |x, y| (x, y) == (11, 15)).unwrap())
                .unwrap();
        let land_tiles = beside.layout(4, 4, 16).unwrap().land_tiles;
        assert_eq!(land_tiles.len(), 14, "{land_tiles:?}");
        assert!(!land_tiles.contains(&(0, 1)) && !land_tiles.contains(&(1, 1)));
    }

    #[test]
    fn a_layout_has_a_tile_for_each_rank() {
        let half =
            SeaCellTable::from_domain(&Domain::from_mask(120, 60, |x, _| (30..90).contains(&x)).unwrap())
                .unwrap();
        for ranks in 1..100 {
            let layout = half.best_layout(ranks).unwrap();
            assert!((layout.min_ranks()..=layout.max_ranks()).contains(&ranks), "{ranks}: {layout:?}");
        }
        assert!(half.best_layout(32).unwrap().max_ranks() > 40, "land is left out");
        assert!(matches!(half.best_layout(10_000), Err(PlanExportError::NoLayout { ranks: 10_000 })));
    }
}
