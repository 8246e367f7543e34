//! Random jobs. `cores` are those of each node, the largest first.

use crate::features::clients::SimClient;
use crate::features::gathers::{SimGather, SimMerge};
use crate::features::moves::SimSaving;
use crate::run::{MS, SECOND};
use crate::violation::SimAttemptKey;
use crate::work::{SimJobKind, SimSubmitCommand, SimWorkload};
use dc_job::job::SubtaskNeed;
use dc_model::cluster::{AllocationRequest, Hold, NodeRequest, ResourceRequest, ShapeRequest, When};
use dc_model::{JobId, JobUuid, Tick};
use dcsched::sim::SimRng;

/// A job as its simulated user sees it.
pub struct SimJob {
    pub uid: u32,
    pub work: SimWorkload,
    pub request: ResourceRequest,
    /// The job's dependency: its kind, and the index of the other job.
    pub dependency: Option<(When, usize)>,
    /// Each run of this script submits this many steps, one after another.
    pub steps_per_run: u32,
    /// The run of a script that has submitted this step.
    pub parent_run: Option<SimAttemptKey>,
    /// The exit status of the job's first subtask.
    pub exit_status: u8,
    pub submitted: Option<Tick>,
    /// Set once the submission is acknowledged.
    pub id: Option<JobId>,
    pub status: Option<u8>,
    /// A step that was refused, or whose script has died before the scheduler stored the submission.
    pub is_abandoned: bool,
    pub saving: SimSaving,
    /// With less memory than this a rank is killed. In a script with steps, the tasks of its sruns are.
    pub needed_bytes: u64,
    /// Set if the job is a gather.
    pub gather: Option<SimGather>,
    pub merge: SimMerge,
    pub client: SimClient,
}

impl SimJob {
    pub fn new(uid: u32, work: SimWorkload) -> Self {
        Self {
            uid,
            work,
            request: ResourceRequest::default(),
            dependency: None,
            steps_per_run: 0,
            parent_run: None,
            exit_status: 0,
            submitted: None,
            id: None,
            status: None,
            is_abandoned: false,
            saving: SimSaving::Unannounced,
            needed_bytes: 0,
            gather: None,
            merge: SimMerge::default(),
            client: SimClient::default(),
        }
    }

    /// Whether the job is an interactive one that outlasts the node of its placeholder.
    pub fn has_movable_placeholder(&self) -> bool {
        self.request.is_interactive() && self.request.no_kill
    }

    /// The nodes that each run of a script or task has, and the cores on each.
    pub fn nodes_and_cores(&self) -> Option<(u32, u32)> {
        match (&self.request.own_allocation, &self.request.shape) {
            (Some(allocation), _) => Some((allocation.nodes.nodes_min, allocation.cores)),
            (None, Some(shape)) => Some((shape.nodes_min, shape.tasks_per_node)),
            (None, None) => None,
        }
    }

    pub fn give_script_shape(&mut self) {
        let Some((nodes, cores)) = self.nodes_and_cores() else { return };
        self.work.needs[0].cores = 1;
        self.request.shape = Some(equal_shape(nodes as usize, cores).into());
    }

    pub fn give_tasks_allocations(&mut self, random: &mut SimRng, cores: &[u64]) {
        let count = random.between(1, cores.len().min(3) as u64) as usize;
        let shape = equal_shape(count, random.between(1, cores[count - 1]) as u32);
        self.request.shape = Some(ShapeRequest { has_task_allocations: true, ..shape }.into());
    }

    pub fn is_finished(&self) -> bool {
        self.status.is_some() || self.is_abandoned
    }
}

/// The UUID of the simulated job with this index.
pub fn job_uuid(job: usize) -> JobUuid {
    JobUuid((job as u128 + 1).to_le_bytes())
}

pub fn job_index(job: JobUuid) -> usize {
    u128::from_le_bytes(job.0) as usize - 1
}

pub fn random_work(random: &mut SimRng, kind: SimJobKind, subtasks_max: u64) -> SimWorkload {
    let subtasks = random.between(1, subtasks_max);
    let need = |_| SubtaskNeed { cells: random.between(1, 20_000), cores: 1, mem_bytes: 0 };
    let needs = (0..subtasks).map(need).collect();
    let ranks =
        if kind == SimJobKind::Gang || random.chance(300) { subtasks } else { random.between(1, subtasks) };
    let ranks_min = if random.chance(400) { random.between(1, ranks) } else { ranks };
    SimWorkload {
        kind,
        launcher: SimSubmitCommand::Dc,
        ranks: ranks as u32,
        ranks_min: ranks_min as u32,
        needs,
        retry_mem_permille: 1000,
        has_merge: false,
    }
}

fn equal_shape(nodes: usize, tasks_per_node: u32) -> ShapeRequest {
    ShapeRequest {
        nodes_min: nodes as u32,
        nodes_max: nodes as u32,
        tasks_per_node,
        ..ShapeRequest::default()
    }
}

/// Creates a random job. With `has_limits`, scripts get a time limit that is enough if pauses do not count.
pub fn random_job(random: &mut SimRng, at: usize, cores: &[u64], has_limits: bool) -> SimJob {
    let (kind, subtasks_max) = match random.below(10) {
        0..3 => (SimJobKind::Plain, 20),
        3..5 => (SimJobKind::Gang, cores.iter().sum::<u64>().min(12)),
        5..8 => (SimJobKind::Script, 1),
        _ => (SimJobKind::Array, 8),
    };
    let mut job = SimJob::new(1000 + random.below(3) as u32, random_work(random, kind, subtasks_max));
    if kind == SimJobKind::Plain {
        for need in &mut job.work.needs {
            if random.chance(50) {
                need.cells = 0;
            }
            if random.chance(100) {
                need.cores = random.between(1, cores[0].min(3)) as u32;
            }
        }
        job.request.nodes.ranks_per_node = if random.chance(200) { 2 } else { 0 };
        job.request.nodes.exclusive = random.chance(100);
    }
    if kind == SimJobKind::Script {
        let count = if random.chance(600) { random.between(1, cores.len() as u64) as usize } else { 1 };
        let nodes = NodeRequest { nodes_min: count as u32, ..NodeRequest::default() };
        let need = &mut job.work.needs[0];
        (need.cells, need.cores) = (2 * need.cells, random.between(1, cores[count - 1]) as u32);
        job.steps_per_run = if random.chance(700) { random.between(1, 4) as u32 } else { 0 };
        job.request.no_kill = random.chance(150);
        let time_limit_ns =
            (has_limits && job.steps_per_run == 0).then_some(3 * need.cells * MS + 30 * SECOND);
        job.request.own_allocation = Some(std::sync::Arc::new(AllocationRequest {
            nodes,
            cores: need.cores,
            time_limit_ns,
            ..AllocationRequest::default()
        }));
        if random.chance(500) {
            job.give_script_shape();
        }
    }
    if kind == SimJobKind::Array && random.chance(400) {
        job.give_tasks_allocations(random, cores);
    }
    if kind.is_script() {
        (job.request.detached, job.request.no_requeue) = (true, random.chance(300));
        job.exit_status = if random.chance(150) { 3 } else { 0 };
        if random.chance(100) {
            job.request.waits.held = Hold::ByUser;
        }
        if at > 0 && random.chance(400) {
            let all = [When::After, When::AfterAny, When::AfterOk, When::AfterNotOk, When::AfterCorr];
            job.dependency = Some((all[random.below(5) as usize], random.below(at as u64) as usize));
        }
    }
    job
}
