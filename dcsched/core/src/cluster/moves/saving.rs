//! Whether running work would continue from a checkpoint if it were stopped.

use crate::cluster::preemption::claims::VictimKey;
use crate::cluster::{Cluster, JobId};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SaveEvidence {
    None,
    /// The kernel asks whether a checkpoint is due, or the job names restart files.
    Expected,
    /// The running attempt has written a checkpoint.
    HasSaved,
}

impl Cluster {
    /// What is known of a job or a subtask. A script saves if it does so itself, or if all its running steps do and
    /// would continue.
    pub(super) fn save_evidence(&self, key @ (id, subtask): VictimKey) -> SaveEvidence {
        let of_step = |step: JobId| match self.continues_from_checkpoints(step) {
            true => self.save_evidence((step, None)),
            false => SaveEvidence::None,
        };
        let steps = if subtask.is_none() { self.running_steps(id) } else { Vec::new() };
        let own = self.attempts_save_evidence(key);
        // The ranks of an MPI job save together, and the first of a node may answer for all.
        let is_gang = self.job(id).and_then(|view| view.job()).is_some_and(|job| job.spec().is_gang());
        let own = if is_gang { own.into_iter().max() } else { own.into_iter().min() };
        own.max(steps.into_iter().map(of_step).min()).unwrap_or(SaveEvidence::None)
    }

    /// What is known of each running attempt of a job or a subtask, without its steps.
    pub(super) fn attempts_save_evidence(&self, (id, subtask): VictimKey) -> Vec<SaveEvidence> {
        let Some(job) = self.job(id).and_then(|view| view.job()) else { return Vec::new() };
        let has_restart_files = job.spec().options.failure.has_restart_files;
        let evidence = |subtask| match self.checkpoint_progress((id, Some(subtask))) {
            progress if progress.has_saved => SaveEvidence::HasSaved,
            progress if progress.polls_for_checkpoints || has_restart_files => SaveEvidence::Expected,
            _ => SaveEvidence::None,
        };
        match subtask {
            Some(subtask) => vec![evidence(subtask)],
            None => job.all_running().into_iter().map(|it| evidence(it.subtask)).collect(),
        }
    }
}
