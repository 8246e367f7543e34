//! Writes a snapshot beside the journal's thread, reads it back to verify it, and only then removes obsolete
//! files. A failure is harmless: the snapshots before it and the whole journal are still there.

use crate::queue::AppendQueue;
use crate::snapshot::{self, SnapshotPosition};
use crate::store::CompletedSnapshot;
use crate::{ClusterUuid, StoreError, clean, layout, read};
use dc_model::SegmentedBuffer;
use dc_sys::files::OpenDir;

/// Waits until journal record `seq` is durable, then writes a snapshot of the state as of that record.
pub(crate) fn run(
    dir: &OpenDir,
    cluster: ClusterUuid,
    epoch: u32,
    seq: u64,
    state: &SegmentedBuffer,
    queue: &AppendQueue,
) -> Result<CompletedSnapshot, StoreError> {
    queue.wait_durable(seq)?;
    let tail_bytes = queue.lock().tail_bytes;
    let done = write(dir, cluster, epoch, seq, state)?;
    let mut shared = queue.lock();
    shared.tail_bytes = shared.tail_bytes.saturating_sub(tail_bytes);
    Ok(done)
}

/// Writes and verifies a snapshot of the state as of the durable journal record `seq`, then removes obsolete files.
pub(crate) fn write(
    dir: &OpenDir,
    cluster: ClusterUuid,
    epoch: u32,
    seq: u64,
    state: &SegmentedBuffer,
) -> Result<CompletedSnapshot, StoreError> {
    let crc = if seq == 0 { 0 } else { read::record_crc(dir, cluster, seq)? };
    let (snapshots, _) = read::list_file_numbers(dir)?;
    let number = snapshots.last().copied().unwrap_or(0).checked_add(1);
    let numbers = || StoreError::NumbersExhausted { dir: dir.path().to_owned(), what: "snapshot" };
    let position = SnapshotPosition { number: number.ok_or_else(numbers)?, seq, crc, epoch };
    let digest = snapshot::write(dir, cluster, position, state)?;
    let path = dir.path_of(layout::snapshot_name(position.number));
    let is_verified = snapshot::scan(dir, cluster, position.number, |_| ())
        .is_ok_and(|found| found.position == position && found.digest == digest);
    if !is_verified {
        return Err(StoreError::Corrupt {
            path,
            at: 0,
            why: "it reads back differently than it was written",
        });
    }
    let files_removed = clean::remove_obsolete_files(dir, cluster)?;
    Ok(CompletedSnapshot { number: position.number, seq, files_removed })
}
