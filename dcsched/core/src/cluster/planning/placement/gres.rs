//! How jobs and allocations get counted resources (GRES), such as GPUs. A plain job gets a node share for each rank, so
//! that a rank's devices are free again as soon as its cores are.

use super::subtasks::take_node_share;
use crate::cluster::planning::submission::JobSubmission;
use dc_job::core_pool::RankPlacement;
use dc_job::job::{CoreDemand, Job, JobEvent, JobSpec};
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::RunId;
use dc_model::{CpuSet, GresDevice, JobId, NodeId, Tick};
use dcsched_fit::there_are;
use dcsched_state::Tables;

/// Refuses a job for which the nodes have too few resources. A node of an unknown size may have any.
pub(crate) fn check_gres_fits(
    tables: &Tables,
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
        request.allocation.and_then(|id| tables.allocation_for_run(RunId::new(id, request.parent_task())));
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
            let threads = match tables.node_size(held.node) {
                Some(size) => size.threads_per_core.max(1),
                None => 1,
            };
            slots.push(room(held.devices, held.cpus.len() as u32 / threads));
        }
    } else {
        for node in tables.durable.nodes.keys().filter(|node| may_use(**node)) {
            let Some(size) = tables.node_size(*node) else { return Ok(()) };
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

/// How many ranks of a job the free devices of a pool are enough for.
pub(crate) fn ranks_fitting_free_gres(tables: &Tables, id: JobId, pool: &NodeCorePool) -> u32 {
    match tables.gres_request(id) {
        Some(each) => each.times_fitting_in(&pool.device_pool.free),
        None => u32::MAX,
    }
}

/// For a job with devices, the number of ranks in the smallest unit of cores that it can take: all ranks if the
/// demand is a whole gang's, else 1.
pub(crate) fn ranks_per_piece(tables: &Tables, id: JobId, demand: CoreDemand) -> u32 {
    match tables.job_with_gres(id) {
        Some(job) if job.core_demand() == demand => job.gang_size().unwrap_or(1).max(1),
        _ => 1,
    }
}

/// Widens a rank's placement inside an allocation: a rank that asks for no devices shares all those on its node,
/// and the script may use all cores.
pub(crate) fn widen_placement_in_allocation(tables: &Tables, id: JobId, placement: &mut RankPlacement) {
    let Some(allocation) = tables.allocation_of(id) else { return };
    let node = NodeId(placement.node);
    if allocation == id && tables.shape_of(id).is_some() && !placement.cpus.is_empty() {
        let cpus = tables.allocation_cpus(id).and_then(|all| all.get(&node));
        placement.cpus = cpus.cloned().unwrap_or_default();
        placement.threads = tables.allocation_cores_on(id, node);
        placement.numa = None;
    }
    if tables.step_shares_devices(id) {
        placement.devices = tables.devices_of_step(id, node);
        return;
    }
    if placement.devices.is_empty()
        && let Some(pool) = tables.core_pool_for_job(id, node)
    {
        placement.devices.clone_from(&pool.device_pool.all);
    }
    if allocation == id {
        placement.allowed_cpus = CpuSet::new();
    }
}

/// The pending reason of a job if none of these nodes has its counted resources free.
pub(crate) fn gres_shortage_text(tables: &Tables, id: JobId, nodes: &[NodeId]) -> Option<String> {
    let each = tables.gres_request(id)?;
    let mut ranks: u32 = 0;
    for node in nodes {
        let pool = if tables.is_inside_allocation(id) {
            tables.core_pool_for_job(id, *node)
        } else {
            tables.nodes.live(*node).map(|live| &live.cores)
        };
        if let Some(pool) = pool {
            ranks = ranks.saturating_add(ranks_fitting_free_gres(tables, id, pool));
        }
    }
    let needed = tables.job_with_gres(id).and_then(Job::gang_size).unwrap_or(1);
    if ranks < needed { Some(format!("waits for resources: {each}")) } else { None }
}

/// Picks cores for a node share, and takes the devices for this many ranks. The caller takes the cores.
pub(crate) fn pick_share_cores(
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
pub(crate) fn assign_gres_shares(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    count: u32,
    demand: CoreDemand,
) -> Vec<JobEvent> {
    let piece = demand.piece.max(1);
    let ranks = ranks_per_piece(tables, id, demand);
    let mut events = Vec::new();
    for _ in 0..count / piece {
        let cores = pick_share_cores(tables, id, node, piece, ranks);
        let node_share = take_node_share(tables, now, id, node, &cores, demand.piece_mem_bytes);
        if let Some((_, share_events)) = node_share {
            events.extend(share_events);
        }
    }
    events
}
