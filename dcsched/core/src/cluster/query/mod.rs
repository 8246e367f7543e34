//! Read-only views of the cluster, and explanations for users.

pub(super) mod explain;
pub(super) mod node_jobs;
mod node_view;
pub(super) mod policy_warnings;
mod reason_code;
mod site_rows;
pub(super) mod status;
pub(super) mod stuck;
pub(super) mod view;
pub(crate) mod wording;

use super::admission::dependencies::DependencyTracker;
use super::jobs::ended_requeue::still_stopping;
use super::jobs::step_failure::DeferredScriptEnds;
use super::moves::drain::MovingDrains;
use super::nodes::downtime::JobDowntimes;
use super::power::PowerSaving;
use super::preemption::claims::PreemptionState;
use super::{Cluster, JobId, NodeId, Tables};
use crate::cluster::Refusal;
use dc_model::cluster::query::privacy::Audience;
use dc_model::{SubtaskId, Tick};

/// Why jobs wait and what happens to nodes, as far as that takes the components' state too.
#[derive(Clone, Copy, Debug)]
pub struct Status<'a> {
    pub(super) tables: &'a Tables,
    dependencies: &'a DependencyTracker,
    preemption: &'a PreemptionState,
    moves: &'a MovingDrains,
    pub(super) power: &'a PowerSaving,
    downtime: &'a JobDowntimes,
    deferred_ends: &'a DeferredScriptEnds,
    audience: Audience,
}

impl Status<'_> {
    /// Says whom the texts are for. Without that they are fit for every user.
    #[must_use]
    pub fn shown_to(self, audience: Audience) -> Self {
        Self { audience, ..self }
    }

    /// Whether a job may be stalled by a fault, so that its run time does not advance.
    #[must_use]
    pub fn may_be_stalled(self, now: Tick, id: JobId) -> bool {
        self.downtime.may_be_stalled(self.tables, now, id)
    }

    /// Checks that a script, or these tasks, can be requeued. One that has ended and waits for its steps would keep its
    /// end.
    pub fn check_no_deferred_end(self, id: JobId, subtasks: Option<&[SubtaskId]>) -> Result<(), Refusal> {
        if self.deferred_ends.has_end_of(id, subtasks) { Err(still_stopping(id).into()) } else { Ok(()) }
    }

    /// For each job on these drained nodes, whether it moves, or why it stays.
    #[must_use]
    pub fn drain_outcomes(self, nodes: &[NodeId]) -> Vec<String> {
        self.moves.drain_outcomes(self.tables, nodes)
    }

    /// Checks that an operator can have a node started or stopped.
    pub fn check_power_order(self, node: NodeId, is_on: bool) -> Result<(), Refusal> {
        self.power.check_power_order(self.tables, node, is_on)
    }
}

impl Cluster {
    #[must_use]
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    #[must_use]
    pub fn status(&self) -> Status<'_> {
        let Self { tables, dependencies, preemption, moves, power, downtime, deferred_ends, .. } = self;
        Status {
            tables,
            dependencies,
            preemption,
            moves,
            power,
            downtime,
            deferred_ends,
            audience: Audience::Everyone,
        }
    }
}
