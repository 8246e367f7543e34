//! The store's part of backup and restore: a consistent copy of a directory that is in use, and a change of
//! epoch in one that is not.

use crate::read::{self, Found, Records};
use crate::segment::{PAYLOAD_BYTES_MAX, SegmentHeader, TYPE_EPOCH, epoch_payload};
use crate::{ClusterUuid, StoreError, fsck, identity, layout, member, owner, running, snapshot};
use dc_spool::header::HEADER_BYTES;
use dc_spool::journal::frame::{self, Place};
use dc_spool::lock::Lock;
use dc_sys::files::{Dir, FileError, Op};
use std::path::Path;
use std::time::SystemTime;

/// A directory in use is read this many times before an error counts as damage.
const TRIES_MAX: usize = 10;

/// Whether [`copy_state_dir`] writes files with such a name.
#[must_use]
pub fn is_copied(name: &str) -> bool {
    [layout::CLUSTER, layout::RUNNING].contains(&name)
        || layout::parse_segment(name.as_ref()).or(layout::parse_snapshot(name.as_ref())).is_some()
}

/// Copies the newest snapshot and the valid records after it into an empty directory, without the lock. The copy has
/// everything that was durable at the call. A scheduler refuses it until [`OfflineStore::restore`].
pub fn copy(from: &Path, to: &Dir) -> Result<(), StoreError> {
    let dir = fsck::open(from)?;
    let cluster = identity(&dir)?;
    // The scheduler may remove or shorten a file during a read, or fill a part that was already read.
    let retried = (1..TRIES_MAX).find_map(|_| read_whole(&dir, cluster).ok());
    let found = retried.map_or_else(|| read_whole(&dir, cluster), Ok)?;
    running::mark_as_copy(to)?;
    if let Some(it) = found.snapshot {
        snapshot::write(to, cluster, it.stands, &it.state.into())?;
    }
    for mut segment in found.records.segments {
        segment.bytes.truncate(segment.valid_bytes as usize);
        to.replace(layout::segment(segment.header.number), |out| out.write_all(&segment.bytes))?;
    }
    let identity = dir.read(layout::CLUSTER, HEADER_BYTES as u64)?;
    Ok(to.replace(layout::CLUSTER, |out| out.write_all(&identity))?)
}

fn read_whole(dir: &Dir, cluster: ClusterUuid) -> Result<Found, StoreError> {
    let mut found = read::read(dir, cluster);
    found.error.take().map_or(Ok(found), Err)
}

/// Locks a directory that is to become a state directory, and checks its mode.
pub fn lock(dir: &Dir) -> Result<Lock, StoreError> {
    identity::check_mode(dir)?;
    owner::take(dir)
}

/// A state directory that is locked and read without starting a new epoch. It may be a copy.
#[derive(Debug)]
pub struct Stopped {
    dir: Dir,
    cluster: ClusterUuid,
    found: Found,
    _owner: Lock,
}

impl Stopped {
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let dir = fsck::open(path)?;
        let cluster = identity(&dir)?;
        let owner = lock(&dir)?;
        Ok(Self { found: read_whole(&dir, cluster)?, dir, cluster, _owner: owner })
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterUuid {
        self.cluster
    }

    /// The state of the newest snapshot.
    #[must_use]
    pub fn state(&self) -> &[u8] {
        self.found.snapshot.as_ref().map_or(&[], |snapshot| &snapshot.state)
    }

    /// The records after that snapshot.
    #[must_use]
    pub fn records(&self) -> &Records {
        &self.found.records
    }

    /// The modification time of the newest segment, or of the identity if there is none.
    pub fn modified(&self) -> Result<SystemTime, FileError> {
        let name = self.found.segments.last().map_or(layout::CLUSTER.into(), |last| layout::segment(*last));
        let path = self.dir.path_of(name);
        path.metadata().and_then(|it| it.modified()).map_err(|error| FileError::io(Op::Stat, &path, error))
    }

    /// Atomically appends records (type and payload) in a new epoch of at least `epoch_min`, and accepts the directory
    /// as the original. Returns the epoch.
    pub fn restore(self, epoch_min: u32, records: &[(u16, Vec<u8>)]) -> Result<u32, StoreError> {
        let next = |last: u32, what| {
            last.checked_add(1).ok_or_else(|| StoreError::Numbers { dir: self.dir.path().to_owned(), what })
        };
        let epoch = next(self.found.epoch, "epoch")?.max(epoch_min);
        let (number, before) = (next(self.found.last_segment(), "segment")?, self.found.before);
        let header = SegmentHeader { number, epoch, before };
        let (mut bytes, shared, mut crc) =
            (header.encode(self.cluster), header.shared(self.cluster), before.crc);
        let first = [(TYPE_EPOCH, epoch_payload(epoch))];
        for (seq, (kind, payload)) in (before.seq + 1..).zip(first.iter().chain(records)) {
            // The segment appears whole, so each record proves that all before it was durable.
            let place = Place { seq, durable_bytes: bytes.len() as u64, crc_before: crc };
            crc = frame::put(&mut bytes, shared, place, *kind, PAYLOAD_BYTES_MAX, |w| w.raw(payload));
        }
        self.dir.replace(layout::segment(number), |out| out.write_all(&bytes))?;
        member::write(&self.dir, None)?;
        running::unmark(&self.dir)?;
        Ok(epoch)
    }

    /// Accepts the directory unchanged as a standby's state.
    pub fn restore_as_member(self) -> Result<(), StoreError> {
        member::write(&self.dir, Some(member::Membership::default()))?;
        Ok(running::unmark(&self.dir)?)
    }
}
