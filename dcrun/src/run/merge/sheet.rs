//! Builds a merged table's other columns: each subtask's parameters, or its number and name, and its outcome.

use dc_merge::{Part, Row, Sheet};
use dc_model::args;
use dc_model::job::{JobRecord, MergeKind, Subtasks};
use dc_model::{Args, Subtask, SubtaskId};
use dcsched_core::job::Entry;
use std::borrow::Cow;

/// Prefix of the environment variables that hold parameters.
const PARAMETER: &[u8] = b"DC_PARAM_";

/// The rows of the job's table, in the order of its subtasks; `None` if it has no such merge.
#[must_use]
pub fn sheet(record: &JobRecord, entries: &[Entry]) -> Option<Sheet> {
    let has_table = record.options.merges.iter().any(|merge| merge.kind == MergeKind::Table);
    has_table.then(|| of(&record.subtasks, entries))
}

fn of(subtasks: &Subtasks, entries: &[Entry]) -> Sheet {
    let parameters = parameters(subtasks);
    // A `mem` parameter alone does not identify a row.
    let has_number = parameters.iter().all(|name| name.eq_ignore_ascii_case(b"mem"));
    let has_name = has_number || subtasks.iter().any(|subtask| subtask.name.is_some());
    let number = has_number.then(|| b"subtask".to_vec());
    let name = has_name.then(|| b"name".to_vec());
    let columns: Vec<Vec<u8>> = number.into_iter().chain(name).chain(parameters.iter().cloned()).collect();
    let rows = (0..).map(SubtaskId).zip(subtasks.iter().zip(entries)).map(|(id, (subtask, entry))| {
        let number = has_number.then(|| id.to_string().into_bytes());
        let name = has_name.then(|| subtask.name.as_deref().unwrap_or_default().as_bytes().to_vec());
        let values = values(subtask).map(|(_, value)| value.to_vec());
        Row {
            part: Part::of(id, subtask, entry.result.as_deref().map(|meta| (entry.attempt, *meta))),
            values: number.into_iter().chain(name).chain(values).collect::<Args>(),
            failed: failed(subtask, entry),
        }
    });
    Sheet { columns, rows: rows.collect() }
}

/// The names of the parameters. Old records have only those of their variables.
fn parameters(subtasks: &Subtasks) -> Vec<Vec<u8>> {
    match (subtasks.parameters(), subtasks.get(SubtaskId(0))) {
        ([], Some(first)) => values(first).map(|(name, _)| name.to_vec()).collect(),
        (names, _) => names.to_vec(),
    }
}

/// The subtask's parameters: names in capitals, and values.
fn values(subtask: &Subtask) -> impl Iterator<Item = (&[u8], &[u8])> {
    subtask.args.iter().filter_map(|entry| {
        let args::Entry::Variable(variable) = entry.into() else { return None };
        let parameter = variable.strip_prefix(PARAMETER)?;
        let (name, value) = parameter.split_at_checked(parameter.iter().position(|byte| *byte == b'=')?)?;
        Some((name, value.get(1..)?))
    })
}

/// Why the subtask has no result; `None` if it is done.
fn failed(subtask: &Subtask, entry: &Entry) -> Option<Cow<'static, str>> {
    match entry.last {
        _ if subtask.cells == 0 => Some("skipped".into()),
        _ if !entry.is_unfinished() => None,
        Some(outcome) if !outcome.success() => Some(outcome.to_string().into()),
        _ => Some("not finished".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::Outcome;
    use dcsched_core::job::Phase;

    #[test]
    fn records_with_and_without_names_of_parameters() {
        let args = ["\0DC_PARAM_RUN_NO=1=2", "\0DC_PARAM_ETA=", "-v"].into_iter().collect();
        let subtasks = Subtasks::from_list([Subtask { args, ..Subtask::plain(1, 1) }]).unwrap();
        let old = of(&subtasks, &[Entry::new(1)]);
        assert_eq!(old.columns, [&b"RUN_NO"[..], b"ETA"]);
        assert_eq!(old.rows[0].values.to_vec(), [&b"1=2"[..], b""]);
        let named = subtasks.with_parameters(vec![b"Run no".to_vec(), b"eta".to_vec()]);
        let new = of(&named, &[Entry::new(1)]);
        assert_eq!((new.columns, new.rows), (named.parameters().to_vec(), old.rows));
    }

    #[test]
    fn how_a_subtask_ended() {
        let subtask = Subtask::plain(1, 1);
        let with = |phase, last| failed(&subtask, &Entry { phase, last, ..Entry::new(1) });
        assert_eq!(with(Phase::Merging, Some(Outcome::Exited(0))), None);
        assert_eq!(with(Phase::Failed, Some(Outcome::Signalled(9))).as_deref(), Some("signal 9"));
        assert_eq!(with(Phase::Waiting, None).as_deref(), Some("not finished"));
        assert_eq!(failed(&Subtask::plain(0, 1), &Entry::new(0)).as_deref(), Some("skipped"));
    }
}
