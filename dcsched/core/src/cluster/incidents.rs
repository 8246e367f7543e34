//! The durable facts about a job that was paused, interrupted or restored. Most jobs have none.

use super::NodeId;
use dc_model::codec::ZeroIsNone;
use dc_model::stored::Stored;
use dc_model::{Attempt, SubtaskId, Tick, layouts};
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
    struct Incidents { paused_until, attempt_min, has_step_out_of_memory, interruptions }
    struct Interruption { node, attempt: ZeroIsNone<Stored>, reruns }
}
