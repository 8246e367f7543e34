//! A node dispatcher's view of one worker: its outstanding items, and how many it should have.

use crate::batch::ItemBatch;
use crate::frame::ItemByteQueue;
use std::collections::VecDeque;

/// How much work a worker is given in advance, in ns: enough to hide dispatch latency, too little to matter at the
/// job's end.
const PREFETCH_NS: u64 = 4_000_000;
const WINDOW_ITEMS_MAX: u64 = 1 << 16;
/// The time below which an item counts as quick, in ns. Slower items are not prefetched for a worker that is still
/// busy.
pub(crate) const QUICK_ITEM_NS: u64 = 50_000_000;
/// How long a worker may buffer its answers, in ns; or [`BUFFERING_STARTUP_FACTOR`] times its start-up time if that is
/// longer.
const ANSWER_BUFFERING_NS: u64 = 2_000_000_000;
const BUFFERING_STARTUP_FACTOR: u64 = 20;
/// After this long, in ns, a worker that answers promptly gets no more items until it has answered all.
const ANSWER_HOLDING_NS: u64 = 25_000_000;
/// The same holds for any worker once its held answers and their items have this many bytes.
const HELD_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ItemWorkerState {
    /// The worker's rank runs, but has no process.
    Stopped,
    Open,
    /// The worker's input is closed, and its end is awaited.
    Closed,
}

#[derive(Debug)]
pub(crate) struct ItemWorker {
    pub state: ItemWorkerState,
    pub process: ItemWorkerProcess,
    /// How many items the worker should have in progress.
    window: u64,
    /// The time of one item, as last measured.
    pub item_ns: Option<u64>,
    /// Whether the worker has ever answered. Until it has, an item that it has read may only be in its input buffer.
    pub has_answered: bool,
    /// How many of the worker's processes in a row were killed before they read or wrote anything.
    pub early_deaths: u32,
    pub is_extra: bool,
    /// Whether the worker was found idle with answers outstanding.
    buffers_output: bool,
}

/// Answers whose count is not yet known to be right, and their items.
#[derive(Default, Debug)]
pub(crate) struct HeldAnswers {
    pub frames: Vec<u8>,
    pub items: Vec<ItemBatch>,
    item_bytes: usize,
}

impl HeldAnswers {
    pub fn release(&mut self, to_dispatcher: &mut Vec<u8>) {
        to_dispatcher.append(&mut self.frames);
        self.items.clear();
        self.item_bytes = 0;
    }

    fn is_full(&self) -> bool {
        self.frames.len() + self.item_bytes >= HELD_BYTES_MAX
    }
}

#[derive(Default, Debug)]
pub(crate) struct ItemWorkerProcess {
    /// Unanswered items, in the order in which they were written.
    outstanding: VecDeque<ItemBatch>,
    pub sent_count: u64,
    pub answered_count: u64,
    pub written_bytes: u64,
    /// The number of outstanding items still being processed. A worker that buffers its output has more outstanding
    /// than that.
    pub load: u64,
    /// When the load last fell, or rose from zero.
    pub load_changed_ns: u64,
    pub held: HeldAnswers,
    /// When the process's answers were last forwarded, or it got its first outstanding item.
    holding_since_ns: u64,
    /// How long the first item took, including start-up, and how long the second took.
    first_ns: [Option<u64>; 2],
    /// Whether the process has items that are suspected of killing a worker. It gets nothing else until they are
    /// answered.
    pub has_suspects: bool,
    pub has_written: bool,
    pub output: ItemByteQueue,
}

impl ItemWorkerProcess {
    pub fn outstanding_count(&self) -> u64 {
        self.sent_count - self.answered_count
    }

    pub fn assign_items(&mut self, now_ns: u64, run: ItemBatch) {
        if self.load == 0 {
            self.load_changed_ns = now_ns;
        }
        if self.outstanding_count() == 0 {
            self.holding_since_ns = now_ns;
        }
        (self.load, self.sent_count) = (self.load + run.count, self.sent_count + run.count);
        self.written_bytes += run.bytes().len() as u64;
        self.outstanding.push_back(run);
    }

    /// The number of the item that the worker's next line of output answers.
    pub fn next_outstanding(&self) -> Option<u64> {
        self.outstanding.front().map(|run| run.first)
    }

    /// Whether the item's answer is missing or held.
    pub fn owes(&self, item: u64) -> bool {
        self.outstanding.iter().chain(&self.held.items).any(|run| (run.first..run.end()).contains(&item))
    }

    /// Marks items from `first` on as answered, within one batch. Returns how many.
    pub fn mark_answered(&mut self, first: u64, count_max: u64) -> u64 {
        let found = self.outstanding.iter().position(|run| (run.first..run.end()).contains(&first));
        let Some((at, mut run)) = found.and_then(|at| Some((at, self.outstanding.remove(at)?))) else {
            return 0;
        };
        let before = run.take(first - run.first);
        let answered = run.take(count_max);
        let count = answered.count;
        self.held.item_bytes += answered.bytes().len();
        self.held.items.push(answered);
        [run, before]
            .into_iter()
            .filter(|rest| rest.count > 0)
            .for_each(|rest| self.outstanding.insert(at, rest));
        self.answered_count += count;
        self.has_suspects &= self.outstanding_count() > 0;
        count
    }

    /// Whether the worker has buffered its answers long enough to justify a restart, which flushes them. Until then
    /// neither the user nor the log sees them.
    pub fn has_buffered_too_long(&self, now_ns: u64) -> bool {
        let [first_ns, second_ns] = self.first_ns.map(Option::unwrap_or_default);
        let allowed_ns =
            ANSWER_BUFFERING_NS.max(BUFFERING_STARTUP_FACTOR * first_ns.saturating_sub(second_ns));
        now_ns.saturating_sub(self.holding_since_ns) > allowed_ns || self.held.is_full()
    }

    /// Whether the process has to answer all its items before it gets more, so that its held answers can go.
    fn must_catch_up(&self, now_ns: u64, buffers_output: bool) -> bool {
        if self.held.items.is_empty() {
            return false;
        }
        let is_due = now_ns.saturating_sub(self.holding_since_ns) > ANSWER_HOLDING_NS;
        self.has_buffered_too_long(now_ns) || is_due && !buffers_output
    }

    pub fn into_outstanding(self) -> VecDeque<ItemBatch> {
        self.outstanding
    }
}

impl ItemWorker {
    pub fn new() -> Self {
        Self {
            state: ItemWorkerState::Stopped,
            process: ItemWorkerProcess::default(),
            window: 1,
            item_ns: None,
            has_answered: false,
            early_deaths: 0,
            is_extra: false,
            buffers_output: false,
        }
    }

    pub fn takes_items(&self) -> bool {
        self.state == ItemWorkerState::Open && !self.is_extra
    }

    /// Records that the worker has finished all but `left` of its items in progress, and adapts how many it should have
    /// (its window). The window at most doubles per refill.
    pub fn record_progress(&mut self, now_ns: u64, left: u64) {
        let process = &mut self.process;
        let finished = process.load.saturating_sub(left);
        let Some(item_ns) = now_ns.saturating_sub(process.load_changed_ns).checked_div(finished) else {
            return;
        };
        self.window = (PREFETCH_NS / item_ns.max(1)).clamp(1, (self.window + finished).min(WINDOW_ITEMS_MAX));
        process.first_ns.iter_mut().filter(|it| it.is_none()).take(1).for_each(|it| *it = Some(item_ns));
        (self.item_ns, process.load, process.load_changed_ns) = (Some(item_ns), left, now_ns);
    }

    /// Records that the worker was found to have read all its input without answering it. It is assumed to have
    /// finished soon after the previous poll, since a late poll says nothing about the items.
    pub fn on_drained(&mut self, now_ns: u64, last_poll_ns: u64) {
        self.buffers_output = true;
        self.record_progress(now_ns.min(last_poll_ns.max(self.process.load_changed_ns) + PREFETCH_NS / 4), 0);
    }

    /// Records that no answer of the worker is held. If its input is still open, it has flushed them by itself.
    pub fn on_answers_forwarded(&mut self, now_ns: u64) {
        self.process.holding_since_ns = now_ns;
        self.buffers_output &= self.state != ItemWorkerState::Open;
    }

    pub fn has_quick_items(&self) -> bool {
        self.item_ns.is_some_and(|item_ns| item_ns < QUICK_ITEM_NS)
    }

    /// How many more items the worker accepts now. An overdue worker may be on a slow item, and accepts none.
    pub fn free_capacity(&self, now_ns: u64) -> u64 {
        if self.process.must_catch_up(now_ns, self.buffers_output) {
            return 0;
        }
        let ItemWorkerProcess { load, load_changed_ns, has_suspects, .. } = self.process;
        let is_overdue = load > 0 && now_ns.saturating_sub(load_changed_ns) > 2 * PREFETCH_NS;
        let is_full =
            self.state == ItemWorkerState::Closed || has_suspects || is_overdue || load > self.window / 2;
        if is_full { 0 } else { self.window - load }
    }

    /// How many items the node should hold for this worker: its free capacity plus the next refill.
    pub fn item_demand(&self, now_ns: u64) -> u64 {
        let is_stuck =
            self.process.load > 0 && now_ns.saturating_sub(self.process.load_changed_ns) > QUICK_ITEM_NS;
        self.free_capacity(now_ns) + if self.has_quick_items() && !is_stuck { self.window } else { 0 }
    }
}
