//! What the steps of a script leave for its later runs: those that have finished, and the restarts that killed ones
//! have caused. Each task of an array has its own.

use dc_model::cluster::script_run::DoneStep;
use dc_model::stored::StoredFormat;
use dc_model::{Attempt, SubtaskId, layouts};
use std::collections::BTreeMap;

/// The most that the finished steps of one script or task may take, in bytes. All fit into one answer.
const DONE_STEPS_BYTES_MAX: usize = 512 << 10;
/// The bytes of a stored step besides its details.
const DONE_STEP_OVERHEAD_BYTES: usize = 12;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ScriptStepHistory {
    done: BTreeMap<SubtaskId, Vec<DoneStep>>,
    /// The attempts that were stopped because a task of an srun step was killed.
    restarted: BTreeMap<SubtaskId, Vec<Attempt>>,
}

layouts! { StoredFormat; struct ScriptStepHistory { done, restarted } }

impl ScriptStepHistory {
    pub const NONE: Self = Self { done: BTreeMap::new(), restarted: BTreeMap::new() };

    #[must_use]
    pub fn done_steps(&self, subtask: SubtaskId) -> &[DoneStep] {
        self.done.get(&subtask).map_or(&[], Vec::as_slice)
    }

    #[must_use]
    pub fn has_room_for(&self, subtask: SubtaskId, step: &DoneStep) -> bool {
        let steps = self.done_steps(subtask).iter().chain([step]);
        let bytes: usize = steps.map(|step| DONE_STEP_OVERHEAD_BYTES + step.details.len()).sum();
        bytes <= DONE_STEPS_BYTES_MAX
    }

    pub fn has_done_steps(&self) -> bool {
        !self.done.is_empty()
    }

    pub fn all_done_steps(&self) -> Vec<(SubtaskId, DoneStep)> {
        let mut all = Vec::new();
        for (subtask, steps) in &self.done {
            all.extend(steps.iter().map(|step| (*subtask, step.clone())));
        }
        all
    }

    pub fn add_done_step(&mut self, subtask: SubtaskId, step: DoneStep) {
        self.done.entry(subtask).or_default().push(step);
    }

    #[must_use]
    pub fn restarted_attempts(&self, subtask: SubtaskId) -> &[Attempt] {
        self.restarted.get(&subtask).map_or(&[], Vec::as_slice)
    }

    pub fn forget_restarts(&mut self, subtask: SubtaskId) {
        self.restarted.remove(&subtask);
    }

    pub fn add_restart(&mut self, subtask: SubtaskId, attempt: Attempt) {
        self.restarted.entry(subtask).or_default().push(attempt);
    }
}
