//! The jobs and array tasks that `dcacct -j` selects.

use crate::{CliError, filter};
use dc_model::cluster::query::accounting::{AccountingEntry, FILTER_VALUES_MAX};
use dc_model::job::Array;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct AcctJobSelection {
    whole_jobs: BTreeSet<u64>,
    array_tasks: BTreeMap<u64, BTreeSet<u32>>,
}

impl AcctJobSelection {
    pub(crate) fn parse(given: &str) -> Result<Self, CliError> {
        let mut selection = Self::default();
        for word in filter::split_comma_list(given) {
            match filter::parse_array_tasks(word)? {
                Some((job, tasks)) => selection.array_tasks.entry(job).or_default().extend(tasks.indices()),
                None => drop(selection.whole_jobs.insert(filter::parse_job_id(word)?)),
            }
        }
        selection.array_tasks.retain(|job, _| !selection.whole_jobs.contains(job));
        if selection.job_ids().is_empty() {
            Err(CliError::message("-j wants numbers of jobs"))
        } else {
            Ok(selection)
        }
    }

    pub(crate) fn has_tasks(&self) -> bool {
        !self.array_tasks.is_empty()
    }

    pub(crate) fn job_ids(&self) -> Vec<u64> {
        self.whole_jobs.iter().chain(self.array_tasks.keys()).copied().collect()
    }

    /// Returns the task positions to query, so that the scheduler need not send a whole array for a few tasks.
    pub(crate) fn task_positions(&self) -> Vec<u64> {
        let all: Vec<_> = self.array_tasks.values().flatten().map(|index| u64::from(*index) + 1).collect();
        if self.whole_jobs.is_empty() && all.len() <= FILTER_VALUES_MAX { all } else { Vec::new() }
    }

    /// Filters accounting entries so that only the selected tasks of an array remain, each as a separate entry. Also
    /// returns the selected jobs and tasks that have no entry, at most one per job.
    pub(crate) fn filter_entries(
        mut self,
        entries: Vec<AccountingEntry>,
    ) -> (Vec<AccountingEntry>, Vec<String>) {
        let mut selected = Vec::new();
        for entry in entries {
            if let Some(wanted) = self.array_tasks.get_mut(&entry.id) {
                let Ok(tasks) = Array::parse(&entry.tasks) else { continue };
                let single = |index: u32| AccountingEntry {
                    position: u64::from(index) + 1,
                    tasks: index.to_string(),
                    ..entry.clone()
                };
                selected.extend(tasks.indices().filter(|index| wanted.remove(index)).map(single));
            } else if self.whole_jobs.remove(&entry.id) || !self.array_tasks.contains_key(&entry.parent) {
                selected.push(entry);
            }
        }
        let tasks =
            self.array_tasks.iter().filter_map(|(job, left)| Some(format!("{job}_{}", left.first()?)));
        (selected, self.whole_jobs.iter().map(u64::to_string).chain(tasks).collect())
    }
}
