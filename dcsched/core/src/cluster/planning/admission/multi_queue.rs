//! Jobs that name several queues. Such a job is pending in a subqueue of each until it gets cores. Its scheduling info
//! then names the queue that gave them, and it belongs to that one alone until it is requeued.

use super::admit::queue_for_user;
use crate::cluster::planning::submission::JobSubmission;
use dc_model::cluster::{Change, ClusterRecord, PolicyRequest, ResourceRequest, SchedulingInfo};
use dc_model::{JobId, Tick};
use dcsched_state::{ClusterAction, JobEligibility, Tables, time_limit_ns};

/// Changes the policy part of a job's resource request.
pub(crate) fn edit_policy_request(request: &mut ResourceRequest, change: impl FnOnce(&mut PolicyRequest)) {
    let mut policy = request.policy().clone();
    change(&mut policy);
    if policy != *request.policy() {
        request.policy = policy.into_shared();
    }
}

/// Reduces a job's queues to those that pass `check`, and names the first in its scheduling info. If none passes,
/// returns the first queue's error.
pub(crate) fn retain_admitting_queues(
    tables: &mut Tables,
    job: &mut JobSubmission,
    check: impl Fn(&mut Tables, &mut JobSubmission) -> Result<(), String>,
) -> Result<(), String> {
    if job.resource_request.policy().queues.is_empty() {
        return Ok(());
    }
    let asked = job.resource_request.clone();
    let policy = tables.queue_index.policy();
    let mut names = asked.policy().queues.clone();
    if policy.queues[0].name.is_empty() {
        // Without queues the first name is the job's label.
        names.truncate(1);
    } else if let Some(unknown) = names.iter().find(|name| policy.find_queue(name).is_none()) {
        let named = SchedulingInfo { queue: unknown.clone(), ..asked.scheduling.clone() };
        queue_for_user(tables, job.uid, &named)?;
        return Ok(());
    }
    let mut admitting = Vec::new();
    let mut first_refusal = None;
    for name in &names {
        job.resource_request.scheduling.queue.clone_from(name);
        match check(tables, job) {
            Ok(()) => admitting.push(name.clone()),
            Err(why) if first_refusal.is_none() => first_refusal = Some(why),
            Err(_) => {}
        }
        job.resource_request.clone_from(&asked);
    }
    // The `memory_max` of one queue binds a job in all its queues. A queue may still take the job if it is the only one.
    for name in names {
        if !admitting.is_empty() {
            break;
        }
        job.resource_request.scheduling.queue.clone_from(&name);
        edit_policy_request(&mut job.resource_request, |policy| policy.queues.clear());
        if check(tables, job).is_ok() {
            admitting.push(name);
        }
        job.resource_request.clone_from(&asked);
    }
    let Some(first) = admitting.first() else { return Err(first_refusal.unwrap_or_default()) };
    job.resource_request.scheduling.queue = first.clone();
    let has_choice = admitting.len() > 1;
    let has_default_time = time_limit_ns(&asked).is_none() && job.decoded.spec().options.array.is_none();
    edit_policy_request(&mut job.resource_request, |policy| {
        policy.has_default_time = has_choice && has_default_time;
        policy.queues = if has_choice { admitting } else { Vec::new() };
    });
    Ok(())
}

/// Keeps the queue of a run that is requeued. The job may start in another one before that run is accounted for.
pub(crate) fn remember_queue_of_run(tables: &mut Tables, id: JobId) {
    let entry = &mut tables.jobs[id];
    let request = &entry.resource_request;
    if !request.policy().queues.is_empty() {
        entry.live.faults_mut().requeued_from =
            Some((request.scheduling.queue.clone(), time_limit_ns(request)));
    }
}

/// Journals the queue in which a multi-queue job has just got cores.
pub(crate) fn record_chosen_queue(
    tables: &mut Tables,
    now: Tick,
    eligibility: &JobEligibility,
    out: &mut Vec<ClusterAction>,
) {
    let id = eligibility.priority_key.id;
    let policy = tables.queue_index.policy();
    let entry = &tables.jobs[id];
    let request = &entry.resource_request;
    let membership = tables.queue_index.subqueue(eligibility.priority_key.subqueue).rules.membership;
    let default_ns = policy.default_time_ns(membership);
    let change = Change {
        ticket: Some(SchedulingInfo {
            queue: policy.queues[eligibility.queue].name.clone(),
            ..request.scheduling.clone()
        }),
        time_limit_ns: if request.policy().has_default_time { Some(default_ns.unwrap_or(0)) } else { None },
        ..Change::default()
    };
    tables.commit_record(ClusterRecord::Changed { job: id, change: Box::new(change) }, out);
    tables.set_time_limit_deadline(now, id);
    tables.set_allocation_deadline(id);
    tables.jobs.mark_changed(id);
}
