//! The one rule for repeating an attempt unasked. A program that starts again from its beginning repeats its output and
//! its changes to files, so its subtask fails instead, unless the repetition is known to be harmless.
//! docs/design/job-states.md has the table.

use crate::job::handlers::{JobAttemptEnd, SIGTERM};
use crate::job::{DurableJobState, Job, JobAction, JobPhase, SubtaskPhase};
use dc_model::wire::FileFootprint;
use dc_model::{Attempt, GiveUp, Outcome, Record, StopReason, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

/// Why an attempt has ended before its work was done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Interruption {
    /// The program or its starter has failed or was killed.
    Failure,
    /// Its node is lost, or dc has taken its cores.
    Eviction,
}

/// Node reports that decide whether a restart is harmless. They are not durable: without a report, an attempt is assumed
/// to have written files.
#[derive(Clone, Default, Debug)]
pub(crate) struct RerunEvidence {
    /// The subtasks that use checkpoints. The lines of `--commands` are different programs, so each counts by itself.
    with_checkpoints: BTreeSet<SubtaskId>,
    /// The last attempt of each subtask that wrote no files, and whether it wrote output.
    without_files: BTreeMap<SubtaskId, (Attempt, FileFootprint)>,
    /// The subtask that has failed because it was not run again.
    refused_subtask: Option<SubtaskId>,
}

impl RerunEvidence {
    fn shows_checkpoints(&self, durable: &DurableJobState, subtask: SubtaskId) -> bool {
        if let Some(gang) = &durable.gang {
            return gang.checkpoints.is_some() || !self.with_checkpoints.is_empty();
        }
        let stored = durable.subtasks.get(subtask.index());
        matches!(stored, Some(entry) if entry.checkpoints.is_some())
            || self.with_checkpoints.contains(&subtask)
    }
}

impl Job {
    /// Whether an attempt that may have written files would not be run again after it was lost or stopped. Only a node
    /// knows whether a program has restart files, so a job that names some is protected after its own failures alone.
    #[must_use]
    pub fn protects_files(&self) -> bool {
        let failure = &self.spec.options.failure;
        failure.protects_files
            && !failure.has_restart_files
            && !self.rerun_evidence.shows_checkpoints(&self.durable, SubtaskId(0))
    }

    /// Whether a failed attempt of this subtask would be restarted only if its node reports that it has written nothing.
    #[must_use]
    pub fn needs_evidence_for_restart(&self, subtask: SubtaskId) -> bool {
        self.spec.options.restarts_need_evidence()
            && !self.rerun_evidence.shows_checkpoints(&self.durable, subtask)
    }

    /// The subtask that was not run again, in order to protect its files.
    pub fn subtask_refused_rerun(&self) -> Option<SubtaskId> {
        self.rerun_evidence.refused_subtask
    }

    pub(crate) fn on_footprint(&mut self, subtask: SubtaskId, attempt: Attempt, footprint: FileFootprint) {
        if !self.needs_evidence_for_restart(subtask) || !self.accepts_reports_of(subtask, attempt) {
            return;
        }
        match footprint {
            FileFootprint::MayHaveWritten => {}
            FileFootprint::NoFiles | FileFootprint::OnlyOutput => {
                self.rerun_evidence.without_files.insert(subtask, (attempt, footprint));
            }
            FileFootprint::UsesCheckpoints => {
                self.rerun_evidence.with_checkpoints.insert(subtask);
            }
        }
    }

    /// Infers from the way an attempt ended whether it may have written files or uses checkpoints.
    pub(crate) fn infer_footprint(&mut self, subtask: SubtaskId, attempt: Attempt, end: &JobAttemptEnd) {
        if end.checkpoint.is_some() {
            self.on_footprint(subtask, attempt, FileFootprint::UsesCheckpoints);
        } else if end.outcome.is_start_failure() {
            self.on_footprint(subtask, attempt, FileFootprint::NoFiles);
        }
    }

    /// Decides whether a subtask whose attempt is over must not run again, nor its gang.
    pub(crate) fn refuses_rerun(&mut self, subtask: SubtaskId, interruption: Interruption) -> bool {
        let attempt = self.durable.subtasks[subtask.index()].attempt;
        let is_asked_for = self.is_requeued(subtask, attempt) && !self.rules.is_preempted;
        let needs_evidence = match interruption {
            Interruption::Failure => self.needs_evidence_for_restart(subtask),
            Interruption::Eviction => self.protects_files(),
        };
        if !needs_evidence || self.durable.phase != JobPhase::Running || is_asked_for {
            return false;
        }
        let is_harmless = |id: &SubtaskId| match self.rerun_evidence.without_files.get(id) {
            _ if self.durable.subtasks[id.index()].phase != SubtaskPhase::Computing => true,
            Some((reported, _)) if *reported != attempt => false,
            // Slurm repeats the output of a job that it requeues too.
            Some((_, FileFootprint::OnlyOutput)) => interruption == Interruption::Eviction,
            Some(_) => true,
            None => false,
        };
        let refuses = !self.subtasks_restarted_with(subtask).iter().all(is_harmless);
        if refuses {
            self.rerun_evidence.refused_subtask.get_or_insert(subtask);
        }
        refuses
    }

    /// Records a lost or stopped attempt as a final failure if it must not run again. Returns whether it did.
    pub(crate) fn fail_if_files_protected(
        &mut self,
        subtask: SubtaskId,
        why: GiveUp,
        out: &mut Vec<JobAction>,
    ) -> bool {
        let crate::job::DurableSubtaskState { phase, attempt, .. } = self.durable.subtasks[subtask.index()];
        // With restart files only the node could have told whether the program has written some.
        let interruption = match why {
            GiveUp::StarterLost if !self.spec.options.failure.has_restart_files => Interruption::Failure,
            _ => Interruption::Eviction,
        };
        if phase != SubtaskPhase::Computing || !self.refuses_rerun(subtask, interruption) {
            return false;
        }
        let outcome = match why {
            GiveUp::NodeLost => Outcome::NODE_LOST,
            GiveUp::StarterLost | GiveUp::RunLost => Outcome::STARTER_DIED,
            GiveUp::Stopped | GiveUp::Gang => Outcome::Signalled(SIGTERM),
        };
        let (checkpoint, advanced, retry) = (None, false, false);
        self.commit_record(
            Record::AttemptFailed { subtask, attempt, outcome, checkpoint, advanced, retry },
            out,
        );
        true
    }

    /// Like [`Self::fail_if_files_protected`] for a gang. The failure is attributed to the first launched of these subtasks.
    pub(crate) fn fail_gang_if_protected(
        &mut self,
        subtasks: impl IntoIterator<Item = SubtaskId>,
        why: GiveUp,
        out: &mut Vec<JobAction>,
    ) -> Option<SubtaskId> {
        let is_launched = |id: &SubtaskId| self.durable.subtasks[id.index()].phase == SubtaskPhase::Computing;
        let first = subtasks.into_iter().find(is_launched)?;
        self.fail_if_files_protected(first, why, out).then_some(first)
    }

    /// Whether a gang must not run again after a crash lost some records of its end: the remaining ones show its final
    /// failure or the success of some ranks.
    pub(crate) fn has_protected_end(&self) -> bool {
        let has_ended = |entry: &crate::job::DurableSubtaskState| {
            matches!(entry.phase, SubtaskPhase::Failed | SubtaskPhase::Computed)
        };
        let entries = || self.durable.subtasks.iter();
        self.protects_files() && entries().any(has_ended) && !self.is_all_computed()
            || self.spec.options.is_step && entries().any(|entry| entry.phase == SubtaskPhase::Failed)
    }

    /// Fails a lost or stopped independent subtask if it must not run again. Returns whether it failed.
    pub(crate) fn fail_subtask_if_protected(
        &mut self,
        subtask: SubtaskId,
        why: GiveUp,
        out: &mut Vec<JobAction>,
    ) -> bool {
        if !self.fail_if_files_protected(subtask, why, out) {
            return false;
        }
        self.live.on_ended(subtask);
        if !self.spec.options.failure.keep_going {
            self.on_stop(StopReason::SubtaskFailed, out);
        }
        true
    }
}
