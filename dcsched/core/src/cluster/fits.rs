//! Refuses a job that can never run on the nodes that its queue, constraint and reservation allow.

use super::{Among, Cluster, NodeId, Submission, Told};
use crate::job::Most;
use dc_model::cluster::NodeWants;
use std::collections::BTreeSet;

fn node_wants(job: &Submission) -> &NodeWants {
    job.wants.holds.as_ref().map_or(&job.wants.nodes, |holds| &holds.nodes)
}

/// The nodes that a job is checked against.
struct Ground {
    /// The nodes' IDs; `None` for all nodes of the job's queue or allocation.
    only: Option<BTreeSet<NodeId>>,
    /// Cores and memory in bytes of each registered node.
    sizes: Vec<(u32, u64)>,
    nodes: usize,
    /// Phrase for error messages, such as " of its queue".
    of: &'static str,
}

impl Cluster {
    /// Refuses a job that can never run: nodes are known, and none of them is large enough.
    pub(super) fn check_fits(&self, job: &Submission) -> Result<(), String> {
        let is_unknown = |name: &&String| !self.durable.by_name.contains_key(*name);
        let held = job.wants.holds.iter().flat_map(|holds| &holds.nodes.only);
        // A step may name a node that its script has lost, and that was forgotten since.
        let only = job.wants.nodes.only.iter().filter(|_| job.wants.step.is_none());
        if let Some(name) = only.chain(held).find(is_unknown).filter(|_| !self.durable.nodes.is_empty()) {
            return Err(format!("no node is called {name}: dcinfo lists them"));
        }
        if let Some(holds) = &job.wants.holds {
            self.check_allocation_fits(holds)?;
        }
        let (asked, queue) =
            (job.wants.policy(), self.order.policy.queue(&job.wants.ticket.queue).unwrap_or(0));
        if asked.constraint.is_empty() && asked.reservation.is_empty() && asked.queues.is_empty() {
            return self.check_ground(job, queue, self.whole_ground(job, queue));
        }
        let check = |choice| match self.narrow_ground(job, queue, choice) {
            Some(ground) if ground.nodes == 0 => Err(format!(
                "there is no node for it{}: see dcinfo -o name,features, dcctl queues and dcctl reservations",
                ground.of
            )),
            Some(ground) => self.check_ground(job, queue, ground),
            None => Ok(()),
        };
        (0..asked.constraint.choices()).map(check).reduce(|first, next| next.or(first)).unwrap_or(Ok(()))
    }

    fn whole_ground(&self, job: &Submission, queue: usize) -> Ground {
        if let Some(id) = job.wants.allocation.filter(|_| job.wants.holds.is_none()) {
            let held = self.durable.allocations.get(&id).map(|held| held.holds.len() + held.missing());
            let task = job.wants.array_task;
            let nodes = held.map_or(usize::MAX, |held| held / task.map_or(1, |_| self.lanes(id) as usize));
            return Ground { only: None, sizes: self.sizes_in(id, task), nodes, of: " of its allocation" };
        }
        let (extent, on_demand) = (self.extent(queue), self.sizes_on_demand(queue));
        let of = if self.order.policy.queues[queue].nodes == Among::All { "" } else { " of its queue" };
        Ground {
            only: None,
            sizes: [&extent.sizes, on_demand].concat(),
            nodes: extent.nodes + on_demand.len(),
            of,
        }
    }

    /// The nodes that meet this choice of a job's constraint, and its reservation. `None` if their sizes are unknown.
    fn narrow_ground(&self, job: &Submission, queue: usize, choice: usize) -> Option<Ground> {
        let (asked, policy) = (job.wants.policy(), &self.order.policy);
        let outer = job.wants.allocation.filter(|_| job.wants.holds.is_none());
        let of = match (asked.constraint.is_empty(), asked.reservation.is_empty()) {
            (false, true) => " within its --constraint",
            (true, false) => " within its reservation",
            (true, true) => " in its queue",
            (false, false) => " within its --constraint and reservation",
        };
        let (wants, mut only, mut sizes) = (node_wants(job), BTreeSet::new(), Vec::new());
        for (node, seen) in &self.durable.nodes {
            let pool = match outer {
                Some(id) if !self.task_has_node(id, job.wants.array_task, *node) => None,
                Some(id) => self.holds(id)?.get(node).map(|_| self.allocations.get(&id)?.cores.get(node)),
                None => self.queue_has(queue, *node).then(|| self.nodes.get(node).map(|node| &node.cores)),
            };
            if let Some(pool) =
                pool.filter(|_| wants.allows(&seen.name) && policy.allows(asked, choice, &seen.name))
            {
                let pool = pool.filter(|pool| pool.all() > 0)?;
                sizes.push((
                    if outer.is_some() { pool.all_carved() } else { pool.all() },
                    pool.memory_bytes(),
                ));
                only.insert(*node);
            }
        }
        let may_grow = outer.is_none() && wants.only.is_empty();
        sizes.extend(
            self.sizes_on_demand(queue).iter().filter(|_| may_grow && policy.allows_new_nodes(asked)),
        );
        if sizes.is_empty() && may_grow && self.may_join(asked, choice, queue) {
            return None;
        }
        let each = job.wants.holds.as_ref().map_or(0, |holds| holds.cores);
        let large = sizes.iter().filter(|(cores, _)| *cores >= each).count();
        Some(Ground { only: Some(only), nodes: if large > 0 { large } else { sizes.len() }, sizes, of })
    }

    fn check_ground(&self, job: &Submission, queue: usize, ground: Ground) -> Result<(), String> {
        let (Ground { only, sizes, nodes, of }, wants) = (ground, node_wants(job));
        if sizes.is_empty() {
            return Ok(());
        }
        let (spec, most) = match &job.told {
            Told::Small(spec) => (&**spec, Most::of(&spec.needs)),
            Told::Large(job) => (job.spec(), job.most()),
        };
        let is_step = job.wants.allocation.is_some() && job.wants.holds.is_none();
        self.check_resources(job, spec, |node| match &only {
            Some(only) => only.contains(&node),
            None => wants.allows(self.name_of(node)) && (is_step || self.queue_has(queue, node)),
        })?;
        let is_on_one = spec.is_gang() && !spec.may_spread() && !spec.options.oversubscribe;
        let cores = if is_on_one { most.cores.saturating_mul(spec.ranks_min()) } else { most.cores };
        let cores = cores.max(job.wants.holds.as_ref().map_or(0, |holds| holds.cores));
        let largest = sizes.iter().map(|(cores, _)| *cores).max().unwrap_or(0);
        if cores > largest {
            let what = match spec.is_gang() {
                true => "an MPI kernel's ranks run on one node",
                false if job.wants.holds.is_some() => "spread it over more nodes with -N",
                false => "a subtask runs on one node",
            };
            return Err(format!(
                "it needs {cores} cores on a node, and the largest{of} has {largest}: {what}"
            ));
        }
        let (memory, there) = (most.mem_bytes, sizes.iter().map(|(_, memory)| *memory).max().unwrap_or(0));
        if memory > there {
            return Err(format!(
                "a subtask asks for {memory} bytes of memory, and the largest node{of} has {there}"
            ));
        }
        if wants.nodes_min as usize > nodes {
            return Err(format!("it wants {} nodes (-N), and there are {nodes}{of}", wants.nodes_min));
        }
        if spec.is_gang() {
            let sizes = if is_step || only.is_some() {
                sizes
            } else {
                self.sizes_for(queue, wants, (largest, there))
            };
            super::gang::check_layout(spec, &job.wants.nodes, sizes, of)?;
        }
        self.check_providers(job, spec, queue)
    }
}
