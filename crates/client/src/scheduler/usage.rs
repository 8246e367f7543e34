//! Queries for the usage of running jobs and of nodes, and for the history of a job.

use crate::{ClusterError, SchedulerConnection};
use dc_model::cluster::RunId;
use dc_model::cluster::query::history::{JobHistory, JobUsage, JobUsageFilter, NodeUsage};
use dc_model::cluster::{SchedulerQuery, ToClient};

impl SchedulerConnection {
    /// Fetches the usage of running jobs and their tasks, ordered by job and task. Jobs are missing until their first
    /// sample.
    pub fn job_usage(&mut self, mut filter: JobUsageFilter) -> Result<Vec<JobUsage>, ClusterError> {
        let mut all = Vec::new();
        loop {
            let ToClient::JobUsage { jobs, next, .. } =
                self.query(SchedulerQuery::JobUsage(filter.clone()))?
            else {
                return self.unexpected_answer();
            };
            all.extend(jobs);
            let Some(next) = next.filter(|next| *next > filter.first) else { break };
            filter.first = next;
        }
        Ok(all)
    }

    /// Fetches the usage of these nodes, or of all if `names` is empty.
    pub fn node_usage(
        &mut self,
        names: Vec<String>,
        with_series: bool,
    ) -> Result<Vec<NodeUsage>, ClusterError> {
        match self.query(SchedulerQuery::NodeUsage { names, with_series })? {
            ToClient::NodeUsage { nodes, .. } => Ok(nodes),
            _ => self.unexpected_answer(),
        }
    }

    /// Fetches the history of a job or array task; `None` if there was no such. [`JobHistory::records`] may take
    /// megabytes, so they come only `with_records`. [`crate::job_history`] reads them.
    pub fn job_history(&mut self, of: RunId, with_records: bool) -> Result<Option<JobHistory>, ClusterError> {
        match self.query(SchedulerQuery::History { of, with_records })? {
            ToClient::History { history, .. } => Ok(history.map(|it| *it)),
            _ => self.unexpected_answer(),
        }
    }
}
