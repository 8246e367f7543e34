//! Carries out what the [`Rebalancer`] decides: asks all ranks for a checkpoint, and then stops the gang. Its next
//! attempt gets the new assignment. docs/design/job-states.md has the table.

use super::assignment::needs_per_rank;
use super::{GangState, SIGKILL, SIGTERM};
use crate::job::{Job, JobAction, JobPhase, JobSpec};
use crate::rebalance::{RankAssignment, Rebalancer};
use dc_model::wire::RankWork;
use dc_model::{Attempt, GiveUp, RebalanceReason, Record, SubtaskId, Tick};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The ranks get at least this long for a checkpoint, in ns, and at most as long as they have run.
const CHECKPOINT_WAIT_NS_MIN: u64 = 10_000_000_000;
/// Ranks that have saved and still work so long after the stop signal are killed, in ns.
const STOP_WAIT_NS: u64 = 2_000_000_000;

#[derive(Clone, Debug)]
struct AwaitedCheckpoint {
    reason: RebalanceReason,
    /// The first subtask of each rank that has not saved.
    unsaved: BTreeSet<SubtaskId>,
    /// The step that each rank has saved last. Ranks that were saving when they were asked answer with an earlier one.
    steps: Vec<Option<u64>>,
    until: Tick,
}

impl AwaitedCheckpoint {
    fn is_complete(&self) -> bool {
        self.unsaved.is_empty() && self.steps.iter().all(|step| step.is_some() && *step == self.steps[0])
    }
}

/// The rebalancing of one job.
#[derive(Clone, Debug)]
pub(crate) struct GangRebalancing {
    rebalancer: Rebalancer,
    /// The attempt that is measured, and since when.
    measured: Option<(Attempt, Tick)>,
    awaited: Option<AwaitedCheckpoint>,
    /// The attempt that is being stopped, and when it is killed.
    kill_at: Option<(Attempt, Tick)>,
}

impl GangRebalancing {
    pub fn for_job(spec: &JobSpec) -> Option<Box<Self>> {
        let neighbours = &spec.options.rebalance_neighbours;
        let are_known = neighbours.iter().all(|(a, b)| a.max(b).index() < spec.needs.len());
        (spec.options.rebalances() && spec.is_gang() && are_known).then(|| {
            let costs = spec.weighted_needs();
            let rebalancer = Rebalancer::new(costs.iter().map(|need| need.cells), Arc::clone(neighbours));
            Box::new(Self { rebalancer, measured: None, awaited: None, kill_at: None })
        })
    }

    /// Divides the subtasks among ranks on these nodes by what was measured, if anything was.
    pub fn assign(&self, gang: &mut GangState, spec: &JobSpec, nodes: &[u32]) {
        if let Some(ranks) = self.rebalancer.assignment(nodes) {
            gang.rank_needs = needs_per_rank(&ranks.subtasks, &spec.weighted_needs());
            gang.subtasks_by_rank = ranks.subtasks;
        }
    }

    pub fn on_launched(&mut self, now: Tick, attempt: Attempt, ranks: RankAssignment) {
        self.stop_waiting();
        self.measured = Some((attempt, now));
        self.rebalancer.on_launched(now, ranks);
    }

    fn stop_waiting(&mut self) {
        if self.awaited.take().is_some() {
            self.rebalancer.cancel_restart();
        }
    }
}

impl Job {
    /// Whether this attempt of the gang runs, and may be stopped for a new assignment.
    fn may_rebalance(&self, attempt: Attempt) -> bool {
        let is_whole = self
            .gang_attempt()
            .is_some_and(|it| it.attempt == attempt && it.ends.is_empty() && !it.is_stopping());
        is_whole
            && self.durable.phase == JobPhase::Running
            && !self.is_paused
            && self.live.unreported.is_empty()
    }

    pub(crate) fn on_rank_work(&mut self, attempt: Attempt, reports: &[RankWork], out: &mut Vec<JobAction>) {
        let is_overdue = |it: &mut (Attempt, Tick)| it.0 == attempt && self.now >= it.1 && !self.is_paused;
        if self.rebalancing.as_mut().and_then(|state| state.kill_at.take_if(is_overdue)).is_some()
            && self.gang_attempt().is_some_and(|it| it.attempt == attempt)
        {
            return self.stop_gang(SIGKILL, out);
        }
        let nodes = self.may_rebalance(attempt).then(|| self.nodes_of_ranks()).flatten();
        let (Some(state), Some(gang), Some(nodes)) = (&mut self.rebalancing, &self.gang, nodes) else {
            return;
        };
        let Some((_, since)) = state.measured.filter(|it| it.0 == attempt) else {
            // The attempt is from before the scheduler's restart.
            return state.on_launched(
                self.now,
                attempt,
                RankAssignment { subtasks: gang.subtasks_by_rank.clone(), nodes },
            );
        };
        if state.awaited.as_ref().is_some_and(|it| self.now >= it.until) {
            state.stop_waiting();
        }
        for report in reports {
            let step = state.awaited.as_mut().and_then(|it| it.steps.get_mut(report.rank.0 as usize));
            step.into_iter().for_each(|step| *step = report.saved_step);
        }
        let Some(reason) = state.rebalancer.on_work(self.now, reports) else {
            return self.restart_if_saved(attempt, out);
        };
        let within_ns = self.now.saturating_sub(since).max(CHECKPOINT_WAIT_NS_MIN);
        let unsaved: BTreeSet<SubtaskId> =
            gang.subtasks_by_rank.iter().filter_map(|list| list.first().copied()).collect();
        for running in unsaved.iter().filter_map(|subtask| self.live.running(*subtask)) {
            let (subtask, node_share) = (running.subtask, running.placement.node_share);
            out.push(JobAction::RequestCheckpoint { subtask, attempt, node_share, within_ns });
        }
        let steps = vec![None; unsaved.len()];
        state.awaited =
            Some(AwaitedCheckpoint { reason, unsaved, steps, until: self.now.saturating_add(within_ns) });
    }

    pub(crate) fn on_rank_saved(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        has_checkpoint: bool,
        out: &mut Vec<JobAction>,
    ) {
        let may_rebalance = self.may_rebalance(attempt);
        let Some(state) = self.rebalancing.as_mut().filter(|_| may_rebalance) else { return };
        let Some(awaited) = state.awaited.as_mut().filter(|it| it.unsaved.contains(&subtask)) else { return };
        if !has_checkpoint {
            return state.stop_waiting();
        }
        awaited.unsaved.remove(&subtask);
        self.restart_if_saved(attempt, out);
    }

    fn restart_if_saved(&mut self, attempt: Attempt, out: &mut Vec<JobAction>) {
        let Some(state) = &mut self.rebalancing else { return };
        let Some(AwaitedCheckpoint { reason, .. }) = state.awaited.take_if(|it| it.is_complete()) else {
            return;
        };
        state.kill_at = Some((attempt, self.now.saturating_add(STOP_WAIT_NS)));
        self.commit_record(Record::Rebalanced(reason), out);
        let running = self.gang.as_mut().and_then(|gang| gang.current_attempt.as_mut());
        running.into_iter().for_each(|it| it.abandoned = Some(GiveUp::Stopped));
        self.stop_gang(SIGTERM, out);
    }
}
