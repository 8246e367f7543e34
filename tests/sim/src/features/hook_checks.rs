//! Checks of prologs and epilogs, by HOOKS in dcd(8) and the scheduler's table in docs/design/occupancy-states.md.

use super::hooks::{HookEvent, HookRun, NodeHooks, SimOccupancy};
use crate::checker::{AttemptTrace, InvariantChecker};
use crate::random_jobs::{SimJob, job_index};
use crate::run::LEASE;
use crate::view::WorldView;
use crate::violation::{ClusterViolation, SimAttemptKey};
use crate::work::SimJobKind;
use dc_model::cluster::ClusterRecord;
use dc_model::cluster::occupancy::{JobWaitStatus, Occupancy, OccupancyOrder};
use dc_model::{CpuSet, JobId, NodeId, Record, Tick};

/// A job's index, and the index of its task if it is an array.
type Occupant = (usize, Option<u32>);

fn occupant_of(occupancy: &Occupancy) -> Occupant {
    (job_index(occupancy.uuid), occupancy.task)
}

/// Whose hooks an attempt runs between. A gather has none.
fn occupant_of_attempt(jobs: &[SimJob], key: SimAttemptKey) -> Option<Occupant> {
    let (job, subtask, _) = jobs[key.0].parent_run.unwrap_or(key);
    match jobs[job].work.kind {
        _ if jobs[job].gather.is_some() => None,
        SimJobKind::Array => Some((job, Some(subtask.0))),
        SimJobKind::Plain | SimJobKind::Gang | SimJobKind::Script => Some((job, None)),
    }
}

fn occupancies_of(hooks: &NodeHooks, occupant: Occupant) -> impl Iterator<Item = &SimOccupancy> {
    hooks.occupancies().filter(move |entry| occupant_of(&entry.record.occupancy) == occupant)
}

/// Checks that an attempt starts after its prolog has succeeded and before its epilog, and that each run of a script
/// has a prolog of its own.
pub fn check_start(
    hooks: &NodeHooks,
    checker: &mut InvariantChecker,
    jobs: &[SimJob],
    key: SimAttemptKey,
    cpus: &CpuSet,
    now: Tick,
) {
    let Some(occupant) = occupant_of_attempt(jobs, key) else { return };
    let is_open = |entry: &&SimOccupancy| {
        let has_passed = matches!(entry.prolog, Some(HookRun { ends_at, fails: false }) if ends_at <= now);
        has_passed && entry.epilog.is_none() && cpus.is_subset(&entry.record.occupancy.cpus)
    };
    let Some(entry) = occupancies_of(hooks, occupant).filter(is_open).last() else {
        return checker.fail(ClusterViolation::StartedWithoutProlog(key));
    };
    let number = entry.record.occupancy.number;
    let job = &jobs[key.0];
    if job.work.kind.is_script() && !job.has_movable_placeholder() {
        // No scheduler knows of a run whose launch a crash has taken from the journal, if its node has lost it too.
        let is_used = checker.attempts_of_job(key.0).any(|(earlier, run)| {
            run.occupancy == Some(number) && (checker.is_launch_journalled(*earlier) || !run.is_excused)
        });
        checker.require(!is_used, ClusterViolation::PrologShared(key));
        checker.attempt_mut(key).occupancy = Some(number);
    }
    checker.count("starts after a prolog");
}

/// Checks a hook that starts on the node with this index.
pub fn check_event(checker: &mut InvariantChecker, jobs: &[SimJob], at: usize, event: &HookEvent, now: Tick) {
    match event {
        HookEvent::PrologStarted(occupancy, run) => {
            checker.count(if run.fails { "prologs failed" } else { "prologs" });
            if run.ends_at > now + LEASE {
                checker.count("prologs longer than a lease");
            }
            if run.fails {
                checker.jobs_with_failed_prolog.insert(job_index(occupancy.uuid));
            }
        }
        HookEvent::EpilogStarted(occupancy, run) => {
            checker.count(if run.fails { "epilogs failed" } else { "epilogs" });
            for key in checker.running_attempts() {
                let run = &checker.attempts[&key];
                let is_left = run.node == at
                    && !run.is_excused
                    && run.cpus.intersects(&occupancy.cpus)
                    && occupant_of_attempt(jobs, key) == Some(occupant_of(occupancy));
                checker.require(!is_left, ClusterViolation::EpilogBesideRank(key));
            }
        }
        HookEvent::Report(_) => {}
    }
}

/// Tells the checker of a launch that may have to wait for a prolog, since a fault or a stop may hit it meanwhile.
/// Returns the job's number and the attempt if the record is such a launch.
pub fn note_held_launch(
    world: &WorldView,
    checker: &mut InvariantChecker,
    record: &ClusterRecord,
) -> Option<(JobId, SimAttemptKey)> {
    let ClusterRecord::Job { job, record: Record::Launched { subtask, attempt, cpus, node, .. } } = record
    else {
        return None;
    };
    let key = (world.job_index_of(*job)?, *subtask, *attempt);
    if !world.faults.features.hooks || checker.attempts.contains_key(&key) {
        return None;
    }
    let node = NodeId(*node);
    checker.on_launch_ordered(key, *world.node_indices.get(&node)?, node, cpus, world.now);
    checker.attempt_mut(key).is_held = true;
    Some((*job, key))
}

/// Checks that a script or a gang is launched only after the prologs on all its nodes, which have these numbers.
pub fn check_launch(world: &WorldView, checker: &mut InvariantChecker, key: SimAttemptKey, nodes: &[NodeId]) {
    let job = &world.jobs[key.0];
    // The ranks of a gang that has lost a node, also to a failed prolog, are launched only to be stopped.
    let is_grant = |record: &ClusterRecord| matches!(record, ClusterRecord::Job { job: id, record: Record::Granted { .. } } if Some(*id) == job.id);
    let mut since_grant = world.records.iter().rev().take_while(|record| !is_grant(record));
    let is_broken = checker.attempts_of_job(key.0).any(|(other, run)| other.2 == key.2 && run.is_excused)
 || since_grant.any(|record| matches!(record, ClusterRecord::NodeDrain { node, drain: true, reason } if nodes.contains(node) && reason.contains("hook")));
    // An interactive job that loses a node in its prologs starts, and gets another node. Its steps wait for that one.
    let has_lost_node = |record: &ClusterRecord| matches!(record, ClusterRecord::NodeDown { job: id, .. } if Some(*id) == job.id);
    if job.request.allocation.is_some()
        || job.request.is_interactive() && world.records.iter().any(has_lost_node)
        || job.has_movable_placeholder()
        || job.work.kind == SimJobKind::Gang && is_broken
    {
        return;
    }
    let Some(occupant) = occupant_of_attempt(world.jobs, key) else { return };
    for node in nodes {
        let Some(&at) = world.node_indices.get(node) else { continue };
        let Some(hooks) = &world.nodes[at].machine.hooks else { continue };
        let has_ended = |entry: &SimOccupancy| matches!(entry.prolog, Some(run) if run.ends_at <= world.now);
        if world.is_in_contact(at) && !occupancies_of(hooks, occupant).any(has_ended) {
            checker.fail(ClusterViolation::LaunchedBeforePrologs(key));
        }
    }
}

/// Checks an order for the node with this number. `is_drain_durable`: no drain for a failed hook there is unsynced.
pub fn check_order(
    world: &WorldView,
    checker: &mut InvariantChecker,
    node: NodeId,
    order: &OccupancyOrder,
    is_drain_durable: bool,
) {
    let Some(&at) = world.node_indices.get(&node) else { return };
    let Some(hooks) = &world.nodes[at].machine.hooks else {
        return checker.fail(ClusterViolation::OrderWithoutHooks(at));
    };
    match order {
        OccupancyOrder::Begin(record) => check_begin(world, checker, at, hooks, &record.occupancy),
        OccupancyOrder::End { number, status } => check_status(world, checker, at, *number, *status),
        OccupancyOrder::Forget { number } => {
            let Some(entry) = hooks.get(*number) else { return };
            let job = job_index(entry.record.occupancy.uuid);
            checker.require(entry.is_over(world.now), ClusterViolation::EpilogSkipped { node: at, job });
            let has_failed = [entry.prolog, entry.epilog].iter().flatten().any(|run| run.fails);
            checker.require(!has_failed || is_drain_durable, ClusterViolation::HookFailureForgotten(at));
        }
    }
}

/// Checks that a job gets no CPUs of another before that one's epilog has ended, and that a script's next run waits for
/// the epilogs of its last.
fn check_begin(
    world: &WorldView,
    checker: &mut InvariantChecker,
    at: usize,
    hooks: &NodeHooks,
    new: &Occupancy,
) {
    let job = job_index(new.uuid);
    for entry in hooks.occupancies() {
        let old = &entry.record.occupancy;
        let is_taken = old.uuid != new.uuid && old.cpus.intersects(&new.cpus) && !entry.is_over(world.now);
        // A node delays the prolog by itself if it is told of both occupancies when it registers.
        if is_taken && world.is_in_contact(at) {
            checker.fail(ClusterViolation::CpusTakenBeforeEpilog { node: at, job });
        }
    }
    let is_running = checker.running_attempts().iter().any(|key| key.0 == job && new.task.is_none());
    if !world.jobs[job].work.kind.is_script() || is_running || hooks.get(new.number).is_some() {
        return;
    }
    for (other, node) in world.nodes.iter().enumerate() {
        let Some(hooks) = &node.machine.hooks else { continue };
        let is_due = |entry: &SimOccupancy| entry.record.end.is_some() && !entry.is_over(world.now);
        if world.is_in_contact(other) && occupancies_of(hooks, occupant_of(new)).any(is_due) {
            checker.fail(ClusterViolation::RerunBeforeEpilog { node: other, job });
        }
    }
}

/// Checks that the epilog of a script that has exited is told its status. Only the scheduler that saw the end knows it.
fn check_status(
    world: &WorldView,
    checker: &mut InvariantChecker,
    at: usize,
    number: u64,
    status: JobWaitStatus,
) {
    let is_its = |run: &&AttemptTrace| run.node == at && run.occupancy == Some(number);
    let Some(run) = checker.attempts.values().find(is_its) else { return };
    let Some(exit_status) = run.exit_status else { return };
    if world.epoch == 1 && !run.is_excused && !run.is_out_of_memory {
        checker.count("statuses for epilogs");
        checker.require(status.own == u16::from(exit_status) << 8, ClusterViolation::WrongEpilogStatus(at));
    }
}
