//! Forwards a file to many nodes along a tree: each node sends to at most [`FAN_OUT`] others, and forwards
//! data while it is still receiving. If a node does not answer, the next one of its branch takes its place.

use crate::blocking::{BlockingConn, BlockingConnError};
use crate::client::NodeDialTarget;
use crate::clock;
use crate::dial::dial;
use dc_model::cluster::data::{CHUNK_BYTES_MAX, DataReply, DataRequest, NodeAddress};
use dc_model::codec::DecodeError;
use dc_sys::files::ReadOnlyFile;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

pub const FAN_OUT: usize = 3;
/// Timeout for a node to answer, in ns; then the next one takes its place.
const HANDSHAKE_TIMEOUT_NS: u64 = 5_000_000_000;
/// Timeout for all nodes further down the broadcast tree to receive the file after its last chunk was sent, in ns.
/// Keepalives are sent meanwhile.
const SUBTREE_TIMEOUT_NS: u64 = 3_600_000_000_000;

/// How many bytes of a broadcast file have arrived, shared with the threads that forward it.
#[derive(Clone, Debug, Default)]
pub struct FileReceiveProgress(Arc<(Mutex<FileReceiveState>, Condvar)>);

#[derive(Clone, Copy, Debug, Default)]
struct FileReceiveState {
    bytes: u64,
    has_failed: bool,
}

impl FileReceiveProgress {
    /// Creates the progress of a broadcast file that has arrived completely.
    pub fn complete(bytes: u64) -> Self {
        let progress = Self::default();
        progress.set(bytes);
        progress
    }

    /// Sets the number of bytes received.
    pub fn set(&self, bytes: u64) {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner).bytes = bytes;
        self.0.1.notify_all();
    }

    pub fn fail(&self) {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner).has_failed = true;
        self.0.1.notify_all();
    }

    /// Waits up to a second for more than `bytes`; returns the bytes received, or `None` if receiving failed.
    fn wait_for_more_than(&self, bytes: u64) -> Option<u64> {
        let state = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.0.1.wait_timeout_while(state, Duration::from_secs(1), |state| {
            state.bytes <= bytes && !state.has_failed
        });
        let state = *waited.unwrap_or_else(PoisonError::into_inner).0;
        (!state.has_failed).then_some(state.bytes)
    }
}

#[derive(Clone, Debug)]
pub struct ForwardedFile {
    pub hash: [u8; 32],
    pub bytes: u64,
    pub uid: u32,
    pub file: Arc<ReadOnlyFile>,
    pub progress: FileReceiveProgress,
}

/// Splits the nodes that are still to get a broadcast file into at most [`FAN_OUT`] branches.
pub fn split_into_branches(below: &[NodeAddress]) -> Vec<Vec<NodeAddress>> {
    let len = below.len().div_ceil(FAN_OUT).max(1);
    below.chunks(len).map(<[_]>::to_vec).collect()
}

/// Sends a broadcast file to the first node of `branch` that answers, which forwards it to the rest. Returns the nodes
/// that failed, with reasons. `at` resolves how to dial a node.
pub fn send_to_branch(
    upload: &ForwardedFile,
    at: impl Fn(&NodeAddress) -> Option<NodeDialTarget>,
    branch: &[NodeAddress],
) -> Vec<(String, String)> {
    let mut failed = Vec::new();
    let mut rest = branch;
    while let Some((head, below)) = rest.split_first() {
        match send_to_branch_head(upload, at(head), below) {
            Ok(more) => {
                failed.extend(more);
                return failed;
            }
            Err(error) => failed.push((head.name.clone(), truncate_reason(error.to_string()))),
        }
        rest = below;
    }
    failed
}

fn send_to_branch_head(
    upload: &ForwardedFile,
    head: Option<NodeDialTarget>,
    below: &[NodeAddress],
) -> Result<Vec<(String, String)>, BlockingConnError> {
    let away = |text: String| BlockingConnError::Ended(text);
    let at = head.ok_or_else(|| away("its address or key is not known".to_owned()))?;
    let mut conn = dial(&at).map_err(|error| away(error.to_string()))?;
    let mut line = BlockingConn::dialled(&mut conn, HANDSHAKE_TIMEOUT_NS)?;
    let failed = send_file_to_node(&mut line, upload, below)?;
    line.close();
    Ok(failed)
}

/// Sends a broadcast file to a connected node, which forwards it to the nodes in `below`. Returns the nodes that
/// failed, with reasons.
pub fn send_file_to_node(
    line: &mut BlockingConn<'_>,
    upload: &ForwardedFile,
    below: &[NodeAddress],
) -> Result<Vec<(String, String)>, BlockingConnError> {
    let ForwardedFile { hash, bytes, uid, .. } = *upload;
    line.send(&DataRequest::PushFile { hash, bytes, uid, below: below.to_vec() })?;
    match line.receive(HANDSHAKE_TIMEOUT_NS * 6)? {
        DataReply::Length(None) => {}
        DataReply::Length(Some(_)) => send_file_chunks(line, upload)?,
        DataReply::Refused(why) => return Err(BlockingConnError::Refused(why)),
        _ => return Err(DecodeError::Invalid("answer").into()),
    }
    match line.receive(SUBTREE_TIMEOUT_NS)? {
        DataReply::Forwarded { failed } => Ok(failed),
        DataReply::Refused(why) => Err(BlockingConnError::Refused(why)),
        _ => Err(DecodeError::Invalid("answer").into()),
    }
}

fn send_file_chunks(line: &mut BlockingConn<'_>, upload: &ForwardedFile) -> Result<(), BlockingConnError> {
    let mut at = 0;
    while at < upload.bytes {
        let Some(here) = upload.progress.wait_for_more_than(at) else {
            return Err(BlockingConnError::Refused("the file transfer was interrupted".to_owned()));
        };
        line.send_keep_alive_if_due(clock::boottime_ns())?;
        while at < here.min(upload.bytes) {
            let left = usize::try_from(here.min(upload.bytes) - at).unwrap_or(usize::MAX);
            let mut piece = vec![0; left.min(CHUNK_BYTES_MAX)];
            upload
                .file
                .read_exact_at(&mut piece, at)
                .map_err(|error| BlockingConnError::Refused(error.to_string()))?;
            at += piece.len() as u64;
            line.send(&DataRequest::Chunk(piece))?;
        }
    }
    Ok(())
}

/// Truncates an error text to the length that a protocol message may carry.
pub fn truncate_reason(mut why: String) -> String {
    let mut end = why.len().min(1000);
    while !why.is_char_boundary(end) {
        end -= 1;
    }
    why.truncate(end);
    why
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn branches_hold_each_node_once() {
        for count in 0..20 {
            let nodes: Vec<NodeAddress> =
                (0..count).map(|i| NodeAddress { name: i.to_string(), ..NodeAddress::default() }).collect();
            let branches = split_into_branches(&nodes);
            assert!(branches.len() <= FAN_OUT && branches.iter().all(|branch| !branch.is_empty()));
            assert_eq!(branches.concat(), nodes);
        }
    }
}
