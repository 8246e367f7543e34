//! Checks retries and their checkpoints: the documented policy, computed from the records alone.

use dc_model::{Attempt, Cause, LaunchStage, Outcome, Record, Restart, SubtaskId};
use dcsched_core::job::JobSpec;
use std::collections::{BTreeMap, BTreeSet};

/// The owner of a retry budget: a subtask, or `None` for the gang, whose subtasks share one.
type Whose = Option<SubtaskId>;

/// The most failed restarts in a row from one checkpoint.
const FAILED_FROM_ONE_MAX: u32 = 2;

/// Tracks failures and the retries that remain.
#[derive(Default, Debug)]
pub(super) struct Tries {
    failures: BTreeMap<Whose, u32>,
    /// Subtasks that may not be retried in this run.
    spent: BTreeSet<Whose>,
    /// The checkpoint that each attempt restarted from, by the durable records.
    from: BTreeMap<(SubtaskId, Attempt), Option<Restart>>,
    /// How often in a row attempts have failed from a checkpoint without leaving a new one.
    failed_from: BTreeMap<Whose, (Restart, u32)>,
    /// Restarts must use a checkpoint older than this.
    older_than: BTreeMap<Whose, Restart>,
}

fn whose(subtask: SubtaskId, gang: bool) -> Whose {
    (!gang).then_some(subtask)
}

impl Tries {
    pub fn on_run(&mut self) {
        self.failures.clear();
        self.spent.clear();
    }

    pub fn on_decision(&mut self, record: &Record, spec: &JobSpec) {
        let Record::AttemptFailed { subtask, outcome, advanced, .. } = record else { return };
        let whose = whose(*subtask, spec.is_gang());
        let count = self.failures.entry(whose).or_insert(0);
        *count += 1;
        let causes: &[Cause] = match outcome {
            Outcome::Signalled(_) | Outcome::OutOfMemory => &[Cause::Signal],
            // A shell reports a signal by its exit status.
            Outcome::Exited(_) if outcome.signal().is_some() => &[Cause::Signal, Cause::Exit],
            Outcome::Exited(_) => &[Cause::Exit],
            Outcome::NotLaunched { stage: LaunchStage::Time, .. } => &[Cause::Signal],
            Outcome::NotLaunched { stage, .. } if stage.may_pass() => &[Cause::Node],
            Outcome::NotLaunched { .. } => &[],
        };
        let has_advanced = *advanced && spec.options.failure.restart_on.has(Cause::Progress);
        let is_in_policy = !causes.is_empty()
            && (has_advanced || causes.iter().any(|cause| spec.options.failure.restart_on.has(*cause)));
        if *count > spec.options.failure.restarts || !is_in_policy {
            self.spent.insert(whose);
        }
    }

    pub fn is_spent(&self, subtask: SubtaskId, gang: bool) -> bool {
        self.spent.contains(&whose(subtask, gang))
    }

    pub fn on_durable(&mut self, record: &Record, gang: bool) {
        match record {
            Record::Started { subtask, attempt, from } => {
                self.from.insert((*subtask, *attempt), *from);
            }
            Record::AttemptFailed { subtask, attempt, checkpoint, .. } => {
                let whose = whose(*subtask, gang);
                if checkpoint.is_some() {
                    self.failed_from.remove(&whose);
                    self.older_than.remove(&whose);
                } else if let Some(from) = self.from.get(&(*subtask, *attempt)).copied().flatten() {
                    let count = match self.failed_from.get(&whose) {
                        Some((same, count)) if *same == from => count + 1,
                        _ => 1,
                    };
                    self.failed_from.insert(whose, (from, count));
                    if count >= FAILED_FROM_ONE_MAX {
                        self.older_than.insert(whose, from);
                    }
                }
            }
            _ => {}
        }
    }

    pub fn is_suspect(&self, subtask: SubtaskId, from: Option<Restart>, gang: bool) -> bool {
        let older_than = self.older_than.get(&whose(subtask, gang));
        from.zip(older_than.copied()).is_some_and(|(from, older_than)| from >= older_than)
    }
}
