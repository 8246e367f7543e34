//! A job's in-memory state for one run: queues, slots, cores and running attempts. Rebuilt from the durable state.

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

/// The most running attempts examined to find a predecessor for a prelaunch.
const FOLLOWED_LOOK_MAX: usize = 256;

/// The in-memory state of a job's current run.
#[derive(Clone, Debug)]
pub struct Live {
    queue: Queue,
    seats: Seats,
    /// No ready subtask found a slot, and nothing has changed since, so another search is pointless.
    none_fits: bool,
    running: Runs,
    /// Attempts whose processes have ended and whose results are being written to disk. Their slots and cores are free.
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
    /// The last record for which a sync was requested.
    pub sync_asked_seq: u64,
    /// Records of success that are not on disk yet, in order, with their subtasks.
    done: VecDeque<(u64, SubtaskId)>,
    uncommitted: BTreeSet<SubtaskId>,
    /// The last success record, which must be durable before results are merged.
    pub last_done_seq: u64,
    /// The record that ends the job, and its status.
    pub ended: Option<(u64, u8)>,
    /// Whether a merge was asked for and has not ended.
    pub merging: bool,
    /// The status of a merge that failed.
    pub merge_failed: Option<u8>,
    /// Starters lost since a subtask last succeeded.
    pub starter_losses: u32,
    /// The longest time that a subtask may take, when the run is about to end.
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

    /// The allocator of the job's slots and cores.
    pub(super) fn seats(&mut self) -> &mut Seats {
        &mut self.seats
    }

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

    /// Releases free cores that the job cannot use. Returns them by node share.
    pub fn release(&mut self, is_over: bool) -> Vec<(u32, Vec<u32>)> {
        // The job is notified of a node share's loss only while it holds cores there.
        let kept: BTreeSet<u32> = self.vacated.values().map(|vacated| vacated.placement.part).collect();
        if is_over || self.queue.is_empty() {
            return self.seats.release(false, &kept);
        }
        let withdrawn = self.seats.release_withdrawn(&kept);
        if !withdrawn.is_empty() {
            withdrawn
        } else if self.none_fits && self.queue.ready_count() > 0 {
            // An idle node share on which nothing fits is too small. Releasing it lets the cluster offer another.
            self.seats.release(true, &kept)
        } else {
            Vec::new()
        }
    }

    /// Records a subtask's progress. Returns whether it exceeds that of all earlier attempts.
    pub fn on_reached(&mut self, subtask: SubtaskId, cells: u64) -> bool {
        let is_further = cells > self.cells_reached.get(&subtask).copied().unwrap_or(0);
        if is_further {
            self.cells_reached.insert(subtask, cells);
        }
        is_further
    }

    /// Tracks a subtask's success record until it is durable.
    pub fn on_done(&mut self, subtask: SubtaskId, seq: u64) {
        self.done.push_back((seq, subtask));
        self.uncommitted.insert(subtask);
        self.last_done_seq = seq;
    }

    /// Whether the subtask's success record is not yet on disk.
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

    /// Sets how many grants to keep ahead of the launches.
    pub fn set_window(&mut self, grants: u32) {
        self.queue.set_window(grants);
    }

    /// The next subtask to be granted, if there are too few grants.
    #[must_use]
    pub fn next_to_grant(&self) -> Option<SubtaskId> {
        self.queue.next_to_grant()
    }

    /// Tracks a subtask's grant record until it is durable.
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

    /// Allocates a slot and cores for the next ready subtask that the allocator accepts.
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

    /// Finds a predecessor for prelaunching the next ready subtask: the earliest launched attempt with equal cores and
    /// memory, on a rank that the subtask may use, and with neither successor nor predecessor. Returns the subtask and
    /// that attempt.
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

    /// Dequeues the next ready subtask if it can take over this attempt's slot. Returns the subtask and its rank.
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

    /// The subtask's attempt, if it holds a slot and cores.
    #[must_use]
    pub fn seated(&self, subtask: SubtaskId) -> Option<&Running> {
        self.running.get(subtask)
    }

    /// The queue, for a gang.
    pub(super) fn queue(&mut self) -> &mut Queue {
        &mut self.queue
    }

    /// Removes a gang's subtask that has stopped running. Its cores stay with its rank.
    pub fn forget(&mut self, subtask: SubtaskId) {
        self.running.remove(subtask);
        self.unknown.remove(subtask);
    }

    /// Dequeues a gang's subtask that has been placed.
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

    /// Frees the slot and cores of an ended process whose result is still being written, or passes them to its
    /// successor.
    pub fn on_vacated(&mut self, subtask: SubtaskId) {
        if let Some(running) = self.running.get(subtask).cloned() {
            self.on_ended(subtask);
            self.vacated.insert(subtask, running);
        }
    }

    /// Frees the slot and cores of an ended attempt, or passes them to its successor.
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
            // A prelaunched attempt that never started has no slot or cores to free.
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

    /// The subtasks that run in a node share.
    #[must_use]
    pub fn running_on(&self, part: u32) -> Vec<SubtaskId> {
        let vacated = self.vacated.values().filter(|vacated| vacated.placement.part == part);
        self.running.of_part(part).into_iter().chain(vacated.map(|vacated| vacated.subtask)).collect()
    }

    /// Finds an attempt on exactly this rank and these cores of a node share that has neither successor nor
    /// predecessor.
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
