//! The other programs of an MPI job, as mpirun takes them: `dcrun -n 32 ./ocean : -n 16 ./atm`.

use super::job::parse_cores_option;
use super::work::parse_domain_arg;
use super::{COUNT_MAX, DomainSplit, NewJobRequest, RequestError, SubtaskSource, parse_count};
use crate::cli::DcrunArgs;
use crate::launcher_options::{LauncherOptionError, translate_options};
use clap::CommandFactory;
use clap::parser::ValueSource;
use std::ffi::OsString;
use std::path::PathBuf;

/// The ids of the command-line arguments that each program of an MPMD job may set for itself.
const PER_PROGRAM_ARGS: [&str; 4] = ["ntasks", "cores", "domain", "kernel"];

/// A mistake in the command line of a further program.
#[derive(Debug, thiserror::Error)]
pub enum MpmdError {
    /// A syntax error, or a request for help or version.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    #[error(transparent)]
    Launcher(#[from] LauncherOptionError),
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// A further program of an MPMD job, after the first one.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct MpmdProgram {
    /// The program and its arguments.
    pub kernel: Vec<OsString>,
    /// The program's file, when it has been found.
    pub file: PathBuf,
    pub ranks: u32,
    pub cores: u32,
    pub auto_cores: bool,
    /// The source of the program's subtasks: plain ones, or a domain with a block for each rank.
    pub work: SubtaskSource,
}

/// Splits the programs after `:` off the first program's arguments (MPMD). The job's number of ranks becomes the sum
/// over all programs.
///
/// # Errors
/// If an option or a program is missing or wrong.
pub(crate) fn split_mpmd_programs(job: &mut NewJobRequest) -> Result<(), MpmdError> {
    let (mut rest, mut ranks) = (split_off_after_colon(&mut job.kernel), u64::from(job.ranks.unwrap_or(1)));
    while let Some(words) = rest {
        let (mut part, is_last) = parse_mpmd_program(words)?;
        rest = if is_last { None } else { split_off_after_colon(&mut part.kernel) };
        if part.kernel.is_empty() {
            return Err(RequestError::NoProgram.into());
        }
        ranks += u64::from(part.ranks);
        job.other_programs.push(part);
    }
    let option = match job.work {
        _ if job.options.ranks_min.is_some() => Some("a range of ranks"),
        SubtaskSource::Weights { .. }
            if job.other_programs.iter().any(|part| part.work != SubtaskSource::Plain) =>
        {
            Some("--weights with --domain")
        }
        SubtaskSource::Plain
        | SubtaskSource::Weights { .. }
        | SubtaskSource::Domain { split: DomainSplit::Default, .. } => None,
        SubtaskSource::Domain { .. } => Some("--split"),
        SubtaskSource::Pieces { .. } => Some("--map"),
        SubtaskSource::List { .. } | SubtaskSource::Commands { .. } => Some("--subtasks"),
    };
    if let Some(option) = option {
        return Err(RequestError::WithSeveralPrograms { option }.into());
    }
    let too_many = || RequestError::InvalidCount { option: "-n", given: ranks.to_string(), max: COUNT_MAX };
    job.ranks = Some(u32::try_from(ranks).ok().filter(|ranks| *ranks <= COUNT_MAX).ok_or_else(too_many)?);
    job.has_colon = false;
    Ok(())
}

/// Removes and returns what follows the first `:`.
fn split_off_after_colon(words: &mut Vec<OsString>) -> Option<Vec<OsString>> {
    let at = words.iter().position(|word| word == ":")?;
    let rest = words.split_off(at);
    Some(rest.into_iter().skip(1).collect())
}

/// Parses one program of an MPMD job with its options. Also returns whether any later `:` is an argument of this
/// program.
fn parse_mpmd_program(words: Vec<OsString>) -> Result<(MpmdProgram, bool), MpmdError> {
    let args = translate_options(std::iter::once("dcrun".into()).chain(words).collect())?;
    let command = DcrunArgs::command();
    let given = command.clone().try_get_matches_from(&args)?;
    let is_given = |id: &str| given.value_source(id) == Some(ValueSource::CommandLine);
    let mut ids = command.get_arguments().map(|arg| (arg.get_id().as_str(), arg));
    if let Some((_, arg)) = ids.find(|(id, _)| !PER_PROGRAM_ARGS.contains(id) && is_given(id)) {
        let name = arg.get_short().map(|letter| format!("-{letter}"));
        let name = name.or_else(|| arg.get_long().map(|name| format!("--{name}")));
        return Err(RequestError::JobWideOption { option: name.unwrap_or_default() }.into());
    }
    let cli = DcrunArgs::parse_args(command.clone(), args)?;
    let ranks = parse_count("-n", cli.ntasks.as_deref(), RequestError::ZeroRanks)?.unwrap_or(1);
    let (cores, auto_cores) = parse_cores_option(cli.cores.as_deref())?;
    let work = match cli.domain.map(parse_domain_arg).transpose()? {
        Some((meaning, file, selection)) => {
            SubtaskSource::Domain { file, meaning, selection, split: DomainSplit::Default }
        }
        None => SubtaskSource::Plain,
    };
    Ok((
        MpmdProgram { kernel: cli.kernel, file: PathBuf::new(), ranks, cores, auto_cores, work },
        cli.after_dashes,
    ))
}
