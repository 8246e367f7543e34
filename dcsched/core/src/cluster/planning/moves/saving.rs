//! Whether running work would continue from a checkpoint if it were stopped.

use crate::cluster::planning::preemption::unsaved_work;
use dc_model::JobId;
use dc_model::cluster::Target;
use dcsched_state::Tables;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SaveEvidence {
    None,
    /// The kernel asks whether a checkpoint is due, or the job names restart files.
    Expected,
    /// The running attempt has written a checkpoint.
    HasSaved,
}

/// What is known of a job or a subtask. A script or task saves if it does so itself, or if all its running steps do and
/// would continue.
pub(crate) fn save_evidence(tables: &Tables, key: Target) -> SaveEvidence {
    let of_attempts = attempts_save_evidence(tables, key).into_iter();
    // The ranks of an MPI job save together, and the first of a node may answer for all.
    let own = if tables.is_decoded_gang(key.job) { of_attempts.max() } else { of_attempts.min() };
    let own = own.unwrap_or(SaveEvidence::None);

    let of_step = |step: JobId| {
        if tables.continues_from_checkpoints(step) {
            save_evidence(tables, Target::whole(step))
        } else {
            SaveEvidence::None
        }
    };
    let of_steps = tables.running_steps(key).into_iter().map(of_step).min();
    own.max(of_steps.unwrap_or(SaveEvidence::None))
}

/// What is known of each running attempt of a job or a subtask, without its steps.
pub(crate) fn attempts_save_evidence(tables: &Tables, key: Target) -> Vec<SaveEvidence> {
    let Some(job) = tables.decoded_job(key.job) else { return Vec::new() };
    let has_restart_files = job.spec().options.failure.has_restart_files;
    let evidence = |subtask| {
        let progress = unsaved_work::checkpoint_progress(tables, Target::subtask(key.job, subtask));
        if progress.has_saved {
            SaveEvidence::HasSaved
        } else if progress.polls_for_checkpoints || has_restart_files {
            SaveEvidence::Expected
        } else {
            SaveEvidence::None
        }
    };
    match key.subtask {
        Some(subtask) => vec![evidence(subtask)],
        None => job.all_running().into_iter().map(|running| evidence(running.subtask)).collect(),
    }
}
