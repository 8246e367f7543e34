//! Client side for commands: hashes a file and sends it to the first node that accepts it, which forwards it
//! to all others.

use crate::blocking::BlockingConn;
use crate::client::NodeDialTarget;
use crate::dial::dial;
use crate::tree::{FileReceiveProgress, ForwardedFile, send_file_to_node};
use dc_model::cluster::data::NodeAddress;
use dc_net::Sha256;
use dc_sys::files::{FileError, OpenDir, ReadOnlyFile, RealDisk};
use nix::unistd::geteuid;
use std::path::Path;
use std::sync::Arc;
use thiserror::Error;

const HANDSHAKE_TIMEOUT_NS: u64 = 5_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileContentId {
    /// SHA-256 of the content.
    pub hash: [u8; 32],
    pub bytes: u64,
}

/// Why a file could not be broadcast to any node.
#[derive(Debug, Error)]
pub enum BroadcastError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("no node accepts the file: {0}")]
    NoNodeAccepted(String),
}

fn open_following_links(path: &Path) -> Result<ReadOnlyFile, FileError> {
    let real = std::fs::canonicalize(path)
        .map_err(|error| FileError::io(dc_sys::files::FileOp::Open, path, error))?;
    let (dir, name) = OpenDir::open_parent_on(Arc::new(RealDisk), &real)?;
    dir.open_file(name)
}

/// Reads a file once to get its hash and length; follows symbolic links.
///
/// # Errors
/// When the file cannot be read, or is not a regular file.
pub fn hash_file(path: &Path) -> Result<FileContentId, FileError> {
    let file = open_following_links(path)?;
    let (mut digest, mut at) = (Sha256::default(), 0);
    while at < file.len_bytes() {
        let left = usize::try_from(file.len_bytes() - at).unwrap_or(usize::MAX);
        let mut piece = vec![0; left.min(1 << 18)];
        file.read_exact_at(&mut piece, at)?;
        digest.update(&piece);
        at += piece.len() as u64;
    }
    Ok(FileContentId { hash: digest.finish(), bytes: file.len_bytes() })
}

/// Sends a file to all of these nodes, and returns those that failed, with reasons. `at` resolves how to dial a node.
///
/// # Errors
/// When the file cannot be read, or no node accepts it.
pub fn broadcast_file(
    path: &Path,
    content: FileContentId,
    nodes: &[NodeAddress],
    at: impl Fn(&NodeAddress) -> Option<NodeDialTarget>,
) -> Result<Vec<(String, String)>, BroadcastError> {
    let FileContentId { hash, bytes } = content;
    let (file, uid) = (Arc::new(open_following_links(path)?), geteuid().as_raw());
    let upload = ForwardedFile { hash, bytes, uid, file, progress: FileReceiveProgress::complete(bytes) };
    let mut failed = Vec::new();
    let mut rest = nodes;
    while let Some((head, below)) = rest.split_first() {
        let give = || -> Result<Vec<(String, String)>, String> {
            let at = at(head).ok_or("its address is not known")?;
            let mut conn = dial(&at).map_err(|error| error.to_string())?;
            let mut line =
                BlockingConn::dialled(&mut conn, HANDSHAKE_TIMEOUT_NS).map_err(|error| error.to_string())?;
            let failed = send_file_to_node(&mut line, &upload, below).map_err(|error| error.to_string())?;
            line.close();
            Ok(failed)
        };
        match give() {
            Ok(more) => {
                failed.extend(more);
                return Ok(failed);
            }
            Err(why) => {
                failed.push((head.name.clone(), dc_model::syntax::escape::escape_controls(&why).to_string()))
            }
        }
        rest = below;
    }
    let all = failed.iter().map(|(name, why)| format!("{name}: {why}")).collect::<Vec<_>>();
    Err(BroadcastError::NoNodeAccepted(if all.is_empty() {
        "there is none".to_owned()
    } else {
        all.join("; ")
    }))
}
