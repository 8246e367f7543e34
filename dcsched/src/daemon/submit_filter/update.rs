//! An update of jobs on its way through the submit filter, and the filter's answers about it.

use super::answer::FilterAnswer;
use super::run::JobBeforeUpdate;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::Caller;
use dc_model::cluster::Change;
use dc_model::cluster::client::JobRef;
use dcsched_core::cluster::{Cluster, JobId};
use std::collections::{BTreeMap, BTreeSet};

const WARNINGS_MAX: usize = 100;

/// Whether a change concerns what its jobs ask for. One that holds, releases or requeues does not, nor does dcrun's
/// own limit on ranks; but that limit is an array's throttle.
pub fn concerns_filter(job_cache: &JobCache, jobs: &[JobId], change: &Change) -> bool {
    let Change { requeue, held, ranks_max, .. } = *change;
    let keeps_request =
        *change == Change { requeue, held, ranks_max, tasks: change.tasks.clone(), ..Change::default() };
    let is_throttle = ranks_max.is_some() && jobs.iter().any(|id| job_cache.is_array(*id));
    !keeps_request || is_throttle
}

#[derive(Debug)]
pub struct JobUpdate {
    pub caller: Caller,
    pub change: Box<Change>,
    pub(super) jobs: Vec<JobBeforeUpdate>,
    pub answers: UpdateAnswers,
}

impl JobUpdate {
    /// Authorizes an update, and copies its jobs for the filter. An error is the text of the refusal.
    pub fn new(core: &Cluster, caller: Caller, ids: &[JobId], change: Box<Change>) -> Result<Self, String> {
        let mut jobs = Vec::new();
        for &id in BTreeSet::from_iter(ids) {
            let view = caller.authorized_job(core, JobRef::Id(id.0), Permission::Change)?;
            let request = view.resource_request().clone();
            jobs.push(JobBeforeUpdate { id, uid: view.uid(), request, record: view.record().into_owned() });
        }
        Ok(Self { caller, change, jobs, answers: UpdateAnswers::default() })
    }

    pub fn job_ids(&self) -> Vec<JobId> {
        self.jobs.iter().map(|job| job.id).collect()
    }

    /// Whether the jobs are still as the filter has seen them.
    pub fn are_jobs_unchanged(&self, core: &Cluster) -> bool {
        self.jobs.iter().all(|job| match core.tables().job(job.id) {
            Some(view) => *view.resource_request() == job.request && *view.record() == job.record,
            None => false,
        })
    }
}

/// The filter's answer for each job of an update.
#[derive(Default, Debug)]
pub struct UpdateAnswers(BTreeMap<JobId, FilterAnswer>);

impl UpdateAnswers {
    pub(super) fn insert(&mut self, job: JobId, answer: FilterAnswer) {
        self.0.insert(job, answer);
    }

    /// Returns the update of a job with the values that the filter has set.
    pub fn amended(&self, job: JobId, change: &Change) -> Change {
        let mut change = change.clone();
        if let Some(answer) = self.0.get(&job) {
            answer.apply_to_update(&mut change);
        }
        change
    }

    /// Words to append if the update of a job is refused.
    pub fn refusal_suffix(&self, job: JobId) -> String {
        self.0.get(&job).map(FilterAnswer::refusal_suffix).unwrap_or_default()
    }

    /// The lines of the filter's warnings.
    pub fn warnings(&self) -> Vec<String> {
        let lines = self
            .0
            .iter()
            .filter_map(|(job, answer)| Some(format!("job {job}: {}", answer.warning.as_ref()?)));
        lines.take(WARNINGS_MAX).collect()
    }
}
