//! Reports what clap makes of a command line that is not to be run: a mistake, or a request for help or the version.

use crate::{CliError, help};
use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;
use std::io::Write;

/// Prints the help or the version that `error` stands for. A mistake is returned as an error of one line.
pub fn answer(error: &clap::Error, command: Command, args: &[OsString]) -> Result<(), CliError> {
    let text = match error.kind() {
        ErrorKind::DisplayHelp => help::render_help(command, args),
        ErrorKind::DisplayVersion => command.render_version(),
        _ => return Err(CliError::message(describe_mistake(error, &command, args))),
    };
    let mut out = std::io::stdout();
    Ok(out.write_all(text.as_bytes()).and_then(|()| out.flush())?)
}

fn describe_mistake(error: &clap::Error, mut command: &Command, args: &[OsString]) -> String {
    let mut path = command.get_name().to_owned();
    for inner in args.iter().skip(1) {
        if let Some(inner) = command.find_subcommand(inner) {
            (command, path) = (inner, format!("{path} {}", inner.get_name()));
        }
    }
    let text = error.render().to_string();
    // clap's first paragraph names the mistake.
    let what = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
    let what = what.trim_start_matches("error: ");
    let similar = [ContextKind::SuggestedArg, ContextKind::SuggestedSubcommand, ContextKind::SuggestedValue];
    let similar = similar.into_iter().find_map(|kind| match error.get(kind)? {
        ContextValue::String(name) => Some(name),
        ContextValue::Strings(names) => names.last(),
        _ => None,
    });
    let has_jobs = command.get_arguments().any(|arg| arg.get_long() == Some("jobs"));
    let job = error.get(ContextKind::InvalidArg).and_then(|given| given.to_string().parse::<u64>().ok());
    let similar = similar.cloned().or(job.filter(|_| has_jobs).map(|job| format!("-j {job}")));
    match (error.kind(), similar) {
        (_, Some(name)) => format!("{what}; did you mean {name}?"),
        (ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand, _) => {
            let names = command.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name);
            format!("say what to do: {}; see {path} --help", names.collect::<Vec<_>>().join(", "))
        }
        (ErrorKind::MissingRequiredArgument, _) => {
            let names = what.split_once(": ").map_or(what, |(_, names)| names);
            format!("also needed: {names}; see {path} --help")
        }
        (ErrorKind::ArgumentConflict, _) => format!("{what}; give only one"),
        (ErrorKind::InvalidSubcommand, _) => format!("{what}; {path} --help lists the commands"),
        (ErrorKind::ValueValidation, _) => in_plain_words(what),
        _ => format!("{what}; {path} --help lists the options"),
    }
}

/// Replaces Rust's description of a wrong number.
fn in_plain_words(what: &str) -> String {
    let range = || {
        let (start, range) = what
            .split_once("': ")
            .and_then(|(start, why)| Some((start, why.split_once(" is not in ")?.1)))?;
        Some(format!("{start}': wanted a number from {}", range.replace("..=", " to ")))
    };
    let plain = |(rust, plain): &(&str, &str)| Some(format!("{}{plain}", what.strip_suffix(rust)?));
    NUMBER_MISTAKES.iter().find_map(plain).or_else(range).unwrap_or_else(|| what.to_owned())
}

/// The standard library's words for a number that cannot be parsed, and a user's.
const NUMBER_MISTAKES: [(&str, &str); 4] = [
    ("invalid digit found in string", "wanted a whole number"),
    ("cannot parse integer from empty string", "wanted a whole number"),
    ("number too large to fit in target type", "wanted a smaller number"),
    ("invalid float literal", "wanted a number"),
];
