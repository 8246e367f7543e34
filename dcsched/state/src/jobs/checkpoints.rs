//! When running attempts have last saved. Nodes report counts of checkpoints with their heartbeats.

use crate::tables::Tables;
use dc_model::cluster::{RankProgress, Target};
use dc_model::job::RunInputs;
use dc_model::{JobId, Record, SubtaskId, Tick};
use std::collections::BTreeMap;

/// The checkpoint progress of each running attempt.
#[derive(Default, Debug)]
pub struct CheckpointProgressMap {
    pub by_subtask: BTreeMap<(JobId, SubtaskId), CheckpointProgress>,
}

#[derive(Clone, Copy, Debug)]
pub struct CheckpointProgress {
    pub launched_at: Tick,
    /// Time of the attempt's newest checkpoint, or of its launch.
    pub saved_at: Tick,
    checkpoints: u32,
    pub has_saved: bool,
    /// Whether the kernel polls dc to learn when a checkpoint is due, and so would write one on request.
    pub polls_for_checkpoints: bool,
}

impl CheckpointProgress {
    pub fn new(launched_at: Tick) -> Self {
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
    pub fn continues_from_checkpoints(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        if entry.resource_request.continues_in_rerun {
            return true;
        }
        let Ok(inputs) = RunInputs::decode(&entry.resource_request.inputs) else { return false };
        !inputs.shared_directory.is_empty()
    }

    /// The steps of a script that have cores.
    pub fn running_steps(&self, key: Target) -> Vec<JobId> {
        self.jobs_inside(key).into_iter().filter(|step| self.has_node_shares(*step)).collect()
    }
}
