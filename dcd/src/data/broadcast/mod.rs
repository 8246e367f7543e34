//! Distributes files to nodes without a shared file system: a file is pushed to one node, forwarded from node
//! to node, and stored by content hash. It is verified before it gets its final name.

mod blobs;

pub(crate) use blobs::BlobStore;

use super::nodes::KnownNodes;
use dc_model::cluster::data::{DataReply, DataRequest, NodeAddress};
use dc_model::codec::DecodeError;
use dc_net::Sha256;
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_node_client::clock;
use dc_node_client::dial::dial;
use dc_node_client::tree::{
    FileReceiveProgress, ForwardedFile, send_to_branch, split_into_branches, truncate_reason,
};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for the next chunk of a file, in ns.
const CHUNK_TIMEOUT_NS: u64 = 60_000_000_000;
const HANDSHAKE_TIMEOUT_NS: u64 = 5_000_000_000;

/// Receives a broadcast file, and at the same time forwards it to the nodes in `below`.
pub(super) fn receive_and_forward(
    channel: &mut BlockingConn<'_>,
    blobs: &BlobStore,
    known_nodes: &KnownNodes,
    hash: [u8; 32],
    bytes: u64,
    below: &[NodeAddress],
) -> Result<(), BlockingConnError> {
    let refused = |error: dc_sys::files::FileError| truncate_reason(error.to_string());
    if let Some(file) = blobs.open(&hash).filter(|file| file.len_bytes() == bytes) {
        channel.send(&DataReply::Length(None))?;
        let upload = ForwardedFile {
            hash,
            bytes,
            uid: blobs.uid(),
            file: Arc::new(file),
            progress: FileReceiveProgress::complete(bytes),
        };
        let failed = forward_to_branches(channel, &upload, known_nodes, below, |_, _| Ok(()))?;
        return channel.send(&DataReply::Forwarded { failed });
    }
    if bytes > blobs.bytes_max() {
        let text = format!(
            "the file has {bytes} bytes, over this node's limit for --bcast files ({})",
            blobs.bytes_max()
        );
        return channel.send(&DataReply::Refused(text));
    }
    let partial = blobs.create_file(bytes).and_then(|file| Ok((file.open_for_reading()?, file)));
    let (partial, mut file) = match partial {
        Ok(partial) => partial,
        Err(error) => return channel.send(&DataReply::Refused(refused(error))),
    };
    channel.send(&DataReply::Length(Some(bytes)))?;
    let upload = ForwardedFile {
        hash,
        bytes,
        uid: blobs.uid(),
        file: Arc::new(partial),
        progress: FileReceiveProgress::default(),
    };
    let mut failure = None;
    let failed = forward_to_branches(channel, &upload, known_nodes, below, |channel, progress| {
        let mut digest = Sha256::default();
        let mut taken = 0;
        channel.receive_pieces::<DataRequest>(bytes, CHUNK_TIMEOUT_NS, |chunk| {
            digest.update(&chunk);
            file.append(&chunk).map_err(|error| BlockingConnError::Refused(refused(error)))?;
            taken += chunk.len() as u64;
            progress.set(taken);
            Ok(())
        })?;
        if digest.finish() != hash {
            failure = Some("the received file has the wrong checksum".to_owned());
        } else if let Err(error) = blobs.commit_file(file, &hash) {
            failure = Some(refused(error));
        }
        Ok(())
    })?;
    match failure {
        Some(why) => channel.send(&DataReply::Refused(why)),
        None => channel.send(&DataReply::Forwarded { failed }),
    }
}

/// Forwards a broadcast file to all branches of the distribution tree while the callback receives it. Returns the nodes
/// that failed, with reasons.
fn forward_to_branches<'a>(
    channel: &mut BlockingConn<'a>,
    upload: &ForwardedFile,
    known_nodes: &KnownNodes,
    below: &[NodeAddress],
    receive_and_forward: impl FnOnce(&mut BlockingConn<'a>, &FileReceiveProgress) -> Result<(), BlockingConnError>,
) -> Result<Vec<(String, String)>, BlockingConnError> {
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        let mut failed = Vec::new();
        for branch in split_into_branches(below) {
            let names: Vec<String> = branch.iter().map(|node| node.name.clone()).collect();
            let spawned =
                std::thread::Builder::new().name("pass on".to_owned()).spawn_scoped(scope, move || {
                    send_to_branch(upload, |node| known_nodes.dial_target(node), &branch)
                });
            match spawned {
                Ok(thread) => threads.push(thread),
                Err(error) => failed.extend(names.into_iter().map(|name| (name, error.to_string()))),
            }
        }
        let taken = receive_and_forward(channel, &upload.progress);
        if taken.is_err() {
            upload.progress.fail();
        }
        for thread in threads {
            while taken.is_ok() && !thread.is_finished() {
                std::thread::sleep(Duration::from_millis(2));
                channel.send_keep_alive_if_due(clock::boottime_ns())?;
            }
            failed.extend(thread.join().unwrap_or_default());
        }
        taken.map(|()| failed)
    })
}

/// Sends a file to a peer that requests it.
pub(super) fn send_broadcast_file(
    channel: &mut BlockingConn<'_>,
    blobs: &BlobStore,
    hash: &[u8; 32],
) -> Result<(), BlockingConnError> {
    let Some(file) = blobs.open(hash) else { return channel.send(&DataReply::Length(None)) };
    channel.send(&DataReply::Length(Some(file.len_bytes())))?;
    dc_starter::transfer::handlers::read_in_pieces(&file, &mut |chunk| channel.send(&DataReply::Chunk(chunk)))
}

/// Makes sure that the broadcast file with this hash is on this node: if it is missing, the other nodes are asked one
/// after another.
pub(crate) fn ensure_file_is_local(
    blobs: &BlobStore,
    known_nodes: &KnownNodes,
    hash: &[u8; 32],
) -> Result<(), String> {
    if blobs.open(hash).is_some() {
        return Ok(());
    }
    let mut why = "no other node is known".to_owned();
    for node in known_nodes.other_nodes_in_ring_order() {
        match fetch_from_node(blobs, known_nodes, &node, hash) {
            Ok(()) => return Ok(()),
            Err(error) => why = format!("{}: {error}", node.name),
        }
    }
    Err(format!("a --bcast file is missing on this node, and cannot be fetched from another: {why}"))
}

fn fetch_from_node(
    blobs: &BlobStore,
    known_nodes: &KnownNodes,
    node: &NodeAddress,
    hash: &[u8; 32],
) -> Result<(), BlockingConnError> {
    let other = |text: String| BlockingConnError::Refused(text);
    let at = known_nodes.dial_target(node).ok_or_else(|| other("it is not known".to_owned()))?;
    let mut conn = dial(&at).map_err(|error| other(error.to_string()))?;
    let mut channel = BlockingConn::dialled(&mut conn, HANDSHAKE_TIMEOUT_NS)?;
    channel.send(&DataRequest::GetFile { hash: *hash, uid: blobs.uid() })?;
    let bytes = match channel.receive(HANDSHAKE_TIMEOUT_NS)? {
        DataReply::Length(Some(bytes)) if bytes <= blobs.bytes_max() => bytes,
        DataReply::Length(_) => return Err(other("it does not have it".to_owned())),
        DataReply::Refused(why) => return Err(other(why)),
        _ => return Err(DecodeError::Invalid("answer").into()),
    };
    let mut file = blobs.create_file(bytes).map_err(|error| other(error.to_string()))?;
    let mut digest = Sha256::default();
    channel.receive_pieces::<DataReply>(bytes, CHUNK_TIMEOUT_NS, |chunk| {
        digest.update(&chunk);
        file.append(&chunk).map_err(|error| other(error.to_string()))
    })?;
    if digest.finish() != *hash {
        return Err(other("its copy has the wrong checksum".to_owned()));
    }
    blobs.commit_file(file, hash).map_err(|error| other(error.to_string()))
}
