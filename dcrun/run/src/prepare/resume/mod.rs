//! Resumes a job: finds and locks it, compares it with what it was, and cleans up after its last run.
//!
//! In order: the directory is locked and read, the journal is replayed, the job's sources are compared with those of
//! the last run, the last run's processes are killed, and a new journal segment is opened. No run writes into an
//! earlier run's segment, so a torn tail is never overwritten.

pub(super) mod earlier_work;
pub(super) mod edited_domain;
pub(super) mod other_ranks;
pub(super) mod same_job;

use super::files::{broadcast, merge_target, stdin};
use super::plan::PredictionCores;
use super::resources::machine::LocalMachine;
use super::resources::{claim, fit};
use super::{
    JobSetupError, OwnedJobDirectory, PreparedJob, ReadyLocalJob, RunPrediction, build_run_inputs, mpi, work,
};
use crate::history::past_runs;
use crate::kernel;
use crate::process_env::ProcessEnv;
use crate::request::{RequestError, RunOptions, Verbosity, check_merges, check_time_limit_warning};
use crate::reuse::{OutputFile, RunEnd};
use crate::script_step::tmpdir::follow_tmpdir;
use crate::signals::with_signals_unblocked;
use dc_client::report::JobReportBuilder;
use dc_client::user_name;
use dc_domain::file::DomainFile;
use dc_domain::{CellInterpretation, DomainSelection};
use dc_job::job::{DurableJobState, Job, JobPhase, JobSpec};
use dc_model::Record;
use dc_model::job::{DomainKind, JobRecord, MergeTarget};
use dc_model::wire::StarterHello;
use dc_spool::journal::JobJournalReplay;
use dc_spool::spool::{ResumedSpool, Spool, SpoolError, used_attempts};
use earlier_work::EarlierWork;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The result of preparing a resume: a job to run, or one that has already succeeded.
#[derive(Debug)]
pub(crate) enum ResumeOutcome<T> {
    Ready(T),
    Succeeded { name: String },
}

/// What a resume's command line changes about the job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResumeOverrides<'a> {
    /// Whether to keep the earlier work, whatever has changed.
    pub force: bool,
    /// New merge targets, if any are given.
    pub merges: &'a [MergeTarget],
    /// The files of `--bcast`.
    pub files: &'a [PathBuf],
}

/// Resumes a job on this machine.
///
/// # Errors
/// If the job cannot be resumed. It is then unchanged.
pub(crate) fn resume(
    directory: &Path,
    changes: ResumeOverrides<'_>,
    run_options: &mut RunOptions,
    at: &ProcessEnv,
    machine: &mut LocalMachine,
) -> Result<ResumeOutcome<ReadyLocalJob>, JobSetupError> {
    let (ResumedSpool { spool, job: record, replay }, to_store) =
        open_and_lock_job(directory, changes, run_options, at)?;
    let mut spec = JobSpec::from_record(&record, machine.topology()?);
    fit::check_fits_machine(&mut spec, &record, machine.is_real_machine())?;
    let inventory = fit::check_device_inventory(&record)?;
    spec.devices = inventory.devices;
    let claimed = claim::claim(&mut spec, &record, &inventory.host.gpus, at);
    let job = replay_job(spec, &record, &replay, &spool)?;
    // Results that were kept can be merged later.
    if job.durable().phase == JobPhase::Ended(dc_model::exit::OK) && changes.merges.is_empty() {
        return Ok(ResumeOutcome::Succeeded { name: record.name });
    }
    broadcast::ensure_broadcast_copies(spool.dir(), &record, changes.files)?;
    let (account, cores) =
        (past_runs::report_builder_from_journal(&record, &replay), PredictionCores::local(job.spec()));
    let prepared = prepare_resumed_run(record, account, (job.durable(), &cores), run_options, at)?;
    let record = &prepared.record;
    if job.spec().is_gang() {
        mpi::check_gang(job.spec())?;
    }
    // Ranks of a killed run may still be dying, or have escaped their starter's end.
    dc_host::sweep::kill_job_processes(record.uuid)
        .map_err(JobSetupError::system("kill the processes left by the job's last run"))?;
    let starter = machine.take_or_launch_starter(record.options.ranks, record.uuid)?;
    spool.replace_record(&to_store)?;
    let writer = spool.start_next_epoch(&replay)?;
    let mut hello = StarterHello::from_record(record, spool.path(), &prepared.inputs);
    (hello.host, hello.broadcast_dir) = (inventory.host, broadcast::broadcast_dir(spool.dir(), record));
    // If they equal the present limits, the starter has them already.
    hello.limits = record.limits.clone().filter(|limits| *limits != at.limits);
    let (job, home) =
        (job.with_cost_model(prepared.prediction.initial_cost_model()), OwnedJobDirectory { spool, writer });
    Ok(ResumeOutcome::Ready(ReadyLocalJob {
        prepared,
        job,
        home,
        starter,
        hello,
        named_spool: true,
        claimed,
    }))
}

/// Opens and locks the job in a directory, applies this run's options to its record, and checks its earlier work. Also
/// returns the record to store, once the run is sure to begin.
pub(super) fn open_and_lock_job(
    directory: &Path,
    changes: ResumeOverrides<'_>,
    run_options: &mut RunOptions,
    at: &ProcessEnv,
) -> Result<(ResumedSpool, JobRecord), JobSetupError> {
    OutputFile::at_start();
    let directory = at.cwd.join(directory);
    check_owner(&directory)?;
    let ResumedSpool { spool, job: mut record, mut replay } = Spool::resume(&directory)?;
    let has_done_subtasks = replay.records.iter().any(|(_, record)| matches!(record, Record::Done { .. }));
    follow_tmpdir(&mut record, has_done_subtasks, at)?;
    if run_options.continues && (run_options.keep || record.options.keep) {
        let edit = || edited_domain::apply_domain_edit(&spool, &mut record, &replay, changes.force);
        let note = with_signals_unblocked(edit)?;
        note.iter()
            .filter(|_| run_options.verbosity > Verbosity::Quiet)
            .for_each(|note| crate::messages::print_message(note));
    }
    let stored = record.clone();
    let job = replay_job(crate::scheduler::cluster_job_spec(&stored), &stored, &replay, &spool)?;
    let state = job.durable();
    other_ranks::change_ranks(&mut record, Some(spool.path()), has_done_subtasks, run_options)?;
    let mut to_store = record.clone();
    apply_run_options(&mut record, changes.merges, run_options, at)?;
    // The status 0 of `--continue` says that the results are those of its command line.
    let has_succeeded = state.phase == JobPhase::Ended(dc_model::exit::OK);
    if run_options.continues && changes.merges.is_empty() {
        if has_succeeded {
            same_job::check_same_fill(&stored, run_options, &directory)?;
        }
        to_store.options.merges.clone_from(&record.options.merges);
    }
    if !has_succeeded || !changes.merges.is_empty() || run_options.continues {
        let with_files = used_attempts(spool.dir()).unwrap_or_default();
        let work = EarlierWork {
            state,
            end: RunEnd::of_journal(&spool, &replay),
            env: &stored.env,
            saved: Some(with_files.into_iter().map(|(subtask, _)| subtask).collect()),
        };
        let outdated = with_signals_unblocked(|| work.check(&mut record, changes.force, run_options, at))?;
        if !outdated.is_empty() {
            replay = earlier_work::discard_work(&spool, &stored, &replay, state, &outdated)?;
        }
        to_store.options.sources.clone_from(&record.options.sources);
    }
    Ok((ResumedSpool { spool, job: record, replay }, to_store))
}

/// Applies this run's environment and options to a job's record.
pub(super) fn apply_run_options(
    record: &mut JobRecord,
    merges: &[MergeTarget],
    run_options: &mut RunOptions,
    at: &ProcessEnv,
) -> Result<(), JobSetupError> {
    refresh_env(&mut record.env, run_options.continues || run_options.continues_in_rerun, at);
    let warns_anew = run_options.warning.is_some();
    run_options.inherit_from_job(&record.options);
    // The scheduler knows the time limit of a script or task, and sends its signal.
    let is_script = run_options.resumed_script.is_some() || record.options.array.is_some();
    if !is_script && let Err(error) = check_time_limit_warning(run_options.warning, run_options.time_limit) {
        if warns_anew {
            return Err(JobSetupError::Request(error));
        }
        run_options.warning = None;
        if run_options.verbosity > Verbosity::Quiet {
            crate::messages::print_message(&format!("no signal is sent before the time limit: {error}"));
        }
    }
    run_options.apply_to_job(&mut record.options);
    if !merges.is_empty() {
        crate::request::map::check_new_merges(record, merges).map_err(JobSetupError::Request)?;
        record.options.merges = new_merge_targets(record, merges, run_options, at)?;
    }
    if run_options.partial {
        record.options.failure.keep_going = true;
        if record.options.merges.is_empty() {
            return Err(JobSetupError::Request(RequestError::PartialWithoutMerge));
        }
    }
    if let Some(fill) = &run_options.fill {
        let mut grids = record.options.merges.iter_mut().filter(|merge| merge.kind.is_grid()).peekable();
        grids.peek().ok_or(JobSetupError::NoGrid)?;
        grids.for_each(|merge| merge.fill = Some(fill.clone()));
    }
    Ok(())
}

/// Rebuilds the job's state by replaying its journal.
pub(super) fn replay_job(
    spec: JobSpec,
    record: &JobRecord,
    replay: &JobJournalReplay,
    spool: &Spool,
) -> Result<Job, JobSetupError> {
    Job::from_stored(spec, record, &replay.records)
        .map_err(|error| JobSetupError::Replay { dir: spool.path().to_owned(), error })
}

/// Prepares the next run of a resumed job from its saved state, on these cores. Checks its merge targets.
pub(super) fn prepare_resumed_run(
    record: JobRecord,
    account: JobReportBuilder,
    (state, cores): (&DurableJobState, &PredictionCores<'_>),
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Result<PreparedJob, JobSetupError> {
    merge_target::check_resolved_targets(&record.options.merges)?;
    super::files::items::check_item_files(&record.options)?;
    let mut files = super::CommandFiles::of_run(run_options, &at.cwd);
    let copied = crate::rerun::copied_files(record.uuid);
    files.reads.extend(copied.into_iter().map(|path| ("the job's list or script", path)));
    super::draft::check_files_of_run(&record, files, run_options, at)?;
    if !crate::kernel::container::has_kernel_in_image(&record) {
        kernel::find_executable(record.kernel.path.as_os_str(), None, Path::new("/"))?;
    }
    let launcher = record
        .options
        .mpi
        .map(|family| mpi::launcher_for_resume(family, &record.kernel.path, at))
        .transpose()?;
    let domain = with_signals_unblocked(|| check_domain_unchanged(&record, true))?;
    let input = stdin::rank_stdin_source(&record, true)?;
    crate::rerun::save_renewed_sources(&record);
    Ok(PreparedJob {
        recording: None,
        inputs: build_run_inputs(&record, run_options, launcher.as_ref(), input),
        prediction: RunPrediction::for_resumed_job(&record, state, cores, at),
        has_costs: has_costs(&record),
        stdin_buffer_bytes: stdin::parse_buffer_bytes(at.var("DC_STDIN_KEEP"))?,
        warnings: Vec::new(),
        record,
        domain,
        account,
    })
}

pub(super) fn has_costs(record: &JobRecord) -> bool {
    record.domain.is_some() || record.subtasks.iter().any(|subtask| subtask.cells != 1)
}

/// Validates new merge targets for a resumed job.
fn new_merge_targets(
    record: &JobRecord,
    merges: &[MergeTarget],
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Result<Vec<MergeTarget>, JobSetupError> {
    check_merges(merges, record.domain.is_some(), run_options.fill.is_some())
        .map_err(JobSetupError::Request)?;
    if record.options.streams.result_stdout && merges.iter().any(|merge| merge.kind.is_grid()) {
        return Err(JobSetupError::Request(RequestError::ResultWithGridMerge));
    }
    if record.options.is_dynamic() {
        super::draft::check_merges_of_dynamic_split(merges)?;
    }
    merge_target::resolve_and_check_targets(merges, run_options.fill.as_ref(), &at.cwd)
}

/// Checks that this user owns the job's directory, before anything in it is opened. Another user who resumed the job
/// would run the owner's kernel with rights that it was not given, and leave files that the owner cannot use.
pub(super) fn check_owner(directory: &Path) -> Result<(), JobSetupError> {
    let me = nix::unistd::geteuid();
    for path in [directory.to_owned(), directory.join(dc_spool::layout::JOB_FILE)] {
        // A missing or unreadable directory is reported when it is read.
        let Ok(meta) = std::fs::metadata(&path) else { continue };
        let owner = meta.uid();
        if owner != me.as_raw() {
            return Err(JobSetupError::NotOwner {
                dir: directory.to_owned(),
                owner: user_name(owner.into()),
            });
        }
    }
    Ok(())
}

/// Rereads the domain and checks that it is unchanged. Even with `--force` its shape must not change.
pub(super) fn check_domain_unchanged(
    record: &JobRecord,
    force: bool,
) -> Result<Option<DomainFile>, JobSetupError> {
    let Some(identity) = &record.domain else { return Ok(None) };
    let path = identity.file.path.clone();
    let changed = |remedy| JobSetupError::DomainChanged { path: path.clone(), remedy };
    if !force && !dc_domain::file::identify(&path).map_err(SpoolError::File)?.has_same_content(&identity.file)
    {
        return Err(changed("--force resumes anyway"));
    }
    let meaning = match identity.kind {
        DomainKind::Mask => CellInterpretation::Mask,
        DomainKind::Weights => CellInterpretation::Weights,
    };
    let selection = DomainSelection::parse(&identity.selection)
        .map_err(|why| RequestError::Selection { given: path.clone(), why })
        .map_err(JobSetupError::Request)?;
    let found = work::read_domain(&path, meaning, selection)?;
    if (found.domain.nx(), found.domain.ny()) != (identity.nx, identity.ny) {
        return Err(changed("its grid has another shape now: restore the original file"));
    }
    Ok(Some(found))
}

/// Prefixes of the variables that belong to an enclosing batch job: its devices, directories and ids.
const BATCH_JOB_VAR_PREFIXES: [&str; 8] = [
    "SLURM_",
    "PBS_",
    "TMPDIR=",
    "DC_TMPDIR=",
    "CUDA_VISIBLE_DEVICES=",
    "ROCR_VISIBLE_DEVICES=",
    "ZE_AFFINITY_MASK=",
    "GPU_DEVICE_",
];

/// Replaces the stored environment's batch job variables with those of this run. With `--continue`, replaces all
/// variables except those that follow from the job's options.
fn refresh_env(env: &mut Vec<Vec<u8>>, continues: bool, at: &ProcessEnv) {
    let has_prefix = |var: &[u8], names: &[&str]| names.iter().any(|name| var.starts_with(name.as_bytes()));
    let is_new = |var: &[u8]| match continues {
        true => !has_prefix(var, &["PWD=", "DC_MAP_SCRIPT="]) && !crate::arrays::is_own_variable(var),
        false => has_prefix(var, &BATCH_JOB_VAR_PREFIXES),
    };
    env.retain(|var| !is_new(var));
    let vars = dc_client::environment::strip_outer_rank_variables(at.vars.iter().cloned()).vars;
    env.extend(
        vars.iter()
            .map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat())
            .filter(|var| is_new(var)),
    );
}
