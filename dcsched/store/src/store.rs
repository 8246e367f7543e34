//! The store as the scheduler's loop uses it: opened once; appending never waits for the disk; a descriptor
//! becomes readable when more is durable.

use crate::queue::{AppendPriority, AppendQueue};
use crate::read::{RecoveredRecords, StoreTail};
use crate::segment::{EPOCH_RECORD_TYPE, FIRST_CALLER_RECORD_TYPE, SEGMENT_HEADER_BYTES, epoch_payload};
use crate::{
    AppendError, ClusterUuid, JournalMirror, STATE_BYTES_MAX, SnapshotError, StoreError, StoreReplica,
    copy_detection, journal_thread, snapshot_thread,
};
use dc_model::SegmentedBuffer;
use dc_spool::lock::JobLock;
use dc_sys::files::{DiskIo, FileError, FileOp, OpenDir, RealDisk};
use nix::errno::Errno;
use nix::sys::eventfd::{EfdFlags, EventFd};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

/// The segment size, disk reserve, memory limit and other settings of a journal store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreOptions {
    /// A new segment is started once the current one has this length.
    pub segment_bytes: u64,
    /// Space kept for reserved records when the disk is full, in bytes.
    pub reserve_bytes: u64,
    /// Limit on the framed bytes that wait in memory for the disk. Must hold the longest record.
    pub pending_bytes: u64,
    /// Disk space is allocated in multiples of this.
    pub chunk_bytes: u64,
    /// Interval at which allocation is retried on a full disk.
    pub retry_ns: u64,
    /// Whether the directory is marked while it is open, so that copies taken meanwhile are refused.
    pub detects_copies: bool,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            reserve_bytes: 4 << 20,
            pending_bytes: 8 << 20,
            chunk_bytes: 4 << 20,
            retry_ns: 1_000_000_000,
            detects_copies: true,
        }
    }
}

impl StoreOptions {
    /// Returns how much disk space to keep allocated beyond the durable end of the journal: for all records that may
    /// wait in memory, a segment header, and the reserve.
    pub(crate) fn preallocate_ahead_bytes(&self) -> u64 {
        self.reserve_bytes + self.pending_bytes + SEGMENT_HEADER_BYTES as u64
    }

    /// Space allocated for a new segment.
    pub(crate) fn new_segment_bytes(&self) -> u64 {
        (self.preallocate_ahead_bytes() + self.chunk_bytes).next_multiple_of(self.chunk_bytes.max(1))
    }
}

/// The snapshot and records read when a state directory is opened.
#[derive(Debug)]
pub struct RecoveredState {
    /// The state in the newest valid snapshot; empty before the first.
    pub state: Vec<u8>,
    /// The last record that the state covers; 0 before the first.
    pub state_seq: u64,
    /// XXH3-128 of the state.
    pub state_digest: u128,
    /// Every acknowledged record after that, in order; the store's own ([`EPOCH_RECORD_TYPE`]) among them.
    pub records: RecoveredRecords,
    /// This run's epoch: already durable, and higher than any used before. For a [`StoreReplica`], the epoch of the
    /// last record.
    pub epoch: u32,
    pub tail: StoreTail,
    /// Warnings for the operator, one line each.
    pub warnings: Vec<String>,
}

/// A snapshot that is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompletedSnapshot {
    pub number: u32,
    /// The last record that the snapshot covers.
    pub seq: u64,
    /// Older files that were removed.
    pub files_removed: usize,
}

/// The progress of the store's background writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreProgress {
    /// The newest record that is durable: it and all before it may be acted on.
    pub durable_seq: u64,
    /// Set while the disk is full: only reserved records are taken.
    pub full: Option<FileError>,
    /// Set when the journal has stopped, for good: the scheduler must end. What is durable is still durable.
    pub failed: Option<StoreError>,
    /// The result of a snapshot that has ended since the last call.
    pub snapshot: Option<Result<CompletedSnapshot, StoreError>>,
    /// Bytes of records since the last snapshot that is durable: what a restart has to replay.
    pub tail_bytes: u64,
}

/// An open state directory. If dropped without [`JournalStore::close`], it still tries to write what was appended.
#[derive(Debug)]
pub struct JournalStore {
    dir: OpenDir,
    cluster: ClusterUuid,
    epoch: u32,
    queue: Arc<AppendQueue>,
    ready: Arc<EventFd>,
    journal: Option<JoinHandle<()>>,
    snapshot: Option<JoinHandle<()>>,
    snapshot_done: Arc<Mutex<Option<Result<CompletedSnapshot, StoreError>>>>,
    _owner: JobLock,
}

impl JournalStore {
    /// Opens a state directory that [`crate::init`] made: takes its lock, reads it, and begins a new epoch, which is
    /// durable when this returns.
    ///
    /// # Errors
    /// Fails if another process holds the lock, if acknowledged data is damaged or missing, or on an I/O error.
    pub fn open(path: &Path) -> Result<(Self, RecoveredState), StoreError> {
        Self::open_on(Arc::new(RealDisk), path, StoreOptions::default())
    }

    /// Like [`JournalStore::open`], with the given disk implementation and options.
    pub fn open_on(
        disk: Arc<dyn DiskIo>,
        path: &Path,
        options: StoreOptions,
    ) -> Result<(Self, RecoveredState), StoreError> {
        let (mut replica, mut recovered) = StoreReplica::open_on(disk, path, options)?;
        if replica.membership().is_some() {
            return Err(StoreError::Member { dir: path.to_owned() });
        }
        recovered.epoch = replica.next_epoch()?;
        replica.append(recovered.epoch, [(EPOCH_RECORD_TYPE, &epoch_payload(recovered.epoch)[..])])?;
        recovered.warnings.append(&mut replica.warnings);
        Ok((Self::start(replica, None)?, recovered))
    }

    /// Turns a replica into a store with a background journal thread. It continues the epoch of the replica's last
    /// record, which this process must have appended. With a mirror, records are written to the disk only after the
    /// mirror has them.
    pub fn start(replica: StoreReplica, mirror: Option<Box<dyn JournalMirror>>) -> Result<Self, StoreError> {
        let StoreReplica { dir, cluster, epoch, options, writer, tail_bytes, journal_end, lock, .. } =
            replica;
        let path = dir.path();
        let writer = writer.ok_or_else(|| FileError::os(FileOp::Write, path, Errno::EBADF))?;
        let descriptor = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let ready = Arc::new(descriptor.map_err(|errno| FileError::os(FileOp::Create, path, errno))?);
        let queue = Arc::new(AppendQueue::new(
            options,
            journal_end.seq,
            writer.free_bytes(),
            writer.disk_full_error().cloned(),
        ));
        queue.lock().tail_bytes = tail_bytes;
        let journal = {
            let (queue, ready) = (Arc::clone(&queue), Arc::clone(&ready));
            std::thread::Builder::new()
                .name("dc-journal".into())
                .spawn(move || journal_thread::run(writer, mirror, &queue, &ready))
                .map_err(|error| FileError::io(FileOp::Create, path, error))?
        };
        Ok(Self {
            dir,
            cluster,
            epoch,
            queue,
            ready,
            journal: Some(journal),
            snapshot: None,
            snapshot_done: Arc::default(),
            _owner: lock,
        })
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterUuid {
        self.cluster
    }

    #[must_use]
    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// Appends a record and returns its sequence number, without waiting for the disk. The record is written at the
    /// next [`JournalStore::sync`], or earlier if much is waiting. Nothing may act on it before it is durable.
    ///
    /// # Errors
    /// Returns an [`AppendError`] if the record is refused; it then has no number and leaves no trace.
    ///
    /// # Panics
    /// When the type is below [`FIRST_CALLER_RECORD_TYPE`]: those are the store's own.
    pub fn append(&mut self, kind: u16, payload: &[u8], room: AppendPriority) -> Result<u64, AppendError> {
        assert!(kind >= FIRST_CALLER_RECORD_TYPE, "type {kind} is the store's own");
        self.queue.append(kind, payload, room)
    }

    /// Starts making all appended records durable together, and returns at once. Call once per iteration of the event
    /// loop.
    pub fn sync(&mut self) {
        self.queue.sync();
    }

    /// Like [`JournalStore::sync`], but the mirror is called even without records.
    pub fn sync_with_heartbeat(&mut self) {
        self.queue.request_heartbeat();
    }

    /// A descriptor that becomes readable when [`JournalStore::progress`] has changed.
    #[must_use]
    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.ready.as_fd()
    }

    /// Returns the current progress, and resets the ready descriptor.
    pub fn progress(&mut self) -> StoreProgress {
        let _ = self.ready.read();
        let done = self.snapshot_done.lock().unwrap_or_else(PoisonError::into_inner).take();
        if done.is_some()
            && let Some(thread) = self.snapshot.take()
        {
            let _ = thread.join();
        }
        let state = self.queue.lock();
        StoreProgress {
            durable_seq: state.durable_seq,
            full: state.full.clone(),
            failed: state.failed.clone(),
            snapshot: done,
            tail_bytes: state.tail_bytes,
        }
    }

    /// Blocks until journal record `seq` is durable. For tools and shutdown; never call it in the event loop.
    pub fn wait_durable(&mut self, seq: u64) -> Result<(), StoreError> {
        self.queue.wait_durable(seq)
    }

    /// Starts writing `state` as a snapshot that covers all records up to `at_seq`. [`JournalStore::progress`] reports
    /// the result. Once it is durable, all but one older generation of files is removed.
    pub fn snapshot(&mut self, state: impl Into<SegmentedBuffer>, at_seq: u64) -> Result<(), SnapshotError> {
        let state = state.into();
        if self.snapshot.is_some() {
            return Err(SnapshotError::Busy);
        }
        if state.len() as u64 > STATE_BYTES_MAX {
            return Err(SnapshotError::TooLarge { bytes: state.len() });
        }
        {
            let shared = self.queue.lock();
            if let Some(failed) = &shared.failed {
                return Err(SnapshotError::Stopped(failed.clone()));
            }
            if at_seq > shared.last_seq {
                return Err(SnapshotError::Ahead { at_seq });
            }
        }
        let (dir, cluster, epoch) = (self.dir.clone(), self.cluster, self.epoch);
        let (queue, ready, done) =
            (Arc::clone(&self.queue), Arc::clone(&self.ready), Arc::clone(&self.snapshot_done));
        let thread = std::thread::Builder::new().name("dc-snapshot".into()).spawn(move || {
            let result = snapshot_thread::run(&dir, cluster, epoch, at_seq, &state, &queue);
            *done.lock().unwrap_or_else(PoisonError::into_inner) = Some(result);
            journal_thread::signal_ready(&ready);
        });
        self.snapshot = Some(thread.map_err(|error| SnapshotError::Thread(error.to_string()))?);
        Ok(())
    }

    /// Makes all that was appended durable, waits for a snapshot in progress, and releases the directory,
    /// which may then be moved to another disk.
    pub fn close(mut self) -> Result<(), StoreError> {
        self.join_threads();
        let failed = self.queue.lock().failed.clone();
        failed.map_or_else(|| Ok(copy_detection::clear_running_mark(&self.dir)?), Err)
    }

    fn join_threads(&mut self) {
        self.queue.close();
        // Only a bug makes a thread panic, and that changes nothing about what is on disk.
        if let Some(thread) = self.journal.take()
            && thread.join().is_err()
        {
            self.queue.fail(FileError::os(FileOp::Write, self.dir.path(), Errno::EIO).into());
        }
        if let Some(thread) = self.snapshot.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for JournalStore {
    fn drop(&mut self) {
        self.join_threads();
    }
}
