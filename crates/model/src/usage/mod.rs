//! The measured usage of jobs: CPU, memory, I/O and GPUs (docs/design/usage.md).

mod series;

pub use series::{SERIES_POINTS_MAX, UsageSeries};

use crate::{Attempt, SubtaskId};
use serde::{Deserialize, Serialize};

/// What processes have used since their start.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct UsageTotals {
    pub cpu_us: u64,
    /// Bytes of read and write calls, also those that a cache or a pipe served, as in Slurm.
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// The time for which GPUs computed, summed over them.
    pub gpu_us: u64,
    /// The most memory that the processes on one node held together.
    pub peak_bytes: u64,
    /// The most memory of one rank or script with its descendants: Slurm's MaxRSS.
    pub rank_peak_bytes: u64,
    /// The most GPU memory on one node.
    pub gpu_peak_bytes: u64,
}

impl UsageTotals {
    fn combine(self, other: Self, counters: fn(u64, u64) -> u64) -> Self {
        Self {
            cpu_us: counters(self.cpu_us, other.cpu_us),
            read_bytes: counters(self.read_bytes, other.read_bytes),
            written_bytes: counters(self.written_bytes, other.written_bytes),
            gpu_us: counters(self.gpu_us, other.gpu_us),
            peak_bytes: self.peak_bytes.max(other.peak_bytes),
            rank_peak_bytes: self.rank_peak_bytes.max(other.rank_peak_bytes),
            gpu_peak_bytes: self.gpu_peak_bytes.max(other.gpu_peak_bytes),
        }
    }

    /// Adds the counters, and keeps the higher peaks.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// The counters' growth since an earlier measurement, with the higher peaks.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    /// Combines two measurements of the same processes, each of which may have missed some.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        self.combine(other, u64::max)
    }
}

/// What processes use at one time. Rates are means over an interval that ends then.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct CurrentUsage {
    /// Busy cores and GPUs, in thousandths.
    pub cores_milli: u64,
    pub gpus_milli: u64,
    pub read_bytes_per_s: u64,
    pub written_bytes_per_s: u64,
    pub mem_bytes: u64,
    pub gpu_bytes: u64,
}

impl CurrentUsage {
    /// The rates of counters that grew by `growth` in `interval_ms`. Memory is left at 0.
    #[must_use]
    pub fn from_growth(growth: UsageTotals, interval_ms: u64) -> Self {
        let ms = interval_ms.max(1);
        Self {
            cores_milli: growth.cpu_us / ms,
            gpus_milli: growth.gpu_us / ms,
            read_bytes_per_s: growth.read_bytes.saturating_mul(1000) / ms,
            written_bytes_per_s: growth.written_bytes.saturating_mul(1000) / ms,
            ..Self::default()
        }
    }

    /// The load of the GPUs. Those that cannot be measured report neither load nor memory.
    #[must_use]
    pub fn known_gpus_milli(self) -> Option<u64> {
        if self.gpus_milli == 0 && self.gpu_bytes == 0 { None } else { Some(self.gpus_milli) }
    }

    fn to_array(self) -> [u64; 6] {
        let Self { cores_milli, gpus_milli, read_bytes_per_s, written_bytes_per_s, mem_bytes, gpu_bytes } =
            self;
        [cores_milli, gpus_milli, read_bytes_per_s, written_bytes_per_s, mem_bytes, gpu_bytes]
    }

    fn from_array(values: [u64; 6]) -> Self {
        let [cores_milli, gpus_milli, read_bytes_per_s, written_bytes_per_s, mem_bytes, gpu_bytes] = values;
        Self { cores_milli, gpus_milli, read_bytes_per_s, written_bytes_per_s, mem_bytes, gpu_bytes }
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        let (own, other) = (self.to_array(), other.to_array());
        Self::from_array(std::array::from_fn(|at| own[at].saturating_add(other[at])))
    }

    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        let (own, other) = (self.to_array(), other.to_array());
        Self::from_array(std::array::from_fn(|at| own[at].saturating_sub(other[at])))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Usage {
    pub totals: UsageTotals,
    /// All 0 while nothing runs, and before the first sample.
    pub current: CurrentUsage,
}

impl Usage {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self { totals: self.totals.plus(other.totals), current: self.current.plus(other.current) }
    }
}

/// One measurement by a starter.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct UsageSample {
    /// The script or array task that was measured; `None` for all ranks that the starter has run.
    pub script: Option<(SubtaskId, Attempt)>,
    /// The time since the previous sample, or since the start.
    pub interval_ms: u64,
    pub usage: Usage,
}
