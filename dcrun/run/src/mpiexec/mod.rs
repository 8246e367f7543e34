//! dcmpiexec: dcrun with the defaults and the options of an mpiexec. This file turns its command line into dcrun's.

mod help;
mod hosts;
mod map_by;
mod options;
mod programs;
mod settings;

pub(crate) use help::command;

use super::cli::DcrunArgs;
use super::launcher_options::LauncherOptionError;
use super::prepare::LocalMachine;
use crate::error::DcrunError;
use crate::process_env::ProcessEnv;
use crate::request::rank_map::{RankMap, RankOrder, RanksPerHost};
use map_by::{MapBy, MapUnit};
use options::JobWideOptions;
use programs::Program;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

const TIMEOUT_VAR: &str = "MPIEXEC_TIMEOUT";
/// The grace period of a job with `--timeout`. That is a guard against hangs, at which mpirun kills almost at once.
const TIMEOUT_GRACE: Duration = Duration::from_secs(2);

fn invalid(given: impl Into<String>, why: impl Into<String>) -> LauncherOptionError {
    LauncherOptionError::Invalid { given: given.into().escape_debug().to_string(), why: why.into() }
}

/// Parses dcmpiexec's command line into dcrun's and a rank map, and adds the variables that it sets for all ranks to the
/// environment.
pub(crate) fn parse_mpiexec_args(
    args: Vec<OsString>,
    at: &mut ProcessEnv,
    machine: &mut LocalMachine,
) -> Result<(DcrunArgs, Option<RankMap>), DcrunError> {
    let (mut cli, mut job, mut programs) = programs::parse_programs(args)?;
    cli.mpiexec.is_used = true;
    cli.local |= job.is_forked;
    set_time_limit(&mut cli, &job, at)?;
    read_nodes_option(&mut cli, &mut job, &programs)?;
    settings::apply_settings(&mut cli, &mut job, &programs, at)?;
    let has_extra_threads = programs::has_more_threads_than_cores(&cli, &job, &programs, at);
    set_binding(&mut cli, &job, has_extra_threads)?;
    cli.mpiexec.program_variables = programs::set_environments(&mut cli, &job, &mut programs, at)?;
    programs::set_kernel_and_counts(&mut cli, &job, &programs, at)?;
    cli.mpi.get_or_insert_with(|| "native".to_owned());
    let rank_map = build_rank_map(&mut cli, &job, &programs, at, machine)?;
    cli.restarts.get_or_insert_with(|| "0".to_owned());
    cli.oversubscribe = true;
    cli.quiet = !cli.verbose && !job.reports_bindings;
    Ok((cli, rank_map))
}

fn set_time_limit(
    cli: &mut DcrunArgs,
    job: &JobWideOptions,
    at: &ProcessEnv,
) -> Result<(), LauncherOptionError> {
    let inherited =
        at.var(TIMEOUT_VAR).filter(|it| !it.is_empty() && cli.time.is_none() && !cli.kernel.is_empty());
    let (name, given) = match (&job.timeout, inherited) {
        (Some(_), _) if cli.time.is_some() => {
            return Err(invalid("--timeout", "-t is the same: give one of them"));
        }
        (Some(given), _) => ("--timeout", given.clone()),
        (None, Some(given)) => (TIMEOUT_VAR, given.to_string_lossy().into_owned()),
        (None, None) => return Ok(()),
    };
    let seconds: i32 = given
        .trim()
        .parse()
        .map_err(|_| invalid(format!("{name}={given}"), "give a whole number of seconds"))?;
    if seconds > 0 {
        cli.time = Some(format!("{seconds}s"));
        cli.mpiexec.grace = Some(TIMEOUT_GRACE);
    }
    Ok(())
}

/// Sets `--bind` and `-m`. As in Open MPI, ranks that are mapped by socket or NUMA domain are also bound to it.
/// As in Hydra, which never binds unasked, the threads of a rank are not crowded onto fewer cores.
fn set_binding(
    cli: &mut DcrunArgs,
    job: &JobWideOptions,
    has_extra_threads: bool,
) -> Result<(), LauncherOptionError> {
    if job.bind_to.is_some() && cli.bind.is_some() {
        return Err(invalid("--bind-to", "--bind is the same: give one of them"));
    }
    let MapBy { unit, ranks_each, cores, .. } = job.map_by;
    let has_cores = cores.is_some() || cli.cores.is_some();
    let (bind, distribution) = match unit {
        Some(MapUnit::Socket) if ranks_each.is_some() => (Some("socket"), None),
        Some(MapUnit::Socket) => (Some("socket"), Some("cyclic")),
        Some(MapUnit::Numa) if ranks_each.is_some() => (Some("numa"), None),
        Some(MapUnit::Numa) => (Some("numa"), Some("cyclic")),
        Some(MapUnit::Thread) => (Some("thread"), Some("block")),
        Some(MapUnit::Slot | MapUnit::Core) => (None, Some("block")),
        Some(MapUnit::Node) | None => (None, None),
    };
    let is_unbound = has_extra_threads && unit.is_none() && cores.is_none() && !has_own_work(cli);
    let implied = match bind {
        Some(bind) if !has_cores || unit == Some(MapUnit::Thread) => Some(bind.to_owned()),
        _ if is_unbound => Some("none".to_owned()),
        _ => None,
    };
    cli.bind = cli.bind.take().or(job.bind_to.clone()).or(implied);
    cli.distribution = cli.distribution.take().or(distribution.map(str::to_owned));
    if job.reports_bindings {
        cli.bind = Some(format!("verbose,{}", cli.bind.as_deref().unwrap_or("core")));
    }
    Ok(())
}

/// Whether ranks and their cores follow from the work, so that this is no command line of an mpiexec.
fn has_own_work(cli: &DcrunArgs) -> bool {
    [&cli.domain, &cli.subtasks, &cli.commands, &cli.weights, &cli.items].iter().any(|it| it.is_some())
        || cli.map_options.map.is_some()
        || cli.kernel.is_empty()
}

/// Whether dc chooses the number of ranks or their nodes.
fn has_own_shape(cli: &DcrunArgs) -> bool {
    cli.ntasks.as_ref().is_some_and(|count| count.contains('-')) || cli.nodes.is_some() || has_own_work(cli)
}

/// Gives `-N` its meaning: Open MPI's ranks per node, unless another option counts ranks.
fn read_nodes_option(
    cli: &mut DcrunArgs,
    job: &mut JobWideOptions,
    programs: &[Program],
) -> Result<(), LauncherOptionError> {
    let Some(given) = job.nodes.take() else { return Ok(()) };
    let has_count = job.map_by.ranks_each.is_some() || programs.iter().any(|program| program.has_ntasks);
    if cli.nodes.is_some() {
        return Err(invalid("-N", "--nodes is given too: -npernode counts the ranks of a node"));
    } else if has_count || has_own_work(cli) || given.contains('-') {
        cli.nodes = Some(given);
    } else {
        job.map_by.set_ranks_each("-N", &given, MapUnit::Node)?;
    }
    Ok(())
}

fn build_rank_map(
    cli: &mut DcrunArgs,
    job: &JobWideOptions,
    programs: &[Program],
    at: &ProcessEnv,
    machine: &mut LocalMachine,
) -> Result<Option<RankMap>, DcrunError> {
    let has_own_shape = has_own_shape(cli);
    let places_ranks = !has_own_shape && cli.mpi.as_deref() == Some("native");
    let listed = hosts::read_hosts(cli, job, programs, places_ranks, at)?;
    let MapBy { unit, ranks_each, per, cores, forbids_oversubscription } = job.map_by;
    let is_by_node = unit == Some(MapUnit::Node) && ranks_each.is_none();
    if !places_ranks {
        let option = [
            (is_by_node || ranks_each.is_some() && per != MapUnit::Node, "--map-by"),
            (programs.iter().skip(1).any(|program| !program.hosts.is_empty()), "--host after :"),
            (forbids_oversubscription && has_own_shape, "--nooversubscribe"),
        ];
        if let Some((_, option)) = option.iter().find(|(is_given, _)| *is_given) {
            let why = "dc chooses the nodes with -N beside -n, a range of ranks, --mpi or an option for the work, \
                       such as --domain: leave out one of them";
            return Err(invalid(*option, why).into());
        }
    }
    let inherited = at.var("DC_NTASKS").or(at.var("SLURM_NTASKS")).filter(|_| programs.len() == 1);
    let inherited = inherited.map(|count| count.to_string_lossy().into_owned());
    if has_own_shape {
        cli.ntasks_per_node = ranks_each.map(|count| count.to_string());
        cli.ntasks = cli.ntasks.take().or(inherited);
        return Ok(None);
    }
    if cli.ntasks.is_none() && listed.is_empty() && ranks_each.is_none() {
        cli.ntasks = inherited;
    }
    let mut has_count: Vec<bool> = programs.iter().map(Program::has_count).collect();
    has_count[0] = cli.ntasks.is_some();
    let per_host = match (ranks_each, per) {
        (None, _) => None,
        (Some(ranks), MapUnit::Socket | MapUnit::Numa) => {
            let cores = machine.topology()?.cores;
            let parts = cores.iter().map(|core| if per == MapUnit::Numa { core.numa } else { core.package });
            let ranks = ranks.saturating_mul(parts.collect::<BTreeSet<_>>().len() as u32);
            Some(RanksPerHost::LikeThisMachine { ranks, cores: cores.len() as u32 })
        }
        (Some(ranks), MapUnit::Core) => Some(RanksPerHost::EachCore(ranks)),
        (Some(ranks), _) => Some(RanksPerHost::Fixed(ranks)),
    };
    Ok(Some(RankMap {
        order: match (is_by_node, listed.is_hydras) {
            (true, _) => RankOrder::ByNode,
            (false, true) => RankOrder::InTurn,
            (false, false) => RankOrder::BySlot,
        },
        listed,
        allocated: hosts::allocated_hosts(at),
        has_count,
        per_host,
        fills_slots: unit.is_some(),
        slots_are_cores: cores.is_none(),
        slots_may_exceed_cores: cores.is_some() && cli.oversubscribe,
        spreads_over_sockets: matches!(unit, Some(MapUnit::Socket | MapUnit::Numa)),
        forbids_oversubscription,
        places_ranks,
    }))
}
