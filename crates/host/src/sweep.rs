//! Kills what is left of a job: all descendants of this process, or all processes with the job's tag. Repeats
//! until none is left, so that kernels cannot escape by forking.

use crate::cgroup::group::JobCgroup;
use crate::process::syscalls::{PidFd, WaitTarget, reap, signal_group, signal_process};
use crate::process::{children, tag};
use dc_model::{Attempt, JobUuid, SubtaskId};
use nix::errno::Errno;
use nix::libc::SIGKILL;
use nix::unistd::Pid;
use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long killing a job's processes goes on while no process appears or ends. The remaining ones are blocked in the
/// kernel, and die when they return from it.
const SWEEP_STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a killed process to end before scanning again.
const RESCAN_INTERVAL_MS: u16 = 20;
/// Levels of a process tree killed in one pass; deeper ones are found in the next pass, once their parents
/// are dead.
const TREE_LEVELS_MAX: usize = 64;

/// Makes this process the subreaper: orphaned descendants become its children.
pub fn become_subreaper() -> io::Result<()> {
    Ok(nix::sys::prctl::set_child_subreaper(true)?)
}

/// Kills and reaps all descendants of this process, except the children in `keep` and their descendants.
/// Returns how many children were reaped.
///
/// # Errors
/// When /proc cannot be read, or some processes are stuck in the kernel (ETIMEDOUT).
pub fn kill_descendants(keep: &[Pid]) -> io::Result<usize> {
    let me = nix::unistd::getpid();
    let mut seen = HashSet::new();
    let (mut reaped, mut last_change) = (0, Instant::now());
    loop {
        let children: Vec<Pid> =
            children::children_of(me)?.into_iter().filter(|pid| !keep.contains(pid)).collect();
        if children.is_empty() {
            return Ok(reaped);
        }
        // The newest child goes first, and before any search: one that forks and exits in a loop would be gone by then.
        for &child in children.iter().rev() {
            let _ = signal_process(child, SIGKILL as u8);
            let _ = signal_group(child, SIGKILL as u8);
        }
        let mut ended = 0;
        for &child in &children {
            if matches!(reap(WaitTarget::Pid(child)), Ok(Some(_))) {
                ended += 1;
                continue;
            }
            kill_tree(child);
            if seen.insert(child) {
                last_change = Instant::now();
            }
        }
        reaped += ended;
        if ended > 0 {
            last_change = Instant::now();
            // Process IDs may be reused.
            seen.clear();
        } else if last_change.elapsed() > SWEEP_STALL_TIMEOUT {
            return Err(Errno::ETIMEDOUT.into());
        } else if let Some(child) = children.first() {
            PidFd::open(*child).map(|fd| fd.wait_for_exit(RESCAN_INTERVAL_MS)).ok();
        }
    }
}

/// Kills all descendants of this process once. Reaps none: that is left to the code that waits for them.
pub fn kill_descendants_once() {
    for child in children::children_of(nix::unistd::getpid()).unwrap_or_default() {
        kill_tree(child);
    }
}

/// Like [`kill_descendants_once`], but safe while another thread reaps children.
pub fn kill_descendants_from_other_thread() {
    kill_tree_levels(parent_child_pairs(nix::unistd::getpid()));
}

/// Kills a child of this process with its process group, then its descendants level by level.
pub fn kill_tree(child: Pid) {
    // Read before the kill: orphans become children of this process and would be found only in the next pass.
    let level = parent_child_pairs(child);
    let _ = signal_group(child, SIGKILL as u8);
    let _ = signal_process(child, SIGKILL as u8);
    kill_tree_levels(level);
}

/// Kills the processes in these (parent, process) pairs, then their descendants, level by level.
fn kill_tree_levels(mut level: Vec<(Pid, Pid)>) {
    for _ in 0..TREE_LEVELS_MAX {
        let next: Vec<(Pid, Pid)> = level.iter().flat_map(|(_, pid)| parent_child_pairs(*pid)).collect();
        for (parent, pid) in &level {
            // Not a child of this process, so its ID may be reused: opening a pidfd and then checking the
            // parent makes sure that the right process is killed.
            let Ok(fd) = PidFd::open(*pid) else { continue };
            let now = children::parent_of(*pid);
            if now == Some(*parent) || now == Some(nix::unistd::getpid()) {
                let _ = fd.kill();
            }
        }
        if next.is_empty() {
            return;
        }
        level = next;
    }
}

/// The children of a process, as (parent, child) pairs.
fn parent_child_pairs(parent: Pid) -> Vec<(Pid, Pid)> {
    children::children_of(parent).unwrap_or_default().into_iter().map(|pid| (parent, pid)).collect()
}

/// Kills all processes in the job's control groups, and all that carry the job's tag in their environment,
/// except this process and its ancestors. Processes whose environment cannot be read belong to other users
/// and are left alone. Returns how many were killed.
///
/// # Errors
/// When /proc cannot be read, or some processes are stuck in the kernel (ETIMEDOUT).
pub fn kill_job_processes(job: JobUuid) -> io::Result<usize> {
    Ok(kill_job_cgroups(job)?
        + kill_matching_processes(|pid| tag::read_job_tag(pid).is_some_and(|tag| tag.job == job))?)
}

/// Like [`kill_job_processes`], but kills only the job's processes whose spool is `dir`, and leaves its control groups
/// alone: another starter of the job may run on this host.
pub fn kill_job_processes_in(job: JobUuid, dir: &Path) -> io::Result<usize> {
    let dir = std::fs::canonicalize(dir)?;
    let is_here =
        |named: PathBuf| named == dir || std::fs::canonicalize(named).is_ok_and(|named| named == dir);
    kill_matching_processes(|pid| {
        tag::read_job_tag(pid).is_some_and(|tag| tag.job == job)
            && tag::spool_dir_of_process(pid).is_some_and(is_here)
    })
}

/// Kills the processes that carry the tag of one attempt. Returns how many were killed.
pub fn kill_attempt_processes(job: JobUuid, subtask: SubtaskId, attempt: Attempt) -> io::Result<usize> {
    let wanted = tag::ProcessJobTag { job, subtask: Some(subtask), attempt: Some(attempt) };
    kill_matching_processes(|pid| tag::read_job_tag(pid) == Some(wanted))
}

fn kill_matching_processes(is_selected: impl Fn(Pid) -> bool) -> io::Result<usize> {
    let ancestors = self_and_ancestors();
    let (mut killed, mut last_change) = (0, Instant::now());
    let mut seen = HashSet::new();
    loop {
        let mut found = Vec::new();
        for pid in children::all_pids()? {
            if ancestors.contains(&pid) {
                continue;
            }
            // Open the pidfd before the check: if the process ID is reused in between, the pidfd refers to
            // the dead process.
            let Ok(fd) = PidFd::open(pid) else { continue };
            if is_selected(pid) && fd.kill().is_ok() {
                found.push(fd);
                if seen.insert(pid) {
                    killed += 1;
                    last_change = Instant::now();
                }
            }
        }
        let Some(first) = found.first() else { return Ok(killed) };
        if last_change.elapsed() > SWEEP_STALL_TIMEOUT {
            return Err(Errno::ETIMEDOUT.into());
        }
        first.wait_for_exit(RESCAN_INTERVAL_MS);
    }
}

/// Kills everything in the job's control groups, including processes that have cleared their environment.
///
/// # Errors
/// When a group cannot be read, or some processes are stuck in the kernel (ETIMEDOUT).
pub fn kill_job_cgroups(job: JobUuid) -> io::Result<usize> {
    let ancestors = self_and_ancestors();
    // A group that contains this process belongs to an outer run, in which this process is a rank.
    let others = JobCgroup::find_for_job(job)
        .into_iter()
        .filter(|group| !ancestors.iter().any(|pid| group.contains(*pid)));
    others.map(|group| group.kill()).chain([crate::cgroup::ranks::kill_leftover_cgroups(job, None)]).sum()
}

/// This process and all its ancestors.
fn self_and_ancestors() -> Vec<Pid> {
    std::iter::successors(Some(nix::unistd::getpid()), |pid| {
        children::parent_of(*pid).filter(|parent| parent.as_raw() > 0)
    })
    .collect()
}
