//! Simulated clients that request allocations, submit jobs into them, and free them when those jobs have ended.

use crate::random_jobs::SimJob;
use crate::run::{ClusterSimulation, SECOND, SimEvent};
use crate::violation::ClusterViolation;
use dc_model::CpuSet;
use dc_model::cluster::{AllocationRequest, NodeRequest};
use dcsched::sim::SimRng;
use dcsched_core::cluster::{AllocationSubmission, ClusterEvent};

/// Requests of allocations are numbered from here.
pub const FIRST_ALLOCATION_REQUEST: u64 = 1000;

/// An allocation as its simulated client sees it.
pub struct SimAllocation {
    pub request: AllocationRequest,
    /// Set once the allocation is acknowledged.
    pub number: Option<u64>,
    /// The allocation's jobs, as indices into the simulation's jobs.
    pub jobs: Vec<usize>,
}

/// In some runs, returns an allocation that fits on the nodes, with some of the jobs in it. `cores`: of each node, the
/// largest first.
pub fn random_allocations(random: &mut SimRng, cores: &[u64], jobs: &mut [SimJob]) -> Vec<SimAllocation> {
    if !random.chance(500) {
        return Vec::new();
    }

    let count = random.between(1, cores.len().min(2) as u64);
    let least = cores[count as usize - 1];
    let of_each = if random.chance(200) { 0 } else { random.between(1, least) };
    let nodes = NodeRequest { nodes_min: count as u32, ..NodeRequest::default() };
    let request = AllocationRequest {
        resources: dc_model::GresCounts::NONE,
        nodes,
        cores: of_each as u32,
        time_limit_ns: None,
    };
    // A job with wide subtasks might never fit.
    let is_narrow = |job: &SimJob| job.work.cores_needed_at_once() == 1 && !job.work.kind.is_script();
    let inside = |(at, job): (usize, &mut SimJob)| {
        let is_inside = is_narrow(job) && random.chance(400);
        job.request.nodes.exclusive &= !is_inside;
        if is_inside {
            job.uid = 1000;
        }
        is_inside.then_some(at)
    };
    let jobs = jobs.iter_mut().enumerate().filter_map(inside).collect();
    vec![SimAllocation { request, number: None, jobs }]
}

impl ClusterSimulation {
    /// Whether a job waits for its allocation to be acknowledged.
    pub fn waits_for_allocation(&self, job: usize) -> bool {
        self.jobs[job].request.allocation.is_none()
            && self.allocations.iter().any(|it| it.jobs.contains(&job))
    }

    pub fn allocate(&mut self, at: usize) {
        if self.allocations[at].number.is_some() {
            return;
        }
        let request = self.allocations[at].request.clone().into();
        let allocation = Box::new(AllocationSubmission { key: [0xaa; 16], uid: 1000, request });
        self.step(ClusterEvent::Allocate { request: FIRST_ALLOCATION_REQUEST + at as u64, allocation });
        self.queue.schedule_after(10 * SECOND, SimEvent::Allocate(at));
    }

    pub fn on_allocated(&mut self, request: u64, number: u64) {
        let at = (request - FIRST_ALLOCATION_REQUEST) as usize;
        // Sometimes the answer is lost, and the client asks again.
        if self.allocations[at].number.is_some() || self.random.chance(100) {
            return;
        }
        self.allocations[at].number = Some(number);
        for job in self.allocations[at].jobs.clone() {
            self.jobs[job].request.allocation = Some(number);
        }
        let delay = self.random.between(SECOND, 200 * SECOND);
        self.queue.schedule_after(delay, SimEvent::Free(at));
    }

    /// Frees an allocation once its jobs have ended; again, if a killed scheduler has forgotten that.
    pub fn free_allocation(&mut self, at: usize) {
        let SimAllocation { number, jobs, .. } = &self.allocations[at];
        let Some(number) = *number else { return };
        let is_known = self
            .scheduler
            .as_ref()
            .map(|scheduler| scheduler.cluster.jobs().allocation_cpus(number).is_some());
        if is_known != Some(false) {
            let are_over = jobs.iter().all(|job| self.jobs[*job].status.is_some());
            self.queue.schedule_after(10 * SECOND, SimEvent::Free(at));
            if are_over {
                self.step(ClusterEvent::FreeAllocation { allocation: number });
            }
        }
    }

    /// Ranks of a job must use only the CPUs that its allocation holds.
    pub fn check_allocation_cpus(&mut self, node: u32, job: u64, cpus: &CpuSet) {
        let Some(cluster) = self.scheduler.as_ref().map(|scheduler| &scheduler.cluster) else { return };
        let own = cluster.jobs().get(job).and_then(|view| view.resource_request().allocation);
        for number in self.allocations.iter().filter_map(|allocation| allocation.number) {
            let held = self.disk.allocation_cpus(number, node);
            let is_right = if own == Some(number) { cpus.is_subset(&held) } else { !cpus.intersects(&held) };
            if !is_right {
                return self.checker.fail(ClusterViolation::WrongAllocationCpus(number, cpus.clone()));
            }
        }
    }
}
