//! A gang: the ranks of an MPI job, which are granted, launched and ended together. Either every subtask of an attempt
//! is committed, or none is. Each rank has a fixed list of subtasks. This module decides how one rank's end affects the
//! others; plain jobs do not use it.

use super::durable::JobPhase;
use super::event::{Action, Member};
use super::gang_lists::{lists, needs_of};
use super::on::End;
use super::parts::Spread;
use super::spec::{JobSpec, Need};
use super::{Entry, Job, Running};
use crate::place::Placement;
use crate::seats::{PartSpec, Seats};
use dc_model::{
    Attempt, Bind, Distribution, GiveUp, LaunchStage, Outcome, Rank, Record, Restart, StopReason, SubtaskId,
    Topology,
};
use std::collections::BTreeMap;

const SIGKILL: u8 = 9;
const SIGTERM: u8 = 15;

/// The ranks of a gang and, while they run, their attempt.
#[derive(Clone, Debug)]
pub(super) struct Gang {
    /// Each rank's subtasks and needs: for the running attempt's ranks, otherwise for the maximum number of ranks.
    pub(super) lists: Vec<Vec<SubtaskId>>,
    pub(super) needs: Vec<Need>,
    /// The fewest and the most ranks of an attempt. They differ where the user allows it.
    pub(super) ranks_min: u32,
    pub(super) ranks_max: u32,
    /// An allocator without cores, cloned for each node share that joins.
    pub(super) no_part: Seats,
    /// One allocator per node share, each with a slot for every rank.
    pub(super) parts: BTreeMap<u32, Seats>,
    /// Whether ranks may be in several node shares.
    pub(super) may_spread: bool,
    /// Nodes and NUMA domains get shares of the cells by their cores and speed.
    pub(super) is_by_cost: bool,
    /// Attempts may divide the subtasks differently.
    pub(super) lists_vary: bool,
    /// On a cluster: the current node shares cannot hold all ranks.
    pub(super) is_homeless: bool,
    pub(super) flight: Option<Flight>,
}

/// An attempt of the whole gang.
#[derive(Clone, Debug)]
pub(super) struct Flight {
    pub attempt: Attempt,
    /// Each rank's cores, as far as they are known.
    pub seats: Vec<Option<Placement>>,
    /// How subtasks ended so far.
    pub ends: BTreeMap<SubtaskId, End>,
    /// The first subtask that failed by itself.
    culprit: Option<SubtaskId>,
    /// The first subtask that was stopped without the core's request, or one from a lost node share.
    pub lost: Option<SubtaskId>,
    /// Part of the gang is lost, which does not count as a failure.
    pub given_up: Option<GiveUp>,
    /// Whether a subtask made more progress than in any attempt before.
    further: bool,
}

impl Flight {
    pub fn new(attempt: Attempt, seats: Vec<Option<Placement>>) -> Self {
        let (culprit, lost, given_up, further) = (None, None, None, false);
        Self { attempt, seats, ends: BTreeMap::new(), culprit, lost, given_up, further }
    }

    /// Whether any rank of this attempt is in the node share.
    pub fn is_in(&self, part: u32) -> bool {
        self.seats.iter().flatten().any(|seat| seat.part == part)
    }

    /// Whether the attempt's ranks are being stopped.
    pub fn is_stopped(&self) -> bool {
        self.culprit.is_some() || self.lost.is_some() || self.given_up.is_some()
    }
}

/// Returns how many of a gang's ranks get cores, memory and work on the idle node; `None` if too few for the job.
#[must_use]
pub fn gang_ranks(spec: &JobSpec) -> Option<u32> {
    gang_members(spec, &[]).map(|members| members.len() as u32)
}

/// Plans the subtasks and cores of each rank of a gang. `node_shares` is for a job that has no machine of its own.
#[must_use]
pub fn gang_members(spec: &JobSpec, parts: &[PartSpec]) -> Option<Vec<Member>> {
    let mut gang = Gang::new(spec);
    if gang.lists.iter().any(Vec::is_empty) {
        return None;
    }
    parts.iter().for_each(|part| gang.join(part));
    let seats = (0..).map(Rank).zip(gang.try_seats(&spec.all_weighed())?);
    Some(
        seats
            .zip(gang.lists)
            .map(|((rank, placement), subtasks)| Member { rank, placement, subtasks })
            .collect(),
    )
}

/// The needs of a gang at its minimum number of ranks, if it may span several nodes.
#[must_use]
pub fn gang_spread(spec: &JobSpec) -> Option<Spread> {
    Gang::new(spec).least_spread(&spec.all_weighed())
}

impl Gang {
    pub(super) fn new(spec: &JobSpec) -> Self {
        let ranks_min = spec.ranks_min();
        // Where fewer ranks are allowed, no rank is left without work.
        let live = spec.needs.iter().filter(|need| need.cells > 0).count() as u32;
        let ranks_max = spec.options.ranks.min(live.max(ranks_min));
        let lists = lists(&spec.all_weighed(), ranks_max);
        let needs = needs_of(&lists, &spec.all_weighed());
        let ranks =
            JobSpec { needs: needs.clone(), ..spec.clone() }.with(|options| options.ranks = ranks_max);
        let mut parts = BTreeMap::new();
        if !spec.topology.cores.is_empty() {
            parts.insert(0, Seats::new(&ranks));
        }
        let no_cores = Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() };
        Self {
            lists,
            needs,
            ranks_min,
            ranks_max,
            no_part: Seats::new(&JobSpec { topology: no_cores, ..ranks }),
            parts,
            may_spread: spec.may_spread(),
            is_by_cost: spec.options.distribution == Distribution::Cost
                && !matches!(spec.bind(), Bind::Fixed(_)),
            lists_vary: live > ranks_min,
            is_homeless: false,
            flight: None,
        }
    }

    /// Whether attempts may have different numbers of ranks.
    pub(super) fn is_elastic(&self) -> bool {
        self.ranks_min < self.ranks_max
    }

    /// Divides the subtasks among this many ranks.
    pub(super) fn divide(&mut self, subtasks: &[Need], ranks: u32) {
        if self.lists_vary {
            self.lists = lists(subtasks, ranks);
            self.needs = needs_of(&self.lists, subtasks);
        }
    }

    pub(super) fn subtasks(&self) -> usize {
        self.lists.iter().map(Vec::len).sum()
    }
}

impl Job {
    /// A running subtask's share of its rank's time: all of it, except in a gang, where a rank computes
    /// several subtasks at once and the time is divided by cells.
    pub(super) fn share_ns(&self, subtask: SubtaskId, ran_ns: u64) -> u64 {
        let rank = self.live.running(subtask).map(|running| running.rank);
        let of_rank = self.gang.as_ref().zip(rank).and_then(|(gang, rank)| gang.needs.get(rank.0 as usize));
        let Some(of_rank) = of_rank else { return ran_ns };
        let cells = self.spec.weighed(subtask.index()).cells.min(of_rank.cells);
        let share = u128::from(ran_ns) * u128::from(cells) / u128::from(of_rank.cells.max(1));
        u64::try_from(share).unwrap_or(ran_ns)
    }

    /// Queues all subtasks of a gang with equal attempt numbers. If an earlier epoch granted only some of them, the
    /// others skip a number too.
    pub(super) fn level_gang(&mut self, out: &mut Vec<Action>) {
        let Some(gang) = &self.gang else { return };
        let mut subtasks: Vec<SubtaskId> = gang.lists.iter().flatten().copied().collect();
        subtasks.sort_unstable();
        let is_waiting = |id: &SubtaskId| self.durable.entries[id.index()].phase == super::Phase::Waiting;
        subtasks.retain(is_waiting);
        let last = subtasks.iter().map(|id| self.durable.entries[id.index()].attempt).max();
        for subtask in subtasks {
            self.live.wait(&self.spec, subtask);
            while Some(self.durable.entries[subtask.index()].attempt) < last {
                let attempt = self.durable.entries[subtask.index()].attempt.next();
                self.commit(Record::Granted { subtask, attempt }, out);
                self.commit(Record::GivenUp { subtask, attempt, why: GiveUp::RunLost }, out);
            }
        }
    }

    /// Grants all subtasks at once, and launches them when all grants are on disk.
    pub(super) fn want_gang(&mut self, out: &mut Vec<Action>) {
        let Some(gang) = self.gang.as_ref().filter(|gang| gang.flight.is_none() && !gang.parts.is_empty())
        else {
            return;
        };
        let count = gang.subtasks();
        if count > 0 && self.live.queue().waiting_count() == count {
            while let Some(subtask) = self.live.queue().first_waiting() {
                let attempt = self.next_attempt(subtask);
                self.commit(Record::Granted { subtask, attempt }, out);
                self.live.on_granted(subtask, self.durable.seq);
            }
        }
        if count > 0 && self.live.queue().ready_count() == count {
            self.launch_gang(out);
        }
    }

    fn launch_gang(&mut self, out: &mut Vec<Action>) {
        let Some(gang) = &mut self.gang else { return };
        let Some(seats) = gang.try_seats(&self.spec.all_weighed()) else {
            gang.is_homeless = true;
            if !self.spec.releases {
                // Nothing else runs here, so a gang that does not fit now never will. Stop instead of waiting forever.
                self.on_stop(StopReason::Error, out);
            }
            return;
        };
        let lists = gang.lists.clone();
        while let Some(subtask) = self.live.queue().first_ready() {
            self.live.seat_queued(&self.spec, subtask);
        }
        let mut attempt = Attempt(0);
        let nodes: Vec<u32> = seats.iter().map(|seat| seat.node).collect();
        let mut members: Vec<(u32, Vec<Member>)> = Vec::new();
        for ((rank, list), placement) in (0..).map(Rank).zip(lists).zip(&seats) {
            for subtask in &list {
                attempt = self.durable.entries[subtask.index()].attempt;
                let (subtask, cpus, node) = (*subtask, placement.cpus.clone(), placement.node);
                self.commit(Record::Launched { subtask, attempt, rank, cpus, node }, out);
                let (number, placement) = (self.durable.seq, placement.clone());
                let running =
                    Running { subtask, attempt, rank, placement, number, behind: None, follower: None };
                self.live.on_launched(running);
            }
            let time_s = list.first().map_or(0, |subtask| self.durable.sizes.time_s(*subtask));
            let member =
                Member { rank, placement: Placement { time_s, ..placement.clone() }, subtasks: list };
            match members.iter_mut().find(|(node, _)| *node == placement.node) {
                Some((_, members)) => members.push(member),
                None => members.push((placement.node, vec![member])),
            }
        }
        let before = self.durable.gang.as_ref().and_then(Entry::before);
        let flight = Flight::new(attempt, seats.into_iter().map(Some).collect());
        if let Some(gang) = &mut self.gang {
            gang.flight = Some(flight);
        }
        for (_, members) in members {
            out.push(Action::LaunchGang { attempt, members, nodes: nodes.clone(), before });
        }
    }

    /// Handles the end of one subtask of the gang. The first failure stops the others. The gang's outcome is decided
    /// when the last subtask has ended.
    pub(super) fn on_gang_ended(&mut self, subtask: SubtaskId, end: End, out: &mut Vec<Action>) {
        self.live.unknown.remove(subtask);
        let further = self.live.on_reached(subtask, end.progress_cells);
        let is_running = self.durable.phase == JobPhase::Running && !self.is_paused;
        let fails_singly = self.spec.options.is_step && self.spec.options.failure.keep_going;
        let Some(gang) = &mut self.gang else { return };
        let count = gang.subtasks();
        let Some(flight) = gang.flight.as_mut().filter(|flight| !flight.ends.contains_key(&subtask)) else {
            return;
        };
        flight.further |= further;
        let was_well = !flight.is_stopped();
        if end.stopped {
            if was_well && is_running {
                flight.lost = Some(subtask);
            }
        } else if !end.outcome.success() && !fails_singly {
            flight.culprit.get_or_insert(subtask);
        }
        // The signal that has ended this rank has reached the others too, or is about to.
        let is_in_grace = match end.outcome {
            Outcome::NotLaunched { stage, .. } => stage == LaunchStage::Time,
            outcome => end.stopped && outcome != Outcome::Signalled(SIGKILL),
        };
        flight.ends.insert(subtask, end);
        if flight.ends.len() == count {
            if fails_singly {
                let failed = flight.ends.iter().filter(|(_, end)| !end.stopped && !end.outcome.success());
                flight.culprit = failed.max_by_key(|(_, end)| end.outcome.status()).map(|(id, _)| *id);
            }
            return self.on_gang_over(out);
        }
        if was_well && flight.is_stopped() {
            // Without one rank no set of checkpoints can be completed: a grace period would only keep the cores busy.
            self.stop_gang(if is_running && !is_in_grace { SIGKILL } else { SIGTERM }, out);
        }
    }

    /// Whether some ranks of a gang have ended. Their ends are journalled only when all have.
    pub(crate) fn has_unrecorded_ends(&self) -> bool {
        self.flight().is_some_and(|flight| !flight.ends.is_empty())
    }

    pub(super) fn has_ended_in_gang(&self, subtask: SubtaskId) -> bool {
        self.flight().is_some_and(|flight| flight.ends.contains_key(&subtask))
    }

    fn flight(&self) -> Option<&Flight> {
        self.gang.as_ref()?.flight.as_ref()
    }

    /// Stops the gang's running ranks. Unreported attempts are stopped when a node reports them.
    pub(super) fn stop_gang(&self, signal: u8, out: &mut Vec<Action>) {
        let Some((gang, flight)) = self.gang.as_ref().and_then(|gang| Some((gang, gang.flight.as_ref()?)))
        else {
            return;
        };
        let attempt = flight.attempt;
        for subtask in gang.lists.iter().flatten().copied().filter(|id| !flight.ends.contains_key(id)) {
            if let Some(part) = self.live.running(subtask).map(|running| running.placement.part) {
                out.push(Action::Stop { subtask, attempt, part, signal });
            }
        }
    }

    /// Handles the end of all ranks: either all succeeded, or one counts as the failure and the others are abandoned.
    pub(super) fn on_gang_over(&mut self, out: &mut Vec<Action>) {
        let Some(mut flight) = self.take_flight() else { return };
        let (attempt, count) = (flight.attempt, flight.ends.len());
        // Some may have been recorded as done before a crash.
        flight.ends.retain(|id, _| {
            !matches!(
                self.durable.entries[id.index()].phase,
                super::Phase::Computed | super::Phase::Completed
            )
        });
        if flight.ends.values().all(|end| end.outcome.success() && !end.stopped) {
            self.live.starter_losses = 0;
            for (subtask, end) in flight.ends {
                self.commit(Record::Done { subtask, attempt, result: end.result }, out);
                self.live.on_done(subtask, self.durable.seq);
            }
            return;
        }
        if flight.ends.len() < count {
            return self.begin_gang_anew(out);
        }
        // A task that has failed by itself explains the stop of the others, whichever was reported first.
        let has_failure = flight.ends.values().any(|end| !end.stopped && !end.outcome.success());
        if let Some(task) = flight.lost.filter(|_| self.spec.options.is_step && !has_failure) {
            out.push(Action::TasksLost { node: self.durable.entries[task.index()].node });
        }
        let is_stopping = self.durable.phase != JobPhase::Running || self.is_paused;
        let why = flight.given_up.unwrap_or(if is_stopping { GiveUp::Stopped } else { GiveUp::Gang });
        let mut may_go_on = true;
        let culprit = flight.culprit.or(flight.lost).filter(|_| flight.given_up.is_none() && !self.is_paused);
        if let Some(failed) = culprit {
            let checkpoint = left_by_all(&flight);
            let advanced = checkpoint.is_some() || flight.further;
            let failures = self.durable.gang.as_ref().map_or(0, |shared| shared.failures).saturating_add(1);
            let outcome = match flight.ends[&failed].outcome {
                // The rank was stopped, though not by the core, so its exit status says nothing about the kernel.
                Outcome::Exited(_) if flight.culprit.is_none() => Outcome::Signalled(SIGKILL),
                outcome => outcome,
            };
            let retry = self.decide_retry(failed, outcome, advanced, failures, out);
            may_go_on = retry;
            let subtask = failed;
            self.commit(
                Record::AttemptFailed { subtask, attempt, outcome, checkpoint, advanced, retry },
                out,
            );
            if retry {
                self.live.wait(&self.spec, failed);
            }
        }
        let culprit = culprit.or_else(|| {
            let subtasks = flight.lost.into_iter().chain(flight.ends.keys().copied());
            self.fail_gang_if_protected(subtasks, why, out).inspect(|_| may_go_on = false)
        });
        for subtask in flight.ends.into_keys().filter(|subtask| Some(*subtask) != culprit) {
            // If the launch is not in the journal it is unknown whether the subtask was launched.
            let is_granted = self.durable.entries[subtask.index()].phase == super::Phase::Granted;
            let why = if is_granted { GiveUp::NodeLost } else { why };
            self.commit(Record::GivenUp { subtask, attempt, why }, out);
            self.live.wait(&self.spec, subtask);
        }
        if !may_go_on {
            // No rank of a gang can continue alone, with --keep-going or without.
            self.on_stop(StopReason::SubtaskFailed, out);
        }
        self.end_step(out);
    }

    /// Stops the job if it is a step, since a step has only one attempt.
    pub(super) fn end_step(&mut self, out: &mut Vec<Action>) {
        if self.spec.options.is_step {
            self.on_stop(StopReason::Error, out);
        }
    }

    /// Abandons the gang's attempt after its starter or node was lost.
    pub(super) fn lose_gang(&mut self, why: GiveUp, out: &mut Vec<Action>) {
        let Some(flight) = self.take_flight() else { return };
        let lists = self.gang.as_ref().map(|gang| gang.lists.clone()).unwrap_or_default();
        let mut subtasks: Vec<SubtaskId> = lists.into_iter().flatten().collect();
        subtasks.sort_unstable();
        let failed = self.fail_gang_if_protected(subtasks.iter().copied(), why, out);
        for subtask in subtasks.into_iter().filter(|subtask| Some(*subtask) != failed) {
            let attempt = flight.attempt;
            // If the launch is not in the journal it is unknown whether the subtask was launched.
            let is_granted = self.durable.entries[subtask.index()].phase == super::Phase::Granted;
            let why = if is_granted { GiveUp::NodeLost } else { why };
            self.commit(Record::GivenUp { subtask, attempt, why }, out);
            self.live.wait(&self.spec, subtask);
        }
        if failed.is_some() {
            self.on_stop(StopReason::SubtaskFailed, out);
        }
        self.end_step(out);
    }

    /// Ends the gang's attempt and frees its cores.
    fn take_flight(&mut self) -> Option<Flight> {
        let gang = self.gang.as_mut()?;
        let flight = gang.flight.take()?;
        gang.lists.iter().flatten().for_each(|subtask| self.live.forget(*subtask));
        gang.give_back_all(&flight.seats);
        gang.divide(&self.spec.all_weighed(), gang.ranks_max);
        Some(flight)
    }
}

/// The newest step for which every subtask has a checkpoint of this attempt, or a newer one.
fn left_by_all(flight: &Flight) -> Option<Restart> {
    let of_attempt = |end: &End| end.checkpoint.filter(|left| left.attempt == flight.attempt);
    let steps: Option<Vec<u64>> =
        flight.ends.values().map(|end| of_attempt(end).map(|left| left.step)).collect();
    steps?.into_iter().min().map(|step| Restart { attempt: flight.attempt, step })
}

#[cfg(test)]
#[path = "gang_tests.rs"]
mod tests;
