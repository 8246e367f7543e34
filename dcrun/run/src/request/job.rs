//! A new job, as its command line describes it.

use super::work::{SubtaskSource, parse_column_renames, parse_domain_arg, parse_split_option};
use super::{
    ClusterOptions, DcrunTask, MpmdProgram, RESTARTS_MAX, RequestError, RunOptions, SubtaskMemory,
    check_merges, cost, failure, items, nodes, parse_count, parse_digits, parse_merge_targets, placement,
    streams,
};
use crate::cli::container::inherited_container;
use crate::cli::restart_files::RestartFileArgs;
use crate::cli::{DcrunArgs, PlanFormat};
use dc_domain::HaloSpec;
use dc_domain::mesh::NODES_VARIABLE;
use dc_model::job::{ContainerOptions, FailurePolicy, JobOptions};
use dc_model::{MpiFamily, RestartCauseSet};
use std::ffi::OsString;
use std::path::PathBuf;

/// How a kernel that may be an MPI program is launched.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum MpiLaunchMode {
    #[default]
    Auto,
    /// dc launches the ranks itself.
    Native,
    /// An MPI launcher starts the ranks: the kernel's own, or that of the given family.
    Exec(Option<MpiFamily>),
    /// dc launches the ranks as torchrun would.
    Torch,
    None,
}

/// A new job as the command line requests it.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct NewJobRequest {
    /// The kernel and its arguments; empty only for a plan.
    pub kernel: Vec<OsString>,
    /// Whether the kernel's arguments include `:` with no `--` before the kernel. As in mpirun, `:` then starts another
    /// program.
    pub has_colon: bool,
    /// Whether `--` stands before the kernel.
    pub has_dashes: bool,
    /// The other programs of an MPI job.
    pub other_programs: Vec<MpmdProgram>,
    /// The variables that only one program has, as `NAME=value`, by its number.
    pub program_variables: Vec<Vec<Vec<u8>>>,
    /// Whether the first program has `-c auto`, which chooses its subtasks' cores by cost.
    pub auto_cores: bool,
    /// The number of ranks; `None` means as many as the work and the cores make useful.
    pub ranks: Option<u32>,
    /// The job record's options as far as the command line determines them: the number of ranks is not set yet, and
    /// file names are as typed.
    pub options: JobOptions,
    /// Where the subtasks come from.
    pub work: SubtaskSource,
    pub split_options: cost::SplitOptions,
    pub halo: Option<HaloSpec>,
    pub chain: crate::arrays::ChainOptions,
    /// The job's name, when the user gives one.
    pub name: Option<String>,
    /// The ranks' directory, when it is not dcrun's.
    pub chdir: Option<PathBuf>,
    /// Default memory, for subtasks that do not specify their own.
    pub memory: SubtaskMemory,
    /// How an MPI kernel is launched.
    pub mpi: MpiLaunchMode,
    /// Whether an option asks for restarts.
    pub wants_restarts: bool,
    /// Whether a job with restart files may discard its saves: it has `--restarts` or `--stall`.
    pub may_begin_again: bool,
    /// Whether the user has typed `--restarts`, and so accepts the doubts of a recipe.
    pub insists_on_restarts: bool,
    pub restart_files: RestartFileArgs,
    /// The name or file of `--recipe`.
    pub recipe: Option<String>,
    /// The files that the program reads according to its recipe, by their names in the ranks' directory.
    pub files_of_recipe: Vec<PathBuf>,
    /// Options for a cluster.
    pub nodes: ClusterOptions,
}

fn parse_mpi_launch_mode(given: Option<&str>) -> Result<MpiLaunchMode, RequestError> {
    match given {
        None | Some("auto") => Ok(MpiLaunchMode::Auto),
        Some("exec") => Ok(MpiLaunchMode::Exec(None)),
        Some("none") => Ok(MpiLaunchMode::None),
        Some("torch") => Ok(MpiLaunchMode::Torch),
        Some("native") => Ok(MpiLaunchMode::Native),
        Some(given) => {
            let family = given.strip_prefix("exec:").and_then(|word| {
                MpiFamily::WITH_LAUNCHER.into_iter().find(|family| family.keyword() == word)
            });
            let family = family.ok_or_else(|| RequestError::Mpi { given: given.to_owned() })?;
            Ok(MpiLaunchMode::Exec(Some(family)))
        }
    }
}

/// The command prefix that runs each line of `--commands`.
const SHELL_PREFIX: [&str; 2] = ["/bin/sh", "-c"];

pub(super) fn parse_new_job_task(
    mut cli: DcrunArgs,
    run_options: &RunOptions,
) -> Result<DcrunTask, RequestError> {
    if cli.commands.is_some() {
        cli.kernel = SHELL_PREFIX.map(OsString::from).to_vec();
    }
    let pieces = super::map::expand_map_options(&mut cli)?;
    let columns = cli.columns.as_deref().map(parse_column_renames).transpose()?.unwrap_or_default();
    if cli.mpi.as_deref() == Some("list") {
        return Ok(DcrunTask::MpiList { kernel: cli.kernel.into_iter().next() });
    }
    if cli.kernel.is_empty() && cli.plan.is_none() {
        return Err(RequestError::NoKernel);
    }
    let items = items::parse_items_options(&mut cli, run_options)?;
    let (ranks_min, ranks) = parse_rank_range(cli.ntasks.as_deref())?;
    let (cores, auto_cores) = parse_cores_option(cli.cores.as_deref())?;
    let merges = parse_merge_targets(&cli)?;
    let streams = streams::parse_stream_options(&cli, &merges)?;
    let keep_going = failure::parse_keep_going(&cli)?;
    let growth = failure::parse_retry_growth(&cli)?;
    let nodes = nodes::nodes(&cli)?;
    let container = parse_container(&cli)?;
    let split_options = cost::parse_split_options(&mut cli)?;
    let work = match (cli.domain, cli.subtasks) {
        _ if cli.commands.is_some() => SubtaskSource::Commands { file: cli.commands.unwrap_or_default() },
        (Some(given), _) => {
            let (meaning, file, mut selection) = parse_domain_arg(given)?;
            if cli.plan == Some(Some(PlanFormat::Adcirc)) {
                selection.variable.get_or_insert_with(|| NODES_VARIABLE.to_owned());
            }
            SubtaskSource::Domain {
                file,
                meaning,
                selection,
                split: parse_split_option(cli.split.as_deref())?,
            }
        }
        (None, Some(file)) => SubtaskSource::List { file, columns },
        (None, None) => {
            pieces.or(cli.weights.map(|file| SubtaskSource::Weights { file })).unwrap_or(SubtaskSource::Plain)
        }
    };
    check_merges(&merges, matches!(work, SubtaskSource::Domain { .. }), cli.fill.is_some())?;
    if cli.partial && merges.is_empty() {
        return Err(RequestError::PartialWithoutMerge);
    }
    let is_unmerged = streams.result_stdout && merges.is_empty() && !matches!(work, SubtaskSource::Pieces(_));
    if is_unmerged && !cli.keep && cli.plan.is_none() {
        return Err(RequestError::ResultWithoutMerge);
    }
    if let Some(name) = cli.job_name.as_ref().filter(|name| !dc_lists::is_valid_name(name.as_bytes())) {
        return Err(RequestError::Name { given: name.clone() });
    }
    let (bind, bind_verbose) = placement::parse_bind_option(cli.bind.as_deref())?;
    let mpi = parse_mpi_launch_mode(cli.mpi.as_deref())?;
    let restart_on = match cli.restart_on.as_deref() {
        // torchrun's --max-restarts retries every failure, and an exception in Python is an exit status.
        None if mpi == MpiLaunchMode::Torch && cli.restarts.is_some() => RestartCauseSet::ALL,
        given => failure::parse_restart_on(given)?,
    };
    let mut options = JobOptions {
        is_torch: mpi == MpiLaunchMode::Torch,
        ranks_min,
        cores,
        bind,
        bind_verbose,
        distribution: placement::parse_distribution_option(cli.distribution.as_deref())?,
        oversubscribe: cli.oversubscribe,
        resources: dc_model::GresCounts::from_options(cli.gpus.as_deref(), cli.gres.as_deref())
            .map_err(RequestError::Resources)?,
        merges,
        streams,
        failure: FailurePolicy {
            restarts: parse_restart_count(cli.restarts.as_deref())?,
            restart_on,
            growth,
            keep_going,
            stall_s: cli.stall.seconds(),
            ..FailurePolicy::default()
        },
        ..JobOptions::default()
    };
    items::apply_items_options(items, &mut options);
    options.set_container(container);
    options.node.compat_env = cli.compat_env;
    options.node.rebalance = cli.cost.rebalance;
    options.node.mpi_time = cli.cost.mpi_time
        || cli.cost.rebalance
        || split_options.is_learned
        || run_options.save_cost.is_some();
    run_options.apply_to_job(&mut options);
    let has_restarts_or_stall = cli.restarts.is_some() || cli.stall.seconds().is_some();
    let has_option = has_restarts_or_stall
        || cli.restart_on.is_some()
        || cli.retry_mem.is_some()
        || cli.retry_time.is_some();
    let allows_restarts = options.failure.restarts > 0 && options.failure.restart_on != RestartCauseSet::NONE;
    let job = NewJobRequest {
        wants_restarts: has_option && allows_restarts || options.failure.growth.grows_memory(),
        may_begin_again: has_restarts_or_stall && allows_restarts,
        files_of_recipe: Vec::new(),
        insists_on_restarts: cli.restarts.is_some() && allows_restarts,
        restart_files: cli.restart_files,
        recipe: cli.recipe,
        nodes,
        other_programs: Vec::new(),
        program_variables: cli.mpiexec.program_variables,
        auto_cores,
        has_colon: !cli.after_dashes && cli.kernel.iter().any(|arg| arg == ":"),
        has_dashes: cli.after_dashes,
        kernel: cli.kernel,
        ranks,
        options,
        work,
        split_options,
        halo: cli.halo.map(|width| HaloSpec { width, periodic: cli.periodic.unwrap_or_default() }),
        chain: cli.chain,
        name: cli.job_name,
        chdir: cli.chdir,
        memory: placement::parse_memory(cli.mem.as_deref(), cli.mem_per_cpu.as_deref())?,
        mpi,
    };
    let Some(format) = cli.plan else {
        return Ok(DcrunTask::Run { job, spool: cli.spool });
    };
    if format.is_some() && run_options.json.is_some() {
        return Err(RequestError::JsonWithFormat);
    }
    Ok(DcrunTask::Plan { job, format })
}

/// In a batch script or under salloc, a job inherits the container of that. Elsewhere in a container it is inside
/// already.
fn parse_container(cli: &DcrunArgs) -> Result<Option<ContainerOptions>, RequestError> {
    let is_step = !cli.local && std::env::var_os(dc_client::ALLOCATION_VARIABLE).is_some();
    let inherited = if is_step { inherited_container() } else { None };
    cli.container
        .resolve(inherited, &std::env::current_dir().unwrap_or_default())
        .map_err(RequestError::Container)
}

/// Parses `-c`. Returns the cores per subtask, and whether `auto` may add more by cost.
pub(super) fn parse_cores_option(given: Option<&str>) -> Result<(u32, bool), RequestError> {
    let is_auto = given == Some("auto");
    Ok((parse_count("-c", given.filter(|_| !is_auto), RequestError::ZeroCores)?.unwrap_or(1), is_auto))
}

/// Parses `-n`: the minimum number of ranks, if a range is given, and the maximum.
pub(super) fn parse_rank_range(given: Option<&str>) -> Result<(Option<u32>, Option<u32>), RequestError> {
    match given.filter(|given| given.trim_start_matches('-').contains('-')) {
        None => Ok((None, parse_count("-n", given, RequestError::ZeroRanks)?)),
        Some(given) => match nodes::parse_min_max(given) {
            Some((min, max)) => Ok((Some(min), Some(max))),
            None => Err(RequestError::RankRange { given: given.to_owned() }),
        },
    }
}

pub(super) fn parse_restart_count(given: Option<&str>) -> Result<u32, RequestError> {
    let Some(given) = given else { return Ok(FailurePolicy::default().restarts) };
    match parse_digits(given) {
        Some(n) if n <= u64::from(RESTARTS_MAX) => Ok(n as u32),
        _ => Err(RequestError::InvalidRestarts { given: given.to_owned(), max: RESTARTS_MAX }),
    }
}
