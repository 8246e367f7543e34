//! Support for scripts written for sbatch: `--export`, and directives that would be ignored.

use std::ffi::OsString;

/// Variables that a script keeps whatever `--export` says: those of a login, and those that locate the cluster.
pub const ALWAYS_EXPORTED_VARIABLES: [&str; 8] = [
    "HOME",
    "USER",
    "LOGNAME",
    "PATH",
    "XDG_CONFIG_HOME",
    "XDG_STATE_HOME",
    dc_config::CONFIG_VARIABLE,
    dc_config::SCHEDULER_VARIABLE,
];

/// Applies `--export` to `vars`. The error is a one-line message.
pub(crate) fn apply_export_option(given: &str, vars: &mut Vec<(OsString, OsString)>) -> Result<(), String> {
    let items: Vec<&str> = given.split(',').collect();
    if !items.iter().any(|item| item.eq_ignore_ascii_case("all")) {
        vars.retain(|(name, _)| {
            ALWAYS_EXPORTED_VARIABLES.iter().chain(&items).any(|exported| name == exported)
        });
    }
    for item in items {
        let (name, value) = match item.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (item, None),
        };
        if !name.starts_with(|c: char| !c.is_ascii_digit()) || !name.chars().all(is_variable_name_char) {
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

fn is_variable_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Refuses a script with options that would be lost: below the first command, or on `#PBS` lines alone. Returns
/// a warning for `#PBS` lines beside lines that count. The error is a one-line message.
pub(crate) fn check_directives(text: &[u8], has_options: bool) -> Result<Option<&'static str>, String> {
    let text = String::from_utf8_lossy(text);
    let has_mark = |line: &str, marks: &[&str]| {
        let mut words = line.split_whitespace();
        words.next().is_some_and(|word| marks.contains(&word))
            && words.next().is_some_and(|word| word.starts_with('-'))
    };
    // Stop at a here-document: it may contain another script.
    let lines = Vec::from_iter((1..).zip(text.lines()).take_while(|(_, line)| !line.contains("<<")));
    let mut body = lines.iter().skip_while(|(_, line)| line.starts_with('#') || line.trim().is_empty());
    if let Some((number, _)) = body.find(|(_, line)| has_mark(line, &["#DC", "#SBATCH"])) {
        return Err(format!(
            "line {number} has options below the first command or indented line: move it up, or begin it with ##"
        ));
    }
    match lines.iter().any(|(_, line)| has_mark(line, &["#PBS", "#BSUB"])) {
        true if has_options => Ok(Some("its #PBS or #BSUB lines are ignored")),
        true => {
            Err("#PBS and #BSUB lines are not read: write #DC lines, or use sbatch --ignore-pbs".to_owned())
        }
        false => Ok(None),
    }
}
