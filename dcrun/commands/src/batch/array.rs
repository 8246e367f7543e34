//! `dcbatch -a`: job arrays. The tasks of an array are the subtasks of one job.

use dc_model::args::VARIABLE_ENTRY_PREFIX;
use dc_model::cluster::SUBMIT_BYTES_MAX;
use dc_model::job::{Array, JobSubtasks};
use dc_model::{Subtask, SubtaskArgs, SubtaskId};
use std::fs::File;
use std::io::Read;

/// The maximum length of a line in the file of `-a @FILE`. Each line becomes an environment variable, and Linux limits
/// those to 128 KiB.
const LINE_BYTES_MAX: usize = 127 << 10;

#[derive(Debug)]
pub(crate) struct BatchArray {
    pub indices: Array,
    /// The maximum number of tasks that run at a time.
    pub(crate) concurrency_limit: Option<u32>,
    /// Slurm's value of `SLURM_ARRAY_TASK_STEP`.
    slurm_step: u32,
    /// For `-a @FILE`, the variable that holds each task's line; otherwise empty.
    line_variables: Vec<SubtaskArgs>,
}

impl BatchArray {
    /// Parses the value of `-a`. The error is a one-line message.
    pub(crate) fn parse(given: &str) -> Result<Self, String> {
        let wrong = |why: String| format!("-a {}: {why}", given.escape_debug());
        let (tasks, limit) = split_limit(given);
        let (indices, line_variables) = match tasks.strip_prefix('@') {
            Some(path) => read_task_file(path).and_then(|bytes| parse_task_lines(&bytes)).map_err(wrong)?,
            None => {
                // Lists that a shell loop has built often end with a comma. Slurm skips empty items.
                let items: Vec<&str> = tasks.split(',').filter(|item| !item.is_empty()).collect();
                let indices = Array::parse(&items.join(",")).map_err(|error| wrong(error.to_string()))?;
                (indices, Vec::new())
            }
        };
        let concurrency_limit = if limit > 0 { Some(limit) } else { None };
        let slurm_step = if line_variables.is_empty() { first_typed_step(tasks) } else { indices.step() };
        Ok(Self { indices, concurrency_limit, slurm_step, line_variables })
    }

    pub(crate) fn max_concurrent_tasks(&self) -> u32 {
        self.concurrency_limit.unwrap_or(u32::MAX).min(super::shape::COUNT_MAX).min(self.indices.count())
    }

    pub(crate) fn subtasks(&self, each: &Subtask) -> JobSubtasks {
        let tasks = if self.line_variables.is_empty() {
            JobSubtasks::uniform(self.indices.count(), 1, 1).map(|all| all.map(|_| each.clone()))
        } else {
            JobSubtasks::from_list(
                self.line_variables.iter().map(|line| Subtask { args: line.clone(), ..each.clone() }),
            )
        };
        // An array has no more tasks than a job may have subtasks.
        tasks.unwrap_or_default()
    }

    /// Returns the shell command that exports a task's variables, under dc's and Slurm's names.
    pub(crate) fn export_command(&self) -> String {
        let count = self.indices.count();
        let index = |task| self.indices.index(SubtaskId(task)).unwrap_or_default().to_string();
        let variables = [
            ("DC_ARRAY_JOB_ID", "$DC_JOB_ID".to_owned()),
            ("DC_ARRAY_TASK_ID", "$DC_ARRAY_TASK_ID".to_owned()),
            ("DC_ARRAY_TASK_COUNT", count.to_string()),
            ("DC_ARRAY_TASK_MIN", index(0)),
            ("DC_ARRAY_TASK_MAX", index(count - 1)),
        ];
        let both =
            variables.map(|(name, value)| format!("{name}={value} {}={value}", name.replace("DC", "SLURM")));
        let steps =
            format!("DC_ARRAY_TASK_STEP={} SLURM_ARRAY_TASK_STEP={}", self.indices.step(), self.slurm_step);
        format!("export {} {steps};", both.join(" "))
    }
}

/// The number after the first colon in a list of indices, or 1 if it has no colon.
fn first_typed_step(tasks: &str) -> u32 {
    let Some((_, rest)) = tasks.split_once(':') else { return 1 };
    let step = rest.split([',', ']']).next().unwrap_or_default();
    step.trim().parse().unwrap_or(1)
}

/// Splits the value of `-a` into its tasks and the number after `%`, which is 0 if there is none.
fn split_limit(given: &str) -> (&str, u32) {
    let limited = given.rsplit_once('%').and_then(|(tasks, limit)| Some((tasks, limit.parse().ok()?)));
    limited.unwrap_or((given, 0))
}

/// The file of `-a @FILE`.
pub(super) fn task_file(given: &str) -> Option<&std::path::Path> {
    split_limit(given).0.strip_prefix('@').map(std::path::Path::new)
}

fn read_task_file(path: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(SUBMIT_BYTES_MAX as u64).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? >= SUBMIT_BYTES_MAX {
        return Err(format!("a job has room for {SUBMIT_BYTES_MAX} bytes: submit the file in parts"));
    }
    Ok(bytes)
}

/// Makes one array task of each non-blank line of a task file, with the line number as its index.
fn parse_task_lines(bytes: &[u8]) -> Result<(Array, Vec<SubtaskArgs>), String> {
    let (mut indices, mut lines) = (Vec::new(), Vec::new());
    let text = dc_model::syntax::text::FileText::decode(bytes).exact().map_err(|error| error.to_string())?;
    for (number, line) in (1..).zip(text.as_bytes().split(|byte| *byte == b'\n')) {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.contains(&0) || line.len() > LINE_BYTES_MAX {
            return Err(format!(
                "line {number} has a zero byte or more than {LINE_BYTES_MAX} bytes: wanted a text file"
            ));
        }
        if !line.trim_ascii().is_empty() {
            indices.push(number);
            lines.push(SubtaskArgs::from_iter([
                [&[VARIABLE_ENTRY_PREFIX][..], b"DC_ARRAY_LINE=", line].concat()
            ]));
        }
    }
    if lines.is_empty() {
        return Err("the file is empty: wanted a line for each task".to_owned());
    }
    Ok((Array::from_indices(indices).map_err(|error| error.to_string())?, lines))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_items_of_a_list_are_skipped() {
        let array = BatchArray::parse(",1,,4,%2").unwrap();
        assert_eq!(array.indices.indices().collect::<Vec<_>>(), [1, 4]);
        assert!(BatchArray::parse(",").is_err());
    }

    #[test]
    fn array_file_lines_keep_their_numbers_and_text() {
        let (indices, texts) = parse_task_lines(b"\xef\xbb\xbfa b\r\n \r\n'$x'").unwrap();
        assert_eq!(indices.indices().collect::<Vec<_>>(), [1, 3]);
        let texts: Vec<_> = texts.iter().flat_map(SubtaskArgs::iter).collect();
        assert_eq!(texts, [&b"\0DC_ARRAY_LINE=a b"[..], b"\0DC_ARRAY_LINE='$x'"]);
        assert!(parse_task_lines(b"\n\n").unwrap_err().contains("empty"));
        assert!(parse_task_lines(b"one\nt\0o\n").unwrap_err().starts_with("line 2 "));
    }
}
