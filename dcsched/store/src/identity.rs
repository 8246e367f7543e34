//! The identity of a state directory: the file `cluster`, made once by `init` and never changed.

use crate::layout::{CLUSTER_FILE, DIR_MODE};
use crate::{StoreError, snapshot};
use dc_model::{Attempt, JobUuid, SegmentedBuffer, SubtaskId};
use dc_spool::header::{HEADER_BYTES, HeaderError, RecordFileHeader, RecordFileKind};
use dc_sys::files::{DiskIo, FileError, FileOp, OpenDir, RealDisk};
use nix::errno::Errno;
use nix::sys::stat::fstat;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// The version of the state directory's format that this release writes.
pub const FORMAT_VERSION: u16 = RecordFileKind::Cluster.version();

/// A cluster's ID in every file and message: 128 random bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterUuid(pub [u8; 16]);

impl fmt::Display for ClusterUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        JobUuid(self.0).fmt(f)
    }
}

impl fmt::Debug for ClusterUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Makes a state directory, new or in an empty one. It exists from the rename of `cluster` on; after a crash
/// before that, the next `init` completes it.
///
/// # Errors
/// When there is one already, when the directory has other files, or on an I/O error.
pub fn init(path: &Path) -> Result<ClusterUuid, StoreError> {
    init_on(Arc::new(RealDisk), path)
}

/// Like [`init`], on the given disk implementation.
pub fn init_on(disk: Arc<dyn DiskIo>, path: &Path) -> Result<ClusterUuid, StoreError> {
    let mut uuid = [0; 16];
    getrandom::fill(&mut uuid).map_err(|_| FileError::os(FileOp::Create, path, Errno::EIO))?;
    let cluster = ClusterUuid(uuid);
    let dir = match OpenDir::create_new_on(Arc::clone(&disk), path, DIR_MODE) {
        Err(error) if error.is_already_exists() => {
            let dir = OpenDir::open_on(disk, path)?;
            check_dir_is_private(&dir)?;
            // The directory may be from a crashed init, and its entry not durable yet.
            OpenDir::open_parent_on(
                dir.shared_disk(),
                &std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
            )
            .and_then(|(parent, _)| parent.sync())?;
            dir
        }
        other => other?,
    };
    let _owner = crate::lock::acquire_lock(&dir)?;
    if dir.kind(CLUSTER_FILE)?.is_some() {
        return Err(StoreError::AlreadyInitialized { dir: dir.path().to_owned() });
    }
    dir.remove_temp_files()?;
    let first = crate::layout::snapshot_name(1);
    if dir
        .list()?
        .iter()
        .any(|entry| entry.name != dc_spool::layout::LOCK_FILE && entry.name != first.as_str())
    {
        return Err(StoreError::NotEmpty { dir: dir.path().to_owned() });
    }
    // Left by an interrupted init.
    dir.remove(&first)?;
    // An empty snapshot: a directory without any is known to have lost it.
    snapshot::write(
        &dir,
        cluster,
        snapshot::SnapshotPosition { number: 1, seq: 0, crc: 0, epoch: 0 },
        &SegmentedBuffer::new(),
    )?;
    let header = RecordFileHeader {
        job: JobUuid(cluster.0),
        subtask: SubtaskId(0),
        attempt: Attempt(0),
        step: 0,
        payload_bytes: 0,
        payload_crc: 0,
    };
    let mut file = dir.new_file(crate::layout::FILE_MODE)?;
    file.append(&header.encode(RecordFileKind::Cluster, &[]))?;
    file.commit_noreplace(CLUSTER_FILE)?;
    Ok(cluster)
}

/// Reads the ID of the cluster whose state this is.
///
/// # Errors
/// Fails if the directory is not a state directory, has a newer format, or is damaged.
pub fn read_cluster_id(dir: &OpenDir) -> Result<ClusterUuid, StoreError> {
    let path = dir.path_of(CLUSTER_FILE);
    let bytes = match dir.read(CLUSTER_FILE, 4096) {
        Err(error) if error.is_not_found() => {
            return Err(StoreError::NotInitialized { dir: dir.path().to_owned() });
        }
        other => other?,
    };
    let damaged = |error| StoreError::Header { path: path.clone(), error };
    let (header, _, _) = RecordFileHeader::decode(RecordFileKind::Cluster, &bytes).map_err(damaged)?;
    let again = RecordFileHeader { job: header.job, subtask: SubtaskId(0), attempt: Attempt(0), ..header };
    if bytes.len() != HEADER_BYTES || header.step != 0 || again.encode(RecordFileKind::Cluster, &[]) != bytes
    {
        return Err(damaged(HeaderError::Damaged));
    }
    Ok(ClusterUuid(header.job.0))
}

/// Refuses a directory that other users may enter, since it reveals who runs what.
pub(crate) fn check_dir_is_private(dir: &OpenDir) -> Result<(), StoreError> {
    let stat = fstat(dir).map_err(|errno| FileError::os(FileOp::Open, dir.path(), errno))?;
    let mode = stat.st_mode & 0o777;
    if mode & 0o077 == 0 { Ok(()) } else { Err(StoreError::Mode { dir: dir.path().to_owned(), mode }) }
}
