//! Queries for job details, priorities, expected starts, node cores and the cluster's setup.

use crate::{ClusterError, SchedulerConnection};
use dc_model::cluster::query::cores::NodeCores;
use dc_model::cluster::query::detail::{ClusterInfo, JobDetail, JobDetailFilter};
use dc_model::cluster::query::pending::{ExpectedStart, PriorityFactors};
use dc_model::cluster::script_run::ScriptRunState;
use dc_model::cluster::{FromClient, SchedulerQuery, ToClient};

impl SchedulerConnection {
    pub(super) fn query(&mut self, query: SchedulerQuery) -> Result<ToClient, ClusterError> {
        self.round_trip(|request| FromClient::Query { request, query }, &())
    }

    /// Fetches the details of the selected jobs, ordered by job number.
    pub fn job_details(&mut self, mut selection: JobDetailFilter) -> Result<Vec<JobDetail>, ClusterError> {
        let mut all = Vec::new();
        loop {
            let ToClient::Details { mut jobs, next, held, .. } =
                self.query(SchedulerQuery::Details(selection.clone()))?
            else {
                return self.unexpected_answer();
            };
            jobs.iter_mut().flat_map(|job| &mut job.runs).zip(held).for_each(|(run, held)| run.held = held);
            all.extend(jobs);
            if next <= selection.first_id {
                return Ok(all);
            }
            selection.first_id = next;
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

    /// Fetches the state of a running script, with its finished steps of this command. Needs protocol version 8.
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
