//! Moves a waiting job to another queue, account, QOS or reservation, with the checks of a submission there.

use super::multi_queue::edit_policy_request;
use crate::cluster::Admission;
use crate::cluster::Tables;
use crate::cluster::admission::multi_queue;
use crate::cluster::jobs::array_lanes::set_array_lanes;
use crate::cluster::priority::limits::JobLoad;
use crate::cluster::priority::predict::time_limit_ns;
use crate::cluster::{Cluster, ClusterAction, DecodedSubmission, JobId, JobSubmission};
use dc_model::cluster::{Change, ExpectedShape, PolicyChange, SchedulingInfo};
use std::collections::BTreeMap;

impl Admission<'_> {
    fn readmit_job(self, job: &mut JobSubmission) -> Result<(), String> {
        let (options, limit_ns) = (&job.decoded.spec().options, time_limit_ns(&job.resource_request));
        let queue = self.apply_queue_policy(job.uid, &mut job.resource_request, options)?;
        if options.array.is_some() && time_limit_ns(&job.resource_request) != limit_ns {
            return Err(format!(
                "its tasks have no time limit, and queue {} needs one: add time=TIME",
                job.resource_request.scheduling.queue
            ));
        }
        self.fill_job_size(job, queue);
        self.check_job_fits(job)
    }
}

/// Completes a change of queue or account for the journal, and takes the job out of its subqueue.
pub(crate) fn transfer_job(
    tables: &mut Tables,
    id: JobId,
    change: &mut Change,
    out: &mut Vec<ClusterAction>,
) -> Result<(), String> {
    let Some(old) = tables.durable.jobs.get(&id).map(|entry| &entry.resource_request) else {
        return Ok(());
    };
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
    change.policy = (had_policy || request.policy.is_some())
        .then(|| Box::new(PolicyChange::replacing_all(request.policy())));
    change.time_limit_ns = Some(time_limit_ns(&request).unwrap_or(0));
    change.size.iter_mut().for_each(|size| size.expected = Some(ExpectedShape::of(&request)));
    change.ticket = Some(request.scheduling);
    tables.remove_from_queue_index(id, out);
    Ok(())
}

/// Builds the submission that a changed job would be, and admits it to its new queue.
pub(crate) fn changed_job_as_submission(
    tables: &mut Tables,
    id: JobId,
    change: &Change,
    named: &SchedulingInfo,
) -> Result<JobSubmission, String> {
    let entry = tables.durable.jobs.get(&id).ok_or("there is no such job")?;
    if let Some(outer) = tables.jobs().allocation_of(id).filter(|outer| *outer != id) {
        return Err(format!(
            "it has the queue and account of its allocation {outer}: change that job instead"
        ));
    }
    let spec = tables.jobs().spec_of(id).ok_or("its record cannot be read")?.into_owned();
    let (mut resource_request, old) = (entry.resource_request.clone(), &entry.resource_request.scheduling);
    // The new queue has to admit the job's own time limit, and not the length of its gap.
    entry.incidents().moves.gap.iter().for_each(|gap| gap.change_at_end().apply(&mut resource_request));
    change.apply(&mut resource_request);
    let [queue, account] = [(&named.queue, &old.queue), (&named.account, &old.account)]
        .map(|(new, old)| if new.is_empty() { old } else { new }.clone());
    resource_request.scheduling = SchedulingInfo { queue, account, ..old.clone() };
    let before = entry.resource_request.policy();
    edit_policy_request(&mut resource_request, |it| {
        // Only the scheduler sets `has_default_time` and `array_lanes`.
        (it.has_default_time, it.array_lanes) = (false, before.array_lanes);
        let has_list = change.policy.as_ref().is_some_and(|policy| policy.queues.is_some());
        if !named.queue.is_empty() && !has_list {
            it.queues.clear();
        }
    });
    if !tables.jobs().is_job_running(id) {
        // The new queue has to admit all the lanes that the array may get back.
        set_array_lanes(&mut resource_request, spec.options.ranks);
    }
    if before.has_default_time && change.time_limit_ns.is_none() {
        Change { time_limit_ns: Some(0), ..Change::default() }.apply(&mut resource_request);
    }
    let (record, decoded_job) = (entry.record.bytes().into(), DecodedSubmission::Small(Box::new(spec)));
    let mut job = JobSubmission {
        uuid: entry.uuid,
        key: entry.key,
        uid: entry.uid,
        resource_request,
        record,
        decoded: decoded_job,
    };
    multi_queue::retain_admitting_queues(tables, &mut job, |tables, job| {
        tables.admission().readmit_job(job)
    })?;
    tables.admission().readmit_job(&mut job).map(|()| job)
}

/// Checks a moved job against the limits that did not apply to it before. `arrived` holds, by limit counter, the
/// load of the jobs moved earlier in the same request.
fn check_destination_limits(
    tables: &mut Tables,
    id: JobId,
    job: &JobSubmission,
    is_resized: bool,
    arrived: &mut BTreeMap<usize, JobLoad>,
) -> Result<(), String> {
    let load = JobLoad::from_request(&job.resource_request, job.record.len());
    let subqueue = tables.queue_index.ensure_subqueue(job.uid, &job.resource_request);
    let subqueue = &tables.queue_index.subqueues[subqueue];
    if tables.queue_index.subqueues_of(id).all(|old| old.queue != subqueue.queue) {
        tables.admission().check_queue_accepts_jobs(subqueue.queue)?;
    }
    if is_resized {
        let size = JobLoad {
            jobs: 0,
            subtasks: 0,
            bytes: 0,
            ..tables.admission().load_at_start(job, subqueue.queue)
        };
        tables.queue_index.check_limits(&subqueue.limit_counters, JobLoad::default(), size)?;
    }
    for at in subqueue
        .limit_counters
        .iter()
        .filter(|at| tables.queue_index.subqueues_of(id).all(|old| !old.limit_counters.contains(at)))
    {
        let before = arrived.entry(*at).or_default();
        tables.queue_index.check_limits(
            &[*at],
            *before,
            tables.admission().load_at_start(job, subqueue.queue),
        )?;
        before.replace(JobLoad::default(), load);
    }
    tables
        .queue_index
        .exhausted_budget(subqueue, || tables.queues().needs_gpus(id))
        .map_or(Ok(()), |it| Err(it.text))
}

impl Cluster {
    /// Checks that all these jobs together can move to the queues and accounts that their changes name. An error is a
    /// one-line message.
    pub fn check_transfers(&mut self, changes: &[(JobId, Change)]) -> Result<(), String> {
        let mut arrived = BTreeMap::new();
        changes.iter().try_for_each(|(id, change)| {
            let Some(named) = &change.ticket else { return Ok(()) };
            let checked = changed_job_as_submission(&mut self.tables, *id, change, named).and_then(|job| {
                check_destination_limits(&mut self.tables, *id, &job, change.size.is_some(), &mut arrived)
            });
            checked.map_err(|why| format!("job {id}: {why}"))
        })
    }
}
