//! `dcsched fsck`: lists the contents of a state directory and checks that all acknowledged records are intact.

use super::{CliError, print_notice};
use dc_model::exit;
use std::io::Write;
use std::path::PathBuf;

/// Exit status when acknowledged data is damaged.
const EXIT_DAMAGED: u8 = 1;

#[derive(clap::Args, Debug)]
pub struct FsckArgs {
    /// Remove uncommitted records, and move damaged snapshots that are not needed aside
    #[arg(long)]
    repair: bool,
    /// The state directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Checks the state directory. With `--repair`, repairs it afterwards and prints each step.
pub fn run(args: &FsckArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let report = dcsched_store::check_state_dir(&args.dir)?;
    write!(out, "{report}")?;
    if report.damage.is_some() {
        if args.repair {
            out.flush()?;
            print_notice(
                "nothing was changed: committed records cannot be repaired, only restored from a backup",
            );
        }
        return Ok(EXIT_DAMAGED);
    }
    if args.repair {
        dc_net::switch_to_owner_of(&args.dir)?;
        let done = dcsched_store::repair_state_dir(&args.dir)?;
        for line in &done {
            writeln!(out, "{line}")?;
        }
        if done.is_empty() {
            writeln!(out, "there is nothing to repair")?;
        }
    }
    Ok(exit::OK)
}
