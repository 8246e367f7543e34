//! dcrun's item dispatcher: holds each item until it is answered, sends nodes as many as they request, and puts the
//! answers in order (docs/design/item-states.md).

use crate::frame::{self, Buffer, Frame, INNER_BYTES_MAX, put};
use crate::input::Piece;
use crate::reorder::Reorder;
use crate::run::{Run, Runs};
use crate::{Format, OWN_STATUS, log};
use std::collections::BTreeMap;

/// Input is read while fewer bytes than this wait to be dispatched.
const QUEUED_BYTES: usize = 256 << 10;
/// Dispatching pauses while this much output is unwritten.
const UNWRITTEN_BYTES_MAX: usize = 1 << 20;
/// A job stops when this many items are set aside before the first answer.
const HOPELESS: u64 = 10;
/// A job stops when a node is lost this often in a row without an answer.
const LOSSES_MAX: u32 = 10;

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub format: Format,
    pub is_unordered: bool,
    pub is_logged: bool,
    /// The byte limit for items on nodes, and separately for answers that wait for earlier ones.
    pub held_bytes_max: usize,
}

#[derive(Debug)]
pub enum Event<'a> {
    Input(Piece),
    /// The next `count` items have these answers from an earlier run.
    Logged {
        count: u64,
        answers: Vec<u8>,
    },
    /// A node's dispatcher has connected.
    Linked(u32, &'a str),
    Node(u32, &'a [u8]),
    Lost(u32),
    /// This many bytes of output and log are written.
    Written(usize),
    /// The job is being stopped: nothing more is dispatched, and no item is set aside.
    Stop,
    /// All output is durable: ranks may end.
    Release,
    /// All pending events are delivered: dispatch items now.
    Turn,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Told {
    Died {
        worker: u64,
        why: String,
    },
    /// An item was set aside. `content` is its first bytes.
    SetAside {
        item: u64,
        content: Vec<u8>,
        why: String,
    },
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
pub struct Actions {
    pub to_nodes: BTreeMap<u32, Vec<u8>>,
    pub output: Vec<u8>,
    pub log: Vec<u8>,
    pub told: Vec<Told>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counts {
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
enum Phase {
    Dealing,
    Ending,
    Finished,
    Released,
    Stopped,
}

#[derive(Default, Debug)]
struct Node {
    name: String,
    inbox: Buffer,
    owed: Runs,
    sent: u64,
    /// The total number of items that the node has requested. `None` until its first request; nothing is sent before.
    wanted: Option<u64>,
    /// For each worker with a process, the number by which the calling program knows that process.
    workers: BTreeMap<u64, u64>,
    /// The last `FLUSH`, `END` or `RELEASE` sent to the node since its last items.
    told: Option<(u8, u64)>,
    knows_caller: bool,
    has_ended: bool,
}

#[derive(Debug)]
pub struct Hub {
    settings: Settings,
    phase: Phase,
    /// Whether the input began with `OPEN`, so it comes from a calling program.
    has_caller: bool,
    nodes: BTreeMap<u32, Node>,
    /// The node and worker of each process.
    processes: BTreeMap<u64, (u32, u64)>,
    last_process: u64,
    /// How often each node was lost with items since its last answer.
    losses: BTreeMap<u32, u32>,
    queue: Runs,
    reorder: Reorder,
    unwritten_bytes: usize,
    counts: Counts,
    status: u8,
}

impl Hub {
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            phase: Phase::Dealing,
            has_caller: false,
            nodes: BTreeMap::new(),
            processes: BTreeMap::new(),
            last_process: 0,
            losses: BTreeMap::new(),
            queue: Runs::default(),
            reorder: Reorder::default(),
            unwritten_bytes: 0,
            counts: Counts::default(),
            status: 0,
        }
    }

    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    #[must_use]
    pub fn wants_input(&self) -> bool {
        let has_room = || {
            self.queue.bytes < QUEUED_BYTES && !(self.is_backlogged() || self.is_full() || self.is_held_up())
        };
        self.phase == Phase::Dealing && !self.counts.has_input_ended && (self.has_caller || has_room())
    }

    /// Whether dispatching waits for [`ItemDispatcherEvent::Written`].
    #[must_use]
    pub fn is_backlogged(&self) -> bool {
        self.unwritten_bytes >= UNWRITTEN_BYTES_MAX
    }

    /// Whether answers must arrive before more input is read. Every worker gets an item, however large.
    fn is_full(&self) -> bool {
        let sum = |(count, bytes), node: &Node| (count + node.owed.count, bytes + node.owed.bytes);
        let (count, bytes) = self.nodes.values().fold((0, 0), sum);
        bytes >= self.settings.held_bytes_max && count > self.counts.workers
    }

    /// Whether too many answers wait for an earlier one. Then only the items that they wait for are dispatched.
    fn is_held_up(&self) -> bool {
        self.reorder.is_full(self.counts.workers.max(1) as usize, self.settings.held_bytes_max)
    }

    pub fn step(&mut self, event: Event<'_>, out: &mut Actions) {
        let before = out.output.len() + out.log.len();
        match event {
            Event::Input(piece) => self.on_input(piece, out),
            Event::Logged { count, answers } => {
                self.emit(self.counts.read, count, &answers, out);
                let Counts { read, answered, from_log, .. } = &mut self.counts;
                [read, answered, from_log].into_iter().for_each(|it| *it += count);
            }
            Event::Linked(id, name) => {
                self.nodes.insert(id, Node { name: name.to_owned(), ..Node::default() });
            }
            Event::Node(id, bytes) => self.on_node(id, bytes, out),
            Event::Lost(id) => self.on_lost(id, out),
            Event::Written(bytes) => self.unwritten_bytes -= bytes,
            Event::Stop if self.phase == Phase::Released => {}
            Event::Stop => self.phase = Phase::Stopped,
            Event::Release if self.phase == Phase::Finished => self.phase = Phase::Released,
            Event::Release => {}
            Event::Turn => self.turn(out),
        }
        self.unwritten_bytes += out.output.len() + out.log.len() - before;
    }

    fn fail(&mut self, status: u8, text: String, voids_log: bool, out: &mut Actions) {
        // A worker that is being stopped may end with status 0 and too few answers.
        if !matches!(self.phase, Phase::Stopped | Phase::Released) {
            self.phase = Phase::Stopped;
            out.told.push(Told::Fault { status, text, voids_log });
        }
    }

    fn on_input(&mut self, piece: Piece, out: &mut Actions) {
        match piece {
            Piece::Items(run) => {
                self.counts.read += run.count;
                self.queue.insert(run);
            }
            Piece::Open if self.settings.is_logged || !self.settings.is_unordered => {
                let text = "the frame OPEN needs --unordered, and does not work with --spool or --continue";
                self.fail(OWN_STATUS, text.to_owned(), false, out);
            }
            Piece::Open => self.has_caller = true,
            Piece::Note { process, bytes } => {
                if let Some((node, worker)) = self.processes.get(&process) {
                    put(out.to_nodes.entry(*node).or_default(), frame::NOTE, *worker, &bytes);
                }
            }
            Piece::End => self.counts.has_input_ended = true,
        }
    }

    fn on_node(&mut self, id: u32, bytes: &[u8], out: &mut Actions) {
        let Some(mut node) = self.nodes.remove(&id) else { return };
        let mut inbox = std::mem::take(&mut node.inbox);
        inbox.push(bytes);
        let is_valid = loop {
            match Frame::front(inbox.front(), INNER_BYTES_MAX) {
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
            self.fail(OWN_STATUS, format!("{} sent an invalid message", node.name), false, out);
        }
        self.nodes.insert(id, node);
    }

    fn on_frame(&mut self, id: u32, node: &mut Node, frame: Frame<'_>, out: &mut Actions) -> Option<()> {
        let Frame { kind, number, bytes } = frame;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace(char::is_control, " ");
        let on_node = |bytes: &[u8]| format!("{} on {}", text(bytes), node.name);
        match kind {
            frame::WANT => node.wanted = Some(number),
            frame::ANSWERS => {
                let mut answers = Run::parse(self.settings.format, frame::ANSWER, number, bytes)?;
                self.losses.remove(&id);
                while answers.count > 0 {
                    let items = node.owed.take_at(answers.first, answers.count)?;
                    let theirs = answers.take(items.count);
                    if self.settings.is_logged {
                        log::put(&mut out.log, &items, theirs.bytes());
                    }
                    self.counts.answered += items.count;
                    self.emit(items.first, items.count, theirs.bytes(), out);
                }
            }
            frame::SET_ASIDE if self.phase != Phase::Dealing => {}
            frame::SET_ASIDE => {
                let (status, why) = bytes.split_first().map(|(status, why)| (*status, on_node(why)))?;
                self.set_aside(&node.owed.take_at(number, 1)?, status.max(1), why, out);
            }
            frame::STARTED => {
                self.last_process += 1;
                node.workers.insert(number, self.last_process);
                self.processes.insert(self.last_process, (id, number));
                self.counts.workers = self.counts.workers.max(self.processes.len() as u64);
            }
            frame::GONE => {
                let (is_death, why) = bytes.split_first().map(|(flag, why)| (*flag != 0, on_node(why)))?;
                self.gone(node.workers.remove(&number)?, &why, out);
                if is_death && self.phase == Phase::Dealing {
                    self.counts.deaths += 1;
                    out.told.extend((!self.has_caller).then_some(Told::Died { worker: number, why }));
                }
            }
            frame::NOTE if self.has_caller => {
                put(&mut out.output, frame::NOTE, *node.workers.get(&number)?, bytes)
            }
            frame::NOTE => {}
            frame::FAULT | frame::MISCOUNT => {
                let status = u8::try_from(number).ok().filter(|status| *status != 0)?;
                self.fail(status, format!("{}: {}", node.name, text(bytes)), kind == frame::MISCOUNT, out);
            }
            frame::RETURN => {
                self.queue.insert(node.owed.take_at(number, u64::from_le_bytes(bytes.try_into().ok()?))?)
            }
            frame::ENDED => node.has_ended = true,
            _ => return None,
        }
        Some(())
    }

    fn set_aside(&mut self, item: &Run, status: u8, why: String, out: &mut Actions) {
        let mut failed = Vec::new();
        if self.settings.format == Format::Frames {
            put(&mut failed, frame::FAILED, item.first, why.as_bytes());
        }
        self.emit(item.first, 1, &failed, out);
        self.counts.set_aside += 1;
        if self.has_caller {
            return;
        }
        self.status = self.status.max(status);
        let content = item.content().iter().take(256).copied().collect();
        out.told.push(Told::SetAside { item: item.first, content, why });
        if self.counts.answered == 0 && self.counts.set_aside >= HOPELESS {
            let text = format!("the worker has died of {HOPELESS} items and answered none; try it by hand");
            self.fail(self.status, text, false, out);
        }
    }

    fn gone(&mut self, process: u64, why: &str, out: &mut Actions) {
        self.processes.remove(&process);
        if self.has_caller && self.phase == Phase::Dealing {
            put(&mut out.output, frame::GONE, process, why.as_bytes());
        }
    }

    fn on_lost(&mut self, id: u32, out: &mut Actions) {
        let Some(mut node) = self.nodes.remove(&id) else { return };
        out.to_nodes.remove(&id);
        node.workers.values().for_each(|process| self.gone(*process, &format!("{} is lost", node.name), out));
        let losses = self.losses.entry(id).or_default();
        *losses += u32::from(node.owed.count > 0);
        if *losses >= LOSSES_MAX {
            let text = format!(
                "{} was lost {LOSSES_MAX} times in a row without an answer; is it out of memory?",
                node.name
            );
            self.fail(OWN_STATUS, text, false, out);
        }
        while let Some(run) = node.owed.take(u64::MAX) {
            self.queue.insert(run);
        }
    }

    fn emit(&mut self, first: u64, count: u64, answers: &[u8], out: &mut Actions) {
        match self.settings.is_unordered {
            true => out.output.extend_from_slice(answers),
            false => self.reorder.put(first, count, answers, &mut out.output),
        }
    }

    fn turn(&mut self, out: &mut Actions) {
        let Counts { read, answered, set_aside, has_input_ended, .. } = self.counts;
        if self.phase == Phase::Dealing && has_input_ended && answered + set_aside == read {
            self.phase = Phase::Ending;
        }
        if self.phase == Phase::Ending && self.nodes.values().all(|it| it.has_ended || it.wanted.is_none()) {
            self.phase = Phase::Finished;
            out.told.push(Told::Finished { status: self.status });
        }
        for (id, node) in self.nodes.iter_mut().filter(|(_, node)| self.has_caller && node.wanted.is_some()) {
            if !std::mem::replace(&mut node.knows_caller, true) {
                put(out.to_nodes.entry(*id).or_default(), frame::OPEN, 0, &[]);
            }
        }
        let word = match self.phase {
            Phase::Dealing => {
                self.deal(out);
                match self.queue.count {
                    0 if has_input_ended || self.is_full() => (frame::FLUSH, frame::ALL),
                    _ if self.is_held_up() => (frame::FLUSH, self.reorder.next),
                    _ => return,
                }
            }
            Phase::Ending | Phase::Finished => (frame::END, 0),
            Phase::Released => (frame::RELEASE, 0),
            Phase::Stopped => return,
        };
        for (id, node) in self.nodes.iter_mut().filter(|(_, it)| it.wanted.is_some() && it.told != Some(word))
        {
            node.told = Some(word);
            put(out.to_nodes.entry(*id).or_default(), word.0, word.1, &[]);
        }
    }

    fn deal(&mut self, out: &mut Actions) {
        let is_held_up = self.is_held_up();
        let is_due = !is_held_up || self.queue.first() == Some(self.reorder.next);
        if self.queue.count == 0 || !is_due || self.is_backlogged() {
            return;
        }
        let credit = |node: &Node| node.wanted.unwrap_or(0).saturating_sub(node.sent);
        let mut takers: Vec<_> = self.nodes.iter_mut().filter(|(_, node)| credit(node) > 0).collect();
        takers.sort_by_key(|(_, node)| node.owed.count * 16 / node.workers.len().max(1) as u64);
        for (left, (id, node)) in (1..=takers.len() as u64).rev().zip(takers) {
            let mut share = credit(node).min(self.queue.count.div_ceil(left));
            while let Some(run) = self.queue.take(share) {
                put(out.to_nodes.entry(*id).or_default(), frame::RUN, run.first, run.bytes());
                (share, node.sent, node.told) = (share - run.count, node.sent + run.count, None);
                node.owed.insert(run);
                if is_held_up {
                    return;
                }
            }
        }
    }
}
