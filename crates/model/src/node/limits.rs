//! Process attributes inherited from the parent besides environment and directory: resource limits and the
//! umask.

use crate::codec::ByteFormat;
use crate::layouts;

/// The limits of one resource; `u64::MAX` means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResourceLimit {
    /// The resource's `RLIMIT_*` number on this system.
    pub resource: u8,
    pub soft: u64,
    /// The bound up to which the soft limit may be raised.
    pub hard: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ProcessLimits {
    /// Permissions that are removed from new files.
    pub umask: u32,
    /// Sorted by resource number.
    pub rlimits: Vec<ResourceLimit>,
}

fn is_valid(limits: &ProcessLimits) -> bool {
    limits.umask <= 0o777
        && limits.rlimits.is_sorted_by(|a, b| a.resource < b.resource)
        && limits.rlimits.iter().all(|limit| limit.soft <= limit.hard)
}

layouts! { [F: ByteFormat] F;
    struct ResourceLimit { resource, soft, hard }
    struct ProcessLimits if is_valid else "limit" { umask, rlimits }
}
