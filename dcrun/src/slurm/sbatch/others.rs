//! The sbatch options that dcbatch lacks, and how each is handled.

use super::error;
use crate::commands::batch::options::Options;
use clap::{Arg, ArgAction, ArgMatches};
use dc_cli::Failed;
use dc_sys::files::shown;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Takes {
    Nothing,
    Value,
    /// An optional value, accepted only after `=`.
    Optional,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// sbatch implements the option. Holds its help text.
    Obeyed(&'static str),
    /// The option only permits something, or asks for what dc does anyway.
    Met,
    /// The option would only affect the job's speed, placement or priority. It is ignored with a warning.
    Unused,
    /// The option would change the job's result, so it is an error.
    Refused,
}

use {Fate::*, Takes::*};

const OPTIONS: &[(&str, Option<char>, Takes, Fate)] = &[
    ("clusters", Some('M'), Value, Obeyed("The cluster's name, or all")),
    ("ignore-pbs", None, Nothing, Obeyed("Accept a script with #PBS or #BSUB lines")),
    ("nodefile", Some('F'), Value, Obeyed("A file with the nodes for -w")),
    ("quiet", Some('Q'), Nothing, Obeyed("Do not print the job's number")),
    ("usage", None, Nothing, Obeyed("Print the usage")),
    ("version", Some('V'), Nothing, Obeyed("Print version")),
    ("acctg-freq", None, Value, Met),
    ("delay-boot", None, Value, Met),
    ("get-user-env", None, Optional, Met),
    ("gres-flags", None, Value, Met),
    ("oversubscribe", Some('s'), Nothing, Met),
    ("prefer", None, Value, Met),
    ("time-min", None, Value, Met),
    ("use-min-nodes", None, Nothing, Met),
    ("verbose", Some('v'), Nothing, Met),
    ("wait-all-nodes", None, Value, Met),
    ("cluster-constraint", None, Value, Unused),
    ("contiguous", None, Nothing, Unused),
    ("core-spec", Some('S'), Value, Unused),
    ("cores-per-socket", None, Value, Unused),
    ("cpu-freq", None, Value, Unused),
    ("extra-node-info", Some('B'), Value, Unused),
    ("gpu-freq", None, Value, Unused),
    ("mcs-label", None, Value, Unused),
    ("mem-bind", None, Value, Unused),
    ("network", None, Value, Unused),
    ("nice", None, Optional, Unused),
    ("ntasks-per-socket", None, Value, Unused),
    ("power", None, Value, Unused),
    ("priority", None, Value, Unused),
    ("profile", None, Value, Unused),
    ("propagate", None, Optional, Unused),
    ("sockets-per-node", None, Value, Unused),
    ("spread-job", None, Nothing, Unused),
    ("switches", None, Value, Unused),
    ("thread-spec", None, Value, Unused),
    ("tmp", None, Value, Unused),
    ("batch", None, Value, Refused),
    ("bb", None, Value, Refused),
    ("bbf", None, Value, Refused),
    ("container", None, Value, Refused),
    ("deadline", None, Value, Refused),
    ("export-file", None, Value, Refused),
    ("gid", None, Value, Refused),
    ("gpus-per-socket", None, Value, Refused),
    ("mincpus", None, Value, Refused),
    ("overcommit", Some('O'), Nothing, Refused),
    ("reboot", None, Nothing, Refused),
    ("uid", None, Value, Refused),
];

pub fn args() -> impl Iterator<Item = Arg> {
    OPTIONS.iter().map(|&(name, letter, takes, fate)| {
        let arg = Arg::new(name).long(name).short(letter).action(ArgAction::Set);
        let arg = if let Obeyed(help) = fate { arg.help(help) } else { arg.hide(true) };
        match takes {
            Nothing => arg.num_args(0).default_missing_value(""),
            Value => arg.allow_hyphen_values(true),
            Optional => arg.num_args(0..=1).require_equals(true).default_missing_value(""),
        }
    })
}

/// Reads `--nodefile` and rejects unsupported options. Returns a warning for options without effect.
pub fn check(matches: &ArgMatches, options: &mut Options) -> Result<Vec<String>, Failed> {
    let given = |wanted: Fate| {
        let named = OPTIONS.iter().filter(|(name, .., fate)| *fate == wanted && matches.contains_id(name));
        named.map(|(name, ..)| format!("--{name}")).collect::<Vec<_>>()
    };
    if let Some(option) = given(Refused).first() {
        return Err(error(format!("{option} is not supported by dc: see dcbatch(1)")));
    }
    let lists = [&mut options.nodelist, &mut options.exclude];
    for (list, file) in lists.into_iter().zip([matches.get_one::<String>("nodefile"), None]) {
        if let Some(file) = file.or(list.as_ref().filter(|given| given.contains('/'))) {
            let text =
                std::fs::read_to_string(file).map_err(|why| error(format!("{}: {why}", shown(file))))?;
            let names = text.lines().flat_map(|line| line.split('#').next()).flat_map(str::split_whitespace);
            *list = Some(names.collect::<Vec<_>>().join(","));
        }
    }
    let unused = Some(given(Unused)).filter(|unused| !unused.is_empty());
    Ok(unused.map(|unused| format!("without effect in dc: {}", unused.join(", "))).into_iter().collect())
}
