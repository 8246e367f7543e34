//! Attempts that have outlived the scheduler's restart get their cores and memory again.
//!
//! A node reports the CPUs on which each attempt may run. With a binding to sockets or NUMA domains, or with none, those
//! are shared by several ranks, so the cores that count as each rank's own are dealt out again.

use super::reconcile::SIGKILL;
use crate::cluster::Cluster;
use crate::cluster::planning::placement::subtasks::add_node_share;
use crate::cluster::planning::preemption::preemptor;
use dc_job::core_pool::units_of_cpus;
use dc_job::job::{JobEvent, JobSpec};
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::node::HeldAttempt;
use dc_model::{CpuBind, JobId, JobUuid, NodeId, Rank, Tick};
use dcsched_state::{ClusterAction, Tables};
use std::collections::{BTreeMap, BTreeSet};

/// The cores of one node share, and which of them each of its ranks has.
struct ShareCores<'a> {
    pool: &'a NodeCorePool,
    spec: &'a JobSpec,
    /// The number of ranks that have each core of the share.
    ranks_of_core: BTreeMap<u32, u32>,
    cores_of_rank: BTreeMap<Rank, Vec<u32>>,
}

impl<'a> ShareCores<'a> {
    fn new(pool: &'a NodeCorePool, spec: &'a JobSpec) -> Self {
        Self { pool, spec, ranks_of_core: BTreeMap::new(), cores_of_rank: BTreeMap::new() }
    }

    /// Adds the free cores on which an attempt may run.
    fn add_reachable(&mut self, held: &HeldAttempt) {
        for core in self.pool.cores_with_cpus(&held.cpus) {
            if self.pool.are_free(&[core]) {
                self.ranks_of_core.entry(core).or_default();
            }
        }
    }

    /// Adds the cores of an attempt that is bound to its own ones. Returns them, unless another job has one.
    fn take_exact(&mut self, held: &HeldAttempt) -> Option<Vec<u32>> {
        let cores = self.pool.cores_with_cpus(&held.cpus);
        if cores.is_empty() || !self.pool.are_free(&cores) {
            return None;
        }
        self.add_reachable(held);
        Some(cores)
    }

    /// Deals an attempt as many cores as it needs. All attempts of a rank get the same ones. Returns them, unless none
    /// of its cores is free.
    fn take_needed(&mut self, held: &HeldAttempt) -> Option<Vec<u32>> {
        if let Some(cores) = self.cores_of_rank.get(&held.rank) {
            return Some(cores.clone());
        }
        let wanted = match self.spec.needs.get(held.subtask.index()) {
            Some(need) => need.cores.max(1),
            None => 1,
        };
        // The starters of 0.4.0 name no CPUs for an unbound attempt.
        let mut cores = if held.cpus.is_empty() {
            self.pool.pick_free_cores(self.pool.free_count())
        } else {
            self.pool.cores_with_cpus(&held.cpus)
        };
        cores.retain(|core| self.pool.are_free(&[*core]));
        if cores.is_empty() {
            return None;
        }
        // Other ranks may have been dealt this one's cores, and then theirs are left.
        let reachable: BTreeSet<u32> = cores.iter().copied().collect();
        cores.extend(self.ranks_of_core.keys().filter(|core| !reachable.contains(core)));
        cores.sort_by_key(|core| self.ranks_of_core.get(core).copied().unwrap_or(0));
        cores.truncate(wanted as usize);
        cores.sort_unstable();
        for core in &cores {
            *self.ranks_of_core.entry(*core).or_default() += 1;
        }
        self.cores_of_rank.insert(held.rank, cores.clone());
        Some(cores)
    }

    fn into_cores(self) -> Vec<u32> {
        self.ranks_of_core.into_keys().collect()
    }
}

/// A node share for attempts that run already.
#[derive(Default)]
struct Adoption {
    /// The node's cores, ascending.
    cores: Vec<u32>,
    memory_bytes: u64,
    /// The cores or hardware threads of the share for each attempt that gets any, by its position in the node's list.
    attempts: BTreeMap<usize, Vec<u32>>,
}

fn plan_adoption(tables: &Tables, id: JobId, node: NodeId, all: &[HeldAttempt]) -> Adoption {
    let mut adoption = Adoption::default();
    let Some(job) = tables.decoded_job(id) else { return adoption };
    let Some(pool) = tables.core_pool_for_job(id, node) else { return adoption };
    let spec = job.spec();
    // A script with a shape is bound to all its cores on the node, and its job needs only one.
    let is_script = tables.allocations.has_own(id);
    let has_share_per_rank = !spec.is_gang() && tables.job_with_gres(id).is_some();
    let is_by_thread = matches!(spec.bind(), CpuBind::Thread | CpuBind::Fixed(_));
    let is_exact = !is_script && (is_by_thread || *spec.bind() == CpuBind::Core);

    let mut share = ShareCores::new(pool, spec);
    if !is_exact && !is_script && !has_share_per_rank {
        // No other job may get a core on which one of these ranks may run.
        all.iter().for_each(|held| share.add_reachable(held));
    }
    let mut node_cores = Vec::new();
    for (at, held) in all.iter().enumerate() {
        let cores = if is_exact { share.take_exact(held) } else { share.take_needed(held) };
        let Some(cores) = cores else { continue };
        node_cores.push((at, cores));
        if let Some(need) = spec.needs.get(held.subtask.index()) {
            adoption.memory_bytes = adoption.memory_bytes.saturating_add(need.mem_bytes);
        }
    }
    adoption.cores = share.into_cores();

    let topology = pool.sub_topology(&adoption.cores);
    for (at, cores) in node_cores {
        let units = match &topology {
            Some(topology) if is_exact && is_by_thread => units_of_cpus(topology, &all[at].cpus),
            _ => positions_in(&adoption.cores, &cores),
        };
        adoption.attempts.insert(at, units);
    }
    adoption
}

/// The positions of `cores` in the ascending list `all`.
fn positions_in(all: &[u32], cores: &[u32]) -> Vec<u32> {
    let mut positions = Vec::new();
    for core in cores {
        if let Ok(position) = all.binary_search(core) {
            positions.push(position as u32);
        }
    }
    positions
}

impl Cluster {
    /// Gives cores again to attempts that have run on a node since before the scheduler's restart. They get one node share.
    pub(crate) fn adopt_attempts(
        &mut self,
        now: Tick,
        id: JobId,
        node: NodeId,
        uuid: JobUuid,
        mut held: Vec<HeldAttempt>,
        out: &mut Vec<ClusterAction>,
    ) {
        if held.is_empty() {
            return;
        }
        // Attempts with the least choice of cores come first. Those whose cores a crash has given back to another job come
        // last, so that they displace no other attempt.
        let pool = self.tables.core_pool_for_job(id, node);
        held.sort_by_cached_key(|held| {
            let has_lost_cores =
                matches!(pool, Some(pool) if !pool.are_free(&pool.cores_with_cpus(&held.cpus)));
            (has_lost_cores, held.cpus.is_empty(), held.cpus.len())
        });
        let Adoption { cores, memory_bytes, attempts } = plan_adoption(&self.tables, id, node, &held);
        let mut adopted = Vec::new();
        for (at, held) in held.into_iter().enumerate() {
            match attempts.get(&at) {
                Some(units) => adopted.push((held, units)),
                None => {
                    let HeldAttempt { subtask, attempt, .. } = held;
                    out.push(ClusterAction::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL });
                }
            }
        }
        if adopted.is_empty() {
            return;
        }

        if (self.tables.job_with_gres(id).is_some() || self.tables.step_shares_devices(id))
            && let Some(pool) = self.tables.core_pool_for_job_mut(id, node)
        {
            let devices = adopted.iter().flat_map(|(held, _)| held.devices.clone()).collect();
            pool.device_pool.assign_with_cores(&cores, devices);
        }
        let events = |node_share: u32| {
            let mut events = vec![JobEvent::NodeWithdrawn { node: node.0, is_withdrawn: true }];
            for (held, units) in &adopted {
                let HeldAttempt { subtask, attempt, rank, .. } = *held;
                events.push(JobEvent::Adopted { subtask, attempt, rank, node_share, cores: units.to_vec() });
            }
            events
        };
        let events = add_node_share(&mut self.tables, now, id, node, &cores, memory_bytes, events);
        self.record_job_start(now, id, out);
        if let Some(events) = events {
            self.step_job_with_events(now, id, events, out);
        }
        preemptor::record_successful_start(&mut self.tables, now, id);
    }
}
