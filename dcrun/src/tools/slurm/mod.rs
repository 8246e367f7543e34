//! Slurm's commands as front ends of dc: dc-from-slurm(7).

mod query;

use std::process::ExitCode;

type Main = fn() -> ExitCode;

/// Each command's name and its main function.
const COMMANDS: &[(&str, Main)] = &[
    ("sacct", query::sacct),
    ("sacctmgr", query::sacctmgr),
    ("scancel", query::scancel),
    ("scontrol", query::scontrol),
    ("sinfo", query::sinfo),
    ("squeue", query::squeue),
    ("sshare", query::sshare),
];

/// Runs the command of this name, if it is one of Slurm's.
pub fn run_by_name(name: &str) -> Option<ExitCode> {
    COMMANDS.iter().find(|(known, _)| *known == name).map(|(_, main)| main())
}
