//! Jobs with merges, the gathers that their dcruns submit, and the checks by "A gather" in
//! docs/design/cluster-states.md.

use crate::checker::InvariantChecker;
use crate::node::SimNode;
use crate::random_jobs::{SimJob, job_index};
use crate::run::SECOND;
use crate::view::WorldView;
use crate::violation::{ClusterViolation, SimAttemptKey};
use crate::work::{SimSubmitCommand, SimWorkload};
use dc_job::job::SubtaskNeed;
use dc_model::cluster::{ClusterRecord, NodeRequest};
use dc_model::{NodeId, Record, SubtaskId, Tick};
use dcsched::sim::SimRng;
use dcsched_core::cluster::{Cluster, ClusterEvent};
use std::collections::BTreeSet;

/// The time limit of a gather of few bytes.
const GATHER_LIMIT: Tick = 60 * SECOND;
/// A gather starts, and is stopped, within this time.
const AT_ONCE: Tick = 4 * SECOND;
/// The cells of a gather that hangs.
const ENDLESS_CELLS: u64 = 100_000_000;
const GATHERS_OF_A_JOB_MAX: usize = 4;

#[derive(Clone, Copy, Debug)]
pub struct SimGather {
    /// The index of the job whose results are gathered.
    pub of: usize,
    /// Whether the gather sleeps until the merge is due.
    pub is_early: bool,
}

/// How far a job's dcrun is with the merge.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum SimMerge {
    #[default]
    NotDue,
    Due,
    Done,
}

/// What the journal has said about a gather.
#[derive(Debug)]
pub struct GatherTrace {
    /// The scheduler that has accepted the gather.
    epoch: u32,
    accepted_at: Tick,
    /// Whether it has a time limit, which an early gather has not.
    is_late: bool,
    has_ended: bool,
    /// When the job of the gather was first seen to have ended.
    outlives_since: Option<Tick>,
}

pub fn maybe_add_merge(random: &mut SimRng, job: &mut SimJob) {
    job.work.has_merge = !job.work.kind.is_script() && random.chance(800);
}

/// Whether a job is an early gather that has not been woken.
pub fn is_asleep(jobs: &[SimJob], at: usize) -> bool {
    match jobs[at].gather {
        Some(gather) => gather.is_early && jobs[gather.of].merge == SimMerge::NotDue,
        None => false,
    }
}

/// Lets the dcrun of a job act: it may add a gather to `jobs`, or return the end of its merge.
pub fn run_dcrun(
    random: &mut SimRng,
    jobs: &mut Vec<SimJob>,
    at: usize,
    nodes: &[SimNode],
    cluster: &Cluster,
    checker: &InvariantChecker,
) -> Option<ClusterEvent> {
    let view = cluster.tables().job(jobs[at].id?)?;
    let is_due = view.waits_for_merge();
    if is_due && jobs[at].merge == SimMerge::NotDue {
        jobs[at].merge = SimMerge::Due;
    }
    let mut count = 0;
    let mut is_gathering = false;
    for job in jobs.iter() {
        if matches!(job.gather, Some(gather) if gather.of == at) {
            count += 1;
            is_gathering |= !job.is_finished();
        }
    }
    // Some dcruns ask for a second gather, which they must not get.
    let chance = match (is_due, count) {
        (_, GATHERS_OF_A_JOB_MAX..) => 0,
        _ if is_gathering => 20,
        (true, 0) => 900,
        (true, _) => 300,
        (false, _) => 40,
    };
    let running = checker.running_attempts();
    let mut names = BTreeSet::new();
    for (key, run) in checker.attempts_of_job(at) {
        let is_wanted = if is_due { run.exit_status == Some(0) } else { running.contains(key) };
        if is_wanted {
            names.insert(nodes[run.node].name.clone());
        }
    }
    if !names.is_empty() && random.chance(chance) {
        let mut gather = random_gather(random, jobs[at].uid, names);
        gather.request.allocation = Some(view.id);
        gather.gather = Some(SimGather { of: at, is_early: !is_due });
        jobs.push(gather);
    } else if is_due && !is_gathering {
        jobs[at].merge = SimMerge::Done;
        return Some(ClusterEvent::MergeEnded { job: view.id, status: 0 });
    }
    None
}

fn random_gather(random: &mut SimRng, uid: u32, names: BTreeSet<String>) -> SimJob {
    let ranks = names.len() as u32;
    let cells = if random.chance(100) { ENDLESS_CELLS } else { random.between(1, 3000) };
    let needs = vec![SubtaskNeed { cells, cores: 1, mem_bytes: 0 }; names.len()];
    let mut gather = SimJob::new(uid, SimWorkload::gang(SimSubmitCommand::Gather, needs));
    let only = names.into_iter().collect();
    gather.request.nodes =
        NodeRequest { nodes_min: ranks, ranks_per_node: 1, only, ..NodeRequest::default() };
    gather
}

/// Whether a gather may fail: an early one is stopped for many reasons, and its dcrun can do without it.
pub fn may_fail(job: &SimJob, is_undisturbed: bool) -> bool {
    match job.gather {
        Some(gather) => gather.is_early || !is_undisturbed || job.work.needs[0].cells == ENDLESS_CELLS,
        None => false,
    }
}

pub fn check_record(world: &WorldView, checker: &mut InvariantChecker, record: &ClusterRecord) {
    match record {
        ClusterRecord::Submitted { uuid, resource_request, .. } => {
            let at = job_index(*uuid);
            let Some(gather) = world.jobs[at].gather else { return };
            check_admission(world, checker, at, gather);
            let limit_ns = resource_request.time_limit_ns;
            let is_late = limit_ns.is_some();
            checker.require(!is_late || limit_ns == Some(GATHER_LIMIT), ClusterViolation::WrongTimeLimit(at));
            checker.count(if is_late { "gathers" } else { "early gathers" });
            let trace = GatherTrace {
                epoch: world.epoch,
                accepted_at: world.now,
                is_late,
                has_ended: false,
                outlives_since: None,
            };
            checker.gathers.insert(at, trace);
        }
        ClusterRecord::Job { job, record: Record::Ended { status } } => {
            let Some(at) = world.job_index_of(*job) else { return };
            if let Some(trace) = checker.gathers.get_mut(&at) {
                trace.has_ended = true;
            }
            let job = &world.jobs[at];
            let has_results = job.work.needs.iter().any(|need| need.cells > 0);
            if job.work.has_merge && has_results && *status == 0 {
                checker.count("jobs merged");
                checker.require(job.merge == SimMerge::Done, ClusterViolation::WrongMerge(at));
            }
        }
        _ => {}
    }
}

/// Checks that a gather follows only an early one that has ended, and shares no node with an exclusive job.
fn check_admission(world: &WorldView, checker: &mut InvariantChecker, at: usize, gather: SimGather) {
    let mut is_allowed = true;
    for (other, trace) in &checker.gathers {
        let is_sibling = matches!(world.jobs[*other].gather, Some(other) if other.of == gather.of);
        is_allowed &= !is_sibling || trace.epoch != world.epoch || trace.has_ended && !trace.is_late;
    }
    for key in checker.running_attempts() {
        let run = &checker.attempts[&key];
        let is_exclusive = key.0 != gather.of && world.jobs[key.0].request.nodes.exclusive && !run.is_excused;
        let is_there = world.jobs[at].request.nodes.only.contains(&world.nodes[run.node].name);
        is_allowed &= !(is_exclusive && is_there);
    }
    checker.require(is_allowed, ClusterViolation::WrongGather(at));
}

/// Checks that a merge is asked for only when all results are on disk.
pub fn check_merge_request(checker: &mut InvariantChecker, jobs: &[SimJob], at: usize) {
    for (subtask, need) in jobs[at].work.needs.iter().enumerate() {
        let is_done = need.cells == 0 || checker.committed.contains(&(at, SubtaskId(subtask as u32)));
        checker.require(is_done, ClusterViolation::WrongMerge(at));
    }
}

/// Checks that a gather has one rank on each of its nodes, and is launched only by the scheduler that has accepted it.
pub fn check_launch(world: &WorldView, checker: &mut InvariantChecker, key: SimAttemptKey, node: NodeId) {
    let Some(trace) = checker.gathers.get(&key.0) else { return };
    let name = &world.nodes[world.node_indices[&node]].name;
    let is_taken = checker
        .attempts_of_job(key.0)
        .any(|(other, run)| other.1 != key.1 && other.2 == key.2 && run.node_id == node);
    let is_right =
        trace.epoch == world.epoch && !is_taken && world.jobs[key.0].request.nodes.only.contains(name);
    checker.require(is_right, ClusterViolation::WrongGather(key.0));
}

/// Checks that a gather starts at once, whatever else runs, and ends with its job or at its time limit.
pub fn check_state(world: &WorldView, checker: &mut InvariantChecker) {
    if !world.faults.is_undisturbed() || world.faults.features.hooks {
        return;
    }
    let gathers: Vec<usize> = checker.gathers.keys().copied().collect();
    for at in gathers {
        let has_started = checker.attempts_of_job(at).any(|(_, run)| run.has_started);
        let Some(gather) = world.jobs[at].gather else { continue };
        let Some(trace) = checker.gathers.get_mut(&at) else { continue };
        if trace.has_ended {
            continue;
        }
        let mut due = if trace.is_late { trace.accepted_at + GATHER_LIMIT } else { Tick::MAX };
        if !has_started {
            due = trace.accepted_at;
        }
        if world.jobs[gather.of].is_finished() {
            due = due.min(*trace.outlives_since.get_or_insert(world.now));
        }
        checker.require(world.now < due.saturating_add(AT_ONCE), ClusterViolation::GatherOverdue(at));
    }
}
