//! `--time-min`: a job that cannot start for its whole time takes a gap before a reservation or a maintenance. The gap's
//! length becomes its time limit. A job that can save is requeued before that limit, with the rest of its time.

use super::record::record_move_note;
use super::saving::{self, SaveEvidence};
use crate::cluster::planning::demand::predict::time_limit_start;
use crate::cluster::planning::preemption::claims::{NewVictim, VictimCause, move_grace_ns};
use crate::cluster::planning::priority::multifactor::counted_cores;
use dc_model::cluster::control::{TaskChange, TaskGap};
use dc_model::cluster::{Change, ClusterRecord, JobKind, MoveCause, MoveNote, Target};
use dc_model::{JobId, SubtaskId, Tick};
use dcsched_fit::SECOND_NS;
use dcsched_policy::display_duration;
use dcsched_state::{ClusterAction, JobEligibility, Tables, change_tasks};
use std::collections::BTreeSet;

/// The most gaps that one turn of a job tries. Each costs a placement.
const GAPS_TRIED_MAX: usize = 8;

/// The times until others need nodes that are long enough for a job and shorter than its limit, the longest first.
pub(crate) fn gap_lengths_ns(tables: &Tables, now: Tick, eligibility: &JobEligibility) -> Vec<u64> {
    let id = eligibility.priority_key.id;
    let Some(entry) = tables.jobs.get(id) else { return Vec::new() };
    let Some(time_min_ns) = entry.resource_request.time_min_ns else { return Vec::new() };
    // Each task of an array takes a gap of its own.
    let waits = tables.has_task_allocations(id)
        || !tables.is_job_running(id) && tables.decoded_kind(id) != Some(JobKind::Array);
    if !waits {
        return Vec::new();
    }
    let of_others = tables.pass.backfill_reservations().iter().filter(|reservation| reservation.job != id);
    let reserved = of_others.map(|reservation| reservation.start);
    let closed = tables.queue_index.calendar().maintenance.iter().map(|window| window.during.start);
    let useful = time_min_ns.max(1)..eligibility.duration.limit_ns.unwrap_or(u64::MAX);
    let mut lengths = BTreeSet::new();
    for end in reserved.chain(closed) {
        let length_ns = end.saturating_sub(now);
        if end < Tick::MAX && useful.contains(&length_ns) {
            lengths.insert(length_ns);
        }
    }
    // What fits in a gap fits in a shorter one, so the shortest must be among those tried.
    lengths.into_iter().take(GAPS_TRIED_MAX).rev().collect()
}

/// Journals that a job or task in a gap saves, once that shows in it or in one of its steps. A restarted scheduler may
/// have to know before any node has told it.
pub(crate) fn maybe_record_can_save(tables: &mut Tables, job_or_step: JobId, out: &mut Vec<ClusterAction>) {
    let id = tables.allocation_of(job_or_step).unwrap_or(job_or_step);
    let mut keys = vec![Target::whole(id)];
    keys.extend(tables.durable.tasks.runs_of(id).map(|(subtask, _)| Target::subtask(id, subtask)));
    for key in keys {
        record_if_saving(tables, key, out);
    }
}

fn record_if_saving(tables: &mut Tables, key: Target, out: &mut Vec<ClusterAction>) {
    if tables.saves_in_gap(key) != Some(false) {
        return;
    }
    // One subtask is enough: the others would lose no more than at a time limit.
    let of_attempts = saving::attempts_save_evidence(tables, key);
    if of_attempts.iter().any(|evidence| *evidence > SaveEvidence::None)
        || saving::save_evidence(tables, key) > SaveEvidence::None
    {
        match key.subtask {
            Some(subtask) => change_tasks(tables, key.job, vec![subtask], TaskChange::CanSave, out),
            None => record_move_note(tables, key.job, MoveNote::CanSave, out),
        }
        tables.pass.request_pass();
    }
}

/// The jobs and tasks that run in gaps.
pub(crate) fn work_in_gaps(tables: &Tables) -> Vec<Target> {
    let mut keys: Vec<Target> = tables.jobs.moved().in_gaps().iter().copied().map(Target::whole).collect();
    keys.extend(tables.durable.tasks.tasks_in_gaps().map(|(job, subtask)| Target::subtask(job, subtask)));
    keys
}

/// Journals the gap of a task that is being launched in an allocation that was chosen for a gap until `end`.
pub(crate) fn on_task_launched_in_gap(
    tables: &mut Tables,
    id: JobId,
    subtask: SubtaskId,
    end: Tick,
    out: &mut Vec<ClusterAction>,
) {
    let left_s = end.saturating_sub(tables.queue_index.now()) / SECOND_NS;
    let length_s = u32::try_from(left_s).unwrap_or(u32::MAX).max(1);
    let whole_s = tables.whole_task_limit_s(id, subtask);
    if whole_s == 0 || length_s < whole_s {
        change_tasks(
            tables,
            id,
            vec![subtask],
            TaskChange::GapTaken(TaskGap { length_s, end, whole_s }),
            out,
        );
    }
}

/// When the gap of a job or task ends, and its length; `None` before the job's first launch.
fn gap_end_and_length(tables: &Tables, Target { job: id, subtask }: Target) -> Option<(Tick, u64)> {
    if let Some(subtask) = subtask {
        let gap = tables.durable.tasks.run(id, subtask)?.gap?;
        return Some((gap.end, u64::from(gap.length_s) * SECOND_NS));
    }
    let view = tables.job(id)?;
    if view.first_launch().is_none() || tables.move_history(id).gap.is_none() {
        return None;
    }
    let length_ns = view.time_limit_ns()?;
    let end = time_limit_start(tables, id).saturating_add(length_ns);
    Some((end, length_ns))
}

/// A job's stop at the end of its gap, if that is the journal's last record. A crash has then lost the job's requeue,
/// and a second stop would take the gap's time off the job's limit again.
#[derive(Default, Debug)]
pub(crate) struct TornGapStop {
    job: Option<JobId>,
}

impl TornGapStop {
    pub fn on_replayed(&mut self, record: &ClusterRecord) {
        self.job = match *record {
            ClusterRecord::MoveNoted {
                job,
                note: MoveNote::Stopped { subtask: None, cause: MoveCause::GapEnd, .. },
            } => Some(job),
            _ => None,
        };
    }

    /// Journals the lost requeue. Call it before the jobs are recovered.
    pub fn mend(&mut self, tables: &mut Tables, out: &mut Vec<ClusterAction>) {
        let Some(job) = self.job.take() else { return };
        let change = Box::new(Change { requeue: true, ..Change::default() });
        tables.commit_record(ClusterRecord::Changed { job, change }, out);
    }
}

/// Has a job or task save if the end of its gap is near.
pub(crate) fn check_gap_end(
    tables: &mut Tables,
    now: Tick,
    key: Target,
    out: &mut Vec<ClusterAction>,
) -> Option<NewVictim> {
    let id = key.job;

    let is_in_gap = match tables.job(id) {
        Some(view) => view.ended_at().is_none() && tables.saves_in_gap(key).is_some(),
        None => false,
    };
    if !is_in_gap {
        tables.jobs.mark_gap_left(id);
        return None;
    }
    record_if_saving(tables, key, out);
    // The gap's end moves by the time of a suspension, as a time limit does.
    let is_task_suspended =
        matches!(key.subtask, Some(subtask) if tables.task_suspended_since(id, subtask).is_some());
    if is_task_suspended || tables.is_suspended(id) {
        return None;
    }
    let (end, length_ns) = gap_end_and_length(tables, key)?;
    let save_at = end.saturating_sub(move_grace_ns(tables, id).min(length_ns / 2));
    if now < save_at {
        tables.pass.schedule_pass_at(save_at);
    } else if tables.continues_after_gap(key)
        && !tables.is_being_stopped(id)
        && !tables.jobs.is_unreconciled(id)
        && counted_cores(tables, id) > 0
    {
        let nodes = match key.subtask.and_then(|subtask| tables.allocation_for_subtask(id, subtask)) {
            Some(allocation) => allocation.holdings().map(|held| held.node).collect(),
            None => tables.nodes_in_use(id).into_iter().map(|(node, _)| node).collect(),
        };
        let cause = VictimCause::Move(MoveCause::GapEnd);
        return Some(NewVictim { key, nodes, cause, grace_end: end });
    }
    None
}

pub(crate) fn gap_text(tables: &Tables, id: JobId) -> Option<String> {
    let tasks_in_gaps = tables.durable.tasks.runs_of(id).filter(|(_, run)| run.gap.is_some()).count();
    if tasks_in_gaps > 0 {
        return Some(format!("tasks that run in gaps (--time-min): {tasks_in_gaps}"));
    }
    let (end, _) = gap_end_and_length(tables, Target::whole(id))?;
    if tables.is_being_stopped(id) {
        return None;
    }
    let at_end = if tables.continues_after_gap(Target::whole(id)) {
        "it saves before, and continues later"
    } else if tables.is_rerun_forbidden(id) {
        "that is its time limit (--no-requeue)"
    } else {
        "that is its time limit, since it is not known to save"
    };
    let left = display_duration(end.saturating_sub(tables.queue_index.now()));
    Some(format!("it runs in a gap (--time-min) that ends in {left}: {at_end}"))
}
