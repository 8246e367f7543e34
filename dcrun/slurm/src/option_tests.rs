//! Every option of Slurm's sbatch, salloc and srun changes the request, gets a warning or is refused, unless a table
//! says why it need not. `query/option_tests.rs` has the other commands.

use crate::command_line::{check_options, parse_command_line};
use crate::given_options::GivenOptions;
use crate::salloc::SallocCli;
use crate::sbatch::{sbatch_clap_command, slurm_only, with_slurm_only_options};
use crate::srun::options::{parse_srun_options, srun_clap_command};
use clap::{Arg, Command, CommandFactory, FromArgMatches};
use dc_cli::CliError;
use dcrun_commands::batch::DcbatchCli;
use dcrun_commands::batch::options::BatchOptions;

/// The options that a command looks up by name, and that are no part of its request. Tests that run the commands have
/// their effects.
const READ_BY_NAME: [&str; 9] =
    ["clusters", "get-user-env", "help", "ignore-pbs", "quiet", "usage", "verbose", "version", "x11"];
/// Values for the options that do not take a number.
const SAMPLE_VALUES: [(&str, &str); 7] = [
    ("gres-flags", "enforce-binding"),
    ("hint", "nomultithread"),
    ("kill-on-invalid-dep", "yes"),
    ("mail-type", "END"),
    ("nodefile", "/dev/null"),
    ("open-mode", "append"),
    ("signal", "USR1"),
];

pub(crate) struct SlurmOption {
    letter: Option<char>,
    name: &'static str,
    needs_value: bool,
}

impl SlurmOption {
    fn sample(&self) -> String {
        match SAMPLE_VALUES.iter().find(|(name, _)| *name == self.name) {
            Some((name, value)) => format!("--{name}={value}"),
            None if self.needs_value => format!("--{}=2", self.name),
            None => format!("--{}", self.name),
        }
    }
}

fn slurm_options(command: &str) -> Vec<SlurmOption> {
    let (_, rest) = include_str!("slurm_options.txt").split_once(&format!("[{command}]")).unwrap();
    let mut options = Vec::new();
    for word in rest.split_whitespace().take_while(|word| word.starts_with('-')) {
        let (short, long) = word.split_once("--").unwrap();
        let name = long.trim_end_matches('=');
        options.push(SlurmOption { letter: short.chars().nth(1), name, needs_value: name != long });
    }
    options
}

fn long_names(arg: &Arg) -> Vec<&str> {
    arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default()).collect()
}

/// Asserts that dc takes no option of Slurm's command for another, by its letter or as an abbreviation.
pub(crate) fn assert_no_option_is_mistaken(command_name: &str, command: &Command) {
    for SlurmOption { letter, name, .. } in slurm_options(command_name) {
        if name == "help" {
            continue;
        }
        let is_known = command.get_arguments().any(|arg| long_names(arg).contains(&name));
        for arg in command.get_arguments().filter(|arg| !long_names(arg).contains(&name)) {
            let has_letter = letter.is_some() && arg.get_short() == letter;
            let is_abbreviated = !is_known && long_names(arg).iter().any(|long| long.starts_with(name));
            assert!(!has_letter && !is_abbreviated, "{command_name} takes --{name} for {}", arg.get_id());
        }
    }
}

/// The request that a command line makes, as text, and its warnings.
type Reading = Result<(String, Vec<String>), CliError>;

fn read_sbatch(words: &[String]) -> Reading {
    let matches = sbatch_clap_command().no_binary_name(true).try_get_matches_from(words)?;
    let mut cli = DcbatchCli::from_arg_matches(&matches)?;
    let warnings = slurm_only::check_slurm_only_options(&matches, &mut cli.options)?;
    Ok((format!("{cli:?}"), warnings))
}

fn read_salloc(words: &[String]) -> Reading {
    let matches = parse_command_line(SallocCli::command(), words.iter().map(Into::into))?.unwrap();
    let cli = SallocCli::from_arg_matches(&matches)?;
    let mut options = BatchOptions::from_arg_matches(&matches)?;
    let warnings = check_options(&matches, &mut options)?;
    Ok((format!("{cli:?} {options:?}"), warnings))
}

fn read_srun(words: &[String]) -> Reading {
    let (mut cli, warnings) = parse_srun_options(words.iter().map(Into::into), |_| None)?.unwrap();
    cli.given = GivenOptions::default();
    Ok((format!("{cli:?}"), warnings))
}

fn assert_no_option_is_swallowed(command_name: &str, read: fn(&[String]) -> Reading) {
    let (plain_request, _) = read(&[]).unwrap();
    for option in slurm_options(command_name) {
        if READ_BY_NAME.contains(&option.name) || slurm_only::is_already_satisfied(option.name) {
            continue;
        }
        let names_option = |text: &String| text.contains(&format!("--{}", option.name));
        match read(&[option.sample()]) {
            Ok((request, warnings)) => assert!(
                request != plain_request || warnings.iter().any(names_option),
                "{command_name} swallows --{}",
                option.name
            ),
            Err(refusal) => {
                let text = refusal.to_string();
                assert!(names_option(&text) && !text.contains("invalid value"), "{command_name}: {text}");
            }
        }
    }
}

#[test]
fn no_option_of_sbatch_salloc_or_srun_is_swallowed() {
    assert_no_option_is_swallowed("sbatch", read_sbatch);
    assert_no_option_is_swallowed("salloc", read_salloc);
    assert_no_option_is_swallowed("srun", read_srun);
}

#[test]
fn no_option_of_sbatch_salloc_or_srun_is_mistaken() {
    assert_no_option_is_mistaken("sbatch", &sbatch_clap_command());
    assert_no_option_is_mistaken("salloc", &with_slurm_only_options(SallocCli::command()));
    assert_no_option_is_mistaken("srun", &with_slurm_only_options(srun_clap_command()));
}
