//! What a cluster has to know of a job's ranks to give them particular cores.

use crate::job::{Job, SubtaskNeed};

/// A view of a job's ranks.
#[derive(Clone, Copy, Debug)]
pub struct JobRanks<'a> {
    job: &'a Job,
}

impl<'a> JobRanks<'a> {
    #[must_use]
    pub fn of(job: &'a Job) -> Self {
        Self { job }
    }

    /// How many more independent subtasks could start if the job got the CPUs of this entry of its CPU map.
    #[must_use]
    pub fn waiting_for_map_entry(self, entry: u32) -> u32 {
        self.job.live.ranks_waiting_for_map_entry(&self.job.spec, entry)
    }

    /// The number of independent subtasks that run on a node.
    #[must_use]
    pub fn running_on_node(self, node: u32) -> u32 {
        self.job.live.ranks_on_node(node)
    }

    /// The need of each rank of a gang; empty for another job.
    #[must_use]
    pub fn gang_needs(self) -> &'a [SubtaskNeed] {
        match &self.job.gang {
            Some(gang) => &gang.rank_needs,
            None => &[],
        }
    }
}
