//! `dcctl drain --move`, and its checks by MOVES in dc-preemption(7).

use super::hooks::HOOK_FAILURE;
use crate::checker::InvariantChecker;
use crate::faults::OPERATOR_DRAIN_REASON;
use crate::random_jobs::{SimJob, job_uuid};
use crate::run::SECOND;
use crate::starter::SimStarter;
use crate::view::{DrainState, WorldView};
use crate::violation::{ClusterViolation, SimAttemptKey};
use crate::work::SimJobKind;
use dc_model::cluster::{ClusterRecord, FromNode, MoveCause, MoveNote, RankProgress};
use dc_model::{NodeId, SubtaskId, Tick};
use dcsched::sim::SimRng;
use dcsched_core::cluster::{Cluster, ClusterEvent};

/// A rank that saves at once leaves within this time: its progress is sent with the next heartbeat.
const MOVE_WITHIN: Tick = 12 * SECOND;

/// What a job's ranks do when they are asked for a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SimSaving {
    /// They report no progress, and some of them save.
    Unannounced,
    Never,
    /// They ask whether a checkpoint is due, and write it at once.
    AtOnce,
    /// They ask, but some of them never answer.
    Unreliable,
    /// The script does not save, but its dcruns do, and continue when it runs again.
    InSteps,
}

impl SimSaving {
    /// Whether a rank that is asked has a checkpoint; `None` if it does not answer.
    pub fn answer(self, random: &mut SimRng) -> Option<bool> {
        match self {
            Self::Unannounced | Self::Unreliable if random.chance(700) => Some(true),
            Self::Unannounced | Self::Unreliable => None,
            Self::Never | Self::InSteps => Some(false),
            Self::AtOnce => Some(true),
        }
    }
}

pub fn add_options(random: &mut SimRng, job: &mut SimJob) {
    job.saving = match random.below(10) {
        0..2 => SimSaving::Never,
        2..4 => SimSaving::Unreliable,
        4..6 if job.steps_per_run > 0 => SimSaving::InSteps,
        _ => SimSaving::AtOnce,
    };
    job.request.allows_moves = job.work.kind.is_script() && !job.request.no_requeue && random.chance(700);
}

/// What dcd sends with a heartbeat about the ranks of a starter, if they ask whether a checkpoint is due.
pub fn progress_of(starter: &SimStarter, jobs: &[SimJob], checker: &InvariantChecker) -> Option<FromNode> {
    if !matches!(jobs[starter.job].saving, SimSaving::AtOnce | SimSaving::Unreliable) {
        return None;
    }
    let mut ranks = Vec::new();
    for key @ (_, subtask, attempt) in starter.started_attempts() {
        let checkpoints = u32::from(checker.attempts[&key].has_saved);
        ranks.push(RankProgress { subtask, attempt, cells: 0, checkpoints });
    }
    if ranks.is_empty() {
        return None;
    }
    Some(FromNode::Progress { job: job_uuid(starter.job), ranks, polls_for_checkpoints: true })
}

/// Sometimes an operator drains a node with `--move`.
pub fn random_drains(random: &mut SimRng, cluster: &Cluster) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    for node in cluster.tables().all_nodes() {
        if random.chance(30) {
            let reason = OPERATOR_DRAIN_REASON.to_owned();
            events.push(ClusterEvent::Drain { node: node.id, drain: true, reason });
            events.push(ClusterEvent::MoveJobs { nodes: vec![node.id] });
        }
    }
    events
}

/// Sooner or later an operator resumes a node that was drained by request, or for a failed hook.
pub fn random_resumes(random: &mut SimRng, cluster: &Cluster) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    for node in cluster.tables().all_nodes() {
        if matches!(node.drain_reason(), Some(OPERATOR_DRAIN_REASON | HOOK_FAILURE)) && random.chance(100) {
            events.push(ClusterEvent::Drain { node: node.id, drain: false, reason: String::new() });
        }
    }
    events
}

/// Checks that only work that may move is stopped for a move, and excuses the loss of its attempts.
pub fn check_record(world: &WorldView, checker: &mut InvariantChecker, record: &ClusterRecord) {
    let ClusterRecord::MoveNoted { job: id, note: MoveNote::Stopped { subtask, cause, .. } } = *record else {
        return;
    };
    let Some(at) = world.job_index_of(id) else { return };
    let job = &world.jobs[at];
    let is_allowed = job.request.allows_moves || job.request.time_min_ns.is_some();
    let may_run_again = !job.request.no_requeue && (is_allowed || !job.work.kind.is_script());
    let is_inside = job.request.allocation.is_some();
    checker.require(may_run_again && !is_inside, ClusterViolation::WronglyMoved(at));
    if cause == MoveCause::Drain {
        check_move_off_node(world, checker, at, subtask);
    }
    for (key, run) in &mut checker.attempts {
        if key.0 == at && subtask.unwrap_or(key.1) == key.1 {
            run.is_excused = true;
            run.is_preempted = true;
        }
    }
}

fn check_move_off_node(
    world: &WorldView,
    checker: &mut InvariantChecker,
    at: usize,
    subtask: Option<SubtaskId>,
) {
    let mut has_saved = false;
    for (key, run) in &checker.attempts {
        let (job, own_subtask, _) = world.jobs[key.0].parent_run.unwrap_or(*key);
        has_saved |= job == at && subtask.unwrap_or(own_subtask) == own_subtask && run.has_saved;
    }
    checker.require(has_saved, ClusterViolation::MovedUnsaved(at));
    // A reboot moves jobs too.
    let is_ordered = world.faults.operated > 0
        || world.cluster.tables().all_nodes().any(|node| world.drain_state(node.id) == DrainState::Moving);
    let kind = world.jobs[at].work.kind;
    let moves_whole = matches!(kind, SimJobKind::Script | SimJobKind::Gang);
    checker.require(is_ordered && moves_whole == subtask.is_none(), ClusterViolation::WronglyMoved(at));
    checker.count(match kind {
        SimJobKind::Plain => "subtasks moved",
        SimJobKind::Gang => "MPI jobs moved",
        SimJobKind::Script => "scripts moved",
        SimJobKind::Array => "tasks moved",
    });
}

/// Checks that nothing new is launched on a drained node. A launch that has waited for a prolog was decided earlier.
pub fn check_launch(world: &WorldView, checker: &mut InvariantChecker, key: SimAttemptKey, node: NodeId) {
    let features = world.faults.features;
    let job = &world.jobs[key.0];
    let is_new = !checker.attempts.contains_key(&key)
        && job.request.allocation.is_none()
        && !job.has_movable_placeholder();
    if features.moves && !features.hooks && is_new && world.drain_state(node) != DrainState::InService {
        checker.fail(ClusterViolation::LaunchedOnDrainedNode(key));
    }
}

/// Checks that a subtask of one core that saves leaves a drained node in time, if another node is in service.
pub fn check_state(world: &WorldView, checker: &mut InvariantChecker) {
    let features = world.faults.features;
    if !features.moves || features.gaps || features.hooks || !world.faults.is_undisturbed() {
        return;
    }
    let has_other_node =
        world.cluster.tables().all_nodes().any(|node| world.drain_state(node.id) == DrainState::InService);
    for key in checker.running_attempts() {
        let job = &world.jobs[key.0];
        let can_move = job.work.kind == SimJobKind::Plain
            && job.saving == SimSaving::AtOnce
            && job.request.allocation.is_none()
            && job.work.cores_needed_at_once() == 1;
        let run = checker.attempt_mut(key);
        if !can_move || !has_other_node || world.drain_state(run.node_id) != DrainState::Moving {
            run.due_to_move_since = None;
            continue;
        }
        let since = *run.due_to_move_since.get_or_insert(world.now);
        checker.require(world.now < since + MOVE_WITHIN, ClusterViolation::NotMoved(key));
    }
}
