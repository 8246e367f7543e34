//! The priorities and expected starts of pending jobs: what sprio and `squeue --start` show. Since version 7.

use crate::layouts;
use crate::wire::WireFormat;

/// The terms of a job's priority, each with its weight applied.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PriorityFactors {
    pub age: u64,
    pub size: u64,
    pub fair_share: u64,
    pub queue: u64,
    pub qos: u64,
    /// What an operator has added.
    pub boost: u64,
}

impl PriorityFactors {
    #[must_use]
    pub fn sum(self) -> u64 {
        self.age + self.size + self.fair_share + self.queue + self.qos + self.boost
    }
}

/// When and where a pending job, or the next task of an array, is expected to start.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ExpectedStart {
    pub job: u64,
    /// In ms since 1970.
    pub start_ms: u64,
    pub nodes: Vec<String>,
}

layouts! { WireFormat;
    struct PriorityFactors { age, size, fair_share, queue, qos, boost }
    struct ExpectedStart { job, start_ms, nodes }
}
