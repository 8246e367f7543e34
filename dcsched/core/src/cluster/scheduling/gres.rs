//! How jobs and allocations get counted resources (GRES), such as GPUs. A plain job gets a node share for each rank, so
//! that a rank's devices are free again as soon as its cores are.

use crate::cluster::Admission;
use crate::cluster::Jobs;
use crate::cluster::Placement;
use crate::cluster::Tables;
use crate::cluster::query::wording::there_are;
use crate::cluster::request::Request;
use crate::cluster::scheduling::placement;
use crate::cluster::{JobId, JobSubmission, NodeId, RunId};
use dc_job::core_pool::RankPlacement;
use dc_job::job::{CoreDemand, Job, JobSpec};
use dc_job::node_pool::NodeCorePool;
use dc_model::{CpuSet, GresCounts, Tick};

impl<'a> Jobs<'a> {
    /// The job, if its ranks ask for counted resources.
    pub(crate) fn job_with_gres(self, id: JobId) -> Option<&'a Job> {
        self.jobs.live.get(&id)?.job.as_deref().filter(|job| !job.spec().options.resources.is_empty())
    }

    /// The counted resources that must be free on a node for one rank of a job. Allocations have a shape instead.
    pub(crate) fn gres_request(self, id: JobId) -> Option<&'a GresCounts> {
        match self.durable.allocations.get(&id) {
            Some(_) => None,
            None => self.job_with_gres(id).map(|job| &job.spec().options.resources),
        }
    }
}

impl Admission<'_> {
    /// Refuses a job for which the nodes have too few resources. A node of an unknown size may have any.
    pub(crate) fn check_gres_fits(
        self,
        job: &JobSubmission,
        spec: &JobSpec,
        may_use: impl Fn(NodeId) -> bool,
    ) -> Result<(), String> {
        let (each, request) = (&spec.options.resources, &job.resource_request);
        if each.is_empty() {
            return Ok(());
        }
        let allocation = request
            .allocation
            .and_then(|id| self.tables.allocations().of_run(RunId::new(id, request.parent_task())));
        let needs_all_cores = spec.is_gang() && !spec.options.oversubscribe;
        let rank_cores =
            needs_all_cores.then(|| spec.needs.iter().map(|need| need.cores).min()).flatten().unwrap_or(0);
        // Devices are of use only beside cores.
        let room = |devices: &[dc_model::GresDevice], cores: u32| {
            each.times_fitting_in(devices).min(cores.checked_div(rank_cores).unwrap_or(u32::MAX).max(1))
        };
        let threads =
            |node| self.tables.nodes().node_size(node).map_or(1, |size| size.threads_per_core.max(1));
        let mut slots = Vec::new();
        match &allocation {
            Some(held) => slots.extend(
                held.holdings()
                    .filter(|it| may_use(it.node))
                    .map(|it| room(it.devices, it.cpus.len() as u32 / threads(it.node))),
            ),
            None => {
                for id in self.tables.durable.nodes.keys().filter(|id| may_use(**id)) {
                    let Some(size) = self.tables.nodes().node_size(*id) else { return Ok(()) };
                    slots.push(room(&size.devices, size.cores));
                }
            }
        }
        let request = &request.nodes;
        slots.retain(|slots| *slots > 0);
        let of = if allocation.is_some() { "of its allocation" } else { "that it may use" };
        let nodes = request.nodes_min.max(1) as usize;
        let room =
            slots.iter().copied().fold(0, if spec.may_span_nodes() { u32::saturating_add } else { u32::max });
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
}

impl Placement<'_> {
    /// Whether a node has the counted resources that a job requests, free or not.
    pub(crate) fn has_requested_gres(self, id: JobId, node: NodeId) -> bool {
        let has = |each: &GresCounts| {
            self.tables
                .nodes
                .live
                .get(&node)
                .is_some_and(|node| each.times_fitting_in(&node.cores.device_pool.all) > 0)
        };
        self.tables.jobs().gres_request(id).is_none_or(has)
    }

    /// How many ranks of a job the free devices of a pool are enough for.
    pub(crate) fn ranks_fitting_free_gres(self, id: JobId, pool: &NodeCorePool) -> u32 {
        self.tables
            .jobs()
            .gres_request(id)
            .map_or(u32::MAX, |each| each.times_fitting_in(&pool.device_pool.free))
    }

    /// For a job with devices, the number of ranks in the smallest unit of cores that it can take: all ranks if the
    /// demand is a whole gang's, else 1.
    pub(crate) fn ranks_per_piece(self, id: JobId, demand: CoreDemand) -> u32 {
        self.tables
            .jobs()
            .job_with_gres(id)
            .filter(|job| job.core_demand() == demand)
            .and_then(Job::gang_size)
            .unwrap_or(1)
            .max(1)
    }

    /// Widens a rank's placement inside an allocation: a rank that asks for no devices shares all those on its node,
    /// and the script may use all cores.
    pub(crate) fn widen_placement_in_allocation(self, id: JobId, placement: &mut RankPlacement) {
        let Some(allocation) = self.tables.jobs().allocation_of(id) else { return };
        if allocation == id && self.tables.jobs().shape_of(id).is_some() && !placement.cpus.is_empty() {
            let cpus = self.tables.jobs().allocation_cpus(id).and_then(|all| all.get(&placement.node));
            placement.cpus = cpus.cloned().unwrap_or_default();
            (placement.threads, placement.numa) =
                (self.tables.allocations().allocation_cores_on(id, placement.node), None);
        }
        if self.tables.jobs().step_shares_devices(id) {
            return placement.devices = self.tables.allocations().devices_of_step(id, placement.node);
        }
        if let Some(pool) = self
            .tables
            .allocations()
            .core_pool_for_job(id, placement.node)
            .filter(|_| placement.devices.is_empty())
        {
            placement.devices.clone_from(&pool.device_pool.all);
        }
        if allocation == id {
            placement.allowed_cpus = CpuSet::new();
        }
    }

    /// The pending reason of a job if none of these nodes has its counted resources free.
    pub(crate) fn gres_shortage_text(self, id: JobId, nodes: &[&NodeId]) -> Option<String> {
        let each = self.tables.jobs().gres_request(id)?;
        let pool = |node: &&NodeId| {
            if self.tables.allocations().is_inside_allocation(id) {
                self.tables.allocations().core_pool_for_job(id, **node)
            } else {
                self.tables.nodes.live.get(node).map(|node| &node.cores)
            }
        };
        let ranks = nodes
            .iter()
            .filter_map(pool)
            .map(|pool| self.ranks_fitting_free_gres(id, pool))
            .fold(0, u32::saturating_add);
        (ranks < self.tables.jobs().job_with_gres(id).and_then(Job::gang_size).unwrap_or(1))
            .then(|| format!("waits for resources: {each}"))
    }
}

/// Picks cores for a node share, and takes the devices for this many ranks. The caller takes the cores.
pub(crate) fn pick_share_cores(
    tables: &mut Tables,
    id: JobId,
    node: NodeId,
    count: u32,
    ranks: u32,
) -> Vec<u32> {
    let each = tables.jobs().gres_request(id).cloned().unwrap_or_default();
    let Some(pool) = tables.core_pool_for_job_mut(id, node) else { return Vec::new() };
    let (cores, devices) = pool.pick_with_devices(count, &each, ranks);
    pool.device_pool.assign_with_cores(&cores, devices);
    cores
}

/// Gives a job with counted resources `count` cores of a node, as one node share for each piece of its demand.
pub(crate) fn assign_gres_shares(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    count: u32,
    demand: CoreDemand,
) -> Vec<Request> {
    let mut requests = Vec::new();
    let (piece, ranks) = (demand.piece.max(1), tables.placement().ranks_per_piece(id, demand));
    let mut events = Vec::new();
    for _ in 0..count / piece {
        let cores = pick_share_cores(tables, id, node, piece, ranks);
        let node_share = placement::take_node_share(tables, now, id, node, &cores, demand.piece_mem_bytes);
        events.extend(node_share.into_iter().flat_map(|(_, events)| events));
    }
    requests.push(Request::step(id, events));
    requests
}
