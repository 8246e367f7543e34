//! Measured times and sums over them, from which the core estimates a kernel's cost; dc-spool keeps them between runs.

use crate::GridBlock;

/// The weight of one timing observation. Weights are counted in units of 1/4096, so that old observations can be given
/// less weight without loss of precision.
pub const OBSERVATION_WEIGHT: u64 = 1 << 12;
/// Maximum total weight of a [`CostSums`], in observations; above it, all its sums are halved.
pub const OBSERVATIONS_MAX: u64 = 1024;
/// Maximum width of the cell count of a timing observation, in bits.
pub const CELL_COUNT_BITS: u32 = 28;
/// Maximum width of a measured time, in bits. 2^52 ns are 52 days; longer times are clamped.
pub const TIME_NS_BITS: u32 = 52;

/// Weighted sums from which a kernel's cost is estimated, over observations of x cells (in units of 2^shift) that took
/// y nanoseconds. Two values with equal shifts are added field by field.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CostSums {
    /// Cells are counted in units of 2^shift, which grows with the largest observation.
    pub shift: u32,
    /// The number of observations, in units of 1/4096.
    pub weight: u64,
    pub x: u128,
    pub y: u128,
    pub xx: u128,
    pub xy: u128,
}

impl CostSums {
    /// Whether real observations can have these sums. Checked for values from files, so that calculations
    /// with them cannot overflow.
    #[must_use]
    pub fn is_plausible(&self) -> bool {
        let weight = u128::from(self.weight);
        let fits = |sum: u128, bits: u32| sum <= weight << bits;
        self.shift <= u64::BITS - CELL_COUNT_BITS
            && self.weight <= OBSERVATIONS_MAX * OBSERVATION_WEIGHT
            && fits(self.x, CELL_COUNT_BITS)
            && fits(self.y, TIME_NS_BITS)
            && fits(self.xx, 2 * CELL_COUNT_BITS)
            && fits(self.xy, CELL_COUNT_BITS + TIME_NS_BITS)
    }

    #[must_use]
    pub fn observations(&self) -> u64 {
        (self.weight + OBSERVATION_WEIGHT / 2) / OBSERVATION_WEIGHT
    }

    /// Scales the sums down to the weight of at most this many observations.
    pub fn cap_weight(&mut self, observations: u64) {
        let max = observations.min(OBSERVATIONS_MAX) * OBSERVATION_WEIGHT;
        if self.weight <= max {
            return;
        }
        let (numerator, denominator) = (u128::from(max), u128::from(self.weight));
        for sum in [&mut self.x, &mut self.y, &mut self.xx, &mut self.xy] {
            // No overflow: at most 2^(22 + 80) · 2^22.
            *sum = *sum * numerator / denominator;
        }
        self.weight = max;
    }

    /// Rescales the sums to count cells in units of 2^shift, if that is coarser than the current unit.
    pub fn coarsen_cell_unit(&mut self, shift: u32) {
        let more = shift.saturating_sub(self.shift).min(u64::BITS - 1);
        self.shift += more;
        self.x >>= more;
        self.xx = self.xx.checked_shr(2 * more).unwrap_or(0);
        self.xy >>= more;
    }

    /// Adds other sums to these. Above [`OBSERVATIONS_MAX`] all observations lose weight.
    pub fn add(&mut self, mut other: Self) {
        self.coarsen_cell_unit(other.shift);
        other.coarsen_cell_unit(self.shift);
        self.weight += other.weight;
        self.x += other.x;
        self.y += other.y;
        self.xx += other.xx;
        self.xy += other.xy;
        if self.weight > OBSERVATIONS_MAX * OBSERVATION_WEIGHT {
            self.weight /= 2;
            for sum in [&mut self.x, &mut self.y, &mut self.xx, &mut self.xy] {
                *sum /= 2;
            }
        }
    }
}

/// The time that one rank took for its work.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RankTiming {
    /// Identifies the subtask in different runs. With blocks it identifies the node, or is 0.
    pub key: u64,
    /// The subtask's block, or the blocks of an MPI rank; empty without a domain.
    pub blocks: Vec<GridBlock>,
    /// The rank's run time multiplied by its number of cores, in ns.
    pub ns: u64,
    /// Identifies the node and the first CPU of the rank; 0 if it was not bound.
    pub core_key: u64,
    /// The time may be inflated by a slow core.
    pub may_be_slow_core: bool,
}

/// Limits on the timings and runs stored for one kernel on one domain or list.
pub const TIMINGS_MAX: usize = 1 << 16;
pub const RUNS_MAX: usize = 6;

/// Timings from the recent runs of a kernel on one domain or list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KernelMeasurements {
    /// Timings by run, oldest run first.
    pub runs: Vec<Vec<RankTiming>>,
    /// The measured cost of a cell across the grid; `None` if the domain's own weights explain the times.
    pub cost_field: Option<CostField>,
    /// Whether the field before the last run predicted it hardly better than equal cells did.
    pub has_failed_prediction: bool,
    /// The standard deviation of a measured time, in thousandths of that time.
    pub noise_permille: u32,
    /// The time that a rank takes even without any cells to compute.
    pub startup_ns: u64,
    /// How much longer the last run took than its ranks' timings explain, for example for launches and messages.
    pub extra_ns: u64,
    /// Identifies the last run's node and arguments.
    pub node_key: u64,
    pub arguments_key: u64,
    /// End of the last run, in seconds since 1970.
    pub last_run_end_s: u64,
}

impl KernelMeasurements {
    /// Adds the timings of a run, and drops the oldest runs beyond [`RUNS_MAX`] and [`TIMINGS_MAX`].
    pub fn add_run(&mut self, run: Vec<RankTiming>) {
        self.runs.push(run);
        while self.runs.len() > RUNS_MAX || self.runs.iter().map(Vec::len).sum::<usize>() > TIMINGS_MAX {
            self.runs.remove(0);
        }
    }
}

/// The cost of a cell of weight 1 across a grid: one value per tile, in row-major order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CostField {
    /// The width and the height of a tile, in cells.
    pub tile_size: (u32, u32),
    /// Tiles in a row.
    pub columns: u32,
    /// Relative costs: only their ratios matter. No value is 0.
    pub values: Vec<u16>,
}

impl CostField {
    /// The relative cost of the cell at (`x`, `y`); 1 outside the tiles.
    #[must_use]
    pub fn value_at(&self, x: u32, y: u32) -> u16 {
        let (column, row) = (x / self.tile_size.0.max(1), y / self.tile_size.1.max(1));
        let at = row as usize * self.columns as usize + column as usize;
        self.values.get(at).map_or(1, |value| (*value).max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn single_observation(cells: u64, ns: u64) -> CostSums {
        let (w, x, y) = (u128::from(OBSERVATION_WEIGHT), u128::from(cells), u128::from(ns));
        CostSums { shift: 0, weight: OBSERVATION_WEIGHT, x: w * x, y: w * y, xx: w * x * x, xy: w * x * y }
    }

    #[test]
    fn adding_sums_combines_observations() {
        let mut sums = single_observation(3, 10);
        sums.add(single_observation(5, 20));
        assert_eq!(sums.observations(), 2);
        assert_eq!(sums.x, 8 * 4096);
        assert_eq!(sums.xy, 130 * 4096);
        sums.add(CostSums { shift: 1, ..single_observation(4, 7) });
        assert_eq!((sums.shift, sums.x), (1, 8 * 4096), "8 cells and 4 units of 2 cells");
        assert!(sums.is_plausible());
    }

    #[test]
    fn capping_weight_preserves_means() {
        let mut sums = CostSums::default();
        (0..100).for_each(|_| sums.add(single_observation(7, 1001)));
        sums.cap_weight(3);
        assert_eq!((sums.observations(), sums.x, sums.y), (3, 3 * 7 * 4096, 3 * 1001 * 4096));
        let before = sums;
        sums.cap_weight(3);
        assert_eq!(sums, before);
    }

    #[test]
    fn sums_stay_within_bounds() {
        let mut sums = CostSums::default();
        let largest = single_observation((1 << CELL_COUNT_BITS) - 1, 1 << TIME_NS_BITS);
        (0..5000).for_each(|_| sums.add(largest));
        assert!(sums.is_plausible());
        assert!(!CostSums { weight: u64::MAX, ..sums }.is_plausible());
        assert!(!CostSums { xy: u128::MAX, ..sums }.is_plausible());
        assert!(!CostSums { shift: 64, ..sums }.is_plausible());
    }
}
