//! Jobs that name several queues. Such a job is pending in a subqueue of each until it gets cores. Its scheduling info
//! then names the queue that gave them, and it belongs to that one alone until it is requeued.

use super::gate::Gate;
use super::predict::time_limit_ns;
use super::{Action, Cluster, JobId, Submission};
use dc_model::Tick;
use dc_model::cluster::{Change, ClusterRecord, PolicyWants, Ticket, Wants};

/// Changes the policy part of a job's resource request.
pub(super) fn edit(wants: &mut Wants, change: impl FnOnce(&mut PolicyWants)) {
    let mut policy = wants.policy().clone();
    change(&mut policy);
    if policy != *wants.policy() {
        wants.policy = policy.shared();
    }
}

impl Cluster {
    /// Reduces a job's queues to those that pass `check`, and names the first in its scheduling info. If none passes,
    /// returns the first queue's error.
    pub(super) fn narrow_queues(
        &mut self,
        job: &mut Submission,
        check: fn(&mut Self, &mut Submission) -> Result<(), String>,
    ) -> Result<(), String> {
        if job.wants.policy().queues.is_empty() {
            return Ok(());
        }
        let (asked, policy) = (job.wants.clone(), &self.order.policy);
        let mut names = asked.policy().queues.clone();
        if policy.queues[0].name.is_empty() {
            // Without queues the first name is the job's label.
            names.truncate(1);
        } else if let Some(unknown) = names.iter().find(|name| policy.queue(name).is_none()) {
            return self
                .queue_for(job.uid, &Ticket { queue: unknown.clone(), ..asked.ticket.clone() })
                .map(drop);
        }
        let mut refusal = None;
        names.retain(|name| {
            job.wants.ticket.queue.clone_from(name);
            let checked = check(self, job).map_err(|why| _ = refusal.get_or_insert(why));
            job.wants.clone_from(&asked);
            checked.is_ok()
        });
        job.wants.ticket.queue = names.first().cloned().ok_or_else(|| refusal.unwrap_or_default())?;
        let has_default_time = time_limit_ns(&asked).is_none() && job.told.spec().options.array.is_none();
        edit(&mut job.wants, |it| {
            (it.has_default_time, it.queues) =
                if names.len() > 1 { (has_default_time, names) } else { Default::default() }
        });
        Ok(())
    }

    /// Whether a job names several queues, and has had no cores since it last waited.
    pub(super) fn is_undecided(&self, id: JobId) -> bool {
        self.durable.jobs.get(&id).is_some_and(|kept| {
            !kept.wants.policy().queues.is_empty()
                && kept.began.is_none()
                && kept.over.is_none()
                && self.holds(id).is_none_or(|holds| holds.is_empty())
                && self.jobs.get(&id).is_none_or(|live| live.parts.is_empty())
        })
    }

    /// The queues that admit a multi-queue job that has not started, in the job's order.
    pub(super) fn open_queues(&self, id: JobId) -> Vec<usize> {
        let Some(kept) = self.durable.jobs.get(&id).filter(|_| self.is_undecided(id)) else {
            return Vec::new();
        };
        let names = kept.wants.policy().queues.iter().filter(|name| self.refusal_in(kept, name).is_none());
        names.filter_map(|name| self.order.policy.queue(name)).collect()
    }

    /// A job's queue name; all its queues, separated by commas, until it has started in one.
    #[must_use]
    pub fn queue_label(&self, id: JobId) -> String {
        let Some(kept) = self.durable.jobs.get(&id) else { return String::new() };
        if self.is_undecided(id) {
            kept.wants.policy().queues.join(",")
        } else {
            kept.wants.ticket.queue.clone()
        }
    }

    /// Journals the queue in which a multi-queue job has just got cores.
    pub(super) fn decide_queue(&mut self, now: Tick, gate: &Gate, out: &mut Vec<Action>) {
        let (id, policy) = (gate.rank.id, &self.order.policy);
        let Some(wants) = self.durable.jobs.get(&id).map(|kept| &kept.wants) else { return };
        let default_ns = policy.default_time_ns(gate.queue, policy.qos_of(wants.policy()));
        let change = Change {
            ticket: Some(Ticket { queue: policy.queues[gate.queue].name.clone(), ..wants.ticket.clone() }),
            time_limit_ns: wants.policy().has_default_time.then(|| default_ns.unwrap_or(0)),
            ..Change::default()
        };
        self.commit(ClusterRecord::Changed { job: id, change: Box::new(change) }, out);
        self.limit_time(now, id);
        self.limit_allocation(id);
        self.hungry.touch(id);
    }
}
