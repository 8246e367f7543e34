//! Refuses a job that can never run on the nodes that its queue, constraint and reservation allow.

use crate::cluster::Admission;
use crate::cluster::query::wording::{count, there_are};
use crate::cluster::{AllowList, DecodedSubmission, JobId, JobSubmission, NodeId, RunId};
use dc_job::job::{JobSpec, MaxSubtaskNeed};
use dc_model::cluster::MemoryRequest;
use dc_model::syntax::size::format_size;
use std::collections::BTreeSet;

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

impl Admission<'_> {
    /// Refuses a job that can never run: nodes are known, and none of them is large enough.
    pub(crate) fn check_job_fits(self, job: &JobSubmission) -> Result<(), String> {
        if job.resource_request.step.is_some() {
            // `admit_step` has checked it against its script's CPUs.
            return Ok(());
        }
        let is_unknown = |name: &&String| !self.tables.durable.node_by_name.contains_key(*name);
        let held = job.resource_request.own_allocation.iter().flat_map(|holds| &holds.nodes.only);
        let only = job.resource_request.nodes.only.iter();
        let required =
            job.resource_request.shape.iter().flat_map(|shape| &shape.required_nodes).map(|it| &it.name);
        if let Some(name) = only
            .chain(held)
            .chain(required)
            .find(is_unknown)
            .filter(|_| !self.tables.durable.nodes.is_empty())
        {
            return Err(format!("no node is called {name}: dcinfo lists them"));
        }
        let (asked, queue) = (
            job.resource_request.policy(),
            self.tables.queue_index.policy.find_queue(&job.resource_request.scheduling.queue).unwrap_or(0),
        );
        if let Some(demand) = self.submitted_demand(&job.resource_request, queue) {
            self.shape_on_idle_nodes(&job.resource_request, &demand, queue)?;
            return self.check_providers_can_serve(job, job.decoded.spec(), queue);
        }
        let default = self.tables.queue_index.policy.queues[queue].shape_rules.memory_default;
        if job.resource_request.shape.is_some()
            && job.resource_request.scheduling.mem_bytes == 0
            && matches!(default, MemoryRequest::PerCpu(1..) | MemoryRequest::PerNode(1..))
        {
            return Err(
                "its tasks have no request for memory, and that queue has a memory_default: submit it there"
                    .to_owned(),
            );
        }
        if job.resource_request.allocation.is_none() {
            self.check_subtask_memory(job.decoded.spec(), usize::MAX, queue)?;
        }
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

    /// Fails if the tasks of an array without allocations need more memory than a queue allows.
    pub(crate) fn check_array_memory(self, id: JobId, queue: usize) -> Result<(), String> {
        let has_max =
            self.tables.queue_index.policy.queues[queue].shape_rules.memory_max != MemoryRequest::Default;
        let array = (has_max && self.tables.jobs().is_array_of_subtasks(id))
            .then(|| self.tables.jobs().get(id)?.job())
            .flatten();
        // All tasks need the same.
        array.map_or(Ok(()), |job| self.check_subtask_memory(job.spec(), 1, queue))
    }

    /// Fails if one of a job's first `count` subtasks asks for more memory than a queue allows.
    fn check_subtask_memory(self, spec: &JobSpec, count: usize, queue: usize) -> Result<(), String> {
        let gpus = spec.options.resources.get(dc_model::node::gres::GPU_KIND).unwrap_or(1);
        let (policy, sizes) =
            (&self.tables.queue_index.policy, &self.tables.queues().queue_size(queue).distinct_sizes);
        let threads = sizes.keys().filter(|_| policy.counts_threads).map(|size| size.threads_per_core).max();
        let allowed = |cores: u32| {
            let cpus = u64::from(cores) * u64::from(threads.unwrap_or(1));
            policy.queues[queue].shape_rules.memory_max_bytes(cpus, gpus.into()).unwrap_or(u64::MAX)
        };
        match spec
            .needs
            .iter()
            .take(count)
            .find(|need| need.mem_bytes > 0 && need.mem_bytes > allowed(need.cores))
        {
            Some(need) => Err(format!(
                "a subtask asks for {}, and its queue allows it {} (memory_max in dc.toml): lower --mem, or choose another queue with -p",
                format_size(need.mem_bytes),
                format_size(allowed(need.cores))
            )),
            None => Ok(()),
        }
    }

    fn unconstrained_nodes(self, job: &JobSubmission, queue: usize) -> EligibleNodes {
        if let Some(id) = job.resource_request.allocation {
            let run = RunId::new(id, job.resource_request.array_task);
            let node_count = self.tables.allocations().node_count_of_run(run).unwrap_or(usize::MAX);
            return EligibleNodes {
                only: None,
                sizes: self.tables.allocations().allocation_node_sizes(run),
                node_count,
                scope_text: " of its allocation",
            };
        }
        let (extent, on_demand) =
            (self.tables.queues().queue_size(queue), self.tables.rules().on_demand_node_sizes(queue));
        let scope_text = if self.tables.queue_index.policy.queues[queue].nodes == AllowList::All {
            ""
        } else {
            " of its queue"
        };
        EligibleNodes {
            only: None,
            sizes: [&extent.node_sizes, on_demand].concat(),
            node_count: extent.node_count + on_demand.len(),
            scope_text,
        }
    }

    /// Returns the nodes that match alternative number `choice` of a job's constraint and are within its reservation.
    /// `None` if their sizes are unknown.
    fn constrained_nodes(self, job: &JobSubmission, queue: usize, choice: usize) -> Option<EligibleNodes> {
        let (asked, policy) = (job.resource_request.policy(), &self.tables.queue_index.policy);
        let outer = job.resource_request.allocation;
        let scope_text = match (asked.constraint.is_empty(), asked.reservation.is_empty()) {
            (false, true) => " within its --constraint",
            (true, false) => " within its reservation",
            (true, true) => " in its queue",
            (false, false) => " within its --constraint and reservation",
        };
        let (request, mut only, mut sizes) = (&job.resource_request.nodes, BTreeSet::new(), Vec::new());
        for (node, node_record) in &self.tables.durable.nodes {
            if !request.allows_node(&node_record.name)
                || !policy.allows_node(asked, choice, &node_record.name)
            {
                continue;
            }
            let task = job.resource_request.array_task;
            let size = match outer {
                Some(id)
                    if !self.tables.allocations().task_has_node(id, task, *node)
                        || !self.tables.allocations().script_holds_node(id, *node) =>
                {
                    continue;
                }
                Some(id) => {
                    let pool = self.tables.allocations().of_run(RunId::new(id, task))?.pools().get(node)?;
                    (pool.carved_core_count(), pool.memory_bytes())
                }
                None if !self.tables.rules().queue_has_node(queue, *node) => continue,
                None => node_record.size.as_ref().map(|size| (size.cores, size.mem_bytes))?,
            };
            sizes.push(size);
            only.insert(*node);
        }
        let may_grow = outer.is_none() && request.only.is_empty();
        sizes.extend(
            self.tables
                .rules()
                .on_demand_node_sizes(queue)
                .iter()
                .filter(|_| may_grow && policy.allows_new_nodes(asked)),
        );
        if sizes.is_empty() && may_grow && self.tables.rules().may_suitable_node_join(asked, choice, queue) {
            return None;
        }
        Some(EligibleNodes { only: Some(only), node_count: sizes.len(), sizes, scope_text })
    }

    fn check_fits_nodes(
        self,
        job: &JobSubmission,
        queue: usize,
        eligible_nodes: EligibleNodes,
    ) -> Result<(), String> {
        let (EligibleNodes { only, sizes, node_count, scope_text }, request) =
            (eligible_nodes, &job.resource_request.nodes);
        if sizes.is_empty() {
            return Ok(());
        }
        let (spec, most) = match &job.decoded {
            DecodedSubmission::Small(spec) => (&**spec, MaxSubtaskNeed::from_needs(&spec.needs)),
            DecodedSubmission::Large(job) => (job.spec(), job.max_need()),
        };
        let is_step = job.resource_request.allocation.is_some();
        self.check_gres_fits(job, spec, |node| match &only {
            Some(only) => only.contains(&node),
            None => {
                request.allows_node(self.tables.nodes().node_name(node))
                    && (is_step || self.tables.rules().queue_has_node(queue, node))
            }
        })?;
        let is_on_one = spec.is_gang() && !spec.may_span_nodes() && !spec.options.oversubscribe;
        let cores = if is_on_one { most.cores.saturating_mul(spec.ranks_min()) } else { most.cores };
        let largest = sizes.iter().map(|(cores, _)| *cores).max().unwrap_or(0);
        if cores > largest {
            let what = match spec.is_gang() {
                true => "an MPI kernel's ranks run on one node",
                false => "a subtask runs on one node",
            };
            return Err(format!(
                "it needs {} on a node, and the largest{scope_text} has {largest}: {what}; ask for fewer",
                count(cores, "core")
            ));
        }
        let (memory, there) = (most.mem_bytes, sizes.iter().map(|(_, memory)| *memory).max().unwrap_or(0));
        if memory > there {
            return Err(format!(
                "a subtask asks for {} of memory, and the largest node{scope_text} has {}: lower --mem",
                format_size(memory),
                format_size(there)
            ));
        }
        if request.nodes_min as usize > node_count {
            return Err(format!(
                "it wants {} (-N), and {}{scope_text}: lower -N; dcinfo lists the nodes",
                count(request.nodes_min, "node"),
                there_are(node_count as u64)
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
