//! Matches the occupancies that a registering node lists with what jobs hold there. A reconnection and a restart of
//! either daemon are the same case.

use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::preemption::preemptor;
use crate::cluster::runs::occupancy::begin;
use crate::cluster::runs::occupancy::end::keep_free_part;
use dc_model::cluster::RunId;
use dc_model::cluster::occupancy::OccupancyPhase;
use dc_model::{NodeId, Tick};
use dcsched_state::{ClusterAction, OccupancyKey, Tables};

/// Frees what was kept on a node that registers or is lost. It gets no work before its list has been matched.
pub(crate) fn suspend_occupancies(tables: &mut Tables, node: NodeId) {
    for kept in tables.occupancies.suspend_node(node) {
        if let Some(live) = tables.nodes.live_mut(node) {
            live.cores.release(&kept.cores, kept.mem_bytes);
        }
    }
}

/// Ends the listed occupancies whose job is unknown, or has a newer one on the node.
fn end_outdated_occupancies(tables: &mut Tables, listed: &[OccupancyKey]) {
    for &key in listed {
        let Some(live) = tables.occupancies.get(key) else { continue };
        let is_same_job = tables.job_by_uuid(live.description.uuid) == Some(live.description.job);
        if !is_same_job || tables.occupancies.has_successor(live.occupant(), key) {
            tables.occupancies.mark_left(key);
        }
    }
}

/// The occupants whose prologs on a node have not ended, as far as the scheduler knows.
fn occupants_before_prolog(tables: &Tables, node: NodeId) -> Vec<RunId> {
    let mut occupants = Vec::new();
    for (_, live) in tables.occupancies.on_node(node) {
        if live.needs_prolog && live.phase == OccupancyPhase::Prolog {
            occupants.push(live.occupant());
        }
    }
    occupants
}

/// Begins or extends an occupancy for everything that jobs hold on a node.
fn occupy_held_parts(tables: &mut Tables, node: NodeId, before_prolog: &[RunId]) {
    for (occupant, part) in begin::occupants_of_node(tables, node) {
        let cpus = part.cpus(tables, node);
        // An occupancy of other CPUs is that of an earlier run.
        if let Some(key) = tables.occupancies.current_on(occupant, node)
            && let Some(listed) = tables.occupancies.get(key)
            && listed.description.cpus.intersection(&cpus).is_empty()
        {
            tables.occupancies.mark_left(key);
        }
        let live_node = &tables.nodes[node];
        let has_starter = live_node.starter_jobs.contains(&occupant.job);
        // The starter of an earlier run may still be there.
        let had_occupancy =
            tables.occupancies.on_node(node).any(|(_, live)| live.occupant().job == occupant.job);
        let needs_prolog = !has_starter || had_occupancy || before_prolog.contains(&occupant);
        begin::occupy(tables, occupant, node, part, needs_prolog);
    }
}

impl Cluster {
    /// Call it when all attempts of the node are accounted for, and before it gets work.
    pub(crate) fn match_occupancies(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        let before_prolog = occupants_before_prolog(&self.tables, node);
        let mut occupants = self.tables.occupancies.finish_listing(node);
        let listed: Vec<OccupancyKey> = self.tables.occupancies.on_node(node).map(|(key, _)| key).collect();
        end_outdated_occupancies(&mut self.tables, &listed);
        if self.tables.occupancies.is_tracked(node) {
            occupy_held_parts(&mut self.tables, node, &before_prolog);
        }
        for key in listed {
            keep_free_part(&mut self.tables, key);
            let Some(live) = self.tables.occupancies.get(key) else { continue };
            occupants.push(live.occupant());
            let has_prolog_failed = live.phase == OccupancyPhase::Running && live.has_failed;
            if live.phase == OccupancyPhase::Done {
                self.on_epilog_ended(key, out);
            } else if live.held.is_empty() {
                // A scheduler that has died may have lost its record of this failure.
                if has_prolog_failed {
                    let job = live.occupant().job;
                    preemptor::bar_from_preempting(&mut self.tables, job, None, out);
                }
                self.tables.occupancies.mark_left(key);
            } else if has_prolog_failed {
                self.on_prolog_failed(now, node, live.occupant(), "its prolog has failed", out);
            }
        }
        for occupant in occupants {
            let id = occupant.job;
            if self.tables.node_of_earlier_epilog(id).is_some()
                && let Some(view) = self.tables.job(id)
                && view.status().is_none()
            {
                self.hold_back_if_waiting(id);
                self.refresh_job_rules(now, id, out);
            }
            self.dependencies.on_occupancy_over(&self.tables, id);
            self.held_launches.release_launches(&mut Effects::new(&mut self.tables, out), occupant);
        }
    }
}
