//! What scheduling passes have promised to waiting jobs, which job has its turn, and when the next pass is due.

use super::backfill::BackfillReservation;
use super::eligibility::JobEligibility;
use super::features::ExhaustedNodeSet;
use super::releases::ExpectedReleases;
use crate::cluster::preemption::claims::PreemptionClaim;
use crate::cluster::{JobId, NodeId};
use dc_model::Tick;
use std::collections::BTreeSet;

#[derive(Default, Debug)]
pub(crate) struct PassState {
    /// Free capacity or demand has changed since the last pass.
    pub is_due: bool,
    /// When a pass is due although no event has come.
    next_deadline: Option<Tick>,
    /// The eligibility of the job that is being scheduled.
    pub eligibility: Option<JobEligibility>,
    /// The job being scheduled, and the term of its `[a|b]` constraint that is being tried.
    pub constraint_choice: Option<(JobId, usize)>,
    /// When the gap ends that is being tried for the job being scheduled.
    pub gap_end: Option<Tick>,
    /// The nodes of the task for which a replacement node is being chosen.
    pub excluded_nodes: Vec<NodeId>,
    /// Sets of nodes in which the latest pass found no free core.
    pub exhausted_node_sets: Vec<ExhaustedNodeSet>,
    pub backfill_reservations: Vec<BackfillReservation>,
    /// During a pass: the backfill reservations of the previous pass.
    pub previous_backfill: Vec<BackfillReservation>,
    /// `None` while backfill has no use for them.
    pub expected_releases: Option<ExpectedReleases>,
    /// The claims of preempting jobs on the cores that their victims will free, the oldest first.
    pub claims: Vec<PreemptionClaim>,
    /// Jobs that launch nothing on a node, because subtasks of theirs are victims there.
    pub withdrawn: BTreeSet<(JobId, NodeId)>,
}

impl PassState {
    pub fn next_deadline(&self) -> Option<Tick> {
        self.next_deadline
    }

    pub fn schedule_pass_at(&mut self, at: Tick) {
        self.next_deadline = Some(self.next_deadline.unwrap_or(at).min(at));
    }

    pub fn check_deadline(&mut self, now: Tick) {
        if self.next_deadline.take_if(|due| *due <= now).is_some() {
            self.is_due = true;
        }
    }

    pub fn claim_of(&self, id: JobId) -> Option<&PreemptionClaim> {
        self.claims.iter().find(|claim| claim.priority_key.id == id)
    }

    pub fn drop_claim(&mut self, id: JobId) {
        self.claims.retain(|claim| claim.priority_key.id != id);
    }

    pub fn backfill_of(&self, id: JobId) -> Option<&BackfillReservation> {
        self.backfill_reservations.iter().find(|reservation| reservation.job == id)
    }

    pub(super) fn previous_backfill_of(&self, id: JobId) -> Option<&BackfillReservation> {
        self.previous_backfill.iter().find(|reservation| reservation.job == id)
    }

    pub fn drop_backfill_reservations(&mut self, id: JobId) {
        self.backfill_reservations.retain(|reservation| reservation.job != id);
    }

    /// Drops all that was promised under the old policy, since its subqueues are rebuilt.
    pub fn on_policy_changed(&mut self) {
        let withdrawn = std::mem::take(&mut self.withdrawn);
        *self = Self { is_due: self.is_due, next_deadline: self.next_deadline, withdrawn, ..Self::default() };
    }
}
