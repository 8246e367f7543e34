//! Checks that the cores of a script's allocation go to the script and its steps, and to no other job.

use crate::run::ClusterSimulation;
use crate::violation::ClusterViolation;
use dc_model::{CpuSet, JobId, NodeId};
use dcsched_core::cluster::JobKind;

impl ClusterSimulation {
    /// Ranks of a job must use only the CPUs that its allocation holds. Only a gather shares its cores.
    pub fn check_allocation_cpus(&mut self, node: NodeId, job: JobId, cpus: &CpuSet) {
        let Some(scheduler) = &self.scheduler else { return };
        if matches!(scheduler.cluster.tables().job(job), Some(view) if view.kind() == JobKind::Gather) {
            return;
        }
        let outer = scheduler.cluster.tables().job(job).and_then(|view| view.resource_request().allocation);
        for script in scheduler
            .cluster
            .tables()
            .job_ids()
            .filter(|id| scheduler.cluster.tables().allocation_cpus(*id).is_some())
        {
            let held = self.disk.allocation_cpus(script, node);
            let is_inside = script == job || outer == Some(script);
            let is_right = if is_inside { cpus.is_subset(&held) } else { !cpus.intersects(&held) };
            if !is_right {
                return self.checker.fail(ClusterViolation::WrongAllocationCpus(script, cpus.clone()));
            }
        }
    }
}
