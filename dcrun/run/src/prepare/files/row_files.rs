//! Files that are named by the values of a table's rows, as in `-o {lr}.txt`.

use crate::prepare::JobSetupError;
use dc_model::args::{ROW_NAME_VARIABLE, encode_variable_entry};
use dc_model::job::{JobRecord, JobSubtasks, OutputTarget, StdinOption, StreamOptions};
use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::{Rank, Subtask, SubtaskId};

/// Turns `{COLUMN}` in the job's patterns into a placeholder, and checks that each row's value fits into a name.
pub(crate) fn name_files_by_columns(record: &mut JobRecord) -> Result<(), JobSetupError> {
    let streams = &mut record.options.streams;
    mark_columns(streams, &record.subtasks);
    let patterns = Vec::from_iter(streams.file_patterns().filter(FilePattern::has_column));
    if patterns.is_empty() {
        return Ok(());
    }
    record.subtasks = std::mem::take(&mut record.subtasks).map(with_name_variable);
    for (id, subtask) in (0..).map(SubtaskId).zip(record.subtasks.iter()) {
        let values = PatternValues { row: subtask.args.clone(), ..PatternValues::default() };
        for pattern in &patterns {
            if let Err(source) = pattern.expand(&values, Rank(0), id) {
                return Err(JobSetupError::RowFileName { row: record.subtasks.label_or_number(id), source });
            }
        }
    }
    Ok(())
}

/// Gives the patterns the form in which a job's record has them.
pub(crate) fn mark_columns(streams: &mut StreamOptions, subtasks: &JobSubtasks) {
    let mut columns = subtasks.parameters().to_vec();
    if subtasks.iter().all(|subtask| subtask.name.is_some()) {
        columns.push(b"name".to_vec());
    }
    for target in [&mut streams.stdout, &mut streams.stderr] {
        if let Some(OutputTarget::File(pattern)) = target {
            *pattern = with_placeholders(pattern, &columns);
        }
    }
    if let StdinOption::File(pattern) = &mut streams.stdin {
        *pattern = with_placeholders(pattern, &columns);
    }
}

fn with_name_variable(subtask: Subtask) -> Subtask {
    let Some(name) = &subtask.name else { return subtask };
    let variable = encode_variable_entry(ROW_NAME_VARIABLE, name);
    Subtask { args: subtask.args.iter().chain([&variable[..]]).collect(), ..subtask }
}

fn with_placeholders(pattern: &[u8], columns: &[Vec<u8>]) -> Vec<u8> {
    let mut changed = Vec::new();
    let mut follows_percent = false;
    for (position, byte) in pattern.iter().enumerate() {
        let begins_here =
            |column: &Vec<u8>| pattern[position..].starts_with(&[b"{", &column[..], b"}"].concat());
        if !follows_percent && columns.iter().any(begins_here) {
            changed.push(b'%');
        }
        follows_percent = *byte == b'%' && !follows_percent;
        changed.push(*byte);
    }
    changed
}

/// Refuses braces in the name of an output file that would stay as they are, so that all subtasks shared the file.
pub(crate) fn check_columns_are_known(record: &JobRecord) -> Result<(), JobSetupError> {
    let streams = &record.options.streams;
    for target in [&streams.stdout, &streams.stderr] {
        let Some(OutputTarget::File(pattern)) = target else { continue };
        let text = String::from_utf8_lossy(pattern).replace("%{", "");
        if let Some((_, rest)) = text.split_once('{')
            && let Some((word, _)) = rest.split_once('}')
        {
            return Err(JobSetupError::NoColumn(word.to_owned()));
        }
    }
    Ok(())
}
