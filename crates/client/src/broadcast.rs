//! Gives a file to a job's nodes before the job is submitted. The job's record names it by its content.

use crate::nodes::Reach;
use dc_model::cluster::data::NodeAddress;
use dc_model::cluster::{NodeRow, NodeState, NodeWants};
use dc_node_client::push::{BroadcastError, Content, broadcast, content};
use dc_sys::files::{FileError, Op};
use std::path::Path;

/// The hash by which a job's record names the file.
pub fn hash(path: &Path) -> Result<[u8; 32], FileError> {
    Ok(content(path)?.hash)
}

/// Sends a file with this hash to the nodes that a job with these wants may run on. Gives those that did not take it,
/// and why: they fetch it from the others when the job comes to them.
///
/// # Errors
/// When the file cannot be read, or no node takes it.
pub fn send(
    path: &Path,
    hash: [u8; 32],
    rows: &[NodeRow],
    wants: &NodeWants,
    reach: &dyn Reach,
) -> Result<Vec<(String, String)>, BroadcastError> {
    let is_there =
        |row: &NodeRow| !row.address.is_empty() && !matches!(row.state, NodeState::Suspect | NodeState::Lost);
    let address = |row: &NodeRow| NodeAddress {
        name: row.name.clone(),
        address: row.address.clone(),
        fingerprint: row.fingerprint.clone(),
    };
    let nodes: Vec<_> =
        rows.iter().filter(|row| is_there(row) && wants.allows(&row.name)).map(address).collect();
    let dial = |node: &NodeAddress| reach.at(rows.iter().find(|row| row.name == node.name)?).ok();
    let bytes = std::fs::metadata(path).map_err(|error| FileError::io(Op::Open, path, error))?.len();
    broadcast(path, Content { hash, bytes }, &nodes, dial)
}
