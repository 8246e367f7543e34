//! `dcspool restore`: writes the checkpoint to resume from to standard output, after verifying all of it.

use super::{CliError, SubcommandResult};
use dc_model::exit;
use dc_spool::checkpoint::CheckpointError;
use dc_spool::kernel::{Kernel, KernelError, STREAM_REGION_ID};
use nix::errno::Errno;
use std::io::{self, Write};

/// Exit status when there is no checkpoint, so the kernel starts from scratch.
const EXIT_NO_CHECKPOINT: u8 = 1;

#[derive(clap::Args, Debug)]
pub struct SpoolRestoreArgs {
    /// Print the checkpoint's step on standard error
    #[arg(short, long)]
    verbose: bool,
}

pub fn run(args: &SpoolRestoreArgs) -> SubcommandResult {
    let Some(checkpoint) = Kernel::from_env()?.restart_point()? else { return Ok(EXIT_NO_CHECKPOINT) };
    let regions = checkpoint.regions();
    if regions.len() != 1 || regions[0].id != STREAM_REGION_ID {
        let (path, regions) = (checkpoint.path().to_owned(), regions.len());
        return Err(KernelError::NotAStream { path, regions }.into());
    }
    let mut out = io::stdout().lock();
    let copied = checkpoint.copy_to(&mut out, "standard output");
    match copied.and_then(|()| out.flush().map_err(|error| CheckpointError::output(error, "standard output")))
    {
        Ok(()) => {}
        Err(CheckpointError::File(error)) if error.errno() == Some(Errno::EPIPE) => {
            return Ok(exit::BROKEN_PIPE);
        }
        Err(error) => return Err(CliError::from(error)),
    }
    if args.verbose {
        // Only the number, so that a script can read it.
        let _ = writeln!(io::stderr(), "{}", checkpoint.restart().step);
    }
    Ok(exit::OK)
}
