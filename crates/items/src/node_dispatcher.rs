//! Dispatches items on one node: requests them from dcrun's dispatcher, divides them among the node's workers by
//! measured time, and isolates items that kill a worker (docs/design/item-states.md).

use crate::answers::{WorkerOutputError, forward_answers};
use crate::batch::{ItemBatch, ItemBatchQueue};
use crate::frame::{
    self, INTERNAL_FRAME_BYTES_MAX, ItemByteQueue, ItemFrame, ItemProtocolError, write_frame,
};
use crate::worker::{ItemWorker, ItemWorkerProcess, ItemWorkerState, QUICK_ITEM_NS};
use crate::{DC_ERROR_STATUS, ItemFormat};
use std::collections::{BTreeMap, VecDeque};

/// The job stops if a worker is killed this often in a row before reading anything.
const EARLY_DEATHS_MAX: u32 = 10;
/// Extra workers are numbered from here on, above all subtasks.
const FIRST_EXTRA_WORKER: u32 = 1 << 31;
const MILLISECOND_NS: u64 = 1_000_000;

/// What became of the rank of an ended worker. The job itself reports a rank's end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkerRankOutcome {
    Alive,
    Killed,
    /// Stopped by dc, as at a preemption, so no item is to blame.
    Stopped,
}

/// How a worker's process has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemWorkerExit {
    /// The exit status as a shell shows it.
    pub status: u8,
    pub is_signal: bool,
    pub rank: WorkerRankOutcome,
    /// How the process ended, as text for messages, such as "killed by SIGSEGV".
    pub text: String,
    /// Bytes left unread in the worker's input.
    pub unread_bytes: u64,
}

#[derive(Debug)]
pub enum NodeDispatcherEvent<'a> {
    /// The next bytes from dcrun's dispatcher.
    FromDispatcher(&'a [u8]),
    /// A rank is ready to run this worker.
    Joined(u32),
    Output(u32, &'a [u8]),
    /// A worker has read all its input without answering all of it. At the previous poll, at `last_poll_ns`, it had not
    /// yet.
    Drained {
        worker: u32,
        last_poll_ns: u64,
    },
    /// A worker's process has ended. Comes after all of the process's output.
    Ended(u32, ItemWorkerExit),
    /// The rank is gone; comes after the end of its process.
    Left(u32),
    /// The node cannot continue, for this reason.
    Broken(&'a str),
    /// All pending events are delivered: dispatch items now.
    Dispatch,
}

#[derive(Debug)]
pub enum ItemWorkerOrder {
    Start,
    /// Connect a supervisor for the extra worker of this number, in the same rank.
    AddExtra(u32),
    /// Kill the worker's process and its descendants.
    Kill,
    Items(ItemBatch),
    Note(Vec<u8>),
    /// Close the worker's input, once all earlier orders are carried out.
    Close,
    /// Let the worker's rank end with success.
    Release,
}

#[derive(Default, Debug)]
pub struct NodeDispatcherActions {
    pub to_dispatcher: Vec<u8>,
    pub orders: Vec<(u32, ItemWorkerOrder)>,
}

/// When to poll whether a worker is [`NodeDispatcherEvent::Drained`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DrainPollSchedule {
    pub since_ns: u64,
    pub due_ns: u64,
    /// Whether an empty input suffices for the worker to count as drained. Otherwise it must also be idle.
    pub is_eager: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NodeDispatcherPhase {
    Dispatching,
    /// All items of the job are answered; workers end.
    Ending,
    Ended,
    Released,
    Failed,
}

#[derive(Debug)]
pub struct NodeDispatcher {
    format: ItemFormat,
    deaths_max: u32,
    phase: NodeDispatcherPhase,
    inbox: ItemByteQueue,
    workers: BTreeMap<u32, ItemWorker>,
    queue: ItemBatchQueue,
    /// Items that were unanswered at a worker's death.
    suspects: VecDeque<ItemBatch>,
    /// The items of each dead worker whose answers were still held.
    repeats: Vec<Vec<ItemBatch>>,
    /// For each item suspected of killing workers, how often it was the only outstanding item when a worker died.
    deaths: BTreeMap<u64, u32>,
    received: u64,
    /// The total number of items last requested from the dispatcher.
    requested_total: Option<u64>,
    /// The item whose answer dcrun's dispatcher awaits before it sends more, or [`frame::FLUSH_ALL_ITEMS`] if it awaits all
    /// answers.
    awaited_item: Option<u64>,
    /// Whether a worker was found idle with answers outstanding, so it buffers its output.
    workers_buffer_output: bool,
    /// Whether the items come from a calling program. Workers may then wait for its messages (notes), so they are never
    /// assumed to buffer their output.
    has_caller: bool,
    /// The rank of each extra worker. Such a worker gets only notes, and has one process.
    extra_workers: BTreeMap<u32, u32>,
    last_extra_worker: u32,
    /// How often the main worker of each rank has been started.
    start_counts: BTreeMap<u32, u32>,
}

impl NodeDispatcher {
    /// Creates a node dispatcher that sets an item aside once it has killed a worker `deaths_max` times.
    #[must_use]
    pub fn new(format: ItemFormat, deaths_max: u32) -> Self {
        Self {
            format,
            deaths_max,
            phase: NodeDispatcherPhase::Dispatching,
            inbox: ItemByteQueue::default(),
            workers: BTreeMap::new(),
            queue: ItemBatchQueue::default(),
            suspects: VecDeque::new(),
            repeats: Vec::new(),
            deaths: BTreeMap::new(),
            received: 0,
            requested_total: None,
            awaited_item: None,
            workers_buffer_output: false,
            has_caller: false,
            extra_workers: BTreeMap::new(),
            last_extra_worker: 0,
            start_counts: BTreeMap::new(),
        }
    }

    pub fn step(&mut self, now_ns: u64, event: NodeDispatcherEvent<'_>, out: &mut NodeDispatcherActions) {
        match event {
            _ if self.phase == NodeDispatcherPhase::Failed => {}
            NodeDispatcherEvent::FromDispatcher(bytes) => {
                let mut inbox = std::mem::take(&mut self.inbox);
                inbox.push(bytes);
                if self.on_dispatcher_frames(&mut inbox, out).is_none() {
                    self.fail(frame::FAULT_KIND, DC_ERROR_STATUS, "dcrun sent an invalid message", out);
                }
                self.inbox = inbox;
            }
            NodeDispatcherEvent::Joined(id) => {
                self.workers.insert(id, ItemWorker::new());
                match self.phase {
                    NodeDispatcherPhase::Dispatching => self.start_worker(id, out),
                    NodeDispatcherPhase::Released => out.orders.push((id, ItemWorkerOrder::Release)),
                    _ => {}
                }
            }
            NodeDispatcherEvent::Output(id, bytes) => self.on_worker_output(now_ns, id, bytes, out),
            NodeDispatcherEvent::Drained { worker, last_poll_ns } => {
                self.workers_buffer_output = true;
                self.workers.entry(worker).and_modify(|worker| worker.on_drained(now_ns, last_poll_ns));
            }
            NodeDispatcherEvent::Ended(id, end) => self.on_worker_ended(now_ns, id, &end, out),
            NodeDispatcherEvent::Left(id) => {
                self.workers.remove(&id);
                self.extra_workers.remove(&id);
            }
            NodeDispatcherEvent::Broken(why) => self.fail(frame::FAULT_KIND, DC_ERROR_STATUS, why, out),
            NodeDispatcherEvent::Dispatch => self.dispatch(now_ns, out),
        }
    }

    /// When to next poll whether a worker is drained: has read all its input without answering it. `None` if it cannot
    /// be drained now. `last_poll_ns` is the time of the last poll.
    #[must_use]
    pub fn next_drain_poll(&self, id: u32, last_poll_ns: u64) -> Option<DrainPollSchedule> {
        let worker = self.workers.get(&id)?;
        let ItemWorkerProcess { load, load_changed_ns, .. } = worker.process;
        if self.has_caller || worker.state != ItemWorkerState::Open || load == 0 {
            return None;
        }
        let (is_eager, from_ns) = (
            self.workers_buffer_output && worker.has_answered && worker.has_quick_items(),
            last_poll_ns.max(load_changed_ns),
        );
        let (silent_ns, expected_ns) =
            (from_ns - load_changed_ns, worker.item_ns.map(|ns| ns.saturating_mul(load)));
        let pause_ns = match expected_ns {
            Some(expected_ns) if is_eager => (expected_ns.max(silent_ns) / 4).max(MILLISECOND_NS / 10),
            // The worker has answered promptly so far.
            Some(_) if !self.workers_buffer_output => (silent_ns / 2).max(50 * MILLISECOND_NS),
            _ => (silent_ns / 16).max(2 * MILLISECOND_NS),
        };
        Some(DrainPollSchedule {
            since_ns: load_changed_ns,
            due_ns: from_ns + pause_ns.min(1000 * MILLISECOND_NS),
            is_eager,
        })
    }

    /// The longest time until the next [`NodeDispatcherEvent::Dispatch`].
    #[must_use]
    pub fn max_wait_ns(&self) -> u64 {
        if self.queue.count > 0 { QUICK_ITEM_NS } else { 1000 * MILLISECOND_NS }
    }

    fn fail(&mut self, kind: u8, status: u8, text: &str, out: &mut NodeDispatcherActions) {
        self.phase = NodeDispatcherPhase::Failed;
        write_frame(&mut out.to_dispatcher, kind, status.into(), text.as_bytes());
    }

    fn fail_on_miscount(&mut self, id: u32, answers: u64, items: u64, out: &mut NodeDispatcherActions) {
        let text = format!(
            "worker {id} gave too {} answers: {answers} for {items} items; it must write exactly one {} for each",
            if answers < items { "few" } else { "many" },
            if self.format == ItemFormat::Lines { "line to standard output" } else { "ANSWER" }
        );
        // Frames have numbers: the answers so far are right.
        let kind = if self.format == ItemFormat::Lines { frame::MISCOUNT_KIND } else { frame::FAULT_KIND };
        self.fail(kind, DC_ERROR_STATUS, &text, out);
    }

    fn start_worker(&mut self, id: u32, out: &mut NodeDispatcherActions) {
        self.workers.entry(id).and_modify(|worker| worker.state = ItemWorkerState::Open);
        out.orders.push((id, ItemWorkerOrder::Start));
        let rank = self.extra_workers.get(&id).copied().unwrap_or(id);
        if rank == id {
            *self.start_counts.entry(id).or_default() += 1;
        }
        write_frame(&mut out.to_dispatcher, frame::STARTED_KIND, id.into(), &rank.to_le_bytes());
    }

    fn start_extra_worker(&mut self, rank: u32, out: &mut NodeDispatcherActions) {
        if self.workers.contains_key(&rank) && self.phase == NodeDispatcherPhase::Dispatching {
            self.last_extra_worker = self.last_extra_worker.wrapping_add(1) | FIRST_EXTRA_WORKER;
            let id = self.last_extra_worker;
            self.extra_workers.insert(id, rank);
            self.workers.entry(id).or_insert_with(ItemWorker::new).is_extra = true;
            out.orders.push((rank, ItemWorkerOrder::AddExtra(id)));
            self.start_worker(id, out);
        }
    }

    fn on_dispatcher_frames(
        &mut self,
        inbox: &mut ItemByteQueue,
        out: &mut NodeDispatcherActions,
    ) -> Option<()> {
        while let Some(frame) = ItemFrame::parse_first(inbox.front(), INTERNAL_FRAME_BYTES_MAX).ok()? {
            match frame.kind {
                frame::BATCH_KIND => {
                    let run = ItemBatch::parse(self.format, frame::ITEM_KIND, frame.number, frame.bytes)?;
                    (self.received, self.awaited_item) = (self.received + run.count, None);
                    self.queue.insert(run);
                }
                frame::NOTE_KIND => {
                    let id = u32::try_from(frame.number).ok()?;
                    if let Some(worker) =
                        self.workers.get_mut(&id).filter(|it| it.state == ItemWorkerState::Open)
                    {
                        worker.process.written_bytes += frame.size() as u64;
                        out.orders.push((id, ItemWorkerOrder::Note(inbox.front()[..frame.size()].to_vec())));
                    }
                }
                frame::START_KIND => self.start_extra_worker(u32::try_from(frame.number).ok()?, out),
                frame::KILL_KIND => {
                    let (id, started) = (u32::try_from(frame.number).ok()?, frame.bytes.try_into().ok()?);
                    let is_meant =
                        self.start_counts.get(&id).is_none_or(|it| *it == u32::from_le_bytes(started));
                    if let Some(worker) = self.workers.get_mut(&id).filter(|_| is_meant) {
                        // Its end is no failure to start.
                        worker.process.has_written = true;
                        out.orders.push((id, ItemWorkerOrder::Kill));
                    }
                }
                frame::OPEN_KIND => self.has_caller = true,
                frame::FLUSH_KIND => self.awaited_item = Some(frame.number),
                frame::END_KIND => self.phase = NodeDispatcherPhase::Ending,
                frame::RELEASE_KIND => {
                    self.phase = NodeDispatcherPhase::Released;
                    out.orders.extend(self.workers.keys().map(|id| (*id, ItemWorkerOrder::Release)));
                }
                _ => return None,
            }
            inbox.take(frame.size());
        }
        Some(())
    }

    fn on_worker_output(&mut self, now_ns: u64, id: u32, bytes: &[u8], out: &mut NodeDispatcherActions) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        let mut output = std::mem::take(&mut worker.process.output);
        output.push(bytes);
        let taken =
            forward_answers(self.format, id, &mut output, &mut worker.process, &mut out.to_dispatcher);
        (worker.process.output, worker.process.has_written) = (output, true);
        if worker.process.held.items.is_empty() {
            worker.on_answers_forwarded(now_ns);
        }
        worker.has_answered |= worker.process.answered_count > 0;
        worker.record_progress(now_ns, worker.process.outstanding_count());
        let ItemWorkerProcess { sent_count, answered_count, .. } = worker.process;
        let text = match taken {
            Ok(()) => return,
            Err(WorkerOutputError::ExtraLines(extra)) => {
                return self.fail_on_miscount(id, answered_count + extra, sent_count, out);
            }
            Err(WorkerOutputError::UnexpectedAnswer(item)) => {
                format!("worker {id} answered item {item} twice, or was never given it")
            }
            Err(WorkerOutputError::Malformed(error)) => format!("the output of worker {id} {error}"),
        };
        self.fail(frame::FAULT_KIND, DC_ERROR_STATUS, &text, out);
    }

    fn on_worker_ended(
        &mut self,
        now_ns: u64,
        id: u32,
        end: &ItemWorkerExit,
        out: &mut NodeDispatcherActions,
    ) {
        let has_rest = self.workers.get(&id).is_some_and(|it| !it.process.output.front().is_empty());
        match self.format {
            _ if end.status != 0 || !has_rest => {}
            ItemFormat::Lines => self.on_worker_output(now_ns, id, b"\n", out),
            ItemFormat::Frames => {
                let text = format!("the output of worker {id} {}", ItemProtocolError::Truncated);
                self.fail(frame::FAULT_KIND, DC_ERROR_STATUS, &text, out);
            }
        }
        let is_over = matches!(self.phase, NodeDispatcherPhase::Failed | NodeDispatcherPhase::Released);
        let Some(worker) = self.workers.get_mut(&id).filter(|_| !is_over) else { return };
        let was_closed =
            std::mem::replace(&mut worker.state, ItemWorkerState::Stopped) == ItemWorkerState::Closed;
        let process = std::mem::take(&mut worker.process);
        let has_read = process.written_bytes > end.unread_bytes;
        let is_early_death =
            !(has_read || process.has_written || was_closed && process.outstanding_count() == 0);
        worker.early_deaths = if is_early_death { worker.early_deaths + 1 } else { 0 };
        if is_early_death && (!end.is_signal || worker.early_deaths >= EARLY_DEATHS_MAX) {
            let text = format!("worker {id} ended before it read an item: {}", end.text);
            return self.fail(
                frame::FAULT_KIND,
                if end.status == 0 { DC_ERROR_STATUS } else { end.status },
                &text,
                out,
            );
        }
        // A calling program's worker runs third-party code, and Fortran's STOP exits with 0, so that counts as a
        // death.
        if end.status == 0 && process.outstanding_count() > 0 && !self.has_caller {
            return self.fail_on_miscount(id, process.answered_count, process.sent_count, out);
        }
        if was_closed && process.outstanding_count() == 0 && has_read && end.status != 0 && !end.is_signal {
            let text = format!("worker {id} failed after its last answer: {}", end.text);
            return self.fail(frame::FAULT_KIND, end.status, &text, out);
        }
        let is_death = end.rank == WorkerRankOutcome::Alive
            && (process.outstanding_count() > 0
                || end.status != 0 && !(was_closed && process.sent_count == 0));
        write_frame(
            &mut out.to_dispatcher,
            frame::GONE_KIND,
            id.into(),
            &[&[is_death.into()], end.text.as_bytes()].concat(),
        );
        self.requeue_after_death(process, end, out);
        if self.extra_workers.remove(&id).is_some() {
            self.workers.remove(&id);
            out.orders.push((id, ItemWorkerOrder::Release));
        }
    }

    /// Requeues the unanswered items of a dead worker process, as suspects if they may have killed it.
    fn requeue_after_death(
        &mut self,
        mut process: ItemWorkerProcess,
        end: &ItemWorkerExit,
        out: &mut NodeDispatcherActions,
    ) {
        if !process.held.items.is_empty() {
            self.repeats.push(std::mem::take(&mut process.held.items));
        }
        let (is_alone, was_on_trial) = (process.outstanding_count() == 1, process.has_suspects);
        let (outstanding, is_stopped) = (process.into_outstanding(), end.rank == WorkerRankOutcome::Stopped);
        let is_unread =
            outstanding.iter().map(|run| run.bytes().len() as u64).sum::<u64>() <= end.unread_bytes;
        for mut run in outstanding.into_iter().rev() {
            if (is_stopped || is_unread && !self.has_caller) && !was_on_trial {
                self.queue.insert(run);
                continue;
            }
            if is_stopped {
                self.suspects.push_front(run);
                continue;
            }
            // With a caller, unread bytes may be notes behind the item.
            if is_alone && !(is_unread && end.unread_bytes == run.bytes().len() as u64) {
                let deaths = self.deaths.remove(&run.first).unwrap_or(0) + 1;
                if deaths >= self.deaths_max {
                    let why = [&[end.status], end.text.as_bytes()].concat();
                    write_frame(&mut out.to_dispatcher, frame::SET_ASIDE_KIND, run.first, &why);
                    continue;
                }
                self.deaths.insert(run.first, deaths);
            }
            let half = run.take(if was_on_trial { run.count / 2 } else { 0 });
            [run, half].into_iter().filter(|it| it.count > 0).for_each(|it| self.suspects.push_front(it));
        }
    }

    fn dispatch(&mut self, now_ns: u64, out: &mut NodeDispatcherActions) {
        if self.phase == NodeDispatcherPhase::Dispatching {
            // Only the end of its input makes a worker flush its buffered output.
            let holds = |process: &ItemWorkerProcess| process.load == 0 && process.outstanding_count() > 0;
            self.close_worker_inputs(
                |it| holds(it) && (it.has_suspects || it.has_buffered_too_long(now_ns)),
                out,
            );
            self.restart_workers(out);
            self.retry_suspect_items(now_ns, out);
            self.distribute_queued_items(now_ns, out);
            if let Some(item) = self.awaited_item.filter(|_| self.queue.count == 0) {
                self.close_worker_inputs(
                    |it| holds(it) && (item == frame::FLUSH_ALL_ITEMS || it.owes(item)),
                    out,
                );
            }
            self.request_items(now_ns, out);
        }
        if self.phase == NodeDispatcherPhase::Ending {
            self.close_worker_inputs(|_| true, out);
        }
        if self.phase == NodeDispatcherPhase::Ending
            && self.workers.values().all(|it| it.state == ItemWorkerState::Stopped)
        {
            self.phase = NodeDispatcherPhase::Ended;
            write_frame(&mut out.to_dispatcher, frame::ENDED_KIND, 0, &[]);
        }
    }

    fn close_worker_inputs(
        &mut self,
        is_due: impl Fn(&ItemWorkerProcess) -> bool,
        out: &mut NodeDispatcherActions,
    ) {
        for (id, worker) in
            self.workers.iter_mut().filter(|(_, it)| it.state == ItemWorkerState::Open && is_due(&it.process))
        {
            worker.state = ItemWorkerState::Closed;
            out.orders.push((*id, ItemWorkerOrder::Close));
        }
    }

    /// Restarts stopped workers if there are items for them, or if messages (notes) from a calling program may arrive.
    fn restart_workers(&mut self, out: &mut NodeDispatcherActions) {
        if self.has_caller || self.queue.count > 0 || !self.suspects.is_empty() || !self.repeats.is_empty() {
            let stopped = self.workers.iter().filter(|(_, it)| it.state == ItemWorkerState::Stopped);
            stopped
                .map(|(id, _)| *id)
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|id| self.start_worker(id, out));
        }
    }

    /// Gives items that are suspected of killing a worker to idle workers. Frames are tried one at a time. If each
    /// trial may cost a restart, suspects are bisected.
    fn retry_suspect_items(&mut self, now_ns: u64, out: &mut NodeDispatcherActions) {
        let is_free = |worker: &ItemWorker| worker.takes_items() && worker.process.outstanding_count() == 0;
        for (id, worker) in self.workers.iter_mut().filter(|(_, worker)| is_free(worker)) {
            // Among new items they could be lost again at each death.
            if let Some(runs) = self.repeats.pop() {
                worker.process.has_suspects = true;
                for run in runs {
                    worker.process.assign_items(now_ns, run.clone());
                    out.orders.push((*id, ItemWorkerOrder::Items(run)));
                }
                continue;
            }
            let Some(front) = self.suspects.front_mut() else { return };
            let run = front.take(if self.format == ItemFormat::Lines || self.workers_buffer_output {
                u64::MAX
            } else {
                1
            });
            if front.count == 0 {
                self.suspects.pop_front();
            }
            worker.process.assign_items(now_ns, run.clone());
            worker.process.has_suspects = true;
            out.orders.push((*id, ItemWorkerOrder::Items(run)));
        }
    }

    fn distribute_queued_items(&mut self, now_ns: u64, out: &mut NodeDispatcherActions) {
        self.distribute_with_capacity(now_ns, |worker| worker.free_capacity(now_ns), out);
        // An item queued here behind a slow one could not move to an idle node. A calling program's worker can return
        // it.
        if self.has_caller && self.suspects.is_empty() {
            self.distribute_with_capacity(
                now_ns,
                |worker| if worker.process.has_suspects { 0 } else { u64::MAX },
                out,
            );
        }
    }

    /// Distributes queued items, least loaded worker first. A short queue is divided evenly.
    fn distribute_with_capacity(
        &mut self,
        now_ns: u64,
        capacity: impl Fn(&ItemWorker) -> u64,
        out: &mut NodeDispatcherActions,
    ) {
        if self.queue.count == 0 {
            return;
        }
        let takes = |worker: &ItemWorker| worker.takes_items() && capacity(worker) > 0;
        let mut takers: Vec<_> = self.workers.iter_mut().filter(|(_, worker)| takes(worker)).collect();
        takers.sort_by_key(|(_, worker)| worker.process.load);
        for (left, (id, worker)) in (1..=takers.len() as u64).rev().zip(takers) {
            let mut share = capacity(worker).min(self.queue.count.div_ceil(left));
            while let Some(run) = self.queue.take(share) {
                share -= run.count;
                worker.process.assign_items(now_ns, run.clone());
                out.orders.push((*id, ItemWorkerOrder::Items(run)));
            }
        }
    }

    fn request_items(&mut self, now_ns: u64, out: &mut NodeDispatcherActions) {
        let demand: u64 =
            self.workers.values().filter(|it| !it.is_extra).map(|worker| worker.item_demand(now_ns)).sum();
        let total = self.received + demand.saturating_sub(self.queue.count);
        // Request more in large steps, unless the dispatcher has sent all that was requested.
        let is_due = |asked: u64| {
            total > asked && (asked <= self.received || total - asked > demand / 4)
                || total < asked && asked - total > demand
        };
        if self.requested_total.is_none_or(is_due) {
            self.requested_total = Some(total);
            write_frame(&mut out.to_dispatcher, frame::REQUEST_KIND, total, &[]);
        }
        // All workers are stuck on slow items: return the queue, since another node may be idle.
        while let Some(run) = self.queue.take(if demand == 0 { u64::MAX } else { 0 }) {
            write_frame(&mut out.to_dispatcher, frame::RETURN_KIND, run.first, &run.count.to_le_bytes());
        }
    }
}
