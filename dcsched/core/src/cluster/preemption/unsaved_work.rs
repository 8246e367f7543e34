//! The work that a stop would lose: core time since the last checkpoints. Nodes report counts of checkpoints with their
//! heartbeats, and the scheduler records when a count rises. The data is only a hint.

use crate::cluster::Allocations;
use crate::cluster::JobId;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::Target;
use dc_model::cluster::RankProgress;
use dc_model::job::RunInputs;
use dc_model::{Record, SubtaskId, Tick};
use std::collections::BTreeMap;

/// The checkpoint progress of each running attempt.
#[derive(Default, Debug)]
pub(crate) struct CheckpointProgressMap(BTreeMap<(JobId, SubtaskId), CheckpointProgress>);

#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckpointProgress {
    pub launched_at: Tick,
    /// Time of the attempt's newest checkpoint, or of its launch.
    pub saved_at: Tick,
    pub checkpoints: u32,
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
        let mark = self.0.entry(of).or_insert(CheckpointProgress::new(now));
        (mark.saved_at, mark.has_saved) = (now, true);
    }

    pub fn on_record(&mut self, now: Tick, id: JobId, record: &Record) {
        match *record {
            Record::Launched { subtask, .. } => {
                self.0.insert((id, subtask), CheckpointProgress::new(now));
            }
            Record::Done { subtask, .. }
            | Record::AttemptFailed { subtask, .. }
            | Record::GivenUp { subtask, .. } => {
                self.0.remove(&(id, subtask));
            }
            _ => {}
        }
    }
}

impl Jobs<'_> {
    /// Whether a step continues from its checkpoints when its script runs again.
    pub(crate) fn continues_from_checkpoints(self, id: JobId) -> bool {
        self.durable.jobs.get(&id).map(|entry| &entry.resource_request).is_some_and(|request| {
            request.continues_in_rerun
                || RunInputs::decode(&request.inputs).is_ok_and(|inputs| !inputs.shared_directory.is_empty())
        })
    }
}

impl Allocations<'_> {
    /// The steps of a script that have cores.
    pub(crate) fn running_steps(self, id: JobId) -> Vec<JobId> {
        let has_cores =
            |step: &JobId| self.tables.jobs.live.get(step).is_some_and(|it| !it.node_shares.is_empty());
        self.inner_jobs(id).filter(has_cores).collect()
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
    if let Some(live) = tables.jobs.live.get_mut(&id) {
        live.has_checkpoints |= progress.iter().any(|it| it.checkpoints > 0);
    }
    let Some(job) = tables.jobs.live.get(&id).and_then(|live| live.job.as_ref()) else {
        return false;
    };
    let mut has_news = false;
    let unseen = CheckpointProgress::new(tables.queues().time_limit_start(id));
    for &RankProgress { subtask, checkpoints, .. } in
        progress.iter().filter(|it| job.accepts_reports_of(it.subtask, it.attempt))
    {
        // After a restart the age of the checkpoints so far is unknown.
        let mark = tables
            .jobs
            .checkpoints
            .0
            .entry((id, subtask))
            .or_insert(CheckpointProgress { checkpoints, ..unseen });
        let saved_at = if checkpoints > mark.checkpoints { now } else { mark.saved_at };
        let has_saved = mark.has_saved || checkpoints > 0;
        has_news |= (has_saved, polls_for_checkpoints) != (mark.has_saved, mark.polls_for_checkpoints);

        *mark = CheckpointProgress { saved_at, checkpoints, has_saved, polls_for_checkpoints, ..*mark };
    }
    has_news
}

/// The checkpoint progress of a preemption victim. For a whole job that is its newest checkpoint, since MPI ranks
/// checkpoint together.
pub(crate) fn checkpoint_progress(
    tables: &Tables,
    Target { job: id, subtask }: Target,
) -> CheckpointProgress {
    let range = (id, subtask.unwrap_or(SubtaskId(0)))..=(id, subtask.unwrap_or(SubtaskId(u32::MAX)));
    let marks = tables.jobs.checkpoints.0.range(range).map(|(_, mark)| *mark);
    marks
        .max_by_key(|it| (it.saved_at, it.polls_for_checkpoints))
        .unwrap_or_else(|| CheckpointProgress::new(tables.queues().time_limit_start(id)))
}

/// Core time of a job or a subtask since its last checkpoint. A kernel that checkpoints on request counts
/// `grace_ns` at most.
pub(crate) fn unsaved_core_ms(
    tables: &Tables,
    key @ Target { job: id, subtask }: Target,
    grace_ns: u64,
) -> u64 {
    let Some(live) = tables.jobs.live.get(&id) else { return 0 };
    let steps = tables.allocations().running_steps(id);
    if !steps.is_empty() && steps.iter().all(|step| tables.jobs().continues_from_checkpoints(*step)) {
        return steps
            .into_iter()
            .map(|step| unsaved_core_ms(tables, Target::whole(step), grace_ns))
            .fold(0, u64::saturating_add);
    }
    let cores = match (live.job.as_deref(), subtask) {
        (Some(job), Some(subtask)) => {
            job.spec().needs.get(subtask.index()).map_or(1, |need| need.cores.max(1))
        }
        (Some(job), None) if !job.spec().is_gang() && !tables.allocations.has_own(id) => {
            let each = job
                .all_running()
                .into_iter()
                .map(|it| unsaved_core_ms(tables, Target::subtask(id, it.subtask), grace_ns));
            return each.fold(0, u64::saturating_add);
        }
        _ => live
            .node_shares
            .cores()
            .max(tables.allocations().allocation_cores(id).map(|(_, cores)| cores).sum()),
    };
    let mark = checkpoint_progress(tables, key);
    let age_ns = tables.queue_index.now.saturating_sub(mark.saved_at);
    (if mark.polls_for_checkpoints { age_ns.min(grace_ns) } else { age_ns } / 1_000_000)
        .saturating_mul(cores.into())
}
