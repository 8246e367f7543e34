//! The journal thread: writes records in batches, syncs them and reports the last durable one. The first error is
//! reported and ends the thread.

use dc_model::Record;
use dc_spool::journal::JournalWriter;
use dc_sys::mailbox::Mailbox;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Group commit delay: how long a record that is not urgent may wait to be synced with others.
pub(crate) const GROUP_COMMIT_DELAY: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) enum JournalThreadEvent {
    /// All journal records up to number `seq` are synced to disk.
    Durable {
        seq: u64,
        /// How long the sync took.
        sync: Duration,
    },
    /// The disk has room only for recording the ends of running attempts.
    Full(String),
    /// A write or sync failed; no further record will become durable.
    Failed(String),
}

#[derive(Debug, Default)]
struct JournalWriteQueue {
    records: Vec<(u64, Record)>,
    sync_now: bool,
    closed: bool,
}

#[derive(Debug, Default)]
struct SharedJournalQueue {
    queue: Mutex<JournalWriteQueue>,
    changed: Condvar,
}

impl SharedJournalQueue {
    fn lock(&self) -> MutexGuard<'_, JournalWriteQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Handle to the journal thread.
#[derive(Debug)]
pub(crate) struct JournalThread {
    shared: Arc<SharedJournalQueue>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl JournalThread {
    pub(crate) fn start<T: From<JournalThreadEvent> + Send + 'static>(
        writer: JournalWriter,
        events: Mailbox<T>,
    ) -> std::io::Result<Self> {
        let shared = Arc::new(SharedJournalQueue::default());
        let theirs = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("journal".to_owned());
        let thread = thread.spawn(move || run_journal_thread(&theirs, writer, &events))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Moves `records` into the journal thread's write queue. With `sync_now` they are synced without the group commit
    /// delay.
    pub(crate) fn append(&self, records: &mut Vec<(u64, Record)>, sync_now: bool) {
        if records.is_empty() && !sync_now {
            return;
        }
        let mut waiting = self.shared.lock();
        let was_idle = waiting.records.is_empty();
        waiting.records.append(records);
        waiting.sync_now |= sync_now;
        drop(waiting);
        if was_idle || sync_now {
            self.shared.changed.notify_one();
        }
    }

    /// Closes the journal without writing queued records or waiting, because its directory is about to be removed.
    pub(crate) fn discard(self) {
        let mut waiting = self.shared.lock();
        waiting.records.clear();
        waiting.closed = true;
        drop(waiting);
        self.shared.changed.notify_one();
    }

    /// Syncs the queued records, joins the thread and closes the file.
    pub(crate) fn close(mut self) {
        self.shared.lock().closed = true;
        self.shared.changed.notify_one();
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed to stderr.
            let _ = thread.join();
        }
    }
}

/// Returns the next batch of journal records to write, once the group commit delay has passed or a sync is requested.
/// Returns `None` once the journal is closed and drained.
fn next_batch(shared: &SharedJournalQueue) -> Option<Vec<(u64, Record)>> {
    let mut waiting = shared.lock();
    while waiting.records.is_empty() && !waiting.closed {
        waiting.sync_now = false;
        waiting = shared.changed.wait(waiting).unwrap_or_else(PoisonError::into_inner);
    }
    let due = Instant::now() + GROUP_COMMIT_DELAY;
    while !waiting.sync_now && !waiting.closed {
        let Some(left) = due.checked_duration_since(Instant::now()) else { break };
        waiting = shared.changed.wait_timeout(waiting, left).unwrap_or_else(PoisonError::into_inner).0;
    }
    waiting.sync_now = false;
    if waiting.records.is_empty() {
        return None;
    }
    Some(std::mem::take(&mut waiting.records))
}

fn run_journal_thread<T: From<JournalThreadEvent>>(
    shared: &SharedJournalQueue,
    mut writer: JournalWriter,
    events: &Mailbox<T>,
) {
    let mut has_reported_full = false;
    while let Some(batch) = next_batch(shared) {
        let start = Instant::now();
        match writer.append(&batch).and_then(|()| writer.sync()) {
            Ok(seq) => events.push(JournalThreadEvent::Durable { seq, sync: start.elapsed() }.into()),
            Err(error) => {
                events.push(JournalThreadEvent::Failed(error.to_string()).into());
                return;
            }
        }
        if let (Some(full), false) = (writer.disk_full_error(), has_reported_full) {
            has_reported_full = true;
            events.push(JournalThreadEvent::Full(full.to_string()).into());
        }
    }
}
