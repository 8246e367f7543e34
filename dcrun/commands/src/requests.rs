//! What listed jobs have asked for, and their dates.

use dc_client::{ClusterError, SchedulerConnection};
use dc_model::cluster::query::detail::{JobDetail, JobDetailFilter, ResourceTotals};
use dc_model::node::gres::GPU_KIND;
use serde::Serialize;
use std::collections::BTreeMap;

/// The request of a job; for an array that of each task.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct RequestedResources {
    pub cores: u32,
    pub nodes: u32,
    pub memory_bytes: Option<u64>,
    pub gpus: u32,
    pub limit_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct JobRequest {
    pub resources: RequestedResources,
    /// What its running script or tasks hold together; else as in `resources`.
    pub held_memory_bytes: Option<u64>,
    pub held_gpus: u32,
    pub is_step: bool,
    pub submitted_ms: u64,
    pub started_ms: Option<u64>,
    pub ended_ms: Option<u64>,
}

/// Fetches the requests of the selected jobs.
pub(crate) fn fetch_requests(
    connection: &mut SchedulerConnection,
    selection: JobDetailFilter,
) -> Result<BTreeMap<u64, JobRequest>, ClusterError> {
    let mut requests = BTreeMap::new();
    connection.job_detail_pages(selection, &mut |jobs| {
        for job in jobs {
            requests.insert(job.id, request_of(&job));
        }
    })?;
    Ok(requests)
}

fn unless_zero(value: u64) -> Option<u64> {
    Some(value).filter(|value| *value > 0)
}

fn gpus_of(totals: &ResourceTotals) -> u32 {
    match totals.gres.iter().find(|(kind, _)| kind == GPU_KIND) {
        Some((_, count)) => *count,
        None => 0,
    }
}

fn request_of(job: &JobDetail) -> JobRequest {
    let request = &job.resource_request;
    let run = job.runs.first().filter(|_| !job.is_array);
    let size = &request.scheduling;
    let [cores, nodes] = request.cores_and_nodes(job.is_array, job.ranks);
    let parts = if job.runs_script() { nodes } else { job.ranks };
    let totals = request.shape.as_ref().map(|shape| shape.totals_on(nodes, cores));
    let gpus = match &totals {
        Some(totals) => gpus_of(totals),
        None => job.resources.get(GPU_KIND).unwrap_or(0).saturating_mul(parts),
    };
    let memory_bytes = totals.and_then(|totals| unless_zero(totals.mem_bytes));
    let memory_bytes = memory_bytes.or(unless_zero(size.mem_bytes.saturating_mul(parts.into())));
    let held = || job.runs.iter().filter_map(|run| run.held.as_ref());
    JobRequest {
        resources: RequestedResources {
            cores,
            nodes,
            memory_bytes,
            gpus,
            limit_ms: unless_zero(job.limit_ms),
        },
        held_memory_bytes: memory_bytes
            .map(|asked| unless_zero(held().map(|it| it.mem_bytes).sum()).unwrap_or(asked)),
        held_gpus: held().map(gpus_of).sum::<u32>().max(gpus),
        is_step: request.allocation.is_some(),
        submitted_ms: job.submitted_ms,
        started_ms: run.and_then(|run| unless_zero(run.started_ms)),
        ended_ms: run.and_then(|run| unless_zero(run.ended_ms)),
    }
}
