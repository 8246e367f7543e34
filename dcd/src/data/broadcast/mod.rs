//! Distributes files to nodes without a shared file system: a file is pushed to one node, forwarded from node
//! to node, and stored by content hash. It is verified before it gets its final name.

mod blobs;

pub(crate) use blobs::Blobs;

use super::nodes::Nodes;
use dc_model::cluster::data::{FromData, NodeAddress, ToData};
use dc_model::codec::DecodeError;
use dc_net::Sha256;
use dc_node_client::clock;
use dc_node_client::dial::dial;
use dc_node_client::line::{Line, LineError};
use dc_node_client::tree::{Progress, Upload, branches, cut, give};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for the next chunk of a file, in ns.
const PIECE_NS: u64 = 60_000_000_000;
const UP_NS: u64 = 5_000_000_000;

/// Receives a file and forwards it at the same time.
pub(super) fn take(
    line: &mut Line<'_>,
    blobs: &Blobs,
    known_nodes: &Nodes,
    hash: [u8; 32],
    bytes: u64,
    below: &[NodeAddress],
) -> Result<(), LineError> {
    let refused = |error: dc_sys::files::FileError| cut(error.to_string());
    if let Some(file) = blobs.open(&hash).filter(|file| file.len_bytes() == bytes) {
        line.say(&ToData::Length(None))?;
        let upload =
            Upload { hash, bytes, uid: blobs.uid(), file: Arc::new(file), progress: Progress::whole(bytes) };
        let failed = pass_on(line, &upload, known_nodes, below, |_, _| Ok(()))?;
        return line.say(&ToData::PassedOn { failed });
    }
    if bytes > blobs.bytes_max() {
        let text = format!(
            "the file has {bytes} bytes, over this node's limit for --bcast files ({})",
            blobs.bytes_max()
        );
        return line.say(&ToData::No(text));
    }
    let begun = blobs.begin(bytes).and_then(|file| Ok((file.begun()?, file)));
    let (begun, mut file) = match begun {
        Ok(begun) => begun,
        Err(error) => return line.say(&ToData::No(refused(error))),
    };
    line.say(&ToData::Length(Some(bytes)))?;
    let upload =
        Upload { hash, bytes, uid: blobs.uid(), file: Arc::new(begun), progress: Progress::default() };
    let mut wrong = None;
    let failed = pass_on(line, &upload, known_nodes, below, |line, progress| {
        let mut digest = Sha256::default();
        let mut taken = 0;
        line.hear_pieces::<FromData>(bytes, PIECE_NS, |piece| {
            digest.update(&piece);
            file.append(&piece).map_err(|error| LineError::Refused(refused(error)))?;
            taken += piece.len() as u64;
            progress.set(taken);
            Ok(())
        })?;
        if digest.finish() != hash {
            wrong = Some("the received file has the wrong checksum".to_owned());
        } else if let Err(error) = blobs.finish(file, &hash) {
            wrong = Some(refused(error));
        }
        Ok(())
    })?;
    match wrong {
        Some(why) => line.say(&ToData::No(why)),
        None => line.say(&ToData::PassedOn { failed }),
    }
}

/// Forwards the file to all branches while the callback receives it.
fn pass_on<'a>(
    line: &mut Line<'a>,
    upload: &Upload,
    known_nodes: &Nodes,
    below: &[NodeAddress],
    take: impl FnOnce(&mut Line<'a>, &Progress) -> Result<(), LineError>,
) -> Result<Vec<(String, String)>, LineError> {
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        let mut failed = Vec::new();
        for branch in branches(below) {
            let names: Vec<String> = branch.iter().map(|node| node.name.clone()).collect();
            let spawned = std::thread::Builder::new()
                .name("pass on".to_owned())
                .spawn_scoped(scope, move || give(upload, |node| known_nodes.at(node), &branch));
            match spawned {
                Ok(thread) => threads.push(thread),
                Err(error) => failed.extend(names.into_iter().map(|name| (name, error.to_string()))),
            }
        }
        let taken = take(line, &upload.progress);
        if taken.is_err() {
            upload.progress.fail();
        }
        for thread in threads {
            while taken.is_ok() && !thread.is_finished() {
                std::thread::sleep(Duration::from_millis(2));
                line.maybe_say_alive(clock::boottime_ns())?;
            }
            failed.extend(thread.join().unwrap_or_default());
        }
        taken.map(|()| failed)
    })
}

/// Sends a file to a peer that requests it.
pub(super) fn send(line: &mut Line<'_>, blobs: &Blobs, hash: &[u8; 32]) -> Result<(), LineError> {
    let Some(file) = blobs.open(hash) else { return line.say(&ToData::Length(None)) };
    line.say(&ToData::Length(Some(file.len_bytes())))?;
    dc_starter::transfer::answers::pieces(&file, &mut |piece| line.say(&ToData::Piece(piece)))
}

/// Makes sure that a file is on this node: if it is missing, the other nodes are asked one after another.
pub(crate) fn have(blobs: &Blobs, known_nodes: &Nodes, hash: &[u8; 32]) -> Result<(), String> {
    if blobs.open(hash).is_some() {
        return Ok(());
    }
    let mut why = "no other node is known".to_owned();
    for node in known_nodes.ring() {
        match get(blobs, known_nodes, &node, hash) {
            Ok(()) => return Ok(()),
            Err(error) => why = format!("{}: {error}", node.name),
        }
    }
    Err(format!("a --bcast file is missing on this node, and cannot be fetched from another: {why}"))
}

fn get(blobs: &Blobs, known_nodes: &Nodes, node: &NodeAddress, hash: &[u8; 32]) -> Result<(), LineError> {
    let other = |text: String| LineError::Refused(text);
    let at = known_nodes.at(node).ok_or_else(|| other("it is not known".to_owned()))?;
    let mut conn = dial(&at).map_err(|error| other(error.to_string()))?;
    let mut line = Line::dialled(&mut conn, UP_NS)?;
    line.say(&FromData::GetFile { hash: *hash, uid: blobs.uid() })?;
    let bytes = match line.hear(UP_NS)? {
        ToData::Length(Some(bytes)) if bytes <= blobs.bytes_max() => bytes,
        ToData::Length(_) => return Err(other("it does not have it".to_owned())),
        ToData::No(why) => return Err(other(why)),
        _ => return Err(DecodeError::Impossible("answer").into()),
    };
    let mut file = blobs.begin(bytes).map_err(|error| other(error.to_string()))?;
    let mut digest = Sha256::default();
    line.hear_pieces::<ToData>(bytes, PIECE_NS, |piece| {
        digest.update(&piece);
        file.append(&piece).map_err(|error| other(error.to_string()))
    })?;
    if digest.finish() != *hash {
        return Err(other("its copy has the wrong checksum".to_owned()));
    }
    blobs.finish(file, hash).map_err(|error| other(error.to_string()))
}
