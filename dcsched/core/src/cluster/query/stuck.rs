//! Finds jobs that wait beside idle cores, although neither a rule nor other jobs explain it.

use crate::cluster::Nodes;
use crate::cluster::SiteRules;
use crate::cluster::priority::limits::LimitedResource;
use crate::cluster::priority::queue_index::Subqueue;
use crate::cluster::{JobId, NodeId};
use dc_model::Tick;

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

impl Nodes<'_> {
    /// Whether a maintenance of dc.toml is in progress on a node.
    #[must_use]
    pub fn is_in_maintenance(self, node: NodeId, now: Tick) -> bool {
        let mut all =
            self.tables.queue_index.calendar.maintenance.iter().filter(|it| it.reservation.is_none());
        all.any(|it| it.during.contains(&now) && it.nodes.contains(&self.node_name(node).to_owned()))
    }
}

impl SiteRules<'_> {
    /// Finds the job that has waited longest beside idle cores with no rule or other job to explain it. The search is
    /// bounded, and starts with the highest priority.
    #[must_use]
    pub fn find_stuck_job(self, now: Tick) -> Option<StuckJob> {
        self.tables.queue_index.heads.first()?;
        let is_open =
            |node: NodeId| !self.tables.nodes().is_in_maintenance(node, now) && !self.is_reserved_now(node);
        let idle_cores =
            self.tables.nodes.free.iter().filter(|it| is_open(it.node)).map(|it| u64::from(it.cores())).sum();
        let (mut scans, mut longest) = (0, None);
        for head in self.tables.queue_index.heads.iter().filter(|_| idle_cores > 0) {
            let subqueue = &self.tables.queue_index.subqueues[head.subqueue];
            let has_no_cores = |id: &&JobId| {
                self.tables.jobs.live.get(id).is_some_and(|live| live.node_shares.is_empty())
                    && self.tables.allocations().allocation_cores(**id).next().is_none()
            };
            for id in subqueue.pending.iter().filter(has_no_cores).take(STUCK_SEARCH_JOBS_PER_SUBQUEUE) {
                scans += 1;
                if scans > STUCK_SCANS_MAX {
                    break;
                }
                if self.is_job_stuck(*id, subqueue, &mut scans) {
                    let submitted = self
                        .tables
                        .durable
                        .jobs
                        .get(id)
                        .map_or(now, |entry| entry.resource_request.scheduling.submitted);
                    let since = self
                        .tables
                        .queue_index
                        .jobs
                        .get(id)
                        .map_or(0, |member| member.waiting_since)
                        .max(submitted);
                    longest = longest.max(Some((now.saturating_sub(since), *id)));
                }
            }
        }
        longest.map(|(waited_ns, job)| StuckJob { job, waited_ns, idle_cores })
    }

    /// Whether the end of other jobs would not help a job: too few nodes can run it, or enough of them are idle
    /// already.
    fn is_job_stuck(self, id: JobId, subqueue: &Subqueue, scans: &mut usize) -> bool {
        let Some(entry) = self.tables.durable.jobs.get(&id).filter(|_| self.blocking_rule(id).is_none())
        else {
            return false;
        };
        if !self.tables.journal.has_disk_space() || self.tables.jobs.unreconciled.contains(&id) {
            return true;
        }
        let (request, demand) =
            (entry.resource_request.node_request(), self.tables.placement().shape_demand(id));
        let is_gang = self
            .tables
            .jobs
            .live
            .get(&id)
            .and_then(|live| live.job.as_ref())
            .is_some_and(|job| job.spec().is_gang());
        let piece = self
            .tables
            .jobs
            .live
            .get(&id)
            .filter(|_| !is_gang)
            .map_or(1, |live| live.core_demand().piece.max(1));
        let (nodes_min, cores_min, bytes) = (
            self.tables.placement().nodes_needed(id),
            self.min_cores_to_start(id),
            self.tables.jobs().requested_memory_bytes(id),
        );
        let is_open = |node: NodeId| {
            self.tables.nodes().is_node_usable(node)
                && self.tables.placement().is_node_eligible(id, request, node)
        };
        let mut are_enough = |nodes: &mut dyn Iterator<Item = NodeId>| {
            let mut nodes = nodes.inspect(|_| *scans += 1);
            if let Some(demand) = &demand {
                return self.tables.placement().fits_on_idle(demand, nodes);
            }
            let (mut count, mut sum) = (0, 0_u64);
            nodes.any(|node| {
                let size = self
                    .tables
                    .nodes()
                    .node_size(node)
                    .map_or((u32::MAX, u64::MAX), |size| (size.cores, size.mem_bytes));
                if size.0 >= piece && size.1 >= bytes {
                    (count, sum) = (count + 1, sum.saturating_add(size.0.into()));
                }
                count >= nodes_min && sum >= cores_min
            })
        };
        // A node in maintenance is expected back, like one that reboots or is off.
        let will_return = |node: NodeId| {
            (self.tables.nodes().is_in_maintenance(node, self.tables.queue_index.now)
                || self.tables.nodes().will_node_return(node))
                && request.allows_node(self.tables.nodes().node_name(node))
                && self.is_node_in_job_queue(id, node)
        };
        if !are_enough(
            &mut self
                .tables
                .durable
                .nodes
                .keys()
                .copied()
                .filter(|node| is_open(*node) || will_return(*node)),
        ) {
            return self.tables.nodes.on_demand.sizes.is_empty() || !self.may_use_new_node(id);
        }
        // Under a shared limit or license a job also yields to earlier ones. MPI jobs and `[a|b]` need more than a sum of cores.
        let is_limited = |at: &usize| {
            LimitedResource::ALL
                .iter()
                .any(|kind| self.tables.queue_index.limit_counters[*at].limit_and_usage(*kind).is_some())
        };
        if subqueue.limit_counters.iter().any(is_limited)
            || is_gang
            || !subqueue.class.licenses.is_empty()
            || entry.resource_request.policy().constraint.alternative_count() > 1
        {
            return false;
        }
        let is_idle = |node: NodeId| {
            self.tables
                .nodes
                .live
                .get(&node)
                .is_some_and(|it| it.jobs.is_empty() && it.cores.free_count() == it.cores.core_count())
                && !self
                    .tables
                    .pass
                    .backfill_reservations
                    .iter()
                    .any(|it| it.job != id && it.nodes.contains_key(&node))
                && self.tables.placement().unclaimed_node_resources(id, node).is_none()
                && self.blocking_maintenance(id, node).is_none()
        };
        are_enough(
            &mut self
                .tables
                .nodes
                .free
                .iter()
                .map(|it| it.node)
                .filter(|node| is_idle(*node) && is_open(*node)),
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::ClusterEvent;
    use crate::cluster::tests::{SECOND, TestCluster};
    use dc_model::cluster::{Hold, NodeRequest, ResourceRequest, Waits};

    fn find_stuck_job(world: &TestCluster) -> Option<(u64, u64)> {
        world.cluster.rules().find_stuck_job(world.now).map(|it| (it.job, it.idle_cores))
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
        assert_eq!(world.cluster.rules().find_stuck_job(world.now).unwrap().waited_ns, SECOND);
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
