//! `dcsched backup --send`: takes a finished archive to the destination of `[backup]`.

use crate::cli::CliError;
use dc_config::BackupDestination;
use dc_model::syntax::shell::quoted;
use dc_sys::files::escaped;
use std::fs::File;
use std::io;
use std::process::Command;

/// Shell script that stores a backup archive on the remote host; takes a directory, a name and a length. A broken
/// connection looks like end of input there, so only the length shows that the archive is complete. Leftovers of killed
/// transfers are removed after a day.
const RECEIVE_ARCHIVE_SCRIPT: &str = r#"set -e; umask 077; cd -- "$1"; part=".$2.$$"; trap 'rm -f -- "$part"' EXIT; trap exit HUP PIPE TERM; find . -maxdepth 1 -name ".$2.*" -mtime +0 -delete || true; cat >"$part"; [ $(wc -c <"$part") -eq "$3" ] || { echo "the archive is incomplete" >&2; exit 1; }; sync "$part"; mv -f -- "$part" "$2"; sync ."#;

/// Makes ssh never prompt, and time out on a silent host.
const SSH_OPTIONS: [&str; 4] = ["-T", "-oBatchMode=yes", "-oConnectTimeout=30", "-oServerAliveInterval=20"];

/// Sends a backup archive to `destination`, to be stored as `name`. ssh or the configured command reads the file
/// itself, not a pipe, so it cannot mistake the death of this process for the archive's end.
pub fn upload_archive(destination: &BackupDestination, archive: File, name: &str) -> Result<(), CliError> {
    let bytes = archive.metadata()?.len().to_string();
    let (mut command, what) = match destination {
        BackupDestination::Ssh { host, dir } => {
            let words =
                [RECEIVE_ARCHIVE_SCRIPT, "sh", dir, name, &bytes].map(|word| quoted(word).to_string());
            let mut ssh = Command::new("ssh");
            ssh.args(SSH_OPTIONS).arg(host).arg(format!("sh -c {}", words.join(" ")));
            (ssh, format!("ssh to {host}:{}", escaped(dir)))
        }
        BackupDestination::Command(line) => {
            let mut shell = Command::new("/bin/sh");
            shell.args(["-c", line]).env("DC_BACKUP_NAME", name).env("DC_BACKUP_BYTES", bytes);
            (shell, "the command".to_owned())
        }
    };
    let why = match command.stdin(archive).stdout(io::stderr()).status() {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(CliError::message(format!(
        "the backup is on this host only: {what} failed ({why}); check [backup] of dc.toml"
    )))
}
