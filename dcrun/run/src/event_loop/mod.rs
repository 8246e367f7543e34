//! dcrun's event loop, over a back end: this machine or a cluster. The back end passes the job's records to the
//! reporter; signals, deadlines, the merge and the shutdown are handled here.

mod backend;
mod first_result;
mod learn;
mod merging;
mod partial;
mod requeue;
mod shutdown;
mod unmerged_results;

pub(crate) use backend::{
    Backend, LoopAction, MergeVerdict, OutputDrainState, ResultLocation, RunEnd, RunExitSummary,
};

use super::history::HistoryWriter;
use super::merge::MergeOutcome;
use super::notify::NotifyCommand;
use super::prepare::learned::KernelTimingStore;
use super::prepare::{JobSetupError, PreparedJob};
use super::request::{RunOptions, Verbosity};
use super::slurm_job;
use super::ui::reporter::{Reporter, ReporterMessage};
use super::ui::{reporter, show};
use super::usage_recorder::UsageRecorder;
use crate::console;
use crate::console::{EventFile, EventSink};
use crate::error::DcrunError;
use crate::messages;
use crate::process_env::ProcessEnv;
use crate::signals::SignalReceiver;
use crate::ui::reporter::items::ItemPumpHandle;
use dc_client::replica::JobReplica;
use dc_domain::file::DomainFile;
use dc_model::exit;
use dc_model::wire::StarterHello;
use dc_sys::mailbox::MAILBOX_RECHECK_INTERVAL;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Instant;

/// The state of this dcrun process that does not depend on the job.
pub struct DcrunSession<'a> {
    pub run_options: RunOptions,
    pub events: EventSink,
    pub at: &'a ProcessEnv,
    pub signals: SignalReceiver,
    pub started_at: Instant,
}

/// Opens the `--json` event stream. That empties its file, so the job's files must have been checked.
pub(crate) fn open_event_stream(session: DcrunSession<'_>) -> Result<DcrunSession<'_>, JobSetupError> {
    let events = match &session.run_options.json {
        None => return Ok(session),
        Some(None) => EventSink::Stderr,
        Some(Some(file)) => {
            let path = session.at.cwd.join(file);
            EventSink::File(
                EventFile::create(path.clone()).map_err(|source| JobSetupError::Events { path, source })?,
            )
        }
    };
    Ok(DcrunSession { events, ..session })
}

/// Everything needed to start a run of a job.
pub(crate) struct RunSetup {
    pub prepared: PreparedJob,
    pub replica: JobReplica,
    /// How many subtasks can run at once.
    pub slots: u32,
    /// The first message to the job's starters. A merge command gets the same environment.
    pub hello: StarterHello,
    /// The job's own directory, which holds its journal, if it has one.
    pub directory: Option<PathBuf>,
    /// In a cluster: the job id and the scheduler's address.
    pub at_scheduler: Option<(u64, String)>,
    /// Whether the job's checkpoints and results outlast this run.
    pub is_resumable: bool,
    /// Whether another command has submitted the job.
    pub is_attached: bool,
    /// The command that reruns the job, if its own has just been saved.
    pub rerun_command: Option<String>,
}

struct RunLoop<B> {
    backend: B,
    signals: SignalReceiver,
    hello: StarterHello,
    domain: Option<DomainFile>,
    learning: Option<KernelTimingStore>,
    log: Option<HistoryWriter>,
    first_result: first_result::FirstResultCheck,
    rerun_command: Option<String>,
    is_resumable: bool,
}

/// Prints the warnings about the job that the user should see before any rank starts.
pub(crate) fn print_startup_warnings(prepared: &PreparedJob, run_options: &RunOptions, is_resumable: bool) {
    let PreparedJob { record, prediction, .. } = prepared;
    if run_options.verbosity == Verbosity::Quiet {
        return;
    }
    prepared.warnings.iter().for_each(|text| messages::print_message(text));
    if let Some(plan) =
        prediction.plan.as_ref().filter(|_| prepared.has_costs && !show::failure::is_plain_job(record))
    {
        show::balance::balance_lines(plan, record.subtasks.len())
            .iter()
            .for_each(|text| messages::print_message(text));
    }
    let late = prediction.predicted_ns.and_then(|ns| {
        show::late::overrun_warning(ns, run_options.time_limit, slurm_job::time_left_from_env(), is_resumable)
    });
    late.iter().for_each(|text| messages::print_message(text));
}

/// Runs a job to its end on the back end that `make` creates. Returns dcrun's exit status.
///
/// # Errors
/// If a thread or descriptor cannot be created.
pub(crate) fn run_job_to_end<B: Backend>(
    session: DcrunSession<'_>,
    start: RunSetup,
    make: impl FnOnce(Reporter) -> std::io::Result<B>,
) -> Result<u8, DcrunError> {
    let DcrunSession { run_options, events, at, signals, started_at } = session;
    let RunSetup {
        prepared,
        replica: job,
        slots,
        hello,
        directory,
        at_scheduler,
        is_resumable,
        is_attached,
        rerun_command,
    } = start;
    print_startup_warnings(&prepared, &run_options, is_resumable);
    let begins_anew = crate::script_step::is_script_requeued(at)
        && !run_options.continues
        && !run_options.continues_in_rerun
        && prepared.account.next_run() <= 1;
    if begins_anew
        && prepared.record.expects_checkpoints_or_results()
        && run_options.verbosity > Verbosity::Quiet
    {
        messages::print_message(
            "the batch script was requeued, and this job starts from its beginning: with --continue DIR it keeps its \
             checkpoints and results",
        );
    }
    let PreparedJob {
        record,
        inputs,
        domain,
        prediction,
        account,
        has_costs: shows_report,
        stdin_buffer_bytes,
        ..
    } = prepared;
    let id = at_scheduler.as_ref().map(|(id, _)| *id);
    let spool = directory.clone().unwrap_or_default();
    let log = match run_options.step {
        Some(_) => None,
        None => {
            HistoryWriter::record_start(&record, &spool, id.filter(|_| directory.is_none()), is_attached, at)
        }
    };
    let _page = if run_options.web {
        Some(super::web::show(directory.as_deref(), at_scheduler.as_ref()))
    } else {
        None
    };
    let records_usage = log.is_some() && id.is_none();
    let usage_recorder = if records_usage { Some(UsageRecorder::new(&record, slots, at)) } else { None };
    let notify = NotifyCommand::new(&run_options, &record, id);
    let stdin = (inputs.stdin, stdin_buffer_bytes);
    let predicted_ns = prediction.predicted_ns;
    let parts = reporter::ReporterSetup {
        record,
        job,
        run_options,
        events,
        started_at,
        slots,
        account,
        shows_report,
        stdin,
        predicted_ns,
    };
    let with_items = |mut reporter: Reporter| {
        reporter.items = ItemPumpHandle::start(&reporter, directory.as_deref())?;
        reporter.usage_recorder = usage_recorder.flatten();
        make(reporter)
    };
    let mut backend =
        Reporter::start(parts).and_then(with_items).map_err(JobSetupError::system("begin the run"))?;

    let reporter = backend.reporter();
    prediction.plan.iter().for_each(|plan| reporter.report_plan(plan));
    reporter
        .report_job_start(&spool.to_string_lossy(), at_scheduler.as_ref().map(|(id, place)| (*id, &**place)));

    let mut run = RunLoop {
        backend,
        signals,
        hello,
        domain,
        learning: prediction.learning,
        log,
        first_result: Default::default(),
        rerun_command,
        is_resumable,
    };
    let finish = run.run_until_finished();
    let kept_results =
        if matches!(finish, RunEnd::Job(exit::OK)) { run.keep_unmerged_results() } else { None };
    let notify = notify.filter(|_| matches!(finish, RunEnd::Job(_)));
    let reporter = run.backend.reporter();
    let requeues = reporter.is_requeue_due;
    let of_job = reporter.job.end_state();
    let mut status = run.shut_down(finish);
    if let Some(results) = kept_results {
        status = results.announce(status);
    }
    if requeues && status != exit::OK && requeue::should_requeue(&spool, at) {
        requeue::requeue_script(at);
    } else if let Some(notify) = notify {
        notify.run_and_report(status, of_job);
    }
    Ok(status)
}

impl<B: Backend> RunLoop<B> {
    fn run_until_finished(&mut self) -> RunEnd {
        loop {
            match self.backend.turn() {
                Some(LoopAction::RunEnd(finish)) => return finish,
                Some(LoopAction::Merge) => self.start_merge(None),
                Some(LoopAction::MergePartially) => {
                    let status = self.merge_partial();
                    self.backend.on_merged(MergeVerdict::Merged(status));
                    self.backend.reporter().detach_status = Some(status);
                }
                None => {}
            }
            self.first_result.update(&mut self.backend, self.domain.as_ref());
            let connector = self.backend.node_connector();
            reporter::items::update_item_pump(self.backend.reporter(), connector);
            self.update_x11_tunnels();
            self.wait_for_events();
            self.handle_thread_messages().into_iter().for_each(|end| self.on_merged(end));
            while let Some(signal) = self.signals.next() {
                let action = self.backend.reporter().on_signal(signal);
                self.backend.on_signal_action(action, signal);
            }
            reporter::poll_time_limit(&mut self.backend);
            reporter::poll_srun_step(&mut self.backend);
            if let Some(due) = self.backend.reporter().poll_timers() {
                self.backend.refresh_progress();
                self.backend.reporter().report_progress(due);
            }
        }
    }

    fn update_x11_tunnels(&mut self) {
        let step = self.backend.reporter().run_options.step.as_ref();
        let Some(forwarding) = step.and_then(|step| step.x11.clone()) else { return };
        let Some(connector) = self.backend.node_connector() else { return };
        let Reporter { x11_tunnels, job, record, .. } = self.backend.reporter();
        x11_tunnels.update(&forwarding, &connector, job, record.uuid);
    }

    /// Waits for input of any kind, or for the next deadline.
    fn wait_for_events(&mut self) {
        let reporter = self.backend.reporter();
        let now_ns = reporter.now_ns();
        let front_due_ns = reporter.next_deadline_ns();
        let mailbox = reporter.mailbox.clone();
        let mut fds =
            [mailbox.as_fd(), self.signals.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN)).to_vec();
        let due_ns = self.backend.add_poll_fds(&mut fds).into_iter().chain(front_due_ns).min();
        let mut wait_ms = MAILBOX_RECHECK_INTERVAL.as_millis() as u64;
        if let Some(due_ns) = due_ns {
            wait_ms = wait_ms.min(due_ns.saturating_sub(now_ns).div_ceil(1_000_000));
        }
        // Errors such as EINTR are ignored: all inputs are checked next.
        let _ = poll(&mut fds, PollTimeout::from(u16::try_from(wait_ms).unwrap_or(u16::MAX)));
    }

    /// Handles messages from other threads. Returns the merge's outcome, if it is among them.
    fn handle_thread_messages(&mut self) -> Option<MergeOutcome> {
        let (mut notices, mut merged) = (Vec::new(), None);
        self.backend.reporter().mailbox.drain(&mut notices);
        for notice in notices {
            let reporter = self.backend.reporter();
            match notice {
                ReporterMessage::Console(console::ConsoleEvent::OutputEnded) => reporter.on_output_ended(),
                ReporterMessage::Console(console::ConsoleEvent::StdoutFailed(error)) => {
                    let reason = reporter.on_stdout_failed(&error);
                    reason.into_iter().for_each(|reason| self.backend.stop(reason));
                }
                ReporterMessage::Input(read) => {
                    let problems = reporter.input.as_mut().and_then(|input| input.on_read(read));
                    problems.into_iter().for_each(|text| reporter.print(text));
                }
                ReporterMessage::Items(event) => {
                    if let Some(request) = reporter::items::on_pump_event(&mut self.backend, event) {
                        self.backend.limit_ranks(request);
                    }
                }
                ReporterMessage::Gathered(gathered) => reporter.report_gather(&gathered),
                ReporterMessage::Notice(text) => reporter.print(text),
                ReporterMessage::Merged(end) => merged = Some(end),
            }
        }
        merged
    }
}
