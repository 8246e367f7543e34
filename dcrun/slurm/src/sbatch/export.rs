//! Slurm's meaning of `--export`: without ALL, a script starts from a login environment.

use dcrun_commands::batch::ALWAYS_EXPORTED_VARIABLES;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Stdio};

type ExportedVariables = BTreeMap<OsString, OsString>;

/// Builds the script's environment from this process's, according to `--export`.
pub(crate) fn exported_environment(
    given: Option<&str>,
    own: Vec<(OsString, OsString)>,
) -> Vec<(OsString, OsString)> {
    let Some(given) = given.filter(|given| !given.eq_ignore_ascii_case("all")) else { return own };
    let items = split_export_list(given);
    let own = ExportedVariables::from_iter(own);
    let has = |word: &str| items.iter().any(|item| item.eq_ignore_ascii_case(word));
    let mut vars = own.clone();
    if !has("all") {
        vars.retain(|name, _| {
            name.as_bytes().starts_with(b"SLURM_")
                || ALWAYS_EXPORTED_VARIABLES.iter().any(|retained| name == retained)
        });
        let login = if has("nil") { ExportedVariables::new() } else { login_shell_variables(&own) };
        vars.extend(login);
    }
    for item in &items {
        let (name, value) = match item.split_once('=') {
            Some((name, value)) => (name, Some(value.into())),
            None => (*item, own.get(OsStr::new(item)).cloned()),
        };
        let value = value.filter(|_| !name.is_empty());
        vars.extend(value.map(|value| (name.into(), value)));
    }
    vars.insert("SLURM_EXPORT_ENV".into(), given.into());
    vars.into_iter().collect()
}

/// Implements `--get-user-env`: adds the variables of a login that the script would lack.
pub(crate) fn add_login_variables(vars: &mut Vec<(OsString, OsString)>) {
    let own = ExportedVariables::from_iter(vars.iter().cloned());
    vars.extend(login_shell_variables(&own).into_iter().filter(|(name, _)| !own.contains_key(name)));
}

/// Splits the value of `--export` at the commas outside quotes. The quotes are kept.
pub(crate) fn split_export_list(list: &str) -> Vec<&str> {
    let mut quote = None;
    let separates = |c| {
        if matches!(c, '"' | '\'') && quote.take_if(|open| *open == c).is_none() {
            quote.get_or_insert(c);
        }
        c == ',' && quote.is_none()
    };
    list.split(separates).collect()
}

/// Returns the environment that the user's login shell sets up on this host; empty if the shell fails.
fn login_shell_variables(own: &ExportedVariables) -> ExportedVariables {
    const ENV_START_MARKER: &[u8] = b"login";
    let shell = match nix::unistd::User::from_uid(nix::unistd::getuid()) {
        Ok(Some(user)) => user.shell,
        Ok(None) | Err(_) => "/bin/sh".into(),
    };
    let retained =
        own.iter().filter(|(name, _)| ["HOME", "USER", "LOGNAME"].iter().any(|retained| name == retained));
    let mut command = Command::new(&shell);
    std::os::unix::process::CommandExt::arg0(&mut command, "-sh");
    command.env_clear().envs(retained).env("SHELL", &shell).env("PATH", "/usr/local/bin:/usr/bin:/bin");
    let printed = command.stdin(Stdio::null()).args(["-c", r"printf '\0login\0'; env -0"]).output();
    let printed = printed.map(|done| done.stdout).unwrap_or_default();
    let entries = printed.split(|byte| *byte == 0).skip_while(|entry| *entry != ENV_START_MARKER);
    let split = |entry: &[u8]| {
        let (name, value) = entry.split_at(entry.iter().position(|byte| *byte == b'=')?);
        Some((OsStr::from_bytes(name).to_owned(), OsStr::from_bytes(&value[1..]).to_owned()))
    };
    let mut vars: ExportedVariables = entries.filter_map(split).collect();
    let dcrun = std::env::current_exe().unwrap_or_default();
    if let (Some(path), Some(dir)) = (vars.get_mut(OsStr::new("PATH")), dcrun.parent()) {
        path.extend([":".as_ref(), dir.as_os_str()]);
    }
    vars
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_passes_or_sets_named_variables() {
        let exported = |given: &str| {
            let own = ["A", "B", "SLURM_X"].map(|name| (name.into(), "old".into()));
            let mut vars = exported_environment(Some(given), own.into());
            vars.retain(|(name, _)| name != "SLURM_EXPORT_ENV");
            vars.iter()
                .map(|(name, value)| format!("{}={} ", name.display(), value.display()))
                .collect::<String>()
        };
        assert_eq!(exported("all,A=\"x,'y\",C=1,2,=3"), "A=\"x,'y\" B=old C=1 SLURM_X=old ");
        assert_eq!(exported("NIL,B,C"), "B=old SLURM_X=old ");
    }
}
