//! The names of nodes in messages, listings and the log.

use dcsched_core::cluster::{Cluster, JobId, NodeId};

/// A node's name, or its number if it has been forgotten.
pub fn node_name(core: &Cluster, node: NodeId) -> String {
    match core.tables().node(node) {
        Some(view) => view.name().to_owned(),
        None => format!("node {node}"),
    }
}

/// The names of the nodes of an array's task whose script runs on `first`, beginning with that one.
pub fn node_names_of_task(core: &Cluster, array: JobId, index: u32, first: NodeId) -> Vec<String> {
    let mut names = vec![node_name(core, first)];
    for held in core.tables().nodes_of_script(array, Some(index), first) {
        if held.node != first {
            names.push(node_name(core, held.node));
        }
    }
    names
}
