//! The thread that owns the accounting database: it writes the entries of ended jobs and answers dcacct. The event loop
//! never waits for it.

use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::{ConnectionId, ParkedRequest};
use crate::daemon::query::history::HistoryQuery;
use crate::daemon::{Daemon, DaemonError, clock};
use dc_job::job::JobPhase;
use dc_model::cluster::ToClient;
use dc_model::cluster::query::accounting::{
    AccountingEntry, AccountingQuery, FILTER_VALUES_MAX, JOBS_PER_PAGE,
};
use dc_model::wire::AttemptUsage;
use dc_sys::mailbox::Mailbox;
use dcsched_accounting::database::{self, AccountingReader};
use dcsched_accounting::history::table::HistoryBatch;
use dcsched_accounting::record::AccountingRecord;
use nix::unistd::{Uid, User};
use std::collections::{BTreeMap, BTreeSet};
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
    AnswerHistory {
        connection: ConnectionId,
        request: u64,
        query: Box<HistoryQuery>,
    },
    Answer {
        connection: ConnectionId,
        request: u64,
        query: Box<AccountingQuery>,
        recent: Vec<Arc<AccountingEntry>>,
    },
}

enum AccountingResult {
    Written(Result<u32, String>),
    Answered { connection: ConnectionId, request: u64, answers: Result<Vec<ToClient>, String> },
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
    pub last_write_error: Option<String>,
    /// CPU time and memory of the ended attempt whose report the core is handling now.
    pub reported_usage: AttemptUsage,
    /// The outcome and the run time in ns of the ended attempt whose report the core is handling now.
    pub reported_run: Option<(dc_model::Outcome, u64)>,
}

impl AccountingWorker {
    pub fn start(path: PathBuf) -> std::io::Result<Self> {
        let (work, works) = channel();
        let done = Mailbox::from_thread("books", move |post| {
            works.iter().for_each(|work| post.push(run_accounting_task(&path, work)))
        })?;
        Ok(Self {
            work,
            done,
            write_state: AccountingWriteState::Due(0),
            last_write_error: None,
            reported_usage: AttemptUsage::default(),
            reported_run: None,
        })
    }

    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.done.as_fd()
    }

    pub fn next_write_due(&self) -> Option<u64> {
        if let AccountingWriteState::Due(due) = self.write_state { Some(due) } else { None }
    }
}

fn format_db_error(verb: &str, path: &Path, error: &database::AccountingDbError) -> String {
    format!("cannot {verb} the accounting database, {}: {error}", path.display())
}

/// Ended jobs that the database may lack.
pub(crate) struct UnwrittenJobs {
    pub entries: Vec<Arc<AccountingEntry>>,
    pub histories: HistoryBatch,
}

impl UnwrittenJobs {
    /// Writes them durably to the database at `path`. An error is one line.
    pub fn write(&self, path: &Path) -> Result<(), String> {
        database::write_entries_and_histories(path, with_user_names(&self.entries), &self.histories)
            .map_err(|error| format_db_error("write", path, &error))
    }
}

fn run_accounting_task(path: &Path, work: AccountingTask) -> AccountingResult {
    match work {
        AccountingTask::Write(jobs) => {
            AccountingResult::Written(jobs.write(path).map(|()| jobs.entries.len() as u32))
        }
        AccountingTask::AnswerHistory { connection, request, query } => {
            let reader = AccountingReader::open(path, with_user_names(&query.recent));
            let answers = reader
                .and_then(|it| query.answer(&it))
                .map(|history| vec![ToClient::History { request, history }]);
            let answers = answers.map_err(|error| format_db_error("read", path, &error));
            AccountingResult::Answered { connection, request, answers }
        }
        AccountingTask::Answer { connection, request, query, recent } => {
            let answers = AccountingReader::open(path, with_user_names(&recent))
                .and_then(|view| answer_accounting_query(&view, request, &query));
            AccountingResult::Answered {
                connection,
                request,
                answers: answers.map_err(|error| format_db_error("read", path, &error)),
            }
        }
    }
}

fn answer_accounting_query(
    view: &AccountingReader,
    request: u64,
    query: &AccountingQuery,
) -> Result<Vec<ToClient>, database::AccountingDbError> {
    if query.group_by.is_empty() {
        return Ok(vec![ToClient::AccountingEntries { request, entries: view.query_jobs(query)? }]);
    }
    let sums = view.query_sums(query)?;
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
        let name = names.entry(entry.uid).or_insert_with(|| {
            let user = User::from_uid(Uid::from_raw(entry.uid as u32)).ok().flatten();
            user.map_or_else(|| entry.uid.to_string(), |user| user.name)
        });
        AccountingEntry { user: name.clone(), ..AccountingEntry::clone(entry) }
    })
}

impl Daemon {
    /// Passes the entries of ended jobs to the accounting thread when a write is due.
    pub(crate) fn flush_accounting_if_due(&mut self) {
        let closed = self.aux_state.ledger.unwritten_entries();
        loop {
            self.accounting.write_state = match self.accounting.write_state {
                AccountingWriteState::Idle if !closed.is_empty() => {
                    AccountingWriteState::Due(clock::now() + ACCOUNTING_WRITE_INTERVAL_NS)
                }
                AccountingWriteState::Due(_) if closed.is_empty() => AccountingWriteState::Idle,
                AccountingWriteState::Due(due) if due <= clock::now() => AccountingWriteState::AfterSync {
                    mark: self.journal.last_appended_record(),
                    count: closed.len().min(ENTRIES_PER_WRITE_MAX),
                },
                AccountingWriteState::AfterSync { mark, count } if self.journal.is_durable(mark) => {
                    let jobs = self.aux_state.unwritten_jobs(count, self.settings.history_bytes_max);
                    let _ = self.accounting.work.send(AccountingTask::Write(jobs));
                    AccountingWriteState::Busy
                }
                _ => return,
            };
        }
    }

    pub(crate) fn on_accounting_query(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        query: Box<AccountingQuery>,
    ) {
        if !self.authorize_or_refuse(connection, principal, request, Permission::List, None) {
            return;
        }
        if query.has_oversized_filter() {
            return self.refuse_request(
                connection,
                request,
                &format!("an option has more than {FILTER_VALUES_MAX} values: ask in parts"),
            );
        }
        let mut recent: Vec<_> = self.aux_state.ledger.unwritten_entries().iter().cloned().collect();
        if query.group_by.is_empty() {
            let is_wanted = |id: &u64| {
                let Some(view) = self.core.jobs().get(*id) else { return false };
                let accepts = |list: &[u64], value: u64| list.is_empty() || list.contains(&value);
                !matches!(view.phase(), JobPhase::Ended(_))
                    && accepts(&query.uids, view.uid().into())
                    && [*id]
                        .into_iter()
                        .chain(view.resource_request().allocation)
                        .any(|id| accepts(&query.ids, id))
            };
            let open: BTreeSet<u64> = self
                .aux_state
                .ledger
                .started_jobs()
                .chain(query.ids.iter().copied())
                .filter(is_wanted)
                .collect();
            for id in open {
                let Some(entry) = self.accounting_entry(id) else { continue };
                recent.extend(self.provisional_task_entries(&entry).into_iter().chain([entry]).map(Arc::new));
            }
        }
        self.start_accounting_query(
            connection,
            AccountingTask::Answer { connection, request, query, recent },
        );
    }

    pub(crate) fn on_history_query(&mut self, connection: ConnectionId, request: u64, query: HistoryQuery) {
        let query = Box::new(query);
        self.start_accounting_query(connection, AccountingTask::AnswerHistory { connection, request, query });
    }

    /// The connection's later requests wait for the answer.
    fn start_accounting_query(&mut self, connection: ConnectionId, task: AccountingTask) {
        if let Some(it) = self.connections.get_mut(connection) {
            it.parked = Some(ParkedRequest::InWorker);
            let _ = self.accounting.work.send(task);
        }
    }

    pub(crate) fn on_accounting_results(&mut self) -> Result<(), DaemonError> {
        for done in self.accounting.done.take() {
            match done {
                AccountingResult::Written(written) => self.on_accounting_written(written)?,
                AccountingResult::Answered { connection, request, answers } => {
                    let Some(it) = self.connections.get_mut(connection) else { continue };
                    it.parked = None;
                    self.connections_with_input.insert(connection);
                    match answers {
                        // The answer may have a job whose end is not on disk yet.
                        Ok(answers) => {
                            answers.iter().for_each(|answer| self.reply_when_durable(connection, answer))
                        }
                        Err(why) => self.refuse_request(connection, request, &why),
                    }
                }
            }
        }
        Ok(())
    }

    fn on_accounting_written(&mut self, written: Result<u32, String>) -> Result<(), DaemonError> {
        self.accounting.write_state = AccountingWriteState::Idle;
        let error = written.as_ref().err().cloned();
        match &error {
            _ if error == self.accounting.last_write_error => {}
            Some(why) => warn!("{why}; the journal keeps ended jobs until that is fixed"),
            None => info!("the accounting database is writable again"),
        }
        self.accounting.last_write_error = error;
        written.map_or(Ok(()), |count| self.append_aux_record(AccountingRecord::Booked { count }.encode()))
    }
}
