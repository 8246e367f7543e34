//! The expected starts of pending jobs. A forecast that took long is reused for a while, so that commands which poll
//! for it take a bounded share of the scheduler's time.

use crate::daemon::clock;
use crate::daemon::node_names::node_name;
use dc_model::Tick;
use dc_model::cluster::query::pending::ExpectedStart;
use dcsched_core::cluster::forecast_starts;
use dcsched_core::cluster::{Cluster, ForecastStart};

/// A forecast is reused for this many times as long as it took.
const REUSE_FACTOR: u64 = 100;
/// With fewer jobs a forecast is cheap, and never reused.
const REUSED_JOBS_MIN: usize = 16;

#[derive(Default, Debug)]
pub(crate) struct StartForecast {
    starts: Vec<ForecastStart>,
    valid_until: Tick,
}

impl StartForecast {
    pub fn renew_if_due(&mut self, core: &Cluster) {
        let began = clock::now();
        if began < self.valid_until {
            return;
        }
        self.starts = forecast_starts(core.tables());
        let took = clock::now().saturating_sub(began);
        if core.tables().job_ids().nth(REUSED_JOBS_MIN).is_some() {
            self.valid_until = began.saturating_add(took * REUSE_FACTOR);
        }
    }

    pub fn rows(&self, core: &Cluster) -> Vec<ExpectedStart> {
        let now = clock::now();
        let unix_ms = clock::unix_ms();
        let row = |forecast: &ForecastStart| ExpectedStart {
            job: forecast.job.0,
            start_ms: unix_ms + forecast.start.saturating_sub(now) / 1_000_000,
            nodes: forecast.nodes.iter().map(|node| node_name(core, *node)).collect(),
        };
        self.starts.iter().map(row).collect()
    }
}
