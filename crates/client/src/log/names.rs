//! Where a job's two output streams go, and the names of their files.

use crate::history::JobLogPath;
use dc_model::job::{Array, JobRecord, OutputTarget};
use dc_model::slurm;
use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::{Rank, SubtaskId};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum OutputStream {
    Stdout,
    Stderr,
}

/// Where one stream of a job goes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StreamTarget {
    /// To the dcrun or srun that is attached to the job.
    Dcrun,
    Nowhere,
    /// Into results, or into the answers of items.
    Results,
    /// Into the files that this pattern names.
    File(JobLogPath),
}

/// Where an attempt ran, as far as the names of its files depend on that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OutputWriter<'a> {
    pub subtask: SubtaskId,
    /// The task's index, in an array.
    pub task: Option<u32>,
    pub rank: Rank,
    pub host: &'a str,
    /// The node's index within the job.
    pub node_index: u32,
    pub user: &'a str,
}

/// The part of a job's record that says where its output goes. The log of a user's jobs stores it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OutputNames {
    pub stdout: StreamTarget,
    pub stderr: StreamTarget,
    cwd: JobLogPath,
    name: String,
    /// The numbers that `%j` and `%s` stand for.
    job: u64,
    step: u32,
    pub(super) ranks: u32,
    /// An array's indices, and the job number of its first task. No job on one machine is an array.
    #[serde(skip)]
    array: Option<Array>,
    #[serde(skip)]
    first_task_number: u32,
    /// The columns of a table's rows, if each has its own files, and each row's label and values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    columns: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    rows: Vec<(String, Vec<JobLogPath>)>,
    /// Whether the job shares its files with later writers: it appends to them, or they are its dcrun's own streams.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) are_shared: bool,
}

/// The job log is short, so it has the values of only this many rows.
const LOGGED_ROWS_MAX: usize = 500;

/// A name such as `/dev/stdout` would lead a reader to a stream of its own.
fn is_device(pattern: &[u8]) -> bool {
    let path = Path::new(OsStr::from_bytes(pattern));
    path.starts_with("/proc") || path.starts_with("/dev") && !path.starts_with("/dev/shm")
}

impl OutputNames {
    /// `id` is the job's number at a scheduler, and `step` its number as a step of a script.
    #[must_use]
    pub fn new(record: &JobRecord, id: Option<u64>, step: u32) -> Self {
        let streams = &record.options.streams;
        let target = |to: &Option<OutputTarget>| match to {
            None => StreamTarget::Dcrun,
            Some(OutputTarget::Nowhere) => StreamTarget::Nowhere,
            Some(OutputTarget::File(pattern)) if is_device(pattern) => StreamTarget::Nowhere,
            Some(OutputTarget::File(pattern)) => {
                StreamTarget::File(Path::new(OsStr::from_bytes(pattern)).into())
            }
        };
        let is_result = streams.result_stdout || record.options.items.is_some();
        let mut names = Self {
            stdout: if is_result { StreamTarget::Results } else { target(&streams.stdout) },
            stderr: target(&streams.stderr),
            cwd: record.cwd.as_path().into(),
            name: record.name.clone(),
            job: id.unwrap_or_else(|| record.uuid.short_id()),
            step,
            ranks: record.options.ranks,
            array: record.options.array.clone(),
            first_task_number: 0,
            columns: Vec::new(),
            rows: Vec::new(),
            are_shared: record.options.node.open_mode == Some(dc_model::job::OutputOpenMode::Append),
        };
        if names.patterns().any(|(_, pattern)| pattern.has_column() || pattern.is_per_subtask()) {
            names.add_rows(&record.subtasks);
        }
        names
    }

    fn add_rows(&mut self, subtasks: &dc_model::job::JobSubtasks) {
        let patterns = Vec::from_iter(self.patterns());
        self.columns =
            patterns.iter().flat_map(|(_, pattern)| pattern.columns()).map(str::to_owned).collect();
        self.columns.sort();
        self.columns.dedup();
        for (id, subtask) in (0..).map(SubtaskId).zip(subtasks.iter()) {
            let Some(label) = subtasks.label(id) else { return };
            let values = self.columns.iter().filter_map(|column| subtask.args.column(column.as_bytes()));
            self.rows.push((label, values.map(|value| Path::new(OsStr::from_bytes(value)).into()).collect()));
        }
    }

    /// The name or the values of a row that has files of its own.
    pub(super) fn row_label(&self, subtask: SubtaskId) -> Option<&str> {
        Some(&self.rows.get(subtask.index())?.0)
    }

    /// Whether the files of a job with this many subtasks are named by values that are not known here.
    pub(super) fn lacks_rows(&self, subtasks: u32) -> bool {
        !self.columns.is_empty() && self.rows.len() < subtasks as usize
    }

    fn row_values(&self, subtask: SubtaskId) -> dc_model::SubtaskArgs {
        let Some((_, values)) = self.rows.get(subtask.index()) else { return Default::default() };
        let entry = |(column, value): (&String, &JobLogPath)| {
            let mut entry = dc_model::args::parameter_entry_prefix(column.as_bytes());
            entry.extend(PathBuf::from(value.clone()).as_os_str().as_bytes());
            entry
        };
        self.columns.iter().zip(values).map(entry).collect()
    }

    #[must_use]
    pub fn with_first_task_number(self, first_task_number: u32) -> Self {
        Self { first_task_number, ..self }
    }

    /// For the dcrun of a job on one machine: names the files that this process's own streams are redirected to.
    #[must_use]
    pub fn for_job_log(mut self) -> Self {
        self.rows.truncate(LOGGED_ROWS_MAX);
        for (descriptor, target) in [(1, &mut self.stdout), (2, &mut self.stderr)] {
            let link = PathBuf::from(format!("/proc/self/fd/{descriptor}"));
            if *target == StreamTarget::Dcrun
                && let Some(path) = link.read_link().ok().filter(|path| path.is_absolute() && path.is_file())
            {
                self.are_shared = true;
                let pattern = path
                    .as_os_str()
                    .as_bytes()
                    .split(|byte| *byte == b'%')
                    .collect::<Vec<_>>()
                    .join(&b"%%"[..]);
                *target = StreamTarget::File(Path::new(OsStr::from_bytes(&pattern)).into());
            }
        }
        self
    }

    #[must_use]
    pub fn has_files(&self) -> bool {
        self.patterns().next().is_some()
    }

    #[must_use]
    pub fn goes_to_dcrun(&self) -> bool {
        [&self.stdout, &self.stderr].contains(&&StreamTarget::Dcrun)
    }

    pub(super) fn patterns(&self) -> impl Iterator<Item = (OutputStream, FilePattern)> {
        let streams = [(OutputStream::Stdout, &self.stdout), (OutputStream::Stderr, &self.stderr)];
        streams.into_iter().filter_map(|(stream, target)| {
            let StreamTarget::File(pattern) = target else { return None };
            Some((stream, FilePattern::parse(PathBuf::from(pattern.clone()).as_os_str().as_bytes()).ok()?))
        })
    }

    /// The files that an attempt writes. A file that takes both streams counts as that of standard output.
    #[must_use]
    pub fn files_of(&self, writer: &OutputWriter<'_>) -> Vec<(OutputStream, PathBuf)> {
        let task_number = match (&self.array, writer.task) {
            (Some(array), Some(index)) => {
                Some(slurm::task_number(self.job, self.first_task_number, array, index))
            }
            _ => None,
        };
        let values = PatternValues {
            job: self.job,
            task_number,
            step: self.step,
            name: self.name.clone().into(),
            user: writer.user.into(),
            host: writer.host.split('.').next().unwrap_or_default().into(),
            node: writer.node_index,
            row: self.row_values(writer.subtask),
        };
        let subtask = match writer.task {
            Some(task) => SubtaskId(task),
            None => writer.subtask,
        };
        let file = |(stream, pattern): (OutputStream, FilePattern)| {
            let name = pattern.expand(&values, writer.rank, subtask).ok()?;
            Some((
                stream,
                PathBuf::from(self.cwd.clone()).join(OsStr::from_bytes(&name)).components().collect(),
            ))
        };
        let mut files: Vec<(OutputStream, PathBuf)> = self.patterns().filter_map(file).collect();
        files.dedup_by(|a, b| a.1 == b.1);
        files
    }
}
