//! Counts what the scheduler has done since its start, for sdiag. Steps count as no jobs, and an array counts once.

use crate::daemon::clock;
use dc_model::cluster::ClusterRecord;
use dc_model::cluster::query::statistics::SchedulerStatistics;
use dc_model::{JobEndState, Tick};
use dcsched_core::cluster::{Cluster, JobView, PassCounts};

pub struct StatisticsCounter {
    counts: SchedulerStatistics,
}

impl StatisticsCounter {
    pub fn new() -> Self {
        Self { counts: SchedulerStatistics { since_ms: clock::unix_ms(), ..SchedulerStatistics::default() } }
    }

    /// Notes the time of a step of the core that `began` then, if it has made a pass.
    #[inline]
    pub fn on_step(&mut self, passes: PassCounts, began: Tick) {
        let counts = &mut self.counts;
        if passes.passes == counts.passes {
            return;
        }
        counts.passes = passes.passes;
        counts.examined = passes.examined;
        counts.backfilled = passes.backfilled;
        counts.last_pass_us = clock::now().saturating_sub(began) / 1000;
        counts.longest_pass_us = counts.longest_pass_us.max(counts.last_pass_us);
        counts.all_passes_us += counts.last_pass_us;
    }

    #[inline]
    pub fn on_decision(&mut self, core: &Cluster, decision: &ClusterRecord) {
        match decision {
            ClusterRecord::Submitted { resource_request, .. } if resource_request.allocation.is_none() => {
                self.counts.submitted += 1;
            }
            ClusterRecord::JobBegan { job, .. } => {
                let is_job = matches!(core.tables().job(*job), Some(view) if view.resource_request().allocation.is_none());
                self.counts.started += u64::from(is_job);
            }
            _ => {}
        }
    }

    pub fn on_ended(&mut self, view: &JobView<'_>, state: JobEndState) {
        match state {
            _ if view.resource_request().allocation.is_some() => {}
            JobEndState::Completed => self.counts.completed += 1,
            JobEndState::Cancelled => self.counts.cancelled += 1,
            _ => self.counts.failed += 1,
        }
    }

    /// `unwritten` is the number of entries that the accounting database lacks.
    pub fn statistics(&self, unwritten: usize) -> SchedulerStatistics {
        SchedulerStatistics { unwritten: unwritten as u64, ..self.counts }
    }
}
