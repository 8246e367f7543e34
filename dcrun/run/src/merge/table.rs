//! Builds the columns that a merged table has besides the results: each subtask's parameters, or its number and name,
//! and its outcome.

use dc_job::job::DurableSubtaskState;
use dc_merge::{SubtaskTableRow, TableMergeInput};
use dc_model::job::{JobRecord, JobSubtasks, MergeKind};
use dc_model::{Subtask, SubtaskArgs, SubtaskId};
use std::borrow::Cow;

/// Builds the rows for the job's `table:` merge, in the order of its results; `None` if the job has no such merge.
#[must_use]
pub(crate) fn table_for_job(record: &JobRecord, entries: &[DurableSubtaskState]) -> Option<TableMergeInput> {
    let has_table = record.options.merges.iter().any(|merge| merge.kind == MergeKind::Table);
    if !has_table {
        return None;
    }
    let mut table = build_table(&record.subtasks, entries);
    table.rows.retain(|row| row.part.subtask.0 >= record.options.second_stage.unwrap_or(0));
    if record.options.balances_itself() {
        table.rows.sort_by_key(|row| row.part.block.map(|block| (block.y0, block.x0)));
    }
    if record.options.is_dynamic() {
        // A subtask that was stopped has handed all of its cells on.
        table.rows.retain(|row| matches!(row.part.block, Some(block) if block.area() > 0));
        table.columns.push(b"block".to_vec());
        for row in &mut table.rows {
            let block = row.part.block.map(|block| block.to_string().into_bytes());
            row.values = row.values.to_vec().into_iter().chain(block).collect();
        }
    }
    Some(table)
}

fn build_table(subtasks: &JobSubtasks, entries: &[DurableSubtaskState]) -> TableMergeInput {
    let parameters = parameter_names(subtasks);
    // A `mem` parameter alone does not identify a row.
    let has_number = parameters.iter().all(|name| name.eq_ignore_ascii_case(b"mem"));
    let has_name = has_number || subtasks.iter().any(|subtask| subtask.name.is_some());
    let mut columns = Vec::new();
    if has_number {
        columns.push(b"subtask".to_vec());
    }
    if has_name {
        columns.push(b"name".to_vec());
    }
    columns.extend(parameters.iter().cloned());
    let rows = (0..).map(SubtaskId).zip(subtasks.iter().zip(entries)).map(|(id, (subtask, entry))| {
        let mut values = Vec::new();
        if has_number {
            values.push(id.to_string().into_bytes());
        }
        if has_name {
            values.push(subtask.name.as_deref().unwrap_or_default().as_bytes().to_vec());
        }
        values.extend(subtask.args.parameters().map(|(_, value)| value.to_vec()));
        SubtaskTableRow {
            part: super::merge_part(subtasks, id, entry),
            values: SubtaskArgs::from_iter(values),
            failed: failure_reason(subtask, entry),
            is_outdated: false,
        }
    });
    TableMergeInput { columns, rows: rows.collect() }
}

/// Returns the names of the subtasks' parameters. For old job records they are taken from the `DC_PARAM_` variables,
/// since nothing else stores them.
fn parameter_names(subtasks: &JobSubtasks) -> Vec<Vec<u8>> {
    match (subtasks.parameters(), subtasks.get(SubtaskId(0))) {
        ([], Some(first)) => first.args.parameters().map(|(name, _)| name.to_vec()).collect(),
        (names, _) => names.to_vec(),
    }
}

/// Why the subtask has no result; `None` if it is done.
fn failure_reason(subtask: &Subtask, entry: &DurableSubtaskState) -> Option<Cow<'static, str>> {
    match entry.last_outcome {
        _ if subtask.cells == 0 => Some("skipped".into()),
        _ if !entry.is_unfinished() => None,
        Some(outcome) if !outcome.is_success() => Some(outcome.to_string().into()),
        _ => Some("not finished".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_job::job::SubtaskPhase;
    use dc_model::Outcome;

    #[test]
    fn columns_use_parameter_names_or_variable_names() {
        let args = ["\0DC_PARAM_RUN_NO=1=2", "\0DC_PARAM_ETA=", "-v"].into_iter().collect();
        let subtasks = JobSubtasks::from_list([Subtask { args, ..Subtask::unnamed(1, 1) }]).unwrap();
        let old = build_table(&subtasks, &[DurableSubtaskState::new(1)]);
        assert_eq!(old.columns, [&b"RUN_NO"[..], b"ETA"]);
        assert_eq!(old.rows[0].values.to_vec(), [&b"1=2"[..], b""]);
        let named = subtasks.with_parameters(vec![b"Run no".to_vec(), b"eta".to_vec()]);
        let new = build_table(&named, &[DurableSubtaskState::new(1)]);
        assert_eq!(new.columns, named.parameters());
        assert_eq!(new.rows[0].values, old.rows[0].values);
        assert_eq!(new.rows[0].part.label(), "subtask 0 (Run no=1=2 eta=)");
    }

    #[test]
    fn failure_reason_describes_unfinished_subtasks() {
        let subtask = Subtask::unnamed(1, 1);
        let with = |phase, last_outcome| {
            failure_reason(
                &subtask,
                &DurableSubtaskState { phase, last_outcome, ..DurableSubtaskState::new(1) },
            )
        };
        assert_eq!(with(SubtaskPhase::Merging, Some(Outcome::Exited(0))), None);
        assert_eq!(with(SubtaskPhase::Failed, Some(Outcome::Signalled(9))).as_deref(), Some("signal 9"));
        assert_eq!(with(SubtaskPhase::Waiting, None).as_deref(), Some("not finished"));
        assert_eq!(
            failure_reason(&Subtask::unnamed(0, 1), &DurableSubtaskState::new(0)).as_deref(),
            Some("skipped")
        );
    }
}
