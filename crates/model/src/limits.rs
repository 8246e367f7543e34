//! Process attributes inherited from the parent besides environment and directory: resource limits and the
//! umask.

use crate::codec::Format;
use crate::layouts;

/// The limits of one resource; `u64::MAX` means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limit {
    /// The resource's `RLIMIT_*` number on this system.
    pub resource: u8,
    pub soft: u64,
    /// The bound up to which the soft limit may be raised.
    pub hard: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Limits {
    /// Permissions that are removed from new files.
    pub umask: u32,
    /// Sorted by resource number.
    pub list: Vec<Limit>,
}

fn is_possible(limits: &Limits) -> bool {
    limits.umask <= 0o777
        && limits.list.is_sorted_by(|a, b| a.resource < b.resource)
        && limits.list.iter().all(|limit| limit.soft <= limit.hard)
}

layouts! { [F: Format] F;
    struct Limit { resource, soft, hard }
    struct Limits if is_possible else "limit" { umask, list }
}
