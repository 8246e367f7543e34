//! What scheduling passes have promised to waiting jobs, which job has its turn, and when the next pass is due.

use super::promises::{AwaitedLimits, BackfillReservation, JobEligibility, PreemptionClaim};
use super::releases::ExpectedReleases;
use dc_model::cluster::Constraint;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::{HeldAmounts, HeldResource, ResourceAmount};
use dcsched_policy::CoresByNode;
use std::collections::{BTreeMap, BTreeSet};

/// What scheduling passes have done since the scheduler's start.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PassCounts {
    pub passes: u64,
    /// The turns of pending jobs.
    pub examined: u64,
    /// The jobs that got cores while an earlier job had nodes reserved.
    pub backfilled: u64,
}

#[derive(Default, Debug)]
pub struct PassState {
    /// Free capacity or demand has changed since the last pass.
    is_due: bool,
    /// When a pass is due although no event has come.
    next_deadline: Option<Tick>,
    /// The eligibility of the job that is being scheduled.
    eligibility: Option<JobEligibility>,
    /// The cores that it has taken in this turn, at a site whose rules depend on nodes.
    cores_taken_in_turn: CoresByNode,
    /// The cores that jobs would free of each node, while a preemption is being tried.
    freed_in_trial: BTreeMap<(NodeId, JobId), u32>,
    /// The jobs that the latest pass has found nodes for, but only with too much of a limited resource.
    limit_waits: BTreeMap<JobId, HeldResource>,
    /// Those of these limits at which an overdue job waits, until the walk through the queues takes them.
    awaited_limits: AwaitedLimits,
    counts: PassCounts,
    /// The job being scheduled, and the term of its `[a|b]` constraint that is being tried.
    constraint_choice: Option<(JobId, usize)>,
    /// When the gap ends that is being tried for the job being scheduled.
    gap_end: Option<Tick>,
    /// The nodes of the task for which a replacement node is being chosen.
    excluded_nodes: Vec<NodeId>,
    /// Sets of nodes in which the latest pass found no free core.
    exhausted_node_sets: Vec<ExhaustedNodeSet>,
    backfill_reservations: Vec<BackfillReservation>,
    /// During a pass: the backfill reservations of the previous pass.
    previous_backfill: Vec<BackfillReservation>,
    /// `None` while backfill has no use for them.
    expected_releases: Option<ExpectedReleases>,
    /// The claims of preempting jobs on the cores that their victims will free, the oldest first.
    claims: Vec<PreemptionClaim>,
    /// Jobs that launch nothing on a node, because subtasks of theirs are victims there.
    withdrawn: BTreeSet<(JobId, NodeId)>,
}

// When a pass is due.
impl PassState {
    #[inline]
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    #[inline]
    pub fn request_pass(&mut self) {
        self.is_due = true;
    }

    #[inline]
    pub fn clear_request(&mut self) {
        self.is_due = false;
    }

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
}

// The job that has its turn.
impl PassState {
    #[inline]
    pub fn eligibility(&self) -> Option<&JobEligibility> {
        self.eligibility.as_ref()
    }

    #[inline]
    pub fn begin_turn(&mut self, eligibility: JobEligibility) {
        self.eligibility = Some(eligibility);
        self.cores_taken_in_turn.clear();
        self.counts.examined += 1;
    }

    pub fn set_cores_freed_in_trial(&mut self, freed: BTreeMap<(NodeId, JobId), u32>) {
        self.freed_in_trial = freed;
    }

    pub fn cores_freed_in_trial(&self, node: NodeId) -> impl Iterator<Item = (JobId, u32)> {
        self.freed_in_trial
            .range((node, JobId::MIN)..=(node, JobId::MAX))
            .map(|((_, job), cores)| (*job, *cores))
    }

    /// Lets the job use a reservation that attracts it, and no other nodes, in this turn.
    pub fn enter_reservation(&mut self, reservation: usize) {
        if let Some(eligibility) = &mut self.eligibility {
            eligibility.reservation = Some(reservation);
        }
    }

    #[inline]
    pub fn end_turn(&mut self) {
        self.eligibility = None;
    }

    /// Leaves the job no cores in this turn. It may still reserve nodes.
    pub fn forbid_start(&mut self) {
        if let Some(eligibility) = &mut self.eligibility {
            eligibility.can_start_now = false;
        }
    }

    pub fn subtract_from_limits(&mut self, taken: &HeldAmounts) {
        if let Some(eligibility) = &mut self.eligibility {
            eligibility.left.subtract(taken);
        }
    }

    pub fn cores_taken_in_turn(&self) -> &CoresByNode {
        &self.cores_taken_in_turn
    }

    pub fn add_cores_of_turn(&mut self, node: NodeId, cores: u32) {
        *self.cores_taken_in_turn.entry(node).or_default() += cores;
    }

    /// Subtracts what the job has taken on a node from the spare part of backfill reservations.
    pub fn subtract_from_spare(&mut self, now: Tick, node: NodeId, taken: &ResourceAmount) {
        let Some(eligibility) = &self.eligibility else { return };
        for reservation in &mut self.backfill_reservations {
            if reservation.applies_to(now, eligibility)
                && let Some(slot) = reservation.nodes.get_mut(&node)
            {
                slot.spare.subtract(taken);
                for (_, cores) in &mut slot.spare_under_caps {
                    *cores = cores.saturating_sub(taken.cores);
                }
            }
        }
    }

    #[inline]
    pub fn constraint_choice(&self) -> Option<(JobId, usize)> {
        self.constraint_choice
    }

    #[inline]
    pub fn try_constraint_choice(&mut self, id: JobId, choice: Option<usize>) {
        self.constraint_choice = choice.map(|choice| (id, choice));
    }

    #[inline]
    pub fn clear_constraint_choice(&mut self) {
        self.constraint_choice = None;
    }

    #[inline]
    pub fn gap_end(&self) -> Option<Tick> {
        self.gap_end
    }

    /// Gives the job another turn, with the eligibility that it has in a gap.
    pub fn begin_gap_trial(&mut self, eligibility: JobEligibility, gap_end: Tick) {
        self.eligibility = Some(eligibility);
        self.gap_end = Some(gap_end);
    }

    #[inline]
    pub fn end_gap_trial(&mut self) {
        self.gap_end = None;
    }

    #[inline]
    pub fn is_node_excluded(&self, node: NodeId) -> bool {
        self.excluded_nodes.contains(&node)
    }

    #[inline]
    pub fn exclude_nodes(&mut self, nodes: impl Iterator<Item = NodeId>) {
        self.excluded_nodes = nodes.collect();
    }

    #[inline]
    pub fn clear_excluded_nodes(&mut self) {
        self.excluded_nodes.clear();
    }
}

// What preemptors have claimed.
impl PassState {
    #[inline]
    pub fn claims(&self) -> &[PreemptionClaim] {
        &self.claims
    }

    #[inline]
    pub fn add_claim(&mut self, claim: PreemptionClaim) {
        self.claims.push(claim);
    }

    #[inline]
    pub fn claim_of_mut(&mut self, id: JobId) -> Option<&mut PreemptionClaim> {
        self.claims.iter_mut().find(|claim| claim.priority_key.id == id)
    }

    pub fn claim_of(&self, id: JobId) -> Option<&PreemptionClaim> {
        self.claims.iter().find(|claim| claim.priority_key.id == id)
    }

    pub fn drop_claim(&mut self, id: JobId) {
        self.claims.retain(|claim| claim.priority_key.id != id);
    }

    /// Drops the claims of these jobs, which search for victims again in the next pass.
    pub fn override_claims(&mut self, lost: &[JobId]) {
        self.claims.retain(|claim| !lost.contains(&claim.priority_key.id));
        self.is_due |= !lost.is_empty();
    }

    #[inline]
    pub fn has_withdrawn_nodes(&self) -> bool {
        !self.withdrawn.is_empty()
    }

    #[inline]
    pub fn is_withdrawn(&self, id: JobId, node: NodeId) -> bool {
        self.withdrawn.contains(&(id, node))
    }

    /// Returns the jobs and nodes that were withdrawn before.
    #[inline]
    pub fn replace_withdrawn(&mut self, withdrawn: BTreeSet<(JobId, NodeId)>) -> BTreeSet<(JobId, NodeId)> {
        std::mem::replace(&mut self.withdrawn, withdrawn)
    }
}

// What the walk through the queues has found and reserved.
impl PassState {
    /// Each walk makes its reservations anew, and may reuse those of the walk before.
    pub fn begin_queue_walk(&mut self) {
        self.previous_backfill = std::mem::take(&mut self.backfill_reservations);
        self.exhausted_node_sets.clear();
        self.limit_waits.clear();
        self.awaited_limits.clear();
        self.counts.passes += 1;
    }

    pub fn counts(&self) -> PassCounts {
        self.counts
    }

    pub fn count_start(&mut self) {
        self.counts.backfilled += u64::from(!self.backfill_reservations.is_empty());
    }

    pub fn limit_wait_of(&self, id: JobId) -> Option<HeldResource> {
        self.limit_waits.get(&id).copied()
    }

    pub fn add_limit_wait(&mut self, id: JobId, resource: HeldResource) {
        self.limit_waits.insert(id, resource);
    }

    pub fn await_limits(&mut self, limits: AwaitedLimits) {
        self.awaited_limits.extend(limits);
    }

    pub fn take_awaited_limits(&mut self) -> AwaitedLimits {
        std::mem::take(&mut self.awaited_limits)
    }

    #[inline]
    pub fn exhausted_node_sets(&self) -> &[ExhaustedNodeSet] {
        &self.exhausted_node_sets
    }

    #[inline]
    pub fn add_exhausted_node_set(&mut self, set: ExhaustedNodeSet) {
        self.exhausted_node_sets.push(set);
    }

    #[inline]
    pub fn backfill_reservations(&self) -> &[BackfillReservation] {
        &self.backfill_reservations
    }

    #[inline]
    pub fn previous_backfill(&self) -> &[BackfillReservation] {
        &self.previous_backfill
    }

    #[inline]
    pub fn add_backfill_reservation(&mut self, reservation: BackfillReservation) {
        self.backfill_reservations.push(reservation);
    }

    pub fn take_backfill_reservation(&mut self, id: JobId) -> Option<BackfillReservation> {
        let at = self.backfill_reservations.iter().position(|reservation| reservation.job == id)?;
        Some(self.backfill_reservations.remove(at))
    }

    /// Puts back what [`Self::take_backfill_reservation`] has returned, as the last reservation.
    #[inline]
    pub fn restore_backfill_reservation(&mut self, taken: Option<BackfillReservation>) {
        self.backfill_reservations.extend(taken);
    }

    /// Drops the reservations that were made after the first `count`.
    #[inline]
    pub fn roll_back_backfill(&mut self, count: usize) {
        self.backfill_reservations.truncate(count);
    }

    /// Keeps this pass from reusing a job's reservation, because the job's needs have changed.
    #[inline]
    pub fn drop_previous_backfill(&mut self, id: JobId) {
        self.previous_backfill.retain(|reservation| reservation.job != id);
    }

    pub fn backfill_of(&self, id: JobId) -> Option<&BackfillReservation> {
        self.backfill_reservations.iter().find(|reservation| reservation.job == id)
    }

    pub fn previous_backfill_of(&self, id: JobId) -> Option<&BackfillReservation> {
        self.previous_backfill.iter().find(|reservation| reservation.job == id)
    }

    pub fn drop_backfill_reservations(&mut self, id: JobId) {
        self.backfill_reservations.retain(|reservation| reservation.job != id);
    }

    #[inline]
    pub fn take_expected_releases(&mut self) -> Option<ExpectedReleases> {
        self.expected_releases.take()
    }

    #[inline]
    pub fn keep_expected_releases(&mut self, releases: ExpectedReleases) {
        self.expected_releases = Some(releases);
    }

    /// Marks a job's expected releases as out of date, and drops all of them once they are not worth keeping.
    #[inline]
    pub fn mark_releases_changed(&mut self, id: JobId) {
        if let Some(releases) = &mut self.expected_releases
            && !releases.mark_changed(id)
        {
            self.expected_releases = None;
        }
    }

    /// Drops all that was promised under the old policy, since its subqueues are rebuilt.
    pub fn on_policy_changed(&mut self) {
        let withdrawn = std::mem::take(&mut self.withdrawn);
        let Self { is_due, next_deadline, counts, .. } = *self;
        *self = Self { is_due, next_deadline, counts, withdrawn, ..Self::default() };
    }
}

/// A queue, reservation, constraint and `--tmp` whose nodes had no free core in the current scheduling pass.
#[derive(Debug)]
pub struct ExhaustedNodeSet {
    pub queue: usize,
    pub reservation: Option<usize>,
    pub constraint: Constraint,
    pub tmp_bytes: u64,
}
