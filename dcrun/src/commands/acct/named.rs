//! The jobs and array tasks that `dcacct -j` selects.

use crate::commands::{Failed, filter};
use dc_model::cluster::books::{Entry, VALUES_MAX};
use dc_model::job::Array;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Named {
    whole: BTreeSet<u64>,
    tasks: BTreeMap<u64, BTreeSet<u32>>,
}

impl Named {
    pub fn parse(given: &str) -> Result<Self, Failed> {
        let mut named = Self::default();
        for word in filter::items(given) {
            match filter::tasks(word)? {
                Some((job, tasks)) => named.tasks.entry(job).or_default().extend(tasks.indices()),
                None => drop(named.whole.insert(filter::job(word)?)),
            }
        }
        named.tasks.retain(|job, _| !named.whole.contains(job));
        if named.ids().is_empty() { Err(Failed::own("-j wants numbers of jobs")) } else { Ok(named) }
    }

    pub fn has_tasks(&self) -> bool {
        !self.tasks.is_empty()
    }

    pub fn ids(&self) -> Vec<u64> {
        self.whole.iter().chain(self.tasks.keys()).copied().collect()
    }

    /// Returns the task positions to query, so that the scheduler need not send a whole array for a few tasks.
    pub fn positions(&self) -> Vec<u64> {
        let all: Vec<_> = self.tasks.values().flatten().map(|index| u64::from(*index) + 1).collect();
        if self.whole.is_empty() && all.len() <= VALUES_MAX { all } else { Vec::new() }
    }

    /// Keeps only the selected tasks of arrays, each as an entry of its own. Also returns the selected names that have
    /// no entry, at most one per job.
    pub fn select(mut self, entries: Vec<Entry>) -> (Vec<Entry>, Vec<String>) {
        let mut kept = Vec::new();
        for entry in entries {
            if let Some(wanted) = self.tasks.get_mut(&entry.id) {
                let Ok(tasks) = Array::parse(&entry.tasks) else { continue };
                let single = |index: u32| Entry {
                    position: u64::from(index) + 1,
                    tasks: index.to_string(),
                    ..entry.clone()
                };
                kept.extend(tasks.indices().filter(|index| wanted.remove(index)).map(single));
            } else if self.whole.remove(&entry.id) || !self.tasks.contains_key(&entry.parent) {
                kept.push(entry);
            }
        }
        let tasks = self.tasks.iter().filter_map(|(job, left)| Some(format!("{job}_{}", left.first()?)));
        (kept, self.whole.iter().map(u64::to_string).chain(tasks).collect())
    }
}
