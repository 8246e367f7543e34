//! State shared by the caller's loop and the journal's thread: waiting records, what is durable, and the
//! space left. A record is taken only if its space is already reserved on disk, so it cannot fail for lack of
//! space.

use crate::segment::SEGMENT_HEADER_BYTES;
use crate::store::StoreOptions;
use crate::{AppendError, PAYLOAD_BYTES_MAX, StoreError};
use dc_spool::journal::FRAME_HEADER_BYTES;
use dc_sys::files::FileError;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Whether a journal record may use the disk space that is kept in reserve for when the disk is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendPriority {
    /// New work, which is refused early when the disk is full.
    Normal,
    /// The end or cancellation of existing work, which is accepted as long as there is any space.
    Reserved,
}

/// Consecutive records in one buffer.
#[derive(Default, Debug)]
pub(crate) struct RecordBatch {
    payloads: Vec<u8>,
    records: Vec<(u16, u32)>,
    /// The size of the records in a segment, with their frames.
    pub framed_bytes: u64,
}

impl RecordBatch {
    pub fn push(&mut self, kind: u16, payload: &[u8]) {
        self.payloads.extend_from_slice(payload);
        self.records.push((kind, payload.len() as u32));
        self.framed_bytes += framed_bytes(payload.len());
    }

    pub fn iter(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let mut rest = &*self.payloads;
        self.records.iter().map(move |(kind, len)| {
            let (payload, behind) = rest.split_at_checked(*len as usize).unwrap_or_default();
            rest = behind;
            (*kind, payload)
        })
    }

    fn clear(&mut self) {
        self.payloads.clear();
        self.records.clear();
        self.framed_bytes = 0;
    }
}

fn framed_bytes(payload_bytes: usize) -> u64 {
    (FRAME_HEADER_BYTES + payload_bytes).next_multiple_of(8) as u64
}

#[derive(Debug)]
pub(crate) struct AppendQueueState {
    batch: RecordBatch,
    /// Framed size of the accepted records that are not durable yet.
    pending_bytes: u64,
    /// Space allocated on disk beyond what is durable.
    free_bytes: u64,
    /// The newest record that was accepted.
    pub last_seq: u64,
    pub durable_seq: u64,
    /// Bytes of records made durable since the last snapshot that is durable.
    pub tail_bytes: u64,
    pub full: Option<FileError>,
    pub failed: Option<StoreError>,
    is_woken: bool,
    /// A commit to the mirror is wanted even without records, as the leader's heartbeat.
    needs_heartbeat: bool,
    closing: bool,
    /// When to ask a full disk for space again.
    retry_at: Option<Instant>,
}

/// The journal thread's next task.
pub(crate) enum JournalThreadTask {
    Commit(RecordBatch),
    /// Ask the disk for space again.
    RetryAllocation,
    /// All is durable and the store is closing.
    Exit,
}

/// The queue between the event loop and the journal thread. One condition signals work for that thread, the other
/// progress for threads that wait for the disk.
#[derive(Debug)]
pub(crate) struct AppendQueue {
    state: Mutex<AppendQueueState>,
    work: Condvar,
    progress: Condvar,
    options: StoreOptions,
}

impl AppendQueue {
    pub fn new(options: StoreOptions, last_seq: u64, free_bytes: u64, full: Option<FileError>) -> Self {
        let state = AppendQueueState {
            batch: RecordBatch::default(),
            pending_bytes: 0,
            free_bytes,
            last_seq,
            durable_seq: last_seq,
            tail_bytes: 0,
            full,
            failed: None,
            is_woken: false,
            needs_heartbeat: false,
            closing: false,
            retry_at: None,
        };
        Self { state: Mutex::new(state), work: Condvar::new(), progress: Condvar::new(), options }
    }

    pub fn lock(&self) -> MutexGuard<'_, AppendQueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Accepts a record and returns its sequence number.
    pub fn append(&self, kind: u16, payload: &[u8], priority: AppendPriority) -> Result<u64, AppendError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(AppendError::TooLong { bytes: payload.len() });
        }
        let state = &mut *self.lock();
        if let Some(failed) = &state.failed {
            return Err(AppendError::Stopped(failed.clone()));
        }
        let pending_bytes = state.pending_bytes + framed_bytes(payload.len());
        match priority {
            AppendPriority::Normal => {
                if let Some(full) = &state.full {
                    return Err(AppendError::Full(full.clone()));
                }
                if pending_bytes > self.options.pending_bytes {
                    return Err(AppendError::Busy { pending_bytes: state.pending_bytes });
                }
            }
            // A segment's header may have to precede it.
            AppendPriority::Reserved if pending_bytes + SEGMENT_HEADER_BYTES as u64 > state.free_bytes => {
                let free_bytes = state.free_bytes.saturating_sub(state.pending_bytes);
                return Err(AppendError::Exhausted { room_bytes: free_bytes });
            }
            AppendPriority::Reserved => {}
        }
        state.pending_bytes = pending_bytes;
        state.batch.push(kind, payload);
        state.last_seq += 1;
        if state.pending_bytes > self.options.pending_bytes / 2 {
            self.wake(state);
        }
        Ok(state.last_seq)
    }

    /// Wakes the journal thread to write the accepted records.
    pub fn sync(&self) {
        let state = &mut *self.lock();
        if !state.batch.records.is_empty() {
            self.wake(state);
        }
    }

    pub fn request_heartbeat(&self) {
        let state = &mut *self.lock();
        state.needs_heartbeat = true;
        self.wake(state);
    }

    pub fn close(&self) {
        let state = &mut *self.lock();
        state.closing = true;
        self.wake(state);
    }

    fn wake(&self, state: &mut AppendQueueState) {
        if !state.is_woken {
            state.is_woken = true;
            self.work.notify_one();
        }
    }

    /// Waits for the journal thread's next task. `spare` is a used batch whose memory is used again.
    pub fn next_task(&self, mut spare: RecordBatch) -> JournalThreadTask {
        spare.clear();
        let mut state = self.lock();
        loop {
            // The retry comes first, since the work may never cease.
            let retry = Duration::from_nanos(self.options.retry_ns);
            if state.full.is_none() {
                state.retry_at = None;
            } else if !state.closing
                && state.retry_at.get_or_insert_with(|| Instant::now() + retry) <= &mut Instant::now()
            {
                state.retry_at = None;
                return JournalThreadTask::RetryAllocation;
            }
            if state.is_woken {
                state.is_woken = false;
                if std::mem::take(&mut state.needs_heartbeat) || !state.batch.records.is_empty() {
                    return JournalThreadTask::Commit(std::mem::replace(&mut state.batch, spare));
                }
                if state.closing {
                    return JournalThreadTask::Exit;
                }
            }
            if state.closing {
                state.is_woken = true;
                continue;
            }
            if let Some(at) = state.retry_at {
                let left = at.saturating_duration_since(Instant::now());
                let waited = self.work.wait_timeout(state, left);
                state = waited.unwrap_or_else(PoisonError::into_inner).0;
            } else {
                state = self.work.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
        }
    }

    /// Records the result of the journal thread's commit, or of its retry to allocate disk space, and wakes the threads
    /// that wait for it.
    pub fn publish(
        &self,
        batch: &RecordBatch,
        durable_seq: Option<u64>,
        free_bytes: u64,
        full: Option<FileError>,
    ) {
        let state = &mut *self.lock();
        state.pending_bytes -= batch.framed_bytes;
        state.tail_bytes += batch.framed_bytes;
        state.durable_seq = durable_seq.unwrap_or(state.durable_seq);
        state.free_bytes = free_bytes;
        state.full = full;
        self.progress.notify_all();
    }

    /// Stops the journal: all further records are refused.
    pub fn fail(&self, error: StoreError) {
        let state = &mut *self.lock();
        state.failed.get_or_insert(error);
        self.progress.notify_all();
    }

    /// Waits until a record is durable.
    pub fn wait_durable(&self, seq: u64) -> Result<(), StoreError> {
        let mut state = self.lock();
        loop {
            if state.durable_seq >= seq {
                return Ok(());
            }
            if let Some(failed) = &state.failed {
                return Err(failed.clone());
            }
            self.wake(&mut state);
            state = self.progress.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}
