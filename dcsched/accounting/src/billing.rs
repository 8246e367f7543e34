//! The charge and the GPU time of jobs. Both advance with a job's core time, in the proportions of what it holds, so
//! whatever is taken off the core time, such as a pause, is taken off them too.

use dc_model::cluster::BilledResources;
use dc_model::layouts;
use dc_model::stored::StoredFormat;

/// One job's charge and GPU time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobBill {
    pub current: BilledResources,
    /// The most of each resource in the present run. It is zero from a requeue until the next run is billed.
    pub peak: BilledResources,
    /// The job's core time when `current` began, and the charge and GPU time until then.
    core_ms: u64,
    charge_ms: u64,
    gpu_ms: u64,
}

impl JobBill {
    /// Core time from before the first bill is charged without weights.
    pub(crate) fn new(core_ms: u64, current: BilledResources) -> Self {
        let gpu_ms = core_ms.saturating_mul(current.gpus_milli) / 1000 / current.cores.max(1);
        Self { current, peak: current, core_ms, charge_ms: core_ms, gpu_ms }
    }

    pub(crate) fn change(&mut self, core_ms: u64, current: BilledResources) {
        let [charge_ms, gpu_ms] = self.charge_and_gpu_ms(core_ms);
        let peak = self.peak.max_of_each(current);
        *self = Self { current, peak, core_ms, charge_ms, gpu_ms };
    }

    /// Whether the present run has been billed.
    #[must_use]
    pub fn has_peak(&self) -> bool {
        self.peak.cores > 0
    }

    /// The charge and the GPU time that go with this core time.
    #[must_use]
    pub fn charge_and_gpu_ms(&self, core_ms: u64) -> [u64; 2] {
        let (more_ms, held) = (i128::from(core_ms) - i128::from(self.core_ms), self.current);
        [(self.charge_ms, held.billing_milli), (self.gpu_ms, held.gpus_milli)].map(|(before_ms, milli)| {
            let since_ms = more_ms.saturating_mul(milli.into()) / (1000 * i128::from(held.cores.max(1)));
            (i128::from(before_ms) + since_ms).clamp(0, u64::MAX.into()) as u64
        })
    }
}

layouts! { StoredFormat; struct JobBill { current, peak, core_ms, charge_ms, gpu_ms } }
