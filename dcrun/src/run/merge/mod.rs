//! Merges committed results into the requested files, or feeds them to a command.

pub mod exec;
mod grid;
mod sheet;
mod stream;

use dc_domain::file::DomainFile;
use dc_merge::{MergeError, Part, Reduction, ReductionReport, Sheet, StreamError};
use dc_model::job::{JobRecord, MergeKind, MergeTarget};
use dc_model::{SubtaskId, exit};
use dc_spool::result::Results;
use dc_sys::files::{Dir, shown};
use dcsched_core::job::Entry;
use exec::Leash;
use std::io::Write;
use std::path::{Path, PathBuf};

pub use sheet::sheet;

/// The inputs of a merge.
#[derive(Debug)]
pub struct Merge {
    pub dir: Dir,
    pub job: dc_model::JobUuid,
    pub parts: Vec<Part>,
    /// The table's rows, if a table is requested, including subtasks without a result.
    pub sheet: Option<Sheet>,
    pub targets: Vec<MergeTarget>,
    pub domain: Option<DomainFile>,
    /// How many subtasks, from the first, are blocks of that domain.
    pub blocks: usize,
    pub around: exec::Surroundings,
    /// Handle that stops a running merge command.
    pub leash: Leash,
    /// Whether `parts` covers the whole job.
    pub is_whole: bool,
}

#[derive(Debug)]
pub enum MergeEnd {
    /// The merge ran. Also lists the subtasks whose results no merge would accept.
    Ended(Result<Vec<Merged>, Failed>, Vec<SubtaskId>),
    /// Nothing was merged, because these results were lost with their nodes; with the reason.
    Lost(Vec<SubtaskId>, String),
}

impl From<Failed> for MergeEnd {
    fn from(failed: Failed) -> Self {
        Self::Ended(Err(failed), Vec::new())
    }
}

/// The outcome for one target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Merged {
    /// The file is written; with a note on how to read it.
    File(PathBuf, Option<String>),
    /// The command has succeeded.
    Command(String),
}

/// A merge that failed: a message, and the job's exit status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failed {
    pub status: u8,
    pub text: String,
    /// Whether the cause lies in this process's files, streams or host, so that another dcrun may succeed.
    pub is_local: bool,
}

impl Failed {
    /// A failure that the job's results or command have caused.
    pub fn of_job(status: u8, text: impl Into<String>) -> Self {
        Self { status, text: text.into(), is_local: false }
    }

    pub fn local(text: String) -> Self {
        Self { status: exit::DC_ERROR, text, is_local: true }
    }

    /// Converts an error about the results or the target.
    pub fn merge(error: MergeError) -> Self {
        let is_local = matches!(error, MergeError::Target(_) | MergeError::Memory { .. });
        Self { status: exit::DC_ERROR, text: error.to_string(), is_local }
    }

    pub fn own(what: &str, error: &std::io::Error) -> Self {
        Self::local(format!("cannot {what}: {error}"))
    }
}

/// The parts of a job: its subtasks with a cost, each with its committed result.
#[must_use]
pub fn parts(record: &JobRecord, entries: &[Entry]) -> Vec<Part> {
    let all = record.subtasks.iter().zip(entries).enumerate();
    all.filter(|(_, (subtask, _))| subtask.cells > 0)
        .map(|(id, (subtask, entry))| {
            Part::of(
                SubtaskId(id as u32),
                subtask,
                entry.result.as_deref().map(|meta| (entry.attempt, *meta)),
            )
        })
        .collect()
}

impl Merge {
    /// Runs the merge and, if it fails, finds the results that no merge would accept.
    pub fn judge(&self) -> MergeEnd {
        let result = self.run();
        let may_be_theirs = matches!(&result, Err(failed) if failed.status == exit::DC_ERROR);
        MergeEnd::Ended(result, if may_be_theirs { self.refused() } else { Vec::new() })
    }

    fn refused(&self) -> Vec<SubtaskId> {
        let Ok(results) = Results::open(&self.dir, self.job) else { return Vec::new() };
        let has_grid = self.targets.iter().any(|target| target.kind.is_grid());
        dc_merge::unfit(
            if has_grid { self.of_grid() } else { &self.parts },
            &results,
            self.domain.as_ref().filter(|_| has_grid).map(|found| &found.domain),
        )
    }

    /// Merges into each target in turn and returns their outcomes.
    ///
    /// # Errors
    /// A one-line message. The failed target is unchanged.
    fn run(&self) -> Result<Vec<Merged>, Failed> {
        let results = Results::open(&self.dir, self.job).map_err(|e| Failed::merge(e.into()))?;
        self.targets.iter().map(|target| self.one(target, &results)).collect()
    }

    fn one(&self, target: &MergeTarget, results: &Results) -> Result<Merged, Failed> {
        match target.kind {
            MergeKind::Exec | MergeKind::Reduce => {
                let command = target.path.as_os_str();
                let (kind, words) = match target.kind {
                    MergeKind::Exec => ("exec:", exec::by_shell(command)),
                    _ => ("--reduce ", super::map::reduce_command(command)),
                };
                let done = exec::run(words, &self.parts, results, &self.around, &self.leash);
                done.map_err(|failed| Failed {
                    text: format!("{kind}{}: {}", shown(command), failed.text),
                    ..failed
                })?;
                Ok(Merged::Command(format!("{kind}{}", command.display())))
            }
            MergeKind::Concat => {
                let path = &target.path;
                match self.open_stream(path)? {
                    Some(mut stream) => self.stream(path, &mut stream, results)?,
                    None => drop(
                        dc_merge::concat(path, self.parts.iter().cloned(), results).map_err(Failed::merge)?,
                    ),
                }
                Ok(Merged::File(path.clone(), None))
            }
            MergeKind::Grid | MergeKind::GridRaw | MergeKind::GridPgm | MergeKind::GridNetCdf => {
                self.grid(target, results)
            }
            MergeKind::Table => self.table(&target.path, results),
            MergeKind::Sum => self.reduce(&target.path, Reduction::Sum, results),
            MergeKind::Mean => self.reduce(&target.path, Reduction::Mean, results),
            MergeKind::Min => self.reduce(&target.path, Reduction::Min, results),
            MergeKind::Max => self.reduce(&target.path, Reduction::Max, results),
        }
    }

    fn open_stream(&self, path: &Path) -> Result<Option<stream::Stream<'_>>, Failed> {
        let stream = stream::open(path, &self.around.console, &self.leash);
        stream.map_err(|error| Failed::own(&format!("open {}", shown(path)), &error))
    }

    fn table(&self, path: &Path, results: &Results) -> Result<Merged, Failed> {
        let separator = if has_ending(path, "tsv") { b'\t' } else { b',' };
        let none = || Failed::of_job(exit::DC_ERROR, "a table needs the job's subtasks");
        let sheet = self.sheet.as_ref().ok_or_else(none)?;
        match self.open_stream(path)? {
            Some(mut stream) => dc_merge::stream_table(&mut stream, sheet, separator, self.is_whole, results)
                .map_err(|error| failed_stream(path, error))?,
            None => dc_merge::table(path, sheet, separator, self.is_whole, results).map_err(Failed::merge)?,
        }
        Ok(Merged::File(path.to_owned(), None))
    }

    fn reduce(&self, path: &Path, how: Reduction, results: &Results) -> Result<Merged, Failed> {
        let is_raw = has_ending(path, "raw");
        let report = dc_merge::reduce(path, how, is_raw, &self.parts, results).map_err(Failed::merge)?;
        let ReductionReport { dtype, shape } = report;
        let shape: Vec<String> = shape.iter().map(u64::to_string).collect();
        let order = if dtype.bytes() > 1 { ", little-endian" } else { "" };
        let note = match is_raw {
            true => Some(format!("{} values of {dtype}{order}", shape.join(" x "))),
            false => (!has_ending(path, "npy")).then(|| NPY.to_owned()),
        };
        Ok(Merged::File(path.to_owned(), note))
    }

    /// Verifies all results before writing any, because a stream cannot be rolled back.
    fn stream(&self, path: &Path, to: &mut dyn Write, results: &Results) -> Result<(), Failed> {
        dc_merge::list(&self.parts, results).map_err(Failed::merge)?;
        dc_merge::stream(&self.parts, results, to).map(drop).map_err(|error| failed_stream(path, error))
    }
}

/// The note on a file in numpy's format under another name.
const NPY: &str = "an .npy array";

fn has_ending(path: &Path, wanted: &str) -> bool {
    path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case(wanted))
}

fn failed_stream(path: &Path, error: StreamError) -> Failed {
    match error {
        StreamError::Merge(error) => Failed::merge(error),
        StreamError::Output(error) => Failed::own(&format!("write {}", shown(path)), &error),
    }
}
