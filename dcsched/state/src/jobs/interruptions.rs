//! Which runs of a script, or of an array's tasks, were lost or requeued.

use dc_model::codec::ZeroIsNone;
use dc_model::stored::StoredFormat;
use dc_model::{Attempt, NodeId, SubtaskId, layout, layouts};
use std::collections::{BTreeMap, BTreeSet};

/// The latest lost run of a script, or of a task of an array.
#[derive(Clone, Copy, Default, Debug)]
pub struct ScriptInterruption {
    /// 0 if the run had ended, and was requeued then.
    pub node: NodeId,
    /// The lost attempt, until another one is launched.
    pub attempt: Option<Attempt>,
    pub reruns: u32,
}

/// All tasks of a large array may be requeued, so what each event asks for is kept beside the tasks.
#[derive(Clone, Default, Debug)]
pub struct ScriptInterruptions {
    by_subtask: BTreeMap<SubtaskId, ScriptInterruption>,
    awaiting_rerun: BTreeSet<SubtaskId>,
    rerun_count: u64,
}

impl ScriptInterruptions {
    pub const NONE: Self =
        Self { by_subtask: BTreeMap::new(), awaiting_rerun: BTreeSet::new(), rerun_count: 0 };

    fn from_subtasks(by_subtask: BTreeMap<SubtaskId, ScriptInterruption>) -> Self {
        let mut awaiting_rerun = BTreeSet::new();
        let mut rerun_count = 0;
        for (subtask, interruption) in &by_subtask {
            if interruption.attempt.is_some() {
                awaiting_rerun.insert(*subtask);
            }
            rerun_count += u64::from(interruption.reruns);
        }
        Self { by_subtask, awaiting_rerun, rerun_count }
    }

    pub fn is_empty(&self) -> bool {
        self.by_subtask.is_empty()
    }

    pub fn get(&self, subtask: SubtaskId) -> Option<ScriptInterruption> {
        self.by_subtask.get(&subtask).copied()
    }

    /// The subtasks that have lost an attempt, and have not been launched again.
    pub fn awaiting_rerun(&self) -> &BTreeSet<SubtaskId> {
        &self.awaiting_rerun
    }

    pub fn rerun_count(&self) -> u64 {
        self.rerun_count
    }

    pub fn on_interrupted(&mut self, subtask: SubtaskId, attempt: Attempt, node: NodeId) {
        let interruption = self.by_subtask.entry(subtask).or_default();
        interruption.attempt = Some(attempt);
        interruption.node = node;
        self.awaiting_rerun.insert(subtask);
    }

    pub fn on_rerun(&mut self, subtask: SubtaskId) {
        let interruption = self.by_subtask.entry(subtask).or_default();
        interruption.attempt = None;
        interruption.reruns = interruption.reruns.saturating_add(1);
        self.awaiting_rerun.remove(&subtask);
        self.rerun_count += 1;
    }

    pub fn on_requeued_after_end(&mut self, subtask: SubtaskId) {
        self.by_subtask.entry(subtask).or_default().node = NodeId::NONE;
        self.on_rerun(subtask);
    }
}

layouts! { StoredFormat; struct ScriptInterruption { node, attempt: ZeroIsNone<StoredFormat>, reruns } }

layout!(StoredFormat: ScriptInterruptions, 4,
    |interruptions, w| StoredFormat::put(&interruptions.by_subtask, w),
    |r| Ok(ScriptInterruptions::from_subtasks(StoredFormat::get(r)?))
);
