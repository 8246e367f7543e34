//! Reports a local or cluster job to the user: messages, events, progress and counts. Makes no scheduling decisions and
//! handles no processes.

mod announce;
mod counters;
mod gather_summary;
mod handlers;
pub(crate) mod items;
mod lost_checkpoints;
mod progress_timers;
mod repeats;
mod restart_files;
mod role;
mod srun_step;
mod time_limit;
mod usage;

pub(crate) use announce::{AttemptEndInfo, AttemptFailureInfo};
pub(crate) use counters::ProgressCounters;
pub(crate) use gather_summary::{GatherSummary, MpiGatherFailure};
pub(crate) use handlers::JobControl;
pub(crate) use progress_timers::ProgressTimers;
pub(crate) use role::AttachRole;
pub(crate) use srun_step::poll_srun_step;
pub(crate) use time_limit::poll_time_limit;

use crate::console;
use crate::console::ConsoleHandle;
use crate::events;
use crate::events::JsonEvent;
use crate::input::StdinForwarder;
use crate::merge::{MergeOutcome, exec};
use crate::request::{RunOptions, Verbosity};
use crate::signals::{CtrlCCounter, SignalAction, has_terminal};
use dc_client::replica::JobReplica;
use dc_client::report::JobReportBuilder;
use dc_model::job::{JobRecord, StdinSource};
use dc_model::{Attempt, Rank, StopReason, SubtaskId, exit};
use dc_sys::mailbox::Mailbox;
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Instant;

/// A message from another thread to dcrun's event loop.
#[derive(Debug)]
pub(crate) enum ReporterMessage {
    Console(console::ConsoleEvent),
    /// Bytes read from stdin; empty at end of input.
    Input(std::io::Result<Vec<u8>>),
    Items(crate::items::ItemPumpEvent),
    Merged(MergeOutcome),
    Notice(String),
    Gathered(GatherSummary),
}

/// Reports a running job to the user, and holds the state needed for that.
pub(crate) struct Reporter {
    pub console: ConsoleHandle,
    pub mailbox: Mailbox<ReporterMessage>,
    /// Standard input, if it is forwarded to ranks.
    pub input: Option<StdinForwarder>,
    pub items: Option<items::ItemPumpHandle>,
    pub x11_tunnels: crate::x11::X11Tunnels,
    /// Number of output streams that the console is still reading.
    open_outputs: u32,
    /// The predicted time of this run, in ns.
    pub predicted_ns: Option<u64>,
    pub run_options: RunOptions,
    pub record: JobRecord,
    /// The job's state, according to its records.
    pub job: JobReplica,
    pub started_at: Instant,
    pub counters: ProgressCounters,
    /// Accumulates the figures for the job's final report.
    pub account: JobReportBuilder,
    usage: usage::RunUsage,
    /// Only for a job on this machine that is in the job log.
    pub usage_recorder: Option<crate::usage_recorder::UsageRecorder>,
    pub progress_timers: ProgressTimers,
    pub ctrl_c: CtrlCCounter,
    pub role: AttachRole,
    /// Set when dcrun is to exit with this status and leave the job running.
    pub detach_status: Option<u8>,
    /// Whether to requeue the enclosing batch job once this job has stopped.
    pub is_requeue_due: bool,
    time_limit: time_limit::TimeLimitTracker,
    lost_checkpoints: lost_checkpoints::LostCheckpointTracker,
    restart_files: restart_files::RestartFileLog,
    step: srun_step::SrunStepState,
    /// Whether the job's final report is printed without `-v`.
    pub shows_report: bool,
    /// The exit status and number of a rank that failed permanently, in case dcrun exits with that status.
    pub failed_rank_status: Option<(u8, Rank)>,
    /// Whether a message has followed the latest one that gave the cause of a failure.
    is_cause_buried: std::cell::Cell<bool>,
    /// The cause of the job's failure: that of the whole job, or else of its lowest subtask.
    first_cause: std::cell::Cell<Option<(Option<SubtaskId>, String)>>,
    /// The last attempt of an MPI job whose number of ranks was checked for a change, and that number.
    last_rank_count: (Attempt, u32),
    /// Repeated messages: launch failures and starters' notices.
    repeats: repeats::RepeatedMessages,
    /// Set once standard output cannot be written.
    pub stdout_failed: Option<StopReason>,
    /// Attempt ends that starters reported, but that no record has confirmed yet.
    pending_ends: BTreeMap<SubtaskId, handlers::ReportedAttemptEnd>,
    /// Starters' notices that are held back under `-q`, and printed only if an attempt fails.
    held_notices: Vec<String>,
    /// Why the job is stopped, once it is.
    pub stop_reason: Option<StopReason>,
    /// Handle that stops the merge command. `merge_kill_deadline_ns` is when that command is killed if it has not
    /// exited.
    pub merge_stopper: exec::MergeStopper,
    merge_kill_deadline_ns: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct ReporterSetup {
    pub record: JobRecord,
    pub job: JobReplica,
    pub run_options: RunOptions,
    pub events: console::EventSink,
    pub started_at: Instant,
    /// Subtasks that can run at once.
    pub slots: u32,
    /// Figures of earlier runs for the report.
    pub account: JobReportBuilder,
    /// Whether the job's final report is printed without `-v`.
    pub shows_report: bool,
    /// The source of the ranks' stdin, and how many bytes of it are buffered for restarted attempts.
    pub stdin: (StdinSource, u64),
    pub predicted_ns: Option<u64>,
}

impl Reporter {
    /// Creates the reporter and starts its console thread.
    ///
    /// # Errors
    /// If the thread or a descriptor cannot be created.
    pub(crate) fn start(parts: ReporterSetup) -> std::io::Result<Self> {
        let ReporterSetup {
            mut record,
            job,
            run_options,
            events,
            started_at,
            slots,
            account,
            shows_report,
            stdin,
            predicted_ns,
        } = parts;
        job.durable().apply_splits_to(&mut record);
        let mailbox = Mailbox::new()?;
        let console_mailbox = mailbox.clone();
        let read = mailbox.clone();
        let has_events = !matches!(events, console::EventSink::None);
        let style = match run_options.verbosity {
            Verbosity::Quiet => console::ProgressDisplay::None,
            // Unbuffered output shows partial lines, which leaves no place for a bar below.
            _ if console::can_draw_progress_bar() && run_options.unbuffered => console::ProgressDisplay::None,
            _ if console::can_draw_progress_bar() => console::ProgressDisplay::Bar,
            // `progress` events carry the same information.
            _ if matches!(events, console::EventSink::Stderr) => console::ProgressDisplay::None,
            _ => console::ProgressDisplay::Lines,
        };
        let ranks = record.options.ranks;
        let time_limit = time_limit::TimeLimitTracker::new(run_options.requeues);
        let label = if run_options.label { Some(ranks) } else { None };
        // The output of a single subtask has no other to mix with, and may be a stream without lines.
        let joins_long_lines = !run_options.unbuffered && (ranks > 1 || record.subtasks.len() > 1);
        let setup = console::ConsoleOptions {
            label,
            joins_long_lines,
            redirects: run_options.redirects,
            style,
            events,
            started_at,
        };
        Ok(Self {
            console: ConsoleHandle::start(setup, move |what| {
                console_mailbox.push(ReporterMessage::Console(what))
            })?,
            input: StdinForwarder::new(
                &stdin.0,
                stdin.1,
                Arc::new(move |bytes| read.push(ReporterMessage::Input(bytes))),
            ),
            mailbox,
            items: None,
            x11_tunnels: Default::default(),
            open_outputs: 0,
            predicted_ns,
            progress_timers: ProgressTimers::new(style, has_events),
            run_options,
            record,
            started_at,
            counters: ProgressCounters::new(job.spec(), job.durable(), slots),
            job,
            account,
            ctrl_c: CtrlCCounter::default(),
            role: AttachRole::default(),
            detach_status: None,
            is_requeue_due: false,
            time_limit,
            lost_checkpoints: lost_checkpoints::LostCheckpointTracker::default(),
            restart_files: restart_files::RestartFileLog::default(),
            step: srun_step::SrunStepState::default(),
            shows_report,
            failed_rank_status: None,
            is_cause_buried: Default::default(),
            first_cause: Default::default(),
            last_rank_count: (Attempt(0), ranks),
            repeats: repeats::RepeatedMessages::default(),
            stdout_failed: None,
            usage: usage::RunUsage::default(),
            usage_recorder: None,
            pending_ends: BTreeMap::new(),
            held_notices: Vec::new(),
            stop_reason: None,
            merge_stopper: exec::MergeStopper::default(),
            merge_kill_deadline_ns: None,
        })
    }

    #[must_use]
    pub(crate) fn now_ns(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Shows the ranks' output that comes from this socket.
    pub(crate) fn attach_output(&mut self, output: UnixStream) {
        self.console.attach_output(output);
        self.open_outputs += 1;
    }

    pub(crate) fn on_output_ended(&mut self) {
        self.open_outputs = self.open_outputs.saturating_sub(1);
    }

    #[must_use]
    pub(crate) fn is_output_written(&self) -> bool {
        self.open_outputs == 0 && self.items.as_ref().is_none_or(items::ItemPumpHandle::has_finished_output)
    }

    /// Writes a JSON event, if `--json` was given.
    pub(crate) fn emit_event<'a>(&self, event: impl FnOnce() -> JsonEvent<'a>) {
        if self.console.has_events() {
            self.console.write_event(events::encode_json_line(&event(), Some(self.now_ns())));
        }
    }

    /// Prints a message at any verbosity.
    pub(crate) fn print(&self, text: impl Into<String>) {
        self.is_cause_buried.set(true);
        self.console.print_message(text);
    }

    /// Notes that the message just printed has given the cause of a failure.
    fn note_cause(&self, subtask: Option<SubtaskId>, cause: String) {
        self.is_cause_buried.set(false);
        let earlier = self.first_cause.take().filter(|(of, _)| *of <= subtask);
        self.first_cause.set(earlier.or(Some((subtask, cause))));
    }

    /// Repeats the cause of the job's failure, unless it is the last thing printed.
    pub(crate) fn print_cause_last(&self) {
        let Some((_, cause)) = self.first_cause.take() else { return };
        let went_on = self.record.options.failure.keep_going && self.counters.done > 0;
        if !self.is_cause_buried.get() && !went_on {
            return;
        }
        self.print_unless_quiet(match self.counters.failed {
            0 | 1 => format!("failed: {cause}"),
            failed => format!("failed: {cause}, and {} more", failed - 1),
        });
    }

    /// Prints a message only once, though many ranks may cause it.
    pub(crate) fn print_once(&mut self, text: String) {
        if self.repeats.is_first(&text) {
            self.print(text);
        }
    }

    /// Prints a message, unless only errors are to be printed.
    pub(crate) fn print_unless_quiet(&self, text: impl Into<String>) {
        if self.run_options.verbosity > Verbosity::Quiet {
            self.print(text);
        }
    }

    /// Prints a message only with `--verbose`.
    pub(crate) fn print_verbose(&self, text: impl FnOnce() -> String) {
        if self.run_options.verbosity == Verbosity::Verbose {
            self.console.print_message(text());
        }
    }

    /// Decides what dcrun does about a signal that it has received.
    pub(crate) fn on_signal(&mut self, signal: u8) -> SignalAction {
        let now_ns = self.now_ns();
        if self.run_options.requeues && signal == Signal::SIGUSR1 as u8 {
            self.is_requeue_due = true;
            return SignalAction::CheckpointAndTerminate;
        }
        if self.run_options.step.is_some() && signal == Signal::SIGHUP as u8 {
            return SignalAction::Forward(signal);
        }
        let action = match &self.run_options.step {
            Some(step) => step.on_ctrl_c.action(&mut self.ctrl_c, signal, now_ns, has_terminal()),
            None => self.ctrl_c.on_signal(signal, now_ns, has_terminal()),
        };
        if matches!(action, SignalAction::Terminate(_) | SignalAction::Interrupt) {
            // Slurm would also requeue a job that was cancelled.
            (self.is_requeue_due, self.run_options.requeues) = (false, false);
        }
        self.role.adapt_signal_action(action, self.run_options.dies_with_parent)
    }

    /// Handles a failed write to stdout. Returns the stop reason if the job must stop.
    pub(crate) fn on_stdout_failed(&mut self, error: &std::io::Error) -> Option<StopReason> {
        let is_watcher = self.role.is_watcher();
        let (reason, status) = match error.kind() {
            ErrorKind::BrokenPipe => {
                // Slurm's srun lets its tasks go on.
                if self.run_options.step.is_some() && self.stdout_failed.is_none() {
                    self.print("standard output has no reader: dc stops the step");
                }
                (StopReason::BrokenPipe, exit::BROKEN_PIPE)
            }
            _ => {
                let then = if is_watcher { "" } else { "; the job is stopped" };
                self.print(format!("cannot write standard output: {error}{then}"));
                (StopReason::Error, exit::DC_ERROR)
            }
        };
        self.stdout_failed = Some(reason);
        if is_watcher {
            self.detach_status.get_or_insert(status);
            return None;
        }
        Some(reason)
    }
}
