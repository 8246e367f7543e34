//! The durable facts about a job that was paused, interrupted or restored. Most jobs have none.

use super::NodeId;
use dc_model::codec::{DecodeError, Reader, Writer};
use dc_model::{Attempt, SubtaskId, Tick};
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

impl Incidents {
    pub fn encode(&self, w: &mut Writer) {
        w.u64(self.paused_until);
        w.u32(self.attempt_min);
        w.u8(u8::from(self.has_step_out_of_memory));
        w.u32(self.interruptions.len() as u32);
        for (subtask, it) in &self.interruptions {
            [subtask.0, it.node, it.attempt.map_or(0, |it| it.0), it.reruns]
                .into_iter()
                .for_each(|n| w.u32(n));
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (paused_until, attempt_min, has_step_out_of_memory) = (r.u64()?, r.u32()?, r.bool()?);
        let mut interruptions = BTreeMap::new();
        for _ in 0..r.count(16)? {
            let (subtask, node, attempt, reruns) = (SubtaskId(r.u32()?), r.u32()?, r.u32()?, r.u32()?);
            let attempt = (attempt > 0).then_some(Attempt(attempt));
            interruptions.insert(subtask, Interruption { node, attempt, reruns });
        }
        Ok(Self { paused_until, attempt_min, has_step_out_of_memory, interruptions })
    }
}
