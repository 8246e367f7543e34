//! A new size of a waiting script or array, and a new throttle of an array.

use crate::cluster::Admission;
use crate::cluster::JobId;
use crate::cluster::JobKind;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::request::Request;
use dc_job::job::{Job, JobEvent, JobSpec, SubtaskNeed};
use dc_model::cluster::Change;

impl Jobs<'_> {
    /// Whether a job has another size than its record and the variables in it.
    #[must_use]
    pub fn is_resized(self, id: JobId) -> bool {
        self.durable.control.resized.contains(&id)
    }

    /// Corrects the spec from a resized array's record: its tasks get their cores and memory from their allocations.
    pub(crate) fn with_present_size(self, id: JobId, mut spec: JobSpec) -> JobSpec {
        if self.is_resized(id) && self.has_task_allocations(id) {
            spec.needs =
                spec.needs.iter().map(|need| SubtaskNeed { cores: 1, mem_bytes: 0, ..*need }).collect();
        }
        spec
    }
}

impl Admission<'_> {
    pub(super) fn check_size_change(self, id: JobId) -> Result<(), String> {
        let view = self.tables.jobs().get(id).ok_or_else(|| format!("there is no job {id}"))?;
        let request = view.resource_request();
        let has_running_tasks = view.job().is_some_and(|job| !job.is_idle()) || view.cores_and_nodes().0 > 0;
        Err(match &request.shape {
            _ if self.tables.jobs().kind(id) == Some(JobKind::Interactive) => {
                format!("job {id} belongs to an srun or salloc: cancel it, and ask for the new size")
            }
            None => format!(
                "only a script or an array can change its size, and job {id} is neither: submit it again"
            ),
            Some(_) if self.tables.jobs().is_array_of_subtasks(id) && has_running_tasks => {
                format!("tasks of job {id} run: dcctl hold {id}, and change its size when they have ended")
            }
            Some(_) => return Ok(()),
        })
    }

    /// Whether a change leaves an array's running tasks as they are, and concerns only the size of those that wait.
    pub(super) fn resizes_waiting_tasks(self, id: JobId, change: &Change) -> bool {
        change.size.is_some()
            && change.policy.is_none()
            && change.ticket.as_ref().is_none_or(|it| it.queue.is_empty() && it.account.is_empty())
            && self.tables.jobs().allocation_of(id).is_none()
    }

    /// Completes the change of a limit on ranks. For an array 0 lifts the throttle.
    pub(super) fn rank_limit(self, id: JobId, most: u32) -> Result<u32, String> {
        let spec = self.tables.jobs().spec_of(id).ok_or_else(|| format!("there is no job {id}"))?;
        match &spec.options.array {
            None if spec.options.items.is_some() => Ok(most),
            None => Err(format!("job {id} is not an array, and has no throttle")),
            Some(_) if self.tables.jobs().allocation_of(id).is_some() => Err(format!(
                "the tasks of job {id} share an allocation, whose throttle is fixed: submit it again"
            )),
            Some(array) => Ok(if most == 0 { array.count() } else { most.min(array.count()) }),
        }
    }
}

/// Rebuilds the state machine of an idle array whose tasks were plain subtasks, as a restart would.
pub(super) fn rebuild_resized_array(tables: &mut Tables, id: JobId) -> Vec<Request> {
    let mut requests = Vec::new();
    let Some(job) = tables.jobs().get(id).and_then(|view| view.job()) else { return requests };
    let job =
        Job::from_durable(tables.jobs().with_present_size(id, job.spec().clone()), job.durable().clone());
    if let Some(live) = tables.jobs.live.get_mut(&id) {
        live.set_job(job);
    }
    requests.push(Request::step(id, [JobEvent::Recover, JobEvent::AbandonUnreported { node: None }]));
    requests
}
