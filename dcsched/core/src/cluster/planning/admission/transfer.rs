//! Moves a waiting job to another queue, account, QOS or reservation, with the checks of a submission there.

use super::admit::apply_queue_policy;
use super::feasibility::{check_job_fits, check_nodes_within_limits};
use super::job_size::{demand_on_limits, fill_job_size};
use super::multi_queue::{self, edit_policy_request};
use crate::cluster::planning::demand::held_resources::needs_gpus;
use crate::cluster::planning::priority::reindex::remove_from_queue_index;
use crate::cluster::planning::priority::stopped_queues::check_queue_accepts_jobs;
use crate::cluster::planning::submission::{DecodedSubmission, JobSubmission};
use dc_job::job::SubtaskPhase;
use dc_model::JobId;
use dc_model::cluster::{Change, ExpectedShape, PolicyChange, SchedulingInfo};
use dcsched_fit::SECOND_NS;
use dcsched_policy::{JobGroup, QueuedAmounts};
use dcsched_state::{ClusterAction, Tables, time_limit_ns};
use std::collections::{BTreeMap, BTreeSet};

fn readmit_job(tables: &Tables, job: &mut JobSubmission) -> Result<(), String> {
    let options = &job.decoded.spec().options;
    let limit_ns = time_limit_ns(&job.resource_request);
    let queue = apply_queue_policy(tables, job.uid, &mut job.resource_request, options)?;
    if options.array.is_some() && time_limit_ns(&job.resource_request) != limit_ns {
        return Err(format!(
            "its tasks have no time limit, and queue {} needs one: add time=TIME",
            job.resource_request.scheduling.queue
        ));
    }
    fill_job_size(tables, job, queue);
    check_job_fits(tables, job)
}

/// Completes a change of queue or account for the journal, and takes the job out of its subqueue.
pub(crate) fn transfer_job(
    tables: &mut Tables,
    id: JobId,
    change: &mut Change,
    out: &mut Vec<ClusterAction>,
) -> Result<(), String> {
    let entry = &tables.jobs[id];
    let old = &entry.resource_request;
    let had_policy = old.policy.is_some();
    let Some(named) = &change.ticket else {
        if change.time_limit_ns.is_some() && old.policy().has_default_time {
            change.ticket = Some(old.scheduling.clone());
            change.policy =
                Some(Box::new(PolicyChange { has_default_time: Some(false), ..Default::default() }));
        }
        return Ok(());
    };
    let request = changed_job_as_submission(tables, id, change, named)?.resource_request;
    change.policy = if had_policy || request.policy.is_some() {
        Some(Box::new(PolicyChange::replacing_all(request.policy())))
    } else {
        None
    };
    change.time_limit_ns = Some(time_limit_ns(&request).unwrap_or(0));
    if let Some(size) = &mut change.size {
        size.expected = Some(ExpectedShape::of(&request));
    }
    change.ticket = Some(request.scheduling);
    remove_from_queue_index(tables, id, out);
    Ok(())
}

/// Builds the submission that a changed job would be, and admits it to its new queue.
pub(crate) fn changed_job_as_submission(
    tables: &mut Tables,
    id: JobId,
    change: &Change,
    named: &SchedulingInfo,
) -> Result<JobSubmission, String> {
    let entry = tables.jobs.get(id).ok_or("there is no such job")?;
    if let Some(outer) = tables.allocation_of(id)
        && outer != id
    {
        return Err(format!(
            "it has the queue and account of its allocation {outer}: change that job instead"
        ));
    }
    let spec = tables.spec_of(id).ok_or("its record cannot be read")?.into_owned();
    let mut resource_request = entry.resource_request.clone();
    // The new queue has to admit the job's own time limit, and not the length of its gap.
    if let Some(gap) = &entry.incidents().moves.gap {
        gap.change_at_end().apply(&mut resource_request);
    }
    change.apply(&mut resource_request);
    resource_request.scheduling = entry.resource_request.scheduling.clone();
    if !named.queue.is_empty() {
        resource_request.scheduling.queue.clone_from(&named.queue);
    }
    if !named.account.is_empty() {
        resource_request.scheduling.account.clone_from(&named.account);
    }
    let before = entry.resource_request.policy();
    let lists_queues = matches!(&change.policy, Some(policy) if policy.queues.is_some());
    edit_policy_request(&mut resource_request, |policy| {
        // Only the scheduler sets `has_default_time`.
        policy.has_default_time = false;
        if !named.queue.is_empty() && !lists_queues {
            policy.queues.clear();
        }
    });
    if before.has_default_time && change.time_limit_ns.is_none() {
        Change { time_limit_ns: Some(0), ..Change::default() }.apply(&mut resource_request);
    }
    let mut job = JobSubmission {
        uuid: entry.uuid,
        key: entry.key,
        uid: entry.uid,
        resource_request,
        record: entry.record.bytes().into(),
        decoded: DecodedSubmission::Small(Box::new(spec)),
    };
    // As at a submission, a job that may still choose leaves out the queues whose limits it exceeds.
    let may_choose = tables.is_queue_undecided(id) || lists_queues;
    multi_queue::retain_admitting_queues(tables, &mut job, |tables, job| {
        readmit_job(tables, job)?;
        if may_choose { check_size_limits(tables, job) } else { Ok(()) }
    })?;
    readmit_job(tables, &mut job)?;
    Ok(job)
}

/// Refuses a changed job that could not start under its limits even if nothing else ran.
pub(crate) fn check_size_limits(tables: &mut Tables, job: &JobSubmission) -> Result<(), String> {
    let subqueue = tables.queue_index.ensure_subqueue(job.uid, &job.resource_request);
    let subqueue = tables.queue_index.subqueue(subqueue);
    let mut demand = demand_on_limits(tables, job, subqueue.queue);
    demand.queued = QueuedAmounts::default();
    tables.queue_index.check_limits(&subqueue.rules.limits, &demand)?;
    check_nodes_within_limits(tables, job, &subqueue.rules.limits)
}

/// Checks a moved job against the limits that did not apply to it before. `arrived` holds, by group, the jobs that were
/// moved earlier in the same request.
pub(crate) fn check_destination_limits(
    tables: &mut Tables,
    id: JobId,
    job: &JobSubmission,
    change: &Change,
    arrived: &mut BTreeMap<JobGroup, QueuedAmounts>,
) -> Result<(), String> {
    let at = tables.queue_index.ensure_subqueue(job.uid, &job.resource_request);
    let membership = tables.queue_index.subqueue(at).rules.membership;
    let has_other_nodes =
        matches!(&change.policy, Some(policy) if policy.constraint.is_some() || policy.reservation.is_some());
    if change.size.is_some()
        || has_other_nodes
        || tables.queue_index.subqueues_of(id).all(|old| old.rules.membership != membership)
    {
        check_size_limits(tables, job)?;
    }
    let index = &tables.queue_index;
    let subqueue = index.subqueue(at);
    if index.subqueues_of(id).all(|old| old.queue != subqueue.queue) {
        check_queue_accepts_jobs(tables, subqueue.queue)?;
    }
    for (subtask, seconds) in tables.durable.tasks.limits_of(id) {
        let has_ended = matches!(tables.decoded_job(id), Some(job) if !matches!(job.durable().subtasks[subtask.index()].phase, SubtaskPhase::Waiting | SubtaskPhase::Granted | SubtaskPhase::Computing));
        let limit_ns = Some(u64::from(seconds) * SECOND_NS).filter(|ns| *ns > 0);
        if let Err(why) = index.policy().check_time_limit(membership, limit_ns)
            && !has_ended
        {
            return Err(format!("a task has a time limit of its own, and {why}"));
        }
    }
    let mut demand = demand_on_limits(tables, job, subqueue.queue);
    if let Some(indexed) = index.job(id) {
        demand.queued.submitted = indexed.queued.submitted;
    }
    let mut new_groups = BTreeSet::new();
    for limit in subqueue.rules.limits.iter().filter(|limit| limit.held.is_none()) {
        let Some(group) = limit.group else { continue };
        if !index.subqueues_of(id).any(|old| index.limits().is_among(group, &old.rules.counters)) {
            index.check_limit(limit, arrived.entry(group).or_default(), &demand)?;
            new_groups.insert(group);
        }
    }
    for group in new_groups {
        arrived.entry(group).or_default().replace(&QueuedAmounts::default(), &demand.queued);
    }
    match index.exhausted_budget(subqueue, || needs_gpus(tables, id)) {
        Some(budget) => Err(budget.text),
        None => Ok(()),
    }
}
