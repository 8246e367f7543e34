//! Near the end of a run's time, postpones subtasks that would not finish to the next run, and starts shorter ones
//! first.

use crate::job::{Job, JobAction};
use dc_model::{StopReason, SubtaskId};

impl Job {
    /// Postpones subtasks predicted to outlast the run. Applies only after a success in this run, so that a wrong
    /// prediction cannot keep every run from starting anything. A block that will be cut down is not too long.
    pub(crate) fn postpone_long_subtasks(&mut self) {
        let Self { spec, cost_model, live, cutter: None, .. } = self else { return };
        let Some(left_ns) = live.horizon_ns.filter(|_| live.last_done_seq > 0) else { return };
        live.postpone_too_long_subtasks(spec, |subtask: &SubtaskId| {
            let need = spec.needs[subtask.index()];
            let by_cells = || cost_model.predict_ns(need.cells / u64::from(need.cores.max(1)));
            spec.expected_ns(subtask.index()).or_else(by_cells).is_some_and(|ns| ns > left_ns)
        });
    }

    /// Stops a job that has only postponed subtasks left.
    pub(crate) fn stop_if_only_postponed_left(&mut self, out: &mut Vec<JobAction>) {
        if self.live.queue().has_postponed() && self.live.has_no_waiting_subtasks() && self.live.is_idle() {
            self.on_stop(StopReason::TimeLimit, out);
        }
    }
}
