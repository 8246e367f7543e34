//! The item pump: a thread that drives the item dispatcher, polling the input and the connections to the nodes.

use super::links::{Down, Links, Site};
use super::log::Log;
use super::source::Source;
use super::writer::{End, Failure, Work, Writer};
use super::{Standing, Told};
use crate::run::ui::console;
use crate::run::ui::console::Pass;
use crate::run::ui::reporter::Notice;
use dc_client::mailbox::{LOOK_AGAIN, Mailbox};
use dc_host::draw::amount::counted;
use dc_items::Format;
use dc_items::hub::{self, Actions, Event, Hub, Settings};
use dc_model::cluster::FromData;
use dc_model::{JobUuid, exit, job};
use dc_net::Conn;
use nix::poll::{PollFd, PollFlags, ppoll};
use std::mem::take;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

const HELD_BYTES_MAX: usize = 64 << 20;

pub enum Order {
    /// All nodes that run ranks.
    Sites(Vec<Site>),
    /// The job is being stopped.
    Stop,
    /// The job has ended.
    Close {
        has_succeeded: bool,
    },
    Dialled(u32, Result<Box<Conn>, String>),
    Wake,
    /// The answer writer thread has ended.
    Written(Result<End, Failure>),
}

pub struct Plan {
    pub job: JobUuid,
    pub options: job::Items,
    pub log: Option<Log>,
    /// The number of this run of the job, from 1.
    pub run: u32,
    pub console: Pass,
    pub notices: Mailbox<Notice>,
    pub orders: Mailbox<Order>,
    pub(super) standing: Arc<Mutex<Standing>>,
}

pub struct Pump {
    hub: Hub,
    out: Actions,
    source: Source,
    links: Links,
    /// `None` once the writer was asked to finish.
    writer: Option<Sender<Work>>,
    written_bytes: Arc<AtomicUsize>,
    notices: Mailbox<Notice>,
    orders: Mailbox<Order>,
    standing: Arc<Mutex<Standing>>,
    /// Whether the run is ending, so that lost nodes are not reported.
    is_ending: bool,
    is_closed: bool,
    is_settled: bool,
}

fn fault(text: String) -> Notice {
    Told::Hub(hub::Told::Fault { status: exit::DC_ERROR, text, voids_log: false }).into()
}

impl Pump {
    pub fn run(plan: Plan) {
        let notices = plan.notices.clone();
        match Self::new(plan) {
            Ok(mut pump) => {
                while !(pump.is_closed && pump.is_settled) {
                    pump.turn();
                    pump.wait();
                }
            }
            Err(text) => [fault(text), Told::Settled { is_whole: false }.into()]
                .into_iter()
                .for_each(|it| notices.push(it)),
        }
    }

    fn new(plan: Plan) -> Result<Self, String> {
        let Plan { job, options, mut log, run, console, notices, orders, standing } = plan;
        let job::Items { input, output, is_framed, is_unordered, deaths_max, .. } = options;
        let logged = log.as_mut().map_or(Ok(0), |log| log.scan(job)).map_err(|error| error.to_string())?;
        let is_resumed = run > 1;
        if is_resumed {
            let again = if input.is_none() { "; standard input must have all items again" } else { "" };
            let text = format!("resuming: the log has {}{again}", counted(logged, "answer", "answers"));
            notices.push(Told::Say(text).into());
        }
        let (format, is_logged, written_bytes) = (Format::of(is_framed), log.is_some(), Arc::default());
        let appender = log.as_ref().map(|log| log.next_segment(job, run));
        let source = Source::open(input.as_deref(), format, log, is_resumed)?;
        let (works, theirs) = channel();
        let writer = Writer {
            output,
            console,
            log: appender,
            written_bytes: Arc::clone(&written_bytes),
            orders: orders.clone(),
        };
        let thread = std::thread::Builder::new().name("answers".to_owned());
        thread
            .spawn(move || writer.run(&theirs))
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Self {
            hub: Hub::new(Settings { format, is_unordered, is_logged, held_bytes_max: HELD_BYTES_MAX }),
            out: Actions::default(),
            source,
            links: Links::new(job, FromData::Items { job, is_framed, deaths_max }, orders.clone()),
            writer: Some(works),
            written_bytes,
            notices,
            orders,
            standing,
            is_ending: false,
            is_closed: false,
            is_settled: false,
        })
    }

    fn step(&mut self, event: Event<'_>) {
        self.hub.step(event, &mut self.out);
    }

    fn fail(&mut self, text: String) {
        self.out.told.push(hub::Told::Fault { status: exit::DC_ERROR, text, voids_log: false });
        self.step(Event::Stop);
    }

    /// Dispatches new items and passes on the answers.
    fn turn(&mut self) {
        self.step(Event::Written(self.written_bytes.swap(0, Ordering::Relaxed)));
        self.links.on_time().into_iter().for_each(|down| self.on_down(down));
        // Dispatching makes room for input that has already been read.
        while {
            self.take_input();
            let wanted_none = !self.hub.wants_input();
            self.step(Event::Turn);
            wanted_none && self.hub.wants_input()
        } {}
        let counts = self.hub.counts();
        if self.is_closed && !self.is_ending && counts.read > counts.answered {
            self.fail("the job's ranks have ended before its items were answered".to_owned());
        }
        let total = if counts.has_input_ended { counts.read } else { self.source.total() };
        *self.standing.lock().unwrap_or_else(PoisonError::into_inner) = Standing { counts, total };
        self.write();
        for told in take(&mut self.out.told) {
            match told {
                hub::Told::Finished { status: 0 } => self.end(End::Whole),
                hub::Told::Fault { voids_log: true, .. } => self.end(End::Void),
                hub::Told::Finished { .. } | hub::Told::Fault { .. } => self.end(End::Partial),
                hub::Told::Died { .. } | hub::Told::SetAside { .. } => {}
            }
            self.notices.push(Told::Hub(told).into());
        }
        for down in self.links.send(&mut self.out.to_nodes) {
            self.on_down(down);
            self.orders.push(Order::Wake);
        }
    }

    fn take_input(&mut self) {
        while self.hub.wants_input() {
            match self.source.next() {
                Ok(Some(event)) => self.step(event),
                Ok(None) => return,
                Err(text) => self.fail(text),
            }
        }
    }

    fn write(&mut self) {
        let (log, output) = (take(&mut self.out.log), take(&mut self.out.output));
        if let Some(writer) = self.writer.as_ref().filter(|_| !log.is_empty() || !output.is_empty()) {
            // A writer that has failed reports that itself.
            let _ = writer.send(Work::Write { log, output, wakes: self.hub.is_backlogged() });
        }
    }

    fn end(&mut self, end: End) {
        self.write();
        self.is_ending = true;
        self.writer.take().into_iter().for_each(|writer| drop(writer.send(Work::End(end))));
    }

    fn wait(&mut self) {
        let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
        let (nodes, mut fds): (Vec<u32>, Vec<_>) =
            self.links.up().map(|(node, it)| (node, it.interest())).unzip();
        fds.push(readable(self.orders.as_fd()));
        fds.extend(self.hub.wants_input().then(|| readable(self.source.as_fd())));
        let left = self.links.due().map_or(LOOK_AGAIN, |due| due.saturating_duration_since(Instant::now()));
        // After an error nothing is ready.
        let _ = ppoll(&mut fds, Some(left.min(LOOK_AGAIN).into()), None);
        let ready: Vec<bool> = fds.iter().map(|fd| fd.any() == Some(true)).collect();
        if ready.get(nodes.len() + 1) == Some(&true) {
            self.source.read().unwrap_or_else(|text| self.fail(text));
        }
        let mut orders = Vec::new();
        self.orders.drain(&mut orders);
        // Handle a stop before the worker deaths that it causes, and the last answers before the job's end.
        let (last, first): (Vec<_>, Vec<_>) =
            orders.into_iter().partition(|it| matches!(it, Order::Close { .. }));
        first.into_iter().for_each(|order| self.on_order(order));
        for (node, _) in nodes.into_iter().zip(ready).filter(|(_, is_ready)| *is_ready) {
            let down =
                self.links.receive(node, |bytes| self.hub.step(Event::Node(node, bytes), &mut self.out));
            down.into_iter().for_each(|down| self.on_down(down));
        }
        last.into_iter().for_each(|order| self.on_order(order));
    }

    fn on_down(&mut self, down: Down) {
        self.step(Event::Lost(down.node));
        down.news
            .filter(|_| !self.is_ending)
            .into_iter()
            .for_each(|text| self.notices.push(Told::Say(text).into()));
    }

    fn stop(&mut self) {
        self.is_ending = true;
        self.step(Event::Stop);
    }

    fn on_order(&mut self, order: Order) {
        match order {
            Order::Sites(sites) => self.links.on_sites(sites),
            Order::Stop => self.stop(),
            // All ranks may have ended in an earlier run; then the log has the answers.
            Order::Close { has_succeeded: true } => self.is_closed = true,
            Order::Close { has_succeeded: false } => {
                self.is_closed = true;
                self.stop();
                self.end(End::Partial);
            }
            Order::Dialled(node, Ok(conn)) => {
                if let Some(name) = self.links.on_dialled(node, *conn) {
                    self.hub.step(Event::Linked(node, name), &mut self.out);
                }
            }
            Order::Dialled(node, Err(why)) => {
                let down = self.links.on_failed(node, &why);
                self.on_down(down);
            }
            Order::Wake => {}
            Order::Written(ended) => self.on_written(ended),
        }
    }

    fn on_written(&mut self, ended: Result<End, Failure>) {
        let is_whole = matches!(ended, Ok(End::Whole));
        match ended {
            Ok(_) | Err(Failure::Console) => {}
            Err(Failure::Stdout(error)) => {
                self.notices.push(Notice::Console(console::Told::StdoutFailed(error)))
            }
            Err(Failure::Other(text)) => self.notices.push(fault(text)),
        }
        (self.is_settled, self.is_ending) = (true, true);
        self.step(if is_whole { Event::Release } else { Event::Stop });
        self.notices.push(Told::Settled { is_whole }.into());
    }
}
