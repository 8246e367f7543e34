//! The rank of `dcrun --pty`: runs the user's program on a pseudo-terminal, and connects that to the rank's streams.
//! When this process ends, the program gets SIGHUP, as from a window that is closed.
//!
//! Standard input carries frames: a length u8 and as many typed bytes, or 0 and the window's rows and columns, u16 each,
//! little-endian. The first frame has the window.

use dc_host::process::syscalls::{make_session_leader, set_terminal_size};
use dc_model::exit;
use dc_sys::files::escaped;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::poll::{PollFd, PollFlags, poll};
use nix::pty::openpty;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitCode};

/// The argument that makes the starter's program act as the rank of `dcrun --pty`, which runs the user's program on a
/// pseudo-terminal.
pub const PTY_ROLE_ARG: &str = "pty";
/// Interval at which the program's exit is checked while the terminal has no output.
const EXIT_POLL_MS: u8 = 100;
/// Maximum reads after the program's exit: more than a terminal buffers, but a background process cannot keep writing
/// for ever.
const READS_AFTER_EXIT_MAX: u32 = 64;

/// The shell command that runs its arguments on a pseudo-terminal. The rank's parent is the starter, so it finds the
/// starter's executable on any node.
#[must_use]
pub fn pty_shell_command() -> String {
    format!("exec /proc/$PPID/exe {} {PTY_ROLE_ARG} \"$@\"", crate::spawn::STARTER_ROLE_ARG)
}

/// Whether the job is a user's session at a terminal.
pub(crate) fn is_pty_job(hello: &dc_model::wire::StarterHello) -> bool {
    match hello.argv.get(2) {
        Some(command) => command.ends_with(pty_shell_command().as_bytes()),
        None => false,
    }
}

#[must_use]
pub fn encode_keystrokes(keys: &[u8]) -> Vec<u8> {
    keys.chunks(u8::MAX.into()).flat_map(|keys| [&[keys.len() as u8], keys].concat()).collect()
}

#[must_use]
pub fn encode_window_size(rows: u16, columns: u16) -> Vec<u8> {
    [&[0][..], &rows.to_le_bytes(), &columns.to_le_bytes()].concat()
}

fn forward_input_frame(mut terminal: &File) -> io::Result<()> {
    fn read_array<const N: usize>() -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        io::stdin().read_exact(&mut bytes).map(|()| bytes)
    }
    match read_array::<1>()? {
        [0] => Ok(set_terminal_size(
            terminal.as_fd(),
            u16::from_le_bytes(read_array()?),
            u16::from_le_bytes(read_array()?),
        )?),
        [length] => {
            let mut keys = vec![0; length.into()];
            io::stdin().read_exact(&mut keys)?;
            terminal.write_all(&keys)
        }
    }
}

pub(crate) fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let program = args.next().unwrap_or_default();
    let mut command = Command::new(&program);
    command.args(args);
    ExitCode::from(spawn_on_pty(command).and_then(|(child, terminal)| show(child, &terminal)).unwrap_or_else(
        |error| {
            dc_cli::print_error_line(
                "dcrun",
                &format!("cannot run {} on a terminal: {error}", escaped(&program)),
            );
            match error.kind() {
                io::ErrorKind::NotFound => exit::NOT_FOUND,
                io::ErrorKind::PermissionDenied => exit::CANNOT_EXECUTE,
                _ => exit::DC_ERROR,
            }
        },
    ))
}

/// Starts the user's program on a new pseudo-terminal; returns its process, and the master side of the terminal.
fn spawn_on_pty(mut command: Command) -> io::Result<(Child, File)> {
    // A new attempt would be sent all input again, and would repeat every command that was typed.
    if let Some(attempt) = std::env::var_os("DC_ATTEMPT")
        && attempt != "1"
    {
        return Err(io::Error::other("the session was interrupted, and is not repeated"));
    }
    let pair = openpty(None, None)?;
    for fd in [&pair.master, &pair.slave] {
        fcntl(fd, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    }
    let terminal = File::from(pair.master);
    forward_input_frame(&terminal)?;
    command.stdin(pair.slave.try_clone()?).stdout(pair.slave.try_clone()?).stderr(pair.slave);
    make_session_leader(&mut command);
    let child = command.spawn()?;
    let keys = terminal.try_clone()?;
    std::thread::Builder::new().spawn(move || while forward_input_frame(&keys).is_ok() {})?;
    Ok((child, terminal))
}

/// Copies the terminal's output until the program has ended; returns its status.
fn show(mut child: Child, mut terminal: &File) -> io::Result<u8> {
    let mut bytes = [0; 4096];
    let mut reads_left = READS_AFTER_EXIT_MAX;
    while reads_left > 0 {
        let has_ended = child.try_wait()?.is_some();
        reads_left -= u32::from(has_ended);
        if poll(&mut [PollFd::new(terminal.as_fd(), PollFlags::POLLIN)], EXIT_POLL_MS) == Ok(1) {
            // The read fails when no process has the terminal open any more.
            let Ok(count @ 1..) = terminal.read(&mut bytes) else { break };
            io::stdout().write_all(&bytes[..count])?;
            io::stdout().flush()?;
        } else if has_ended {
            break;
        }
    }
    let status = child.wait()?;
    Ok(match status.code() {
        Some(code) => code as u8,
        None => exit::SIGNAL_BASE + status.signal().unwrap_or(0) as u8,
    })
}
