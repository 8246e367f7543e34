//! Why a job waits, as one of Slurm's reason codes. Unlike [`Cluster::pending_reason_text`] this is cheap enough for
//! every job of a long queue.

use super::{Cluster, JobId};
use dc_model::cluster::detail::NEVER_SATISFIED;
use dc_model::cluster::{Hold, Ticket};

impl Cluster {
    /// Slurm's reason code for why a job, or the next task of an array, does not start.
    #[must_use]
    pub fn cause(&self, id: JobId) -> &'static str {
        let (Some(live), Some(kept)) = (self.jobs.get(&id), self.durable.jobs.get(&id)) else {
            return "None";
        };
        let waits = &kept.wants.waits;
        if live.is_held_back {
            return match waits.held {
                Hold::ByUser => "JobHeldUser",
                Hold::ByOperator => "JobHeldAdmin",
                Hold::No if self.lost_admission(id).is_some() => "PartitionConfig",
                Hold::No if waits.stays && self.never_met(id).is_some() => NEVER_SATISFIED,
                Hold::No if !waits.after.is_empty() => "Dependency",
                Hold::No if waits.begin_ns.is_some_and(|ns| ns > self.order.now) => "BeginTime",
                Hold::No if waits.is_singleton => "Dependency",
                Hold::No => "None",
            };
        }
        if self.tasks_wait_for(id).is_some() {
            return "Dependency";
        }
        if let Some(barrier) = self.barrier(id) {
            return barrier.code;
        }
        if self.job_before(id).is_some() {
            return "Priority";
        }
        let wants = kept.wants.holds.as_ref().map_or(&kept.wants.nodes, |holds| &holds.nodes);
        let usable = self.durable.nodes.keys().filter(|node| {
            self.is_usable_for(id, **node)
                && wants.allows(self.name_of(**node))
                && self.is_in_queue(id, **node)
                && self.meets_constraint(id, **node)
                && self.maintenance_before(id, **node).is_none()
        });
        let needed =
            if kept.wants.holds.is_some() { wants.nodes_min.max(1) } else { self.nodes_needed(id) } as usize;
        if usable.take(needed).count() < needed { "ReqNodeNotAvail" } else { "Resources" }
    }

    /// The priority of a job that has not ended.
    #[must_use]
    pub fn priority(&self, id: JobId) -> u64 {
        self.terms(id).map_or(0, |terms| terms.sum())
    }

    /// The accounts that a user may name, the default first.
    #[must_use]
    pub fn accounts_of(&self, uid: u32) -> Vec<String> {
        let own = self.order.policy.accounts.iter().skip(1).filter(|account| account.users.has(&uid));
        own.map(|account| account.name.clone()).collect()
    }

    #[must_use]
    pub fn default_queue(&self, uid: u32) -> Option<String> {
        self.queue_for(uid, &Ticket::default()).ok().map(|queue| queue.name.clone())
    }

    /// The nodes on which a job has cores, with the number of cores on each.
    #[must_use]
    pub fn nodes_in_use(&self, id: JobId) -> Vec<(super::NodeId, u32)> {
        let mut nodes: Vec<_> = self.held(id).collect();
        if let Some(live) = self.jobs.get(&id).filter(|_| nodes.is_empty()) {
            let all: std::collections::BTreeSet<_> = live.parts.iter().map(|(_, part)| part.node).collect();
            nodes.extend(all.into_iter().map(|node| (node, live.parts.cores_on(node))));
        }
        nodes
    }
}
