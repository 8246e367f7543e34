//! A submitted script's shape on the idle nodes of its queue, by their last known sizes. Without one it is refused.

use super::need::or_unlimited;
use super::{NodeOffer, NodeShape, ShapeDemand, ShapeLimits, ShapeRules, choose_shape};
use crate::cluster::nearness::NearnessRule;
use crate::cluster::priority::amounts::HeldAmounts;
use crate::cluster::query::wording::{count, there_are};
use crate::cluster::scheduling::features::narrowing_options_text;
use crate::cluster::{AllowList, JobId, NodeId, Tables};
use dc_model::GresCounts;
use dc_model::cluster::{MemoryRequest, NodeSize, ResourceRequest, ShapeRequest};
use dc_model::syntax::size::format_size;
use std::sync::Arc;

/// The most nodes of the shape that a job is taken to have while the sizes of its nodes are unknown.
const UNKNOWN_NODES_MAX: usize = 1 << 16;

/// What each task of an array needs, if its tasks are plain subtasks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArrayTaskNeed {
    pub cores: u32,
    pub mem_bytes: u64,
}

/// The idle nodes that a submitted job may use.
struct IdleOffers {
    offers: Vec<NodeOffer>,
    /// Whether nodes of an unknown size may yet serve the job.
    is_open: bool,
}

/// Describes a shape, such as "14 tasks would get 2 nodes with 14 cores in all".
pub(crate) fn describe_shape(shape: &[NodeShape], is_exclusive: bool) -> String {
    let tasks = count(shape.iter().map(|part| part.tasks).sum::<u32>(), "task");
    let all_gres = shape.iter().fold(GresCounts::NONE, |all, part| all.plus(&part.gres));
    let are_equal = |a: &NodeShape, b: &NodeShape| (is_exclusive || a.cores == b.cores) && a.gres == b.gres;
    let (cores, gres, scope) = match shape.first() {
        Some(first) if shape.iter().all(|part| are_equal(first, part)) => (first.cores, &first.gres, "each"),
        _ => (shape.iter().map(|part| part.cores).sum(), &all_gres, "in all"),
    };
    let cores = if is_exclusive { "all cores".to_owned() } else { count(cores, "core") };
    let gres = if gres.is_empty() { String::new() } else { format!(" and {gres}") };
    format!("{tasks} would get {} with {cores}{gres} {scope}", count(shape.len() as u64, "node"))
}

impl ShapeDemand {
    /// Describes what a job asks for, such as "4 tasks of 2 cores and gpu:1 on a node".
    pub(crate) fn describe(&self) -> String {
        let request = &self.request;
        let cpu = if request.counts_threads { "CPU" } else { "core" };
        let tasks = request.task_count_on(request.nodes_min);
        let mut parts =
            vec![format!("{} of {}", count(tasks, "task"), count(request.cpus_per_task.max(1), cpu))];
        for (gres, scope) in [
            (&request.gres_per_node, " on a node"),
            (&request.gres_per_task, " for a task"),
            (&request.gpus, ""),
        ] {
            if !gres.is_empty() {
                parts.push(format!("{gres}{scope}"));
            }
        }
        if request.cpus_per_gpu > 0 {
            parts.push(format!("{} for a GPU", count(request.cpus_per_gpu, cpu)));
        }
        if request.cpus_per_node_min > 0 {
            parts.push(format!("{} on a node", count(request.cpus_per_node_min, cpu)));
        }
        match request.memory {
            MemoryRequest::PerNode(bytes) => parts.push(format!("{} on a node", format_size(bytes))),
            MemoryRequest::PerCpu(bytes) => parts.push(format!("{} for a {cpu}", format_size(bytes))),
            MemoryRequest::PerGpu(bytes) => parts.push(format!("{} for a GPU", format_size(bytes))),
            MemoryRequest::All => parts.push("all memory".to_owned()),
            MemoryRequest::Default => {}
        }
        let nodes = match (request.nodes_min, request.nodes_max) {
            (1, 0) => String::new(),
            (least, most) if least == most => format!(" on {}", count(least, "node")),
            (least, 0) => format!(" on {least} or more nodes"),
            (least, most) => format!(" on {least} to {most} nodes"),
        };
        parts.join(" and ") + &nodes
    }

    /// The most nodes that the job can need, even if each has room for only one task or GPU.
    fn usable_node_count(&self) -> u32 {
        let request = &self.request;
        let needed = request.tasks.max(self.gpu_total).min(or_unlimited(request.nodes_max));
        needed.max(request.nodes_min).max(request.required_nodes.len() as u32)
    }

    fn memory_max_text(&self) -> String {
        format!(
            "{}: that is more memory than its queue allows (memory_max in dc.toml); ask for less, or choose another queue with -p",
            self.describe()
        )
    }

    /// The queue's rule that alone keeps the job off these idle nodes, if one does: Slurm's reason code, and a text.
    fn broken_rule(&self, offers: &[NodeOffer]) -> Option<(&'static str, String)> {
        let fits = |demand: Self| choose_shape(&demand, offers, &ShapeLimits::NONE).is_some();
        if fits(self.without_memory_max()) {
            return Some(("MaxMemPerLimit", self.memory_max_text()));
        }
        let mut whole_nodes = offers.to_vec();
        for offer in &mut whole_nodes {
            offer.cores = offer.all_cores;
        }
        if choose_shape(self, &whole_nodes, &ShapeLimits::NONE).is_some() {
            let text = format!(
                "{}: its queue or reservation may not use so many cores of a node (cores_per_node, cores_kept_per_gpu or cores in dc.toml); \
                 ask for less, or choose another queue with -p",
                self.describe()
            );
            return Some(("PartitionConfig", text));
        }
        if fits(self.without_queue_nodes_max()) {
            let text = format!(
                "{}: its queue allows a job {} (nodes_max in dc.toml); ask for less, or choose another queue with -p",
                self.describe(),
                count(self.queue_nodes_max(), "node")
            );
            return Some(("PartitionNodeLimit", text));
        }
        None
    }

    /// Why no shape was found on these idle nodes.
    fn refusal(&self, offers: &[NodeOffer], scope: &str) -> String {
        const HINT: &str = "see dcinfo -o name,cores,memory,resources";
        let request = &self.request;
        if offers.is_empty() {
            return format!("there is no node for it{scope}: see dcinfo -o name,features and dcctl queues");
        }
        if let Some((_, text)) = self.broken_rule(offers) {
            return text;
        }
        if request.nodes_min as usize > offers.len() {
            return format!(
                "it wants {} (-N), and {}{scope}: lower -N; dcinfo lists the nodes",
                count(request.nodes_min, "node"),
                there_are(offers.len() as u64)
            );
        }
        let required: Vec<_> =
            offers.iter().filter(|offer| offer.required_tasks.is_some()).cloned().collect();
        let nodes_max =
            or_unlimited(request.nodes_max).min(request.tasks.max(request.nodes_min).max(self.gpu_total));
        let (offers, scope) =
            if required.len() >= nodes_max as usize { (&required[..], " (-w)") } else { (offers, scope) };
        let most = |of: fn(&NodeOffer) -> u64| offers.iter().map(of).max().unwrap_or(0);
        let gpus = count(most(|offer| offer.all_gpus.into()), "GPU");
        let gpus = if request.has_gres() { format!(" and {gpus}") } else { String::new() };
        format!(
            "{} {} not fit: it may use {}{scope}, with up to {} and {}{gpus}; ask for less, or {HINT}",
            self.describe(),
            if request.task_count_on(request.nodes_min) == 1 { "does" } else { "do" },
            count(offers.len() as u64, "node"),
            count(most(|offer| offer.all_cores.into()), "core"),
            format_size(most(|offer| offer.all_mem_bytes)),
        )
    }
}

impl Tables {
    pub(crate) fn node_size(&self, node: NodeId) -> Option<&NodeSize> {
        self.durable.nodes.get(&node)?.size.as_ref()
    }

    /// What a submitted job with an allocation, or with one for each task, asks for in a queue.
    pub(crate) fn submitted_demand(&self, request: &ResourceRequest, queue: usize) -> Option<ShapeDemand> {
        let shape = match (&request.shape, &request.own_allocation) {
            (Some(shape), holds) if holds.is_some() || shape.has_task_allocations => {
                ShapeRequest::clone(shape)
            }
            (_, holds) => ShapeRequest::from_equal_nodes(holds.as_ref()?, request.scheduling.mem_bytes),
        };
        Some(ShapeDemand::new(shape, self.queue_index.policy().queues[queue].shape_rules))
    }

    /// The offers of the nodes that match alternative number `choice` of a job's constraint, the smallest first. With
    /// `is_abridged`, the offers may lack node numbers, and equal nodes that the job cannot need are left out.
    fn idle_offers(
        &self,
        request: &ResourceRequest,
        demand: &ShapeDemand,
        queue: usize,
        choice: usize,
        is_abridged: bool,
    ) -> IdleOffers {
        let tables = self;
        let policy = tables.queue_index.policy();
        let nodes = request.node_request();
        let asked = request.policy();
        let queue_size = tables.queue_size(queue);
        let shape = &demand.request;
        let is_plain = nodes.only.is_empty()
            && nodes.except.is_empty()
            && shape.required_nodes.is_empty()
            && !shape.binds_cores_to_gpus
            && demand.nearness.is_none()
            && request.tmp_bytes == 0
            && asked.constraint.is_empty()
            && asked.reservation.is_empty();
        let mut offers = Vec::new();
        let mut is_open = false;
        if is_plain && is_abridged {
            let usable_count = demand.usable_node_count() as usize;
            for (size, &count) in &queue_size.distinct_sizes {
                let offer = demand.idle_offer(NodeId::NONE, size);
                offers.extend(std::iter::repeat_n(offer, count.min(usable_count)));
            }
            is_open = queue_size.node_sizes.len() < queue_size.node_count;
        } else {
            for node in tables.nodes_in_queue(queue) {
                let name = tables.node_name(node);
                if nodes.allows_node(name) && policy.allows_node(request, choice, name) {
                    match self.idle_offer_of_node(demand, node) {
                        Some(offer) => offers.push(offer),
                        None => is_open = true,
                    }
                }
            }
        }
        let may_grow = nodes.only.is_empty();
        let on_demand_sizes = tables.on_demand_node_sizes(queue);
        if may_grow && !on_demand_sizes.is_empty() && policy.allows_new_nodes(request) {
            for &(cores, mem_bytes) in on_demand_sizes {
                let size = NodeSize { cores, threads_per_core: 1, mem_bytes, devices: Vec::new() };
                offers.push(demand.idle_offer(NodeId::NONE, &size));
            }
        }
        if offers.is_empty() {
            is_open |= queue_size.node_count == 0 && is_plain
                || may_grow && tables.may_suitable_node_join(request, choice, queue)
                || tables.durable.nodes.is_empty();
        }
        if let Some(reserved) = policy.reserved_cores_of(asked) {
            offers.iter_mut().for_each(|offer| offer.cores = offer.cores.min(reserved));
        }
        tables.mark_required_offers(demand, &mut offers);
        offers.sort_by_key(|offer| (offer.all_gpus, offer.all_cores));
        IdleOffers { offers, is_open }
    }

    /// What a job could have of a node if that were idle; `None` if the node's size is unknown.
    fn idle_offer_of_node(&self, demand: &ShapeDemand, node: NodeId) -> Option<NodeOffer> {
        let mut offer = demand.idle_offer(node, self.node_size(node)?);
        if demand.request.binds_cores_to_gpus
            && let Some(live) = self.nodes.live(node)
            && live.cores.core_count() > 0
        {
            let idle = live.cores.shared_pool(&Default::default(), &live.cores.device_pool.all);
            demand.bind_offer(&mut offer, &idle);
        }
        Some(offer)
    }

    /// The shape with the fewest nodes that a job would get in a queue of idle nodes. `None` if that depends on nodes
    /// of an unknown size. An error is a one-line message.
    pub(crate) fn shape_on_idle_nodes(
        &self,
        request: &ResourceRequest,
        demand: &ShapeDemand,
        queue: usize,
    ) -> Result<Option<Vec<NodeShape>>, String> {
        if let Some(why) = self.queue_index.policy().tmp_disks.refusal_reason(request.tmp_bytes) {
            return Err(why);
        }
        let asked = request.policy();
        let policy = &self.queue_index.policy().queues[queue];
        let demand = &*demand.without_nearness();
        let mut fewest = demand.clone();
        fewest.request.prefers_most_nodes = false;
        let mut is_open = false;
        let mut fits_with_gaps = false;
        for choice in 0..asked.constraint.alternative_count() {
            let idle = self.idle_offers(request, demand, queue, choice, true);
            if let Some(shape) = choose_shape(&fewest, &idle.offers, &ShapeLimits::NONE) {
                if shape.len() == 1 || self.may_be_contiguous(request, &fewest, queue, choice) {
                    return Ok(Some(shape));
                }
                fits_with_gaps = true;
            }
            is_open |= idle.is_open;
        }
        if is_open {
            return Ok(None);
        }
        let scope = match narrowing_options_text(request) {
            Some(text) => text,
            None if policy.nodes == AllowList::All => "",
            None => " of its queue",
        };
        if fits_with_gaps {
            return Err(format!(
                "{}: no consecutive nodes{scope} have room for that: leave out --contiguous, or ask for less",
                demand.describe()
            ));
        }
        let offers = self.idle_offers(request, demand, queue, 0, false).offers;
        Err(demand.refusal(&offers, scope))
    }

    /// False if a script would hold more than `allowed` on any idle nodes that suit it.
    pub(crate) fn has_shape_within(
        &self,
        request: &ResourceRequest,
        demand: &ShapeDemand,
        queue: usize,
        allowed: HeldAmounts,
    ) -> bool {
        let limits = ShapeLimits::new(self, allowed);
        if !limits.depend_on_nodes(demand) || !self.on_demand_node_sizes(queue).is_empty() {
            return true;
        }
        // Most jobs are far from their limits, which saves the look at each node.
        let mut sizes = self.queue_size(queue).distinct_sizes.keys();
        if sizes.all(|size| limits.whole_node_count(size) >= demand.usable_node_count()) {
            return true;
        }
        let mut demand = demand.clone();
        if request.nearness.is_contiguous {
            demand.nearness = Some(NearnessRule::contiguous(self));
        }
        for choice in 0..request.policy().constraint.alternative_count() {
            let idle = self.idle_offers(request, &demand, queue, choice, false);
            if idle.is_open || limits.search(&demand, &idle.offers).is_some() {
                return true;
            }
        }
        false
    }

    /// False only for a job with `--contiguous` that fits on no consecutive nodes, and that no further node may serve.
    fn may_be_contiguous(
        &self,
        request: &ResourceRequest,
        demand: &ShapeDemand,
        queue: usize,
        choice: usize,
    ) -> bool {
        if !request.nearness.is_contiguous || !self.on_demand_node_sizes(queue).is_empty() {
            return true;
        }
        let mut contiguous = demand.clone();
        contiguous.nearness = Some(NearnessRule::contiguous(self));
        let idle = self.idle_offers(request, &contiguous, queue, choice, false);
        idle.is_open || choose_shape(&contiguous, &idle.offers, &ShapeLimits::NONE).is_some()
    }

    /// Why a job waits, if it lacks nothing but a higher `memory_max` or `nodes_max`, which was lowered after its submission.
    pub(crate) fn lowered_maximum_reason(&self, id: JobId) -> Option<(&'static str, String)> {
        let queue = self.queue_index.subqueue_of(id)?.queue;
        let rules = self.shape_rules_of(id);
        let has_maximum =
            rules.memory_max != MemoryRequest::Default || rules.nodes_max > 0 || rules.has_core_cap();
        if !has_maximum || self.is_inside_allocation(id) {
            return None;
        }
        let Some(demand) = self.shape_demand(id) else {
            return self.check_array_memory(id, queue).err().map(|text| ("MaxMemPerLimit", text));
        };
        let demand = demand.without_nearness();
        let request = &self.jobs.get(id)?.resource_request;
        let offers = self.idle_offers(request, &demand, queue, 0, true).offers;
        let fits = choose_shape(&demand, &offers, &ShapeLimits::NONE).is_some();
        if fits { None } else { demand.broken_rule(&offers) }
    }

    /// The shape that a job is taken to have for its size, before it starts.
    pub(crate) fn expected_shape(
        &self,
        request: &ResourceRequest,
        demand: &ShapeDemand,
        queue: usize,
    ) -> Vec<NodeShape> {
        if let Ok(Some(shape)) = self.shape_on_idle_nodes(request, demand, queue) {
            return shape;
        }
        // Equal nodes stand for those that are unknown.
        let shape = &demand.request;
        let gpus = shape.gpu_total().div_ceil(shape.nodes_min);
        let tasks = match shape.tasks {
            0 => shape.tasks_per_node.max(gpus.saturating_mul(shape.tasks_per_gpu)).max(1),
            tasks => tasks.div_ceil(shape.nodes_min),
        };
        let (cores, mem_bytes) =
            demand.need(&demand.idle_offer(NodeId::NONE, &NodeSize::default()), tasks, gpus);
        let node = NodeShape {
            node: NodeId::NONE,
            tasks,
            cores: u32::try_from(cores).unwrap_or(u32::MAX),
            mem_bytes,
            gres: demand.gres(tasks, gpus),
            gpus: demand.gpu_count(tasks, gpus),
        };
        vec![node; (shape.nodes_min as usize).min(UNKNOWN_NODES_MAX)]
    }

    /// Completes a submitted request by the site's rules. For an array whose tasks need the same of any one node,
    /// returns what each needs: they run as plain subtasks. Any other array gets an allocation for each task.
    pub fn complete_shape(&self, uid: u32, request: &mut ResourceRequest) -> Option<ArrayTaskNeed> {
        if request.nearness.switches_max > 0 {
            let wait_s = self.queue_index.policy().switch_wait_s(request.nearness);
            request.nearness.switch_wait_s = Some(wait_s);
        }
        let is_array = request.own_allocation.is_none();
        let has_one_queue = request.policy().queues.is_empty();
        let shape = Arc::make_mut(request.shape.as_mut()?);
        shape.counts_threads &= self.queue_index.policy().counts_threads;
        shape.has_task_allocations = is_array;
        let is_divisible =
            shape.tasks > 1 || shape.tasks == 0 && (shape.gpu_total() > 1 || shape.prefers_most_nodes);
        let may_span_nodes =
            shape.nodes_min > 1 || shape.required_nodes.len() > 1 || is_divisible && shape.nodes_max != 1;
        // Only an allocation keeps the sruns and dcruns of a task off each other's devices.
        let needs_allocation = shape.has_gres();
        // Tasks that are plain subtasks keep the memory that they were submitted with.
        let needs_allocation = needs_allocation || shape.retry_mem_permille > 0;
        // A task can take a gap (`--time-min`) only if it has an allocation of its own.
        let needs_allocation = needs_allocation || request.time_min_ns.is_some();
        if !is_array || !has_one_queue || may_span_nodes || needs_allocation {
            return None;
        }
        let queue = self.first_admitting_queue(uid, request)?;
        let demand = self.submitted_demand(request, queue)?;
        // Whole nodes and all memory need an allocation too. The queue's rules may give them.
        if demand.request.is_exclusive || demand.request.memory == MemoryRequest::All {
            return None;
        }
        // A task without a request holds what is left to it. Only an allocation keeps that amount for its charge.
        let has_memory_price = self.queue_index.policy().queues[queue].charge_weights.per_gib > 0;
        if has_memory_price && demand.request.memory == MemoryRequest::Default {
            return None;
        }
        self.shape_on_idle_nodes(request, &demand, queue).ok()?;
        let one = self.expected_shape(request, &demand, queue).pop()?;
        // Nodes with unequal numbers of threads may need unequal cores and memory for it.
        let need = |size: &NodeSize| demand.need(&demand.idle_offer(NodeId::NONE, size), one.tasks, 0);
        let mut needs = self.queue_size(queue).distinct_sizes.keys().map(need);
        let (cores, mem_bytes) = needs.next().unwrap_or_else(|| need(&NodeSize::default()));
        if needs.any(|other| other != (cores, mem_bytes)) {
            return None;
        }
        if let [required] = &demand.request.required_nodes[..] {
            request.nodes.only = vec![required.name.clone()];
        }
        Arc::make_mut(request.shape.as_mut()?).has_task_allocations = false;
        Some(ArrayTaskNeed { cores: u32::try_from(cores).ok()?, mem_bytes })
    }

    /// The rules that give memory to a subtask without a request: those of the job's first queue that has a default.
    #[must_use]
    pub fn subtask_memory_rules(&self, uid: u32, request: &ResourceRequest) -> ShapeRules {
        let is_plain =
            request.allocation.is_none() && request.own_allocation.is_none() && request.shape.is_none();
        if is_plain && let Ok(queues) = self.admitting_queues(uid, &request.scheduling, request.policy()) {
            for queue in queues {
                let rules = self.queue_index.policy().queues[queue].shape_rules;
                if rules.default_memory(true) != MemoryRequest::Default {
                    return rules;
                }
            }
        }
        ShapeRules::default()
    }
}
