//! The other programs of an MPI job, as mpirun takes them: `dcrun -n 32 ./ocean : -n 16 ./atm`.

use super::job::cores;
use super::work::domain;
use super::{COUNT_MAX, NewJob, RequestError, Split, Work, count};
use crate::error::Error;
use crate::run::cli::Cli;
use crate::run::launchers::translate;
use clap::CommandFactory;
use clap::parser::ValueSource;
use std::ffi::OsString;
use std::path::PathBuf;

/// The arguments that each program may set for itself.
const OWN: [&str; 4] = ["ntasks", "cores", "domain", "kernel"];

/// A further program of an MPMD job, after the first one.
#[derive(Clone, PartialEq, Debug)]
pub struct Part {
    /// The program and its arguments.
    pub kernel: Vec<OsString>,
    /// The program's file, when it has been found.
    pub file: PathBuf,
    pub ranks: u32,
    pub cores: u32,
    pub auto_cores: bool,
    /// Plain, or a domain with a block for each rank.
    pub work: Work,
}

/// Splits the other programs off the first one's arguments. The job's ranks become those of all programs.
///
/// # Errors
/// If an option or a program is missing or wrong.
pub fn split(job: &mut NewJob) -> Result<(), Error> {
    let (mut rest, mut ranks) = (cut(&mut job.kernel), u64::from(job.ranks.unwrap_or(1)));
    while let Some(words) = rest {
        let (mut part, is_last) = part(words)?;
        rest = if is_last { None } else { cut(&mut part.kernel) };
        if part.kernel.is_empty() {
            return Err(RequestError::NoProgram.into());
        }
        ranks += u64::from(part.ranks);
        job.parts.push(part);
    }
    let option = match job.work {
        _ if job.options.ranks_min.is_some() => Some("a range of ranks"),
        Work::Weights { .. } if job.parts.iter().any(|part| part.work != Work::Plain) => {
            Some("--weights with --domain")
        }
        Work::Plain | Work::Weights { .. } | Work::Domain { split: Split::Default, .. } => None,
        Work::Domain { .. } => Some("--split"),
        Work::Pieces { .. } => Some("--map"),
        Work::List { .. } | Work::Commands { .. } => Some("--subtasks"),
    };
    if let Some(option) = option {
        return Err(RequestError::WithParts { option }.into());
    }
    let too_many = || RequestError::NotCount { option: "-n", given: ranks.to_string(), max: COUNT_MAX };
    job.ranks = Some(u32::try_from(ranks).ok().filter(|ranks| *ranks <= COUNT_MAX).ok_or_else(too_many)?);
    job.has_colon = false;
    Ok(())
}

/// Removes and returns what follows the first `:`.
fn cut(words: &mut Vec<OsString>) -> Option<Vec<OsString>> {
    let at = words.iter().position(|word| word == ":")?;
    let rest = words.split_off(at);
    Some(rest.into_iter().skip(1).collect())
}

/// Parses one program with its options. Also returns whether later `:` are its own arguments.
fn part(words: Vec<OsString>) -> Result<(Part, bool), Error> {
    let args = translate(std::iter::once("dcrun".into()).chain(words).collect())?;
    let command = Cli::command();
    let given = command.clone().try_get_matches_from(&args)?;
    let is_given = |id: &str| given.value_source(id) == Some(ValueSource::CommandLine);
    let mut ids = command.get_arguments().map(|arg| (arg.get_id().as_str(), arg));
    if let Some((_, arg)) = ids.find(|(id, _)| !OWN.contains(id) && is_given(id)) {
        let name = arg.get_short().map(|letter| format!("-{letter}"));
        let name = name.or_else(|| arg.get_long().map(|name| format!("--{name}")));
        return Err(RequestError::OfWholeJob { option: name.unwrap_or_default() }.into());
    }
    let cli = Cli::read(args)?;
    let ranks = count("-n", cli.ntasks.as_deref(), RequestError::ZeroRanks)?.unwrap_or(1);
    let (cores, auto_cores) = cores(cli.cores.as_deref())?;
    let work = match cli.domain.map(domain).transpose()? {
        Some((meaning, file, selection)) => Work::Domain { file, meaning, selection, split: Split::Default },
        None => Work::Plain,
    };
    Ok((Part { kernel: cli.kernel, file: PathBuf::new(), ranks, cores, auto_cores, work }, cli.after_dashes))
}
