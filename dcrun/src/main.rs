//! The dcrun executable, which also acts as the queue commands, Slurm's commands and the starter. This file only
//! dispatches on the program name and the first argument.

mod abort;
mod commands;
mod error;
mod messages;
mod run;
mod signals;
mod slurm;
mod trace;

use std::process::ExitCode;

fn main() -> ExitCode {
    let mut args = std::env::args_os();
    let path = std::path::PathBuf::from(args.next().unwrap_or_default());
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if let Some(status) =
        commands::run_command_by_name(name).or_else(|| slurm::run_slurm_command_by_name(name))
    {
        return status;
    }
    if args.next().is_some_and(|word| word == dc_starter::STARTER_ROLE_ARG) {
        return dc_starter::main();
    }
    run::main(commands::exec_session::overlap)
}
