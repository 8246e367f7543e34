//! Runs the command of `dcrun --overlap`. Its leftover processes are killed when it ends, and all its processes when
//! the client is gone.

use super::helper::SessionTargetProcess;
use dc_host::process::syscalls::signal_group;
use dc_host::sweep::{become_subreaper, kill_descendants};
use dc_model::cluster::{DataReply, DataRequest};
use dc_model::codec::DecodeError;
use dc_model::exit;
use dc_model::syntax::escape::escaped;
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_node_client::pipe::{PipeReadEnd, PipeWriteEnd};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};

/// Runs the command of `dcrun --overlap`, and kills the processes it left behind. Returns the message with its exit
/// status, for the caller to send.
pub(super) fn run_overlap_command(
    line: &mut BlockingConn<'_>,
    argv: &[Vec<u8>],
    ranks: &[SessionTargetProcess],
) -> Result<DataReply, BlockingConnError> {
    let mut words = argv.iter().map(|word| OsStr::from_bytes(word));
    let program = words.next().unwrap_or_default();
    let pids: Vec<String> = ranks.iter().map(|member| member.pid.to_string()).collect();
    let mut command = Command::new(program);
    command.args(words).env("DC_PIDS", pids.join(" ")).process_group(0);
    let ended = match spawn_overlap_command(command) {
        Ok((child, end)) => relay_streams(line, child, PipeReadEnd(Some(end))),
        Err(error) => {
            line.send(&DataReply::Stderr(
                format!("dcrun: cannot run {}: {error}\n", escaped(program)).into_bytes(),
            ))?;
            while line.receive::<DataRequest>(u64::MAX)? != DataRequest::Written {}
            let is_missing = error.kind() == io::ErrorKind::NotFound;
            Ok(if is_missing { exit::NOT_FOUND } else { exit::CANNOT_EXECUTE })
        }
    };
    let _ = kill_descendants(&[]);
    ended.map(DataReply::Exited)
}

/// Starts the command of `dcrun --overlap`; returns the process, and a pipe that is closed when it exits.
fn spawn_overlap_command(mut command: Command) -> io::Result<(Child, OwnedFd)> {
    become_subreaper()?;
    let (end, held) = io::pipe()?;
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let pid = Pid::from_raw(child.id().cast_signed());
    std::thread::Builder::new().spawn(move || {
        // The child is not reaped here, so that its process group ID stays valid for signals.
        while waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) == Err(nix::Error::EINTR) {}
        drop(held);
    })?;
    Ok((child, end.into()))
}

/// Relays the standard streams of a `dcrun --overlap` command until it has ended and the client has written its output;
/// returns the exit status.
fn relay_streams(
    line: &mut BlockingConn<'_>,
    mut child: Child,
    mut end: PipeReadEnd,
) -> Result<u8, BlockingConnError> {
    let mut stdin = PipeWriteEnd::new(child.stdin.take().map(Into::into));
    let mut stdout = PipeReadEnd(child.stdout.take().map(Into::into));
    let mut stderr = PipeReadEnd(child.stderr.take().map(Into::into));
    let mut status = None;
    let mut is_free = true;
    loop {
        while let Some(message) = line.try_receive()? {
            match message {
                DataRequest::Chunk(piece) => stdin.set_next_piece(piece),
                DataRequest::Written => is_free = true,
                DataRequest::Signal(signal) if status.is_none() => {
                    let _ = signal_group(Pid::from_raw(child.id().cast_signed()), signal);
                }
                DataRequest::Signal(_) => {}
                _ => return Err(DecodeError::Invalid("request during a command").into()),
            }
        }
        if let (Some(status), None, None, true) = (status, &stdout.0, &stderr.0, is_free) {
            return Ok(status);
        }
        let awaited = [
            stdin.poll_interest(),
            stdout.poll_interest(is_free),
            stderr.poll_interest(is_free),
            end.poll_interest(true),
        ];
        let [takes_input, has_output, has_errors, has_ended] = line.poll(awaited, u64::MAX)?;
        // After an error no more input is requested.
        if takes_input && stdin.write() == Ok(true) {
            line.send(&DataReply::Written)?;
        }
        let filled = |piece: &Vec<u8>| !piece.is_empty();
        let message = match (has_output, has_errors) {
            (true, _) => stdout.read().filter(filled).map(DataReply::Chunk),
            (_, true) => stderr.read().filter(filled).map(DataReply::Stderr),
            _ => None,
        };
        if let Some(message) = message {
            is_free = false;
            line.send(&message)?;
        }
        if has_ended {
            end.0 = None;
            let code = child.wait().ok().and_then(|it| {
                it.code().or_else(|| it.signal().map(|signal| i32::from(exit::SIGNAL_BASE) + signal))
            });
            status = Some(match code {
                Some(code) => code as u8,
                None => exit::DC_ERROR,
            });
            // Leftover processes may hold the output open.
            let _ = kill_descendants(&[]);
        }
    }
}
