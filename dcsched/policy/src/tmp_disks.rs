//! The local scratch of nodes, by which `--tmp` selects them. As in Slurm, jobs do not use it up.

use dc_model::syntax::size::format_size;
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeTmpDisks {
    bytes_by_node: BTreeMap<String, u64>,
    /// The scratch of the nodes that are not in `bytes_by_node`.
    default_bytes: u64,
    largest_bytes: u64,
}

impl NodeTmpDisks {
    #[must_use]
    pub fn new(default_bytes: u64, bytes_by_node: BTreeMap<String, u64>) -> Self {
        let largest_bytes = bytes_by_node.values().copied().fold(default_bytes, u64::max);
        Self { bytes_by_node, default_bytes, largest_bytes }
    }

    /// Whether any node has scratch. At other sites `--tmp` has no effect.
    pub fn is_scheduled(&self) -> bool {
        self.largest_bytes > 0
    }

    pub fn bytes_of(&self, node: &str) -> u64 {
        self.bytes_by_node.get(node).copied().unwrap_or(self.default_bytes)
    }

    pub fn listed_nodes(&self) -> impl Iterator<Item = &String> {
        self.bytes_by_node.keys()
    }

    pub fn is_enough_on(&self, node: &str, wanted_bytes: u64) -> bool {
        wanted_bytes == 0 || !self.is_scheduled() || self.bytes_of(node) >= wanted_bytes
    }

    pub fn is_enough_by_default(&self, wanted_bytes: u64) -> bool {
        !self.is_scheduled() || self.default_bytes >= wanted_bytes
    }

    /// Says why a job is refused, if it wants more than any node has.
    pub fn refusal_reason(&self, wanted_bytes: u64) -> Option<String> {
        if !self.is_scheduled() || wanted_bytes <= self.largest_bytes {
            return None;
        }
        let wanted = format_size(wanted_bytes);
        let largest = format_size(self.largest_bytes);
        Some(format!("--tmp {wanted}: no node has that much local scratch: ask for at most {largest}"))
    }
}
