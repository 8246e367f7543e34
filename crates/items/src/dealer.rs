//! Dispatches items on one node: requests them from dcrun's dispatcher, divides them among the node's workers by
//! measured time, and isolates items that kill a worker (docs/design/item-states.md).

use crate::answers::{Wrong, take_answers};
use crate::frame::{self, Buffer, Frame, INNER_BYTES_MAX, Malformed, put};
use crate::run::{Run, Runs};
use crate::worker::{Process, QUICK_NS, State, Worker};
use crate::{Format, OWN_STATUS};
use std::collections::{BTreeMap, VecDeque};

/// The job stops if a worker is killed this often in a row before reading anything.
const STILLBORN_MAX: u32 = 10;
const MS: u64 = 1_000_000;

/// What became of the rank of an ended worker. The job itself reports a rank's end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    Lives,
    Killed,
    /// Stopped by dc, as at a preemption, so no item is to blame.
    Stopped,
}

/// How a worker's process has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct End {
    /// The exit status as a shell shows it.
    pub status: u8,
    pub is_signal: bool,
    pub rank: Fate,
    /// Such as "killed by SIGSEGV".
    pub text: String,
    /// Bytes left unread in the worker's input.
    pub unread_bytes: u64,
}

#[derive(Debug)]
pub enum Event<'a> {
    /// The next bytes from dcrun's dispatcher.
    Hub(&'a [u8]),
    /// A rank is ready to run this worker.
    Joined(u32),
    Output(u32, &'a [u8]),
    /// A worker has read all its input without answering all of it. This was not yet so at `last_poll_ns`.
    Drained {
        worker: u32,
        looked_ns: u64,
    },
    /// Comes after all of the process's output.
    Ended(u32, End),
    /// The rank is gone; comes after the end of its process.
    Left(u32),
    /// The node cannot continue, for this reason.
    Broken(&'a str),
    /// All pending events are delivered: dispatch items now.
    Turn,
}

#[derive(Debug)]
pub enum Order {
    Start,
    Items(Run),
    Note(Vec<u8>),
    /// Close the worker's input, after all earlier orders.
    Close,
    /// The rank ends with success.
    Release,
}

#[derive(Default, Debug)]
pub struct Actions {
    pub to_hub: Vec<u8>,
    pub orders: Vec<(u32, Order)>,
}

/// When to poll whether a worker is [`NodeDispatcherEvent::Drained`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watch {
    pub since_ns: u64,
    pub due_ns: u64,
    /// Whether an empty input suffices. Otherwise the worker must also be idle.
    pub is_eager: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Dealing,
    /// All items of the job are answered; workers end.
    Ending,
    Ended,
    Released,
    Failed,
}

#[derive(Debug)]
pub struct Dealer {
    format: Format,
    deaths_max: u32,
    phase: Phase,
    inbox: Buffer,
    workers: BTreeMap<u32, Worker>,
    queue: Runs,
    /// Items that were unanswered at a worker's death.
    suspects: VecDeque<Run>,
    /// How often each suspect was the only outstanding item when a worker died.
    deaths: BTreeMap<u64, u32>,
    received: u64,
    /// The total number of items last requested from the dispatcher.
    asked: Option<u64>,
    /// The dispatcher sends nothing more until it has the answer to this item, or to [`frame::ALL_ITEMS`].
    awaited: Option<u64>,
    /// Whether a worker was found idle with answers outstanding, so it buffers its output.
    buffers: bool,
    /// The input comes from a program. Workers may then wait for notes, so they are never assumed to buffer.
    has_caller: bool,
}

impl Dealer {
    /// An item is set aside when it has killed a worker `deaths_max` times.
    #[must_use]
    pub fn new(format: Format, deaths_max: u32) -> Self {
        Self {
            format,
            deaths_max,
            phase: Phase::Dealing,
            inbox: Buffer::default(),
            workers: BTreeMap::new(),
            queue: Runs::default(),
            suspects: VecDeque::new(),
            deaths: BTreeMap::new(),
            received: 0,
            asked: None,
            awaited: None,
            buffers: false,
            has_caller: false,
        }
    }

    pub fn step(&mut self, now_ns: u64, event: Event<'_>, out: &mut Actions) {
        match event {
            _ if self.phase == Phase::Failed => {}
            Event::Hub(bytes) => {
                let mut inbox = std::mem::take(&mut self.inbox);
                inbox.push(bytes);
                if self.on_hub(&mut inbox, out).is_none() {
                    self.fail(frame::FAULT, OWN_STATUS, "dcrun sent an invalid message", out);
                }
                self.inbox = inbox;
            }
            Event::Joined(id) => {
                self.workers.insert(id, Worker::new());
                match self.phase {
                    Phase::Dealing => self.start(id, out),
                    Phase::Released => out.orders.push((id, Order::Release)),
                    _ => {}
                }
            }
            Event::Output(id, bytes) => self.on_output(now_ns, id, bytes, out),
            Event::Drained { worker, looked_ns } => {
                self.buffers = true;
                self.workers.entry(worker).and_modify(|worker| worker.drain(now_ns, looked_ns));
            }
            Event::Ended(id, end) => self.on_ended(now_ns, id, &end, out),
            Event::Left(id) => drop(self.workers.remove(&id)),
            Event::Broken(why) => self.fail(frame::FAULT, OWN_STATUS, why, out),
            Event::Turn => self.turn(now_ns, out),
        }
    }

    /// When to next poll whether a worker is drained; `None` if it cannot be now. `last_poll_ns` is the time of the
    /// last poll.
    #[must_use]
    pub fn watch(&self, id: u32, looked_ns: u64) -> Option<Watch> {
        let worker = self.workers.get(&id)?;
        let Process { load, since_ns, .. } = worker.process;
        if self.has_caller || worker.state != State::Open || load == 0 {
            return None;
        }
        let (is_eager, from_ns) =
            (self.buffers && worker.has_answered && worker.is_quick(), looked_ns.max(since_ns));
        let (silent_ns, expected_ns) = (from_ns - since_ns, worker.item_ns.map(|ns| ns.saturating_mul(load)));
        let pause_ns = match expected_ns {
            Some(expected_ns) if is_eager => (expected_ns.max(silent_ns) / 4).max(MS / 10),
            // The worker has answered promptly so far.
            Some(_) if !self.buffers => (silent_ns / 2).max(50 * MS),
            _ => (silent_ns / 16).max(2 * MS),
        };
        Some(Watch { since_ns, due_ns: from_ns + pause_ns.min(1000 * MS), is_eager })
    }

    /// The longest time until the next [`NodeDispatcherEvent::Dispatch`].
    #[must_use]
    pub fn patience_ns(&self) -> u64 {
        if self.queue.count > 0 { QUICK_NS } else { 1000 * MS }
    }

    fn fail(&mut self, kind: u8, status: u8, text: &str, out: &mut Actions) {
        self.phase = Phase::Failed;
        put(&mut out.to_hub, kind, status.into(), text.as_bytes());
    }

    fn miscount(&mut self, id: u32, answers: u64, items: u64, out: &mut Actions) {
        let text = format!(
            "worker {id} gave too {} answers: {answers} for {items} items; it must write exactly one {} for each",
            if answers < items { "few" } else { "many" },
            if self.format == Format::Lines { "line to standard output" } else { "ANSWER" }
        );
        // Frames have numbers: the answers so far are right.
        let kind = if self.format == Format::Lines { frame::MISCOUNT } else { frame::FAULT };
        self.fail(kind, OWN_STATUS, &text, out);
    }

    fn start(&mut self, id: u32, out: &mut Actions) {
        self.workers.entry(id).and_modify(|worker| worker.state = State::Open);
        out.orders.push((id, Order::Start));
        put(&mut out.to_hub, frame::STARTED, id.into(), &[]);
    }

    fn on_hub(&mut self, inbox: &mut Buffer, out: &mut Actions) -> Option<()> {
        while let Some(frame) = Frame::front(inbox.front(), INNER_BYTES_MAX).ok()? {
            match frame.kind {
                frame::RUN => {
                    let run = Run::parse(self.format, frame::ITEM, frame.number, frame.bytes)?;
                    (self.received, self.awaited) = (self.received + run.count, None);
                    self.queue.insert(run);
                }
                frame::NOTE => {
                    let id = u32::try_from(frame.number).ok()?;
                    if let Some(worker) = self.workers.get_mut(&id).filter(|it| it.state == State::Open) {
                        worker.process.written_bytes += frame.size() as u64;
                        out.orders.push((id, Order::Note(inbox.front()[..frame.size()].to_vec())));
                    }
                }
                frame::OPEN => self.has_caller = true,
                frame::FLUSH => self.awaited = Some(frame.number),
                frame::END => self.phase = Phase::Ending,
                frame::RELEASE => {
                    self.phase = Phase::Released;
                    out.orders.extend(self.workers.keys().map(|id| (*id, Order::Release)));
                }
                _ => return None,
            }
            inbox.take(frame.size());
        }
        Some(())
    }

    fn on_output(&mut self, now_ns: u64, id: u32, bytes: &[u8], out: &mut Actions) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        let mut output = std::mem::take(&mut worker.process.output);
        output.push(bytes);
        worker.process.held_ns = now_ns;
        let taken = take_answers(self.format, id, &mut output, &mut worker.process, &mut out.to_hub);
        (worker.process.output, worker.process.has_written) = (output, true);
        worker.has_answered |= worker.process.answered > 0;
        worker.relieve(now_ns, worker.process.owes());
        let Process { given, answered, .. } = worker.process;
        let text = match taken {
            Ok(()) => return,
            Err(Wrong::Lines(extra)) => return self.miscount(id, answered + extra, given, out),
            Err(Wrong::Answer(item)) => {
                format!("worker {id} answered item {item} twice, or was never given it")
            }
            Err(Wrong::Malformed(error)) => format!("the output of worker {id} {error}"),
        };
        self.fail(frame::FAULT, OWN_STATUS, &text, out);
    }

    fn on_ended(&mut self, now_ns: u64, id: u32, end: &End, out: &mut Actions) {
        let has_rest = self.workers.get(&id).is_some_and(|it| !it.process.output.front().is_empty());
        match self.format {
            _ if end.status != 0 || !has_rest => {}
            Format::Lines => self.on_output(now_ns, id, b"\n", out),
            Format::Frames => {
                let text = format!("the output of worker {id} {}", Malformed::Cut);
                self.fail(frame::FAULT, OWN_STATUS, &text, out);
            }
        }
        let is_over = matches!(self.phase, Phase::Failed | Phase::Released);
        let Some(worker) = self.workers.get_mut(&id).filter(|_| !is_over) else { return };
        let was_closed = std::mem::replace(&mut worker.state, State::Stopped) == State::Closed;
        let process = std::mem::take(&mut worker.process);
        let has_read = process.written_bytes > end.unread_bytes;
        let is_stillborn = !(has_read || process.has_written || was_closed && process.owes() == 0);
        worker.stillborn = if is_stillborn { worker.stillborn + 1 } else { 0 };
        if is_stillborn && (!end.is_signal || worker.stillborn >= STILLBORN_MAX) {
            let text = format!("worker {id} ended before it read an item: {}", end.text);
            return self.fail(
                frame::FAULT,
                if end.status == 0 { OWN_STATUS } else { end.status },
                &text,
                out,
            );
        }
        // A calling program's worker runs third-party code, and Fortran's STOP exits with 0, so that counts as a
        // death.
        if end.status == 0 && process.owes() > 0 && !self.has_caller {
            return self.miscount(id, process.answered, process.given, out);
        }
        if was_closed && process.owes() == 0 && has_read && end.status != 0 && !end.is_signal {
            let text = format!("worker {id} failed after its last answer: {}", end.text);
            return self.fail(frame::FAULT, end.status, &text, out);
        }
        let is_death = end.rank == Fate::Lives
            && (process.owes() > 0 || end.status != 0 && !(was_closed && process.given == 0));
        put(&mut out.to_hub, frame::GONE, id.into(), &[&[is_death.into()], end.text.as_bytes()].concat());
        self.suspect(process, end, out);
    }

    /// Requeues the items of a dead process, as suspects if they may have killed it.
    fn suspect(&mut self, process: Process, end: &End, out: &mut Actions) {
        let (is_alone, was_on_trial) = (process.owes() == 1, process.is_on_trial);
        let (owed, is_stopped) = (process.into_owed(), end.rank == Fate::Stopped);
        let is_unread = owed.iter().map(|run| run.bytes().len() as u64).sum::<u64>() <= end.unread_bytes;
        for mut run in owed.into_iter().rev() {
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
                    put(&mut out.to_hub, frame::SET_ASIDE, run.first, &why);
                    continue;
                }
                self.deaths.insert(run.first, deaths);
            }
            let half = run.take(if was_on_trial { run.count / 2 } else { 0 });
            [run, half].into_iter().filter(|it| it.count > 0).for_each(|it| self.suspects.push_front(it));
        }
    }

    fn turn(&mut self, now_ns: u64, out: &mut Actions) {
        if self.phase == Phase::Dealing {
            // Only the end of its input makes a worker flush its buffered output.
            let holds = |process: &Process| process.load == 0 && process.owes() > 0;
            self.close(|it| holds(it) && (it.is_on_trial || it.holds_too_long(now_ns)), out);
            self.restart(out);
            self.try_suspects(now_ns, out);
            self.deal(now_ns, out);
            if let Some(item) = self.awaited.filter(|_| self.queue.count == 0) {
                self.close(|it| holds(it) && (item == frame::ALL || it.owes_item(item)), out);
            }
            self.ask(now_ns, out);
        }
        if self.phase == Phase::Ending {
            self.close(|_| true, out);
        }
        if self.phase == Phase::Ending && self.workers.values().all(|it| it.state == State::Stopped) {
            self.phase = Phase::Ended;
            put(&mut out.to_hub, frame::ENDED, 0, &[]);
        }
    }

    fn close(&mut self, is_due: impl Fn(&Process) -> bool, out: &mut Actions) {
        for (id, worker) in
            self.workers.iter_mut().filter(|(_, it)| it.state == State::Open && is_due(&it.process))
        {
            worker.state = State::Closed;
            out.orders.push((*id, Order::Close));
        }
    }

    /// Restarts stopped workers if there are items for them, or notes may arrive.
    fn restart(&mut self, out: &mut Actions) {
        if self.has_caller || self.queue.count > 0 || !self.suspects.is_empty() {
            let stopped = self.workers.iter().filter(|(_, it)| it.state == State::Stopped);
            stopped.map(|(id, _)| *id).collect::<Vec<_>>().into_iter().for_each(|id| self.start(id, out));
        }
    }

    /// Gives suspects to idle workers. Frames are tried one at a time. If each trial may cost a restart, suspects are
    /// bisected.
    fn try_suspects(&mut self, now_ns: u64, out: &mut Actions) {
        let is_free = |worker: &Worker| worker.state == State::Open && worker.process.owes() == 0;
        for (id, worker) in self.workers.iter_mut().filter(|(_, worker)| is_free(worker)) {
            let Some(front) = self.suspects.front_mut() else { return };
            let run = front.take(if self.format == Format::Lines || self.buffers { u64::MAX } else { 1 });
            if front.count == 0 {
                self.suspects.pop_front();
            }
            worker.process.give(now_ns, run.clone());
            worker.process.is_on_trial = true;
            out.orders.push((*id, Order::Items(run)));
        }
    }

    fn deal(&mut self, now_ns: u64, out: &mut Actions) {
        self.share(now_ns, |worker| worker.room(now_ns), out);
        // An item queued here behind a slow one could not move to an idle node. A calling program's worker can return
        // it.
        if self.has_caller && self.suspects.is_empty() {
            self.share(now_ns, |worker| if worker.process.is_on_trial { 0 } else { u64::MAX }, out);
        }
    }

    /// Distributes queued items, least loaded worker first. A short queue is divided evenly.
    fn share(&mut self, now_ns: u64, room: impl Fn(&Worker) -> u64, out: &mut Actions) {
        if self.queue.count == 0 {
            return;
        }
        let takes = |worker: &Worker| worker.state == State::Open && room(worker) > 0;
        let mut takers: Vec<_> = self.workers.iter_mut().filter(|(_, worker)| takes(worker)).collect();
        takers.sort_by_key(|(_, worker)| worker.process.load);
        for (left, (id, worker)) in (1..=takers.len() as u64).rev().zip(takers) {
            let mut share = room(worker).min(self.queue.count.div_ceil(left));
            while let Some(run) = self.queue.take(share) {
                share -= run.count;
                worker.process.give(now_ns, run.clone());
                out.orders.push((*id, Order::Items(run)));
            }
        }
    }

    fn ask(&mut self, now_ns: u64, out: &mut Actions) {
        let demand: u64 = self.workers.values().map(|worker| worker.demand(now_ns)).sum();
        let total = self.received + demand.saturating_sub(self.queue.count);
        // Request more in large steps, unless the dispatcher has sent all that was requested.
        let is_due = |asked: u64| {
            total > asked && (asked <= self.received || total - asked > demand / 4)
                || total < asked && asked - total > demand
        };
        if self.asked.is_none_or(is_due) {
            self.asked = Some(total);
            put(&mut out.to_hub, frame::WANT, total, &[]);
        }
        // All workers are stuck on slow items: return the queue, since another node may be idle.
        while let Some(run) = self.queue.take(if demand == 0 { u64::MAX } else { 0 }) {
            put(&mut out.to_hub, frame::RETURN, run.first, &run.count.to_le_bytes());
        }
    }
}
