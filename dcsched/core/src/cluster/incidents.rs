//! The durable facts about a job that was paused, interrupted, preempted or restored. Most jobs have none.

use super::preemptor::PreemptorState;
use super::stopped::StopNotes;
use super::{JobId, NodeId};
use dc_model::codec::{Absent, DecodeError, ZeroIsNone};
use dc_model::stored::Stored;
use dc_model::{Attempt, SubtaskId, Tick, layout, layouts};
use std::collections::BTreeMap;

#[derive(Clone, Default, Debug)]
pub(super) struct Incidents {
    /// Pauses up to this time are credited.
    pub paused_until: Tick,
    /// Lower attempt numbers may have been used before a restore.
    pub attempt_min: u32,
    /// A step of this run of the script has ended out of memory.
    pub has_step_out_of_memory: bool,
    pub interruptions: BTreeMap<SubtaskId, Interruption>,
    pub preemptions: Preemptions,
    /// The attempts of a script whose srun steps have lost a node, with that node; each until its rerun.
    pub lost_steps: BTreeMap<SubtaskId, (Attempt, NodeId)>,
    pub stops: StopNotes,
    pub preemptor: PreemptorState,
}

/// How often a job or its subtasks were preempted, and at what cost.
#[derive(Clone, Default, Debug)]
pub struct Preemptions {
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

/// Enough of a preemption to undo its count, should the victim turn out to have ended first.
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

impl Preemptions {
    pub(super) const NONE: Self =
        Self { count: 0, by: 0, at: 0, lost_ms: 0, subtasks: BTreeMap::new(), latest: BTreeMap::new() };

    pub(super) fn add(
        &mut self,
        victim: (Option<SubtaskId>, Option<Attempt>),
        by: JobId,
        at: Tick,
        lost_ms: u64,
    ) {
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
    pub(super) fn awaits_end(&self, of: Option<(SubtaskId, Attempt)>) -> bool {
        let (subtask, attempt) = of.unzip();
        self.latest.get(&subtask).is_some_and(|it| !it.is_final && it.attempt == attempt)
    }

    pub(super) fn on_run_over(&mut self) {
        self.latest.entry(None).and_modify(|it| it.is_final = true);
    }

    pub(super) fn take_back(&mut self, subtask: Option<SubtaskId>) {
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

/// The latest lost run of a script, or of a task of an array.
#[derive(Clone, Copy, Default, Debug)]
pub struct Interruption {
    pub node: NodeId,
    /// The lost attempt, until another one is launched.
    pub attempt: Option<Attempt>,
    pub reruns: u32,
}

layouts! { Stored;
    struct Preemptions { count, by, at, lost_ms, subtasks, latest: Absent }
    struct LatestPreemption { when, earlier, lost_ms, attempt: ZeroIsNone<Stored>, is_final }
    struct Interruption { node, attempt: ZeroIsNone<Stored>, reruns }
}

/// Flags that say what follows the interruptions, in this order.
const HAS_PREEMPTIONS: u8 = 1 << 1;
const HAS_LOST_STEPS: u8 = 1 << 2;
const HAS_STOPS: u8 = 1 << 3;

layout!(Stored: Incidents, 17,
|it, w| {
    let has_stops =
        !it.preemptions.latest.is_empty() || it.stops != StopNotes::NONE || it.preemptor != PreemptorState::Unused;
    let mut flags = u8::from(it.has_step_out_of_memory);
    flags |= if it.preemptions.count > 0 { HAS_PREEMPTIONS } else { 0 };
    flags |= if it.lost_steps.is_empty() { 0 } else { HAS_LOST_STEPS };
    flags |= if has_stops { HAS_STOPS } else { 0 };
    Stored::put(&(it.paused_until, it.attempt_min, flags), w);
    Stored::put(&it.interruptions, w);
    if it.preemptions.count > 0 {
        Stored::put(&it.preemptions, w);
    }
    if !it.lost_steps.is_empty() {
        Stored::put(&it.lost_steps, w);
    }
    if has_stops {
        Stored::put(&it.preemptions.latest, w);
        Stored::put(&it.stops, w);
        Stored::put(&it.preemptor, w);
    }
},
|r| {
    let ((paused_until, attempt_min, flags), interruptions): ((_, _, u8), _) = Stored::get(r)?;
    if flags & !(1 | HAS_PREEMPTIONS | HAS_LOST_STEPS | HAS_STOPS) != 0 {
        return Err(DecodeError::Impossible("incidents of a job"));
    }
    let has_step_out_of_memory = flags & 1 != 0;
    let mut it = Incidents { paused_until, attempt_min, has_step_out_of_memory, interruptions, ..Incidents::default() };
    if flags & HAS_PREEMPTIONS != 0 {
        it.preemptions = Stored::get(r)?;
    }
    if flags & HAS_LOST_STEPS != 0 {
        it.lost_steps = Stored::get(r)?;
    }
    if flags & HAS_STOPS != 0 {
        (it.preemptions.latest, it.stops, it.preemptor) = Stored::get(r)?;
    }
    Ok(it)
});
