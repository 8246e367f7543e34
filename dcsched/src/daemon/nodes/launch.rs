//! What the scheduler adds to the orders that open a starter and launch ranks, and which of them wait for the journal.

use super::hello::{HelloSettings, ScriptMemoryLimit, encode_starter_hello};
use super::silence::look_interval_of;
use super::starters::FRAME_BYTES_MAX;
use crate::daemon::jobs::job_cache::DecodedJob;
use crate::daemon::settings::DaemonSettings;
use dc_model::cluster::{ClusterRecord, MoveNote, ToNode};
use dc_model::node::gres::gpu_indices;
use dc_model::wire::{AttemptLaunch, GangLaunch, ScriptMemory, StarterPlacement};
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId};
use tracing::error;

/// Upper bound on the encoded size of a gang's rank, without its arguments.
const GANG_RANK_BYTES_MAX: usize = 4096;

fn script_memory_limit(core: &Cluster, view: &JobView<'_>, node: NodeId) -> ScriptMemoryLimit {
    let request = view.resource_request();
    let script = match request.allocation.and_then(|id| core.tables().job(id)) {
        Some(script) if script.is_script() && script.job().is_some() => script,
        _ if view.is_script() => return ScriptMemoryLimit::Own,
        // Ranks with a request are placed within the maximum, and keep their memory if it is lowered.
        None if request.allocation.is_none() && request.scheduling.mem_bytes == 0 => {
            let joint_bytes = core.tables().queue_memory_max_per_node(view.id);
            return ScriptMemoryLimit::OfQueue { joint_bytes };
        }
        _ => return ScriptMemoryLimit::None,
    };
    let task = request.parent_task();
    let bytes = core.tables().script_memory_limit(script.id, task, node);
    let own_bytes = match &request.step {
        Some(step) => step.mem_bytes,
        None => 0,
    };
    let cpus = core.tables().bound_cpus_of_script(script.id, task, node);
    let task_key = task.map(|index| ScriptMemory::task_key(index, &cpus));
    ScriptMemoryLimit::OfParent(ScriptMemory { script: script.uuid(), task_key, bytes }, own_bytes)
}

/// Builds the message that has a node start a job's starter. `is_first` means the job's first starter on this node.
pub fn open_message(
    core: &Cluster,
    settings: &DaemonSettings,
    view: &JobView<'_>,
    described: &DecodedJob,
    node: NodeId,
    is_first: bool,
    place: Option<StarterPlacement>,
) -> ToNode {
    let memory = script_memory_limit(core, view, node);
    let hello_settings = HelloSettings {
        tmp_dir: settings.job_tmp_dir.as_deref(),
        grace_max_ms: settings.grace_max_ms,
        silence_look_ms: look_interval_of(core, view),
    };
    ToNode::Open {
        job: view.uuid(),
        id: view.id.0,
        uid: view.uid(),
        record: dc_spool::job::encode(&described.record.abridged_for_node()),
        hello: encode_starter_hello(
            &described.record,
            &described.inputs,
            is_first,
            place,
            memory,
            hello_settings,
        ),
    }
}

/// Gives an array's task the time limit that an update or a gap has set.
pub fn apply_task_time_limit(core: &Cluster, view: &JobView<'_>, launch: &mut AttemptLaunch) {
    let own = core.tables().own_task_limit_s(view.id, launch.subtask);
    let seconds = own.or(view.resource_request().task_time_s).or(launch.resources.time_limit_s);
    launch.resources.time_limit_s = seconds.filter(|seconds| *seconds > 0);
}

/// Gives a rank that has no request for memory the limit of its queue. Inside a script, that of the script holds.
pub fn limit_to_memory_max(core: &Cluster, job: JobId, node: NodeId, launch: &mut AttemptLaunch) {
    let gpus = gpu_indices(&launch.resources.devices).len() as u64;
    if launch.resources.mem_bytes == 0
        && let Some(bytes) = core.tables().queue_memory_max(job, node, launch.cores.max(1), gpus)
        && !matches!(core.tables().job(job), Some(view) if view.resource_request().allocation.is_some())
    {
        launch.resources.mem_bytes = bytes;
    }
}

/// Whether a gang's launch fits into one frame. Logs an error if it does not.
pub fn fits_into_frame(job: JobId, gang: &GangLaunch) -> bool {
    let mut bytes = 0;
    for launch in gang.ranks.iter().flatten() {
        bytes += GANG_RANK_BYTES_MAX + launch.args.iter().map(|arg| arg.len() + 4).sum::<usize>();
    }
    if bytes > FRAME_BYTES_MAX {
        error!(%job, bytes, "the ranks of an MPI job do not fit into one message: it cannot be launched");
    }
    bytes <= FRAME_BYTES_MAX
}

/// The job whose starters must not be sent anything before this decision is durable.
pub fn job_that_awaits<'a>(core: &'a Cluster, decision: &ClusterRecord) -> Option<JobView<'a>> {
    match decision {
        // After a crash that lost this record, the new run would be stopped too.
        ClusterRecord::Requeued { job } => core.tables().job(*job),
        // Without these the stop would count as a failure of an MPI job.
        ClusterRecord::Changed { job, change } if change.requeue => core.tables().job(*job),
        ClusterRecord::Preempted { job, .. }
        | ClusterRecord::MoveNoted { job, note: MoveNote::GapTaken { .. } | MoveNote::Stopped { .. } } => {
            core.tables().job(*job)
        }
        _ => None,
    }
}
