//! The limits of dc-queues(7). A limit is a scope, a resource and a number.

use crate::codec::{BoundedText, ByteFormat};
use crate::syntax::size::format_size;
use crate::{TimeSpec, layouts};
use std::collections::BTreeMap;
use std::fmt;

/// How many types of GPUs the limits of a site may name.
pub const LIMITED_GPU_TYPES_MAX: usize = 10;

/// Which of the jobs of a queue, account or QOS are counted together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LimitScope {
    /// One job, or one task of an array.
    Job,
    User,
    Account,
    Total,
}

impl LimitScope {
    pub const ALL: [Self; 4] = [Self::Job, Self::User, Self::Account, Self::Total];

    /// The key of dc.toml that has the limits of this scope.
    #[must_use]
    pub fn key(self) -> &'static str {
        match self {
            Self::Job => "per_job",
            Self::User => "per_user",
            Self::Account => "per_account",
            Self::Total => "total",
        }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LimitResource {
    /// Jobs that have not ended. An array counts once.
    Jobs,
    /// Jobs and tasks of arrays that have not ended.
    Submitted,
    Subtasks,
    /// The size of job records.
    Bytes,
    /// Jobs and tasks of arrays that have cores.
    Running,
    Cores,
    /// In bytes.
    Memory,
    /// A node counts once, however many of the jobs share it.
    Nodes,
    Gpus,
    GpusOfType(String),
    Shards,
    /// The time limit, in ms.
    Time,
}

impl LimitResource {
    /// Parses the name of a resource that any table of dc.toml may limit.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        if let Some(gpu_type) = name.strip_prefix("gpus:") {
            let is_word = gpu_type.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
            if !is_word || !(1..=64).contains(&gpu_type.len()) {
                return None;
            }
            return Some(Self::GpusOfType(gpu_type.to_ascii_lowercase()));
        }
        let plain = [
            Self::Jobs,
            Self::Submitted,
            Self::Running,
            Self::Cores,
            Self::Memory,
            Self::Nodes,
            Self::Gpus,
            Self::Shards,
            Self::Time,
        ];
        plain.into_iter().find(|resource| resource.to_string() == name)
    }

    /// Whether a limit on this resource has a meaning in a scope.
    #[must_use]
    pub fn has_scope(&self, scope: LimitScope) -> bool {
        match self {
            Self::Time => scope == LimitScope::Job,
            Self::Jobs | Self::Submitted | Self::Running => scope != LimitScope::Job,
            _ => true,
        }
    }

    /// An amount of this resource as dc.toml has it, without quotation marks.
    #[must_use]
    pub fn format_amount(&self, amount: u64) -> String {
        match self {
            Self::Memory => format_size(amount),
            Self::Time => TimeSpec { ms: amount }.to_string(),
            _ => amount.to_string(),
        }
    }
}

impl fmt::Display for LimitResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Self::Jobs => "jobs",
            Self::Submitted => "submitted",
            Self::Subtasks => "subtasks",
            Self::Bytes => "bytes",
            Self::Running => "running",
            Self::Cores => "cores",
            Self::Memory => "memory",
            Self::Nodes => "nodes",
            Self::Gpus => "gpus",
            Self::GpusOfType(gpu_type) => return write!(f, "gpus:{gpu_type}"),
            Self::Shards => "shards",
            Self::Time => "time",
        };
        f.write_str(name)
    }
}

/// The kinds of tables of dc.toml that have limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LimitTable {
    Site,
    Queue,
    Account,
    User,
    Qos,
}

impl LimitTable {
    /// The key of its own that a limit has in this table, such as `cores_per_user`.
    #[must_use]
    pub fn short_key(self, scope: LimitScope, resource: &LimitResource) -> Option<String> {
        use LimitResource::{Bytes, Cores, Gpus, Jobs, Running, Subtasks, Time};
        let suffix = match (self, scope, resource) {
            (Self::Queue | Self::Account | Self::Qos, LimitScope::Job, Time) => {
                return Some("time_max".to_owned());
            }
            (Self::Queue | Self::Account | Self::Qos, LimitScope::User, Jobs | Running | Cores | Gpus) => {
                "_per_user"
            }
            (Self::Queue, LimitScope::Account, Jobs | Cores | Gpus) => "_per_account",
            (Self::Site, LimitScope::User, Jobs | Subtasks | Bytes | Cores | Gpus)
            | (Self::Account, LimitScope::Total, Jobs | Cores | Gpus)
            | (Self::Qos, LimitScope::Total, Cores | Gpus) => "",
            _ => return None,
        };
        Some(format!("{resource}{suffix}"))
    }

    /// The short key of a limit, or else a key such as `per_user.memory`.
    #[must_use]
    pub fn key(self, scope: LimitScope, resource: &LimitResource) -> String {
        match self.short_key(scope, resource) {
            Some(key) => key,
            None => format!("{}.{resource}", scope.key()),
        }
    }
}

/// The limits of one queue, account, user or QOS, or of the site.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Limits {
    maxima: BTreeMap<(LimitScope, LimitResource), u64>,
}

impl Limits {
    #[must_use]
    pub fn get(&self, scope: LimitScope, resource: LimitResource) -> Option<u64> {
        self.maxima.get(&(scope, resource)).copied()
    }

    /// Sets a limit, or removes it.
    pub fn set(&mut self, scope: LimitScope, resource: LimitResource, max: Option<u64>) {
        match max {
            Some(max) => self.maxima.insert((scope, resource), max),
            None => self.maxima.remove(&(scope, resource)),
        };
    }

    /// Adds a limit. Of two limits on the same resource in the same scope, the lower one stays.
    pub fn add(&mut self, scope: LimitScope, resource: LimitResource, max: u64) {
        let known = self.maxima.entry((scope, resource)).or_insert(max);
        *known = max.min(*known);
    }

    pub fn iter(&self) -> impl Iterator<Item = (LimitScope, &LimitResource, u64)> {
        self.maxima.iter().map(|((scope, resource), max)| (*scope, resource, *max))
    }

    /// The longest time limit of a job, in ms.
    #[must_use]
    pub fn time_max_ms(&self) -> Option<u64> {
        self.get(LimitScope::Job, LimitResource::Time)
    }

    /// The types of GPUs that these limits name.
    pub fn gpu_types(&self) -> impl Iterator<Item = &str> {
        self.iter().filter_map(|(_, resource, _)| match resource {
            LimitResource::GpusOfType(gpu_type) => Some(gpu_type.as_str()),
            _ => None,
        })
    }
}

layouts! { [F: ByteFormat] F;
    enum LimitScope: u8, "scope of a limit" { 1 => Job, 2 => User, 3 => Account, 4 => Total }
    enum LimitResource: u8, "resource of a limit" {
        1 => Jobs, 2 => Submitted, 3 => Subtasks, 4 => Bytes, 5 => Running, 6 => Cores, 7 => Memory, 8 => Nodes, 9 => Gpus,
        10 => GpusOfType(gpu_type: BoundedText<64>), 11 => Shards, 12 => Time,
    }
    struct Limits { maxima }
}
