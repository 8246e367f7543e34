//! Matches the occupancies that a registering node lists with what jobs hold there. A reconnection and a restart of
//! either daemon are the same case.

use super::table::OccupancyKey;
use crate::cluster::{Cluster, ClusterAction, NodeId};
use dc_model::Tick;
use dc_model::cluster::occupancy::OccupancyPhase;

impl Cluster {
    /// Frees what was kept on a node that registers or is lost. It gets no work before its list has been matched.
    pub(crate) fn suspend_occupancies(&mut self, node: NodeId) {
        for (cores, mem_bytes) in self.occupancies.suspend_node(node) {
            self.nodes.entry(node).and_modify(|it| it.cores.release(&cores, mem_bytes));
        }
        self.held_launches.drop_node(node);
    }

    /// Drops the occupancies that a node has not listed, which for a lost node are all.
    pub(crate) fn drop_unlisted_occupancies(&mut self, node: NodeId, out: &mut Vec<ClusterAction>) {
        let occupants = self.occupancies.finish_listing(node);
        for occupant in occupants {
            self.recheck_held_job(occupant.0);
            self.release_launches(occupant, out);
        }
    }

    /// Call it when all attempts of the node are accounted for, and before it gets work.
    pub(crate) fn match_occupancies(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        let mut occupants = self.occupancies.finish_listing(node);
        let listed: Vec<OccupancyKey> = self.occupancies.on_node(node).map(|it| it.0).collect();
        for key in &listed {
            let Some(live) = self.occupancies.get(*key) else { continue };
            let is_same_job = self.job_by_uuid(live.description.uuid) == Some(live.description.job);
            let has_successor =
                self.occupancies.current(live.occupant()).any(|it| it.0.0 == node && it.0 > *key);
            if !is_same_job || has_successor {
                self.occupancies.mark_left(*key);
            }
        }
        let current =
            if self.occupancies.is_tracked(node) { self.occupants_of_node(node) } else { Vec::new() };
        for (occupant, part) in current {
            let cpus = self.nodes.get(&node).map(|it| it.cores.cpus_of(&part.cores)).unwrap_or_default();
            let is_of_earlier_run = |key: &OccupancyKey| {
                self.occupancies
                    .get(*key)
                    .is_some_and(|it| it.description.cpus.intersection(&cpus).is_empty())
            };
            if let Some(key) = self.occupancies.current_on(occupant, node).filter(is_of_earlier_run) {
                self.occupancies.mark_left(key);
            }
            let has_starter = self.nodes.get(&node).is_some_and(|it| it.starter_jobs.contains(&occupant.0));
            // The starter of an earlier run may still be there.
            let had_occupancy = self.occupancies.on_node(node).any(|(_, it)| it.occupant().0 == occupant.0);
            self.occupy(occupant, node, part, !has_starter || had_occupancy);
        }
        for key in listed {
            self.keep_free_part(key);
            let Some(live) = self.occupancies.get(key) else { continue };
            occupants.push(live.occupant());
            match live.phase {
                OccupancyPhase::Done => self.on_epilog_ended(key, out),
                _ if live.held.is_empty() => self.occupancies.mark_left(key),
                OccupancyPhase::Running if live.has_failed => {
                    self.on_prolog_failed(now, node, live.occupant(), "its prolog has failed", out)
                }
                _ => {}
            }
        }
        for occupant @ (id, _) in occupants {
            if self.node_of_earlier_epilog(id).is_some()
                && self.job(id).is_some_and(|it| it.status().is_none())
            {
                self.hold_back_if_waiting(id);
                self.refresh_job_rules(now, id, out);
            }
            self.recheck_held_job(id);
            self.release_launches(occupant, out);
        }
    }

    /// Takes those resources of a listed occupancy that no job has.
    fn keep_free_part(&mut self, key: OccupancyKey) {
        let (Some(live), Some(node)) = (self.occupancies.get_mut(key), self.nodes.get_mut(&key.0)) else {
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
}
