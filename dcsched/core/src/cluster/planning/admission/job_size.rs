//! The size of a submitted job, as limits, priorities and predictions count it.

use super::shape::{amounts_at_start, expected_shape};
use crate::cluster::planning::demand::queue_nodes::queue_size;
use crate::cluster::planning::demand::shape::submitted_demand;
use crate::cluster::planning::submission::JobSubmission;
use dc_model::cluster::ResourceRequest;
use dc_model::job::JobOptions;
use dcsched_policy::{JobDemand, QueuedAmounts};
use dcsched_state::Tables;
use std::sync::Arc;

/// What a job would count against the site's limits.
pub(crate) fn demand_on_limits(tables: &Tables, job: &JobSubmission, queue: usize) -> JobDemand {
    let submitted = match &job.decoded.spec().options.array {
        Some(array) => array.count().into(),
        None => 1,
    };
    let queued = QueuedAmounts::of_request(&job.resource_request, job.record.len(), submitted);
    JobDemand { queued, at_start: amounts_at_start(tables, job, queue) }
}

/// Writes the job's size into its scheduling info.
pub(crate) fn fill_job_size(tables: &Tables, job: &mut JobSubmission, queue: usize) {
    let spec = job.decoded.spec();
    let options = &spec.options;
    let request = &mut *job.resource_request;
    let scheduling = &mut request.scheduling;
    scheduling.subtasks = spec.needs.len() as u32;
    scheduling.cells = 0;
    scheduling.longest = 0;
    scheduling.mem_bytes = 0;
    let mut widest_cores = 1;
    let mut all_cores = 0u32;
    for need in &spec.needs {
        widest_cores = need.cores.max(widest_cores);
        all_cores = all_cores.saturating_add(need.cores);
        let per_core = need.cells.div_ceil(need.cores.max(1).into());
        scheduling.cells = scheduling.cells.saturating_add(per_core.saturating_mul(need.cores.into()));
        scheduling.longest = scheduling.longest.max(per_core);
        scheduling.mem_bytes = scheduling.mem_bytes.max(need.mem_bytes);
    }
    let ranks = match request.ranks_max {
        Some(ranks_max) if options.items.is_some() => ranks_max,
        _ => options.ranks,
    };
    scheduling.cores = all_cores.min(widest_cores.saturating_mul(ranks));
    let whole_node = queue_size(tables, queue).smallest_node_cores;
    let cores_per_node = if request.nodes.exclusive { whole_node.max(widest_cores) } else { widest_cores };
    scheduling.cores_min = cores_per_node.saturating_mul(request.nodes.nodes_min.max(1));
    if spec.is_gang() && !options.oversubscribe {
        scheduling.cores_min = scheduling.cores_min.max(scheduling.cores);
    }
    fill_size_of_shape(tables, request, options, queue);
}

/// Writes the size of a script's expected shape into its scheduling info and its allocation.
fn fill_size_of_shape(tables: &Tables, request: &mut ResourceRequest, options: &JobOptions, queue: usize) {
    let Some(demand) = submitted_demand(tables, request, queue) else { return };
    let shape = expected_shape(tables, request, &demand, queue);
    let cores = shape.iter().fold(0u32, |sum, node| sum.saturating_add(node.cores));
    let shapes_at_once = match request.ranks_max {
        _ if request.own_allocation.is_some() => 1,
        Some(throttle) if options.array.is_some() => throttle,
        _ => options.ranks,
    };
    let scheduling = &mut request.scheduling;
    scheduling.cores_min = cores;
    scheduling.cores = cores.saturating_mul(shapes_at_once);
    // Each run of the script counts as one cell on each of its cores.
    scheduling.cells = u64::from(scheduling.subtasks) * u64::from(cores);
    if request.shape.is_none() {
        return;
    }
    scheduling.mem_bytes = shape.iter().map(|node| node.mem_bytes).max().unwrap_or(0);
    let Some(allocation) = request.own_allocation.as_mut().map(Arc::make_mut) else {
        request.nodes.nodes_min = shape.len() as u32;
        return;
    };
    let widest = shape.iter().max_by_key(|node| node.cores);
    allocation.nodes.nodes_min = shape.len() as u32;
    allocation.cores = match widest {
        Some(node) if !demand.request.is_exclusive => node.cores,
        _ => 0,
    };
    allocation.resources = widest.map(|node| node.gres.clone()).unwrap_or_default();
}
