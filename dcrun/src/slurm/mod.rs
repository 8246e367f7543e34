//! Slurm-compatible commands, implemented on dc. See dc-from-slurm(7).

mod allocation;
mod command_line;
mod outage;
mod query;
mod salloc;
mod sbatch;
mod srun;

use std::process::ExitCode;

/// The output of `--version`. Programs choose their options by this Slurm release.
pub const SLURM_VERSION: &str = concat!("slurm 22.05.8 (dc ", env!("CARGO_PKG_VERSION"), ")");

type CommandMain = fn() -> ExitCode;

/// Each command's name and its main function.
const SLURM_COMMANDS: &[(&str, CommandMain)] = &[
    ("sacct", query::sacct),
    ("sacctmgr", query::sacctmgr),
    ("salloc", salloc::main),
    ("sbatch", sbatch::main),
    ("scancel", query::scancel),
    ("scontrol", query::scontrol),
    ("sinfo", query::sinfo),
    ("squeue", query::squeue),
    ("srun", srun::main),
    ("sshare", query::sshare),
];

/// Runs the command of this name, if it is one of Slurm's.
pub fn run_by_name(name: &str) -> Option<ExitCode> {
    SLURM_COMMANDS.iter().find(|(known, _)| *known == name).map(|(_, main)| main())
}
