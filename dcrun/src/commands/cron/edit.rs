//! `dccron -e`: opens the cron table in the user's editor. An edit that cannot be installed is kept in its file.

use super::{Cli, read};
use crate::commands::{Failed, Said};
use dc_sys::files::shown;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::process::Command;

const EMPTY: &str = "\
# minute hour day month weekday command; see dccron(1). For example:
#   #DC -n 8 -t 2h --overlap queue
#   30 2 * * * ./nightly.sh
";

pub fn run(cli: &Cli, text: &str, said: &mut Said<'_>) -> Result<(), Failed> {
    let before = if text.is_empty() { EMPTY } else { text };
    // Editors choose crontab syntax by this file name.
    let template = std::env::temp_dir().join("crontab.XXXXXX");
    let failed = |error: io::Error| Failed::own(format!("cannot write {}: {error}", shown(&template)));
    let (fd, path) = nix::unistd::mkstemp(&template).map_err(|errno| failed(errno.into()))?;
    let written = File::from(fd).write_all(before.as_bytes()).map_err(failed);
    let is_written = written.is_ok();
    match written.and_then(|()| until_installed(cli, &path, before, said)) {
        Err(why) if is_written && read(&path).ok().is_none_or(|text| text != before) => {
            Err(Failed::own(format!("{why}; your edit is kept in {}", shown(&path))))
        }
        done => {
            let _ = std::fs::remove_file(&path);
            done
        }
    }
}

fn until_installed(cli: &Cli, path: &Path, before: &str, said: &mut Said<'_>) -> Result<(), Failed> {
    let named = ["VISUAL", "EDITOR"]
        .into_iter()
        .filter_map(|name| std::env::var(name).ok())
        .find(|it| !it.is_empty());
    let editor = named.unwrap_or_else(|| "vi".to_owned());
    loop {
        let ended =
            Command::new("/bin/sh").args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(path).status();
        if !ended.is_ok_and(|status| status.success()) {
            return Err(Failed::own(format!("the editor {} failed (VISUAL, EDITOR)", shown(&editor))));
        }
        let installed = read(path).and_then(|text| {
            if text == before { said.complain("no changes") } else { cli.install(text, said) }
        });
        let (Err(why), true) = (&installed, io::stdin().is_terminal()) else { return installed };
        said.complain(&format!("{why}; edit again? [Y/n]"))?;
        let mut answer = String::new();
        if io::stdin().read_line(&mut answer).unwrap_or(0) == 0 || answer.trim().starts_with(['n', 'N']) {
            return installed;
        }
    }
}
