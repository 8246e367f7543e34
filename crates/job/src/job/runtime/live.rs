//! A job's in-memory state for one run: queues, slots, cores and running attempts. Rebuilt from the durable state.

use super::declines::DeclinedNodes;
use super::queue::SubtaskQueue;
use super::running::{RunningAttempt, RunningAttempts};
use super::unreported::UnreportedAttempts;
use crate::core_pool::RankPlacement;
use crate::job::spec::JobSpec;
use crate::job::state::durable::DurableJobState;
use crate::job::state::subtask::SubtaskPhase;
use crate::slots::{NodeShareSpec, SlotAllocator};
use dc_model::{Attempt, Rank, SubtaskId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most running attempts examined to find a predecessor for a prelaunch.
const PREDECESSOR_SEARCH_MAX: usize = 256;

/// The in-memory state of a job's current run.
#[derive(Clone, Debug)]
pub struct JobRuntime {
    queue: SubtaskQueue,
    allocator: SlotAllocator,
    /// No ready subtask found a slot, and nothing has changed since, so another search is pointless.
    none_fits: bool,
    running: RunningAttempts,
    /// Attempts whose processes have ended and whose results are being written to disk. Their slots and cores are free.
    vacated: BTreeMap<SubtaskId, RunningAttempt>,
    /// Attempts whose processes wait in `dc_next` for an answer.
    pub(crate) waiting_workers: BTreeMap<SubtaskId, Attempt>,
    /// Attempts from before the scheduler's restart that no node has reported yet.
    pub(crate) unreported: UnreportedAttempts,
    /// Waiting subtasks that are kept out of the queue.
    pub(crate) blocked: BTreeSet<SubtaskId>,
    pub(crate) declines: DeclinedNodes,
    /// The most cells that each subtask has reported in any attempt; absent: none reported.
    best_progress_cells: BTreeMap<SubtaskId, u64>,
    /// The sequence number of the job's last record known to be on disk.
    pub durable_seq: u64,
    /// The sequence number of the job's last record for which a sync was requested.
    pub sync_requested_seq: u64,
    /// Records of success that are not on disk yet, in order, with their subtasks.
    unsynced_successes: VecDeque<(u64, SubtaskId)>,
    uncommitted: BTreeSet<SubtaskId>,
    /// The sequence number of the last success record, which must be durable before results are merged.
    pub last_done_seq: u64,
    /// The sequence number of the record that ends the job, and the job's exit status.
    pub ended: Option<(u64, u8)>,
    /// Whether a merge was asked for and has not ended.
    pub is_merging: bool,
    /// Whether the merge after a failure was asked for. No record says so, and a recovered job asks again.
    pub has_asked_partial_merge: bool,
    /// The status of a merge that failed.
    pub merge_failure_status: Option<u8>,
    /// Starters lost since a subtask last succeeded.
    pub starter_losses: u32,
    /// The longest time that a subtask may take, when the run is about to end.
    pub horizon_ns: Option<u64>,
}

impl JobRuntime {
    /// Builds the live state for a durable state.
    #[must_use]
    pub fn new(spec: &JobSpec, durable: &DurableJobState) -> Self {
        let allocator = SlotAllocator::new(spec);
        let mut live = Self {
            queue: SubtaskQueue::new(spec, &allocator),
            allocator,
            none_fits: false,
            running: RunningAttempts::new(spec.needs.len()),
            vacated: BTreeMap::new(),
            waiting_workers: BTreeMap::new(),
            unreported: UnreportedAttempts::default(),
            blocked: BTreeSet::new(),
            declines: DeclinedNodes::default(),
            best_progress_cells: BTreeMap::new(),
            durable_seq: durable.seq,
            sync_requested_seq: durable.seq,
            unsynced_successes: VecDeque::new(),
            uncommitted: BTreeSet::new(),
            last_done_seq: 0,
            ended: None,
            is_merging: false,
            has_asked_partial_merge: false,
            merge_failure_status: None,
            starter_losses: 0,
            horizon_ns: None,
        };
        let entries = (0..).map(SubtaskId).zip(&durable.subtasks);
        let waiting = entries.filter(|(_, entry)| entry.phase == SubtaskPhase::Waiting);
        live.queue.enqueue_all(spec, waiting.map(|(subtask, _)| subtask));
        live
    }

    /// Puts a subtask into the queue.
    pub fn enqueue(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        self.queue.enqueue(spec, subtask);
    }

    /// Queues the spec's last subtask, which is new.
    pub fn add_last_subtask(&mut self, spec: &JobSpec) {
        self.running.add_subtask();
        self.queue.add_last_subtask(spec, &self.allocator);
    }

    /// About how many subtasks of so many cores could start at once, in free slots or in processes that wait for one.
    #[must_use]
    pub fn free_slot_count(&self, spec: &JobSpec, cores: u32) -> usize {
        let by_cores = self.allocator.available_cores() * u64::from(spec.ranks_per_core) / u64::from(cores);
        let free = by_cores.min(self.allocator.free_rank_count().into()) as usize;
        free.max(self.allocator.has_free_slot().into()) + self.waiting_workers.len()
    }

    /// The number of attempts that hold a slot.
    #[must_use]
    pub fn running_count(&self) -> usize {
        self.running.len()
    }

    pub fn add_node_share(&mut self, node_share: &NodeShareSpec) {
        self.allocator.add_node_share(node_share);
        self.none_fits = false;
    }

    /// Closes a node to new work, or opens it again.
    pub fn set_node_withdrawn(&mut self, node: u32, is_withdrawn: bool) {
        self.allocator.set_node_withdrawn(node, is_withdrawn);
        self.none_fits = false;
    }

    pub(crate) fn raise_rank_count(&mut self, count: u32) {
        self.none_fits &= !self.allocator.raise_rank_count(count);
    }

    pub(crate) fn on_needs_changed(&mut self) {
        self.allocator.clear_reservation();
        self.none_fits = false;
    }

    /// The allocator of the job's slots and cores.
    pub(crate) fn allocator(&mut self) -> &mut SlotAllocator {
        &mut self.allocator
    }

    #[must_use]
    pub fn has_node_shares(&self) -> bool {
        self.allocator.has_node_shares()
    }

    /// How many cores the waiting subtasks need beyond the free ones.
    #[must_use]
    pub fn extra_cores_needed(&self, spec: &JobSpec) -> u64 {
        let (queued, rank_slots) = (self.queue.len() as u64, u64::from(self.allocator.free_rank_count()));
        if let Some(first) = self.declines.set_aside.first().filter(|_| queued == 0) {
            return rank_slots.min(self.declines.set_aside.len() as u64)
                * u64::from(spec.needs[first.index()].cores.max(1));
        }
        let wanted = match queued {
            0 => 0,
            _ if queued <= rank_slots => self.queue.total_cores(),
            _ => (u128::from(self.queue.total_cores()) * u128::from(rank_slots)).div_ceil(u128::from(queued))
                as u64,
        };
        wanted.saturating_sub(if self.are_free_cores_useless() {
            0
        } else {
            self.allocator.available_cores()
        })
    }

    /// Whether subtasks are ready, and none of them fits on the job's free cores.
    fn are_free_cores_useless(&self) -> bool {
        self.none_fits && self.queue.ready_count() > 0
    }

    /// How many more ranks could start if the job got the CPUs of this entry of its CPU map.
    #[must_use]
    pub fn ranks_waiting_for_map_entry(&self, spec: &JobSpec, entry: u32) -> u32 {
        let has_entry = |subtask: &&SubtaskId| {
            self.allocator.resource_class(**subtask, spec.needs[subtask.index()]) == entry
        };
        let waiting = match self.allocator.free_ranks_of_entry(entry) {
            Some(ranks) => ranks,
            None => {
                self.queue.len_of_class(entry)
                    + self.declines.set_aside.iter().filter(has_entry).count() as u32
            }
        };
        if self.are_free_cores_useless() {
            return waiting;
        }
        waiting.saturating_sub(self.allocator.shares_with_free_entry(entry))
    }

    #[must_use]
    pub fn ranks_on_node(&self, node: u32) -> u32 {
        self.allocator.ranks_on_node(node)
    }

    /// The subtask that is to start next, granted or not.
    #[must_use]
    pub fn first_queued(&self) -> Option<SubtaskId> {
        self.queue.first().or(self.declines.set_aside.first().copied())
    }

    /// Releases free cores that the job cannot use. Returns them by node share.
    pub fn release_cores(&mut self, is_over: bool) -> Vec<(u32, Vec<u32>)> {
        // The job is notified of a node share's loss only while it holds cores there.
        let retained: BTreeSet<u32> =
            self.vacated.values().map(|vacated| vacated.placement.node_share).collect();
        if is_over || self.queue.is_empty() {
            return self.allocator.release_free_cores(false, &retained);
        }
        let withdrawn = self.allocator.release_withdrawn_cores(&retained);
        if !withdrawn.is_empty() {
            withdrawn
        } else if self.are_free_cores_useless() {
            // An idle node share on which nothing fits is too small. Releasing it lets the cluster offer another.
            self.allocator.release_free_cores(true, &retained)
        } else {
            Vec::new()
        }
    }

    /// Records a subtask's progress. Returns whether it exceeds that of all earlier attempts.
    pub fn record_progress(&mut self, subtask: SubtaskId, cells: u64) -> bool {
        let is_further = cells > self.best_progress_cells.get(&subtask).copied().unwrap_or(0);
        if is_further {
            self.best_progress_cells.insert(subtask, cells);
        }
        is_further
    }

    /// Tracks a subtask's success record until it is durable.
    pub fn on_done(&mut self, subtask: SubtaskId, seq: u64) {
        self.unsynced_successes.push_back((seq, subtask));
        self.uncommitted.insert(subtask);
        self.last_done_seq = seq;
    }

    /// Whether the subtask's success record is not yet on disk.
    #[must_use]
    pub fn is_uncommitted(&self, subtask: SubtaskId) -> bool {
        self.uncommitted.contains(&subtask)
    }

    /// Takes subtasks that would not finish before the run's end out of the queue, and puts back those that fit again.
    pub fn postpone_too_long_subtasks(&mut self, spec: &JobSpec, is_too_long: impl Fn(&SubtaskId) -> bool) {
        let queued = self.queue.len();
        self.queue.set_horizon(spec, is_too_long);
        self.none_fits &= self.queue.len() == queued;
        while let Some(subtask) = self.queue.postpone_next(spec) {
            self.allocator.end_reservation(subtask);
            self.none_fits = false;
        }
    }

    /// Sets how many grants to keep ahead of the launches.
    pub fn set_grant_window(&mut self, grants: u32) {
        self.queue.set_grant_window(grants);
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

    /// Handles a journal sync: all of the job's records up to `seq` are on disk.
    pub fn on_durable(&mut self, seq: u64) {
        self.durable_seq = self.durable_seq.max(seq);
        self.none_fits &= !self.queue.on_durable(self.durable_seq);
        while let Some((_, subtask)) =
            self.unsynced_successes.front().filter(|(seq, _)| *seq <= self.durable_seq)
        {
            self.uncommitted.remove(subtask);
            self.unsynced_successes.pop_front();
        }
    }

    /// Allocates a slot and cores for the next ready subtask that the allocator accepts.
    pub fn try_launch(&mut self, spec: &JobSpec) -> Option<(SubtaskId, Rank, RankPlacement)> {
        while let Some(first) = self.queue.first_ready().filter(|first| !self.declines.of(*first).is_empty())
        {
            self.queue.dequeue_placed(spec, first);
            self.declines.set_aside.insert(first);
            self.none_fits = false;
        }
        if let found @ Some(_) = self.try_launch_set_aside(spec) {
            return found;
        }
        if self.none_fits {
            return None;
        }
        let (ready, work) = self.queue.ready(spec);
        let Some(slot) = self.allocator.try_assign_next(ready, work) else {
            self.none_fits = true;
            return None;
        };
        self.queue.dequeue_placed(spec, slot.subtask);
        Some((slot.subtask, slot.rank, slot.placement))
    }

    /// Finds a slot for a subtask on a node that it has not declined.
    fn try_launch_set_aside(&mut self, spec: &JobSpec) -> Option<(SubtaskId, Rank, RankPlacement)> {
        if self.declines.set_aside.is_empty() || !self.allocator.has_free_slot() {
            return None;
        }
        let (Self { declines, allocator, queue, .. }, mut tried) = (self, BTreeSet::new());
        let mut candidates = declines.set_aside.iter().filter(|it| tried.insert(declines.of(**it)));
        let slot = candidates.find_map(|it| {
            allocator.try_assign_avoiding(queue.position(*it), queue.ready(spec).1, declines.of(*it))
        })?;
        declines.set_aside.remove(&slot.subtask);
        Some((slot.subtask, slot.rank, slot.placement))
    }

    /// Takes a subtask out of the queue, wherever it waits.
    pub fn remove_waiting(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        if !self.blocked.remove(&subtask) && !self.declines.set_aside.remove(&subtask) {
            self.queue.remove(spec, subtask);
        }
    }

    /// Whether a waiting subtask has not declined this node.
    #[must_use]
    pub fn has_use_for_node(&self, node: u32) -> bool {
        let Self { declines, queue, .. } = self;
        declines.set_aside.is_empty()
            || !queue.is_empty()
            || declines.set_aside.iter().any(|it| !declines.of(*it).contains(&node))
    }

    /// Finds a predecessor for prelaunching the next ready subtask: the earliest launched attempt with equal cores and
    /// memory, on a rank that the subtask may use, and with neither successor nor predecessor. Returns the subtask and
    /// that attempt.
    pub fn try_find_predecessor(
        &mut self,
        spec: &JobSpec,
        may_prelaunch: impl Fn(SubtaskId) -> bool,
    ) -> Option<(SubtaskId, RunningAttempt)> {
        let subtask = self.queue.first_ready()?;
        let need = spec.needs[subtask.index()];
        if !may_prelaunch(subtask) {
            return None;
        }
        let fits = |running: &&RunningAttempt| {
            self.successor_rank(subtask, running).is_some() && may_prelaunch(running.subtask)
        };
        let size = (need.cores.max(1) as usize, need.mem_bytes);
        let mut predecessor =
            self.running.unchained_attempts(size.0, size.1, PREDECESSOR_SEARCH_MAX).find(fits)?.clone();
        predecessor.rank = self.try_dequeue_successor(spec, &predecessor)?.1;
        Some((subtask, predecessor))
    }

    /// Dequeues the next ready subtask if it can take over this attempt's slot. Returns the subtask and its rank.
    pub fn try_dequeue_successor(
        &mut self,
        spec: &JobSpec,
        predecessor: &RunningAttempt,
    ) -> Option<(SubtaskId, Rank)> {
        let subtask = self.queue.first_ready()?;
        let need = spec.needs[subtask.index()];
        let fits = predecessor.cores_and_memory() == (need.cores.max(1) as usize, need.mem_bytes);
        let rank = self.successor_rank(subtask, predecessor).filter(|_| fits)?;
        self.queue.dequeue_placed(spec, subtask);
        self.allocator.end_reservation(subtask);
        self.none_fits = false;
        Some((subtask, rank))
    }

    fn successor_rank(&self, subtask: SubtaskId, predecessor: &RunningAttempt) -> Option<Rank> {
        self.allocator
            .successor_rank(subtask, predecessor.rank)
            .filter(|_| !self.allocator.is_withdrawn(predecessor.placement.node))
    }

    /// The subtask's attempt, if it holds a slot and cores.
    #[must_use]
    pub fn placed_attempt(&self, subtask: SubtaskId) -> Option<&RunningAttempt> {
        self.running.get(subtask)
    }

    /// The subtask queue, which a gang accesses directly.
    pub(crate) fn queue(&mut self) -> &mut SubtaskQueue {
        &mut self.queue
    }

    /// Removes a gang's subtask that has stopped running. Its cores stay with its rank.
    pub fn remove_gang_subtask(&mut self, subtask: SubtaskId) {
        self.running.remove(subtask);
        self.unreported.remove(subtask);
    }

    /// Dequeues a gang's subtask that has been placed.
    pub fn dequeue_placed(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        self.queue.dequeue_placed(spec, subtask);
    }

    /// Whether a launch waits only for its grant to be on disk.
    #[must_use]
    pub fn is_launch_waiting_for_sync(&self) -> bool {
        self.is_waiting_for_grant_sync()
            && (self.allocator.has_free_slot() || !self.waiting_workers.is_empty())
    }

    /// Whether nothing is ready, and something would be if its grant were on disk.
    #[must_use]
    pub fn is_waiting_for_grant_sync(&self) -> bool {
        self.queue.is_waiting_for_grant_sync()
    }

    pub fn on_launched(&mut self, running: RunningAttempt) {
        self.running.insert(running);
    }

    /// The attempt running for a subtask.
    #[must_use]
    pub fn running(&self, subtask: SubtaskId) -> Option<&RunningAttempt> {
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
        if let Some(rank_slot) = self.unreported.remove(subtask) {
            rank_slot.into_iter().for_each(|rank_slot| self.allocator.release_held_rank(rank_slot));
            self.none_fits = false;
        }
        if self.vacated.remove(&subtask).is_some() {
            return;
        }
        let Some(running) = self.running.remove(subtask) else { return };
        if let Some((predecessor, _)) = running.predecessor
            && self.running.update_links(predecessor, |predecessor| predecessor.successor = None)
        {
            // A prelaunched attempt that never started has no slot or cores to free.
            return;
        }
        if let Some(successor) = running.successor
            && self.running.update_links(successor, |successor| successor.predecessor = None)
        {
            return;
        }
        self.allocator.free_slot(running.rank, &running.placement);
        self.none_fits = false;
    }

    /// The subtasks that run in a node share.
    #[must_use]
    pub fn subtasks_running_in_share(&self, node_share: u32) -> Vec<SubtaskId> {
        let vacated = self.vacated.values().filter(|vacated| vacated.placement.node_share == node_share);
        self.running
            .in_node_share(node_share)
            .into_iter()
            .chain(vacated.map(|vacated| vacated.subtask))
            .collect()
    }

    /// Finds an attempt on exactly this rank and these cores of a node share that has neither successor nor
    /// predecessor.
    #[must_use]
    pub fn unchained_attempt_on(
        &self,
        rank: Rank,
        node_share: u32,
        cores: &[u32],
        mem_bytes: u64,
    ) -> Option<&RunningAttempt> {
        let is_it = |running: &&RunningAttempt| {
            (running.rank, running.placement.node_share, running.placement.cores.as_slice())
                == (rank, node_share, cores)
        };
        self.running.unchained_attempts(cores.len(), mem_bytes, usize::MAX).find(is_it)
    }

    /// The number of running attempts, with those that have given up their slots.
    #[must_use]
    pub fn all_running_count(&self) -> usize {
        self.running.len() + self.vacated.len()
    }

    /// All running attempts, by subtask.
    #[must_use]
    pub fn all_running(&self) -> Vec<RunningAttempt> {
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
        self.running.is_empty() && self.vacated.is_empty() && self.unreported.is_empty()
    }

    /// Whether nothing waits for a grant or a launch.
    #[must_use]
    pub fn has_no_waiting_subtasks(&self) -> bool {
        self.first_queued().is_none() && self.blocked.is_empty()
    }
}
