//! Progress of a job's ranks: read from the starter's progress file when a heartbeat is due, and sent if it
//! has changed.

use super::Job;
use crate::daemon::agent::Channel;
use dc_model::cluster::node::FromNode;
use dc_model::cluster::{PROGRESS_RANKS_MAX, RankProgress};
use dc_model::wire::{Launch, ToStarter};
use dc_model::{Attempt, Rank, SubtaskId};
use dc_spool::progress::Afar;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;

/// Tracks the progress of a job's ranks, and what was last sent of it.
#[derive(Debug, Default)]
pub(super) struct Seen {
    file: Option<Afar>,
    /// For each running attempt: its slot in the progress file, and what was last sent of it.
    lanes: BTreeMap<(SubtaskId, Attempt), (Rank, Option<Told>)>,
}

/// Cells done, number of checkpoints, and whether the rank polls for due checkpoints.
type Told = (u64, u32, bool);

impl Seen {
    /// Tracks an attempt that was ordered, or found running.
    pub fn add(&mut self, subtask: SubtaskId, attempt: Attempt, rank: Rank) {
        self.lanes.insert((subtask, attempt), (rank, None));
    }

    pub fn add_ordered(&mut self, order: &ToStarter) {
        let mut add = |launch: &Launch| self.add(launch.subtask, launch.attempt, launch.rank);
        match order {
            ToStarter::Launch(launch) => add(launch),
            ToStarter::Gang(gang) => gang.ranks.iter().flatten().for_each(add),
            _ => {}
        }
    }

    pub fn remove(&mut self, subtask: SubtaskId, attempt: Attempt) {
        self.lanes.remove(&(subtask, attempt));
    }

    pub fn clear(&mut self) {
        self.lanes.clear();
    }

    fn news(&mut self) -> Vec<RankProgress> {
        let Some(file) = &self.file else { return Vec::new() };
        let news = self.lanes.iter_mut().filter_map(|((subtask, attempt), (rank, told))| {
            let progress = file.read(*rank).filter(|it| (it.subtask, it.attempt) == (*subtask, *attempt))?;
            let (cells, checkpoints) = (progress.cells, progress.checkpoints as u32);
            let found = (cells, checkpoints, progress.is_asking);
            // Even the first zeros are sent: they show that the kernel uses dc.
            let is_news = told.replace(found) != Some(found);
            is_news.then_some(RankProgress { subtask: *subtask, attempt: *attempt, cells, checkpoints })
        });
        news.take(PROGRESS_RANKS_MAX).collect()
    }
}

impl<C: Channel> Job<C> {
    /// Stores the progress file that the starter sent. An invalid one is ignored: only the progress display suffers.
    pub fn set_progress_file(&mut self, fd: OwnedFd) {
        self.seen.file = Afar::new(fd).ok();
    }

    /// Takes the progress that has not been sent yet.
    pub fn progress(&mut self) -> Option<FromNode> {
        let said = self.seen.news();
        let is_asking = self.seen.lanes.values().any(|(_, told)| matches!(told, Some((.., true))));
        (!said.is_empty()).then_some(FromNode::Progress { job: self.uuid, said, is_asking })
    }
}
