//! The journalled times from which the delays of `after:ARRAY+N` and `after:ARRAY_TASK+N` count. No other record has
//! the start of a task.

use crate::cluster::JobId;
use dc_model::cluster::After;
use dc_model::stored::StoredFormat;
use dc_model::{Tick, layouts};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct DelayStarts {
    /// For each waiting job, the starts of what it waits for: an array, and a task's index or none for all tasks.
    by_job: BTreeMap<JobId, BTreeMap<(JobId, Option<u32>), Tick>>,
}

layouts! { StoredFormat; struct DelayStarts { by_job } }

impl DelayStarts {
    pub fn is_empty(&self) -> bool {
        self.by_job.is_empty()
    }

    pub fn get(&self, job: JobId, after: After) -> Option<Tick> {
        self.by_job.get(&job)?.get(&(after.job, after.task)).copied()
    }

    pub fn set(&mut self, job: JobId, after: After, at: Option<Tick>) {
        let starts = self.by_job.entry(job).or_default();
        match at {
            Some(at) => starts.insert((after.job, after.task), at),
            None => starts.remove(&(after.job, after.task)),
        };
    }

    pub fn remove_job(&mut self, job: JobId) {
        self.by_job.remove(&job);
    }

    /// The stored times, for a correction of the time axis.
    pub fn times_mut(&mut self) -> impl Iterator<Item = &mut Tick> {
        self.by_job.values_mut().flat_map(BTreeMap::values_mut)
    }
}
