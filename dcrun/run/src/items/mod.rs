//! `--items` in dcrun. The job is an ordinary one whose ranks run long-lived workers, and a thread (`pump.rs`) moves
//! items and answers between the user and the nodes.

pub(crate) mod answer_log;
pub(crate) mod connections;
pub(crate) mod pump;
mod source;
pub(crate) mod tally;
mod writer;

pub(crate) use answer_log::last_run_with_answers;

use crate::signals::SignalReceiver;
use dc_client::{ClusterError, InterruptSource, SchedulerConnection};
use dc_items::dispatcher;
use dc_items::dispatcher::ItemCounts;
use dc_model::format::count_with_noun;
use std::io;
use std::path::Path;
use std::time::Duration;

/// A message from the item pump to the event loop.
#[derive(Debug)]
pub(crate) enum ItemPumpEvent {
    Dispatcher(dispatcher::ItemDispatcherNotice),
    Message(String),
    /// Answers cannot be written to standard output.
    StdoutFailed(io::Error),
    /// The item pump has finished writing output. `is_complete` says whether every item was answered and every answer
    /// written.
    Settled {
        is_complete: bool,
    },
}

/// The item pump's progress, shared with the event loop.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ItemProgress {
    pub counts: ItemCounts,
    /// Total number of items. It is an estimate while a file is still being read, and 0 while a pipe is still being
    /// read.
    pub total: u64,
}

/// Whether the job in this directory is an `--items` job, whose nodes need not see the directory.
pub(crate) fn is_items_job(directory: &Path) -> bool {
    let record = dc_sys::files::OpenDir::open(directory).ok().and_then(|dir| dc_spool::job::load(&dir).ok());
    record.is_some_and(|record| record.options.items.is_some())
}

/// Summarizes the answer log in a job's directory as a report line.
pub(crate) fn answer_log_summary(directory: &Path) -> Option<String> {
    let mut log = answer_log::AnswerLog::open(directory).ok()?;
    let record = dc_spool::job::load(&log.dir).ok()?;
    let answers =
        record.options.items.filter(|items| items.is_logged).and_then(|_| log.scan(record.uuid).ok())?;
    Some(format!("its subtasks are workers; the log has {}", count_with_noun(answers, "answer", "answers")))
}

/// Cancels an `--items` job whose dcrun is gone, because its workers get no more items, and waits for it to end.
pub(crate) fn cancel_orphaned_job(
    connection: &mut SchedulerConnection,
    id: u64,
    signals: &SignalReceiver,
) -> Result<(), ClusterError> {
    connection.cancel_jobs(vec![id], Vec::new())?;
    while connection.list_jobs(vec![id], false, signals)?.iter().any(|job| job.status.is_none()) {
        if let Some(signal) = signals.interrupted() {
            return Err(ClusterError::Signal(signal));
        }
        std::thread::park_timeout(Duration::from_millis(50));
    }
    Ok(())
}
