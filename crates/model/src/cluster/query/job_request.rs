//! What a job has asked for, and its dates. These are the details that dcqueue shows, and are much quicker to send for a
//! long queue than all details.

use super::detail::{JobDetail, ResourceTotals};
use crate::node::gres::GPU_KIND;
use serde::{Deserialize, Serialize};

/// The resources of an array are those of each task.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobRequest {
    pub queue: String,
    pub account: String,
    pub cores: u32,
    pub nodes: u32,
    pub memory_bytes: Option<u64>,
    pub gpus: u32,
    pub limit_ms: Option<u64>,
    /// The memory that the running script or tasks hold together, or else `memory_bytes`.
    pub held_memory_bytes: Option<u64>,
    pub held_gpus: u32,
    pub is_step: bool,
    pub submitted_ms: u64,
    pub started_ms: Option<u64>,
    pub ended_ms: Option<u64>,
}

impl JobRequest {
    /// The details of an array do not tell when it has started and ended as a whole.
    #[must_use]
    pub fn from_detail(job: &JobDetail) -> Self {
        let request = &job.resource_request;
        let [cores, nodes] = request.cores_and_nodes(job.is_array);
        let parts = if job.runs_script() { nodes } else { job.ranks };
        let mut gpus = job.resources.get(GPU_KIND).unwrap_or(0).saturating_mul(parts);
        let mut memory_bytes = unless_zero(request.scheduling.mem_bytes.saturating_mul(parts.into()));
        if let Some(shape) = &request.shape {
            let totals = shape.totals_on(nodes, cores);
            gpus = gpus_of(&totals);
            memory_bytes = unless_zero(totals.mem_bytes).or(memory_bytes);
        }
        let mut held_bytes: u64 = 0;
        let mut held_gpus: u32 = 0;
        for held in job.runs.iter().flat_map(|run| &run.held) {
            held_bytes = held_bytes.saturating_add(held.mem_bytes);
            held_gpus = held_gpus.saturating_add(gpus_of(held));
        }
        let run = if job.is_array { None } else { job.runs.first() };
        Self {
            queue: request.scheduling.queue.clone(),
            account: request.scheduling.account.clone(),
            cores,
            nodes,
            memory_bytes,
            gpus,
            limit_ms: unless_zero(job.limit_ms),
            held_memory_bytes: memory_bytes.map(|asked| unless_zero(held_bytes).unwrap_or(asked)),
            held_gpus: held_gpus.max(gpus),
            is_step: request.allocation.is_some(),
            submitted_ms: job.submitted_ms,
            started_ms: run.and_then(|run| unless_zero(run.started_ms)),
            ended_ms: run.and_then(|run| unless_zero(run.ended_ms)),
        }
    }
}

fn unless_zero(value: u64) -> Option<u64> {
    if value > 0 { Some(value) } else { None }
}

fn gpus_of(totals: &ResourceTotals) -> u32 {
    match totals.gres.iter().find(|(kind, _)| kind == GPU_KIND) {
        Some((_, count)) => *count,
        None => 0,
    }
}
