//! The text of `-h`, which is one screen, and of `--help`, which has everything.
//!
//! A program's examples are the indented lines of its `after_help`. Those of a subcommand are among them. `-h` shows
//! the first few, the options that they use, and as many more options as fit.

use clap::builder::Resettable::Reset;
use clap::{Arg, Command};
use std::ffi::OsString;

const SCREEN_COLUMNS: usize = 80;
/// A screen of 24 lines, less the next prompt.
const SCREEN_LINES: usize = 23;
/// A longer description loses what follows its colon.
const DESCRIPTION_CHARS_MAX: usize = 50;
const SHORT_HELP_EXAMPLES_MAX: usize = 4;

/// Renders the help that this command line asks for.
pub(crate) fn render_help(mut program: Command, args: &[OsString]) -> String {
    program.build();
    let words = || args.iter().skip(1).filter_map(|word| word.to_str());
    let is_long = words().any(|word| word == "help" || word.len() > 2 && "--help".starts_with(word));
    let (mut command, mut path) = (&program, program.get_name().to_owned());
    for word in words().filter(|word| *word != "help") {
        if let Some(inner) = command.find_subcommand(word) {
            (command, path) = (inner, format!("{path} {word}"));
        }
    }
    let after = program.get_after_help().map(ToString::to_string).unwrap_or_default();
    let is_program = path == program.get_name();
    let examples: Vec<&str> = examples(&after).filter(|line| is_program || line.contains(&path)).collect();
    match is_long {
        true if is_program || examples.is_empty() => command.clone().render_help().to_string(),
        true => command.clone().after_help(format_examples(&examples)).render_help().to_string(),
        false => render_one_screen(command, &path, &examples[..examples.len().min(SHORT_HELP_EXAMPLES_MAX)]),
    }
}

fn examples(after_help: &str) -> impl Iterator<Item = &str> {
    after_help.lines().filter(|line| line.starts_with("  "))
}

fn format_examples(examples: &[&str]) -> String {
    if examples.is_empty() { String::new() } else { format!("Examples:\n{}\n\n", examples.join("\n")) }
}

fn render_one_screen(command: &Command, path: &str, examples: &[&str]) -> String {
    let usage = command.clone().render_usage().to_string();
    let usage = usage.lines().next().unwrap_or_default().trim_start_matches("Usage: ").to_owned();
    let names = command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help");
    let names = names.map(Command::get_name).collect::<Vec<_>>().join(", ");
    let names = if names.is_empty() { names } else { format!("Commands: {names}\n\n") };
    let after = format!("{names}{}{path} --help has everything.", format_examples(examples));
    let frame = Command::new("")
        .about(command.get_about().cloned().unwrap_or_default())
        .override_usage(usage)
        .after_help(after)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .term_width(SCREEN_COLUMNS);
    let all = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && !["help", "version"].contains(&arg.get_id().as_str()));
    let mut wanted: Vec<_> = all.enumerate().collect();
    wanted.sort_by_key(|(_, arg)| {
        (!arg.is_positional(), !is_in_examples(arg, examples), arg.get_short().is_none())
    });
    let render = |count: usize| {
        let args = wanted[..count].iter().map(|(at, arg)| shorten(arg).display_order(*at));
        frame.clone().args(args).render_help().to_string()
    };
    let fitting = (1..=wanted.len()).map(render).take_while(|text| text.lines().count() <= SCREEN_LINES);
    fitting.last().unwrap_or_else(|| render(0))
}

fn is_in_examples(arg: &Arg, examples: &[&str]) -> bool {
    let names = [arg.get_short().map(|it| format!("-{it}")), arg.get_long().map(|it| format!("--{it}"))];
    let mut words = examples.iter().flat_map(|line| line.split([' ', '=']));
    words.any(|word| names.iter().flatten().any(|name| name == word))
}

/// Copies an argument for display, with the first clause of its description.
fn shorten(arg: &Arg) -> Arg {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let end = ["; ", " [", ", or "].iter().filter_map(|mark| help.find(mark)).min().unwrap_or(help.len());
    let end = help[..end].find(": ").filter(|_| end > DESCRIPTION_CHARS_MAX).unwrap_or(end);
    let short = arg.clone().help(help[..end].to_owned()).help_heading(None).global(false);
    let short = if arg.get_action().takes_values() { short.hide_default_value(true) } else { short };
    let is_wide = arg.get_value_names().unwrap_or_default().iter().any(|name| name.len() > 12);
    let short = if is_wide && !arg.is_positional() { short.value_name("VALUE") } else { short };
    // Its relations name arguments that may be left out.
    short
        .conflicts_with(Reset)
        .requires(Reset)
        .required_unless_present(Reset)
        .overrides_with(Reset)
        .group(Reset)
}
