//! The store's part of backup and restore: a consistent copy of a directory that is in use, and a change of
//! epoch in one that is not.

use crate::read::{self, RecoveredRecords, StateDirScan};
use crate::segment::{EPOCH_RECORD_TYPE, PAYLOAD_BYTES_MAX, SegmentHeader, epoch_payload};
use crate::{
    ClusterUuid, StoreError, copy_detection, fsck, identity, layout, lock, member, read_cluster_id, snapshot,
};
use dc_spool::header::HEADER_BYTES;
use dc_spool::journal::frame::{self, FramePosition};
use dc_spool::lock::JobLock;
use dc_sys::files::{FileError, FileOp, OpenDir};
use std::path::Path;
use std::time::SystemTime;

/// How often a state directory that is in use is read before an error counts as damage.
const STATE_DIR_READ_TRIES_MAX: usize = 10;

/// Whether [`copy_state_dir`] writes files with such a name.
#[must_use]
pub fn is_backup_file(name: &str) -> bool {
    [layout::CLUSTER_FILE, layout::RUNNING_FILE].contains(&name)
        || layout::parse_segment_number(name.as_ref())
            .or(layout::parse_snapshot_number(name.as_ref()))
            .is_some()
}

/// Copies the newest snapshot and the valid records after it into an empty directory, without the lock. The copy has
/// everything that was durable at the call. A scheduler refuses it until [`OfflineStore::restore`].
pub fn copy_state_dir(from: &Path, to: &OpenDir) -> Result<(), StoreError> {
    let dir = fsck::open_state_dir(from)?;
    let cluster = read_cluster_id(&dir)?;
    // The scheduler may remove or shorten a file during a read, or fill a part that was already read.
    let retried = (1..STATE_DIR_READ_TRIES_MAX).find_map(|_| scan_state_dir_or_fail(&dir, cluster).ok());
    let scan = retried.map_or_else(|| scan_state_dir_or_fail(&dir, cluster), Ok)?;
    copy_detection::mark_as_copy(to)?;
    if let Some(it) = scan.snapshot {
        snapshot::write(to, cluster, it.position, &it.state.into())?;
    }
    for mut segment in scan.records.segments {
        segment.bytes.truncate(segment.valid_bytes as usize);
        to.replace(layout::segment_name(segment.header.number), |out| out.write_all(&segment.bytes))?;
    }
    let identity = dir.read(layout::CLUSTER_FILE, HEADER_BYTES as u64)?;
    Ok(to.replace(layout::CLUSTER_FILE, |out| out.write_all(&identity))?)
}

fn scan_state_dir_or_fail(dir: &OpenDir, cluster: ClusterUuid) -> Result<StateDirScan, StoreError> {
    let mut scan = read::scan_state_dir(dir, cluster);
    scan.error.take().map_or(Ok(scan), Err)
}

/// Checks that other users cannot enter a directory that is to become a state directory, and locks it.
pub fn lock_state_dir(dir: &OpenDir) -> Result<JobLock, StoreError> {
    identity::check_dir_is_private(dir)?;
    lock::acquire_lock(dir)
}

/// A state directory that is locked and read without starting a new epoch. It may be a copy.
#[derive(Debug)]
pub struct OfflineStore {
    dir: OpenDir,
    cluster: ClusterUuid,
    scan: StateDirScan,
    _owner: JobLock,
}

impl OfflineStore {
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let dir = fsck::open_state_dir(path)?;
        let cluster = read_cluster_id(&dir)?;
        let owner = lock_state_dir(&dir)?;
        Ok(Self { scan: scan_state_dir_or_fail(&dir, cluster)?, dir, cluster, _owner: owner })
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterUuid {
        self.cluster
    }

    /// Returns the encoded scheduler state in the newest snapshot.
    #[must_use]
    pub fn state(&self) -> &[u8] {
        self.scan.snapshot.as_ref().map_or(&[], |snapshot| &snapshot.state)
    }

    /// Returns the journal records that follow the newest snapshot.
    #[must_use]
    pub fn records(&self) -> &RecoveredRecords {
        &self.scan.records
    }

    /// Returns the modification time of the newest journal segment, or of the file `cluster` if there is none.
    pub fn modified(&self) -> Result<SystemTime, FileError> {
        let name =
            self.scan.segments.last().map_or(layout::CLUSTER_FILE.into(), |last| layout::segment_name(*last));
        let path = self.dir.path_of(name);
        path.metadata()
            .and_then(|it| it.modified())
            .map_err(|error| FileError::io(FileOp::Stat, &path, error))
    }

    /// Makes a restored state directory usable: atomically appends `records` (type and payload) in a new epoch of at
    /// least `epoch_min`, and stops treating the directory as a copy. Returns the epoch.
    pub fn restore(self, epoch_min: u32, records: &[(u16, Vec<u8>)]) -> Result<u32, StoreError> {
        let next = |last: u32, what| {
            last.checked_add(1)
                .ok_or_else(|| StoreError::NumbersExhausted { dir: self.dir.path().to_owned(), what })
        };
        let epoch = next(self.scan.epoch, "epoch")?.max(epoch_min);
        let (number, before) = (next(self.scan.last_segment(), "segment")?, self.scan.journal_end);
        let header = SegmentHeader { number, epoch, before };
        let (mut bytes, shared, mut crc) =
            (header.encode(self.cluster), header.frame_params(self.cluster), before.crc);
        let first = [(EPOCH_RECORD_TYPE, epoch_payload(epoch))];
        for (seq, (kind, payload)) in (before.seq + 1..).zip(first.iter().chain(records)) {
            // The segment appears whole, so each record proves that all before it was durable.
            let place = FramePosition { seq, durable_bytes: bytes.len() as u64, crc_before: crc };
            crc =
                frame::append_frame(&mut bytes, shared, place, *kind, PAYLOAD_BYTES_MAX, |w| w.raw(payload));
        }
        self.dir.replace(layout::segment_name(number), |out| out.write_all(&bytes))?;
        member::write_membership(&self.dir, None)?;
        copy_detection::clear_running_mark(&self.dir)?;
        Ok(epoch)
    }

    /// Marks a restored state directory as a fail-over standby's, and stops treating it as a copy. Its journal stays
    /// unchanged.
    pub fn restore_as_member(self) -> Result<(), StoreError> {
        member::write_membership(&self.dir, Some(member::FailoverMembership::default()))?;
        Ok(copy_detection::clear_running_mark(&self.dir)?)
    }
}
