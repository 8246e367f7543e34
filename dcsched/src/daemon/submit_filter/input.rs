//! The JSON document that the submit filter reads, as dc-submit-filter(7) describes it.

use dc_model::cluster::{Hold, MemoryRequest, ResourceRequest, ShapeRequest};
use dc_model::job::JobRecord;
use dc_model::node::gres::GPU_KIND;
use dc_model::syntax::hostlist;
use nix::unistd::{Group, Uid, User, getgrouplist};
use serde_json::{Map, Value, json};
use std::ffi::CString;

const SECOND_NS: u64 = 1_000_000_000;

/// The fields that are the same for a submission and an update. Looks up the user, which may block.
pub fn describe_action(action: &str, uid: u32) -> Value {
    let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    let gids = user.as_ref().and_then(|user| getgrouplist(&CString::new(&*user.name).ok()?, user.gid).ok());
    let group_name = |gid| match Group::from_gid(gid) {
        Ok(Some(group)) => group.name,
        _ => gid.to_string(),
    };
    let groups: Vec<_> = gids.into_iter().flatten().map(group_name).collect();
    json!({ "v": 1, "action": action, "uid": uid, "user": user.map(|user| user.name), "groups": groups })
}

pub fn describe_job(request: &ResourceRequest, record: &JobRecord) -> Value {
    let text = |text: &str| if text.is_empty() { None } else { Some(text.to_owned()) };
    let words = |all: &[Vec<u8>]| all.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    let policy = request.policy();
    let notes = request.annotations.clone().unwrap_or_default();
    let queue = text(&policy.queues.join(",")).or_else(|| text(&request.scheduling.queue));
    let is_interactive = request.is_interactive();
    let script = record.submitted_script();
    let kind = match &script {
        None => "dcrun",
        Some(_) if is_interactive => "interactive",
        Some(_) => "batch",
    };
    let command: Vec<String> = match &script {
        None => words(&record.argv),
        Some(script) => words(&[std::slice::from_ref(&script.name), &script.args[..]].concat()),
    };
    // A test of an array has only its first task.
    let tasks = record.subtasks.len().max(request.scheduling.subtasks);
    let array = record.options.array.as_ref();
    let throttle = match request.ranks_max {
        None => record.options.ranks,
        Some(0) => tasks,
        Some(most) => most,
    };
    let nodes = request.node_request();
    let required = request.shape.iter().flat_map(|shape| &shape.required_nodes).map(|node| &node.name);
    let mut job = json!({
        "kind": kind,
        "name": record.name,
        "directory": record.work_dir(),
        "script": script.filter(|_| !is_interactive).map(|script| String::from_utf8_lossy(&script.text).into_owned()),
        "command": if is_interactive { None } else { Some(command) },
        "queue": queue,
        "account": text(&request.scheduling.account),
        "qos": text(&policy.qos),
        "reservation": text(&policy.reservation),
        "constraint": text(&policy.constraint.to_string()),
        "licenses": text(&policy.licenses.to_string()),
        "comment": text(&notes.comment),
        "wckey": text(&notes.wckey),
        "time_s": time_limit_s(request, record),
        "hold": request.waits.held != Hold::No,
        "array": array.map(|_| json!({ "tasks": tasks, "throttle": throttle })),
        "nodelist": text(&hostlist::compress(nodes.only.iter().chain(required))),
        "exclude": text(&hostlist::compress(&nodes.except)),
    });
    if let (Some(job), Value::Object(size)) = (job.as_object_mut(), describe_size(request, record)) {
        job.extend(size);
    }
    job
}

/// The time limit of a job, or of each task of an array.
fn time_limit_s(request: &ResourceRequest, record: &JobRecord) -> Option<u64> {
    if record.options.array.is_some() {
        let seconds = request.task_time_s.or(record.options.failure.subtask_time_s);
        return seconds.filter(|seconds| *seconds > 0).map(u64::from);
    }
    let limit_ns = match &request.own_allocation {
        Some(allocation) => allocation.time_limit_ns,
        None => request.time_limit_ns,
    };
    limit_ns.map(|ns| ns.div_ceil(SECOND_NS))
}

/// Expresses the ranks of a job that has no shape as the tasks of one.
fn shape_of_ranks(request: &ResourceRequest, record: &JobRecord) -> ShapeRequest {
    let mut cores = 1;
    let mut mem_bytes = 0;
    for subtask in record.subtasks.iter() {
        cores = subtask.cores.max(cores);
        mem_bytes = subtask.mem_bytes.max(mem_bytes);
    }
    if let Some(allocation) = &request.own_allocation {
        return ShapeRequest::from_equal_nodes(allocation, mem_bytes);
    }
    let options = &record.options;
    ShapeRequest {
        nodes_min: request.nodes.nodes_min,
        nodes_max: request.nodes.nodes_max,
        tasks: if options.array.is_some() { 1 } else { options.ranks.min(record.subtasks.len()) },
        tasks_per_node: request.nodes.ranks_per_node,
        cpus_per_task: cores,
        memory: if mem_bytes > 0 { MemoryRequest::PerNode(mem_bytes) } else { MemoryRequest::Default },
        gres_per_task: options.resources.clone(),
        is_exclusive: request.nodes.exclusive,
        ..ShapeRequest::default()
    }
}

fn describe_size(request: &ResourceRequest, record: &JobRecord) -> Value {
    let shape = request.shape.as_deref().cloned().unwrap_or_else(|| shape_of_ranks(request, record));
    let nodes = shape.nodes_min.max(1);
    let totals = shape.totals_on(nodes, shape.cpus_per_node_min.saturating_mul(nodes));
    let is_of_ranks = request.shape.is_none() && request.own_allocation.is_none();
    let memory_per = match shape.memory {
        MemoryRequest::Default => None,
        MemoryRequest::PerNode(_) if is_of_ranks => Some("rank"),
        MemoryRequest::PerNode(_) | MemoryRequest::All => Some("node"),
        MemoryRequest::PerCpu(_) => Some("cpu"),
        MemoryRequest::PerGpu(_) => Some("gpu"),
    };
    let is_gpu = |name: &str| dc_model::node::gres::split_gres_name(name).0 == GPU_KIND;
    let gpus: u64 =
        totals.gres.iter().filter(|(name, _)| is_gpu(name)).map(|(_, count)| u64::from(*count)).sum();
    let gres: Map<_, _> = totals.gres.into_iter().map(|(name, count)| (name, count.into())).collect();
    json!({
        "nodes": nodes,
        "nodes_max": Some(shape.nodes_max).filter(|most| *most > 0),
        "tasks": totals.tasks,
        "cpus_per_task": shape.cpus_per_task.max(1),
        "cpus": totals.cpus,
        "exclusive": shape.is_exclusive,
        "memory_bytes": memory_per.map(|_| shape.memory.bytes().unwrap_or(0)),
        "memory_per": memory_per,
        "gpus": gpus,
        "gres": gres,
    })
}
