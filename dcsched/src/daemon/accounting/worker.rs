//! The thread that owns the accounting database: it writes the entries of ended jobs and answers dcacct. The event loop
//! never waits for it.

use super::Accounting;
use super::entries::EntryBuilder;
use super::history::HistoryQuery;
use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::journal::aux_state::AuxiliaryJournalState;
use crate::daemon::net::caller::Caller;
use crate::daemon::net::connections::{Connections, WaitingClient};
use dc_cli::zone::local_zone;
use dc_model::cluster::query::accounting::{
    AccountingEntry, AccountingQuery, FILTER_VALUES_MAX, JOBS_PER_PAGE,
};
use dc_model::cluster::query::privacy::Listed;
use dc_model::cluster::{RunId, ToClient};
use dc_sys::mailbox::Mailbox;
use dcsched_accounting::database::{self, AccountingReader};
use dcsched_accounting::history::table::HistoryBatch;
use dcsched_accounting::record::AccountingRecord;
use nix::unistd::{Uid, User};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use tracing::{info, warn};

/// Time between two writes to the accounting database, whether the first one succeeded or not.
const ACCOUNTING_WRITE_INTERVAL_NS: u64 = 1_000_000_000;
const ENTRIES_PER_WRITE_MAX: usize = 50_000;

enum AccountingTask {
    Write(UnwrittenJobs),
    AnswerHistory(Box<HistoryQuery>),
    Answer { caller: Caller, query: Box<AccountingQuery>, recent: Vec<Arc<AccountingEntry>> },
}

enum AccountingResult {
    Written(Result<u32, String>),
    Answered(WaitingClient, Result<Vec<ToClient>, String>),
}

#[derive(Clone, Copy)]
enum AccountingWriteState {
    Idle,
    /// Waiting until this time to write.
    Due(u64),
    /// `count` entries are written once the journal is durable up to `mark`. Before that, their jobs may still end
    /// differently.
    AfterSync {
        mark: u64,
        count: usize,
    },
    Busy,
}

pub struct AccountingWorker {
    work: Sender<AccountingTask>,
    done: Mailbox<AccountingResult>,
    write_state: AccountingWriteState,
    last_write_error: Option<String>,
}

impl AccountingWorker {
    pub fn start(path: PathBuf) -> std::io::Result<Self> {
        let (work, tasks) = channel();
        let done = Mailbox::from_thread("books", move |post| {
            for task in tasks {
                post.push(run_accounting_task(&path, task));
            }
        })?;
        Ok(Self { work, done, write_state: AccountingWriteState::Due(0), last_write_error: None })
    }

    /// Has the thread answer a query. The connection's later requests wait for the answer.
    fn ask(&self, connections: &mut Connections, client: WaitingClient, task: AccountingTask) {
        if connections.park_for_worker(client.connection) {
            let _ = self.work.send(task);
        }
    }

    fn on_written(
        &mut self,
        journal: &mut SchedulerJournal,
        written: Result<u32, String>,
    ) -> Result<(), DaemonError> {
        self.write_state = AccountingWriteState::Idle;
        match written {
            Ok(count) => {
                if self.last_write_error.take().is_some() {
                    info!("the accounting database is writable again");
                }
                journal.append_aux_record(AccountingRecord::Booked { count }.encode())
            }
            Err(why) => {
                if self.last_write_error.as_ref() != Some(&why) {
                    warn!("{why}; the journal keeps ended jobs until that is fixed");
                }
                self.last_write_error = Some(why);
                Ok(())
            }
        }
    }
}

pub(crate) fn format_db_error(verb: &str, path: &Path, error: &database::AccountingDbError) -> String {
    format!("cannot {verb} the accounting database, {}: {error}", path.display())
}

/// Ended jobs that the database may lack.
pub(crate) struct UnwrittenJobs {
    entries: Vec<Arc<AccountingEntry>>,
    histories: HistoryBatch,
}

impl UnwrittenJobs {
    /// The oldest `count` entries that the database may lack, with their histories.
    pub fn oldest(aux_state: &AuxiliaryJournalState, count: usize, table_bytes_max: u64) -> Self {
        let entries: Vec<_> = aux_state.ledger.unwritten_entries().iter().take(count).cloned().collect();
        let keys = entries.iter().filter(|entry| entry.run == 0).map(|entry| RunId::of_entry(entry));
        let histories = keys.filter_map(|of| Some((of, aux_state.histories.unwritten(of)?))).collect();
        Self { entries, histories: HistoryBatch { histories, table_bytes_max } }
    }

    /// Writes them durably to the database at `path`.
    pub fn write(&self, path: &Path) -> Result<(), database::AccountingDbError> {
        database::write_entries_and_histories(path, with_user_names(&self.entries), &self.histories)
    }
}

fn run_accounting_task(path: &Path, work: AccountingTask) -> AccountingResult {
    match work {
        AccountingTask::Write(jobs) => AccountingResult::Written(match jobs.write(path) {
            Ok(()) => Ok(jobs.entries.len() as u32),
            Err(error) => Err(format_db_error("write", path, &error)),
        }),
        AccountingTask::AnswerHistory(query) => {
            let client = query.caller.client();
            let reader = AccountingReader::open(path, with_user_names(&query.recent));
            let answers = match reader.and_then(|reader| query.answer(&reader)) {
                Ok(history) => Ok(vec![ToClient::History { request: client.request, history }]),
                Err(error) => Err(format_db_error("read", path, &error)),
            };
            AccountingResult::Answered(client, answers)
        }
        AccountingTask::Answer { caller, query, recent } => {
            let client = caller.client();
            let reader = AccountingReader::open(path, with_user_names(&recent));
            let answers = reader.and_then(|reader| answer_accounting_query(&reader, caller, &query));
            AccountingResult::Answered(client, answers.map_err(|error| format_db_error("read", path, &error)))
        }
    }
}

fn answer_accounting_query(
    view: &AccountingReader,
    caller: Caller,
    query: &AccountingQuery,
) -> Result<Vec<ToClient>, database::AccountingDbError> {
    let request = caller.request;
    if query.group_by.is_empty() {
        let mut entries = Vec::new();
        for entry in view.query_jobs(query)? {
            let audience = caller.audience(entry.uid);
            entries.push(entry.shown_to(audience));
        }
        return Ok(vec![ToClient::AccountingEntries { request, entries }]);
    }
    let sums = view.query_sums(query, clock::unix_ms(), local_zone())?;
    Ok(sums
        .chunks(JOBS_PER_PAGE)
        .chain([&[][..]])
        .map(|sums| ToClient::AccountingTotals { request, sums: sums.to_vec() })
        .collect())
}

/// Returns the accounting entries with their user names filled in. A lookup may block, so this runs in the accounting
/// thread.
fn with_user_names(entries: &[Arc<AccountingEntry>]) -> impl Iterator<Item = AccountingEntry> {
    let mut names = BTreeMap::new();
    entries.iter().map(move |entry| {
        let name =
            names.entry(entry.uid).or_insert_with(|| match User::from_uid(Uid::from_raw(entry.uid as u32)) {
                Ok(Some(user)) => user.name,
                _ => entry.uid.to_string(),
            });
        AccountingEntry { user: name.clone(), ..AccountingEntry::clone(entry) }
    })
}

impl Accounting {
    /// Returns a descriptor that is readable when [`Self::on_results`] has something to do.
    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.worker.done.as_fd()
    }

    pub fn next_write_due(&self) -> Option<u64> {
        if let AccountingWriteState::Due(due) = self.worker.write_state { Some(due) } else { None }
    }

    /// Why the last write to the database has failed, if it has.
    pub fn last_write_error(&self) -> Option<&str> {
        self.worker.last_write_error.as_deref()
    }

    /// Passes the entries of ended jobs to the accounting thread when a write is due.
    pub fn write_if_due(&mut self, journal: &SchedulerJournal, history_bytes_max: u64) {
        let closed = journal.aux_state().ledger.unwritten_entries();
        loop {
            self.worker.write_state = match self.worker.write_state {
                AccountingWriteState::Idle if !closed.is_empty() => {
                    AccountingWriteState::Due(clock::now() + ACCOUNTING_WRITE_INTERVAL_NS)
                }
                AccountingWriteState::Due(_) if closed.is_empty() => AccountingWriteState::Idle,
                AccountingWriteState::Due(due) if due <= clock::now() => AccountingWriteState::AfterSync {
                    mark: journal.last_appended_record(),
                    count: closed.len().min(ENTRIES_PER_WRITE_MAX),
                },
                AccountingWriteState::AfterSync { mark, count } if journal.is_durable(mark) => {
                    let jobs = UnwrittenJobs::oldest(journal.aux_state(), count, history_bytes_max);
                    let _ = self.worker.work.send(AccountingTask::Write(jobs));
                    AccountingWriteState::Busy
                }
                _ => return,
            };
        }
    }

    /// Passes a query of dcacct to the thread, with the entries that the database may lack. An error is the text of the
    /// refusal.
    pub fn start_query(
        &self,
        connections: &mut Connections,
        entries: &EntryBuilder<'_>,
        caller: Caller,
        query: Box<AccountingQuery>,
    ) -> Result<(), String> {
        if query.has_oversized_filter() {
            return Err(format!("an option has more than {FILTER_VALUES_MAX} values: ask in parts"));
        }
        let recent = entries.recent_entries(&query);
        self.worker.ask(connections, caller.client(), AccountingTask::Answer { caller, query, recent });
        Ok(())
    }

    pub fn start_history_query(&self, connections: &mut Connections, query: HistoryQuery) {
        self.worker.ask(connections, query.caller.client(), AccountingTask::AnswerHistory(Box::new(query)));
    }

    /// Journals the thread's writes, and sends its answers.
    pub fn on_results(
        &mut self,
        journal: &mut SchedulerJournal,
        connections: &mut Connections,
    ) -> Result<(), DaemonError> {
        for result in self.worker.done.take() {
            match result {
                AccountingResult::Written(written) => self.worker.on_written(journal, written)?,
                AccountingResult::Answered(client, answers) => {
                    if !connections.resume_after_worker(client.connection) {
                        continue;
                    }
                    match answers {
                        Ok(answers) => {
                            // An answer may have a job whose end is not on disk yet.
                            for answer in &answers {
                                connections.reply_when_durable(journal, client.connection, answer);
                            }
                        }
                        Err(why) => connections.refuse_request(client, &why),
                    }
                }
            }
        }
        Ok(())
    }
}
