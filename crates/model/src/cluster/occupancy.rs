//! A job's *occupancy* of a node lasts from before its prolog until after its epilog. Each run of a script or of an
//! array's task has one on each of its nodes, whether or not anything is launched there; so has any other job, from its
//! first launch on a node until it has no core there. Jobs inside an allocation have none of their own.
//!
//! Only a node that sends [`OccupancyReport::List`] after its welcome gets orders for occupancies. It keeps them on its
//! disk, and the scheduler journals none. docs/design/occupancy-states.md has the tables.

use crate::codec::{BoundedList, BoundedText};
use crate::stored::StoredFormat;
use crate::wire::fields::{CutText, Texts};
use crate::{CpuSet, GresDevice, JobId, JobUuid, layouts};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Occupancy {
    /// Unique on the node.
    pub number: u64,
    pub job: JobId,
    pub uuid: JobUuid,
    /// The index of an array's task.
    pub task: Option<u32>,
    pub uid: u32,
    /// All that the job has had of the node during this occupancy.
    pub cpus: CpuSet,
    pub devices: Vec<GresDevice>,
    pub mem_bytes: u64,
}

/// How a job has ended, in the encoding of wait(2).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobWaitStatus {
    pub own: u16,
    /// The highest among the job's steps.
    pub of_steps: u16,
}

/// An occupancy as a node stores it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OccupancyRecord {
    pub occupancy: Occupancy,
    /// False for a job that ran on the node before it asked for occupancies.
    pub needs_prolog: bool,
    /// The hooks' variables that only the scheduler knows, `NAME=value` each.
    #[serde(with = "Texts::<{ 1 << 20 }>")]
    pub variables: Vec<String>,
    /// Set once the job has left the node.
    pub end: Option<JobWaitStatus>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OccupancyOrder {
    /// Begins an occupancy, or replaces its resources and variables because it has grown.
    Begin(Box<OccupancyRecord>),
    /// The job has left the node: its epilog is due.
    End { number: u64, status: JobWaitStatus },
    /// The scheduler has dealt with [`OccupancyPhase::Done`].
    Forget { number: u64 },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum OccupancyPhase {
    Prolog,
    Running,
    Epilog,
    Done,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OccupancyState {
    pub phase: OccupancyPhase,
    /// Why the prolog or the epilog has failed; empty if neither has.
    #[serde(with = "CutText::<4096>")]
    pub failure: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OccupancyReport {
    /// All occupancies that the node has.
    List(Vec<(Occupancy, OccupancyState)>),
    Changed {
        number: u64,
        state: OccupancyState,
    },
}

type HookVariables = BoundedList<BoundedText<{ 1 << 20 }>>;

layouts! { StoredFormat;
    struct Occupancy { number, job, uuid, task, uid, cpus, devices, mem_bytes }
    struct JobWaitStatus { own, of_steps }
    struct OccupancyRecord { occupancy, needs_prolog, variables: HookVariables, end }
}
