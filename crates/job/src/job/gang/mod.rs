//! A gang: the ranks of an MPI job, which are granted, launched and ended together. Either every subtask of an attempt
//! is committed, or none is. Each rank has a fixed list of subtasks. This module decides how one rank's end affects the
//! others; plain jobs do not use it.

pub(super) mod assignment;
pub(super) mod balance;
pub(super) mod node_shares;
pub(super) mod placement;
pub(super) mod preview;
pub(super) mod rebalancing;
pub(super) mod relaunch;

use super::event::{GangMember, JobAction};
use super::handlers::JobAttemptEnd;
use super::scheduling::node_shares::GangShape;
use super::spec::{JobSpec, SubtaskNeed};
use super::state::durable::JobPhase;
use super::{Job, RunningAttempt};
use crate::core_pool::RankPlacement;
use crate::rebalance::RankAssignment;
use crate::slots::{NodeShareSpec, SlotAllocator};
use assignment::{assign_by_speed, needs_per_rank};
use dc_model::{
    Attempt, CpuBind, GiveUp, LaunchStage, Outcome, Rank, RankDistribution, Record, Restart, StopReason,
    SubtaskId, Topology,
};
use std::collections::BTreeMap;

const SIGKILL: u8 = 9;
const SIGTERM: u8 = 15;

/// The ranks of a gang and, while they run, their attempt.
#[derive(Clone, Debug)]
pub(super) struct GangState {
    /// Each rank's subtasks and needs: for the running attempt's ranks, otherwise for the maximum number of ranks.
    pub(super) subtasks_by_rank: Vec<Vec<SubtaskId>>,
    pub(super) rank_needs: Vec<SubtaskNeed>,
    /// The fewest and the most ranks of an attempt. They differ where the user allows it.
    pub(super) ranks_min: u32,
    pub(super) ranks_max: u32,
    /// An allocator without cores, cloned for each node share that joins.
    pub(super) empty_allocator: SlotAllocator,
    /// One allocator per node share, each with a slot for every rank.
    pub(super) node_shares: BTreeMap<u32, SlotAllocator>,
    /// Whether ranks may be in several node shares.
    pub(super) may_span_nodes: bool,
    /// Whether nodes and NUMA domains get shares of the cells according to their cores and speed.
    pub(super) balances_by_cost: bool,
    /// Whether different attempts may divide the subtasks among the ranks differently.
    pub(super) assignment_may_vary: bool,
    /// Whether each rank gets consecutive subtasks. The small blocks of `--rebalance` would else lie all over the grid.
    pub(super) keeps_neighbours: bool,
    /// On a cluster: the current node shares cannot hold all ranks.
    pub(super) is_unplaceable: bool,
    /// Whether cores have joined or become free since the last release. Without this, the end of each rank would
    /// look at all nodes of the gang.
    pub(super) has_new_free_cores: bool,
    pub(super) current_attempt: Option<GangAttempt>,
}

/// An attempt of the whole gang.
#[derive(Clone, Debug)]
pub(super) struct GangAttempt {
    pub attempt: Attempt,
    /// Each rank's cores, as far as they are known.
    pub placements: Vec<Option<RankPlacement>>,
    /// The ends of the attempt's subtasks that have been reported so far.
    pub ends: BTreeMap<SubtaskId, JobAttemptEnd>,
    /// The first subtask that failed by itself.
    first_failed: Option<SubtaskId>,
    /// The first subtask that was stopped although the job had not asked for that, or one from a lost node share.
    pub first_lost: Option<SubtaskId>,
    /// Part of the gang is lost, which does not count as a failure.
    pub abandoned: Option<GiveUp>,
    /// Whether a subtask made more progress than in any attempt before.
    made_progress: bool,
}

impl GangAttempt {
    pub fn new(attempt: Attempt, placements: Vec<Option<RankPlacement>>) -> Self {
        let (first_failed, first_lost, abandoned, made_progress) = (None, None, None, false);
        Self {
            attempt,
            placements,
            ends: BTreeMap::new(),
            first_failed,
            first_lost,
            abandoned,
            made_progress,
        }
    }

    /// Whether any rank of this attempt is in the node share.
    pub fn uses_node_share(&self, node_share: u32) -> bool {
        self.placements.iter().flatten().any(|slot| slot.node_share == node_share)
    }

    /// Whether the attempt's ranks are being stopped.
    pub fn is_stopping(&self) -> bool {
        self.first_failed.is_some() || self.first_lost.is_some() || self.abandoned.is_some()
    }
}

/// Returns how many of a gang's ranks get cores, memory and work on the idle node; `None` if too few for the job.
#[must_use]
pub fn fitting_gang_ranks(spec: &JobSpec) -> Option<u32> {
    plan_gang_members(spec, &[]).map(|members| members.len() as u32)
}

/// Plans the subtasks and cores of each rank of a gang. `node_shares` is for a job that has no machine of its own.
#[must_use]
pub fn plan_gang_members(spec: &JobSpec, node_shares: &[NodeShareSpec]) -> Option<Vec<GangMember>> {
    let mut gang = GangState::new(spec);
    if gang.subtasks_by_rank.iter().any(Vec::is_empty) {
        return None;
    }
    node_shares.iter().for_each(|node_share| gang.add_node_share(node_share));
    let slots = (0..).map(Rank).zip(gang.try_place_ranks(&spec.weighted_needs())?);
    Some(
        slots
            .zip(gang.subtasks_by_rank)
            .map(|((rank, placement), subtasks)| GangMember { rank, placement, subtasks })
            .collect(),
    )
}

/// The needs of a gang at its minimum number of ranks, if it may span several nodes.
#[must_use]
pub fn min_gang_shape(spec: &JobSpec) -> Option<GangShape> {
    GangState::new(spec).min_shape(&spec.weighted_needs())
}

/// The needs of a gang with this many ranks, or with all its ranks if it cannot run with so few.
#[must_use]
pub fn gang_shape_with_ranks(spec: &JobSpec, ranks: u32) -> GangShape {
    let gang = GangState::new(spec);
    if ranks < gang.ranks_max
        && let Some(fewer) = gang.shape_with_ranks(&spec.needs, ranks)
    {
        return fewer;
    }
    node_shares::shape_of_needs(&gang.rank_needs)
}

impl GangState {
    pub(super) fn new(spec: &JobSpec) -> Self {
        let ranks_min = spec.ranks_min();
        // Where fewer ranks are allowed, no rank is left without work.
        let live = spec.needs.iter().filter(|need| need.cells > 0).count() as u32;
        let ranks_max = spec.options.ranks.min(live.max(ranks_min));
        let keeps_neighbours = spec.options.rebalances();
        let subtasks_by_rank =
            assign_by_speed(&spec.weighted_needs(), &vec![1; ranks_max as usize], keeps_neighbours);
        let rank_needs = needs_per_rank(&subtasks_by_rank, &spec.weighted_needs());
        let ranks = JobSpec { needs: rank_needs.clone(), ..spec.clone() }
            .with_options(|options| options.ranks = ranks_max);
        let mut node_shares = BTreeMap::new();
        if !spec.topology.cores.is_empty() {
            node_shares.insert(0, SlotAllocator::new(&ranks));
        }
        let no_cores = Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() };
        Self {
            subtasks_by_rank,
            rank_needs,
            ranks_min,
            ranks_max,
            empty_allocator: SlotAllocator::new(&JobSpec { topology: no_cores, ..ranks }),
            node_shares,
            may_span_nodes: spec.may_span_nodes(),
            balances_by_cost: spec.options.distribution == RankDistribution::Cost
                && !matches!(spec.bind(), CpuBind::Fixed(_)),
            assignment_may_vary: live > ranks_min,
            keeps_neighbours,
            is_unplaceable: false,
            has_new_free_cores: true,
            current_attempt: None,
        }
    }

    /// Whether attempts may have different numbers of ranks.
    pub(super) fn is_elastic(&self) -> bool {
        self.ranks_min < self.ranks_max
    }

    /// Divides the subtasks among this many ranks.
    pub(super) fn assign_subtasks(&mut self, subtasks: &[SubtaskNeed], ranks: u32) {
        if self.assignment_may_vary {
            self.subtasks_by_rank =
                assign_by_speed(subtasks, &vec![1; ranks as usize], self.keeps_neighbours);
            self.rank_needs = needs_per_rank(&self.subtasks_by_rank, subtasks);
        }
    }

    pub(super) fn subtask_count(&self) -> usize {
        self.subtasks_by_rank.iter().map(Vec::len).sum()
    }
}

impl Job {
    /// A running subtask's share of its rank's time: all of it, except in a gang, where a rank computes
    /// several subtasks at once and the time is divided by cells.
    pub(super) fn subtask_time_share_ns(&self, subtask: SubtaskId, ran_ns: u64) -> u64 {
        let rank = self.live.running(subtask).map(|running| running.rank);
        let of_rank =
            self.gang.as_ref().zip(rank).and_then(|(gang, rank)| gang.rank_needs.get(rank.0 as usize));
        let Some(of_rank) = of_rank else { return ran_ns };
        let cells = self.spec.weighted_need(subtask.index()).cells.min(of_rank.cells);
        let share = u128::from(ran_ns) * u128::from(cells) / u128::from(of_rank.cells.max(1));
        u64::try_from(share).unwrap_or(ran_ns)
    }

    /// Queues all subtasks of a gang with equal attempt numbers. If an earlier epoch granted only some of them, the
    /// others skip a number too.
    pub(super) fn align_gang_attempts(&mut self, out: &mut Vec<JobAction>) {
        let Some(gang) = &self.gang else { return };
        let mut subtasks: Vec<SubtaskId> = gang.subtasks_by_rank.iter().flatten().copied().collect();
        subtasks.sort_unstable();
        let is_waiting =
            |id: &SubtaskId| self.durable.subtasks[id.index()].phase == super::SubtaskPhase::Waiting;
        subtasks.retain(is_waiting);
        let last = subtasks.iter().map(|id| self.durable.subtasks[id.index()].attempt).max();
        for subtask in subtasks {
            self.live.enqueue(&self.spec, subtask);
            while Some(self.durable.subtasks[subtask.index()].attempt) < last {
                let attempt = self.durable.subtasks[subtask.index()].attempt.next();
                self.commit_record(Record::Granted { subtask, attempt }, out);
                self.commit_record(Record::GivenUp { subtask, attempt, why: GiveUp::RunLost }, out);
            }
        }
    }

    /// Grants all subtasks at once, and launches them when all grants are on disk.
    pub(super) fn grant_and_launch_gang(&mut self, out: &mut Vec<JobAction>) {
        let Some(gang) =
            self.gang.as_ref().filter(|gang| gang.current_attempt.is_none() && !gang.node_shares.is_empty())
        else {
            return;
        };
        let count = gang.subtask_count();
        if count > 0 && self.live.queue().waiting_count() == count {
            while let Some(subtask) = self.live.queue().first_waiting() {
                self.grant_subtask(subtask, out);
            }
        }
        if count > 0 && self.live.queue().ready_count() == count {
            self.launch_gang(out);
        }
    }

    fn launch_gang(&mut self, out: &mut Vec<JobAction>) {
        let Some(gang) = &mut self.gang else { return };
        let Some(slots) = gang.try_place_ranks(&self.spec.weighted_needs()) else {
            gang.is_unplaceable = true;
            if !self.spec.releases_cores {
                // Nothing else runs here, so a gang that does not fit now never will. Stop instead of waiting forever.
                self.on_stop(StopReason::Error, out);
            }
            return;
        };
        let nodes: Vec<u32> = slots.iter().map(|slot| slot.node).collect();
        self.rebalancing.iter().for_each(|it| it.assign(gang, &self.spec, &nodes));
        let lists = gang.subtasks_by_rank.clone();
        while let Some(subtask) = self.live.queue().first_ready() {
            self.live.dequeue_placed(&self.spec, subtask);
        }
        let before = lists.iter().flatten().next().and_then(|subtask| self.restart_limit(*subtask));
        let mut attempt = Attempt(0);
        let mut members: Vec<(u32, Vec<GangMember>)> = Vec::new();
        for ((rank, list), placement) in (0..).map(Rank).zip(lists).zip(&slots) {
            for subtask in &list {
                attempt = self.durable.subtasks[subtask.index()].attempt;
                let (subtask, cpus, node) = (*subtask, placement.cpus.clone(), placement.node);
                self.commit_record(Record::Launched { subtask, attempt, rank, cpus, node }, out);
                let (launch_seq, placement) = (self.durable.seq, placement.clone());
                let running = RunningAttempt {
                    subtask,
                    attempt,
                    rank,
                    placement,
                    launch_seq,
                    predecessor: None,
                    successor: None,
                };
                self.live.on_launched(running);
            }
            let time_s = list.first().map_or(0, |subtask| self.durable.sizes.raised_time_limit_s(*subtask));
            let member =
                GangMember { rank, placement: RankPlacement { time_s, ..placement.clone() }, subtasks: list };
            match members.iter_mut().find(|(node, _)| *node == placement.node) {
                Some((_, members)) => members.push(member),
                None => members.push((placement.node, vec![member])),
            }
        }
        let gang_attempt = GangAttempt::new(attempt, slots.into_iter().map(Some).collect());
        if let Some(gang) = &mut self.gang {
            gang.current_attempt = Some(gang_attempt);
            if let Some(rebalancing) = &mut self.rebalancing {
                let ranks = RankAssignment { subtasks: gang.subtasks_by_rank.clone(), nodes: nodes.clone() };
                rebalancing.on_launched(self.now, attempt, ranks);
            }
        }
        for (_, members) in members {
            out.push(JobAction::LaunchGang { attempt, members, nodes: nodes.clone(), before });
        }
    }

    /// Handles the end of one subtask of the gang. The first failure stops the others. The gang's outcome is decided
    /// when the last subtask has ended.
    pub(super) fn on_gang_subtask_ended(
        &mut self,
        subtask: SubtaskId,
        end: JobAttemptEnd,
        out: &mut Vec<JobAction>,
    ) {
        self.live.unreported.remove(subtask);
        let made_progress = self.live.record_progress(subtask, end.progress_cells);
        let is_running = self.durable.phase == JobPhase::Running && !self.is_paused;
        let fails_singly = self.spec.options.is_step && self.spec.options.failure.keep_going;
        let is_torch = self.spec.options.is_torch;
        let Some(gang) = &mut self.gang else { return };
        let count = gang.subtask_count();
        let Some(gang_attempt) =
            gang.current_attempt.as_mut().filter(|gang_attempt| !gang_attempt.ends.contains_key(&subtask))
        else {
            return;
        };
        gang_attempt.made_progress |= made_progress;
        let was_healthy = !gang_attempt.is_stopping();
        if end.stopped {
            if was_healthy && is_running {
                gang_attempt.first_lost = Some(subtask);
            }
        } else if !end.outcome.is_success() && !fails_singly {
            gang_attempt.first_failed.get_or_insert(subtask);
            // PyTorch's other ranks exit with an error when one is killed, and their nodes may report that first.
            if is_torch && matches!(end.outcome, Outcome::Signalled(SIGKILL) | Outcome::OutOfMemory) {
                gang_attempt.first_failed = Some(subtask);
            }
        }
        // The signal that has ended this rank has reached the others too, or is about to.
        let is_in_grace = match end.outcome {
            Outcome::NotLaunched { stage, .. } => stage == LaunchStage::Time,
            outcome => end.stopped && outcome != Outcome::Signalled(SIGKILL),
        };
        gang_attempt.ends.insert(subtask, end);
        if gang_attempt.ends.len() == count {
            if fails_singly {
                let failed =
                    gang_attempt.ends.iter().filter(|(_, end)| !end.stopped && !end.outcome.is_success());
                gang_attempt.first_failed =
                    failed.max_by_key(|(_, end)| end.outcome.exit_status()).map(|(id, _)| *id);
            }
            return self.on_gang_attempt_ended(out);
        }
        if was_healthy && gang_attempt.is_stopping() {
            // Without one rank no set of checkpoints can be completed: a grace period would only keep the cores busy.
            self.stop_gang(if is_running && !is_in_grace { SIGKILL } else { SIGTERM }, out);
        }
    }

    /// Whether some ranks of a gang have ended. Their ends are journalled only when all have.
    pub fn has_unrecorded_ends(&self) -> bool {
        self.gang_attempt().is_some_and(|gang_attempt| !gang_attempt.ends.is_empty())
    }

    /// The reported end of a subtask whose gang has not ended as a whole.
    pub(crate) fn end_in_gang(&self, subtask: SubtaskId) -> Option<&JobAttemptEnd> {
        self.gang_attempt()?.ends.get(&subtask)
    }

    fn gang_attempt(&self) -> Option<&GangAttempt> {
        self.gang.as_ref()?.current_attempt.as_ref()
    }

    /// Stops the gang's running ranks. Unreported attempts are stopped when a node reports them.
    pub(super) fn stop_gang(&self, signal: u8, out: &mut Vec<JobAction>) {
        let Some((gang, gang_attempt)) =
            self.gang.as_ref().and_then(|gang| Some((gang, gang.current_attempt.as_ref()?)))
        else {
            return;
        };
        let attempt = gang_attempt.attempt;
        for subtask in
            gang.subtasks_by_rank.iter().flatten().copied().filter(|id| !gang_attempt.ends.contains_key(id))
        {
            if let Some(node_share) = self.live.running(subtask).map(|running| running.placement.node_share) {
                out.push(JobAction::Stop { subtask, attempt, node_share, signal });
            }
        }
    }

    /// Handles the end of all ranks: either all succeeded, or one counts as the failure and the others are abandoned.
    pub(super) fn on_gang_attempt_ended(&mut self, out: &mut Vec<JobAction>) {
        let Some(mut gang_attempt) = self.take_gang_attempt() else { return };
        let (attempt, count) = (gang_attempt.attempt, gang_attempt.ends.len());
        // Some may have been recorded as done before a crash.
        gang_attempt.ends.retain(|id, _| {
            !matches!(
                self.durable.subtasks[id.index()].phase,
                super::SubtaskPhase::Computed | super::SubtaskPhase::Completed
            )
        });
        if gang_attempt.ends.values().all(|end| end.outcome.is_success() && !end.stopped) {
            self.live.starter_losses = 0;
            for (subtask, end) in gang_attempt.ends {
                self.commit_record(Record::Done { subtask, attempt, result: end.result }, out);
                self.live.on_done(subtask, self.durable.seq);
            }
            return;
        }
        if gang_attempt.ends.len() < count {
            return self.restart_gang(out);
        }
        // A task that has failed by itself explains the stop of the others, whichever was reported first.
        let has_failure = gang_attempt.ends.values().any(|end| !end.stopped && !end.outcome.is_success());
        if let Some(task) = gang_attempt.first_lost.filter(|_| self.spec.options.is_step && !has_failure) {
            out.push(JobAction::TasksLost { node: self.durable.subtasks[task.index()].node });
        }
        let is_stopping = self.durable.phase != JobPhase::Running || self.is_paused;
        // A program that has saved its restart files on request, and exited, has not failed.
        let has_saved = self.spec.options.failure.has_restart_files
            && newest_common_checkpoint(&gang_attempt).is_some()
            && gang_attempt
                .ends
                .values()
                .all(|end| end.stopped && end.outcome != Outcome::Signalled(SIGKILL));
        // A launch that was lost, or that moves to another node, is no failure of the program. Another rank's failure
        // still counts, or a job that starts nowhere would be tried for ever.
        let is_unstarted = match (gang_attempt.first_failed, gang_attempt.first_lost) {
            (None, Some(lost)) if !self.spec.options.is_step => {
                matches!(gang_attempt.ends.get(&lost), Some(end) if end.outcome.is_start_failure())
            }
            _ => false,
        };
        let why = gang_attempt.abandoned.unwrap_or(if is_stopping || has_saved || is_unstarted {
            GiveUp::Stopped
        } else {
            GiveUp::Gang
        });
        let mut may_continue = true;
        let first_failed = gang_attempt
            .first_failed
            .or(gang_attempt.first_lost)
            .filter(|_| gang_attempt.abandoned.is_none() && !self.is_paused && !has_saved && !is_unstarted);
        if let Some(failed) = first_failed {
            let checkpoint = newest_common_checkpoint(&gang_attempt);
            let advanced = checkpoint.is_some() || gang_attempt.made_progress;
            let failures = self.durable.gang.as_ref().map_or(0, |shared| shared.failures).saturating_add(1);
            let outcome = match gang_attempt.ends[&failed].outcome {
                // The rank was stopped, though not by the core, so its exit status says nothing about the kernel.
                Outcome::Exited(_) if gang_attempt.first_failed.is_none() => Outcome::Signalled(SIGKILL),
                outcome => outcome,
            };
            let retry = self.decide_retry(failed, outcome, advanced, failures, out);
            may_continue = retry;
            let subtask = failed;
            let checkpoint = self.checkpoint_of_failure(subtask, outcome, checkpoint);
            self.commit_record(
                Record::AttemptFailed { subtask, attempt, outcome, checkpoint, advanced, retry },
                out,
            );
            if retry {
                self.live.enqueue(&self.spec, failed);
            }
        }
        let first_failed = first_failed.or_else(|| {
            let subtasks = gang_attempt.first_lost.into_iter().chain(gang_attempt.ends.keys().copied());
            self.fail_gang_if_protected(subtasks, why, out).inspect(|_| may_continue = false)
        });
        if may_continue {
            self.stop_if_step(out);
        }
        for subtask in gang_attempt.ends.into_keys().filter(|subtask| Some(*subtask) != first_failed) {
            // If the launch is not in the journal it is unknown whether the subtask was launched.
            let is_granted = self.durable.subtasks[subtask.index()].phase == super::SubtaskPhase::Granted;
            let why = if is_granted { GiveUp::NodeLost } else { why };
            self.commit_record(Record::GivenUp { subtask, attempt, why }, out);
            self.live.enqueue(&self.spec, subtask);
        }
        if !may_continue {
            // No rank of a gang can continue alone, with --keep-going or without.
            self.on_stop(StopReason::SubtaskFailed, out);
        }
    }

    /// Stops the job if it is a step, since a step has only one attempt. Call it before the step's tasks are given up:
    /// a crash may keep only the first records, and tasks that wait in a running job would be launched again.
    pub(super) fn stop_if_step(&mut self, out: &mut Vec<JobAction>) {
        if self.spec.options.is_step {
            self.on_stop(StopReason::Error, out);
        }
    }

    /// Abandons the gang's attempt after its starter or node was lost.
    pub(super) fn on_gang_lost(&mut self, why: GiveUp, out: &mut Vec<JobAction>) {
        let Some(gang_attempt) = self.take_gang_attempt() else { return };
        let lists = self.gang.as_ref().map(|gang| gang.subtasks_by_rank.clone()).unwrap_or_default();
        let mut subtasks: Vec<SubtaskId> = lists.into_iter().flatten().collect();
        subtasks.sort_unstable();
        let failed = self.fail_gang_if_protected(subtasks.iter().copied(), why, out);
        if failed.is_none() {
            self.stop_if_step(out);
        }
        for subtask in subtasks.into_iter().filter(|subtask| Some(*subtask) != failed) {
            let attempt = gang_attempt.attempt;
            // If the launch is not in the journal it is unknown whether the subtask was launched.
            let is_granted = self.durable.subtasks[subtask.index()].phase == super::SubtaskPhase::Granted;
            let why = if is_granted { GiveUp::NodeLost } else { why };
            self.commit_record(Record::GivenUp { subtask, attempt, why }, out);
            self.live.enqueue(&self.spec, subtask);
        }
        if failed.is_some() {
            self.on_stop(StopReason::SubtaskFailed, out);
        }
    }

    /// Ends the gang's attempt and frees its cores.
    fn take_gang_attempt(&mut self) -> Option<GangAttempt> {
        let gang = self.gang.as_mut()?;
        let gang_attempt = gang.current_attempt.take()?;
        gang.subtasks_by_rank.iter().flatten().for_each(|subtask| self.live.remove_gang_subtask(*subtask));
        gang.free_all_placements(&gang_attempt.placements);
        gang.assign_subtasks(&self.spec.weighted_needs(), gang.ranks_max);
        Some(gang_attempt)
    }
}

/// The newest checkpoint step that all subtasks of the gang have reached in this attempt.
fn newest_common_checkpoint(gang_attempt: &GangAttempt) -> Option<Restart> {
    let of_attempt = |end: &JobAttemptEnd| end.checkpoint.filter(|left| left.attempt == gang_attempt.attempt);
    let steps: Option<Vec<u64>> =
        gang_attempt.ends.values().map(|end| of_attempt(end).map(|left| left.step)).collect();
    steps?.into_iter().min().map(|step| Restart { attempt: gang_attempt.attempt, step })
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
