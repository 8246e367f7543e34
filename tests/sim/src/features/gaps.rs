//! `--time-min` before maintenances and reservations, and its checks by MOVES in dc-preemption(7).

use super::moves::SimSaving;
use crate::checker::InvariantChecker;
use crate::random_jobs::SimJob;
use crate::run::SECOND;
use crate::view::WorldView;
use crate::violation::ClusterViolation;
use crate::work::SimJobKind;
use dc_model::cluster::control::{ControlRecord, TaskChange};
use dc_model::cluster::{ClusterRecord, MoveCause, MoveNote};
use dc_model::{JobId, Record, StopReason, SubtaskId, Tick};
use dcsched::sim::SimRng;
use dcsched_core::cluster::{AllowList, MaintenanceWindow};
use std::ops::Range;
use std::sync::Arc;

/// The time limit of a job with `--time-min`. It reaches beyond all maintenances, and is enough for any job.
const OWN_LIMIT: Tick = 3000 * SECOND;
/// A job in a gap has ended this long after the gap: its limit counts from its launch, and a stop takes a moment.
const STOP_WITHIN: Tick = 4 * SECOND;

pub fn random_maintenances(random: &mut SimRng) -> Vec<Range<Tick>> {
    let mut all = Vec::new();
    let mut end = 10 * SECOND;
    for _ in 0..random.between(1, 3) {
        let start = end + random.between(15 * SECOND, 50 * SECOND);
        end = start + random.between(5 * SECOND, 15 * SECOND);
        all.push(start..end);
    }
    all
}

pub fn maintenance_window(during: &Range<Tick>) -> MaintenanceWindow {
    MaintenanceWindow {
        name: "works".to_owned(),
        nodes: AllowList::All,
        during: during.clone(),
        notice_ns: SECOND,
        exempt_users: AllowList::Only(Default::default()),
        reservation: None,
    }
}

pub fn add_options(random: &mut SimRng, job: &mut SimJob) {
    if job.request.is_interactive() || !random.chance(600) {
        return;
    }
    job.request.time_min_ns = Some(random.between(SECOND, 25 * SECOND));
    match &mut job.request.own_allocation {
        Some(allocation) => Arc::make_mut(allocation).time_limit_ns = Some(OWN_LIMIT),
        None if job.work.kind == SimJobKind::Array => {}
        None => job.request.time_limit_ns = Some(OWN_LIMIT),
    }
}

/// What the journal says about a job's gaps.
#[derive(Default)]
pub struct GapHistory {
    /// The length of the gap that the job is in, or has ended in.
    pub length_ns: Option<u64>,
    can_save: bool,
    has_stopped_at_end: bool,
}

impl GapHistory {
    pub fn of(records: &[ClusterRecord], id: JobId) -> Self {
        let mut history = Self::default();
        for record in records {
            match *record {
                ClusterRecord::MoveNoted { job, note } if job == id => match note {
                    MoveNote::GapTaken { length_ns } => history.length_ns = Some(length_ns),
                    MoveNote::CanSave => history.can_save = true,
                    MoveNote::Stopped { cause: MoveCause::GapEnd, .. } => history.has_stopped_at_end = true,
                    MoveNote::Stopped { .. } | MoveNote::Arrived => {}
                },
                ClusterRecord::Requeued { job } if job == id => history.length_ns = None,
                _ => {}
            }
        }
        history
    }
}

/// Whether the latest gap of an array's task is open, and the task has shown in it that it saves.
fn has_saved_in_gap(records: &[ClusterRecord], id: JobId, task: SubtaskId) -> bool {
    let mut can_save = false;
    for record in records.iter().rev() {
        if let ClusterRecord::Control { record: ControlRecord::TasksChanged { job, subtasks, change } } =
            record
            && *job == id
            && subtasks.contains(&task)
        {
            match change {
                TaskChange::CanSave => can_save = true,
                TaskChange::GapTaken(_) => return can_save,
                TaskChange::RunEnded => return false,
                _ => {}
            }
        }
    }
    false
}

pub fn check_record(world: &WorldView, checker: &mut InvariantChecker, record: &ClusterRecord) {
    let (ClusterRecord::MoveNoted { job: id, .. } | ClusterRecord::Job { job: id, .. }) = *record else {
        return;
    };
    let Some(at) = world.job_index_of(id) else { return };
    let job = &world.jobs[at];
    match *record {
        ClusterRecord::MoveNoted { note: MoveNote::GapTaken { length_ns }, .. } => {
            check_gap(world, checker, at, length_ns);
        }
        ClusterRecord::MoveNoted { note: MoveNote::CanSave, .. } => {
            checker.require(job.saving != SimSaving::Never, ClusterViolation::WrongGapEnd(at));
        }
        ClusterRecord::MoveNoted {
            note: MoveNote::Stopped { cause: MoveCause::GapEnd, subtask: Some(task), .. },
            ..
        } => {
            checker.count("tasks requeued at a gap's end");
            let is_right = job.saving != SimSaving::Never && has_saved_in_gap(world.records, id, task);
            checker.require(is_right, ClusterViolation::WrongGapEnd(at));
        }
        ClusterRecord::MoveNoted { note: MoveNote::Stopped { cause: MoveCause::GapEnd, .. }, .. } => {
            let history = GapHistory::of(world.records, id);
            checker.count("jobs requeued at a gap's end");
            checker
                .require(history.length_ns.is_some() && history.can_save, ClusterViolation::WrongGapEnd(at));
        }
        ClusterRecord::Job { record: Record::Stopping { reason: StopReason::TimeLimit }, .. } => {
            let history = GapHistory::of(world.records, id);
            let Some(length_ns) = history.length_ns else { return };
            // A node reports its ranks' progress with the next heartbeat.
            let must_be_known = job.saving == SimSaving::AtOnce
                && job.work.kind != SimJobKind::Plain
                && length_ns > 10 * SECOND
                && world.faults.is_undisturbed()
                && !world.faults.features.hooks;
            let must_continue = (history.can_save || must_be_known) && !job.request.no_requeue;
            checker.count("jobs ended by a gap's end");
            checker.require(!must_continue, ClusterViolation::WrongGapEnd(at));
        }
        _ => {}
    }
}

/// Checks that a gap is long enough for its job, and ends before the next maintenance.
fn check_gap(world: &WorldView, checker: &mut InvariantChecker, at: usize, length_ns: u64) {
    let job = &world.jobs[at];
    let time_min_ns = job.request.time_min_ns.unwrap_or(u64::MAX);
    let end = world.now + length_ns;
    let is_free = world.maintenances.iter().all(|during| end <= during.start || during.end <= world.now);
    let is_right =
        is_free && (time_min_ns..OWN_LIMIT).contains(&length_ns) && job.work.kind != SimJobKind::Array;
    checker.require(is_right, ClusterViolation::WrongGap(at));
    let is_before_maintenance = world.maintenances.iter().any(|during| during.start == end);
    checker.count(if is_before_maintenance {
        "gaps before maintenances"
    } else {
        "gaps before reservations"
    });
}

/// Checks that a job has the rest of its time after a gap, and does not run into a maintenance.
pub fn check_state(world: &WorldView, checker: &mut InvariantChecker) {
    for (at, job) in world.jobs.iter().enumerate() {
        if job.request.time_min_ns.is_none() || job.work.kind == SimJobKind::Array || job.is_finished() {
            continue;
        }
        let Some(id) = job.id else { continue };
        let Some(view) = world.cluster.tables().job(id) else { continue };
        let history = GapHistory::of(world.records, id);
        let limit_ns = view.time_limit_ns().unwrap_or(0);
        let is_right = match history.length_ns {
            Some(length_ns) => limit_ns == length_ns,
            None if history.has_stopped_at_end => {
                (OWN_LIMIT.saturating_sub(world.now)..=OWN_LIMIT).contains(&limit_ns)
            }
            None => limit_ns == OWN_LIMIT,
        };
        checker.require(is_right, ClusterViolation::WrongTimeLimit(at));
        let is_closed = |during: &Range<Tick>| (during.start + STOP_WITHIN..during.end).contains(&world.now);
        if world.faults.is_undisturbed() && world.maintenances.iter().any(is_closed) {
            let runs = checker.running_attempts().iter().any(|key| key.0 == at);
            checker.require(!runs, ClusterViolation::RanIntoMaintenance(at));
        }
    }
}
