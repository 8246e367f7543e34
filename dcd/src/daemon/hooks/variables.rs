//! The variables that describe a job to its prolog and epilog.

use dc_model::cluster::occupancy::{JobWaitStatus, OccupancyRecord};
use dc_model::node::gres::gpu_indices;
use dc_model::wire::StarterHost;

fn join(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(",")
}

/// The variables of the prolog, or of the epilog if `end` is set. Those of the job's user are added when a hook runs,
/// because the look-up may block.
pub fn job_variables(
    record: &OccupancyRecord,
    end: Option<JobWaitStatus>,
    host: &StarterHost,
) -> Vec<String> {
    let context = if end.is_some() { "epilog_slurmd" } else { "prolog_slurmd" };
    let mut own =
        vec![("DC_JOB_ID", record.occupancy.job.to_string()), ("SLURM_SCRIPT_CONTEXT", context.to_owned())];
    let gpus = gpu_indices(&record.occupancy.devices);
    if !gpus.is_empty() {
        let numbers = join(gpus.iter().map(u32::to_string));
        // The runtimes number GPUs in an order of their own, and MIG instances not at all.
        let id = |index: &u32| {
            let id = host.gpus.get(*index as usize).map(|gpu| gpu.id.clone()).filter(|id| !id.is_empty());
            id.filter(|id| host.prefers_gpu_uuids || id.starts_with("MIG"))
                .unwrap_or_else(|| index.to_string())
        };
        own.extend(
            ["CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES"].map(|it| (it, join(gpus.iter().map(id)))),
        );
        own.extend(["SLURM_JOB_GPUS", "GPU_DEVICE_ORDINAL"].map(|it| (it, numbers.clone())));
    }
    if let Some(JobWaitStatus { own: status, of_steps }) = end {
        own.extend([
            ("SLURM_JOB_EXIT_CODE", status.to_string()),
            ("SLURM_JOB_EXIT_CODE2", format!("{}:{}", status >> 8, status & 0x7f)),
            ("SLURM_JOB_DERIVED_EC", of_steps.to_string()),
        ]);
    }
    let is_allowed =
        |it: &&String| it.split_once('=').is_some_and(|it| dc_exec::is_allowed_hook_variable(it.0, it.1));
    let own = own.into_iter().map(|(name, value)| format!("{name}={value}"));
    own.chain(record.variables.iter().filter(is_allowed).cloned()).collect()
}
