//! A job or task that is requeued after its end has an accounting entry for each end. The latest one counts.

use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::job::Array;
use std::collections::{BTreeMap, BTreeSet};

/// Takes the tasks that have a later entry out of the lists of tasks that never ran. The entries are in the order of
/// their ends.
#[must_use]
pub fn without_relisted_tasks(entries: Vec<AccountingEntry>) -> Vec<AccountingEntry> {
    let mut later_by_job: BTreeMap<u64, Vec<(u64, Array)>> = BTreeMap::new();
    let mut kept = Vec::new();
    for mut entry in entries.into_iter().rev() {
        let Ok(tasks) = Array::parse(&entry.tasks) else {
            kept.push(entry);
            continue;
        };
        let later = later_by_job.entry(entry.id).or_default();
        let mut relisted = BTreeSet::new();
        if tasks.count() > 1 {
            for (_, others) in later.iter().take_while(|(ended_ms, _)| *ended_ms > entry.ended_ms) {
                relisted.extend(others.indices().filter(|index| tasks.subtask(*index).is_some()));
            }
        }
        if !relisted.is_empty() {
            let left: Vec<u32> = tasks.indices().filter(|index| !relisted.contains(index)).collect();
            let Some(&first) = left.first() else { continue };
            let Ok(left) = Array::from_indices(left) else { continue };
            let ranges: Vec<String> = left.formatted_ranges().map(|(_, text)| text).collect();
            entry.tasks = format!("[{}]", ranges.join(","));
            entry.position = u64::from(first) + 1;
        }
        later.push((entry.ended_ms, tasks));
        kept.push(entry);
    }
    kept.reverse();
    kept
}

/// Leaves out each run that was given up with its node, if the node later reported its end: the next entry of that job
/// or task has the whole run. The entries are in the order of their ends.
#[must_use]
pub fn without_replaced_runs(mut entries: Vec<AccountingEntry>) -> Vec<AccountingEntry> {
    if !entries.iter().any(AccountingEntry::is_interrupted_run) {
        return entries;
    }
    let mut next_starts: BTreeMap<(u64, u64), u64> = BTreeMap::new();
    entries.reverse();
    entries.retain(|entry| {
        let key = (entry.id, entry.position);
        if let Some(next_started_ms) = next_starts.get(&key)
            && entry.is_interrupted_run()
            && (1..entry.ended_ms).contains(next_started_ms)
        {
            return false;
        }
        next_starts.insert(key, entry.started_ms);
        true
    });
    entries.reverse();
    entries
}

/// Keeps the latest entry of each job and task. The entries are in the order of their ends.
#[must_use]
pub fn latest_entries(entries: Vec<AccountingEntry>) -> Vec<AccountingEntry> {
    let mut seen = BTreeSet::new();
    let mut entries = without_relisted_tasks(entries);
    entries.reverse();
    entries.retain(|entry| seen.insert((entry.id, entry.position)));
    entries.reverse();
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_entry_replaces_a_task_and_its_place_in_a_list() {
        let entry = |tasks: &str, position, ended_ms| AccountingEntry {
            id: 4,
            tasks: tasks.to_owned(),
            position,
            ended_ms,
            ..AccountingEntry::default()
        };
        let all = vec![
            entry("0", 1, 5),
            entry("[1-4]", 2, 6),
            entry("1", 2, 7),
            entry("0", 1, 8),
            entry("3", 4, 9),
        ];
        let latest = latest_entries(all);
        let tasks: Vec<_> = latest.iter().map(|entry| Array::parse(&entry.tasks).unwrap()).collect();
        let indices: Vec<Vec<u32>> = tasks.iter().map(|tasks| tasks.indices().collect()).collect();
        assert_eq!(indices, [vec![2, 4], vec![1], vec![0], vec![3]]);
        assert_eq!(latest[2].ended_ms, 8);
    }
}
