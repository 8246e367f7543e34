//! The most memory that a queue allows a rank or task.

use crate::cluster::planning::demand::queue_nodes::queue_size;
use dc_job::job::JobSpec;
use dc_model::JobId;
use dc_model::cluster::MemoryRequest;
use dc_model::node::gres::GPU_KIND;
use dc_model::syntax::size::format_size;
use dcsched_state::Tables;

/// Fails if the tasks of an array without allocations need more memory than a queue allows.
pub(crate) fn check_array_memory(tables: &Tables, id: JobId, queue: usize) -> Result<(), String> {
    let memory_max = tables.queue_index.policy().queues[queue].shape_rules.memory_max;
    if memory_max == MemoryRequest::Default || !tables.is_array_of_subtasks(id) {
        return Ok(());
    }
    let Some(job) = tables.decoded_job(id) else { return Ok(()) };
    // All tasks need the same.
    check_subtask_memory(tables, job.spec(), 1, queue)
}

/// The memory that a queue's `memory_max` allows on a node to so many ranks with so many cores each.
pub(crate) fn memory_max_of_ranks(
    tables: &Tables,
    spec: &JobSpec,
    queue: usize,
    ranks: u32,
    cores: u32,
) -> Option<u64> {
    let policy = tables.queue_index.policy();
    let gpus = spec.options.resources.get(GPU_KIND).unwrap_or(1);
    let mut cpus = u64::from(cores);
    if policy.counts_threads {
        let sizes = &queue_size(tables, queue).distinct_sizes;
        cpus *= u64::from(sizes.keys().map(|size| size.threads_per_core).max().unwrap_or(1));
    }
    let ranks = u64::from(ranks);
    policy.queues[queue].shape_rules.memory_max_bytes(cpus.saturating_mul(ranks), u64::from(gpus) * ranks)
}

/// Fails if one of a job's first `count` subtasks asks for more memory than a queue allows.
pub(crate) fn check_subtask_memory(
    tables: &Tables,
    spec: &JobSpec,
    count: usize,
    queue: usize,
) -> Result<(), String> {
    for need in spec.needs.iter().take(count) {
        if need.mem_bytes > 0
            && let Some(allowed_bytes) = memory_max_of_ranks(tables, spec, queue, 1, need.cores)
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
