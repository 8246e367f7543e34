//! Learns a kernel's run time on a node as `a + b · cells` nanoseconds. The fit is least squares over integer sums, so
//! every machine predicts alike and the observations of several runs can be added up.

use dc_model::CostSums;
use dc_model::cost::{CELL_COUNT_BITS, OBSERVATION_WEIGHT, TIME_NS_BITS};

/// Fractional bits of a fixed-point slope.
const SLOPE_FRACTION_BITS: u32 = 24;
/// With this many observations or more, outliers are capped at a multiple of the expected time plus the mean time.
const OUTLIER_CAP_OBSERVATIONS_MIN: u64 = 8;
const OUTLIER_FACTOR: u64 = 2;
/// A line is fitted only if the variance of the observed cell counts is at least their squared mean divided by this: a
/// standard deviation of an eighth of the mean. Counts closer together give only noise for the slope.
const MIN_VARIANCE_DIVISOR: u128 = 64;

/// Predicts a kernel's run time on a node: by a linear fit where the data allow one, else by the mean time per cell.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CostModel {
    sums: CostSums,
}

impl From<CostSums> for CostModel {
    /// Restores a cost model from stored sums. Impossible sums give a model without observations.
    fn from(sums: CostSums) -> Self {
        Self { sums: if sums.is_plausible() { sums } else { CostSums::default() } }
    }
}

impl CostModel {
    /// Adds an observation: a subtask of `cells` cells took `ns` nanoseconds. With several cores, pass the cells per
    /// core.
    pub fn observe(&mut self, cells: u64, ns: u64) {
        if cells == 0 {
            return;
        }
        let ns = ns.min(self.outlier_cap_ns(cells)).min(1 << TIME_NS_BITS);
        let bits = u64::BITS - cells.leading_zeros();
        let shift = bits.saturating_sub(CELL_COUNT_BITS).max(self.sums.shift);
        let (w, x, y) = (u128::from(OBSERVATION_WEIGHT), u128::from(cells >> shift), u128::from(ns));
        self.sums.add(CostSums {
            shift,
            weight: OBSERVATION_WEIGHT,
            x: w * x,
            y: w * y,
            xx: w * x * x,
            xy: w * x * y,
        });
    }

    /// Merges the observations of another model.
    pub fn add(&mut self, other: &Self) {
        self.sums.add(other.sums);
    }

    /// Limits the weight of past observations to this count, so that newer ones soon outweigh them.
    pub fn limit_weight(&mut self, observations: u64) {
        self.sums.cap_weight(observations);
    }

    /// The number of observations behind the model.
    #[must_use]
    pub fn observations(&self) -> u64 {
        self.sums.observations()
    }

    /// The least-squares sums, for storage.
    #[must_use]
    pub fn sums(&self) -> CostSums {
        self.sums
    }

    /// The predicted time for this many cells, in nanoseconds; `None` before the first observation.
    #[must_use]
    pub fn predict_ns(&self, cells: u64) -> Option<u64> {
        if self.sums.weight == 0 {
            return None;
        }
        let ns = match self.linear_fit() {
            Some((base_ns, slope)) => base_ns.saturating_add(self.apply_slope(slope, cells)),
            // All cells were fewer than a unit: no slope can be computed.
            None => self.apply_slope(self.mean_slope().unwrap_or(0), cells),
        };
        Some(u64::try_from(ns).unwrap_or(u64::MAX))
    }

    /// Predicts the time in ns to finish `remaining` on `slots` slots, at least that of the longest subtask. Each entry
    /// is a subtask's remaining cells, running subtasks included.
    #[must_use]
    pub fn predict_end_ns(&self, remaining: impl IntoIterator<Item = u64>, slots: u32) -> Option<u64> {
        let (mut sum, mut longest) = (0u128, 0);
        for cells in remaining {
            let ns = self.predict_ns(cells)?;
            sum += u128::from(ns);
            longest = longest.max(ns);
        }
        let share = sum.div_ceil(u128::from(slots.max(1)));
        Some(u64::try_from(share).unwrap_or(u64::MAX).max(longest))
    }

    /// The longest run time, in ns, that is recorded for a subtask with this many cells. Longer times are attributed to
    /// the environment.
    fn outlier_cap_ns(&self, cells: u64) -> u64 {
        if self.sums.weight < OUTLIER_CAP_OBSERVATIONS_MIN * OBSERVATION_WEIGHT {
            return u64::MAX;
        }
        let mean_ns = u64::try_from(self.sums.y / u128::from(self.sums.weight)).unwrap_or(u64::MAX);
        let expected_ns = self.predict_ns(cells).unwrap_or(u64::MAX);
        expected_ns.saturating_mul(OUTLIER_FACTOR).saturating_add(mean_ns)
    }

    /// Fits run time as `a + b · cells`. Returns `a` in ns and `b` in 2^-24 ns per unit of cells, if both are at least
    /// 0 and the cell counts vary enough.
    fn linear_fit(&self) -> Option<(u128, u128)> {
        let CostSums { x, y, xx, xy, .. } = self.sums;
        let n = u128::from(self.sums.weight);
        // All products stay below 2^(22 + 22 + 28 + 52) = 2^124.
        let spread = (n * xx).checked_sub(x * x).filter(|spread| *spread > 0)?;
        if spread < x * x / MIN_VARIANCE_DIVISOR {
            return None;
        }
        let rise = (n * xy).checked_sub(x * y)?;
        let whole = rise.leading_zeros().min(SLOPE_FRACTION_BITS);
        let slope = ((rise << whole) / spread) << (SLOPE_FRACTION_BITS - whole);
        let base = y.checked_sub(slope.checked_mul(x)? >> SLOPE_FRACTION_BITS)?;
        Some((base / n, slope))
    }

    /// The mean time of a unit of cells, in 2^-24 ns.
    fn mean_slope(&self) -> Option<u128> {
        (self.sums.y << SLOPE_FRACTION_BITS).checked_div(self.sums.x)
    }

    fn apply_slope(&self, slope: u128, cells: u64) -> u128 {
        slope.saturating_mul(u128::from(cells)) >> (SLOPE_FRACTION_BITS + self.sums.shift)
    }
}

#[cfg(test)]
#[path = "cost_model_tests.rs"]
mod tests;
