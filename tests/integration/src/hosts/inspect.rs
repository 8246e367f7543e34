//! Inspects hosts from outside: their processes, and the CPUs those may use.

use crate::process::{self, ProcessSnapshot};
use crate::rank_environment::parse_cpu_list;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns init and all its descendants, with their outside pids. Includes processes in nested namespaces; none can
/// escape, because init adopts orphans.
pub(super) fn process_tree(init: i32) -> Vec<ProcessSnapshot> {
    let all = process::all();
    let mut found: Vec<ProcessSnapshot> = all.iter().filter(|process| process.pid == init).cloned().collect();
    let mut looked_at = 0;
    while looked_at < found.len() {
        let parent = found[looked_at].pid;
        found.extend(all.iter().filter(|process| process.parent == parent).cloned());
        looked_at += 1;
    }
    found
}

/// Translates a pid inside the host into the pid outside.
pub(super) fn outside_pid(init: i32, pid_inside: i32) -> Option<i32> {
    let namespace = |pid: i32| -> Option<PathBuf> { fs::read_link(format!("/proc/{pid}/ns/pid")).ok() };
    let own = namespace(init)?;
    process_tree(init).into_iter().map(|process| process.pid).find(|pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
        let last = numbers.and_then(|numbers| numbers.split_whitespace().last()?.parse().ok());
        last == Some(pid_inside) && namespace(*pid).as_ref() == Some(&own)
    })
}

/// Stops a whole tree, init too: repeats until no running process was found twice in a row.
pub(super) fn stop_all(init: i32) {
    let mut quiet = 0;
    crate::wait::until("all of a host to stop", || {
        let running: Vec<_> = process_tree(init).into_iter().filter(|process| !is_stopped(process)).collect();
        running.iter().for_each(|process| {
            process::signal(process.pid, Signal::SIGSTOP);
        });
        quiet = if running.is_empty() { quiet + 1 } else { 0 };
        (quiet == 2).then_some(())
    });
}

/// Whether the process is stopped, or has SIGSTOP pending while it waits in vfork for a stopped child.
fn is_stopped(process: &ProcessSnapshot) -> bool {
    let stop_is_pending = || {
        let status = fs::read_to_string(format!("/proc/{}/status", process.pid)).unwrap_or_default();
        let mask = |name: &str| {
            let text = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("0");
            u64::from_str_radix(text.trim(), 16).unwrap_or(0)
        };
        (mask("SigPnd:") | mask("ShdPnd:")) & 1 << (Signal::SIGSTOP as i32 - 1) != 0
    };
    matches!(process.state, 'T' | 't' | 'Z') || process.state == 'D' && stop_is_pending()
}

/// Resumes a whole tree.
pub(super) fn continue_all(init: i32) {
    process_tree(init).iter().for_each(|process| {
        process::signal(process.pid, Signal::SIGCONT);
    });
}

/// The CPUs that the kernel lets a process use; `None` when it is gone.
#[must_use]
pub fn cpu_affinity(pid: i32) -> Option<BTreeSet<u32>> {
    process::cpus(pid).map(|list| parse_cpu_list(&list).into_iter().collect())
}

/// Describes the first two of these processes that may run on the same CPU; `None` if there are none.
#[must_use]
pub fn find_cpu_overlap(pids: &[i32]) -> Option<String> {
    let sets: Vec<_> = pids.iter().filter_map(|pid| Some((pid, cpu_affinity(*pid)?))).collect();
    sets.iter().enumerate().find_map(|(at, (pid, cpus))| {
        sets[at + 1..].iter().find_map(|(other, others)| {
            let shared: Vec<_> = cpus.intersection(others).collect();
            (!shared.is_empty()).then(|| format!("{pid} on {cpus:?} and {other} on {others:?}"))
        })
    })
}

/// Translates a path on a host into one that the test can open. Valid while the host is on.
pub(super) fn outside_path(init: i32, path: &Path) -> PathBuf {
    PathBuf::from(format!("/proc/{init}/root")).join(path.strip_prefix("/").unwrap_or(path))
}
