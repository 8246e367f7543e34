//! A job's time limit at admission: its default, what the site allows, and whether it is likely to be enough.

use super::admit::first_admitting_queue;
use super::multi_queue;
use crate::cluster::planning::demand::predict::cells_on_busiest_core;
use crate::cluster::planning::demand::queue_nodes::queue_size;
use dc_job::job::SubtaskPhase;
use dc_model::JobId;
use dc_model::cluster::ResourceRequest;
use dc_model::job::Array;
use dcsched_policy::{JobMembership, display_duration};
use dcsched_state::{Tables, limit_ns, task_phase, time_limit_ns};

/// The most tasks of an array that are given time limits of their own. Each scheduling pass reads them.
const OWN_LIMITS_MAX: usize = 10_000;

/// The account, QOS and first queue that a user's job would get.
pub(crate) fn expected_membership(
    tables: &Tables,
    uid: u32,
    request: &ResourceRequest,
) -> Option<JobMembership> {
    let policy = tables.queue_index.policy();
    let queue = first_admitting_queue(tables, uid, request)?;
    let account = policy.choose_account(uid, &request.scheduling.account).ok()?;
    let without_qos = JobMembership { uid, account, queue, qos: None };
    Some(policy.choose_qos((uid, account, queue), request.policy()).unwrap_or(without_qos))
}

/// The time limit that a user's job would get without `-t`, in the first of its queues.
#[must_use]
pub fn default_time_ns(tables: &Tables, uid: u32, request: &ResourceRequest) -> Option<u64> {
    tables.queue_index.policy().default_time_ns(expected_membership(tables, uid, request)?)
}

/// Adapts a job that dc submits for a user: it leaves a reservation that is not open, and its time limit is lowered to
/// what the site allows.
pub fn adapt_own_job(tables: &Tables, uid: u32, request: &mut ResourceRequest) {
    let index = &tables.queue_index;
    let reservation = index.policy().reservation_of(request.policy());
    let now = index.now();
    if !matches!(reservation, Some(at) if index.calendar().reservation_window(at, now).contains(&now)) {
        multi_queue::edit_policy_request(request, |policy| policy.reservation.clear());
    }
    if let Some(membership) = expected_membership(tables, uid, request)
        && let Some(max_ns) = tables.queue_index.policy().time_max_ns(membership)
    {
        request.time_limit_ns = Some(request.time_limit_ns.unwrap_or(max_ns).min(max_ns));
    }
}

/// Checks a waiting job's new time limit against its account, QOS and queues, one of which has to allow it. `ns` is
/// 0 for no limit.
pub(crate) fn check_time_limit(tables: &Tables, id: JobId, ns: u64) -> Result<(), String> {
    let index = &tables.queue_index;
    let limit_ns = if ns > 0 { Some(ns) } else { None };
    let mut first_refusal = Ok(());
    for subqueue in index.subqueues_of(id) {
        let checked = index.policy().check_time_limit(subqueue.rules.membership, limit_ns);
        if checked.is_ok() {
            return Ok(());
        }
        if first_refusal.is_ok() {
            first_refusal = checked;
        }
    }
    first_refusal
}

/// A warning for a job that is predicted to outlast its time limit even on all cores of its queue.
#[must_use]
pub fn time_limit_warning(tables: &Tables, request: &ResourceRequest) -> Option<String> {
    let scheduling = &request.scheduling;
    let limit_ns = time_limit_ns(request)?;
    let history = &tables.durable.history;
    let predict_ns = |cores| history.predict_ns(scheduling.kernel, cells_on_busiest_core(scheduling, cores));
    if predict_ns(1)? <= limit_ns {
        return None;
    }
    let queue = tables.queue_index.policy().find_queue(&scheduling.queue).unwrap_or(0);
    let cores = queue_size(tables, queue).cores;
    let needed_ns = predict_ns(if cores > 0 { cores } else { u64::MAX })?;
    if needed_ns <= limit_ns {
        return None;
    }
    let needs = display_duration(needed_ns);
    let limit = display_duration(limit_ns);
    Some(format!(
        "judging by its earlier runs the job needs {needs}, and its time limit is {limit}: \
             raise -t"
    ))
}

pub(crate) fn check_task_time_limit(
    tables: &Tables,
    id: JobId,
    tasks: &Array,
    seconds: u32,
) -> Result<(), String> {
    let named = tables.unfinished_tasks(id, Some(tasks));
    let others = tables.durable.tasks.limits_of(id).filter(|(own, _)| named.binary_search(own).is_err());
    if named.len() + others.count() > OWN_LIMITS_MAX {
        return Err(format!(
            "at most {OWN_LIMITS_MAX} tasks have time limits of their own: change the whole array, as {id}"
        ));
    }
    // An operator may extend a run beyond what its queue allows.
    if named.iter().any(|subtask| task_phase(tables, id, *subtask) != SubtaskPhase::Computing) {
        check_time_limit(tables, id, limit_ns(seconds).unwrap_or(0))?;
    }
    Ok(())
}
