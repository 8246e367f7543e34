//! The thread that makes records durable: each write and sync takes all that waits. The first error ends it,
//! without a retry.

use crate::StoreError;
use crate::queue::{AppendQueue, JournalThreadTask, RecordBatch};
use crate::writer::SegmentWriter;
use nix::sys::eventfd::EventFd;

/// A second copy of the journal. The mirror gets each record first, so the disk never has a record that the mirror
/// lacks.
pub trait JournalMirror: Send {
    /// Writes journal records (type and payload), possibly none, to the mirror, and returns when they are durable
    /// there. An error stops the journal.
    fn commit(&mut self, records: &mut dyn Iterator<Item = (u16, &[u8])>) -> Result<(), String>;
}

/// Runs the thread that writes and syncs the journal, until the store is closed or the disk fails.
pub(crate) fn run(
    mut writer: SegmentWriter,
    mut mirror: Option<Box<dyn JournalMirror>>,
    queue: &AppendQueue,
    ready: &EventFd,
) {
    let mut batch = RecordBatch::default();
    loop {
        let was_full = writer.disk_full_error().is_some();
        let (done, durable_seq) = match queue.next_task(batch) {
            JournalThreadTask::Exit => return,
            JournalThreadTask::Commit(records) => match commit(&mut writer, &mut mirror, &records) {
                Ok(seq) => (records, seq),
                Err(error) => return stop_journal_with_error(error, queue, ready),
            },
            JournalThreadTask::RetryAllocation => match writer.retry_allocation() {
                Ok(()) => (RecordBatch::default(), None),
                Err(error) => return stop_journal_with_error(error, queue, ready),
            },
        };
        queue.publish(&done, durable_seq, writer.free_bytes(), writer.disk_full_error().cloned());
        if durable_seq.is_some() || was_full != writer.disk_full_error().is_some() {
            signal_ready(ready);
        }
        batch = done;
    }
}

/// Commits a batch to the mirror and then to the disk. Returns its last sequence number, if it has records.
fn commit(
    writer: &mut SegmentWriter,
    mirror: &mut Option<Box<dyn JournalMirror>>,
    batch: &RecordBatch,
) -> Result<Option<u64>, StoreError> {
    if let Some(mirror) = mirror {
        mirror.commit(&mut batch.iter()).map_err(StoreError::Mirror)?;
    }
    (batch.framed_bytes > 0).then(|| writer.commit(batch)).transpose()
}

fn stop_journal_with_error(error: StoreError, queue: &AppendQueue, ready: &EventFd) {
    queue.fail(error);
    signal_ready(ready);
}

/// Makes the store's eventfd readable, to signal progress. Its counter cannot overflow: each read resets it, and each
/// batch adds one.
pub(crate) fn signal_ready(ready: &EventFd) {
    let _ = ready.write(1);
}
