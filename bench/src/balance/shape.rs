//! Cost shapes from a seed: what each cell of a sea costs, how that drifts, and how fast the nodes are.

use crate::random::XorShiftRng;
use dc_domain::Domain;
use dc_model::GridBlock;
use std::f64::consts::{PI, TAU};

pub const RANKS_PER_NODE: u32 = 8;
/// The largest factor of a heavy tail. A cell that took longer than the ideal would hide the balance.
const TAIL_FACTOR_MAX: f64 = 10_000.0;

/// A factor on the cost of cells. Lengths are parts of the grid's width.
#[derive(Clone, Copy, Debug)]
enum CostFeature {
    Spot {
        centre: (f64, f64),
        radius: f64,
        height: f64,
        is_sharp: bool,
    },
    /// Cells beyond a line through `centre`.
    Edge {
        centre: (f64, f64),
        angle: f64,
        height: f64,
    },
    /// Cells near the first and the last row.
    Poles {
        width: f64,
        height: f64,
    },
    Coast {
        reach: f64,
        height: f64,
    },
    Slope {
        angle: f64,
        ratio: f64,
    },
    /// One wave of a random field.
    Wave {
        angle: f64,
        length: f64,
        phase: f64,
        log_height: f64,
    },
    /// A straight line through `centre`, such as a river or a front.
    Line {
        centre: (f64, f64),
        angle: f64,
        length: f64,
        width: f64,
        height: f64,
    },
    /// Single cells, which are this share of all.
    Scattered {
        seed: u64,
        share: f64,
        height: f64,
    },
    /// Each cell has a factor from a Pareto distribution.
    HeavyTail {
        seed: u64,
        exponent: f64,
    },
}

#[derive(Clone, Debug)]
pub struct CostShape {
    features: Vec<CostFeature>,
    /// How far spots and edges move in one unit of time.
    velocity: (f64, f64),
    /// The standard deviation of a block's time, as a part of it.
    pub noise: f64,
    /// The slow node, and the factor on its times.
    pub slow_node: Option<(u32, f64)>,
    pub name: String,
}

impl CostShape {
    /// Draws one or two kinds of features. Every fifth shape or so has a slow node.
    pub fn new(seed: u64, nodes: u32) -> Self {
        let mut rng = XorShiftRng::scrambled(seed);
        let (mut features, mut names) = (Vec::new(), Vec::new());
        for _ in 0..=rng.below(2) {
            let (kind, count) = (rng.below(6), 1 + rng.below(4));
            let (name, count) =
                [("spots", count), ("edge", 1), ("poles", 1), ("coast", 1), ("slope", 1), ("field", 12)]
                    [kind as usize];
            features.extend((0..count).map(|_| draw_feature(&mut rng, kind)));
            names.push(name);
        }
        let (angle, speed) = (rng.between(0.0, TAU), rng.between(0.02, 0.1));
        let slow_node = (rng.below(5) == 0).then(|| (rng.below(nodes.into()) as u32, rng.between(1.2, 2.0)));
        names.extend(slow_node.map(|_| "slow node"));
        let noise = rng.between(0.0, 0.02);
        Self {
            features,
            velocity: (speed * angle.cos(), speed * angle.sin()),
            noise,
            slow_node,
            name: names.join(", "),
        }
    }

    /// Draws a few very dear cells: spots, thin lines, scattered cells or a heavy tail, in turn. Half of these shapes
    /// lie on top of one of [`Self::new`].
    pub fn harsh(seed: u64, nodes: u32, sea: &Domain) -> Self {
        let mut rng = XorShiftRng::scrambled(!seed);
        let mut shape = if rng.below(2) == 0 { Self::new(seed, nodes) } else { Self::even() };
        let kind = seed % 4;
        let count = if kind < 2 { 1 + rng.below(3) } else { 1 };
        for _ in 0..count {
            shape.features.push(draw_harsh_feature(&mut rng, kind, sea));
        }
        shape.name = ["dear spots", "thin lines", "scattered cells", "heavy tail"][kind as usize].to_owned();
        shape
    }

    /// Equal cells and equal nodes.
    pub fn even() -> Self {
        Self {
            features: Vec::new(),
            velocity: (0.0, 0.0),
            noise: 0.0,
            slow_node: None,
            name: "even".to_owned(),
        }
    }

    /// Equal cells, and one node that takes 1.5 times as long.
    pub fn with_slow_node(seed: u64, nodes: u32) -> Self {
        Self {
            slow_node: Some(((seed % u64::from(nodes)) as u32, 1.5)),
            name: "slow node".to_owned(),
            ..Self::even()
        }
    }

    /// One smooth spot on the sea, on equal nodes.
    pub fn moving_spot(seed: u64, sea: &Domain) -> Self {
        let mut rng = XorShiftRng::scrambled(seed);
        let centre = draw_place_at_sea(&mut rng, sea);
        let spot = CostFeature::Spot {
            centre,
            radius: rng.between(0.04, 0.1),
            height: rng.between(2.0, 6.0),
            is_sharp: false,
        };
        Self {
            features: vec![spot],
            velocity: Self::new(seed, 1).velocity,
            name: "moving spot".to_owned(),
            ..Self::even()
        }
    }

    pub fn slowdown(&self, rank: u32) -> f64 {
        self.slow_node.filter(|(node, _)| *node == rank / RANKS_PER_NODE).map_or(1.0, |(_, factor)| factor)
    }

    /// The cost of all cells after `time` units of drift.
    pub fn cost_map(&self, sea: &Domain, coast_distances: &[u32], time: f64) -> CostMap {
        let (nx, width) = (sea.nx() as usize, f64::from(sea.nx()));
        let mut sums = vec![0.0; (nx + 1) * (sea.ny() as usize + 1)];
        let mut dearest_cell = 0.0;
        for y in 0..sea.ny() as usize {
            let mut row = 0.0;
            for x in 0..nx {
                if sea.is_effective(x as u32, y as u32) {
                    let (at, coast) = (
                        (x as f64 / width, y as f64 / width),
                        f64::from(coast_distances[y * nx + x]) / width,
                    );
                    let moved = (at.0 - self.velocity.0 * time, at.1 - self.velocity.1 * time);
                    let factor = |it: &CostFeature| it.factor(at, moved, coast, f64::from(sea.ny()) / width);
                    let cost = self.features.iter().map(factor).product::<f64>();
                    dearest_cell = cost.max(dearest_cell);
                    row += cost;
                }
                sums[(y + 1) * (nx + 1) + x + 1] = sums[y * (nx + 1) + x + 1] + row;
            }
        }
        CostMap { columns: nx + 1, sums, dearest_cell }
    }
}

fn draw_feature(rng: &mut XorShiftRng, kind: u64) -> CostFeature {
    let (centre, angle) = ((rng.between(0.05, 0.95), rng.between(0.05, 0.45)), rng.between(0.0, TAU));
    match kind {
        0 => CostFeature::Spot {
            centre,
            radius: rng.between(0.02, 0.1),
            height: rng.between(1.0, 9.0),
            is_sharp: rng.below(2) == 0,
        },
        1 => CostFeature::Edge { centre, angle, height: rng.between(0.5, 4.0) },
        2 => CostFeature::Poles { width: rng.between(0.04, 0.12), height: rng.between(1.0, 4.0) },
        3 => CostFeature::Coast { reach: rng.between(0.003, 0.03), height: rng.between(1.0, 7.0) },
        4 => CostFeature::Slope { angle, ratio: rng.between(1.5, 6.0) },
        _ => CostFeature::Wave {
            angle,
            length: rng.between(0.08, 0.6),
            phase: rng.between(0.0, TAU),
            log_height: rng.between(0.0, 0.25),
        },
    }
}

fn draw_harsh_feature(rng: &mut XorShiftRng, kind: u64, sea: &Domain) -> CostFeature {
    let cell = 1.0 / f64::from(sea.nx());
    let centre = draw_place_at_sea(rng, sea);
    let height = 20.0 * 50.0_f64.powf(rng.between(0.0, 1.0));
    // The feature's cost, as a part of that of all other cells.
    let extra = rng.between(0.03, 0.8);
    match kind {
        0 => {
            let cells = extra * sea.effective_cells() as f64 / height;
            CostFeature::Spot {
                centre,
                radius: cell * (cells / PI).sqrt(),
                height,
                is_sharp: rng.below(3) > 0,
            }
        }
        1 => CostFeature::Line {
            centre,
            angle: if rng.below(2) == 0 { rng.between(0.0, TAU) } else { rng.below(2) as f64 * PI / 2.0 },
            length: rng.between(0.1, 0.8),
            width: cell * rng.between(1.0, 3.0),
            height,
        },
        2 => {
            let share = 40.0 * 50.0_f64.powf(rng.between(0.0, 1.0)) / sea.effective_cells() as f64;
            CostFeature::Scattered { seed: rng.below(u64::MAX), share, height: extra / share }
        }
        _ => CostFeature::HeavyTail { seed: rng.below(u64::MAX), exponent: rng.between(1.0, 1.8) },
    }
}

fn draw_place_at_sea(rng: &mut XorShiftRng, sea: &Domain) -> (f64, f64) {
    loop {
        let x = rng.below(sea.nx().into()) as u32;
        let y = rng.below(sea.ny().into()) as u32;
        if sea.is_effective(x, y) {
            return (f64::from(x) / f64::from(sea.nx()), f64::from(y) / f64::from(sea.nx()));
        }
    }
}

/// A number from 0 to 1 that depends only on the seed and the place.
fn chance_at(seed: u64, (x, y): (f64, f64)) -> f64 {
    XorShiftRng::scrambled(seed ^ x.to_bits() ^ y.to_bits().rotate_left(29)).between(0.0, 1.0)
}

impl CostFeature {
    fn factor(self, at: (f64, f64), moved: (f64, f64), coast: f64, grid_height: f64) -> f64 {
        let along = |angle: f64, (x, y): (f64, f64)| x * angle.cos() + y * angle.sin();
        match self {
            Self::Spot { centre, radius, height, is_sharp } => {
                let squared =
                    ((moved.0 - centre.0).powi(2) + (moved.1 - centre.1).powi(2)) / (radius * radius);
                1.0 + height * if is_sharp { f64::from(squared < 1.0) } else { (-squared).exp() }
            }
            Self::Edge { centre, angle, height } => {
                1.0 + height * f64::from(along(angle, moved) > along(angle, centre))
            }
            Self::Poles { width, height } => {
                1.0 + height * f64::from(at.1 < width || at.1 > grid_height - width)
            }
            Self::Line { centre, angle, length, width, height } => {
                let offset = (moved.0 - centre.0, moved.1 - centre.1);
                let is_on_line = along(angle, offset).abs() < length / 2.0
                    && along(angle + PI / 2.0, offset).abs() < width / 2.0;
                1.0 + height * f64::from(is_on_line)
            }
            Self::Scattered { seed, share, height } => 1.0 + height * f64::from(chance_at(seed, at) < share),
            Self::HeavyTail { seed, exponent } => {
                chance_at(seed, at).powf(-1.0 / exponent).min(TAIL_FACTOR_MAX)
            }
            Self::Coast { reach, height } => 1.0 + height * (-coast / reach).exp(),
            Self::Slope { angle, ratio } => ratio.powf(along(angle, at)),
            Self::Wave { angle, length, phase, log_height } => {
                (log_height * (TAU * along(angle, at) / length + phase).sin()).exp()
            }
        }
    }
}

/// The costs of cells, as sums over the rectangles from the grid's corner.
#[derive(Clone, Debug)]
pub struct CostMap {
    pub columns: usize,
    pub sums: Vec<f64>,
    pub dearest_cell: f64,
}

impl CostMap {
    pub fn cost_in(&self, GridBlock { x0, y0, x1, y1 }: GridBlock) -> f64 {
        let at = |x: u32, y: u32| self.sums[y as usize * self.columns + x as usize];
        (at(x1, y1) - at(x0, y1) - at(x1, y0) + at(x0, y0)).max(0.0)
    }

    pub fn total(&self) -> f64 {
        self.sums.last().copied().unwrap_or_default()
    }
}

/// Each cell's distance to the nearest land, in steps to its eight neighbours. dc's own measure is another.
pub fn coast_distances(sea: &Domain) -> Vec<u32> {
    let (nx, ny) = (sea.nx() as usize, sea.ny() as usize);
    let start = |at: usize| if sea.is_effective((at % nx) as u32, (at / nx) as u32) { sea.nx() } else { 0 };
    let mut distances: Vec<u32> = (0..nx * ny).map(start).collect();
    for at in (0..nx * ny).chain((0..nx * ny).rev()) {
        let around = |at: usize, end: usize| at.saturating_sub(1)..end.min(at + 2);
        let near = around(at / nx, ny).flat_map(|y| around(at % nx, nx).map(move |x| y * nx + x));
        distances[at] = near.map(|other| distances[other] + 1).fold(distances[at], u32::min);
    }
    distances
}
