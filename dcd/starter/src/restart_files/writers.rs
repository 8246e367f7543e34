//! Finds the processes of this host that are writing certain files.

use dc_host::process::children::all_pids;
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// A process that has one of these files open or mapped for writing. All visible processes are searched, because the
/// steps of a script are not its descendants.
pub fn find_writer(cwd: &Path, paths: &[String]) -> Option<Pid> {
    let real: BTreeSet<PathBuf> =
        paths.iter().filter_map(|path| cwd.join(path).canonicalize().ok()).collect();
    all_pids().ok()?.into_iter().find(|pid| has_open(*pid, &real) || has_mapped(*pid, &real))
}

fn has_open(pid: Pid, files: &BTreeSet<PathBuf>) -> bool {
    // The mode of such a link is that of the descriptor.
    let is_for_writing =
        |link: &Path| link.symlink_metadata().is_ok_and(|it| it.permissions().mode() & 0o200 != 0);
    let mut links =
        fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().map(|it| it.path());
    links.any(|link| link.read_link().is_ok_and(|file| files.contains(&file)) && is_for_writing(&link))
}

fn has_mapped(pid: Pid, files: &BTreeSet<PathBuf>) -> bool {
    let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
    let is_written = |line: &str| {
        let file = line.split_once(" rw-s ").and_then(|(_, rest)| Some(&rest[rest.find('/')?..]));
        file.is_some_and(|file| files.contains(Path::new(file)))
    };
    String::from_utf8_lossy(&maps).lines().any(is_written)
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
