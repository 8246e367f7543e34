//! Makes a new job. Slow steps are started first, and the job's directory is made last, when all of the
//! user's input has been checked.

use super::environment::{Environment, strip};
use super::learned::Learning;
use super::machine::Machine;
use super::place_of_files::{default_directory, name_of_kernel};
use super::plan::{Plan, predict, predict_on_nodes, predict_roughly};
use super::work::{Made, make};
use super::{Ready, SetupError, Surroundings, claim, fit, inputs, kernel, merge_target, mpi, program, stdin};
use crate::report::Account;
use crate::request::{NewJob, Verbosity, View, Work};
use crate::show::amount::{count, counted, percent};
use crate::words;
use dc_model::args::Entry;
use dc_model::job::FileIdentity;
use dc_model::job::{JobOptions, JobRecord, MergeTarget, StreamOptions};
use dc_model::wire::Hello;
use dc_model::{Domain, JobUuid, SubtaskId};
use dc_spool::files::shown;
use dc_spool::layout;
use dc_spool::spool::{Spool, SpoolError};
use dcd::topology::Found;
use dcsched_core::job::{Job, JobSpec};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Makes the job, its directory and its starter.
///
/// # Errors
/// When something is wrong; nothing is left behind then.
pub fn new(
    job: &NewJob,
    directory: Option<&Path>,
    view: &View,
    at: &Surroundings,
    machine: &mut Machine,
) -> Result<Ready, SetupError> {
    let uuid = uuid()?;
    if job.work == Work::Plain {
        // If nothing else determines the number of ranks, the starter need not wait for the rest.
        machine.call_crew(job.ranks.unwrap_or(1), uuid)?;
    }
    let made = make_job(uuid, job, directory, view, at, machine);
    if made.is_err() {
        machine.dismiss();
    }
    made
}

fn make_job(
    uuid: JobUuid,
    job: &NewJob,
    directory: Option<&Path>,
    view: &View,
    at: &Surroundings,
    machine: &mut Machine,
) -> Result<Ready, SetupError> {
    let program = find_kernel(job, at)?;
    let cwd = rank_directory(job, at)?;
    let merges = merge_targets(job, view, at, Some(&program), &cwd)?;
    let kernel = dc_spool::hash::identify(&program).map_err(SpoolError::File)?;
    let behind = program::find(&job.kernel, &cwd);
    let mpi = mpi::decide_job(job, &program, behind.as_deref(), at, &cwd)?;
    let programs = identify_others(job, &cwd)?;
    Settled { uuid, job, directory, view, at, kernel, programs, cwd, merges, mpi }.make(machine)
}

/// The checked parts of the request.
struct Settled<'a> {
    uuid: JobUuid,
    job: &'a NewJob,
    directory: Option<&'a Path>,
    view: &'a View,
    at: &'a Surroundings,
    kernel: FileIdentity,
    programs: Vec<FileIdentity>,
    cwd: PathBuf,
    merges: Vec<MergeTarget>,
    mpi: mpi::Decision,
}

impl Settled<'_> {
    fn make(self, machine: &mut Machine) -> Result<Ready, SetupError> {
        let Self { uuid, job, directory, view, at, kernel, programs, cwd, merges, mpi } = self;
        let gang_job = mpi.launcher.as_ref().map(|launcher| of_gang(job, launcher, machine)).transpose()?;
        let job = gang_job.as_ref().unwrap_or(job);
        let mut made = make(job, &at.cwd, &[], &mut || machine.topology())?;
        if view.verbosity > Verbosity::Quiet {
            made.notes.iter().for_each(|note| words::say(note));
        }
        let environment = environment(job, &cwd, at);
        let mut record = JobRecord {
            uuid,
            name: job.name.clone().unwrap_or_else(|| name_of_kernel(&kernel.path)),
            kernel,
            programs,
            argv: made.argv(job),
            cwd,
            env: environment.vars.iter().map(|(name, value)| var(name, value)).collect(),
            options: options(job, made.ranks, merges, mpi.launcher.as_ref()),
            limits: Some(at.limits.clone()),
            domain: made
                .domain
                .as_ref()
                .map(|found| super::edited::identity(found, &made.subtasks, job, view)),
            subtasks: made.subtasks,
        };
        let inventory = fit::inventory(&record)?;
        if fit::is_asked_for(&record) {
            fit::fit(&mut JobSpec::of(&record, machine.topology()?), &record, machine.is_here())?;
        }
        let input = stdin::source(&record, false)?;
        let stdin_kept_bytes = stdin::kept_bytes(at.var("DC_STDIN_KEEP"))?;
        if mpi.launcher.is_some() {
            let mut spec = JobSpec::of(&record, machine.topology()?);
            spec.memory_max_bytes = fit::memory_max_bytes(&record, machine.is_here());
            spec.devices.clone_from(&inventory.devices);
            mpi::check_gang(&spec)?;
        }
        let path = match directory {
            Some(directory) => at.cwd.join(directory),
            None => default_directory(&record.name, record.uuid, |name| at.var(name).map(OsStr::to_owned))?,
        };
        if let (Some(_), Some(domain)) = (&made.piped, &mut made.domain) {
            domain.file.path = path.join(layout::DOMAIN);
            record.domain = Some(domain.identity());
        }
        let (spool, writer) = create(&path, directory.is_some(), &record)?;
        let others = keep_domain(&spool, made.piped.as_deref())
            .and_then(|()| Ok((machine.topology()?, machine.crew(made.ranks, uuid)?)));
        let (topology, crew) = match others {
            Ok(others) => others,
            Err(error) => {
                let _ = spool.remove(); // Only what was just made is in it; the first error is the one to tell.
                return Err(error);
            }
        };
        let has_costs = job.work.has_costs();
        let learning = Learning::look(&record, &topology, at);
        let mut spec = JobSpec::of(&record, topology);
        spec.memory_max_bytes = fit::memory_max_bytes(&record, machine.is_here());
        spec.devices.clone_from(&inventory.devices);
        let mut claimed = claim::claim(&mut spec, &record, &inventory.host.gpus, at);
        claimed.details.extend(inherited(&environment, &spec.topology));
        let known = learning.known.as_ref();
        let plan = (view.json.is_some() || has_costs).then(|| predict(&spec, made.better_split, known));
        let predicted_ns = match plan.as_ref().and_then(|plan| plan.forecast.as_ref()) {
            Some(forecast) => Some(forecast.makespan_ns),
            None => known
                .and_then(|known| predict_roughly(&spec, (0..record.subtasks.len()).map(SubtaskId), known)),
        };
        let inputs = inputs(&record, view, mpi.launcher.as_ref(), input);
        Ok(Ready {
            hello: {
                let mut hello = Hello::of(&record, spool.path(), &inputs);
                hello.streams.fresh = true;
                hello.host = inventory.host;
                hello
            },
            account: Account::new(&record.subtasks),
            record,
            job: Job::new(spec).learned(learning.seed()),
            learning,
            predicted_ns,
            spool,
            writer,
            crew,
            domain: made.domain,
            plan,
            has_costs,
            named_spool: directory.is_some(),
            stdin_kept_bytes,
            stdin_missed: false,
            claimed,
            launcher: inputs.launcher,
            mpi_warning: mpi.warning,
            openmp: openmp_against_cores(&environment, job),
        })
    }
}

/// What would be run.
#[derive(Debug)]
pub struct Planned {
    pub record: JobRecord,
    pub plan: Plan,
    pub found: Found,
    pub domain: Option<Domain>,
    /// The file that the subtasks come from.
    pub source: Option<FileIdentity>,
}

/// What would be run, without running or making anything.
///
/// # Errors
/// When something is wrong with what was asked for.
pub fn plan_only(
    job: &NewJob,
    view: &View,
    at: &Surroundings,
    machine: &mut Machine,
) -> Result<Planned, SetupError> {
    // A kernel that is not built yet is accepted: nothing is run.
    let program = job.kernel.first().map_or_else(|| PathBuf::from("job"), PathBuf::from);
    let path = find_kernel(job, at).ok();
    let kernel = path.as_ref().and_then(|path| dc_spool::hash::identify(path).ok());
    // So is a launcher that is not installed here.
    let launcher = mpi::decide(job.mpi, &path.clone().unwrap_or_default(), at).unwrap_or_default().launcher;
    let gang_job = launcher.as_ref().map(|launcher| of_gang(job, launcher, machine)).transpose()?;
    let job = gang_job.as_ref().unwrap_or(job);
    let is_there = kernel.is_some();
    let cwd = rank_directory(job, at)?;
    let merges = merge_targets(job, view, at, path.as_deref(), &cwd)?;
    let nodes = if spreads(job) { job.nodes.wants.nodes_min } else { 0 };
    let cores = vec![machine.topology()?.cores.len() as u32; nodes as usize];
    let made = make(job, &at.cwd, &cores, &mut || machine.topology())?;
    if view.verbosity > Verbosity::Quiet {
        made.notes.iter().for_each(|note| words::say(note));
        reading(job, &made).iter().for_each(|line| words::say(line));
        made.domain.iter().for_each(|found| words::say(&share(&found.domain)));
    }
    let argv = made.argv(job);
    let Made { subtasks, ranks, better_split, domain, list, .. } = made;
    let (domain, identity) = domain.map(|found| (found.domain, found.file)).unzip();
    let found = machine.found()?.clone();
    let record = JobRecord {
        uuid: JobUuid([0; 16]),
        name: job.name.clone().unwrap_or_else(|| name_of_kernel(&program)),
        kernel: kernel.unwrap_or_else(|| dc_spool::hash::identify_bytes(&program, &[])),
        programs: program::others(job, &cwd)
            .filter_map(|path| dc_spool::hash::identify(&path).ok())
            .collect(),
        argv,
        cwd,
        env: Vec::new(),
        limits: None,
        options: options(job, ranks, merges, launcher.as_ref()),
        domain: None,
        subtasks,
    };
    let learning = is_there.then(|| Learning::look(&record, &found.topology, at));
    let mut spec = JobSpec::of(&record, found.topology.clone());
    fit::fit(&mut spec, &record, machine.is_here())?;
    let inventory = fit::inventory(&record)?;
    spec.devices = inventory.devices;
    if launcher.is_some() && !spreads(job) {
        spec.options.ranks = mpi::check_gang(&spec)?;
    }
    // On a machine that is only described, there are no other dcruns to look at.
    if machine.must_be_here().is_ok() && !spreads(job) {
        claim::look(&mut spec, &record, &inventory.host.gpus, at);
    }
    let known = learning.as_ref().and_then(|learning| learning.known.as_ref());
    let plan = match spreads(job) {
        true => {
            predict_on_nodes(&spec, &job.nodes.wants, known).ok_or(mpi::MpiError::Nodes { nodes, ranks })?
        }
        false => predict(&spec, better_split, known),
    };
    if let Some(trouble) = learning.and_then(|learning| learning.trouble) {
        words::say(&format!("no time is predicted: {trouble}"));
    }
    Ok(Planned { record, plan, found, domain, source: identity.or(list) })
}

/// How a line of a list with cores was read: a number in the third column may have been meant as an argument.
fn reading(job: &NewJob, made: &Made) -> Option<String> {
    let is_list = matches!(job.work, Work::List { .. }) && !job.auto_cores;
    let mut all = (0..).map(SubtaskId).zip(made.subtasks.iter());
    let (id, subtask) = all.find(|(_, subtask)| is_list && subtask.cores != job.options.cores)?;
    let arguments = subtask.args.iter().filter(|entry| matches!((*entry).into(), Entry::Argument(_)));
    Some(format!(
        "subtask {} is read as {}, {} and {}; in a plain list an argument that is a number must be quoted",
        subtask.shown(id),
        counted(subtask.cells, "cell", "cells"),
        counted(subtask.cores.into(), "core", "cores"),
        counted(arguments.count() as u64, "argument", "arguments"),
    ))
}

/// The share of a grid that is computed: it reveals a mask with land and sea exchanged.
fn share(domain: &Domain) -> String {
    let (effective, cells) = (domain.effective(), u64::from(domain.nx()) * u64::from(domain.ny()));
    format!(
        "{} of {} are effective ({} %), in a grid of {} × {}",
        count(effective),
        counted(cells, "cell", "cells"),
        percent(effective, cells),
        domain.nx(),
        domain.ny()
    )
}

/// A gang has as many ranks as fit beside each other, and a block for each, unless the user says otherwise.
fn of_gang(job: &NewJob, launcher: &mpi::Launcher, machine: &mut Machine) -> Result<NewJob, SetupError> {
    let mut job = job.clone();
    job.options.mpi = Some(launcher.family);
    let (nodes, each) =
        if spreads(&job) { (job.nodes.wants.nodes_min, job.nodes.wants.ranks_per_node) } else { (1, 0) };
    let each = match (&job.work, job.ranks) {
        (Work::Domain { .. }, None) if each == 0 => {
            machine.topology()?.cores.len() as u32 / job.options.cores
        }
        (Work::Domain { .. } | Work::Plain, None) => each,
        _ => return Ok(job),
    };
    job.ranks = Some(each.max(1).saturating_mul(nodes).min(crate::request::COUNT_MAX));
    Ok(job)
}

/// Whether it is a gang for several nodes, as a plan may be.
fn spreads(job: &NewJob) -> bool {
    job.options.mpi.is_some_and(dc_model::MpiFamily::is_native) && job.nodes.wants.nodes_min > 1
}

pub(super) fn find_kernel(job: &NewJob, at: &Surroundings) -> Result<PathBuf, SetupError> {
    let name = job.kernel.first().map_or(OsStr::new(""), |name| name.as_os_str());
    kernel::check_arguments(job.kernel.get(1..).unwrap_or_default())?;
    Ok(kernel::find(name, at.var("PATH"), &at.cwd)?)
}

pub(super) fn identify_others(job: &NewJob, cwd: &Path) -> Result<Vec<FileIdentity>, SetupError> {
    let files = program::others(job, cwd).map(|path| dc_spool::hash::identify(&path));
    Ok(files.collect::<Result<_, _>>().map_err(SpoolError::File)?)
}

pub(super) fn rank_directory(job: &NewJob, at: &Surroundings) -> Result<PathBuf, SetupError> {
    let Some(directory) = &job.chdir else { return Ok(at.cwd.clone()) };
    let path = at.cwd.join(directory);
    let checked = std::fs::read_dir(&path).map(drop).and_then(|()| std::fs::canonicalize(&path));
    checked.map_err(|source| SetupError::Directory { path, source })
}

pub(super) fn merge_targets(
    job: &NewJob,
    view: &View,
    at: &Surroundings,
    kernel: Option<&Path>,
    ranks_at: &Path,
) -> Result<Vec<MergeTarget>, SetupError> {
    let used = merge_target::used_by(job, view, kernel, &at.cwd, ranks_at);
    merge_target::check(&job.options.merges, view.fill.as_ref(), &at.cwd, &used)
}

pub(super) fn environment(job: &NewJob, cwd: &Path, at: &Surroundings) -> Environment {
    let mut environment = strip(at.vars.iter().cloned());
    if job.chdir.is_some() {
        for (name, value) in &mut environment.vars {
            if name == "PWD" {
                *value = cwd.as_os_str().to_owned();
            }
        }
    }
    environment
}

/// What was taken over from the environment, for verbose output.
fn inherited(environment: &Environment, topology: &dc_model::Topology) -> Vec<String> {
    let mut lines = vec![format!("CPUs {} are allowed, by this process's affinity", topology.cpus())];
    let value =
        |wanted: &str| environment.vars.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
    let around =
        [("Slurm", "SLURM_JOB_ID"), ("PBS", "PBS_JOBID"), ("Flux", "FLUX_JOB_ID"), ("LSF", "LSB_JOBID")];
    for (system, name) in around {
        if let Some(job) = value(name) {
            let job = job.to_string_lossy().escape_debug().to_string();
            lines.push(format!("inside job {job} of {system}; its CPU variables are ignored"));
        }
    }
    if !environment.stripped.is_empty() {
        let names = environment.stripped.join(", ");
        lines.push(format!("variables of the outer job, removed from the ranks' environment: {names}"));
    }
    lines
}

pub(super) fn var(name: &OsStr, value: &OsStr) -> Vec<u8> {
    [name.as_bytes(), b"=", value.as_bytes()].concat()
}

/// The job record's options: those given, and those derived from them.
pub(super) fn options(
    job: &NewJob,
    ranks: u32,
    merges: Vec<MergeTarget>,
    launcher: Option<&mpi::Launcher>,
) -> JobOptions {
    let streams =
        StreamOptions { found: stdin::found(&job.options.streams.stdin), ..job.options.streams.clone() };
    let mpi = launcher.map(|launcher| launcher.family);
    // Other ranks do not wait for each other: as many run as there are cores.
    let ranks_min = job.options.ranks_min.filter(|_| mpi.is_some());
    JobOptions { ranks, ranks_min, merges, mpi, streams, ..job.options.clone() }
}

pub(super) fn uuid() -> Result<JobUuid, SetupError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|e| SetupError::System { what: "generate a job id", source: std::io::Error::other(e) })?;
    Ok(JobUuid(bytes))
}

fn create(
    path: &Path,
    named: bool,
    record: &JobRecord,
) -> Result<(Spool, dc_spool::journal::Writer), SetupError> {
    if !named {
        Spool::make_parents(path).map_err(SetupError::StateDirectory)?;
    }
    Ok(Spool::create(path, record)?)
}

/// Keeps a domain that came from a pipe, before any rank can look for it.
fn keep_domain(spool: &Spool, piped: Option<&[u8]>) -> Result<(), SetupError> {
    let Some(bytes) = piped else { return Ok(()) };
    let kept = spool.dir().new_file(layout::FILE_MODE).and_then(|mut file| {
        file.append(bytes)?;
        file.commit(layout::DOMAIN)
    });
    Ok(kept.map_err(SpoolError::File)?)
}

/// The user's own number of OpenMP threads, if it differs from the cores of a rank.
fn openmp_against_cores(environment: &Environment, job: &NewJob) -> Option<String> {
    environment.openmp?;
    let (_, threads) = environment.vars.iter().find(|(name, _)| name == "OMP_NUM_THREADS")?;
    let threads = shown(threads).to_string();
    if job.auto_cores {
        return Some(format!(
            "OMP_NUM_THREADS={threads} is left as you set it; unset it to use the cores of -c auto"
        ));
    }
    let cores = job.options.cores;
    (threads != cores.to_string()).then(|| {
        format!(
            "OMP_NUM_THREADS={threads} is left as you set it; a subtask has {} (-c)",
            counted(u64::from(cores), "core", "cores")
        )
    })
}
