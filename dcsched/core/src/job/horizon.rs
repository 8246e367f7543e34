//! The end of a run's time is near: subtasks that would not end before it are postponed to the next run, and
//! shorter ones go first.

use super::{Action, Job};
use dc_model::{StopReason, SubtaskId};

impl Job {
    /// Replaces the horizon. The ranks of a gang start together, and are not predicted.
    pub(super) fn on_horizon(&mut self, left_ns: u64) {
        let Self { spec, cost, live, gang: None, .. } = self else { return };
        live.set_horizon(spec, |subtask: &SubtaskId| {
            let need = spec.needs[subtask.index()];
            cost.predict_ns(need.cells / u64::from(need.cores.max(1))).is_some_and(|ns| ns > left_ns)
        });
    }

    /// Stops a job that has only postponed subtasks left.
    pub(super) fn want_stop_at_horizon(&mut self, out: &mut Vec<Action>) {
        if self.live.queue().has_postponed() && self.live.is_drained() && self.live.is_idle() {
            self.on_stop(StopReason::TimeLimit, out);
        }
    }
}
