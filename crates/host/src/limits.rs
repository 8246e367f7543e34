//! Resource limits, the umask and the group: recorded when a job starts, and restored on its nodes, or when it is resumed
//! from another shell.

use dc_model::node::limits::LimitSet;
use dc_model::{ProcessLimits, ResourceLimit};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{User, getegid, geteuid, getgroups};

/// All resource limits of Linux, by number, with the names used by a shell's `ulimit`.
const RLIMIT_NAMES: [(Resource, &str); 16] = [
    (Resource::RLIMIT_CPU, "cpu time"),
    (Resource::RLIMIT_FSIZE, "file size"),
    (Resource::RLIMIT_DATA, "data size"),
    (Resource::RLIMIT_STACK, "stack size"),
    (Resource::RLIMIT_CORE, "core file size"),
    (Resource::RLIMIT_RSS, "resident memory"),
    (Resource::RLIMIT_NPROC, "processes"),
    (Resource::RLIMIT_NOFILE, "open files"),
    (Resource::RLIMIT_MEMLOCK, "locked memory"),
    (Resource::RLIMIT_AS, "virtual memory"),
    (Resource::RLIMIT_LOCKS, "file locks"),
    (Resource::RLIMIT_SIGPENDING, "pending signals"),
    (Resource::RLIMIT_MSGQUEUE, "message queues"),
    (Resource::RLIMIT_NICE, "nice"),
    (Resource::RLIMIT_RTPRIO, "real-time priority"),
    (Resource::RLIMIT_RTTIME, "real-time cpu time"),
];

/// Reads the resource limits and the umask of this process. Call it before other threads start: the umask can only be
/// read by changing it twice.
#[must_use]
pub fn current_limits() -> ProcessLimits {
    let list = RLIMIT_NAMES.iter().filter_map(|(resource, _)| {
        let (soft, hard) = getrlimit(*resource).ok()?;
        Some(ResourceLimit { resource: *resource as u8, soft, hard })
    });
    let mask = umask(Mode::from_bits_truncate(0o077));
    umask(mask);
    let mut limits = ProcessLimits { umask: mask.bits(), rlimits: list.collect() };
    limits.set_group(changed_group());
    limits
}

/// The group of this process, unless it is that of the user's account.
fn changed_group() -> Option<u32> {
    let gid = getegid();
    // A user who has only a personal group needs no question to the directory service.
    if gid.as_raw() == geteuid().as_raw() && getgroups().ok()?.iter().all(|other| *other == gid) {
        return None;
    }
    let account = User::from_uid(geteuid()).ok()??;
    if account.gid == gid { None } else { Some(gid.as_raw()) }
}

/// Sets the limits of this process, which its children inherit. A value that the system does not permit is replaced by
/// the nearest one, and a warning is returned. As in Slurm, a node keeps its hard limits.
#[must_use]
pub fn apply_limits(limits: &ProcessLimits, is_node: bool) -> Vec<String> {
    umask(Mode::from_bits_truncate(limits.umask));
    let mut limits = limits.clone();
    if is_node {
        limits.choose(LimitSet::DEFAULT);
    }
    let mut warnings = Vec::from_iter(limits.rlimits.iter().filter_map(|limit| apply_limit(*limit, is_node)));
    warnings.extend(group_warning(&limits));
    warnings
}

/// The beginning of the warning that a job lacks its submitter's group.
pub const OTHER_GROUP_NOTICE: &str = "the job began with group";

/// Returns a warning if this process lacks the submitter's group.
#[must_use]
pub fn group_warning(limits: &ProcessLimits) -> Option<String> {
    let group = limits.group()?;
    let own = getegid().as_raw();
    if group == own {
        return None;
    }
    Some(format!("{OTHER_GROUP_NOTICE} {group}, which it cannot have here: its files get group {own}"))
}

/// Returns a warning if the limit is out of reach.
fn apply_limit(wanted: ResourceLimit, is_node: bool) -> Option<String> {
    let (resource, name) = RLIMIT_NAMES.iter().find(|(resource, _)| *resource as u8 == wanted.resource)?;
    let (soft, hard) = getrlimit(*resource).ok()?;
    let wanted_hard = if is_node { hard } else { wanted.hard };
    if (soft, hard) == (wanted.soft, wanted_hard) || setrlimit(*resource, wanted.soft, wanted_hard).is_ok() {
        return None;
    }
    let reachable = wanted.soft.min(hard);
    let reached =
        if setrlimit(*resource, reachable, hard.min(wanted_hard)).is_ok() { reachable } else { soft };
    // Linux ignores the limit on resident memory, and derives that on processes from each host's memory.
    if reached == wanted.soft
        || *resource == Resource::RLIMIT_RSS
        || is_node && *resource == Resource::RLIMIT_NPROC
    {
        return None;
    }
    Some(format!(
        "the job began with a limit of {} on {name}; here only {} is allowed",
        format_limit(wanted.soft),
        format_limit(reached)
    ))
}

fn format_limit(limit: u64) -> String {
    if limit == u64::MAX { "none".to_owned() } else { limit.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn current_limits_are_complete_and_apply_without_warning() {
        let own = current_limits();
        assert_eq!(own.rlimits.len(), RLIMIT_NAMES.len() + usize::from(own.group().is_some()));
        assert!(own.rlimits.is_sorted_by_key(|limit| limit.resource));
        assert_eq!(apply_limits(&own, false), Vec::<String>::new());
        assert_eq!(super::current_limits(), own);
        let mut of_login = own.clone();
        of_login.rlimits[Resource::RLIMIT_MEMLOCK as usize].soft = 0;
        assert_eq!(apply_limits(&of_login, true), Vec::<String>::new());
        assert_eq!(super::current_limits(), own, "a node keeps its locked memory");
    }
}
