//! Admission of a job to a queue, an account and a QOS: defaults are filled in, permissions and limits checked.

use super::feasibility::{check_job_fits, check_nodes_within_limits, ranks_within_memory_max};
use super::job_size::{demand_on_limits, fill_job_size};
use super::multi_queue::{self, edit_policy_request};
use crate::cluster::planning::demand::held_resources::asks_for_shards;
use crate::cluster::planning::priority::queue_choice::{candidate_queues, queue_refusal_reason};
use crate::cluster::planning::priority::stopped_queues::check_queue_accepts_jobs;
use crate::cluster::planning::refusal::Refusal;
use crate::cluster::planning::submission::JobSubmission;
use dc_model::JobId;
use dc_model::cluster::{PolicyRequest, ResourceRequest, SchedulingInfo};
use dc_model::job::JobOptions;
use dcsched_fit::SECOND_NS;
use dcsched_policy::{QueuePolicy, QueuedAmounts};
use dcsched_state::Tables;
use std::sync::Arc;

/// Returns the queue that a user's job would get with the queue and account names in `named`.
pub(crate) fn queue_for_user<'a>(
    tables: &'a Tables,
    uid: u32,
    named: &SchedulingInfo,
) -> Result<&'a QueuePolicy, String> {
    let policy = tables.queue_index.policy();
    let account = policy.choose_account(uid, &named.account)?;
    let queue = policy.choose_queue(uid, account, &named.queue)?;
    Ok(&policy.queues[queue])
}

/// Returns the indices of those requested queues that admit a job; at least one.
pub(crate) fn admitting_queues(
    tables: &Tables,
    uid: u32,
    named: &SchedulingInfo,
    request: &PolicyRequest,
) -> Result<Vec<usize>, String> {
    let policy = tables.queue_index.policy();
    let account = policy.choose_account(uid, &named.account)?;
    let mut queues = Vec::new();
    for name in &request.queues {
        if let Ok(queue) = policy.choose_queue(uid, account, name) {
            queues.push(queue);
        }
    }
    if queues.is_empty() {
        queues.push(policy.choose_queue(uid, account, &named.queue)?);
    }
    Ok(queues)
}

pub(crate) fn first_admitting_queue(tables: &Tables, uid: u32, request: &ResourceRequest) -> Option<usize> {
    admitting_queues(tables, uid, &request.scheduling, request.policy()).ok()?.first().copied()
}

/// Returns a predicate on node names: whether a user's job could get that node.
pub fn eligible_node_filter<'a>(
    tables: &'a Tables,
    uid: u32,
    named: &SchedulingInfo,
    request: &'a PolicyRequest,
) -> Result<impl Fn(&String) -> bool + use<'a>, Refusal> {
    let policy = tables.queue_index.policy();
    let queues = admitting_queues(tables, uid, named, request)?;
    Ok(move |node: &String| {
        queues.iter().any(|queue| policy.queues[*queue].nodes.contains(node))
            && (0..request.constraint.alternative_count())
                .any(|choice| policy.matches_node(request, choice, node))
    })
}

/// Why the site's policy no longer admits a job. The job is held for as long as that lasts.
#[must_use]
pub(crate) fn policy_hold_reason(tables: &Tables, id: JobId) -> Option<String> {
    policy_hold_with_update_keys(tables, id).map(|(why, _)| why)
}

/// Returns why the site's policy holds a job, like [`policy_hold_reason`], and the `dcctl update` keys
/// that would lift the hold.
#[must_use]
pub fn policy_hold_with_update_keys(tables: &Tables, id: JobId) -> Option<(String, &'static str)> {
    let entry = tables.jobs.get(id)?;
    if entry.end.is_some() || entry.resource_request.allocation.is_some() {
        return None;
    }
    let refusal = queue_refusal_reason(tables, entry, &entry.resource_request.scheduling.queue)?;
    if !candidate_queues(tables, id).is_empty() {
        return None;
    }
    Some(refusal)
}

/// Gives a step the queue, account, QOS, reservation and licenses of its allocation. The step keeps its own
/// constraint.
fn inherit_allocation_policy(
    tables: &Tables,
    outer: JobId,
    request: &mut ResourceRequest,
) -> Result<(), String> {
    let entry = &tables.jobs[outer];
    let outer = &entry.resource_request;
    request.scheduling.queue = outer.scheduling.queue.clone();
    request.scheduling.account = outer.scheduling.account.clone();
    let Some(asked) = request.policy.take() else { return Ok(()) };
    for (name, count) in asked.licenses.iter() {
        if outer.policy().licenses.count(name) < count {
            return Err(format!(
                "--licenses: its allocation holds too few of {name}: ask for them with the script"
            ));
        }
    }
    if let Some(name) = tables.queue_index.policy().features.unknown_feature(&asked.constraint) {
        return Err(format!("no node has the feature {name}: dcinfo -o name,features lists them"));
    }
    edit_policy_request(request, |policy| policy.constraint = asked.constraint.clone());
    Ok(())
}

/// Fills in a job's account, queue, QOS and default time limit, and checks them. Returns the queue's index.
pub(crate) fn apply_queue_policy(
    tables: &Tables,
    uid: u32,
    request: &mut ResourceRequest,
    options: &JobOptions,
) -> Result<usize, String> {
    let policy = tables.queue_index.policy();
    let scheduling = &mut request.scheduling;
    let account = policy.choose_account(uid, &scheduling.account)?;
    let queue = policy.choose_queue(uid, account, &scheduling.queue)?;
    if scheduling.account.is_empty() {
        scheduling.account.clone_from(&policy.accounts[account].name);
    }
    if scheduling.queue.is_empty() {
        scheduling.queue.clone_from(&policy.queues[queue].name);
    }
    let membership = policy.choose_qos((uid, account, queue), request.policy())?;
    if let Some(qos) = membership.qos
        && policy.qos[qos].name != request.policy().qos_name()
    {
        edit_policy_request(request, |asked| asked.qos.clone_from(&policy.qos[qos].name));
    }
    check_policy_request(tables, uid, account, request.policy())?;
    check_named_nodes(&policy.queues[queue], request)?;
    if options.array.is_some()
        && let Some(task_s) = request.task_time_s.or(options.failure.subtask_time_s)
        && task_s > 0
    {
        policy.check_time_limit(membership, Some(u64::from(task_s) * SECOND_NS))?;
        return Ok(queue);
    }
    let limit_ns = match &mut request.own_allocation {
        Some(allocation) => &mut Arc::make_mut(allocation).time_limit_ns,
        None => &mut request.time_limit_ns,
    };
    if limit_ns.is_none() {
        *limit_ns = policy.default_time_ns(membership);
    }
    policy.check_time_limit(membership, *limit_ns)?;
    Ok(queue)
}

fn check_policy_request(
    tables: &Tables,
    uid: u32,
    account: usize,
    request: &PolicyRequest,
) -> Result<(), String> {
    let policy = tables.queue_index.policy();
    if let Some((why, key)) = policy.unavailable_resource_reason(uid, account, request) {
        let list = match key.split('=').next() {
            Some("reservation") => "dcctl reservations",
            Some("licenses") => "dcctl licenses",
            _ => "dcinfo -o name,features",
        };
        return Err(format!("{why}: see {list}"));
    }
    let index = &tables.queue_index;
    if let Some(reservation) = policy.reservation_of(request)
        && index.calendar().reservation_window(reservation, index.now()).end <= index.now()
    {
        return Err(format!("reservation {} is over: see dcctl reservations", request.reservation));
    }
    Ok(())
}

/// Refuses a job that names a node outside of its queue.
fn check_named_nodes(queue: &QueuePolicy, request: &ResourceRequest) -> Result<(), String> {
    let nodes = match &request.own_allocation {
        Some(allocation) => &allocation.nodes,
        None => &request.nodes,
    };
    let required = request.shape.iter().flat_map(|shape| &shape.required_nodes).map(|node| &node.name);
    for name in nodes.only.iter().chain(required) {
        if !queue.nodes.contains(name) {
            return Err(format!(
                "-w: queue {} has no node {}: dcctl queues lists its nodes",
                queue.name,
                name.escape_debug()
            ));
        }
    }
    Ok(())
}

/// Admits a submitted job under the site's policy and completes its scheduling info and time limit, or refuses the
/// job.
pub(crate) fn admit_job(tables: &mut Tables, job: &mut JobSubmission) -> Result<(), String> {
    let is_merge = is_awaited_merge(tables, job);
    let options = &job.decoded.spec().options;
    let request = &mut *job.resource_request;
    // Only a job change sets priority and task time, after its own checks.
    request.priority = 0;
    request.task_time_s = None;
    // The merge of a detached job does not wait behind its user's later jobs.
    request.top_rank = u32::from(is_merge);
    if request.nice < 0 && job.uid != 0 {
        return Err(
            "--nice must not be negative: an operator may raise the job's priority afterwards".to_owned()
        );
    }
    if let Some(array) = &options.array
        && request.shape.is_some()
    {
        // A resumed array keeps a throttle that its user has changed.
        request.ranks_max = request.ranks_max.filter(|most| (1..=array.count()).contains(most));
    } else if options.items.is_none() {
        request.ranks_max = None;
    }
    let is_array = options.array.is_some();
    let has_allocation = request.own_allocation.is_some();
    let is_script = has_allocation != is_array && request.allocation.is_none();
    if request.shape.is_some() && !is_script {
        return Err("only a script or an array can ask for a shape".to_owned());
    }
    if is_array && has_allocation {
        return Err("an array cannot ask for one allocation for all its tasks".to_owned());
    }
    edit_policy_request(request, |policy| policy.has_default_time = false);
    if request.allocation.is_none() || has_allocation {
        multi_queue::retain_admitting_queues(tables, job, |tables, job| {
            admit_to_named_queue(tables, job)?;
            check_job_fits(tables, job)
        })?;
    }
    admit_to_named_queue(tables, job)
}

/// Whether a submission is the one merge that a job of the same user waits for. Clients choose their keys.
fn is_awaited_merge(tables: &Tables, job: &JobSubmission) -> bool {
    let Some(rest) = job.key.strip_prefix(dc_model::notify::MERGE_KEY_PREFIX) else { return false };
    let id = JobId(u32::from_le_bytes([rest[0], rest[1], rest[2], rest[3]]).into());
    matches!(tables.job(id), Some(view) if view.uid() == job.uid && view.waits_for_merge() && view.merge_key() == job.key)
}

/// Admits a job to the one queue that its scheduling info names.
fn admit_to_named_queue(tables: &mut Tables, job: &mut JobSubmission) -> Result<(), String> {
    let request = &mut *job.resource_request;
    let outer = if request.own_allocation.is_none() { request.allocation } else { None };
    if let Some(outer) = outer {
        inherit_allocation_policy(tables, outer, request)?;
    } else {
        apply_queue_policy(tables, job.uid, request, &job.decoded.spec().options)?;
    }
    let subqueue = tables.queue_index.ensure_subqueue(job.uid, request);
    let index = &tables.queue_index;
    let subqueue = index.subqueue(subqueue);
    request.scheduling.submitted = index.now();
    fill_job_size(tables, job, subqueue.queue);
    let others =
        job.resource_request.policy().queues.iter().filter_map(|name| index.policy().find_queue(name));
    let queues = others.chain([subqueue.queue]);
    if let Some(ranks) = queues.filter_map(|queue| ranks_within_memory_max(tables, job, queue)).min() {
        job.resource_request.nodes.ranks_per_node = ranks;
        if let Err(why) = check_job_fits(tables, job) {
            return Err(format!("its queue's memory_max acts as --ntasks-per-node={ranks}, and {why}"));
        }
    }
    let mut demand = demand_on_limits(tables, job, subqueue.queue);
    // Jobs that fill a limit on submissions would otherwise wait for their merges in vain.
    if demand.queued.subtasks == 1 && is_awaited_merge(tables, job) {
        demand.queued = QueuedAmounts { bytes: demand.queued.bytes, ..QueuedAmounts::default() };
    }
    if outer.is_some() {
        return index.check_limits(&subqueue.rules.step_limits, &demand);
    }
    // A queue that drains would never empty without the merges of its jobs.
    if !is_awaited_merge(tables, job) {
        check_queue_accepts_jobs(tables, subqueue.queue)?;
    }
    let of_rank = Some(&job.decoded.spec().options.resources);
    let needs_gpus = || demand.at_start.gpus > 0 || asks_for_shards(&job.resource_request, of_rank);
    if let Some(budget) = index.exhausted_budget(subqueue, needs_gpus) {
        return Err(format!("{}: ask an operator for more, or choose another account with -A", budget.text));
    }
    index.check_limits(&subqueue.rules.limits, &demand)?;
    check_nodes_within_limits(tables, job, &subqueue.rules.limits)
}
