//! The sbatch options that dcbatch lacks, and how each is handled.

use super::slurm_error;
use clap::{Arg, ArgAction, ArgMatches};
use dc_cli::CliError;
use dc_sys::files::escaped;
use dcrun_commands::batch::options::BatchOptions;

#[derive(Clone, Copy, PartialEq, Eq)]
enum OptionArity {
    NoValue,
    Value,
    /// The option takes an optional value, accepted only after `=`.
    Optional,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SbatchOptionSupport {
    /// sbatch implements the option. Holds its help text.
    Implemented(&'static str),
    /// The option only permits something, or asks for what dc does anyway. Holds the reason, which is its help text.
    AlreadySatisfied(&'static str),
    /// The option would only affect the job's speed, placement or priority. It is ignored with a warning.
    Ignored,
    /// The option would change the job's result, so it is an error.
    Refused,
}

use {OptionArity::*, SbatchOptionSupport::*};

const SLURM_ONLY_OPTIONS: &[(&str, Option<char>, OptionArity, SbatchOptionSupport)] = &[
    ("clusters", Some('M'), Value, Implemented("The cluster's name, or all")),
    ("ignore-pbs", None, NoValue, Implemented("Accept a script with #PBS or #BSUB lines")),
    ("nodefile", Some('F'), Value, Implemented("A file with the nodes for -w")),
    ("quiet", Some('Q'), NoValue, Implemented("Do not print the job's number")),
    ("gpus-per-socket", None, Value, Implemented("GPUs for each of --sockets-per-node")),
    ("gres-flags", None, Value, Implemented("With enforce-binding, only cores near the job's GPUs")),
    ("mincpus", None, Value, Implemented("CPUs on each node, at least")),
    ("oom-kill-step", None, Optional, Implemented("Kill a whole step when one task runs out of memory")),
    ("overcommit", Some('O'), NoValue, Implemented("Let the tasks of a node share CPUs")),
    ("spread-job", None, NoValue, Implemented("Spread the tasks over as many nodes as possible")),
    ("tres-bind", None, Value, Implemented("gres/gpu:METHOD, the same as --gpu-bind")),
    ("tres-per-task", None, Value, Implemented("Resources of each task: cpu=4,gres/gpu=1")),
    ("use-min-nodes", None, NoValue, Implemented("Prefer the fewest nodes of -N MIN-MAX")),
    ("usage", None, NoValue, Implemented("Print the usage")),
    ("version", Some('V'), NoValue, Implemented("Print version")),
    ("verbose", Some('v'), NoValue, Implemented("Print the options that apply")),
    ("get-user-env", None, Optional, Implemented("Add the variables of a login to the script's")),
    ("delay-boot", None, Value, AlreadySatisfied("dc reboots no node for a job's features")),
    ("stepmgr", None, NoValue, AlreadySatisfied("Steps work alike with and without it")),
    ("oversubscribe", Some('s'), NoValue, Ignored),
    ("wait-all-nodes", None, Value, AlreadySatisfied("A job always starts when all its nodes are up")),
    ("acctg-freq", None, Value, Ignored),
    ("cluster-constraint", None, Value, Ignored),
    ("contiguous", None, NoValue, Implemented("Only nodes whose names follow each other")),
    ("core-spec", Some('S'), Value, Ignored),
    ("cores-per-socket", None, Value, Ignored),
    ("cpu-freq", None, Value, Ignored),
    ("extra-node-info", Some('B'), Value, Ignored),
    ("gpu-freq", None, Value, Ignored),
    ("mcs-label", None, Value, Ignored),
    ("mem-bind", None, Value, Implemented("NUMA nodes for the memory of tasks: local, rank, map_mem:LIST")),
    ("network", None, Value, Ignored),
    ("ntasks-per-socket", None, Value, Ignored),
    ("power", None, Value, Ignored),
    ("prefer", None, Value, Ignored),
    ("priority", None, Value, Ignored),
    ("profile", None, Value, Ignored),
    ("propagate", None, Optional, Implemented("The soft limits that the job gets: ALL, NONE or a list")),
    ("segment", None, Value, Ignored),
    ("sockets-per-node", None, Value, Ignored),
    ("switches", None, Value, Implemented("COUNT[@TIME]: wait up to TIME for nodes on COUNT switches")),
    ("thread-spec", None, Value, Ignored),
    ("tmp", None, Value, Implemented("Only nodes with at least this much local scratch")),
    ("batch", None, Value, Refused),
    ("bb", None, Value, Refused),
    ("bbf", None, Value, Refused),
    ("deadline", None, Value, Refused),
    ("export-file", None, Value, Refused),
    ("gid", None, Value, Refused),
    ("reboot", None, NoValue, Refused),
    ("uid", None, Value, Refused),
    ("x11", None, Optional, Ignored),
];

pub(crate) fn slurm_only_clap_args() -> impl Iterator<Item = Arg> {
    SLURM_ONLY_OPTIONS.iter().map(|&(name, letter, arity, support)| {
        let arg = Arg::new(name).long(name).short(letter).action(ArgAction::Set);
        let arg = match support {
            Implemented(help) => arg.help(help),
            AlreadySatisfied(reason) => arg.help(reason).hide(true),
            Ignored | Refused => arg.hide(true),
        };
        // `--stall` would make this abbreviation ambiguous.
        let arg = if name == "stepmgr" { arg.alias("st") } else { arg };
        match arity {
            NoValue => arg.num_args(0).default_missing_value(""),
            Value => arg.value_name("VALUE").allow_hyphen_values(true),
            Optional => arg.num_args(0..=1).require_equals(true).default_missing_value(""),
        }
    })
}

/// Whether the table above has a warning for this option, or the reason why it needs none.
pub(crate) fn is_ignored_or_satisfied(option: &str) -> bool {
    SLURM_ONLY_OPTIONS
        .iter()
        .any(|(name, .., support)| *name == option && matches!(support, Ignored | AlreadySatisfied(_)))
}

#[cfg(test)]
pub(crate) fn is_already_satisfied(option: &str) -> bool {
    SLURM_ONLY_OPTIONS
        .iter()
        .any(|(name, .., support)| *name == option && matches!(support, AlreadySatisfied(_)))
}

/// Applies the options that only sbatch implements, and rejects the sbatch options that dc does not support. Returns a warning for options
/// without effect.
pub(crate) fn check_slurm_only_options(
    matches: &ArgMatches,
    options: &mut BatchOptions,
) -> Result<Vec<String>, CliError> {
    let given = |wanted: SbatchOptionSupport| {
        let named = SLURM_ONLY_OPTIONS
            .iter()
            .filter(|(name, .., support)| *support == wanted && matches.contains_id(name));
        named.map(|(name, ..)| format!("--{name}")).collect::<Vec<_>>()
    };
    if let Some(option) = given(Refused).first() {
        return Err(slurm_error(format!("{option} is not supported by dc: see dcbatch(1)")));
    }
    super::resources::apply_resource_options(matches, options).map_err(slurm_error)?;
    options.container.add_pyxis_variables(|name| std::env::var(name).ok());
    let mut nodefile = matches.get_one::<String>("nodefile").cloned();
    if let Ok(file) = std::env::var("SLURM_HOSTFILE")
        && !file.is_empty()
        && nodefile.is_none()
        && options.nodelist.is_none()
    {
        (nodefile, options.distribution) = (Some(file), Some("arbitrary".to_owned()));
    }
    let lists = [&mut options.nodelist, &mut options.exclude];
    for (list, file) in lists.into_iter().zip([nodefile.as_ref(), None]) {
        if let Some(file) = file.or(list.as_ref().filter(|given| given.contains('/'))) {
            let text = dc_sys::files::read_input_text(file)
                .map_err(|why| slurm_error(format!("{}: {why}", escaped(file))))?;
            let names = text.lines().flat_map(|line| line.split('#').next()).flat_map(str::split_whitespace);
            let repeated = names.flat_map(|word| word.split(',')).flat_map(|word| {
                let counted =
                    word.split_once('*').and_then(|(name, times)| Some((name, times.parse().ok()?)));
                let (name, times): (_, u16) = counted.unwrap_or((word, 1));
                std::iter::repeat_n(name, times.into())
            });
            *list = Some(repeated.collect::<Vec<_>>().join(","));
        }
    }
    let mut unused = given(Ignored);
    unused.extend(super::resources::values_without_effect(matches, options));
    let unused = Some(unused).filter(|unused| !unused.is_empty());
    Ok(unused.map(|unused| format!("without effect in dc: {}", unused.join(", "))).into_iter().collect())
}
