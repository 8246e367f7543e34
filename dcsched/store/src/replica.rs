//! A state directory that is locked and read, and is appended to synchronously: a standby's copy of the leader's
//! journal. Every [`crate::JournalStore`] starts as one.

use crate::queue::RecordBatch;
use crate::writer::SegmentWriter;
use crate::{
    ClusterUuid, CompletedSnapshot, FailoverMembership, RecoveredState, StoreError, StoreOptions, StoreTail,
    copy_detection, identity, layout, lock, member, read, snapshot_thread,
};
use dc_model::SegmentedBuffer;
use dc_spool::journal::SegmentEnd;
use dc_spool::lock::JobLock;
use dc_sys::files::{DiskIo, FileError, OpenDir};
use std::path::Path;
use std::sync::Arc;

#[derive(Debug)]
pub struct StoreReplica {
    pub(crate) dir: OpenDir,
    pub(crate) cluster: ClusterUuid,
    pub(crate) options: StoreOptions,
    /// The epoch of the last record.
    pub(crate) epoch: u32,
    /// The newest epoch that may have been used: a crash can leave one without records.
    epoch_max: u32,
    last_segment: u32,
    /// Where the journal ends.
    pub(crate) journal_end: SegmentEnd,
    /// Created with the first record, whose epoch the segment must have.
    pub(crate) writer: Option<SegmentWriter>,
    pub(crate) tail_bytes: u64,
    membership: Option<FailoverMembership>,
    /// Warnings for the operator that arose from appending.
    pub warnings: Vec<String>,
    pub(crate) lock: JobLock,
}

impl StoreReplica {
    /// Locks a state directory, and reads its snapshot and journal.
    ///
    /// # Errors
    /// Fails if another process holds the lock, if acknowledged data is damaged or missing, or on an I/O error.
    pub fn open_on(
        disk: Arc<dyn DiskIo>,
        path: &Path,
        options: StoreOptions,
    ) -> Result<(Self, RecoveredState), StoreError> {
        let dir = match OpenDir::open_on(disk, path) {
            Err(error) if error.is_not_found() => {
                return Err(StoreError::NotInitialized { dir: path.to_owned() });
            }
            other => other?,
        };
        let cluster = identity::read_cluster_id(&dir)?;
        identity::check_dir_is_private(&dir)?;
        let lock = lock::acquire_lock(&dir)?;
        if copy_detection::is_copy(&dir)? {
            return Err(StoreError::Copied { dir: path.to_owned() });
        }
        let scan = read::scan_state_dir(&dir, cluster);
        if let Some(error) = scan.error {
            return Err(error);
        }
        let mut notes = recovery_warnings(&scan);
        let last_segment = scan.last_segment();
        let Some(snapshot) = scan.snapshot else {
            return Err(StoreError::NoSnapshot { dir: path.to_owned(), why: "there is none".into() });
        };
        dir.remove_temp_files()?;
        let segments = &scan.records.segments;
        if scan.tail == StoreTail::Clean
            && let Some(last) = segments.last()
            && let Err(error) = release_unused_space(&dir, last_segment, last.valid_bytes)
        {
            notes.push(error.to_string());
        }
        let written = segments.iter().rfind(|segment| !segment.record_offsets.is_empty());
        let epoch = written.map_or(snapshot.position.epoch, |segment| segment.header.epoch);
        let replica = Self {
            membership: member::read_membership(&dir)?,
            dir,
            cluster,
            options,
            epoch,
            epoch_max: scan.epoch,
            last_segment,
            journal_end: scan.journal_end,
            writer: None,
            tail_bytes: segments.iter().map(|segment| segment.valid_bytes).sum(),
            warnings: Vec::new(),
            lock,
        };
        let recovered = RecoveredState {
            state_seq: snapshot.position.seq,
            state_digest: snapshot.digest,
            state: snapshot.state,
            records: scan.records,
            epoch,
            tail: scan.tail,
            warnings: notes,
        };
        Ok((replica, recovered))
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterUuid {
        self.cluster
    }

    /// The epoch and the number of the last record.
    #[must_use]
    pub fn last_position(&self) -> (u32, u64) {
        (self.epoch, self.journal_end.seq)
    }

    /// The lowest epoch that was never used in this directory.
    pub fn next_epoch(&self) -> Result<u32, StoreError> {
        let next = self.epoch_max.checked_add(1);
        next.ok_or_else(|| StoreError::NumbersExhausted { dir: self.dir.path().to_owned(), what: "epoch" })
    }

    /// Bytes of records since the last snapshot.
    #[must_use]
    pub fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    /// Set if the directory belongs to a member of a fail-over. [`crate::JournalStore::open`] refuses it then.
    #[must_use]
    pub fn membership(&self) -> Option<FailoverMembership> {
        self.membership
    }

    pub fn set_membership(&mut self, membership: Option<FailoverMembership>) -> Result<(), StoreError> {
        if membership != self.membership {
            member::write_membership(&self.dir, membership)?;
            self.membership = membership;
        }
        Ok(())
    }

    /// Appends journal records of one epoch, and waits until they are durable. After an error the replica must be
    /// dropped.
    pub fn append<'a>(
        &mut self,
        epoch: u32,
        records: impl IntoIterator<Item = (u16, &'a [u8])>,
    ) -> Result<(), StoreError> {
        let mut batch = RecordBatch::default();
        records.into_iter().for_each(|(kind, payload)| batch.push(kind, payload));
        let is_first = self.writer.is_none();
        let mut writer = match self.writer.take() {
            Some(writer) if epoch == self.epoch => writer,
            old => {
                old.into_iter().for_each(SegmentWriter::finish);
                SegmentWriter::start_epoch(
                    &self.dir,
                    self.cluster,
                    epoch,
                    self.last_segment,
                    self.journal_end,
                    self.options,
                )?
            }
        };
        writer.commit(&batch)?;
        (self.epoch, self.epoch_max) = (epoch, epoch.max(self.epoch_max));
        (self.last_segment, self.journal_end) = (writer.segment_number(), writer.durable_end());
        self.tail_bytes += batch.framed_bytes;
        if let Some(full) = writer.disk_full_error().filter(|_| is_first) {
            self.warnings.push(format!("only ends and cancels can be recorded until there is space: {full}"));
        }
        self.writer = Some(writer);
        if is_first && self.options.detects_copies {
            match copy_detection::mark_running(&self.dir, self.last_segment) {
                Err(error) if error.is_disk_full() => {
                    self.warnings.push(format!("only nodes can detect a copy of this run's state: {error}"));
                }
                other => other?,
            }
        }
        Ok(())
    }

    /// Writes a snapshot of the state as of the last journal record. If that fails, the next snapshot is due only after
    /// as many records again.
    pub fn snapshot(&mut self, state: &SegmentedBuffer) -> Result<CompletedSnapshot, StoreError> {
        self.tail_bytes = 0;
        snapshot_thread::write(&self.dir, self.cluster, self.epoch, self.journal_end.seq, state)
    }

    /// Releases the directory, which may then be moved to another disk.
    pub fn close(self) -> Result<(), StoreError> {
        Ok(copy_detection::clear_running_mark(&self.dir)?)
    }
}

/// Collects warnings for the operator about a directory that can still be opened.
fn recovery_warnings(scan: &read::StateDirScan) -> Vec<String> {
    let mut warnings = Vec::new();
    let used = scan.snapshot.as_ref().map(|snapshot| layout::snapshot_name(snapshot.position.number));
    for (number, why) in &scan.damaged_snapshots {
        let used = used.as_deref().unwrap_or_default();
        warnings.push(format!(
            "{} is damaged ({why}); {used} and the longer journal behind it are used instead, nothing is lost",
            layout::snapshot_name(*number)
        ));
    }
    if let Some(error) = &scan.harmless_damage {
        warnings.push(format!("{error}; the snapshot holds those records, nothing is lost"));
    }
    if scan.tail != StoreTail::Clean {
        warnings.push(scan.tail.to_string());
    }
    warnings
}

/// Frees the zero-filled space that the previous run had preallocated behind the end of its journal segment. On a full
/// disk the new segment needs it.
fn release_unused_space(dir: &OpenDir, number: u32, valid_bytes: u64) -> Result<(), FileError> {
    let name = layout::segment_name(number);
    if dir.len_bytes(&name)?.is_none_or(|len| len <= valid_bytes) {
        return Ok(());
    }
    dir.set_len(&name, valid_bytes)
}
