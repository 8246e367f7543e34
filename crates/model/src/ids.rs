//! Identifiers: subtasks, attempts, ranks, jobs, nodes, steps and instants, each a type of its own.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use serde::{Deserialize, Serialize};
use std::fmt;

/// An instant on the job's own monotonic axis, in nanoseconds.
pub type Tick = u64;

/// A kernel's own time step counter; increases within a subtask.
pub type KernelStep = u64;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $inner:ty) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// A subtask of a job, counted from 0. All durable data is keyed by it, never by rank.
    SubtaskId, u32
}
number! {
    /// The number of one execution of a subtask: 1, 2, 3 … 0 means none yet. Durable data carries it, so that data of
    /// older attempts can be rejected.
    Attempt, u32
}
number! {
    /// One of the job's N ranks, 0 … N-1.
    Rank, u32
}

/// Defines a number that a scheduler gives out, from 1 on. `Debug` prints it bare, as logs and transcripts have it.
macro_rules! serial_number {
    ($(#[$doc:meta])* $name:ident, $inner:ty) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        pub struct $name(pub $inner);

        impl $name {
            /// The number that is never given out. It is the default.
            pub const NONE: Self = Self(0);
            /// The lower bound of a range over all numbers.
            pub const MIN: Self = Self(0);
            /// The upper bound of a range over all numbers.
            pub const MAX: Self = Self(<$inner>::MAX);

            /// The number after this one.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

serial_number! {
    /// A job's number, as users see it and the journal stores it. It is never reused. A number that a user has typed is
    /// a plain `u64`, because it may also be that of an array's task.
    JobId, u64
}
serial_number! {
    /// A node's number in the scheduler's journal. It is never reused. A job's own core and its decisions, which also
    /// exist without a cluster, have it as a plain `u32`.
    NodeId, u32
}

impl NodeId {
    /// The id as an index into a dense vector.
    #[must_use]
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

impl SubtaskId {
    /// The id as an index into a dense vector.
    #[must_use]
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

impl Attempt {
    /// The attempt after this one.
    ///
    /// # Panics
    /// After 2^32 - 1 attempts, which the limit on restarts rules out.
    #[must_use]
    pub fn next(self) -> Self {
        #[allow(clippy::expect_used)] // A programmer's error: restarts are bounded.
        Self(self.0.checked_add(1).expect("attempts are bounded by --restarts"))
    }
}

/// Identifies a checkpoint of a subtask by attempt and step. The newest checkpoint compares greatest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Restart {
    /// The attempt that wrote the checkpoint.
    pub attempt: Attempt,
    /// The kernel's step at the checkpoint.
    pub step: KernelStep,
}

impl fmt::Display for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "step {} of attempt {}", self.step, self.attempt)
    }
}

/// A job's unique name, used in every file: 128 random bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct JobUuid(pub [u8; 16]);

impl JobUuid {
    /// A short number for display: the first 32 bits. Unlike the UUID, it may repeat over time.
    #[must_use]
    pub fn short_id(self) -> u64 {
        u64::from(u32::from_be_bytes([self.0[0], self.0[1], self.0[2], self.0[3]]))
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = HEXLOWER_PERMISSIVE.decode(text.replace('-', "").as_bytes()).ok()?;
        bytes.try_into().ok().filter(|_| text.len() == 36).map(Self)
    }
}

impl fmt::Display for JobUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut digits = [0; 32];
        let hex = HEXLOWER.encode_mut_str(&self.0, &mut digits);
        write!(f, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }
}

impl fmt::Debug for JobUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuid_text_round_trips() {
        let uuid = JobUuid([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 255]);
        assert_eq!(uuid.to_string(), "00010203-0405-0607-0809-0a0b0c0d0eff");
        assert_eq!(JobUuid::parse(&uuid.to_string()), Some(uuid));
        assert_eq!(uuid.short_id(), 0x0001_0203);
        assert_eq!(JobUuid::parse("00010203"), None);
        assert_eq!(JobUuid::parse("g0010203-0405-0607-0809-0a0b0c0d0eff"), None);
    }

    #[test]
    fn jobs_and_nodes_print_as_bare_numbers() {
        assert_eq!(format!("{0} {0:?} {0:04} {0:<3?}|", JobId(12)), "12 12 0012 12 |");
        assert_eq!(format!("{0} {0:#?} {0:3} {0:03?}", NodeId(7)), "7 7   7 007");
    }

    #[test]
    fn checkpoints_order_by_attempt_then_step() {
        let at = |attempt, step| Restart { attempt: Attempt(attempt), step };
        assert!(at(2, 10) > at(1, 100));
        assert!(at(2, 11) > at(2, 10));
    }
}
