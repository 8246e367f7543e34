//! Jobs that run out of memory, and the checks of `--retry-mem` by dcbatch(1) and dcrun(1).

use crate::checker::{AttemptTrace, InvariantChecker};
use crate::node::SimNode;
use crate::random_jobs::SimJob;
use crate::view::WorldView;
use crate::violation::{ClusterViolation, SimAttemptKey};
use crate::work::SimJobKind;
use dc_job::core_pool::RankPlacement;
use dc_model::cluster::{ClusterRecord, MemoryRequest, ShapeRequest};
use dc_model::{JobId, NodeId, Outcome, Record};
use dcsched::sim::SimRng;
use std::sync::Arc;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The memory of the smallest node.
const NODE_BYTES_MIN: u64 = 16 * GIB;

pub fn add_options(random: &mut SimRng, job: &mut SimJob, cores: &[u64]) {
    if job.request.is_interactive() || job.work.kind == SimJobKind::Gang || !random.chance(700) {
        return;
    }
    let requested_bytes = random.between(2, 8) * GIB;
    let permille = random.between(1500, 4000) as u32;
    job.needed_bytes = random.between(1, 16) * GIB;
    if job.work.kind == SimJobKind::Plain {
        job.work.retry_mem_permille = permille;
        for need in &mut job.work.needs {
            need.mem_bytes = requested_bytes;
        }
        return;
    }
    if random.chance(100) {
        job.needed_bytes = 1024 * GIB;
    }
    match job.work.kind {
        _ if job.request.shape.is_some() => {}
        SimJobKind::Array => job.give_tasks_allocations(random, cores),
        _ => job.give_script_shape(),
    }
    let Some(shape) = &mut job.request.shape else { return };
    let shape = Arc::make_mut(shape);
    shape.memory = MemoryRequest::PerNode(requested_bytes);
    if !job.request.no_requeue {
        shape.retry_mem_permille = permille;
    }
}

/// The memory limit of a launch; 0: none. The tasks of an srun have that of their script.
pub fn limit_of_launch(
    world: &WorldView,
    checker: &InvariantChecker,
    id: JobId,
    key: SimAttemptKey,
    placement: &RankPlacement,
) -> u64 {
    let job = &world.jobs[key.0];
    match (job.work.kind, job.parent_run) {
        _ if job.needed_bytes == 0 => 0,
        (_, Some(script)) => checker.attempts[&script].mem_bytes,
        (SimJobKind::Script, None) => {
            world.cluster.tables().script_memory_limit(id, None, NodeId(placement.node))
        }
        (SimJobKind::Array, None) => {
            world.cluster.tables().script_memory_limit(id, Some(key.1.0), NodeId(placement.node))
        }
        (SimJobKind::Plain | SimJobKind::Gang, None) => placement.mem_bytes(),
    }
}

pub fn memory_of(node: &SimNode) -> u64 {
    node.topology.numa.iter().map(|domain| domain.memory_bytes).sum()
}

/// Checks that the attempts that run on the node of one that starts fit into its memory, and that this one has more than
/// an earlier one that had too little.
pub fn check_start(checker: &mut InvariantChecker, jobs: &[SimJob], key: SimAttemptKey, node_bytes: u64) {
    if jobs[key.0].needed_bytes == 0 || jobs[key.0].parent_run.is_some() {
        return;
    }
    let node = checker.attempts[&key].node;
    let mem_bytes = checker.attempts[&key].mem_bytes;
    let mut used_bytes = 0;
    for other in checker.running_attempts() {
        let run = &checker.attempts[&other];
        if run.node == node && jobs[other.0].parent_run.is_none() {
            used_bytes += run.mem_bytes;
        }
    }
    checker.require(used_bytes <= node_bytes, ClusterViolation::MemoryOverbooked(key));
    let is_earlier = |(other, run): &(&SimAttemptKey, &AttemptTrace)| {
        other.1 == key.1 && other.2 < key.2 && run.has_started
    };
    let Some((_, last)) = checker.attempts_of_job(key.0).rfind(is_earlier) else { return };
    // The memory of a job with wide subtasks grows only while a node that is wide enough for them is in service.
    if last.is_out_of_memory && !last.is_excused && jobs[key.0].work.cores_needed_at_once() == 1 {
        // A run that is marked as older than the last raise is repeated once with as much. A crash may keep the mark
        // of a script, and lose the raise.
        let may_be_marked = match jobs[key.0].work.kind {
            SimJobKind::Array => true,
            SimJobKind::Script => checker.counts.contains_key("schedulers killed"),
            SimJobKind::Plain | SimJobKind::Gang => false,
        };
        let equal_runs = checker.attempts_of_job(key.0).filter(is_earlier);
        let equal_count = equal_runs.filter(|(_, run)| run.mem_bytes >= mem_bytes && !run.is_excused).count();
        let has_more = mem_bytes > last.mem_bytes || may_be_marked && equal_count == 1;
        checker.require(has_more, ClusterViolation::MemoryNotRaised(key));
        checker.count(match jobs[key.0].work.kind {
            SimJobKind::Plain | SimJobKind::Gang => "subtasks rerun with more memory",
            SimJobKind::Script => "scripts rerun with more memory",
            SimJobKind::Array => "tasks rerun with more memory",
        });
    }
}

pub fn check_record(world: &WorldView, checker: &mut InvariantChecker, record: &ClusterRecord) {
    let (ClusterRecord::Changed { job: id, .. } | ClusterRecord::Job { job: id, .. }) = *record else {
        return;
    };
    let Some(at) = world.job_index_of(id) else { return };
    let Some(shape) = &world.jobs[at].request.shape else { return };
    match record {
        ClusterRecord::Changed { change, .. } => {
            if let Some(MemoryRequest::PerNode(bytes)) = change.memory {
                check_raise(world, checker, id, at, shape, bytes);
            }
        }
        ClusterRecord::Job { record: Record::AttemptFailed { subtask, attempt, outcome, .. }, .. }
            if *outcome == Outcome::OutOfMemory =>
        {
            let key = (at, *subtask, *attempt);
            let run = checker.attempt_mut(key);
            let is_due = shape.retry_mem_permille == 0
                || run.is_excused
                || run.mem_bytes >= most_bytes_for(world, shape);
            let is_right = run.is_out_of_memory && is_due;
            checker.require(is_right, ClusterViolation::WronglyOutOfMemory(key));
            checker.count(if shape.retry_mem_permille == 0 {
                "scripts out of memory"
            } else {
                "scripts out of memory on the largest nodes"
            });
        }
        ClusterRecord::Job { record: Record::Done { subtask, attempt, .. }, .. } => {
            let key = (at, *subtask, *attempt);
            // With `--no-kill` a fault may hide what has become of a step.
            let may_be_hidden = world.jobs[at].request.no_kill && !world.faults.is_undisturbed();
            // A step that a node refuses fails for that reason, whatever has become of its other tasks.
            let is_refused = |(task, run): (&SimAttemptKey, &AttemptTrace)| {
                run.has_failed_to_start && world.jobs[task.0].parent_run == Some(key)
            };
            let may_be_hidden = may_be_hidden || checker.attempts.iter().any(is_refused);
            let is_right = may_be_hidden || !checker.attempt_mut(key).is_out_of_memory;
            checker.require(is_right, ClusterViolation::WrongResult(key));
        }
        _ => {}
    }
}

/// Checks that a request grows by its factor at most, and once at most for each run that was out of memory.
fn check_raise(
    world: &WorldView,
    checker: &mut InvariantChecker,
    id: JobId,
    at: usize,
    shape: &ShapeRequest,
    bytes: u64,
) {
    let mut had_bytes = shape.memory.bytes().unwrap_or(0);
    let mut raises = 0;
    for record in world.records {
        if let ClusterRecord::Changed { job, change } = record
            && let Some(MemoryRequest::PerNode(bytes)) = change.memory
            && *job == id
        {
            had_bytes = bytes;
            raises += 1;
        }
    }
    let failures = checker.attempts_of_job(at).filter(|(_, run)| run.is_out_of_memory).count();
    // A crash may keep the record of a raise, and lose that of the end which the node then reports again.
    let has_cause = raises < failures + world.epoch as usize - 1;
    let most_bytes = had_bytes * u64::from(shape.retry_mem_permille) / 1000 + MIB;
    checker.require(has_cause && had_bytes < bytes && bytes <= most_bytes, ClusterViolation::WrongRaise(at));
}

/// The memory that a script can surely get on each of its nodes.
fn most_bytes_for(world: &WorldView, shape: &ShapeRequest) -> u64 {
    if world.faults.drained > 0 {
        // The operator may have forgotten the nodes that the script needs.
        return 0;
    }
    if world.faults.loses_nodes() {
        return NODE_BYTES_MIN;
    }
    let mut sizes = Vec::new();
    for node in world.nodes {
        if node.topology.cores.len() >= shape.tasks_per_node as usize {
            sizes.push(memory_of(node));
        }
    }
    sizes.sort_unstable();
    sizes[sizes.len() - shape.nodes_min as usize]
}
