//! The starter: one process per job, parent of the ranks, owner of their pipes and process groups. It runs
//! one loop in one thread; work that may block (the spool) is done by helper threads. When dcrun's end of the
//! control socket closes, the starter kills everything it ever launched, and exits. A serving starter
//! (`serve`) lives until its lease ends instead.

mod admit;
mod attempt;
mod batching;
mod bindings;
pub mod client;
pub mod commands;
mod compat;
mod confine;
mod connect;
mod control;
mod drains;
mod end;
mod env;
mod fd_budget;
mod feeds;
mod file_lock;
mod files;
mod footprint;
mod gang;
mod grouping;
mod held;
mod inherited;
mod items;
mod job;
pub mod label;
mod ledger;
mod lines;
mod lingering;
mod link;
mod local_ranks;
mod lookups;
mod memory;
mod messages;
mod mpi_time;
mod named_enum;
mod next;
mod orphans;
mod output;
mod pmix;
mod position;
mod program;
mod pruner;
pub mod pty;
mod python;
pub mod safe_sets;
mod save;
mod script;
mod serve;
mod shared;
mod shim;
mod signals;
mod slurm;
pub mod spawn;
mod stop_plan;
mod stopping;
mod streams;
mod supervise;
mod table;
mod time_limit;
mod timers;
mod tmpdir;
pub mod transfer;
mod unseen_mpi;
pub mod visit;

use attempt::Event;
use batching::Batching;
use control::{Control, Gone};
use dc_host::cgroup::group::Group;
use dc_host::launch::Launcher;
use drains::Drains;
use feeds::Feeds;
pub use gang::STEP_FAILS;
use inherited::Inherited;
pub use inherited::{CONTROL, OUTPUT, PROGRESS};
use job::Job;
use lookups::Lookups;
use memory::Memory;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use orphans::Orphans;
use output::OutputSocket;
pub use program::{ROLE_WORD, main};
pub use serve::serve;

/// Whether a notice is shown even with `-q`, because the job may exit with status 0 without having done its work.
#[must_use]
pub fn is_urgent(notice: &str) -> bool {
    notice == unseen_mpi::LOADED || notice.starts_with(gang::SPAWN_FAILS)
}

/// The parts of a starter that the cluster simulator runs.
pub mod rules {
    pub use super::ledger::Ledger;
    pub use super::serve::lease::{Act, Event, STORY_LEASES, State, next};
}
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use streams::Streams;
use table::{AttemptKey, Table};
use timers::Timers;

/// Launches per loop iteration: each blocks the loop until the exec is done.
const LAUNCHES_A_TURN_MAX: usize = 4;

/// Polling interval for prelaunched processes that are about to exec.
const EXEC_LOOK: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ending {
    /// dcrun sent `Bye`, and all reports and output are delivered.
    Served,
    /// dcrun asked to kill everything.
    KillAll,
    /// The lease expired, or the client sent `Close`.
    Closed,
}

#[derive(Debug)]
struct Starter {
    control: Control,
    link: link::Link,
    admission: admit::Admission,
    /// The job description, kept to compare a repeated `Hello` with.
    hello: Option<dc_model::wire::Hello>,
    output: OutputSocket,
    /// The progress file. Stays open because ranks open it through this process's /proc entry.
    progress: OwnedFd,
    signals: SignalFd,
    /// Ended children are not reaped before this time, because Slurm may be signalling all processes.
    reap_at: Option<Instant>,
    rank_mask: SigSet,
    launcher: Launcher,
    streams: Streams,
    drains: Drains,
    feeds: Feeds,
    table: Table,
    timers: Timers,
    lookups: Lookups,
    orphans: Orphans,
    /// Set while attempts of a job that protects its files run.
    writes: Option<footprint::WriteWatch>,
    scripts: script::Scripts,
    visits: visit::Visits,
    stayers: next::Stayers,
    job: Option<Job>,
    /// Detects OOM kills; set once the first rank is launched.
    memory: Option<Memory>,
    /// The control group of everything the starter launches, once it is created.
    group: Option<Group>,
    confinement: Option<confine::Confinement>,
    /// The ranks of an MPI job, and their launcher.
    gang: Option<gang::Gang>,
    gangs: u64,
    fence_parts: gang::Parts,
    bye: bool,
    /// Whether ranks are bound to their CPUs. If not, the CPUs only appear in their environment.
    binds: bool,
    /// Ranks are stopped by SIGSTOP, because dcrun is stopped by its terminal.
    is_frozen: bool,
    /// How many notices about idle leftover processes were sent.
    left_told: u32,
    has_watched_for_mpi: bool,
    launcher_watch: footprint::LauncherWatch,
    /// Attempts whose predecessor has ended. They are launched once its leftover processes are killed.
    freed: Vec<AttemptKey>,
    /// Attempts deferred by the limit on open files.
    waiting: fd_budget::Waiting,
    /// Prelaunched attempts that were released and are about to exec.
    executing: Vec<AttemptKey>,
    /// Set in a serving starter, which outlives its clients.
    serve: Option<Box<serve::Serve>>,
}

fn serve_dcrun() -> ExitCode {
    match Starter::begin() {
        Ok(starter) => {
            starter.serve();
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
    fn begin() -> io::Result<Self> {
        let Inherited { control, output, progress } = Inherited::take()?;
        Self::new(Control::new(Some(control)), OutputSocket::new(Some(output), 0), progress)
    }

    fn new(control: Control, output: OutputSocket, progress: OwnedFd) -> io::Result<Self> {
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
            link: link::Link::default(),
            admission: admit::Admission::default(),
            hello: None,
            output,
            progress,
            signals,
            reap_at: None,
            rank_mask,
            launcher: Launcher::new()?,
            streams: Streams::new()?,
            drains: Drains::default(),
            feeds: Feeds::default(),
            table: Table::default(),
            timers: Timers::default(),
            lookups: Lookups::new()?,
            orphans: Orphans::new(),
            writes: None,
            scripts: script::Scripts::default(),
            visits: visit::Visits::default(),
            stayers: next::Stayers::default(),
            job: None,
            memory: None,
            group: None,
            confinement: None,
            gang: None,
            gangs: 0,
            fence_parts: gang::Parts::default(),
            bye: false,
            binds: true,
            is_frozen: false,
            left_told: 0,
            has_watched_for_mpi: false,
            launcher_watch: footprint::LauncherWatch::default(),
            freed: Vec::new(),
            waiting: fd_budget::Waiting::default(),
            executing: Vec::new(),
            serve: None,
        })
    }

    /// Runs the loop in a thread of its own, which is the parent of everything it launches. Orphans are
    /// reparented to the process's first thread, so that its list of children contains only them.
    fn serve(self) {
        std::thread::scope(|scope| scope.spawn(move || self.serve_here()).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }

    fn serve_here(mut self) {
        let ending = loop {
            match self.turn() {
                Ok(None) => {}
                Ok(Some(ending)) => break ending,
                Err(Gone) => break Ending::Closed,
            }
        };
        let is_all_gone = self.kill_all();
        self.confinement.take().into_iter().for_each(|confinement| confinement.groups.remove());
        match ending {
            Ending::Served => {
                if let Some(job) = self.job.take() {
                    job.pruner.finish();
                }
                if self.is_serving() {
                    self.leave_group();
                }
            }
            Ending::Closed => {
                self.finish_files();
                self.leave_group();
            }
            Ending::KillAll => {
                self.tell_all_killed();
            }
        }
        self.remove_tmpdirs();
        // If processes are left, the socket and lock files stay: whoever finds them looks for leftovers.
        if let Some(serve) = self.serve.take().filter(|_| is_all_gone) {
            serve.close();
        }
    }

    /// One iteration of the event loop: waits for events and handles them.
    fn turn(&mut self) -> Result<Option<Ending>, Gone> {
        let more = match self.on_messages() {
            Ok(Taken::Ending(ending)) => return Ok(Some(ending)),
            Ok(Taken::All) => false,
            Ok(Taken::Some) => true,
            Err(Gone) => {
                self.on_link(link::Event::Refused);
                false
            }
        };
        self.launch_late();
        // An attempt's leftover processes are killed before its end is reported to dcrun.
        while self.orphans.take_look() {
            self.look_at_orphans();
        }
        while let Some(key) = self.freed.pop() {
            self.on_event(key, Event::Freed);
        }
        self.launch_waiting();
        self.look_at_executing();
        let now = Instant::now();
        let (control, output) = (self.control.batching(), self.output.batching());
        if self.control.is_waiting() && (control.is_due(now) || self.bye) {
            self.control.flush();
        }
        if self.output.is_waiting() && (output.is_due(now) || self.bye) {
            self.output.flush();
        }
        let all_over = self.table.is_empty()
            && self.streams.is_empty()
            && self.drains.is_empty()
            && self.gang.is_none()
            && self.admission.waiting().next().is_none();
        let is_output_done = self.output.is_empty() || self.is_given_up();
        if self.bye && all_over && is_output_done && self.control.is_all_taken() {
            return Ok(Some(Ending::Served));
        }
        if let Some(ending) = self.lease_ending(all_over) {
            return Ok(Some(ending));
        }
        if self.memory.is_none() && !self.table.is_empty() {
            self.memory = Some(Memory::watch());
        }
        let waits = [
            self.timers.wait(now),
            self.control.batching().wait(now),
            self.output.batching().wait(now),
            (!self.executing.is_empty() && !self.is_frozen).then_some(EXEC_LOOK),
            self.reap_at.map(|at| at.saturating_duration_since(now)),
            self.is_cut_off().then_some(serve::SOCKET_LOOK),
        ];
        let timeout = if more { Some(Duration::ZERO) } else { waits.into_iter().flatten().min() };
        let ready = self.wait(timeout)?;
        if ready.output {
            self.output.receive();
        } else if ready.reader_gone {
            self.output.on_reader_gone();
        }
        if ready.signals || self.reap_at.is_some() {
            self.on_signals();
        }
        if ready.answers {
            self.on_answers();
        }
        let now = Instant::now();
        while let Some(timer) = self.timers.due(now) {
            self.on_timer(timer, now);
        }
        if ready.gang {
            self.on_gang_ready();
        }
        if ready.stayers {
            self.on_stayers_ready();
        }
        if ready.pipes {
            self.streams.on_readable(&mut self.output);
        }
        // Messages already received are handled before more are read.
        if ready.control && !more && self.control.receive().is_err() {
            self.on_link(link::Event::Lost);
        }
        if ready.serve {
            self.on_serve_ready();
            self.accept_visit();
        }
        Ok(None)
    }

    /// Waits for events. A timeout of zero means that received messages are still unhandled: then no more are
    /// read from the socket.
    fn wait<'a>(&'a self, timeout: Option<Duration>) -> Result<Ready, Gone> {
        let readable = PollFlags::POLLIN;
        let mut control = PollFlags::empty();
        // poll(2) reports a hangup whatever events are requested.
        control.set(PollFlags::POLLIN, timeout != Some(Duration::ZERO));
        let is_stuck = |waits: bool, batching: Batching| waits && batching.wait(Instant::now()).is_none();
        control.set(PollFlags::POLLOUT, is_stuck(self.control.is_waiting(), self.control.batching()));
        let mut output = PollFlags::empty();
        output.set(PollFlags::POLLOUT, is_stuck(self.output.is_waiting(), self.output.batching()));
        output.set(PollFlags::POLLIN, self.output.is_resumable());
        let mut pipes = PollFlags::empty();
        pipes.set(PollFlags::POLLIN, !self.output.is_full());
        // A missing descriptor is replaced by the eventfd with no events requested: cheaper than building a list.
        let bell = self.lookups.bell().as_fd();
        let maybe = |fd: Option<BorrowedFd<'a>>, flags| match fd {
            Some(fd) => PollFd::new(fd, flags),
            None => PollFd::new(bell, PollFlags::empty()),
        };
        let mut fds = [
            maybe(self.control.socket().map(AsFd::as_fd), control),
            PollFd::new(self.signals.as_fd(), readable),
            PollFd::new(bell, readable),
            PollFd::new(self.streams.epoll().0.as_fd(), pipes),
            maybe(self.gang.as_ref().map(|gang| gang.listener().0.as_fd()), readable),
            maybe(self.output.socket().map(AsFd::as_fd), output),
            maybe(self.serve.as_ref().map(|serve| serve.bell().0.as_fd()).or(self.visits.socket()), readable),
            maybe(self.stayers.bell(), readable),
        ];
        match poll(&mut fds, rounded_up(timeout)) {
            Ok(_) | Err(Errno::EINTR | Errno::EAGAIN | Errno::ENOMEM) => {}
            Err(_) => return Err(Gone),
        }
        let events = fds.map(|fd| fd.revents().unwrap_or(PollFlags::empty()));
        let gone = PollFlags::POLLHUP | PollFlags::POLLERR;
        // A serving starter still reads what was sent before the hangup.
        if events[0].intersects(gone) && !self.is_serving() {
            return Err(Gone);
        }
        Ok(Ready {
            control: events[0].intersects(readable | gone),
            signals: events[1].contains(readable),
            answers: events[2].contains(readable),
            pipes: events[3].contains(readable),
            gang: events[4].contains(readable),
            output: self.output.is_resumable() && events[5].contains(readable),
            reader_gone: events[5].intersects(gone),
            serve: events[6].contains(readable),
            stayers: events[7].contains(readable),
        })
    }
}

/// How many of the received messages were handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Taken {
    All,
    /// The limit for one loop iteration was reached; more messages may be pending.
    Some,
    Ending(Ending),
}

/// The descriptors that poll(2) found ready.
struct Ready {
    control: bool,
    signals: bool,
    answers: bool,
    pipes: bool,
    gang: bool,
    output: bool,
    reader_gone: bool,
    serve: bool,
    stayers: bool,
}

/// Rounds up to milliseconds, so that poll(2) does not return just before the timer is due.
fn rounded_up(wait: Option<Duration>) -> PollTimeout {
    match wait {
        None => PollTimeout::NONE,
        Some(Duration::ZERO) => PollTimeout::ZERO,
        Some(wait) => PollTimeout::try_from(wait + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX),
    }
}
