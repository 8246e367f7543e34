//! `dcspool progress`: reports a shell kernel's progress. Only a hint: without a listener it does nothing.

use super::SubcommandResult;
use dc_model::exit;
use dc_spool::kernel::Kernel;

#[derive(clap::Args, Debug)]
pub struct SpoolProgressArgs {
    /// How many of the subtask's cells are done
    #[arg(value_name = "CELLS")]
    cells: u64,
}

pub fn run(args: &SpoolProgressArgs) -> SubcommandResult {
    Kernel::from_env()?.progress(args.cells);
    Ok(exit::OK)
}
