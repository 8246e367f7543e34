//! Process attributes inherited from the parent besides environment and directory: resource limits, the umask
//! and the group.

use crate::codec::ByteFormat;
use crate::layouts;

/// Slurm's names of the limits that can travel to a node, in the order of their numbers on Linux.
pub const PROPAGATED_LIMITS: [&str; 10] =
    ["cpu", "fsize", "data", "stack", "core", "rss", "nproc", "nofile", "memlock", "as"];
/// The group is stored as a limit with this number, which no release takes for a resource.
const GROUP_ENTRY: u8 = u8::MAX;

/// Some of [`PROPAGATED_LIMITS`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LimitSet(u16);

impl LimitSet {
    pub const NONE: Self = Self(0);
    pub const ALL: Self = Self((1 << PROPAGATED_LIMITS.len()) - 1);
    /// A node keeps its own limit on locked memory, which its network needs and a login host lacks.
    pub const DEFAULT: Self = Self::ALL.without(Self(1 << 8));

    /// Parses `all`, `none` or names with commas between, in capitals or not.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut set = Self::NONE;
        for word in text.to_ascii_lowercase().split(',') {
            set.0 |= match word.trim_start_matches("rlimit_") {
                "all" => Self::ALL.0,
                "none" => 0,
                name => 1 << PROPAGATED_LIMITS.iter().position(|known| *known == name)?,
            };
        }
        Some(set)
    }

    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    fn contains(self, resource: usize) -> bool {
        resource < PROPAGATED_LIMITS.len() && self.0 & 1 << resource != 0
    }
}

impl std::fmt::Display for LimitSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut names = Vec::new();
        for (resource, name) in PROPAGATED_LIMITS.into_iter().enumerate() {
            if self.contains(resource) {
                names.push(name);
            }
        }
        if names.is_empty() { f.write_str("none") } else { f.write_str(&names.join(",")) }
    }
}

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

impl ProcessLimits {
    /// The group that the submitter has changed to, as by newgrp.
    #[must_use]
    pub fn group(&self) -> Option<u32> {
        let entry = self.rlimits.iter().find(|limit| limit.resource == GROUP_ENTRY)?;
        u32::try_from(entry.soft).ok()
    }

    pub fn set_group(&mut self, group: Option<u32>) {
        self.rlimits.retain(|limit| limit.resource != GROUP_ENTRY);
        if let Some(gid) = group {
            self.rlimits.push(ResourceLimit { resource: GROUP_ENTRY, soft: gid.into(), hard: gid.into() });
        }
    }

    /// Keeps only the chosen limits. The first choice holds, so that `--propagate` overrules the site's default.
    pub fn choose(&mut self, chosen: LimitSet) {
        // Only a list from which nobody has chosen has limits that never travel.
        let never_travel = PROPAGATED_LIMITS.len() as u8..GROUP_ENTRY;
        if self.rlimits.iter().any(|limit| never_travel.contains(&limit.resource)) {
            self.rlimits
                .retain(|limit| limit.resource == GROUP_ENTRY || chosen.contains(limit.resource.into()));
        }
    }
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
