//! The expected starts of pending jobs. A forecast that took long is reused for a while, so that commands which poll
//! for it take a bounded share of the scheduler's time.

use crate::daemon::clock;
use dc_model::Tick;
use dc_model::cluster::query::pending::ExpectedStart;
use dcsched_core::cluster::{Cluster, ForecastStart, NodeId};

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
        self.starts = core.placement().forecast_starts();
        let took = clock::now().saturating_sub(began);
        if core.jobs().all().nth(REUSED_JOBS_MIN).is_some() {
            self.valid_until = began.saturating_add(took * REUSE_FACTOR);
        }
    }

    pub fn rows(&self, node_name: impl Fn(NodeId) -> String) -> Vec<ExpectedStart> {
        let (now, unix_ms) = (clock::now(), clock::unix_ms());
        let row = |it: &ForecastStart| ExpectedStart {
            job: it.job,
            start_ms: unix_ms + it.start.saturating_sub(now) / 1_000_000,
            nodes: it.nodes.iter().copied().map(&node_name).collect(),
        };
        self.starts.iter().map(row).collect()
    }
}
