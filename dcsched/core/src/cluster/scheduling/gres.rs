//! How jobs and allocations get counted resources (GRES), such as GPUs. A plain job gets a node share for each rank, so
//! that a rank's devices are free again as soon as its cores are.

use super::placement;
use crate::cluster::query::wording::there_are;
use crate::cluster::{JobId, JobSubmission, NodeId, RunId, Tables};
use dc_job::core_pool::RankPlacement;
use dc_job::job::JobEvent;
use dc_job::job::{CoreDemand, Job, JobSpec};
use dc_job::node_pool::NodeCorePool;
use dc_model::{CpuSet, GresCounts, GresDevice, Tick};

impl Tables {
    /// The job, if its ranks ask for counted resources.
    pub(crate) fn job_with_gres(&self, id: JobId) -> Option<&Job> {
        self.decoded_job(id).filter(|job| !job.spec().options.resources.is_empty())
    }

    /// The counted resources that must be free on a node for one rank of a job. Allocations have a shape instead.
    pub(crate) fn gres_request(&self, id: JobId) -> Option<&GresCounts> {
        if self.durable.allocations.contains_key(&id) {
            return None;
        }
        Some(&self.job_with_gres(id)?.spec().options.resources)
    }

    /// Refuses a job for which the nodes have too few resources. A node of an unknown size may have any.
    pub(crate) fn check_gres_fits(
        &self,
        job: &JobSubmission,
        spec: &JobSpec,
        may_use: impl Fn(NodeId) -> bool,
    ) -> Result<(), String> {
        let each = &spec.options.resources;
        let request = &job.resource_request;
        if each.is_empty() {
            return Ok(());
        }
        let allocation =
            request.allocation.and_then(|id| self.allocation_for_run(RunId::new(id, request.parent_task())));
        let mut rank_cores = 0;
        if spec.is_gang() && !spec.options.oversubscribe {
            rank_cores = spec.needs.iter().map(|need| need.cores).min().unwrap_or(0);
        }
        // Devices are of use only beside cores.
        let room = |devices: &[GresDevice], cores: u32| {
            each.times_fitting_in(devices).min(cores.checked_div(rank_cores).unwrap_or(u32::MAX).max(1))
        };
        let mut slots = Vec::new();
        if let Some(allocation) = &allocation {
            for held in allocation.holdings().filter(|held| may_use(held.node)) {
                let threads = match self.node_size(held.node) {
                    Some(size) => size.threads_per_core.max(1),
                    None => 1,
                };
                slots.push(room(held.devices, held.cpus.len() as u32 / threads));
            }
        } else {
            for node in self.durable.nodes.keys().filter(|node| may_use(**node)) {
                let Some(size) = self.node_size(*node) else { return Ok(()) };
                slots.push(room(&size.devices, size.cores));
            }
        }
        slots.retain(|slots| *slots > 0);
        let of = if allocation.is_some() { "of its allocation" } else { "that it may use" };
        let nodes = request.nodes.nodes_min.max(1) as usize;
        let room = if spec.may_span_nodes() {
            slots.iter().copied().fold(0, u32::saturating_add)
        } else {
            slots.iter().copied().max().unwrap_or(0)
        };
        let shortage = match slots.len() {
            0 => format!("no node {of} has {each}"),
            found if found < nodes => {
                format!("it wants {nodes} nodes with {each}, and {} {of}", there_are(found as u64))
            }
            _ if spec.is_gang() && room < spec.ranks_min() => {
                format!(
                    "its {} MPI ranks need {each} each, and the nodes {of} have that for {room}",
                    spec.ranks_min()
                )
            }
            _ => return Ok(()),
        };
        Err(format!("{shortage}: dcinfo -o name,resources lists them"))
    }

    /// Whether a node has the counted resources that a job requests, free or not.
    pub(crate) fn has_requested_gres(&self, id: JobId, node: NodeId) -> bool {
        let Some(each) = self.gres_request(id) else { return true };
        let Some(live) = self.nodes.live(node) else { return false };
        each.times_fitting_in(&live.cores.device_pool.all) > 0
    }

    /// How many ranks of a job the free devices of a pool are enough for.
    pub(super) fn ranks_fitting_free_gres(&self, id: JobId, pool: &NodeCorePool) -> u32 {
        match self.gres_request(id) {
            Some(each) => each.times_fitting_in(&pool.device_pool.free),
            None => u32::MAX,
        }
    }

    /// For a job with devices, the number of ranks in the smallest unit of cores that it can take: all ranks if the
    /// demand is a whole gang's, else 1.
    pub(super) fn ranks_per_piece(&self, id: JobId, demand: CoreDemand) -> u32 {
        match self.job_with_gres(id) {
            Some(job) if job.core_demand() == demand => job.gang_size().unwrap_or(1).max(1),
            _ => 1,
        }
    }

    /// Widens a rank's placement inside an allocation: a rank that asks for no devices shares all those on its node,
    /// and the script may use all cores.
    pub(crate) fn widen_placement_in_allocation(&self, id: JobId, placement: &mut RankPlacement) {
        let Some(allocation) = self.allocation_of(id) else { return };
        let node = NodeId(placement.node);
        if allocation == id && self.shape_of(id).is_some() && !placement.cpus.is_empty() {
            let cpus = self.allocation_cpus(id).and_then(|all| all.get(&node));
            placement.cpus = cpus.cloned().unwrap_or_default();
            placement.threads = self.allocation_cores_on(id, node);
            placement.numa = None;
        }
        if self.step_shares_devices(id) {
            placement.devices = self.devices_of_step(id, node);
            return;
        }
        if placement.devices.is_empty()
            && let Some(pool) = self.core_pool_for_job(id, node)
        {
            placement.devices.clone_from(&pool.device_pool.all);
        }
        if allocation == id {
            placement.allowed_cpus = CpuSet::new();
        }
    }

    /// The pending reason of a job if none of these nodes has its counted resources free.
    pub(crate) fn gres_shortage_text(&self, id: JobId, nodes: &[NodeId]) -> Option<String> {
        let each = self.gres_request(id)?;
        let mut ranks: u32 = 0;
        for node in nodes {
            let pool = if self.is_inside_allocation(id) {
                self.core_pool_for_job(id, *node)
            } else {
                self.nodes.live(*node).map(|live| &live.cores)
            };
            if let Some(pool) = pool {
                ranks = ranks.saturating_add(self.ranks_fitting_free_gres(id, pool));
            }
        }
        let needed = self.job_with_gres(id).and_then(Job::gang_size).unwrap_or(1);
        if ranks < needed { Some(format!("waits for resources: {each}")) } else { None }
    }
}

/// Picks cores for a node share, and takes the devices for this many ranks. The caller takes the cores.
pub(super) fn pick_share_cores(
    tables: &mut Tables,
    id: JobId,
    node: NodeId,
    count: u32,
    ranks: u32,
) -> Vec<u32> {
    let each = tables.gres_request(id).cloned().unwrap_or_default();
    let Some(pool) = tables.core_pool_for_job_mut(id, node) else { return Vec::new() };
    let (cores, devices) = pool.pick_with_devices(count, &each, ranks);
    pool.device_pool.assign_with_cores(&cores, devices);
    cores
}

/// Gives a job with counted resources `count` cores of a node, as one node share for each piece of its demand.
pub(super) fn assign_gres_shares(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    count: u32,
    demand: CoreDemand,
) -> Vec<JobEvent> {
    let piece = demand.piece.max(1);
    let ranks = tables.ranks_per_piece(id, demand);
    let mut events = Vec::new();
    for _ in 0..count / piece {
        let cores = pick_share_cores(tables, id, node, piece, ranks);
        let node_share = placement::take_node_share(tables, now, id, node, &cores, demand.piece_mem_bytes);
        if let Some((_, share_events)) = node_share {
            events.extend(share_events);
        }
    }
    events
}
