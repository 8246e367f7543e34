//! The run of a job: a loop that passes events to the core and carries out its decisions. This file has the
//! loop and its waiting; `on.rs` handles what comes in, `perform.rs` the decisions, and the front
//! (`dcrun/src/front/mod.rs`) what the user sees.

pub mod journal;
mod leave;
mod measure;
mod neighbours;
mod on;
mod partial;
mod passing;
mod perform;
pub mod starter;

use crate::console;
use crate::front::{Front, Parts, Replica, warning_ns};
use crate::input::Input;
use crate::mailbox::{LOOK_AGAIN, Mailbox};
use crate::merge;
use crate::report::Standing;
use crate::request::View;
use crate::setup::learned::Learning;
use crate::setup::plan;
use crate::setup::{Claimed, Ready};
use crate::signals::Signals;
use dc_model::job::GangLauncher;
use dc_model::shell::quoted;
use dc_model::wire::{FromStarter, Hello};
use dc_model::{Record, SubtaskId};
use dc_spool::domain_file::DomainFile;
use dc_spool::files::Dir;
use dc_spool::progress::Slots;
use dc_spool::spool::Spool;
use dcsched_core::job::{Action, Event, Job};
use dcsched_core::window::Window;
use journal::Journal;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use starter::{Link, Program};
use std::collections::{BTreeSet, VecDeque};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Instant;

/// Messages from other threads to the loop.
#[derive(Debug)]
pub enum Notice {
    Journal(journal::Told),
    Console(console::Told),
    /// The merge has ended; it refuses the results of these subtasks.
    Merged(Result<Vec<merge::Merged>, merge::Failed>, Vec<SubtaskId>),
    /// Standard input was read; no bytes mean its end.
    Input(std::io::Result<Vec<u8>>),
    /// The report that a starter would have sent, of a launch that was not made.
    Refused(Box<FromStarter>),
}

impl From<journal::Told> for Notice {
    fn from(told: journal::Told) -> Self {
        Self::Journal(told)
    }
}

pub struct Run {
    pub front: Front,
    job: Job,
    hello: Hello,
    domain: Option<DomainFile>,
    /// `None` once it is removed.
    spool: Option<Spool>,
    dir: Dir,
    named_spool: bool,
    stdin_missed: bool,
    /// What launches the ranks of a gang.
    launcher: Option<GangLauncher>,

    events: VecDeque<Event>,
    actions: Vec<Action>,
    records: Vec<(u64, Record)>,
    sync_now: bool,
    /// The job has succeeded, and its directory is to be removed.
    discards: bool,
    finish: Option<u8>,

    /// `None` once it is closed.
    journal: Option<Journal>,
    /// The journal has failed: nothing is accepted any more, the job ends when nothing runs.
    journal_failed: bool,
    program: Program,
    slots: Slots,
    link: Option<Link>,
    /// The control group that the starter reported.
    group: Option<dc_host::cgroup::group::Group>,
    messages: Vec<FromStarter>,
    mailbox: Mailbox<Notice>,
    notices: Vec<Notice>,
    signals: Signals,
    /// How many starters' outputs were attached, and how many of them have ended.
    outputs: (u32, u32),

    /// Standard input, where ranks are sent it.
    input: Option<Input>,
    learning: Learning,
    predicted_ns: Option<u64>,
    window: Window,
    time_limit_ns: Option<u64>,
    /// When ranks are warned of it.
    warning_ns: Option<u64>,
    /// When the starter is killed, because it did not kill its ranks when it was told to.
    starter_dies_ns: Option<u64>,
    /// When a job that is being stopped should have ended; a signal after that ends dcrun, whatever it waits for.
    stopped_by_ns: Option<u64>,
    rebound: BTreeSet<u32>,
    claimed: Claimed,
    telling: neighbours::Telling,
}

impl Run {
    /// Puts everything together, and starts the threads.
    ///
    /// # Errors
    /// When there are no threads or descriptors to be had.
    pub fn new(
        ready: Ready,
        view: View,
        events: console::Events,
        signals: Signals,
        began: Instant,
    ) -> std::io::Result<Self> {
        let Ready {
            record,
            job,
            spool,
            writer,
            crew,
            hello,
            domain,
            named_spool,
            claimed,
            has_costs,
            learning,
            predicted_ns,
            account,
            stdin_kept_bytes,
            stdin_missed,
            launcher,
            ..
        } = ready;
        let mailbox = Mailbox::new()?;
        let told = mailbox.clone();
        let slots_at_once = plan::slots(job.spec());
        let replica = Replica::here(job.shared_spec(), job.durable().clone(), job.cost().clone());
        let (warning_ns, time_limit) = (warning_ns(&view), view.time_limit);
        let parts =
            Parts { record, job: replica, view, events, began, slots: slots_at_once, account, has_costs };
        let front = Front::start(parts, move |what| told.push(Notice::Console(what)))?;
        front.console.attach(crew.output);
        let journal = Journal::start(writer, mailbox.clone())?;
        let mut link = crew.link;
        link.greet(hello.clone());
        link.flush();
        let read = mailbox.clone();
        let told = Arc::new(move |bytes| read.push(Notice::Input(bytes)));
        Ok(Self {
            input: Input::new(&hello.streams.stdin, stdin_kept_bytes, told).map(Input::leaving_rest),
            learning,
            predicted_ns,
            window: Window::new(journal::GROUP_AGE.as_nanos() as u64, slots_at_once),
            warning_ns,
            time_limit_ns: time_limit.map(|limit| u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX)),
            front,
            job,
            hello,
            domain,
            dir: spool.dir().clone(),
            spool: Some(spool),
            named_spool,
            stdin_missed,
            launcher,
            events: VecDeque::new(),
            actions: Vec::new(),
            records: Vec::new(),
            sync_now: false,
            discards: false,
            finish: None,
            journal: Some(journal),
            journal_failed: false,
            program: crew.program,
            slots: crew.slots,
            link: Some(link),
            group: None,
            messages: Vec::new(),
            mailbox,
            notices: Vec::new(),
            signals,
            outputs: (1, 0),
            starter_dies_ns: None,
            stopped_by_ns: None,
            rebound: BTreeSet::new(),
            claimed,
            telling: neighbours::Telling::default(),
        })
    }

    pub fn tell_plan(&self, plan: &plan::Plan) {
        self.front.tell_plan(plan, &self.job.spec().topology.host);
    }

    /// Runs the job to its end, and gives its status.
    pub fn work(&mut self) -> u8 {
        let epoch = self.job.durable().epoch + 1;
        self.front.tell_job(&self.dir.path().to_string_lossy(), epoch);
        if self.stdin_missed {
            let dir = quoted(self.dir.path());
            self.front.say(format!(
                "the job's standard input was a pipe, which is gone: ranks find it empty; give it again with \
                 dcrun --resume {dir} < FILE"
            ));
        }
        self.events.push_back(Event::Begin);
        self.events.push_back(self.node());
        loop {
            self.settle();
            if let Some(status) = self.finish {
                return status;
            }
            self.maybe_tell_neighbours();
            self.wait();
            self.on_all();
        }
    }

    /// What has become of the job, after its end.
    pub fn standing(&self) -> Standing {
        self.front.account.standing(false)
    }

    /// Whether the batch job is to be queued again, unless this job has succeeded.
    #[must_use]
    pub fn is_requeue_due(&self) -> bool {
        self.front.is_requeue_due
    }

    /// Lets the core decide on all events, then sends what follows from that, in one write for each receiver.
    fn settle(&mut self) {
        self.decide();
        self.serve_input();
        if let Some(link) = &mut self.link {
            link.flush();
        }
        if let Some(journal) = self.journal.as_ref().filter(|_| !self.journal_failed) {
            journal.append(&mut self.records, std::mem::take(&mut self.sync_now));
        }
    }

    /// Lets the core decide on all events.
    fn decide(&mut self) {
        while let Some(event) = self.events.pop_front() {
            let now = self.front.now_ns();
            tracing::debug!(now, ?event);
            let mut actions = std::mem::take(&mut self.actions);
            self.job.step(now, event, &mut actions);
            for action in actions.drain(..) {
                tracing::trace!(?action);
                self.perform(action);
            }
            self.actions = actions;
        }
        if self.journal_failed && self.finish.is_none() && self.job.all_running().is_empty() {
            // The core waits for a record that will never be durable.
            self.finish = Some(dc_model::exit::DC_ERROR);
        }
    }

    /// Waits for input of any kind, or for the next deadline.
    fn wait(&self) {
        let dues = [self.time_limit_ns, self.warning_ns, self.front.due_ns(), self.starter_dies_ns];
        let due = dues.into_iter().flatten().min();
        let left_ms = due.map_or(u64::MAX, |due| due.saturating_sub(self.front.now_ns()).div_ceil(1_000_000));
        let wait_ms = left_ms.min(LOOK_AGAIN.as_millis() as u64);
        let timeout = PollTimeout::from(u16::try_from(wait_ms).unwrap_or(u16::MAX));
        let mut fds = [
            PollFd::new(self.mailbox.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.mailbox.as_fd(), PollFlags::POLLIN),
        ];
        let mut count = 2;
        if let Some(link) = &self.link {
            let out = if link.has_unsent() { PollFlags::POLLOUT } else { PollFlags::empty() };
            fds[2] = PollFd::new(link.as_fd(), PollFlags::POLLIN | out);
            count = 3;
        }
        // Errors such as EINTR are ignored: all inputs are checked next.
        let _ = poll(&mut fds[..count], timeout);
    }
}
