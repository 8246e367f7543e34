//! The entry point of the starter's program: its first argument selects what it acts as.

use crate::client::{SERVE_WORD, SWEEP_WORD, helper};
use std::process::ExitCode;

/// The first argument that makes dcrun act as the starter's program; dc-starter ignores it.
pub const ROLE_WORD: &str = "--starter";

/// The starter's program: takes over descriptors 3, 4 and 5 from dcrun, and runs until everything has ended.
/// With `serve DIRECTORY` it outlives the process that started it, and accepts connections on a socket there.
/// Started by an MPI's launcher it is a rank's shim; with `pmix` it is a PMIx server for ranks of Open MPI.
#[must_use]
pub fn main() -> ExitCode {
    let mut words = std::env::args_os().skip(1).skip_while(|word| word == ROLE_WORD);
    match words.next() {
        Some(word) if word == crate::shim::protocol::SHIM_WORD => crate::shim::main(),
        Some(word) if word == crate::pmix::protocol::PMIX_WORD => {
            // Slurm may signal all processes of a job, and ranks abort without their server.
            let _ = nix::sys::signal::SigSet::all().thread_block();
            crate::pmix::main()
        }
        Some(word) if word == super::pty::WORD => super::pty::main(words),
        Some(word) if word == super::items::KEEPER_WORD => super::items::keep(words),
        Some(word) if word == super::visit::WORD => super::visit::main(words),
        Some(word) if word == SERVE_WORD => super::serve(words),
        Some(word) if word == SWEEP_WORD => helper::main(words),
        _ => super::serve_dcrun(),
    }
}
