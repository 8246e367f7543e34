//! Progress of a job's ranks: read from the starter's progress file when a heartbeat is due, and sent if it
//! has changed.

use super::NodeJob;
use crate::daemon::agent::StarterChannel;
use dc_model::cluster::node::FromNode;
use dc_model::cluster::{PROGRESS_RANKS_MAX, RankProgress};
use dc_model::wire::{AttemptLaunch, ToStarter};
use dc_model::{Attempt, Rank, SubtaskId};
use dc_spool::progress::ProgressFileReader;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;

/// Tracks the progress of a job's ranks, and what was last sent of it.
#[derive(Debug, Default)]
pub(super) struct RankProgressTracker {
    file: Option<ProgressFileReader>,
    /// For each running attempt: its slot in the progress file, and what was last sent of it.
    attempts: BTreeMap<(SubtaskId, Attempt), (Rank, Option<SentProgress>)>,
}

/// A rank's progress as last sent to dcsched: cells done, number of checkpoints, and whether the rank polls for due
/// checkpoints.
type SentProgress = (u64, u32, bool);

impl RankProgressTracker {
    /// Starts tracking the progress of an attempt whose launch was ordered, or that was found running.
    pub fn add(&mut self, subtask: SubtaskId, attempt: Attempt, rank: Rank) {
        self.attempts.insert((subtask, attempt), (rank, None));
    }

    pub fn add_launches_of(&mut self, order: &ToStarter) {
        let mut add = |launch: &AttemptLaunch| self.add(launch.subtask, launch.attempt, launch.rank);
        match order {
            ToStarter::Launch(launch) => add(launch),
            ToStarter::Gang(gang) => gang.ranks.iter().flatten().for_each(add),
            _ => {}
        }
    }

    pub fn remove(&mut self, subtask: SubtaskId, attempt: Attempt) {
        self.attempts.remove(&(subtask, attempt));
    }

    pub fn clear(&mut self) {
        self.attempts.clear();
    }

    fn take_updates(&mut self) -> Vec<RankProgress> {
        let Some(file) = &self.file else { return Vec::new() };
        let updates = self.attempts.iter_mut().filter_map(|((subtask, attempt), (rank, last_sent))| {
            let progress = file.read(*rank).filter(|it| (it.subtask, it.attempt) == (*subtask, *attempt))?;
            let (cells, checkpoints) = (progress.cells, progress.checkpoints as u32);
            let found = (cells, checkpoints, progress.polls_for_checkpoints);
            // Even the first zeros are sent: they show that the kernel uses dc.
            let has_changed = last_sent.replace(found) != Some(found);
            has_changed.then_some(RankProgress { subtask: *subtask, attempt: *attempt, cells, checkpoints })
        });
        updates.take(PROGRESS_RANKS_MAX).collect()
    }
}

impl<C: StarterChannel> NodeJob<C> {
    /// Stores the progress file that the starter sent. An invalid one is ignored: only the progress display suffers.
    pub fn set_progress_file(&mut self, fd: OwnedFd) {
        self.progress_tracker.file = ProgressFileReader::new(fd).ok();
    }

    /// Builds a message for dcsched from the ranks' progress that has not been sent yet; `None` if nothing has changed.
    pub fn take_progress(&mut self) -> Option<FromNode> {
        let ranks = self.progress_tracker.take_updates();
        let polls_for_checkpoints = self
            .progress_tracker
            .attempts
            .values()
            .any(|(_, last_sent)| matches!(last_sent, Some((.., true))));
        (!ranks.is_empty()).then_some(FromNode::Progress { job: self.uuid, ranks, polls_for_checkpoints })
    }
}
