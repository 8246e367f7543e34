//! `--pty`: a job of one rank, to which the starter gives a pseudo-terminal. dcrun's own terminal is in raw mode only
//! while that rank runs, so Ctrl-C still ends the wait for cores.

use super::cli::DcrunArgs;
use super::request::RequestError;
use dc_starter::stdio::pty::{encode_keystrokes, encode_window_size, pty_shell_command};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// How often the size of the terminal window is checked, in milliseconds.
const RESIZE_POLL_MS: u8 = 200;

/// The saved state of dcrun's terminal; `None` without `--pty`.
static TERMINAL: Mutex<Option<TerminalState>> = Mutex::new(None);

struct TerminalState {
    /// The terminal mode to restore at exit.
    mode: Termios,
    /// The window size last sent to the rank.
    window_size: Option<(u16, u16)>,
}

fn lock_terminal_state() -> MutexGuard<'static, Option<TerminalState>> {
    TERMINAL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Expands `--pty` into the options and the wrapper command that it implies.
pub fn expand_pty_option(mut cli: DcrunArgs) -> Result<DcrunArgs, RequestError> {
    if !cli.pty || cli.kernel.is_empty() {
        return Ok(cli);
    }
    if [&cli.ntasks, &cli.nodes].into_iter().flatten().any(|count| count != "1") {
        return Err(RequestError::Pty("runs one rank: ask for its cores with -c"));
    }
    wrap_in_pty(&mut cli.kernel, "")?;
    cli.job_name.get_or_insert_with(|| "interactive".to_owned());
    (cli.ntasks, cli.restarts) = (Some("1".to_owned()), Some("0".to_owned()));
    (cli.input, cli.mpi) = (Some("0".into()), Some("none".to_owned()));
    (cli.unbuffered, cli.after_dashes) = (true, true);
    // Progress would be drawn into the program's screen.
    cli.quiet |= !cli.verbose && io::stderr().is_terminal();
    Ok(cli)
}

/// Wraps a command so that it runs on a pseudo-terminal connected to this process's terminal. `before`: shell commands
/// that run first.
pub fn wrap_in_pty(command: &mut Vec<OsString>, before: &str) -> Result<(), RequestError> {
    let mode = tcgetattr(io::stdin())
        .map_err(|_| RequestError::Pty("needs a terminal as standard input: leave it out, or use ssh -t"))?;
    *lock_terminal_state() = Some(TerminalState { mode, window_size: None });
    let line = format!("{before}{}", pty_shell_command());
    command.splice(..0, ["/bin/sh", "-c", &line, "sh"].map(OsString::from));
    Ok(())
}

pub fn is_pty_enabled() -> bool {
    lock_terminal_state().is_some()
}

/// Waits for keystrokes or a window resize and returns them encoded as frames for the rank's pseudo-terminal. Returns
/// no bytes at end of input.
pub fn next_input_frames(keys: impl FnOnce() -> io::Result<Vec<u8>>) -> io::Result<Vec<u8>> {
    let stdin = io::stdin();
    let mut has_keys = false;
    loop {
        let size = match terminal_size::terminal_size_of(&stdin) {
            Some((width, height)) => (height.0, width.0),
            None => (0, 0),
        };
        match lock_terminal_state().as_mut() {
            None => return Ok(Vec::new()),
            Some(terminal) if terminal.window_size != Some(size) => {
                let mut raw = terminal.mode.clone();
                cfmakeraw(&mut raw);
                tcsetattr(&stdin, SetArg::TCSANOW, &raw)?;
                terminal.window_size = Some(size);
                return Ok(encode_window_size(size.0, size.1));
            }
            Some(_) => {}
        }
        if has_keys {
            return Ok(encode_keystrokes(&keys()?));
        }
        has_keys = poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], RESIZE_POLL_MS) == Ok(1);
    }
}

/// Restores the terminal's original mode.
pub fn restore_terminal() {
    if let Some(terminal) = lock_terminal_state().take() {
        // Fails only if the terminal is gone.
        let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &terminal.mode);
    }
}
