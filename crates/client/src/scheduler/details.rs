//! Queries for job details, priorities, expected starts, node cores and the cluster's setup.

use crate::{ClusterError, SchedulerConnection};
use dc_model::cluster::query::accounting::{AccountingQuery, NOT_ENDED_MS};
use dc_model::cluster::query::cores::NodeCores;
use dc_model::cluster::query::detail::{ClusterInfo, JobDetail, JobDetailFilter};
use dc_model::cluster::query::job_request::JobRequest;
use dc_model::cluster::query::pending::{ExpectedStart, PriorityFactors};
use dc_model::cluster::script_run::ScriptRunState;
use dc_model::cluster::{FromClient, JobRow, RunId, SchedulerQuery, ToClient};
use dc_model::{JobId, slurm};

/// A small page does not hold up the scheduler's other clients.
const REQUESTS_PER_PAGE: usize = 1000;

impl SchedulerConnection {
    pub(super) fn query(&mut self, query: SchedulerQuery) -> Result<ToClient, ClusterError> {
        self.round_trip(|request| FromClient::Query { request, query }, &())
    }

    /// Fetches the details of the selected jobs, ordered by job number.
    pub fn job_details(&mut self, mut selection: JobDetailFilter) -> Result<Vec<JobDetail>, ClusterError> {
        let mut all = Vec::new();
        loop {
            let ToClient::Details { jobs, next, .. } =
                self.query(SchedulerQuery::Details(selection.clone()))?
            else {
                return self.unexpected_answer();
            };
            all.extend(jobs);
            if next <= selection.first_id {
                return Ok(all);
            }
            selection.first_id = next;
        }
    }

    /// Fetches the request of each of these jobs. A job that the scheduler has forgotten has `None`.
    pub fn job_requests(&mut self, rows: &[JobRow]) -> Result<Vec<Option<JobRequest>>, ClusterError> {
        let mut all = Vec::with_capacity(rows.len());
        for page in rows.chunks(REQUESTS_PER_PAGE) {
            let ids: Vec<u64> = page.iter().map(|row| row.id).collect();
            match self.query(SchedulerQuery::JobRequests(ids))? {
                ToClient::JobRequests { jobs, .. } if jobs.len() == page.len() => all.extend(jobs),
                _ => return self.unexpected_answer(),
            }
        }
        Ok(all)
    }

    /// Finds the job or task that a value of `SLURM_JOB_ID` names. An array's own number names the whole array, and an
    /// unknown number a job that does not exist.
    pub fn run_of_number(&mut self, number: u64) -> Result<RunId, ClusterError> {
        if !slurm::TASK_NUMBERS.contains(&number) {
            let (job, task) = slurm::split_job_id(number);
            return Ok(RunId::new(JobId(job), task));
        }
        let ToClient::Task { task, .. } = self.query(SchedulerQuery::TaskOfNumber(number))? else {
            return self.unexpected_answer();
        };
        if let Some(task) = task {
            return Ok(task);
        }
        let query =
            AccountingQuery { numbers: vec![number], until_ms: NOT_ENDED_MS, ..AccountingQuery::default() };
        // Numbers are used again after a billion tasks, so the latest task counts.
        match self.accounting_entries(query)?.last() {
            Some(entry) => Ok(RunId::of_entry(entry)),
            None => Ok(RunId::of_job(JobId(number))),
        }
    }

    /// Fetches the most that each priority factor can be, and the factors of each of these jobs that has not ended.
    pub fn priority_factors(
        &mut self,
        ids: &[u64],
    ) -> Result<(PriorityFactors, Vec<Option<PriorityFactors>>), ClusterError> {
        let (mut all, mut pages) = (Vec::new(), ids.chunks(SchedulerQuery::LABEL_JOBS_MAX));
        loop {
            let query = SchedulerQuery::Priorities(pages.next().unwrap_or_default().to_vec());
            let ToClient::Priorities { weights, jobs, .. } = self.query(query)? else {
                return self.unexpected_answer();
            };
            all.extend(jobs);
            if pages.len() == 0 {
                return Ok((weights, all));
            }
        }
    }

    /// Fetches the expected starts of the first pending jobs.
    pub fn expected_starts(&mut self) -> Result<Vec<ExpectedStart>, ClusterError> {
        match self.query(SchedulerQuery::Starts)? {
            ToClient::Starts { starts, .. } => Ok(starts),
            _ => self.unexpected_answer(),
        }
    }

    pub fn node_cores(&mut self, node: u32) -> Result<NodeCores, ClusterError> {
        match self.query(SchedulerQuery::Cores { node })? {
            ToClient::Cores { cores, .. } => Ok(cores),
            _ => self.unexpected_answer(),
        }
    }

    /// Fetches the cluster's name, limits and accounts, as the user `uid` sees them.
    pub fn cluster_setup(&mut self, uid: u32) -> Result<ClusterInfo, ClusterError> {
        match self.query(SchedulerQuery::ClusterInfo { uid })? {
            ToClient::ClusterInfo { setup, .. } => Ok(setup),
            _ => self.unexpected_answer(),
        }
    }

    /// Fetches the state of a running script, with its finished steps of this command.
    pub fn script_run(
        &mut self,
        job: dc_model::JobUuid,
        subtask: dc_model::SubtaskId,
        command: Option<u64>,
    ) -> Result<ScriptRunState, ClusterError> {
        match self.round_trip(|request| FromClient::ScriptRun { request, job, subtask, command }, &())? {
            ToClient::ScriptRun { state, .. } => Ok(state),
            _ => self.unexpected_answer(),
        }
    }
}
