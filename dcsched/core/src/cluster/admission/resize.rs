//! A new size of a waiting script or array, and a new throttle of an array.

use crate::cluster::Cluster;
use crate::cluster::ClusterAction;
use crate::cluster::{JobId, JobKind, Tables};
use dc_job::job::{Job, JobEvent, JobSpec, SubtaskNeed};
use dc_model::Tick;
use dc_model::cluster::Change;

impl Tables {
    /// Whether a job has another size than its record and the variables in it.
    #[must_use]
    pub fn is_resized(&self, id: JobId) -> bool {
        self.durable.control.resized.contains(&id)
    }

    /// Corrects the spec from the record of an array whose tasks have got allocations since its submission. These give
    /// them their cores and memory.
    pub(crate) fn with_present_size(&self, id: JobId, mut spec: JobSpec) -> JobSpec {
        let is_sized = matches!(spec.needs.first(), Some(need) if need.cores > 1 || need.mem_bytes > 0);
        if is_sized && self.has_task_allocations(id) {
            spec.needs =
                spec.needs.iter().map(|need| SubtaskNeed { cores: 1, mem_bytes: 0, ..*need }).collect();
        }
        spec
    }

    pub(super) fn check_size_change(&self, id: JobId) -> Result<(), String> {
        let Some(view) = self.job(id) else { return Err(format!("there is no job {id}")) };
        if view.kind() == JobKind::Interactive {
            return Err(format!(
                "job {id} belongs to an srun or salloc: cancel it, and ask for the new size"
            ));
        }
        if view.resource_request().shape.is_none() {
            return Err(format!(
                "only a script or an array can change its size, and job {id} is neither: submit it again"
            ));
        }
        if self.is_array_of_subtasks(id) && (self.has_active_attempts(id) || self.has_cores(id)) {
            return Err(format!(
                "tasks of job {id} run: dcctl hold {id}, and change its size when they have ended"
            ));
        }
        Ok(())
    }

    /// Whether a change leaves an array's running tasks as they are, and concerns only the size of those that wait.
    pub(super) fn resizes_waiting_tasks(&self, id: JobId, change: &Change) -> bool {
        let is_transfer = match &change.ticket {
            Some(named) => !named.queue.is_empty() || !named.account.is_empty(),
            None => false,
        };
        change.size.is_some() && change.policy.is_none() && !is_transfer && self.allocation_of(id).is_none()
    }

    /// Completes the change of a limit on ranks. For an array 0 lifts the throttle.
    pub(super) fn rank_limit(&self, id: JobId, most: u32) -> Result<u32, String> {
        let spec = self.spec_of(id).ok_or_else(|| format!("there is no job {id}"))?;
        match &spec.options.array {
            None if spec.options.items.is_some() => Ok(most),
            None => Err(format!("job {id} is not an array, and has no throttle")),
            Some(array) => Ok(if most == 0 { array.count() } else { most.min(array.count()) }),
        }
    }
}

impl Cluster {
    /// Rebuilds the state machine of an idle array whose tasks were plain subtasks, as a restart would.
    pub(crate) fn rebuild_resized_array(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let Some(old) = self.tables.decoded_job(id) else { return };
        let spec = self.tables.with_present_size(id, old.spec().clone());
        let job = Job::from_durable(spec, old.durable().clone());
        self.tables.jobs[id].live.set_job(job);
        self.step_job_with_events(
            now,
            id,
            [JobEvent::Recover, JobEvent::AbandonUnreported { node: None }],
            out,
        );
    }
}
