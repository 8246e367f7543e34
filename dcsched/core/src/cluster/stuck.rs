//! Finds jobs that wait beside idle cores, although neither a rule nor other jobs explain it.

use super::limits::Held;
use super::order::Line;
use super::{Cluster, JobId, NodeId};
use dc_model::Tick;

/// How many pending jobs of each subqueue are examined. Later ones come to the front in time.
const OF_LINE_MAX: usize = 8;
/// Maximum number of jobs and nodes that one search examines.
const LOOKS_MAX: usize = 20_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stuck {
    pub job: JobId,
    pub waited_ns: u64,
    /// Idle cores of the whole cluster.
    pub idle_cores: u64,
}

impl Cluster {
    /// Whether a maintenance of dc.toml is in progress on a node.
    #[must_use]
    pub fn is_in_maintenance(&self, node: NodeId, now: Tick) -> bool {
        let mut all = self.order.calendar.maintenance.iter().filter(|it| it.reservation.is_none());
        all.any(|it| it.during.contains(&now) && it.nodes.has(&self.name_of(node).to_owned()))
    }

    /// The stuck job that has waited longest. The search is bounded, and starts with the highest priority.
    #[must_use]
    pub fn stuck(&self, now: Tick) -> Option<Stuck> {
        self.order.heads.first()?;
        let is_open = |node: NodeId| !self.is_in_maintenance(node, now) && !self.is_reserved_now(node);
        let idle_cores = self.rooms.iter().filter(|it| is_open(it.2)).map(|it| u64::from(it.0.0)).sum();
        let (mut looks, mut longest) = (0, None);
        for head in self.order.heads.iter().filter(|_| idle_cores > 0) {
            let line = &self.order.lines[head.line];
            let has_no_cores = |id: &&JobId| {
                self.jobs.get(id).is_some_and(|live| live.parts.is_empty())
                    && self.held(**id).next().is_none()
            };
            for id in line.hungry.iter().filter(has_no_cores).take(OF_LINE_MAX) {
                looks += 1;
                if looks > LOOKS_MAX {
                    break;
                }
                if self.is_stuck(*id, line, &mut looks) {
                    let submitted = self.durable.jobs.get(id).map_or(now, |kept| kept.wants.ticket.submitted);
                    let since = self.order.members.get(id).map_or(0, |member| member.since).max(submitted);
                    longest = longest.max(Some((now.saturating_sub(since), *id)));
                }
            }
        }
        longest.map(|(waited_ns, job)| Stuck { job, waited_ns, idle_cores })
    }

    /// Whether the end of other jobs would not help a job: too few nodes can run it, or enough of them are idle
    /// already.
    fn is_stuck(&self, id: JobId, line: &Line, looks: &mut usize) -> bool {
        let Some(kept) = self.durable.jobs.get(&id).filter(|_| self.barrier(id).is_none()) else {
            return false;
        };
        if !self.has_space || self.uncertain.contains(&id) {
            return true;
        }
        let wants = kept.wants.holds.as_ref().map_or(&kept.wants.nodes, |holds| &holds.nodes);
        let is_gang =
            self.jobs.get(&id).and_then(|live| live.job.as_ref()).is_some_and(|job| job.spec().is_gang());
        let piece = self.jobs.get(&id).filter(|_| !is_gang).map_or(1, |live| live.appetite().piece.max(1));
        let each = kept.wants.holds.as_ref().map_or(piece, |holds| holds.cores.max(1));
        let nodes_min =
            if kept.wants.holds.is_some() { wants.nodes_min.max(1) } else { self.nodes_needed(id) };
        let (cores_min, bytes) = (self.least_cores(id), self.memory_asked(id));
        let cores_for_it = |node: NodeId| {
            let cores = &self.nodes.get(&node)?.cores;
            let suits = cores.all() >= each && cores.memory_bytes() >= bytes && self.is_usable(node);
            (suits && self.is_asked_for(id, wants, node)).then(|| u64::from(cores.all()))
        };
        let mut are_enough = |nodes: &mut dyn Iterator<Item = Option<u64>>| {
            let (mut count, mut sum) = (0, 0_u64);
            nodes.inspect(|_| *looks += 1).flatten().any(|cores| {
                (count, sum) = (count + 1, sum.saturating_add(cores));
                count >= nodes_min && sum >= cores_min
            })
        };
        // A node in maintenance is expected back, with whatever the job needs.
        let will_return = |node: NodeId| {
            self.is_in_maintenance(node, self.order.now)
                && wants.allows(self.name_of(node))
                && self.is_in_queue(id, node)
        };
        let nodes = self.durable.nodes.keys();
        if !are_enough(&mut nodes.map(|node| cores_for_it(*node).or(will_return(*node).then_some(u64::MAX))))
        {
            return self.on_demand.sizes.is_empty() || !self.may_use_new_node(id);
        }
        // Under a shared limit or license a job also yields to earlier ones. MPI jobs and `[a|b]` need more than a sum of cores.
        let is_limited =
            |at: &usize| Held::ALL.iter().any(|kind| self.order.tallies[*at].limit(*kind).is_some());
        if line.tallies.iter().any(is_limited)
            || is_gang
            || !line.class.licenses.is_empty()
            || kept.wants.policy().constraint.choices() > 1
        {
            return false;
        }
        let is_idle = |node: NodeId| {
            self.nodes.get(&node).is_some_and(|it| it.jobs.is_empty() && it.cores.free() == it.cores.all())
                && !self.order.reservations.iter().any(|it| it.by != id && it.nodes.contains_key(&node))
                && self.unclaimed(id, node).is_none()
                && self.maintenance_before(id, node).is_none()
        };
        are_enough(&mut self.rooms.iter().map(|(.., node)| is_idle(*node).then(|| cores_for_it(*node))?))
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::Event;
    use crate::cluster::tests::{SECOND, World};
    use dc_model::cluster::{Hold, NodeWants, Waits, Wants};

    fn stuck(world: &World) -> Option<(u64, u64)> {
        world.cluster.stuck(world.now).map(|it| (it.job, it.idle_cores))
    }

    fn on(node: &str) -> NodeWants {
        NodeWants { only: vec![node.to_owned()], ..NodeWants::default() }
    }

    #[test]
    fn a_job_that_waits_for_other_jobs_or_a_release_is_not_stuck() {
        let mut world = World::new();
        world.node("a", 4);
        world.node("b", 2);
        let first = world.submit_as(1, &[3], on("a"));
        world.submit_as(2, &[2], on("a"));
        world.submit(3, &[4]);
        let held = Waits { held: Hold::ByUser, ..Waits::default() };
        for (key, waits) in [(4, held), (5, Waits::parse(&format!("afterok:{first}")).unwrap())] {
            world.submit_with(key, &[1], Wants { waits, detached: true, ..Wants::default() });
        }
        assert_eq!((world.launched.len(), stuck(&world)), (1, None));
    }

    #[test]
    fn a_job_that_needs_a_drained_node_is_stuck_while_other_cores_are_idle() {
        let mut world = World::new();
        let node = world.node("a", 4);
        world.node("b", 2);
        world.step(Event::Drain { node, drain: true, reason: String::new() });
        let job = world.submit(1, &[3]);
        world.wait(SECOND);
        assert_eq!(stuck(&world), Some((job, 2)));
        assert_eq!(world.cluster.stuck(world.now).unwrap().waited_ns, SECOND);
        world.submit(2, &[2]);
        assert_eq!(stuck(&world), None);
    }

    #[test]
    fn a_job_that_an_idle_node_could_run_is_stuck() {
        let mut world = World::new();
        let node = world.node("a", 2);
        world.step(Event::Drain { node, drain: true, reason: String::new() });
        let job = world.submit(1, &[1]);
        world.step(Event::Space { there_is: false });
        world.step(Event::Drain { node, drain: false, reason: String::new() });
        world.sync();
        assert_eq!(stuck(&world), Some((job, 2)));
        // As if a pass had missed the job.
        world.cluster.has_space = true;
        assert_eq!(stuck(&world), Some((job, 2)));
    }
}
