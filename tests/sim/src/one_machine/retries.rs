//! Checks retries and their checkpoints: the documented policy, computed from the records alone.

use dc_job::job::JobSpec;
use dc_model::{Attempt, GiveUp, LaunchStage, Outcome, Record, Restart, RestartCause, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

/// The owner of a retry budget: a subtask, or `None` for the gang, whose subtasks share one.
type RetryOwner = Option<SubtaskId>;

/// The most failed restarts in a row from one checkpoint.
const FAILURES_PER_CHECKPOINT_MAX: u32 = 2;

/// Tracks failures and the retries that remain.
#[derive(Default, Debug)]
pub(super) struct RetryChecker {
    failures: BTreeMap<RetryOwner, u32>,
    /// Subtasks that may not be retried in this run.
    exhausted: BTreeSet<RetryOwner>,
    /// The checkpoint that each attempt restarted from, by the durable records. That of a gang counts also if the
    /// rank that fails has not started.
    from: BTreeMap<(RetryOwner, Attempt), Option<Restart>>,
    /// How often in a row attempts have failed from a checkpoint without leaving a new one.
    failed_from: BTreeMap<RetryOwner, (Restart, u32)>,
    /// Restarts must use a checkpoint older than this.
    older_than: BTreeMap<RetryOwner, Restart>,
    /// The launched attempts that have not failed.
    launched: BTreeSet<(RetryOwner, Attempt)>,
}

fn retry_owner(subtask: SubtaskId, gang: bool) -> RetryOwner {
    (!gang).then_some(subtask)
}

impl RetryChecker {
    pub fn on_run_started(&mut self) {
        self.failures.clear();
        self.exhausted.clear();
    }

    pub fn on_decision(&mut self, record: &Record, spec: &JobSpec) {
        let Record::AttemptFailed { subtask, outcome, advanced, .. } = record else { return };
        let whose = retry_owner(*subtask, spec.is_gang());
        let count = self.failures.entry(whose).or_insert(0);
        *count += 1;
        let causes: &[RestartCause] = match outcome {
            Outcome::Signalled(_) | Outcome::OutOfMemory => &[RestartCause::Signal],
            // A shell reports a signal by its exit status.
            Outcome::Exited(_) if outcome.signal().is_some() => &[RestartCause::Signal, RestartCause::Exit],
            Outcome::Exited(_) => &[RestartCause::Exit],
            Outcome::NotLaunched { stage: LaunchStage::Time, .. } => &[RestartCause::Signal],
            Outcome::NotLaunched { stage, .. } if stage.may_pass() => &[RestartCause::Node],
            Outcome::NotLaunched { .. } => &[],
        };
        let has_advanced = *advanced && spec.options.failure.restart_on.contains(RestartCause::Progress);
        let is_in_policy = !causes.is_empty()
            && (has_advanced || causes.iter().any(|cause| spec.options.failure.restart_on.contains(*cause)));
        if *count > spec.options.failure.restarts || !is_in_policy {
            self.exhausted.insert(whose);
        }
    }

    pub fn is_exhausted(&self, subtask: SubtaskId, gang: bool) -> bool {
        self.exhausted.contains(&retry_owner(subtask, gang))
    }

    pub fn on_durable(&mut self, record: &Record, gang: bool) {
        match record {
            Record::Launched { subtask, attempt, .. } => {
                self.launched.insert((retry_owner(*subtask, gang), *attempt));
            }
            // An interrupted attempt may have written checkpoints beyond the limit, which must not be lost.
            Record::GivenUp { subtask, attempt, why } if *why != GiveUp::Gang => {
                let whose = retry_owner(*subtask, gang);
                if self.launched.contains(&(whose, *attempt)) {
                    self.older_than.remove(&whose);
                }
            }
            Record::Started { subtask, attempt, from } => {
                self.from.insert((retry_owner(*subtask, gang), *attempt), *from);
            }
            Record::AttemptFailed { subtask, attempt, checkpoint, .. } => {
                let whose = retry_owner(*subtask, gang);
                self.launched.remove(&(whose, *attempt));
                if checkpoint.is_some() {
                    self.failed_from.remove(&whose);
                    self.older_than.remove(&whose);
                } else if let Some(from) = self.from.get(&(whose, *attempt)).copied().flatten() {
                    let count = match self.failed_from.get(&whose) {
                        Some((same, count)) if *same == from => count + 1,
                        _ => 1,
                    };
                    self.failed_from.insert(whose, (from, count));
                    if count >= FAILURES_PER_CHECKPOINT_MAX {
                        self.older_than.insert(whose, from);
                        self.failed_from.remove(&whose);
                    }
                }
            }
            _ => {}
        }
    }

    pub fn is_checkpoint_suspect(&self, subtask: SubtaskId, from: Option<Restart>, gang: bool) -> bool {
        let whose = retry_owner(subtask, gang);
        // After a resume the newest checkpoint gets one more try.
        if !self.failures.contains_key(&whose) && !self.failed_from.contains_key(&whose) {
            return false;
        }
        let older_than = self.older_than.get(&whose);
        from.zip(older_than.copied()).is_some_and(|(from, older_than)| from >= older_than)
    }
}
