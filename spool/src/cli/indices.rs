//! `dcspool indices`: the cells of a shell kernel's subtask.

use super::SubcommandResult;
use dc_model::exit;
use dc_spool::kernel::Kernel;
use std::io::Write;

pub fn run(of_halo: bool, out: &mut impl Write) -> SubcommandResult {
    let (mut kernel, print) = (Kernel::from_env_without_progress()?, |index| writeln!(out, "{index}"));
    match of_halo {
        true => kernel.halo_indices()?.into_iter().try_for_each(print)?,
        false => kernel.indices()?.try_for_each(print)?,
    }
    Ok(exit::OK)
}
