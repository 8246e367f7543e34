//! The entry point of the starter's program: its first argument selects what it acts as.

pub(super) mod serving;

use crate::client::{SERVE_ROLE_ARG, SWEEP_ROLE_ARG, sweep_helper};
use crate::container::{entry, keeper};
use crate::spawn::STARTER_ROLE_ARG;
use std::process::ExitCode;

/// The starter's program: takes over descriptors 3, 4 and 5 from dcrun, and runs until everything has ended.
/// With `serve DIRECTORY` it outlives the process that started it, and accepts connections on a socket there.
/// Started by an MPI's launcher it is a rank's shim; with `pmix` it is a PMIx server for ranks of Open MPI.
pub fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1).skip_while(|arg| arg == STARTER_ROLE_ARG);
    match args.next() {
        Some(arg) if arg == crate::shim::protocol::SHIM_ROLE_ARG => crate::shim::main(),
        Some(arg) if arg == crate::pmix::protocol::PMIX_ROLE_ARG => {
            // Slurm may signal all processes of a job, and ranks abort without their server.
            let _ = nix::sys::signal::SigSet::all().thread_block();
            crate::pmix::main()
        }
        Some(arg) if arg == crate::stdio::pty::PTY_ROLE_ARG => crate::stdio::pty::main(args),
        Some(arg) if arg == crate::items::SUPERVISOR_ROLE_ARG => crate::items::run_supervisor(args),
        Some(arg) if arg == crate::items::EXTRA_SUPERVISOR_ROLE_ARG => {
            crate::items::run_extra_supervisor(args)
        }
        Some(arg) if arg == crate::exec_session::EXEC_SESSION_ROLE_ARG => crate::exec_session::main(args),
        Some(arg) if arg == keeper::KEEPER_ROLE_ARG => keeper::main(args),
        Some(arg) if arg == entry::ENTRY_ROLE_ARG => entry::main(args),
        Some(arg) if arg == SERVE_ROLE_ARG => serving::main(args),
        Some(arg) if arg == SWEEP_ROLE_ARG => sweep_helper::main(args),
        _ => crate::event_loop::serve_dcrun(),
    }
}
