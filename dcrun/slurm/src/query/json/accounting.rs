//! Jobs with their steps as `sacct --json` prints them.

use super::super::ids::format_task_list;
use super::super::sacct_fields::SacctRow;
use super::super::step_usage::Statistic;
use super::super::values::SlurmSizeUnit;
use super::{date, exit_code, limit_minutes, number, object, set, text, unset};
use dc_model::cluster::query::accounting::NOT_ENDED_MS;
use serde_json::Value;

/// The numbers that every Slurm gives these resources. Those of devices differ from site to site.
const TRES_IDS: [(&str, u32); 6] =
    [("cpu", 1), ("mem", 2), ("node", 4), ("billing", 5), ("fs/disk", 6), ("gres/gpu", 1001)];

/// A resource such as `cpu` or `gres/gpu`, and its count.
fn tres(key: &str, count: u64) -> Value {
    let (kind, name) = key.split_once('/').unwrap_or((key, ""));
    let id = match TRES_IDS.iter().find(|(known, _)| *known == key) {
        Some((_, id)) => *id,
        None => 0,
    };
    object! { "type" => kind, "name" => name, "id" => id, "count" => count }
}

/// The resources of a field such as AllocTRES, with memory in megabytes.
fn tres_list(row: &SacctRow, field: &str) -> Vec<Value> {
    let list = SacctRow { unit: SlurmSizeUnit::Native, ..row.clone() }.field_text(field);
    let item = |item: &str| {
        let (key, count) = item.split_once('=')?;
        Some(tres(key, count.trim_end_matches('M').parse().ok()?))
    };
    let mut all: Vec<Value> = list.split(',').filter_map(item).collect();
    all.sort_by_key(|tres| tres["id"].as_u64().filter(|id| *id > 0).unwrap_or(u64::MAX));
    all
}

fn cpu_time(ms: u64) -> Value {
    object! { "seconds" => ms / 1000, "microseconds" => ms % 1000 * 1000 }
}

fn end_ms(row: &SacctRow) -> u64 {
    if row.entry.ended_ms == NOT_ENDED_MS { 0 } else { row.entry.ended_ms }
}

/// The highest exit code of the steps, among which the script does not count.
fn derived_exit_code(steps: &[SacctRow]) -> Value {
    let steps = steps.iter().filter(|step| !step.field_text("JobIDRaw").ends_with(".batch"));
    let codes = steps.map(|step| exit_code(&step.field_text("ExitCode")));
    let order =
        |code: &Value| (code["return_code"]["number"].as_u64(), code["signal"]["id"]["number"].as_u64());
    codes.max_by_key(order).unwrap_or_else(|| exit_code("0:0"))
}

pub(crate) fn job(row: &SacctRow, steps: &[SacctRow], is_shown: impl Fn(&SacctRow) -> bool) -> Value {
    let (entry, task, field) = (&row.entry, row.single_task_index(), |name| text(row.field_text(name)));
    let waiting_tasks = row.tasks.as_ref().filter(|_| task.is_none());
    object! {
        "account" => entry.account,
        "allocation_nodes" => entry.nodes,
        "array/job_id" => if row.tasks.is_some() { row.id } else { 0 },
        "array/task" => waiting_tasks.map(format_task_list).unwrap_or_default(),
        "array/task_id" => number(task),
        "association/account" => entry.account,
        "association/cluster" => *row.cluster,
        "association/user" => entry.user,
        "cluster" => *row.cluster,
        "comment/job" => entry.comment,
        "constraints" => entry.features,
        "derived_exit_code" => derived_exit_code(steps),
        "exit_code" => exit_code(&field("ExitCode")),
        "flags" => [if entry.started_ms > 0 { "START_RECEIVED" } else { "NONE" }],
        "group" => field("Group"),
        "hold" => field("Reason").starts_with("JobHeld"),
        "job_id" => row.number,
        "licenses" => entry.licenses,
        "name" => entry.name,
        "nodes" => row.field_text("NodeList"),
        "partition" => field("Partition"),
        "priority" => number(field("Priority").parse::<u64>().ok()),
        "qos" => field("QOS"),
        "required/CPUs" => row.requested_cpus(),
        "required/memory_per_cpu" => unset(),
        "required/memory_per_node" => set((row.mem_bytes() / row.node_count()) >> 20),
        "reservation/name" => entry.reservation,
        "reservation/requested" => entry.reservation,
        "restart_cnt" => entry.restarts,
        "state/current" => [row.state.long_name],
        "state/reason" => field("Reason"),
        "stderr" => field("StdErr"),
        "stderr_expanded" => field("StdErr"),
        "stdin" => field("StdIn"),
        "stdin_expanded" => field("StdIn"),
        "stdout" => field("StdOut"),
        "stdout_expanded" => field("StdOut"),
        "steps" => steps.iter().filter(|it| is_shown(it)).map(step).collect::<Vec<_>>(),
        "submit_line" => field("SubmitLine"),
        "time/elapsed" => entry.elapsed_ms / 1000,
        "time/eligible" => row.eligible_ms() / 1000,
        "time/end" => end_ms(row) / 1000,
        "time/limit" => limit_minutes(entry.limit_ms),
        "time/planned" => set(row.waited_ms() / 1000),
        "time/start" => entry.started_ms / 1000,
        "time/submission" => entry.submitted_ms / 1000,
        "time/suspended" => 0,
        "time/total" => cpu_time(entry.cpu_ms),
        "tres/allocated" => tres_list(row, "AllocTRES"),
        "tres/requested" => tres_list(row, "ReqTRES"),
        "user" => entry.user,
        "wckey/wckey" => entry.wckey,
        "working_directory" => field("WorkDir"),
        ..ACCOUNTED_JOB
    }
}

fn step(row: &SacctRow) -> Value {
    let entry = &row.entry;
    // Slurm calls what a step reads and holds "requested", and what it writes "consumed".
    let list = |counts: &[(&str, Option<u64>)]| {
        counts.iter().filter_map(|(key, count)| Some(tres(key, (*count)?))).collect::<Vec<_>>()
    };
    let usage_in = |statistic| {
        let usage = row.usage(statistic);
        list(&[("cpu", usage.cpu_ms), ("mem", usage.mem_bytes), ("fs/disk", usage.read_bytes)])
    };
    let usage_out = |statistic| list(&[("fs/disk", row.usage(statistic).written_bytes)]);
    object! {
        "exit_code" => exit_code(&row.field_text("ExitCode")),
        "nodes/count" => row.node_count(),
        "nodes/list" => entry.nodelist.split_terminator(',').collect::<Vec<_>>(),
        "nodes/range" => text(row.field_text("NodeList")),
        "state" => [row.field_text("State")],
        "step/id" => row.field_text("JobIDRaw"),
        "step/name" => entry.name,
        "tasks/count" => entry.subtasks,
        "time/elapsed" => entry.elapsed_ms / 1000,
        "time/end" => date(end_ms(row)),
        "time/limit" => limit_minutes(entry.limit_ms),
        "time/start" => date(entry.started_ms),
        "time/suspended" => 0,
        "time/total" => cpu_time(entry.cpu_ms),
        "tres/allocated" => tres_list(row, "AllocTRES"),
        "tres/consumed/average" => usage_out(Statistic::Average),
        "tres/consumed/max" => usage_out(Statistic::Max),
        "tres/consumed/min" => usage_out(Statistic::Min),
        "tres/consumed/total" => usage_out(Statistic::Total),
        "tres/requested/average" => usage_in(Statistic::Average),
        "tres/requested/max" => usage_in(Statistic::Max),
        "tres/requested/min" => usage_in(Statistic::Min),
        "tres/requested/total" => usage_in(Statistic::Total),
        ..ACCOUNTED_STEP
    }
}
