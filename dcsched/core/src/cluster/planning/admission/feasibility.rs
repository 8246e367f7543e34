//! Refuses a job that can never run on the nodes that its queue, constraint and reservation allow.

use super::idle_limits::{IdleLimits, amounts_allowed_alone};
use super::idle_nodes::IdleCheck;
use super::shape::{has_shape_within, shape_on_idle_nodes};
use crate::cluster::planning::demand::features::narrowing_options_text;
use crate::cluster::planning::demand::queue_nodes::{nodes_in_queue, queue_has_node, queue_size};
use crate::cluster::planning::demand::shape::submitted_demand;
use crate::cluster::planning::placement::gang::{allowed_node_sizes, check_gang_layout};
use crate::cluster::planning::placement::gres::check_gres_fits;
use crate::cluster::planning::rules::memory::check_subtask_memory;
use crate::cluster::planning::rules::site_rules::{may_suitable_node_join, on_demand_node_sizes};
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use crate::provider::ProviderJobDemand;
use dc_job::job::{JobSpec, MaxSubtaskNeed};
use dc_model::NodeId;
use dc_model::cluster::{MemoryRequest, ResourceRequest, RunId};
use dc_model::syntax::size::format_size;
use dcsched_fit::{HeldResource, count, count_gpus, or_unlimited, there_are};
use dcsched_policy::{AllowList, AppliedLimit};
use dcsched_state::{Tables, requested_time_ns};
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

/// Refuses a job that can never run: nodes are known, and none of them is large enough.
pub(crate) fn check_job_fits(tables: &Tables, job: &JobSubmission) -> Result<(), String> {
    check_fits_within(tables, job, None)
}

/// Refuses a job that would exceed one of these limits on any nodes that suit it.
pub(crate) fn check_nodes_within_limits(
    tables: &Tables,
    job: &JobSubmission,
    limits: &[AppliedLimit],
) -> Result<(), String> {
    let request = &job.resource_request;
    if request.allocation.is_some() {
        return Ok(());
    }
    let queue = tables.queue_index.policy().find_queue(&request.scheduling.queue).unwrap_or(0);
    let demand = submitted_demand(tables, request, queue);
    let fits = |limits| {
        if let Some(demand) = &demand {
            return has_shape_within(tables, request, demand, queue, amounts_allowed_alone(limits));
        }
        match IdleLimits::new(tables, job, limits) {
            Some(limits) => check_fits_within(tables, job, Some(&limits)).is_ok(),
            None => true,
        }
    };
    // A job that fits nowhere has a refusal of its own.
    if fits(limits) || check_job_fits(tables, job).is_err() {
        return Ok(());
    }
    // The refusal names the first limit that leaves no room together with those before it.
    let mut last = 0;
    while fits(&limits[..=last]) {
        last += 1;
    }
    let text = tables.queue_index.policy().limit_text(&limits[last]);
    let is_exclusive = request.nodes.exclusive || matches!(&request.shape, Some(shape) if shape.is_exclusive);
    let remedy = match limits[last].held {
        _ if is_exclusive => ", or leave out --exclusive",
        Some(HeldResource::GpusOfType(_)) => ", or name another type",
        _ => "",
    };
    Err(format!("{text}, and the job needs more on the nodes that suit it: submit a smaller one{remedy}"))
}

fn check_fits_within(
    tables: &Tables,
    job: &JobSubmission,
    limits: Option<&IdleLimits<'_>>,
) -> Result<(), String> {
    let request = &*job.resource_request;
    if request.step.is_some() {
        // `admit_step` has checked it against its script's CPUs.
        return Ok(());
    }
    check_node_names(tables, request)?;
    let policy = tables.queue_index.policy();
    let queue = policy.find_queue(&request.scheduling.queue).unwrap_or(0);
    if let Some(demand) = submitted_demand(tables, request, queue) {
        shape_on_idle_nodes(tables, request, &demand, queue)?;
        return check_providers_can_serve(tables, job, job.decoded.spec(), queue);
    }
    if request.shape.is_some() && policy.queues[queue].shape_rules.has_whole_nodes {
        return Err("its tasks share nodes, and that queue gives out whole ones: submit it there".to_owned());
    }
    if ranks_within_memory_max(tables, job, queue).is_some() {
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
        check_subtask_memory(tables, job.decoded.spec(), usize::MAX, queue)?;
    }
    if let Some(why) = policy.tmp_disks.refusal_reason(request.tmp_bytes) {
        return Err(why);
    }
    let asked = request.policy();
    if narrowing_options_text(request).is_none() && asked.queues.is_empty() {
        return check_fits_nodes(tables, job, queue, unconstrained_nodes(tables, job, queue), limits);
    }
    let mut first_refusal = Ok(());
    for choice in 0..asked.constraint.alternative_count() {
        let checked = check_fits_alternative(tables, job, queue, choice, limits);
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
fn check_node_names(tables: &Tables, request: &ResourceRequest) -> Result<(), String> {
    let durable = &tables.durable;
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
    tables: &Tables,
    job: &JobSubmission,
    queue: usize,
    choice: usize,
    limits: Option<&IdleLimits<'_>>,
) -> Result<(), String> {
    let Some(eligible_nodes) = constrained_nodes(tables, job, queue, choice) else { return Ok(()) };
    if eligible_nodes.node_count == 0 {
        return Err(format!(
            "there is no node for it{}: see dcinfo -o name,features, dcctl queues and dcctl reservations",
            eligible_nodes.scope_text
        ));
    }
    check_fits_nodes(tables, job, queue, eligible_nodes, limits)
}

/// How many ranks of a job of dcrun a queue's `memory_max` for each node allows there, if the job could have more.
pub(crate) fn ranks_within_memory_max(tables: &Tables, job: &JobSubmission, queue: usize) -> Option<u32> {
    let rules = tables.queue_index.policy().queues[queue].shape_rules;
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

/// The most cores that the rules of its queue and reservation give a job of dcrun on any node.
fn cores_allowed_on_a_node(tables: &Tables, job: &JobSubmission, queue: usize) -> Result<u32, String> {
    let policy = tables.queue_index.policy();
    let rules = policy.queues[queue].shape_rules;
    let request = &job.resource_request;
    let queue_size = queue_size(tables, queue);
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

fn unconstrained_nodes(tables: &Tables, job: &JobSubmission, queue: usize) -> EligibleNodes {
    if let Some(id) = job.resource_request.allocation {
        let run = RunId::new(id, job.resource_request.array_task);
        return EligibleNodes {
            only: None,
            sizes: tables.allocation_node_sizes(run),
            node_count: tables.allocation_for_run(run).map_or(usize::MAX, |held| held.node_count()),
            scope_text: " of its allocation",
        };
    }
    let queue_size = queue_size(tables, queue);
    let on_demand = on_demand_node_sizes(tables, queue);
    let has_all_nodes = tables.queue_index.policy().queues[queue].nodes == AllowList::All;
    EligibleNodes {
        only: None,
        sizes: [&queue_size.node_sizes, on_demand].concat(),
        node_count: queue_size.node_count + on_demand.len(),
        scope_text: if has_all_nodes { "" } else { " of its queue" },
    }
}

/// Returns the nodes that match alternative number `choice` of a job's constraint and are within its reservation.
/// `None` if their sizes are unknown.
fn constrained_nodes(
    tables: &Tables,
    job: &JobSubmission,
    queue: usize,
    choice: usize,
) -> Option<EligibleNodes> {
    let request = &job.resource_request;
    let policy = tables.queue_index.policy();
    let mut only = BTreeSet::new();
    let mut sizes = Vec::new();
    for (&node, record) in &tables.durable.nodes {
        if !request.nodes.allows_node(&record.name) || !policy.allows_node(request, choice, &record.name) {
            continue;
        }
        if let Some(outer) = request.allocation {
            let task = request.array_task;
            if !tables.task_has_node(outer, task, node) || !tables.script_holds_node(outer, node) {
                continue;
            }
            let pool = tables.allocation_for_run(RunId::new(outer, task))?.pools().get(&node)?;
            sizes.push((pool.carved_core_count(), pool.memory_bytes()));
        } else {
            if !queue_has_node(tables, queue, node) {
                continue;
            }
            let size = record.size.as_ref()?;
            sizes.push((size.cores, size.mem_bytes));
        }
        only.insert(node);
    }
    let may_grow = request.allocation.is_none() && request.nodes.only.is_empty();
    if may_grow && policy.allows_new_nodes(request) {
        sizes.extend(on_demand_node_sizes(tables, queue));
    }
    if sizes.is_empty() && may_grow && may_suitable_node_join(tables, request, choice, queue) {
        return None;
    }
    let scope_text = narrowing_options_text(request).unwrap_or(" in its queue");
    Some(EligibleNodes { only: Some(only), node_count: sizes.len(), sizes, scope_text })
}

fn check_fits_nodes(
    tables: &Tables,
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
            request.allows_node(tables.node_name(node)) && (is_step || queue_has_node(tables, queue, node))
        }
    };
    check_gres_fits(tables, job, spec, may_use)?;
    let cores_max = if is_step { u32::MAX } else { cores_allowed_on_a_node(tables, job, queue)? };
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
    let may_grow = !is_step && request.only.is_empty() && !on_demand_node_sizes(tables, queue).is_empty();
    let mut verdict = None;
    if !may_grow && !job.resource_request.has_allocations() && job.resource_request.step_layout.is_none() {
        let idle_check = IdleCheck { tables, job, queue, cores_max, limits };
        verdict = idle_check.check(most, may_use);
    }
    // The sizes are known for nodes that are down too, and give the plainer message.
    if spec.is_gang() && !matches!(verdict, Some(Ok(()))) {
        if !is_step && only.is_none() {
            sizes = allowed_node_sizes(tables, queue, request, (largest, largest_bytes));
            sizes.iter_mut().for_each(|(cores, _)| *cores = cores_max.min(*cores));
        }
        check_gang_layout(spec, request, sizes, scope_text)?;
    }
    if let Some(Err(misfit)) = verdict {
        return Err(misfit.to_string());
    }
    check_providers_can_serve(tables, job, spec, queue)
}

/// Refuses a job that no provider would ever be asked for, unless a permanent node could run a part of it.
fn check_providers_can_serve(
    tables: &Tables,
    job: &JobSubmission,
    spec: &JobSpec,
    queue: usize,
) -> Result<(), String> {
    let holds = job.resource_request.own_allocation.as_ref();
    let is_inside_allocation = holds.is_none() && job.resource_request.allocation.is_some();
    if on_demand_node_sizes(tables, queue).is_empty() || is_inside_allocation {
        return Ok(());
    }
    let request = match holds {
        Some(holds) => &holds.nodes,
        None => &job.resource_request.nodes,
    };
    let mut demand = ProviderJobDemand {
        time_ns: requested_time_ns(&job.resource_request),
        nodes_min: request.nodes_min,
        ..ProviderJobDemand::default()
    };
    if let Some(holds) = holds {
        demand.pieces = 1;
        demand.cores = holds.cores;
    } else {
        demand.per_node = request.ranks_per_node;
        demand = demand_of_all_ranks(spec, MaxSubtaskNeed::from_needs(&spec.needs), demand);
    }
    if nodes_in_queue(tables, queue).any(|node| could_permanent_node_help(tables, node, &demand)) {
        return Ok(());
    }
    for name in &request.only {
        if !tables.durable.node_by_name.contains_key(name) {
            return Err(format!(
                "no node is called {name}, and a provider cannot be asked for a certain one"
            ));
        }
    }
    let mut reasons = Vec::new();
    for rules in &tables.nodes.on_demand().providers {
        match rules.nodes_for_demand(&demand) {
            Ok(_) => return Ok(()),
            Err(reason) => reasons.push(reason.to_string()),
        }
    }
    reasons.dedup();
    Err(format!("no provider can serve it: {}; see [[provider]] in dc.toml", reasons.join(", or ")))
}

pub(crate) fn demand_of_all_ranks(
    spec: &JobSpec,
    MaxSubtaskNeed { cores, mem_bytes }: MaxSubtaskNeed,
    demand: ProviderJobDemand,
) -> ProviderJobDemand {
    let pieces = u64::from(spec.options.ranks).min(spec.needs.len() as u64);
    let pieces_min = if spec.is_gang() { pieces.min(u64::from(spec.ranks_min())) } else { 1 };
    let nodes_max = if spec.is_gang() && !spec.may_span_nodes() { Some(1) } else { demand.nodes_max };
    ProviderJobDemand { pieces, pieces_min, cores, mem_bytes, nodes_max, ..demand }
}

fn could_permanent_node_help(tables: &Tables, node: NodeId, demand: &ProviderJobDemand) -> bool {
    if tables.nodes.on_demand().expiries.contains_key(&node) {
        return false;
    }
    match tables.nodes.live(node) {
        Some(live) if live.cores.core_count() > 0 => {
            live.cores.core_count() >= demand.cores && live.cores.memory_bytes() >= demand.mem_bytes
        }
        // A node that has not registered since a restart may have any size.
        _ => true,
    }
}
