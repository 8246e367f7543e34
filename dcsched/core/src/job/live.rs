//! The state that exists only while this run lives: queues, lanes, cores, running attempts. Rebuilt from the
//! durable state.

use super::durable::Durable;
use super::entry::Phase;
use super::queue::Queue;
use super::running::{Running, Runs};
use super::spec::JobSpec;
use super::unknown::Unknown;
use crate::place::Placement;
use crate::seats::{PartSpec, Seats};
use dc_model::{Attempt, Rank, SubtaskId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Running attempts examined for one that the next subtask could follow.
const FOLLOWED_LOOK_MAX: usize = 256;

/// The live state of a run.
#[derive(Clone, Debug)]
pub struct Live {
    queue: Queue,
    seats: Seats,
    /// No ready subtask found a seat, and nothing has changed since: another search would find none.
    none_fits: bool,
    running: Runs,
    /// Attempts whose processes have ended while their results are on their way to the disk: others may have
    /// their lanes and cores.
    vacated: BTreeMap<SubtaskId, Running>,
    /// Attempts whose processes wait in `dc_next` for an answer.
    pub(super) asking: BTreeMap<SubtaskId, Attempt>,
    /// Attempts from before the scheduler's restart that no node has reported yet.
    pub(super) unknown: Unknown,
    /// Waiting subtasks that are kept out of the queue.
    pub(super) blocked: BTreeSet<SubtaskId>,
    /// The most cells that each subtask has reported in any attempt; absent: none reported.
    cells_reached: BTreeMap<SubtaskId, u64>,
    /// The last record known to be on disk.
    pub durable_seq: u64,
    /// The last record a sync was asked for.
    pub sync_asked_seq: u64,
    /// Records of success that are not on disk yet, in order, with their subtasks.
    done: VecDeque<(u64, SubtaskId)>,
    uncommitted: BTreeSet<SubtaskId>,
    /// The last record of success: what must be durable before results are merged.
    pub last_done_seq: u64,
    /// The record that ends the job, and its status.
    pub ended: Option<(u64, u8)>,
    /// Whether a merge was asked for and has not ended.
    pub merging: bool,
    /// The status of a merge that failed.
    pub merge_failed: Option<u8>,
    /// Starters lost since a subtask last succeeded.
    pub starter_losses: u32,
    /// The time that a subtask may take, where the run is about to end.
    pub horizon_ns: Option<u64>,
}

impl Live {
    /// Builds the live state for a durable state.
    #[must_use]
    pub fn new(spec: &JobSpec, durable: &Durable) -> Self {
        let seats = Seats::new(spec);
        let mut live = Self {
            queue: Queue::new(spec, &seats),
            seats,
            none_fits: false,
            running: Runs::new(spec.needs.len()),
            vacated: BTreeMap::new(),
            asking: BTreeMap::new(),
            unknown: Unknown::default(),
            blocked: BTreeSet::new(),
            cells_reached: BTreeMap::new(),
            durable_seq: durable.seq,
            sync_asked_seq: durable.seq,
            done: VecDeque::new(),
            uncommitted: BTreeSet::new(),
            last_done_seq: 0,
            ended: None,
            merging: false,
            merge_failed: None,
            starter_losses: 0,
            horizon_ns: None,
        };
        let entries = (0..).map(SubtaskId).zip(&durable.entries);
        let waiting = entries.filter(|(_, entry)| entry.phase == Phase::Waiting);
        live.queue.wait_all(spec, waiting.map(|(subtask, _)| subtask));
        live
    }

    /// Puts a subtask into the queue.
    pub fn wait(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        self.queue.wait(spec, subtask);
    }

    pub fn join(&mut self, part: &PartSpec) {
        self.seats.join(part);
        self.none_fits = false;
    }

    /// Closes a node to new work, or opens it again.
    pub fn withdraw(&mut self, node: u32, is_withdrawn: bool) {
        self.seats.withdraw(node, is_withdrawn);
        self.none_fits = false;
    }

    pub(super) fn on_needs_changed(&mut self) {
        self.seats.forget_reservation();
        self.none_fits = false;
    }

    /// The lanes, and the parts' cores.
    pub(super) fn seats(&mut self) -> &mut Seats {
        &mut self.seats
    }

    /// Whether there is any part.
    #[must_use]
    pub fn has_parts(&self) -> bool {
        self.seats.has_parts()
    }

    /// How many cores the waiting subtasks need beyond the free ones.
    #[must_use]
    pub fn cores_wanted(&self) -> u64 {
        let (queued, lanes) = (self.queue.len() as u64, u64::from(self.seats.free_lanes()));
        let wanted = match queued {
            0 => 0,
            _ if queued <= lanes => self.queue.cores(),
            _ => (u128::from(self.queue.cores()) * u128::from(lanes)).div_ceil(u128::from(queued)) as u64,
        };
        // Free cores on which no ready subtask fits are of no use now.
        let is_useless = self.none_fits && self.queue.ready_count() > 0;
        wanted.saturating_sub(if is_useless { 0 } else { self.seats.open_cores() })
    }

    /// The subtask that is to start next, granted or not.
    #[must_use]
    pub fn first_queued(&self) -> Option<SubtaskId> {
        self.queue.first()
    }

    /// Gives up free cores that the job has no use for; returns them by part.
    pub fn release(&mut self, is_over: bool) -> Vec<(u32, Vec<u32>)> {
        // The job is told of the loss of a part only while it has cores there.
        let kept: BTreeSet<u32> = self.vacated.values().map(|vacated| vacated.placement.part).collect();
        if is_over || self.queue.is_empty() {
            return self.seats.release(false, &kept);
        }
        let withdrawn = self.seats.release_withdrawn(&kept);
        if !withdrawn.is_empty() {
            withdrawn
        } else if self.none_fits && self.queue.ready_count() > 0 {
            // If a part is idle and nothing fits on it, it is too small. Others may be offered in its place.
            self.seats.release(true, &kept)
        } else {
            Vec::new()
        }
    }

    /// Notes a subtask's progress; returns whether it is further than ever before.
    pub fn on_reached(&mut self, subtask: SubtaskId, cells: u64) -> bool {
        let is_further = cells > self.cells_reached.get(&subtask).copied().unwrap_or(0);
        if is_further {
            self.cells_reached.insert(subtask, cells);
        }
        is_further
    }

    /// The record of its success is on its way to the disk.
    pub fn on_done(&mut self, subtask: SubtaskId, seq: u64) {
        self.done.push_back((seq, subtask));
        self.uncommitted.insert(subtask);
        self.last_done_seq = seq;
    }

    /// Whether the record of its success is not on disk yet.
    #[must_use]
    pub fn is_uncommitted(&self, subtask: SubtaskId) -> bool {
        self.uncommitted.contains(&subtask)
    }

    /// Takes the subtasks that are too long out of the queue, and puts back those that are not.
    pub fn postpone(&mut self, spec: &JobSpec, is_too_long: impl Fn(&SubtaskId) -> bool) {
        let queued = self.queue.len();
        self.queue.set_horizon(spec, is_too_long);
        self.none_fits &= self.queue.len() == queued;
        while let Some(subtask) = self.queue.postpone_next(spec) {
            self.seats.on_taken_over(subtask);
            self.none_fits = false;
        }
    }

    /// How many grants to keep ahead.
    pub fn set_window(&mut self, grants: u32) {
        self.queue.set_window(grants);
    }

    /// The next subtask to be granted, if there are too few grants.
    #[must_use]
    pub fn next_to_grant(&self) -> Option<SubtaskId> {
        self.queue.next_to_grant()
    }

    /// Its grant is on its way to the disk.
    pub fn on_granted(&mut self, subtask: SubtaskId, seq: u64) {
        self.queue.on_granted(subtask, seq);
    }

    /// Everything up to this record is on disk.
    pub fn on_durable(&mut self, seq: u64) {
        self.durable_seq = self.durable_seq.max(seq);
        self.none_fits &= !self.queue.on_durable(self.durable_seq);
        while let Some((_, subtask)) = self.done.front().filter(|(seq, _)| *seq <= self.durable_seq) {
            self.uncommitted.remove(subtask);
            self.done.pop_front();
        }
    }

    /// Takes a lane and cores for the next ready subtask that may have them (`seats` decides).
    pub fn try_launch(&mut self, spec: &JobSpec) -> Option<(SubtaskId, Rank, Placement)> {
        if self.none_fits {
            return None;
        }
        let (ready, work) = self.queue.ready(spec);
        let Some(seat) = self.seats.try_seat(ready, work) else {
            self.none_fits = true;
            return None;
        };
        self.queue.on_seated(spec, seat.subtask);
        Some((seat.subtask, seat.rank, seat.placement))
    }

    /// Finds a running attempt that the next ready subtask can take over from: with as many cores and as much
    /// memory, on a lane that the subtask may have, without a follower and not a follower itself; the
    /// earliest launched of those. Returns the subtask and that attempt.
    pub fn try_follow(
        &mut self,
        spec: &JobSpec,
        may_follow: impl Fn(SubtaskId) -> bool,
    ) -> Option<(SubtaskId, Running)> {
        let subtask = self.queue.first_ready()?;
        let need = spec.needs[subtask.index()];
        if !may_follow(subtask) {
            return None;
        }
        let fits =
            |running: &&Running| self.lane_behind(subtask, running).is_some() && may_follow(running.subtask);
        let size = (need.cores.max(1) as usize, need.mem_bytes);
        let mut ahead = self.running.alone(size.0, size.1, FOLLOWED_LOOK_MAX).find(fits)?.clone();
        ahead.rank = self.try_follow_one(spec, &ahead)?.1;
        Some((subtask, ahead))
    }

    /// Takes the next ready subtask if it can take over from this attempt; returns it and its lane.
    pub fn try_follow_one(&mut self, spec: &JobSpec, ahead: &Running) -> Option<(SubtaskId, Rank)> {
        let subtask = self.queue.first_ready()?;
        let need = spec.needs[subtask.index()];
        let fits = ahead.size() == (need.cores.max(1) as usize, need.mem_bytes);
        let rank = self.lane_behind(subtask, ahead).filter(|_| fits)?;
        self.queue.on_seated(spec, subtask);
        self.seats.on_taken_over(subtask);
        self.none_fits = false;
        Some((subtask, rank))
    }

    fn lane_behind(&self, subtask: SubtaskId, ahead: &Running) -> Option<Rank> {
        self.seats.lane_behind(subtask, ahead.rank).filter(|_| !self.seats.is_withdrawn(ahead.placement.node))
    }

    /// The attempt of a subtask that has a lane and cores.
    #[must_use]
    pub fn seated(&self, subtask: SubtaskId) -> Option<&Running> {
        self.running.get(subtask)
    }

    /// The queue, for a gang.
    pub(super) fn queue(&mut self) -> &mut Queue {
        &mut self.queue
    }

    /// A subtask of a gang does not run any more; its cores belong to its rank.
    pub fn forget(&mut self, subtask: SubtaskId) {
        self.running.remove(subtask);
        self.unknown.remove(subtask);
    }

    /// A subtask of a gang has its cores.
    pub fn seat_queued(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        self.queue.on_seated(spec, subtask);
    }

    /// Whether a launch waits only for its grant to be on disk.
    #[must_use]
    pub fn starves(&self) -> bool {
        self.is_held_up() && (self.seats.any_free() || !self.asking.is_empty())
    }

    /// Whether nothing is ready, and something would be if its grant were on disk.
    #[must_use]
    pub fn is_held_up(&self) -> bool {
        self.queue.is_held_up()
    }

    pub fn on_launched(&mut self, running: Running) {
        self.running.insert(running);
    }

    /// The attempt running for a subtask.
    #[must_use]
    pub fn running(&self, subtask: SubtaskId) -> Option<&Running> {
        self.running.get(subtask).or_else(|| self.vacated.get(&subtask))
    }

    /// Its process has ended, and its result is on its way to the disk: lane and cores are free, or go to its
    /// follower.
    pub fn on_vacated(&mut self, subtask: SubtaskId) {
        if let Some(running) = self.running.get(subtask).cloned() {
            self.on_ended(subtask);
            self.vacated.insert(subtask, running);
        }
    }

    /// Its attempt has ended: lane and cores are free, or go to its follower.
    pub fn on_ended(&mut self, subtask: SubtaskId) {
        if let Some(lane) = self.unknown.remove(subtask) {
            lane.into_iter().for_each(|lane| self.seats.let_lane_go(lane));
            self.none_fits = false;
        }
        if self.vacated.remove(&subtask).is_some() {
            return;
        }
        let Some(running) = self.running.remove(subtask) else { return };
        if let Some((ahead, _)) = running.behind
            && self.running.change(ahead, |ahead| ahead.follower = None)
        {
            // A follower that never started had no lane and cores to give back.
            return;
        }
        if let Some(follower) = running.follower
            && self.running.change(follower, |follower| follower.behind = None)
        {
            return;
        }
        self.seats.give_back(running.rank, &running.placement);
        self.none_fits = false;
    }

    /// What runs on a part, by subtask.
    #[must_use]
    pub fn running_on(&self, part: u32) -> Vec<SubtaskId> {
        let vacated = self.vacated.values().filter(|vacated| vacated.placement.part == part);
        self.running.of_part(part).into_iter().chain(vacated.map(|vacated| vacated.subtask)).collect()
    }

    /// An attempt on exactly these cores of a part and on this lane, without a follower and not a follower
    /// itself.
    #[must_use]
    pub fn alone_on(&self, rank: Rank, part: u32, cores: &[u32], mem_bytes: u64) -> Option<&Running> {
        let is_it = |running: &&Running| {
            (running.rank, running.placement.part, running.placement.cores.as_slice()) == (rank, part, cores)
        };
        self.running.alone(cores.len(), mem_bytes, usize::MAX).find(is_it)
    }

    /// All running attempts, by subtask.
    #[must_use]
    pub fn all_running(&self) -> Vec<Running> {
        let mut all = self.running.all();
        if !self.vacated.is_empty() {
            all.extend(self.vacated.values().cloned());
            all.sort_unstable_by_key(|running| running.subtask);
        }
        all
    }

    /// Whether nothing runs, as far as is known.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.running.is_empty() && self.vacated.is_empty() && self.unknown.is_empty()
    }

    /// Whether nothing waits for a grant or a launch.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.queue.is_empty() && self.blocked.is_empty()
    }
}
