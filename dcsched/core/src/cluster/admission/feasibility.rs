//! Refuses a job that can never run on the nodes that its queue, constraint and reservation allow.

use super::idle_limits::{IdleLimits, amounts_allowed_alone};
use super::idle_nodes::IdleCheck;
use crate::cluster::priority::amounts::HeldResource;
use crate::cluster::priority::held_resources::count_gpus;
use crate::cluster::priority::limit_table::AppliedLimit;
use crate::cluster::query::wording::{count, there_are};
use crate::cluster::scheduling::features::narrowing_options_text;
use crate::cluster::scheduling::gang::check_gang_layout;
use crate::cluster::shape::or_unlimited;
use crate::cluster::{AllowList, DecodedSubmission, JobId, JobSubmission, NodeId, RunId, Tables};
use dc_job::job::{JobSpec, MaxSubtaskNeed};
use dc_model::cluster::{MemoryRequest, ResourceRequest};
use dc_model::node::gres::GPU_KIND;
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

impl Tables {
    /// Refuses a job that can never run: nodes are known, and none of them is large enough.
    pub(super) fn check_job_fits(&self, job: &JobSubmission) -> Result<(), String> {
        self.check_fits_within(job, None)
    }

    /// Refuses a job that would exceed one of these limits on any nodes that suit it.
    pub(super) fn check_nodes_within_limits(
        &self,
        job: &JobSubmission,
        limits: &[AppliedLimit],
    ) -> Result<(), String> {
        let request = &job.resource_request;
        if request.allocation.is_some() {
            return Ok(());
        }
        let queue = self.queue_index.policy().find_queue(&request.scheduling.queue).unwrap_or(0);
        let demand = self.submitted_demand(request, queue);
        let fits = |limits| {
            if let Some(demand) = &demand {
                return self.has_shape_within(request, demand, queue, amounts_allowed_alone(limits));
            }
            match IdleLimits::new(self, job, limits) {
                Some(limits) => self.check_fits_within(job, Some(&limits)).is_ok(),
                None => true,
            }
        };
        // A job that fits nowhere has a refusal of its own.
        if fits(limits) || self.check_job_fits(job).is_err() {
            return Ok(());
        }
        // The refusal names the first limit that leaves no room together with those before it.
        let mut last = 0;
        while fits(&limits[..=last]) {
            last += 1;
        }
        let text = self.queue_index.policy().limit_text(&limits[last]);
        let is_exclusive =
            request.nodes.exclusive || matches!(&request.shape, Some(shape) if shape.is_exclusive);
        let remedy = match limits[last].held {
            _ if is_exclusive => ", or leave out --exclusive",
            Some(HeldResource::GpusOfType(_)) => ", or name another type",
            _ => "",
        };
        Err(format!("{text}, and the job needs more on the nodes that suit it: submit a smaller one{remedy}"))
    }

    fn check_fits_within(&self, job: &JobSubmission, limits: Option<&IdleLimits<'_>>) -> Result<(), String> {
        let request = &*job.resource_request;
        if request.step.is_some() {
            // `admit_step` has checked it against its script's CPUs.
            return Ok(());
        }
        self.check_node_names(request)?;
        let policy = self.queue_index.policy();
        let queue = policy.find_queue(&request.scheduling.queue).unwrap_or(0);
        if let Some(demand) = self.submitted_demand(request, queue) {
            self.shape_on_idle_nodes(request, &demand, queue)?;
            return self.check_providers_can_serve(job, job.decoded.spec(), queue);
        }
        if request.shape.is_some() && policy.queues[queue].shape_rules.has_whole_nodes {
            return Err(
                "its tasks share nodes, and that queue gives out whole ones: submit it there".to_owned()
            );
        }
        if self.ranks_within_memory_max(job, queue).is_some() {
            return Err(
                "its ranks may need more memory on a node than that queue allows: submit it there".to_owned()
            );
        }
        let default = policy.queues[queue].shape_rules.memory_default;
        if request.shape.is_some()
            && request.scheduling.mem_bytes == 0
            && matches!(default, MemoryRequest::PerCpu(1..) | MemoryRequest::PerNode(1..))
        {
            return Err(
                "its tasks have no request for memory, and that queue has a memory_default: submit it there"
                    .to_owned(),
            );
        }
        if request.allocation.is_none() {
            self.check_subtask_memory(job.decoded.spec(), usize::MAX, queue)?;
        }
        if let Some(why) = policy.tmp_disks.refusal_reason(request.tmp_bytes) {
            return Err(why);
        }
        let asked = request.policy();
        if narrowing_options_text(request).is_none() && asked.queues.is_empty() {
            return self.check_fits_nodes(job, queue, self.unconstrained_nodes(job, queue), limits);
        }
        let mut first_refusal = Ok(());
        for choice in 0..asked.constraint.alternative_count() {
            let checked = self.check_fits_alternative(job, queue, choice, limits);
            if checked.is_ok() {
                return Ok(());
            }
            if first_refusal.is_ok() {
                first_refusal = checked;
            }
        }
        first_refusal
    }

    /// Refuses a job that names an unknown node, unless no node is known yet.
    fn check_node_names(&self, request: &ResourceRequest) -> Result<(), String> {
        let durable = &self.durable;
        if durable.nodes.is_empty() {
            return Ok(());
        }
        let of_allocation = request.own_allocation.iter().flat_map(|allocation| &allocation.nodes.only);
        let required = request.shape.iter().flat_map(|shape| &shape.required_nodes).map(|node| &node.name);
        for name in request.nodes.only.iter().chain(of_allocation).chain(required) {
            if !durable.node_by_name.contains_key(name) {
                return Err(format!("no node is called {name}: dcinfo lists them"));
            }
        }
        Ok(())
    }

    /// Checks a job against the nodes of alternative number `choice` of its constraint.
    fn check_fits_alternative(
        &self,
        job: &JobSubmission,
        queue: usize,
        choice: usize,
        limits: Option<&IdleLimits<'_>>,
    ) -> Result<(), String> {
        let Some(eligible_nodes) = self.constrained_nodes(job, queue, choice) else { return Ok(()) };
        if eligible_nodes.node_count == 0 {
            return Err(format!(
                "there is no node for it{}: see dcinfo -o name,features, dcctl queues and dcctl reservations",
                eligible_nodes.scope_text
            ));
        }
        self.check_fits_nodes(job, queue, eligible_nodes, limits)
    }

    /// How many ranks of a job of dcrun a queue's `memory_max` for each node allows there, if the job could have more.
    pub(super) fn ranks_within_memory_max(&self, job: &JobSubmission, queue: usize) -> Option<u32> {
        let rules = self.queue_index.policy().queues[queue].shape_rules;
        let MemoryRequest::PerNode(allowed_bytes) = rules.memory_max else { return None };
        let request = &job.resource_request;
        let options = &job.decoded.spec().options;
        if request.allocation.is_some() || request.has_allocations() || options.array.is_some() {
            return None;
        }
        let allowed = u32::try_from(allowed_bytes.checked_div(request.scheduling.mem_bytes)?).ok()?;
        let possible = options.ranks.min(or_unlimited(request.nodes.ranks_per_node));
        if (1..possible).contains(&allowed) { Some(allowed) } else { None }
    }

    /// Fails if the tasks of an array without allocations need more memory than a queue allows.
    pub(crate) fn check_array_memory(&self, id: JobId, queue: usize) -> Result<(), String> {
        let memory_max = self.queue_index.policy().queues[queue].shape_rules.memory_max;
        if memory_max == MemoryRequest::Default || !self.is_array_of_subtasks(id) {
            return Ok(());
        }
        let Some(job) = self.decoded_job(id) else { return Ok(()) };
        // All tasks need the same.
        self.check_subtask_memory(job.spec(), 1, queue)
    }

    /// The memory that a queue's `memory_max` allows on a node to so many ranks with so many cores each.
    pub(crate) fn memory_max_of_ranks(
        &self,
        spec: &JobSpec,
        queue: usize,
        ranks: u32,
        cores: u32,
    ) -> Option<u64> {
        let policy = self.queue_index.policy();
        let gpus = spec.options.resources.get(GPU_KIND).unwrap_or(1);
        let mut cpus = u64::from(cores);
        if policy.counts_threads {
            let sizes = &self.queue_size(queue).distinct_sizes;
            cpus *= u64::from(sizes.keys().map(|size| size.threads_per_core).max().unwrap_or(1));
        }
        let ranks = u64::from(ranks);
        policy.queues[queue].shape_rules.memory_max_bytes(cpus.saturating_mul(ranks), u64::from(gpus) * ranks)
    }

    /// Fails if one of a job's first `count` subtasks asks for more memory than a queue allows.
    fn check_subtask_memory(&self, spec: &JobSpec, count: usize, queue: usize) -> Result<(), String> {
        for need in spec.needs.iter().take(count) {
            if need.mem_bytes > 0
                && let Some(allowed_bytes) = self.memory_max_of_ranks(spec, queue, 1, need.cores)
                && need.mem_bytes > allowed_bytes
            {
                return Err(format!(
                    "a subtask asks for {}, and its queue allows it {} (memory_max in dc.toml): lower --mem, or choose another queue with -p",
                    format_size(need.mem_bytes),
                    format_size(allowed_bytes)
                ));
            }
        }
        Ok(())
    }

    /// The most cores that the rules of its queue and reservation give a job of dcrun on any node.
    fn cores_allowed_on_a_node(&self, job: &JobSubmission, queue: usize) -> Result<u32, String> {
        let policy = self.queue_index.policy();
        let rules = policy.queues[queue].shape_rules;
        let request = &job.resource_request;
        let queue_size = self.queue_size(queue);
        let sizes = || queue_size.distinct_sizes.keys();
        let mut allowed = policy.reserved_cores_of(request.policy()).unwrap_or(u32::MAX);
        if rules.cores_per_node_max > 0 {
            allowed = allowed.min(rules.cores_per_node_max);
        }
        if queue_size.node_count == 0 || queue_size.node_sizes.len() < queue_size.node_count {
            return Ok(allowed);
        }
        if request.nodes.exclusive && sizes().all(|size| size.cores > allowed) {
            return Err(format!(
                "its queue or reservation may use only {} of a node: leave out --exclusive, or choose another queue with -p",
                count(allowed, "core")
            ));
        }
        if rules.cores_kept_per_gpu > 0
            && !request.nodes.exclusive
            && job.decoded.spec().options.resources.is_empty()
        {
            let without_gpus =
                sizes().map(|size| rules.cores_without_gpus(size.cores, count_gpus(&size.devices) as u32));
            allowed = allowed.min(without_gpus.max().unwrap_or(u32::MAX));
        }
        Ok(allowed)
    }

    fn unconstrained_nodes(&self, job: &JobSubmission, queue: usize) -> EligibleNodes {
        if let Some(id) = job.resource_request.allocation {
            let run = RunId::new(id, job.resource_request.array_task);
            return EligibleNodes {
                only: None,
                sizes: self.allocation_node_sizes(run),
                node_count: self.allocation_for_run(run).map_or(usize::MAX, |held| held.node_count()),
                scope_text: " of its allocation",
            };
        }
        let queue_size = self.queue_size(queue);
        let on_demand = self.on_demand_node_sizes(queue);
        let has_all_nodes = self.queue_index.policy().queues[queue].nodes == AllowList::All;
        EligibleNodes {
            only: None,
            sizes: [&queue_size.node_sizes, on_demand].concat(),
            node_count: queue_size.node_count + on_demand.len(),
            scope_text: if has_all_nodes { "" } else { " of its queue" },
        }
    }

    /// Returns the nodes that match alternative number `choice` of a job's constraint and are within its reservation.
    /// `None` if their sizes are unknown.
    fn constrained_nodes(&self, job: &JobSubmission, queue: usize, choice: usize) -> Option<EligibleNodes> {
        let request = &job.resource_request;
        let policy = self.queue_index.policy();
        let mut only = BTreeSet::new();
        let mut sizes = Vec::new();
        for (&node, record) in &self.durable.nodes {
            if !request.nodes.allows_node(&record.name) || !policy.allows_node(request, choice, &record.name)
            {
                continue;
            }
            if let Some(outer) = request.allocation {
                let task = request.array_task;
                if !self.task_has_node(outer, task, node) || !self.script_holds_node(outer, node) {
                    continue;
                }
                let pool = self.allocation_for_run(RunId::new(outer, task))?.pools().get(&node)?;
                sizes.push((pool.carved_core_count(), pool.memory_bytes()));
            } else {
                if !self.queue_has_node(queue, node) {
                    continue;
                }
                let size = record.size.as_ref()?;
                sizes.push((size.cores, size.mem_bytes));
            }
            only.insert(node);
        }
        let may_grow = request.allocation.is_none() && request.nodes.only.is_empty();
        if may_grow && policy.allows_new_nodes(request) {
            sizes.extend(self.on_demand_node_sizes(queue));
        }
        if sizes.is_empty() && may_grow && self.may_suitable_node_join(request, choice, queue) {
            return None;
        }
        let scope_text = narrowing_options_text(request).unwrap_or(" in its queue");
        Some(EligibleNodes { only: Some(only), node_count: sizes.len(), sizes, scope_text })
    }

    fn check_fits_nodes(
        &self,
        job: &JobSubmission,
        queue: usize,
        eligible_nodes: EligibleNodes,
        limits: Option<&IdleLimits<'_>>,
    ) -> Result<(), String> {
        let EligibleNodes { only, mut sizes, node_count, scope_text } = eligible_nodes;
        let request = &job.resource_request.nodes;
        if sizes.is_empty() {
            return Ok(());
        }
        let spec = job.decoded.spec();
        let most = match &job.decoded {
            DecodedSubmission::Small(spec) => MaxSubtaskNeed::from_needs(&spec.needs),
            DecodedSubmission::Large(job) => job.max_need(),
        };
        let is_step = job.resource_request.allocation.is_some();
        let may_use = |node| match &only {
            Some(only) => only.contains(&node),
            None => {
                request.allows_node(self.node_name(node)) && (is_step || self.queue_has_node(queue, node))
            }
        };
        self.check_gres_fits(job, spec, may_use)?;
        let cores_max = if is_step { u32::MAX } else { self.cores_allowed_on_a_node(job, queue)? };
        sizes.iter_mut().for_each(|(cores, _)| *cores = cores_max.min(*cores));
        let is_on_one = spec.is_gang() && !spec.may_span_nodes() && !spec.options.oversubscribe;
        let cores = if is_on_one { most.cores.saturating_mul(spec.ranks_min()) } else { most.cores };
        let largest = sizes.iter().map(|(cores, _)| *cores).max().unwrap_or(0);
        if cores > largest {
            let what = if spec.is_gang() {
                "an MPI kernel's ranks run on one node"
            } else {
                "a subtask runs on one node"
            };
            return Err(format!(
                "it needs {} on a node, and the largest{scope_text} has {largest}: {what}; ask for fewer",
                count(cores, "core")
            ));
        }
        let largest_bytes = sizes.iter().map(|(_, mem_bytes)| *mem_bytes).max().unwrap_or(0);
        if most.mem_bytes > largest_bytes {
            return Err(format!(
                "a subtask asks for {} of memory, and the largest node{scope_text} has {}: lower --mem",
                format_size(most.mem_bytes),
                format_size(largest_bytes)
            ));
        }
        if request.nodes_min as usize > node_count {
            return Err(format!(
                "it wants {} (-N), and {}{scope_text}: lower -N; dcinfo lists the nodes",
                count(request.nodes_min, "node"),
                there_are(node_count as u64)
            ));
        }
        let may_grow = !is_step && request.only.is_empty() && !self.on_demand_node_sizes(queue).is_empty();
        let mut verdict = None;
        if !may_grow && !job.resource_request.has_allocations() && job.resource_request.step_layout.is_none()
        {
            let idle_check = IdleCheck { tables: self, job, queue, cores_max, limits };
            verdict = idle_check.check(most, may_use);
        }
        // The sizes are known for nodes that are down too, and give the plainer message.
        if spec.is_gang() && !matches!(verdict, Some(Ok(()))) {
            if !is_step && only.is_none() {
                sizes = self.allowed_node_sizes(queue, request, (largest, largest_bytes));
                sizes.iter_mut().for_each(|(cores, _)| *cores = cores_max.min(*cores));
            }
            check_gang_layout(spec, request, sizes, scope_text)?;
        }
        if let Some(Err(misfit)) = verdict {
            return Err(misfit.to_string());
        }
        self.check_providers_can_serve(job, spec, queue)
    }
}
