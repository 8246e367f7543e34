//! The alarm command, mail, the rules for Prometheus, and backups that are sent to another host.

mod command;
mod failover;
mod mail;
mod offsite;
mod prometheus;
mod services;

use dc_integration::hosts::HostCommand;
use dc_integration::workspace_root;
use std::fs;
use std::path::Path;

/// Whether a program is installed; if not, prints that `what` is not tested.
fn is_installed(path: &str, what: &str) -> bool {
    let exists = Path::new(path).exists();
    if !exists {
        dc_test_support::skip!("{what}: {path} is not installed");
    }
    exists
}

fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Adds the arguments of dcsched-backup.service to a `dcsched` command, with the test's dc.toml and directory.
fn as_backup_unit<'a>(dcsched: HostCommand<'a>, config: &Path, dir: &Path) -> HostCommand<'a> {
    let unit = text(workspace_root().join("contrib/systemd/dcsched-backup.service"));
    let words = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/local/bin/dcsched ")).unwrap();
    let words = words.replace("/etc/dc/dc.toml", config.to_str().unwrap());
    dcsched.args(&words.replace("/var/lib/dc/backup", dir.to_str().unwrap()))
}
