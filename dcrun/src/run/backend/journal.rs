//! The journal thread: writes records in batches, syncs them and reports the last durable one. The first error is
//! reported and ends the thread.

use dc_client::mailbox::Mailbox;
use dc_model::Record;
use dc_spool::journal::Writer;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Group commit delay: how long a record that is not urgent may wait to be synced with others.
pub const GROUP_AGE: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub enum Told {
    /// All records up to this one are durable.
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
struct Waiting {
    records: Vec<(u64, Record)>,
    sync_now: bool,
    closed: bool,
}

#[derive(Debug, Default)]
struct Shared {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Handle to the journal thread.
#[derive(Debug)]
pub struct Journal {
    shared: Arc<Shared>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Journal {
    pub fn start<T: From<Told> + Send + 'static>(writer: Writer, told: Mailbox<T>) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let theirs = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("journal".to_owned());
        let thread = thread.spawn(move || run(&theirs, writer, &told))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Queues and drains `records`. With `sync_now` they are synced without the group commit delay.
    pub fn append(&self, records: &mut Vec<(u64, Record)>, sync_now: bool) {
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
    pub fn discard(self) {
        let mut waiting = self.shared.lock();
        waiting.records.clear();
        waiting.closed = true;
        drop(waiting);
        self.shared.changed.notify_one();
    }

    /// Syncs the queued records, joins the thread and closes the file.
    pub fn close(mut self) {
        self.shared.lock().closed = true;
        self.shared.changed.notify_one();
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed to stderr.
            let _ = thread.join();
        }
    }
}

/// Waits until a batch is old enough or urgent. Returns `None` once the journal is closed and drained.
fn next_batch(shared: &Shared) -> Option<Vec<(u64, Record)>> {
    let mut waiting = shared.lock();
    while waiting.records.is_empty() && !waiting.closed {
        waiting.sync_now = false;
        waiting = shared.changed.wait(waiting).unwrap_or_else(PoisonError::into_inner);
    }
    let due = Instant::now() + GROUP_AGE;
    while !waiting.sync_now && !waiting.closed {
        let Some(left) = due.checked_duration_since(Instant::now()) else { break };
        waiting = shared.changed.wait_timeout(waiting, left).unwrap_or_else(PoisonError::into_inner).0;
    }
    waiting.sync_now = false;
    let batch = std::mem::take(&mut waiting.records);
    (!batch.is_empty()).then_some(batch)
}

fn run<T: From<Told>>(shared: &Shared, mut writer: Writer, told: &Mailbox<T>) {
    let mut full_is_told = false;
    while let Some(batch) = next_batch(shared) {
        let start = Instant::now();
        match writer.append(&batch).and_then(|()| writer.sync()) {
            Ok(seq) => told.push(Told::Durable { seq, sync: start.elapsed() }.into()),
            Err(error) => {
                told.push(Told::Failed(error.to_string()).into());
                return;
            }
        }
        if let (Some(full), false) = (writer.full(), full_is_told) {
            full_is_told = true;
            told.push(Told::Full(full.to_string()).into());
        }
    }
}
