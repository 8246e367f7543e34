//! When occupancies begin: that of an allocation when it gets a node, any other with the first launch there.

use dc_job::core_pool::RankPlacement;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::occupancy::Occupancy;
use dc_model::cluster::{JobKind, RunId};
use dc_model::{Attempt, CpuSet, GresDevice, JobId, NodeId, SubtaskId};
use dcsched_state::{AllocationView, LiveOccupancy, OccupancyKey, Tables};

/// A part of a node that an occupant has.
#[derive(Default, Debug)]
pub(crate) struct OccupiedPart {
    pub cores: Vec<u32>,
    pub devices: Vec<GresDevice>,
    pub mem_bytes: u64,
    /// The attempt of an array's task.
    pub attempt: Option<(SubtaskId, Attempt)>,
}

impl OccupiedPart {
    fn from_pool(pool: &NodeCorePool, attempt: Option<(SubtaskId, Attempt)>) -> Self {
        Self {
            cores: pool.carved_cores().to_vec(),
            devices: pool.device_pool.all.clone(),
            mem_bytes: pool.memory_bytes(),
            attempt,
        }
    }

    pub fn cpus(&self, tables: &Tables, node: NodeId) -> CpuSet {
        tables.nodes[node].cores.cpus_of(&self.cores)
    }
}

pub(crate) fn occupy_for_allocation(tables: &mut Tables, id: JobId, node: NodeId) {
    let Some(allocation) = tables.own_allocation(id) else { return };
    let Some(pool) = allocation.pools().get(&node) else { return };
    if tables.occupancies.is_tracked(node) {
        occupy(tables, RunId::of_job(id), node, OccupiedPart::from_pool(pool, None), true);
    }
}

/// Begins or extends the occupancies that a launch needs. Call it before the launch is recorded in its node share.
pub(crate) fn occupy_for_launch(
    tables: &mut Tables,
    id: JobId,
    attempt: (SubtaskId, Attempt),
    at: &RankPlacement,
) {
    let (subtask, _) = attempt;
    if let Some(task) = tables.allocation_for_subtask(id, subtask) {
        let mut parts = Vec::new();
        for (&node, pool) in task.pools() {
            if tables.occupancies.is_tracked(node) {
                parts.push((node, OccupiedPart::from_pool(pool, Some(attempt))));
            }
        }
        for (node, part) in parts {
            occupy(tables, tables.occupant_of(id, subtask), node, part, true);
        }
        return;
    }
    let node = NodeId(at.node);
    if !tables.occupancies.is_tracked(node) || tables.allocation_of(id).is_some() {
        return;
    }
    let occupant = tables.occupant_of(id, subtask);
    if occupant.task.is_some() {
        occupy(tables, occupant, node, part_of_task(tables, id, attempt, at), true);
    } else if let Some(share) = tables.jobs[id].live.node_shares.get(at.node_share)
        && share.last_launch.is_none()
    {
        occupy(tables, occupant, node, part_of_shares(tables, id, node), true);
    }
}

/// Begins the occupancies of all nodes of a gang, so that its first launch waits for their prologs too.
pub(crate) fn occupy_for_gang(tables: &mut Tables, id: JobId, nodes: &[u32]) {
    if tables.allocation_of(id).is_some() {
        return;
    }
    let occupant = RunId::of_job(id);
    for node in nodes.iter().copied().map(NodeId) {
        if tables.occupancies.is_tracked(node) && tables.occupancies.current_on(occupant, node).is_none() {
            let part = part_of_shares(tables, id, node);
            if !part.cores.is_empty() {
                occupy(tables, occupant, node, part, true);
            }
        }
    }
}

/// What a task without an allocation has of its array's node share.
fn part_of_task(
    tables: &Tables,
    array: JobId,
    attempt: (SubtaskId, Attempt),
    at: &RankPlacement,
) -> OccupiedPart {
    let live = &tables.jobs[array].live;
    let Some(share) = live.node_shares.get(at.node_share) else { return OccupiedPart::default() };
    let node = &tables.nodes[NodeId(at.node)];
    let cores: Vec<u32> = if at.cpus.is_empty() {
        at.cores.iter().filter_map(|core| share.node_core_index(*core)).collect()
    } else {
        node.cores.cores_with_cpus(&at.cpus)
    };
    let mem_bytes = share.memory_bytes / u64::from(share.core_count.max(1)) * cores.len() as u64;
    OccupiedPart { cores, devices: at.devices.clone(), mem_bytes, attempt: Some(attempt) }
}

fn part_of_shares(tables: &Tables, id: JobId, node: NodeId) -> OccupiedPart {
    let mut part = OccupiedPart::default();
    let live = &tables.jobs[id].live;
    for (_, share) in live.node_shares.iter() {
        if share.node != node {
            continue;
        }
        let cores = share.held_cores();
        let live_node = &tables.nodes[node];
        part.devices.extend(live_node.cores.device_pool.devices_of_cores(&cores));
        part.cores.extend(cores);
        part.mem_bytes += share.memory_bytes;
    }
    part
}

/// All occupants of a node, by what jobs hold and run there.
pub(crate) fn occupants_of_node(tables: &Tables, node: NodeId) -> Vec<(RunId, OccupiedPart)> {
    let mut all = Vec::new();
    let live = &tables.nodes[node];
    for &id in &live.jobs {
        if tables.allocations.has_any(id) {
            for allocation in tables.allocation_for_job(id) {
                all.extend(occupant_of_allocation(tables, allocation, node));
            }
        } else if let Some(job) = tables.decoded_job(id)
            && tables.job_kind(id) == Some(JobKind::Array)
        {
            for (subtask, attempt) in tables.expected_attempts_on(id, node) {
                let Some(running) = job.running(subtask) else { continue };
                let part = part_of_task(tables, id, (subtask, attempt), &running.placement);
                all.push((tables.occupant_of(id, subtask), part));
            }
        } else if tables.allocation_of(id).is_none() && has_launched_on(tables, id, node) {
            all.push((RunId::of_job(id), part_of_shares(tables, id, node)));
        }
    }
    all
}

fn occupant_of_allocation(
    tables: &Tables,
    allocation: AllocationView<'_>,
    node: NodeId,
) -> Option<(RunId, OccupiedPart)> {
    let pool = allocation.pools().get(&node)?;
    let target = allocation.target()?;
    let Some(subtask) = target.subtask else {
        return Some((RunId::of_job(target.job), OccupiedPart::from_pool(pool, None)));
    };
    let Some(array) = tables.decoded_job(target.job) else {
        // The array has ended, and a step that is still being stopped keeps the task's allocation.
        let step = *allocation.jobs().first()?;
        let occupant = RunId::new(target.job, tables.job(step)?.resource_request().parent_task());
        return Some((occupant, OccupiedPart::from_pool(pool, None)));
    };
    let state = array.durable().subtasks.get(subtask.index())?;
    // A granted attempt has no allocation yet, so this allocation belongs to the previous attempt.
    let is_granted = state.phase == dc_job::job::SubtaskPhase::Granted;
    let attempt = Attempt(state.attempt.0.saturating_sub(is_granted.into()));
    let occupant = tables.occupant_of(target.job, subtask);
    Some((occupant, OccupiedPart::from_pool(pool, Some((subtask, attempt)))))
}

fn has_launched_on(tables: &Tables, id: JobId, node: NodeId) -> bool {
    let Some(live) = tables.jobs.live(id) else { return false };
    live.node_shares.iter().any(|(_, share)| share.node == node && share.last_launch.is_some())
        || !tables.expected_attempts_on(id, node).is_empty()
}

pub(crate) fn occupy(
    tables: &mut Tables,
    occupant: RunId,
    node: NodeId,
    part: OccupiedPart,
    needs_prolog: bool,
) {
    if occupant.task.is_some() {
        end_replaced_tasks(tables, occupant, node, &part);
    }
    let known = tables.occupancies.current_on(occupant, node);
    let Some(key) = known.or_else(|| add_occupancy(tables, occupant, node, needs_prolog)) else { return };
    let cpus = part.cpus(tables, node);
    let Some(live) = tables.occupancies.get_mut(key) else { return };
    let before = live.description.clone();
    live.held.extend(part.cores);
    live.attempt = part.attempt;
    live.description.cpus = before.cpus.union(&cpus);
    live.description.mem_bytes = before.mem_bytes.max(part.mem_bytes.saturating_add(live.kept.mem_bytes));
    live.description.devices.extend(part.devices);
    live.description.devices.sort();
    live.description.devices.dedup();
    if live.description != before {
        tables.occupancies.unsent_begins.insert(key);
    }
}

fn add_occupancy(
    tables: &mut Tables,
    RunId { job, task }: RunId,
    node: NodeId,
    needs_prolog: bool,
) -> Option<OccupancyKey> {
    let view = tables.view_of(job);
    let uuid = view.uuid();
    let uid = view.uid();
    let number = tables.occupancies.next_number(tables.queue_index.now());
    let description =
        Occupancy { number, job, uuid, task, uid, cpus: CpuSet::new(), devices: Vec::new(), mem_bytes: 0 };
    if needs_prolog && tables.occupancies.current_of_job(job, node).is_empty() {
        note_earlier_starter(tables, job, node);
    }
    Some(tables.occupancies.insert(node, LiveOccupancy::new(description, needs_prolog)))
}

/// Notes that a job's starter is from an earlier occupancy, whose epilog may have killed it.
fn note_earlier_starter(tables: &mut Tables, id: JobId, node: NodeId) {
    if tables.is_script(id) {
        // A script's starter is being closed.
        forget_idle_starter(tables, id, node);
    } else if let Some(live) = tables.nodes.live_mut(node)
        && live.starter_jobs.contains(&id)
    {
        // No other starter is requested until this one's end is reported. If that report crossed the request, a launch
        // that counts as lost would run.
        live.idle_starter_jobs.insert(id);
    }
}

/// Makes the next launch of a job on a node ask for a starter again. Returns whether the job had one.
pub(crate) fn forget_idle_starter(tables: &mut Tables, id: JobId, node: NodeId) -> bool {
    let had_starter = tables.set_has_starter(id, node, false);
    if had_starter && let Some(live) = tables.jobs.live_mut(id) {
        live.faults_mut().leftover_dir_nodes.insert(node);
    }
    had_starter
}

/// Ends the occupancies of runs of tasks whose place a new run takes without their cores being given back.
fn end_replaced_tasks(tables: &mut Tables, occupant: RunId, node: NodeId, part: &OccupiedPart) {
    for key in tables.occupancies.current_of_job(occupant.job, node) {
        let Some(old) = tables.occupancies.get(key) else { continue };
        let Some((subtask, attempt)) = old.attempt else { continue };
        if old.attempt == part.attempt || tables.is_attempt_running(occupant.job, subtask, attempt) {
            continue;
        }
        if old.occupant() == occupant || part.cores.iter().any(|core| old.held.contains(core)) {
            tables.occupancies.mark_replaced(key);
        }
    }
}
