//! Writes a snapshot beside the journal's thread, reads it back to verify it, and only then removes obsolete
//! files. A failure is harmless: the snapshots before it and the whole journal are still there.

use crate::queue::Queue;
use crate::snapshot::{self, Stands};
use crate::store::SnapshotDone;
use crate::{ClusterUuid, StoreError, clean, layout, read};
use dc_model::Pieces;
use dc_sys::files::Dir;

/// Writes the state as of record `seq`, once that record is durable.
pub(crate) fn run(
    dir: &Dir,
    cluster: ClusterUuid,
    epoch: u32,
    seq: u64,
    state: &Pieces,
    queue: &Queue,
) -> Result<SnapshotDone, StoreError> {
    queue.wait_durable(seq)?;
    let tail_bytes = queue.lock().tail_bytes;
    let done = write(dir, cluster, epoch, seq, state)?;
    let mut shared = queue.lock();
    shared.tail_bytes = shared.tail_bytes.saturating_sub(tail_bytes);
    Ok(done)
}

/// Writes the state as of the durable record `seq`.
pub(crate) fn write(
    dir: &Dir,
    cluster: ClusterUuid,
    epoch: u32,
    seq: u64,
    state: &Pieces,
) -> Result<SnapshotDone, StoreError> {
    let crc = if seq == 0 { 0 } else { read::crc_of(dir, cluster, seq)? };
    let (snapshots, _) = read::names(dir)?;
    let number = snapshots.last().copied().unwrap_or(0).checked_add(1);
    let numbers = || StoreError::Numbers { dir: dir.path().to_owned(), what: "snapshot" };
    let stands = Stands { number: number.ok_or_else(numbers)?, seq, crc, epoch };
    let digest = snapshot::write(dir, cluster, stands, state)?;
    let path = dir.path_of(layout::snapshot(stands.number));
    let proven = snapshot::scan(dir, cluster, stands.number, |_| ())
        .is_ok_and(|found| found.stands == stands && found.digest == digest);
    if !proven {
        return Err(StoreError::Corrupt {
            path,
            at: 0,
            why: "it reads back differently than it was written",
        });
    }
    let files_removed = clean::clean(dir, cluster)?;
    Ok(SnapshotDone { number: stands.number, seq, files_removed })
}
