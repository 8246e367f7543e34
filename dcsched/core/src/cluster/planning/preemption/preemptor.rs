//! How far a waiting job may preempt. A job must show that it can start before it stops more than one start needs, and
//! one that fails to start after a preemption stops nothing more. docs/design/preemption-states.md has the table.

use super::claims::PreemptionState;
use crate::cluster::planning::effects::Effects;
use dc_model::cluster::ClusterRecord;
use dc_model::{JobId, Outcome, SubtaskId, Tick, notify};
use dcsched_fit::SECOND_NS;
use dcsched_state::{ClusterAction, PreemptorState, Tables};

/// How long a job must run, in ns, to prove that it can start. A shell that cannot execute a script's program has
/// exited within this time.
const PROVEN_START_DELAY_NS: u64 = SECOND_NS;
/// A shell's exit statuses for a program that it cannot execute.
const EXEC_FAILURE_OUTCOMES: [Outcome; 2] = [Outcome::Exited(126), Outcome::Exited(127)];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PreemptionScope {
    Nothing,
    /// The job may preempt only for the fewest cores that it can start on.
    OneStart,
    All,
}

impl PreemptionState {
    pub(crate) fn preemption_scope(&mut self, effects: &mut Effects<'_>, id: JobId) -> PreemptionScope {
        let entry = &effects.jobs[id];
        let live = &effects.jobs[id].live;
        if entry.key.starts_with(notify::NOTIFY_KEY_PREFIX) || effects.is_barred_from_preempting(id) {
            return PreemptionScope::Nothing;
        }
        match live.start_proven_at {
            Some(from) if from <= effects.queue_index.now() => PreemptionScope::All,
            _ if live.node_shares.is_empty() => PreemptionScope::OneStart,
            from => {
                if let Some(subqueue) = effects.queue_index.subqueue_of(id) {
                    self.classes_awaiting_proof.insert(subqueue.preemption_class());
                }
                if let Some(from) = from {
                    effects.request_pass_at(from);
                }
                PreemptionScope::Nothing
            }
        }
    }
}

/// Records that an attempt has started, or was found running after a restart.
pub(crate) fn record_successful_start(tables: &mut Tables, now: Tick, id: JobId) {
    let Some(live) = tables.jobs.live_mut(id) else { return };
    if live.start_proven_at.is_some() {
        return;
    }
    live.start_proven_at = Some(now + PROVEN_START_DELAY_NS);
    if live.needs_cores && tables.queue_index.has_preemption() {
        tables.pass.schedule_pass_at(now + PROVEN_START_DELAY_NS);
    }
}

/// Lets a job preempt again: what failed to start on one node has started on another, so the job was not at fault.
pub(crate) fn lift_preemption_bar(
    tables: &mut Tables,
    id: JobId,
    started: SubtaskId,
    out: &mut Vec<ClusterAction>,
) {
    let PreemptorState::Barred { subtask } = tables.preemptor_state(id) else { return };
    let is_cleared = match subtask {
        Some(failed) => failed == started,
        // One rank says nothing of the other nodes of an MPI job.
        None => !tables.is_decoded_gang(id),
    };
    if is_cleared {
        tables.commit_record(ClusterRecord::PreemptionBar { job: id, subtask, is_barred: false }, out);
        tables.pass.request_pass();
    }
}

/// Bars a job from preempting if this attempt, which ended by itself, failed to start.
pub(crate) fn bar_preemption_on_start_failure(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    subtask: SubtaskId,
    outcome: Outcome,
    out: &mut Vec<ClusterAction>,
) {
    let Some(live) = tables.jobs.live_mut(id) else { return };
    if EXEC_FAILURE_OUTCOMES.contains(&outcome)
        && let Some(proven_at) = live.start_proven_at
        && now < proven_at
    {
        live.start_proven_at = None;
        bar_from_preempting(tables, id, Some(subtask), out);
    } else if outcome.is_start_failure() {
        bar_from_preempting(tables, id, Some(subtask), out);
    }
}

/// Bars a job that has preempted from preempting again. `subtask` failed to start; `None` if a node refused the
/// whole job.
pub(crate) fn bar_from_preempting(
    tables: &mut Tables,
    id: JobId,
    subtask: Option<SubtaskId>,
    out: &mut Vec<ClusterAction>,
) {
    let Some(view) = tables.job(id) else { return };
    if view.ended_at().is_none() && tables.preemptor_state(id) == PreemptorState::HasPreempted {
        tables.commit_record(ClusterRecord::PreemptionBar { job: id, subtask, is_barred: true }, out);
        // Victims that are still checkpointing are spared.
        tables.pass.drop_claim(id);
        tables.pass.request_pass();
    }
}
