//! Habits of scripts that were written for sbatch.

use std::collections::BTreeSet;
use std::ffi::OsString;

/// Variables that a script keeps with any `--export`: those of a login, and those that locate the cluster.
const KEPT: [&str; 8] = [
    "HOME",
    "USER",
    "LOGNAME",
    "PATH",
    "XDG_CONFIG_HOME",
    "XDG_STATE_HOME",
    dc_config::CONFIG_VARIABLE,
    dc_config::SCHEDULER_VARIABLE,
];

/// Applies `--export`; an error is one line.
pub fn export(given: &str, vars: &mut Vec<(OsString, OsString)>) -> Result<(), String> {
    let items: Vec<&str> = given.split(',').collect();
    if !items.iter().any(|item| item.eq_ignore_ascii_case("all")) {
        vars.retain(|(name, _)| KEPT.iter().chain(&items).any(|kept| name == kept));
    }
    for item in items {
        let (name, value) = item.split_once('=').map_or((item, None), |(name, value)| (name, Some(value)));
        if !name.starts_with(|c: char| !c.is_ascii_digit()) || !name.chars().all(is_of_name) {
            return Err(format!(
                "--export {}: wanted ALL, NONE, NAME or NAME=VALUE; a value has no comma",
                given.escape_debug()
            ));
        }
        if let Some(value) = value {
            vars.retain(|(known, _)| known != name);
            vars.push((name.into(), value.into()));
        }
    }
    Ok(())
}

fn is_of_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Warnings for a script that calls srun, or reads variables of Slurm that its environment lacks.
pub fn warnings(text: &[u8], env: &[Vec<u8>]) -> Vec<String> {
    let text = String::from_utf8_lossy(text);
    let commands = || text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let is_set = |name: &str| {
        let set = format!("{name}=");
        name.starts_with("SLURM_ARRAY_")
            || text.contains(&set)
            || env.iter().any(|var| var.starts_with(set.as_bytes()))
    };
    let mut unset = BTreeSet::new();
    for read in commands().flat_map(|line| line.split('$').skip(1)) {
        let read = read.trim_start_matches('{');
        let (name, rest) = read.split_at(read.find(|c| !is_of_name(c)).unwrap_or(read.len()));
        if name.starts_with("SLURM_") && !rest.starts_with(":-") && !is_set(name) {
            unset.insert(name);
        }
    }
    let mut warnings = Vec::new();
    if !unset.is_empty() {
        let names = Vec::from_iter(unset).join(", ");
        warnings
            .push(format!("not set in the job: {names}; dcbatch(1) lists its variables, such as DC_JOB_ID"));
    }
    if commands().flat_map(str::split_whitespace).any(|word| word == "srun") {
        warnings.push("srun cannot use the job's cores: write dcrun -n $DC_NTASKS in its place".to_owned());
    }
    warnings
}
