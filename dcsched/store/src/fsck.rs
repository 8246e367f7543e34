//! Checks a state directory: its files, the first damage, and which records that costs. The repair removes nothing that
//! was ever acknowledged, and keeps a copy of what it removes.

use crate::read::{self, StoreTail};
use crate::segment::{PAYLOAD_BYTES_MAX, SEGMENT_BYTES_MAX};
use crate::{
    ClusterUuid, FORMAT_VERSION, StoreError, copy_detection, layout, lock, read_cluster_id, snapshot,
};
use dc_spool::journal::frame;
use dc_sys::files::{FileError, FileOp, OpenDir, TMP_PREFIX};
use std::fmt;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The result of checking one snapshot file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotReport {
    pub number: u32,
    /// Last covered record, epoch, state size and digest; or why the snapshot cannot be read.
    pub details: Result<(u64, u32, usize, u128), String>,
}

/// The result of checking one journal segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentReport {
    pub number: u32,
    /// The epoch in which the segment was written.
    pub epoch: u32,
    pub file_bytes: u64,
    /// Valid bytes; 0 if not even the segment's header was acknowledged.
    pub valid_bytes: u64,
    /// Sequence number of the segment's first record, if it has one.
    pub first_seq: u64,
    /// Number of valid records.
    pub records: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreDamage {
    pub error: StoreError,
    /// The last record that can still be read in order.
    pub readable_seq: u64,
    /// The highest record that is known to have been written; those between are lost from this directory.
    pub highest_known_seq: u64,
}

/// The result of checking a state directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FsckReport {
    pub cluster: ClusterUuid,
    /// The process that holds the directory's lock. If set, the report may be outdated.
    pub held_by: Option<String>,
    /// Whether a scheduler would refuse the directory as a copy.
    pub is_copy: bool,
    pub snapshots: Vec<SnapshotReport>,
    /// Segments from the newest valid snapshot on.
    pub segments: Vec<SegmentReport>,
    /// Number of segments kept only for the previous snapshot.
    pub segments_older: usize,
    pub records: usize,
    pub tail: StoreTail,
    /// Damage in records that a newer snapshot covers.
    pub harmless_damage: Option<StoreError>,
    /// Unfinished files of interrupted writers.
    pub unfinished_files: Vec<String>,
    /// Why the store cannot be opened.
    pub damage: Option<StoreDamage>,
}

/// Reads all of a state directory. Takes no lock, and changes nothing.
///
/// # Errors
/// Fails if the path is not a state directory, or cannot be read at all.
pub fn check_state_dir(path: &Path) -> Result<FsckReport, StoreError> {
    let dir = open_state_dir(path)?;
    check_open_state_dir(&dir)
}

pub(crate) fn open_state_dir(path: &Path) -> Result<OpenDir, StoreError> {
    match OpenDir::open(path) {
        Err(error) if error.is_not_found() => Err(StoreError::NotInitialized { dir: path.to_owned() }),
        other => Ok(other?),
    }
}

fn check_open_state_dir(dir: &OpenDir) -> Result<FsckReport, StoreError> {
    let cluster = read_cluster_id(dir)?;
    let found = read::scan_unlocked_state_dir(dir, cluster);
    let snapshots = found.snapshots.iter().rev().map(|number| {
        let read = snapshot::read(dir, cluster, *number);
        let found = read.map(|s| (s.position.seq, s.position.epoch, s.state.len(), s.digest));
        SnapshotReport { number: *number, details: found.map_err(|why| why.to_string()) }
    });
    let snapshots = snapshots.collect();
    let mut segments = Vec::new();
    for segment in &found.records.segments {
        let number = segment.header.number;
        segments.push(SegmentReport {
            number,
            epoch: segment.header.epoch,
            file_bytes: dir.len_bytes(layout::segment_name(number))?.unwrap_or(0),
            valid_bytes: segment.valid_bytes,
            first_seq: segment.header.before.seq + 1,
            records: segment.record_offsets.len(),
        });
    }
    let first_read = segments.first().map_or(u32::MAX, |segment| segment.number);
    let unfinished =
        dir.list()?.into_iter().filter(|entry| entry.name.as_bytes().starts_with(TMP_PREFIX.as_bytes()));
    let damage = found.error.clone().map(|error| StoreDamage {
        error,
        readable_seq: found.journal_end.seq,
        highest_known_seq: highest_known_seq(dir, cluster, &found),
    });
    Ok(FsckReport {
        cluster,
        held_by: lock::lock_holder(dir),
        is_copy: copy_detection::is_copy(dir)?,
        snapshots,
        segments,
        segments_older: found.segments.iter().filter(|number| **number < first_read).count(),
        records: found.records.iter().count(),
        tail: found.tail,
        harmless_damage: found.harmless_damage,
        unfinished_files: unfinished.map(|entry| entry.name.to_string_lossy().into_owned()).collect(),
        damage,
    })
}

/// Returns the highest record sequence number that any record, segment header or snapshot in the state directory
/// mentions.
fn highest_known_seq(dir: &OpenDir, cluster: ClusterUuid, found: &read::StateDirScan) -> u64 {
    let mut highest = found.journal_end.seq.max(found.snapshot.as_ref().map_or(0, |s| s.position.seq));
    for number in &found.segments {
        let Ok(Ok(header)) = read::read_segment_header(dir, cluster, *number) else { continue };
        highest = highest.max(header.before.seq);
        let Ok(bytes) = dir.read(layout::segment_name(*number), SEGMENT_BYTES_MAX) else { continue };
        let mut at = crate::SEGMENT_HEADER_BYTES;
        // Skips damage: looks for the next place where a whole frame begins.
        while let Some((place, frame)) =
            frame::scan_frames_after(header.frame_params(cluster), PAYLOAD_BYTES_MAX, &bytes, at, 0).next()
        {
            highest = highest.max(frame.seq);
            at = place + frame.len_bytes;
        }
    }
    highest
}

/// Removes unacknowledged records and leftovers of interrupted writers, and moves aside damaged snapshots that are not
/// needed. Returns a line for each change. Bytes cut from a segment are saved in a file beside it.
///
/// # Errors
/// When another process has the directory; when acknowledged data is damaged, which no repair brings back,
/// and then nothing was changed; or on an I/O error.
pub fn repair_state_dir(path: &Path) -> Result<Vec<String>, StoreError> {
    let dir = open_state_dir(path)?;
    let cluster = read_cluster_id(&dir)?;
    let _owner = lock::acquire_lock(&dir)?;
    let found = read::scan_state_dir(&dir, cluster);
    if let Some(error) = found.error {
        return Err(error);
    }
    let mut done = Vec::new();
    if let StoreTail::Torn { segment, at, bytes } = found.tail {
        let name = layout::segment_name(segment);
        let content = dir.read(&name, SEGMENT_BYTES_MAX)?;
        let valid = usize::try_from(at).unwrap_or(usize::MAX);
        let (kept, cut) = content.split_at_checked(valid).unwrap_or((&content, &[]));
        let aside = format!("cut.{name}.{at}");
        let cut = cut.get(..usize::try_from(bytes).unwrap_or(usize::MAX)).unwrap_or(cut);
        dir.replace(&aside, |out| out.write_all(cut))?;
        // The segment becomes another file, which must not make the directory look like a copy.
        if !copy_detection::is_copy(&dir)? {
            copy_detection::clear_running_mark(&dir)?;
        }
        dir.replace(&name, |out| out.write_all(kept))?;
        done.push(format!(
            "{name}: cut at byte {at}; the {bytes} bytes behind it, never acknowledged, are in {aside}"
        ));
    }
    for (number, why) in &found.damaged_snapshots {
        let name = layout::snapshot_name(*number);
        let aside = format!("bad.{name}");
        let renamed = dir.disk().rename(dir.as_fd(), name.as_ref(), aside.as_ref());
        renamed.map_err(|errno| FileError::os(FileOp::Rename, &dir.path_of(&aside), errno))?;
        dir.sync()?;
        done.push(format!("{name}: damaged ({why}), not needed; moved to {aside}"));
    }
    let swept = dir.remove_temp_files()?;
    if swept > 0 {
        done.push(format!("{swept} unfinished files of interrupted writers removed"));
    }
    Ok(done)
}

impl fmt::Display for FsckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster {}, format {FORMAT_VERSION}", self.cluster)?;
        if let Some(owner) = &self.held_by {
            writeln!(f, "in use by {owner}: this report may already be out of date")?;
        }
        for snapshot in &self.snapshots {
            let name = layout::snapshot_name(snapshot.number);
            match &snapshot.details {
                Ok((seq, epoch, bytes, digest)) => writeln!(
                    f,
                    "{name}: whole, {bytes} bytes of state after record {seq}, epoch {epoch}, digest {digest:032x}"
                )?,
                Err(why) => writeln!(f, "{name}: damaged: {why}")?,
            }
        }
        if self.segments_older > 0 {
            writeln!(f, "{} older segments, kept for the snapshot before", self.segments_older)?;
        }
        for segment in &self.segments {
            let SegmentReport { epoch, file_bytes, valid_bytes, first_seq, records, .. } = segment;
            let name = layout::segment_name(segment.number);
            write!(f, "{name}: epoch {epoch}, {valid_bytes} of {file_bytes} bytes, ")?;
            match *records as u64 {
                0 => writeln!(f, "no records")?,
                n => writeln!(f, "{n} records, the first {first_seq}")?,
            }
        }
        if let Some(error) = &self.harmless_damage {
            writeln!(f, "{error}; the snapshot holds those records")?;
        }
        for name in &self.unfinished_files {
            writeln!(f, "{name}: an unfinished file, never read")?;
        }
        if let StoreTail::Torn { .. } = self.tail {
            writeln!(f, "{}", self.tail)?;
        }
        match &self.damage {
            None if self.is_copy => writeln!(
                f,
                "it is a copy with {} records after the snapshot, and opens after dcsched restore --in-place",
                self.records
            ),
            None => writeln!(f, "it opens: {} records after the snapshot", self.records),
            Some(damage) => {
                writeln!(f, "DAMAGED: {}", damage.error)?;
                let StoreDamage { readable_seq, highest_known_seq, .. } = damage;
                if highest_known_seq > readable_seq {
                    writeln!(
                        f,
                        "records up to {readable_seq} can be read; {} to {highest_known_seq} at least would be lost",
                        readable_seq + 1
                    )
                } else {
                    writeln!(f, "records up to {readable_seq} can be read; what followed is not known")
                }
            }
        }
    }
}
