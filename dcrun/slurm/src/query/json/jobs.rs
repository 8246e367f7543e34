//! Jobs and steps as `squeue --json` and `scontrol --json show job` print them.

use super::super::job::{SlurmJobRow, SlurmStepRow};
use super::super::job_fields::{format_job_gres, is_batch_script};
use super::super::squeue::{first_run, step_id};
use super::super::state::{PENDING, SlurmJobState};
use super::super::{partition_name, values};
use super::{date, exit_code, limit_minutes, number, object, set, text, unset};
use dc_model::cluster::{Hold, MemoryRequest};
use serde_json::Value;

/// Names devices as a current Slurm does: `gres/gpu:2`, not `gres:gpu:2`.
fn devices(field: String) -> String {
    text(field).replace("gres:", "gres/")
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
    let allocation = (0..).zip(&run.nodes).map(|(index, name)| object! { "index" => index, "name" => name });
    let resources = if run.nodes.is_empty() {
        serde_json::json!({})
    } else {
        object! {
            "cpus" => totals.cpus,
            "nodes/count" => run.nodes.len(),
            "nodes/list" => job.node_list(),
            "nodes/allocation" => allocation.collect::<Vec<_>>(),
        }
    };
    let code = exit_code(&job.state.format_exit_code(run.status, run.signal));
    object! {
        "account" => field('a'),
        "array_job_id" => set(if detail.is_array { detail.id } else { 0 }),
        "array_max_tasks" => set(job.array_throttle().unwrap_or(0)),
        "array_task_id" => number(job.single_task_index()),
        "array_task_string" => job.format_tasks().filter(|_| job.single_task_index().is_none()).unwrap_or_default(),
        "batch_flag" => is_batch_script(job),
        "batch_host" => job.first_node(),
        "cluster" => job.setup.name,
        "command" => field('o'),
        "comment" => field('k'),
        "cpus" => set(totals.cpus),
        "cpus_per_task" => number(job.task_counts().map(|it| it.1)),
        "current_working_directory" => field('Z'),
        "deadline" => date(0),
        "dependency" => field('E'),
        "derived_exit_code" => exit_code("0:0"),
        "eligible_time" => date(job.eligible_ms()),
        "end_time" => date(job.end_ms()),
        "excluded_nodes" => field('x'),
        "exit_code" => code,
        "features" => field('f'),
        "group_id" => user.gid,
        "group_name" => user.group,
        "het_job_id" => set(0),
        "het_job_offset" => set(0),
        "hold" => request.waits.held != Hold::No,
        "job_id" => job.raw_id(),
        "job_resources" => resources,
        "job_state" => [job.state.long_name],
        "licenses" => field('W'),
        "mail_user" => mail_user,
        "memory_per_cpu" => number(per_cpu.map(|bytes| bytes >> 20)),
        "memory_per_node" => number(per_node),
        "minimum_cpus_per_node" => set(job.cpus_per_node_min()),
        "name" => detail.name,
        "nice" => request.nice,
        "node_count" => set(job.node_count()),
        "nodes" => job.node_list(),
        "partition" => job.partitions(),
        "priority" => set(job.priority()),
        "qos" => field('q'),
        "requeue" => !request.no_requeue,
        "required_nodes" => field('n'),
        "restart_cnt" => run.restarts,
        "resv_name" => field('v'),
        "scheduled_nodes" => job.expected_node_list(),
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
    }
}

pub(crate) fn step(step: &SlurmStepRow) -> Value {
    let (detail, run) = (&step.detail, first_run(step));
    object! {
        "array/job_id" => if step.task.is_some() { step.job } else { 0 },
        "array/task_id" => step.task.unwrap_or(u32::MAX - 1),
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
    }
}
