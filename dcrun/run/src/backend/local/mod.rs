//! The local back end: feeds events to the job's state machine and performs its actions, with its own starter and
//! journal. `handlers.rs` handles input, `actions.rs` the actions, `shutdown.rs` the end.
//!
//! A starter that dies is replaced within the run. Its ranks are killed first, and their attempts do not count as
//! failures.

mod actions;
mod handlers;
mod measure;
mod neighbours;
mod shutdown;
mod silence;

use super::journal;
use super::journal::JournalThread;
use crate::error::DcrunError;
use crate::event_loop;
use crate::event_loop::{
    Backend, DcrunSession, LoopAction, MergeVerdict, OutputDrainState, ResultLocation, RunEnd,
    RunExitSummary, RunSetup,
};
use crate::input::StdinForwarder;
use crate::prepare::plan::PredictionCores;
use crate::prepare::{HostClaim, OwnedJobDirectory, ReadyLocalJob};
use crate::signals::SignalAction;
use crate::starter::{StarterConnection, StarterExecutable};
use crate::ui::reporter::{JobControl, Reporter};
use dc_client::replica::JobReplica;
use dc_job::grant_window::GrantWindow;
use dc_job::job::{Job, JobAction, JobEvent};
use dc_merge::MergePart;
use dc_model::job::GangLauncher;
use dc_model::syntax::shell::quoted;
use dc_model::wire::{FromStarter, StarterHello};
use dc_model::{Record, exit};
use dc_spool::progress::ProgressSlots;
use dc_spool::spool::Spool;
use dc_sys::files::OpenDir;
use dc_sys::mailbox::Mailbox;
use nix::poll::{PollFd, PollFlags};
use std::collections::{BTreeSet, VecDeque};
use std::os::fd::AsFd;
use std::time::Instant;

/// The name under which users' `DC_LOG` filters select this module's lines.
const LOG_TARGET: &str = "dcrun::run::backend::local";

/// A message queued for the local back end's next turn.
#[derive(Debug)]
enum LocalBackendMessage {
    Journal(journal::JournalThreadEvent),
    /// A synthetic starter report for a launch that dcrun refused.
    Refused(Box<FromStarter>),
}

impl From<journal::JournalThreadEvent> for LocalBackendMessage {
    fn from(event: journal::JournalThreadEvent) -> Self {
        Self::Journal(event)
    }
}

struct LocalBackend {
    reporter: Reporter,
    job: Job,
    hello: StarterHello,
    /// The job's directory; `None` once it is removed.
    spool: Option<Spool>,
    dir: OpenDir,
    named_spool: bool,
    /// The launcher for a gang's ranks.
    launcher: Option<GangLauncher>,

    events: VecDeque<JobEvent>,
    actions: Vec<JobAction>,
    records: Vec<(u64, Record)>,
    sync_now: bool,
    /// Whether journal syncs are skipped, because the job has succeeded and its directory is to be removed.
    discards_journal: bool,
    is_merge_due: bool,
    exit_status: Option<u8>,
    /// When the job ended.
    ended_at: Option<Instant>,

    /// The thread that writes the journal; `None` once the journal is closed.
    journal: Option<JournalThread>,
    /// Whether the journal has failed. Nothing more is accepted, and the job ends once nothing is running.
    journal_failed: bool,
    program: StarterExecutable,
    slots: ProgressSlots,
    starter: Option<StarterConnection>,
    /// The control group that the starter reported.
    cgroup: Option<dc_host::cgroup::group::JobCgroup>,
    messages: Vec<FromStarter>,
    mailbox: Mailbox<LocalBackendMessage>,
    notices: Vec<LocalBackendMessage>,

    window: GrantWindow,
    time_limit_ns: Option<u64>,
    /// When to kill a starter that has not obeyed the order to kill its ranks.
    starter_kill_deadline_ns: Option<u64>,
    /// Set inside an array's task, whose suspension does not count against the time limit.
    outer_pauses: Option<dc_sys::pauses::PauseDetector>,
    /// When a stopping job should have ended. A signal after that makes dcrun exit, whatever it is waiting for.
    stop_deadline_ns: Option<u64>,
    rebound_ranks: BTreeSet<u32>,
    claimed: HostClaim,
    neighbour_warning: neighbours::NeighbourWarningState,
    silences: silence::LocalSilences,
}

/// Runs a job on this machine and returns dcrun's exit status.
pub(crate) fn run_local_job(session: DcrunSession<'_>, ready: ReadyLocalJob) -> Result<u8, DcrunError> {
    let ReadyLocalJob {
        prepared,
        job,
        home: OwnedJobDirectory { spool, writer },
        starter,
        mut hello,
        named_spool,
        claimed,
    } = ready;
    // A worker is silent while it waits for items.
    if job.spec().options.items.is_none() {
        hello.host.silence_look_ms = dc_job::silence::look_interval_ms(job.spec().options.failure.stall_s);
    }
    let (slots, launcher) =
        (PredictionCores::local(job.spec()).concurrent_subtasks_max(), prepared.inputs.launcher.clone());
    let replica =
        JobReplica::for_local_job(job.shared_spec(), job.durable().clone(), job.cost_model().clone());
    let directory = Some(spool.path().to_owned());
    let mut prepared = prepared;
    let rerun_command = prepared.recording.take().and_then(|command| command.save(None));
    let start = RunSetup {
        rerun_command,
        prepared,
        replica,
        slots,
        hello: hello.clone(),
        directory,
        at_scheduler: None,
        is_resumable: true,
        is_attached: false,
    };
    event_loop::run_job_to_end(session, start, |mut reporter| {
        let mailbox = Mailbox::new()?;
        reporter.attach_output(starter.output);
        reporter.input = reporter.input.take().map(StdinForwarder::leave_unread_in_pipe);
        let journal = JournalThread::start(writer, mailbox.clone())?;
        let mut link = starter.link;
        link.send_hello(hello.clone());
        link.flush();
        let spec = job.spec();
        let node = JobEvent::HostInfo {
            host: spec.topology.host.clone(),
            cores: spec.topology.cores.len() as u32,
            usable: slots.saturating_mul(spec.needs.iter().map(|need| need.cores).max().unwrap_or(1)),
            predicted_ns: reporter.predicted_ns,
        };
        Ok(LocalBackend {
            window: GrantWindow::new(journal::GROUP_COMMIT_DELAY.as_nanos() as u64, slots),
            time_limit_ns: reporter
                .run_options
                .time_limit
                .map(|limit| u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX)),
            reporter,
            job,
            hello,
            dir: spool.dir().clone(),
            spool: Some(spool),
            named_spool,
            launcher,
            events: [JobEvent::Begin, node].into(),
            actions: Vec::new(),
            records: Vec::new(),
            sync_now: false,
            discards_journal: false,
            is_merge_due: false,
            exit_status: None,
            ended_at: None,
            journal: Some(journal),
            journal_failed: false,
            program: starter.program,
            slots: starter.slots,
            starter: Some(link),
            cgroup: None,
            messages: Vec::new(),
            mailbox,
            notices: Vec::new(),
            silences: silence::LocalSilences::default(),
            starter_kill_deadline_ns: None,
            outer_pauses: std::env::var_os("DC_ARRAY_TASK_ID")
                .map(|_| dc_sys::pauses::PauseDetector::start()),
            stop_deadline_ns: None,
            rebound_ranks: BTreeSet::new(),
            claimed,
            neighbour_warning: neighbours::NeighbourWarningState::default(),
        })
    })
}

impl Backend for LocalBackend {
    fn turn(&mut self) -> Option<LoopAction> {
        // Start the job before handling any input for it.
        self.process_events();
        self.handle_pending_messages();
        self.step_and_flush();
        if let Some(status) = self.exit_status {
            return Some(LoopAction::RunEnd(RunEnd::Job(status)));
        }
        self.warn_of_neighbours_if_due();
        if !self.is_merge_due {
            return None;
        }
        self.is_merge_due = false;
        Some(LoopAction::Merge)
    }

    fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) -> Option<u64> {
        fds.push(PollFd::new(self.mailbox.as_fd(), PollFlags::POLLIN));
        if let Some(link) = &self.starter {
            let out = if link.has_unsent() { PollFlags::POLLOUT } else { PollFlags::empty() };
            fds.push(PollFd::new(link.as_fd(), PollFlags::POLLIN | out));
        }
        let block_check_ns = dc_job::job::next_block_check(&self.job);
        [self.time_limit_ns, self.starter_kill_deadline_ns, block_check_ns].into_iter().flatten().min()
    }

    fn on_signal_action(&mut self, action: SignalAction, signal: u8) {
        let ends =
            matches!(action, SignalAction::Interrupt | SignalAction::Terminate(_) | SignalAction::KillNow);
        if !ends || self.stop_deadline_ns.is_none_or(|due| self.reporter.now_ns() < due) {
            self.apply_signal_action(action);
        } else if self.starter.is_some() && self.starter_kill_deadline_ns.is_none() {
            self.kill_now();
        } else {
            self.reporter.print("the job did not stop in time; dcrun exits");
            self.exit_status = Some(exit::SIGNAL_BASE.saturating_add(signal));
        }
    }

    fn locate_results(&mut self, _: &[MergePart]) -> ResultLocation {
        ResultLocation::InJobDirectory(self.dir.clone())
    }

    fn on_merged(&mut self, verdict: MergeVerdict) {
        self.events.push_back(match verdict {
            MergeVerdict::Merged(status) => JobEvent::MergeEnded { status },
            MergeVerdict::Refused(subtasks) => JobEvent::ResultsRefused { subtasks },
            MergeVerdict::Lost(subtasks) => JobEvent::ResultsLost { subtasks },
        });
    }

    fn resume_command(&self) -> String {
        format!("dcrun --resume {}", quoted(self.dir.path()))
    }

    fn list_subtasks_command(&self) -> String {
        format!("dcspool ls {}", quoted(self.dir.path()))
    }

    fn close(&mut self, status: u8) {
        self.on_job_ended(status);
    }

    fn drain_remaining_output(&mut self) -> OutputDrainState {
        self.drain_after_end()
    }

    fn finish(&mut self, status: Option<u8>) -> RunExitSummary {
        self.exit_summary(status.unwrap_or(exit::DC_ERROR))
    }

    fn into_reporter(self) -> Reporter {
        self.reporter
    }
}

impl LocalBackend {
    /// Runs the job's state machine on all queued events, then sends its messages to the starter and its records to the
    /// journal, in one write each.
    fn step_and_flush(&mut self) {
        self.process_events();
        self.forward_stdin_to_ranks();
        if let Some(link) = &mut self.starter {
            link.flush();
        }
        if let Some(journal) = self.journal.as_ref().filter(|_| !self.journal_failed) {
            journal.append(&mut self.records, std::mem::take(&mut self.sync_now));
        }
    }

    /// Runs the job's state machine on all queued events and performs its actions.
    fn process_events(&mut self) {
        while let Some(event) = self.events.pop_front() {
            let now = self.reporter.now_ns();
            tracing::debug!(target: LOG_TARGET, now, ?event);
            let mut actions = std::mem::take(&mut self.actions);
            self.job.step(now, event, &mut actions);
            for action in actions.drain(..) {
                tracing::trace!(target: LOG_TARGET, ?action);
                self.perform_action(action);
            }
            self.actions = actions;
        }
        if self.journal_failed && self.exit_status.is_none() && self.job.all_running().is_empty() {
            // The core waits for a record that will never be durable.
            self.exit_status = Some(exit::DC_ERROR);
        }
    }
}
