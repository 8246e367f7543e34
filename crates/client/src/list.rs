//! Requests that list nodes, jobs, subtasks, accounting entries and recurring jobs, and requests that control jobs.

use crate::{ClusterError, Connection, Interrupt};
use dc_model::SubtaskId;
use dc_model::cluster::books::{Entry, PAGE_JOBS, Query, Sum};
use dc_model::cluster::client::{ALLOCATIONS_SINCE, WhichJob};
use dc_model::cluster::cron::{self, NextRun};
use dc_model::cluster::{
    Cancelled, FromClient, Inquiry, JobRow, NodeRow, PolicyWants, QueueRow, ShareRow, Site, SubtaskRow,
    Ticket, ToClient,
};
use std::collections::BTreeSet;

/// The maximum number of subtasks fetched per request.
const SUBTASKS_MAX: u32 = 16_384;

impl Connection {
    pub fn all_nodes(&mut self, signals: &impl Interrupt) -> Result<Vec<NodeRow>, ClusterError> {
        self.node_rows(|request| FromClient::ListNodes { request }, signals)
    }

    /// Fetches the nodes that a job may use. Inside an allocation, those are its nodes with the cores that it holds;
    /// inside an array task, only that task's.
    pub fn nodes(&mut self, signals: &impl Interrupt) -> Result<Vec<NodeRow>, ClusterError> {
        match self.allocation {
            Some(allocation) => {
                self.node_rows(|request| FromClient::ListHeld { request, allocation }, signals)
            }
            None => self.all_nodes(signals),
        }
    }

    /// Fetches the nodes on which to lay out a job: those of its queues that its policy allows, plus those that it
    /// names, which the scheduler checks later. Returns all nodes while its queue has none.
    pub fn queue_nodes(
        &mut self,
        ticket: &Ticket,
        policy: Option<&PolicyWants>,
        named: &[String],
        signals: &impl Interrupt,
    ) -> Result<Vec<NodeRow>, ClusterError> {
        self.check_policy(policy.is_some())?;
        if self.version() < ALLOCATIONS_SINCE {
            return self.all_nodes(signals);
        }
        let inquiry = match policy {
            Some(policy) => Inquiry::NodesFor(ticket.clone(), Box::new(policy.clone())),
            None => Inquiry::Nodes(ticket.clone()),
        };
        let own = self.node_rows(|request| FromClient::Inquire { request, inquiry }, signals)?;
        if named.is_empty() && !own.is_empty() {
            return Ok(own);
        }
        let names: BTreeSet<&String> = own.iter().map(|row| &row.name).chain(named).collect();
        let mut all = self.all_nodes(signals)?;
        all.retain(|row| own.is_empty() || names.contains(&row.name));
        Ok(all)
    }

    fn node_rows(
        &mut self,
        question: impl FnOnce(u64) -> FromClient,
        signals: &impl Interrupt,
    ) -> Result<Vec<NodeRow>, ClusterError> {
        match self.ask(question, signals)? {
            ToClient::Nodes { nodes, .. } => Ok(nodes),
            _ => self.unexpected(),
        }
    }

    pub fn standing(&mut self) -> Result<(Vec<QueueRow>, Vec<ShareRow>), ClusterError> {
        self.check_release()?;
        match self.ask(|request| FromClient::Inquire { request, inquiry: Inquiry::Standing }, &())? {
            ToClient::Standing { queues, shares, .. } => Ok((queues, shares)),
            _ => self.unexpected(),
        }
    }

    /// Fetches features, QOS, licenses and reservations. They are empty if the scheduler is too old to have them.
    pub fn site(&mut self) -> Result<Site, ClusterError> {
        if self.version() < dc_model::VERSION_6 {
            return Ok(Site::default());
        }
        match self.ask(|request| FromClient::Inquire { request, inquiry: Inquiry::Site }, &())? {
            ToClient::Site { site, .. } => Ok(*site),
            _ => self.unexpected(),
        }
    }

    /// Fetches the active alarms.
    pub fn alarms(&mut self) -> Result<Vec<dc_model::cluster::alarms::AlarmRow>, ClusterError> {
        if self.version() < dc_model::VERSION_6 {
            let text = "the scheduler is of a release without alarms: it must be upgraded first".to_owned();
            return Err(ClusterError::Refused { status: dc_model::exit::DC_ERROR, text });
        }
        match self.ask(|request| FromClient::Inquire { request, inquiry: Inquiry::Alarms }, &())? {
            ToClient::Alarms { alarms, .. } => Ok(alarms),
            _ => self.unexpected(),
        }
    }

    /// Fetches each job's queue and account. The names are empty if the scheduler is too old to have them.
    pub fn labels(&mut self, rows: &[JobRow]) -> Result<Vec<[String; 2]>, ClusterError> {
        let (mut all, has_labels) = (Vec::new(), self.version() >= ALLOCATIONS_SINCE);
        for rows in rows.chunks(Inquiry::JOBS_MAX).filter(|_| has_labels) {
            let inquiry = Inquiry::Labels(rows.iter().map(|row| row.id).collect());
            match self.ask(|request| FromClient::Inquire { request, inquiry }, &())? {
                ToClient::Labels { jobs, .. } => all.extend(jobs),
                _ => return self.unexpected(),
            }
        }
        all.resize(rows.len(), Default::default());
        Ok(all)
    }

    /// Fetches the jobs with these numbers, or all jobs if `ids` is empty. `ended` includes ended jobs.
    pub fn jobs(
        &mut self,
        ids: Vec<u64>,
        ended: bool,
        signals: &impl Interrupt,
    ) -> Result<Vec<JobRow>, ClusterError> {
        let read = |connection: &mut Self, request| {
            let mut all = Vec::new();
            loop {
                let ToClient::Jobs { jobs, last, .. } = connection.answer(request, signals)? else {
                    return connection.unexpected();
                };
                all.extend(jobs);
                if last {
                    return Ok(all);
                }
            }
        };
        self.exchange(|request| FromClient::ListJobs { request, ids, ended }, signals, read)
    }

    /// Fetches all subtasks of a job.
    pub fn subtasks(&mut self, job: WhichJob) -> Result<Vec<SubtaskRow>, ClusterError> {
        let mut all: Vec<SubtaskRow> = Vec::new();
        loop {
            let from = all.last().map_or(0, |row| row.subtask.0 + 1);
            let question = |request| FromClient::ListSubtasks { request, job, from, count_max: SUBTASKS_MAX };
            let ToClient::Subtasks { subtasks, last, .. } = self.ask(question, &())? else {
                return self.unexpected();
            };
            let is_over = last || subtasks.is_empty();
            all.extend(subtasks);
            if is_over {
                return Ok(all);
            }
        }
    }

    /// Cancels, in one request, those jobs that are in one of `states` (any state if empty). Returns the acting user's
    /// uid and each job's outcome.
    pub fn cancel(
        &mut self,
        jobs: Vec<u64>,
        states: Vec<String>,
    ) -> Result<(u32, Vec<(u64, Cancelled)>), ClusterError> {
        let epoch = self.epoch();
        let answer = self.ask(|request| FromClient::Cancel { request, jobs, states }, &())?;
        let ToClient::Cancelled { uid, mut jobs, .. } = answer else { return self.unexpected() };
        if self.epoch() != epoch {
            // The request was repeated, and the previous leader may have carried it out.
            let done = jobs
                .iter_mut()
                .filter(|(_, outcome)| *outcome == Cancelled::Ended(dc_model::exit::CANCELLED));
            done.for_each(|(_, outcome)| *outcome = Cancelled::Stopping);
        }
        Ok((uid, jobs))
    }

    /// Sends a signal to a job's ranks, or to one subtask's. Returns the scheduler's answer.
    pub fn signal(
        &mut self,
        id: u64,
        subtask: Option<SubtaskId>,
        signal: u8,
        leaders_only: bool,
    ) -> Result<String, ClusterError> {
        let job = WhichJob::Id(id);
        self.order(|request| FromClient::Signal {
            request,
            job,
            signal,
            subtask,
            leaders_only,
            wants_checkpoint: false,
        })
    }

    /// Fetches the accounting entries that the query selects.
    pub fn entries(&mut self, mut query: Query) -> Result<Vec<Entry>, ClusterError> {
        let mut all = Vec::new();
        loop {
            let question = |request| FromClient::Books { request, query: Box::new(query.clone()) };
            let ToClient::Entries { entries, .. } = self.ask(question, &())? else {
                return self.unexpected();
            };
            let next = entries.get(PAGE_JOBS - 1).map(|last| [last.ended_ms, last.id, last.position + 1]);
            all.extend(entries);
            let Some(from) = next else { return Ok(all) };
            query.from = from;
        }
    }

    pub fn sums(&mut self, query: Query) -> Result<Vec<Sum>, ClusterError> {
        let rows = |answer| if let ToClient::Sums { sums, .. } = answer { Some(sums) } else { None };
        self.in_parts(|request| FromClient::Books { request, query: Box::new(query) }, rows)
    }

    pub fn next_runs(&mut self, uids: Vec<u32>, count_max: u32) -> Result<Vec<NextRun>, ClusterError> {
        let rows = |answer| if let ToClient::NextRuns { runs, .. } = answer { Some(runs) } else { None };
        self.in_parts(|request| FromClient::Cron { request, ask: cron::Ask::Runs { uids, count_max } }, rows)
    }

    /// Collects the rows of a paged answer, which ends with an empty page.
    fn in_parts<R>(
        &mut self,
        question: impl FnOnce(u64) -> FromClient,
        rows: fn(ToClient) -> Option<Vec<R>>,
    ) -> Result<Vec<R>, ClusterError> {
        self.exchange(question, &(), |connection, request| {
            let mut all = Vec::new();
            loop {
                match rows(connection.answer(request, &())?) {
                    Some(part) if part.is_empty() => return Ok(all),
                    Some(part) => all.extend(part),
                    None => return connection.unexpected(),
                }
            }
        })
    }

    /// Sends a request whose answer is a text, and returns that text.
    pub fn order(&mut self, question: impl FnOnce(u64) -> FromClient) -> Result<String, ClusterError> {
        match self.ask(question, &())? {
            ToClient::Text { text, .. } => Ok(text),
            _ => self.unexpected(),
        }
    }
}
