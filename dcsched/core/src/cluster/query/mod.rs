//! Read-only views of the cluster, and explanations for users.

pub(crate) mod explain;
pub(crate) mod policy_warnings;
pub(crate) mod reason_code;
pub(crate) mod site_rows;
pub(crate) mod status;
pub(crate) mod stuck;

use crate::cluster::Cluster;
use crate::cluster::planning::admission::dependencies::DependencyTracker;
use crate::cluster::planning::admission::ended_requeue::still_stopping;
use crate::cluster::planning::moves::drain::MovingDrains;
use crate::cluster::planning::power::saving::PowerSaving;
use crate::cluster::planning::preemption::claims::PreemptionState;
use crate::cluster::planning::refusal::Refusal;
use crate::cluster::runs::downtime::stalls::JobDowntimes;
use crate::cluster::runs::jobs::step_failure::DeferredScriptEnds;
use dc_model::cluster::query::privacy::Audience;
use dc_model::{JobId, NodeId, SubtaskId, Tick};
use dcsched_state::Tables;

/// Why jobs wait and what happens to nodes, as far as that takes the components' state too.
#[derive(Clone, Copy, Debug)]
pub struct Status<'a> {
    pub(crate) tables: &'a Tables,
    dependencies: &'a DependencyTracker,
    preemption: &'a PreemptionState,
    moves: &'a MovingDrains,
    pub(crate) power: &'a PowerSaving,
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

    /// The known jobs with this number or a higher one.
    pub fn job_ids_from(&self, first: JobId) -> impl Iterator<Item = JobId> {
        self.tables.jobs.iter_from(first).map(|(id, _)| id)
    }

    /// Sequence number of the last journal record.
    #[must_use]
    pub fn last_seq(&self) -> u64 {
        self.tables.journal.seq()
    }
}
