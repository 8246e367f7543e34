//! The files that a job's output goes to. Their paths come from the job's record, never from a request.

use super::WebJobView;
use dc_model::SubtaskId;
use dc_model::job::{Array, OutputTarget};
use dc_model::syntax::pattern::{FilePattern, PatternValues};
use serde::Serialize;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use utoipa::ToSchema;

const STREAM_NAMES: [&str; 2] = ["stdout", "stderr"];

#[derive(Serialize, ToSchema)]
pub struct OutputFile {
    index: u64,
    path: String,
    stream: &'static str,
    /// The subtask, if each has a file of its own.
    subtask: Option<u32>,
    /// That subtask's index, in an array.
    task: Option<u32>,
    bytes: u64,
}

/// An output file that the job may have written. Its index is twice the number of the first subtask that writes it,
/// plus 1 for standard error.
pub struct OutputFileCandidate {
    index: u64,
    path: PathBuf,
    is_per_subtask: bool,
    task: Option<u32>,
}

impl OutputFileCandidate {
    pub fn into_existing_file(self) -> Option<OutputFile> {
        let bytes = std::fs::metadata(&self.path).ok().filter(std::fs::Metadata::is_file)?.len();
        let (index, subtask) = (self.index, self.is_per_subtask.then_some((self.index / 2) as u32));
        Some(OutputFile {
            index,
            path: self.path.display().to_string(),
            stream: STREAM_NAMES[index as usize % 2],
            subtask,
            task: subtask.and(self.task),
            bytes,
        })
    }
}

impl WebJobView {
    fn output_patterns(&self) -> [Option<FilePattern>; 2] {
        let streams = &self.record.options.streams;
        [&streams.stdout, &streams.stderr].map(|to| match to {
            Some(OutputTarget::File(pattern)) => FilePattern::parse(pattern).ok(),
            _ => None,
        })
    }

    fn expand_output_pattern(
        &self,
        pattern: &FilePattern,
        subtask: SubtaskId,
        user: &str,
    ) -> Option<PathBuf> {
        let durable = self.replica.durable();
        let entry = durable.subtasks.get(subtask.index())?;
        let task = self.record.options.array.as_ref().and_then(|array| array.index(subtask));
        let names = PatternValues {
            job: self.id.unwrap_or_else(|| self.record.uuid.short_id()),
            task,
            step: self.step,
            name: self.record.name.clone().into(),
            user: user.into(),
            host: self.node_name(entry.node).split('.').next().unwrap_or_default().into(),
            node: durable.node_index(entry.node).unwrap_or(0),
        };
        let name = pattern.expand(&names, entry.rank, task.map_or(subtask, SubtaskId)).ok()?;
        Some(self.record.cwd.join(OsStr::from_bytes(&name)))
    }

    /// Lists the output files of the subtasks that have started.
    pub fn output_files(&self, user: &str, tasks: Option<&Array>) -> Vec<OutputFileCandidate> {
        let (patterns, mut files) = (self.output_patterns(), Vec::new());
        let (mut places, mut paths) = (HashSet::new(), HashSet::new());
        let entries = (0..).map(SubtaskId).zip(&self.replica.durable().subtasks);
        for (subtask, entry) in entries.filter(|(id, entry)| {
            entry.attempt.0 > 0 && self.is_among(*id, tasks) && patterns.iter().any(Option::is_some)
        }) {
            let is_new_place = places.insert((entry.node, entry.rank));
            for (stream, pattern) in (0..).zip(&patterns) {
                let Some(pattern) = pattern else { continue };
                let is_per_subtask = pattern.is_per_subtask()
                    || pattern.is_per_array_task() && self.record.options.array.is_some();
                let path = (is_per_subtask || is_new_place)
                    .then(|| self.expand_output_pattern(pattern, subtask, user))
                    .flatten();
                if let Some(path) = path.filter(|path| paths.insert(path.clone())) {
                    files.push(OutputFileCandidate {
                        index: 2 * u64::from(subtask.0) + stream,
                        path,
                        is_per_subtask,
                        task: self.task_index(subtask),
                    });
                }
            }
        }
        files
    }

    pub fn output_path(&self, index: u64, user: &str) -> Option<PathBuf> {
        let pattern = self.output_patterns().into_iter().nth(index as usize % 2)??;
        self.expand_output_pattern(&pattern, SubtaskId(u32::try_from(index / 2).ok()?), user)
    }
}
