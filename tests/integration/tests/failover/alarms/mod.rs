//! The alarm command, mail, the rules for Prometheus, and backups that are sent to another host.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

mod command;
mod failover;
mod mail;
mod offsite;
mod prometheus;
mod services;

use dc_integration::hosts::Order;
use dc_integration::root;
use std::fs;
use std::path::Path;

/// Whether a program is installed; if not, prints that `what` is not tested.
fn has(path: &str, what: &str) -> bool {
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
fn as_backup_unit<'a>(dcsched: Order<'a>, config: &Path, dir: &Path) -> Order<'a> {
    let unit = text(root().join("contrib/systemd/dcsched-backup.service"));
    let words = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/local/bin/dcsched ")).unwrap();
    let words = words.replace("/etc/dc/dc.toml", config.to_str().unwrap());
    dcsched.words(&words.replace("/var/lib/dc/backup", dir.to_str().unwrap()))
}
