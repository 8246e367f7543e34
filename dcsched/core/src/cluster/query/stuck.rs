//! Finds jobs that wait beside idle cores, although neither a rule nor other jobs explain it.

use crate::cluster::planning::demand::node_fit::{is_node_eligible, min_cores_to_start, nodes_needed};
use crate::cluster::planning::demand::queue_nodes::is_node_in_job_queue;
use crate::cluster::planning::demand::shape::{fits_on_idle, shape_demand};
use crate::cluster::planning::rules::blocking::blocking_rule;
use crate::cluster::planning::rules::claimed::unclaimed_node_resources;
use crate::cluster::planning::rules::site_rules::{blocking_maintenance, is_reserved_now, may_use_new_node};
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::ShapeDemand;
use dcsched_policy::Subqueue;
use dcsched_state::Tables;

/// How many pending jobs of each subqueue the search for stuck jobs examines. Later ones come to the front in time.
const STUCK_SEARCH_JOBS_PER_SUBQUEUE: usize = 8;
/// Maximum number of jobs and nodes that one search for stuck jobs examines.
const STUCK_SCANS_MAX: usize = 20_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StuckJob {
    pub job: JobId,
    pub waited_ns: u64,
    /// Idle cores of the whole cluster.
    pub idle_cores: u64,
}

/// The least that a job needs of its nodes in order to start.
struct StartNeed {
    /// Takes the place of the other fields for a script.
    shape: Option<ShapeDemand>,
    nodes: u32,
    cores: u64,
    cores_per_node: u32,
    bytes_per_node: u64,
}

impl StartNeed {
    /// Whether these nodes would be enough if they were idle. `scans` counts the nodes that are examined.
    fn is_met_by(&self, tables: &Tables, nodes: impl Iterator<Item = NodeId>, scans: &mut usize) -> bool {
        let nodes = nodes.inspect(|_| *scans += 1);
        if let Some(demand) = &self.shape {
            return fits_on_idle(tables, demand, nodes);
        }
        let mut node_count = 0;
        let mut core_count: u64 = 0;
        for node in nodes {
            let (cores, mem_bytes) = match tables.node_size(node) {
                Some(size) => (size.cores, size.mem_bytes),
                None => (u32::MAX, u64::MAX),
            };
            if cores >= self.cores_per_node && mem_bytes >= self.bytes_per_node {
                node_count += 1;
                core_count = core_count.saturating_add(cores.into());
            }
            if node_count >= self.nodes && core_count >= self.cores {
                return true;
            }
        }
        false
    }
}

/// Finds the job that has waited longest beside idle cores with no rule or other job to explain it. The search is
/// bounded, and starts with the highest priority.
#[must_use]
pub fn find_stuck_job(tables: &Tables, now: Tick) -> Option<StuckJob> {
    let index = &tables.queue_index;
    if index.heads().is_empty() {
        return None;
    }
    let mut idle_cores = 0;
    for free in tables.nodes.free().iter() {
        if !tables.is_in_maintenance(free.node, now) && !is_reserved_now(tables, free.node) {
            idle_cores += u64::from(free.cores());
        }
    }
    if idle_cores == 0 {
        return None;
    }
    let has_no_cores = |id: &JobId| {
        let Some(live) = tables.jobs.live(*id) else { return false };
        live.node_shares.is_empty() && tables.allocation_cores(*id).next().is_none()
    };
    let mut scans = 0;
    let mut longest = None;
    for head in index.heads() {
        let subqueue = index.subqueue(head.subqueue);
        for id in subqueue.pending.iter().filter(has_no_cores).take(STUCK_SEARCH_JOBS_PER_SUBQUEUE) {
            scans += 1;
            if scans > STUCK_SCANS_MAX {
                break;
            }
            if is_job_stuck(tables, id, subqueue, &mut scans) {
                let since =
                    index.waiting_since(id).max(tables.jobs[id].resource_request.scheduling.submitted);
                longest = longest.max(Some((now.saturating_sub(since), id)));
            }
        }
    }
    let (waited_ns, job) = longest?;
    Some(StuckJob { job, waited_ns, idle_cores })
}

/// Whether the end of other jobs would not help a job: too few nodes can run it, or enough of them are idle
/// already.
fn is_job_stuck(tables: &Tables, id: JobId, subqueue: &Subqueue, scans: &mut usize) -> bool {
    let entry = &tables.jobs[id];
    let live = &tables.jobs[id].live;
    if blocking_rule(tables, id).is_some() {
        return false;
    }
    if !tables.journal.has_disk_space() || tables.jobs.is_unreconciled(id) {
        return true;
    }
    let request = entry.resource_request.node_request();
    let need = StartNeed {
        shape: shape_demand(tables, id),
        nodes: nodes_needed(tables, id),
        cores: min_cores_to_start(tables, id),
        cores_per_node: if live.is_gang() { 1 } else { live.core_demand().piece.max(1) },
        bytes_per_node: tables.requested_memory_bytes(id),
    };
    let is_open = |node: NodeId| tables.is_node_usable(node) && is_node_eligible(tables, id, request, node);
    // A node in maintenance is expected back, like one that reboots or is off.
    let will_return = |node: NodeId| {
        (tables.is_in_maintenance(node, tables.queue_index.now()) || tables.will_node_return(node))
            && request.allows_node(tables.node_name(node))
            && is_node_in_job_queue(tables, id, node)
    };
    let possible = tables.durable.nodes.keys().copied().filter(|node| is_open(*node) || will_return(*node));
    if !need.is_met_by(tables, possible, scans) {
        return tables.nodes.on_demand().sizes().is_empty() || !may_use_new_node(tables, id);
    }
    // Under a shared limit or license a job also yields to earlier ones. MPI jobs and `[a|b]` need more than a sum of cores.
    if subqueue.held_limits().next().is_some()
        || tables.queue_index.site().counts_nodes()
        || live.is_gang()
        || !subqueue.class.licenses.is_empty()
        || entry.resource_request.policy().constraint.alternative_count() > 1
    {
        return false;
    }
    let free = tables.nodes.free().iter().map(|free| free.node);
    need.is_met_by(tables, free.filter(|node| is_idle_for(tables, id, *node) && is_open(*node)), scans)
}

/// Whether a node is idle, and neither promised to another job nor closed to this one.
fn is_idle_for(tables: &Tables, id: JobId, node: NodeId) -> bool {
    let live = &tables.nodes[node];
    let mut reservations = tables.pass.backfill_reservations().iter();
    live.jobs.is_empty()
        && live.cores.free_count() == live.cores.core_count()
        && !reservations.any(|other| other.job != id && other.nodes.contains_key(&node))
        && unclaimed_node_resources(tables, id, node).is_none()
        && blocking_maintenance(tables, id, node).is_none()
}

#[cfg(test)]
mod tests {
    use crate::cluster::ClusterEvent;
    use crate::cluster::JobId;
    use crate::cluster::tests::{SECOND, TestCluster};
    use dc_model::cluster::{Hold, NodeRequest, ResourceRequest, Waits};

    fn find_stuck_job(world: &TestCluster) -> Option<(JobId, u64)> {
        super::find_stuck_job(world.cluster.tables(), world.now).map(|it| (it.job, it.idle_cores))
    }

    fn only_on_node(node: &str) -> NodeRequest {
        NodeRequest { only: vec![node.to_owned()], ..NodeRequest::default() }
    }

    #[test]
    fn a_job_that_waits_for_other_jobs_or_a_release_is_not_stuck() {
        let mut world = TestCluster::new();
        world.add_node("a", 4);
        world.add_node("b", 2);
        let first = world.submit_on_nodes(1, &[3], only_on_node("a"));
        world.submit_on_nodes(2, &[2], only_on_node("a"));
        world.submit(3, &[4]);
        let held = Waits { held: Hold::ByUser, ..Waits::default() };
        for (key, waits) in [(4, held), (5, Waits::parse(&format!("afterok:{first}")).unwrap())] {
            world.submit_with(
                key,
                &[1],
                ResourceRequest { waits, detached: true, ..ResourceRequest::default() },
            );
        }
        assert_eq!((world.launched.len(), find_stuck_job(&world)), (1, None));
    }

    #[test]
    fn a_job_that_needs_a_drained_node_is_stuck_while_other_cores_are_idle() {
        let mut world = TestCluster::new();
        let node = world.add_node("a", 4);
        world.add_node("b", 2);
        world.step(ClusterEvent::Drain { node, drain: true, reason: String::new() });
        let job = world.submit(1, &[3]);
        world.wait(SECOND);
        assert_eq!(find_stuck_job(&world), Some((job, 2)));
        assert_eq!(super::find_stuck_job(world.cluster.tables(), world.now).unwrap().waited_ns, SECOND);
        world.submit(2, &[2]);
        assert_eq!(find_stuck_job(&world), None);
    }

    #[test]
    fn a_job_that_an_idle_node_could_run_is_stuck() {
        let mut world = TestCluster::new();
        let node = world.add_node("a", 2);
        world.step(ClusterEvent::Drain { node, drain: true, reason: String::new() });
        let job = world.submit(1, &[1]);
        world.step(ClusterEvent::DiskSpace { has_space: false });
        world.step(ClusterEvent::Drain { node, drain: false, reason: String::new() });
        world.sync();
        assert_eq!(find_stuck_job(&world), Some((job, 2)));
        // As if a pass had missed the job.
        world.cluster.tables.journal.set_disk_space(true);
        assert_eq!(find_stuck_job(&world), Some((job, 2)));
    }
}
