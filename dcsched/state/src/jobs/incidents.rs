//! The durable facts about a job that was paused, interrupted, preempted, moved or restored. Most jobs have none.

use super::interruptions::ScriptInterruptions;
use super::moves::MoveHistory;
use super::script_steps::ScriptStepHistory;
use super::stops::{AttemptStopNotes, PreemptorState};
use dc_model::codec::{DecodeError, NotEncoded, ZeroIsNone};
use dc_model::stored::StoredFormat;
use dc_model::{Attempt, JobId, NodeId, SubtaskId, Tick, layout, layouts};
use std::collections::BTreeMap;

/// Flags in the encoding of a job's incidents that say which optional parts follow the interruptions, in this order.
const HAS_PREEMPTIONS: u8 = 1 << 1;
const HAS_LOST_STEPS: u8 = 1 << 2;
const HAS_STOPS: u8 = 1 << 3;
const HAS_TASKS_OUT_OF_MEMORY: u8 = 1 << 4;
const HAS_MOVES: u8 = 1 << 5;
const HAS_STEPS: u8 = 1 << 6;

#[derive(Clone, Default, Debug)]
pub struct JobIncidents {
    /// The time up to which the job's pauses have been taken off its run time.
    pub paused_until: Tick,
    /// The lowest number for the job's next attempts. Lower ones may have been used before a restore from backup.
    pub attempt_min: u32,
    /// A step of this run of the script has ended out of memory.
    pub has_step_out_of_memory: bool,
    /// The tasks of an array, by index, in whose last run a step has ended out of memory. The value is `Tick::MAX`.
    /// A snapshot of release 0.4.0 has the time of the step's end instead, which may be that of an earlier run.
    pub tasks_out_of_memory: BTreeMap<u32, Tick>,
    pub interruptions: ScriptInterruptions,
    pub preemptions: PreemptionHistory,
    /// The attempts of a script whose srun steps have lost a node, with that node; each until its rerun.
    pub lost_steps: BTreeMap<SubtaskId, (Attempt, NodeId)>,
    pub stops: AttemptStopNotes,
    pub preemptor: PreemptorState,
    pub moves: MoveHistory,
    pub steps: ScriptStepHistory,
}

impl JobIncidents {
    /// Lets a script or task that has ended begin anew, and counts that as a rerun.
    pub fn on_ended_run_requeued(&mut self, subtask: SubtaskId) {
        self.has_step_out_of_memory = false;
        self.lost_steps.remove(&subtask);
        self.stops.forget(subtask);
        // Finished steps stay finished, since an interrupted one goes on from what they have prepared.
        self.steps.forget_restarts(subtask);
        self.preemptions.on_run_ended();
        self.interruptions.on_requeued_after_end(subtask);
    }
}

/// How often a job or its subtasks were preempted, and at what cost.
#[derive(Clone, Default, Debug)]
pub struct PreemptionHistory {
    pub count: u64,
    /// The job that caused the latest preemption; `at` is its time.
    pub by: JobId,
    pub at: Tick,
    /// Estimated total core time that was lost because it was not checkpointed.
    pub lost_ms: u64,
    /// Preemption counts of the subtasks that were stopped singly.
    pub subtasks: BTreeMap<SubtaskId, u32>,
    /// The latest preemption of each subtask; key `None` is the whole job.
    latest: BTreeMap<Option<SubtaskId>, LatestPreemption>,
}

/// The latest preemption of a job or subtask, with enough detail to undo its count should the victim turn out to have
/// ended first.
#[derive(Clone, Copy, Default, Debug)]
struct LatestPreemption {
    /// Time of the preemption, and the preempting job.
    when: (Tick, JobId),
    /// Time and preempting job of the preemption before this one.
    earlier: (Tick, JobId),
    lost_ms: u64,
    attempt: Option<Attempt>,
    is_final: bool,
}

impl PreemptionHistory {
    pub const NONE: Self = Self {
        count: 0,
        by: JobId::NONE,
        at: 0,
        lost_ms: 0,
        subtasks: BTreeMap::new(),
        latest: BTreeMap::new(),
    };

    pub fn add(&mut self, victim: (Option<SubtaskId>, Option<Attempt>), by: JobId, at: Tick, lost_ms: u64) {
        let (subtask, attempt) = victim;
        (self.count, self.by, self.at) = (self.count.saturating_add(1), by, at);
        self.lost_ms = self.lost_ms.saturating_add(lost_ms);
        if let Some(subtask) = subtask {
            let count = self.subtasks.entry(subtask).or_default();
            *count = count.saturating_add(1);
        }
        let latest = self.latest.entry(subtask).or_default();
        *latest =
            LatestPreemption { when: (at, by), earlier: latest.when, lost_ms, attempt, is_final: false };
    }

    /// Whether this attempt, or this run of the whole job, was preempted.
    #[must_use]
    pub fn is_preemption_open(&self, of: Option<(SubtaskId, Attempt)>) -> bool {
        let (subtask, attempt) = of.unzip();
        self.latest.get(&subtask).is_some_and(|it| !it.is_final && it.attempt == attempt)
    }

    pub fn on_run_ended(&mut self) {
        self.latest.entry(None).and_modify(|it| it.is_final = true);
    }

    pub fn undo_latest_preemption(&mut self, subtask: Option<SubtaskId>) {
        let Some(latest) = self.latest.get_mut(&subtask) else { return };
        (latest.when, latest.is_final) = (latest.earlier, true);
        (self.count, self.lost_ms) =
            (self.count.saturating_sub(1), self.lost_ms.saturating_sub(latest.lost_ms));
        if let Some(subtask) = subtask
            && let Some(count @ 2..) = self.subtasks.remove(&subtask)
        {
            self.subtasks.insert(subtask, count - 1);
        }
        (self.at, self.by) = self.latest.values().map(|it| it.when).max().unwrap_or_default();
    }
}

layouts! { StoredFormat;
    struct PreemptionHistory { count, by, at, lost_ms, subtasks, latest: NotEncoded }
    struct LatestPreemption { when, earlier, lost_ms, attempt: ZeroIsNone<StoredFormat>, is_final }
}

layout!(StoredFormat: JobIncidents, 17,
|it, w| {
    let has_stops =
        !it.preemptions.latest.is_empty() || it.stops != AttemptStopNotes::NONE || it.preemptor != PreemptorState::Unused;
    let mut flags = u8::from(it.has_step_out_of_memory);
    flags |= if it.preemptions.count > 0 { HAS_PREEMPTIONS } else { 0 };
    flags |= if it.lost_steps.is_empty() { 0 } else { HAS_LOST_STEPS };
    flags |= if has_stops { HAS_STOPS } else { 0 };
    flags |= if it.tasks_out_of_memory.is_empty() { 0 } else { HAS_TASKS_OUT_OF_MEMORY };
    flags |= if it.moves == MoveHistory::NONE { 0 } else { HAS_MOVES };
    flags |= if it.steps == ScriptStepHistory::NONE { 0 } else { HAS_STEPS };
    StoredFormat::put(&(it.paused_until, it.attempt_min, flags), w);
    StoredFormat::put(&it.interruptions, w);
    if it.preemptions.count > 0 {
        StoredFormat::put(&it.preemptions, w);
    }
    if !it.lost_steps.is_empty() {
        StoredFormat::put(&it.lost_steps, w);
    }
    if has_stops {
        StoredFormat::put(&it.preemptions.latest, w);
        StoredFormat::put(&it.stops, w);
        StoredFormat::put(&it.preemptor, w);
    }
    if !it.tasks_out_of_memory.is_empty() {
        StoredFormat::put(&it.tasks_out_of_memory, w);
    }
    if it.moves != MoveHistory::NONE {
        StoredFormat::put(&it.moves, w);
    }
    if flags & HAS_STEPS != 0 {
        StoredFormat::put(&it.steps, w);
    }
},
|r| {
    let ((paused_until, attempt_min, flags), interruptions): ((_, _, u8), _) = StoredFormat::get(r)?;
    if flags & !(1 | HAS_PREEMPTIONS | HAS_LOST_STEPS | HAS_STOPS | HAS_TASKS_OUT_OF_MEMORY | HAS_MOVES | HAS_STEPS) != 0 {
        return Err(DecodeError::Invalid("incidents of a job"));
    }
    let has_step_out_of_memory = flags & 1 != 0;
    let mut it = JobIncidents { paused_until, attempt_min, has_step_out_of_memory, interruptions, ..JobIncidents::default() };
    if flags & HAS_PREEMPTIONS != 0 {
        it.preemptions = StoredFormat::get(r)?;
    }
    if flags & HAS_LOST_STEPS != 0 {
        it.lost_steps = StoredFormat::get(r)?;
    }
    if flags & HAS_STOPS != 0 {
        (it.preemptions.latest, it.stops, it.preemptor) = StoredFormat::get(r)?;
    }
    if flags & HAS_TASKS_OUT_OF_MEMORY != 0 {
        it.tasks_out_of_memory = StoredFormat::get(r)?;
    }
    if flags & HAS_MOVES != 0 {
        it.moves = StoredFormat::get(r)?;
    }
    if flags & HAS_STEPS != 0 {
        it.steps = StoredFormat::get(r)?;
    }
    Ok(it)
});
