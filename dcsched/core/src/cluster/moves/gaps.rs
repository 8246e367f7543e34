//! `--time-min`: a job that cannot start for its whole time takes a gap before a reservation or a maintenance. The gap's
//! length becomes its time limit. A job that can save is requeued before that limit, with the rest of its time.

use super::saving::SaveEvidence;
use crate::cluster::preemption::claims::VictimCause;
use crate::cluster::priority::predict::DurationEstimate;
use crate::cluster::query::status::display_duration;
use crate::cluster::scheduling::eligibility::JobEligibility;
use crate::cluster::scheduling::placement::PlacementResult;
use crate::cluster::{Cluster, ClusterAction, JobId};
use dc_model::Tick;
use dc_model::cluster::{MoveCause, MoveNote};
use std::collections::BTreeSet;

/// The most gaps that one turn of a job tries. Each costs a placement.
const GAPS_TRIED_MAX: usize = 8;

impl Cluster {
    /// Starts a job in the longest gap that it fits in. Returns whether it did.
    pub(crate) fn try_start_in_gap(
        &mut self,
        now: Tick,
        eligibility: JobEligibility,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> bool {
        let id = eligibility.priority_key.id;
        for length_ns in self.gap_lengths_ns(now, &eligibility) {
            let duration = DurationEstimate { limit_ns: Some(length_ns), ..eligibility.duration };
            self.queue_index.eligibility = Some(JobEligibility { duration, ..eligibility });
            let reserved = self.queue_index.backfill_reservations.len();
            if self.schedule_job(now, id, scan_budget, out) == PlacementResult::Placed
                && self.is_job_running(id)
            {
                self.record_move_note(id, MoveNote::GapTaken { length_ns }, out);
                self.set_time_limit_deadline(now, id);
                self.set_allocation_deadline(id);
                self.queue_index.backfill_reservations.retain(|it| it.job != id);
                // Later jobs can use what it had reserved, and its gap has an end to watch.
                self.needs_pass = true;
                return true;
            }
            // Nodes are reserved only for a job's whole time.
            self.queue_index.backfill_reservations.truncate(reserved);
        }
        false
    }

    /// The times until others need nodes that are long enough for a job and shorter than its limit, the longest first.
    fn gap_lengths_ns(&self, now: Tick, eligibility: &JobEligibility) -> Vec<u64> {
        let id = eligibility.priority_key.id;
        let time_min_ns = self.durable.jobs.get(&id).and_then(|entry| entry.resource_request.time_min_ns);
        let Some(time_min_ns) = time_min_ns.filter(|_| !self.is_job_running(id) && !self.is_array(id)) else {
            return Vec::new();
        };
        let reserved =
            self.queue_index.backfill_reservations.iter().filter(|it| it.job != id).map(|it| it.start);
        let closed = self.queue_index.calendar.maintenance.iter().map(|it| it.during.start);
        let useful = time_min_ns.max(1)..eligibility.duration.limit_ns.unwrap_or(u64::MAX);
        let ends = reserved.chain(closed).filter(|at| *at < Tick::MAX);
        let lengths: BTreeSet<_> =
            ends.map(|at| at.saturating_sub(now)).filter(|ns| useful.contains(ns)).collect();
        // What fits in a gap fits in a shorter one, so the shortest must be among those tried.
        lengths.into_iter().take(GAPS_TRIED_MAX).rev().collect()
    }

    /// Whether a job runs in a gap, and is requeued at its end instead of reaching its time limit.
    #[must_use]
    pub fn continues_after_gap(&self, id: JobId) -> bool {
        let history = self.move_history(id);
        history.gap.is_some() && history.can_save && !self.is_rerun_forbidden(id)
    }

    /// Journals that a job in a gap saves, once that shows in it or in one of its steps. A restarted scheduler may have
    /// to know before any node has told it.
    pub(crate) fn maybe_record_can_save(&mut self, job_or_step: JobId, out: &mut Vec<ClusterAction>) {
        let id = self.allocation_of(job_or_step).unwrap_or(job_or_step);
        let history = self.move_history(id);
        if history.gap.is_none() || history.can_save {
            return;
        }
        // One subtask is enough: the others would lose no more than at a time limit.
        let mut evidence =
            self.attempts_save_evidence((id, None)).into_iter().chain([self.save_evidence((id, None))]);
        if evidence.any(|it| it > SaveEvidence::None) {
            self.record_move_note(id, MoveNote::CanSave, out);
            self.needs_pass = true;
        }
    }

    /// When the gap of a job ends, and its length; `None` before the job's first launch.
    fn gap_end_and_length(&self, id: JobId) -> Option<(Tick, u64)> {
        let view = self.job(id).filter(|view| view.first_launch().is_some())?;
        let length_ns = self.move_history(id).gap.and(view.time_limit_ns())?;
        Some((self.time_limit_start(id).saturating_add(length_ns), length_ns))
    }

    pub(crate) fn move_jobs_at_gap_ends(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        for id in self.moves.jobs_in_gaps.clone() {
            if self.move_history(id).gap.is_none()
                || self.job(id).is_none_or(|view| view.ended_at().is_some())
            {
                self.moves.jobs_in_gaps.remove(&id);
                continue;
            }
            self.maybe_record_can_save(id, out);
            let Some((end, length_ns)) = self.gap_end_and_length(id) else { continue };
            let save_at = end - self.move_grace_ns(id).min(length_ns / 2);
            if now < save_at {
                self.preemption.schedule_pass_at(save_at);
            } else if self.continues_after_gap(id)
                && !self.is_being_stopped(id)
                && !self.unreconciled_jobs.contains(&id)
                && self.counted_cores(id) > 0
            {
                let nodes = self.nodes_in_use(id).into_iter().map(|(node, _)| node).collect();
                self.add_victim_until((id, None), nodes, VictimCause::Move(MoveCause::GapEnd), end, out);
            }
        }
    }

    pub(super) fn gap_text(&self, id: JobId) -> Option<String> {
        let (end, _) = self.gap_end_and_length(id).filter(|_| !self.is_being_stopped(id))?;
        let then = match self.continues_after_gap(id) {
            true => "it saves before, and continues later",
            false if self.is_rerun_forbidden(id) => "that is its time limit (--no-requeue)",
            false => "that is its time limit, since it is not known to save",
        };
        let left = display_duration(end.saturating_sub(self.queue_index.now));
        Some(format!("it runs in a gap (--time-min) that ends in {left}: {then}"))
    }
}
