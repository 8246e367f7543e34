//! Jobs that name several queues. Such a job is pending in a subqueue of each until it gets cores. Its scheduling info
//! then names the queue that gave them, and it belongs to that one alone until it is requeued.

use crate::cluster::Admission;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::priority::predict::time_limit_ns;
use crate::cluster::scheduling::eligibility::JobEligibility;
use crate::cluster::{ClusterAction, JobId, JobSubmission};
use dc_model::Tick;
use dc_model::cluster::{Change, ClusterRecord, PolicyRequest, ResourceRequest, SchedulingInfo};

/// Changes the policy part of a job's resource request.
pub(crate) fn edit_policy_request(request: &mut ResourceRequest, change: impl FnOnce(&mut PolicyRequest)) {
    let mut policy = request.policy().clone();
    change(&mut policy);
    if policy != *request.policy() {
        request.policy = policy.into_shared();
    }
}

impl Jobs<'_> {
    /// Whether a job names several queues, and has had no cores since it last waited.
    pub(crate) fn is_queue_undecided(self, id: JobId) -> bool {
        self.durable.jobs.get(&id).is_some_and(|entry| {
            !entry.resource_request.policy().queues.is_empty()
                && entry.started_at.is_none()
                && entry.end.is_none()
                && self.allocation_cpus(id).is_none_or(|holds| holds.is_empty())
                && self.jobs.live.get(&id).is_none_or(|live| live.node_shares.is_empty())
        })
    }

    /// The queue name to show for a job. A job that names several queues shows all, separated by commas, until it has
    /// started in one.
    #[must_use]
    pub fn queue_label(self, id: JobId) -> String {
        let Some(entry) = self.durable.jobs.get(&id) else { return String::new() };
        if self.is_queue_undecided(id) {
            entry.resource_request.policy().queues.join(",")
        } else {
            entry.resource_request.scheduling.queue.clone()
        }
    }
}

impl Admission<'_> {
    /// The queues that admit a multi-queue job that has not started, in the job's order.
    pub(crate) fn candidate_queues(self, id: JobId) -> Vec<usize> {
        let Some(entry) =
            self.tables.durable.jobs.get(&id).filter(|_| self.tables.jobs().is_queue_undecided(id))
        else {
            return Vec::new();
        };
        let names = entry
            .resource_request
            .policy()
            .queues
            .iter()
            .filter(|name| self.queue_refusal_reason(entry, name).is_none());
        names.filter_map(|name| self.tables.queue_index.policy.find_queue(name)).collect()
    }
}

/// Reduces a job's queues to those that pass `check`, and names the first in its scheduling info. If none passes,
/// returns the first queue's error.
pub(crate) fn retain_admitting_queues(
    tables: &mut Tables,
    job: &mut JobSubmission,
    check: fn(&mut Tables, &mut JobSubmission) -> Result<(), String>,
) -> Result<(), String> {
    if job.resource_request.policy().queues.is_empty() {
        return Ok(());
    }
    let (asked, policy) = (job.resource_request.clone(), &tables.queue_index.policy);
    let mut names = asked.policy().queues.clone();
    if policy.queues[0].name.is_empty() {
        // Without queues the first name is the job's label.
        names.truncate(1);
    } else if let Some(unknown) = names.iter().find(|name| policy.find_queue(name).is_none()) {
        return tables
            .admission()
            .queue_for_user(job.uid, &SchedulingInfo { queue: unknown.clone(), ..asked.scheduling.clone() })
            .map(drop);
    }
    let mut refusal = None;
    names.retain(|name| {
        job.resource_request.scheduling.queue.clone_from(name);
        let checked = check(tables, job).map_err(|why| _ = refusal.get_or_insert(why));
        job.resource_request.clone_from(&asked);
        checked.is_ok()
    });
    job.resource_request.scheduling.queue =
        names.first().cloned().ok_or_else(|| refusal.unwrap_or_default())?;
    let has_default_time = time_limit_ns(&asked).is_none() && job.decoded.spec().options.array.is_none();
    edit_policy_request(&mut job.resource_request, |it| {
        (it.has_default_time, it.queues) =
            if names.len() > 1 { (has_default_time, names) } else { Default::default() }
    });
    Ok(())
}

/// Journals the queue in which a multi-queue job has just got cores.
pub(crate) fn record_chosen_queue(
    tables: &mut Tables,
    now: Tick,
    eligibility: &JobEligibility,
    out: &mut Vec<ClusterAction>,
) {
    let (id, policy) = (eligibility.priority_key.id, &tables.queue_index.policy);
    let Some(request) = tables.durable.jobs.get(&id).map(|entry| &entry.resource_request) else { return };
    let account = policy.find_account(&request.scheduling.account).unwrap_or(0);
    let default_ns = policy.default_time_ns((account, eligibility.queue), policy.qos_of(request.policy()));
    let change = Change {
        ticket: Some(SchedulingInfo {
            queue: policy.queues[eligibility.queue].name.clone(),
            ..request.scheduling.clone()
        }),
        time_limit_ns: request.policy().has_default_time.then(|| default_ns.unwrap_or(0)),
        ..Change::default()
    };
    tables.commit_record(ClusterRecord::Changed { job: id, change: Box::new(change) }, out);
    tables.set_time_limit_deadline(now, id);
    tables.set_allocation_deadline(id);
    tables.jobs.pending.mark_changed(id);
}
