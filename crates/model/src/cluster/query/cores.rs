//! The cores of a node, and the attempts that run there.

use crate::{CpuSet, SubtaskId, Topology};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct NodeCores {
    /// `None` until the node registers.
    pub topology: Option<Topology>,
    pub running: Vec<CoreOccupant>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CoreOccupant {
    pub job: u64,
    pub subtask: SubtaskId,
    /// The attempt's CPUs; empty if unbound.
    pub cpus: CpuSet,
}
