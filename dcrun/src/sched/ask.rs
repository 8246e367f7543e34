//! Requests that wait for their answer, used before there is a job to show.

use super::{ClusterError, Target, Wire};
use dc_model::cluster::client::{ALLOCATIONS_SINCE, ToClient, WARNING};
use dc_model::cluster::{FromClient, Inquiry, JobRow, NodeRow, Ticket, Wants};
use dc_model::job::{Array, JobRecord, Subtasks};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::BTreeSet;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// The longest wait for an answer: a scheduler that has just started waits for its disk.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// The time between two tries to reach the scheduler.
const PAUSE: Duration = Duration::from_millis(200);

/// The number of a request; there is one at a time.
const REQUEST: u64 = 1;

/// What may end the wait for an answer.
pub trait Interrupt {
    /// The signal that came, if any.
    fn interrupted(&self) -> Option<u8>;

    /// A descriptor that is readable once a signal came.
    fn bell(&self) -> Option<BorrowedFd<'_>>;
}

/// For callers that leave signals their usual effect.
impl Interrupt for () {
    fn interrupted(&self) -> Option<u8> {
        None
    }

    fn bell(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

impl Wire {
    /// Sends a request, and waits for the answer with this number. Other messages are kept.
    ///
    /// # Errors
    /// When there is no answer, it is a refusal, or a signal ends the wait.
    pub fn ask(
        &mut self,
        question: &FromClient,
        request: u64,
        signals: &impl Interrupt,
    ) -> Result<ToClient, ClusterError> {
        self.send(question)?;
        self.answer(request, signals)
    }

    /// Waits for an answer with this number: the first, or a further one.
    pub fn answer(&mut self, request: u64, signals: &impl Interrupt) -> Result<ToClient, ClusterError> {
        let mut began = Instant::now();
        let mut messages = Vec::new();
        loop {
            let turned = self.turn(&mut messages);
            if let Some(at) = messages.iter().position(|message| number(message) == Some(request)) {
                let answer = messages.remove(at);
                messages.into_iter().rev().for_each(|message| self.put_back(message));
                return match answer {
                    ToClient::Refused { status, text, .. } => Err(ClusterError::Refused { status, text }),
                    answer => Ok(answer),
                };
            }
            turned?;
            if let Some(signal) = signals.interrupted() {
                return Err(ClusterError::Signal(signal));
            }
            if self.flags().contains(PollFlags::POLLOUT) {
                // A long request is still being sent.
                began = Instant::now();
            }
            if began.elapsed() >= ANSWER_MAX {
                return Err(ClusterError::Silent { place: self.place().to_owned() });
            }
            let mut fds = vec![PollFd::new(self.as_fd(), self.flags())];
            fds.extend(signals.bell().map(|bell| PollFd::new(bell, PollFlags::POLLIN)));
            // Errors such as EINTR are ignored: the loop checks what has come.
            let _ = poll(&mut fds, PollTimeout::from(1000u16));
        }
    }

    /// Asks until there is an answer, on this connection or a new one: a restarting scheduler is back soon.
    pub fn until_answered<T>(
        mut wire: Option<Self>,
        target: &Target,
        patience: Duration,
        signals: &impl Interrupt,
        ask: impl Fn(&mut Self) -> Result<T, ClusterError>,
    ) -> Result<(Self, T), ClusterError> {
        let began = Instant::now();
        let mut first = None;
        let patience = if target.is_in_job && !target.is_private { Duration::MAX } else { patience };
        loop {
            let dialled = wire.take().map_or_else(|| Self::dial(target), Ok);
            match dialled.and_then(|mut wire| ask(&mut wire).map(|answer| (wire, answer))) {
                Ok(all) => return Ok(all),
                Err(error) if error.may_pass() && began.elapsed() < patience => first = first.or(Some(error)),
                // The first error says more.
                Err(error) => return Err(first.filter(|_| error.may_pass()).unwrap_or(error)),
            }
            if let Some(signal) = signals.interrupted() {
                return Err(ClusterError::Signal(signal));
            }
            std::thread::park_timeout(PAUSE);
        }
    }

    /// Submits a job, and returns its number. The submission's key makes it one job, however often it is sent.
    pub fn submit(
        &mut self,
        question: &FromClient,
        request: u64,
        signals: &impl Interrupt,
    ) -> Result<u64, ClusterError> {
        match self.ask(question, request, signals)? {
            ToClient::Accepted { id, .. } => Ok(id),
            _ => Err(ClusterError::Silent { place: self.place().to_owned() }),
        }
    }

    /// The nodes that a job may get: in an allocation its nodes, with the cores that it holds.
    pub fn nodes(&mut self, signals: &impl Interrupt) -> Result<Vec<NodeRow>, ClusterError> {
        match self.allocation {
            Some(allocation) => self.rows(&FromClient::ListHeld { request: REQUEST, allocation }, signals),
            None => self.all_nodes(signals),
        }
    }

    /// The nodes that a job is laid out for: those of its queue, and those that it names, which the scheduler
    /// judges. All nodes while its queue has none.
    pub fn queue_nodes(
        &mut self,
        ticket: &Ticket,
        named: &[String],
        signals: &impl Interrupt,
    ) -> Result<Vec<NodeRow>, ClusterError> {
        if self.version() < ALLOCATIONS_SINCE {
            return self.all_nodes(signals);
        }
        let inquiry = Inquiry::Nodes(ticket.clone());
        let own = self.rows(&FromClient::Inquire { request: REQUEST, inquiry }, signals)?;
        if named.is_empty() && !own.is_empty() {
            return Ok(own);
        }
        let names: BTreeSet<&String> = own.iter().map(|row| &row.name).chain(named).collect();
        let mut all = self.all_nodes(signals)?;
        all.retain(|row| own.is_empty() || names.contains(&row.name));
        Ok(all)
    }

    /// Asks whether a job would be accepted; gives the warning that it would get.
    pub fn try_out(
        &mut self,
        mut wants: Wants,
        mut record: JobRecord,
    ) -> Result<Option<String>, ClusterError> {
        wants.ticket.subtasks = record.subtasks.len();
        // The scheduler checks it in its loop, so the first task stands for an array.
        record.subtasks = Subtasks::from_list(record.subtasks.iter().take(1).cloned()).unwrap_or_default();
        record.options.array = record.options.array.and(Array::parse("0").ok());
        let record = dc_spool::job::encode(&record);
        let inquiry = Inquiry::Trial { wants: Box::new(wants), record };
        match self.ask(&FromClient::Inquire { request: REQUEST, inquiry }, REQUEST, &())? {
            ToClient::Text { text, .. } => Ok(Some(text).filter(|text| !text.is_empty())),
            _ => Err(ClusterError::Silent { place: self.place().to_owned() }),
        }
    }

    /// The scheduler's warning about the job that it has just accepted.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        self.early.iter().find_map(|message| match message {
            ToClient::Text { request: WARNING, text } => Some(dc_model::shown::plain(text).to_string()),
            _ => None,
        })
    }

    pub fn all_nodes(&mut self, signals: &impl Interrupt) -> Result<Vec<NodeRow>, ClusterError> {
        self.rows(&FromClient::ListNodes { request: REQUEST }, signals)
    }

    /// The jobs with these numbers, or all if there is none; `ended`: ended ones too.
    pub fn jobs(
        &mut self,
        request: u64,
        ids: Vec<u64>,
        ended: bool,
        signals: &impl Interrupt,
    ) -> Result<Vec<JobRow>, ClusterError> {
        let mut answer = self.ask(&FromClient::ListJobs { request, ids, ended }, request, signals)?;
        let mut all = Vec::new();
        loop {
            match answer {
                ToClient::Jobs { jobs, last, .. } => {
                    all.extend(jobs);
                    if last {
                        return Ok(all);
                    }
                }
                _ => return Err(ClusterError::Silent { place: self.place().to_owned() }),
            }
            answer = self.answer(request, signals)?;
        }
    }

    fn rows(
        &mut self,
        question: &FromClient,
        signals: &impl Interrupt,
    ) -> Result<Vec<NodeRow>, ClusterError> {
        match self.ask(question, REQUEST, signals)? {
            ToClient::Nodes { nodes, .. } => Ok(nodes),
            _ => Err(ClusterError::Silent { place: self.place().to_owned() }),
        }
    }
}

/// The number of the request that a message answers.
fn number(message: &ToClient) -> Option<u64> {
    match message {
        ToClient::Accepted { request, .. }
        | ToClient::Refused { request, .. }
        | ToClient::Attached { request, .. }
        | ToClient::Nodes { request, .. }
        | ToClient::Labels { request, .. }
        | ToClient::Standing { request, .. }
        | ToClient::Jobs { request, .. }
        | ToClient::Subtasks { request, .. }
        | ToClient::Entries { request, .. }
        | ToClient::Sums { request, .. }
        | ToClient::NextRuns { request, .. }
        | ToClient::Cancelled { request, .. }
        | ToClient::Text { request, .. }
        | ToClient::Enrolled { request, .. } => Some(*request),
        ToClient::Records { .. }
        | ToClient::Report { .. }
        | ToClient::Merge { .. }
        | ToClient::Progress { .. }
        | ToClient::Ended { .. } => None,
    }
}
