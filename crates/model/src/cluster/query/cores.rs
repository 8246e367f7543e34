//! The cores of a node, and the attempts that run there.

use crate::wire::WireFormat;
use crate::{CpuSet, SubtaskId, Topology, layouts};

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeCores {
    /// `None` until the node registers.
    pub topology: Option<Topology>,
    pub running: Vec<CoreOccupant>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CoreOccupant {
    pub job: u64,
    pub subtask: SubtaskId,
    /// The attempt's CPUs; empty if unbound.
    pub cpus: CpuSet,
}

layouts! { WireFormat;
    struct NodeCores { topology, running }
    struct CoreOccupant { job, subtask, cpus }
}
