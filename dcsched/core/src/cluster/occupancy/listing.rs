//! Matches the occupancies that a registering node lists with what jobs hold there. A reconnection and a restart of
//! either daemon are the same case.

use super::table::OccupancyKey;
use crate::cluster::Tables;
use crate::cluster::occupancy::begin;
use crate::cluster::occupancy::end;
use crate::cluster::{Cluster, ClusterAction, NodeId, RunId};
use dc_model::Tick;
use dc_model::cluster::occupancy::OccupancyPhase;

/// Frees what was kept on a node that registers or is lost. It gets no work before its list has been matched.
pub(crate) fn suspend_occupancies(tables: &mut Tables, node: NodeId) {
    for (cores, mem_bytes) in tables.occupancies.suspend_node(node) {
        tables.nodes.live.entry(node).and_modify(|it| it.cores.release(&cores, mem_bytes));
    }
}

/// Takes those resources of a listed occupancy that no job has.
fn keep_free_part(tables: &mut Tables, key: OccupancyKey) {
    let (Some(live), Some(node)) = (tables.occupancies.get_mut(key), tables.nodes.live.get_mut(&key.0))
    else {
        return;
    };
    let (pool, all) = (&mut node.cores, &live.description);
    let mut cores = pool.cores_with_cpus(&all.cpus);
    let count = cores.len().max(1) as u64;
    cores.retain(|core| pool.are_free(&[*core]));
    let mem_bytes = (all.mem_bytes.div_ceil(count) * cores.len() as u64).min(pool.memory_free_bytes());
    let devices = all.devices.iter().filter(|it| pool.device_pool.free.contains(it)).cloned().collect();
    pool.device_pool.assign_with_cores(&cores, devices);
    pool.take(&cores, mem_bytes);
    live.kept.0.extend(cores);
    live.kept.1 += mem_bytes;
}

impl Cluster {
    /// Call it when all attempts of the node are accounted for, and before it gets work.
    pub(crate) fn match_occupancies(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        let mut occupants = self.tables.occupancies.finish_listing(node);
        let listed: Vec<OccupancyKey> = self.tables.occupancies.on_node(node).map(|it| it.0).collect();
        for key in &listed {
            let Some(live) = self.tables.occupancies.get(*key) else { continue };
            let is_same_job =
                self.tables.jobs().job_by_uuid(live.description.uuid) == Some(live.description.job);
            let has_successor =
                self.tables.occupancies.current(live.occupant()).any(|it| it.0.0 == node && it.0 > *key);
            if !is_same_job || has_successor {
                self.tables.occupancies.mark_left(*key);
            }
        }
        let current = if self.tables.occupancies.is_tracked(node) {
            begin::occupants_of_node(&self.tables, node)
        } else {
            Vec::new()
        };
        for (occupant, part) in current {
            let cpus =
                self.tables.nodes.live.get(&node).map(|it| it.cores.cpus_of(&part.cores)).unwrap_or_default();
            let is_of_earlier_run = |key: &OccupancyKey| {
                self.tables
                    .occupancies
                    .get(*key)
                    .is_some_and(|it| it.description.cpus.intersection(&cpus).is_empty())
            };
            if let Some(key) = self.tables.occupancies.current_on(occupant, node).filter(is_of_earlier_run) {
                self.tables.occupancies.mark_left(key);
            }
            let has_starter =
                self.tables.nodes.live.get(&node).is_some_and(|it| it.starter_jobs.contains(&occupant.job));
            // The starter of an earlier run may still be there.
            let had_occupancy =
                self.tables.occupancies.on_node(node).any(|(_, it)| it.occupant().job == occupant.job);
            begin::occupy(&mut self.tables, occupant, node, part, !has_starter || had_occupancy);
        }
        for key in listed {
            keep_free_part(&mut self.tables, key);
            let Some(live) = self.tables.occupancies.get(key) else { continue };
            occupants.push(live.occupant());
            match live.phase {
                OccupancyPhase::Done => {
                    let requests = end::on_epilog_ended(&mut self.tables, key, out);
                    self.perform(now, requests, out);
                }
                _ if live.held.is_empty() => self.tables.occupancies.mark_left(key),
                OccupancyPhase::Running if live.has_failed => {
                    self.on_prolog_failed(now, node, live.occupant(), "its prolog has failed", out)
                }
                _ => {}
            }
        }
        for occupant @ RunId { job: id, .. } in occupants {
            if self.tables.nodes().node_of_earlier_epilog(id).is_some()
                && self.tables.jobs().get(id).is_some_and(|it| it.status().is_none())
            {
                self.hold_back_if_waiting(id);
                self.refresh_job_rules(now, id, out);
            }
            self.dependencies.recheck_held_job(&self.tables, id);
            self.held_launches.release_launches(&mut self.tables.effects(out), occupant);
        }
    }
}
