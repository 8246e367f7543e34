//! Protects output files from reruns. An MPI program that does not use dc would restart from its beginning and
//! overwrite its files. Its job fails instead, unless the attempt is known to have written none. docs/design/job-states.md has
//! the table.

use crate::job::handlers::{JobAttemptEnd, SIGTERM};
use crate::job::{Job, JobAction, JobPhase, SubtaskPhase};
use dc_model::wire::FileFootprint;
use dc_model::{Attempt, GiveUp, Outcome, Record, StopReason, SubtaskId};
use std::collections::BTreeMap;

/// Node reports that decide whether a rerun is safe. Not durable: without a report, an attempt is assumed to have
/// written files.
#[derive(Clone, Default, Debug)]
pub(crate) struct RerunEvidence {
    uses_checkpoints: bool,
    has_launched_mpi: bool,
    /// The last attempt of each subtask that wrote no files.
    without_files: BTreeMap<SubtaskId, Attempt>,
    /// The subtask that has failed because it was not run again.
    refused_subtask: Option<SubtaskId>,
}

impl Job {
    /// Whether an attempt that may have written files would not be run again after it was lost or stopped. Only a node
    /// knows whether a program has restart files, so such a job is protected after its own failures alone.
    #[must_use]
    pub fn protects_files(&self) -> bool {
        self.protects_files_after_failure() && !self.spec.options.failure.has_restart_files
    }

    fn protects_files_after_failure(&self) -> bool {
        let failure = &self.spec.options.failure;
        (failure.protects_files || failure.protects_launched_mpi && self.rerun_evidence.has_launched_mpi)
            && !self.rerun_evidence.uses_checkpoints
            && self.durable.gang.as_ref().is_none_or(|shared| shared.checkpoints.is_none())
    }

    /// The subtask that was not run again, in order to protect its files.
    pub fn subtask_refused_rerun(&self) -> Option<SubtaskId> {
        self.rerun_evidence.refused_subtask
    }

    pub(crate) fn on_footprint(&mut self, subtask: SubtaskId, attempt: Attempt, footprint: FileFootprint) {
        let is_relevant = self.protects_files_after_failure() || footprint == FileFootprint::LaunchedMpi;
        if !is_relevant || !self.accepts_reports_of(subtask, attempt) {
            return;
        }
        match footprint {
            FileFootprint::MayHaveWritten => {}
            FileFootprint::NoFiles => drop(self.rerun_evidence.without_files.insert(subtask, attempt)),
            FileFootprint::UsesCheckpoints => self.rerun_evidence.uses_checkpoints = true,
            FileFootprint::LaunchedMpi => self.rerun_evidence.has_launched_mpi = true,
        }
    }

    /// Infers from the way an attempt ended whether it may have written files or uses checkpoints. Works also with
    /// nodes of an earlier release.
    pub(crate) fn infer_footprint(&mut self, subtask: SubtaskId, attempt: Attempt, end: &JobAttemptEnd) {
        if end.checkpoint.is_some() {
            self.on_footprint(subtask, attempt, FileFootprint::UsesCheckpoints);
        } else if end.outcome.is_start_failure() {
            self.on_footprint(subtask, attempt, FileFootprint::NoFiles);
        }
    }

    /// Decides whether a subtask whose attempt is over must not run again, nor its gang, because that could overwrite
    /// its files.
    pub(crate) fn refuses_rerun(&mut self, subtask: SubtaskId) -> bool {
        let attempt = self.durable.subtasks[subtask.index()].attempt;
        let is_asked_for = self.is_requeued(subtask, attempt) && !self.rules.is_preempted;
        if !self.protects_files_after_failure() || self.durable.phase != JobPhase::Running || is_asked_for {
            return false;
        }
        let may_have_written = |id: &SubtaskId| {
            self.durable.subtasks[id.index()].phase == SubtaskPhase::Computing
                && self.rerun_evidence.without_files.get(id) != Some(&attempt)
        };
        let refuses = self.subtasks_restarted_with(subtask).iter().any(may_have_written);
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
        if phase != SubtaskPhase::Computing || !self.protects_files() || !self.refuses_rerun(subtask) {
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
