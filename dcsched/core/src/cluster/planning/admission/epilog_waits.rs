//! Jobs and tasks that depend on one that has ended, while an epilog of that one may be yet to end. As in Slurm they wait
//! for it, because an epilog may put results in place. The dependency is recorded as met only afterwards, so a restarted
//! scheduler finds the wait again.

use dc_model::cluster::RunId;
use dc_model::{JobId, NodeId};
use dcsched_state::Tables;
use std::collections::BTreeSet;

/// Why the epilogs of a job or task do not count as ended.
#[derive(Clone, Copy)]
pub(crate) enum DueEpilog {
    On(NodeId),
    /// Only the nodes know their epilogs, and this one has not reported since the scheduler's restart.
    PossibleOn(NodeId),
}

/// Without a task, `ended` stands for all its tasks.
pub(crate) fn due_epilog(tables: &Tables, ended: RunId) -> Option<DueEpilog> {
    match tables.occupancies.first_node_of(ended) {
        Some(node) => Some(DueEpilog::On(node)),
        None => tables.nodes.unreported().first().copied().map(DueEpilog::PossibleOn),
    }
}

#[derive(Clone, Default, Debug)]
pub(crate) struct EpilogWaits {
    /// The job or task that has ended, and the one that waits for it.
    waits: BTreeSet<(RunId, RunId)>,
}

impl EpilogWaits {
    pub fn add(&mut self, ended: RunId, waiter: RunId) {
        self.waits.insert((ended, waiter));
    }

    /// The waits for a job and for its tasks.
    pub fn of_job(&self, ended: JobId) -> impl Iterator<Item = (RunId, RunId)> {
        let later = self.waits.range((RunId::of_job(ended), RunId::of_job(JobId::MIN))..);
        later.copied().take_while(move |(run, _)| run.job == ended)
    }

    /// Ends the waits for those runs of a job that have no epilog left. Returns the waiters.
    pub fn take_released(&mut self, tables: &Tables, ended: JobId) -> Vec<RunId> {
        let released: Vec<_> =
            self.of_job(ended).filter(|(run, _)| due_epilog(tables, *run).is_none()).collect();
        for wait in &released {
            self.waits.remove(wait);
        }
        released.into_iter().map(|(_, waiter)| waiter).collect()
    }

    /// Ends all waits. Returns the waiters.
    pub fn take_all(&mut self) -> Vec<RunId> {
        std::mem::take(&mut self.waits).into_iter().map(|(_, waiter)| waiter).collect()
    }
}
