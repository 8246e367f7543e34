//! Merges committed results into the requested files, or feeds them to a command.

pub(crate) mod exec;
mod grid;
mod stream;
mod table;

pub(crate) use grid::is_geotiff;
pub(crate) use stream::is_stream;

use crate::rerun_store::results::ROWS_REMEDY;
use dc_domain::file::DomainFile;
use dc_job::job::DurableSubtaskState;
use dc_merge::{MergeError, MergePart, ReductionOp, ReductionReport, ResultStreamError, TableMergeInput};
use dc_model::job::{JobOptions, JobRecord, JobSubtasks, MergeKind, MergeTarget};
use dc_model::{SubtaskId, exit};
use dc_spool::result::ResultStore;
use dc_sys::files::{OpenDir, escaped};
use exec::MergeStopper;
use std::io::Write;
use std::path::{Path, PathBuf};

pub(crate) use table::table_for_job;

/// Everything needed to merge a job's results into its merge targets.
#[derive(Debug)]
pub(crate) struct ResultMerger {
    pub dir: OpenDir,
    pub job: dc_model::JobUuid,
    pub parts: Vec<MergePart>,
    /// The table's rows, if a table is requested, including subtasks without a result.
    pub sheet: Option<TableMergeInput>,
    pub targets: Vec<MergeTarget>,
    pub domain: Option<DomainFile>,
    /// How many of the job's subtasks, counted from the first, are blocks of `domain`.
    pub blocks: usize,
    pub command_context: exec::MergeCommandContext,
    /// Handle that stops a running merge command.
    pub stopper: MergeStopper,
    /// Whether `parts` covers the whole job.
    pub is_complete: bool,
    pub sweep: Option<crate::rerun_store::SweepResults>,
}

#[derive(Debug)]
pub(crate) enum MergeOutcome {
    /// The merge ran. Also lists the subtasks whose results no merge would accept.
    Ended(Result<Vec<MergedTarget>, MergeFailure>, Vec<SubtaskId>),
    /// Nothing was merged, because the results of these subtasks were lost with their nodes. The string is the reason.
    Lost(Vec<SubtaskId>, String),
}

impl From<MergeFailure> for MergeOutcome {
    fn from(failed: MergeFailure) -> Self {
        Self::Ended(Err(failed), Vec::new())
    }
}

/// What a successful merge has done for one merge target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum MergedTarget {
    /// The merged file was written. The optional note tells the user how to read it.
    File(PathBuf, Option<String>),
    /// The user's merge command has succeeded.
    Command(String),
    /// The results are not saved for a rerun, as this line says.
    NotSaved(String),
}

/// A merge that failed: a message, and the job's exit status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MergeFailure {
    pub status: u8,
    pub text: String,
    /// Whether the cause lies in this process's files, streams or host, so that another dcrun may succeed.
    pub is_local: bool,
}

impl MergeFailure {
    /// Creates a merge failure that the job's results or its merge command have caused.
    pub(crate) fn caused_by_job(status: u8, text: impl Into<String>) -> Self {
        Self { status, text: text.into(), is_local: false }
    }

    pub(crate) fn local(text: String) -> Self {
        Self { status: exit::DC_ERROR, text, is_local: true }
    }

    /// Converts an error about the results or the target.
    pub(crate) fn from_merge_error(error: MergeError) -> Self {
        let is_local = matches!(error, MergeError::Target(_));
        Self { status: exit::DC_ERROR, text: error.to_string(), is_local }
    }

    pub(crate) fn from_io_error(what: &str, error: &std::io::Error) -> Self {
        Self::local(format!("cannot {what}: {error}"))
    }
}

/// Lists what a merge of the job consists of: each subtask with a nonzero cost, and its committed result if it has one.
#[must_use]
pub(crate) fn merge_parts_of_job(record: &JobRecord, entries: &[DurableSubtaskState]) -> Vec<MergePart> {
    let all = record.subtasks.iter().zip(entries).enumerate();
    let mut parts: Vec<MergePart> = all
        .filter(|(_, (subtask, _))| subtask.cells > 0)
        .map(|(id, (_, entry))| merge_part(&record.subtasks, SubtaskId(id as u32), entry))
        .collect();
    if record.options.balances_itself() {
        // As in other splits, whatever numbers the blocks have.
        parts.sort_by_key(|part| part.block.map(|block| (block.y0, block.x0)));
    }
    parts
}

/// A subtask's part in a merge. Messages name a table's row by its values.
pub(crate) fn merge_part(subtasks: &JobSubtasks, id: SubtaskId, entry: &DurableSubtaskState) -> MergePart {
    let committed = entry.result.as_deref().map(|meta| (entry.attempt, *meta));
    let mut part = MergePart { subtask: id, name: None, values: None, block: None, committed };
    if let Some(subtask) = subtasks.get(id) {
        part = MergePart::new(id, subtask, committed);
    }
    if part.name.is_none() {
        part.values = subtasks.label(id).map(Into::into);
    }
    part
}

/// Whether what a subtask prints becomes its result if it commits none.
pub(crate) fn takes_printed_output(options: &JobOptions, commits_results: bool) -> bool {
    let takes_text = |merge: &MergeTarget| match merge.kind {
        MergeKind::Table => true,
        // Unlike a table, the merged file would not show that a result is missing.
        MergeKind::Concat if commits_results => false,
        // What was printed before a save would be missing after a restart.
        MergeKind::Concat if options.failure.has_restart_files => false,
        // Every line would be on dcrun's output twice.
        MergeKind::Concat => merge.path != Path::new("/dev/stdout") || options.streams.stdout.is_some(),
        _ => false,
    };
    options.merges.iter().any(takes_text)
        && !options.streams.result_stdout
        && options.mpi.is_none()
        && options.second_stage.is_none()
}

pub(crate) fn table_separator(path: &Path) -> u8 {
    if has_extension(path, "tsv") { b'\t' } else { b',' }
}

impl ResultMerger {
    /// Runs the merge and, if it fails, finds the results that no merge would accept.
    pub(crate) fn run_and_diagnose(mut self) -> MergeOutcome {
        let result = self.run();
        let may_be_theirs = matches!(&result, Err(failed) if failed.status == exit::DC_ERROR);
        MergeOutcome::Ended(result, if may_be_theirs { self.invalid_results() } else { Vec::new() })
    }

    fn invalid_results(&self) -> Vec<SubtaskId> {
        let Ok(results) = ResultStore::open(&self.dir, self.job) else { return Vec::new() };
        let has_grid = self.targets.iter().any(|target| target.kind.is_grid());
        dc_merge::unusable_results(
            if has_grid { self.grid_parts() } else { &self.parts },
            &results,
            self.domain.as_ref().filter(|_| has_grid).map(|found| &found.domain),
        )
    }

    /// Merges into each target in turn and returns their outcomes.
    ///
    /// # Errors
    /// A one-line message. The failed target is unchanged.
    fn run(&mut self) -> Result<Vec<MergedTarget>, MergeFailure> {
        let results =
            ResultStore::open(&self.dir, self.job).map_err(|e| MergeFailure::from_merge_error(e.into()))?;
        let mut merged = Vec::new();
        if let Some(sweep) = &self.sweep {
            let restored = sweep.restore_kept(&results, &mut self.parts, self.sheet.as_mut());
            restored.map_err(|error| MergeFailure::local(format!("{error}; {ROWS_REMEDY}")))?;
        }
        for target in &self.targets {
            merged.push(self.merge_target(target, &results)?);
        }
        // This comes last, so that a merge that fails leaves nothing in the home directory.
        if let Some(sweep) = &self.sweep {
            merged.extend(sweep.save_at_end(Some(&results), self.is_complete).map(MergedTarget::NotSaved));
            if !self.is_complete {
                sweep.remove_restored(&results);
            }
        }
        Ok(merged)
    }

    fn merge_target(
        &self,
        target: &MergeTarget,
        results: &ResultStore,
    ) -> Result<MergedTarget, MergeFailure> {
        match target.kind {
            MergeKind::Exec | MergeKind::Reduce => {
                let command = target.path.as_os_str();
                let (kind, words) = match target.kind {
                    MergeKind::Exec => ("exec:", exec::shell_argv(command)),
                    _ => ("--reduce ", super::map::reduce_command(command, &self.command_context.env)),
                };
                let done = exec::run_merge_command(
                    words,
                    &self.parts,
                    results,
                    &self.command_context,
                    &self.stopper,
                );
                done.map_err(|failed| MergeFailure {
                    text: format!("{kind}{}: {}", escaped(command), failed.text),
                    ..failed
                })?;
                Ok(MergedTarget::Command(format!("{kind}{}", command.display())))
            }
            MergeKind::Concat => {
                let path = &target.path;
                match self.open_stream(path)? {
                    Some(mut stream) => self.stream_results(path, &mut stream, results)?,
                    None => drop(
                        dc_merge::concat(path, self.parts.iter().cloned(), results)
                            .map_err(MergeFailure::from_merge_error)?,
                    ),
                }
                Ok(MergedTarget::File(path.clone(), None))
            }
            MergeKind::Grid | MergeKind::GridRaw | MergeKind::GridPgm | MergeKind::GridNetCdf => {
                self.merge_grid(target, results)
            }
            MergeKind::Table => self.merge_table(&target.path, results),
            MergeKind::Sum => self.merge_reduction(&target.path, ReductionOp::Sum, results),
            MergeKind::Mean => self.merge_reduction(&target.path, ReductionOp::Mean, results),
            MergeKind::Min => self.merge_reduction(&target.path, ReductionOp::Min, results),
            MergeKind::Max => self.merge_reduction(&target.path, ReductionOp::Max, results),
        }
    }

    fn open_stream(&self, path: &Path) -> Result<Option<stream::MergeOutputStream<'_>>, MergeFailure> {
        let stream = stream::open_output_stream(path, &self.command_context.console, &self.stopper);
        stream.map_err(|error| MergeFailure::from_io_error(&format!("open {}", escaped(path)), &error))
    }

    fn merge_table(&self, path: &Path, results: &ResultStore) -> Result<MergedTarget, MergeFailure> {
        let separator = table_separator(path);
        let none = || MergeFailure::caused_by_job(exit::DC_ERROR, "a table needs the job's subtasks");
        let sheet = self.sheet.as_ref().ok_or_else(none)?;
        match self.open_stream(path)? {
            Some(mut stream) => {
                dc_merge::stream_table(&mut stream, sheet, separator, self.is_complete, results)
                    .map_err(|error| stream_failure(path, error))?
            }
            None => dc_merge::table(path, sheet, separator, self.is_complete, results)
                .map_err(MergeFailure::from_merge_error)?,
        }
        Ok(MergedTarget::File(path.to_owned(), None))
    }

    fn merge_reduction(
        &self,
        path: &Path,
        how: ReductionOp,
        results: &ResultStore,
    ) -> Result<MergedTarget, MergeFailure> {
        let is_raw = has_extension(path, "raw");
        let report = dc_merge::reduce(path, how, is_raw, &self.parts, results)
            .map_err(MergeFailure::from_merge_error)?;
        let ReductionReport { dtype, shape } = report;
        let shape: Vec<String> = shape.iter().map(u64::to_string).collect();
        let order = if dtype.bytes() > 1 { ", little-endian" } else { "" };
        let note = if is_raw {
            Some(format!("{} values of {dtype}{order}", shape.join(" x ")))
        } else if has_extension(path, "npy") {
            None
        } else {
            Some(NPY_FORMAT_NOTE.to_owned())
        };
        Ok(MergedTarget::File(path.to_owned(), note))
    }

    /// Writes the concatenated results to a stream. All are verified before any is written, because a stream cannot be
    /// rolled back.
    fn stream_results(
        &self,
        path: &Path,
        to: &mut dyn Write,
        results: &ResultStore,
    ) -> Result<(), MergeFailure> {
        dc_merge::list_results(&self.parts, results).map_err(MergeFailure::from_merge_error)?;
        dc_merge::stream_results(&self.parts, results, to)
            .map(drop)
            .map_err(|error| stream_failure(path, error))
    }
}

/// The note for the user about a merged file that is in NumPy's format but lacks the `.npy` extension.
const NPY_FORMAT_NOTE: &str = "an .npy array";

fn has_extension(path: &Path, wanted: &str) -> bool {
    path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case(wanted))
}

fn stream_failure(path: &Path, error: ResultStreamError) -> MergeFailure {
    match error {
        ResultStreamError::Merge(error) => MergeFailure::from_merge_error(error),
        ResultStreamError::Output(error) => {
            MergeFailure::from_io_error(&format!("write {}", escaped(path)), &error)
        }
    }
}
