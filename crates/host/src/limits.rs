//! Resource limits and the umask: recorded when a job starts, and restored when it is resumed from another
//! shell.

use dc_model::{ProcessLimits, ResourceLimit};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};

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
    ProcessLimits { umask: mask.bits(), rlimits: list.collect() }
}

/// Sets the limits of this process, which its children inherit. A value that the system does not permit is replaced by
/// the nearest one, and a warning is returned. A cluster node keeps its own limit on locked memory, which its network
/// needs and a login host lacks.
#[must_use]
pub fn apply_limits(limits: &ProcessLimits, is_node: bool) -> Vec<String> {
    umask(Mode::from_bits_truncate(limits.umask));
    let is_taken = |limit: &&ResourceLimit| !is_node || limit.resource != Resource::RLIMIT_MEMLOCK as u8;
    limits.rlimits.iter().filter(is_taken).filter_map(|limit| try_apply_limit(*limit).err()).collect()
}

fn try_apply_limit(wanted: ResourceLimit) -> Result<(), String> {
    let known = RLIMIT_NAMES.iter().find(|(resource, _)| *resource as u8 == wanted.resource);
    let Some((resource, name)) = known else { return Ok(()) };
    let Ok((soft, hard)) = getrlimit(*resource) else { return Ok(()) };
    if (soft, hard) == (wanted.soft, wanted.hard) || setrlimit(*resource, wanted.soft, wanted.hard).is_ok() {
        return Ok(());
    }
    let reachable = wanted.soft.min(hard);
    let set = setrlimit(*resource, reachable, hard.min(wanted.hard));
    if set.is_ok() && reachable == wanted.soft || *resource == Resource::RLIMIT_RSS {
        // Either only the hard limit is lower than before, or this is RSS, which Linux ignores and Slurm sets on each
        // node.
        return Ok(());
    }
    let now = if set.is_ok() { reachable } else { soft };
    Err(format!(
        "the job began with a limit of {} on {name}; here only {} is allowed",
        format_limit(wanted.soft),
        format_limit(now)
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
        assert_eq!(own.rlimits.len(), RLIMIT_NAMES.len());
        assert!(own.rlimits.is_sorted_by_key(|limit| limit.resource));
        assert_eq!(apply_limits(&own, false), Vec::<String>::new());
        assert_eq!(super::current_limits(), own);
        let none = ResourceLimit { resource: Resource::RLIMIT_MEMLOCK as u8, soft: 0, hard: 0 };
        assert_eq!(
            apply_limits(&ProcessLimits { rlimits: vec![none], ..own.clone() }, true),
            Vec::<String>::new()
        );
        assert_eq!(super::current_limits(), own, "a node keeps its locked memory");
    }
}
