//! Follows a job that runs elsewhere: takes in the scheduler's decisions, and shows them to the user. This
//! file has the loop and its waiting; `on.rs` handles what comes in, `again.rs` a lost connection, `leave.rs`
//! the end.

use super::again::Connection;
use super::axis::Axis;
use super::gather::{Gathered, Nodes};
use super::home::Home;
use super::reach::Reach;
use super::streams::{self, Streams};
use super::{ClusterError, Target, Wire, descriptors};
use crate::console;
use crate::front::{Driver, Front};
use crate::input::Input;
use crate::mailbox::{LOOK_AGAIN, Mailbox};
use crate::run::journal;
use crate::setup;
use crate::signals::Signals;
use dc_model::cluster::client::{FromClient, RecordBytes, WhichJob};
use dc_model::wire::{FromStarter, Hello, Sink, ToStarter};
use dc_model::{JobUuid, SubtaskId};
use dc_spool::domain_file::DomainFile;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;

/// Messages from other threads to the loop.
pub enum Notice {
    Console(console::Told),
    /// From the thread of the nodes' streams.
    Streams(streams::Told),
    /// Standard input was read; no bytes mean its end.
    Input(io::Result<Vec<u8>>),
    /// The scheduler was dialled again.
    Dialled(Box<Result<Wire, ClusterError>>),
    /// The results were fetched and merged, or that failed.
    Gathered(Gathered),
    /// A line for the user.
    Said(String),
    /// From the journal of the job's own directory.
    Journal(journal::Told),
}

/// News of the job, in order.
#[derive(Debug)]
pub enum Coming {
    /// A decision, with its number.
    Record(u64, RecordBytes),
    /// A report of the starter on this node.
    Report(u32, Box<FromStarter>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Merging {
    No,
    Under,
    /// The merge has ended with this status, and the scheduler is told.
    Ended(u8),
}

pub struct Parts {
    pub front: Front,
    /// The first message that a starter of the job would get: a merge command is started with its contents.
    pub hello: Hello,
    pub domain: Option<DomainFile>,
    pub id: u64,
    /// Where results are copied to.
    pub results_dir: PathBuf,
    /// The job's own directory, where results are already.
    pub home: Option<setup::Home>,
    /// Whether the user named that directory.
    pub named_spool: bool,
    /// Whether ranks may ask for standard input.
    pub has_input: bool,
    /// Whether this process has submitted the job: then none of its output has gone elsewhere.
    pub has_submitted: bool,
    /// How many bytes of standard input are kept.
    pub stdin_kept_bytes: u64,
}

/// A job that is followed.
pub struct Follower {
    pub(super) front: Front,
    pub(super) job: JobUuid,
    pub(super) id: u64,
    pub(super) hello: Hello,
    pub(super) domain: Option<DomainFile>,
    pub(super) results_dir: PathBuf,
    pub(super) home: Option<Home>,
    pub(super) named_spool: bool,

    pub(super) target: Arc<Target>,
    pub(super) connection: Connection,
    pub(super) requests: u64,
    /// The number of the last request to follow the job.
    pub(super) attach_request: u64,
    pub(super) coming: VecDeque<Coming>,
    /// The last decision that came, and the last one on disk.
    pub(super) came_seq: u64,
    pub(super) durable_seq: u64,
    pub(super) asked_at_ns: u64,
    /// What the job waits for, as last reported.
    pub(super) waits: Option<String>,
    pub(super) has_launched: bool,
    pub(super) has_checkpoints: bool,
    pub(super) axis: Axis,
    /// When ranks are warned of the time limit.
    pub(super) warning_ns: Option<u64>,

    pub(super) reach: Arc<dyn Reach>,
    pub(super) streams: Streams,
    /// This process has missed launches, so every node is asked for output, also one that is listed later.
    pub(super) asks_nodes: bool,
    /// Whether ranks' output comes here at all.
    pub(super) has_output: bool,
    /// The user was told that dcrun waits for output of the job, which has ended: Ctrl-C ends that.
    pub(super) has_told_waits: bool,
    pub(super) has_missed: bool,
    /// The original limits of open files, if dcrun has raised them.
    pub(super) files_max: Option<(u64, u64)>,
    pub(super) input: Option<Input>,
    /// The node of each rank that takes input.
    pub(super) takers: BTreeMap<SubtaskId, u32>,

    pub(super) mailbox: Mailbox<Notice>,
    pub(super) signals: Signals,
    pub(super) merging: Merging,
    pub(super) gathers_from: Nodes,
    /// Results were lost, and are or were computed again.
    pub(super) computes_again: bool,
    pub(super) outputs_ended: bool,
    /// What dcrun ends with, once that is known.
    pub(super) finish: Option<Finish>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finish {
    Job(u8),
    /// dcrun leaves while the job goes on, or its state is unknown: why, and dcrun's status.
    Left(String, u8),
}

impl Follower {
    /// Puts everything together, and starts the threads.
    ///
    /// # Errors
    /// When there are no threads or descriptors to be had.
    pub fn new(
        parts: Parts,
        wire: Wire,
        target: Arc<Target>,
        reach: Arc<dyn Reach>,
        signals: Signals,
        mailbox: Mailbox<Notice>,
    ) -> io::Result<Self> {
        let Parts { front, hello, domain, id, results_dir, home, named_spool, .. } = parts;
        let Parts { has_input, has_submitted, stdin_kept_bytes, .. } = parts;
        let files_max = descriptors::raise();
        let (ours, consoles) = std::os::unix::net::UnixStream::pair()?;
        front.console.attach(consoles);
        let job = front.record.uuid;
        let told = mailbox.clone();
        let plan = streams::Plan {
            job,
            streams: [&hello.streams.stdout, &hello.streams.stderr]
                .into_iter()
                .map(|sink| i8::from(*sink == Sink::Dcrun))
                .sum(),
            has_input,
            is_gang: front.job.spec().is_gang(),
            room: descriptors::room(),
        };
        let streams =
            Streams::start(Arc::clone(&reach), plan, ours, move |what| told.push(Notice::Streams(what)))?;
        let read = mailbox.clone();
        let told: crate::input::Told = Arc::new(move |bytes| read.push(Notice::Input(bytes)));
        Ok(Self {
            input: Input::new(&hello.streams.stdin, stdin_kept_bytes, told),
            came_seq: front.job.seq(),
            durable_seq: front.job.seq(),
            front,
            job,
            id,
            hello,
            domain,
            results_dir,
            home: home.map(|home| Home::open(home, mailbox.clone())).transpose()?,
            named_spool,
            target,
            connection: Connection::up(wire),
            requests: super::FIRST_REQUEST,
            attach_request: super::FIRST_REQUEST,
            coming: VecDeque::new(),
            asked_at_ns: 0,
            waits: None,
            has_launched: false,
            has_checkpoints: false,
            axis: Axis::default(),
            warning_ns: None,
            reach,
            streams,
            has_output: plan.streams > 0,
            asks_nodes: !has_submitted && plan.streams > 0,
            has_told_waits: false,
            has_missed: false,
            files_max,
            takers: BTreeMap::new(),
            mailbox,
            signals,
            merging: Merging::No,
            gathers_from: Nodes::default(),
            computes_again: false,
            outputs_ended: false,
            finish: None,
        })
    }

    /// Follows the job to its end.
    pub fn work(&mut self) -> Finish {
        loop {
            self.on_wire();
            self.take_coming();
            self.serve_input();
            self.on_time();
            self.flush_wire();
            if let Some(finish) = self.finish.take() {
                return finish;
            }
            self.wait();
            self.on_notices();
            while let Some(signal) = self.signals.next() {
                let wish = self.front.on_signal(signal);
                self.obey(wish);
            }
        }
    }

    /// This job, as it is named to the scheduler.
    pub(super) fn which(&self) -> WhichJob {
        WhichJob::Uuid(self.job)
    }

    /// A new request number.
    pub(super) fn request(&mut self) -> u64 {
        self.requests += 1;
        self.requests
    }

    /// Sends a message to the scheduler; now, or when it can be reached again.
    pub(super) fn tell(&mut self, message: FromClient) {
        self.connection.send(message);
    }

    /// Sends ranks the input that they take.
    fn serve_input(&mut self) {
        let (Some(input), streams, takers) = (&mut self.input, &self.streams, &self.takers) else { return };
        input.serve(|message| {
            if let ToStarter::Input { subtask, .. } = message
                && let Some(node) = takers.get(subtask)
            {
                streams.send(*node, message);
            }
            true
        });
    }

    /// Waits for input of any kind, or for the next deadline.
    pub(super) fn wait(&self) {
        let now_ns = self.front.now_ns();
        let dues = [self.front.due_ns(), self.warning_ns, self.connection.due_ns(now_ns)];
        let due = dues.into_iter().flatten().min();
        let left_ms = due.map_or(u64::MAX, |due| due.saturating_sub(now_ns).div_ceil(1_000_000));
        let wait_ms = left_ms.min(LOOK_AGAIN.as_millis() as u64);
        let timeout = PollTimeout::from(u16::try_from(wait_ms).unwrap_or(u16::MAX));
        let mut fds = vec![
            PollFd::new(self.mailbox.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
        ];
        if let Some(wire) = self.connection.wire() {
            fds.push(PollFd::new(wire.as_fd(), wire.flags()));
        }
        // Errors such as EINTR are ignored: all inputs are checked next.
        let _ = poll(&mut fds, timeout);
    }
}
