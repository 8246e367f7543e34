//! Builds a new job from the request and its files. Shared by local runs, cluster runs and plans.

use super::files::directories::default_job_directory;
use super::files::{broadcast, merge_target, row_files, stdin};
use super::resources::machine::LocalMachine;
use super::work::{BuiltSubtasks, build_subtasks};
use super::{
    ClusterOffer, CommandFiles, JobSetupError, OwnedJobDirectory, PreparedJob, RunPrediction,
    build_run_inputs, check_overwrites, learned, mpi,
};
use crate::kernel::{container, find_kernel, program};
use crate::messages;
use crate::process_env::ProcessEnv;
use crate::request::option_table::{WorkKind, check_options};
use crate::request::{NewJobRequest, RunOptions, SubtaskSource, Verbosity};
use dc_client::JobBuilder;
use dc_client::environment::{InheritedEnvironment, strip_outer_rank_variables};
use dc_client::report::JobReportBuilder;
use dc_domain::file::DomainFile;
use dc_job::dynamic_split::{region_cells, tile_grids};
use dc_model::JobUuid;
use dc_model::cluster::NodeRow;
use dc_model::format::count_with_noun;
use dc_model::job::{
    FileIdentity, JobOptions, JobRecord, MergeKind, MergeTarget, StdinSource, StreamOptions,
};
use dc_spool::layout;
use dc_spool::spool::{Spool, SpoolError};
use dc_sys::files::escaped;
use dc_sys::hash;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Where the job will run: on this machine or on a cluster. The cores there determine the rank and block counts that
/// the user left open.
pub(super) enum ExecutionSite<'a> {
    Local(&'a mut LocalMachine),
    Cluster(&'a ClusterOffer),
}

/// The validated programs, working directory and merge targets of a request.
pub(super) struct CheckedJobFiles {
    kernel: FileIdentity,
    /// Whether the kernel's file exists.
    pub has_kernel: bool,
    programs: Vec<FileIdentity>,
    cwd: PathBuf,
    merges: Vec<MergeTarget>,
    mpi: mpi::MpiLaunchDecision,
}

impl CheckedJobFiles {
    pub(crate) fn for_run(
        job: &NewJobRequest,
        run_options: &RunOptions,
        at: &ProcessEnv,
    ) -> Result<Self, JobSetupError> {
        let path = find_kernel(job, at)?;
        let cwd = rank_working_directory(job, at)?;
        let merges = resolve_merge_targets(job, run_options, at)?;
        let is_in_image = |name: &OsStr| container::is_in_image(job, name, at);
        let kernel = match job.kernel.first().is_some_and(|name| is_in_image(name)) {
            true => hash::identify_bytes(&path, &[]),
            false => hash::identify_file(&path).map_err(SpoolError::File)?,
        };
        let behind = program::find_wrapped_program(&job.kernel, &cwd);
        let mpi = mpi::decide_job_launch(job, &path, behind.as_deref(), at, &cwd)?;
        let programs = program::other_programs(job, &cwd)
            .filter(|path| !is_in_image(path.as_os_str()) || path.is_absolute() && path.is_file());
        let programs = programs.map(|path| hash::identify_file(&path));
        let programs = programs.collect::<Result<_, _>>().map_err(SpoolError::File)?;
        Ok(Self { kernel, has_kernel: true, programs, cwd, merges, mpi })
    }

    /// Checks a job's files for `--plan`. A kernel that is not built yet and an MPI launcher that is not installed here
    /// are accepted, because nothing is run.
    pub(crate) fn for_plan(
        job: &NewJobRequest,
        run_options: &RunOptions,
        at: &ProcessEnv,
    ) -> Result<Self, JobSetupError> {
        let path = find_kernel(job, at).ok();
        let kernel = path.as_ref().and_then(|path| hash::identify_file(path).ok());
        let typed = match job.kernel.first() {
            Some(name) => PathBuf::from(name),
            None => PathBuf::from("job"),
        };
        let cwd = rank_working_directory(job, at)?;
        let file = path.as_deref().unwrap_or(Path::new(""));
        let behind = program::find_wrapped_program(&job.kernel, &cwd);
        let mut mpi = mpi::decide_job_launch(job, file, behind.as_deref(), at, &cwd).unwrap_or_default();
        mpi.contained.error = None;
        Ok(Self {
            has_kernel: kernel.is_some(),
            kernel: kernel.unwrap_or_else(|| hash::identify_bytes(&typed, &[])),
            programs: program::other_programs(job, &cwd)
                .filter_map(|path| hash::identify_file(&path).ok())
                .collect(),
            merges: resolve_merge_targets(job, run_options, at)?,
            mpi,
            cwd,
        })
    }
}

pub(super) struct JobDraft {
    /// The request, with the number of ranks filled in.
    pub job: NewJobRequest,
    pub record: JobRecord,
    pub domain: Option<DomainFile>,
    /// The identity of the subtask list file.
    pub list: Option<FileIdentity>,
    /// The bytes of the domain file, if it came from a pipe.
    pub piped_domain: Option<Vec<u8>>,
    pub piped_inputs: Vec<std::fs::File>,
    /// A number of domain blocks with a shorter predicted run time than the requested one.
    pub better_split: Option<u32>,
    pub environment: InheritedEnvironment,
    recording: Option<crate::rerun::Recording>,
    mpi: mpi::MpiLaunchDecision,
}

impl JobDraft {
    /// Builds the subtasks and the record, without writing to disk.
    pub(crate) fn new(
        uuid: JobUuid,
        job: &NewJobRequest,
        checked: CheckedJobFiles,
        run_options: &RunOptions,
        at: &ProcessEnv,
        mut site: ExecutionSite<'_>,
    ) -> Result<Self, JobSetupError> {
        let CheckedJobFiles { kernel, programs, cwd, merges, mpi, .. } = checked;
        if let (ExecutionSite::Local(_), Some(why)) = (&site, &mpi.contained.error) {
            return Err(JobSetupError::Container(why.clone()));
        }
        let mut job = job.clone();
        job.options.mpi = mpi.launcher.as_ref().map(|launcher| launcher.family);
        if job.split_options.is_dynamic {
            check_merges_of_dynamic_split(&job.options.merges)?;
        }
        let kind = if job.options.mpi.is_some() { WorkKind::Mpi } else { WorkKind::NoMpi };
        check_options(&run_options.given, kind).map_err(|refusal| JobSetupError::Request(refusal.into()))?;
        job.options.node.mpi_time &= job.options.mpi.is_some();
        if let Some(map) = &run_options.rank_map {
            let counted = match &mut site {
                ExecutionSite::Local(machine) => {
                    let (name, cores) =
                        (crate::process_env::local_host_name(), machine.topology()?.cores.len() as u32);
                    map.count_ranks(&mut job, &[NodeRow { name, cores, ..NodeRow::default() }], true)
                }
                ExecutionSite::Cluster(offer) => map.count_ranks(&mut job, offer.nodes(), false),
            };
            counted.map_err(JobSetupError::RankMap)?;
        }
        job.split_options.cost_directory = learned::cost_directory(at).map(|dir| dir.path().to_owned());
        let built = match &mut site {
            ExecutionSite::Local(machine) => build_local_subtasks(&mut job, &at.cwd, machine)?,
            ExecutionSite::Cluster(offer) => {
                if let SubtaskSource::Pieces(map) = &mut job.work {
                    map.may_be_on_other_nodes = true;
                }
                offer.build_subtasks(&mut job, &at.cwd)?
            }
        };
        if run_options.verbosity > Verbosity::Quiet {
            built.notes.iter().for_each(|note| messages::print_message(note));
        }
        let (argv, mut environment) = (built.argv(&job), rank_environment(&job, &cwd, at));
        let unset = mpi.contained.settings.iter().filter(|(name, _)| at.var(name).is_none());
        environment.vars.extend(unset.map(|(name, value)| (name.into(), value.into())));
        let BuiltSubtasks {
            subtasks,
            ranks,
            domain,
            list,
            piped_domain,
            piped_inputs,
            better_split,
            cut_step,
            ..
        } = built;
        if let SubtaskSource::Pieces(map) = &job.work {
            map.apply_to_job(subtasks.len(), &mut job.options);
        }
        job.options.failure.has_default_restarts = !job.wants_restarts;
        job.options.failure.protects_files = !job.wants_restarts && mpi.is_unaware_of_dc;
        super::restart_files::apply(&mut job, subtasks.len(), &cwd, at)
            .map_err(JobSetupError::RestartFiles)?;
        job.options.node.mpi = mpi.node_mpi_mode(&job, ranks);
        let mut record = JobBuilder::new(uuid, kernel, argv, cwd)
            .name(job.name.clone())
            .programs(programs)
            .environment_and_limits(&environment.vars, at.limits.clone())
            .options(job_record_options(&job, ranks, merges))
            .subtasks_and_domain(subtasks, domain.as_ref().map(DomainFile::identity))
            .build();
        if matches!(job.work, SubtaskSource::List { .. }) {
            row_files::name_files_by_columns(&mut record)?;
        }
        row_files::check_columns_are_known(&record)?;
        super::slips::check_command(&job, &record, run_options)?;
        take_output_as_result(&mut record, mpi.commits_results);
        container::mount_job_files(&mut record, &job, at);
        let cores = &mut || match &mut site {
            ExecutionSite::Local(machine) => Ok(machine.topology()?.cores.len() as u32),
            ExecutionSite::Cluster(offer) => Ok(offer.combined_topology(0, 1).cores.len() as u32),
        };
        let applied = learned::apply_learned_times(
            &mut record,
            domain.as_ref().map(|found| &found.domain),
            &job,
            at,
            cores,
        )?;
        applied
            .note
            .iter()
            .filter(|_| run_options.verbosity > Verbosity::Quiet)
            .for_each(|note| messages::print_message(note));
        if let Some(found) = domain.as_ref().filter(|_| job.split_options.is_dynamic) {
            let blocks: Vec<_> = record.subtasks.iter().filter_map(|subtask| subtask.block).collect();
            record.options.tile_grids = tile_grids(&found.domain, &blocks, cut_step).into();
            record.options.region_cells = region_cells(&found.domain, &blocks).into();
        }
        if job.options.node.rebalance {
            super::rebalance::prepare_rebalancing(&mut record, &job)?;
        }
        let better_split = better_split.filter(|_| !applied.has_other_blocks);
        record.domain = domain.as_ref().map(|found| {
            super::resume::edited_domain::domain_identity(found, &record.subtasks, &job, run_options)
        });
        check_files_of_run(&record, CommandFiles::of_new_job(&job, run_options, &at.cwd), run_options, at)?;
        Ok(Self {
            job,
            record,
            domain,
            list,
            piped_domain,
            piped_inputs,
            better_split,
            environment,
            mpi,
            recording: None,
        })
    }

    /// Does what a plan does not: makes the directory of `--save-state`, and prepares to save the job's command. In a rerun,
    /// this takes the rows that are kept out of the job.
    pub(crate) fn prepare_to_run(&mut self, at: &ProcessEnv) -> Result<(), JobSetupError> {
        mpi::check_subtasks_are_run(&self.job, &self.record, at)?;
        if let SubtaskSource::Pieces(map) = &self.job.work {
            super::map::check_output_is_free(map)?;
        }
        if matches!(
            self.job.work,
            SubtaskSource::Domain { split: crate::request::DomainSplit::Tiles { .. }, .. }
        ) {
            crate::arrays::keep_tiles(&mut self.record);
        }
        self.job.chain.apply(&mut self.record, &at.cwd, !self.job.nodes.dependencies.after.is_empty())?;
        let recording = crate::rerun::record_dcrun_job(&self.job, &mut self.record, self.list.as_ref(), at);
        self.recording = recording.map_err(Box::new)?;
        Ok(())
    }

    /// Creates the job's directory: the one that the user named, or else the default one. Stores in it a domain read
    /// from a pipe, and copies of these `--bcast` files.
    pub(crate) fn create_directory(
        &mut self,
        named: Option<&Path>,
        files: &[PathBuf],
        at: &ProcessEnv,
    ) -> Result<OwnedJobDirectory, JobSetupError> {
        let path = match named {
            Some(directory) => at.cwd.join(directory),
            None => default_job_directory(&self.record.name, self.record.uuid, |name| {
                at.var(name).map(OsStr::to_owned)
            })?,
        };
        if let (Some(_), Some(found), Some(identity)) =
            (&self.piped_domain, &mut self.domain, &mut self.record.domain)
        {
            found.file.path = path.join(layout::DOMAIN_FILE);
            identity.file.path.clone_from(&found.file.path);
        }
        if named.is_none() {
            Spool::make_parents(&path).map_err(JobSetupError::StateDirectory)?;
        }
        let (spool, writer) = Spool::create(&path, &self.record)?;
        let stored = store_piped_domain(&spool, self.piped_domain.as_deref())
            .and_then(|()| {
                crate::map::inputs::store_piped_inputs(spool.path(), &self.piped_inputs)
                    .map_err(JobSetupError::system("store the input in the job's directory"))
            })
            .and_then(|()| broadcast::copy_into_job_dir(spool.dir(), files));
        if let Err(error) = stored {
            let _ = spool.remove(); // Only what was just made is in it; the first error is the one to tell.
            return Err(error);
        }
        Ok(OwnedJobDirectory { spool, writer })
    }

    /// Converts the draft into a prepared job. `input`: the ranks' stdin, and how much of it is buffered.
    pub(crate) fn into_prepared(
        self,
        (stdin, stdin_buffer_bytes): (StdinSource, u64),
        prediction: RunPrediction,
        run_options: &RunOptions,
    ) -> PreparedJob {
        let Self { job, record, domain, environment, mpi, recording, .. } = self;
        let mut warnings = Vec::from_iter(mpi.warning);
        warnings.extend(openmp_mismatch_warning(&environment, &job));
        warnings.extend(crate::cli::stall::hidden_hang_warning(&record.options));
        PreparedJob {
            inputs: build_run_inputs(&record, run_options, mpi.launcher.as_ref(), stdin),
            account: JobReportBuilder::for_job(&record),
            has_costs: job.work.has_costs(),
            recording,
            warnings,
            record,
            domain,
            prediction,
            stdin_buffer_bytes,
        }
    }

    /// Returns the source of the ranks' stdin, and how many bytes of it are buffered for restarted attempts.
    pub(crate) fn stdin_source(&self, at: &ProcessEnv) -> Result<(StdinSource, u64), JobSetupError> {
        Ok((
            stdin::rank_stdin_source(&self.record, false)?,
            stdin::parse_buffer_bytes(at.var("DC_STDIN_KEEP"))?,
        ))
    }
}

/// Checks that a new or resumed job replaces none of its own files, and can write those that are named for this run.
pub(super) fn check_files_of_run(
    record: &JobRecord,
    files: CommandFiles,
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Result<(), JobSetupError> {
    check_overwrites(record, files)?;
    if let Some(Some(file)) = &run_options.json {
        merge_target::check_event_file(&at.cwd.join(file))?;
    }
    if let Some(file) = &run_options.save_cost {
        learned::check_save_cost_target(&at.cwd.join(file), record, at)?;
    }
    Ok(())
}

pub(super) fn generate_job_uuid() -> Result<JobUuid, JobSetupError> {
    dc_client::new_uuid().map_err(JobSetupError::system("generate a job id"))
}

pub(super) fn check_merges_of_dynamic_split(merges: &[MergeTarget]) -> Result<(), JobSetupError> {
    let why = "--split dynamic makes unequal blocks, whose mean has no meaning: merge sums and counts by sum";
    if merges.iter().any(|it| it.kind == MergeKind::Mean) {
        Err(JobSetupError::Cost(why.to_owned()))
    } else {
        Ok(())
    }
}

/// Builds the subtasks for this machine. By default a gang has as many ranks as fit at once, with one block each.
fn build_local_subtasks(
    job: &mut NewJobRequest,
    cwd: &Path,
    machine: &mut LocalMachine,
) -> Result<BuiltSubtasks, JobSetupError> {
    let request = &job.nodes.node_request;
    let (nodes, each) = if spans_nodes(job) { (request.nodes_min, request.ranks_per_node) } else { (1, 0) };
    if job.options.mpi.is_some() && job.ranks.is_none() {
        let each = match job.work {
            SubtaskSource::Domain { .. } if each == 0 => {
                Some(machine.topology()?.cores.len() as u32 / job.options.cores)
            }
            SubtaskSource::Domain { .. } | SubtaskSource::Plain => Some(each),
            _ => None,
        };
        job.ranks = each.map(|each| each.max(1).saturating_mul(nodes).min(crate::request::COUNT_MAX));
    }
    let cores = if spans_nodes(job) {
        vec![machine.topology()?.cores.len() as u32; nodes as usize]
    } else {
        Vec::new()
    };
    build_subtasks(job, cwd, &cores, &mut || machine.topology())
}

/// Whether the job is a gang over several nodes, as it may be in a plan.
pub(super) fn spans_nodes(job: &NewJobRequest) -> bool {
    job.options.mpi.is_some_and(dc_model::MpiFamily::is_native) && job.nodes.node_request.nodes_min > 1
}

fn rank_working_directory(job: &NewJobRequest, at: &ProcessEnv) -> Result<PathBuf, JobSetupError> {
    let Some(directory) = &job.chdir else { return Ok(at.cwd.clone()) };
    let path = at.cwd.join(directory);
    let checked = std::fs::read_dir(&path).map(drop).and_then(|()| std::fs::canonicalize(&path));
    checked.map_err(|source| JobSetupError::Directory { path, source })
}

fn resolve_merge_targets(
    job: &NewJobRequest,
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Result<Vec<MergeTarget>, JobSetupError> {
    super::files::items::check_item_files(&job.options)?;
    merge_target::resolve_and_check_targets(&job.options.merges, run_options.fill.as_ref(), &at.cwd)
}

fn rank_environment(job: &NewJobRequest, cwd: &Path, at: &ProcessEnv) -> InheritedEnvironment {
    let mut environment = strip_outer_rank_variables(at.vars.iter().cloned());
    if let SubtaskSource::Pieces(map) = &job.work {
        environment.vars.push(crate::map::script_env_var(map));
    }
    environment.vars.extend(super::map::sent_files_env_var(job, &at.cwd));
    if job.chdir.is_some() {
        for (name, value) in &mut environment.vars {
            if name == "PWD" {
                *value = cwd.as_os_str().to_owned();
            }
        }
    }
    environment
}

/// Builds the options stored in the job record: those that the user gave, and those derived from them.
fn job_record_options(job: &NewJobRequest, ranks: u32, merges: Vec<MergeTarget>) -> JobOptions {
    let streams = StreamOptions {
        original_stdin: stdin::detect_original_stdin(&job.options),
        ..job.options.streams.clone()
    };
    // Other ranks do not wait for each other: as many run as there are cores.
    let ranks_min = job.options.ranks_min.filter(|_| job.options.mpi.is_some());
    JobOptions { ranks, ranks_min, merges, streams, ..job.options.clone() }
}

/// Lets a program that only prints deliver its result.
fn take_output_as_result(record: &mut JobRecord, commits_results: bool) {
    let options = &mut record.options;
    options.node.output_is_result = crate::merge::takes_printed_output(options, commits_results);
    // Output that is copied goes through a pipe, for which Python would hold its lines back.
    let is_set = record.env.iter().any(|variable| variable.starts_with(b"PYTHONUNBUFFERED="));
    if options.node.output_is_result && options.node.output_is_terminal && !is_set {
        record.env.push(b"PYTHONUNBUFFERED=1".to_vec());
    }
}

/// Writes a domain that came from a pipe into the job's directory, before any rank can look for it.
fn store_piped_domain(spool: &Spool, piped: Option<&[u8]>) -> Result<(), JobSetupError> {
    let Some(bytes) = piped else { return Ok(()) };
    let stored = spool.dir().new_file(layout::FILE_MODE).and_then(|mut file| {
        file.append(bytes)?;
        file.commit(layout::DOMAIN_FILE)
    });
    Ok(stored.map_err(SpoolError::File)?)
}

/// Warns if the user's OMP_NUM_THREADS differs from the cores of a rank.
fn openmp_mismatch_warning(environment: &InheritedEnvironment, job: &NewJobRequest) -> Option<String> {
    environment.user_openmp_variable?;
    let (_, threads) = environment.vars.iter().find(|(name, _)| name == "OMP_NUM_THREADS")?;
    let threads = escaped(threads).to_string();
    if job.auto_cores {
        return Some(format!(
            "OMP_NUM_THREADS={threads} is left as you set it; unset it to use the cores of -c auto"
        ));
    }
    let cores = job.options.cores;
    if threads == cores.to_string() {
        return None;
    }
    let cores = count_with_noun(u64::from(cores), "core", "cores");
    Some(format!("OMP_NUM_THREADS={threads} is left as you set it; a subtask has {cores} (-c)"))
}
