//! Queries for the usage of running jobs and of nodes, and for the history of a job.

use crate::{ClusterError, SchedulerConnection};
use dc_model::cluster::query::history::{JobHistory, JobOrTask, JobUsage, JobUsageFilter, NodeUsage};
use dc_model::cluster::{FromClient, SchedulerQuery, ToClient};

impl SchedulerConnection {
    /// Whether the scheduler measures jobs and keeps their history.
    #[must_use]
    pub fn has_usage(&mut self) -> bool {
        self.version() >= dc_model::VERSION_7
    }

    fn query_usage(&mut self, query: SchedulerQuery) -> Result<ToClient, ClusterError> {
        self.round_trip(|request| FromClient::Query { request, query }, &())
    }

    /// Fetches the usage of running jobs and their tasks, ordered by job and task. Jobs are missing until their first
    /// sample, and all without [`Self::has_usage`].
    pub fn job_usage(&mut self, mut filter: JobUsageFilter) -> Result<Vec<JobUsage>, ClusterError> {
        let mut all = Vec::new();
        while self.has_usage() {
            let ToClient::JobUsage { jobs, next, .. } =
                self.query_usage(SchedulerQuery::JobUsage(filter.clone()))?
            else {
                return self.unexpected_answer();
            };
            all.extend(jobs);
            let Some(next) = next.filter(|next| *next > filter.first) else { break };
            filter.first = next;
        }
        Ok(all)
    }

    /// Fetches the usage of these nodes, or of all if `names` is empty. Nothing without [`Self::has_usage`].
    pub fn node_usage(
        &mut self,
        names: Vec<String>,
        with_series: bool,
    ) -> Result<Vec<NodeUsage>, ClusterError> {
        if !self.has_usage() {
            return Ok(Vec::new());
        }
        match self.query_usage(SchedulerQuery::NodeUsage { names, with_series })? {
            ToClient::NodeUsage { nodes, .. } => Ok(nodes),
            _ => self.unexpected_answer(),
        }
    }

    /// Fetches the history of a job or array task; `None` if there was no such. [`JobHistory::records`] may take
    /// megabytes, so they come only `with_records`. [`crate::job_history`] reads them.
    pub fn job_history(
        &mut self,
        of: JobOrTask,
        with_records: bool,
    ) -> Result<Option<JobHistory>, ClusterError> {
        if !self.has_usage() {
            let text = "the scheduler is of a release without the history of jobs: it must be upgraded first";
            return Err(ClusterError::Refused {
                exit_status: dc_model::exit::DC_ERROR,
                text: text.to_owned(),
            });
        }
        match self.query_usage(SchedulerQuery::History { of, with_records })? {
            ToClient::History { history, .. } => Ok(history.map(|it| *it)),
            _ => self.unexpected_answer(),
        }
    }
}
