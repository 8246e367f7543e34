//! Handles node shares that join or leave a gang, and recovers a gang after a scheduler restart.

use super::durable::JobPhase;
use super::event::Action;
use super::gang::{Flight, Gang};
use super::gang_lists::{lists, needs_of};
use super::on::{End, SIGTERM};
use super::parts::Spread;
use super::spec::Need;
use super::take_up::Adopted;
use super::{Appetite, Job, Phase, Running};
use crate::seats::PartSpec;
use dc_model::{GiveUp, Outcome, Rank, Record, StopReason, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;

impl Gang {
    pub fn join(&mut self, part: &PartSpec) {
        let mut seats = self.no_part.clone();
        seats.join(part);
        if seats.has_parts() {
            self.parts.entry(part.part).or_insert(seats);
            self.is_homeless = false;
        }
    }

    /// Removes a node share. Returns whether ranks of the gang ran there.
    pub fn lose(&mut self, part: u32) -> bool {
        self.parts.remove(&part);
        // The remaining node shares cannot hold all ranks.
        self.is_homeless |= self.flight.is_none() && !self.parts.is_empty();
        self.flight.as_ref().is_some_and(|flight| flight.is_in(part))
    }

    /// Unfinished subtasks of the ranks in a node share.
    pub fn running_in(&self, part: u32) -> Vec<SubtaskId> {
        let Some(flight) = &self.flight else { return Vec::new() };
        let here = flight.seats.iter().zip(&self.lists);
        let here = here.filter(|(seat, _)| seat.as_ref().is_some_and(|seat| seat.part == part));
        let subtasks = here.flat_map(|(_, list)| list.iter().copied());
        subtasks.filter(|subtask| !flight.ends.contains_key(subtask)).collect()
    }

    /// Releases free cores: the unused ones while the gang runs, or all if the gang does not fit or needs no more
    /// cores.
    pub fn release(&mut self, is_over: bool) -> Vec<(u32, Vec<u32>)> {
        let is_seated = |(seat, list): (&Option<_>, &Vec<_>)| seat.is_some() || list.is_empty();
        let is_known =
            self.flight.as_ref().is_none_or(|flight| flight.seats.iter().zip(&self.lists).all(is_seated));
        let is_due = is_over || self.flight.is_some() || self.is_homeless;
        if !is_due || !is_known {
            return Vec::new();
        }
        let kept = BTreeSet::new();
        let released = self.parts.values_mut().flat_map(|seats| seats.release(false, &kept)).collect();
        self.parts.retain(|_, seats| seats.has_parts());
        released
    }

    pub fn appetite(&self) -> Appetite {
        if self.flight.is_some() || !self.parts.is_empty() {
            return Appetite::default();
        }
        let cores: u64 = self.needs.iter().map(|need| u64::from(need.cores.max(1))).sum();
        let memory = self.needs.iter().fold(0u64, |sum, need| sum.saturating_add(need.mem_bytes));
        Appetite { cores, piece: u32::try_from(cores).unwrap_or(u32::MAX), piece_mem_bytes: memory }
    }

    /// The needs of each rank, if the gang may span several nodes.
    pub fn spread(&self) -> Option<Spread> {
        self.may_spread.then(|| spread_of(&self.needs))
    }

    /// The gang's shape with this smaller number of ranks, if that number is allowed.
    pub fn spread_on(&self, subtasks: &[Need], ranks: u32) -> Option<Spread> {
        let is_allowed = self.may_spread && self.ranks_min <= ranks && self.is_elastic();
        is_allowed.then(|| spread_of(&needs_of(&lists(subtasks, ranks), subtasks)))
    }

    /// The gang's shape with its minimum number of ranks.
    pub fn least_spread(&self, subtasks: &[Need]) -> Option<Spread> {
        self.spread_on(subtasks, self.ranks_min).or_else(|| self.spread())
    }

    pub fn node_of(&self, part: u32) -> Option<u32> {
        self.parts.get(&part).and_then(|seats| seats.node_of(part))
    }

    /// Restores the assignment of subtasks to ranks from the launches. The number of ranks and their speeds are not in
    /// the journal.
    pub(super) fn take_over(&mut self, launched: impl Iterator<Item = (SubtaskId, Rank)>, subtasks: &[Need]) {
        let ranks: BTreeMap<SubtaskId, Rank> =
            launched.filter(|(_, rank)| rank.0 < self.lists.len() as u32).collect();
        if !self.lists_vary || ranks.is_empty() {
            return;
        }
        self.lists.iter_mut().for_each(|list| list.retain(|subtask| !ranks.contains_key(subtask)));
        ranks.into_iter().for_each(|(subtask, rank)| self.lists[rank.0 as usize].push(subtask));
        self.needs = needs_of(&self.lists, subtasks);
    }

    pub fn rank_of(&self, subtask: SubtaskId) -> Option<Rank> {
        let mut lists = (0..).zip(&self.lists);
        lists.find(|(_, list)| list.contains(&subtask)).map(|(rank, _)| Rank(rank))
    }
}

pub(super) fn spread_of(needs: &[Need]) -> Spread {
    let equal = needs.chunk_by(|a, b| a.cores == b.cores);
    Spread {
        ranks: equal.map(|ranks| (ranks.len() as u32, ranks[0].cores.max(1))).collect(),
        mem_bytes: needs.iter().map(|need| need.mem_bytes).max().unwrap_or(0),
        sharers: 0,
    }
}

impl Job {
    /// Recovers the job's gang; returns `false` if it has none. If all subtasks are granted or launched, the gang may
    /// still run and nodes will report it. If only some are, nothing runs and the gang restarts: it launches only when
    /// all grants are on disk, and its ends are recorded only when all ranks have ended.
    pub(super) fn take_up_gang(&mut self, out: &mut Vec<Action>) -> bool {
        if self.requeue_unlaunched_step(out) {
            return true;
        }
        let Some(gang) = &mut self.gang else { return false };
        let subtasks: Vec<SubtaskId> = gang.lists.iter().flatten().copied().collect();
        let entry = |subtask: &SubtaskId| &self.durable.entries[subtask.index()];
        let is_open =
            |subtask: &&SubtaskId| matches!(entry(subtask).phase, Phase::Granted | Phase::Computing);
        let open = subtasks.iter().filter(is_open).count();
        // A crash may have kept only the first records of a success: the starters still have the other ends.
        let is_done =
            |subtask: &&SubtaskId| matches!(entry(subtask).phase, Phase::Computed | Phase::Completed);
        let done: Vec<SubtaskId> = subtasks.iter().filter(is_done).copied().collect();
        // A crash may also have kept only the first records of lost results: then the others are abandoned too.
        if open == 0 && (done.is_empty() || done.len() == subtasks.len()) {
            self.level_gang(out);
            if self.has_protected_end() {
                self.on_stop(StopReason::SubtaskFailed, out);
            }
        } else if open + done.len() == subtasks.len() {
            let attempt = entry(&subtasks[0]).attempt;
            let launched = subtasks.iter().filter(|subtask| entry(subtask).phase == Phase::Computing);
            gang.take_over(launched.map(|subtask| (*subtask, entry(subtask).rank)), &self.spec.all_weighed());
            let flight = gang.flight.insert(Flight::new(attempt, vec![None; gang.lists.len()]));
            let success = End { outcome: Outcome::Exited(0), stopped: false, ..End::lost() };
            flight.ends.extend(done.into_iter().map(|subtask| (subtask, success.clone())));
            for subtask in subtasks.into_iter().filter(|subtask| !flight.ends.contains_key(subtask)) {
                let entry = &self.durable.entries[subtask.index()];
                let node = (entry.phase == Phase::Computing).then_some(entry.node);
                self.live.unknown.insert(subtask, node, None);
            }
        } else {
            self.begin_gang_anew(out);
        }
        true
    }

    pub(super) fn begin_gang_anew(&mut self, out: &mut Vec<Action>) {
        let (phase, has_protected_end) = (self.durable.phase, self.has_protected_end());
        self.on_begin(out);
        if let JobPhase::Stopping(reason) = phase {
            self.on_stop(reason, out);
        } else if has_protected_end {
            self.on_stop(StopReason::SubtaskFailed, out);
        }
        if self.durable.entries.iter().any(|entry| entry.phase == Phase::Completed || entry.last.is_some()) {
            self.end_step(out);
        }
    }

    /// A node reports that it runs this subtask of the gang. A rank has the same cores for all its subtasks.
    pub(super) fn try_adopt_in_gang(&mut self, adopted: Adopted<'_>, out: &mut Vec<Action>) -> bool {
        let Adopted { subtask, attempt, rank, part, cores } = adopted;
        let Some(gang) = &mut self.gang else { return false };
        if gang.rank_of(subtask) != Some(rank) {
            gang.take_over([(subtask, rank)].into_iter(), &self.spec.all_weighed());
        }
        let is_its = gang.rank_of(subtask) == Some(rank);
        let (Some(flight), Some(seats)) = (&mut gang.flight, gang.parts.get_mut(&part)) else { return false };
        let at = rank.0 as usize;
        let is_elsewhere =
            !self.spec.may_spread() && flight.seats.iter().flatten().any(|seat| seat.part != part);
        if !is_its || is_elsewhere {
            return false;
        }
        let placement = match &flight.seats[at] {
            Some(seat) if seat.part == part && seat.cores == cores => seat.clone(),
            Some(_) => return false,
            None => match seats.adopt(part, cores, gang.needs[at]) {
                Some(placement) => placement,
                None => return false,
            },
        };
        flight.seats[at] = Some(placement.clone());
        let (is_stopped, is_given_up) = (flight.is_stopped(), flight.given_up.is_some());
        self.live.unknown.remove(subtask);
        if self.durable.entries[subtask.index()].phase == Phase::Granted {
            let (cpus, node) = (placement.cpus.clone(), placement.node);
            self.commit(Record::Launched { subtask, attempt, rank, cpus, node }, out);
        }
        let (number, behind, follower) = (self.durable.seq, None, None);
        self.live.on_launched(Running { subtask, attempt, rank, placement, number, behind, follower });
        let signal = match self.durable.phase {
            JobPhase::Stopping(reason) => Some(self.stop_signal(reason)),
            _ if is_given_up => Some(self.signal_after_loss()),
            _ => is_stopped.then_some(SIGKILL),
        };
        if let Some(signal) = signal {
            out.push(Action::Stop { subtask, attempt, part, signal });
        }
        true
    }

    /// Abandons the gang's attempt because these subtasks are lost with `node`. The other ranks are stopped, which does
    /// not count as a failure. The gang waits again when all its reported ranks have ended.
    pub(super) fn give_up_gang(
        &mut self,
        unknown: Vec<SubtaskId>,
        node: u32,
        why: GiveUp,
        out: &mut Vec<Action>,
    ) {
        let is_step = self.spec.options.is_step;
        if is_step && self.rules.no_kill && self.spec.options.failure.keep_going {
            let failed = End { outcome: Outcome::NODE_FAILED, stopped: false, ..End::lost() };
            return unknown.into_iter().for_each(|task| self.on_gang_ended(task, failed.clone(), out));
        }
        let Some(gang) = &mut self.gang else { return };
        let count = gang.lists.iter().map(Vec::len).sum::<usize>();
        let Some(flight) = &mut gang.flight else { return };
        if is_step {
            out.push(Action::TasksLost { node });
        }
        if flight.given_up.is_none() {
            (flight.given_up, flight.lost) = (Some(why), unknown.first().copied().or(flight.lost));
        }
        for subtask in unknown {
            self.live.unknown.remove(subtask);
            flight.ends.insert(subtask, End::lost());
        }
        if flight.ends.len() == count {
            self.on_gang_over(out);
        } else {
            self.stop_gang(self.signal_after_loss(), out);
        }
    }

    /// The signal for the ranks that are left when others are lost.
    fn signal_after_loss(&self) -> u8 {
        if self.rules.requeues_script { SIGTERM } else { SIGKILL }
    }
}

impl End {
    fn lost() -> Self {
        let outcome = Outcome::Signalled(SIGKILL);
        Self { outcome, stopped: true, checkpoint: None, progress_cells: 0, result: None }
    }
}
