//! The jobs and array tasks that `dcacct -j` selects.

use crate::CliError;
use dc_model::cluster::query::accounting::{AccountingEntry, FILTER_VALUES_MAX};
use dc_model::job::Array;
use dcrun_run::naming::ScheduledJob;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct AcctJobSelection {
    whole_jobs: BTreeSet<u64>,
    array_tasks: BTreeMap<u64, BTreeSet<u32>>,
}

impl AcctJobSelection {
    pub(crate) fn new(jobs: Vec<ScheduledJob>) -> Result<Self, CliError> {
        let mut selection = Self::default();
        for job in jobs {
            match job.tasks {
                Some(tasks) => selection.array_tasks.entry(job.id).or_default().extend(tasks.indices()),
                None => _ = selection.whole_jobs.insert(job.id),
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
    pub(crate) fn filter_entries(self, entries: Vec<AccountingEntry>) -> (Vec<AccountingEntry>, Vec<String>) {
        let mut selected = Vec::new();
        let entries = dc_client::without_relisted_tasks(entries);
        for entry in dc_client::without_replaced_runs(entries) {
            if let Some(wanted) = self.array_tasks.get(&entry.id) {
                let Ok(tasks) = Array::parse(&entry.tasks) else { continue };
                let single = |index: u32| AccountingEntry {
                    position: u64::from(index) + 1,
                    tasks: index.to_string(),
                    ..entry.clone()
                };
                selected.extend(tasks.indices().filter(|index| wanted.contains(index)).map(single));
            } else if self.whole_jobs.contains(&entry.id) || !self.array_tasks.contains_key(&entry.parent) {
                selected.push(entry);
            }
        }
        let found: BTreeSet<(u64, u64)> = selected.iter().map(|entry| (entry.id, entry.position)).collect();
        let has_entry = |job: u64| found.range((job, 0)..=(job, u64::MAX)).next().is_some();
        let mut missing: Vec<String> =
            self.whole_jobs.iter().filter(|job| !has_entry(**job)).map(u64::to_string).collect();
        for (job, tasks) in &self.array_tasks {
            if let Some(index) = tasks.iter().find(|index| !found.contains(&(*job, u64::from(**index) + 1))) {
                missing.push(format!("{job}_{index}"));
            }
        }
        (selected, missing)
    }
}
