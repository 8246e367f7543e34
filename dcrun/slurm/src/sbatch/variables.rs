//! The `SBATCH_*` variables. They override the script's directives, and the command line overrides them.

use std::ffi::OsString;

/// The sbatch options with a value that can be set by an environment variable named `SBATCH_` plus the option's name in
/// capitals.
const ENV_VALUE_OPTIONS: &str = "account acctg-freq batch clusters constraint container core-spec cpus-per-gpu distribution \
    error export gpu-bind gpu-freq gpus gpus-per-node gpus-per-task gres gres-flags hint input job-name mem-bind \
    mem-per-cpu mem-per-gpu network open-mode output partition power profile qos reservation signal thread-spec \
    threads-per-core tres-bind tres-per-task wckey";
/// The sbatch options without a value that can be set by an environment variable named `SBATCH_` plus the option's name
/// in capitals.
const ENV_FLAG_OPTIONS: &str = "exclusive ignore-pbs no-kill no-requeue overcommit requeue spread-job wait";
const IRREGULAR_OPTION_VARIABLES: [(&str, &str); 5] = [
    ("SLURM_CLUSTERS", "clusters"),
    ("SLURM_HINT", "hint"),
    ("SBATCH_ARRAY_INX", "array"),
    ("SBATCH_MEM_PER_NODE", "mem"),
    ("SBATCH_TIMELIMIT", "time"),
];

/// Converts the `SBATCH_*` environment variables that are set into the equivalent command-line options.
pub(crate) fn options_from_environment(var: impl Fn(String) -> Option<OsString>) -> Vec<OsString> {
    let named =
        |option: &'static str| (format!("SBATCH_{}", option.to_uppercase().replace('-', "_")), option);
    let mut option_words = Vec::new();
    let irregular = IRREGULAR_OPTION_VARIABLES.map(|(name, option)| (name.to_owned(), option));
    for (name, option) in irregular.into_iter().chain(ENV_VALUE_OPTIONS.split_whitespace().map(named)) {
        if let Some(value) = var(name).filter(|value| !value.is_empty()) {
            option_words.extend([format!("--{option}").into(), value]);
        }
    }
    if let Some(mut switches) = var("SBATCH_REQ_SWITCH".to_owned()).filter(|count| !count.is_empty()) {
        if let Some(time) = var("SBATCH_WAIT4SWITCH".to_owned()).filter(|time| !time.is_empty()) {
            switches.push("@");
            switches.push(time);
        }
        option_words.extend(["--switches".into(), switches]);
    }
    let is_on = |value: &str| {
        ["", "yes", "user", "exclusive"].contains(&&*value.to_lowercase())
            || value.parse().is_ok_and(|it: i64| it != 0)
    };
    let debug = ("SBATCH_DEBUG".to_owned(), "verbose");
    for (name, option) in ENV_FLAG_OPTIONS.split_whitespace().map(named).chain([debug]) {
        option_words.extend(
            var(name).filter(|value| value.to_str().is_some_and(is_on)).map(|_| format!("--{option}").into()),
        );
    }
    option_words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sbatch_variables_become_options() {
        let set = [
            ("SBATCH_TIMELIMIT", "5"),
            ("SBATCH_JOB_NAME", "a b"),
            ("SBATCH_WAIT", ""),
            ("SBATCH_REQUEUE", "0"),
        ];
        let found =
            options_from_environment(|name| set.iter().find(|var| var.0 == name).map(|var| var.1.into()));
        assert_eq!(found, ["--time", "5", "--job-name", "a b", "--wait"]);
    }

    #[test]
    fn every_sbatch_variable_maps_to_an_option() {
        let command = super::super::sbatch_clap_command();
        let named = ENV_VALUE_OPTIONS.split_whitespace().chain(ENV_FLAG_OPTIONS.split_whitespace());
        for option in named.chain(IRREGULAR_OPTION_VARIABLES.map(|(_, option)| option)) {
            let is_it = |arg: &clap::Arg| {
                arg.get_long()
                    .into_iter()
                    .chain(arg.get_all_aliases().unwrap_or_default())
                    .any(|it| it == option)
            };
            assert!(command.get_arguments().any(is_it), "{option}");
        }
    }
}
