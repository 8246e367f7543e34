//! An salloc, or an srun outside a job, is a placeholder job with steps. Lists show it as one job, and these queries tell
//! them which steps to leave out.

use crate::{ClusterError, JobState, SchedulerConnection};
use dc_model::JobId;
use dc_model::cluster::query::accounting::{
    AccountingEntry, AccountingQuery, FILTER_VALUES_MAX, NOT_ENDED_MS,
};
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::cluster::{JobRow, RunId};
use std::collections::BTreeSet;

fn is_step(entry: &AccountingEntry) -> bool {
    entry.parent != 0 && !entry.step.is_empty()
}

impl SchedulerConnection {
    /// Fetches the numbers of the steps of the interactive jobs among `rows`.
    pub fn steps_of_interactive_jobs(&mut self, rows: &[JobRow]) -> Result<BTreeSet<u64>, ClusterError> {
        let mut steps = BTreeSet::new();
        if rows.len() < 2 {
            return Ok(steps);
        }
        let may_have_steps = |row: &&JobRow| row.subtasks == 1 && row.state != JobState::Waiting;
        let ids: Vec<u64> = rows.iter().filter(may_have_steps).map(|row| row.id).collect();
        let interactive = self.interactive_jobs(&ids)?;
        for ids in interactive.chunks(FILTER_VALUES_MAX) {
            let filter = JobDetailFilter {
                ids: ids.to_vec(),
                include_ended: true,
                include_steps: true,
                ..JobDetailFilter::default()
            };
            let jobs = self.job_details(filter)?;
            steps.extend(jobs.iter().filter(|job| job.resource_request.step.is_some()).map(|job| job.id));
        }
        Ok(steps)
    }

    /// Fetches the number of the step that stands for an interactive job, if it has had exactly one.
    pub fn only_step_of_interactive_job(&mut self, id: u64) -> Result<Option<u64>, ClusterError> {
        if !self.is_interactive(id)? {
            return Ok(None);
        }
        let query = AccountingQuery { ids: vec![id], until_ms: NOT_ENDED_MS, ..AccountingQuery::default() };
        let mut steps = self.accounting_entries(query)?;
        steps.retain(is_step);
        match &steps[..] {
            [step] => Ok(Some(step.id)),
            _ => Ok(None),
        }
    }

    /// Fetches the unfinished jobs inside an interactive job. Returns `None` for a job of another kind.
    pub fn jobs_inside_interactive_job(&mut self, id: u64) -> Result<Option<Vec<u64>>, ClusterError> {
        if self.interactive_jobs(&[id])?.is_empty() {
            return Ok(None);
        }
        let filter = JobDetailFilter { ids: vec![id], include_steps: true, ..JobDetailFilter::default() };
        let jobs = self.job_details(filter)?;
        Ok(Some(jobs.iter().map(|job| job.id).filter(|inner| *inner != id).collect()))
    }

    fn is_interactive(&mut self, id: u64) -> Result<bool, ClusterError> {
        let request = self.job_history(RunId::of_job(JobId(id)), false)?.and_then(|history| history.request);
        Ok(matches!(request, Some(request) if request.is_interactive()))
    }

    /// Fetches which of these jobs are interactive.
    fn interactive_jobs(&mut self, ids: &[u64]) -> Result<Vec<u64>, ClusterError> {
        let mut interactive = Vec::new();
        for chunk in ids.chunks(FILTER_VALUES_MAX) {
            let filter = JobDetailFilter { ids: chunk.to_vec(), include_ended: true, ..Default::default() };
            let jobs = self.job_details(filter)?;
            interactive
                .extend(jobs.iter().filter(|job| job.resource_request.is_interactive()).map(|job| job.id));
        }
        Ok(interactive)
    }
}
