//! Sends a file to a job's nodes before the job is submitted. The job's record identifies the file by its content.

use crate::nodes::NodeConnector;
use dc_model::cluster::data::NodeAddress;
use dc_model::cluster::{NodeRequest, NodeRow, NodeState};
use dc_node_client::push::{BroadcastError, FileContentId, broadcast_file, hash_file};
use dc_sys::files::{FileError, FileOp};
use std::path::Path;

/// Returns the content hash by which a job's record identifies the file.
pub fn hash(path: &Path) -> Result<[u8; 32], FileError> {
    Ok(hash_file(path)?.hash)
}

/// Sends a file to the nodes that `node_request` allows. Returns the nodes that did not take it, each with the reason;
/// they fetch it from the others when the job starts there.
///
/// # Errors
/// Fails if the file cannot be read, or no node takes it.
pub fn send_to_nodes(
    path: &Path,
    hash: [u8; 32],
    rows: &[NodeRow],
    node_request: &NodeRequest,
    connector: &dyn NodeConnector,
) -> Result<Vec<(String, String)>, BroadcastError> {
    let is_reachable =
        |row: &NodeRow| !row.address.is_empty() && !matches!(row.state, NodeState::Suspect | NodeState::Lost);
    let address = |row: &NodeRow| NodeAddress {
        name: row.name.clone(),
        address: row.address.clone(),
        fingerprint: row.fingerprint.clone(),
    };
    let nodes: Vec<_> = rows
        .iter()
        .filter(|row| is_reachable(row) && node_request.allows_node(&row.name))
        .map(address)
        .collect();
    let dial =
        |node: &NodeAddress| connector.resolve_address(rows.iter().find(|row| row.name == node.name)?).ok();
    let bytes = std::fs::metadata(path).map_err(|error| FileError::io(FileOp::Open, path, error))?.len();
    broadcast_file(path, FileContentId { hash, bytes }, &nodes, dial)
}
