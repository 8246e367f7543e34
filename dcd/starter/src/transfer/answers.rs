//! Answers requests for checkpoints, in dcd and in a starter: list, send, store.

use super::location::{LISTED, Location, PieceSink, listed};
use dc_model::cluster::data::{COPIES_MAX, FromData, PIECE_BYTES_MAX, ToData};
use dc_model::{Attempt, Restart, SubtaskId};
use dc_node_client::clock;
use dc_node_client::line::{Line, LineError};
use dc_spool::checkpoint::Incoming;
use std::collections::{BTreeMap, BTreeSet};

/// Timeout for the next piece of a file, in ns.
pub const PIECE_NS: u64 = 60_000_000_000;

/// Lists the newest checkpoints of several locations. An unreachable location counts as empty.
pub fn list(
    line: &mut Line<'_>,
    places: &mut [Location<'_>],
    below: &[(SubtaskId, Attempt)],
) -> Result<(), LineError> {
    let mut found: BTreeMap<SubtaskId, BTreeSet<Restart>> = BTreeMap::new();
    for place in places {
        let newest = place.newest(below, || line.maybe_say_alive(clock::boottime_ns()));
        for (subtask, restart) in newest.unwrap_or_default() {
            found.entry(subtask).or_default().insert(restart);
        }
    }
    let found: Vec<_> =
        found.into_iter().map(|(subtask, all)| (subtask, listed(all.into_iter().collect()))).collect();
    // The newest of every subtask first: an older dcd asks for more subtasks at once than fit.
    let newest = (0..LISTED).flat_map(|age| {
        found.iter().filter_map(move |(subtask, all)| Some((*subtask, *all.iter().nth_back(age)?)))
    });
    line.say(&ToData::Copies(newest.take(COPIES_MAX).collect()))
}

/// Sends a checkpoint from the first location that has it.
pub fn send(
    line: &mut Line<'_>,
    places: &mut [Location<'_>],
    subtask: SubtaskId,
    restart: Restart,
) -> Result<(), LineError> {
    for place in places {
        let mut is_announced = false;
        let sent = place.read(subtask, restart, |bytes, give| {
            is_announced = true;
            line.say(&ToData::Length(Some(bytes)))?;
            give(&mut |piece| line.say(&ToData::Piece(piece)))
        });
        match sent {
            Ok(true) => return Ok(()),
            // The announced data cannot be sent, so the connection has to end.
            Err(error) if is_announced => return Err(error),
            Ok(false) | Err(_) => {}
        }
    }
    line.say(&ToData::Length(None))
}

pub fn pieces(file: &dc_sys::files::ReadFile, take: PieceSink<'_>) -> Result<(), LineError> {
    let (mut at, end) = (0, file.len_bytes());
    while at < end {
        let left = usize::try_from(end - at).unwrap_or(usize::MAX);
        let mut piece = vec![0; left.min(PIECE_BYTES_MAX)];
        file.read_exact_at(&mut piece, at).map_err(|error| LineError::Refused(error.to_string()))?;
        at += piece.len() as u64;
        take(piece)?;
    }
    Ok(())
}

/// Receives a checkpoint.
pub fn take(line: &mut Line<'_>, mut incoming: Incoming, bytes: u64) -> Result<(), LineError> {
    line.say(&ToData::Length(Some(bytes)))?;
    // All pieces are read even after an error, so that the connection stays usable for other checkpoints.
    let mut appended = Ok(());
    line.hear_pieces::<FromData>(bytes, PIECE_NS, |piece| {
        if appended.is_ok() {
            appended = incoming.append(&piece);
        }
        Ok(())
    })?;
    match appended.and_then(|()| incoming.finish()) {
        Ok(()) => line.say(&ToData::Done),
        Err(error) => line.say(&ToData::No(error.to_string())),
    }
}
