//! Pairs today's rows with those of an earlier job, and decides which of them keep their results.
//!
//! A row that has moved runs again: any program may take a seed or a file's name from its row's number.

use crate::reuse::{Change, SourceCheck};
use dc_model::job::{JobRecord, OutputTarget};
use dc_model::syntax::pattern::FilePattern;
use dc_spool::result::{RowFile, RowState, StoredRow};
use std::collections::HashMap;
use std::path::PathBuf;

/// A row of an ended job: its key, and its entry in the file that has its final state.
pub(super) type FinalRow<'a> = (u128, &'a RowFile, &'a StoredRow);

pub(super) fn final_rows([at_start, done]: &[RowFile; 2]) -> Vec<FinalRow<'_>> {
    let by_number: HashMap<u32, _> = done.rows().iter().map(|stored| (stored.row.number, stored)).collect();
    let mut rows = Vec::new();
    for stored in at_start.rows() {
        rows.push(match by_number.get(&stored.row.number) {
            Some(&later) if stored.row.state == RowState::ToRun => (stored.row.key, done, later),
            _ => (stored.row.key, at_start, stored),
        });
    }
    rows
}

/// What a rerun does with one of today's rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RowFate {
    /// The row has the result of the earlier row at this position.
    Kept(usize),
    NotDone,
    New,
    Moved,
    /// The row is done, but its input has changed or its output is gone.
    Outdated,
}

pub(super) struct KeptRows {
    pub fates: Vec<RowFate>,
    pub first_change: Option<Change>,
    /// How many of the done rows today's job does not have.
    pub dropped: usize,
}

impl KeptRows {
    /// `today` has the number and the key of each row.
    pub fn pair(earlier: &[FinalRow<'_>], today: &[(u32, u128)]) -> Self {
        let mut same = HashMap::new();
        // For each key, the done rows that none of today's stands for yet.
        let mut unpaired: HashMap<u128, usize> = HashMap::new();
        for (position, (key, _, stored)) in earlier.iter().enumerate() {
            let is_done = stored.row.state != RowState::ToRun;
            same.insert(
                (stored.row.number, *key),
                if is_done { RowFate::Kept(position) } else { RowFate::NotDone },
            );
            *unpaired.entry(*key).or_default() += usize::from(is_done);
        }
        let mut fates =
            Vec::from_iter(today.iter().map(|row| same.get(row).copied().unwrap_or(RowFate::New)));
        for ((_, key), fate) in today.iter().zip(&fates) {
            if let (RowFate::Kept(_), Some(count)) = (fate, unpaired.get_mut(key)) {
                *count -= 1;
            }
        }
        for ((_, key), fate) in today.iter().zip(&mut fates) {
            if let (RowFate::New, Some(count @ 1..)) = (*fate, unpaired.get_mut(key)) {
                *count -= 1;
                *fate = RowFate::Moved;
            }
        }
        Self { fates, first_change: None, dropped: unpaired.values().sum() }
    }

    /// Has the rows run again whose input has changed, or whose output is gone. `sent` are the files of `--bcast`.
    pub fn drop_changed(
        &mut self,
        record: &JobRecord,
        today: &[(u32, u128)],
        check: &mut SourceCheck<'_>,
        sent: &[PathBuf],
    ) {
        let shared = check.shared_change(sent);
        let subtasks = record.subtasks.iter().filter(|subtask| subtask.cells > 0);
        for ((&(number, _), subtask), fate) in today.iter().zip(subtasks).zip(&mut self.fates) {
            if matches!(fate, RowFate::Kept(_)) {
                let change = shared.clone().or_else(|| check.own_change(number, subtask));
                let Some(change) = change.or_else(|| check.lost_output(number, subtask)) else { continue };
                self.first_change.get_or_insert(change);
                *fate = RowFate::Outdated;
            }
            // A row that has failed has fed no other.
            if shared.is_none() && *fate != RowFate::NotDone {
                check.on_repeated(number, subtask);
            }
        }
        // Nobody can take the lines of one row out of a file of all.
        let repeats_rows = self.fates.iter().any(|fate| matches!(fate, RowFate::Moved | RowFate::Outdated));
        if (repeats_rows || self.dropped > 0) && has_one_output_file(record) {
            let kept = self.fates.iter_mut().filter(|fate| matches!(fate, RowFate::Kept(_)));
            kept.for_each(|fate| *fate = RowFate::Outdated);
        }
    }

    pub fn count(&self) -> usize {
        self.fates.iter().filter(|fate| matches!(fate, RowFate::Kept(_))).count()
    }

    /// The numbers of the rows that run.
    pub fn running(&self, today: &[(u32, u128)]) -> impl Iterator<Item = u32> {
        let rows = today.iter().zip(&self.fates);
        rows.filter(|(_, fate)| !matches!(fate, RowFate::Kept(_))).map(|((number, _), _)| *number)
    }

    /// The end of the sentence that begins with how many rows are kept.
    pub fn describe_running(&self) -> String {
        let runs = self.fates.len() - self.count();
        if runs == 0 {
            return "; none has failed or is new, and --all would run all again".to_owned();
        }
        let count = |wanted: RowFate| self.fates.iter().filter(|fate| **fate == wanted).count();
        let mut causes = format!("{} not done, {} new", count(RowFate::NotDone), count(RowFate::New));
        for (fate, word) in [(RowFate::Moved, "moved"), (RowFate::Outdated, "outdated")] {
            if count(fate) > 0 {
                causes.push_str(&format!(", {} {word}", count(fate)));
            }
        }
        format!(", and runs {runs} ({causes})")
    }
}

fn has_one_output_file(record: &JobRecord) -> bool {
    let Some(OutputTarget::File(text)) = &record.options.streams.stdout else { return false };
    let Ok(pattern) = FilePattern::parse(text) else { return false };
    !pattern.is_per_subtask() && !pattern.has_column() && !pattern.is_per_job()
}
