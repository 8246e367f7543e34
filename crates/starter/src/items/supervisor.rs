//! A rank of `dcrun --items`: runs one worker after another, with the rank's cores, limits and standard error.

use super::{
    ADD_SUPERVISOR_COMMAND, EXTRA_SUPERVISOR_ROLE_ARG, KILL_WORKER_COMMAND, RANK_STOPPED_REPORT,
    RELEASE_RANK_COMMAND, START_WORKER_COMMAND, WORKER_SIGNALLED_FLAG, dispatcher_address, same_user_peer,
};
use crate::spawn::STARTER_ROLE_ARG;
use dc_host::process::children::descendants;
use dc_host::process::syscalls::{
    ProcessTermination, WaitTarget, own_received_fd, reap, reap_blocking, signal_process,
};
use dc_model::exit;
use dc_sys::files::escaped;
use nix::cmsg_space;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawn};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, UnixAddr, recvmsg};
use nix::unistd::{Pid, getppid};
use std::ffi::{CString, OsStr, OsString};
use std::io::{IoSliceMut, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

/// How long a worker's supervisor tries to connect to the node dispatcher. Time in which the job is paused does not
/// count.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(90);
/// Signals that also act on the supervisor. All others that are sent to the rank are left to the worker.
const UNBLOCKED_SIGNALS: [Signal; 6] =
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGXCPU, Signal::SIGTSTP];

/// The supervisor's exit status and error message.
type SupervisorFailure = (u8, String);

struct WorkerSupervisor {
    program: OsString,
    argv: Vec<CString>,
    env: Vec<CString>,
    /// The signal mask that workers get.
    mask: SigSet,
    /// SIGCHLD, and SIGTERM while that is blocked.
    signals: SignalFd,
    worker: Option<Pid>,
    extra_supervisors: Vec<Pid>,
    /// Whether this supervisor is a child of the rank's first one.
    is_extra: bool,
}

pub(crate) fn run_extra_supervisor(args: impl Iterator<Item = OsString>) -> ExitCode {
    let _ = nix::sys::prctl::set_name(c"dc-keeper");
    exit_code(WorkerSupervisor::new(args).map_err(supervisor_error).and_then(|supervisor| {
        let dispatcher = std::io::stdin().as_fd().try_clone_to_owned().map_err(supervisor_error)?;
        let mut supervisor = WorkerSupervisor { is_extra: true, ..supervisor };
        SigSet::from(Signal::SIGTERM).thread_block().map_err(supervisor_error)?;
        let served = supervisor.serve(&dispatcher.into());
        supervisor.kill_worker();
        served.map(drop)
    }))
}

pub(crate) fn run_supervisor(args: impl Iterator<Item = OsString>) -> ExitCode {
    let _ = nix::sys::prctl::set_name(c"dc-keeper");
    let result = WorkerSupervisor::new(args).map_err(supervisor_error).and_then(|mut supervisor| {
        loop {
            let dispatcher = connect_to_node_dispatcher()?;
            let term = SigSet::from(Signal::SIGTERM);
            term.thread_block().map_err(supervisor_error)?;
            let is_released = supervisor.serve(&dispatcher);
            term.thread_unblock().map_err(supervisor_error)?;
            supervisor.kill_worker();
            if is_released? {
                return Ok(());
            }
        }
    });
    exit_code(result)
}

fn exit_code(result: Result<(), SupervisorFailure>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err((status, text)) => {
            dc_cli::print_error_line("dcrun", &text);
            ExitCode::from(status)
        }
    }
}

fn supervisor_error(error: impl std::fmt::Display) -> SupervisorFailure {
    (exit::DC_ERROR, format!("cannot supervise the worker: {error}"))
}

fn connect_to_node_dispatcher() -> Result<UnixStream, SupervisorFailure> {
    let variable = |name| std::env::var(name).map_err(supervisor_error);
    let address = dispatcher_address().map_err(supervisor_error)?;
    let subtask: u32 = variable("DC_SUBTASK")?.parse().map_err(supervisor_error)?;
    let kills_file = std::env::var_os(dc_sys::oom::OOM_KILLS_VARIABLE).unwrap_or_default().into_vec();
    let greeting =
        [&subtask.to_le_bytes()[..], &(kills_file.len() as u32).to_le_bytes(), &kills_file].concat();
    let mut waited = Duration::ZERO;
    while waited < CONNECT_TIMEOUT {
        if let Some(mut dispatcher) =
            UnixStream::connect_addr(&address).ok().filter(|it| same_user_peer(it).is_some())
            && dispatcher.write_all(&greeting).is_ok()
        {
            return Ok(dispatcher);
        }
        let pause = (waited / 4).clamp(Duration::from_micros(500), Duration::from_millis(200));
        std::thread::park_timeout(pause);
        waited += pause;
    }
    Err((
        exit::DC_ERROR,
        format!("dcrun has not been connected to this node for {} s", CONNECT_TIMEOUT.as_secs()),
    ))
}

impl WorkerSupervisor {
    fn new(mut args: impl Iterator<Item = OsString>) -> nix::Result<Self> {
        let mut blocked = SigSet::all();
        UNBLOCKED_SIGNALS.into_iter().for_each(|signal| blocked.remove(signal));
        let mask = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
        let signals = SignalFd::with_flags(&(Signal::SIGCHLD | Signal::SIGTERM), flags)?;
        let program = args.next().unwrap_or_default();
        let argv = args.filter_map(|word| CString::new(word.into_vec()).ok()).collect();
        let env = std::env::vars_os().filter(|(name, _)| name != super::SOCKET_VARIABLE);
        let env = env.map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat());
        let env = env.filter_map(|entry| CString::new(entry).ok()).collect();
        Ok(Self {
            program,
            argv,
            env,
            mask,
            signals,
            worker: None,
            extra_supervisors: Vec::new(),
            is_extra: false,
        })
    }

    /// Executes the node dispatcher's commands, and reports each worker's exit to it. Returns true if the dispatcher
    /// released the rank, false if it is gone.
    fn serve(&mut self, mut dispatcher: &UnixStream) -> Result<bool, SupervisorFailure> {
        loop {
            let mut fds =
                [dispatcher.as_fd(), self.signals.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            let _ = poll(&mut fds, PollTimeout::NONE);
            if fds[0].any() == Some(true) {
                match receive_command(dispatcher).as_ref().map(|(word, fds)| (*word, &fds[..])) {
                    Some((START_WORKER_COMMAND, [input, output])) => {
                        self.worker = Some(self.start_worker(input, output)?)
                    }
                    Some((ADD_SUPERVISOR_COMMAND, [connection])) => self.start_extra_supervisor(connection),
                    Some((KILL_WORKER_COMMAND, _)) => self.worker.into_iter().for_each(kill_with_descendants),
                    other => return Ok(matches!(other, Some((RELEASE_RANK_COMMAND, _)))),
                }
            }
            while let Ok(Some(info)) = self.signals.read_signal() {
                if info.ssi_signo == Signal::SIGTERM as u32 {
                    terminate_by_sigterm(
                        dispatcher,
                        self.is_extra || info.ssi_pid as i32 == getppid().as_raw(),
                    );
                }
            }
            self.extra_supervisors.retain(|pid| matches!(reap(WaitTarget::Pid(*pid)), Ok(None)));
            let Some((_, end)) = self.worker.and_then(|pid| reap(WaitTarget::Pid(pid)).ok()?) else {
                continue;
            };
            self.worker = None;
            let report = match end {
                ProcessTermination::Exited(status) => u32::from(status),
                ProcessTermination::Signalled(signal) => WORKER_SIGNALLED_FLAG | u32::from(signal),
            };
            if dispatcher.write_all(&report.to_le_bytes()).is_err() {
                return Ok(false);
            }
        }
    }

    /// Starts a program with these as its first descriptors.
    fn spawn(&self, program: &OsStr, argv: &[CString], fds: &[&OwnedFd]) -> nix::Result<Pid> {
        let mut files = PosixSpawnFileActions::init()?;
        let mut attributes = PosixSpawnAttr::init()?;
        (0..).zip(fds).try_for_each(|(number, fd)| files.add_dup2(fd.as_raw_fd(), number))?;
        attributes.set_sigmask(&self.mask)?;
        // Restore SIGPIPE, which Rust's runtime ignores.
        attributes.set_sigdefault(&Signal::SIGPIPE.into())?;
        attributes
            .set_flags(PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF)?;
        posix_spawn(program, &files, &attributes, argv, &self.env)
    }

    /// If this fails the connection closes, which the node dispatcher takes for the worker's death.
    fn start_extra_supervisor(&mut self, connection: &OwnedFd) {
        let words = ["dc-starter", STARTER_ROLE_ARG, EXTRA_SUPERVISOR_ROLE_ARG].map(str::as_bytes);
        let words = words.into_iter().chain([self.program.as_bytes()]).filter_map(|it| CString::new(it).ok());
        let argv: Vec<CString> = words.chain(self.argv.iter().cloned()).collect();
        self.extra_supervisors.extend(self.spawn("/proc/self/exe".as_ref(), &argv, &[connection]));
    }

    fn start_worker(&self, input: &OwnedFd, output: &OwnedFd) -> Result<Pid, SupervisorFailure> {
        self.spawn(&self.program, &self.argv, &[input, output]).map_err(|errno| {
            let status = if errno == Errno::ENOENT { exit::NOT_FOUND } else { exit::CANNOT_EXECUTE };
            (status, format!("cannot run the worker {}: {}", escaped(&self.program), errno.desc()))
        })
    }

    fn kill_worker(&mut self) {
        if let Some(pid) = self.worker.take() {
            kill_with_descendants(pid);
            let _ = reap_blocking(pid);
        }
    }
}

/// Kills a worker and its descendants, which would otherwise work on an item beside the worker's successor.
fn kill_with_descendants(worker: Pid) {
    for pid in [vec![worker], descendants(worker)].concat() {
        let _ = signal_process(pid, Signal::SIGKILL as u8);
    }
}

/// Terminates the supervisor by SIGTERM. If the starter sent the signal, as in a preemption, first tells the node
/// dispatcher that no item is to blame.
fn terminate_by_sigterm(mut dispatcher: &UnixStream, is_from_starter: bool) {
    if is_from_starter {
        let _ = dispatcher.write_all(&RANK_STOPPED_REPORT.to_le_bytes());
    }
    let _ = raise(Signal::SIGTERM).and_then(|()| SigSet::from(Signal::SIGTERM).thread_unblock());
}

/// Receives the node dispatcher's next command with its descriptors; `None` at the end of the connection.
fn receive_command(dispatcher: &UnixStream) -> Option<(u8, Vec<OwnedFd>)> {
    let mut word = [0];
    let mut space = cmsg_space!([RawFd; 2]);
    let mut fds = Vec::new();
    let mut slices = [IoSliceMut::new(&mut word)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<UnixAddr>(dispatcher.as_raw_fd(), &mut slices, Some(&mut space), flags).ok()?;
    for control in message.cmsgs().ok()? {
        if let ControlMessageOwned::ScmRights(received) = control {
            fds.extend(received.into_iter().map(own_received_fd));
        }
    }
    if message.bytes == 1 { Some((word[0], fds)) } else { None }
}
