//! Decides whether a resume may keep the work of a job's earlier runs, and discards the parts whose input has changed.

use super::BATCH_JOB_VAR_PREFIXES;
use crate::kernel::container;
use crate::prepare::files::stdin::detect_original_stdin;
use crate::prepare::{JobSetupError, work};
use crate::process_env::ProcessEnv;
use crate::request::{RunOptions, Verbosity};
use crate::reuse::{Change, HashedFile, OutputFile, RunEnd, SourceCheck, Sources};
use crate::script_step::skip::variable_names_in;
use crate::script_step::{is_parameter, is_script_requeued};
use dc_job::job::{DurableJobState, DurableSubtaskState, SubtaskPhase};
use dc_model::job::{JobRecord, OutputTarget};
use dc_model::node::tmpdir::env_value;
use dc_model::{Attempt, Outcome, Record, SubtaskId};
use dc_spool::journal::{self, JobJournalReplay};
use dc_spool::spool::{Spool, SpoolError};
use std::collections::BTreeSet;
use thiserror::Error;

/// Why a resume would not give what an undisturbed run gives.
#[derive(Debug, Error)]
pub enum OutdatedWork {
    #[error(transparent)]
    Change(#[from] Change),
    #[error("{0}")]
    Map(String),
    #[error("its finished subtasks had another value of ${0}")]
    Variable(String),
    #[error(
        "dc does not have the results of its finished subtasks; with --merge or --continue it would resume"
    )]
    ResultsElsewhere,
    #[error("its MPI program has no checkpoint of dc, and would start from its beginning over its own files")]
    OwnFiles,
}

/// What a job's earlier runs have left.
pub(in crate::prepare) struct EarlierWork<'a> {
    pub state: &'a DurableJobState,
    pub end: RunEnd,
    /// The environment of the latest run.
    pub env: &'a [Vec<u8>],
    /// The subtasks with files in the job's directory. `None` if the files are on nodes.
    pub saved: Option<BTreeSet<SubtaskId>>,
}

impl EarlierWork<'_> {
    /// Whether an unfinished subtask would start from a checkpoint.
    fn has_checkpoint(&self, id: SubtaskId, entry: &DurableSubtaskState) -> bool {
        if let Some(saved) = &self.saved {
            return saved.contains(&id);
        }
        // The scheduler learns of a checkpoint when an attempt fails, but not when it is stopped.
        let has_failed =
            entry.phase == SubtaskPhase::Failed && entry.last_outcome != Some(Outcome::CANCELLED);
        let is_known_to_lack = has_failed && entry.checkpoints.is_none();
        entry.attempt > Attempt(0) && !is_known_to_lack
    }

    /// Checks the work against today's sources, and notes those in `record`, which has this run's options. Returns the
    /// subtasks that must be computed again.
    ///
    /// # Errors
    /// If work is outdated, and cannot be discarded by itself. A step then starts over.
    pub(in crate::prepare) fn check(
        &self,
        record: &mut JobRecord,
        force: bool,
        run_options: &RunOptions,
        at: &ProcessEnv,
    ) -> Result<Vec<SubtaskId>, JobSetupError> {
        // The step of a script is resumed by its script, to which nobody can add --force.
        if !force && at.var(dc_client::ALLOCATION_VARIABLE).is_none() {
            // The table of `--continue` is compared row by row.
            let compares_copies = !run_options.continues && !run_options.continues_in_rerun;
            crate::rerun::check_resume(record.uuid, compares_copies).map_err(Box::new)?;
        }
        crate::rerun::check_kept_results(record).map_err(Box::new)?;
        let programs = compared_by_content(record);
        let stdin = detect_original_stdin(&record.options);
        let mut sources = SourceCheck::new(record, Sources::of_job(record), self.end, &programs, &stdin);
        let mut outdated = Vec::new();
        if !force {
            let found = self.find_outdated(record, &programs, &mut sources, run_options, at);
            outdated = found.map_err(|why| match run_options.continues_in_rerun {
                true => JobSetupError::OutdatedStep(why),
                false => JobSetupError::Outdated(why),
            })?;
        }
        let present = Sources::observe(record, &Sources::of_job(record).files_of_recipe());
        sources.renewed_sources(present).store_in(record);
        Ok(outdated)
    }

    fn find_outdated(
        &self,
        record: &JobRecord,
        programs: &[HashedFile],
        sources: &mut SourceCheck<'_>,
        run_options: &RunOptions,
        at: &ProcessEnv,
    ) -> Result<Vec<SubtaskId>, OutdatedWork> {
        if let Some(path) = SourceCheck::changed_program(programs).or_else(|| changed_mesh(record)) {
            return Err(Change::File(path).into());
        }
        // A program goes on from its own files even if dc has stored none of them.
        let owners = sources.restart_files.owners(&record.cwd);
        // A batch script without a save runs from its first line, and its steps look after themselves.
        if record.options.array.is_none() && record.submitted_script().is_some() {
            let has_save =
                !owners.is_empty() || self.state.subtasks.iter().any(|entry| entry.checkpoints.is_some());
            return match sources.shared_change(&[]).filter(|_| has_save) {
                Some(change) => Err(change.into()),
                None => Ok(Vec::new()),
            };
        }
        // A repeated command line starts its program anew under any launcher.
        if !run_options.continues && !run_options.continues_in_rerun && self.would_overwrite_files(record) {
            return Err(OutdatedWork::OwnFiles);
        }
        let mut has_work = record.options.items.is_some();
        let mut keeps_finished = false;
        let mut outdated = Vec::new();
        let mut first_change = None;
        let mut indices = record.options.array.iter().flat_map(|array| array.indices());
        let mut subtasks = record.subtasks.iter();
        // The ranks of an MPI job succeed together or not at all.
        let may_be_finished = record.options.mpi.is_none() || self.state.subtasks.iter().all(is_finished);
        for (id, entry) in (0..).map(SubtaskId).zip(&self.state.subtasks) {
            let number = indices.next().unwrap_or(id.0);
            // A block that `--split dynamic` has cut off is not in the record, and has no input of its own.
            let subtask = subtasks.next();
            if matches!(subtask, Some(subtask) if subtask.cells == 0 && !record.options.has_kept_rows) {
                continue;
            }
            let mut is_kept = may_be_finished && is_finished(entry);
            let has_own_files =
                entry.attempt > Attempt(0) && (owners.contains(&None) || owners.contains(&Some(number)));
            if is_kept || has_own_files || self.has_checkpoint(id, entry) {
                has_work = true;
                let lost =
                    subtask.filter(|_| is_kept).and_then(|subtask| sources.lost_output(number, subtask));
                if let Some(change) = subtask.and_then(|subtask| sources.own_change(number, subtask)).or(lost)
                {
                    if !self.can_repeat(record, entry) {
                        return Err(change.into());
                    }
                    first_change.get_or_insert(change);
                    outdated.push(id);
                    subtask.into_iter().for_each(|subtask| sources.on_repeated(number, subtask));
                    is_kept = false;
                }
            }
            if !is_kept && sources.lacks_pipe(number) {
                return Err(Change::NoPipe.into());
            }
            keeps_finished |= is_kept;
        }
        if has_work && let Some(change) = sources.shared_change(&[]).or_else(|| sources.doubtful_change()) {
            return Err(change.into());
        }
        if let Some(why) = crate::map::resume::outdated_work(record, self.state) {
            return Err(OutdatedWork::Map(why));
        }
        if keeps_finished {
            if let Some(name) = changed_named_variable(record, self.env) {
                return Err(OutdatedWork::Variable(name.escape_ascii().to_string()));
            }
            if run_options.continues_in_rerun {
                self.check_step(record)?;
            }
            if let Some(change) = sources.lost_stdout(OutputFile::at_start(), is_script_requeued(at)) {
                return Err(change.into());
            }
        } else if has_work && let Some(change) = sources.overwritten_stdout(OutputFile::at_start()) {
            return Err(change.into());
        }
        if let Some(change) = first_change.filter(|_| run_options.verbosity > Verbosity::Quiet) {
            let count = dc_model::format::count_with_noun(outdated.len() as u64, "subtask", "subtasks");
            crate::messages::print_message(&format!("{change}: the work of {count} is done again"));
        }
        Ok(outdated)
    }

    /// Whether an MPI program that knows nothing of dc has run, and has not finished.
    fn would_overwrite_files(&self, record: &JobRecord) -> bool {
        let failure = &record.options.failure;
        let mut entries = self.state.gang.iter().chain(&self.state.subtasks);
        let has_checkpoints = entries.any(|entry| entry.checkpoints.is_some())
            || matches!(&self.saved, Some(saved) if !saved.is_empty());
        let is_interrupted = |entry: &DurableSubtaskState| entry.attempt > Attempt(0) && !is_finished(entry);
        failure.protects_files
            && !failure.has_restart_files
            && !has_checkpoints
            && self.state.subtasks.iter().any(is_interrupted)
    }

    /// Whether a subtask can begin again so that nothing stays of its earlier work, and no other has used that.
    fn can_repeat(&self, record: &JobRecord, entry: &DurableSubtaskState) -> bool {
        let options = &record.options;
        let is_map = options.declining_status.is_some();
        let is_independent = options.mpi.is_none() && options.items.is_none() && !is_map;
        let has_own_files = options.failure.has_restart_files
            || matches!(options.streams.stdout, Some(OutputTarget::File(_)));
        let is_output_appended =
            options.merges.is_empty() && matches!(OutputFile::at_start(), Some(file) if file.is_appended);
        self.saved.is_some()
            && is_independent
            && !options.is_dynamic()
            && !has_own_files
            && !is_output_appended
            && entry.phase != SubtaskPhase::Completed
    }

    /// A step resumes without being asked to, after its script has done who knows what to the files of the earlier run.
    fn check_step(&self, record: &JobRecord) -> Result<(), OutdatedWork> {
        if record.options.merges.is_empty() {
            return Err(OutdatedWork::ResultsElsewhere);
        }
        match first_changed_variable(self.env, &record.env) {
            Some(name) => Err(OutdatedWork::Variable(name.escape_ascii().to_string())),
            None => Ok(()),
        }
    }
}

fn is_finished(entry: &DurableSubtaskState) -> bool {
    matches!(entry.phase, SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed)
}

/// The programs of a job, without one that is in a container's image.
pub(super) fn programs_of(record: &JobRecord) -> Vec<HashedFile> {
    let kernel = if container::has_kernel_in_image(record) { None } else { Some(&record.kernel) };
    kernel.into_iter().chain(&record.programs).map(HashedFile::from).collect()
}

fn compared_by_content(record: &JobRecord) -> Vec<HashedFile> {
    let mut files = programs_of(record);
    files.extend(record.domain.iter().map(|domain| HashedFile::from(&domain.file)));
    files
}

/// The user's mesh, if it has changed. The job's domain is only a copy of its parts.
fn changed_mesh(record: &JobRecord) -> Option<std::path::PathBuf> {
    let domain = record.domain.as_ref().filter(|domain| work::is_mesh(domain))?;
    let origin = dc_domain::file::mesh_origin(&domain.file.path)?;
    let present = dc_domain::file::identify(&origin.path).ok()?;
    if present.hash.to_string() == origin.hash { None } else { Some(origin.path) }
}

/// A variable that the arguments name as `$NAME`, and that has another value than in the earlier run.
fn changed_named_variable<'a>(record: &'a JobRecord, earlier: &[Vec<u8>]) -> Option<&'a [u8]> {
    let of_first_row = record.subtasks.iter().take(1).flat_map(|row| row.args.iter());
    let words = record.argv.iter().map(Vec::as_slice).chain(of_first_row);
    words.flat_map(variable_names_in).find(|name| {
        let is_set_anew = name.starts_with(b"SLURM") || matches!(*name, b"TMPDIR" | b"HOSTNAME" | b"PWD");
        let value = |env| env_value(env, str::from_utf8(name).ok()?).map(<[u8]>::to_vec);
        is_parameter(name) && !is_set_anew && value(earlier) != value(&record.env)
    })
}

/// The name of a variable that differs, and is none of those that differ in every run.
fn first_changed_variable<'a>(earlier: &'a [Vec<u8>], present: &'a [Vec<u8>]) -> Option<&'a [u8]> {
    let earlier = BTreeSet::from_iter(earlier);
    let present = BTreeSet::from_iter(present);
    for &variable in earlier.symmetric_difference(&present) {
        let name = variable.split(|byte| *byte == b'=').next().unwrap_or_default();
        let is_of_job = BATCH_JOB_VAR_PREFIXES.iter().any(|prefix| variable.starts_with(prefix.as_bytes()));
        if is_parameter(name) && !is_of_job && !name.starts_with(b"SLURM") && name != b"HOSTNAME" {
            return Some(name);
        }
    }
    None
}

/// Removes the checkpoints and results of these subtasks, and journals the loss in an epoch in which nothing runs.
/// Returns the new journal. After a crash in between, the next resume finds the same inputs changed.
pub(super) fn discard_work(
    spool: &Spool,
    record: &JobRecord,
    replay: &JobJournalReplay,
    state: &DurableJobState,
    outdated: &[SubtaskId],
) -> Result<JobJournalReplay, JobSetupError> {
    // A rank of a killed run could still write a checkpoint.
    dc_host::sweep::kill_job_processes(record.uuid)
        .map_err(JobSetupError::system("kill the processes left by the job's last run"))?;
    crate::rerun_store::forget_done_rows(record);
    spool.apply_domain_edit(record, outdated, replay)?;
    let mut records = vec![Record::Epoch { epoch: state.epoch + 1 }];
    for &subtask in outdated {
        let entry = &state.subtasks[subtask.index()];
        if is_finished(entry) {
            records.push(Record::ResultLost { subtask, attempt: entry.attempt });
        }
    }
    let numbered = Vec::from_iter((state.seq + 1..).zip(records));
    let failed = |error| SpoolError::Journal { dir: spool.path().to_owned(), error };
    let mut writer = spool.start_next_epoch(replay)?;
    writer.append(&numbered).and_then(|()| writer.sync()).map_err(failed)?;
    drop(writer);
    Ok(journal::read_whole_journal(spool.dir(), record.uuid).map_err(failed)?)
}
