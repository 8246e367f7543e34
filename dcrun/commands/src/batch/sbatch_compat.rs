//! Support for scripts written for sbatch: `--export`, and warnings about ignored directives.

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

/// Returns warnings about a script's directives that dc ignores: `#PBS` lines, and directives below the first command.
pub(crate) fn ignored_directive_warnings(text: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(text);
    let mut warnings = Vec::new();
    let has_mark =
        |line: &str, marks: &[&str]| line.split_whitespace().next().is_some_and(|word| marks.contains(&word));
    // Stop at a here-document: it may contain another script.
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
    warnings
}
