//! Whether running work would continue from a checkpoint if it were stopped.

use crate::cluster::JobId;
use crate::cluster::Tables;
use crate::cluster::Target;
use crate::cluster::preemption::unsaved_work;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SaveEvidence {
    None,
    /// The kernel asks whether a checkpoint is due, or the job names restart files.
    Expected,
    /// The running attempt has written a checkpoint.
    HasSaved,
}

/// What is known of a job or a subtask. A script saves if it does so itself, or if all its running steps do and
/// would continue.
pub(super) fn save_evidence(tables: &Tables, key @ Target { job: id, subtask }: Target) -> SaveEvidence {
    let of_step = |step: JobId| match tables.jobs().continues_from_checkpoints(step) {
        true => save_evidence(tables, Target::whole(step)),
        false => SaveEvidence::None,
    };
    let steps = if subtask.is_none() { tables.allocations().running_steps(id) } else { Vec::new() };
    let own = attempts_save_evidence(tables, key);
    // The ranks of an MPI job save together, and the first of a node may answer for all.
    let is_gang = tables.jobs().get(id).and_then(|view| view.job()).is_some_and(|job| job.spec().is_gang());
    let own = if is_gang { own.into_iter().max() } else { own.into_iter().min() };
    own.max(steps.into_iter().map(of_step).min()).unwrap_or(SaveEvidence::None)
}

/// What is known of each running attempt of a job or a subtask, without its steps.
pub(super) fn attempts_save_evidence(
    tables: &Tables,
    Target { job: id, subtask }: Target,
) -> Vec<SaveEvidence> {
    let Some(job) = tables.jobs().get(id).and_then(|view| view.job()) else { return Vec::new() };
    let has_restart_files = job.spec().options.failure.has_restart_files;
    let evidence = |subtask| match unsaved_work::checkpoint_progress(tables, Target::subtask(id, subtask)) {
        progress if progress.has_saved => SaveEvidence::HasSaved,
        progress if progress.polls_for_checkpoints || has_restart_files => SaveEvidence::Expected,
        _ => SaveEvidence::None,
    };
    match subtask {
        Some(subtask) => vec![evidence(subtask)],
        None => job.all_running().into_iter().map(|it| evidence(it.subtask)).collect(),
    }
}
