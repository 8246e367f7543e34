//! When occupancies begin: that of an allocation when it gets a node, any other with the first launch there.

use super::Occupant;
use super::table::{LiveOccupancy, OccupancyKey};
use crate::cluster::{Cluster, JobId, NodeId};
use dc_job::core_pool::RankPlacement;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::occupancy::Occupancy;
use dc_model::{Attempt, CpuSet, GresDevice, SubtaskId};

/// A part of a node that an occupant has.
#[derive(Default, Debug)]
pub(super) struct OccupiedPart {
    pub cores: Vec<u32>,
    pub devices: Vec<GresDevice>,
    pub mem_bytes: u64,
    /// The attempt of an array's task.
    pub attempt: Option<(SubtaskId, Attempt)>,
}

impl OccupiedPart {
    fn from_pool(pool: &NodeCorePool, attempt: Option<(SubtaskId, Attempt)>) -> Self {
        let (cores, devices) = (pool.carved_cores().to_vec(), pool.device_pool.all.clone());
        Self { cores, devices, mem_bytes: pool.memory_bytes(), attempt }
    }
}

impl Cluster {
    pub(crate) fn occupy_for_allocation(&mut self, id: JobId, node: NodeId) {
        let pool = self.allocations.get(&id).and_then(|live| live.pools.get(&node));
        if let Some(pool) = pool.filter(|_| self.occupancies.is_tracked(node)) {
            self.occupy((id, None), node, OccupiedPart::from_pool(pool, None), true);
        }
    }

    /// Begins or extends the occupancies that a launch needs. Call it before the launch is recorded in its node share.
    pub(crate) fn occupy_for_launch(&mut self, id: JobId, attempt: (SubtaskId, Attempt), at: &RankPlacement) {
        if let Some(task) = self.task_allocations.of_subtask(id, attempt.0) {
            let pools = task.pools.iter().filter(|(node, _)| self.occupancies.is_tracked(**node));
            let parts = pools.map(|(node, pool)| (*node, OccupiedPart::from_pool(pool, Some(attempt))));
            for (node, part) in parts.collect::<Vec<_>>() {
                self.occupy(self.occupant_of(id, attempt.0), node, part, true);
            }
        } else if self.occupancies.is_tracked(at.node) && self.allocation_of(id).is_none() {
            let occupant = self.occupant_of(id, attempt.0);
            let share = self.jobs.get(&id).and_then(|live| live.node_shares.get(at.node_share));
            if occupant.1.is_some() {
                self.occupy(occupant, at.node, self.part_of_task(id, attempt, at), true);
            } else if share.is_some_and(|share| share.last_launch.is_none()) {
                self.occupy(occupant, at.node, self.part_of_shares(id, at.node), true);
            }
        }
    }

    /// Begins the occupancies of all nodes of a gang, so that its first launch waits for their prologs too.
    pub(crate) fn occupy_for_gang(&mut self, id: JobId, nodes: &[NodeId]) {
        if self.allocation_of(id).is_some() {
            return;
        }
        for &node in nodes {
            if self.occupancies.is_tracked(node) && self.occupancies.current_on((id, None), node).is_none() {
                let part = self.part_of_shares(id, node);
                if !part.cores.is_empty() {
                    self.occupy((id, None), node, part, true);
                }
            }
        }
    }

    /// What a task without an allocation has of its array's node share.
    fn part_of_task(&self, array: JobId, attempt: (SubtaskId, Attempt), at: &RankPlacement) -> OccupiedPart {
        let share = self.jobs.get(&array).and_then(|live| live.node_shares.get(at.node_share));
        let Some((share, node)) = share.zip(self.nodes.get(&at.node)) else { return OccupiedPart::default() };
        let cores: Vec<u32> = match at.cpus.is_empty() {
            true => at.cores.iter().filter_map(|core| share.node_core_index(*core)).collect(),
            false => node.cores.cores_with_cpus(&at.cpus),
        };
        let mem_bytes = share.memory_bytes / u64::from(share.core_count.max(1)) * cores.len() as u64;
        OccupiedPart { cores, devices: at.devices.clone(), mem_bytes, attempt: Some(attempt) }
    }

    fn part_of_shares(&self, id: JobId, node: NodeId) -> OccupiedPart {
        let mut part = OccupiedPart::default();
        let shares = self.jobs.get(&id).into_iter().flat_map(|live| live.node_shares.iter());
        for (_, share) in shares.filter(|(_, share)| share.node == node) {
            let cores = share.held_cores();
            let devices = self.nodes.get(&node).map(|it| it.cores.device_pool.devices_of_cores(&cores));
            part.devices.extend(devices.into_iter().flatten());
            part.cores.extend(cores);
            part.mem_bytes += share.memory_bytes;
        }
        part
    }

    /// All occupants of a node, by what jobs hold and run there.
    pub(super) fn occupants_of_node(&self, node: NodeId) -> Vec<(Occupant, OccupiedPart)> {
        let mut all = Vec::new();
        for &id in self.nodes.get(&node).into_iter().flat_map(|it| &it.jobs) {
            let job = self.job(id).and_then(|view| view.job());
            if let Some(held) = self.allocations.get(&id) {
                all.extend(
                    held.pools.get(&node).map(|pool| ((id, None), OccupiedPart::from_pool(pool, None))),
                );
            } else if self.task_allocations.has_any_of(id) {
                all.extend(self.task_allocations.of_array(id).filter_map(|task| {
                    let (subtask, pool) = (task.subtask?, task.pools.get(&node)?);
                    let attempt = job?.durable().subtasks.get(subtask.index())?.attempt;
                    let part = OccupiedPart::from_pool(pool, Some((subtask, attempt)));
                    Some((self.occupant_of(id, subtask), part))
                }));
            } else if self.is_array(id) {
                all.extend(self.expected_attempts_on(id, node).into_iter().filter_map(|attempt| {
                    let part = self.part_of_task(id, attempt, &job?.running(attempt.0)?.placement);
                    Some((self.occupant_of(id, attempt.0), part))
                }));
            } else if self.allocation_of(id).is_none() && self.has_launched_on(id, node) {
                all.push(((id, None), self.part_of_shares(id, node)));
            }
        }
        all
    }

    fn has_launched_on(&self, id: JobId, node: NodeId) -> bool {
        let mut shares = self.jobs.get(&id).into_iter().flat_map(|live| live.node_shares.iter());
        shares.any(|(_, share)| share.node == node && share.last_launch.is_some())
            || !self.expected_attempts_on(id, node).is_empty()
    }

    pub(super) fn occupy(
        &mut self,
        occupant: Occupant,
        node: NodeId,
        part: OccupiedPart,
        needs_prolog: bool,
    ) {
        if occupant.1.is_some() {
            self.end_replaced_tasks(occupant, node, &part);
        }
        let known = self.occupancies.current_on(occupant, node);
        let Some(key) = known.or_else(|| self.add_occupancy(occupant, node, needs_prolog)) else { return };
        let cpus = self.nodes.get(&node).map(|it| it.cores.cpus_of(&part.cores)).unwrap_or_default();
        let Some(live) = self.occupancies.get_mut(key) else { return };
        let before = live.description.clone();
        live.held.extend(part.cores);
        live.attempt = part.attempt;
        live.description.cpus = before.cpus.union(&cpus);
        live.description.mem_bytes = before.mem_bytes.max(part.mem_bytes.saturating_add(live.kept.1));
        live.description.devices.extend(part.devices);
        live.description.devices.sort();
        live.description.devices.dedup();
        if live.description != before {
            self.occupancies.unsent_begins.insert(key);
        }
    }

    fn add_occupancy(
        &mut self,
        (job, task): Occupant,
        node: NodeId,
        needs_prolog: bool,
    ) -> Option<OccupancyKey> {
        let (uuid, uid) = self.job(job).map(|view| (view.uuid(), view.uid()))?;
        let number = self.occupancies.next_number(self.queue_index.now);
        let description = Occupancy {
            number,
            job,
            uuid,
            task,
            uid,
            cpus: CpuSet::new(),
            devices: Vec::new(),
            mem_bytes: 0,
        };
        if needs_prolog && self.occupancies.current_of_job(job, node).is_empty() {
            // A starter from an earlier occupancy may be closing, or was killed by the epilog.
            self.forget_idle_starter(job, node);
        }
        Some(self.occupancies.insert(node, LiveOccupancy::new(description, needs_prolog)))
    }

    /// Makes the next launch of a job on a node ask for a starter again. Returns whether the job had one.
    pub(super) fn forget_idle_starter(&mut self, id: JobId, node: NodeId) -> bool {
        let had_starter = self.set_has_starter(id, node, false);
        if had_starter {
            self.jobs.entry(id).and_modify(|live| _ = live.faults_mut().leftover_dir_nodes.insert(node));
        }
        had_starter
    }

    /// Ends the occupancies of runs of tasks whose place a new run takes without their cores being given back.
    fn end_replaced_tasks(&mut self, occupant: Occupant, node: NodeId, part: &OccupiedPart) {
        let job = self.job(occupant.0).and_then(|view| view.job());
        let is_replaced = |key: &OccupancyKey| {
            let Some(old) = self.occupancies.get(*key) else { return false };
            let Some((subtask, attempt)) = old.attempt.filter(|_| old.attempt != part.attempt) else {
                return false;
            };
            let runs = job.and_then(|job| job.running(subtask)).is_some_and(|it| it.attempt == attempt);
            !runs && (old.occupant() == occupant || part.cores.iter().any(|core| old.held.contains(core)))
        };
        let mut replaced = self.occupancies.current_of_job(occupant.0, node);
        replaced.retain(is_replaced);
        replaced.into_iter().for_each(|key| self.occupancies.mark_left(key));
    }
}
