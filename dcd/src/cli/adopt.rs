//! `dcd adopt`: runs a command as a subreaper. Starters detach from their dcd, so a batch system that tracks processes
//! by parentage finds them below this command.

use super::CliError;
use dc_sys::files::escaped;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;

#[derive(clap::Args, Debug)]
pub struct DcdAdoptArgs {
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(super) fn run(args: &DcdAdoptArgs) -> Result<u8, CliError> {
    let mut words = args.command.iter();
    let program = words.next().cloned().unwrap_or_default();
    let error = match dc_host::sweep::become_subreaper() {
        Ok(()) => std::process::Command::new(&program).args(words).exec(),
        Err(error) => error,
    };
    Err(CliError::message(format!("cannot run {}: {error}", escaped(&program))))
}
