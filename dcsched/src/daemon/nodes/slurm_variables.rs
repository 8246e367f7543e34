//! Slurm's environment variables that depend on where a script or step runs. They are sent with each launch; the
//! submitting command sets all others.

use super::gang_nodes::GangNodes;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::node_names::node_name;
use crate::daemon::settings::DaemonSettings;
use dc_model::GresDevice;
use dc_model::SubtaskId;
use dc_model::args::encode_variable_entry;
use dc_model::cluster::RunId;
use dc_model::cluster::{MemoryRequest, ResourceRequest, ShapeRequest};
use dc_model::job::{Array, JobRecord};
use dc_model::node::gres::{GPU_KIND, SHARD_KIND, gpu_indices};
use dc_model::node::tmpdir;
use dc_model::slurm::{DC_JOB_ID_VARIABLE, DEFAULT_PARTITION, GPUS_BY_NODE_VARIABLE, format_per_node_counts};
use dc_model::syntax::hostlist;
use dc_model::wire::{AttemptLaunch, GangLaunch};
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId, ScriptNode};

/// The variable with the GPUs of a step that a task is bound to.
const STEP_GPUS: &str = "SLURM_STEP_GPUS";

type SlurmVariables = Vec<(&'static str, String)>;

pub(super) fn job_env_value<'a>(record: &'a JobRecord, name: &str) -> Option<&'a str> {
    let found = record.env.iter().find_map(|var| var.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    std::str::from_utf8(found?).ok()
}

/// Returns the Slurm environment variables for a node's name and GPUs. `list` is the name of the variable that lists
/// the GPUs.
fn slurm_node_variables(name: String, devices: &[GresDevice], list: &'static str) -> SlurmVariables {
    let mut variables = vec![("SLURM_TOPOLOGY_ADDR", name.clone()), ("SLURMD_NODENAME", name)];
    let gpus: Vec<String> = gpu_indices(devices).iter().map(u32::to_string).collect();
    if !gpus.is_empty() {
        let count = |kind| devices.iter().filter(|device| device.kind == kind).count();
        let (name, count) = match count(GPU_KIND) {
            0 => ("SLURM_SHARDS_ON_NODE", count(SHARD_KIND)),
            whole => ("SLURM_GPUS_ON_NODE", whole),
        };
        variables.extend([(name, count.to_string()), (list, gpus.join(","))]);
    }
    variables
}

/// The variables that follow from the shape that a script has got, and from its queue's default of memory.
fn shape_variables(shape: &ShapeRequest, nodes: &[ScriptNode], default: MemoryRequest) -> SlurmVariables {
    let mut variables =
        Vec::from(["SLURM_JOB_NUM_NODES", "SLURM_NNODES"].map(|name| (name, nodes.len().to_string())));
    if shape.has_task_count() {
        let tasks: u32 = nodes.iter().map(|held| held.tasks).sum();
        variables.extend(["SLURM_NTASKS", "SLURM_NPROCS"].map(|name| (name, tasks.to_string())));
    }
    let has_gpus = nodes.iter().any(|held| held.gpu_count() > 0);
    if has_gpus {
        variables
            .push((GPUS_BY_NODE_VARIABLE, format_per_node_counts(nodes.iter().map(ScriptNode::gpu_count))));
    }
    // An array may have got its limit at its submission, under another default.
    let Some(first) = nodes.first() else { return variables };
    let limit = first.mem_bytes;
    let cpus = u64::from(first.cpus.max(1));
    let memory = match default {
        _ if shape.memory != MemoryRequest::Default || limit == 0 => None,
        MemoryRequest::PerNode(bytes) => Some(("SLURM_MEM_PER_NODE", bytes.min(limit))),
        MemoryRequest::PerCpu(bytes) => Some(("SLURM_MEM_PER_CPU", bytes.min(limit / cpus))),
        MemoryRequest::PerGpu(bytes) if has_gpus => Some(("SLURM_MEM_PER_GPU", bytes)),
        _ => None,
    };
    variables.extend(memory.map(|(name, bytes)| (name, (bytes >> 20).to_string())));
    variables
}

/// The variable with the requested memory, where it may differ from the submission's: `--retry-mem` raises it, and a
/// queue's maximum for each CPU may have given the job more CPUs for the same memory.
fn requested_memory_variable(shape: &ShapeRequest, first: &ScriptNode) -> Option<(&'static str, String)> {
    let held_per_cpu = first.mem_bytes.checked_div(first.cpus.into()).unwrap_or(0);
    let (name, bytes) = match shape.memory {
        MemoryRequest::PerCpu(asked) if (1..asked).contains(&held_per_cpu) => {
            ("SLURM_MEM_PER_CPU", held_per_cpu)
        }
        _ if shape.retry_mem_permille == 0 => return None,
        MemoryRequest::PerNode(bytes) => ("SLURM_MEM_PER_NODE", bytes),
        MemoryRequest::PerCpu(bytes) => ("SLURM_MEM_PER_CPU", bytes),
        MemoryRequest::PerGpu(bytes) => ("SLURM_MEM_PER_GPU", bytes),
        MemoryRequest::Default | MemoryRequest::All => return None,
    };
    Some((name, (bytes >> 20).to_string()))
}

/// The variables that the submitting command sets from its options, by a job's present size. Empty: not requested.
fn request_variables(shape: &ShapeRequest) -> SlurmVariables {
    let count = |count: u32| if count > 0 { count.to_string() } else { String::new() };
    let gpus = |of: &dc_model::GresCounts| count(of.get(GPU_KIND).unwrap_or(0));
    let megabytes = |kind: fn(u64) -> MemoryRequest| {
        let bytes = shape.memory.bytes().filter(|bytes| shape.memory == kind(*bytes));
        bytes.map(|bytes| (bytes >> 20).to_string()).unwrap_or_default()
    };
    let gres = if shape.gres_per_node.is_empty() { String::new() } else { shape.gres_per_node.to_string() };
    vec![
        ("SLURM_CPUS_PER_TASK", count(shape.cpus_per_task)),
        ("SLURM_NTASKS_PER_NODE", count(shape.tasks_per_node)),
        ("SLURM_MEM_PER_NODE", megabytes(MemoryRequest::PerNode)),
        ("SLURM_MEM_PER_CPU", megabytes(MemoryRequest::PerCpu)),
        ("SLURM_GPUS", gpus(&shape.gpus)),
        ("SLURM_GPUS_PER_NODE", gpus(&shape.gres_per_node)),
        ("SLURM_GPUS_PER_TASK", gpus(&shape.gres_per_task)),
        (dc_model::slurm::JOB_GRES_VARIABLE, gres),
    ]
}

/// Adds environment variables at the front of a launch's entries, because the entry with an array task's index must
/// stay last.
fn prepend_variables(launch: &mut AttemptLaunch, variables: &SlurmVariables) {
    launch.args.splice(..0, variables.iter().map(|(name, value)| encode_variable_entry(name, value)));
}

/// The name of a job's queue, as Slurm's variables give it.
pub(super) fn partition_name(request: &ResourceRequest) -> String {
    match request.scheduling.queue.as_str() {
        "" => DEFAULT_PARTITION.to_owned(),
        queue => queue.to_owned(),
    }
}

/// Returns the Slurm environment variables for a job script or array task on `node`, except those already in the job
/// record.
fn slurm_script_variables(
    core: &Cluster,
    cluster_name: &str,
    view: &JobView<'_>,
    task: Option<u32>,
    number: u64,
    node: NodeId,
    record: &JobRecord,
) -> SlurmVariables {
    let id = view.id;
    let request = view.resource_request();
    let nodes = core.tables().nodes_of_script(id, task, node);

    let list = hostlist::compress(nodes.iter().map(|held| node_name(core, held.node)));
    let shape = request.shape.as_deref();
    let resized = shape.filter(|_| core.tables().is_resized(id));
    let cpus_per_task: u32 = match resized {
        Some(shape) => shape.cpus_per_task,
        None => job_env_value(record, "SLURM_CPUS_PER_TASK").and_then(|text| text.parse().ok()).unwrap_or(1),
    };
    let mut variables = vec![("SLURM_CLUSTER_NAME", cluster_name.to_owned())];
    for name in ["SLURM_JOB_ID", "SLURM_JOBID", DC_JOB_ID_VARIABLE] {
        variables.push((name, number.to_string()));
    }
    for name in ["SLURM_JOB_NODELIST", "SLURM_NODELIST", "DC_JOB_NODELIST"] {
        variables.push((name, list.clone()));
    }
    if let Some(shape) = shape {
        variables.extend(shape_variables(shape, &nodes, core.tables().queue_memory_default(id)));
    }
    // As in Slurm, a script without a number of tasks is told how many its CPUs have room for.
    let tasks = nodes.iter().map(|held| match shape {
        Some(shape) if shape.has_task_count() => held.tasks,
        _ => (held.cpus / cpus_per_task.max(1)).max(1),
    });
    let cpus_on_node = match nodes.first() {
        Some(first) => first.cpus,
        None => 1,
    };
    variables.extend([
        ("SLURM_CPUS_ON_NODE", cpus_on_node.to_string()),
        ("SLURM_JOB_CPUS_PER_NODE", format_per_node_counts(nodes.iter().map(|held| held.cpus))),
        ("SLURM_TASKS_PER_NODE", format_per_node_counts(tasks)),
        ("SLURM_JOB_PARTITION", partition_name(request)),
        ("SLURM_JOB_ACCOUNT", request.scheduling.account.clone()),
        ("SLURM_JOB_QOS", request.policy().qos_name().to_owned()),
        ("SLURM_JOB_RESERVATION", request.policy().reservation.clone()),
    ]);
    variables.retain(|(name, text)| !text.is_empty() && job_env_value(record, name).is_none());
    if let Some(shape) = resized {
        for (name, text) in request_variables(shape) {
            if job_env_value(record, name).unwrap_or_default() != text {
                variables.push((name, text));
            }
        }
    }
    if let Some(shape) = shape
        && let Some(first) = nodes.first()
        && let Some((name, text)) = requested_memory_variable(shape, first)
        && job_env_value(record, name) != Some(&text)
    {
        variables.push((name, text));
    }
    variables
}

/// Gives the launch of a script its limit on memory and its variables. Other launches stay as they are.
pub fn add_script_variables(
    core: &Cluster,
    cluster_name: &str,
    view: &JobView<'_>,
    node: NodeId,
    record: &JobRecord,
    launch: &mut AttemptLaunch,
) {
    if !view.is_script() {
        return;
    }
    let task = launch.args.last().and_then(|entry| Array::index_from_entry(entry));
    launch.resources.mem_bytes = core.tables().script_memory_limit(view.id, task, node);
    // Half a set would mislead MPI libraries, and scripts that an earlier release has submitted lack the other half.
    if job_env_value(record, "SLURM_PROCID").is_none() {
        return;
    }
    let number = view.number_of(record.options.array.as_ref(), task);
    let mut variables = slurm_script_variables(core, cluster_name, view, task, number, node, record);
    if let Some(interruption) = view.interruption(launch.subtask)
        && interruption.reruns > 0
    {
        variables.push(("SLURM_RESTART_COUNT", interruption.reruns.to_string()));
    }
    // An update may have renamed the job.
    if job_env_value(record, "SLURM_JOB_NAME") != Some(&record.name) {
        variables.push(("SLURM_JOB_NAME", record.name.clone()));
    }
    variables.extend(slurm_node_variables(
        node_name(core, node),
        &launch.resources.devices,
        "SLURM_JOB_GPUS",
    ));
    let request = view.resource_request();
    if request.has_task_allocations() || request.shape.is_some() && request.own_allocation.is_some() {
        variables.push(("DC_ALLOCATION", view.id.to_string()));
    }
    prepend_variables(launch, &variables);
}

/// Adds Slurm's step variables to each rank.
pub fn add_step_variables(
    core: &Cluster,
    id: JobId,
    node: NodeId,
    nodes: &GangNodes,
    record: &JobRecord,
    gang: &mut GangLaunch,
) {
    let Some(view) = core.tables().job(id) else { return };
    let Some(step) = &view.resource_request().step else { return };
    let layout = view.resource_request().step_layout.as_deref();
    let mut devices: Vec<GresDevice> = Vec::new();
    let mut ranks = Vec::new();
    for task in gang.ranks.iter().flatten() {
        devices.extend(task.resources.devices.iter().cloned());
        ranks.push(task.rank.to_string());
    }
    devices.sort();
    devices.dedup();
    let mut shared = slurm_node_variables(node_name(core, node), &devices, STEP_GPUS);
    shared.retain(|(name, _)| *name != STEP_GPUS);
    shared.extend([
        ("SLURM_STEP_ID", step.number.to_string()),
        ("SLURM_STEPID", step.number.to_string()),
        ("SLURM_STEP_NODELIST", nodes.hostlist.clone()),
        ("SLURM_NODEID", nodes.slurm_ids.get(&node.0).unwrap_or(&0).to_string()),
        ("SLURM_GTIDS", ranks.join(",")),
        ("SLURM_CPUS_ON_NODE", core.tables().step_cpus_on(id, node).to_string()),
    ]);
    if matches!(layout, Some(layout) if layout.may_shift_tasks) {
        let counts = nodes.task_counts.clone();
        // srun has set these for the layout that it asked for, but with --preserve-env only the first.
        shared.push(("SLURM_STEP_TASKS_PER_NODE", counts.clone()));
        if job_env_value(record, "SLURM_TASKS_PER_NODE") == job_env_value(record, "SLURM_STEP_TASKS_PER_NODE")
        {
            shared.push(("SLURM_TASKS_PER_NODE", counts));
        }
    }
    let task_count = ranks.len();
    for (local, task) in gang.ranks.iter_mut().flatten().enumerate() {
        let devices = &mut task.resources.devices;
        let gpus = devices.iter().filter(|device| device.kind == GPU_KIND).count();
        if matches!(layout, Some(layout) if layout.divides_gpus) {
            let first = local * gpus / task_count;
            let own = first..first + (gpus / task_count).max(1);
            retain_gpus(devices, |gpu| own.contains(&gpu));
        } else if let Some(mask) = step.gpu_masks.get(local % step.gpu_masks.len().max(1)) {
            // The masks are for the node with the most GPUs, and wrap around on others.
            retain_gpus(devices, |gpu| {
                (gpu..u64::BITS as usize).step_by(gpus).any(|bit| mask >> bit & 1 == 1)
            });
        }
        prepend_variables(task, &shared);
        let mut own = slurm_node_variables(String::new(), &task.resources.devices, STEP_GPUS);
        own.retain(|(name, _)| *name == STEP_GPUS);
        own.extend([("SLURM_PROCID", task.rank.to_string()), ("SLURM_LOCALID", local.to_string())]);
        prepend_variables(task, &own);
    }
}

/// Keeps the GPUs whose position among the GPUs `is_kept`, and all other devices.
fn retain_gpus(devices: &mut Vec<GresDevice>, is_kept: impl Fn(usize) -> bool) {
    let mut gpus_seen = 0;
    devices.retain(|device| {
        if device.kind != GPU_KIND {
            return true;
        }
        gpus_seen += 1;
        is_kept(gpus_seen - 1)
    });
}

/// Returns the Slurm environment variables of a running job script of user `uid`, for commands started outside of it. A
/// zero byte follows each variable. Without a `task`, `id` is any value of `SLURM_JOB_ID`.
pub fn running_script_variables(
    core: &Cluster,
    job_cache: &JobCache,
    settings: &DaemonSettings,
    uid: u32,
    typed_number: u64,
    task: Option<u32>,
) -> Option<String> {
    let RunId { job: id, mut task } =
        core.tables().task_of_number(typed_number).unwrap_or(RunId::new(JobId(typed_number), task));
    let view = core.tables().job(id).filter(|view| view.uid() == uid)?;
    let array = job_cache.array(id);
    if task.is_none()
        && let Some(array) = array
    {
        task = array.index(SubtaskId(array.count() - 1));
    }
    let node = NodeId(core.tables().placement_of(id, task)?.node);
    let described = job_cache.decoded_job(core, id)?;
    let record = &described.record;
    let number = view.number_of(array, task);
    let mut placed = slurm_script_variables(core, &settings.name, &view, task, number, node, record);
    if let Some(index) = task {
        placed.extend(["DC_ARRAY_JOB_ID", "SLURM_ARRAY_JOB_ID"].map(|name| (name, id.to_string())));
        placed.extend(["DC_ARRAY_TASK_ID", "SLURM_ARRAY_TASK_ID"].map(|name| (name, index.to_string())));
    }
    if let Some(first) = core.tables().nodes_of_script(id, task, node).first()
        && first.gpu_count() > 0
    {
        placed.push(("SLURM_GPUS_ON_NODE", first.gpu_count().to_string()));
    }
    let mut env = record.env.clone();
    tmpdir::strip_script_tmpdir(&mut env);
    let default = settings.job_tmp_dir.as_ref().map(|dir| dir.as_os_str().as_encoded_bytes());
    let directory = tmpdir::job_tmpdir(tmpdir::env_value(&env, "TMPDIR").or(default), id.0, record.uuid);
    placed.push((tmpdir::JOB_TMPDIR_VARIABLE, directory.to_string_lossy().into_owned()));
    let mut text = String::new();
    for variable in record.env.iter().filter(|variable| variable.starts_with(b"SLURM_")) {
        text += &format!("{}\0", String::from_utf8_lossy(variable));
    }
    for (name, value) in placed {
        text += &format!("{name}={value}\0");
    }
    Some(text)
}
