//! Forwards a file to many nodes along a tree: each node sends to at most [`FAN_OUT`] others, and forwards
//! data while it is still receiving. If a node does not answer, the next one of its branch takes its place.

use crate::client::NodeAt;
use crate::clock;
use crate::dial::dial;
use crate::line::{Line, LineError};
use dc_model::cluster::data::{FromData, NodeAddress, PIECE_BYTES_MAX, ToData};
use dc_model::codec::DecodeError;
use dc_sys::files::ReadFile;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

pub const FAN_OUT: usize = 3;
/// Timeout for a node to answer, in ns; then the next one takes its place.
const UP_NS: u64 = 5_000_000_000;
/// Timeout for all nodes below to receive the file after the last piece was sent, in ns. Keepalives are sent
/// meanwhile.
const BELOW_NS: u64 = 3_600_000_000_000;

/// How much of a file has arrived.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<(Mutex<State>, Condvar)>);

#[derive(Clone, Copy, Debug, Default)]
struct State {
    bytes: u64,
    has_failed: bool,
}

impl Progress {
    /// Progress of a file that is complete.
    pub fn whole(bytes: u64) -> Self {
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
    fn more_than(&self, bytes: u64) -> Option<u64> {
        let state = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.0.1.wait_timeout_while(state, Duration::from_secs(1), |state| {
            state.bytes <= bytes && !state.has_failed
        });
        let state = *waited.unwrap_or_else(PoisonError::into_inner).0;
        (!state.has_failed).then_some(state.bytes)
    }
}

#[derive(Clone, Debug)]
pub struct Upload {
    pub hash: [u8; 32],
    pub bytes: u64,
    pub uid: u32,
    pub file: Arc<ReadFile>,
    pub progress: Progress,
}

/// Splits the nodes below into branches.
pub fn branches(below: &[NodeAddress]) -> Vec<Vec<NodeAddress>> {
    let len = below.len().div_ceil(FAN_OUT).max(1);
    below.chunks(len).map(<[_]>::to_vec).collect()
}

/// Sends the file to a branch, and returns the nodes that failed, with reasons. `at` resolves how to dial a node.
pub fn give(
    upload: &Upload,
    at: impl Fn(&NodeAddress) -> Option<NodeAt>,
    branch: &[NodeAddress],
) -> Vec<(String, String)> {
    let mut failed = Vec::new();
    let mut rest = branch;
    while let Some((head, below)) = rest.split_first() {
        match give_to(upload, at(head), below) {
            Ok(more) => {
                failed.extend(more);
                return failed;
            }
            Err(error) => failed.push((head.name.clone(), cut(error.to_string()))),
        }
        rest = below;
    }
    failed
}

fn give_to(
    upload: &Upload,
    head: Option<NodeAt>,
    below: &[NodeAddress],
) -> Result<Vec<(String, String)>, LineError> {
    let away = |text: String| LineError::Ended(text);
    let at = head.ok_or_else(|| away("its address or key is not known".to_owned()))?;
    let mut conn = dial(&at).map_err(|error| away(error.to_string()))?;
    let mut line = Line::dialled(&mut conn, UP_NS)?;
    let failed = give_over(&mut line, upload, below)?;
    line.close();
    Ok(failed)
}

/// Sends the file over a connection.
pub fn give_over(
    line: &mut Line<'_>,
    upload: &Upload,
    below: &[NodeAddress],
) -> Result<Vec<(String, String)>, LineError> {
    let Upload { hash, bytes, uid, .. } = *upload;
    line.say(&FromData::PushFile { hash, bytes, uid, below: below.to_vec() })?;
    match line.hear(UP_NS * 6)? {
        ToData::Length(None) => {}
        ToData::Length(Some(_)) => send(line, upload)?,
        ToData::No(why) => return Err(LineError::Refused(why)),
        _ => return Err(DecodeError::Impossible("answer").into()),
    }
    match line.hear(BELOW_NS)? {
        ToData::PassedOn { failed } => Ok(failed),
        ToData::No(why) => Err(LineError::Refused(why)),
        _ => Err(DecodeError::Impossible("answer").into()),
    }
}

fn send(line: &mut Line<'_>, upload: &Upload) -> Result<(), LineError> {
    let mut at = 0;
    while at < upload.bytes {
        let Some(here) = upload.progress.more_than(at) else {
            return Err(LineError::Refused("the file transfer was interrupted".to_owned()));
        };
        line.maybe_say_alive(clock::boottime_ns())?;
        while at < here.min(upload.bytes) {
            let left = usize::try_from(here.min(upload.bytes) - at).unwrap_or(usize::MAX);
            let mut piece = vec![0; left.min(PIECE_BYTES_MAX)];
            upload
                .file
                .read_exact_at(&mut piece, at)
                .map_err(|error| LineError::Refused(error.to_string()))?;
            at += piece.len() as u64;
            line.say(&FromData::Piece(piece))?;
        }
    }
    Ok(())
}

/// Cuts a reason to the longest that a message may carry.
pub fn cut(mut why: String) -> String {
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
            let branches = branches(&nodes);
            assert!(branches.len() <= FAN_OUT && branches.iter().all(|branch| !branch.is_empty()));
            assert_eq!(branches.concat(), nodes);
        }
    }
}
