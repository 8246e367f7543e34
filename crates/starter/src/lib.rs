//! The starter: one process per job, parent of the ranks, owner of their pipes and process groups. It runs
//! one loop in one thread; work that may block (the spool) is done by helper threads. When dcrun's end of the
//! control socket closes, the starter kills everything it ever launched, and exits. A serving starter
//! (`serve`) lives until its lease ends instead.

mod attempt;
pub mod checkpoint;
pub mod client;
pub mod container;
mod control;
mod entry;
pub mod exec_session;
mod footprint;
mod gang;
mod inside_slurm;
mod items;
mod job;
pub mod launch;
mod named_enum;
mod persistent_worker;
mod pmix;
mod resources;
pub mod restart_files;
mod serve;
mod shim;
mod shm_files;
mod shutdown;
mod silence;
pub mod spawn;
pub mod stdio;
mod timers;
pub mod transfer;
mod usage;

use attempt::orphans::OrphanTracker;
use attempt::state_machine::AttemptEvent;
use checkpoint::lookups::CheckpointLookups;
use control::batching::SendBatching;
use control::inherited_fds::InheritedFds;
pub use control::inherited_fds::{CONTROL_FD, OUTPUT_FD, PROGRESS_FD};
use control::socket::{ClientGone, ControlSocket};
use dc_host::cgroup::group::JobCgroup;
use dc_host::launch::ProcessLauncher;
pub use entry::{STARTER_ROLE_ARG, main};
pub use gang::{STEP_FAILED_NOTICE, read_open_mpi_parameters};
use job::StarterJob;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use resources::oom::OomDetector;
pub use serve::serve;
use stdio::drains::OutputDrains;
use stdio::output_socket::OutputSocket;
use stdio::stdin_feeds::StdinFeeds;

pub use silence::orders::is_silence_notice;

/// Whether a notice is shown even with `-q`, because the job may exit with status 0 without having done its work.
#[must_use]
pub fn is_urgent_notice(notice: &str) -> bool {
    notice == launch::unexpected_mpi::UNEXPECTED_MPI_NOTICE
        || notice.starts_with(gang::SPAWN_FAILED_NOTICE)
        || notice.contains(attempt::leftovers::KILLED_READER_NOTICE)
        || restart_files::is_urgent_notice(notice)
}

/// The starter's lease state machine and report log, exported for the cluster simulator.
pub mod rules {
    pub use super::serve::lease::{
        REPORT_RETENTION_LEASES, StarterLeaseAction, StarterLeaseEvent, StarterLeaseState, transition,
    };
    pub use crate::control::report_log::ReportLog;
}
use attempt::table::{AttemptKey, AttemptTable};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use stdio::pipes::OutputPipes;
use timers::StarterTimers;

/// Maximum number of processes launched in one iteration of the event loop: each launch blocks the loop until the exec
/// is done.
const LAUNCHES_PER_ITERATION_MAX: usize = 4;

/// Polling interval for prelaunched processes that are about to exec.
const EXEC_POLL_INTERVAL: Duration = Duration::from_millis(5);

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
struct Starter {
    control: ControlSocket,
    link: control::connection::ControlLinkArgs,
    admission: attempt::admission::LaunchAdmission,
    /// The job description, kept to compare a repeated `Hello` with.
    hello: Option<dc_model::wire::StarterHello>,
    output: OutputSocket,
    /// The progress file. Stays open because ranks open it through this process's /proc entry.
    progress: OwnedFd,
    signals: SignalFd,
    /// Ended children are not reaped before this time, because Slurm may be signalling all processes.
    reap_at: Option<Instant>,
    rank_mask: SigSet,
    launcher: ProcessLauncher,
    streams: OutputPipes,
    drains: OutputDrains,
    feeds: StdinFeeds,
    table: AttemptTable,
    timers: StarterTimers,
    lookups: CheckpointLookups,
    file_watches: restart_files::RestartFileWatches,
    block_times: attempt::block_times::BlockTimeLog,
    orphans: OrphanTracker,
    killed: attempt::unkillable::KilledProcesses,
    /// Set in a serving starter.
    shm_watch: Option<shm_files::ShmFileWatch>,
    sampler: usage::UsageSampler,
    silence: silence::SilenceWatch,
    /// Set while attempts of a job that protects its files run.
    write_watch: Option<footprint::FileWriteWatch>,
    scripts: attempt::script::BatchScriptState,
    exec_sessions: exec_session::ExecSessions,
    persistent_workers: persistent_worker::PersistentWorkers,
    job: Option<StarterJob>,
    container: Option<container::JobContainer>,
    setuid_warning: container::SetuidWarning,
    /// Detects OOM kills; set once the first rank is launched.
    oom_detector: Option<OomDetector>,
    /// The control group of everything the starter launches, once it is created.
    group: Option<JobCgroup>,
    confinement: Option<resources::rank_cgroups::RankConfinement>,
    /// The ranks of an MPI job, and their launcher.
    gang: Option<gang::LocalGang>,
    gang_count: u64,
    fence_parts: gang::FenceContributions,
    has_received_bye: bool,
    /// Whether ranks are bound to their CPUs. If not, the CPUs only appear in their environment.
    binds_cpus: bool,
    /// Ranks are stopped by SIGSTOP, because dcrun is stopped by its terminal.
    is_frozen: bool,
    /// How many notices about idle leftover processes were sent.
    leftover_notice_count: u32,
    has_watched_for_mpi: bool,
    launcher_watch: footprint::MpiLauncherWatch,
    /// Attempts whose predecessor has ended. They are launched once its leftover processes are killed.
    unblocked_attempts: Vec<AttemptKey>,
    /// Attempts deferred by the limit on open files.
    deferred_launches: launch::fd_budget::FdWaitQueue,
    /// Prelaunched attempts that were released and are about to exec.
    awaiting_exec: Vec<AttemptKey>,
    /// Set in a serving starter, which outlives its clients.
    serve: Option<Box<serve::ServingState>>,
}

fn serve_dcrun() -> ExitCode {
    match Starter::from_inherited_fds() {
        Ok(starter) => {
            starter.run_event_loop_in_thread();
            ExitCode::SUCCESS
        }
        Err(e) => {
            let mut stderr = io::stderr();
            let _ =
                writeln!(stderr, "dcrun: the starter cannot start: {e}; it is meant to be started by dcrun");
            ExitCode::from(dc_model::exit::DC_ERROR)
        }
    }
}

impl Starter {
    fn from_inherited_fds() -> io::Result<Self> {
        let InheritedFds { control, output, progress } = InheritedFds::take()?;
        Self::new(ControlSocket::new(Some(control)), OutputSocket::new(Some(output), 0), progress)
    }

    fn new(control: ControlSocket, output: OutputSocket, progress: OwnedFd) -> io::Result<Self> {
        // Signals from a terminal, or for the whole job, are handled by dcrun; `read_signals` has the exceptions.
        let rank_mask = SigSet::thread_get_mask()?;
        let all = SigSet::all();
        all.thread_block()?;
        let signals = SignalFd::with_flags(&all, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        // setsid fails if dcrun has already created the session.
        let _ = nix::unistd::setsid();
        nix::sys::prctl::set_child_subreaper(true)?;
        Ok(Self {
            control,
            link: control::connection::ControlLinkArgs::default(),
            admission: attempt::admission::LaunchAdmission::default(),
            hello: None,
            output,
            progress,
            signals,
            reap_at: None,
            rank_mask,
            launcher: ProcessLauncher::new()?,
            streams: OutputPipes::new()?,
            drains: OutputDrains::default(),
            feeds: StdinFeeds::default(),
            table: AttemptTable::default(),
            timers: StarterTimers::default(),
            lookups: CheckpointLookups::new()?,
            file_watches: restart_files::RestartFileWatches::default(),
            block_times: attempt::block_times::BlockTimeLog::default(),
            orphans: OrphanTracker::new(),
            killed: Default::default(),
            shm_watch: None,
            sampler: usage::UsageSampler::default(),
            silence: silence::SilenceWatch::default(),
            write_watch: None,
            scripts: attempt::script::BatchScriptState::default(),
            exec_sessions: exec_session::ExecSessions::default(),
            persistent_workers: persistent_worker::PersistentWorkers::default(),
            job: None,
            container: None,
            setuid_warning: container::SetuidWarning::default(),
            oom_detector: None,
            group: None,
            confinement: None,
            gang: None,
            gang_count: 0,
            fence_parts: gang::FenceContributions::default(),
            has_received_bye: false,
            binds_cpus: true,
            is_frozen: false,
            leftover_notice_count: 0,
            has_watched_for_mpi: false,
            launcher_watch: footprint::MpiLauncherWatch::default(),
            unblocked_attempts: Vec::new(),
            deferred_launches: launch::fd_budget::FdWaitQueue::default(),
            awaiting_exec: Vec::new(),
            serve: None,
        })
    }

    /// Runs the event loop in a thread of its own, which is the parent of everything it launches. Orphans are
    /// reparented to the process's first thread, so that its list of children contains only them.
    fn run_event_loop_in_thread(self) {
        std::thread::scope(|scope| scope.spawn(move || self.run_event_loop()).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }

    fn run_event_loop(mut self) {
        let ending = loop {
            match self.run_iteration() {
                Ok(None) => {}
                Ok(Some(ending)) => break ending,
                Err(ClientGone) => break StarterExitReason::Closed,
            }
        };
        let is_all_gone = self.kill_all_processes();
        self.confinement.take().into_iter().for_each(|confinement| confinement.groups.remove());
        match ending {
            StarterExitReason::Finished => {
                if let Some(job) = self.job.take() {
                    job.pruner.finish();
                }
                if self.is_serving() {
                    self.remove_job_cgroup();
                }
            }
            StarterExitReason::Closed => {
                self.flush_output_files();
                self.remove_job_cgroup();
            }
            StarterExitReason::KillAll => {
                self.report_all_killed();
            }
        }
        self.container = None;
        self.remove_tmpdirs();
        self.exec_sessions.close_display();
        // If processes are left, the socket and lock files stay: whoever finds them looks for leftovers.
        if let Some(serve) = self.serve.take().filter(|_| is_all_gone) {
            serve.close();
        }
    }

    /// One iteration of the event loop: waits for events and handles them.
    fn run_iteration(&mut self) -> Result<Option<StarterExitReason>, ClientGone> {
        let more = match self.on_control_messages() {
            Ok(MessageBatchOutcome::Exit(ending)) => return Ok(Some(ending)),
            Ok(MessageBatchOutcome::All) => false,
            Ok(MessageBatchOutcome::Partial) => true,
            Err(ClientGone) => {
                self.on_control_link_event(control::connection::ControlLinkEvent::Refused);
                false
            }
        };
        self.launch_deferred();
        // An attempt's leftover processes are killed before its end is reported to dcrun.
        while self.orphans.take_scan_request() {
            self.scan_orphans();
        }
        while let Some(key) = self.unblocked_attempts.pop() {
            self.on_attempt_event(key, AttemptEvent::Freed);
        }
        self.launch_fd_waiters();
        self.poll_pending_execs();
        let now = Instant::now();
        let (control, output) = (self.control.batching(), self.output.batching());
        if self.control.has_unsent_bytes() && (control.is_due(now) || self.has_received_bye) {
            self.control.flush();
        }
        if self.output.has_unsent_bytes() && (output.is_due(now) || self.has_received_bye) {
            self.output.flush();
        }
        let all_over = self.table.is_empty()
            && self.streams.is_empty()
            && self.drains.is_empty()
            && self.gang.is_none()
            && self.admission.pending_launches().next().is_none();
        let is_output_done = self.output.is_empty() || self.is_output_abandoned();
        if self.has_received_bye && all_over && is_output_done && self.control.is_all_acknowledged() {
            return Ok(Some(StarterExitReason::Finished));
        }
        if let Some(ending) = self.lease_exit_reason(all_over) {
            return Ok(Some(ending));
        }
        if self.oom_detector.is_none() && !self.table.is_empty() {
            self.oom_detector = Some(OomDetector::watch());
        }
        let waits = [
            self.timers.time_until_next(now),
            self.sampler.time_until_due(now),
            self.control.batching().time_until_due(now),
            self.output.batching().time_until_due(now),
            (!self.awaiting_exec.is_empty() && !self.is_frozen).then_some(EXEC_POLL_INTERVAL),
            self.reap_at.map(|at| at.saturating_duration_since(now)),
            self.has_no_lease_or_client().then_some(serve::SOCKET_CHECK_INTERVAL),
        ];
        let timeout = if more { Some(Duration::ZERO) } else { waits.into_iter().flatten().min() };
        let ready = self.poll_descriptors(timeout)?;
        if ready.output {
            self.output.receive();
        } else if ready.reader_gone {
            self.output.on_reader_gone();
        }
        if ready.signals || self.reap_at.is_some() {
            self.on_signals();
        }
        if ready.helper_events {
            self.on_helper_events();
        }
        let now = Instant::now();
        while let Some(timer) = self.timers.pop_due(now) {
            self.on_timer(timer, now);
        }
        self.request_due_samples(now);
        if ready.gang {
            self.on_gang_sockets_readable();
        }
        if ready.persistent_workers {
            self.on_workers_ready();
        }
        if ready.pipes {
            self.streams.on_readable(&mut self.output);
        }
        // Messages already received are handled before more are read.
        if ready.control && !more && self.control.receive().is_err() {
            self.on_control_link_event(control::connection::ControlLinkEvent::Lost);
        }
        if ready.serve {
            self.on_serve_ready();
            self.accept_exec_session();
        }
        Ok(None)
    }

    /// Waits in poll(2) for any of the starter's descriptors. A timeout of zero means that received control messages
    /// are still unhandled: then no more are read from the socket.
    fn poll_descriptors<'a>(&'a self, timeout: Option<Duration>) -> Result<ReadyDescriptors, ClientGone> {
        let readable = PollFlags::POLLIN;
        let mut control = PollFlags::empty();
        // poll(2) reports a hangup whatever events are requested.
        control.set(PollFlags::POLLIN, timeout != Some(Duration::ZERO));
        let is_stuck =
            |waits: bool, batching: SendBatching| waits && batching.time_until_due(Instant::now()).is_none();
        control.set(PollFlags::POLLOUT, is_stuck(self.control.has_unsent_bytes(), self.control.batching()));
        let mut output = PollFlags::empty();
        output.set(PollFlags::POLLOUT, is_stuck(self.output.has_unsent_bytes(), self.output.batching()));
        output.set(PollFlags::POLLIN, self.output.is_resumable());
        let mut pipes = PollFlags::empty();
        pipes.set(PollFlags::POLLIN, !self.output.is_full());
        // A missing descriptor is replaced by the eventfd with no events requested: cheaper than building a list.
        let wakeup = self.lookups.helper_events.as_fd();
        let maybe = |fd: Option<BorrowedFd<'a>>, flags| match fd {
            Some(fd) => PollFd::new(fd, flags),
            None => PollFd::new(wakeup, PollFlags::empty()),
        };
        let mut fds = [
            maybe(self.control.socket().map(AsFd::as_fd), control),
            PollFd::new(self.signals.as_fd(), readable),
            PollFd::new(wakeup, readable),
            PollFd::new(self.streams.epoll().0.as_fd(), pipes),
            maybe(self.gang.as_ref().map(|gang| gang.listener().0.as_fd()), readable),
            maybe(self.output.socket().map(AsFd::as_fd), output),
            maybe(
                self.serve.as_ref().map(|serve| serve.wakeup().0.as_fd()).or(self.exec_sessions.socket()),
                readable,
            ),
            maybe(self.persistent_workers.wakeup(), readable),
        ];
        match poll(&mut fds, poll_timeout(timeout)) {
            Ok(_) | Err(Errno::EINTR | Errno::EAGAIN | Errno::ENOMEM) => {}
            Err(_) => return Err(ClientGone),
        }
        let events = fds.map(|fd| fd.revents().unwrap_or(PollFlags::empty()));
        let gone = PollFlags::POLLHUP | PollFlags::POLLERR;
        // A serving starter still reads what was sent before the hangup.
        if events[0].intersects(gone) && !self.is_serving() {
            return Err(ClientGone);
        }
        Ok(ReadyDescriptors {
            control: events[0].intersects(readable | gone),
            signals: events[1].contains(readable),
            helper_events: events[2].contains(readable),
            pipes: events[3].contains(readable),
            gang: events[4].contains(readable),
            output: self.output.is_resumable() && events[5].contains(readable),
            reader_gone: events[5].intersects(gone),
            serve: events[6].contains(readable),
            persistent_workers: events[7].contains(readable),
        })
    }
}

/// Whether one iteration of the event loop handled all received control messages, some of them, or one that ends the
/// starter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MessageBatchOutcome {
    All,
    /// The limit for one loop iteration was reached; more messages may be pending.
    Partial,
    Exit(StarterExitReason),
}

/// The descriptors that poll(2) found ready.
struct ReadyDescriptors {
    control: bool,
    signals: bool,
    helper_events: bool,
    pipes: bool,
    gang: bool,
    output: bool,
    reader_gone: bool,
    serve: bool,
    persistent_workers: bool,
}

/// Converts a wait to a poll(2) timeout. Rounds up to milliseconds, so that poll(2) does not return just before the
/// timer is due.
fn poll_timeout(wait: Option<Duration>) -> PollTimeout {
    match wait {
        None => PollTimeout::NONE,
        Some(Duration::ZERO) => PollTimeout::ZERO,
        Some(wait) => PollTimeout::try_from(wait + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX),
    }
}
