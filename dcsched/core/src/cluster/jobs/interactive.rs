//! Interactive jobs: those of salloc, and of an srun outside of a job. The command runs on another host, and the job's
//! script is a placeholder that only waits. docs/design/cluster-states.md has the table.

use crate::cluster::{JobId, JobKind, Tables};
use dc_job::job::JobPhase;
use dc_model::{Outcome, SubtaskId};

/// Notes how the command of an interactive job has failed. Its placeholder can only end with status 1.
pub(crate) fn on_command_failed(tables: &mut Tables, id: JobId, outcome: Outcome) {
    if tables.decoded_kind(id) == Some(JobKind::Interactive)
        && matches!(outcome, Outcome::Exited(1..) | Outcome::Signalled(1..=64))
    {
        tables.jobs[id].live.faults_mut().command_outcome = Some(outcome);
    }
}

impl Tables {
    /// Whether no client is connected to an interactive job. The job then gets no nodes and preempts nobody.
    pub(crate) fn is_client_absent(&self, id: JobId) -> bool {
        let Some(view) = self.job(id) else { return false };
        view.kind() == JobKind::Interactive && view.subscriber_count() == 0
    }

    /// Whether an interactive job's client was connected and is gone. After a restart of the scheduler it may just be
    /// late.
    pub(crate) fn has_lost_client(&self, id: JobId) -> bool {
        self.is_client_absent(id) && matches!(self.jobs.live(id), Some(live) if live.had_subscriber)
    }

    /// Whether an interactive job with `--no-kill` still holds a node that can run its placeholder script.
    pub(crate) fn can_move_placeholder(&self, id: JobId) -> bool {
        if !self.has_movable_placeholder(id) {
            return false;
        }
        let Some(held) = self.allocation_cpus(id) else { return false };
        held.keys().any(|node| self.is_node_in_service(*node) && !self.has_node_refused(*node, id))
    }

    /// Whether the placeholder script of an interactive job with `--no-kill` was lost, and is not launched again yet.
    pub(super) fn has_lost_placeholder(&self, id: JobId) -> bool {
        if !self.has_movable_placeholder(id) {
            return false;
        }
        let Some(view) = self.job(id) else { return false };
        let Some(interruption) = view.interruption(SubtaskId(0)) else { return false };
        interruption.attempt.is_some() && !self.is_being_stopped(id)
    }

    /// Whether an interactive job's lost placeholder script is about to be launched on another of the job's nodes. The
    /// job's steps run on.
    pub(crate) fn is_moving_placeholder(&self, id: JobId) -> bool {
        self.has_lost_placeholder(id) && self.can_move_placeholder(id)
    }

    /// Whether an interactive job has started, and its placeholder script is about to be launched again. That happens
    /// when a restart of the scheduler has lost the launch, as during a prolog.
    pub(super) fn awaits_placeholder(&self, id: JobId) -> bool {
        let Some(view) = self.job(id) else { return false };
        let has_started =
            matches!(self.durable.allocations.get(&id), Some(held) if held.started_at.is_some());
        view.kind() == JobKind::Interactive
            && view.phase() == JobPhase::Running
            && has_started
            && !self.is_waiting_for_nodes(id)
            && self.placement_of(id, None).is_none()
    }

    /// Whether an interactive job's latest launch only moved its placeholder script to another node, and so is not the
    /// job's start.
    pub(crate) fn has_moved_placeholder(&self, id: JobId) -> bool {
        self.has_movable_placeholder(id) && matches!(self.job(id), Some(view) if view.rerun_count() > 0)
    }

    fn has_movable_placeholder(&self, id: JobId) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        entry.resource_request.no_kill && entry.kind == JobKind::Interactive
    }
}
