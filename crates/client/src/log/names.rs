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
}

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
        Self {
            stdout: if is_result { StreamTarget::Results } else { target(&streams.stdout) },
            stderr: target(&streams.stderr),
            cwd: record.cwd.as_path().into(),
            name: record.name.clone(),
            job: id.unwrap_or_else(|| record.uuid.short_id()),
            step,
            ranks: record.options.ranks,
            array: record.options.array.clone(),
            first_task_number: 0,
        }
    }

    #[must_use]
    pub fn with_first_task_number(self, first_task_number: u32) -> Self {
        Self { first_task_number, ..self }
    }

    /// For the dcrun of a job on one machine: names the files that this process's own streams are redirected to.
    #[must_use]
    pub fn with_redirections(mut self) -> Self {
        for (descriptor, target) in [(1, &mut self.stdout), (2, &mut self.stderr)] {
            let link = PathBuf::from(format!("/proc/self/fd/{descriptor}"));
            if *target == StreamTarget::Dcrun
                && let Some(path) = link.read_link().ok().filter(|path| path.is_absolute() && path.is_file())
            {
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
