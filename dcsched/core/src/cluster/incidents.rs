//! The durable facts about a job that was paused, interrupted, preempted or restored. Most jobs have none.

use super::NodeId;
use dc_model::codec::{DecodeError, ZeroIsNone};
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
}

/// The stops of a job, or of its subtasks, for other jobs.
#[derive(Clone, Default, Debug)]
pub struct Preemptions {
    pub count: u64,
    /// The job that the latest one was for, and its time.
    pub by: super::JobId,
    pub at: Tick,
    /// Estimated core time that was not saved, in all.
    pub lost_ms: u64,
    /// Counts of the subtasks that were stopped singly.
    pub subtasks: BTreeMap<SubtaskId, u32>,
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
    struct Preemptions { count, by, at, lost_ms, subtasks }
    struct Interruption { node, attempt: ZeroIsNone<Stored>, reruns }
}

// Bit 1 of the flags says that preemptions follow, bit 2 that lost steps do.
layout!(Stored: Incidents, 17,
|it, w| {
    let flags = u8::from(it.has_step_out_of_memory) | u8::from(it.preemptions.count > 0) << 1
        | u8::from(!it.lost_steps.is_empty()) << 2;
    Stored::put(&(it.paused_until, it.attempt_min, flags), w);
    Stored::put(&it.interruptions, w);
    if it.preemptions.count > 0 {
        Stored::put(&it.preemptions, w);
    }
    if !it.lost_steps.is_empty() {
        Stored::put(&it.lost_steps, w);
    }
},
|r| {
    let ((paused_until, attempt_min, flags), interruptions): ((_, _, u8), _) = Stored::get(r)?;
    if flags > 7 {
        return Err(DecodeError::Impossible("incidents of a job"));
    }
    let preemptions = if flags & 2 != 0 { Stored::get(r)? } else { Preemptions::default() };
    let lost_steps = if flags & 4 != 0 { Stored::get(r)? } else { BTreeMap::new() };
    Ok(Incidents { paused_until, attempt_min, has_step_out_of_memory: flags & 1 != 0, interruptions, preemptions, lost_steps })
});
