//! dcmpiexec: dcrun with the defaults of an mpiexec, and with its options for the ranks' environment.

use super::cli::DcrunArgs;
use super::launcher_options;
use super::launcher_options::LauncherOptionError;
use super::prepare::ProcessEnv;
use crate::error::DcrunError;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

pub fn is_invoked_as_mpiexec(args: &[OsString]) -> bool {
    args.first().and_then(|name| Path::new(name).file_name()).is_some_and(|name| name == "dcmpiexec")
}

/// Parses dcmpiexec's command line and adds the variables that it sets to the environment.
pub fn parse_mpiexec_args(args: Vec<OsString>, at: &mut ProcessEnv) -> Result<DcrunArgs, DcrunError> {
    let has_programs = args.iter().any(|arg| arg == ":");
    let mut cli = DcrunArgs::parse_args(launcher_options::translate_options_with(args, |option, rest| {
        let found = parse_env_option(option, has_programs, rest)?;
        if let Some(EnvAssignment { name, value: Some(value) }) = found.clone() {
            at.vars.retain(|(set, _)| *set != name);
            at.vars.push((name, value));
        }
        Ok(found.is_some())
    })?)?;
    if cli.ntasks.is_none() && !has_programs {
        let allocated = at.var("DC_NTASKS").or(at.var("SLURM_NTASKS"));
        cli.ntasks = allocated.map(|count| count.to_string_lossy().into_owned());
    }
    cli.mpi.get_or_insert_with(|| "native".to_owned());
    cli.restarts.get_or_insert_with(|| "0".to_owned());
    cli.oversubscribe = true;
    cli.quiet = !cli.verbose;
    Ok(cli)
}

#[derive(Clone)]
struct EnvAssignment {
    name: OsString,
    /// The variable's new value; `None` keeps the inherited value.
    value: Option<OsString>,
}

/// Parses the arguments of an mpiexec option that sets an environment variable, such as `-genv`. Returns `None` for any
/// other option.
fn parse_env_option(
    option: &str,
    has_programs: bool,
    rest: &mut dyn Iterator<Item = OsString>,
) -> Result<Option<EnvAssignment>, LauncherOptionError> {
    let refused = |instead| LauncherOptionError::Unsupported { given: option.to_owned(), instead };
    let mut next = || rest.next().ok_or_else(|| refused("it needs a name and a value"));
    let (prefix, is_pair) = match option.trim_start_matches('-') {
        "env" if has_programs => {
            return Err(refused("all programs of a job have one environment: use -genv"));
        }
        "env" | "genv" => ("", true),
        "mca" | "gmca" => ("OMPI_MCA_", true),
        "x" => ("", false),
        _ => return Ok(None),
    };
    let word = next()?;
    let mut halves =
        word.as_bytes().splitn(2, |byte| *byte == b'=').map(|half| OsStr::from_bytes(half).to_owned());
    let mut name = OsString::from(prefix);
    name.push(halves.next().unwrap_or_default());
    let value = match halves.next() {
        None if is_pair => Some(next()?),
        value => value,
    };
    Ok(Some(EnvAssignment { name, value }))
}
