//! Reports a local or cluster job to the user: messages, events, progress and counts. Makes no scheduling decisions and
//! handles no processes.

mod gathered;
mod limit;
mod lost_checkpoints;
mod pulse;
mod repeats;
mod role;
mod step;
mod tally;
mod tell;
mod watch;

pub use gathered::{Gathered, NotByMpi};
pub use limit::mind_limit;
pub use pulse::Pulse;
pub use role::FollowerRole;
pub use step::{OnFailure, StepView, mind_step};
pub use tally::Tally;
pub use tell::{Ending, Verdict};
pub use watch::Driver;

use super::console::Console;
use super::events::Event;
use super::{console, events};
use crate::run::input::Input;
use crate::run::merge::{MergeEnd, exec};
use crate::run::request::{Verbosity, View};
use crate::signals::{Presses, Wish, has_terminal};
use dc_client::mailbox::Mailbox;
use dc_client::replica::Replica;
use dc_client::report::Account;
use dc_model::job::{JobRecord, Source};
use dc_model::{Attempt, Rank, StopReason, SubtaskId, exit};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Instant;

/// A message from another thread to dcrun's event loop.
#[derive(Debug)]
pub enum Notice {
    Console(console::Told),
    /// Bytes read from stdin; empty at end of input.
    Input(std::io::Result<Vec<u8>>),
    Items(crate::run::items::Told),
    Merged(MergeEnd),
    Gathered(Gathered),
}

/// Reports a running job to the user, and holds the state needed for that.
pub struct Front {
    pub console: Console,
    pub mailbox: Mailbox<Notice>,
    /// Standard input, if it is forwarded to ranks.
    pub input: Option<Input>,
    pub items: Option<crate::run::items::Items>,
    /// Number of output streams that the console is still reading.
    open_outputs: u32,
    /// The predicted time of this run, in ns.
    pub predicted_ns: Option<u64>,
    pub view: View,
    pub record: JobRecord,
    /// The job's state, according to its records.
    pub job: Replica,
    pub began: Instant,
    pub tally: Tally,
    /// The figures for the report.
    pub account: Account,
    pub pulse: Pulse,
    pub presses: Presses,
    pub role: FollowerRole,
    /// Set when dcrun is to exit with this status and leave the job running.
    pub leaves_with: Option<u8>,
    /// Whether to requeue the enclosing batch job once this job has stopped.
    pub is_requeue_due: bool,
    limit: limit::Limit,
    lost_checkpoints: lost_checkpoints::LostCheckpoints,
    step: step::Tasks,
    /// Whether the report is shown by default.
    pub has_costs: bool,
    /// The exit status of a failed rank, if dcrun uses the same one, and that rank.
    pub own_status: Option<(u8, Rank)>,
    /// The last attempt whose number of ranks was checked, and that number.
    ranks: (Attempt, u32),
    /// Repeated messages: launch failures and starters' notices.
    repeats: repeats::Repeats,
    /// Set once standard output cannot be written.
    pub stdout_failed: Option<StopReason>,
    /// Attempt ends that starters reported, but that no record has confirmed yet.
    ends: BTreeMap<SubtaskId, watch::End>,
    /// Starters' notices held back under `-q`: printed if an attempt fails.
    unsaid: Vec<String>,
    /// Why the job is stopped, once it is.
    pub stop_reason: Option<StopReason>,
    /// Handle that stops the merge command. `merge_kill_deadline_ns` is when that command is killed if it has not
    /// exited.
    pub leash: exec::Leash,
    command_dies_ns: Option<u64>,
}

#[derive(Debug)]
pub struct Parts {
    pub record: JobRecord,
    pub job: Replica,
    pub view: View,
    pub events: console::Events,
    pub began: Instant,
    /// Subtasks that can run at once.
    pub slots: u32,
    /// Figures of earlier runs for the report.
    pub account: Account,
    /// Whether the report is shown by default.
    pub has_costs: bool,
    /// The ranks' standard input, and how much of it is kept.
    pub stdin: (Source, u64),
    pub predicted_ns: Option<u64>,
}

impl Front {
    /// Starts the console.
    ///
    /// # Errors
    /// If the thread or a descriptor cannot be created.
    pub fn start(parts: Parts) -> std::io::Result<Self> {
        let Parts { record, job, view, events, began, slots, account, has_costs, stdin, predicted_ns } =
            parts;
        let mailbox = Mailbox::new()?;
        let (told, read) = (mailbox.clone(), mailbox.clone());
        let has_events = !matches!(events, console::Events::None);
        let style = match view.verbosity {
            Verbosity::Quiet => console::Style::None,
            // Unbuffered output shows partial lines, which leaves no place for a bar below.
            _ if console::can_draw() && view.unbuffered => console::Style::None,
            _ if console::can_draw() => console::Style::Bar,
            // `progress` events carry the same information.
            _ if matches!(events, console::Events::Stderr) => console::Style::None,
            _ => console::Style::Lines,
        };
        let ranks = record.options.ranks;
        let label = view.label.then_some(ranks);
        let setup = console::Setup { label, style, events, began };
        Ok(Self {
            console: Console::start(setup, move |what| told.push(Notice::Console(what)))?,
            input: Input::new(&stdin.0, stdin.1, Arc::new(move |bytes| read.push(Notice::Input(bytes)))),
            mailbox,
            items: None,
            open_outputs: 0,
            predicted_ns,
            pulse: Pulse::new(style, has_events),
            view,
            record,
            began,
            tally: Tally::new(job.spec(), job.durable(), slots),
            job,
            account,
            presses: Presses::default(),
            role: FollowerRole::default(),
            leaves_with: None,
            is_requeue_due: false,
            limit: limit::Limit::new(),
            lost_checkpoints: lost_checkpoints::LostCheckpoints::default(),
            step: step::Tasks::default(),
            has_costs,
            own_status: None,
            ranks: (Attempt(0), ranks),
            repeats: repeats::Repeats::default(),
            stdout_failed: None,
            ends: BTreeMap::new(),
            unsaid: Vec::new(),
            stop_reason: None,
            leash: exec::Leash::default(),
            command_dies_ns: None,
        })
    }

    #[must_use]
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Shows the ranks' output that comes from this socket.
    pub fn attach(&mut self, output: UnixStream) {
        self.console.attach(output);
        self.open_outputs += 1;
    }

    pub fn on_output_ended(&mut self) {
        self.open_outputs = self.open_outputs.saturating_sub(1);
    }

    #[must_use]
    pub fn is_output_written(&self) -> bool {
        self.open_outputs == 0 && self.items.as_ref().is_none_or(crate::run::items::Items::is_settled)
    }

    /// Writes an event, if events were asked for.
    pub fn event<'a>(&self, event: impl FnOnce() -> Event<'a>) {
        if self.console.has_events() {
            self.console.event(events::line(&event(), Some(self.now_ns())));
        }
    }

    /// Prints a message at any verbosity.
    pub fn say(&self, text: impl Into<String>) {
        self.console.say(text);
    }

    /// Prints a message only once, though many ranks may cause it.
    pub fn say_once(&mut self, text: String) {
        if self.repeats.is_first(&text) {
            self.say(text);
        }
    }

    /// Prints a message, unless only errors are to be printed.
    pub fn say_if_not_quiet(&self, text: impl Into<String>) {
        if self.view.verbosity > Verbosity::Quiet {
            self.console.say(text);
        }
    }

    /// Prints a message only with `--verbose`.
    pub fn tell_detail(&self, text: impl FnOnce() -> String) {
        if self.view.verbosity == Verbosity::Verbose {
            self.console.say(text());
        }
    }

    /// Returns the action for a signal.
    pub fn on_signal(&mut self, signal: u8) -> Wish {
        let now_ns = self.now_ns();
        if self.view.requeues && signal == Signal::SIGUSR1 as u8 {
            self.is_requeue_due = true;
            return Wish::SaveAndEnd;
        }
        if self.view.step.is_some() && signal == Signal::SIGHUP as u8 {
            return Wish::Pass(signal);
        }
        let wish = self.presses.on_signal(signal, now_ns, has_terminal());
        if matches!(wish, Wish::End(_) | Wish::Interrupt) {
            // Slurm would also requeue a job that was cancelled.
            (self.is_requeue_due, self.view.requeues) = (false, false);
        }
        self.role.adapt(wish, self.view.dies_with_parent)
    }

    /// Handles a failed write to stdout. Returns the stop reason if the job must stop.
    pub fn on_stdout_failed(&mut self, error: &std::io::Error) -> Option<StopReason> {
        let is_watcher = self.role.only_watches();
        let (reason, status) = match error.kind() {
            ErrorKind::BrokenPipe => (StopReason::BrokenPipe, exit::BROKEN_PIPE),
            _ => {
                let then = if is_watcher { "" } else { "; the job is stopped" };
                self.say(format!("cannot write standard output: {error}{then}"));
                (StopReason::Error, exit::DC_ERROR)
            }
        };
        self.stdout_failed = Some(reason);
        self.leaves_with = self.leaves_with.or(is_watcher.then_some(status));
        (!is_watcher).then_some(reason)
    }
}
