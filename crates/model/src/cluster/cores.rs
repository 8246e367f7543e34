//! The cores of a node, and the attempts that run there. Since version 6.

use crate::wire::Wire;
use crate::{CpuSet, SubtaskId, Topology, layouts};

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeCores {
    /// `None` until the node registers.
    pub topology: Option<Topology>,
    pub running: Vec<Occupant>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Occupant {
    pub job: u64,
    pub subtask: SubtaskId,
    /// The attempt's CPUs; empty if unbound.
    pub cpus: CpuSet,
}

layouts! { Wire;
    struct NodeCores { topology, running }
    struct Occupant { job, subtask, cpus }
}
