//! The work that a stop would lose: core time since the last checkpoints. Nodes report counts of checkpoints with their
//! heartbeats, and the scheduler records when a count rises. The data is only a hint.

use crate::cluster::planning::demand::predict::time_limit_start;
use dc_model::cluster::{RankProgress, Target};
use dc_model::{JobId, SubtaskId, Tick};
use dcsched_state::{CheckpointProgress, Tables};

/// Notes the checkpoints of running attempts. Returns whether one shows for the first time that it saves.
pub(crate) fn on_checkpoint_counts(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    progress: &[RankProgress],
    polls_for_checkpoints: bool,
) -> bool {
    // An attempt that is lost with its node reports no checkpoint, but has left copies.
    let live = &mut tables.jobs[id].live;
    live.has_checkpoints |= progress.iter().any(|rank| rank.checkpoints > 0);
    if live.job.is_none() {
        return false;
    }
    let started_at = time_limit_start(tables, id);
    tables.jobs.record_checkpoint_counts(now, id, started_at, progress, polls_for_checkpoints)
}

/// The checkpoint progress of a preemption victim. For a whole job that is its newest checkpoint, since MPI ranks
/// checkpoint together.
pub(crate) fn checkpoint_progress(
    tables: &Tables,
    Target { job: id, subtask }: Target,
) -> CheckpointProgress {
    let first = subtask.unwrap_or(SubtaskId(0));
    let last = subtask.unwrap_or(SubtaskId(u32::MAX));
    let marks = tables.jobs.checkpoints().by_subtask.range((id, first)..=(id, last));
    match marks.max_by_key(|(_, mark)| (mark.saved_at, mark.polls_for_checkpoints)) {
        Some((_, newest)) => *newest,
        None => CheckpointProgress::new(time_limit_start(tables, id)),
    }
}

/// Core time of a job or a subtask since its last checkpoint. A kernel that checkpoints on request counts
/// `grace_ns` at most.
pub(crate) fn unsaved_core_ms(tables: &Tables, key: Target, grace_ns: u64) -> u64 {
    let id = key.job;
    let Some(live) = tables.jobs.live(id) else { return 0 };
    let steps = tables.running_steps(key);
    if !steps.is_empty() && steps.iter().all(|step| tables.continues_from_checkpoints(*step)) {
        return total_unsaved_core_ms(tables, steps.into_iter().map(Target::whole), grace_ns);
    }
    let cores = match (live.job.as_deref(), key.subtask) {
        (Some(job), Some(subtask)) => match job.spec().needs.get(subtask.index()) {
            Some(need) => need.cores.max(1),
            None => 1,
        },
        (Some(job), None) if !job.spec().is_gang() && !tables.allocations.has_own(id) => {
            let subtasks = job.all_running().into_iter().map(|running| Target::subtask(id, running.subtask));
            return total_unsaved_core_ms(tables, subtasks, grace_ns);
        }
        _ => {
            let of_allocation = tables.allocation_cores(id).map(|(_, cores)| cores).sum();
            live.node_shares.cores().max(of_allocation)
        }
    };
    let mark = checkpoint_progress(tables, key);
    let mut unsaved_ns = tables.queue_index.now().saturating_sub(mark.saved_at);
    if mark.polls_for_checkpoints {
        unsaved_ns = unsaved_ns.min(grace_ns);
    }
    (unsaved_ns / 1_000_000).saturating_mul(cores.into())
}

pub(crate) fn total_unsaved_core_ms(
    tables: &Tables,
    keys: impl Iterator<Item = Target>,
    grace_ns: u64,
) -> u64 {
    let mut total_ms: u64 = 0;
    for key in keys {
        total_ms = total_ms.saturating_add(unsaved_core_ms(tables, key, grace_ns));
    }
    total_ms
}
