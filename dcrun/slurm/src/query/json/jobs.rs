//! Jobs and steps as `squeue --json` and `scontrol --json show job` print them.

use super::super::job::{SlurmJobRow, SlurmStepRow};
use super::super::job_fields::{format_job_gres, is_batch_script};
use super::super::scontrol_details::format_held_devices;
use super::super::squeue::{first_run, step_id};
use super::super::state::{PENDING, SlurmJobState};
use super::super::{partition_name, values};
use super::{date, exit_code, limit_minutes, number, object, set, text, unset};
use dc_model::cluster::query::detail::HeldNode;
use dc_model::cluster::{Hold, MemoryRequest};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Names devices as a current Slurm does: `gres/gpu:2`, not `gres:gpu:2`.
fn devices(field: String) -> String {
    text(field).replace("gres:", "gres/")
}

/// What the job holds on each of its nodes. Of a job that has ended only their names are known.
fn held_nodes(job: &SlurmJobRow) -> Vec<HeldNode> {
    let by_name: BTreeMap<_, _> = job.run.held_nodes.iter().map(|node| (&node.name, node)).collect();
    let held = |name: &String| match by_name.get(name) {
        Some(node) => HeldNode::clone(node),
        None => HeldNode { name: name.clone(), ..HeldNode::default() },
    };
    job.run.nodes.iter().map(held).collect()
}

fn is_exclusive(job: &SlurmJobRow) -> bool {
    job.field_text('h') == "NO"
}

fn resources(job: &SlurmJobRow, held: &[HeldNode]) -> Value {
    if held.is_empty() {
        return serde_json::json!({});
    }
    let cpus = job.totals().cpus;
    let cpus_per_core = (cpus / job.run.cores.max(1)).max(1);
    let mut allocation = Vec::new();
    for (index, node) in held.iter().enumerate() {
        let cores: BTreeSet<_> = node.cpu_ids.iter().map(|cpu| cpu / cpus_per_core).collect();
        let cores: Vec<_> =
            cores.iter().map(|core| object! { "index" => core, "status" => ["ALLOCATED"] }).collect();
        // The scheduler does not list what steps have of a node, so all that is held counts as used.
        allocation.push(object! {
            "cpus/count" => node.cpu_ids.len(),
            "cpus/used" => node.cpu_ids.len(),
            "index" => index,
            "memory/allocated" => node.mem_bytes >> 20,
            "memory/used" => node.mem_bytes >> 20,
            "name" => node.name,
            "sockets" => [object! { "index" => 0, "cores" => cores }],
        });
    }
    object! {
        "cpus" => cpus,
        "nodes/allocation" => allocation,
        "nodes/count" => held.len(),
        "nodes/list" => job.node_list(),
        "nodes/select_type" => [if is_exclusive(job) { "RESERVED" } else { "ONE_ROW" }],
        "nodes/whole" => is_exclusive(job),
        "select_type" => ["CORE", "MEMORY"],
        "threads_per_core" => unset(),
    }
}

fn mail_events(job: &SlurmJobRow) -> Vec<String> {
    let Some(notes) = &job.detail.resource_request.annotations else { return Vec::new() };
    let renamed = |word: &str| match (word, word.strip_prefix("TIME_LIMIT_")) {
        (_, Some(percent)) => format!("TIME={percent}%"),
        ("TIME_LIMIT", _) => "TIME=100%".to_owned(),
        ("INVALID_DEPEND", _) => "INVALID_DEPENDENCY".to_owned(),
        _ => word.to_owned(),
    };
    notes.mail_on.to_string().split_terminator(',').map(renamed).collect()
}

/// A job as `--only-job-state` shows it.
pub(crate) fn job_state(job: &SlurmJobRow) -> Value {
    object! { "job_id" => job.display_id(), "state" => [job.state.long_name] }
}

pub(crate) fn job(job: &SlurmJobRow) -> Value {
    let detail = &job.detail;
    let run = &job.run;
    let user = values::look_up_user(detail.uid);
    let request = &detail.resource_request;
    let totals = job.totals();
    let field = |letter| text(job.field_text(letter));
    let (per_cpu, per_node) = match job.shape().map(|shape| &shape.memory) {
        Some(MemoryRequest::PerCpu(bytes)) => (Some(*bytes), None),
        _ => (None, Some(job.memory_request().1 >> 20)),
    };
    let stdin = text(job.stream_path(|files| &files.stdin));
    let stdout = text(job.stream_path(|files| &files.stdout));
    let stderr = text(job.stream_path(|files| &files.stderr));
    let mail_user = match &request.annotations {
        Some(notes) => notes.mail_user.as_str(),
        None => "",
    };
    let tasks_per_node = match job.shape() {
        Some(shape) => shape.tasks_per_node,
        None => 0,
    };
    let held = held_nodes(job);
    let mut gres_detail = Vec::new();
    if held.iter().any(|node| !node.devices.is_empty()) {
        gres_detail.extend(held.iter().map(format_held_devices));
    }
    let cpus_per_gpu = match job.shape() {
        Some(shape) if shape.cpus_per_gpu > 0 => format!("gres/gpu:{}", shape.cpus_per_gpu),
        _ => String::new(),
    };
    let memory_per_gpu = match job.shape().map(|shape| shape.memory) {
        Some(MemoryRequest::PerGpu(bytes)) => format!("gres/gpu:{}", bytes >> 20),
        _ => String::new(),
    };
    let code = exit_code(&job.state.format_exit_code(run.status, run.signal));
    object! {
        "account" => field('a'),
        "accrue_time" => date(job.eligible_ms()),
        "array_job_id" => set(if detail.is_array { detail.id } else { 0 }),
        "array_max_tasks" => set(job.array_throttle().unwrap_or(0)),
        "array_task_id" => number(job.single_task_index()),
        "array_task_string" => job.format_tasks().filter(|_| job.single_task_index().is_none()).unwrap_or_default(),
        "batch_flag" => is_batch_script(job),
        "batch_host" => job.first_node(),
        "billable_tres" => number(totals.billing.map(|cores| cores as f64)),
        "cluster" => job.setup.name,
        "command" => field('o'),
        "comment" => field('k'),
        "contiguous" => job.nearness().is_contiguous,
        "cpus" => set(totals.cpus),
        "cpus_per_task" => number(job.task_counts().map(|it| it.1)),
        "cpus_per_tres" => cpus_per_gpu,
        "current_working_directory" => field('Z'),
        "deadline" => date(0),
        "dependency" => field('E'),
        "derived_exit_code" => exit_code("0:0"),
        "eligible_time" => date(job.eligible_ms()),
        "end_time" => date(job.end_ms()),
        "excluded_nodes" => field('x'),
        "exit_code" => code,
        "features" => field('f'),
        "gres_detail" => gres_detail,
        "group_id" => user.gid,
        "group_name" => user.group,
        "het_job_id" => set(0),
        "het_job_offset" => set(0),
        "hold" => request.waits.held != Hold::No,
        "job_id" => job.raw_id(),
        "job_resources" => resources(job, &held),
        "job_state" => [job.state.long_name],
        "licenses" => field('W'),
        "licenses_allocated" => if job.state == PENDING { String::new() } else { field('W') },
        "mail_type" => mail_events(job),
        "mail_user" => mail_user,
        "max_nodes" => number(job.shape().map(|it| it.nodes_max).filter(|most| *most < u32::MAX)),
        "maximum_switch_wait_time" => job.nearness().switch_wait_s.unwrap_or(0),
        "memory_per_cpu" => number(per_cpu.map(|bytes| bytes >> 20)),
        "memory_per_node" => number(per_node),
        "memory_per_tres" => memory_per_gpu,
        "minimum_cpus_per_node" => set(job.cpus_per_node_min()),
        "name" => detail.name,
        "nice" => request.nice,
        "node_count" => set(job.node_count()),
        "nodes" => job.node_list(),
        "partition" => job.partitions(),
        "priority" => set(job.priority()),
        "profile" => ["NOT_SET"],
        "qos" => field('q'),
        "requeue" => !request.no_requeue,
        "required_nodes" => field('n'),
        "required_switches" => job.nearness().switches_max,
        "restart_cnt" => run.restarts,
        "resv_name" => field('v'),
        "scheduled_nodes" => job.expected_node_list(),
        "shared" => if is_exclusive(job) { vec!["none"] } else { Vec::new() },
        "standard_error" => stderr,
        "standard_input" => stdin,
        "standard_output" => stdout,
        "start_time" => date(job.start_ms()),
        "state_description" => "",
        "state_reason" => job.reason(),
        "stderr_expanded" => stderr,
        "stdin_expanded" => stdin,
        "stdout_expanded" => stdout,
        "submit_time" => date(detail.submitted_ms),
        "tasks" => number(job.task_counts().map(|it| it.0)),
        "tasks_per_node" => set(tasks_per_node),
        "tasks_per_tres" => number(job.shape().map(|it| it.tasks_per_gpu).filter(|tasks| *tasks > 0)),
        "time_limit" => limit_minutes(detail.limit_ms),
        "time_minimum" => set(request.time_min_ns.unwrap_or(0).div_ceil(60_000_000_000)),
        "tres_alloc_str" => if job.state == PENDING { String::new() } else { job.format_tres() },
        "tres_per_job" => devices(format_job_gres(job.shape().map(|it| &it.gpus))),
        "tres_per_node" => devices(job.field_text('b')),
        "tres_per_task" => devices(format_job_gres(job.shape().map(|it| &it.gres_per_task))),
        "tres_req_str" => job.format_tres(),
        "user_id" => detail.uid,
        "user_name" => user.name,
        "wckey" => field('w'),
        ..JOB
    }
}

pub(crate) fn step(step: &SlurmStepRow, cluster: &str) -> Value {
    let (detail, run) = (&step.detail, first_run(step));
    object! {
        "array/job_id" => if step.task.is_some() { step.job } else { 0 },
        "array/task_id" => step.task.unwrap_or(u32::MAX - 1),
        "cluster" => cluster,
        "id" => step_id(step),
        "name" => detail.name,
        "nodes" => values::format_host_list(run.nodes.iter().map(String::as_str)),
        "number_cpus" => run.cores,
        "number_tasks" => detail.ranks,
        "partition" => partition_name(&detail.resource_request.scheduling.queue),
        "state" => [SlurmJobState::from_dc_state(run.state.word(), &run.cause).long_name],
        "time/limit" => limit_minutes(detail.limit_ms),
        "time/running" => if run.started_ms > 0 { set(run.elapsed_ms / 1000) } else { unset() },
        "time/start" => date(run.started_ms),
        "user" => values::look_up_user(detail.uid).name,
        ..STEP
    }
}
