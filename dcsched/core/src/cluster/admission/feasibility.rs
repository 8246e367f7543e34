//! Refuses a job that can never run on the nodes that its queue, constraint and reservation allow.

use crate::cluster::{AllowList, Cluster, DecodedSubmission, JobSubmission, NodeId};
use crate::job::MaxSubtaskNeed;
use dc_model::cluster::NodeRequest;
use std::collections::BTreeSet;

fn node_request_of(job: &JobSubmission) -> &NodeRequest {
    job.resource_request.own_allocation.as_ref().map_or(&job.resource_request.nodes, |holds| &holds.nodes)
}

/// The nodes that a submitted job may use, for the check that it can ever run.
struct EligibleNodes {
    /// The nodes' IDs; `None` for all nodes of the job's queue or allocation.
    only: Option<BTreeSet<NodeId>>,
    /// Cores and memory in bytes of each registered node.
    sizes: Vec<(u32, u64)>,
    node_count: usize,
    /// Phrase for error messages, such as " of its queue".
    scope_text: &'static str,
}

impl Cluster {
    /// Refuses a job that can never run: nodes are known, and none of them is large enough.
    pub(crate) fn check_job_fits(&self, job: &JobSubmission) -> Result<(), String> {
        let is_unknown = |name: &&String| !self.durable.node_by_name.contains_key(*name);
        let held = job.resource_request.own_allocation.iter().flat_map(|holds| &holds.nodes.only);
        // A step may name a node that its script has lost, and that was forgotten since.
        let only = job.resource_request.nodes.only.iter().filter(|_| job.resource_request.step.is_none());
        if let Some(name) = only.chain(held).find(is_unknown).filter(|_| !self.durable.nodes.is_empty()) {
            return Err(format!("no node is called {name}: dcinfo lists them"));
        }
        if let Some(holds) = &job.resource_request.own_allocation {
            self.check_allocation_fits(holds)?;
        }
        let (asked, queue) = (
            job.resource_request.policy(),
            self.queue_index.policy.find_queue(&job.resource_request.scheduling.queue).unwrap_or(0),
        );
        if asked.constraint.is_empty() && asked.reservation.is_empty() && asked.queues.is_empty() {
            return self.check_fits_nodes(job, queue, self.unconstrained_nodes(job, queue));
        }
        let check = |choice| match self.constrained_nodes(job, queue, choice) {
            Some(eligible_nodes) if eligible_nodes.node_count == 0 => Err(format!(
                "there is no node for it{}: see dcinfo -o name,features, dcctl queues and dcctl reservations",
                eligible_nodes.scope_text
            )),
            Some(eligible_nodes) => self.check_fits_nodes(job, queue, eligible_nodes),
            None => Ok(()),
        };
        (0..asked.constraint.alternative_count())
            .map(check)
            .reduce(|first, next| next.or(first))
            .unwrap_or(Ok(()))
    }

    fn unconstrained_nodes(&self, job: &JobSubmission, queue: usize) -> EligibleNodes {
        if let Some(id) =
            job.resource_request.allocation.filter(|_| job.resource_request.own_allocation.is_none())
        {
            let held = self
                .durable
                .allocations
                .get(&id)
                .map(|held| held.cpus_by_node.len() + held.missing_node_count());
            let task = job.resource_request.array_task;
            let node_count =
                held.map_or(usize::MAX, |held| held / task.map_or(1, |_| self.array_lane_count(id) as usize));
            return EligibleNodes {
                only: None,
                sizes: self.allocation_node_sizes(id, task),
                node_count,
                scope_text: " of its allocation",
            };
        }
        let (extent, on_demand) = (self.queue_size(queue), self.on_demand_node_sizes(queue));
        let scope_text =
            if self.queue_index.policy.queues[queue].nodes == AllowList::All { "" } else { " of its queue" };
        EligibleNodes {
            only: None,
            sizes: [&extent.node_sizes, on_demand].concat(),
            node_count: extent.node_count + on_demand.len(),
            scope_text,
        }
    }

    /// Returns the nodes that match alternative number `choice` of a job's constraint and are within its reservation.
    /// `None` if their sizes are unknown.
    fn constrained_nodes(&self, job: &JobSubmission, queue: usize, choice: usize) -> Option<EligibleNodes> {
        let (asked, policy) = (job.resource_request.policy(), &self.queue_index.policy);
        let outer = job.resource_request.allocation.filter(|_| job.resource_request.own_allocation.is_none());
        let scope_text = match (asked.constraint.is_empty(), asked.reservation.is_empty()) {
            (false, true) => " within its --constraint",
            (true, false) => " within its reservation",
            (true, true) => " in its queue",
            (false, false) => " within its --constraint and reservation",
        };
        let (request, mut only, mut sizes) = (node_request_of(job), BTreeSet::new(), Vec::new());
        for (node, node_record) in &self.durable.nodes {
            let pool = match outer {
                Some(id) if !self.task_has_node(id, job.resource_request.array_task, *node) => None,
                Some(id) => {
                    self.allocation_cpus(id)?.get(node).map(|_| self.allocations.get(&id)?.pools.get(node))
                }
                None => {
                    self.queue_has_node(queue, *node).then(|| self.nodes.get(node).map(|node| &node.cores))
                }
            };
            if let Some(pool) = pool.filter(|_| {
                request.allows_node(&node_record.name) && policy.allows_node(asked, choice, &node_record.name)
            }) {
                let pool = pool.filter(|pool| pool.core_count() > 0)?;
                sizes.push((
                    if outer.is_some() { pool.carved_core_count() } else { pool.core_count() },
                    pool.memory_bytes(),
                ));
                only.insert(*node);
            }
        }
        let may_grow = outer.is_none() && request.only.is_empty();
        sizes.extend(
            self.on_demand_node_sizes(queue).iter().filter(|_| may_grow && policy.allows_new_nodes(asked)),
        );
        if sizes.is_empty() && may_grow && self.may_suitable_node_join(asked, choice, queue) {
            return None;
        }
        let each = job.resource_request.own_allocation.as_ref().map_or(0, |holds| holds.cores);
        let large = sizes.iter().filter(|(cores, _)| *cores >= each).count();
        Some(EligibleNodes {
            only: Some(only),
            node_count: if large > 0 { large } else { sizes.len() },
            sizes,
            scope_text,
        })
    }

    fn check_fits_nodes(
        &self,
        job: &JobSubmission,
        queue: usize,
        eligible_nodes: EligibleNodes,
    ) -> Result<(), String> {
        let (EligibleNodes { only, sizes, node_count, scope_text }, request) =
            (eligible_nodes, node_request_of(job));
        if sizes.is_empty() {
            return Ok(());
        }
        let (spec, most) = match &job.decoded {
            DecodedSubmission::Small(spec) => (&**spec, MaxSubtaskNeed::from_needs(&spec.needs)),
            DecodedSubmission::Large(job) => (job.spec(), job.max_need()),
        };
        let is_step =
            job.resource_request.allocation.is_some() && job.resource_request.own_allocation.is_none();
        self.check_gres_fits(job, spec, |node| match &only {
            Some(only) => only.contains(&node),
            None => {
                request.allows_node(self.node_name(node)) && (is_step || self.queue_has_node(queue, node))
            }
        })?;
        let is_on_one = spec.is_gang() && !spec.may_span_nodes() && !spec.options.oversubscribe;
        let cores = if is_on_one { most.cores.saturating_mul(spec.ranks_min()) } else { most.cores };
        let cores = cores.max(job.resource_request.own_allocation.as_ref().map_or(0, |holds| holds.cores));
        let largest = sizes.iter().map(|(cores, _)| *cores).max().unwrap_or(0);
        if cores > largest {
            let what = match spec.is_gang() {
                true => "an MPI kernel's ranks run on one node",
                false if job.resource_request.own_allocation.is_some() => "spread it over more nodes with -N",
                false => "a subtask runs on one node",
            };
            return Err(format!(
                "it needs {cores} cores on a node, and the largest{scope_text} has {largest}: {what}"
            ));
        }
        let (memory, there) = (most.mem_bytes, sizes.iter().map(|(_, memory)| *memory).max().unwrap_or(0));
        if memory > there {
            return Err(format!(
                "a subtask asks for {memory} bytes of memory, and the largest node{scope_text} has {there}"
            ));
        }
        if request.nodes_min as usize > node_count {
            return Err(format!(
                "it wants {} nodes (-N), and there are {node_count}{scope_text}",
                request.nodes_min
            ));
        }
        if spec.is_gang() {
            let sizes = if is_step || only.is_some() {
                sizes
            } else {
                self.allowed_node_sizes(queue, request, (largest, there))
            };
            crate::cluster::scheduling::gang::check_gang_layout(
                spec,
                &job.resource_request.nodes,
                sizes,
                scope_text,
            )?;
        }
        self.check_providers_can_serve(job, spec, queue)
    }
}
