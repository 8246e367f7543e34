//! The priorities and expected starts of pending jobs: what sprio and `squeue --start` show.

use serde::{Deserialize, Serialize};

/// The terms of a job's priority, each with its weight applied.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct PriorityFactors {
    pub age: u64,
    pub size: u64,
    pub fair_share: u64,
    pub queue: u64,
    pub qos: u64,
    /// What an operator has added.
    pub boost: u64,
    /// What the job's user has taken off. A command has it from the job's request, so no reply carries it.
    #[serde(skip)]
    pub nice: i32,
}

impl PriorityFactors {
    #[must_use]
    pub fn sum_less_nice(self) -> i64 {
        let sum = self.age + self.size + self.fair_share + self.queue + self.qos + self.boost;
        sum.cast_signed() - i64::from(self.nice)
    }

    /// The priority that lists show.
    #[must_use]
    pub fn sum(self) -> u64 {
        self.sum_less_nice().max(0).cast_unsigned()
    }
}

/// When and where a pending job, or the next task of an array, is expected to start.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ExpectedStart {
    pub job: u64,
    /// In ms since 1970.
    pub start_ms: u64,
    pub nodes: Vec<String>,
}
