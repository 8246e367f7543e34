//! Sends a file to a job's nodes before the job is submitted. The job's record identifies the file by its content.

use crate::nodes::Reach;
use dc_model::cluster::data::NodeAddress;
use dc_model::cluster::{NodeRow, NodeState, NodeWants};
use dc_node_client::push::{BroadcastError, Content, broadcast, content};
use dc_sys::files::{FileError, Op};
use std::path::Path;

/// Returns the content hash by which a job's record identifies the file.
pub fn hash(path: &Path) -> Result<[u8; 32], FileError> {
    Ok(content(path)?.hash)
}

/// Sends the file to the nodes that the node request allows. Returns the nodes that did not take it, with the reason:
/// they fetch it from the others when the job starts there.
///
/// # Errors
/// Fails if the file cannot be read, or no node takes it.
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
