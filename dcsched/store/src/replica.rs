//! A state directory that is locked and read, and is appended to synchronously: a standby's copy of the leader's
//! journal. Every [`crate::JournalStore`] starts as one.

use crate::queue::Batch;
use crate::writer::Writer;
use crate::{
    ClusterUuid, Membership, Options, Recovered, SnapshotDone, StoreError, Tail, identity, layout, member,
    owner, read, running, snapshot_thread,
};
use dc_model::Pieces;
use dc_spool::journal::Before;
use dc_spool::lock::Lock;
use dc_sys::files::{Dir, Disk, FileError};
use std::path::Path;
use std::sync::Arc;

#[derive(Debug)]
pub struct Replica {
    pub(crate) dir: Dir,
    pub(crate) cluster: ClusterUuid,
    pub(crate) options: Options,
    /// The epoch of the last record.
    pub(crate) epoch: u32,
    /// The newest epoch that may have been used: a crash can leave one without records.
    epoch_max: u32,
    last_segment: u32,
    /// Where the journal ends.
    pub(crate) before: Before,
    /// Created with the first record, whose epoch the segment must have.
    pub(crate) writer: Option<Writer>,
    pub(crate) tail_bytes: u64,
    membership: Option<Membership>,
    /// Warnings for the operator that arose from appending.
    pub notes: Vec<String>,
    pub(crate) owner: Lock,
}

impl Replica {
    /// Takes the directory's lock and reads it.
    ///
    /// # Errors
    /// Fails if another process holds the lock, if acknowledged data is damaged or missing, or on an I/O error.
    pub fn open_on(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: Options,
    ) -> Result<(Self, Recovered), StoreError> {
        let dir = match Dir::open_on(disk, path) {
            Err(error) if error.is_not_found() => return Err(StoreError::NotMade { dir: path.to_owned() }),
            other => other?,
        };
        let cluster = identity::identity(&dir)?;
        identity::check_mode(&dir)?;
        let owner = owner::take(&dir)?;
        if running::is_copy(&dir)? {
            return Err(StoreError::Copied { dir: path.to_owned() });
        }
        let found = read::read(&dir, cluster);
        if let Some(error) = found.error {
            return Err(error);
        }
        let mut notes = notes(&found);
        let last_segment = found.last_segment();
        let Some(snapshot) = found.snapshot else {
            return Err(StoreError::NoSnapshot { dir: path.to_owned(), why: "there is none".into() });
        };
        dir.sweep_tmp()?;
        let segments = &found.records.segments;
        if found.tail == Tail::Clean
            && let Some(last) = segments.last()
            && let Err(error) = give_back(&dir, last_segment, last.valid_bytes)
        {
            notes.push(error.to_string());
        }
        let written = segments.iter().rfind(|segment| !segment.places.is_empty());
        let epoch = written.map_or(snapshot.stands.epoch, |segment| segment.header.epoch);
        let replica = Self {
            membership: member::read(&dir)?,
            dir,
            cluster,
            options,
            epoch,
            epoch_max: found.epoch,
            last_segment,
            before: found.before,
            writer: None,
            tail_bytes: segments.iter().map(|segment| segment.valid_bytes).sum(),
            notes: Vec::new(),
            owner,
        };
        let recovered = Recovered {
            state_seq: snapshot.stands.seq,
            state_digest: snapshot.digest,
            state: snapshot.state,
            records: found.records,
            epoch,
            tail: found.tail,
            notes,
        };
        Ok((replica, recovered))
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterUuid {
        self.cluster
    }

    /// The epoch and the number of the last record.
    #[must_use]
    pub fn end(&self) -> (u32, u64) {
        (self.epoch, self.before.seq)
    }

    /// The lowest epoch that was never used in this directory.
    pub fn next_epoch(&self) -> Result<u32, StoreError> {
        let next = self.epoch_max.checked_add(1);
        next.ok_or_else(|| StoreError::Numbers { dir: self.dir.path().to_owned(), what: "epoch" })
    }

    /// Bytes of records since the last snapshot.
    #[must_use]
    pub fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    /// Set if the directory belongs to a member of a fail-over. [`crate::JournalStore::open`] refuses it then.
    #[must_use]
    pub fn membership(&self) -> Option<Membership> {
        self.membership
    }

    pub fn set_membership(&mut self, membership: Option<Membership>) -> Result<(), StoreError> {
        if membership != self.membership {
            member::write(&self.dir, membership)?;
            self.membership = membership;
        }
        Ok(())
    }

    /// Makes records of one epoch durable. After an error the replica must be dropped.
    pub fn append<'a>(
        &mut self,
        epoch: u32,
        records: impl IntoIterator<Item = (u16, &'a [u8])>,
    ) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        records.into_iter().for_each(|(kind, payload)| batch.push(kind, payload));
        let is_first = self.writer.is_none();
        let mut writer = match self.writer.take() {
            Some(writer) if epoch == self.epoch => writer,
            old => {
                old.into_iter().for_each(Writer::finish);
                Writer::begin(&self.dir, self.cluster, epoch, self.last_segment, self.before, self.options)?
            }
        };
        writer.commit(&batch)?;
        (self.epoch, self.epoch_max) = (epoch, epoch.max(self.epoch_max));
        (self.last_segment, self.before) = (writer.segment(), writer.end());
        self.tail_bytes += batch.framed_bytes;
        if let Some(full) = writer.full().filter(|_| is_first) {
            self.notes.push(format!("only ends and cancels can be recorded until there is space: {full}"));
        }
        self.writer = Some(writer);
        if is_first && self.options.marks {
            match running::mark(&self.dir, self.last_segment) {
                Err(error) if error.is_full() => {
                    self.notes.push(format!("only nodes can detect a copy of this run's state: {error}"));
                }
                other => other?,
            }
        }
        Ok(())
    }

    /// Writes a snapshot of the state after the last record. After a failure, the next one is due after as many records
    /// again.
    pub fn snapshot(&mut self, state: &Pieces) -> Result<SnapshotDone, StoreError> {
        self.tail_bytes = 0;
        snapshot_thread::write(&self.dir, self.cluster, self.epoch, self.before.seq, state)
    }

    /// Releases the directory, which may then be moved to another disk.
    pub fn close(self) -> Result<(), StoreError> {
        Ok(running::unmark(&self.dir)?)
    }
}

/// Collects warnings for the operator about a directory that can still be opened.
fn notes(found: &read::Found) -> Vec<String> {
    let mut notes = Vec::new();
    let used = found.snapshot.as_ref().map(|snapshot| layout::snapshot(snapshot.stands.number));
    for (number, why) in &found.passed_over {
        let used = used.as_deref().unwrap_or_default();
        notes.push(format!(
            "{} is damaged ({why}); {used} and the longer journal behind it are used instead, nothing is lost",
            layout::snapshot(*number)
        ));
    }
    if let Some(error) = &found.overtaken {
        notes.push(format!("{error}; the snapshot holds those records, nothing is lost"));
    }
    if found.tail != Tail::Clean {
        notes.push(found.tail.to_string());
    }
    notes
}

/// Frees the space that the last run had reserved behind its end, which holds only zeros. On a full disk the
/// new segment needs it.
fn give_back(dir: &Dir, number: u32, valid_bytes: u64) -> Result<(), FileError> {
    let name = layout::segment(number);
    if dir.len_bytes(&name)?.is_none_or(|len| len <= valid_bytes) {
        return Ok(());
    }
    dir.set_len(&name, valid_bytes)
}
