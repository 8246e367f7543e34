//! Requests that list nodes, jobs, subtasks, accounting entries and recurring jobs, and requests that control jobs.

use crate::{ClusterError, InterruptSource, SchedulerConnection};
use dc_model::SubtaskId;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::cron::{self, NextCronRun};
use dc_model::cluster::query::accounting::{
    AccountingEntry, AccountingQuery, AccountingTotals, JOBS_PER_PAGE,
};
use dc_model::cluster::{
    CancelOutcome, FromClient, JobRow, NodeRow, PolicyRequest, QueueRow, SchedulerQuery, SchedulingInfo,
    ShareRow, SiteStatus, SubtaskRow, ToClient,
};
use std::collections::BTreeSet;

/// The maximum number of subtasks fetched per request.
const SUBTASKS_PER_REQUEST: u32 = 16_384;

impl SchedulerConnection {
    pub fn all_nodes(&mut self, signals: &impl InterruptSource) -> Result<Vec<NodeRow>, ClusterError> {
        self.request_node_rows(|request| FromClient::ListNodes { request }, signals)
    }

    /// Fetches all nodes with the states that lists show.
    pub fn listed_nodes(&mut self) -> Result<Vec<NodeRow>, ClusterError> {
        Ok(self.all_nodes(&())?.into_iter().map(|row| NodeRow { state: row.shown_state(), ..row }).collect())
    }

    /// Fetches the nodes that a job may use. Inside an allocation, those are its nodes with the cores that it holds;
    /// inside an array task, only that task's.
    pub fn usable_nodes(&mut self, signals: &impl InterruptSource) -> Result<Vec<NodeRow>, ClusterError> {
        match self.allocation {
            Some(allocation) => self.request_node_rows(
                |request| FromClient::ListAllocationNodes { request, allocation },
                signals,
            ),
            None => self.all_nodes(signals),
        }
    }

    /// Fetches the nodes on which to lay out a job: those of its queues that its policy allows, plus the nodes in
    /// `named`, which the scheduler checks later. Returns all nodes if its queue has none.
    pub fn queue_nodes(
        &mut self,
        scheduling: &SchedulingInfo,
        policy: Option<&PolicyRequest>,
        named: &[String],
        signals: &impl InterruptSource,
    ) -> Result<Vec<NodeRow>, ClusterError> {
        let query = match policy {
            Some(policy) => SchedulerQuery::NodesFor(scheduling.clone(), Box::new(policy.clone())),
            None => SchedulerQuery::Nodes(scheduling.clone()),
        };
        let own = self.request_node_rows(|request| FromClient::Query { request, query }, signals)?;
        if named.is_empty() && !own.is_empty() {
            return Ok(own);
        }
        let names: BTreeSet<&String> = own.iter().map(|row| &row.name).chain(named).collect();
        let mut all = self.all_nodes(signals)?;
        all.retain(|row| own.is_empty() || names.contains(&row.name));
        Ok(all)
    }

    fn request_node_rows(
        &mut self,
        question: impl FnOnce(u64) -> FromClient,
        signals: &impl InterruptSource,
    ) -> Result<Vec<NodeRow>, ClusterError> {
        match self.round_trip(question, signals)? {
            ToClient::Nodes { nodes, .. } => Ok(nodes),
            _ => self.unexpected_answer(),
        }
    }

    pub fn queues_and_shares(&mut self) -> Result<(Vec<QueueRow>, Vec<ShareRow>), ClusterError> {
        match self
            .round_trip(|request| FromClient::Query { request, query: SchedulerQuery::QueueStatus }, &())?
        {
            ToClient::QueueStatus { queues, shares, .. } => Ok((queues, shares)),
            _ => self.unexpected_answer(),
        }
    }

    /// Fetches the cluster's node features, QOS, licenses and reservations.
    pub fn site_policy(&mut self) -> Result<SiteStatus, ClusterError> {
        match self.round_trip(|request| FromClient::Query { request, query: SchedulerQuery::Site }, &())? {
            ToClient::Site { site, .. } => Ok(*site),
            _ => self.unexpected_answer(),
        }
    }

    /// Fetches the active alarms.
    pub fn alarms(&mut self) -> Result<Vec<dc_model::cluster::query::alarms::AlarmRow>, ClusterError> {
        match self.round_trip(|request| FromClient::Query { request, query: SchedulerQuery::Alarms }, &())? {
            ToClient::Alarms { alarms, .. } => Ok(alarms),
            _ => self.unexpected_answer(),
        }
    }

    /// Fetches each job's queue and account.
    pub fn job_queues_and_accounts(&mut self, rows: &[JobRow]) -> Result<Vec<[String; 2]>, ClusterError> {
        let mut all = Vec::new();
        for rows in rows.chunks(SchedulerQuery::LABEL_JOBS_MAX) {
            let query = SchedulerQuery::Labels(rows.iter().map(|row| row.id).collect());
            match self.round_trip(|request| FromClient::Query { request, query }, &())? {
                ToClient::Labels { jobs, .. } => all.extend(jobs),
                _ => return self.unexpected_answer(),
            }
        }
        all.resize(rows.len(), Default::default());
        Ok(all)
    }

    /// Fetches the jobs with these numbers, or all jobs if `ids` is empty. `ended` includes ended jobs.
    pub fn list_jobs(
        &mut self,
        ids: Vec<u64>,
        ended: bool,
        signals: &impl InterruptSource,
    ) -> Result<Vec<JobRow>, ClusterError> {
        let read = |connection: &mut Self, request| {
            let mut all = Vec::new();
            loop {
                let ToClient::Jobs { jobs, last, .. } = connection.wait_for_answer(request, signals)? else {
                    return connection.unexpected_answer();
                };
                all.extend(jobs);
                if last {
                    return Ok(all);
                }
            }
        };
        self.send_with_retry(|request| FromClient::ListJobs { request, ids, ended }, signals, read)
    }

    /// Fetches all subtasks of a job.
    pub fn list_subtasks(&mut self, job: JobRef) -> Result<Vec<SubtaskRow>, ClusterError> {
        let mut all: Vec<SubtaskRow> = Vec::new();
        loop {
            let from = match all.last() {
                Some(last) => last.subtask.0 + 1,
                None => 0,
            };
            let question =
                |request| FromClient::ListSubtasks { request, job, from, count_max: SUBTASKS_PER_REQUEST };
            let ToClient::Subtasks { subtasks, last, .. } = self.round_trip(question, &())? else {
                return self.unexpected_answer();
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
    pub fn cancel_jobs(
        &mut self,
        jobs: Vec<u64>,
        states: Vec<String>,
    ) -> Result<(u32, Vec<(u64, CancelOutcome)>), ClusterError> {
        let epoch = self.epoch();
        let answer = self.round_trip(|request| FromClient::Cancel { request, jobs, states }, &())?;
        let ToClient::Cancelled { uid, mut jobs, .. } = answer else { return self.unexpected_answer() };
        if self.epoch() != epoch {
            // The request was repeated, and the previous leader may have carried it out.
            let done = jobs
                .iter_mut()
                .filter(|(_, outcome)| *outcome == CancelOutcome::AlreadyEnded(dc_model::exit::CANCELLED));
            done.for_each(|(_, outcome)| *outcome = CancelOutcome::Stopping);
        }
        Ok((uid, jobs))
    }

    /// Sends a signal to a job's ranks, or to one subtask's. Returns the scheduler's answer.
    pub fn signal_job(
        &mut self,
        id: u64,
        subtask: Option<SubtaskId>,
        signal: u8,
        leaders_only: bool,
    ) -> Result<String, ClusterError> {
        let job = JobRef::Id(id);
        self.request_text(|request| FromClient::Signal {
            request,
            job,
            signal,
            subtask,
            leaders_only,
            wants_checkpoint: false,
            command_outcome: None,
        })
    }

    /// Fetches the accounting entries that the query selects.
    pub fn accounting_entries(
        &mut self,
        mut query: AccountingQuery,
    ) -> Result<Vec<AccountingEntry>, ClusterError> {
        let mut all = Vec::new();
        loop {
            let question = |request| FromClient::Accounting { request, query: Box::new(query.clone()) };
            let ToClient::AccountingEntries { entries, .. } = self.round_trip(question, &())? else {
                return self.unexpected_answer();
            };
            let next = entries.get(JOBS_PER_PAGE - 1).map(|last| [last.ended_ms, last.id, last.position + 1]);
            all.extend(entries);
            let Some(from) = next else { return Ok(all) };
            query.start_key = from;
        }
    }

    pub fn accounting_sums(&mut self, query: AccountingQuery) -> Result<Vec<AccountingTotals>, ClusterError> {
        let rows =
            |answer| if let ToClient::AccountingTotals { sums, .. } = answer { Some(sums) } else { None };
        self.collect_pages(|request| FromClient::Accounting { request, query: Box::new(query) }, rows)
    }

    pub fn next_cron_runs(
        &mut self,
        uids: Vec<u32>,
        count_max: u32,
    ) -> Result<Vec<NextCronRun>, ClusterError> {
        let rows = |answer| if let ToClient::NextRuns { runs, .. } = answer { Some(runs) } else { None };
        self.collect_pages(
            |request| FromClient::Cron { request, action: cron::CronRequest::NextRuns { uids, count_max } },
            rows,
        )
    }

    /// Collects the rows of a paged answer, which ends with an empty page.
    fn collect_pages<R>(
        &mut self,
        question: impl FnOnce(u64) -> FromClient,
        rows: fn(ToClient) -> Option<Vec<R>>,
    ) -> Result<Vec<R>, ClusterError> {
        self.send_with_retry(question, &(), |connection, request| {
            let mut all = Vec::new();
            loop {
                match rows(connection.wait_for_answer(request, &())?) {
                    Some(page) if page.is_empty() => return Ok(all),
                    Some(page) => all.extend(page),
                    None => return connection.unexpected_answer(),
                }
            }
        })
    }

    /// Sends a request whose answer is a text, and returns that text.
    pub fn request_text(&mut self, question: impl FnOnce(u64) -> FromClient) -> Result<String, ClusterError> {
        match self.round_trip(question, &())? {
            ToClient::Text { text, .. } => Ok(text),
            _ => self.unexpected_answer(),
        }
    }
}
