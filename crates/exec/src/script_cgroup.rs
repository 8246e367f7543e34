//! The control group that a script shares with its steps: `dc-UUID.….script`. Where the script runs, it is in the
//! group of the script's job, `dc-UUID`. On its other nodes it is beside the jobs' groups, and belongs to root.

use crate::cgroup::{
    JobCgroupParent, SUBTREE_CONTROL_FILE, open_cgroup, open_owned_cgroup, read_cgroup_file,
    write_cgroup_file,
};
use crate::directory::JobsRootDir;
use crate::login::LOGIN_CGROUP_SUFFIX;
use crate::request::is_valid_file_name;
use nix::dir::Dir;
use nix::fcntl::{AtFlags, OFlag};
use nix::sys::stat::{Mode, fstatat};
use std::os::fd::OwnedFd;

pub const SCRIPT_CGROUP_SUFFIX: &str = ".script";
/// The lowest memory limit of a control group; with less, an exec may fail.
const MEMORY_LIMIT_BYTES_MIN: u64 = 8 << 20;

/// Limits a group's memory and forbids swap. `set` writes one of its files.
pub fn set_memory_limit<E>(
    is_v2: bool,
    bytes: u64,
    set: impl Fn(&str, &str) -> Result<(), E>,
) -> Result<(), E> {
    let bytes = bytes.max(MEMORY_LIMIT_BYTES_MIN).to_string();
    let memory = || set(if is_v2 { "memory.max" } else { "memory.limit_in_bytes" }, &bytes);
    let first = memory();
    // Not every kernel accounts swap.
    let _ = if is_v2 { set("memory.swap.max", "0") } else { set("memory.memsw.limit_in_bytes", &bytes) };
    // In version 1 a limit can be raised only after that with swap.
    first.or_else(|_| memory())
}

/// Splits `GROUP/REST` in a request, if GROUP is the name of a script's group.
pub fn split_script_cgroup(text: &str) -> Option<(&str, &str)> {
    text.split_once('/').filter(|(name, _)| {
        name.starts_with("dc-") && name.ends_with(SCRIPT_CGROUP_SUFFIX) && is_valid_file_name(name)
    })
}

/// Parses `GROUP/BYTES` in the request to start a step.
pub fn parse_script_limit(text: &str) -> Option<(&str, u64)> {
    let (name, digits) = split_script_cgroup(text)?;
    Some((name, digits.parse::<u64>().ok().filter(|bytes| bytes.to_string() == digits)?))
}

/// Opens or creates a script's group; `None` if the hierarchy does not limit memory.
pub fn open_script_cgroup(
    parent: &JobCgroupParent,
    (name, bytes): (&str, u64),
    uid: u32,
) -> nix::Result<Option<OwnedFd>> {
    let enabled = read_cgroup_file(&parent.fd, SUBTREE_CONTROL_FILE).unwrap_or_default();
    let enabled = String::from_utf8_lossy(&enabled);
    if !enabled.contains("memory") && read_cgroup_file(&parent.fd, "memory.limit_in_bytes").is_err() {
        return Ok(None);
    }
    let of_job = open_owned_cgroup(&parent.fd, name.split('.').next().unwrap_or(name), uid)?;
    if let Some(group) = of_job.and_then(|job| open_cgroup(&job, name).ok()) {
        // An earlier task of the array may have left the group, with another limit.
        set_memory_limit(parent.is_v2, bytes, |file, value| write_cgroup_file(&group, file, value))?;
        return Ok(Some(group));
    }
    let group = parent.create(&parent.fd, name, 0)?;
    set_memory_limit(parent.is_v2, bytes, |file, value| write_cgroup_file(&group, file, value))?;
    // Only version 2 can protect memory.
    let _ = write_cgroup_file(&group, "memory.low", bytes.to_string());
    // Only version 1 has it, and from Linux 5.11 it is always on.
    let _ = write_cgroup_file(&group, "memory.use_hierarchy", "1");
    for controller in enabled.split_whitespace() {
        write_cgroup_file(&group, SUBTREE_CONTROL_FILE, format!("+{controller}"))?;
    }
    Ok(Some(group))
}

/// The paths of the scripts' groups that may hold a step of this user. Those that only root can change come first.
pub fn script_cgroup_paths(top: &OwnedFd, uid: u32) -> Vec<String> {
    let is_script = |name: &String| name.ends_with(SCRIPT_CGROUP_SUFFIX);
    let (mut paths, jobs): (Vec<_>, Vec<_>) = subgroup_names(top).into_iter().partition(is_script);
    for job in jobs {
        if let Ok(Some(group)) = open_owned_cgroup(top, &job, uid) {
            paths
                .extend(subgroup_names(&group).into_iter().filter(is_script).map(|it| format!("{job}/{it}")));
        }
    }
    paths
}

/// Whether a job's group contains that of a step, or of ssh logins, which is not removed yet.
pub fn holds_step(job: &OwnedFd, jobs: &JobsRootDir) -> bool {
    let scripts = subgroup_names(job).into_iter().filter(|name| name.ends_with(SCRIPT_CGROUP_SUFFIX));
    scripts.flat_map(|name| open_cgroup(job, &name)).any(|script| {
        let is_login = |name: &str| {
            name.ends_with(LOGIN_CGROUP_SUFFIX) && matches!(open_owned_cgroup(&script, name, 0), Ok(Some(_)))
        };
        subgroup_names(&script).iter().any(|name| has_job_directory(name, jobs) || is_login(name))
    })
}

pub fn has_job_directory(cgroup_name: &str, jobs: &JobsRootDir) -> bool {
    let uuid = cgroup_name.strip_prefix("dc-").filter(|it| is_valid_file_name(it));
    uuid.is_some_and(|uuid| fstatat(&jobs.0, uuid, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok())
}

pub fn subgroup_names(group: &OwnedFd) -> Vec<String> {
    let listing = Dir::openat(group, ".", OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty());
    let entries = listing.into_iter().flatten().map_while(Result::ok);
    let names = entries.filter_map(|entry| entry.file_name().to_str().ok().map(str::to_owned));
    names.filter(|name| name.starts_with("dc-")).collect()
}
