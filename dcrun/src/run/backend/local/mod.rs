//! The local back end: feeds events to the job's state machine and performs its actions, with its own starter and
//! journal. `handlers.rs` handles input, `actions.rs` the actions, `shutdown.rs` the end.

mod leave;
mod measure;
mod neighbours;
mod on;
mod perform;
pub mod starter;

use super::journal;
use super::journal::Journal;
use crate::error::Error;
use crate::run::event_loop;
use crate::run::event_loop::{Backend, Drain, Due, Finish, Left, Results, Session, Start, Verdict};
use crate::run::input::Input;
use crate::run::prepare::plan::Cores;
use crate::run::prepare::{Claimed, Home, Ready};
use crate::run::ui::reporter::{Driver, Front};
use crate::signals::Wish;
use dc_client::mailbox::Mailbox;
use dc_client::replica::Replica;
use dc_merge::Part;
use dc_model::job::GangLauncher;
use dc_model::shell::quoted;
use dc_model::wire::{FromStarter, Hello};
use dc_model::{Record, exit};
use dc_spool::progress::Slots;
use dc_spool::spool::Spool;
use dc_sys::files::Dir;
use dcsched_core::job::{Action, Event, Job};
use dcsched_core::window::Window;
use nix::poll::{PollFd, PollFlags};
use starter::{Link, Program};
use std::collections::{BTreeSet, VecDeque};
use std::os::fd::AsFd;
use std::time::Instant;

/// A message queued for the local back end's next turn.
#[derive(Debug)]
enum Notice {
    Journal(journal::Told),
    /// A synthetic starter report for a launch that dcrun refused.
    Refused(Box<FromStarter>),
}

impl From<journal::Told> for Notice {
    fn from(told: journal::Told) -> Self {
        Self::Journal(told)
    }
}

struct Local {
    front: Front,
    job: Job,
    hello: Hello,
    /// `None` once the directory is removed.
    spool: Option<Spool>,
    dir: Dir,
    named_spool: bool,
    /// The launcher for a gang's ranks.
    launcher: Option<GangLauncher>,

    events: VecDeque<Event>,
    actions: Vec<Action>,
    records: Vec<(u64, Record)>,
    sync_now: bool,
    /// The job has succeeded, and its directory is to be removed.
    discards: bool,
    is_merge_due: bool,
    finish: Option<u8>,
    /// When the job ended.
    closed: Option<Instant>,

    /// `None` once the journal is closed.
    journal: Option<Journal>,
    /// Whether the journal has failed. Nothing more is accepted, and the job ends once nothing is running.
    journal_failed: bool,
    program: Program,
    slots: Slots,
    link: Option<Link>,
    /// The control group that the starter reported.
    group: Option<dc_host::cgroup::group::Group>,
    messages: Vec<FromStarter>,
    mailbox: Mailbox<Notice>,
    notices: Vec<Notice>,

    window: Window,
    time_limit_ns: Option<u64>,
    /// When to kill a starter that has not obeyed the order to kill its ranks.
    starter_dies_ns: Option<u64>,
    /// When a stopping job should have ended. A signal after that makes dcrun exit, whatever it is waiting for.
    stopped_by_ns: Option<u64>,
    rebound: BTreeSet<u32>,
    claimed: Claimed,
    telling: neighbours::Telling,
}

/// Runs a job on this machine and returns dcrun's exit status.
pub fn run(session: Session<'_>, ready: Ready) -> Result<u8, Error> {
    let Ready { prepared, job, home: Home { spool, writer }, crew, hello, named_spool, claimed } = ready;
    let (slots, launcher) = (Cores::here(job.spec()).slots(), prepared.inputs.launcher.clone());
    let replica = Replica::here(job.shared_spec(), job.durable().clone(), job.cost().clone());
    let directory = Some(spool.path().to_owned());
    let start = Start {
        prepared,
        replica,
        slots,
        hello: hello.clone(),
        directory,
        at_scheduler: None,
        is_resumable: true,
    };
    event_loop::run(session, start, |mut front| {
        let mailbox = Mailbox::new()?;
        front.attach(crew.output);
        front.input = front.input.take().map(Input::leaving_rest);
        let journal = Journal::start(writer, mailbox.clone())?;
        let mut link = crew.link;
        link.greet(hello.clone());
        link.flush();
        let spec = job.spec();
        let node = Event::Node {
            host: spec.topology.host.clone(),
            cores: spec.topology.cores.len() as u32,
            usable: slots.saturating_mul(spec.needs.iter().map(|need| need.cores).max().unwrap_or(1)),
            predicted_ns: front.predicted_ns,
        };
        Ok(Local {
            window: Window::new(journal::GROUP_AGE.as_nanos() as u64, slots),
            time_limit_ns: front
                .view
                .time_limit
                .map(|limit| u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX)),
            front,
            job,
            hello,
            dir: spool.dir().clone(),
            spool: Some(spool),
            named_spool,
            launcher,
            events: [Event::Begin, node].into(),
            actions: Vec::new(),
            records: Vec::new(),
            sync_now: false,
            discards: false,
            is_merge_due: false,
            finish: None,
            closed: None,
            journal: Some(journal),
            journal_failed: false,
            program: crew.program,
            slots: crew.slots,
            link: Some(link),
            group: None,
            messages: Vec::new(),
            mailbox,
            notices: Vec::new(),
            starter_dies_ns: None,
            stopped_by_ns: None,
            rebound: BTreeSet::new(),
            claimed,
            telling: neighbours::Telling::default(),
        })
    })
}

impl Backend for Local {
    fn turn(&mut self) -> Option<Due> {
        // Start the job before handling any input for it.
        self.decide();
        self.on_all();
        self.settle();
        if let Some(status) = self.finish {
            return Some(Due::Finish(Finish::Job(status)));
        }
        self.maybe_tell_neighbours();
        std::mem::take(&mut self.is_merge_due).then_some(Due::Merge)
    }

    fn interest<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) -> Option<u64> {
        fds.push(PollFd::new(self.mailbox.as_fd(), PollFlags::POLLIN));
        if let Some(link) = &self.link {
            let out = if link.has_unsent() { PollFlags::POLLOUT } else { PollFlags::empty() };
            fds.push(PollFd::new(link.as_fd(), PollFlags::POLLIN | out));
        }
        self.time_limit_ns.into_iter().chain(self.starter_dies_ns).min()
    }

    fn on_wish(&mut self, wish: Wish, signal: u8) {
        let ends = matches!(wish, Wish::Interrupt | Wish::End(_) | Wish::KillNow);
        if !ends || self.stopped_by_ns.is_none_or(|due| self.front.now_ns() < due) {
            self.obey(wish);
        } else if self.link.is_some() && self.starter_dies_ns.is_none() {
            self.kill_now();
        } else {
            self.front.say("the job did not stop in time; dcrun exits");
            self.finish = Some(exit::SIGNAL_BASE.saturating_add(signal));
        }
    }

    fn results(&mut self, _: &[Part]) -> Results {
        Results::In(self.dir.clone())
    }

    fn on_merged(&mut self, verdict: Verdict) {
        self.events.push_back(match verdict {
            Verdict::Merged(status) => Event::MergeEnded { status },
            Verdict::Refused(subtasks) => Event::ResultsRefused { subtasks },
            Verdict::Lost(subtasks) => Event::ResultsLost { subtasks },
        });
    }

    fn resume_command(&self) -> String {
        format!("dcrun --resume {}", quoted(self.dir.path()))
    }

    fn list_command(&self) -> String {
        format!("dcspool ls {}", quoted(self.dir.path()))
    }

    fn close(&mut self, status: u8) {
        self.on_job_ended(status);
    }

    fn drain(&mut self) -> Drain {
        self.on_rest()
    }

    fn finish(&mut self, status: Option<u8>) -> Left {
        self.left(status.unwrap_or(exit::DC_ERROR))
    }

    fn into_front(self) -> Front {
        self.front
    }
}

impl Local {
    /// Runs the state machine on all queued events, then flushes to the starter and the journal, in one write each.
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

    /// Runs the state machine on all queued events and performs its actions.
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
            self.finish = Some(exit::DC_ERROR);
        }
    }
}
