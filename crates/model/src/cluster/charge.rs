//! What jobs are charged, and the periods of budgets. *Billing* is the rate of a charge, in cores, as in Slurm.

use crate::codec::ByteFormat;
use crate::layouts;
use serde::{Deserialize, Serialize};

/// A queue's prices, in thousandths of a core.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChargeWeights {
    pub per_core: u64,
    pub per_gib: u64,
    /// `None`: GPUs are free, and count in fair share by `priority.gpu_cores`.
    pub per_gpu: Option<u64>,
}

/// What a job holds at one time, and its billing for that.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct BilledResources {
    pub cores: u64,
    pub mem_bytes: u64,
    /// Thousandths of GPUs: a shard counts as its part of one.
    pub gpus_milli: u64,
    pub billing_milli: u64,
}

impl BilledResources {
    #[must_use]
    pub fn max_of_each(self, other: Self) -> Self {
        Self {
            cores: self.cores.max(other.cores),
            mem_bytes: self.mem_bytes.max(other.mem_bytes),
            gpus_milli: self.gpus_milli.max(other.gpus_milli),
            billing_milli: self.billing_milli.max(other.billing_milli),
        }
    }
}

impl Default for ChargeWeights {
    fn default() -> Self {
        Self { per_core: 1000, per_gib: 0, per_gpu: None }
    }
}

impl ChargeWeights {
    /// The billing is the largest of the three weighted amounts.
    #[must_use]
    pub fn bill(self, cores: u64, mem_bytes: u64, gpus_milli: u64) -> BilledResources {
        let billing_milli = cores
            .saturating_mul(self.per_core)
            .max((mem_bytes >> 20).saturating_mul(self.per_gib) >> 10)
            .max(gpus_milli.saturating_mul(self.per_gpu.unwrap_or(0)) / 1000);
        BilledResources { cores, mem_bytes, gpus_milli, billing_milli }
    }

    #[must_use]
    pub fn is_free(self) -> bool {
        (self.per_core, self.per_gib, self.per_gpu.unwrap_or(0)) == (0, 0, 0)
    }
}

/// The unit of the calendar with which an account's budgets begin anew.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum BudgetPeriod {
    Day,
    Week,
    Month,
    Quarter,
    Year,
}

impl BudgetPeriod {
    pub const KEYWORDS: [(&'static str, Self); 5] = [
        ("day", Self::Day),
        ("week", Self::Week),
        ("month", Self::Month),
        ("quarter", Self::Quarter),
        ("year", Self::Year),
    ];

    #[must_use]
    pub fn as_str(self) -> &'static str {
        Self::KEYWORDS[self as usize].0
    }
}

/// Usage in the units of budgets.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BudgetUsage {
    pub charge_ms: u64,
    pub gpu_ms: u64,
}

// Messages and files have the same layouts of these.
layouts! { [F: ByteFormat] F;
    struct ChargeWeights { per_core, per_gib, per_gpu }
    struct BilledResources { cores, mem_bytes, gpus_milli, billing_milli }
    enum BudgetPeriod: u8, "period of a budget" { 1 => Day, 2 => Week, 3 => Month, 4 => Quarter, 5 => Year }
    struct BudgetUsage { charge_ms, gpu_ms }
}
