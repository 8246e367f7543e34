//! Answers requests for checkpoints, in dcd and in a starter: list, send, store.

use super::location::{CheckpointLocation, LISTED_PER_SUBTASK_MAX, PieceSink, oldest_and_newest};
use dc_model::cluster::data::{CHECKPOINT_COPIES_MAX, CHUNK_BYTES_MAX, DataReply, DataRequest};
use dc_model::{Attempt, Restart, SubtaskId};
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_node_client::clock;
use dc_spool::checkpoint::IncomingCheckpoint;
use std::collections::{BTreeMap, BTreeSet};

/// Timeout for the next piece of a file, in ns.
pub const PIECE_TIMEOUT_NS: u64 = 60_000_000_000;

/// Lists the newest checkpoints of several locations. An unreachable location counts as empty.
pub fn list_checkpoints(
    line: &mut BlockingConn<'_>,
    locations: &mut [CheckpointLocation<'_>],
    below: &[(SubtaskId, Attempt)],
) -> Result<(), BlockingConnError> {
    let mut found: BTreeMap<SubtaskId, BTreeSet<Restart>> = BTreeMap::new();
    for location in locations {
        let newest = location.list_newest(below, || line.send_keep_alive_if_due(clock::boottime_ns()));
        for (subtask, restart) in newest.unwrap_or_default() {
            found.entry(subtask).or_default().insert(restart);
        }
    }
    let found: Vec<_> = found
        .into_iter()
        .map(|(subtask, all)| (subtask, oldest_and_newest(all.into_iter().collect())))
        .collect();
    // The newest of every subtask comes first, in case the list is cut.
    let newest = (0..LISTED_PER_SUBTASK_MAX).flat_map(|age| {
        found.iter().filter_map(move |(subtask, all)| Some((*subtask, *all.iter().nth_back(age)?)))
    });
    line.send(&DataReply::Copies(newest.take(CHECKPOINT_COPIES_MAX).collect()))
}

/// Sends a checkpoint from the first location that has it.
pub fn send_checkpoint(
    line: &mut BlockingConn<'_>,
    locations: &mut [CheckpointLocation<'_>],
    subtask: SubtaskId,
    restart: Restart,
) -> Result<(), BlockingConnError> {
    for location in locations {
        let mut is_announced = false;
        let sent = location.read(subtask, restart, |bytes, send_pieces| {
            is_announced = true;
            line.send(&DataReply::Length(Some(bytes)))?;
            send_pieces(&mut |piece| line.send(&DataReply::Chunk(piece)))
        });
        match sent {
            Ok(true) => return Ok(()),
            // The announced data cannot be sent, so the connection has to end.
            Err(error) if is_announced => return Err(error),
            Ok(false) | Err(_) => {}
        }
    }
    line.send(&DataReply::Length(None))
}

pub fn read_in_pieces(
    file: &dc_sys::files::ReadOnlyFile,
    store: PieceSink<'_>,
) -> Result<(), BlockingConnError> {
    let mut at = 0;
    let end = file.len_bytes();
    while at < end {
        let left = usize::try_from(end - at).unwrap_or(usize::MAX);
        let mut piece = vec![0; left.min(CHUNK_BYTES_MAX)];
        file.read_exact_at(&mut piece, at).map_err(|error| BlockingConnError::Refused(error.to_string()))?;
        at += piece.len() as u64;
        store(piece)?;
    }
    Ok(())
}

/// Receives a checkpoint from the connection and stores it.
pub fn receive_checkpoint(
    line: &mut BlockingConn<'_>,
    mut incoming: IncomingCheckpoint,
    bytes: u64,
) -> Result<(), BlockingConnError> {
    line.send(&DataReply::Length(Some(bytes)))?;
    // All pieces are read even after an error, so that the connection stays usable for other checkpoints.
    let mut appended = Ok(());
    line.receive_pieces::<DataRequest>(bytes, PIECE_TIMEOUT_NS, |piece| {
        if appended.is_ok() {
            appended = incoming.append(&piece);
        }
        Ok(())
    })?;
    match appended.and_then(|()| incoming.finish()) {
        Ok(()) => line.send(&DataReply::Done),
        Err(error) => line.send(&DataReply::Refused(error.to_string())),
    }
}
