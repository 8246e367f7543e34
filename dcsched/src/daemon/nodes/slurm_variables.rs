//! Slurm's environment variables that depend on where a script or step runs. They are sent with each launch; the
//! submitting command sets all others.

use crate::daemon::Daemon;
use dc_job::job::launch_order;
use dc_model::GresDevice;
use dc_model::args::encode_variable_entry;
use dc_model::cluster::{MemoryRequest, ShapeRequest};
use dc_model::job::{Array, JobRecord};
use dc_model::node::gres::{GPU_KIND, SHARD_KIND, gpu_indices};
use dc_model::node::tmpdir;
use dc_model::slurm::{
    DC_JOB_ID_VARIABLE, DEFAULT_PARTITION, GPUS_BY_NODE_VARIABLE, format_per_node_counts, job_id,
};
use dc_model::syntax::hostlist;
use dc_model::wire::{AttemptLaunch, GangLaunch};
use dcsched_core::cluster::{JobId, NodeId, ScriptNode};

/// The variable with the GPUs of a step that a task is bound to.
const STEP_GPUS: &str = "SLURM_STEP_GPUS";

type SlurmVariables = Vec<(&'static str, String)>;

fn job_env_value<'a>(record: &'a JobRecord, name: &str) -> Option<&'a str> {
    let found = record.env.iter().find_map(|var| var.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    std::str::from_utf8(found?).ok()
}

/// Returns the Slurm environment variables for a node's name and GPUs. `list` is the name of the variable that lists
/// the GPUs.
fn slurm_node_variables(name: String, devices: &[GresDevice], list: &'static str) -> SlurmVariables {
    let mut variables = vec![("SLURM_TOPOLOGY_ADDR", name.clone()), ("SLURMD_NODENAME", name)];
    let gpus: Vec<String> = gpu_indices(devices).iter().map(u32::to_string).collect();
    if !gpus.is_empty() {
        let count = |kind| devices.iter().filter(|it| it.kind == kind).count();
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
        Vec::from(["SLURM_JOB_NUM_NODES", "SLURM_NNODES"].map(|it| (it, nodes.len().to_string())));
    if shape.has_task_count() {
        let tasks: u32 = nodes.iter().map(|it| it.tasks).sum();
        variables.extend(["SLURM_NTASKS", "SLURM_NPROCS"].map(|it| (it, tasks.to_string())));
    }
    let has_gpus = nodes.iter().any(|it| it.gpu_count() > 0);
    if has_gpus {
        variables
            .push((GPUS_BY_NODE_VARIABLE, format_per_node_counts(nodes.iter().map(ScriptNode::gpu_count))));
    }
    // An array may have got its limit at its submission, under another default.
    let (limit, cpus) = nodes.first().map_or((0, 1), |it| (it.mem_bytes, u64::from(it.cpus.max(1))));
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

impl Daemon {
    /// Returns the Slurm environment variables for a job script or array task on `node`, except those already in the
    /// job record.
    fn slurm_script_variables(
        &self,
        (id, task): (JobId, Option<u32>),
        node: NodeId,
        record: &JobRecord,
    ) -> SlurmVariables {
        let (nodes, number) =
            (self.core.allocations().nodes_of_script(id, task, node), job_id(id, task).to_string());
        let list = hostlist::compress(nodes.iter().map(|it| self.node_name(it.node)));
        let shape = self.core.jobs().get(id).and_then(|view| view.resource_request().shape.as_deref());
        let resized = shape.filter(|_| self.core.jobs().is_resized(id));
        let submitted = || job_env_value(record, "SLURM_CPUS_PER_TASK")?.parse().ok();
        let each: u32 = resized.map(|it| it.cpus_per_task).or_else(submitted).unwrap_or(1);
        let mut variables = vec![("SLURM_CLUSTER_NAME", self.settings.name.clone())];
        variables
            .extend(["SLURM_JOB_ID", "SLURM_JOBID", DC_JOB_ID_VARIABLE].map(|name| (name, number.clone())));
        variables.extend(
            ["SLURM_JOB_NODELIST", "SLURM_NODELIST", "DC_JOB_NODELIST"].map(|name| (name, list.clone())),
        );
        // As in Slurm, a script without a number of tasks is told how many its CPUs have room for.
        let tasks = nodes.iter().map(|it| match shape.is_some_and(ShapeRequest::has_task_count) {
            true => it.tasks,
            false => (it.cpus / each.max(1)).max(1),
        });
        if let Some(shape) = shape {
            variables.extend(shape_variables(
                shape,
                &nodes,
                self.core.allocations().queue_memory_default(id),
            ));
        }
        variables.extend([
            ("SLURM_CPUS_ON_NODE", nodes.first().map_or(1, |it| it.cpus).to_string()),
            ("SLURM_JOB_CPUS_PER_NODE", format_per_node_counts(nodes.iter().map(|it| it.cpus))),
            ("SLURM_TASKS_PER_NODE", format_per_node_counts(tasks)),
        ]);
        if let Some(wants) = self.core.jobs().get(id).map(|view| view.resource_request()) {
            variables.extend([
                (
                    "SLURM_JOB_PARTITION",
                    Some(&*wants.scheduling.queue)
                        .filter(|it| !it.is_empty())
                        .unwrap_or(DEFAULT_PARTITION)
                        .to_owned(),
                ),
                ("SLURM_JOB_ACCOUNT", wants.scheduling.account.clone()),
                ("SLURM_JOB_QOS", wants.policy().qos_name().to_owned()),
                ("SLURM_JOB_RESERVATION", wants.policy().reservation.clone()),
            ]);
        }
        variables.retain(|(name, text)| !text.is_empty() && job_env_value(record, name).is_none());
        if let Some(shape) = resized {
            let changed = request_variables(shape).into_iter();
            let changed =
                changed.filter(|(name, text)| job_env_value(record, name).unwrap_or_default() != text);
            variables.extend(changed);
        }
        let memory =
            shape.zip(nodes.first()).and_then(|(shape, first)| requested_memory_variable(shape, first));
        variables.extend(memory.filter(|(name, text)| job_env_value(record, name) != Some(text)));
        variables
    }

    pub(crate) fn add_script_variables(
        &self,
        id: JobId,
        node: NodeId,
        record: &JobRecord,
        launch: &mut AttemptLaunch,
    ) {
        let task = launch.args.last().and_then(|entry| Array::index_from_entry(entry));
        if self.core.jobs().get(id).is_some_and(|view| view.is_script()) {
            launch.resources.mem_bytes = self.core.allocations().script_memory_limit(id, task, node);
        }
        // Half a set would mislead MPI libraries, and scripts that an earlier release has submitted lack the other half.
        if self.core.jobs().get(id).is_some_and(|view| view.is_script())
            && job_env_value(record, "SLURM_PROCID").is_some()
        {
            let mut variables = self.slurm_script_variables((id, task), node, record);
            let reruns = self
                .core
                .jobs()
                .get(id)
                .and_then(|view| view.interruption(launch.subtask))
                .map(|it| it.reruns);
            variables.extend(reruns.filter(|it| *it > 0).map(|it| ("SLURM_RESTART_COUNT", it.to_string())));
            variables.extend(slurm_node_variables(
                self.node_name(node),
                &launch.resources.devices,
                "SLURM_JOB_GPUS",
            ));
            let request = self.core.jobs().get(id).map(|view| view.resource_request());
            if request.is_some_and(|it| {
                it.has_task_allocations() || it.shape.is_some() && it.own_allocation.is_some()
            }) {
                variables.push(("DC_ALLOCATION", id.to_string()));
            }
            prepend_variables(launch, &variables);
        }
    }

    /// Adds Slurm's step variables to each rank. `nodes` has the node of each task.
    pub(crate) fn add_step_variables(
        &self,
        id: JobId,
        node: NodeId,
        nodes: &[NodeId],
        record: &JobRecord,
        gang: &mut GangLaunch,
    ) {
        let Some(step) = self.core.jobs().get(id).and_then(|view| view.resource_request().step.as_ref())
        else {
            return;
        };
        let layout = self.core.jobs().get(id).and_then(|view| view.resource_request().step_layout.as_deref());
        let runs =
            layout.filter(|it| it.may_shift_tasks).map(|_| dc_model::task_layout::runs_on_nodes(nodes));
        let (mut nodes, tasks) = (launch_order::distinct_nodes(nodes), || gang.ranks.iter().flatten());
        if job_env_value(record, "SLURM_DISTRIBUTION") == Some("arbitrary") {
            nodes.sort_by_cached_key(|node| {
                self.core.nodes().get(*node).map(|it| hostlist::natural_sort_key(it.name()))
            });
        }
        let mut devices: Vec<GresDevice> = tasks().flat_map(|task| task.resources.devices.clone()).collect();
        devices.sort();
        devices.dedup();
        let mut shared = slurm_node_variables(self.node_name(node), &devices, STEP_GPUS);
        shared.retain(|(name, _)| *name != STEP_GPUS);
        shared.extend([
            ("SLURM_STEP_ID", step.number.to_string()),
            ("SLURM_STEPID", step.number.to_string()),
            ("SLURM_STEP_NODELIST", hostlist::compress(nodes.iter().map(|node| self.node_name(*node)))),
            ("SLURM_NODEID", nodes.iter().position(|it| *it == node).unwrap_or(0).to_string()),
            ("SLURM_GTIDS", tasks().map(|task| task.rank.to_string()).collect::<Vec<_>>().join(",")),
            ("SLURM_CPUS_ON_NODE", self.core.allocations().step_cpus_on(id, node).to_string()),
        ]);
        if let Some(counts) = runs.map(|runs| format_per_node_counts(dc_model::slurm::tasks_per_node(&runs)))
        {
            // srun has set these for the layout that it asked for, but with --preserve-env only the first.
            let names = ["SLURM_STEP_TASKS_PER_NODE", "SLURM_TASKS_PER_NODE"];
            let own =
                names.iter().filter(|name| job_env_value(record, name) == job_env_value(record, names[0]));
            shared.extend(own.map(|name| (*name, counts.clone())));
        }
        let task_count = tasks().count();
        for (local, task) in gang.ranks.iter_mut().flatten().enumerate() {
            let gpus = task.resources.devices.iter().filter(|it| it.kind == GPU_KIND).count();
            if layout.is_some_and(|it| it.divides_gpus) {
                let first = local * gpus / task_count;
                let own = first..first + (gpus / task_count).max(1);
                let mut is_own = (0..gpus).map(|gpu| own.contains(&gpu));
                task.resources.devices.retain(|it| it.kind != GPU_KIND || is_own.next() == Some(true));
            } else if let Some(mask) = step.gpu_masks.get(local % step.gpu_masks.len().max(1)) {
                // The masks are for the node with the most GPUs, and wrap around on others.
                let mut bits = (0..gpus)
                    .map(|gpu| (gpu..u64::BITS as usize).step_by(gpus).any(|bit| mask >> bit & 1 == 1));
                task.resources.devices.retain(|device| device.kind != GPU_KIND || bits.next() == Some(true));
            }
            prepend_variables(task, &shared);
            let mut own = slurm_node_variables(String::new(), &task.resources.devices, STEP_GPUS);
            own.retain(|(name, _)| *name == STEP_GPUS);
            own.extend([("SLURM_PROCID", task.rank.to_string()), ("SLURM_LOCALID", local.to_string())]);
            prepend_variables(task, &own);
        }
    }

    /// Returns the Slurm environment variables of a running job script, for commands started outside of it. A zero byte
    /// follows each variable.
    pub(crate) fn running_script_variables(
        &mut self,
        uid: u32,
        id: JobId,
        task: Option<u32>,
    ) -> Result<String, String> {
        let is_own = self.core.jobs().get(id).is_some_and(|view| view.uid() == uid);
        let at = self.core.jobs().placement_of(id, task).filter(|_| is_own).map(|at| at.node);
        let found = at.and_then(|node| Some((node, self.job_cache.decoded_job(&self.core, id)?)));
        let (node, described) = found.ok_or("Invalid job id specified")?;
        let stored = described.record.env.iter().filter(|var| var.starts_with(b"SLURM_"));
        let stored = stored.map(|var| String::from_utf8_lossy(var) + "\0");
        let mut placed = self.slurm_script_variables((id, task), node, &described.record);
        let gpus = self
            .core
            .allocations()
            .nodes_of_script(id, task, node)
            .first()
            .map(ScriptNode::gpu_count)
            .filter(|count| *count > 0);
        placed.extend(gpus.map(|count| ("SLURM_GPUS_ON_NODE", count.to_string())));
        let mut env = described.record.env.clone();
        tmpdir::strip_script_tmpdir(&mut env);
        let default = self.settings.job_tmp_dir.as_ref().map(|dir| dir.as_os_str().as_encoded_bytes());
        let directory =
            tmpdir::job_tmpdir(tmpdir::env_value(&env, "TMPDIR").or(default), id, described.record.uuid);
        placed.push((tmpdir::JOB_TMPDIR_VARIABLE, directory.to_string_lossy().into_owned()));
        Ok(stored.chain(placed.iter().map(|(name, value)| format!("{name}={value}\0").into())).collect())
    }
}
