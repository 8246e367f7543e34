//! Jobs and tasks whose dependency is met, while an epilog of the other job is yet to end. As in Slurm they wait for it,
//! because an epilog may put that job's results in place. No record says so, since no record has the occupancies.

use crate::cluster::occupancy::OccupancyKey;
use crate::cluster::{JobId, NodeId, RunId, Tables};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default, Debug)]
pub(super) struct EpilogWaits {
    /// The awaited occupancies, by the job or task that waits and by the job that has them.
    occupancies: BTreeMap<(RunId, JobId), Vec<OccupancyKey>>,
    /// The keys of `occupancies`, with the awaited job first.
    waiters: BTreeSet<(JobId, RunId)>,
}

impl EpilogWaits {
    /// Makes a job or task wait for the epilogs of one that has ended. Without a task, `ended` stands for all its tasks.
    pub fn add(&mut self, tables: &Tables, waiter: RunId, ended: RunId) {
        let keys = tables.occupancies.keys_of(ended);
        if !keys.is_empty() {
            self.occupancies.entry((waiter, ended.job)).or_default().extend(keys);
            self.waiters.insert((ended.job, waiter));
        }
    }

    /// A job whose epilog this job or task waits for, and the node of that epilog.
    pub fn awaited_by(&self, waiter: RunId) -> Option<(JobId, NodeId)> {
        let mut waits = self.occupancies.range((waiter, JobId::MIN)..=(waiter, JobId::MAX));
        let ((_, other), keys) = waits.next()?;
        let (node, _) = keys.first()?;
        Some((*other, *node))
    }

    /// Drops the occupancies of a job that are over. Returns the jobs and tasks that wait for no other one of it.
    pub fn take_released(&mut self, tables: &Tables, other: JobId) -> Vec<RunId> {
        let mut released = Vec::new();
        for &(job, waiter) in self.waiters.range((other, RunId::of_job(JobId::MIN))..) {
            if job != other {
                break;
            }
            let Some(keys) = self.occupancies.get_mut(&(waiter, other)) else { continue };
            keys.retain(|key| tables.occupancies.contains(*key));
            if keys.is_empty() {
                released.push(waiter);
            }
        }
        for &waiter in &released {
            self.occupancies.remove(&(waiter, other));
            self.waiters.remove(&(other, waiter));
        }
        released
    }
}
