//! The numerical scheme: shallow water on the sea cells of the sphere. README has the equations; `scheme.c` is the same in C,
//! and gives the same bits.

use std::f64::consts::PI;

const RADIUS: f64 = 6.37122e6;
const GRAVITY: f64 = 9.80616;
const ROTATION: f64 = 7.292e-5;
/// The depth of the sea at rest, in m.
const DEPTH: f64 = 4000.0;
const WALL_DEG: f64 = 80.0;

/// The number of fields: h, u and v.
pub const FIELDS: usize = 3;

/// The whole grid. Row 0 is the northernmost, column 0 begins at 180 W. Angles are in radians, indexed by row.
pub struct Grid {
    pub nx: usize,
    /// 1 / a cell's width at the equator, 1 / its height, in 1/m.
    per_dx: f64,
    per_dy: f64,
    latitude: Vec<f64>,
    cos_centre: Vec<f64>,
    /// Cosine of the latitude at the cells' northern edges.
    cos_north: Vec<f64>,
    coriolis_north: Vec<f64>,
}

impl Grid {
    pub fn new(nx: u32, ny: u32) -> Self {
        let (columns, rows) = (f64::from(nx), f64::from(ny));
        let latitude: Vec<f64> = (0..ny).map(|y| PI * (0.5 - (f64::from(y) + 0.5) / rows)).collect();
        let north: Vec<f64> = (0..ny).map(|y| PI * (0.5 - f64::from(y) / rows)).collect();
        Self {
            nx: nx as usize,
            per_dx: columns / (2.0 * PI * RADIUS),
            per_dy: rows / (PI * RADIUS),
            cos_centre: latitude.iter().map(|l| l.cos()).collect(),
            latitude,
            cos_north: north.iter().map(|l| l.cos()).collect(),
            coriolis_north: north.iter().map(|l| 2.0 * ROTATION * l.sin()).collect(),
        }
    }

    /// Whether a row lies between the walls at 80 N and 80 S.
    pub fn is_between_walls(&self, row: usize) -> bool {
        self.latitude[row].abs() < WALL_DEG * PI / 180.0
    }

    /// The longest stable step, in seconds.
    pub fn longest_step(&self) -> f64 {
        let row = (0..self.latitude.len()).find(|row| self.is_between_walls(*row)).unwrap_or(0);
        0.6 * (self.cos_centre[row] / self.per_dx).min(1.0 / self.per_dy) / (GRAVITY * DEPTH).sqrt()
    }
}

/// A part of the grid, with a halo of one cell on each side. Cells lie row by row: cell i has i - 1 in the west, i + 1 in the
/// east, i - width in the north and i + width in the south.
pub struct Block {
    /// Columns x0 <= x < x1, rows y0 <= y < y1: x0, y0, x1, y1.
    pub corners: [i32; 4],
    pub width: usize,
    pub height: usize,
    /// The sea cells between the walls.
    pub sea: Vec<bool>,
    /// h, u and v, one after another; u is at a cell's eastern edge, v at its northern.
    pub state: Vec<f64>,
    /// The state at the beginning of the step.
    pub start: Vec<f64>,
    next: Vec<f64>,
}

/// A hill of water, 5 m high and some 500 km wide, off Japan.
fn hill(longitude: f64, latitude: f64) -> f64 {
    let (east, north, width) = (145.0 * PI / 180.0, 38.0 * PI / 180.0, 500e3);
    let cosine = latitude.sin() * north.sin() + latitude.cos() * north.cos() * (longitude - east).cos();
    DEPTH + 5.0 * (-2.0 * (1.0 - cosine) * (RADIUS / width) * (RADIUS / width)).exp()
}

/// Williamson's second case: see `scheme.c`.
fn steady_depth(latitude: f64, speed: f64) -> f64 {
    let sine = latitude.sin();
    (2.94e4 - (RADIUS * ROTATION * speed + 0.5 * speed * speed) * sine * sine) / GRAVITY
}

impl Block {
    pub fn new(corners: [i32; 4]) -> Self {
        let (width, height) =
            ((corners[2] - corners[0]) as usize + 2, (corners[3] - corners[1]) as usize + 2);
        let state = vec![0.0; FIELDS * width * height];
        Self { corners, width, height, sea: Vec::new(), start: state.clone(), next: Vec::new(), state }
    }

    /// Fills h, u and v. The halo of `sea` must be filled.
    pub fn start_from(&mut self, steady: bool, grid: &Grid) {
        let speed = 2.0 * PI * RADIUS / (12.0 * 86400.0);
        let cells = self.sea.len();
        self.state[..cells].fill(DEPTH);
        self.state[cells..].fill(0.0);
        for row in 1..self.height - 1 {
            let y = self.corners[1] as usize + row - 1;
            for column in (1..self.width - 1).filter(|column| self.sea[row * self.width + column]) {
                let i = row * self.width + column;
                let x = f64::from(self.corners[0]) + column as f64;
                let longitude = PI * ((x - 0.5) * 2.0 / grid.nx as f64 - 1.0);
                if !steady {
                    self.state[i] = hill(longitude, grid.latitude[y]);
                    continue;
                }
                self.state[i] = steady_depth(grid.latitude[y], speed);
                if self.sea[i + 1] {
                    self.state[cells + i] = speed * grid.cos_centre[y];
                }
            }
        }
        self.next.clone_from(&self.state);
    }

    /// One of the three stages of a step: state = start + seconds * tendency(state). The state's halo must be filled.
    pub fn advance(&mut self, grid: &Grid, seconds: f64) {
        let (w, cells, sea) = (self.width, self.sea.len(), &self.sea);
        let (h, velocity) = self.state.split_at(cells);
        let (u, v) = velocity.split_at(cells);
        let (start, next) = (&self.start, &mut self.next);

        // Water that flows through the eastern and the northern edge of a cell, in m2/s.
        let flux_east = |i: usize| u[i] * 0.5 * (h[i] + h[i + 1]);
        let flux_north = |i: usize| v[i] * 0.5 * (h[i] + h[i - w]);
        // Potential and kinetic energy of a cell, for each kg.
        let energy = |i: usize| {
            GRAVITY * h[i] + 0.25 * (u[i] * u[i] + u[i - 1] * u[i - 1] + v[i] * v[i] + v[i + w] * v[i + w])
        };
        // Potential vorticity at the north-eastern corner of a cell in row y of the grid.
        let vorticity = |i: usize, y: usize| {
            let along = (v[i + 1] - v[i]) * grid.per_dx;
            let across = (u[i - w] * grid.cos_centre[y - 1] - u[i] * grid.cos_centre[y]) * grid.per_dy;
            let depth = 0.25 * (h[i] + h[i + 1] + h[i - w] + h[i - w + 1]);
            (grid.coriolis_north[y] * grid.cos_north[y] + along - across) / (grid.cos_north[y] * depth)
        };

        for row in 1..self.height - 1 {
            let y = self.corners[1] as usize + row - 1;
            let per_cos = 1.0 / grid.cos_centre[y];
            // Land costs nothing.
            for i in (row * w + 1..row * w + w - 1).filter(|i| sea[*i]) {
                let out_east = flux_east(i) - flux_east(i - 1);
                let out_north = flux_north(i) * grid.cos_north[y] - flux_north(i + w) * grid.cos_north[y + 1];
                next[i] = start[i] - seconds * (out_east * grid.per_dx + out_north * grid.per_dy) * per_cos;

                let (here, corner) = (energy(i), vorticity(i, y));
                if sea[i + 1] {
                    let turning = 0.5 * (corner + vorticity(i + w, y + 1));
                    let flux = 0.25
                        * (flux_north(i) + flux_north(i + 1) + flux_north(i + w) + flux_north(i + w + 1));
                    let slope = (energy(i + 1) - here) * grid.per_dx * per_cos;
                    next[cells + i] = start[cells + i] + seconds * (turning * flux - slope);
                }
                if sea[i - w] {
                    let turning = 0.5 * (corner + vorticity(i - 1, y));
                    let flux =
                        0.25 * (flux_east(i) + flux_east(i - 1) + flux_east(i - w) + flux_east(i - w - 1));
                    let slope = (energy(i - w) - here) * grid.per_dy;
                    next[2 * cells + i] = start[2 * cells + i] - seconds * (turning * flux + slope);
                }
            }
        }
        std::mem::swap(&mut self.state, &mut self.next);
    }
}
