//! Slurm-compatible commands, implemented on dc. See dc-from-slurm(7).

mod allocation;
mod command_line;
mod given_options;
#[cfg(test)]
mod option_tests;
mod outage;
mod query;
mod salloc;
mod sbatch;
mod sbcast;
mod srun;
mod x11;

use std::process::ExitCode;

/// What the Slurm commands print for `--version`. Programs that call them choose their options by this Slurm release,
/// and also how they read `--json`, so it is the release whose JSON dc prints.
pub(crate) const SLURM_VERSION: &str = concat!("slurm 25.05.0 (dc ", env!("CARGO_PKG_VERSION"), ")");

/// The number in [`SLURM_VERSION`].
fn slurm_release() -> &'static str {
    SLURM_VERSION.split(' ').nth(1).unwrap_or_default()
}

type CommandMain = fn() -> ExitCode;

/// The name and main function of each Slurm command that dc provides.
const SLURM_COMMANDS: &[(&str, CommandMain)] = &[
    ("sacct", query::sacct),
    ("sacctmgr", query::sacctmgr),
    ("salloc", salloc::main),
    ("sattach", query::sattach),
    ("sbatch", sbatch::main),
    ("sbcast", sbcast::main),
    ("scancel", query::scancel),
    ("scontrol", query::scontrol),
    ("sdiag", query::sdiag),
    ("seff", query::seff),
    ("sinfo", query::sinfo),
    ("sprio", query::sprio),
    ("squeue", query::squeue),
    ("sreport", query::sreport),
    ("srun", srun::main),
    ("sshare", query::sshare),
    ("sstat", query::sstat),
];

/// Runs the Slurm command called `name`. Returns `None` if dc provides no such command.
pub fn run_slurm_command_by_name(name: &str) -> Option<ExitCode> {
    SLURM_COMMANDS.iter().find(|(known, _)| *known == name).map(|(_, main)| main())
}
