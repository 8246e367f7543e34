//! A submitted script's shape on the idle nodes of its queue, by their last known sizes. Without one it is refused.

use super::admit::{admitting_queues, first_admitting_queue};
use crate::cluster::planning::demand::features::narrowing_options_text;
use crate::cluster::planning::demand::held_resources::{SmallestStart, fewest_devices};
use crate::cluster::planning::demand::queue_nodes::{nodes_in_queue, queue_size};
use crate::cluster::planning::demand::shape::{mark_required_offers, shape_demand, submitted_demand};
use crate::cluster::planning::rules::memory::check_array_memory;
use crate::cluster::planning::rules::site_rules::{may_suitable_node_join, on_demand_node_sizes};
use crate::cluster::planning::submission::JobSubmission;
use dc_model::cluster::{MemoryRequest, NodeSize, ResourceRequest};
use dc_model::node::gres::GPU_KIND;
use dc_model::{GresCounts, JobId, NodeId};
use dcsched_fit::{
    HeldAmounts, HeldResource, NearnessRule, NodeOffer, NodeShape, ShapeDemand, ShapeLimits, ShapeRules,
    choose_shape, count, count_gpus, gang_memory_bytes, or_unlimited,
};
use dcsched_policy::AllowList;
use dcsched_state::Tables;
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

/// The offers of the nodes that match alternative number `choice` of a job's constraint, the smallest first. With
/// `is_abridged`, the offers may lack node numbers, and equal nodes that the job cannot need are left out.
fn idle_offers(
    tables: &Tables,
    request: &ResourceRequest,
    demand: &ShapeDemand,
    queue: usize,
    choice: usize,
    is_abridged: bool,
) -> IdleOffers {
    let policy = tables.queue_index.policy();
    let nodes = request.node_request();
    let asked = request.policy();
    let queue_size = queue_size(tables, queue);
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
        for node in nodes_in_queue(tables, queue) {
            let name = tables.node_name(node);
            if nodes.allows_node(name) && policy.allows_node(request, choice, name) {
                match idle_offer_of_node(tables, demand, node) {
                    Some(offer) => offers.push(offer),
                    None => is_open = true,
                }
            }
        }
    }
    let may_grow = nodes.only.is_empty();
    let on_demand_sizes = on_demand_node_sizes(tables, queue);
    if may_grow && !on_demand_sizes.is_empty() && policy.allows_new_nodes(request) {
        for &(cores, mem_bytes) in on_demand_sizes {
            let size = NodeSize { cores, threads_per_core: 1, mem_bytes, devices: Vec::new() };
            offers.push(demand.idle_offer(NodeId::NONE, &size));
        }
    }
    if offers.is_empty() {
        is_open |= queue_size.node_count == 0 && is_plain
            || may_grow && may_suitable_node_join(tables, request, choice, queue)
            || tables.durable.nodes.is_empty();
    }
    if let Some(reserved) = policy.reserved_cores_of(asked) {
        offers.iter_mut().for_each(|offer| offer.cores = offer.cores.min(reserved));
    }
    mark_required_offers(tables, demand, &mut offers);
    offers.sort_by_key(|offer| (offer.all_gpus, offer.all_cores));
    IdleOffers { offers, is_open }
}

/// What a job could have of a node if that were idle; `None` if the node's size is unknown.
fn idle_offer_of_node(tables: &Tables, demand: &ShapeDemand, node: NodeId) -> Option<NodeOffer> {
    let mut offer = demand.idle_offer(node, tables.node_size(node)?);
    if demand.request.binds_cores_to_gpus
        && let Some(live) = tables.nodes.live(node)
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
    tables: &Tables,
    request: &ResourceRequest,
    demand: &ShapeDemand,
    queue: usize,
) -> Result<Option<Vec<NodeShape>>, String> {
    if let Some(why) = tables.queue_index.policy().tmp_disks.refusal_reason(request.tmp_bytes) {
        return Err(why);
    }
    let asked = request.policy();
    let policy = &tables.queue_index.policy().queues[queue];
    let demand = &*demand.without_nearness();
    let mut fewest = demand.clone();
    fewest.request.prefers_most_nodes = false;
    let mut is_open = false;
    let mut fits_with_gaps = false;
    for choice in 0..asked.constraint.alternative_count() {
        let idle = idle_offers(tables, request, demand, queue, choice, true);
        if let Some(shape) = choose_shape(&fewest, &idle.offers, &ShapeLimits::NONE) {
            if shape.len() == 1 || may_be_contiguous(tables, request, &fewest, queue, choice) {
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
    let offers = idle_offers(tables, request, demand, queue, 0, false).offers;
    Err(demand.refusal(&offers, scope))
}

/// False if a script would hold more than `allowed` on any idle nodes that suit it.
pub(crate) fn has_shape_within(
    tables: &Tables,
    request: &ResourceRequest,
    demand: &ShapeDemand,
    queue: usize,
    allowed: HeldAmounts,
) -> bool {
    let limits = ShapeLimits::new(tables, allowed);
    if !limits.depend_on_nodes(demand) || !on_demand_node_sizes(tables, queue).is_empty() {
        return true;
    }
    // Most jobs are far from their limits, which saves the look at each node.
    let mut sizes = queue_size(tables, queue).distinct_sizes.keys();
    if sizes.all(|size| limits.whole_node_count(size) >= demand.usable_node_count()) {
        return true;
    }
    let mut demand = demand.clone();
    if request.nearness.is_contiguous {
        demand.nearness = Some(NearnessRule::contiguous(tables.node_map()));
    }
    for choice in 0..request.policy().constraint.alternative_count() {
        let idle = idle_offers(tables, request, &demand, queue, choice, false);
        if idle.is_open || limits.search(&demand, &idle.offers).is_some() {
            return true;
        }
    }
    false
}

/// False only for a job with `--contiguous` that fits on no consecutive nodes, and that no further node may serve.
fn may_be_contiguous(
    tables: &Tables,
    request: &ResourceRequest,
    demand: &ShapeDemand,
    queue: usize,
    choice: usize,
) -> bool {
    if !request.nearness.is_contiguous || !on_demand_node_sizes(tables, queue).is_empty() {
        return true;
    }
    let mut contiguous = demand.clone();
    contiguous.nearness = Some(NearnessRule::contiguous(tables.node_map()));
    let idle = idle_offers(tables, request, &contiguous, queue, choice, false);
    idle.is_open || choose_shape(&contiguous, &idle.offers, &ShapeLimits::NONE).is_some()
}

/// Why a job waits, if it lacks nothing but a higher `memory_max` or `nodes_max`, which was lowered after its submission.
pub(crate) fn lowered_maximum_reason(tables: &Tables, id: JobId) -> Option<(&'static str, String)> {
    let queue = tables.queue_index.subqueue_of(id)?.queue;
    let rules = tables.shape_rules_of(id);
    let has_maximum =
        rules.memory_max != MemoryRequest::Default || rules.nodes_max > 0 || rules.has_core_cap();
    if !has_maximum || tables.is_inside_allocation(id) {
        return None;
    }
    let Some(demand) = shape_demand(tables, id) else {
        return check_array_memory(tables, id, queue).err().map(|text| ("MaxMemPerLimit", text));
    };
    let demand = demand.without_nearness();
    let request = &tables.jobs.get(id)?.resource_request;
    let offers = idle_offers(tables, request, &demand, queue, 0, true).offers;
    let fits = choose_shape(&demand, &offers, &ShapeLimits::NONE).is_some();
    if fits { None } else { demand.broken_rule(&offers) }
}

/// The shape that a job is taken to have for its size, before it starts.
pub(crate) fn expected_shape(
    tables: &Tables,
    request: &ResourceRequest,
    demand: &ShapeDemand,
    queue: usize,
) -> Vec<NodeShape> {
    if let Ok(Some(shape)) = shape_on_idle_nodes(tables, request, demand, queue) {
        return shape;
    }
    // Equal nodes stand for those that are unknown.
    let shape = &demand.request;
    let gpus = shape.gpu_total().div_ceil(shape.nodes_min);
    let tasks = match shape.tasks {
        0 => shape.tasks_per_node.max(gpus.saturating_mul(shape.tasks_per_gpu)).max(1),
        tasks => tasks.div_ceil(shape.nodes_min),
    };
    let (cores, mem_bytes) = demand.need(&demand.idle_offer(NodeId::NONE, &NodeSize::default()), tasks, gpus);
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
pub fn complete_shape(tables: &Tables, uid: u32, request: &mut ResourceRequest) -> Option<ArrayTaskNeed> {
    if request.nearness.switches_max > 0 {
        let wait_s = tables.queue_index.policy().switch_wait_s(request.nearness);
        request.nearness.switch_wait_s = Some(wait_s);
    }
    let is_array = request.own_allocation.is_none();
    let has_one_queue = request.policy().queues.is_empty();
    let shape = Arc::make_mut(request.shape.as_mut()?);
    shape.counts_threads &= tables.queue_index.policy().counts_threads;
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
    let queue = first_admitting_queue(tables, uid, request)?;
    let demand = submitted_demand(tables, request, queue)?;
    // Whole nodes and all memory need an allocation too. The queue's rules may give them.
    if demand.request.is_exclusive || demand.request.memory == MemoryRequest::All {
        return None;
    }
    // A task without a request holds what is left to it. Only an allocation keeps that amount for its charge.
    let has_memory_price = tables.queue_index.policy().queues[queue].charge_weights.per_gib > 0;
    if has_memory_price && demand.request.memory == MemoryRequest::Default {
        return None;
    }
    shape_on_idle_nodes(tables, request, &demand, queue).ok()?;
    let one = expected_shape(tables, request, &demand, queue).pop()?;
    // Nodes with unequal numbers of threads may need unequal cores and memory for it.
    let need = |size: &NodeSize| demand.need(&demand.idle_offer(NodeId::NONE, size), one.tasks, 0);
    let mut needs = queue_size(tables, queue).distinct_sizes.keys().map(need);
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
pub fn subtask_memory_rules(tables: &Tables, uid: u32, request: &ResourceRequest) -> ShapeRules {
    let is_plain =
        request.allocation.is_none() && request.own_allocation.is_none() && request.shape.is_none();
    if is_plain && let Ok(queues) = admitting_queues(tables, uid, &request.scheduling, request.policy()) {
        for queue in queues {
            let rules = tables.queue_index.policy().queues[queue].shape_rules;
            if rules.default_memory(true) != MemoryRequest::Default {
                return rules;
            }
        }
    }
    ShapeRules::default()
}

/// The least that a submitted job, or one task of an array, can start with.
pub(crate) fn amounts_at_start(tables: &Tables, job: &JobSubmission, queue: usize) -> HeldAmounts {
    let spec = job.decoded.spec();
    let request = &*job.resource_request;
    let gpu_types = &tables.queue_index.policy().limited_gpu_types;
    let queue_size = queue_size(tables, queue);
    let demand = submitted_demand(tables, request, queue);
    let cores = u64::from(request.scheduling.cores_min);
    let mut nodes = u64::from(request.node_request().nodes_min.max(1));
    let mut ranks = nodes;
    if spec.is_gang() && demand.is_none() {
        ranks = spec.options.ranks.max(1).into();
        let mem_bytes = spec.needs.iter().map(|need| need.mem_bytes).min().unwrap_or(0);
        // A range of ranks shrinks to the nodes that a limit allows.
        let fewest_ranks = u64::from(spec.ranks_min());
        nodes = nodes.max(fewest_ranks.div_ceil(or_unlimited(request.nodes.ranks_per_node).into()));
        nodes = nodes.max(queue_size.fewest_nodes_with(cores * fewest_ranks / ranks));
        nodes =
            nodes.max(queue_size.fewest_nodes_for_ranks(fewest_ranks, mem_bytes, &spec.options.resources));
    }
    let mut of_whole_node = HeldAmounts::NONE;
    if request.nodes.exclusive && demand.is_none() {
        let per_rank = &spec.options.resources;
        let suits = |size: &&NodeSize| per_rank.is_empty() || per_rank.times_fitting_in(&size.devices) > 0;
        of_whole_node = fewest_devices(queue_size.distinct_sizes.keys().filter(suits), gpu_types);
    }
    let per_rank = Some(&spec.options.resources);
    let start =
        SmallestStart { request, shape: demand.as_ref(), cores, nodes, ranks, per_rank, of_whole_node };
    let mut amounts = start.amounts(gpu_types);
    if spec.is_gang() && demand.is_none() {
        // A rank with several subtasks needs the memory of them all.
        amounts.mem_bytes = amounts.mem_bytes.max(gang_memory_bytes(spec));
    }
    amounts.runs = 1;
    if let Some(demand) = &demand
        && (demand.request.has_gres() || demand.request.is_exclusive)
    {
        amounts.gpus = expected_shape(tables, request, demand, queue).iter().map(|part| part.gpus).sum();
    }
    // A job that names no type gets the only one that its queue has.
    let mut offered = HeldAmounts::NONE;
    queue_size
        .distinct_sizes
        .keys()
        .for_each(|size| offered.add(&HeldAmounts::of_devices(&size.devices, gpu_types)));
    let are_all_known = queue_size.node_sizes.len() == queue_size.node_count;
    // On a node with several types it counts for each. Later ranks of dcrun count only as they start.
    let counts_for_each = are_all_known && (demand.is_some() || ranks == 1) && !start.names_gpu_type();
    for (resource, _) in HeldResource::devices(gpu_types).filter(|(_, name)| name.contains(':')) {
        if counts_for_each {
            let with_gpus = queue_size.distinct_sizes.keys().filter(|size| count_gpus(&size.devices) > 0);
            let least =
                fewest_devices(with_gpus, gpu_types).get(resource).min(start.requested_devices(GPU_KIND));
            *amounts.get_mut(resource) = least.max(amounts.get(resource));
        }
        if are_all_known && offered.gpus > 0 && offered.get(resource) == offered.gpus {
            *amounts.get_mut(resource) = amounts.gpus;
        }
    }
    amounts
}
