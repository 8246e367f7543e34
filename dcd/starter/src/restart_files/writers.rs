//! Finds the processes of this host that are writing certain files.

use dc_host::process::children::all_pids;
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// A process that has one of these files open or mapped for writing, and that file. All visible processes are searched, because the
/// steps of a script are not its descendants.
pub fn find_writer(cwd: &Path, paths: &[String]) -> Option<(Pid, PathBuf)> {
    let real: BTreeSet<PathBuf> =
        paths.iter().filter_map(|path| cwd.join(path).canonicalize().ok()).collect();
    all_pids()
        .ok()?
        .into_iter()
        .find_map(|pid| Some((pid, find_open(pid, &real).or_else(|| find_mapped(pid, &real))?)))
}

fn find_open(pid: Pid, files: &BTreeSet<PathBuf>) -> Option<PathBuf> {
    // The mode of such a link is that of the descriptor.
    let is_for_writing =
        |link: &Path| link.symlink_metadata().is_ok_and(|it| it.permissions().mode() & 0o200 != 0);
    let mut links =
        fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().map(|it| it.path());
    links.find_map(|link| link.read_link().ok().filter(|file| files.contains(file) && is_for_writing(&link)))
}

fn find_mapped(pid: Pid, files: &BTreeSet<PathBuf>) -> Option<PathBuf> {
    let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
    let written = |line: &str| {
        let file = line.split_once(" rw-s ").and_then(|(_, rest)| Some(&rest[rest.find('/')?..]));
        files.get(Path::new(file?)).cloned()
    };
    String::from_utf8_lossy(&maps).lines().find_map(written)
}

/// A field of `/proc/PID/stat`, counted from the state.
fn stat_field(pid: Pid, at: usize) -> Option<String> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    Some(String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split_whitespace().nth(at)?.to_owned())
}

/// Whether a process has ended or begun to. The kernel closes its files only after that, whatever their state.
pub fn is_exiting(pid: Pid) -> bool {
    const FLAGS_STAT_FIELD: usize = 6;
    const PF_EXITING: u64 = 4;
    let flags = stat_field(pid, FLAGS_STAT_FIELD).and_then(|it| it.parse::<u64>().ok());
    flags.is_none_or(|flags| flags & PF_EXITING != 0)
}

/// The status of a process that has ended and is not reaped, as waitpid(2) gives it.
pub fn wait_status(pid: Pid) -> Option<i32> {
    const EXIT_CODE_STAT_FIELD: usize = 49;
    stat_field(pid, 0).filter(|state| state == "Z")?;
    stat_field(pid, EXIT_CODE_STAT_FIELD)?.parse().ok()
}
