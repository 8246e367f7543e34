//! The start of a serving starter: it detaches from its parent and its session. Its first process exits when
//! the second one accepts connections.
//!
//! Unsafe because it forks: right at its start, when it has one thread.
#![allow(unsafe_code)]

use crate::client::{FIRST_LEASE_OPTION, RECORD_BINDINGS_OPTION, SERVE_ROLE_ARG};
use crate::control::inherited_fds::PROGRESS_FD;
use crate::control::socket::ControlSocket;
use crate::event_loop::Starter;
use crate::rank_io::output_socket::OutputSocket;
use crate::serve::ServingState;
use crate::serve::lease::StarterLease;
use crate::serve::listener::{LEASE_TIMER_TOKEN, StarterListenError, StarterListener};
use dc_host::process::syscalls::{ProcessTermination, WaitTarget, close_fds_from, reap, reap_blocking};
use dc_model::exit;
use dc_spool::layout;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::unistd::{ForkResult, dup2_stderr, dup2_stdin, dup2_stdout, fork, pipe2, read, setsid, write};
use std::ffi::OsString;
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use thiserror::Error;

/// How long a starter waits for its first lease by default.
const FIRST_LEASE_DEFAULT: Duration = Duration::from_secs(60);
const FIRST_LEASE_MS_MAX: u64 = 24 * 3600 * 1000;

#[derive(Debug, Error)]
enum ServeStartupError {
    #[error(
        "usage: dc-starter {SERVE_ROLE_ARG} DIRECTORY [{FIRST_LEASE_OPTION} MS] [{RECORD_BINDINGS_OPTION}]; it is meant to be started by dcd"
    )]
    Usage,
    #[error(transparent)]
    Listener(#[from] StarterListenError),
    #[error("{0} failed: {1}")]
    Os(&'static str, #[source] io::Error),
}

struct ServeArgs {
    dir: PathBuf,
    first_lease: Duration,
    binds: bool,
}

fn parse(mut args: impl Iterator<Item = OsString>) -> Result<ServeArgs, ServeStartupError> {
    let dir = PathBuf::from(args.next().filter(|dir| !dir.is_empty()).ok_or(ServeStartupError::Usage)?);
    let mut arg = args.next();
    let mut first_lease = FIRST_LEASE_DEFAULT;
    if arg == Some(FIRST_LEASE_OPTION.into()) {
        let ms = args.next().and_then(|ms| ms.to_str()?.parse().ok());
        let ms = ms.filter(|ms| (1..=FIRST_LEASE_MS_MAX).contains(ms));
        first_lease = Duration::from_millis(ms.ok_or(ServeStartupError::Usage)?);
        arg = args.next();
    }
    let binds = arg != Some(RECORD_BINDINGS_OPTION.into());
    if !binds {
        arg = args.next();
    }
    if arg.is_some() {
        return Err(ServeStartupError::Usage);
    }
    Ok(ServeArgs { dir, first_lease, binds })
}

/// The entry point of a serving starter; takes the arguments after `serve`.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    match parse(args).and_then(|request| daemonize_and_serve(&request)) {
        Ok(code) => code,
        Err(error) => {
            let _ = writeln!(io::stderr(), "dc-starter: {error}");
            ExitCode::from(exit::DC_ERROR)
        }
    }
}

fn os_error(what: &'static str) -> impl Fn(Errno) -> ServeStartupError {
    move |errno| ServeStartupError::Os(what, errno.into())
}

fn daemonize_and_serve(request: &ServeArgs) -> Result<ExitCode, ServeStartupError> {
    close_fds_from(PROGRESS_FD - 2).map_err(|e| ServeStartupError::Os("close_range", e))?;
    // Reserves the progress file's descriptor number; the file is created when the job is known.
    let progress = reserve_progress_fd().map_err(os_error("dup"))?;
    let (ready_reader, ready_writer) = pipe2(OFlag::O_CLOEXEC).map_err(os_error("pipe"))?;
    // SAFETY: this process has one thread.
    match unsafe { fork() }.map_err(os_error("fork"))? {
        ForkResult::Parent { child } => {
            drop(ready_writer);
            let mut byte = [0];
            loop {
                match read(&ready_reader, &mut byte) {
                    // The second process serves; init becomes its parent.
                    Ok(1) => return Ok(ExitCode::SUCCESS),
                    Err(Errno::EINTR) => {}
                    _ => break,
                }
            }
            let end = reap(WaitTarget::Pid(child)).ok().flatten();
            if end.is_none() {
                let _ = reap_blocking(child);
            }
            let code = match end {
                Some((_, ProcessTermination::Exited(code))) if code != 0 => code,
                _ => exit::DC_ERROR,
            };
            Ok(ExitCode::from(code))
        }
        ForkResult::Child => {
            drop(ready_reader);
            let _ = setsid();
            let starter = create_starter(request, progress)?;
            // From here on, errors are sent as reports, not to standard error.
            let null = File::options().read(true).write(true).open("/dev/null");
            let null = null.map_err(|e| ServeStartupError::Os("opening /dev/null", e))?;
            dup2_stdin(&null).map_err(os_error("dup2"))?;
            dup2_stdout(&null).map_err(os_error("dup2"))?;
            dup2_stderr(&null).map_err(os_error("dup2"))?;
            let _ = write(&ready_writer, &[1]);
            drop((ready_writer, null));
            starter.run_event_loop_in_thread();
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Reserves the descriptor number at which ranks look for the progress file.
fn reserve_progress_fd() -> nix::Result<OwnedFd> {
    let null = File::open("/dev/null").map_err(|e| Errno::from_raw(e.raw_os_error().unwrap_or(0)))?;
    let fd = fcntl(&null, FcntlArg::F_DUPFD_CLOEXEC(PROGRESS_FD))?;
    // SAFETY: just created, and owned by nobody else.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    if fd.as_raw_fd() == PROGRESS_FD { Ok(fd) } else { Err(Errno::EBUSY) }
}

fn create_starter(request: &ServeArgs, progress: OwnedFd) -> Result<Starter, ServeStartupError> {
    let dir =
        std::path::absolute(&request.dir).map_err(|e| ServeStartupError::Os("finding its directory", e))?;
    let listener = StarterListener::open(&dir)?;
    create_job_subdirs(&dir)?;
    // The working directory must not keep a file system from being unmounted.
    let _ = std::env::set_current_dir("/");
    let starter_inc = random_incarnation().map_err(|e| ServeStartupError::Os("reading /dev/urandom", e))?;
    let output = OutputSocket::new(None, starter_inc);
    let mut starter = Starter::new(ControlSocket::new(None), output, progress)
        .map_err(|error| ServeStartupError::Os("the beginning", error))?;
    // After the starter has blocked signals, so that the lease's threads receive none.
    let lease = StarterLease::new_provisional(request.first_lease).map_err(os_error("timerfd"))?;
    listener.watch(lease.timer(), LEASE_TIMER_TOKEN).map_err(os_error("epoll"))?;
    starter.start_serving(ServingState::new(dir, listener, lease, request.binds));
    Ok(starter)
}

/// Creates the job's subdirectories, which a dcd that runs as another user could not.
fn create_job_subdirs(dir: &Path) -> Result<(), ServeStartupError> {
    for name in [layout::CHECKPOINT_DIR, layout::RESULT_DIR] {
        match DirBuilder::new().mode(layout::DIR_MODE).create(dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            made => made.map_err(|error| ServeStartupError::Os("making the directories of a job", error))?,
        }
    }
    Ok(())
}

fn random_incarnation() -> io::Result<u64> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serve_args_are_directory_and_optional_lease() {
        let parsed = |args: &[&str]| {
            parse(args.iter().map(OsString::from)).ok().map(|r| (r.dir, r.first_lease.as_millis()))
        };
        assert_eq!(parsed(&["/d"]), Some(("/d".into(), 60_000)));
        assert_eq!(parsed(&["d", FIRST_LEASE_OPTION, "250"]), Some(("d".into(), 250)));
        for bad in [
            &[][..],
            &[""],
            &["/d", "250"],
            &["/d", FIRST_LEASE_OPTION],
            &["/d", FIRST_LEASE_OPTION, "0"],
            &["/d", FIRST_LEASE_OPTION, "-1"],
            &["/d", FIRST_LEASE_OPTION, "99999999999"],
            &["/d", FIRST_LEASE_OPTION, "9", "9"],
        ] {
            assert_eq!(parsed(bad), None, "{bad:?}");
        }
    }
}
