//! `dcspool indices`: the cells of a shell kernel's subtask.

use super::SubcommandResult;
use dc_model::exit;
use dc_spool::kernel::Kernel;
use std::io::Write;

pub fn run(out: &mut impl Write) -> SubcommandResult {
    Kernel::from_env_without_progress()?.indices()?.try_for_each(|index| writeln!(out, "{index}"))?;
    Ok(exit::OK)
}
