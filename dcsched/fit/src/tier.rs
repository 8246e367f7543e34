//! The order in which nodes are preferred, before their free cores count.

use crate::amounts::count_gpus;
use dc_model::cluster::NodeSize;

/// Memory for each core from which a node is in the second class; each further class begins at twice as much. Common
/// sizes are powers of two or half as much again, less what the system keeps, and so are far from these limits.
const MEMORY_CLASS_BYTES: u64 = 5 << 28;

/// How long a node is saved for the jobs that need it: a job takes nodes of a higher tier only if the lower ones are
/// not enough.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct NodeTier {
    weight: u32,
    has_gpus: bool,
    memory_class: u8,
    /// A job that starts there would have to move soon, or would delay the reboot.
    pub awaits_reboot: bool,
}

impl NodeTier {
    pub fn new(weight: u32, size: &NodeSize) -> Self {
        let classes = size.mem_bytes / u64::from(size.cores.max(1)) / MEMORY_CLASS_BYTES;
        let memory_class = match classes.checked_ilog2() {
            Some(log) => log as u8 + 1,
            None => 0,
        };
        Self { weight, has_gpus: count_gpus(&size.devices) > 0, memory_class, awaits_reboot: false }
    }
}
