//! `dccron -e`: opens the cron table in the user's editor. An edit that cannot be installed is kept in its file.

use super::{DccronCli, read_cron_table};
use crate::{CliError, CommandPrinter};
use dc_sys::files::escaped;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::process::Command;

const EMPTY_TABLE_TEMPLATE: &str = "\
# minute hour day month weekday command; see dccron(1). For example:
#   #DC -n 8 -t 2h --overlap queue
#   30 2 * * * ./nightly.sh
";

pub(crate) fn edit_table(
    cli: &DccronCli,
    text: &str,
    printer: &mut CommandPrinter<'_>,
) -> Result<(), CliError> {
    let before = if text.is_empty() { EMPTY_TABLE_TEMPLATE } else { text };
    // Editors choose crontab syntax by this file name.
    let template = std::env::temp_dir().join("crontab.XXXXXX");
    let failed =
        |error: io::Error| CliError::message(format!("cannot write {}: {error}", escaped(&template)));
    let (fd, path) = nix::unistd::mkstemp(&template).map_err(|errno| failed(errno.into()))?;
    let written = File::from(fd).write_all(before.as_bytes()).map_err(failed);
    let is_written = written.is_ok();
    match written.and_then(|()| edit_until_installed(cli, &path, before, printer)) {
        Err(why) if is_written && read_cron_table(&path).ok().is_none_or(|text| text != before) => {
            Err(CliError::message(format!("{why}; your edit is kept in {}", escaped(&path))))
        }
        done => {
            let _ = std::fs::remove_file(&path);
            done
        }
    }
}

fn edit_until_installed(
    cli: &DccronCli,
    path: &Path,
    before: &str,
    printer: &mut CommandPrinter<'_>,
) -> Result<(), CliError> {
    let named = ["VISUAL", "EDITOR"]
        .into_iter()
        .filter_map(|name| std::env::var(name).ok())
        .find(|it| !it.is_empty());
    let editor = named.unwrap_or_else(|| "vi".to_owned());
    loop {
        let ended =
            Command::new("/bin/sh").args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(path).status();
        if !ended.is_ok_and(|status| status.success()) {
            return Err(CliError::message(format!(
                "the editor {} failed (VISUAL, EDITOR)",
                escaped(&editor)
            )));
        }
        let installed = read_cron_table(path).and_then(|text| {
            if text == before { printer.print_error("no changes") } else { cli.install_table(text, printer) }
        });
        let (Err(why), true) = (&installed, io::stdin().is_terminal()) else { return installed };
        printer.print_error(&format!("{why}; edit again? [Y/n]"))?;
        let mut answer = String::new();
        if io::stdin().read_line(&mut answer).unwrap_or(0) == 0 || answer.trim().starts_with(['n', 'N']) {
            return installed;
        }
    }
}
