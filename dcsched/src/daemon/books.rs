//! The thread that owns the accounting database: it writes the entries of ended jobs and answers dcacct. The event loop
//! never waits for it.

use super::authority::{Party, Verb};
use super::inbox::Inbox;
use super::links::{LinkId, Parked};
use super::{Daemon, Failed, clock};
use dc_model::cluster::ToClient;
use dc_model::cluster::books::{Entry, PAGE_JOBS, Query, VALUES_MAX};
use dc_model::wire::Usage;
use dcsched_accounting::database::{self, View};
use dcsched_accounting::note::Note;
use dcsched_core::job::JobPhase;
use nix::errno::Errno;
use nix::unistd::{Uid, User};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use tracing::{info, warn};

/// Time between two writes, whether the first one succeeded or not.
const PAUSE_NS: u64 = 1_000_000_000;
const WRITE_MAX: usize = 50_000;

enum Work {
    Write(Vec<Arc<Entry>>),
    Answer { link: LinkId, request: u64, query: Box<Query>, recent: Vec<Arc<Entry>> },
}

enum Done {
    Written(Result<u32, String>),
    Answered { link: LinkId, request: u64, answers: Result<Vec<ToClient>, String> },
}

#[derive(Clone, Copy)]
enum Writing {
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

pub struct Books {
    work: Sender<Work>,
    done: Inbox<Done>,
    writing: Writing,
    pub trouble: Option<String>,
    /// CPU time and memory of the report that the core is deciding on.
    pub reported: Usage,
    /// The outcome and the run time of that report, in ns.
    pub reported_run: Option<(dc_model::Outcome, u64)>,
}

impl Books {
    pub fn start(path: PathBuf) -> Result<Self, Errno> {
        let (work, works) = channel();
        let done = Inbox::of_thread("books", move |post| {
            works.iter().for_each(|work| post.send(perform(&path, work)))
        })?;
        Ok(Self {
            work,
            done,
            writing: Writing::Due(0),
            trouble: None,
            reported: Usage::default(),
            reported_run: None,
        })
    }

    pub fn ready_fd(&self) -> BorrowedFd<'_> {
        self.done.ready_fd()
    }

    pub fn due(&self) -> Option<u64> {
        if let Writing::Due(due) = self.writing { Some(due) } else { None }
    }
}

fn failed(verb: &str, path: &Path, error: &database::Error) -> String {
    format!("cannot {verb} the accounting database, {}: {error}", path.display())
}

/// Writes entries durably; an error is one line.
pub(crate) fn write(path: &Path, entries: &[Arc<Entry>]) -> Result<(), String> {
    database::write(path, with_users(entries)).map_err(|error| failed("write", path, &error))
}

fn perform(path: &Path, work: Work) -> Done {
    match work {
        Work::Write(entries) => Done::Written(write(path, &entries).map(|()| entries.len() as u32)),
        Work::Answer { link, request, query, recent } => {
            let answers =
                View::open(path, with_users(&recent)).and_then(|view| answer(&view, request, &query));
            Done::Answered { link, request, answers: answers.map_err(|error| failed("read", path, &error)) }
        }
    }
}

fn answer(view: &View, request: u64, query: &Query) -> Result<Vec<ToClient>, database::Error> {
    if query.by.is_empty() {
        return Ok(vec![ToClient::Entries { request, entries: view.jobs(query)? }]);
    }
    let sums = view.sums(query)?;
    Ok(sums
        .chunks(PAGE_JOBS)
        .chain([&[][..]])
        .map(|sums| ToClient::Sums { request, sums: sums.to_vec() })
        .collect())
}

/// Fills in the user names. A lookup may block, so it runs in the accounting thread.
fn with_users(entries: &[Arc<Entry>]) -> impl Iterator<Item = Entry> {
    let mut names = BTreeMap::new();
    entries.iter().map(move |entry| {
        let name = names.entry(entry.uid).or_insert_with(|| {
            let user = User::from_uid(Uid::from_raw(entry.uid as u32)).ok().flatten();
            user.map_or_else(|| entry.uid.to_string(), |user| user.name)
        });
        Entry { user: name.clone(), ..Entry::clone(entry) }
    })
}

impl Daemon {
    /// Passes the entries of ended jobs to the accounting thread when a write is due.
    pub(super) fn keep_books(&mut self) {
        let closed = self.noted.ledger.closed();
        loop {
            self.books.writing = match self.books.writing {
                Writing::Idle if !closed.is_empty() => Writing::Due(clock::now() + PAUSE_NS),
                Writing::Due(_) if closed.is_empty() => Writing::Idle,
                Writing::Due(due) if due <= clock::now() => {
                    Writing::AfterSync { mark: self.journal.mark(), count: closed.len().min(WRITE_MAX) }
                }
                Writing::AfterSync { mark, count } if self.journal.is_durable(mark) => {
                    let _ = self.books.work.send(Work::Write(closed.range(..count).cloned().collect()));
                    Writing::Busy
                }
                _ => return,
            };
        }
    }

    pub(super) fn on_books_query(&mut self, link: LinkId, party: Party, request: u64, query: Box<Query>) {
        if !self.may(link, party, request, Verb::Look, None) {
            return;
        }
        if query.is_too_long() {
            return self.refuse(
                link,
                request,
                &format!("an option has more than {VALUES_MAX} values: ask in parts"),
            );
        }
        let mut recent: Vec<_> = self.noted.ledger.closed().iter().cloned().collect();
        if query.by.is_empty() {
            let is_wanted = |id: &u64| {
                let Some(view) = self.core.job(*id) else { return false };
                let accepts = |list: &[u64], value: u64| list.is_empty() || list.contains(&value);
                !matches!(view.phase(), JobPhase::Ended(_))
                    && accepts(&query.uids, view.uid().into())
                    && [*id].into_iter().chain(view.wants().allocation).any(|id| accepts(&query.ids, id))
            };
            let open: BTreeSet<u64> =
                self.noted.ledger.begun().chain(query.ids.iter().copied()).filter(is_wanted).collect();
            for id in open {
                let Some(entry) = self.entry(id) else { continue };
                recent.extend(self.open_tasks(&entry).into_iter().chain([entry]).map(Arc::new));
            }
        }
        // One query of a connection at a time.
        if let Some(it) = self.links.get_mut(link) {
            it.parked = Some(Parked::Checked);
            let _ = self.books.work.send(Work::Answer { link, request, query, recent });
        }
    }

    pub(super) fn on_books_done(&mut self) -> Result<(), Failed> {
        for done in self.books.done.take() {
            match done {
                Done::Written(written) => self.on_books_written(written)?,
                Done::Answered { link, request, answers } => {
                    let Some(it) = self.links.get_mut(link) else { continue };
                    it.parked = None;
                    self.again.insert(link);
                    match answers {
                        // The answer may have a job whose end is not on disk yet.
                        Ok(answers) => answers.iter().for_each(|answer| self.answer_durably(link, answer)),
                        Err(why) => self.refuse(link, request, &why),
                    }
                }
            }
        }
        Ok(())
    }

    fn on_books_written(&mut self, written: Result<u32, String>) -> Result<(), Failed> {
        self.books.writing = Writing::Idle;
        let trouble = written.as_ref().err().cloned();
        match &trouble {
            _ if trouble == self.books.trouble => {}
            Some(why) => warn!("{why}; the journal keeps ended jobs until that is fixed"),
            None => info!("the accounting database is writable again"),
        }
        self.books.trouble = trouble;
        written.map_or(Ok(()), |count| self.note(Note::Booked { count }.encode()))
    }
}
