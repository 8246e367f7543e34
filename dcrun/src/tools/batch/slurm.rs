//! Habits of scripts that were written for sbatch.

use super::options::Options;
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

/// Warnings for a script that has options which are not read, calls srun, or reads variables of Slurm that its environment lacks.
pub fn warnings(text: &[u8], env: &[Vec<u8>], options: &Options) -> Vec<String> {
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
    let has_mark =
        |line: &str, marks: &[&str]| line.split_whitespace().next().is_some_and(|word| marks.contains(&word));
    // A here-document may be another script.
    let lines = (1..).zip(text.lines()).take_while(|(_, line)| !line.contains("<<"));
    let mut body = lines.skip_while(|(_, line)| line.starts_with('#') || line.trim().is_empty());
    if let Some((number, _)) = body.find(|(_, line)| has_mark(line, &["#DC", "#SBATCH"])) {
        warnings.push(format!(
            "line {number} is ignored: options must come before the first command or indented line"
        ));
    }
    if text.lines().any(|line| has_mark(line, &["#PBS"])) {
        warnings.push("its #PBS lines are ignored: write options on #DC lines".to_owned());
    }
    if !unset.is_empty() {
        let names = Vec::from_iter(unset).join(", ");
        warnings
            .push(format!("not set in the job: {names}; dcbatch(1) lists its variables, such as DC_JOB_ID"));
    }
    if commands().flat_map(str::split_whitespace).any(|word| word == "srun") {
        let mut step = "dcrun -n $DC_NTASKS".to_owned();
        for (option, given) in
            [("-c", &options.cpus_per_task), ("--ntasks-per-node", &options.ntasks_per_node)]
        {
            step.extend(given.iter().map(|count| format!(" {option} {count}")));
        }
        warnings.push(format!("srun cannot use the job's cores: write {step} in its place"));
    }
    warnings
}
