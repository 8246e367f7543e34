//! The starter's event loop. [`Starter`] owns the components, hands each event to those that it concerns, and carries
//! out what they ask for. Only this folder sees all of them: the rules and the state of a single subject belong in its
//! component.

mod attempts;
mod children;
mod gang;
mod launches;
mod lease;
mod messages;
mod overdue_blocks;
mod poll;
mod saves;
mod sessions;
mod shutdown;
mod stops;
mod workers;

use crate::attempt::admission::LaunchAdmission;
use crate::attempt::block_times::BlockTimeLog;
use crate::attempt::leftovers::LeftoverProcesses;
use crate::attempt::outcome::set_last_checkpoint;
use crate::attempt::pending::PendingLaunches;
use crate::attempt::reaper::Reaper;
use crate::attempt::script::BatchScriptState;
use crate::attempt::stopping::check_suspended_wrappers;
use crate::attempt::time_limit;
use crate::attempt::unexpected_mpi::{MpiLibraryWatch, check_for_mpi_library};
use crate::checkpoint_files::lookups::CheckpointLookups;
use crate::control::connection::{ClientRefused, ControlLinkArgs, ControlLinkEvent};
use crate::control::inherited_fds::InheritedFds;
use crate::control::socket::{ClientGone, ControlSocket};
use crate::exec_session::ExecSessions;
use crate::footprint::{Aftermath, FootprintWatch};
use crate::gang::{FenceContributions, LocalGang};
use crate::helper_events::{HelperEvent, SilenceEvent};
use crate::job::StarterJob;
use crate::persistent_worker::PersistentWorkers;
use crate::rank_io::RankIo;
use crate::rank_io::output_socket::OutputSocket;
use crate::resources::{JobCgroups, cpu_binding};
use crate::restart_files::RestartFileWatches;
use crate::serve::ServingState;
use crate::silence::SilenceWatch;
use crate::table::AttemptTable;
use crate::table::state_machine::{AttemptEvent, AttemptState};
use crate::timers::{StarterTimer, StarterTimers};
use crate::usage::{UsageSampler, report_sample};
use dc_host::launch::ProcessLauncher;
use dc_model::wire::FromStarter;
use dc_sys::pauses::PauseDetector;
use messages::MessageBatchOutcome;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Maximum number of processes launched in one iteration of the event loop: each launch blocks the loop until the exec
/// is done.
const LAUNCHES_PER_ITERATION_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StarterExitReason {
    /// dcrun sent `Bye`, and all reports and output are delivered.
    Finished,
    /// dcrun asked to kill everything.
    KillAll,
    /// The lease expired, or the client sent `Close`.
    Closed,
}

#[derive(Debug)]
pub struct Starter {
    // Components get the fields of this first group as arguments.
    control: ControlSocket,
    /// Set by the first `Hello`. There are no attempts before that.
    job: Option<StarterJob>,
    table: AttemptTable,
    timers: StarterTimers,
    launcher: ProcessLauncher,
    /// The progress file. Stays open because ranks open it through this process's /proc entry.
    progress: OwnedFd,

    /// Set in a serving starter, which outlives its clients.
    serve: Option<Box<ServingState>>,
    admission: LaunchAdmission,
    pending: PendingLaunches,
    io: RankIo,
    cgroups: JobCgroups,
    reaper: Reaper,
    leftovers: LeftoverProcesses,
    /// The ranks of an MPI job, and their launcher.
    gang: Option<LocalGang>,
    fences: FenceContributions,
    lookups: CheckpointLookups,
    file_watches: RestartFileWatches,
    scripts: BatchScriptState,
    workers: PersistentWorkers,
    exec_sessions: ExecSessions,
    sampler: UsageSampler,
    silence: SilenceWatch,
    footprints: FootprintWatch,
    mpi_libraries: MpiLibraryWatch,
    block_times: BlockTimeLog,
    /// Set in a private starter with time limits. It is suspended with the task or the Slurm job that it runs in.
    outer_pauses: Option<PauseDetector>,
    /// The highest number of a signal so far. dcsched repeats a signal if it has missed the answer.
    last_signal_number: u64,
}

/// Runs a private starter on the descriptors that it has inherited from dcrun.
pub fn serve_dcrun() -> ExitCode {
    let starter = InheritedFds::take().and_then(|InheritedFds { control, output, progress }| {
        let control = ControlSocket::new(Some(control));
        let output = OutputSocket::new(Some(output), 0);
        Starter::new(control, output, progress)
    });
    match starter {
        Ok(starter) => {
            starter.run_event_loop_in_thread();
            ExitCode::SUCCESS
        }
        Err(error) => {
            let _ = writeln!(
                io::stderr(),
                "dcrun: the starter cannot start: {error}; it is meant to be started by dcrun"
            );
            ExitCode::from(dc_model::exit::DC_ERROR)
        }
    }
}

impl Starter {
    pub fn new(control: ControlSocket, output: OutputSocket, progress: OwnedFd) -> io::Result<Self> {
        let reaper = Reaper::new()?;
        Ok(Self {
            control,
            job: None,
            table: AttemptTable::default(),
            timers: StarterTimers::default(),
            launcher: ProcessLauncher::new()?,
            progress,
            serve: None,
            admission: LaunchAdmission::default(),
            pending: PendingLaunches::default(),
            io: RankIo::new(output)?,
            cgroups: JobCgroups::default(),
            reaper,
            lookups: CheckpointLookups::new()?,
            leftovers: LeftoverProcesses::new(),
            gang: None,
            fences: FenceContributions::default(),
            file_watches: RestartFileWatches::default(),
            scripts: BatchScriptState::default(),
            workers: PersistentWorkers::default(),
            exec_sessions: ExecSessions::default(),
            sampler: UsageSampler::default(),
            silence: SilenceWatch::default(),
            footprints: FootprintWatch::default(),
            mpi_libraries: MpiLibraryWatch::default(),
            block_times: BlockTimeLog::default(),
            outer_pauses: None,
            last_signal_number: 0,
        })
    }

    /// Makes this a starter that outlives its clients.
    pub fn start_serving(&mut self, serve: ServingState) {
        self.serve = Some(Box::new(serve));
    }

    /// Runs the event loop in a thread of its own, which is the parent of everything it launches. Orphans are
    /// reparented to the process's first thread, so that its list of children contains only them.
    pub fn run_event_loop_in_thread(mut self) {
        let run = move || {
            let reason = loop {
                match self.run_iteration() {
                    Ok(None) => {}
                    Ok(Some(reason)) => break reason,
                    Err(ClientGone) => break StarterExitReason::Closed,
                }
            };
            self.shut_down(reason);
        };
        std::thread::scope(|scope| scope.spawn(run).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }

    /// One iteration of the event loop: waits for events and handles them.
    fn run_iteration(&mut self) -> Result<Option<StarterExitReason>, ClientGone> {
        let has_more_messages = match self.on_control_messages() {
            Ok(MessageBatchOutcome::Exit(reason)) => return Ok(Some(reason)),
            Ok(MessageBatchOutcome::All) => false,
            Ok(MessageBatchOutcome::Partial) => true,
            Err(ClientRefused(refusal_reason)) => {
                let args = ControlLinkArgs { refusal_reason, new_connection: None };
                self.on_control_link_event(ControlLinkEvent::Refused, args);
                false
            }
        };
        self.launch_waiting_attempts();
        let now = Instant::now();
        let has_received_bye = self.control.has_received_bye();
        if self.control.has_unsent_bytes() && (self.control.batching().is_due(now) || has_received_bye) {
            self.control.flush();
        }
        let output = self.io.socket_mut();
        if output.has_unsent_bytes() && (output.batching().is_due(now) || has_received_bye) {
            output.flush();
        }
        if self.io.is_idle() && self.io.socket().is_empty() {
            self.file_watches.on_output_delivered();
        }
        if let Some(reason) = self.exit_reason() {
            return Ok(Some(reason));
        }
        if !self.table.is_empty() {
            self.reaper.watch_for_oom_kills();
        }
        let timeout = if has_more_messages { Some(Duration::ZERO) } else { self.time_until_due(now) };
        let ready = self.poll_descriptors(timeout)?;

        if ready.output {
            self.io.socket_mut().receive();
        } else if ready.reader_gone {
            self.io.socket_mut().on_reader_gone();
        }
        if ready.signals || self.reaper.reap_at().is_some() {
            self.on_signals();
        }
        if ready.helper_events {
            for event in self.lookups.helper_events.take() {
                self.on_helper_event(event);
            }
        }
        let now = Instant::now();
        // A pause may begin at any instruction, so it is looked for after the clock was read for the timers.
        if let Some(detector) = &mut self.outer_pauses
            && let Some(length) = detector.take_pause()
        {
            time_limit::credit_pause(&mut self.table, length);
        }
        while let Some(timer) = self.timers.pop_due(now) {
            self.on_timer(timer, now);
        }
        if let Some(job) = &self.job {
            let mut finder = self.leftovers.finder(job, self.gang.as_ref());
            self.sampler.request_due_samples(now, &mut finder, job, &self.table);
        }
        if ready.gang {
            self.on_gang_sockets_readable();
        }
        if ready.persistent_workers {
            self.on_workers_ready();
        }
        if ready.pipes {
            self.io.read_pipes();
        }
        // Messages already received are handled before more are read.
        if ready.control && !has_more_messages && self.control.receive().is_err() {
            self.on_control_link_event(ControlLinkEvent::Lost, ControlLinkArgs::default());
        }
        if ready.serve {
            self.on_serve_ready();
            if let Some(socket) = self.exec_sessions.accept() {
                self.on_exec_session(&socket, None);
            }
        }
        Ok(None)
    }

    fn exit_reason(&mut self) -> Option<StarterExitReason> {
        let is_idle = self.table.is_empty()
            && self.io.is_idle()
            && self.gang.is_none()
            && self.admission.pending_launches().next().is_none();
        let output = self.io.socket();
        let may_drop_output = matches!(&self.serve, Some(serve) if serve.may_drop_output());
        let is_output_done = output.is_empty() || may_drop_output && output.socket().is_none();
        if self.control.has_received_bye() && is_idle && is_output_done && self.control.is_all_acknowledged()
        {
            return Some(StarterExitReason::Finished);
        }
        if self.should_exit_without_lease(is_idle) { Some(StarterExitReason::Closed) } else { None }
    }

    fn on_timer(&mut self, timer: StarterTimer, now: Instant) {
        let Some(job) = &mut self.job else { return };
        let Self { table, control, timers, .. } = self;
        match timer {
            StarterTimer::Grace(key) => self.on_attempt_event(key, AttemptEvent::GraceOver),
            StarterTimer::HalfGrace(key) => self.on_attempt_event(key, AttemptEvent::HalfGraceOver),
            StarterTimer::TimeLimit(key) => self.on_time_limit_reached(key),
            StarterTimer::WorkerWaitTimeout(key) => self.workers.dismiss(table, key),
            StarterTimer::CreateCgroup => self.enter_job_cgroup(),
            StarterTimer::CheckCheckpoint(request) => self.poll_checkpoint_request(request, now),
            StarterTimer::SaveEnds(seq) => {
                if let Some(serve) = &mut self.serve {
                    serve.save_end_reports(seq, table, control);
                }
            }
            StarterTimer::Gang(serial, deadline) => {
                if self.with_gang(|gang, effects| gang.on_deadline(serial, deadline, effects)) == Some(true) {
                    self.finish_gang_if_done();
                }
            }
            StarterTimer::CheckBinding(key) => cpu_binding::check(table, key, now, job, control, timers),
            StarterTimer::CheckKilled => {
                let reports = self.leftovers.check_killed(job, table, timers);
                if self.serve.is_some() {
                    for report in &reports {
                        control.send(report);
                    }
                }
            }
            StarterTimer::CheckMpiLibraries(key) => check_for_mpi_library(table, key, now, timers),
            StarterTimer::CheckLeftovers(key) => self.check_leftovers(key, now),
            StarterTimer::CheckWrappers(key) => check_suspended_wrappers(table, key, now, timers),
            StarterTimer::LookForLife => {
                let mut finder = self.leftovers.finder(job, self.gang.as_ref());
                self.silence.look_for_life(&mut finder, &self.io, job, table, control, timers);
            }
            StarterTimer::Footprint(writer) => {
                let is_all_reaped = self.gang.is_none() && self.leftovers.are_all_reaped();
                let aftermath = Aftermath { is_all_reaped, has_output: self.io.has_output() };
                for key in self.footprints.poll(writer, aftermath, &job.helper_events, table, timers) {
                    self.finish_outcome(key);
                }
            }
            StarterTimer::PipeDrainTimeout(stream) => self.io.on_pipe_timeout(stream),
            StarterTimer::ThreadDrainTimeout(key) => {
                if self.io.on_drain_timeout(key, now, table, control, timers) {
                    self.finish_outcome(key);
                }
            }
        }
    }

    /// Handles an event from one of the job's helper threads.
    fn on_helper_event(&mut self, event: HelperEvent) {
        let Some(job) = &self.job else { return };
        let Self { table, control, timers, .. } = self;
        match event {
            HelperEvent::Picked { key, origin } => {
                if let Some(entry) = table.get_mut(key) {
                    entry.restart_checkpoint = origin;
                }
                if !self.file_watches.start(&[key], self.gang.as_ref(), job, table, control) {
                    self.on_attempt_event(key, AttemptEvent::Picked);
                }
            }
            HelperEvent::RestartFiles(key, event) => self.on_watcher_event(key, event),
            HelperEvent::SetPart { attempt, part } => {
                self.with_gang(|gang, effects| gang.send_safe_set_contribution(attempt, &part, effects));
            }
            HelperEvent::PickedSets(sets) => {
                self.with_gang(|gang, effects| gang.on_restart_sets_found(sets, effects));
            }
            HelperEvent::LastCheckpoint { key, checkpoint, age } => {
                if let Some(entry) = table.get_mut(key) {
                    set_last_checkpoint(entry, checkpoint, age);
                }
                self.on_attempt_event(key, AttemptEvent::Found);
            }
            HelperEvent::Drained { key, failed } => {
                if self.io.on_drained(key, failed, table, control)
                    && table.state(key) == AttemptState::Looking
                {
                    self.finish_outcome(key);
                }
            }
            HelperEvent::InputConsumed { key, at } => self.io.request_input(key, at, table, control),
            HelperEvent::BlockExamined { has_changes: true, .. } => {}
            HelperEvent::BlockExamined { key, has_changes: false } => self.kill_block_if_nothing_written(key),
            HelperEvent::WriteSearchDone { writer, deadline, footprint } => {
                for key in self.footprints.on_search_done(writer, deadline, footprint, table) {
                    self.finish_outcome(key);
                }
            }
            HelperEvent::Sampled(result) => {
                if let Some(sample) = self.sampler.on_sampled(result, table) {
                    report_sample(sample, job, control);
                }
            }
            HelperEvent::Silence(SilenceEvent::Probed(result)) => {
                self.silence.on_probed(result, job, table, control, timers)
            }
            HelperEvent::Silence(SilenceEvent::StacksTaken(ranks, stacks)) => {
                control.send(&FromStarter::Stacks { ranks, stacks })
            }
            HelperEvent::Silence(SilenceEvent::StacksSaved(ranks, order, place)) => {
                self.kill_stalled(ranks, &order, &place)
            }
            HelperEvent::Notice(text) => control.send_notice(text),
        }
    }
}
