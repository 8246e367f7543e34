//! The work that a stop would lose: core time since the last checkpoints. Nodes report counts of checkpoints with their
//! heartbeats, and the scheduler records when a count rises. The data is only a hint.

use crate::cluster::{JobId, Tables, Target};
use dc_model::cluster::RankProgress;
use dc_model::job::RunInputs;
use dc_model::{Record, SubtaskId, Tick};
use std::collections::BTreeMap;

/// The checkpoint progress of each running attempt.
#[derive(Default, Debug)]
pub(crate) struct CheckpointProgressMap {
    by_subtask: BTreeMap<(JobId, SubtaskId), CheckpointProgress>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckpointProgress {
    pub launched_at: Tick,
    /// Time of the attempt's newest checkpoint, or of its launch.
    saved_at: Tick,
    checkpoints: u32,
    pub has_saved: bool,
    /// Whether the kernel polls dc to learn when a checkpoint is due, and so would write one on request.
    pub polls_for_checkpoints: bool,
}

impl CheckpointProgress {
    fn new(launched_at: Tick) -> Self {
        Self {
            launched_at,
            saved_at: launched_at,
            checkpoints: 0,
            has_saved: false,
            polls_for_checkpoints: false,
        }
    }
}

impl CheckpointProgressMap {
    pub fn on_checkpoint(&mut self, of: (JobId, SubtaskId), now: Tick) {
        let mark = self.by_subtask.entry(of).or_insert(CheckpointProgress::new(now));
        mark.saved_at = now;
        mark.has_saved = true;
    }

    /// Notes an attempt's count of checkpoints. Returns whether it shows for the first time that it saves.
    pub fn on_count(
        &mut self,
        now: Tick,
        id: JobId,
        started_at: Tick,
        rank: &RankProgress,
        polls_for_checkpoints: bool,
    ) -> bool {
        let checkpoints = rank.checkpoints;
        // After a restart the age of the checkpoints so far is unknown.
        let first = CheckpointProgress { checkpoints, ..CheckpointProgress::new(started_at) };
        let mark = self.by_subtask.entry((id, rank.subtask)).or_insert(first);
        if checkpoints > mark.checkpoints {
            mark.saved_at = now;
        }
        let has_saved = mark.has_saved || checkpoints > 0;
        let has_news = has_saved != mark.has_saved || polls_for_checkpoints != mark.polls_for_checkpoints;
        mark.checkpoints = checkpoints;
        mark.has_saved = has_saved;
        mark.polls_for_checkpoints = polls_for_checkpoints;
        has_news
    }

    pub fn on_record(&mut self, now: Tick, id: JobId, record: &Record) {
        match *record {
            Record::Launched { subtask, .. } => {
                self.by_subtask.insert((id, subtask), CheckpointProgress::new(now));
            }
            Record::Done { subtask, .. }
            | Record::AttemptFailed { subtask, .. }
            | Record::GivenUp { subtask, .. } => {
                self.by_subtask.remove(&(id, subtask));
            }
            _ => {}
        }
    }
}

impl Tables {
    /// Whether a step continues from its checkpoints when its script runs again.
    pub(crate) fn continues_from_checkpoints(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        if entry.resource_request.continues_in_rerun {
            return true;
        }
        let Ok(inputs) = RunInputs::decode(&entry.resource_request.inputs) else { return false };
        !inputs.shared_directory.is_empty()
    }

    /// The steps of a script that have cores.
    pub(crate) fn running_steps(&self, key: Target) -> Vec<JobId> {
        self.jobs_inside(key).into_iter().filter(|step| self.has_node_shares(*step)).collect()
    }
}

/// Notes the checkpoints of running attempts. Returns whether one shows for the first time that it saves.
pub(crate) fn on_checkpoint_counts(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    progress: &[RankProgress],
    polls_for_checkpoints: bool,
) -> bool {
    // An attempt that is lost with its node reports no checkpoint, but has left copies.
    let Some(live) = tables.jobs.live_mut(id) else { return false };
    live.has_checkpoints |= progress.iter().any(|rank| rank.checkpoints > 0);
    if live.job.is_none() {
        return false;
    }
    let started_at = tables.time_limit_start(id);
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
        None => CheckpointProgress::new(tables.time_limit_start(id)),
    }
}

/// Core time of a job or a subtask since its last checkpoint. A kernel that checkpoints on request counts
/// `grace_ns` at most.
pub(super) fn unsaved_core_ms(tables: &Tables, key: Target, grace_ns: u64) -> u64 {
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

pub(super) fn total_unsaved_core_ms(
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
