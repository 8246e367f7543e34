//! The variables of prolog and epilog that only the scheduler knows.

use super::slurm_variables::partition_name;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::node_names::node_name;
use dc_model::SubtaskId;
use dc_model::cluster::occupancy::Occupancy;
use dc_model::slurm::format_per_node_counts;
use dc_model::syntax::hostlist;
use dcsched_core::cluster::{Cluster, NodeId};

pub fn hook_variables(
    core: &Cluster,
    job_cache: &JobCache,
    cluster_name: &str,
    node: NodeId,
    occupancy: &Occupancy,
) -> Vec<String> {
    let Occupancy { job, task, .. } = *occupancy;
    let Some(described) = job_cache.decoded_job(core, job) else { return Vec::new() };
    let Some(view) = core.tables().job(job) else { return Vec::new() };
    let request = view.resource_request();
    let record = &described.record;
    let mut nodes: Vec<(NodeId, u32)> = if view.is_script() {
        core.tables().nodes_of_script(job, task, node).iter().map(|held| (held.node, held.cpus)).collect()
    } else {
        core.tables().nodes_in_use(job)
    };
    nodes.sort_by_cached_key(|(node, _)| {
        core.tables().node(*node).map(|view| hostlist::natural_sort_key(view.name()))
    });
    let list = hostlist::compress(nodes.iter().map(|(node, _)| node_name(core, *node)));
    let subtask = task.and_then(|index| record.options.array.as_ref()?.subtask(index));
    // A script gets its nodes before the launch that counts as its rerun.
    let reruns = view.run_count_before(subtask.unwrap_or(SubtaskId(0)));
    let name = match job_cache.name(job) {
        "" => &record.name,
        cached => cached,
    };
    let comment = request.annotations.as_ref().map(|annotations| annotations.comment.clone());
    let number = view.number_of(record.options.array.as_ref(), task);
    let variables = [
        ("SLURM_JOB_ID", number.to_string()),
        ("SLURM_JOBID", number.to_string()),
        ("SLURM_ARRAY_JOB_ID", task.map(|_| job.to_string()).unwrap_or_default()),
        ("SLURM_ARRAY_TASK_ID", task.map(|index| index.to_string()).unwrap_or_default()),
        ("SLURM_CLUSTER_NAME", cluster_name.to_owned()),
        ("SLURM_JOB_PARTITION", partition_name(request)),
        ("SLURM_JOB_ACCOUNT", request.scheduling.account.clone()),
        ("SLURM_JOB_QOS", request.policy().qos_name().to_owned()),
        ("SLURM_JOB_RESERVATION", request.policy().reservation.clone()),
        ("SLURM_JOB_CONSTRAINTS", request.policy().constraint.to_string()),
        ("SLURM_JOB_RESTART_COUNT", reruns.to_string()),
        ("SLURM_JOB_NUM_NODES", nodes.len().to_string()),
        ("SLURM_JOB_NAME", name.to_owned()),
        ("SLURM_JOB_COMMENT", comment.unwrap_or_default()),
        ("SLURM_JOB_WORK_DIR", record.work_dir()),
        ("SLURM_JOB_NODELIST", list.clone()),
        ("SLURM_NODELIST", list),
        ("SLURM_JOB_CPUS_PER_NODE", format_per_node_counts(nodes.iter().map(|(_, cpus)| *cpus))),
    ];
    let set = variables.into_iter().filter(|(_, value)| !value.is_empty());
    set.map(|(name, value)| format!("{name}={value}")).collect()
}
