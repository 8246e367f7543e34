//! Builds a new job from the request and its files. Shared by local runs, cluster runs and plans.

use super::machine::Machine;
use super::place_of_files::default_directory;
use super::work::{Made, make};
use super::{
    Home, Offer, Outlook, Prepared, SetupError, Surroundings, broadcast, inputs, kernel, learned,
    merge_target, mpi, program, stdin,
};
use crate::run::request::{NewJob, Verbosity, View, Work};
use crate::words;
use dc_client::JobBuilder;
use dc_client::environment::{Environment, strip};
use dc_client::report::Account;
use dc_domain::file::DomainFile;
use dc_host::draw::amount::counted;
use dc_model::JobUuid;
use dc_model::job::{FileIdentity, JobOptions, JobRecord, MergeTarget, Source, StreamOptions};
use dc_spool::layout;
use dc_spool::spool::{Spool, SpoolError};
use dc_sys::files::shown;
use dc_sys::hash;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Where the job will run. Its cores determine the numbers that the user left open.
pub(super) enum Site<'a> {
    Here(&'a mut Machine),
    Cluster(&'a Offer),
}

/// The validated programs, working directory and merge targets of a request.
pub(super) struct Checked {
    kernel: FileIdentity,
    /// Whether the kernel's file exists.
    pub has_kernel: bool,
    programs: Vec<FileIdentity>,
    cwd: PathBuf,
    merges: Vec<MergeTarget>,
    mpi: mpi::Decision,
}

impl Checked {
    pub fn of(job: &NewJob, view: &View, at: &Surroundings) -> Result<Self, SetupError> {
        let path = find_kernel(job, at)?;
        let cwd = rank_directory(job, at)?;
        let merges = merge_targets(job, view, at, Some(&path), &cwd)?;
        let kernel = hash::identify(&path).map_err(SpoolError::File)?;
        let behind = program::find(&job.kernel, &cwd);
        let mpi = mpi::decide_job(job, &path, behind.as_deref(), at, &cwd)?;
        let programs = program::others(job, &cwd).map(|path| hash::identify(&path));
        let programs = programs.collect::<Result<_, _>>().map_err(SpoolError::File)?;
        Ok(Self { kernel, has_kernel: true, programs, cwd, merges, mpi })
    }

    /// Accepts a kernel that is not built yet, and a launcher that is not installed here: nothing is run.
    pub fn for_plan(job: &NewJob, view: &View, at: &Surroundings) -> Result<Self, SetupError> {
        let path = find_kernel(job, at).ok();
        let kernel = path.as_ref().and_then(|path| hash::identify(path).ok());
        let typed = job.kernel.first().map_or_else(|| PathBuf::from("job"), PathBuf::from);
        let cwd = rank_directory(job, at)?;
        Ok(Self {
            has_kernel: kernel.is_some(),
            kernel: kernel.unwrap_or_else(|| hash::identify_bytes(&typed, &[])),
            programs: program::others(job, &cwd).filter_map(|path| hash::identify(&path).ok()).collect(),
            merges: merge_targets(job, view, at, path.as_deref(), &cwd)?,
            mpi: mpi::decide_command(job, &path.unwrap_or_default(), at, &cwd).unwrap_or_default(),
            cwd,
        })
    }
}

pub(super) struct Draft {
    /// The request, with the number of ranks filled in.
    pub job: NewJob,
    pub record: JobRecord,
    pub domain: Option<DomainFile>,
    /// The identity of the subtask list file.
    pub list: Option<FileIdentity>,
    /// The whole domain, if it came from a pipe.
    pub piped: Option<Vec<u8>>,
    /// A number of blocks with a shorter predicted run time.
    pub better_split: Option<u32>,
    pub environment: Environment,
    mpi: mpi::Decision,
}

impl Draft {
    /// Builds the subtasks and the record, without writing to disk.
    pub fn new(
        uuid: JobUuid,
        job: &NewJob,
        checked: Checked,
        view: &View,
        at: &Surroundings,
        mut site: Site<'_>,
    ) -> Result<Self, SetupError> {
        let Checked { kernel, programs, cwd, merges, mpi, .. } = checked;
        let mut job = job.clone();
        job.options.mpi = mpi.launcher.as_ref().map(|launcher| launcher.family);
        job.options.node.mpi_time &= job.options.mpi.is_some();
        let made = match &mut site {
            Site::Here(machine) => make_here(&mut job, &at.cwd, machine)?,
            Site::Cluster(offer) => offer.make(&mut job, &at.cwd)?,
        };
        if view.verbosity > Verbosity::Quiet {
            made.notes.iter().for_each(|note| words::say(note));
        }
        let (argv, environment) = (made.argv(&job), environment(&job, &cwd, at));
        let Made { subtasks, ranks, domain, list, piped, better_split, .. } = made;
        let protection = match job.work {
            Work::Commands { .. } => mpi::protection_of_commands(&job, &subtasks, at, &cwd),
            _ => mpi.protection,
        };
        job.options.failure.protects_files = protection == mpi::FileProtection::Always;
        job.options.failure.protects_launched_mpi = protection == mpi::FileProtection::AfterLauncher;
        job.options.node.mpi = mpi.for_nodes(&job, ranks);
        let mut record = JobBuilder::new(uuid, kernel, argv, cwd)
            .name(job.name.clone())
            .programs(programs)
            .process(&environment.vars, at.limits.clone())
            .options(options(&job, ranks, merges))
            .work(subtasks, domain.as_ref().map(DomainFile::identity))
            .build();
        let cores = &mut || match &mut site {
            Site::Here(machine) => Ok(machine.topology()?.cores.len() as u32),
            Site::Cluster(offer) => Ok(offer.machine(0, 1).cores.len() as u32),
        };
        let applied =
            learned::apply(&mut record, domain.as_ref().map(|found| &found.domain), &job, at, cores)?;
        applied.note.iter().filter(|_| view.verbosity > Verbosity::Quiet).for_each(|note| words::say(note));
        let better_split = better_split.filter(|_| !applied.has_other_blocks);
        record.domain =
            domain.as_ref().map(|found| super::edited::identity(found, &record.subtasks, &job, view));
        if let Some(file) = &view.save_cost {
            learned::check_target(&at.cwd.join(file), &record, list.as_ref().map(|it| &*it.path), at)?;
        }
        Ok(Self { job, record, domain, list, piped, better_split, environment, mpi })
    }

    /// Creates the job's directory: the one that the user has named, else the default one. It gets a piped domain, and
    /// copies of these files of `--bcast`.
    pub fn create(
        &mut self,
        named: Option<&Path>,
        files: &[PathBuf],
        at: &Surroundings,
    ) -> Result<Home, SetupError> {
        let path = match named {
            Some(directory) => at.cwd.join(directory),
            None => default_directory(&self.record.name, self.record.uuid, |name| {
                at.var(name).map(OsStr::to_owned)
            })?,
        };
        if let (Some(_), Some(found), Some(identity)) =
            (&self.piped, &mut self.domain, &mut self.record.domain)
        {
            found.file.path = path.join(layout::DOMAIN);
            identity.file.path.clone_from(&found.file.path);
        }
        if named.is_none() {
            Spool::make_parents(&path).map_err(SetupError::StateDirectory)?;
        }
        let (spool, writer) = Spool::create(&path, &self.record)?;
        let kept =
            keep_domain(&spool, self.piped.as_deref()).and_then(|()| broadcast::keep(spool.dir(), files));
        if let Err(error) = kept {
            let _ = spool.remove(); // Only what was just made is in it; the first error is the one to tell.
            return Err(error);
        }
        Ok(Home { spool, writer })
    }

    /// Converts the draft into a prepared job. `input`: the ranks' stdin, and how much of it is buffered.
    pub fn prepared(
        self,
        (stdin, stdin_kept_bytes): (Source, u64),
        outlook: Outlook,
        view: &View,
    ) -> Prepared {
        let Self { job, record, domain, environment, mpi, .. } = self;
        Prepared {
            inputs: inputs(&record, view, mpi.launcher.as_ref(), stdin),
            account: Account::of(&record),
            has_costs: job.work.has_costs(),
            warnings: mpi.warning.into_iter().chain(openmp_against_cores(&environment, &job)).collect(),
            record,
            domain,
            outlook,
            stdin_kept_bytes,
        }
    }

    /// The ranks' standard input, and how much of it is kept.
    pub fn input(&self, at: &Surroundings) -> Result<(Source, u64), SetupError> {
        Ok((stdin::source(&self.record, false)?, stdin::kept_bytes(at.var("DC_STDIN_KEEP"))?))
    }
}

pub(super) fn uuid() -> Result<JobUuid, SetupError> {
    dc_client::new_uuid().map_err(SetupError::system("generate a job id"))
}

/// Builds the subtasks for this machine. By default a gang has as many ranks as fit at once, with one block each.
fn make_here(job: &mut NewJob, cwd: &Path, machine: &mut Machine) -> Result<Made, SetupError> {
    let wants = &job.nodes.wants;
    let (nodes, each) = if spreads(job) { (wants.nodes_min, wants.ranks_per_node) } else { (1, 0) };
    if job.options.mpi.is_some() && job.ranks.is_none() {
        let each = match job.work {
            Work::Domain { .. } if each == 0 => {
                Some(machine.topology()?.cores.len() as u32 / job.options.cores)
            }
            Work::Domain { .. } | Work::Plain => Some(each),
            _ => None,
        };
        job.ranks = each.map(|each| each.max(1).saturating_mul(nodes).min(crate::run::request::COUNT_MAX));
    }
    let cores =
        if spreads(job) { vec![machine.topology()?.cores.len() as u32; nodes as usize] } else { Vec::new() };
    make(job, cwd, &cores, &mut || machine.topology())
}

/// Whether the job is a gang over several nodes, as it may be in a plan.
pub(super) fn spreads(job: &NewJob) -> bool {
    job.options.mpi.is_some_and(dc_model::MpiFamily::is_native) && job.nodes.wants.nodes_min > 1
}

fn find_kernel(job: &NewJob, at: &Surroundings) -> Result<PathBuf, SetupError> {
    let name = job.kernel.first().map_or(OsStr::new(""), |name| name.as_os_str());
    kernel::check_arguments(job.kernel.get(1..).unwrap_or_default())?;
    Ok(kernel::find(name, at.var("PATH"), &at.cwd)?)
}

fn rank_directory(job: &NewJob, at: &Surroundings) -> Result<PathBuf, SetupError> {
    let Some(directory) = &job.chdir else { return Ok(at.cwd.clone()) };
    let path = at.cwd.join(directory);
    let checked = std::fs::read_dir(&path).map(drop).and_then(|()| std::fs::canonicalize(&path));
    checked.map_err(|source| SetupError::Directory { path, source })
}

fn merge_targets(
    job: &NewJob,
    view: &View,
    at: &Surroundings,
    kernel: Option<&Path>,
    ranks_at: &Path,
) -> Result<Vec<MergeTarget>, SetupError> {
    let used = merge_target::used_by(job, view, kernel, &at.cwd, ranks_at);
    super::items::check(&job.options, used.clone())?;
    merge_target::check(&job.options.merges, view.fill.as_ref(), &at.cwd, &used)
}

fn environment(job: &NewJob, cwd: &Path, at: &Surroundings) -> Environment {
    let mut environment = strip(at.vars.iter().cloned());
    environment.vars.extend(crate::run::map::variable(&job.work));
    if job.chdir.is_some() {
        for (name, value) in &mut environment.vars {
            if name == "PWD" {
                *value = cwd.as_os_str().to_owned();
            }
        }
    }
    environment
}

/// The job record's options: those given, and those derived from them.
fn options(job: &NewJob, ranks: u32, merges: Vec<MergeTarget>) -> JobOptions {
    let streams = StreamOptions { found: stdin::found(&job.options), ..job.options.streams.clone() };
    // Other ranks do not wait for each other: as many run as there are cores.
    let ranks_min = job.options.ranks_min.filter(|_| job.options.mpi.is_some());
    JobOptions { ranks, ranks_min, merges, streams, ..job.options.clone() }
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

/// Warns if the user's OMP_NUM_THREADS differs from the cores of a rank.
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
