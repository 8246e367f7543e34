//! Completes command lines from a command's own definition, for the scripts in `contrib/completion`.
//!
//! A script runs `COMMAND --complete WORD...` with the words up to the cursor. Each line of the answer is a candidate
//! for the last word, a tab and a description. The status [`FILES_STATUS`] asks the shell to complete file names.
//!
//! clap_complete is not used: its stable scripts cannot ask a scheduler, and its engine that can is unstable.

use clap::{Arg, Command};
use dc_model::syntax::escape::escape_controls;
use std::ffi::OsString;
use std::io::Write;

const COMPLETE_ARG: &str = "--complete";
const FILES_STATUS: u8 = 3;
/// Parts of the placeholders of values that may name files.
const FILE_PLACEHOLDERS: [&str; 10] =
    ["FILE", "DIR", "PATTERN", "SCRIPT", "KERNEL", "PROGRAM", "COMMAND", "CMD", "TRACE", "ADDR"];

/// A word, and its description.
pub type Candidate = (String, String);

/// A value that is being completed.
pub struct WantedValue<'a> {
    /// The value's name in the help, such as `JOBS`.
    pub placeholder: &'a str,
    /// The words before it, without the program's name.
    pub words: &'a [String],
}

/// Answers a shell's request for completions, and returns the exit status. `None` if `args` are no such request.
/// `look_up` knows the values that the definition does not, such as the numbers of jobs.
pub fn answer(
    args: &[OsString],
    command: impl FnOnce() -> Command,
    look_up: impl Fn(&WantedValue<'_>) -> Vec<Candidate>,
) -> Option<u8> {
    args.get(1).filter(|first| *first == COMPLETE_ARG)?;
    let words: Vec<String> = args[2..].iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let mut command = command();
    command.build();
    let Some(candidates) = complete(&command, &words, &look_up) else { return Some(FILES_STATUS) };
    let line = |(word, about): &Candidate| format!("{word}\t{}\n", escape_controls(about));
    let written = std::io::stdout().write_all(candidates.iter().map(line).collect::<String>().as_bytes());
    Some(if written.is_ok() { dc_model::exit::OK } else { dc_model::exit::DC_ERROR })
}

/// Returns the candidates for the last word, or `None` if it is a file name.
fn complete(
    mut command: &Command,
    words: &[String],
    look_up: &dyn Fn(&WantedValue<'_>) -> Vec<Candidate>,
) -> Option<Vec<Candidate>> {
    let (last, words) = words.split_last()?;
    let (mut awaited, mut positionals, mut has_options) = (None::<&Arg>, 0, true);
    for word in words {
        if awaited.take().is_some_and(|arg| !word.starts_with('-') || needs_value(arg)) {
            continue;
        } else if has_options && word == "--" {
            has_options = false;
        } else if has_options && word.starts_with('-') {
            let option = split_option(command, word).filter(|(_, value)| value.is_none());
            awaited = option.map(|(arg, _)| arg).filter(|arg| !arg.is_require_equals_set());
        } else if let Some(inner) = command.find_subcommand(word).filter(|_| positionals == 0) {
            command = inner;
        } else {
            has_options &= !positional(command, positionals).is_some_and(Arg::is_trailing_var_arg_set);
            positionals += 1;
        }
    }
    let values = |arg: &Arg, typed: usize| complete_value(arg, last, typed, words, look_up);
    let mut candidates = match awaited.filter(|arg| needs_value(arg) || !last.starts_with('-')) {
        Some(arg) => values(arg, 0)?,
        None if has_options && last.starts_with('-') => match split_option(command, last) {
            Some((arg, Some(value))) => values(arg, last.len() - value.len())?,
            _ => option_names(command, last),
        },
        None if command.has_subcommands() => {
            let shown = command.get_subcommands().filter(|it| !it.is_hide_set());
            shown.map(|it| (it.get_name().to_owned(), describe(it.get_about()))).collect()
        }
        None => positional(command, positionals).map_or(Some(Vec::new()), |arg| values(arg, 0))?,
    };
    candidates.retain(|(word, _)| word.starts_with(last) && !word.contains(char::is_control));
    Some(candidates)
}

fn needs_value(arg: &Arg) -> bool {
    arg.get_num_args().is_some_and(|count| count.min_values() > 0)
}

fn describe(help: Option<&clap::builder::StyledStr>) -> String {
    help.map(ToString::to_string).unwrap_or_default()
}

fn positional(command: &Command, at: usize) -> Option<&Arg> {
    let repeats = |arg: &&Arg| matches!(arg.get_action(), clap::ArgAction::Append);
    command.get_positionals().nth(at).or_else(|| command.get_positionals().last().filter(repeats))
}

/// Finds the option in a word that takes a value, and the value if it is in the same word.
fn split_option<'a, 'w>(command: &'a Command, word: &'w str) -> Option<(&'a Arg, Option<&'w str>)> {
    let valued = || command.get_arguments().filter(|arg| arg.get_action().takes_values());
    let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
    // mpirun's long options have one dash.
    let name = name.trim_start_matches('-');
    let is_named = |arg: &&Arg| {
        arg.get_long() == Some(name) || arg.get_all_aliases().unwrap_or_default().contains(&name)
    };
    if let Some(arg) = valued().find(is_named) {
        return Some((arg, value));
    }
    word.char_indices().skip(1).take_while(|(_, letter)| *letter != '-').find_map(|(at, letter)| {
        let has_letter = |arg: &&Arg| {
            arg.get_short() == Some(letter)
                || arg.get_all_short_aliases().unwrap_or_default().contains(&letter)
        };
        Some((valued().find(has_letter)?, Some(&word[at + letter.len_utf8()..]).filter(|it| !it.is_empty())))
    })
}

/// Lists the options. Another name of an option is offered only if nothing else fits.
fn option_names(command: &Command, typed: &str) -> Vec<Candidate> {
    let list = |names: &dyn Fn(&Arg) -> Vec<String>| {
        let shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
        let all = shown.flat_map(|arg| names(arg).into_iter().map(|name| (name, describe(arg.get_help()))));
        all.filter(|(name, _)| name.starts_with(typed)).collect::<Vec<_>>()
    };
    let own = list(&|arg| {
        let names = [arg.get_short().map(|it| format!("-{it}")), arg.get_long().map(|it| format!("--{it}"))];
        names.into_iter().flatten().collect()
    });
    let aliases = |arg: &Arg| arg.get_all_aliases().iter().flatten().map(|it| format!("--{it}")).collect();
    if own.is_empty() { list(&aliases) } else { own }
}

/// Completes the value that begins at byte `start` of `word`, or the last of several with commas between.
fn complete_value(
    arg: &Arg,
    word: &str,
    start: usize,
    words: &[String],
    look_up: &dyn Fn(&WantedValue<'_>) -> Vec<Candidate>,
) -> Option<Vec<Candidate>> {
    let name = arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
    let known = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
    let mut found: Vec<_> = known.map(|it| (it.get_name().to_owned(), describe(it.get_help()))).collect();
    if found.is_empty() {
        for placeholder in name.split('|') {
            if !placeholder.is_empty() && placeholder.bytes().all(|byte| byte.is_ascii_lowercase()) {
                found.push((placeholder.to_owned(), String::new()));
            }
            found.extend(look_up(&WantedValue { placeholder, words }));
        }
    }
    let (before, typed) = word.split_at(word.rfind(',').map_or(start, |at| start.max(at + 1)));
    found.retain(|(value, _)| value.starts_with(typed));
    if FILE_PLACEHOLDERS.iter().any(|part| name.contains(part)) && (found.is_empty() || typed.is_empty()) {
        return None;
    }
    Some(found.into_iter().map(|(value, about)| (format!("{before}{value}"), about)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ArgAction;

    fn completed(line: &str) -> String {
        let mut command = Command::new("x").disable_help_flag(true).disable_help_subcommand(true).subcommand(
            Command::new("run").args([
                Arg::new("all").short('a').long("all").action(ArgAction::SetTrue),
                Arg::new("queue").short('p').long("queue").alias("partition").value_name("QUEUES"),
                Arg::new("resume").long("resume").num_args(0..=1).value_name("DIR|none"),
                Arg::new("plan").long("plan").num_args(0..=1).require_equals(true).value_parser(["mom"]),
                Arg::new("kernel")
                    .num_args(1..)
                    .action(ArgAction::Append)
                    .trailing_var_arg(true)
                    .value_name("KERNEL"),
            ]),
        );
        command.build();
        let look_up = |wanted: &WantedValue<'_>| {
            let queues =
                ["long", "short", "bad\nname"].into_iter().filter(|_| wanted.placeholder == "QUEUES");
            queues.map(|name| (name.to_owned(), String::new())).collect()
        };
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let found = complete(&command, &words, &look_up);
        found.map_or("files".to_owned(), |all| all.into_iter().map(|it| it.0).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn words_are_completed_by_their_place_in_the_line() {
        for (line, wanted) in [
            ("r", "run"),
            ("run --q", "--queue"),
            ("run --pa", "--partition"),
            ("run --p", "--plan"),
            ("run -p ", "long short"),
            ("run -ap s", "short"),
            ("run -pl", "-plong"),
            ("run --partition=long,s", "--partition=long,short"),
            ("run -p long ", "files"),
            ("run --plan=", "--plan=mom"),
            ("run --plan ", "files"),
            ("run --resume n", "none"),
            ("run --resume ./", "files"),
            ("run --resume --a", "--all"),
            ("run ./kernel --q", "files"),
            ("run -- --q", "files"),
            ("run -é", ""),
        ] {
            assert_eq!(completed(line), wanted, "{line}");
        }
    }
}
