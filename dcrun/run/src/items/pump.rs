//! The item pump: a thread that drives the item dispatcher, polling the input and the connections to the nodes.

use super::answer_log::AnswerLog;
use super::connections::{ItemConnections, ItemDisconnect, ItemNode};
use super::source::ItemReader;
use super::writer::{AnswerOutputEnd, AnswerWriteError, AnswerWriter, AnswerWriterCommand};
use super::{ItemProgress, ItemPumpEvent};
use crate::console::ConsoleWriter;
use dc_items::dispatcher::{
    ItemDispatcher, ItemDispatcherActions, ItemDispatcherEvent, ItemDispatcherSettings,
};
use dc_items::{ItemFormat, dispatcher};
use dc_model::cluster::DataRequest;
use dc_model::format::count_with_noun;
use dc_model::{JobUuid, exit, job};
use dc_net::LinkConn;
use dc_sys::mailbox::{MAILBOX_RECHECK_INTERVAL, Mailbox};
use nix::poll::{PollFd, PollFlags, ppoll};
use std::mem::take;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

const DISPATCHER_HELD_BYTES_MAX: usize = 64 << 20;

pub(crate) enum ItemPumpCommand {
    /// Sets the list of all nodes that run the job's ranks.
    SetNodes(Vec<ItemNode>),
    /// The job is being stopped.
    Stop,
    /// The job has ended.
    Close {
        has_succeeded: bool,
    },
    Dialled(u32, Result<Box<LinkConn>, String>),
    Wake,
    /// The answer writer thread has ended.
    WriterEnded(Result<AnswerOutputEnd, AnswerWriteError>),
}

pub(crate) struct ItemPumpSetup {
    pub job: JobUuid,
    pub options: job::ItemOptions,
    pub log: Option<AnswerLog>,
    /// The number of this run of the job, from 1.
    pub run: u32,
    /// The ranks at the start, and the most that a calling program may have; 0 if it cannot choose.
    pub rank_counts: (u32, u32),
    pub console: ConsoleWriter,
    pub on_event: Arc<dyn Fn(ItemPumpEvent) + Send + Sync>,
    pub commands: Mailbox<ItemPumpCommand>,
    pub item_progress: Arc<Mutex<ItemProgress>>,
}

pub(crate) struct ItemPump {
    dispatcher: ItemDispatcher,
    actions: ItemDispatcherActions,
    source: ItemReader,
    links: ItemConnections,
    /// The channel to the answer writer thread; `None` once that thread was asked to finish.
    writer: Option<Sender<AnswerWriterCommand>>,
    written_bytes: Arc<AtomicUsize>,
    on_event: Arc<dyn Fn(ItemPumpEvent) + Send + Sync>,
    commands: Mailbox<ItemPumpCommand>,
    item_progress: Arc<Mutex<ItemProgress>>,
    /// Whether the run is ending, so that lost nodes are not reported.
    is_ending: bool,
    is_closed: bool,
    is_settled: bool,
}

fn fault_message(text: String) -> ItemPumpEvent {
    ItemPumpEvent::Dispatcher(dispatcher::ItemDispatcherNotice::Fault {
        status: exit::DC_ERROR,
        text,
        voids_log: false,
    })
}

impl ItemPump {
    pub(crate) fn run(plan: ItemPumpSetup) {
        let (on_event, (first, most)) = (Arc::clone(&plan.on_event), plan.rank_counts);
        match Self::new(plan) {
            Ok(mut pump) => {
                pump.step_dispatcher(ItemDispatcherEvent::RankCounts { first, most });
                while !(pump.is_closed && pump.is_settled) {
                    pump.dispatch();
                    pump.wait_for_events();
                }
            }
            Err(text) => [fault_message(text), ItemPumpEvent::Settled { is_complete: false }]
                .into_iter()
                .for_each(&*on_event),
        }
    }

    fn new(plan: ItemPumpSetup) -> Result<Self, String> {
        let ItemPumpSetup { job, options, mut log, run, console, on_event, commands, item_progress, .. } =
            plan;
        let job::ItemOptions { input, output, is_framed, is_unordered, deaths_max, .. } = options;
        let logged = match &mut log {
            Some(log) => log.scan(job).map_err(|error| error.to_string())?,
            None => 0,
        };
        let is_resumed = run > 1;
        if is_resumed {
            let again = if input.is_none() { "; standard input must have all items again" } else { "" };
            let text =
                format!("resuming: the log has {}{again}", count_with_noun(logged, "answer", "answers"));
            on_event(ItemPumpEvent::Message(text));
        }
        let format = ItemFormat::from_framed(is_framed);
        let is_logged = log.is_some();
        let written_bytes = Arc::default();
        let appender = log.as_ref().map(|log| log.next_segment(job, run));
        let source = ItemReader::open(input.as_deref(), format, log, is_resumed)?;
        let (works, theirs) = channel();
        let writer = AnswerWriter {
            output,
            console,
            log: appender,
            written_bytes: Arc::clone(&written_bytes),
            pump_commands: commands.clone(),
        };
        let thread = std::thread::Builder::new().name("answers".to_owned());
        thread
            .spawn(move || writer.run(&theirs))
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Self {
            dispatcher: ItemDispatcher::new(ItemDispatcherSettings {
                format,
                is_unordered,
                is_logged,
                held_bytes_max: DISPATCHER_HELD_BYTES_MAX,
            }),
            actions: ItemDispatcherActions::default(),
            source,
            links: ItemConnections::new(
                job,
                DataRequest::Items { job, is_framed, deaths_max },
                commands.clone(),
            ),
            writer: Some(works),
            written_bytes,
            on_event,
            commands,
            item_progress,
            is_ending: false,
            is_closed: false,
            is_settled: false,
        })
    }

    fn step_dispatcher(&mut self, event: ItemDispatcherEvent<'_>) {
        self.dispatcher.step(event, &mut self.actions);
    }

    fn fail(&mut self, text: String) {
        self.actions.notices.push(dispatcher::ItemDispatcherNotice::Fault {
            status: exit::DC_ERROR,
            text,
            voids_log: false,
        });
        self.step_dispatcher(ItemDispatcherEvent::Stop);
    }

    /// Dispatches new items and passes on the answers.
    fn dispatch(&mut self) {
        self.step_dispatcher(ItemDispatcherEvent::Written(self.written_bytes.swap(0, Ordering::Relaxed)));
        self.links.poll_timers().into_iter().for_each(|down| self.on_disconnect(down));
        // Dispatching makes room for input that has already been read.
        while {
            self.feed_input_to_dispatcher();
            let wanted_none = !self.dispatcher.needs_input();
            self.step_dispatcher(ItemDispatcherEvent::Dispatch);
            wanted_none && self.dispatcher.needs_input()
        } {}
        let counts = self.dispatcher.counts();
        if self.is_closed && !self.is_ending && counts.read > counts.answered {
            self.fail("the job's ranks have ended before its items were answered: a worker must answer until its input ends".to_owned());
        }
        let total = if counts.has_input_ended { counts.read } else { self.source.estimated_total() };
        *self.item_progress.lock().unwrap_or_else(PoisonError::into_inner) = ItemProgress { counts, total };
        self.send_answers_to_writer();
        for event in take(&mut self.actions.notices) {
            match event {
                dispatcher::ItemDispatcherNotice::Finished { status: 0 } => {
                    self.finish_answer_output(AnswerOutputEnd::Complete)
                }
                dispatcher::ItemDispatcherNotice::Fault { voids_log: true, .. } => {
                    self.finish_answer_output(AnswerOutputEnd::Invalid)
                }
                dispatcher::ItemDispatcherNotice::Finished { .. }
                | dispatcher::ItemDispatcherNotice::Fault { .. } => {
                    self.finish_answer_output(AnswerOutputEnd::Partial)
                }
                dispatcher::ItemDispatcherNotice::WorkerDied { .. }
                | dispatcher::ItemDispatcherNotice::RankLimit(_)
                | dispatcher::ItemDispatcherNotice::SetAside { .. } => {}
            }
            (self.on_event)(ItemPumpEvent::Dispatcher(event));
        }
        for down in self.links.send(&mut self.actions.to_nodes) {
            self.on_disconnect(down);
            self.commands.push(ItemPumpCommand::Wake);
        }
    }

    fn feed_input_to_dispatcher(&mut self) {
        while self.dispatcher.needs_input() {
            match self.source.next() {
                Ok(Some(event)) => self.step_dispatcher(event),
                Ok(None) => return,
                Err(text) => self.fail(text),
            }
        }
    }

    fn send_answers_to_writer(&mut self) {
        let (log, output) = (take(&mut self.actions.log), take(&mut self.actions.output));
        if let Some(writer) = self.writer.as_ref().filter(|_| !log.is_empty() || !output.is_empty()) {
            // A writer that has failed reports that itself.
            let _ = writer.send(AnswerWriterCommand::Write {
                log,
                output,
                wakes: self.dispatcher.is_output_backlogged(),
            });
        }
    }

    fn finish_answer_output(&mut self, end: AnswerOutputEnd) {
        self.send_answers_to_writer();
        self.is_ending = true;
        self.writer
            .take()
            .into_iter()
            .for_each(|writer| drop(writer.send(AnswerWriterCommand::AnswerOutputEnd(end))));
    }

    fn wait_for_events(&mut self) {
        let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
        let (nodes, mut fds): (Vec<u32>, Vec<_>) =
            self.links.connected().map(|(node, it)| (node, it.poll_interest())).unzip();
        fds.push(readable(self.commands.as_fd()));
        if self.dispatcher.needs_input() {
            fds.push(readable(self.source.as_fd()));
        }
        let left = match self.links.next_deadline() {
            Some(due) => due.saturating_duration_since(Instant::now()),
            None => MAILBOX_RECHECK_INTERVAL,
        };
        // After an error nothing is ready.
        let _ = ppoll(&mut fds, Some(left.min(MAILBOX_RECHECK_INTERVAL).into()), None);
        let ready: Vec<bool> = fds.iter().map(|fd| fd.any() == Some(true)).collect();
        if ready.get(nodes.len() + 1) == Some(&true) {
            self.source.read().unwrap_or_else(|text| self.fail(text));
        }
        let mut commands = Vec::new();
        self.commands.drain(&mut commands);
        // Handle a stop before the worker deaths that it causes, and the last answers before the job's end.
        let (last, first): (Vec<_>, Vec<_>) =
            commands.into_iter().partition(|it| matches!(it, ItemPumpCommand::Close { .. }));
        first.into_iter().for_each(|order| self.on_command(order));
        for (node, _) in nodes.into_iter().zip(ready).filter(|(_, is_ready)| *is_ready) {
            let down = self.links.receive(node, |bytes| {
                self.dispatcher.step(ItemDispatcherEvent::FromNode(node, bytes), &mut self.actions)
            });
            down.into_iter().for_each(|down| self.on_disconnect(down));
        }
        last.into_iter().for_each(|order| self.on_command(order));
    }

    fn on_disconnect(&mut self, down: ItemDisconnect) {
        self.step_dispatcher(ItemDispatcherEvent::NodeLost(down.node));
        down.message
            .filter(|_| !self.is_ending)
            .into_iter()
            .for_each(|text| (self.on_event)(ItemPumpEvent::Message(text)));
    }

    fn stop(&mut self) {
        self.is_ending = true;
        self.step_dispatcher(ItemDispatcherEvent::Stop);
    }

    fn on_command(&mut self, order: ItemPumpCommand) {
        match order {
            ItemPumpCommand::SetNodes(sites) => self.links.set_nodes(sites),
            ItemPumpCommand::Stop => self.stop(),
            // All ranks may have ended in an earlier run; then the log has the answers.
            ItemPumpCommand::Close { has_succeeded: true } => self.is_closed = true,
            ItemPumpCommand::Close { has_succeeded: false } => {
                self.is_closed = true;
                self.stop();
                self.finish_answer_output(AnswerOutputEnd::Partial);
            }
            ItemPumpCommand::Dialled(node, Ok(conn)) => {
                if let Some(name) = self.links.on_dialled(node, *conn) {
                    self.dispatcher.step(ItemDispatcherEvent::NodeConnected(node, name), &mut self.actions);
                }
            }
            ItemPumpCommand::Dialled(node, Err(why)) => {
                let down = self.links.on_connection_failed(node, &why);
                self.on_disconnect(down);
            }
            ItemPumpCommand::Wake => {}
            ItemPumpCommand::WriterEnded(ended) => self.on_writer_ended(ended),
        }
    }

    fn on_writer_ended(&mut self, ended: Result<AnswerOutputEnd, AnswerWriteError>) {
        let is_complete = matches!(ended, Ok(AnswerOutputEnd::Complete));
        match ended {
            Ok(_) | Err(AnswerWriteError::Console) => {}
            Err(AnswerWriteError::Stdout(error)) => (self.on_event)(ItemPumpEvent::StdoutFailed(error)),
            Err(AnswerWriteError::Other(text)) => (self.on_event)(fault_message(text)),
        }
        (self.is_settled, self.is_ending) = (true, true);
        self.step_dispatcher(if is_complete {
            ItemDispatcherEvent::Release
        } else {
            ItemDispatcherEvent::Stop
        });
        (self.on_event)(ItemPumpEvent::Settled { is_complete });
    }
}
