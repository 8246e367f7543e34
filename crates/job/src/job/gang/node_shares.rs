//! Handles node shares that join or leave a gang, and recovers a gang after a scheduler restart.

use super::assignment::{assign_to_ranks, needs_per_rank};
use super::{GangAttempt, GangState};
use crate::job::event::JobAction;
use crate::job::handlers::{JobAttemptEnd, SIGTERM};
use crate::job::recovery::adopt::AdoptedAttempt;
use crate::job::scheduling::node_shares::GangShape;
use crate::job::spec::SubtaskNeed;
use crate::job::state::durable::JobPhase;
use crate::job::{CoreDemand, Job, RunningAttempt, SubtaskPhase};
use crate::slots::NodeShareSpec;
use dc_model::{GiveUp, Outcome, Rank, Record, StopReason, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;

impl GangState {
    pub fn add_node_share(&mut self, node_share: &NodeShareSpec) {
        let mut slots = self.empty_allocator.clone();
        slots.add_node_share(node_share);
        if slots.has_node_shares() {
            self.node_shares.entry(node_share.node_share).or_insert(slots);
            self.is_unplaceable = false;
            self.has_new_free_cores = true;
        }
    }

    /// Removes a node share. Returns whether ranks of the gang ran there.
    pub fn remove_node_share(&mut self, node_share: u32) -> bool {
        self.node_shares.remove(&node_share);
        // The remaining node shares cannot hold all ranks.
        self.is_unplaceable |= self.current_attempt.is_none() && !self.node_shares.is_empty();
        self.current_attempt.as_ref().is_some_and(|gang_attempt| gang_attempt.uses_node_share(node_share))
    }

    /// Unfinished subtasks of the ranks in a node share.
    pub fn running_subtasks_in(&self, node_share: u32) -> Vec<SubtaskId> {
        let Some(gang_attempt) = &self.current_attempt else { return Vec::new() };
        let here = gang_attempt.placements.iter().zip(&self.subtasks_by_rank);
        let here = here.filter(|(slot, _)| slot.as_ref().is_some_and(|slot| slot.node_share == node_share));
        let subtasks = here.flat_map(|(_, list)| list.iter().copied());
        subtasks.filter(|subtask| !gang_attempt.ends.contains_key(subtask)).collect()
    }

    /// Releases free cores: the unused ones while the gang runs, or all if the gang does not fit or needs no more
    /// cores.
    pub fn release_cores(&mut self, is_over: bool) -> Vec<(u32, Vec<u32>)> {
        if !self.has_new_free_cores {
            return Vec::new();
        }
        let is_placed = |(slot, list): (&Option<_>, &Vec<_>)| slot.is_some() || list.is_empty();
        let is_known = self.current_attempt.as_ref().is_none_or(|gang_attempt| {
            gang_attempt.placements.iter().zip(&self.subtasks_by_rank).all(is_placed)
        });
        let is_due = is_over || self.current_attempt.is_some() || self.is_unplaceable;
        if !is_due || !is_known {
            return Vec::new();
        }
        self.has_new_free_cores = false;
        let retained = BTreeSet::new();
        let released = self
            .node_shares
            .values_mut()
            .flat_map(|slots| slots.release_free_cores(false, &retained))
            .collect();
        self.node_shares.retain(|_, slots| slots.has_node_shares());
        released
    }

    pub fn core_demand(&self) -> CoreDemand {
        if self.current_attempt.is_some() || !self.node_shares.is_empty() {
            return CoreDemand::default();
        }
        let cores: u64 = self.rank_needs.iter().map(|need| u64::from(need.cores.max(1))).sum();
        let memory = self.rank_needs.iter().fold(0u64, |sum, need| sum.saturating_add(need.mem_bytes));
        CoreDemand { cores, piece: u32::try_from(cores).unwrap_or(u32::MAX), piece_mem_bytes: memory }
    }

    /// The needs of each rank, if the gang may span several nodes.
    pub fn multi_node_shape(&self) -> Option<GangShape> {
        self.may_span_nodes.then(|| shape_of_needs(&self.rank_needs))
    }

    /// The gang's shape with this smaller number of ranks, if that number is allowed.
    pub fn shape_with_ranks(&self, subtasks: &[SubtaskNeed], ranks: u32) -> Option<GangShape> {
        let is_allowed = self.may_span_nodes && self.ranks_min <= ranks && self.is_elastic();
        is_allowed.then(|| shape_of_needs(&needs_per_rank(&assign_to_ranks(subtasks, ranks), subtasks)))
    }

    /// The gang's shape with its minimum number of ranks.
    pub fn min_shape(&self, subtasks: &[SubtaskNeed]) -> Option<GangShape> {
        self.shape_with_ranks(subtasks, self.ranks_min).or_else(|| self.multi_node_shape())
    }

    pub fn node_of(&self, node_share: u32) -> Option<u32> {
        self.node_shares.get(&node_share).and_then(|slots| slots.node_of(node_share))
    }

    /// Restores the assignment of subtasks to ranks from the launches. The number of ranks and their speeds are not in
    /// the journal.
    pub(crate) fn restore_assignment(
        &mut self,
        launched: impl Iterator<Item = (SubtaskId, Rank)>,
        subtasks: &[SubtaskNeed],
    ) {
        let ranks: BTreeMap<SubtaskId, Rank> =
            launched.filter(|(_, rank)| rank.0 < self.subtasks_by_rank.len() as u32).collect();
        if !self.assignment_may_vary || ranks.is_empty() {
            return;
        }
        self.subtasks_by_rank.iter_mut().for_each(|list| list.retain(|subtask| !ranks.contains_key(subtask)));
        ranks.into_iter().for_each(|(subtask, rank)| self.subtasks_by_rank[rank.0 as usize].push(subtask));
        self.rank_needs = needs_per_rank(&self.subtasks_by_rank, subtasks);
    }

    pub fn rank_of(&self, subtask: SubtaskId) -> Option<Rank> {
        let mut lists = (0..).zip(&self.subtasks_by_rank);
        lists.find(|(_, list)| list.contains(&subtask)).map(|(rank, _)| Rank(rank))
    }
}

pub(crate) fn shape_of_needs(needs: &[SubtaskNeed]) -> GangShape {
    let equal = needs.chunk_by(|a, b| a.cores == b.cores);
    GangShape {
        ranks: equal.map(|ranks| (ranks.len() as u32, ranks[0].cores.max(1))).collect(),
        mem_bytes: needs.iter().map(|need| need.mem_bytes).max().unwrap_or(0),
        extra_ranks_per_core: 0,
    }
}

impl Job {
    /// Recovers the job's gang; returns `false` if it has none. If all subtasks are granted or launched, the gang may
    /// still run and nodes will report it. If only some are, nothing runs and the gang restarts: it launches only when
    /// all grants are on disk, and its ends are recorded only when all ranks have ended.
    pub(crate) fn recover_gang(&mut self, out: &mut Vec<JobAction>) -> bool {
        if self.requeue_unlaunched_step(out) {
            return true;
        }
        let Some(gang) = &mut self.gang else { return false };
        let subtasks: Vec<SubtaskId> = gang.subtasks_by_rank.iter().flatten().copied().collect();
        let entry = |subtask: &SubtaskId| &self.durable.subtasks[subtask.index()];
        let is_open = |subtask: &&SubtaskId| {
            matches!(entry(subtask).phase, SubtaskPhase::Granted | SubtaskPhase::Computing)
        };
        let open = subtasks.iter().filter(is_open).count();
        // A crash may have kept only the first records of a success: the starters still have the other ends.
        let is_done = |subtask: &&SubtaskId| {
            matches!(entry(subtask).phase, SubtaskPhase::Computed | SubtaskPhase::Completed)
        };
        let done: Vec<SubtaskId> = subtasks.iter().filter(is_done).copied().collect();
        // A crash may also have kept only the first records of lost results: then the others are abandoned too.
        if open == 0 && (done.is_empty() || done.len() == subtasks.len()) {
            self.align_gang_attempts(out);
            // A crash may have lost the stop that follows the last failure. The gang could never be launched again.
            if self.has_protected_end() || self.failed_count > 0 {
                self.on_stop(StopReason::SubtaskFailed, out);
            }
        } else if open + done.len() == subtasks.len() {
            let attempt = entry(&subtasks[0]).attempt;
            let launched = subtasks.iter().filter(|subtask| entry(subtask).phase == SubtaskPhase::Computing);
            gang.restore_assignment(
                launched.map(|subtask| (*subtask, entry(subtask).rank)),
                &self.spec.weighted_needs(),
            );
            let gang_attempt = gang
                .current_attempt
                .insert(GangAttempt::new(attempt, vec![None; gang.subtasks_by_rank.len()]));
            let success =
                JobAttemptEnd { outcome: Outcome::Exited(0), stopped: false, ..JobAttemptEnd::lost() };
            gang_attempt.ends.extend(done.into_iter().map(|subtask| (subtask, success.clone())));
            for subtask in subtasks.into_iter().filter(|subtask| !gang_attempt.ends.contains_key(subtask)) {
                let entry = &self.durable.subtasks[subtask.index()];
                let node = (entry.phase == SubtaskPhase::Computing).then_some(entry.node);
                self.live.unreported.insert(subtask, node, None);
            }
        } else {
            self.restart_gang(out);
        }
        true
    }

    pub(crate) fn restart_gang(&mut self, out: &mut Vec<JobAction>) {
        let (phase, has_protected_end) = (self.durable.phase, self.has_protected_end());
        self.on_begin(out);
        if let JobPhase::Stopping(reason) = phase {
            self.on_stop(reason, out);
        } else if has_protected_end {
            self.on_stop(StopReason::SubtaskFailed, out);
        }
        if self
            .durable
            .subtasks
            .iter()
            .any(|entry| entry.phase == SubtaskPhase::Completed || entry.last_outcome.is_some())
        {
            self.stop_if_step(out);
        }
    }

    /// Adopts a subtask of the gang that a node reports as running, and returns whether that was possible. A rank has
    /// the same cores for all its subtasks.
    pub(crate) fn try_adopt_in_gang(
        &mut self,
        adopted: AdoptedAttempt<'_>,
        out: &mut Vec<JobAction>,
    ) -> bool {
        let AdoptedAttempt { subtask, attempt, rank, node_share, cores } = adopted;
        let Some(gang) = &mut self.gang else { return false };
        if gang.rank_of(subtask) != Some(rank) {
            gang.restore_assignment([(subtask, rank)].into_iter(), &self.spec.weighted_needs());
        }
        let is_own_rank = gang.rank_of(subtask) == Some(rank);
        let (Some(gang_attempt), Some(slots)) =
            (&mut gang.current_attempt, gang.node_shares.get_mut(&node_share))
        else {
            return false;
        };
        let at = rank.0 as usize;
        let is_elsewhere = !self.spec.may_span_nodes()
            && gang_attempt.placements.iter().flatten().any(|slot| slot.node_share != node_share);
        if !is_own_rank || is_elsewhere {
            return false;
        }
        let placement = match &gang_attempt.placements[at] {
            Some(slot) if slot.node_share == node_share && slot.cores == cores => slot.clone(),
            Some(_) => return false,
            None => match slots.adopt(node_share, cores, gang.rank_needs[at]) {
                Some(placement) => placement,
                None => return false,
            },
        };
        gang_attempt.placements[at] = Some(placement.clone());
        let (is_stopped, is_abandoned) = (gang_attempt.is_stopping(), gang_attempt.abandoned.is_some());
        self.live.unreported.remove(subtask);
        if self.durable.subtasks[subtask.index()].phase == SubtaskPhase::Granted {
            let (cpus, node) = (placement.cpus.clone(), placement.node);
            self.commit_record(Record::Launched { subtask, attempt, rank, cpus, node }, out);
        }
        let (launch_seq, predecessor, successor) = (self.durable.seq, None, None);
        self.live.on_launched(RunningAttempt {
            subtask,
            attempt,
            rank,
            placement,
            launch_seq,
            predecessor,
            successor,
        });
        let signal = match self.durable.phase {
            JobPhase::Stopping(reason) => Some(self.stop_signal(reason)),
            _ if is_abandoned => Some(self.signal_after_loss()),
            _ => is_stopped.then_some(SIGKILL),
        };
        if let Some(signal) = signal {
            out.push(JobAction::Stop { subtask, attempt, node_share, signal });
        }
        true
    }

    /// Abandons the gang's attempt because these subtasks are lost with `node`. The other ranks are stopped, which does
    /// not count as a failure. The gang waits again when all its reported ranks have ended.
    pub(crate) fn abandon_gang(
        &mut self,
        unknown: Vec<SubtaskId>,
        node: u32,
        why: GiveUp,
        out: &mut Vec<JobAction>,
    ) {
        let is_step = self.spec.options.is_step;
        if is_step && self.rules.no_kill && self.spec.options.failure.keep_going {
            let failed =
                JobAttemptEnd { outcome: Outcome::NODE_FAILED, stopped: false, ..JobAttemptEnd::lost() };
            return unknown
                .into_iter()
                .for_each(|task| self.on_gang_subtask_ended(task, failed.clone(), out));
        }
        let Some(gang) = &mut self.gang else { return };
        let count = gang.subtasks_by_rank.iter().map(Vec::len).sum::<usize>();
        let Some(gang_attempt) = &mut gang.current_attempt else { return };
        if is_step {
            out.push(JobAction::TasksLost { node });
        }
        if gang_attempt.abandoned.is_none() {
            (gang_attempt.abandoned, gang_attempt.first_lost) =
                (Some(why), unknown.first().copied().or(gang_attempt.first_lost));
        }
        for subtask in unknown {
            self.live.unreported.remove(subtask);
            gang_attempt.ends.insert(subtask, JobAttemptEnd::lost());
        }
        if gang_attempt.ends.len() == count {
            self.on_gang_attempt_ended(out);
        } else {
            self.stop_gang(self.signal_after_loss(), out);
        }
    }

    /// The signal for the ranks that are left when others are lost.
    fn signal_after_loss(&self) -> u8 {
        if self.rules.requeues_script { SIGTERM } else { SIGKILL }
    }
}

impl JobAttemptEnd {
    fn lost() -> Self {
        let outcome = Outcome::Signalled(SIGKILL);
        Self { outcome, stopped: true, checkpoint: None, progress_cells: 0, result: None }
    }
}
