//! A job step's request to the script that it runs in. A step is a job whose tasks start together and are never
//! restarted.

use crate::{CpuSet, GresCounts, GresDevice};

/// What a job step requests from the script that it runs in, which is [`crate::cluster::ResourceRequest::allocation`].
/// The step gets `nodes_min` of the nodes in `only`, in that order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StepRequest {
    /// The index of the script's task, if the script is an array.
    pub task: Option<u32>,
    /// Whether the step shares cores and devices with the script's other steps.
    pub overlaps: bool,
    /// Number of consecutive tasks that go to each node in turn; 0: each node gets one block.
    pub plane: u32,
    /// The devices that the step's tasks share on each node; `None`: their own, or else all of the script's.
    pub resources: Option<GresCounts>,
    /// The GPUs that each task of a node sees: one mask per task, with a bit for each of the step's GPUs; the list
    /// repeats for further tasks. Empty: all.
    pub gpu_masks: Vec<u64>,
    /// Memory limit of the step's tasks on each node; 0: the script's.
    pub mem_bytes: u64,
    /// The step's number within the script or task, from 0. The scheduler sets this field and the next two.
    pub number: u32,
    /// The CPUs and devices of an array's task that holds no allocation. No CPUs: the whole node.
    pub cpus: CpuSet,
    pub devices: Vec<GresDevice>,
}
