//! What a pass has promised to one waiting job: its turn, a backfill reservation or a claim on the cores of victims.

use dc_model::cluster::Target;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::{HeldAmounts, HeldResource, ResourceAmount};
use dcsched_policy::{DurationEstimate, JobGroup, PriorityKey};
use std::collections::{BTreeMap, BTreeSet};

/// The class within which backfill reservations are limited. A backlog for GPUs must not use up the reservations of
/// other jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackfillClass {
    pub queue: usize,
    pub has_gres: bool,
    /// The operator's reservation that the job names.
    pub reservation: Option<usize>,
}

#[derive(Clone, Debug)]
pub struct BackfillReservation {
    pub job: JobId,
    pub class: BackfillClass,
    /// When time limits free the nodes; `Tick::MAX` if a job that holds them has no limit.
    pub start: Tick,
    pub end: Tick,
    /// What the job will count against its limits and budgets; nothing if it has none.
    pub will_hold: HeldAmounts,
    pub nodes: BTreeMap<NodeId, ReservedNodeShare>,
    /// Whether the job waits for the end of a maintenance or an operator's reservation, before which others may fit.
    pub is_behind_window: bool,
    /// `None` if it is cheap to compute.
    pub reused_until: Option<Tick>,
}

#[derive(Clone, Debug)]
pub struct ReservedNodeShare {
    pub reserved_amount: ResourceAmount,
    /// The resources of the node that other jobs may take and hold beyond the reserved start.
    pub spare: ResourceAmount,
    /// The same for the cores under each cap that the reserved job is under.
    pub spare_under_caps: Vec<(JobGroup, u32)>,
}

impl BackfillReservation {
    /// The one of the job's queues in which it has the nodes reserved.
    pub fn queue(&self) -> usize {
        self.class.queue
    }

    /// Whether the job being scheduled must leave room for this reservation. An operator's reservation goes before all
    /// other jobs.
    pub fn applies_to(&self, now: Tick, eligibility: &JobEligibility) -> bool {
        self.job != eligibility.priority_key.id
            && (eligibility.reservation.is_none() || eligibility.reservation == self.class.reservation)
            && self.is_delayed_by(now, eligibility.duration.limit_ns)
    }

    /// The job's time limit.
    pub fn length_ns(&self) -> Option<u64> {
        if self.end == Tick::MAX { None } else { Some(self.end - self.start) }
    }

    /// The operator's reservation in which the job is to run.
    pub fn operator_reservation(&self) -> Option<usize> {
        self.class.reservation
    }

    /// Whether work that starts now may still run at the reservation's start.
    fn is_delayed_by(&self, now: Tick, limit_ns: Option<u64>) -> bool {
        match limit_ns {
            Some(ns) => self.start == Tick::MAX || now.saturating_add(ns) > self.start,
            None => true,
        }
    }
}

/// What the site's rules and limits allow the job that a scheduling pass is placing.
#[derive(Clone, Copy, Debug)]
pub struct JobEligibility {
    pub priority_key: PriorityKey,
    pub uid: u32,
    pub queue: usize,
    /// The operator's reservation that the job names.
    pub reservation: Option<usize>,
    /// Whether the job may take cores now. If not, backfill can still reserve nodes for it.
    pub can_start_now: bool,
    /// What the job's limits, budgets and licenses still allow.
    pub left: HeldAmounts,
    /// Whether a limit or a budget bounds what the job holds.
    pub is_limited: bool,
    /// Whether the job may take the cores that are kept for GPUs. It is only set at a site that keeps some.
    pub uses_gpus: bool,
    /// How long the job would hold the cores that it gets.
    pub duration: DurationEstimate,
}

/// The limits at which an overdue job of this pass waits.
pub type AwaitedLimits = BTreeSet<(JobGroup, HeldResource)>;

#[derive(Debug)]
pub struct PreemptionClaim {
    pub priority_key: PriorityKey,
    pub claimed: BTreeMap<NodeId, ResourceAmount>,
    /// The number of running jobs or array tasks that the preempting job adds when it starts on the claimed cores.
    pub runs: u64,
    /// The victims whose cores the preempting job counts on; some may have been chosen by another job.
    pub victims: BTreeSet<Target>,
    pub stop_group: VictimStopGroup,
    /// Whether the claim is for the job's first start only, after which the job will want more.
    pub is_partial: bool,
}

/// Which victims of a preempting job are stopped together, because their cores are of no use to it without each other.
/// None of a group stops before all have checkpointed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VictimStopGroup {
    None,
    PerNode,
    All,
}
