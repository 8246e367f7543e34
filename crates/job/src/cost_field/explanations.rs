//! What may explain the cost of a cell where only a few large blocks were timed, as in an MPI job: its place, its row,
//! its column and its distance to the coast. Each explanation sorts the tiles of the field into classes, and the fit
//! finds a factor for each class.

use dc_domain::Domain;
use dc_model::GridBlock;

pub(super) const EXPLANATIONS: usize = 4;
/// The indices of the explanations by row and by column.
pub(super) const SINGLE_AXES: [usize; 2] = [1, 2];
/// Tiles across a block. More make sharper edges, and a slower fit.
const TILES_ACROSS_BLOCK: u32 = 32;
/// Tiles across a class of places.
const TILES_ACROSS_PLACE: usize = 3;

/// The classes of one explanation, as a grid in which neighbours are expected to cost alike.
#[derive(Clone, Copy, Debug)]
pub(super) struct CostClasses {
    /// The index of the first among the classes of all explanations.
    pub first: usize,
    pub count: usize,
    pub columns: usize,
    /// The weight of the smoothness penalty relative to the residuals of the times.
    pub stiffness: f64,
    /// A slope counts as an edge if, across all classes, it would change the logarithm of the cost by this much.
    pub steep: f64,
}

pub(super) struct CostExplanations {
    pub tile_size: (u32, u32),
    pub columns: usize,
    pub classes: [CostClasses; EXPLANATIONS],
    /// The classes of each tile, row by row.
    pub tiles: Vec<[u32; EXPLANATIONS]>,
}

impl CostExplanations {
    pub fn new(domain: &Domain, blocks: usize) -> Self {
        let (nx, ny) = (domain.nx(), domain.ny());
        let tiles = (TILES_ACROSS_BLOCK * (blocks.isqrt() as u32).clamp(4, 20)).pow(2);
        // Squares, unless the grid is narrower than those.
        let side = (domain.full_block().area() / u64::from(tiles)).isqrt().max(1) as u32;
        let tile_size = (side.max(nx.div_ceil(tiles)), side.max(ny.div_ceil(tiles)));
        let (columns, rows) = (nx.div_ceil(tile_size.0) as usize, ny.div_ceil(tile_size.1) as usize);
        let tiles: Vec<GridBlock> = super::split_by_tiles(domain.full_block(), tile_size).collect();
        let coast = coast_classes(domain, &tiles, columns);
        let count = |classes: &[usize]| classes.iter().max().map_or(1, |last| last + 1);
        let places = (columns.div_ceil(TILES_ACROSS_PLACE), rows.div_ceil(TILES_ACROSS_PLACE));
        let mut first = 0;
        // Tuned on the shapes of `bench/src/balance/shape.rs` with seeds below 1000.
        let classes = [
            (places, 15.0, 3.0),
            ((rows, 1), 3.0, 6.0),
            ((columns, 1), 3.0, 6.0),
            ((count(&coast), 1), 1.0, 6.0),
        ]
        .map(|((columns, rows), stiffness, steep)| {
            first += columns * rows;
            CostClasses { first: first - columns * rows, count: columns * rows, columns, stiffness, steep }
        });
        let classes_of = |tile: usize| {
            let (x, y) = (tile % columns, tile / columns);
            let place = y / TILES_ACROSS_PLACE * places.0 + x / TILES_ACROSS_PLACE;
            let own = [place, y, x, coast[tile]];
            std::array::from_fn(|at| (classes[at].first + own[at]) as u32)
        };
        Self { tile_size, columns, classes, tiles: (0..tiles.len()).map(classes_of).collect() }
    }

    pub fn class_count(&self) -> usize {
        self.classes.iter().map(|it| it.count).sum()
    }

    /// The index of the tile with the first cell of a block.
    pub fn tile_at(&self, block: GridBlock) -> usize {
        (block.y0 / self.tile_size.1) as usize * self.columns + (block.x0 / self.tile_size.0) as usize
    }
}

/// Classes by the logarithm of the distance to the nearest tile with a cell that is not effective.
fn coast_classes(domain: &Domain, tiles: &[GridBlock], columns: usize) -> Vec<usize> {
    let start = |tile: &GridBlock| if domain.effective_cells_in(*tile) < tile.area() { 0 } else { columns };
    let mut distances: Vec<usize> = tiles.iter().map(start).collect();
    for at in (0..tiles.len()).chain((0..tiles.len()).rev()) {
        let nearest = surrounding(at, columns, tiles.len()).map(|other| distances[other] + 1).min();
        distances[at] = distances[at].min(nearest.unwrap_or(0));
    }
    distances.into_iter().map(|distance| (distance as u64 + 1).pow(2).ilog2() as usize).collect()
}

/// The index `at` and the up to eight around it, in a grid of `count` values.
pub(super) fn surrounding(at: usize, columns: usize, count: usize) -> impl Iterator<Item = usize> + Clone {
    let around = |at: usize, end: usize| at.saturating_sub(1)..end.min(at + 2);
    around(at / columns, count / columns)
        .flat_map(move |y| around(at % columns, columns).map(move |x| y * columns + x))
}
