//! dcmpiexec's command line as its help and completion show it: the options of mpirun, then those of dcrun.

use crate::cli::DcrunArgs;
use clap::{Arg, ArgAction, Command, CommandFactory};

const EXAMPLES: &str = "Examples:
  dcmpiexec -n 4 ./app                           # four ranks on this machine
  dcmpiexec -H n1:8,n2:8 -x OMP_NUM_THREADS=1 ./app
  dcmpiexec --map-by socket --bind-to core -n 8 ./app
  dcmpiexec -n 2 ./ocean : -n 1 ./ice            # two programs in one job

Long options may have one dash. See dcmpiexec(1).";

/// The options that `options.rs` reads: name, placeholder (empty for a flag) and description.
const MPIRUN_OPTIONS: [(&str, &str, &str); 15] = [
    ("np", "N", "Number of ranks, as -n"),
    ("H", "HOSTS", "Run on these hosts; HOST:SLOTS gives one several ranks"),
    ("host", "HOSTS", "The same as -H"),
    ("N", "N", "Ranks on each node; beside -n the number of nodes"),
    ("c", "N", "Number of ranks; beside -n the cores of each"),
    ("npernode", "N", "Ranks on each node"),
    ("map-by", "HOW", "Place ranks by slot, core, socket, numa or node; or ppr:N:UNIT"),
    ("bind-to", "WHAT", "Bind ranks to core, hwthread, socket, numa or none"),
    ("report-bindings", "", "Print the CPUs of each rank"),
    ("x", "NAME=VALUE", "Set a variable for this program's ranks"),
    ("genv", "NAME=VALUE", "Set a variable for all ranks"),
    ("mca", "NAME=VALUE", "Set OMPI_MCA_NAME"),
    ("wdir", "DIR", "The ranks' working directory"),
    ("prefix", "DIR", "Use the MPI that is installed there"),
    ("timeout", "SECONDS", "Stop the job after this time"),
];

pub(crate) fn command() -> Command {
    let mpirun = MPIRUN_OPTIONS.map(|(name, value, help)| {
        let arg = Arg::new(name).help(help).help_heading("Of mpirun");
        let arg = match name.as_bytes() {
            [letter] => arg.short(char::from(*letter)),
            _ => arg.long(name),
        };
        if value.is_empty() { arg.action(ArgAction::SetTrue) } else { arg.value_name(value) }
    });
    let dcrun = DcrunArgs::command();
    let without_taken_letter = |arg: &Arg| match arg.get_short() {
        Some(_) if mpirun.iter().any(|own| own.get_short() == arg.get_short()) => arg.clone().short(None),
        _ => arg.clone(),
    };
    Command::new("dcmpiexec")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Starts an MPI program, in place of mpiexec or mpirun")
        .override_usage("dcmpiexec [OPTIONS] PROGRAM [ARGS]... [: [OPTIONS] PROGRAM [ARGS]...]...")
        .after_help(EXAMPLES)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .args(&mpirun)
        .args(dcrun.get_arguments().map(without_taken_letter))
}

#[cfg(test)]
mod tests {
    use super::super::options::{GivenOption, JobWideOptions, ProgramOptions};
    use super::*;

    #[test]
    fn the_options_in_the_help_are_read() {
        command().debug_assert();
        for (name, placeholder, _) in MPIRUN_OPTIONS {
            let value = if placeholder == "HOW" {
                "node"
            } else if placeholder == "N" {
                "1"
            } else {
                "a=1"
            };
            let (text, mut rest) = (format!("-{name}"), std::iter::once(value.into()));
            let option = &mut GivenOption::new(&text, &mut rest);
            let is_taken = ProgramOptions::default().take(option).unwrap()
                || JobWideOptions::default().take(option, true).unwrap();
            assert!(is_taken && rest.next().is_some() == placeholder.is_empty(), "{name}");
        }
    }
}
