//! dcrun's item dispatcher: holds each item until it is answered, sends nodes as many as they request, and puts the
//! answers in order (docs/design/item-states.md).

use crate::batch::{ItemBatch, ItemBatchQueue};
use crate::frame::{self, INTERNAL_FRAME_BYTES_MAX, ItemByteQueue, ItemFrame, write_frame};
use crate::input::{ItemInputChunk, RankLimitRequest};
use crate::reorder::AnswerReorderBuffer;
use crate::{DC_ERROR_STATUS, ItemFormat, log};
use std::collections::BTreeMap;

/// dcrun reads more items while fewer bytes than this wait to be dispatched.
const READ_AHEAD_BYTES: usize = 256 << 10;
/// Dispatching of items pauses while this many bytes of output are unwritten.
const UNWRITTEN_BYTES_MAX: usize = 1 << 20;
/// A job stops if this many items have been set aside for killing workers before any item is answered.
const SET_ASIDE_WITHOUT_ANSWER_MAX: u64 = 10;
/// A job stops if a node that holds items is lost this many times in a row without answering any.
const NODE_LOSSES_MAX: u32 = 10;

#[derive(Clone, Copy, Debug)]
pub struct ItemDispatcherSettings {
    pub format: ItemFormat,
    pub is_unordered: bool,
    pub is_logged: bool,
    /// The byte limit for items on nodes, and separately for answers that wait for earlier ones.
    pub held_bytes_max: usize,
}

#[derive(Debug)]
pub enum ItemDispatcherEvent<'a> {
    Input(ItemInputChunk),
    /// The next `count` items were answered in an earlier run: these are their answers from the log.
    Logged {
        count: u64,
        answers: Vec<u8>,
    },
    /// A node's dispatcher has connected.
    NodeConnected(u32, &'a str),
    FromNode(u32, &'a [u8]),
    NodeLost(u32),
    /// The job begins with about `first` ranks. A calling program may have up to `most`, or with 0 cannot choose.
    RankCounts {
        first: u32,
        most: u32,
    },
    /// This many bytes of output and log are written.
    Written(usize),
    /// The job is being stopped: nothing more is dispatched, and no item is set aside.
    Stop,
    /// All output is durable: ranks may end.
    Release,
    /// All pending events are delivered: dispatch items now.
    Dispatch,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ItemDispatcherNotice {
    WorkerDied {
        worker: u64,
        why: String,
    },
    /// An item was set aside, because it kept killing workers. `content` is its first bytes.
    SetAside {
        item: u64,
        content: Vec<u8>,
        why: String,
    },
    RankLimit(RankLimitRequest),
    /// The job must stop. `voids_log` is set if answers may have been matched with the wrong items.
    Fault {
        status: u8,
        text: String,
        voids_log: bool,
    },
    /// Every item is answered or set aside, and all workers have ended. `status` is that of a set-aside item, or 0.
    Finished {
        status: u8,
    },
}

#[derive(Default, Debug)]
pub struct ItemDispatcherActions {
    pub to_nodes: BTreeMap<u32, Vec<u8>>,
    pub output: Vec<u8>,
    pub log: Vec<u8>,
    pub notices: Vec<ItemDispatcherNotice>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ItemCounts {
    pub read: u64,
    /// Answered items, including those from the log.
    pub answered: u64,
    pub from_log: u64,
    pub set_aside: u64,
    pub deaths: u64,
    /// The most workers at a time.
    pub workers: u64,
    pub has_input_ended: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ItemDispatcherPhase {
    Dispatching,
    Ending,
    Finished,
    Released,
    Stopped,
}

#[derive(Clone, Copy, Debug)]
struct WorkerProcess {
    node: u32,
    worker: u64,
    /// The subtask of the process's rank; `None` on a node of a release without extra workers.
    rank: Option<u32>,
}

#[derive(Default, Debug)]
struct ItemNodeState {
    name: String,
    inbox: ItemByteQueue,
    outstanding: ItemBatchQueue,
    sent: u64,
    /// The total number of items that the node has requested. `None` until its first request; nothing is sent before.
    requested_total: Option<u64>,
    /// Maps each worker that has a process to the number by which the program that supplies the items knows that
    /// process.
    workers: BTreeMap<u64, u64>,
    /// How often the main worker of each rank has been started.
    start_counts: BTreeMap<u64, u32>,
    /// The last `FLUSH_KIND`, `END` or `RELEASE_KIND` frame sent to the node since items were last sent to it.
    last_control_frame: Option<(u8, u64)>,
    knows_caller: bool,
    has_ended: bool,
}

#[derive(Debug)]
pub struct ItemDispatcher {
    settings: ItemDispatcherSettings,
    phase: ItemDispatcherPhase,
    /// Whether the input began with an `OPEN_KIND` frame, so that it comes from a calling program, which exchanges notes
    /// with workers and handles failed items itself.
    has_caller: bool,
    /// Whether the caller gets a `PROCESS_KIND` frame for each process.
    is_directed: bool,
    rank_counts: (u32, u32),
    nodes: BTreeMap<u32, ItemNodeState>,
    processes: BTreeMap<u64, WorkerProcess>,
    last_process: u64,
    /// For each node, how many times it was lost while holding unanswered items. An answer from the node resets the
    /// count.
    losses: BTreeMap<u32, u32>,
    queue: ItemBatchQueue,
    reorder: AnswerReorderBuffer,
    unwritten_bytes: usize,
    counts: ItemCounts,
    status: u8,
}

impl ItemDispatcher {
    #[must_use]
    pub fn new(settings: ItemDispatcherSettings) -> Self {
        Self {
            settings,
            phase: ItemDispatcherPhase::Dispatching,
            has_caller: false,
            is_directed: false,
            rank_counts: (0, 0),
            nodes: BTreeMap::new(),
            processes: BTreeMap::new(),
            last_process: 0,
            losses: BTreeMap::new(),
            queue: ItemBatchQueue::default(),
            reorder: AnswerReorderBuffer::default(),
            unwritten_bytes: 0,
            counts: ItemCounts::default(),
            status: 0,
        }
    }

    #[must_use]
    pub fn counts(&self) -> ItemCounts {
        self.counts
    }

    #[must_use]
    pub fn needs_input(&self) -> bool {
        let has_room = || {
            self.queue.bytes < READ_AHEAD_BYTES
                && !(self.is_output_backlogged() || self.are_nodes_full() || self.is_reorder_buffer_full())
        };
        self.phase == ItemDispatcherPhase::Dispatching
            && !self.counts.has_input_ended
            && (self.has_caller || has_room())
    }

    /// Whether so much output is unwritten that dispatching waits for [`ItemDispatcherEvent::Written`].
    #[must_use]
    pub fn is_output_backlogged(&self) -> bool {
        self.unwritten_bytes >= UNWRITTEN_BYTES_MAX
    }

    /// Whether the nodes hold so many bytes of items that answers must arrive before more input is read. Every worker
    /// gets an item, however large.
    fn are_nodes_full(&self) -> bool {
        let sum = |(count, bytes), node: &ItemNodeState| {
            (count + node.outstanding.count, bytes + node.outstanding.bytes)
        };
        let (count, bytes) = self.nodes.values().fold((0, 0), sum);
        bytes >= self.settings.held_bytes_max && count > self.counts.workers
    }

    /// Whether too many answers wait for an earlier one. Then only the items that they wait for are dispatched.
    fn is_reorder_buffer_full(&self) -> bool {
        self.reorder.is_full(self.counts.workers.max(1) as usize, self.settings.held_bytes_max)
    }

    pub fn step(&mut self, event: ItemDispatcherEvent<'_>, out: &mut ItemDispatcherActions) {
        let before = out.output.len() + out.log.len();
        match event {
            ItemDispatcherEvent::Input(piece) => self.on_input(piece, out),
            ItemDispatcherEvent::Logged { count, answers } => {
                self.emit_answers(self.counts.read, count, &answers, out);
                let ItemCounts { read, answered, from_log, .. } = &mut self.counts;
                [read, answered, from_log].into_iter().for_each(|it| *it += count);
            }
            ItemDispatcherEvent::NodeConnected(id, name) => {
                self.nodes.insert(id, ItemNodeState { name: name.to_owned(), ..ItemNodeState::default() });
            }
            ItemDispatcherEvent::FromNode(id, bytes) => self.on_node_bytes(id, bytes, out),
            ItemDispatcherEvent::NodeLost(id) => self.on_node_lost(id, out),
            ItemDispatcherEvent::RankCounts { first, most } => self.rank_counts = (first, most),
            ItemDispatcherEvent::Written(bytes) => self.unwritten_bytes -= bytes,
            ItemDispatcherEvent::Stop if self.phase == ItemDispatcherPhase::Released => {}
            ItemDispatcherEvent::Stop => self.phase = ItemDispatcherPhase::Stopped,
            ItemDispatcherEvent::Release if self.phase == ItemDispatcherPhase::Finished => {
                self.phase = ItemDispatcherPhase::Released
            }
            ItemDispatcherEvent::Release => {}
            ItemDispatcherEvent::Dispatch => self.dispatch(out),
        }
        self.unwritten_bytes += out.output.len() + out.log.len() - before;
    }

    fn fail(&mut self, status: u8, text: String, voids_log: bool, out: &mut ItemDispatcherActions) {
        // A worker that is being stopped may end with status 0 and too few answers.
        if !matches!(self.phase, ItemDispatcherPhase::Stopped | ItemDispatcherPhase::Released) {
            self.phase = ItemDispatcherPhase::Stopped;
            out.notices.push(ItemDispatcherNotice::Fault { status, text, voids_log });
        }
    }

    fn on_input(&mut self, piece: ItemInputChunk, out: &mut ItemDispatcherActions) {
        match piece {
            ItemInputChunk::Items(run) => {
                self.counts.read += run.count;
                self.queue.insert(run);
            }
            ItemInputChunk::Open { .. } if self.settings.is_logged || !self.settings.is_unordered => {
                let text = "the frame OPEN needs --unordered, and does not work with --spool or --continue";
                self.fail(DC_ERROR_STATUS, text.to_owned(), false, out);
            }
            ItemInputChunk::Open { directs } => {
                (self.has_caller, self.is_directed) = (true, directs);
                if directs {
                    let (first, most) = self.rank_counts;
                    write_frame(&mut out.output, frame::RANKS_KIND, first.into(), &most.to_le_bytes());
                }
                for node in self.nodes.values() {
                    node.workers.values().for_each(|process| self.announce(*process, &node.name, out));
                }
            }
            ItemInputChunk::Note { process, bytes } => {
                if let Some(WorkerProcess { node, worker, .. }) = self.processes.get(&process) {
                    write_frame(out.to_nodes.entry(*node).or_default(), frame::NOTE_KIND, *worker, &bytes);
                }
            }
            ItemInputChunk::Start(process) => {
                if let Some(WorkerProcess { node, rank: Some(rank), .. }) = self.processes.get(&process) {
                    write_frame(
                        out.to_nodes.entry(*node).or_default(),
                        frame::START_KIND,
                        (*rank).into(),
                        &[],
                    );
                }
            }
            ItemInputChunk::Kill(process) => {
                if let Some(WorkerProcess { node, worker, rank: Some(_) }) = self.processes.get(&process) {
                    // The number tells the process from its successor, which the node may have started meanwhile.
                    let started = self.nodes.get(node).and_then(|it| it.start_counts.get(worker));
                    let started = started.copied().unwrap_or(0).to_le_bytes();
                    write_frame(out.to_nodes.entry(*node).or_default(), frame::KILL_KIND, *worker, &started);
                }
            }
            ItemInputChunk::Ranks(_) if self.rank_counts.1 == 0 => {}
            ItemInputChunk::Ranks(request) => out.notices.push(ItemDispatcherNotice::RankLimit(request)),
            ItemInputChunk::End => self.counts.has_input_ended = true,
        }
    }

    /// Tells a caller who directs workers of a process.
    fn announce(&self, process: u64, node_name: &str, out: &mut ItemDispatcherActions) {
        let is_announced = self.is_directed && self.phase == ItemDispatcherPhase::Dispatching;
        if let Some(WorkerProcess { worker, rank, .. }) =
            self.processes.get(&process).filter(|_| is_announced)
        {
            let flags = [u64::from(rank.unwrap_or(*worker as u32)) != *worker, rank.is_some()].map(u8::from);
            let facts =
                [&rank.unwrap_or(*worker as u32).to_le_bytes()[..], &flags, node_name.as_bytes()].concat();
            write_frame(&mut out.output, frame::PROCESS_KIND, process, &facts);
        }
    }

    fn on_node_bytes(&mut self, id: u32, bytes: &[u8], out: &mut ItemDispatcherActions) {
        let Some(mut node) = self.nodes.remove(&id) else { return };
        let mut inbox = std::mem::take(&mut node.inbox);
        inbox.push(bytes);
        let is_valid = loop {
            match ItemFrame::parse_first(inbox.front(), INTERNAL_FRAME_BYTES_MAX) {
                Ok(None) => break true,
                Ok(Some(frame)) if self.on_frame(id, &mut node, frame, out).is_some() => {
                    inbox.take(frame.size())
                }
                _ => break false,
            };
        };
        if is_valid {
            node.inbox = inbox;
        } else {
            self.fail(DC_ERROR_STATUS, format!("{} sent an invalid message", node.name), false, out);
        }
        self.nodes.insert(id, node);
    }

    fn on_frame(
        &mut self,
        id: u32,
        node: &mut ItemNodeState,
        frame: ItemFrame<'_>,
        out: &mut ItemDispatcherActions,
    ) -> Option<()> {
        let ItemFrame { kind, number, bytes } = frame;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace(char::is_control, " ");
        let on_node_bytes = |bytes: &[u8]| format!("{} on {}", text(bytes), node.name);
        match kind {
            frame::REQUEST_KIND => node.requested_total = Some(number),
            frame::ANSWERS_KIND => {
                let mut answers = ItemBatch::parse(self.settings.format, frame::ANSWER_KIND, number, bytes)?;
                self.losses.remove(&id);
                while answers.count > 0 {
                    let items = node.outstanding.take_at(answers.first, answers.count)?;
                    let theirs = answers.take(items.count);
                    if self.settings.is_logged {
                        log::append_record(&mut out.log, &items, theirs.bytes());
                    }
                    self.counts.answered += items.count;
                    self.emit_answers(items.first, items.count, theirs.bytes(), out);
                }
            }
            frame::SET_ASIDE_KIND if self.phase != ItemDispatcherPhase::Dispatching => {}
            frame::SET_ASIDE_KIND => {
                let (status, why) = bytes.split_first().map(|(status, why)| (*status, on_node_bytes(why)))?;
                self.set_item_aside(&node.outstanding.take_at(number, 1)?, status.max(1), why, out);
            }
            frame::STARTED_KIND => {
                self.last_process += 1;
                node.workers.insert(number, self.last_process);
                let rank = bytes.first_chunk().copied().map(u32::from_le_bytes);
                self.processes.insert(self.last_process, WorkerProcess { node: id, worker: number, rank });
                if rank.is_some_and(|rank| u64::from(rank) == number) {
                    *node.start_counts.entry(number).or_default() += 1;
                }
                self.announce(self.last_process, &node.name, out);
                self.counts.workers = self.counts.workers.max(self.processes.len() as u64);
            }
            frame::GONE_KIND => {
                let (is_death, why) =
                    bytes.split_first().map(|(flag, why)| (*flag != 0, on_node_bytes(why)))?;
                self.on_process_gone(node.workers.remove(&number)?, &why, out);
                if is_death && self.phase == ItemDispatcherPhase::Dispatching {
                    self.counts.deaths += 1;
                    out.notices.extend(
                        (!self.has_caller)
                            .then_some(ItemDispatcherNotice::WorkerDied { worker: number, why }),
                    );
                }
            }
            frame::NOTE_KIND if self.has_caller => {
                write_frame(&mut out.output, frame::NOTE_KIND, *node.workers.get(&number)?, bytes)
            }
            frame::NOTE_KIND => {}
            frame::FAULT_KIND | frame::MISCOUNT_KIND => {
                let status = u8::try_from(number).ok().filter(|status| *status != 0)?;
                self.fail(
                    status,
                    format!("{}: {}", node.name, text(bytes)),
                    kind == frame::MISCOUNT_KIND,
                    out,
                );
            }
            frame::RETURN_KIND => self
                .queue
                .insert(node.outstanding.take_at(number, u64::from_le_bytes(bytes.try_into().ok()?))?),
            frame::ENDED_KIND => node.has_ended = true,
            _ => return None,
        }
        Some(())
    }

    fn set_item_aside(&mut self, item: &ItemBatch, status: u8, why: String, out: &mut ItemDispatcherActions) {
        let mut failed = Vec::new();
        if self.settings.format == ItemFormat::Frames {
            write_frame(&mut failed, frame::FAILED_KIND, item.first, why.as_bytes());
        }
        self.emit_answers(item.first, 1, &failed, out);
        self.counts.set_aside += 1;
        if self.has_caller {
            return;
        }
        self.status = self.status.max(status);
        let content = item.first_item_content().iter().take(256).copied().collect();
        out.notices.push(ItemDispatcherNotice::SetAside { item: item.first, content, why });
        if self.counts.answered == 0 && self.counts.set_aside >= SET_ASIDE_WITHOUT_ANSWER_MAX {
            let text = format!(
                "the worker has died of {SET_ASIDE_WITHOUT_ANSWER_MAX} items and answered none; try it by hand"
            );
            self.fail(self.status, text, false, out);
        }
    }

    fn on_process_gone(&mut self, process: u64, why: &str, out: &mut ItemDispatcherActions) {
        self.processes.remove(&process);
        if self.has_caller && self.phase == ItemDispatcherPhase::Dispatching {
            write_frame(&mut out.output, frame::GONE_KIND, process, why.as_bytes());
        }
    }

    fn on_node_lost(&mut self, id: u32, out: &mut ItemDispatcherActions) {
        let Some(mut node) = self.nodes.remove(&id) else { return };
        out.to_nodes.remove(&id);
        node.workers
            .values()
            .for_each(|process| self.on_process_gone(*process, &format!("{} is lost", node.name), out));
        let losses = self.losses.entry(id).or_default();
        *losses += u32::from(node.outstanding.count > 0);
        if *losses >= NODE_LOSSES_MAX {
            let text = format!(
                "{} was lost {NODE_LOSSES_MAX} times in a row without an answer; is it out of memory?",
                node.name
            );
            self.fail(DC_ERROR_STATUS, text, false, out);
        }
        while let Some(run) = node.outstanding.take(u64::MAX) {
            self.queue.insert(run);
        }
    }

    fn emit_answers(&mut self, first: u64, count: u64, answers: &[u8], out: &mut ItemDispatcherActions) {
        match self.settings.is_unordered {
            true => out.output.extend_from_slice(answers),
            false => self.reorder.push_answers(first, count, answers, &mut out.output),
        }
    }

    fn dispatch(&mut self, out: &mut ItemDispatcherActions) {
        let ItemCounts { read, answered, set_aside, has_input_ended, .. } = self.counts;
        if self.phase == ItemDispatcherPhase::Dispatching && has_input_ended && answered + set_aside == read {
            self.phase = ItemDispatcherPhase::Ending;
        }
        if self.phase == ItemDispatcherPhase::Ending
            && self.nodes.values().all(|it| it.has_ended || it.requested_total.is_none())
        {
            self.phase = ItemDispatcherPhase::Finished;
            out.notices.push(ItemDispatcherNotice::Finished { status: self.status });
        }
        for (id, node) in
            self.nodes.iter_mut().filter(|(_, node)| self.has_caller && node.requested_total.is_some())
        {
            if !std::mem::replace(&mut node.knows_caller, true) {
                write_frame(out.to_nodes.entry(*id).or_default(), frame::OPEN_KIND, 0, &[]);
            }
        }
        let control_frame = match self.phase {
            ItemDispatcherPhase::Dispatching => {
                self.send_items_to_nodes(out);
                match self.queue.count {
                    0 if has_input_ended || self.are_nodes_full() => {
                        (frame::FLUSH_KIND, frame::FLUSH_ALL_ITEMS)
                    }
                    _ if self.is_reorder_buffer_full() => (frame::FLUSH_KIND, self.reorder.next),
                    _ => return,
                }
            }
            ItemDispatcherPhase::Ending | ItemDispatcherPhase::Finished => (frame::END_KIND, 0),
            ItemDispatcherPhase::Released => (frame::RELEASE_KIND, 0),
            ItemDispatcherPhase::Stopped => return,
        };
        for (id, node) in self
            .nodes
            .iter_mut()
            .filter(|(_, it)| it.requested_total.is_some() && it.last_control_frame != Some(control_frame))
        {
            node.last_control_frame = Some(control_frame);
            write_frame(out.to_nodes.entry(*id).or_default(), control_frame.0, control_frame.1, &[]);
        }
    }

    fn send_items_to_nodes(&mut self, out: &mut ItemDispatcherActions) {
        let is_reorder_buffer_full = self.is_reorder_buffer_full();
        let is_due = !is_reorder_buffer_full || self.queue.first() == Some(self.reorder.next);
        if self.queue.count == 0 || !is_due || self.is_output_backlogged() {
            return;
        }
        let credit = |node: &ItemNodeState| node.requested_total.unwrap_or(0).saturating_sub(node.sent);
        let mut takers: Vec<_> = self.nodes.iter_mut().filter(|(_, node)| credit(node) > 0).collect();
        takers.sort_by_key(|(_, node)| node.outstanding.count * 16 / node.workers.len().max(1) as u64);
        for (left, (id, node)) in (1..=takers.len() as u64).rev().zip(takers) {
            let mut share = credit(node).min(self.queue.count.div_ceil(left));
            while let Some(run) = self.queue.take(share) {
                write_frame(out.to_nodes.entry(*id).or_default(), frame::BATCH_KIND, run.first, run.bytes());
                (share, node.sent, node.last_control_frame) =
                    (share - run.count, node.sent + run.count, None);
                node.outstanding.insert(run);
                if is_reorder_buffer_full {
                    return;
                }
            }
        }
    }
}
