//! A gang: the ranks of an MPI job. All of them are granted, launched and ended together: either every
//! subtask of an attempt is committed, or none is. Each rank has a fixed list of subtasks. How one rank's end
//! affects the others is decided here; plain jobs do not use this module.

use super::balance::{Share, balance};
use super::durable::JobPhase;
use super::event::{Action, Member};
use super::on::End;
use super::parts::Spread;
use super::spec::{JobSpec, Need};
use super::{Entry, Job, Running, restart};
use crate::cost::order;
use crate::place::Placement;
use crate::seats::{Seats, Work};
use dc_model::{
    Attempt, Distribution, GiveUp, Outcome, Rank, Record, Restart, StopReason, SubtaskId, Topology,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;
const SIGTERM: u8 = 15;

/// The ranks of a gang and, while they run, their attempt.
#[derive(Clone, Debug)]
pub(super) struct Gang {
    /// Each rank's subtasks, and what it needs: for the ranks of the running attempt, else for the most ranks.
    pub(super) lists: Vec<Vec<SubtaskId>>,
    pub(super) needs: Vec<Need>,
    /// The fewest and the most ranks of an attempt. They differ where the user allows it.
    pub(super) ranks_min: u32,
    ranks_max: u32,
    /// A part without cores, as others are made from.
    pub(super) no_part: Seats,
    /// The parts, each with a lane for every rank.
    pub(super) parts: BTreeMap<u32, Seats>,
    /// Ranks may be in several parts; else all are in one of them.
    pub(super) may_spread: bool,
    /// Nodes get shares of the cells by their speed.
    is_by_cost: bool,
    /// On a cluster: the present parts cannot hold all ranks.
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
    /// The first subtask that was stopped without the core having asked for it.
    lost: Option<SubtaskId>,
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

    /// Whether ranks of this attempt are in a part.
    pub fn is_in(&self, part: u32) -> bool {
        self.seats.iter().flatten().any(|seat| seat.part == part)
    }

    /// Whether its ranks are being stopped.
    pub fn is_stopped(&self) -> bool {
        self.culprit.is_some() || self.lost.is_some() || self.given_up.is_some()
    }
}

/// Assigns subtasks to ranks. With as many ranks as subtasks rank i computes subtask i; else the longest come
/// first, each to the rank with the fewest cells so far. Subtasks without cells are assigned to no rank.
#[must_use]
pub fn lists(needs: &[Need], ranks: u32) -> Vec<Vec<SubtaskId>> {
    let live = |id: &SubtaskId| needs[id.index()].cells > 0;
    if ranks as usize == needs.len() && needs.iter().all(|need| need.cells > 0) {
        return (0..ranks).map(|rank| vec![SubtaskId(rank)]).collect();
    }
    let mut lists = vec![Vec::new(); ranks as usize];
    let mut loads: std::collections::BTreeSet<(u128, u32)> = (0..ranks).map(|rank| (0, rank)).collect();
    for subtask in order(needs.iter().map(|need| (need.cells, need.cores))).into_iter().filter(live) {
        let Some((load, rank)) = loads.pop_first() else { break };
        lists[rank as usize].push(subtask);
        loads.insert((load + u128::from(needs[subtask.index()].cells), rank));
    }
    lists
}

/// What each rank needs for its subtasks.
pub(super) fn needs_of(lists: &[Vec<SubtaskId>], subtasks: &[Need]) -> Vec<Need> {
    let of_rank = |list: &Vec<SubtaskId>| {
        list.iter().map(|id| subtasks[id.index()]).fold(
            Need { cells: 0, cores: 1, mem_bytes: 0 },
            |sum, need| Need {
                cells: sum.cells.saturating_add(need.cells),
                cores: sum.cores.max(need.cores),
                mem_bytes: sum.mem_bytes.saturating_add(need.mem_bytes),
            },
        )
    };
    lists.iter().map(of_rank).collect()
}

/// How many ranks of a gang run at once on the idle node, with cores and memory, each with something to do.
/// `None`: too few for the job.
#[must_use]
pub fn gang_ranks(spec: &JobSpec) -> Option<u32> {
    let mut gang = Gang::new(spec);
    let all_work = gang.lists.iter().all(|list| !list.is_empty());
    let seats = if all_work { gang.try_seats(&spec.needs) } else { None };
    seats.map(|seats| seats.len() as u32)
}

/// What the fewest ranks of a gang need, if they may be on several nodes.
#[must_use]
pub fn gang_spread(spec: &JobSpec) -> Option<Spread> {
    Gang::new(spec).least_spread(&spec.needs)
}

impl Gang {
    pub(super) fn new(spec: &JobSpec) -> Self {
        let ranks_min = spec.ranks_min();
        // No rank is without work, where there may be fewer.
        let live = spec.needs.iter().filter(|need| need.cells > 0).count() as u32;
        let ranks_max = spec.options.ranks.min(live.max(ranks_min));
        let lists = lists(&spec.needs, ranks_max);
        let needs = needs_of(&lists, &spec.needs);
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
            is_by_cost: spec.options.distribution == Distribution::Cost,
            is_homeless: false,
            flight: None,
        }
    }

    /// Whether attempts may have different numbers of ranks.
    pub(super) fn is_elastic(&self) -> bool {
        self.ranks_min < self.ranks_max
    }

    /// Divides the subtasks among so many ranks.
    fn divide(&mut self, subtasks: &[Need], ranks: u32) {
        if self.is_elastic() {
            self.lists = lists(subtasks, ranks);
            self.needs = needs_of(&self.lists, subtasks);
        }
    }

    fn subtasks(&self) -> usize {
        self.lists.iter().map(Vec::len).sum()
    }

    /// Cores for as many ranks as fit, and may be; `None` if there are too few.
    fn try_seats(&mut self, subtasks: &[Need]) -> Option<Vec<Placement>> {
        loop {
            match self.try_all() {
                Ok(seats) => return Some(seats),
                // Fewer ranks have more subtasks each, which may need more memory.
                Err(fitting) if fitting >= self.ranks_min => self.divide(subtasks, fitting),
                Err(_) => break,
            }
        }
        self.divide(subtasks, self.ranks_max);
        None
    }

    /// Cores for every rank, in the first part that has enough for all, else in several parts; or how many of
    /// them fit.
    fn try_all(&mut self) -> Result<Vec<Placement>, u32> {
        // Ranks with the most cells first.
        let order = order(self.needs.iter().map(|need| (need.cells, need.cores)));
        let work = Work { order: &order, needs: &self.needs };
        let mut most = 0;
        for part in self.parts.values_mut() {
            let mut seats = vec![None; self.needs.len()];
            fill(part, work, &mut seats);
            if seats.iter().all(Option::is_some) {
                return Ok(seats.into_iter().flatten().collect());
            }
            give_back(part, &seats);
            most = most.max(seats.iter().flatten().count() as u32);
        }
        if !self.may_spread {
            return Err(most);
        }
        let seats = self.consecutive()?;
        if self.is_by_cost { self.balanced(seats) } else { Ok(seats) }
    }

    /// Seats in several parts: consecutive ranks are neighbours, and as many as possible are in the same part.
    fn consecutive(&mut self) -> Result<Vec<Placement>, u32> {
        let order: Vec<SubtaskId> = (0..self.needs.len() as u32).map(SubtaskId).collect();
        let work = Work { order: &order, needs: &self.needs };
        let mut seats = vec![None; self.needs.len()];
        self.parts.values_mut().for_each(|part| fill(part, work, &mut seats));
        if seats.iter().any(Option::is_none) {
            self.give_back_all(&seats);
            return Err(seats.iter().flatten().count() as u32);
        }
        Ok(seats.into_iter().flatten().collect())
    }

    /// Moves ranks between nodes so that each node has its share of the cells.
    fn balanced(&mut self, seats: Vec<Placement>) -> Result<Vec<Placement>, u32> {
        let of_part = |(number, part): (&u32, &Seats)| Share {
            ranks: (0..seats.len()).filter(|rank| seats[*rank].part == *number).collect(),
            speed_permille: part.speed_permille(*number),
        };
        let mut shares: Vec<Share> = self.parts.iter().map(of_part).collect();
        shares.retain(|share| !share.ranks.is_empty());
        if !balance(&self.needs, &mut shares) {
            return Ok(seats);
        }
        let numbers: BTreeSet<u32> = seats.iter().map(|seat| seat.part).collect();
        let before: Vec<_> = seats.iter().cloned().map(Some).collect();
        self.give_back_all(&before);
        let mut moved = vec![None; seats.len()];
        for (number, share) in numbers.into_iter().zip(&mut shares) {
            // The dearest ranks choose their cores first.
            share.ranks.sort_by_key(|rank| (Reverse(self.needs[*rank].cells), *rank));
            let order: Vec<SubtaskId> = share.ranks.iter().map(|rank| SubtaskId(*rank as u32)).collect();
            let work = Work { order: &order, needs: &self.needs };
            self.parts.get_mut(&number).into_iter().for_each(|part| fill(part, work, &mut moved));
        }
        if moved.iter().any(Option::is_none) {
            self.give_back_all(&moved);
            return self.consecutive();
        }
        Ok(moved.into_iter().flatten().collect())
    }

    fn give_back_all(&mut self, seats: &[Option<Placement>]) {
        for (rank, seat) in (0..).map(Rank).zip(seats) {
            if let Some((seat, part)) =
                seat.as_ref().and_then(|seat| Some((seat, self.parts.get_mut(&seat.part)?)))
            {
                part.give_back(rank, seat);
            }
        }
    }
}

/// Seats ranks without a seat in a part, as far as it has room.
fn fill(part: &mut Seats, work: Work<'_>, seats: &mut [Option<Placement>]) {
    let mut ready = part.ready();
    let class = |rank: &SubtaskId| part.class(*rank, work.needs[rank.index()]);
    let classes: Vec<u32> = work.order.iter().map(class).collect();
    for ((place, class), rank) in (0..).zip(&classes).zip(work.order) {
        if seats[rank.index()].is_none() {
            ready.insert(place, *class);
        }
    }
    while let Some(seat) = part.try_seat(&ready, work) {
        ready.remove(seat.place, classes[seat.place as usize]);
        seats[seat.subtask.index()] = Some(seat.placement);
    }
}

fn give_back(part: &mut Seats, seats: &[Option<Placement>]) {
    for (rank, seat) in (0..).map(Rank).zip(seats) {
        seat.iter().for_each(|seat| part.give_back(rank, seat));
    }
}

impl Job {
    /// A running subtask's share of its rank's time: all of it, except in a gang, where a rank computes
    /// several subtasks at once and the time is divided by cells.
    #[must_use]
    pub fn share_ns(&self, subtask: SubtaskId, ran_ns: u64) -> u64 {
        let rank = self.live.running(subtask).map(|running| running.rank);
        let of_rank = self.gang.as_ref().zip(rank).and_then(|(gang, rank)| gang.needs.get(rank.0 as usize));
        let Some(of_rank) = of_rank else { return ran_ns };
        let cells = self.spec.needs[subtask.index()].cells.min(of_rank.cells);
        let share = u128::from(ran_ns) * u128::from(cells) / u128::from(of_rank.cells.max(1));
        u64::try_from(share).unwrap_or(ran_ns)
    }

    /// Puts all subtasks of a gang in the queue with equal attempt numbers: if an earlier epoch granted only
    /// some of them, the others skip a number too.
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

    /// Grants all subtasks at once, and launches them when all of that is on disk.
    pub(super) fn want_gang(&mut self, out: &mut Vec<Action>) {
        let Some(gang) = self.gang.as_ref().filter(|gang| gang.flight.is_none() && !gang.parts.is_empty())
        else {
            return;
        };
        let count = gang.subtasks();
        if count > 0 && self.live.queue().waiting_count() == count {
            while let Some(subtask) = self.live.queue().first_waiting() {
                let attempt = self.durable.entries[subtask.index()].attempt.next();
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
        let Some(seats) = gang.try_seats(&self.spec.needs) else {
            gang.is_homeless = true;
            if !self.spec.releases {
                // Nothing else runs: what does not fit now never will, and the job would wait for ever.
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
            let member = Member { rank, placement: placement.clone(), subtasks: list };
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

    /// One subtask of the gang has ended. At the first that was not successful the others are stopped; what
    /// becomes of all of them is decided when the last one has ended.
    pub(super) fn on_gang_ended(&mut self, subtask: SubtaskId, end: End, out: &mut Vec<Action>) {
        self.live.unknown.remove(subtask);
        let further = self.live.on_reached(subtask, end.progress_cells);
        let is_running = self.durable.phase == JobPhase::Running && !self.is_paused;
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
        } else if !end.outcome.success() {
            flight.culprit.get_or_insert(subtask);
        }
        flight.ends.insert(subtask, end);
        if flight.ends.len() == count {
            return self.on_gang_over(out);
        }
        if was_well && flight.is_stopped() {
            self.stop_gang(SIGTERM, out);
        }
    }

    /// Stops what still runs of the gang. Attempts of unknown state are stopped when a node reports them.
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

    /// All have ended: either all are done, or the failed one counts as a failure and the others are given
    /// up.
    pub(super) fn on_gang_over(&mut self, out: &mut Vec<Action>) {
        let Some(flight) = self.take_flight() else { return };
        let attempt = flight.attempt;
        if flight.ends.values().all(|end| end.outcome.success() && !end.stopped) {
            self.live.starter_losses = 0;
            for (subtask, end) in flight.ends {
                self.commit(Record::Done { subtask, attempt, result: end.result }, out);
                self.live.on_done(subtask, self.durable.seq);
            }
            return;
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
                // It was stopped, though not by the core: its exit status then says nothing about the kernel.
                Outcome::Exited(_) if flight.culprit.is_none() => Outcome::Signalled(SIGKILL),
                outcome => outcome,
            };
            let policy = &self.spec.options.failure;
            let retry = restart::is_tried_again(policy, outcome, advanced, failures);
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
        for subtask in flight.ends.into_keys().filter(|subtask| Some(*subtask) != culprit) {
            self.commit(Record::GivenUp { subtask, attempt, why }, out);
            self.live.wait(&self.spec, subtask);
        }
        if !may_go_on {
            // No rank of a gang can continue alone, with --keep-going or without.
            self.on_stop(StopReason::SubtaskFailed, out);
        }
    }

    /// The starter or the node is lost, and the gang with it.
    pub(super) fn lose_gang(&mut self, why: GiveUp, out: &mut Vec<Action>) {
        let Some(flight) = self.take_flight() else { return };
        let lists = self.gang.as_ref().map(|gang| gang.lists.clone()).unwrap_or_default();
        let mut subtasks: Vec<SubtaskId> = lists.into_iter().flatten().collect();
        subtasks.sort_unstable();
        for subtask in subtasks {
            let attempt = flight.attempt;
            // If the launch is not in the journal it is unknown whether the subtask was launched.
            let is_granted = self.durable.entries[subtask.index()].phase == super::Phase::Granted;
            let why = if is_granted { GiveUp::NodeLost } else { why };
            self.commit(Record::GivenUp { subtask, attempt, why }, out);
            self.live.wait(&self.spec, subtask);
        }
    }

    /// Ends the gang's attempt and frees its cores.
    fn take_flight(&mut self) -> Option<Flight> {
        let gang = self.gang.as_mut()?;
        let flight = gang.flight.take()?;
        gang.lists.iter().flatten().for_each(|subtask| self.live.forget(*subtask));
        gang.give_back_all(&flight.seats);
        gang.divide(&self.spec.needs, gang.ranks_max);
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
