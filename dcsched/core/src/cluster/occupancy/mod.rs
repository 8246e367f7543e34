//! Jobs' occupancies of nodes ([`dc_model::cluster::occupancy`]). Launches wait for the prolog, and what a job gives
//! back stays taken until the epilog has ended. docs/design/occupancy-states.md has the tables.

pub(super) mod begin;
pub(super) mod end;
pub(super) mod launches;
pub(super) mod listing;
mod table;

#[cfg(test)]
mod tests;

pub(crate) use launches::HeldLaunches;
pub(crate) use table::OccupancyTable;

use crate::cluster::{Cluster, ClusterAction, JobId, NodeId, RunId, Tables};
use dc_model::cluster::occupancy::{OccupancyPhase, OccupancyReport, OccupancyState};
use dc_model::{SubtaskId, Tick};

impl Tables {
    /// The tasks of a job, or the job itself, whose epilogs are due or running, each with its node.
    pub fn completing_nodes(&self, id: JobId) -> impl Iterator<Item = (Option<u32>, NodeId)> {
        let left = self.occupancies.of_job(id).filter(|(_, live)| live.has_left);
        left.map(|((node, _), live)| (live.occupant().task, node))
    }

    /// A node on which the epilog of a requeued script is yet to end. Until then the script gets no nodes.
    pub(crate) fn node_of_earlier_epilog(&self, id: JobId) -> Option<NodeId> {
        let (_, node) = self.completing_nodes(id).find(|(task, _)| task.is_none())?;
        let allocation = self.own_allocation(id)?;
        let is_waiting = allocation.pools().is_empty() && !self.is_job_running(id);
        if is_waiting { Some(node) } else { None }
    }

    /// The jobs whose epilogs are due or running on a node.
    pub(crate) fn completing_jobs(&self, node: NodeId) -> impl Iterator<Item = JobId> {
        let left = self.occupancies.on_node(node).filter(|(_, live)| live.has_left);
        left.map(|(_, live)| live.occupant().job)
    }

    /// Whether no job has cores of a node, and no epilog is due there.
    #[must_use]
    pub fn is_node_idle(&self, node: NodeId) -> bool {
        let Some(live) = self.nodes.live(node) else { return false };
        live.jobs.is_empty() && self.occupancies.on_node(node).next().is_none()
    }

    /// Whether the job has an occupancy of the node, so that the node's hooks may ask about it.
    #[must_use]
    pub fn occupies_node(&self, id: JobId, node: NodeId) -> bool {
        self.occupancies.of_job(id).any(|((occupied, _), _)| occupied == node)
    }

    /// The occupant for which a job's subtask runs.
    fn occupant_of(&self, id: JobId, subtask: SubtaskId) -> RunId {
        let view = self.view_of(id);
        let request = view.resource_request();
        match self.allocation_of(id) {
            Some(outer) if self.allocations.has_own(outer) => RunId::of_job(outer),
            Some(outer) => RunId::new(outer, request.parent_task()),
            None => {
                let Some(job) = view.job() else { return RunId::of_job(id) };
                let Some(array) = &job.spec().options.array else { return RunId::of_job(id) };
                RunId::new(id, array.index(subtask))
            }
        }
    }
}

impl Cluster {
    pub(super) fn on_occupancy_report(
        &mut self,
        now: Tick,
        node: NodeId,
        report: OccupancyReport,
        out: &mut Vec<ClusterAction>,
    ) {
        match report {
            OccupancyReport::List(all) => {
                if let Some(live) = self.tables.nodes.live(node)
                    && !live.has_listed_attempts()
                {
                    self.tables.occupancies.on_listed(node, all);
                }
            }
            OccupancyReport::Changed { number, state } => {
                self.on_occupancy_changed(now, (node, number), &state, out)
            }
        }
    }

    fn on_occupancy_changed(
        &mut self,
        now: Tick,
        (node, number): table::OccupancyKey,
        state: &OccupancyState,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(live) = self.tables.occupancies.get_mut((node, number)) else { return };
        live.set_state(state);
        let occupant = live.occupant();
        let phase = live.phase;
        if !self.tables.occupancies.is_tracked(node) {
            return;
        }
        match phase {
            OccupancyPhase::Running if state.failure.is_empty() => {
                self.held_launches.release_launches(&mut self.tables.effects(out), occupant)
            }
            OccupancyPhase::Running => self.on_prolog_failed(now, node, occupant, &state.failure, out),
            OccupancyPhase::Done => {
                self.on_epilog_ended((node, number), out);
            }
            OccupancyPhase::Prolog | OccupancyPhase::Epilog => {}
        }
    }
}
