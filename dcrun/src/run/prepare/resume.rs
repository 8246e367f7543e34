//! Resumes a job: finds and locks it, compares it with what it was, and cleans up after its last run.

use super::machine::Machine;
use super::plan::Cores;
use super::{
    Home, Outlook, Prepared, Ready, SetupError, Surroundings, broadcast, claim, fit, inputs, kernel,
    merge_target, mpi, stdin, work,
};
use crate::run::request::{RequestError, Verbosity, View, check_merges, check_warning};
use crate::signals::let_end;
use dc_client::report::Account;
use dc_client::user_name;
use dc_domain::file::DomainFile;
use dc_domain::{Meaning, Selection};
use dc_model::job::{DomainKind, JobRecord, MergeTarget};
use dc_model::wire::Hello;
use dc_spool::journal::Replay;
use dc_spool::spool::{Resumed, Spool, SpoolError};
use dcsched_core::job::{Durable, Job, JobPhase, JobSpec};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The result of preparing a resume: a job to run, or one that has already succeeded.
#[derive(Debug)]
pub enum Resumption<T> {
    Ready(T),
    Succeeded { name: String },
}

/// What a resume's command line changes about the job.
#[derive(Clone, Copy, Debug)]
pub struct Changes<'a> {
    /// Whether to accept a changed kernel or domain.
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
pub fn resume(
    directory: &Path,
    changes: Changes<'_>,
    view: &mut View,
    at: &Surroundings,
    machine: &mut Machine,
) -> Result<Resumption<Ready>, SetupError> {
    let Resumed { spool, job: record, replay } = find(directory, changes.merges, view, at)?;
    let mut spec = JobSpec::of(&record, machine.topology()?);
    fit::fit(&mut spec, &record, machine.is_here())?;
    let inventory = fit::inventory(&record)?;
    spec.devices = inventory.devices;
    let claimed = claim::claim(&mut spec, &record, &inventory.host.gpus, at);
    let job = replayed(spec, &record, &replay, &spool)?;
    // Results that were kept can be merged later.
    if job.durable().phase == JobPhase::Ended(dc_model::exit::OK) && changes.merges.is_empty() {
        return Ok(Resumption::Succeeded { name: record.name });
    }
    broadcast::copies(spool.dir(), &record, changes.files)?;
    let (account, cores) = (super::past::account(&record, &replay), Cores::here(job.spec()));
    let prepared = prepare_again(record, account, (job.durable(), &cores), changes.force, view, at)?;
    let record = &prepared.record;
    if job.spec().is_gang() {
        mpi::check_gang(job.spec())?;
    }
    // Ranks of a killed run may still be dying, or have escaped their starter's end.
    dc_host::sweep::sweep_job(record.uuid)
        .map_err(SetupError::system("kill the processes left by the job's last run"))?;
    let crew = machine.crew(record.options.ranks, record.uuid)?;
    let writer = spool.next_epoch(&replay)?;
    let mut hello = Hello::of(record, spool.path(), &prepared.inputs);
    (hello.host, hello.broadcast_dir) = (inventory.host, broadcast::directory(spool.dir(), record));
    // If they equal the present limits, the starter has them already.
    hello.limits = record.limits.clone().filter(|limits| *limits != at.limits);
    let (job, home) = (job.learned(prepared.outlook.seed()), Home { spool, writer });
    Ok(Resumption::Ready(Ready { prepared, job, home, crew, hello, named_spool: true, claimed }))
}

/// Finds and locks the job, with the options of this run.
pub(super) fn find(
    directory: &Path,
    merges: &[MergeTarget],
    view: &mut View,
    at: &Surroundings,
) -> Result<Resumed, SetupError> {
    let directory = at.cwd.join(directory);
    check_owner(&directory)?;
    let Resumed { spool, job: mut record, replay } = Spool::resume(&directory)?;
    if view.continues && (view.keep || record.options.keep) {
        let note = let_end(|| super::edited::follow(&spool, &mut record, &replay))?;
        note.iter().filter(|_| view.verbosity > Verbosity::Quiet).for_each(|note| crate::words::say(note));
    }
    revise(&mut record, merges, view, at)?;
    Ok(Resumed { spool, job: record, replay })
}

/// Applies this run's environment and options to a job's record.
pub(super) fn revise(
    record: &mut JobRecord,
    merges: &[MergeTarget],
    view: &mut View,
    at: &Surroundings,
) -> Result<(), SetupError> {
    renew(&mut record.env, view.continues, at);
    let warns_anew = view.warning.is_some();
    view.inherit(&record.options);
    if let Err(error) = check_warning(view.warning, view.time_limit) {
        if warns_anew {
            return Err(SetupError::Request(error));
        }
        view.warning = None;
        if view.verbosity > Verbosity::Quiet {
            crate::words::say(&format!("no signal is sent before the time limit: {error}"));
        }
    }
    view.apply(&mut record.options);
    if !merges.is_empty() {
        record.options.merges = other_targets(record, merges, view, at)?;
    }
    if view.partial {
        record.options.failure.keep_going = true;
        if record.options.merges.is_empty() {
            return Err(SetupError::Request(RequestError::PartialWithoutMerge));
        }
    }
    if let Some(fill) = &view.fill {
        let mut grids = record.options.merges.iter_mut().filter(|merge| merge.kind.is_grid()).peekable();
        grids.peek().ok_or(SetupError::NoGrid)?;
        grids.for_each(|merge| merge.fill = Some(fill.clone()));
    }
    Ok(())
}

/// Rebuilds the job's state by replaying its journal.
pub(super) fn replayed(
    spec: JobSpec,
    record: &JobRecord,
    replay: &Replay,
    spool: &Spool,
) -> Result<Job, SetupError> {
    Job::stored(spec, record, &replay.records)
        .map_err(|error| SetupError::Replay { dir: spool.path().to_owned(), error })
}

/// Prepares the next run of a job in this state, on these cores. Checks that targets, kernel and domain are as they were.
pub(super) fn prepare_again(
    mut record: JobRecord,
    account: Account,
    (state, cores): (&Durable, &Cores<'_>),
    force: bool,
    view: &View,
    at: &Surroundings,
) -> Result<Prepared, SetupError> {
    merge_target::check_again(&record.options.merges, &merge_target::used_again(&record, view, &at.cwd))?;
    super::items::check(&record.options, merge_target::used_again(&record, view, &at.cwd))?;
    let_end(|| check_kernel(&mut record, force))?;
    let launcher =
        record.options.mpi.map(|family| mpi::again(family, &record.kernel.path, at)).transpose()?;
    let domain = let_end(|| check_domain(&record, force))?;
    let input = stdin::source(&record, true)?;
    let has_checkpoints = state.gang.iter().chain(&state.entries).any(|entry| entry.checkpoints.is_some());
    let may_overwrite = record.options.failure.protects_files && !has_checkpoints;
    Ok(Prepared {
        inputs: inputs(&record, view, launcher.as_ref(), input),
        outlook: Outlook::of_rest(&record, state, cores, at),
        has_costs: has_costs(&record),
        stdin_kept_bytes: stdin::kept_bytes(at.var("DC_STDIN_KEEP"))?,
        warnings: may_overwrite
            .then(|| crate::run::ui::show::failure::RESUME_OVERWRITES.to_owned())
            .into_iter()
            .collect(),
        record,
        domain,
        account,
    })
}

pub(super) fn has_costs(record: &JobRecord) -> bool {
    record.domain.is_some() || record.subtasks.iter().any(|subtask| subtask.cells != 1)
}

/// Validates new merge targets for a resumed job.
fn other_targets(
    record: &JobRecord,
    merges: &[MergeTarget],
    view: &View,
    at: &Surroundings,
) -> Result<Vec<MergeTarget>, SetupError> {
    check_merges(merges, record.domain.is_some(), view.fill.is_some()).map_err(SetupError::Request)?;
    if record.options.streams.result_stdout && merges.iter().any(|merge| merge.kind.is_grid()) {
        return Err(SetupError::Request(RequestError::ResultIsNoGrid));
    }
    let used = merge_target::used_again(record, view, &at.cwd);
    merge_target::check(merges, view.fill.as_ref(), &at.cwd, &used)
}

/// Only a job's own user may resume it: another one would run that user's kernel with rights that it was not
/// given, and leave files that the owner cannot use. Checked before anything in the directory is opened.
pub(super) fn check_owner(directory: &Path) -> Result<(), SetupError> {
    let me = nix::unistd::geteuid();
    for path in [directory.to_owned(), directory.join(dc_spool::layout::JOB)] {
        // A missing or unreadable directory is reported when it is read.
        let owner = std::fs::metadata(&path).map_or(me.as_raw(), |meta| meta.uid());
        if owner != me.as_raw() {
            return Err(SetupError::NotOwner { dir: directory.to_owned(), owner: user_name(owner.into()) });
        }
    }
    Ok(())
}

pub(super) fn check_kernel(record: &mut JobRecord, force: bool) -> Result<(), SetupError> {
    let path = record.kernel.path.clone();
    kernel::find(path.as_os_str(), None, Path::new("/"))?;
    for file in std::iter::once(&record.kernel).chain(&record.programs) {
        if !force && !dc_sys::hash::identify(&file.path).map_err(SpoolError::File)?.same_content(file) {
            return Err(SetupError::KernelChanged { path: file.path.clone() });
        }
    }
    Ok(())
}

/// Rereads the domain and checks that it is unchanged. Even with `--force` its shape must not change.
pub(super) fn check_domain(record: &JobRecord, force: bool) -> Result<Option<DomainFile>, SetupError> {
    let Some(identity) = &record.domain else { return Ok(None) };
    let path = identity.file.path.clone();
    let changed = |remedy| SetupError::DomainChanged { path: path.clone(), remedy };
    if !dc_sys::hash::identify(&path).map_err(SpoolError::File)?.same_content(&identity.file) && !force {
        return Err(changed("--force resumes anyway"));
    }
    let meaning = match identity.kind {
        DomainKind::Mask => Meaning::Mask,
        DomainKind::Weights => Meaning::Weights,
    };
    let selection = Selection::parse(&identity.selection)
        .map_err(|why| RequestError::Selection { given: path.clone(), why })
        .map_err(SetupError::Request)?;
    let found = work::read_domain(&path, meaning, selection)?;
    if (found.domain.nx(), found.domain.ny()) != (identity.nx, identity.ny) {
        return Err(changed("its grid has another shape now: restore the original file"));
    }
    Ok(Some(found))
}

/// Prefixes of the variables that belong to an enclosing batch job: its devices, directories and ids.
const OF_A_BATCH_JOB: [&str; 8] = [
    "SLURM_",
    "PBS_",
    "TMPDIR=",
    "DC_TMPDIR=",
    "CUDA_VISIBLE_DEVICES=",
    "ROCR_VISIBLE_DEVICES=",
    "ZE_AFFINITY_MASK=",
    "GPU_DEVICE_",
];

/// Replaces the stored batch job variables with this run's. With `--continue`, replaces all that do not follow from the
/// job's options.
fn renew(env: &mut Vec<Vec<u8>>, continues: bool, at: &Surroundings) {
    let begins = |var: &[u8], names: &[&str]| names.iter().any(|name| var.starts_with(name.as_bytes()));
    let is_new = |var: &[u8]| match continues {
        true => !begins(var, &["PWD=", "DC_MAP_SCRIPT="]),
        false => begins(var, &OF_A_BATCH_JOB),
    };
    env.retain(|var| !is_new(var));
    let vars = dc_client::environment::strip(at.vars.iter().cloned()).vars;
    env.extend(
        vars.iter()
            .map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat())
            .filter(|var| is_new(var)),
    );
}
